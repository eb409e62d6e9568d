"""Connects datagram sockets to the event loop, so that a socket can be replaced without its user noticing."""

import asyncio
import socket
from collections.abc import Callable, Iterable
from typing import Final

from covey.system.datagrams import enable_runs
from covey.system.readers import socket_watcher
from covey.system.sockets import COUNTS_UNACKNOWLEDGED, unacknowledged

from .offload import OffloadedSender

_QUEUE_FULL_DELAY: Final = 0.002
"""Retry delay in seconds after the interface's queue drops a datagram; the socket itself still polls as writable."""
_FEW_BYTES: Final = 4096


class DatagramSender:
    """Sends batches of datagrams on a connected socket, which it owns.

    Args:
        sock: the socket.
        on_drained: called when `send` may be called again after it returned False.
        batches: whether to try segmentation offload.

    Attributes:
        on_writable: called with the seconds for which the socket's buffer was full, before more is sent.
    """

    def __init__(self, sock: socket.socket, on_drained: Callable[[], None], *, batches: bool = True) -> None:
        self.on_writable: Callable[[float], None] = lambda _seconds: None
        self._sock = sock
        self._on_drained = on_drained
        self._output = OffloadedSender(sock, batches=batches)
        self._loop = asyncio.get_running_loop()
        self._watcher = socket_watcher(self._loop)
        self._retry: asyncio.TimerHandle | None = None

    @property
    def is_blocked(self) -> bool:
        """Whether datagrams are waiting for room in the kernel."""
        return self._output.is_blocked

    @property
    def is_busy(self) -> bool:
        """Whether more than a datagram or two are waiting for the link, here or in the kernel."""
        if not COUNTS_UNACKNOWLEDGED:
            return self.is_blocked
        if self.is_blocked and self._output.is_queue_full:
            return True
        return unacknowledged(self._sock) > _FEW_BYTES

    @property
    def waiting(self) -> int:
        """Datagrams that the kernel has not accepted yet."""
        return self._output.waiting

    @property
    def refused(self) -> int:
        """Datagrams that were dropped because the system refused them."""
        return self._output.refused

    def send(self, data: bytes, segment: int, later: Iterable[bytes] = ()) -> bool:
        """Send `data` and `later` in datagrams of `segment` bytes; return False if some wait until `on_drained`."""
        if self._output.send(data, segment, later):
            return True
        self._wait()
        return False

    def set_buffer_size(self, size: int) -> None:
        """Limit the bytes that wait for the link in the kernel."""
        self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, size)

    def close(self) -> None:
        """Close the socket, and drop any queued datagrams."""
        self._close_socket()

    def _replace(self, sock: socket.socket) -> None:
        self._close_socket()
        self._sock = sock
        self._output.use(sock)
        if self.is_blocked:
            self._wait()

    def _close_socket(self) -> None:
        if self._sock.fileno() >= 0:
            self._stop_waiting()
            self._sock.close()

    def _wait(self) -> None:
        if self._output.is_queue_full:
            self._retry = self._loop.call_later(_QUEUE_FULL_DELAY, self._flush)
        else:
            self._watcher.add_writer(self._sock.fileno(), self._handle_writable, self._loop.time())

    def _handle_writable(self, blocked_at: float) -> None:
        self.on_writable(self._loop.time() - blocked_at)
        self._flush()

    def _stop_waiting(self) -> None:
        self._watcher.remove_writer(self._sock.fileno())
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None

    def _flush(self) -> None:
        self._stop_waiting()
        if self._output.flush():
            self._on_drained()
        else:
            self._wait()


class DatagramReceiver:
    """Owns a set of datagram sockets, and calls `on_readable` with each one that becomes readable.

    Read them with `covey.system.datagrams.receive`, since one call may return several datagrams.
    """

    def __init__(self, sockets: list[socket.socket], on_readable: Callable[[socket.socket], None]) -> None:
        self.sockets: list[socket.socket] = []
        """The current sockets; none after `close`."""
        self._on_readable = on_readable
        self._on_writable: Callable[[], None] | None = None
        self._watcher = socket_watcher(asyncio.get_running_loop())
        self.is_paused = False
        self._replace(sockets)

    def pause(self) -> None:
        """Stop reading. The kernel buffers datagrams, and drops them when its buffer is full."""
        if not self.is_paused:
            self.is_paused = True
            for sock in self.sockets:
                self._watcher.remove_reader(sock.fileno())

    def resume(self) -> None:
        """Resume reading."""
        if self.is_paused:
            self.is_paused = False
            self._add_readers()

    def when_writable(self, callback: Callable[[], None]) -> None:
        """Call `callback` once, when the first socket has room for a reply."""
        self._on_writable = callback
        self._watcher.add_writer(self.sockets[0].fileno(), self._writable, callback)

    def close(self) -> None:
        """Close the sockets."""
        self._on_writable = None
        self._replace([])

    def _writable(self, callback: Callable[[], None]) -> None:
        self._on_writable = None
        self._watcher.remove_writer(self.sockets[0].fileno())
        callback()

    def _add_readers(self) -> None:
        for sock in self.sockets:
            self._watcher.add_reader(sock.fileno(), self._on_readable, sock)

    def _replace(self, sockets: list[socket.socket]) -> None:
        for sock in self.sockets:
            self._watcher.remove_reader(sock.fileno())
            self._watcher.remove_writer(sock.fileno())
            sock.close()
        self.sockets = []
        self._add(sockets)

    def _add(self, sockets: list[socket.socket]) -> None:
        self.sockets = [*self.sockets, *sockets]
        for sock in sockets:
            if sock.type == socket.SOCK_DGRAM:
                enable_runs(sock)
        if not self.is_paused:
            self._add_readers()
        if self._on_writable is not None:
            self.when_writable(self._on_writable)
