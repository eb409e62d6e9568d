"""Connections that are closed on accept appear in the node's refusal counters."""

import asyncio
from contextlib import suppress

import pytest

from covey.mesh import Offence, Refused
from covey.mesh.node import Node
from covey.messaging import admission
from covey.messaging.admission import Admission
from covey.security.secret import Secret


async def test_a_node_reports_refused_connections(loopback: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "Admission", lambda: Admission(burst=1, rate=0.0))
    async with (
        asyncio.timeout(60),
        Node("a", mesh="lab", secret=Secret.generate(), interface=loopback) as node,
    ):
        events = node.events()
        port = int(node.endpoint.rpartition(":")[2])
        for _ in range(2):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"GET / HTTP/1.1\r\n\r\n" + bytes(64))
            with suppress(ConnectionResetError):  # Closing with unread input may send a reset.
                await reader.read()
            writer.close()
        reports: list[Refused] = []
        while len(reports) < 2:
            event = await anext(events)
            reports += [event] if isinstance(event, Refused) else []
        assert [report.offence for report in reports] == [Offence.HANDSHAKE] * 2
        assert "failed handshakes" in reports[1].reason
        assert reports[1].source.startswith("127.0.0.1:")
        assert node.statistics().refused == 2
