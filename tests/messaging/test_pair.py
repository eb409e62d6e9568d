"""PAIR: exactly two peers."""

import asyncio

from covey.messaging import Pair
from covey.messaging.events import Disconnected
from tests.messaging.helpers import connected, soon
from tests.waiting import until


async def test_both_ends_send_and_receive() -> None:
    async with connected(Pair(), Pair()) as (one, two):
        await one.send(b"ping")
        assert await soon(two.recv()) == b"ping"
        await two.send_multipart([b"po", b"ng"])
        assert await soon(one.recv_multipart()) == [b"po", b"ng"]


async def test_a_third_socket_is_refused_until_the_second_disconnects() -> None:
    async with connected(Pair(), Pair()) as (one, two):
        third = Pair(reconnect_ivl=5, linger=0)
        events = one.events()
        await third.connect(next(iter(one._endpoints.bindings)))
        async with asyncio.timeout(60):
            async for event in events:
                if isinstance(event, Disconnected):
                    assert "already has a peer" in event.reason
                    break
        await two.close()
        async with asyncio.timeout(60):
            async for event in events:
                if isinstance(event, Disconnected) and "already has a peer" not in event.reason:
                    break
        await until(lambda: one.connected_count() == 1)
        await one.send(b"now")
        assert await soon(third.recv()) == b"now"
        await third.close()
