"""Ports that may only be busy stay in use while none of their name is up, and the agent's log names their changes."""

import asyncio

import pytest

from covey.mesh.catalog.checks import Checker, CheckFailed
from covey.mesh.headers import HEADER_HOST
from covey.tools.catalog.dns_server import DnsServer
from covey.tools.event_log import EventLog
from covey.tools.nodes import catalog_of
from tests.simulation import simulated

TIMEOUT = CheckFailed("no result within 1 s", is_timeout=True)
CLOSED = CheckFailed("nothing is listening", is_conclusive=True)


@pytest.fixture
def failures(monkeypatch):
    """How the check of each port fails; those of the other ports pass."""
    by_port = {}

    async def run(_checker, _check, hosts, port, _timeout, *, is_local):
        return dict.fromkeys(hosts, by_port[port]) if port in by_port else {}, ""

    monkeypatch.setattr(Checker, "run", run)
    return by_port


async def start_agent(host, *ports):
    agent = await host.start_node(headers={HEADER_HOST: host.name})
    for port in ports:
        await agent.enter(agent.call(agent.node.offer, "web", port, check="/health"))
    return agent


async def found(client):
    await asyncio.sleep(4)
    by_find = [one.port for one in await client.run(client.node.find("web", count=0))]
    by_follow = [one.port for one in await client.run(anext(client.call(client.node.follow, "web")))]
    assert by_find == by_follow
    return by_find


@simulated
async def test_a_port_that_has_only_timed_out_is_used_while_none_is_up(world, failures):
    lan = world.link()
    failures[82] = TIMEOUT  # This port has never been up.
    await start_agent(world.host("cellar", lan), 80, 81, 82)
    client = await world.host("client", lan).start_node()
    failures[80] = TIMEOUT
    assert await found(client) == [81]
    failures[81] = CLOSED
    assert await found(client) == [80]
    failures[81] = TIMEOUT
    assert await found(client) == [80]
    failures[80] = CLOSED
    assert await found(client) == []


@pytest.mark.parametrize("has_long_details", [False, True])
@simulated
async def test_a_new_node_finds_the_port_of_a_suspended_agent(world, failures, has_long_details):
    lan = world.link()
    host = world.host("cellar" + "x" * 50 * has_long_details, lan)
    server = host.process("server")
    listener = await server.run(asyncio.start_server(lambda _, writer: writer.close(), "0.0.0.0", 80))
    failures[81] = CheckFailed("x" * 150 * has_long_details or "closed")
    agent = await start_agent(host, 80, 81)
    await world.host("other", lan).start_node()
    await asyncio.sleep(5)
    agent.stop()
    await asyncio.sleep(5)
    client = await world.host("client", lan).start_node()
    (instance,) = await client.run(client.node.find("web", timeout=5))
    assert (instance.machine, instance.port, instance.state) == (host.name, 80, "silent")
    agent.resume()
    await asyncio.sleep(3)
    assert [one.state for one in await client.run(client.node.find("web"))] == ["up"]
    server.call(listener.close)


@pytest.mark.parametrize("serves_dns", [False, True])
@simulated
async def test_only_dns_warns_of_machines_with_one_name(world, caplog, serves_dns):
    lan = world.link()
    for name in ("pi", "PI"):
        await start_agent(world.host(name, lan))
    client = await world.host("desktop", lan).start_node()
    await client.run(client.node.find(""))
    if serves_dns:
        await client.enter(DnsServer([], "lab.internal").serving(client.call(catalog_of, client.node)))
    await asyncio.sleep(5)
    assert ("2 machines are named pi" in caplog.text) == serves_dns


@simulated
async def test_the_log_names_health_and_maintenance(world, failures):
    lan = world.link()
    watcher = await world.host("kitchen", lan).start_node()
    lines = []

    async def report(entry):
        if entry.line:
            lines.append(" ".join(entry.line.split()[1:]))

    watcher.run(watcher.call(EventLog, watcher.node, report).run())
    agent = await start_agent(world.host("cellar", lan), 80)
    await asyncio.sleep(3)
    lines.clear()
    for change in (lambda: failures.update({80: CLOSED}), failures.clear):
        change()
        await asyncio.sleep(4)
    assert lines == [
        "health cellar port://web 80 down (nothing is listening)",
        "health cellar port://web 80 up",
    ]
    lines.clear()
    for reason in ("new disk", ""):
        agent.call(agent.node._running.start_machine().set_maintenance, reason)
        await asyncio.sleep(2)
    assert sorted(lines) == [
        "health cellar port://web 80 up",
        "maintenance cellar begins: new disk",
        "maintenance cellar ends",
        "maintenance cellar port://web 80 (in maintenance: new disk)",
    ]
