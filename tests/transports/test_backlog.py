"""Heartbeats behind a backlog, on real sockets. `scenarios/test_heartbeats.py` has the timing."""

import asyncio

import pytest

from covey.messaging import Pull, Push
from covey.messaging.events import Disconnected
from tests.marks import linux_only
from tests.messaging.helpers import connected, soon

pytestmark = pytest.mark.integration


@pytest.fixture(params=["tcp://127.0.0.1:*", "ipc://*"])
def endpoint(request) -> str:
    return request.param


async def test_a_peer_that_does_not_read_for_a_while_gets_its_backlog(endpoint: str) -> None:
    sender = Push(heartbeat_ivl=100, heartbeat_timeout=1000, sndbuf=65536)
    async with connected(sender, Pull(rcvhwm=2, rcvbuf=65536), endpoint=endpoint) as (push, pull):
        events = []
        push.report_to(events.append)
        for _ in range(200):
            await push.send(bytes(10_000))
        await asyncio.sleep(1.5)
        assert not any(isinstance(event, Disconnected) for event in events)
        for _ in range(200):
            await soon(pull.recv())


@linux_only("other systems discard received data when a connection is reset")
async def test_answering_the_pings_of_a_sender_that_has_left_loses_no_message(endpoint: str) -> None:
    sender = Push(heartbeat_ivl=10, heartbeat_timeout=0)
    async with connected(sender, Pull(rcvhwm=2), endpoint=endpoint) as (push, pull):
        for number in range(20):
            await push.send(b"%d" % number)
            await asyncio.sleep(0.015)
        assert await push.close() == 0
        for number in range(20):
            assert await soon(pull.recv()) == b"%d" % number
            await asyncio.sleep(0.005)
