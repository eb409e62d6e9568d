"""Addresses and networks change under a mesh with the default timeouts, and its events stay consistent."""

import asyncio
from itertools import permutations

import pytest

from covey import Whisper
from tests.lan.event_log import contradictions_in
from tests.simulation import simulated
from tests.simulation.meshes import Mesh
from tests.waiting import until

pytestmark = pytest.mark.integration


class Crowd(Mesh):
    """Members of one group that record their events. Only the first two are connected at the start."""

    @classmethod
    async def on(cls, world, hosts):
        self = cls(world, "link")
        self.events = {}
        for host in hosts:
            member = await self.add(host)
            await member.run(member.node.join("g"))
        await self.heals()
        await self.whisper("connected", [self.members[:2]])
        return self

    async def _watch(self, process):
        events = self.events[process] = []
        async for event in process.node.events():
            events.append(event)  # noqa: PERF401 - it is read meanwhile

    async def whisper(self, word, pairs=None):
        """Assert that a word passes between pairs of members, by default all."""
        pairs = pairs or list(permutations(self.members, 2))
        for speaker, listener in pairs:
            await speaker.run(speaker.node.whisper(listener.node.uuid, word.encode()))

        def has_heard(speaker, listener):
            whispers = (event for event in self.events[listener] if isinstance(event, Whisper))
            return (speaker.name, word.encode()) in ((event.peer.name, event.data) for event in whispers)

        await until(lambda: all(has_heard(*pair) for pair in pairs))

    async def stays_calm(self):
        """Assert that no member was or will be lost, and that the events are consistent."""
        await asyncio.sleep(10)
        for events in self.events.values():
            lines = [as_line(event) for event in events]
            assert not [line for line in lines if line["event"] == "Exited"]
            assert not contradictions_in(lines)


def as_line(event):
    details = {key: getattr(event, key) for key in ("group", "reason") if hasattr(event, key)}
    return {"event": type(event).__name__, "uuid": event.peer.uuid.hex, "name": event.peer.name, **details}


def three_hosts(world):
    lan = world.link()
    return [world.host(name, lan) for name in "abc"]


@simulated
async def test_the_only_interface_may_be_replaced_by_one_with_another_name(world):
    crowd = await Crowd.on(world, hosts := three_hosts(world))
    hosts[1].remove_interface(old := hosts[1].interface)
    await asyncio.sleep(0.1)
    hosts[1].add_interface(old.link, name="wlan3")
    await crowd.whisper("by the new one")
    await crowd.stays_calm()


@simulated
async def test_addresses_may_change_twice_and_be_exchanged(world):
    crowd = await Crowd.on(world, hosts := three_hosts(world))
    hosts[1].interface.change_address()
    await asyncio.sleep(0.5)
    hosts[1].interface.change_address()
    await crowd.whisper("moved twice")
    first, second = hosts[1].interface, hosts[2].interface
    vacated = second.address
    hosts[1].remove_interface(first)
    await asyncio.sleep(0.1)
    second.change_address(first.address)
    await asyncio.sleep(0.1)
    hosts[1].add_interface(first.link, vacated, name=first.name)
    await crowd.whisper("exchanged")
    await crowd.stays_calm()


@simulated
async def test_either_of_two_networks_may_fail(world):
    links = world.link(), world.link()
    crowd = await Crowd.on(world, [world.host(name, *links) for name in "ab"])
    for link in links:
        link.loss = 1
        await crowd.whisper(f"without {link.subnet}")
        link.loss = 0
        await crowd.heals()
    await crowd.stays_calm()
