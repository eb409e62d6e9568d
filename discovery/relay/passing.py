"""Forwards bytes between two connected sockets."""

import asyncio
import socket
import time
from collections import Counter
from contextlib import suppress
from math import inf

from covey.system.readers import socket_watcher
from covey.system.sockets import is_unacknowledged
from covey.transports.tcp import watch_path

_CHUNK_SIZE = 256 * 1024
_SHARE = 0.25
"""The share of a busy program's CPU time that forwarding may take."""
_BUSY = 0.9
"""The CPU load above which the program counts as busy."""
_WINDOW = 0.05
"""Seconds over which both are measured."""
_MAX_SILENT_CHECKS = 5
"""Consecutive `Splice.check` calls without an acknowledgement after which an end counts as dead."""


class WorkShare:
    """Limits forwarding to a quarter of the CPU time when the program is busy.

    All connections of a hub share one, as they run in one thread.

    Attributes:
        forwarded: bytes that all splices have forwarded.
    """

    def __init__(self) -> None:
        self.buffer = memoryview(bytearray(_CHUNK_SIZE))
        self.forwarded = 0
        self._since = time.perf_counter()
        self._used = time.thread_time()
        self._worked = 0.0

    def rest(self, worked: float) -> float:
        """Count seconds of CPU time that forwarding took; return for how long it should pause now."""
        self._worked += worked
        now = time.perf_counter()
        lasted = now - self._since
        if lasted < _WINDOW:
            return 0.0
        used = time.thread_time()
        is_busy = used - self._used > _BUSY * lasted
        forwarding = self._worked
        self._since = now
        self._used = used
        self._worked = 0.0
        return max(0.0, forwarding / _SHARE - lasted) if is_busy else 0.0


class Splice:
    """Forwards bytes both ways until both ends have closed, or one is dead.

    The end of one direction is forwarded after its last byte. Closing both sockets at that point could reset the other
    connection, and discard what it has not delivered yet.

    Args:
        ends: two connected, non-blocking sockets, which it owns.
        max_bytes: the number of forwarded bytes after which it closes.

    Attributes:
        closed: done when both sockets are closed.
    """

    def __init__(
        self, ends: tuple[socket.socket, socket.socket], share: WorkShare, max_bytes: float = inf
    ) -> None:
        self._ends = dict(zip(ends, reversed(ends), strict=True))
        """Maps each end to the other one."""
        self._share = share
        self._bytes_left = max_bytes
        self._loop = asyncio.get_running_loop()
        self.closed: asyncio.Future[None] = self._loop.create_future()
        self._watcher = socket_watcher(self._loop)
        self._unsent: dict[socket.socket, bytes] = {}
        self._pauses: dict[socket.socket, asyncio.TimerHandle] = {}
        self._at_eof: set[socket.socket] = set()
        self._silent_checks: Counter[socket.socket] = Counter()
        self._slack = 0
        for end in ends:
            with suppress(OSError):  # If it is reset already, the first read reports that.
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                watch_path(end)
            self._watcher.add_reader(end.fileno(), self._forward, end)

    def check(self, slack: float = 0.0) -> None:
        """Close if the machine at one end has stopped acknowledging data. Call this once a second.

        Keepalive only covers idle connections, and TCP's user timeout would also end those of slow readers.

        Args:
            slack: the additional seconds that a slow path needs.
        """
        if int(slack) != self._slack:
            self._slack = int(slack)
            for end in self._ends:
                with suppress(OSError):
                    watch_path(end, self._slack)
        if not hasattr(socket, "TCP_INFO"):
            return
        for end in self._ends:
            is_silent = end not in self._at_eof and is_unacknowledged(end)
            self._silent_checks[end] = self._silent_checks[end] + 1 if is_silent else 0
        if max(self._silent_checks.values()) >= _MAX_SILENT_CHECKS + self._slack:
            self.close()

    def _forward(self, source: socket.socket) -> None:
        target = self._ends[source]
        buffer = self._share.buffer
        began = time.thread_time()
        try:
            size = source.recv_into(buffer)
        except BlockingIOError, InterruptedError:
            return
        except OSError:
            size = 0
        if not size:
            self._handle_eof(source)
            return
        self._bytes_left -= size
        if self._bytes_left < 0:
            self.close()
            return
        self._share.forwarded += size
        sent = _write(target, buffer[:size])
        if sent < size:
            self._unsent[target] = bytes(buffer[sent:size])
            self._watcher.remove_reader(source.fileno())
            self._watcher.add_writer(target.fileno(), self._flush, target)
        elif (pause := self._share.rest(time.thread_time() - began)) > 0:
            self._watcher.remove_reader(source.fileno())
            self._pauses[source] = self._loop.call_later(pause, self._resume, source)

    def _handle_eof(self, source: socket.socket) -> None:
        self._watcher.remove_reader(source.fileno())
        self._at_eof.add(source)
        with suppress(OSError):
            self._ends[source].shutdown(socket.SHUT_WR)
        if len(self._at_eof) == len(self._ends):
            self.close()

    def _flush(self, target: socket.socket) -> None:
        """Write the buffered data to one end, then resume reading from the other."""
        sent = _write(target, self._unsent[target])
        self._unsent[target] = self._unsent[target][sent:]
        if not self._unsent[target]:
            del self._unsent[target]
            self._watcher.remove_writer(target.fileno())
            self._resume(self._ends[target])

    def _resume(self, source: socket.socket) -> None:
        self._pauses.pop(source, None)
        self._watcher.add_reader(source.fileno(), self._forward, source)

    def close(self) -> None:
        """Close both ends."""
        if self.closed.done():
            return
        self.closed.set_result(None)
        for timer in self._pauses.values():
            timer.cancel()
        for end in self._ends:
            self._watcher.remove_reader(end.fileno())
            self._watcher.remove_writer(end.fileno())
            end.close()


def _write(target: socket.socket, data: memoryview | bytes) -> int:
    """Return the number of bytes consumed. Data for a broken end is discarded; reading from it reports the break."""
    try:
        return target.send(data)
    except BlockingIOError, InterruptedError:
        return 0
    except OSError:
        return len(data)
