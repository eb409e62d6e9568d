"""A node reports impersonation: replayed announcements, and impostors at a member's endpoint."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any
from uuid import uuid4

import pytest

from covey.discovery.sighting import Place
from covey.mesh import Offence, Refused, Whisper
from covey.mesh.node import Node
from covey.security.curve.keys import CurveKeys
from covey.security.secret import Secret
from covey.transports.zmtp.frames import encode_command
from covey.transports.zmtp.greeting import Greeting
from tests.mesh.timings import with_timings
from tests.messaging.relay import relay
from tests.waiting import event_of


@pytest.fixture
async def node(loopback: str) -> AsyncIterator[Node]:
    async with Node("a", mesh="lab", secret=Secret.generate(), interface=loopback) as one:
        yield one


@pytest.mark.promise("refusals")
async def test_a_replayed_announcement_is_reported(loopback: str) -> None:
    node = Node("a", secret=Secret.generate(), interface=loopback)
    async with with_timings(node, late=60.0):  # this machine may be busy
        events = node.events()
        node._running.connections.membership.replayed(Place("10.0.0.66", 666, "eth0", 2))
        refused = await event_of(events, Refused, offence=Offence.REPLAY)
        assert (refused.source, refused.who) == ("10.0.0.66", "")
        assert node.statistics().offences["replay"] == 1


async def test_an_announcement_read_late_is_not_reported_as_a_replay(loopback: str) -> None:
    node = Node("a", secret=Secret.generate(), interface=loopback)
    async with with_timings(node, late=-60.0):  # so that a timer counts as overdue
        connections = node._running.connections
        connections.timer.set(asyncio.get_running_loop().time() + 30)
        assert connections.is_late()
        connections.membership.replayed(Place("10.0.0.66", 666, "eth0", 2))
        assert not any(node.statistics().offences.values())


@pytest.mark.promise("refusals")
async def test_an_impostor_at_a_members_endpoint_is_reported(node: Node) -> None:
    async def pose(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(Greeting("NOISE").encode())
        await reader.readexactly(64)
        writer.write(encode_command(b"\x07WELCOME" + bytes(96)))
        await reader.read()
        writer.close()

    async with await asyncio.start_server(pose, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        events = node.events()
        key = CurveKeys.generate().public_bytes
        await node.connect(f"tcp://127.0.0.1:{port}", uuid=uuid4(), public_key=key)
        refused = await event_of(events, Refused, offence=Offence.HANDSHAKE)
        assert refused.source == f"127.0.0.1:{port}"
        assert refused.reason.startswith("NOISE: a ")


async def test_input_from_a_non_member_incriminates_no_member(node: Node) -> None:
    events = node.events()
    host, _, port = node.endpoint.removeprefix("tcp://").rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(Greeting("NOISE").encode())
    await reader.readexactly(64)
    word = b"a revoked key of kitchen"
    writer.write(encode_command(bytes((len(word),)) + word))
    refused = await event_of(events, Refused)
    assert (refused.offence, refused.who) == (Offence.HANDSHAKE, "")
    assert "a revoked key of kitchen" in refused.reason
    writer.close()


@pytest.mark.promise("refusals")
async def test_traffic_replayed_on_a_connection_is_reported(loopback: str) -> None:
    """A man in the middle replays the traffic from one member to the other."""
    options: dict[str, Any] = {
        "mesh": "lab",
        "secret": Secret.generate(),
        "interface": loopback,
        "discover": [],
    }
    async with Node("a", **options) as a, Node("b", **options) as b, relay(b.endpoint) as middle:
        events = b.events()
        await a.connect(middle.endpoint, uuid=b.uuid, public_key=b.public_key)
        await a.wait_for_peers(1, timeout=60)
        await a.whisper(b.uuid, b"first")
        assert (await event_of(events, Whisper)).data == b"first"
        middle.repeats = True
        await a.whisper(b.uuid, b"second")
        refused = await event_of(events, Refused)
        assert (refused.offence, refused.who) == (Offence.TAMPERING, "")
        assert refused.source.startswith("127.0.0.1:")
        assert "replayed" in refused.reason
        assert b.statistics().offences["tampering"] == 1
