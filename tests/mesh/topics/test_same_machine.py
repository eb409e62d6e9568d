"""Nodes of one machine exchange large messages in shared memory."""

import asyncio
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from covey.security.secret import Secret
from tests.lan.forking import python_process
from tests.lan.host import environment

pytestmark = pytest.mark.integration

_PUBLISHER = """
import asyncio, sys
import covey

async def main():
    secret = covey.Secret.load(sys.argv[2]) if sys.argv[2] else None
    async with covey.Node("publisher", mesh="lab", secret=secret, interface=sys.argv[1]) as node:
        await node.wait_subscribed("large", timeout=60)
        number = 0
        while True:
            await node.publish("large", number.to_bytes(100_000), wait=True)
            number += 1

asyncio.run(main())
"""


@pytest.mark.parametrize("count", [500, pytest.param(2000, marks=pytest.mark.repetition)])
async def test_large_messages_arrive_intact_until_the_publisher_is_killed(
    enter: Callable[..., Any], secret: Secret | None, loopback: str, tmp_path: Path, count: int
) -> None:
    """The messages go round the ring of 8 MiB at least five times."""
    path = tmp_path / "lab.secret" if secret else ""
    if secret:
        secret.save(path)
    reader = await enter("reader")
    for _ in range(2):
        async with (
            reader.subscribe("large") as messages,
            python_process([sys.executable, "-c", _PUBLISHER, loopback, str(path)], environment()),
            asyncio.timeout(60),
        ):
            for number in range(count):
                assert (await anext(messages)).data == number.to_bytes(100_000)


@pytest.mark.parametrize("size", [15_000, 20_000, 9_000_000])
async def test_messages_of_several_sizes_keep_their_order(enter: Callable[..., Any], size: int) -> None:
    publisher, reader = await enter("a"), await enter("b")
    async with reader.subscribe("t") as messages:
        await publisher.wait_subscribed("t", timeout=60)
        for number in range(30):
            await publisher.publish("t", number.to_bytes(size if number % 2 else 10), wait=True)
        async with asyncio.timeout(30):
            assert [int.from_bytes((await anext(messages)).data) for _ in range(30)] == list(range(30))


@pytest.mark.parametrize(("size", "is_shared"), [(32, False), (1000, True)])
async def test_a_burst_of_tiny_messages_stays_out_of_shared_memory(enter, size, is_shared) -> None:
    publisher, reader = await enter("a"), await enter("b")
    async with reader.subscribe("t") as messages:
        await publisher.wait_subscribed("t", timeout=60)
        await publisher.publish_many("t", [bytes(size)] * 2000)
        async with asyncio.timeout(30):
            for _ in range(2000):
                await anext(messages)
        (session,) = publisher._running.topics.publisher.recipients.sessions.values()
        assert (session._memory is not None) == is_shared


@pytest.mark.parametrize("size", [100, 257, 1000])
async def test_consecutive_messages_arrive_complete_and_in_order(
    enter: Callable[..., Any], size: int
) -> None:
    publisher, reader = await enter("a"), await enter("b")
    count = 50_000

    async def publish() -> None:
        for number in range(count):
            await publisher.publish("t", number.to_bytes(size), wait=True)

    async with reader.subscribe("t") as messages, asyncio.TaskGroup() as tasks, asyncio.timeout(60):
        await publisher.wait_subscribed("t")
        tasks.create_task(publish())
        for number in range(count):
            assert int.from_bytes((await anext(messages)).data) == number
        assert messages.dropped == messages.missed == 0
