"""The provider's end of a stream: sends what a handler yields, as far as the caller has given credit."""

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, Protocol, Self

from covey.system.threads import ThreadedIterator, post
from covey.util.time_slices import let_loop_run

from .messages import ITEM_OVERHEAD, MAX_ITEMS, STREAM_CREDIT, Items
from .values import encode_answer

_BATCH_SIZE = 32 << 10
"""Bytes of data at which a batch is sent."""
_TIME_SLICE = 0.002
"""Seconds after which a handler that never waits yields to other tasks."""
_BLOCKING_TIME = 0.01
"""A handler that takes this many seconds without waiting is known to block the event loop."""
_UNBATCHED_AT_START = 4
_UNBATCHED_AFTER_BLOCKING = 16
"""The number of items that are sent one by one, at the start and after the handler has blocked. An item in a batch
would be delayed for as long as the handler blocks."""
_MAX_RUN_LENGTH = 1024
_RUN_TIME = 0.05
"""Seconds for which a thread should produce items without waiting for the event loop."""


class Timed(Protocol):
    """The part of a running call (`Execution`) that a `StreamWriter` reads."""

    resumed_at: float
    is_stopped: bool


class StreamWriter:
    """Sends the items of one stream. The items of one iteration of the event loop share a message."""

    def __init__(self, number: int, service: str, send: Callable[[Items, int], None]) -> None:
        self._number = number
        self.service = service
        self._send = send
        self.credit = STREAM_CREDIT
        self._has_credit = asyncio.Event()
        self._encodings = bytearray()
        self._batch: list[bytes] = []
        self._size = 0
        self._has_sent = False
        self.first_item_at: float | None = None
        """The monotonic time at which the handler yielded its first item."""

    async def pump(self, items: AsyncIterator[Any], call: Timed) -> bytes:
        """Send all items, and close their source. Return the empty answer that ends the stream."""
        loop = asyncio.get_running_loop()
        is_encoded = isinstance(items, ThreadItems)
        unbatched = _UNBATCHED_AT_START
        try:
            async for item in items:
                if call.is_stopped:  # The handler has ignored its cancellation.
                    break
                if self.first_item_at is None:
                    self.first_item_at = time.monotonic()
                encoding, data = item if is_encoded else encode_answer(self.service, item)
                size = len(data)
                if size > _BATCH_SIZE:
                    # Send the batch first, so that the large item is sent alone and is not copied.
                    self.flush()
                if not self._batch:
                    loop.call_soon(self.flush)
                self._encodings.append(encoding)
                self._batch.append(data)
                self._size += size
                self.credit -= size + ITEM_OVERHEAD
                # Free the item now, because it may be large and the next one may take long to come.
                del item, data
                busy_for = time.monotonic() - call.resumed_at
                if busy_for > _BLOCKING_TIME:
                    unbatched = _UNBATCHED_AFTER_BLOCKING
                is_full = self._size > _BATCH_SIZE or len(self._batch) >= MAX_ITEMS
                is_due = unbatched or busy_for > _TIME_SLICE
                if is_full or is_due or self.credit <= 0:
                    unbatched = max(0, unbatched - 1)
                    await self._pause(busy_for)
        finally:
            if (aclose := getattr(items, "aclose", None)) is not None:
                await aclose()
        if not (self._has_sent or self._batch):
            self.send_empty()  # Mark the call as a stream, or the caller would take the final answer for an item.
        return b""

    async def _pause(self, busy_for: float) -> None:
        self.flush()
        await let_loop_run(busy_for)
        while self.credit <= 0:
            self._has_credit.clear()
            await self._has_credit.wait()

    def add_credit(self, amount: int) -> None:
        """Let the handler continue, because the caller has read some items."""
        self.credit = min(self.credit + amount, STREAM_CREDIT)
        self._has_credit.set()

    def flush(self) -> None:
        """Send the current batch of items, if there is one."""
        if not self._batch:
            return
        message = Items(self._number, bytes(self._encodings), self._batch)
        size = self._size
        self._encodings.clear()
        self._batch = []
        self._size = 0
        self._has_sent = True
        self._send(message, size)

    def send_empty(self) -> None:
        """Send a message without items."""
        self._send(Items(self._number, b"", []), 0)


class LoopItems:
    """Reads a plain iterator in the event loop."""

    def __init__(self, items: Iterator[object]) -> None:
        self._items = items

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> object:
        try:
            return next(self._items)
        except StopIteration:
            raise StopAsyncIteration from None

    async def aclose(self) -> None:
        """Close the iterator."""
        _close(self._items)


class NoThread(Exception):
    """The system refused to start a thread."""


class ThreadItems:
    """Reads, encodes and closes a plain iterator in one thread, because it may use objects that belong to a thread.

    Switching threads costs more than a small item. So the thread is asked for a run of items at a time, and passes each
    one on as soon as it has it.
    """

    def __init__(self, items: Iterator[object], writer: StreamWriter) -> None:
        self._writer = writer
        self._loop = asyncio.get_running_loop()
        self._runs = ThreadedIterator(self._produce(items), f"covey service {writer.service}")
        self._ready: deque[tuple[int, bytes]] = deque()
        self._changed = asyncio.Event()
        self._run: asyncio.Task[None] | None = None
        self._run_length = 1
        self._run_credit = 0
        self._error: Exception | None = None
        self._has_started = False
        self._is_closing = False

    def _produce(self, items: Iterator[object]) -> Iterator[None]:
        """Read items in the thread, and yield whenever `_run_length` items are read or the credit is used up."""
        self._has_started = True
        count = 0
        try:
            while not self._is_closing:
                try:
                    item = encode_answer(self._writer.service, next(items))
                except StopIteration:
                    return
                count += 1
                self._run_credit -= len(item[1]) + ITEM_OVERHEAD
                self._ready.append(item)
                del item
                # The reader waits only while the queue is empty, so only the first item must wake it.
                if len(self._ready) == 1:
                    post(self._loop, self._changed.set)
                if count >= self._run_length or self._run_credit <= 0:
                    count = 0
                    yield
        finally:
            _close(items)

    async def _next_run(self) -> None:
        began = self._loop.time()
        try:
            await anext(self._runs)
        except Exception as error:  # After the last item, the error is StopAsyncIteration.
            self._error = error if self._has_started else NoThread(error)
        if self._loop.time() - began < _RUN_TIME:
            self._run_length = min(2 * self._run_length, _MAX_RUN_LENGTH)
        else:
            self._run_length = max(self._run_length // 2, 1)
        self._run = None
        self._changed.set()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> tuple[int, bytes]:
        while not self._ready:
            if self._error is not None:
                raise self._error
            if self._run is None:
                self._run_credit = self._writer.credit
                self._run = self._loop.create_task(self._next_run(), name="items from a thread")
            self._changed.clear()
            await self._changed.wait()
        return self._ready.popleft()

    async def aclose(self) -> None:
        """Wait until the iterator has yielded its current item, and has been closed.

        Cancel: the iterator is still closed.
        """
        self._is_closing = True
        if self._run is not None:
            self._run.cancel()
        try:
            if self._error is None:
                await anext(self._runs, None)
        finally:
            self._runs.close()


def _close(items: Iterator[object]) -> None:
    if (close := getattr(items, "close", None)) is not None:
        close()
