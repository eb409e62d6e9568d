"""What a publisher holds for a subscriber between inviting it and serving its subscriptions."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from time import monotonic

from ..wire import published_in
from .replay_buffer import ReplayEntry, time_of, topic_of
from .subscriber import FROZEN_AFTER, MAX_QUEUED_BYTES, MAX_QUEUED_FRAMES, MAX_RELIABLE_BYTES
from .topic import Topic

_MAX_TOMBSTONES = 10_000
_MAX_RETRIES = 12
"""A responsive subscriber that ignores more repetitions is unreachable. They take about 10 s on a fast path. A clock
would also count the time in which this program computes, and cannot accept a connection."""


class Invitation:
    """The queue of a subscriber that is still being connected. Its newest part is the replay buffer.

    Args:
        count_dropped: called with the topic and the number of messages for which there is no room.

    Attributes:
        topics: those that it will get, each with its number when the subscriber began to count for it.
        tombstones: the TOMBSTONE frames that it is invited to hold.
        forbidden_until: for topics that have become permitted, the number of the last message before that.
        was_waiting: whether the subscriber had been told that nothing matches, so that all its topics are new to it.
        has_expired: whether it is no longer counted, and nothing is held for it.
    """

    def __init__(self, count_dropped: Callable[[Topic, int], None]) -> None:
        self.was_waiting = False
        self.has_expired = False
        self.topics: dict[Topic, int] = {}
        self.tombstones: deque[bytes] = deque(maxlen=_MAX_TOMBSTONES)
        self.forbidden_until: dict[Topic, int] = {}
        self._count_dropped = count_dropped
        self._created_at = monotonic()
        self._reliable: deque[ReplayEntry] = deque()
        self._droppable: deque[ReplayEntry] = deque()
        self._bytes = 0
        self._retries = 0

    @property
    def frames(self) -> list[ReplayEntry]:
        """The frames of its topics that the replay buffer has evicted, oldest first."""
        return sorted((*self._reliable, *self._droppable), key=time_of)

    @property
    def _count(self) -> int:
        return len(self._reliable) + len(self._droppable)

    def add(self, topic: Topic) -> None:
        """Count the subscriber for a topic, and hold its messages."""
        if topic not in self.topics and not self.has_expired:
            self.topics[topic] = topic.messages
            topic.invited += 1
            topic.is_tapped = True

    def keep_only(self, topics: set[Topic]) -> None:
        """Release all other topics."""
        for topic in self.topics.keys() - topics:
            del self.topics[topic]
            topic.invited -= 1
        self._reliable = deque(entry for entry in self._reliable if topic_of(entry) in topics)
        self._droppable = deque(entry for entry in self._droppable if topic_of(entry) in topics)
        self._bytes = sum(size for _, _, _, size, _ in self.frames)

    def note_retry(self, *, is_responsive: bool) -> None:
        """Count a repetition of the invitation. Like a connected subscriber, a suspended one keeps its queue."""
        if not is_responsive:
            self._retries = 0
            return
        self._retries += 1
        if self._retries > _MAX_RETRIES:
            self.expire()

    def expire(self) -> None:
        """Release everything. If the subscriber connects after all, the numbers show what it has missed."""
        self.keep_only(set())
        self.has_expired = True

    def hold(self, entry: ReplayEntry) -> None:
        """Append a frame, and drop the oldest ones that no longer fit. A topic cannot have a gap in its middle."""
        _, topic, _, size, _ = entry
        self._bytes += size
        if topic.was_reliable:
            self._reliable.append(entry)  # Waiting bounds these, but a single batch may exceed any limit.
            return
        self._droppable.append(entry)
        while self._droppable and (self._count > MAX_QUEUED_FRAMES or self._bytes > MAX_QUEUED_BYTES):
            _, oldest_topic, oldest_frame, freed, _ = self._droppable.popleft()
            self._bytes -= freed
            _, messages = published_in(oldest_frame)
            self._count_dropped(oldest_topic, messages)

    @property
    def is_congested(self) -> bool:
        """Whether messages with `wait=True` must wait."""
        # A subscriber that takes this long may be waiting for this program.
        is_frozen = monotonic() > self._created_at + FROZEN_AFTER
        max_bytes = MAX_QUEUED_BYTES // 2 if is_frozen else MAX_RELIABLE_BYTES
        return self._count >= MAX_QUEUED_FRAMES // 2 or self._bytes >= max_bytes

    @property
    def has_reliable(self) -> bool:
        """Whether it has been counted for messages with `wait=True`."""
        return any(topic.was_reliable and topic.messages > first for topic, first in self.topics.items())

    def count_messages(self) -> int:
        """Return the number of messages for which the subscriber has been counted."""
        return sum(topic.messages - first for topic, first in self.topics.items())
