"""An open port counts only for the node that owns it."""

import asyncio
from contextlib import suppress
from uuid import uuid4

import pytest

from covey.discovery.relay.framing import MAGIC
from covey.mesh import Refused
from covey.mesh.connections.probe import Prober
from covey.mesh.node import Node
from covey.mesh.peers.actions import Evidence
from covey.security.secret import Secret
from covey.transports import port_sharing


@pytest.mark.parametrize("relay", [True, False])
async def test_a_probe_is_refused_by_another_node(enter, relay):
    node = await enter("heir", relay=relay)
    results = asyncio.Queue()
    async with asyncio.TaskGroup() as tasks:
        prober = Prober(tasks, lambda _uuid, found: found is Evidence.ACCEPTS or results.put_nowait(found))
        for uuid, expected in ((uuid4(), Evidence.REFUSED), (node.uuid, Evidence.GREETS)):
            prober.probe(uuid, node.endpoint, 30.0)
            assert await results.get() is expected


@pytest.mark.parametrize("port_name", ["port", "topics_port"])
async def test_a_query_that_reaches_the_handshake_is_not_reported(loopback, monkeypatch, port_name):
    monkeypatch.setattr(port_sharing, "_SILENCE_TIMEOUT", 0.0)

    async def send_late(port, data):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        # The greeting shows that the node has stopped waiting for a relay message.
        await reader.readexactly(1)
        writer.write(data)
        with suppress(ConnectionResetError):
            await reader.read()
        writer.close()
        return writer.get_extra_info("sockname")[1]

    async with asyncio.timeout(60), Node(secret=Secret.generate(), interface=loopback) as node:
        events = node.events()
        node._running.connections.open()
        port = getattr(node._running.ports, port_name)
        await send_late(port, MAGIC + b"\x08\x00\x08" + bytes(8))
        client_port = await send_late(port, b"GET / HTTP/1.1\r\n\r\n")
        report = await anext(events)
        assert isinstance(report, Refused)
        assert report.source == f"127.0.0.1:{client_port}"
        assert sum(node.statistics().offences.values()) == 1
