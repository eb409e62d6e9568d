"""Calls log handlers in a separate thread for records that are logged under a loop's lock.

A handler has a lock of its own. If it publishes, the application takes the two locks in the opposite order, and they
would deadlock. The records may come from any logger: covey's, asyncio's, zeroconf's, that of `logging.captureWarnings`,
or the application's in a finalizer. A record factory is the only hook that sees them all, so it adds the filter that
diverts them.
"""

import atexit
import logging
import os
import traceback
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from queue import Empty
from typing import Any, Final

from covey.system import greenlets
from covey.util.forked import hold_during_fork
from covey.util.logs import get_logger
from covey.util.native import native

from .signals import Lock

_MAX_QUEUED: Final = 10_000
"""Maximum number of records that wait for a slow handler. Further ones are dropped, and their number is logged."""
_CATCH_UP_TIMEOUT: Final = 0.2
"""Seconds that a call waits for the handlers of its warnings. They may be waiting for the caller, in turn."""
_EXIT_TIMEOUT: Final = 2.0
_MAX_HOOKS: Final = 8
"""An application that also keeps restoring its own hook must not build an endless chain with this one."""
_log = get_logger(__name__)


class _RecordFactory:
    """Wraps the application's record factory, and adds `_divert` to the loggers that are used under a lock."""

    count = 0

    def __init__(self) -> None:
        _RecordFactory.count += 1
        self._create = logging.getLogRecordFactory()

    def __call__(self, *arguments: Any, **options: Any) -> logging.LogRecord:
        record = self._create(*arguments, **options)
        if Lock.is_any_held():
            logger = logging.getLogger(record.name)
            if _divert not in logger.filters:
                logger.filters = [_divert, *logger.filters]  # Other filters are application code, too.
        return record


def install() -> None:
    """Start diverting records. Calling this again restores the hook if the application has replaced it."""
    if type(logging.getLogRecordFactory()) is not _RecordFactory and _RecordFactory.count < _MAX_HOOKS:
        logging.setLogRecordFactory(_RecordFactory())


def _divert(record: logging.LogRecord) -> bool:
    """Return whether a record may be handled in this thread. If not, queue it."""
    if not Lock.is_any_held():
        return True
    handle = partial(logging.getLogger(record.name).handle, record)
    log_thread.put(handle, is_warning=record.levelno >= logging.WARNING)
    return False


class LogThread:
    """Passes records to their loggers, in order. The thread starts with the first record.

    Attributes:
        has_warnings: whether a warning or an error was queued since the last `catch_up`.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Start with no thread and an empty queue, as a forked child must."""
        self.has_warnings = False
        self.handling = native("_thread", "RLock")()
        """Held while a handler runs. A child that was forked then might inherit the lock of `sys.stderr`."""
        self._starting = native("_thread", "RLock")()
        self._queue: Any = None
        """Created with the first record, because gevent may patch the program until then."""
        self._is_running = False
        self._dropped = 0

    def put(self, handle: Callable[[], object], *, is_warning: bool) -> None:
        """Queue the call that handles a record or a warning."""
        with self._starting:
            if self._queue is None:
                self._queue = greenlets.worker_queue()
            if not self._is_running:
                with suppress(RuntimeError):  # Python is exiting, or has too many threads.
                    greenlets.start_worker(self._run, "covey log")
                    self._is_running = True
        if self._queue.qsize() >= _MAX_QUEUED:
            self._dropped += 1
            return
        self._queue.put(partial(self._handle, handle, copy_context()))
        if is_warning:
            self.has_warnings = True

    def catch_up(self, timeout: float = _CATCH_UP_TIMEOUT) -> None:
        """Wait until the queued records are handled, so that a warning appears before its call returns."""
        if self._queue is None or Lock.is_any_held():
            return
        self.has_warnings = False
        if not self._is_running:
            while self._queue.qsize():
                self._queue.get()()
            return
        reached = greenlets.worker_queue() if greenlets.can_switch() else native("queue", "SimpleQueue")()
        self._queue.put(partial(reached.put, None))
        with suppress(Empty):
            reached.get(timeout=timeout)

    def _run(self) -> None:
        while True:
            self._queue.get()()

    def _handle(self, handle: Callable[[], object], context: Context) -> None:
        with self.handling:
            try:
                context.run(handle)
                if self._dropped and not self._queue.qsize():
                    dropped = self._dropped
                    self._dropped = 0
                    _log.warning("dropped %d log records, because a log handler was too slow", dropped)
            except SystemExit:  # The handler has used a node after the end of the program.
                pass
            except Exception:  # Logging this error would call the same handler again.
                traceback.print_exc()


log_thread: Final = LogThread()
atexit.register(log_thread.catch_up, _EXIT_TIMEOUT)
# A handler may need a loop's lock to finish, so the handlers' lock comes first.
hold_during_fork(lambda: [log_thread.handling, *Lock.instances()])
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=log_thread.reset)
