"""A new node whose folder lacks a revocation sends nothing to the revoked member, if an informed one is in reach."""

import asyncio

import pytest

import covey
from covey.mesh.trust import list_check
from tests.simulation import simulated
from tests.simulation.explorer.security import MESH, Certificates

pytestmark = pytest.mark.integration


class Lab:
    """A `server` and a `stolen` machine, which record what they get, and a machine for short programs."""

    def __init__(self, world, folder):
        self.security = Certificates(folder)
        self.members = {}
        self.got = {"server": [], "stolen": []}
        link = world.link()
        self.hosts = {name: world.host(name, link) for name in ("server", "stolen", "cron")}
        for name in self.hosts:
            self.security.enroll(name, restricted=False)

    async def start_node(self, name):
        return await self.hosts[name].start_node(mesh=MESH, **self.security.credentials(name))

    async def start(self):
        for name, got in self.got.items():
            member = self.members[name] = await self.start_node(name)
            await member.enter(member.node.serve("store", lambda call, got=got: got.append(call.value)))
            member.run(collect(member.node, got))
        await asyncio.sleep(5)
        return self

    async def revoke(self):
        self.security.revoke("stolen", self.members["server"])
        await asyncio.sleep(12)  # A member that is no longer heard counts for another 10 s.


async def collect(node, got):
    async with node.subscribe("secret") as messages:
        async for message in messages:
            got.append(message.value)


async def publish(node):
    await node.publish("secret", 1)


async def call(node):
    await node.call("store", 1)


async def call_when_offered(node):
    await node.wait_for_service("store")
    await node.call("store", 1)


async def stream(node):
    async with node.stream("store", 1) as items:
        async for _ in items:
            continue


async def call_all(node):
    assert [result.error async for result in node.call_all("store", 1)] == [None]


async def map_jobs(node):
    assert [result.error async for result in node.map("store", [1])] == [None]


@pytest.mark.parametrize("program", [publish, call, call_when_offered, stream, call_all, map_jobs])
@simulated
async def test_a_short_program_with_an_old_list_reaches_only_the_honest_member(world, tmp_path, program):
    lab = await Lab(world, tmp_path).start()
    await lab.revoke()
    cron = await lab.start_node("cron")
    await cron.run(program(cron.node))
    await cron.exit()
    await asyncio.sleep(5)
    assert lab.got == {"server": [1], "stolen": []}


@pytest.mark.parametrize("stops_one", [False, True])
@simulated
async def test_a_call_is_not_delayed_without_a_newer_list(world, tmp_path, stops_one):
    lab = await Lab(world, tmp_path).start()
    if stops_one:
        lab.members["stolen"].stop()
        await asyncio.sleep(10)
    started = world.now
    cron = await lab.start_node("cron")
    await cron.run(call(cron.node))
    assert world.now - started < 0.2


@simulated
async def test_a_newer_list_that_never_arrives_delays_calls_for_a_limited_time(world, tmp_path):
    lab = await Lab(world, tmp_path).start()
    await lab.revoke()
    server = lab.members["server"]
    world.drop(lambda packet, host: host is server.host)  # It is heard, but hears nobody.
    cron = await lab.start_node("cron")
    await asyncio.sleep(2)
    with pytest.raises(covey.CallTimeout, match="not sent"):
        await cron.run(cron.node.call("store", 0, timeout=0.1))
    await cron.run(cron.node.call("store", 1, timeout=15))
    assert lab.got["stolen"] == [1]


@simulated
async def test_waiting_for_a_list_does_not_distort_the_age_of_messages(world, tmp_path, monkeypatch):
    lab = await Lab(world, tmp_path).start()
    check_list = list_check.check_list
    monkeypatch.setattr(
        list_check, "check_list", lambda gate, discovery, _: check_list(gate, discovery, lambda: True)
    )
    server = lab.members["server"]
    lab.hosts["cron"].clock_offset = 100
    commands = await server.enter(server.call(server.node.subscribe, "drive", max_age=0.5))
    cron = await lab.start_node("cron")
    await cron.run(cron.node.wait_subscribed("drive"))
    await cron.run(cron.node.publish("drive", "stop"))
    command = await asyncio.wait_for(server.run(anext(commands)), 5)
    assert command.value == "stop"
