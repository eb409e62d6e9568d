"""Sends batches of datagrams with UDP segmentation offload."""

import errno
import socket
from collections import deque
from collections.abc import Iterable

from covey.system.datagrams import BUSY, UNSUPPORTED, can_send_runs, send_run


class OffloadedSender:
    """Sends runs of datagrams on a connected socket, and buffers those that the kernel did not accept.

    Datagrams that the system refuses for reasons other than a full buffer (a firewall, an interface that is down) are
    dropped and counted.
    """

    def __init__(self, sock: socket.socket, *, batches: bool) -> None:
        """Send on `sock`; `batches` selects whether to try UDP_SEGMENT."""
        self._wants_batches = batches
        self.use(sock)
        self._data = b""
        self._later: deque[bytes] = deque()
        """The runs that follow `_data`."""
        self._segment = 0
        self._position = 0
        self.refused = 0
        """Datagrams that the system refused."""
        self.is_queue_full = False
        """Whether the sender is blocked by the interface's queue rather than by the socket's buffer."""

    def use(self, sock: socket.socket) -> None:
        """Continue on another socket, whose interface may support offload even if the previous one did not."""
        self._sock = sock
        self._batches = self._wants_batches and can_send_runs(sock)

    @property
    def is_blocked(self) -> bool:
        """Whether datagrams are waiting for the socket to become writable; call `flush` when it does."""
        return self._position < len(self._data)

    @property
    def waiting(self) -> int:
        """Datagrams that the kernel has not accepted yet."""
        sizes = (len(self._data) - self._position, *map(len, self._later))
        segment = max(self._segment, 1)
        return sum((size + segment - 1) // segment for size in sizes)

    def send(self, data: bytes, segment: int, later: Iterable[bytes] = ()) -> bool:
        """Send `data`, and then each `later` run, in datagrams of `segment` bytes; return False if some wait."""
        self._data = data
        self._segment = segment
        self._position = 0
        self._later += later
        return self.flush()

    def flush(self) -> bool:
        """Continue sending; return False if datagrams remain."""
        while self._flush_run():
            if not self._later:
                return True
            self._data = self._later.popleft()
        return False

    def _flush_run(self) -> bool:
        while self._position < len(self._data):
            try:
                self._send_some()
            except OSError as error:
                if error.errno in BUSY:
                    self.is_queue_full = error.errno in (errno.ENOBUFS, errno.ENOMEM)
                    return False
                if self._batches and error.errno in UNSUPPORTED and self._segment < len(self._data):
                    self._batches = False
                    continue
                if isinstance(error, ConnectionError):
                    continue  # This error is about an earlier datagram; the current one was not sent.
                self.refused += 1
                self._position += self._segment
        self._data = b""
        self._position = 0
        return True

    def _send_some(self) -> None:
        data = self._data
        segment = self._segment
        if len(data) <= segment:
            self._sock.send(data)
            self._position = len(data)
        elif self._batches and self._position == 0:
            send_run(self._sock, data, segment)
            self._position = len(data)
        else:
            self._sock.send(data[self._position : self._position + segment])
            self._position += segment
