"""Subscribers connect only to nodes that publish."""

from collections.abc import Callable
from typing import Any


async def test_waiting_for_subscribers_makes_them_connect(enter: Callable[..., Any]) -> None:
    a, b = await enter("a"), await enter("b")
    async with a.subscribe("t") as messages:
        await b.wait_for_peers(1, timeout=60)
        await b.wait_subscribed("t", timeout=60)
        assert await b.publish("t", 1) == 1
        assert (await anext(messages)).value == 1
