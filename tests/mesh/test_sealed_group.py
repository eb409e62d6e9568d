"""Nodes exchange the keys of a sealed multicast group."""

import asyncio
import socket
from contextlib import AsyncExitStack
from typing import Any

import pytest

import covey
from covey.errors import OptionError, StateError
from covey.mesh import Offence, Refused
from covey.mesh.events import Whisper
from covey.mesh.node import Node
from covey.mesh.sealed_group import NodeGroup
from covey.security.group.messages import pack
from covey.security.secret import Secret
from tests.waiting import event_of, until


async def test_members_exchange_keys_in_hidden_whispers_and_read_each_other(loopback: str) -> None:
    options: dict[str, Any] = {"mesh": "lab", "secret": Secret.generate(), "interface": loopback}
    async with asyncio.timeout(60), Node("a", **options) as a, Node("b", **options) as b:
        events = b.events()
        async with a.sealed_group("weather", sign=True) as first:
            await asyncio.gather(a.wait_for_peers(1), b.wait_for_peers(1))
            async with b.sealed_group("weather") as second:
                await asyncio.gather(first.wait_members(), second.wait_members())
                assert first.keys.members == (str(b.uuid),)
                async with (
                    covey.Radio(security=first.keys) as radio,
                    covey.Dish(security=second.keys) as dish,
                ):
                    dish.join("temp")
                    await radio.connect(await dish.bind("udp://127.0.0.1:*"))
                    await radio.send(b"21.5", group="temp")
                    assert await dish.recv() == b"21.5"
            while first.keys.members:
                await first.wait_change()
            assert first.keys.senders == ()
            assert first.refused == 0
        await a.whisper(b.uuid, b"seen")
        async for event in events:
            if isinstance(event, Whisper):
                assert event.data == b"seen"
                break


async def test_an_open_mesh_has_no_sealed_groups() -> None:
    with pytest.raises(OptionError, match="secret"):
        Node("a", trust="open").sealed_group("weather")


@pytest.mark.parametrize(
    "name", ["", "x" * 249, "\xe9" * 125, "x" * 256], ids=lambda name: len(name.encode())
)
async def test_the_error_for_an_invalid_name_states_the_real_limit(loopback: str, name: str) -> None:
    async with Node("a", mesh="lab", secret=Secret.generate(), interface=loopback) as node:
        with pytest.raises(OptionError, match="1 to 248 bytes"):
            async with node.sealed_group(name):
                pass
        async with node.sealed_group("x" * 248):
            assert node.groups == {"sealed/" + "x" * 248}


async def test_a_group_ends_with_its_node(loopback: str) -> None:
    node = Node("a", mesh="lab", secret=Secret.generate(), interface=loopback)
    await node.__aenter__()
    async with node.sealed_group("weather") as group:
        waiting = asyncio.create_task(group.wait_members())
        await asyncio.sleep(0)
        await node.__aexit__(None, None, None)
        async with asyncio.timeout(60):
            with pytest.raises(StateError, match="left"):
                await waiting
            with pytest.raises(StateError, match="left"):
                await group.wait_change()


async def test_replayed_and_altered_records_are_reported(loopback: str) -> None:
    options: dict[str, Any] = {"mesh": "lab", "secret": Secret.generate(), "interface": loopback}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as outsider:
        outsider.bind(("127.0.0.1", 0))
        outsider.setblocking(False)
        async with (
            asyncio.timeout(60),
            Node("a", **options) as a,
            Node("b", **options) as b,
            a.sealed_group("weather") as first,
            b.sealed_group("weather") as second,
            covey.Radio(security=first.keys) as radio,
            covey.Dish(security=second.keys) as dish,
        ):
            events = b.events()
            await asyncio.gather(first.wait_members(), second.wait_members())
            dish.join("temp")
            heard_at = await dish.bind("udp://127.0.0.1:*")
            await radio.connect(f"udp://127.0.0.1:{outsider.getsockname()[1]}")
            await radio.send(b"21.5", group="temp")
            record = await asyncio.get_running_loop().sock_recv(outsider, 2000)
            altered = record[:-1] + bytes((record[-1] ^ 1,))
            for datagram, offence in ((altered, Offence.TAMPERING), (record, None), (record, Offence.REPLAY)):
                outsider.sendto(datagram, ("127.0.0.1", int(heard_at.rpartition(":")[2])))
                if offence is None:
                    assert await dish.recv() == b"21.5"
                else:
                    refused = await event_of(events, Refused, offence=offence)
                    assert refused.source == heard_at
                    assert "'weather'" in refused.reason


def can_read(reader: NodeGroup, sender: NodeGroup) -> bool:
    """Return whether a record is readable in a minute, when keys that were replaced have expired."""
    now = asyncio.get_running_loop().time()
    record = sender.keys.sender.seal(pack([[b"temp", b"21.5"]]), now)
    return bool(reader.keys.receiver.open(record, now + 60))


@pytest.mark.parametrize("closed", [0, 1], ids=["older", "newer"])
async def test_a_group_outlives_another_of_its_name_on_the_same_node(
    loopback: str, monkeypatch: pytest.MonkeyPatch, closed: int
) -> None:
    monkeypatch.setattr("covey.mesh.sealed_group._INITIAL_KEYS_TIMEOUT", 0.0)
    options: dict[str, Any] = {"mesh": "lab", "secret": Secret.generate(), "interface": loopback}
    async with Node("a", **options) as a, Node("b", **options) as b, b.sealed_group("weather") as remote:
        async with AsyncExitStack() as older, AsyncExitStack() as newer:
            groups = [await older.enter_async_context(a.sealed_group("weather"))]
            await groups[0].wait_members(timeout=60)
            groups.append(await newer.enter_async_context(a.sealed_group("weather")))
            await until(lambda: can_read(remote, groups[1]))
            await (older, newer)[closed].aclose()
            assert a.groups == {"sealed/weather"}
            await until(lambda: can_read(remote, groups[1 - closed]))
            await until(lambda: can_read(groups[1 - closed], remote))
        assert not a.groups


async def test_a_node_leaves_if_both_groups_of_a_name_are_cancelled_while_they_open(loopback: str) -> None:
    options: dict[str, Any] = {"mesh": "lab", "secret": Secret.generate(), "interface": loopback}
    async with Node("a", **options) as a, Node("b", **options) as b:
        await b.join("sealed/weather")  # It never sends keys, so opening waits for them.
        first = a.sealed_group("weather")
        await until(lambda: any(peer.groups for peer in a.peers()))
        tasks = [asyncio.create_task(group.__aenter__()) for group in (first, a.sealed_group("weather"))]
        await asyncio.sleep(0)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        assert not a.groups
