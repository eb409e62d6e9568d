"""The mesh's messages that wait for the broker. No I/O."""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from covey.mesh.topics.message import TopicMessage
from covey.mesh.topics.state.marks import is_last_words

from .kept import memory_of

MAX_WAIT = 120.0
"""Seconds for which a message may wait, in either direction. An older one is dropped, because it may be a command that
must not run late."""
MAX_BYTES = 64 << 20
"""The memory for the messages that wait."""
_HIGH_WATER_MARK = 256 << 10


class Waiting(NamedTuple):
    """A message from the mesh that the broker has not acknowledged."""

    message: TopicMessage[Any]
    deadline: float
    """The monotonic time at which the message is dropped as too old."""
    size: int
    """The message's memory, in bytes."""
    disconnects: int = 0
    """How many connections have ended while this was the oldest unacknowledged message."""


class Backlog:
    """A queue that drops its oldest messages when it is full, and those that have waited for too long.

    Args:
        on_drop: called with each dropped message and the reason.
    """

    def __init__(self, on_drop: Callable[[TopicMessage[Any], str], None]) -> None:
        self._on_drop = on_drop
        self._queue: deque[Waiting] = deque()
        self._bytes = 0
        self.filled = asyncio.Event()
        """Set while messages wait."""
        self.emptied = asyncio.Event()
        """Set while no message waits."""
        self.emptied.set()

    def __len__(self) -> int:
        return len(self._queue)

    def __iter__(self) -> Iterator[TopicMessage[Any]]:
        return (waiting.message for waiting in self._queue)

    @property
    def is_long(self) -> bool:
        """Whether the queue has enough messages to keep a connection busy."""
        return self._bytes > _HIGH_WATER_MARK

    @property
    def first(self) -> Waiting | None:
        """The message to send next."""
        return self._queue[0] if self._queue else None

    def add(self, message: TopicMessage[Any]) -> None:
        """Append a message. The time that it has spent in the mesh counts as waiting."""
        # Last words are dated when they are prepared, which can be long before they take effect.
        sent = message.sent
        is_age_known = sent and not is_last_words(message)
        age = max(0.0, time.time() - sent) if is_age_known else 0.0
        size = memory_of(message)
        self._queue.append(Waiting(message, time.monotonic() + MAX_WAIT - age, size))
        self._grow(size)

    def put_back(self, unacknowledged: Sequence[Waiting]) -> None:
        """Return the messages of a connection that has ended, oldest first, to the front of the queue."""
        self._queue.extendleft(reversed(unacknowledged))
        self._grow(sum(waiting.size for waiting in unacknowledged))

    def pop(self) -> Waiting:
        """Remove and return the first message."""
        waiting = self._queue.popleft()
        self._bytes -= waiting.size
        if not self._queue:
            self.filled.clear()
            self.emptied.set()
        return waiting

    def expire(self) -> None:
        """Drop the messages at the front that are too old."""
        now = time.monotonic()
        while self._queue and self._queue[0].deadline <= now:
            self._on_drop(self.pop().message, f"it was not sent within {MAX_WAIT:.0f} s")

    def _grow(self, size: int) -> None:
        self._bytes += size
        if self._queue:
            self.filled.set()
            self.emptied.clear()
        while self._bytes > MAX_BYTES and len(self._queue) > 1:  # A single message may have any size.
            self._on_drop(self.pop().message, f"more than {MAX_BYTES >> 20} MiB were waiting for the broker")
