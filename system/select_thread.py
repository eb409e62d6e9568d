"""Watches sockets in a thread, for an event loop that cannot do so itself (see `readers.py`)."""

import asyncio
import select
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, copy_context
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from _typeshed import FileDescriptorLike

_Call = tuple[Callable[..., object], tuple[Any, ...], Context]
_Calls = dict[int, _Call]
"""Callbacks by file descriptor."""
_MAX_SOCKETS = 500
"""Maximum number of sockets per `select`; Python's limit on Windows is 512."""
_SELECT_TIMEOUT = 0.01
"""Timeout in seconds for each `select` if the sockets must be split over several. The others are not watched meanwhile,
so this trades their latency against idle wake-ups."""
_INTERRUPT_TIMEOUT = 5.0
"""Maximum seconds to wait for the thread to leave `select`. It no longer runs while the interpreter shuts down."""


class ThreadWatcher:
    """Runs a thread that waits with `select` while there are sockets to watch.

    The thread receives the sockets from the loop's thread, reports which are ready, and waits until all callbacks have
    run.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._readers: _Calls = {}
        self._writers: _Calls = {}
        self._thread: _Thread | None = None

    # `SocketWatcher` documents the following four methods.
    # ruff: noqa: D102

    def add_reader[*Ts](self, fd: FileDescriptorLike, callback: Callable[[*Ts], Any], *args: *Ts) -> None:
        self._readers[_fileno(fd)] = (callback, args, copy_context())
        self._changed()

    def add_writer[*Ts](self, fd: FileDescriptorLike, callback: Callable[[*Ts], Any], *args: *Ts) -> None:
        self._writers[_fileno(fd)] = (callback, args, copy_context())
        self._changed()

    def remove_reader(self, fd: FileDescriptorLike) -> bool:
        return self._remove(self._readers, fd)

    def remove_writer(self, fd: FileDescriptorLike) -> bool:
        return self._remove(self._writers, fd)

    def poll(self) -> bool:
        """Schedule the callbacks of the readable sockets ahead of the thread; return whether there are any."""
        numbers = list(self._readers)
        readable: list[int] = []
        for start in range(0, len(numbers), _MAX_SOCKETS):
            with suppress(OSError, ValueError):  # The thread reports closed sockets.
                readable += select.select(numbers[start : start + _MAX_SOCKETS], [], [], 0)[0]
        for number in readable:
            call = self._readers[number]
            self._loop.call_soon(self._call, self._readers, number, call, context=call[2])
        return bool(readable)

    def _remove(self, calls: _Calls, fd: FileDescriptorLike) -> bool:
        if calls.pop(_fileno(fd), None) is None:
            return False
        if self._thread is not None:
            # The caller may close the socket next. Windows forbids that while another thread uses it, and would give
            # its number to the next new socket.
            self._thread.interrupt()
        self._changed()
        return True

    def _changed(self) -> None:
        if not self._readers and not self._writers:
            if self._thread is not None:
                self._thread.end()
                self._thread = None
        elif self._thread is None:
            self._thread = _Thread(self._loop, self._report)
            self._thread.watch(self._readers, self._writers)
        else:
            self._thread.wake()

    def _report(self, thread: _Thread, readable: _Calls, writable: _Calls, closed: set[int]) -> None:
        """Run the callbacks of ready sockets, then let the thread wait again."""
        if thread is not self._thread:
            return
        thread.is_waiting = False
        for calls, ready in ((self._readers, readable), (self._writers, writable)):
            for number, call in ready.items():
                if number not in closed:
                    self._loop.call_soon(self._call, calls, number, call, context=call[2])
                elif calls.get(number) is call:
                    del calls[number]
        self._loop.call_soon(self._resume, thread)

    @staticmethod
    def _call(calls: _Calls, number: int, call: _Call) -> None:
        if calls.get(number) is call:  # It may have been removed meanwhile.
            callback, args, _ = call
            callback(*args)

    def _resume(self, thread: _Thread) -> None:
        if thread is self._thread:
            thread.watch(self._readers, self._writers)


class _Thread:
    """The thread that calls `select`. Its public methods are called from the loop's thread.

    Attributes:
        is_waiting: whether it is waiting on the latest set of sockets and has not been woken.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, report: Callable[..., None]) -> None:
        self._loop = loop
        self._report = report
        self._work: SimpleQueue[tuple[_Calls, _Calls] | None] = SimpleQueue()
        self._wake_writer, self._wake_reader = socket.socketpair()
        self._wake_writer.setblocking(False)
        self.is_waiting = False
        self._is_idle = threading.Event()
        threading.Thread(target=self._run, name="covey socket watcher", daemon=True).start()

    def watch(self, readers: _Calls, writers: _Calls) -> None:
        """Wait until one of these sockets is ready."""
        self.is_waiting = True
        self._is_idle.clear()
        self._work.put((readers.copy(), writers.copy()))

    def wake(self) -> None:
        """End the current wait."""
        if self.is_waiting:
            self.is_waiting = False
            self._wake_writer.send(b"\0")

    def interrupt(self) -> None:
        """End the current wait, and return once the thread no longer uses the sockets."""
        self.wake()
        self._is_idle.wait(_INTERRUPT_TIMEOUT)

    def end(self) -> None:
        """End the thread; it makes no more reports."""
        self._work.put(None)
        self._wake_writer.close()

    def _run(self) -> None:
        with self._wake_reader:
            while work := self._work.get():
                readers, writers = work
                readable, writable, closed = _wait(self._wake_reader, list(readers), list(writers))
                if self._wake_reader in readable:
                    self._wake_reader.recv(1)
                self._is_idle.set()
                try:
                    self._loop.call_soon_threadsafe(
                        self._report, self, _subset(readers, readable), _subset(writers, writable), closed
                    )
                except RuntimeError:  # The loop was closed.
                    return


def _wait(
    wakeup: socket.socket, readers: list[int], writers: list[int]
) -> tuple[list[Any], list[int], set[int]]:
    """Return the readable, the writable and the closed sockets."""
    parts = 1 + max(len(readers), len(writers)) // _MAX_SOCKETS
    timeout = None if parts == 1 else _SELECT_TIMEOUT
    while True:
        for part in range(parts):
            reading: list[Any] = [wakeup, *readers[part::parts]]
            writing = writers[part::parts]
            try:
                readable, writable, failed = select.select(reading, writing, writing, timeout)
            except OSError, ValueError:
                closed = {descriptor for descriptor in (*readers, *writers) if _is_closed(descriptor)}
                return (
                    [reader for reader in readers if reader in closed],
                    [writer for writer in writers if writer in closed],
                    closed,
                )
            if readable or writable or failed:
                return readable, [*writable, *failed], set()


def _is_closed(number: int) -> bool:
    try:
        select.select([number], [], [], 0)
    except OSError, ValueError:
        return True
    return False


def _subset(calls: _Calls, numbers: list[Any]) -> _Calls:
    return {number: calls[number] for number in numbers if number in calls}


def _fileno(fd: FileDescriptorLike) -> int:
    return fd if isinstance(fd, int) else fd.fileno()
