"""Warnings that explain a lack of peers or connections come once, and only where they apply."""

import asyncio
import logging
import socket
from contextlib import AsyncExitStack

import pytest

from covey.messaging import Router
from covey.security.secret import Secret
from covey.util import timeouts
from tests.mesh.connections.test_outgoing import Link, connection_to
from tests.simulation import simulated

pytestmark = pytest.mark.integration


@simulated
async def test_a_diagnosis_is_logged_once(world, caplog):
    caplog.set_level(logging.WARNING, "covey.mesh.diagnosis")
    host = world.host("machine", world.link())
    for name in "ab":
        await host.start_node(name, secret=Secret.generate())
    await asyncio.sleep(60)
    assert len(caplog.messages) == 2  # one of each node
    assert all("no other node found: 1 node nearby uses another secret" in text for text in caplog.messages)


@pytest.mark.parametrize(
    ("accepts", "seconds", "expected"),
    [
        (True, 120, []),
        (False, 60, ["accepts no connections"]),
        ("without answering", 55, []),
        ("without answering", 120, ["completes no handshake"]),
    ],
)
@simulated
async def test_a_warning_is_logged_when_a_peer_accepts_no_connections(
    world, caplog, accepts, seconds, expected
):
    endpoint = "tcp://127.0.0.1:7000"

    async def program():
        async with Router(linger=0) as router, AsyncExitStack() as stack:
            if accepts is True:
                await router.bind(endpoint)
            elif accepts:
                listening = stack.enter_context(socket.socket())
                listening.bind(("127.0.0.1", 7000))
                listening.listen(100)
            connection = connection_to(endpoint, Link())
            running = asyncio.create_task(connection.run())
            connection.post([b"hello", b"content"])
            await asyncio.sleep(seconds)
            connection.close()
            await running

    await world.host("machine", world.link()).start(program()).task
    warnings = [text.split(",")[0] for text in caplog.messages]
    assert warnings == [f"{endpoint} {text}" for text in expected]


@pytest.mark.parametrize("round_trip", [1.3, 2])
@simulated
async def test_a_slow_neighbour_is_not_reported_as_unreachable(world, round_trip):
    link = world.link(latency=round_trip / 2)
    secret = Secret.generate()
    base = await world.host("base", link).start_node(secret=secret)
    await asyncio.sleep(5)
    await world.host("robot", link).start_node(secret=secret)
    async with asyncio.timeout(60):
        while not base.call(base.node.peers):
            assert base.call(base.node.unreached) == {}
            await asyncio.sleep(0.05)


@simulated
async def test_a_silent_proxy_is_not_taken_for_a_firewall_between_two_handshakes(world, caplog, monkeypatch):
    # The first handshake ends just before the first check.
    monkeypatch.setattr(timeouts, "HANDSHAKE", timeouts.Timeout(9.98, 0))

    async def program():
        with socket.socket() as listening:
            listening.bind(("127.0.0.1", 7000))
            listening.listen(100)
            connection = connection_to("tcp://127.0.0.1:7000", Link())
            running = asyncio.create_task(connection.run())
            connection.post([b"hello", b"content"])
            await asyncio.sleep(120)
            connection.close()
            await running

    await world.host("machine", world.link()).start(program()).task
    [warning] = caplog.messages
    assert "completes no handshake" in warning
