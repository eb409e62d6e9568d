"""The publishing socket."""

from __future__ import annotations

import asyncio

import pytest

from covey.errors import MessageTooLarge, OptionError
from covey.mesh.topics.publishing.publisher import TopicPublisher
from covey.messaging import Sub


async def test_counts_who_gets_a_message_and_who_misses_it() -> None:
    async with TopicPublisher(sndhwm=2, linger=0) as publisher, Sub() as one, Sub() as two:
        endpoint = await publisher.bind("tcp://127.0.0.1:*")
        async with asyncio.timeout(60):
            for sub, topic in ((one, b"a"), (two, b"ab")):
                await sub.connect(endpoint)
                sub.subscribe(topic)
            await publisher.wait_for_subscribers("ab", 2)
            assert publisher.publish("ab", b"x") == 2
            assert publisher.publish("ac", b"x") == 1
            assert publisher.publish("b", b"x") == 0
            large = bytes(4 << 20)
            counts = [publisher.publish("ab", large) for _ in range(20)]
            assert counts[0] == 2
            assert counts[-1] == 0
            assert publisher.statistics().dropped == 40 - sum(counts)


async def test_last_words_are_limited_in_number_and_size() -> None:
    async with TopicPublisher(linger=0) as publisher:
        for number in range(10_000):
            publisher.notices.set_will(f"t/{number}", 0, b"offline")
        publisher.notices.set_will("t/0", 0, bytes(65_536))
        with pytest.raises(OptionError, match="at most 10000 topics"):
            publisher.notices.set_will("another", 0, b"")
        with pytest.raises(MessageTooLarge, match="at most 65536"):
            publisher.notices.set_will("t/0", 0, bytes(65_537))
        publisher.forget("t/0")
        publisher.notices.set_will("another", 0, b"")


async def test_last_words_are_limited_together() -> None:
    async with TopicPublisher(linger=0) as publisher:
        for number in range(255):
            publisher.notices.set_will(f"t/{number}", 0, bytes(65_536))
        with pytest.raises(OptionError, match="together can have at most 16 MiB"):
            publisher.notices.set_will("another", 0, bytes(65_536))
        publisher.notices.set_will("t/0", 0, bytes(60_000))
        publisher.notices.set_will("another", 0, b"")
