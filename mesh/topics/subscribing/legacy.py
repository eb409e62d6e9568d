"""Subscribes at publishers of earlier releases, which do not number their messages.

They count from *checkpoints* instead. A MARK frame starts one, and after a reconnect, SINCE states how many messages of
a topic followed it and cannot be replayed. That serves as a number if cursors start again from 0 at each checkpoint.
"""

from __future__ import annotations

from collections.abc import Iterator

from ..request import SubscribeRequest
from ..wire import SUBSCRIBE, WITH_LONG_NUMBER, WITH_NUMBER, Kind
from .session import TopicSession
from .state import State


def subscribe_frames(request: SubscribeRequest) -> Iterator[bytes]:
    """Yield a frame for each option of a request, and then its SUBSCRIBE frame."""
    if request.lookback:
        yield WITH_NUMBER.pack(Kind.ENTERING, request.lookback // 1000)
    if request.is_synchronized:
        yield bytes((Kind.SYNCHRONIZED,))
    if request.forgotten_since is not None:
        yield WITH_LONG_NUMBER.pack(Kind.FORGOTTEN, request.forgotten_since)
    if request.latest:
        yield bytes((Kind.LATEST,))
    if request.exact:
        yield bytes((Kind.EXACT,))
    fields = SUBSCRIBE.pack(request.number, request.flags, request.since, request.age)
    yield bytes((Kind.SUBSCRIBE,)) + fields + request.pattern.encode()


def start_checkpoint(session: TopicSession, mark: int) -> None:
    """Let the live subscriptions count from a new checkpoint."""
    session.stop_counting()
    session.checkpoint = mark
    for cursor in session.cursors.values():
        if cursor.state is State.LIVE:
            cursor.is_counting = True
            cursor.position = max(cursor.position, mark)


def replay_start(session: TopicSession) -> int:
    """Return the timestamp for HELLO. SINCE leaves out the messages after it that the publisher can replay."""
    positions = (cursor.position for cursor in session.cursors.values() if cursor.is_counting)
    return min(positions, default=session.newest)
