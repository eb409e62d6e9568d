"""Passes clients' messages to the mesh in order, and synchronously whenever nothing has to wait."""

from __future__ import annotations

import asyncio
import types
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from typing import Any, NamedTuple

from covey import timers
from covey.errors import CoveyError
from covey.unexpected import note

_WAIT_COOLDOWN = 10.0
"""Seconds after a timeout during which full subscribers are not waited for."""
_MAX_WAITING = 10_000
_MAX_WAITING_BYTES = 16 << 20
"""Limits on the number and total size of queued operations; beyond that, reading from publishers pauses."""
Work = Coroutine[Any, Any, object]


class _Operation(NamedTuple):
    work: Work
    fallback: Callable[[], Work] | None
    memory: int
    messages: int


class Outbox:
    """Runs operations one after the other.

    Args:
        failed: called with the number of messages and the error of an operation that failed.
        drained: called when the congestion is over.
        timeout: seconds to wait for subscribers whose queue is full. After that, they miss messages.

    Attributes:
        is_congested: whether the backlog is so large that reading from publishers should pause.
    """

    def __init__(
        self, failed: Callable[[int, Exception], None], drained: Callable[[], None], timeout: float = 1.0
    ) -> None:
        self.is_congested = False
        self._failed = failed
        self._drained = drained
        self._timeout = timeout
        self._waiting: deque[_Operation] = deque()
        """The queued operations; the first one is running."""
        self._memory = 0
        self._wake = asyncio.Event()
        self._cooldown_until = 0.0

    @property
    def may_wait(self) -> bool:
        """Whether operations should wait for subscribers whose queue is full."""
        return not self._cooldown_until or asyncio.get_running_loop().time() > self._cooldown_until

    def submit(
        self, work: Work, fallback: Callable[[], Work] | None = None, memory: int = 0, messages: int = 0
    ) -> object:
        """Run an operation after all earlier ones; return its result if it has finished at once, else None.

        Args:
            work: the operation, which usually finishes without waiting. It may start outside a task; see
                `continue_in_task`.
            fallback: returns the operation that replaces it after a timeout.
            memory: bytes that it occupies until it has finished.
            messages: the number of messages lost if it fails.
        """
        # With nothing ahead of it, the operation starts right here. Most finish in this first step, and so never wait
        # for the task.
        if not self._waiting:
            try:
                awaited = work.send(None)
            except StopIteration as finished:
                return finished.value
            except Exception as error:
                self._fail(messages, error)
                return None
            work = _resume(work, awaited)
        self._waiting.append(_Operation(work, fallback, memory, messages))
        self._memory += memory
        self._wake.set()
        if len(self._waiting) > _MAX_WAITING or self._memory > _MAX_WAITING_BYTES:
            self.is_congested = True
        return None

    async def run(self) -> None:
        """Run the operations that have to wait, until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            await self.finish()

    async def finish(self) -> None:
        """Run all waiting operations. `run` must not be running."""
        while self._waiting:
            # It stays in the queue while it runs, so that `submit` does not start a later one ahead of it.
            operation = self._waiting[0]
            try:
                await self._complete(operation)
            except Exception as error:
                self._fail(operation.messages, error)
            finally:
                self._waiting.popleft()
                self._memory -= operation.memory
        if self.is_congested:
            self.is_congested = False
            self._drained()

    async def _complete(self, operation: _Operation) -> None:
        if operation.fallback is None:
            await operation.work
            return
        try:
            async with timers.timeout(self._timeout):
                await operation.work
        except TimeoutError:
            # Without a cooldown, a stuck subscriber would delay each following message by another timeout.
            self._cooldown_until = asyncio.get_running_loop().time() + _WAIT_COOLDOWN
            await operation.fallback()

    def _fail(self, messages: int, error: Exception) -> None:
        if not isinstance(error, CoveyError):
            note("a message from an MQTT client", error)
        self._failed(messages, error)


async def continue_in_task() -> None:
    """Move the calling operation into the outbox's task. It must do that before it sets a timeout, which needs one."""
    await asyncio.sleep(0)


@types.coroutine
def _resume(work: Work, awaited: Any) -> Generator[Any, Any, None]:
    """Run the rest of a coroutine that was started outside a task."""
    while True:
        try:
            try:
                given = yield awaited
            except BaseException as error:
                awaited = work.throw(error)
            else:
                awaited = work.send(given)
        except StopIteration:
            return
