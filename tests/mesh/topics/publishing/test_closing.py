"""When a leaving publisher stops waiting for its subscribers."""

import asyncio
from itertools import count
from unittest.mock import Mock

import pytest

from covey.mesh.topics.publishing import closing
from covey.messaging.waiting import Pending, WaitQueue
from covey.util.patience import Patience
from covey.util.timeouts import Timeout


def short_patience():
    return Patience(Timeout(0.05, 0), lambda _: 0.0)


def progressing_subscriber(**attributes):
    delivered = count()
    return Mock(cursors={}, progress=lambda pipe: next(delivered), **attributes)


@pytest.fixture(autouse=True)
def connections_are_always_busy(monkeypatch):
    monkeypatch.setattr(closing, "has_unsent", lambda pipe: True)


async def test_a_subscriber_that_keeps_reconnecting_is_not_waited_for_indefinitely():
    subscriber, connections = progressing_subscriber(), count()

    def reconnect():
        next(connections)
        subscriber.pipe = Mock(created_at=asyncio.get_running_loop().time())
        return Pending([subscriber], bool)

    async with asyncio.timeout(60):
        await closing.wait_while_progressing(reconnect, short_patience(), WaitQueue())
    assert next(connections) > 0


async def test_a_subscriber_that_makes_progress_is_waited_for_beyond_the_stall_timeout():
    polls = iter([[progressing_subscriber(pipe=Mock(created_at=0))]] * 30 + [[]])
    await closing.wait_while_progressing(lambda: Pending(next(polls), bool), short_patience(), WaitQueue())
    assert list(polls) == []
