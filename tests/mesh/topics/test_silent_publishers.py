"""Subscribers connect only to nodes that publish."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest


@pytest.mark.integration
async def test_subscribers_do_not_connect_to_silent_nodes(enter: Callable[..., Any]) -> None:
    a, b, c = [await enter(name) for name in "abc"]
    for node in (a, b, c):
        await node.wait_for_peers(2, timeout=60)
    async with a.subscribe("t") as messages:
        await asyncio.sleep(1.2)  # b has been running for a while, so it is not a newcomer
        assert [node._runtime.connections.is_open for node in (b, c)] == [False, False]
        await b.publish("t", "first")
        await b.publish("t", "second")
        async with asyncio.timeout(60):
            assert [(await anext(messages)).value for _ in range(2)] == ["first", "second"]
        assert not c._runtime.connections.is_open
        d = await enter("d")
        async with d.subscribe("t") as others:
            await b.wait_subscribed("t", 2, timeout=60)
            assert await b.publish("t", "third") == 2
            async with asyncio.timeout(60):
                assert (await anext(messages)).value == "third"
                while (await anext(others)).value != "third":  # d is new, so it gets what came shortly before
                    pass


async def test_waiting_for_subscribers_makes_them_connect(enter: Callable[..., Any]) -> None:
    a, b = await enter("a"), await enter("b")
    async with a.subscribe("t") as messages:
        await b.wait_for_peers(1, timeout=60)
        await b.wait_subscribed("t", timeout=60)
        assert await b.publish("t", 1) == 1
        assert (await anext(messages)).value == 1
