"""Fans events out to several readers. A full queue drops its oldest events and counts them."""

import asyncio
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Self

from covey.errors import StateError
from covey.system.loops import check_loop, check_loop_to_close, running_loop
from covey.util import timers
from covey.util.marks import asynchronous
from covey.util.time_slices import TimeSlice

from .events import (
    AnyEvent,
    Entered,
    Evasive,
    Event,
    Exited,
    Joined,
    Left,
    Missed,
    Offered,
    Recovered,
    Restated,
    Shout,
    Whisper,
    Withdrew,
)
from .headers import size_of

EVENTS_LIMIT = 10_000
"""Maximum events queued per reader; beyond that, the oldest are replaced by a `Missed` with their count."""
_MAX_BYTES = 256 << 20
"""Maximum bytes of messages and peer snapshots queued per reader."""
_MAX_EARLY_BYTES = 16 << 20
"""The byte limit until the first reader appears, which may never happen."""
_MAX_EARLY_CHANGE_BYTES = 2 << 20
"""The part of `_MAX_EARLY_BYTES` for the changes of peers, which is room for one or two thousand. Beyond that, the
first reader starts with the current peers instead, so that a program that never reads events keeps no events of
departed nodes."""
_PEER_SIZE = 1500
_NAME_SIZE = 120
"""Approximate bytes of a peer's snapshot, and of each of its groups and services."""
_CHANGES = Entered, Exited, Evasive, Joined, Left, Offered, Withdrew
_NODE_STOPPED = "the node has left the mesh"


@asynchronous
class DropQueue[T]:
    """A queue bounded by item count and total size, which evicts its oldest items when full.

    Attributes:
        dropped: the number of evicted items.
    """

    def __init__(self, limit: int, max_bytes: int) -> None:
        self.dropped = 0
        self._limit = limit
        self._max_bytes = max_bytes
        self._items: deque[tuple[T, int]] = deque()
        self._bytes = 0
        self._ready = asyncio.Event()
        self._loop = running_loop()
        self._ended = False
        self._slice = TimeSlice()

    def set_max_bytes(self, max_bytes: int) -> None:
        """Raise the byte limit."""
        self._max_bytes = max_bytes

    def __iter__(self) -> Iterator[T]:
        return (item for item, _ in self._items)

    def __len__(self) -> int:
        return len(self._items)

    def put(self, item: T, size: int) -> None:
        """Queue an item of `size` bytes. The oldest is evicted once the newer items alone reach a limit."""
        self._items.append((item, size))
        self._bytes += size
        while len(self._items) > self._limit or self._bytes - self._items[0][1] >= self._max_bytes:
            self._bytes -= self._items.popleft()[1]
            self.dropped += 1
        self._ready.set()

    def end(self) -> None:
        """End the iteration after the queued items."""
        self._ended = True
        self._ready.set()

    def clear(self) -> None:
        """Delete the queued items."""
        self._items.clear()
        self._bytes = 0

    async def wait(self) -> None:
        """Wait for an item. Several tasks may be waiting, so the caller must take it before awaiting again.

        Cancel: no item is lost.

        Raises:
            StopAsyncIteration: the queue is empty and has ended.
        """
        if self._items and self._slice.must_pause():
            await self._slice.pause()
        while not self._items:
            if self._ended:
                raise StopAsyncIteration
            self._ready.clear()
            await self._ready.wait()

    def get_nowait(self) -> T:
        """Return the next item; there must be one."""
        item, size = self._items.popleft()
        self._bytes -= size
        return item

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        """Return the next item. Cancel: no item is lost."""
        check_loop(self._loop)
        await self.wait()
        return self.get_nowait()


@asynchronous
class EventStream:
    """An async iterator over one reader's events. It ends when the node stops."""

    def __init__(self, bus: EventBus, max_bytes: int = _MAX_BYTES) -> None:
        self._bus = bus
        self._queue: DropQueue[Event] = DropQueue(EVENTS_LIMIT, max_bytes)
        self._reported = 0
        """The number of dropped events already reported to the reader."""
        self._last_snapshot = 0
        """The `id` of the `Peer` object in the last change. A reference would keep that object alive."""

    def __repr__(self) -> str:
        return f"<covey.EventStream of a node, {len(self._queue)} unread>"

    @property
    def missed(self) -> int:
        """Number of events that were dropped because this reader was too slow."""
        return self._queue.dropped

    def put(self, event: Event) -> None:
        """Queue an event, and count any that it evicts as missed."""
        self._put(event, self._added_size(event))

    def _put(self, event: Event, size: int) -> None:
        before = self._queue.dropped
        self._queue.put(event, size)
        self._bus.missed += self._queue.dropped - before

    def _added_size(self, event: Event) -> int:
        """Return the bytes that the next event adds. The events of one change share a snapshot of their peer."""
        if isinstance(event, (Whisper, Shout)):
            return sum(map(len, event.frames))
        if not isinstance(event, _CHANGES):
            return 0
        peer = event.peer
        if id(peer) == self._last_snapshot:
            return _NAME_SIZE
        self._last_snapshot = id(peer)
        return _PEER_SIZE + size_of(peer.headers) + _NAME_SIZE * (len(peer.groups) + len(peer.services))

    def end(self) -> None:
        """End the iteration after the queued events."""
        self._queue.end()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        """Return the next event. Cancel: no event is lost."""
        check_loop(self._bus.loop)
        self._bus.awaited.append(self)
        try:
            await self._queue.wait()
        finally:
            self._bus.awaited.remove(self)
        unreported = self._queue.dropped - self._reported
        if unreported:
            self._reported += unreported
            return Missed(unreported)
        return self._queue.get_nowait()

    async def aclose(self) -> None:
        """Close the stream; queued events are dropped."""
        check_loop_to_close(self._bus.loop)
        self._bus.forget(self)
        self._queue.clear()
        self._queue.end()

    async def __aenter__(self) -> Self:
        check_loop(self._bus.loop)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class _EarlyStream(EventStream):
    """The stream of the first reader, which buffers events until that reader appears."""

    def __init__(self, bus: EventBus) -> None:
        super().__init__(bus, _MAX_EARLY_BYTES)
        self._has_reader = False
        self._change_bytes = 0
        self._skipped = 0
        """The number of discarded changes of peers. Once some have been discarded, all later ones are too."""

    def put(self, event: Event) -> None:
        """Queue an event, unless it is one of too many changes of peers."""
        if self._has_reader or not isinstance(event, _CHANGES):
            super().put(event)
            return
        if self._skipped:
            self._skipped += 1
            return
        size = self._added_size(event)
        self._put(event, size)
        self._change_bytes += size
        if self._change_bytes > _MAX_EARLY_CHANGE_BYTES:
            others = [queued for queued in self._queue if not isinstance(queued, _CHANGES)]
            self._skipped = len(self._queue) - len(others)
            self._refill(others)

    def attach_reader(self, present: Iterable[Event]) -> None:
        """Switch to the normal limits, and let the current state stand in for any discarded changes."""
        self._has_reader = True
        self._queue.set_max_bytes(_MAX_BYTES)
        if self._skipped:
            self._queue.dropped += self._skipped
            self._bus.missed += self._skipped
            self._refill([*present, *self._queue])

    def _refill(self, events: Iterable[Event]) -> None:
        self._queue.clear()
        for event in events:
            super().put(event)


class EventBus:
    """Fans one node's events out to all its readers. Early events are buffered for the first reader.

    Attributes:
        missed: number of events that were dropped because readers were too slow.
        loop: the node's event loop, once it has been entered.
        awaited: strong references to the streams being awaited, which keep the waiting tasks from being
            garbage collected.
        looking_for_members: encloses each wait for a member, so that discovery tries harder.
    """

    def __init__(self) -> None:
        self.looking_for_members: Callable[[], AbstractContextManager[None]] = nullcontext
        self.missed = 0
        self.loop: asyncio.AbstractEventLoop | None = None
        self.ended = False
        self.at_end: list[Callable[[], None]] = []
        self.awaited: list[EventStream] = []
        self._streams: weakref.WeakSet[EventStream] = weakref.WeakSet()
        self._early: _EarlyStream | None = _EarlyStream(self)
        self._streams.add(self._early)
        self._waiters: dict[asyncio.Future[None], None] = {}
        """The waiting tasks' futures. This is a dict, because a set would wake them in the order of their addresses in
        memory."""
        self._interceptors: list[Callable[[AnyEvent], bool]] = []

    def add_interceptor(self, interceptor: Callable[[AnyEvent], bool]) -> None:
        """Call `interceptor` with every event first; readers do not get the events for which it returns True."""
        self._interceptors.append(interceptor)

    def remove_interceptor(self, interceptor: Callable[[AnyEvent], bool]) -> None:
        """Stop calling `interceptor`."""
        if interceptor in self._interceptors:
            self._interceptors.remove(interceptor)

    def open(self, present: Iterable[Event]) -> EventStream:
        """Return a new reader's stream.

        Args:
            present: synthetic events that describe the current state to a late reader. The first reader gets
                the real events since startup instead, unless those were too many.
        """
        if self._early is not None:
            first = self._early
            self._early = None
            first.attach_reader(present)
            return first
        stream = EventStream(self)
        for event in present:
            stream.put(event)
        self._streams.add(stream)
        if self.ended:
            stream.end()
        return stream

    def emit(self, event: AnyEvent) -> None:
        """Deliver an event to every reader, and wake the tasks that are waiting for a change."""
        # This is a list and not a generator, so that every interceptor is called.
        if self._interceptors and any([intercept(event) for intercept in self._interceptors]):  # noqa: C419
            return
        if not isinstance(event, (Recovered, Restated)):
            for stream in self._streams:
                stream.put(event)
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)

    async def wait_change(self) -> None:
        """Wait for the next event. Raises StateError if the node has stopped."""
        if self.ended:
            raise StateError(_NODE_STOPPED)
        check_loop(self.loop)
        waiter = asyncio.get_running_loop().create_future()
        self._waiters[waiter] = None
        try:
            await waiter
        finally:
            del self._waiters[waiter]

    async def wait_until(
        self, condition: Callable[[], bool], timeout: float | None, describe_timeout: Callable[[], str]
    ) -> None:
        """Wait for a condition on the members. Raises TimeoutError, or StateError if the node stops."""
        try:
            async with timers.timeout(timeout):
                with self.looking_for_members():
                    while not condition():
                        await self.wait_change()
        except TimeoutError:
            raise TimeoutError(describe_timeout()) from None

    async def wait_while(self, condition: Callable[[], bool]) -> None:
        """Wait until a condition is false, or the node stops."""
        with suppress(StateError):
            while condition():
                await self.wait_change()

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
                waiter.set_exception(StateError(_NODE_STOPPED))
        for callback in self.at_end:
            callback()
