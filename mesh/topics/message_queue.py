"""The messages that a subscription has received and not returned yet, and the limits for them. No I/O."""

import time
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from math import inf

from covey.util.unexpected import note

from .losses import Losses
from .message import LIST_OVERHEAD, OBJECT_OVERHEAD, Messages, overhead_of, size_of
from .state.marks import is_state

MESSAGES_LIMIT = 500_000
_MAX_QUEUED_BYTES = 256 << 20
"""Queue limits of one subscription. Beyond them, the oldest messages are dropped and counted. The size counts only
their data."""
_MAX_FOOTPRINT = 128 << 20
_SMALL = 1024
"""A further limit, for the memory of small messages: their overhead, and up to `_SMALL` bytes of data for each. It
applies when messages without `wait=True` arrive."""
_HIGH_WATER_MARK = 25_000
"""Queue length above which publishers with `wait=True` are paused. The rest is room for what is on its way."""
_MAX_UNREAD_FACTOR = 1.4
_EXTRA_MESSAGES = 3
"""While the application does not read, a subscription accepts `wait=True` messages up to `_MAX_UNREAD_FACTOR` times its
size limit, plus `_EXTRA_MESSAGES` of the largest. Programs rely on publishing 320 MiB before they start to read."""
_MAX_RELIABLE_BYTES = 640 << 20
"""The hard limit for `wait=True` messages. It leaves room for the whole queue of one publisher, which fills while this
process is blocked."""
_BYTES_IN_FLIGHT = 24 << 20
"""Bytes that may still arrive from each publisher after it was asked to pause: its usual queue, and the kernels'
buffers."""
_MAX_SPARED = 100_000
_SPARED_SHARE = 4
"""A full queue spares up to `_MAX_SPARED` kept values beyond its limit, with at most `max_bytes // _SPARED_SHARE`
bytes."""

_Series = tuple[str, int]
"""A topic, and the UUID of a sender as a number."""


class MessageQueue:
    """A queue that drops its oldest messages when it is full. Those with `wait=True` pause their publishers instead.

    The queue also spares the newest kept value of each topic and sender, because no later message would make up for it.

    Attributes:
        dropped: the number of messages that the queue has dropped.
        max_bytes: the limit for the total size of the queued data.
    """

    dropped: int = 0

    def __init__(self) -> None:
        self.max_bytes = _MAX_QUEUED_BYTES
        self._batches: deque[tuple[Messages, int, bool]] = deque()
        """Messages that arrived together, the size of their data, and whether they were sent with `wait=True`."""
        self._reserved: OrderedDict[object, tuple[Messages, int]] = OrderedDict()
        """Messages that were moved out of the full queue instead of being dropped. They are read first. The key of a
        spared value is its series, and that of `wait=True` messages has no meaning."""
        self._spared: dict[object, int] = {}
        """The size of each spared value, by its key."""
        self._spared_bytes = 0
        self._queued_values: Counter[_Series] | None = None
        """The number of kept values in `_batches`, by topic and sender. Counting is slow, so it begins only at an
        overflow, and ends once the queue has been empty."""
        self._reserved_count = 0
        self._reserved_bytes = 0
        self._reserved_overhead = 0
        self._largest = 0
        """The size of the largest `wait=True` message so far."""
        self._batches_read = 0
        self._queued_since = 0.0
        """The monotonic time since which the queue has not been empty."""
        self._waiting = 0
        """Number of queued messages."""
        self._bytes = 0
        """The total size of the data of the queued messages."""
        self._new_arrivals = 0
        """The number of messages that were queued since the application's last time slice began (`inbox.py`)."""
        self._lost_before_queued = Losses()
        """Dropped messages that are still to be reported."""
        self.drain_callbacks: list[Callable[[], None]] = []
        """Functions to call once when `is_backlogged` becomes false."""

    def _queue(self, messages: Messages, *, waits: bool) -> None:
        size = size_of(messages)
        if not self._waiting:
            self._queued_since = time.monotonic()
            self._queued_values = None
        elif self._queued_values is not None:
            self._queued_values.update(_values_in(messages).values())
        waiting = self._waiting + len(messages)
        self._batches.append((messages, size, waits))
        self._waiting = waiting
        self._new_arrivals += len(messages)
        self._bytes += size
        if waits and size > self._largest:
            self._largest = max(self._largest, size // len(messages))
        is_too_large = self._bytes > self.max_bytes or waiting > MESSAGES_LIMIT
        may_exceed_footprint = waiting > _HIGH_WATER_MARK and not waits
        if is_too_large or (may_exceed_footprint and self._footprint() > _MAX_FOOTPRINT):
            self._make_room(inf if waits else _MAX_FOOTPRINT)

    def _footprint(self) -> int:
        """Return what counts towards `_MAX_FOOTPRINT`. Reserved messages have limits of their own."""
        count = self._waiting - self._reserved_count
        return _footprint_of(len(self._batches), count, self._bytes - self._reserved_bytes)

    def queued_batches(self) -> list[Messages]:
        """Return the messages in the queue, without removing them."""
        return [messages for messages, _ in self._reserved.values()] + [batch[0] for batch in self._batches]

    @property
    def queue_marker(self) -> tuple[int, int, int]:
        """A value that changes whenever the queue does."""
        return self._batches_read, self._waiting, self.dropped

    def _make_room(self, max_footprint: float) -> None:
        """Drop the oldest messages, or set aside those that must not be lost, until the queue is within its limits."""
        if self._queued_values is None:
            self._queued_values = Counter(
                series for messages, _, _ in self._batches for series in _values_in(messages).values()
            )
        while self._batches:
            messages, size, waits = self._batches[0]
            excess_bytes = self._bytes - self._reserved_bytes - self.max_bytes
            excess = self._waiting - self._reserved_count - MESSAGES_LIMIT
            excess_by_size = excess_bytes * len(messages) // max(1, size)
            excess_footprint = int(max(0, self._footprint() - max_footprint))
            excess_by_footprint = excess_footprint * len(messages) // _footprint_of(1, len(messages), size)
            count = min(len(messages), max(excess, excess_by_size, excess_by_footprint))
            if count <= 0:
                return
            if waits:
                # Messages with `wait=True` must not be lost. `subscribing/backpressure.py` limits them instead.
                self._count_out(messages)
                self._reserve(object(), messages, size)
                self._batches.popleft()
                continue
            evicted = messages[:count]
            rest = messages[count:]
            self._evict(evicted)
            if rest:
                self._batches[0] = rest, size - size_of(evicted), False
            else:
                self._batches.popleft()

    def _count_out(self, messages: Messages) -> dict[int, _Series]:
        """Note that messages leave `_batches`. Return, by index, the kept values that have no newer one there."""
        newest = {}
        if self._queued_values:
            for position, series in _values_in(messages).items():
                self._queued_values[series] -= 1
                if not self._queued_values[series]:
                    del self._queued_values[series]
                    newest[position] = series
        return newest

    def _evict(self, messages: Messages) -> None:
        start = 0
        for position, series in self._count_out(messages).items():
            self._drop(messages[start:position])
            self._spare(series, messages[position : position + 1])
            start = position + 1
        self._drop(messages[start:])

    def _spare(self, series: _Series, value: Messages) -> None:
        """Set a kept value aside so that a full queue does not drop it, unless too many are set aside already.

        The value replaces the one that was set aside for the same topic and sender.
        """
        if series in self._spared:
            self._drop(self._release(series)[0])
        size = size_of(value)
        if len(self._spared) >= _MAX_SPARED or self._spared_bytes + size > self.max_bytes // _SPARED_SHARE:
            self._drop(value)
            return
        self._reserve(series, value, size)
        self._spared[series] = size
        self._spared_bytes += size

    def _drop(self, messages: Messages) -> None:
        self._lost_before_queued.add_all(messages)
        self.dropped += len(messages)
        self._waiting -= len(messages)
        self._bytes -= size_of(messages)

    def _reserve(self, key: object, messages: Messages, size: int) -> None:
        messages = self._report_dropped(messages)
        self._reserved[key] = messages, size
        self._reserved_overhead += overhead_of(messages)
        self._reserved_count += len(messages)
        self._reserved_bytes += size

    def _release(self, key: object) -> tuple[Messages, int]:
        """Remove reserved messages, and return them with their size."""
        messages, size = self._reserved.pop(key)
        self._reserved_overhead -= overhead_of(messages)
        self._reserved_count -= len(messages)
        self._reserved_bytes -= size
        self._spared_bytes -= self._spared.pop(key, 0)
        return messages, size

    def _report_dropped(self, messages: Messages) -> Messages:
        return self._lost_before_queued.report(messages) if self._lost_before_queued else messages

    def _next_batch(self) -> Messages:
        """Remove the next messages from the queue, and return them."""
        if self._reserved:
            taken, size = self._release(next(iter(self._reserved)))
        else:
            taken, size, _ = self._batches.popleft()
            if self._queued_values:
                self._count_out(taken)
        self._batches_read += 1
        self._waiting -= len(taken)
        self._bytes -= size
        return taken

    def _clear(self) -> None:
        self._batches.clear()
        self._reserved.clear()
        self._spared.clear()
        self._spared_bytes = 0
        self._waiting = 0
        self._bytes = 0
        self._reserved_count = 0
        self._reserved_bytes = 0
        self._reserved_overhead = 0
        self._notify_drained()

    @property
    def is_backlogged(self) -> bool:
        """Whether the queue is above its high-water mark, so that publishers with `wait=True` should pause."""
        return self._waiting > _HIGH_WATER_MARK or self._bytes > self.max_bytes // 4

    @property
    def is_full(self) -> bool:
        """Whether there is no room even for messages that must not be dropped."""
        return self._reliable_bytes > _MAX_RELIABLE_BYTES

    @property
    def has_spare_room(self) -> bool:
        """Whether more `wait=True` messages fit above the high-water mark while the application does not read."""
        in_flight = _BYTES_IN_FLIGHT * len(self.drain_callbacks)  # Each publisher that waits has a callback.
        limit = min(_MAX_UNREAD_FACTOR * self.max_bytes, _MAX_RELIABLE_BYTES - in_flight)
        return self._reliable_bytes < limit

    @property
    def _reliable_bytes(self) -> int:
        return self._bytes + self._reserved_overhead - _EXTRA_MESSAGES * self._largest

    def _notify_drained(self) -> None:
        while self.drain_callbacks and not self.is_backlogged:
            callback = self.drain_callbacks.pop()
            try:
                callback()
            except Exception as error:
                self.drain_callbacks.append(callback)  # Keep the callback, so that the next read retries it.
                note("a subscription that is read again", error)
                return


def _footprint_of(batches: int, count: int, size: int) -> int:
    return batches * LIST_OVERHEAD + count * OBJECT_OVERHEAD + min(size, count * _SMALL)


def _values_in(messages: Messages) -> dict[int, _Series]:
    """Return the series of the kept values, last words and deletions among messages, by position."""
    return {
        position: (message.topic, message.sender.uuid.int)
        for position, message in enumerate(messages)
        if (message.keep or message.kept or message._properties) and is_state(message)
    }
