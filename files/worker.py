"""Runs the disk operations of a transfer in order, and notices when they hang."""

import asyncio
import time
from collections.abc import Callable

from covey.system.threads import SerialThread

Tick = Callable[[], None]
"""Long operations call this after each step. It raises `Stopped` if nobody wants their result any more."""


class Stopped(Exception):
    """Ends the operation of a worker that was closed."""


class Worker:
    """A daemon thread, so that a disk that hangs delays neither the event loop nor the end of the process."""

    def __init__(self, name: str) -> None:
        self._active_at: float | None = None
        self._is_closed = False
        self._thread = SerialThread(name)

    @property
    def stalled(self) -> float:
        """Seconds since the last step of the running operation; 0 if there is none."""
        active_at = self._active_at
        return 0.0 if active_at is None else time.monotonic() - active_at

    def run[**P, T](
        self, function: Callable[P, T], *arguments: P.args, **options: P.kwargs
    ) -> asyncio.Future[T]:
        """Call a function after all earlier ones. Cancelling the future does not stop it, but `close` does."""

        def call() -> T:
            self.tick()
            return function(*arguments, **options)

        if not self._is_closed:
            return self._submit(call)
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        future.set_exception(Stopped())
        future.exception()  # It is no error to ignore this one.
        return future

    def note_progress(self) -> None:
        """Note a step of an operation that must run to its end."""
        self._active_at = time.monotonic()

    def tick(self) -> None:
        """Implement `Tick`."""
        if self._is_closed:
            raise Stopped
        self._active_at = time.monotonic()

    def close(self, cleanup: Callable[[], None] = lambda: None) -> asyncio.Future[None]:
        """Stop the running operation at its next tick, then call `cleanup` in the thread, and end it."""
        self._is_closed = True
        closing = self._submit(cleanup)
        self._thread.close()
        return closing

    def _submit[T](self, operation: Callable[[], T]) -> asyncio.Future[T]:
        def call() -> T:
            try:
                return operation()
            finally:
                self._active_at = None

        return self._thread.run(call)
