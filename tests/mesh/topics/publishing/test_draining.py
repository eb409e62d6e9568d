"""When a leaving publisher stops waiting for its subscribers."""

import asyncio
from itertools import count

import pytest

from covey.mesh.topics.publishing import draining


@pytest.fixture(autouse=True)
def connections_always_progress(monkeypatch):
    delivered = count()
    monkeypatch.setattr(draining, "delivered_by", lambda pipe: next(delivered))
    monkeypatch.setattr(draining, "has_unsent", lambda pipe: True)


async def test_a_subscriber_that_keeps_reconnecting_is_not_waited_for_indefinitely():
    connections = count()
    async with asyncio.timeout(60):
        await draining.wait_while_progressing(lambda: [next(connections)], 0.05, lambda: True)
    assert next(connections) > 1


async def test_a_subscriber_that_makes_progress_is_waited_for_beyond_the_stall_timeout():
    polls = iter([["connection"]] * 20 + [[]])
    await draining.wait_while_progressing(lambda: next(polls), 0.001)
    assert list(polls) == []
