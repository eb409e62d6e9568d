"""The most recent frames that a node has published, for subscribers that are new or reconnect."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from itertools import chain, takewhile
from math import inf
from operator import attrgetter, itemgetter
from typing import NamedTuple, cast

from covey.transports.link import Message

from ..properties import KEEP
from .batch import Batch
from .stalls import StallLog
from .topic import Topic

ReplayEntry = tuple[int, Topic, Message, int, bool]
"""The timestamp of the frame's last message, its topic, the frame, its approximate size, and whether it was kept."""

_MAX_FRAMES = 10_000
_MAX_BYTES = 2 << 20
_MAX_EXPANDED_BYTES = 32 << 20
"""The usual size limit, and the limit while a subscriber is expected. The usual one fits into the CPU cache; the
larger one makes each message a fifth slower."""
_INDEX_LIFETIME = 1.0
"""Seconds for which the index by topic is kept. Subscriptions come in bursts, and it holds on to evicted frames."""
_MAX_AGE = 30.0
"""Seconds after which frames may be released, not counting stalls, and between the sweeps that do so.

Frames thus stay up to twice as long, and longer if `expand` postpones a sweep. That only saves messages."""
_MAX_UNCOUNTED_HEAD = 200
"""A bundle has each topic's name once, but the frames that replace it repeat the name. Long ones count for each."""
_head_of = attrgetter("head")
time_of = itemgetter(0)
topic_of: Callable[[ReplayEntry], Topic] = itemgetter(1)
_size_of = itemgetter(3)


class _Bundle(NamedTuple):
    """Several messages in a BUNDLE frame. The time and the size have the same places as in a `ReplayEntry`."""

    last_at: int
    topics: list[Topic]
    frame: bytes
    size: int
    messages: int


class ReplayBuffer:
    """A frame buffer that is bounded by count, size and age.

    Args:
        now: returns the current timestamp.

    Attributes:
        on_evict: gets each entry that leaves the buffer; None unless an invited subscriber may need them.
        is_awaited: returns whether a subscriber has yet to connect. Frames do not expire meanwhile.
        stalls: the times at which the event loop was blocked. They do not count towards the age of a frame.
    """

    def __init__(self, now: Callable[[], int]) -> None:
        self._entries: deque[ReplayEntry | _Bundle] = deque()
        self._bundled = 0
        """The number of messages in bundles, minus the number of bundles."""
        self._now = now
        self.on_evict: Callable[[ReplayEntry], None] | None = None
        self.is_awaited: Callable[[], bool] = lambda: False
        self.stalls = StallLog()
        self._held_at = inf
        """When `hold` was called, in the event loop's time."""
        self._loop = asyncio.get_running_loop()
        self._release: asyncio.TimerHandle | None = None
        self._bytes = 0
        self._max_bytes = _MAX_BYTES
        self._by_topic: dict[Topic, list[ReplayEntry]] = {}
        self._indexed_until = 0
        self._index_expiry: asyncio.TimerHandle | None = None

    @property
    def frames(self) -> deque[ReplayEntry]:
        """The entries, oldest first. Most are never read, so only now do bundled messages get frames."""
        if self._bundled:
            self._entries = deque(chain.from_iterable(map(_unbundle, self._entries)))
            self._bundled = 0
            self._bytes = sum(map(_size_of, self._entries))
        return cast("deque[ReplayEntry]", self._entries)

    def add_bundle(self, batch: Batch) -> None:
        """Append several messages as a BUNDLE frame. Retaining their many small objects would evict the CPU cache."""
        frame = batch.bundle()
        size = len(frame)
        if max(map(len, map(_head_of, batch.distinct))) > _MAX_UNCOUNTED_HEAD:
            size += sum(map(len, map(_head_of, batch.topics)))
        self._bundled += len(batch) - 1
        self.add(_Bundle(batch.times[-1], batch.distinct, frame, size, len(batch)))

    def add(self, entry: ReplayEntry | _Bundle) -> None:
        """Append an entry, and evict the oldest ones that no longer fit."""
        self._entries.append(entry)
        self._bytes += _size_of(entry)
        while self._bytes > self._max_bytes or len(self._entries) + self._bundled > _MAX_FRAMES:
            self._evict_oldest()
        if self._release is None:
            self._schedule_release()

    def _evict_oldest(self) -> None:
        entry = self._entries.popleft()
        self._bytes -= _size_of(entry)
        if isinstance(entry, _Bundle):
            self._bundled -= entry.messages - 1
        if self.on_evict is not None and any(topic.invited for topic in _topics_of(entry)):
            for message in _unbundle(entry):
                self.on_evict(message)

    def of_topics(self, topics: Iterable[Topic]) -> list[ReplayEntry]:
        """Return the entries of some topics, oldest first."""
        if not self.frames:
            return []
        # The index is updated only here, so that publishing does not pay for it.
        new = [*takewhile(lambda entry: time_of(entry) > self._indexed_until, reversed(self.frames))]
        for entry in reversed(new):
            self._by_topic.setdefault(topic_of(entry), []).append(entry)
        self._indexed_until = time_of(self.frames[-1])
        if self._index_expiry is None:
            self._index_expiry = self._loop.call_later(_INDEX_LIFETIME, self._drop_index)
        indexed = chain.from_iterable(self._by_topic.get(topic, ()) for topic in topics)
        # The index still has the entries that were evicted since it was built.
        oldest = time_of(self.frames[0])
        return sorted((entry for entry in indexed if time_of(entry) >= oldest), key=time_of)

    def _drop_index(self) -> None:
        if self._index_expiry is not None:
            self._index_expiry.cancel()
        self._by_topic = {}
        self._indexed_until = 0
        self._index_expiry = None

    def is_filling(self, size: int, count: int = 1) -> bool:
        """Return whether `count` more messages with `size` bytes in total would exceed half of a limit."""
        total_bytes = self._bytes + size
        total_frames = len(self._entries) + self._bundled + count
        return 2 * total_bytes > self._max_bytes or 2 * total_frames > _MAX_FRAMES

    def expand(self) -> None:
        """Raise the size limit for a while, because a subscriber is connecting or not responding."""
        self._max_bytes = _MAX_EXPANDED_BYTES
        if self._release is not None:
            self._release.cancel()
        self._schedule_release()

    def hold(self) -> None:
        """Let no more frames expire, because the node is leaving and waits for distant subscribers."""
        self._held_at = self._loop.time()

    @property
    def held_for(self) -> float:
        """The seconds since `hold`; 0 before that."""
        return max(0.0, self._loop.time() - self._held_at)

    def _schedule_release(self) -> None:
        self._release = self._loop.call_later(_MAX_AGE, self._release_old)
        self.stalls.watch_for(_MAX_AGE)

    def _release_old(self) -> None:
        """Evict expired frames, and return to the usual size limit."""
        is_held = self._held_at < inf
        if is_held:
            return
        self._max_bytes = _MAX_BYTES
        frames = self.frames
        max_age = self.stalls.extend(_MAX_AGE)
        expired_before = 0 if self.is_awaited() else self._now() - int(max_age * 1e9)
        while frames:
            has_expired = time_of(frames[0]) < expired_before
            if not has_expired and self._bytes <= self._max_bytes:
                break
            self._evict_oldest()
        self._release = None
        if frames:
            self._schedule_release()

    def close(self) -> None:
        """Release all frames."""
        self._entries.clear()
        self._drop_index()
        self.stalls.stop()
        self._bytes = 0
        self._bundled = 0
        if self._release is not None:
            self._release.cancel()


def _topics_of(entry: ReplayEntry | _Bundle) -> list[Topic]:
    return entry.topics if isinstance(entry, _Bundle) else [topic_of(entry)]


def _unbundle(entry: ReplayEntry | _Bundle) -> list[ReplayEntry]:
    if not isinstance(entry, _Bundle):
        return [entry]
    messages = Batch.from_bundle(entry.frame, entry.topics).messages()
    return [(at, topic, frame, len(frame), bool(flags & KEEP)) for topic, at, flags, frame in messages]
