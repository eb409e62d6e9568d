"""The provider's end of a stream: sends what a handler yields, as far as the caller has given credit."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Protocol, Self

from covey.system.threads import ThreadedIterator

from .messages import ITEM_OVERHEAD, MAX_ITEMS, STREAM_CREDIT, Items
from .values import encode_answer

_BATCH_SIZE = 32 << 10
"""Bytes of data at which a batch is sent."""
_TIME_SLICE = 0.002
"""Seconds after which a handler that never waits gives way to other tasks."""
_BLOCKING_TIME = 0.01
"""A handler that takes this many seconds without waiting is known to block the event loop."""
_UNBATCHED_AT_START = 4
_UNBATCHED_AFTER_BLOCKING = 16
"""Items that are sent one by one. A batch would wait for the next item while the handler blocks."""


class Timed(Protocol):
    """A running call."""

    resumed_at: float
    is_stopped: bool


class StreamWriter:
    """Sends the items of one stream. Those of one iteration of the event loop share a message."""

    def __init__(self, number: int, service: str, send: Callable[[Items, int], None]) -> None:
        self._number = number
        self._service = service
        self._send = send
        self._credit = STREAM_CREDIT
        self._has_credit = asyncio.Event()
        self._encodings = bytearray()
        self._batch: list[bytes] = []
        self._size = 0
        self._has_sent = False

    async def pump(self, items: AsyncIterator[object], call: Timed) -> bytes:
        """Send all items, and close their source. Return the empty answer that ends the stream."""
        loop = asyncio.get_running_loop()
        unbatched = _UNBATCHED_AT_START
        try:
            async for item in items:
                if call.is_stopped:  # The handler has ignored its cancellation.
                    break
                encoding, data = encode_answer(self._service, item)
                size = len(data)
                if size > _BATCH_SIZE:
                    self.flush()  # An item that is sent alone is not copied.
                if not self._batch:
                    loop.call_soon(self.flush)
                self._encodings.append(encoding)
                self._batch.append(data)
                self._size += size
                self._credit -= size + ITEM_OVERHEAD
                del item, data  # They may be large, and the next one may take long.
                busy_for = time.monotonic() - call.resumed_at
                if busy_for > _BLOCKING_TIME:
                    unbatched = _UNBATCHED_AFTER_BLOCKING
                is_full = self._size > _BATCH_SIZE or len(self._batch) >= MAX_ITEMS
                if is_full or unbatched or busy_for > _TIME_SLICE or self._credit <= 0:
                    unbatched = max(0, unbatched - 1)
                    await self._pause()
        finally:
            if (aclose := getattr(items, "aclose", None)) is not None:
                await aclose()
        if not (self._has_sent or self._batch):
            self.send_empty()  # Otherwise the caller would take the answer for an item.
        return b""

    async def _pause(self) -> None:
        self.flush()
        await asyncio.sleep(0)
        while self._credit <= 0:
            self._has_credit.clear()
            await self._has_credit.wait()

    def add_credit(self, amount: int) -> None:
        """Let the handler continue, because the caller has read some items."""
        self._credit = min(self._credit + amount, STREAM_CREDIT)
        self._has_credit.set()

    def flush(self) -> None:
        """Send the items that wait for others."""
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
    """Reads and closes a plain iterator in one thread of its own, because it may use objects that belong to one."""

    def __init__(self, items: Iterator[object], name: str) -> None:
        self._thread = ThreadedIterator(self._read(items), name)
        self._has_started = False
        self._is_closing = False
        self._has_ended = False

    def _read(self, items: Iterator[object]) -> Iterator[object]:
        self._has_started = True
        try:
            if self._is_closing:
                return
            for item in items:
                yield item
                if self._is_closing:
                    return
        finally:
            _close(items)
            self._has_ended = True

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> object:
        try:
            return await anext(self._thread)
        except RuntimeError as error:
            if self._has_started:
                raise
            self._has_ended = True
            raise NoThread(error) from error

    async def aclose(self) -> None:
        """Wait until the iterator has yielded its current item, and has been closed. Cancel: it still will be."""
        self._is_closing = True
        try:
            if not self._has_ended:
                await anext(self._thread, None)
        finally:
            self._thread.close()


def _close(items: Iterator[object]) -> None:
    if (close := getattr(items, "close", None)) is not None:
        close()
