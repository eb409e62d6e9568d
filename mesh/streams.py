"""Fans events out to several readers. A full queue drops its oldest events and counts them."""

from __future__ import annotations

import asyncio
import weakref
from collections import deque
from collections.abc import Callable, Iterable
from typing import Generic, Self, TypeVar

from covey.errors import StateError

from .events import Entered, Evasive, Event, Exited, Missed, Shout, Whisper
from .headers import size_of

T = TypeVar("T")
EVENTS_LIMIT = 10_000
"""Maximum events queued per reader; beyond that, the oldest are replaced by a `Missed` with their count."""
_OCTETS_LIMIT = 256 << 20
"""Maximum bytes of whispers and shouts queued per reader."""
_EARLY_OCTETS = 16 << 20
"""The byte limit until the first reader appears, which may never happen."""
_LEFT = "the node was left meanwhile"


class DropQueue(Generic[T]):
    """A queue bounded by item count and total size, which evicts its oldest items when full.

    Attributes:
        dropped: the number of evicted items.
    """

    def __init__(self, limit: int, octets: int) -> None:
        self.dropped = 0
        self._limit = limit
        self._octet_limit = octets
        self._items: deque[tuple[T, int]] = deque()
        self._octets = 0
        self._news = asyncio.Event()
        self._ended = False

    def widen(self, octets: int) -> None:
        """Raise the byte limit."""
        self._octet_limit = octets

    def __len__(self) -> int:
        return len(self._items)

    def put(self, item: T, size: int) -> None:
        """Queue an item of `size` bytes. The oldest is evicted once the newer items alone reach a limit."""
        self._items.append((item, size))
        self._octets += size
        while len(self._items) > self._limit or self._octets - self._items[0][1] >= self._octet_limit:
            self._octets -= self._items.popleft()[1]
            self.dropped += 1
        self._news.set()

    def end(self) -> None:
        """End the iteration after the queued items."""
        self._ended = True
        self._news.set()

    def clear(self) -> None:
        """Delete the queued items."""
        self._items.clear()
        self._octets = 0

    async def wait(self) -> None:
        """Wait for an item. Several tasks may be waiting, so the caller must take it before awaiting again.

        Cancel: no item is lost.

        Raises:
            StopAsyncIteration: the queue is empty and has ended.
        """
        while not self._items:
            if self._ended:
                raise StopAsyncIteration
            self._news.clear()
            await self._news.wait()

    def get_nowait(self) -> T:
        """Return the next item; there must be one."""
        item, size = self._items.popleft()
        self._octets -= size
        return item

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        """Return the next item. Cancel: no item is lost."""
        await self.wait()
        return self.get_nowait()


class EventStream:
    """An async iterator over one reader's events. It ends when the node stops."""

    def __init__(self, hub: EventHub, octets: int = _OCTETS_LIMIT) -> None:
        self._hub = hub
        self._queue: DropQueue[Event] = DropQueue(EVENTS_LIMIT, octets)
        self._told = 0
        """The number of dropped events already reported to the reader."""

    @property
    def missed(self) -> int:
        """Number of events that were dropped because this reader was too slow."""
        return self._queue.dropped

    def has_reader(self) -> None:
        """Switch to the normal byte limit, now that the stream has a reader."""
        self._queue.widen(_OCTETS_LIMIT)

    def put(self, event: Event) -> None:
        """Queue an event."""
        if isinstance(event, (Whisper, Shout)):
            size = sum(map(len, event.frames))
        else:
            size = size_of(event.peer.headers) if isinstance(event, (Entered, Evasive, Exited)) else 0
        before = self._queue.dropped
        self._queue.put(event, size)
        self._hub.missed += self._queue.dropped - before

    def end(self) -> None:
        """End the iteration after the queued events."""
        self._queue.end()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        """Return the next event. Cancel: no event is lost."""
        self._hub.awaited.append(self)
        try:
            await self._queue.wait()
        finally:
            self._hub.awaited.remove(self)
        untold = self._queue.dropped - self._told
        if untold:
            self._told += untold
            return Missed(untold)
        return self._queue.get_nowait()

    async def aclose(self) -> None:
        """Close the stream; queued events are dropped."""
        self._hub.forget(self)
        self._queue.clear()
        self._queue.end()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class EventHub:
    """Fans one node's events out to all its readers. Early events are buffered for the first reader.

    Attributes:
        missed: number of events that were dropped because readers were too slow.
        awaited: strong references to the streams being awaited, which keep the waiting tasks from being
            garbage collected.
    """

    def __init__(self) -> None:
        self.missed = 0
        self.ended = False
        self.at_end: list[Callable[[], None]] = []
        self.awaited: list[EventStream] = []
        self._streams: weakref.WeakSet[EventStream] = weakref.WeakSet()
        self._early: EventStream | None = EventStream(self, _EARLY_OCTETS)
        self._streams.add(self._early)
        self._waiters: set[asyncio.Future[None]] = set()
        self._takers: list[Callable[[Event], bool]] = []

    def divert(self, taker: Callable[[Event], bool]) -> None:
        """Call `taker` with every event first; readers do not get the events for which it returns True."""
        self._takers.append(taker)

    def undivert(self, taker: Callable[[Event], bool]) -> None:
        """Stop calling `taker`."""
        if taker in self._takers:
            self._takers.remove(taker)

    def open(self, present: Iterable[Event]) -> EventStream:
        """Return a new reader's stream.

        Args:
            present: synthetic events that describe the current state to a late reader. The first reader gets
                the real events since startup instead.
        """
        if self._early is not None:
            stream, self._early = self._early, None
            stream.has_reader()
            return stream
        stream = EventStream(self)
        for event in present:
            stream.put(event)
        self._streams.add(stream)
        if self.ended:
            stream.end()
        return stream

    def emit(self, event: Event) -> None:
        """Deliver an event to every reader, and wake the tasks that are waiting for a change."""
        if self._takers and sum(take(event) for take in self._takers):  # `sum`, so that all are called
            return
        for stream in self._streams:
            stream.put(event)
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)

    async def wait_change(self) -> None:
        """Wait for the next event. Raises StateError if the node has stopped."""
        if self.ended:
            raise StateError(_LEFT)
        waiter = asyncio.get_running_loop().create_future()
        self._waiters.add(waiter)
        try:
            await waiter
        finally:
            self._waiters.discard(waiter)

    async def wait_until(
        self, is_so: Callable[[], bool], timeout: float | None, complaint: Callable[[], str]
    ) -> None:
        """Wait until a condition holds. Raises TimeoutError with the given message, or StateError if the node stops."""
        try:
            async with asyncio.timeout(timeout):
                while not is_so():
                    await self.wait_change()
        except TimeoutError:
            raise TimeoutError(complaint()) from None

    def forget(self, stream: EventStream) -> None:
        """Stop delivering events to a stream."""
        self._streams.discard(stream)

    def end(self) -> None:
        """End all streams, and raise StateError in tasks that wait for a change."""
        self.ended = True
        for stream in self._streams:
            stream.end()
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_exception(StateError(_LEFT))
        for tell in self.at_end:
            tell()
