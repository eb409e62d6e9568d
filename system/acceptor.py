"""The one place where covey accepts connections.

asyncio's own servers are not used. On Windows, they close their port for good if a client resets its connection before
it is accepted, and nowhere do they raise the limit of open files.
"""

import asyncio
import socket
from collections.abc import Callable
from math import inf
from typing import Any, Final

from covey.util.forked import close_in_children
from covey.util.unexpected import note

from .descriptors import ACCEPT_PAUSE, OUT_OF_RESOURCES, accept_socket
from .readers import socket_watcher

_ACCEPTS_PER_WAKE: Final = 16
"""The usual limit, which keeps a flood of connections from delaying other work."""
_MIN_RATE: Final = 500.0
_MAX_ACCEPTS_PER_WAKE: Final = 256
"""While connections are queued, this many are accepted per second, up to this many at once. An iteration of the event
loop is slow among a thousand peers, and their handshakes would otherwise time out in the queue."""
_MAX_REFUSALS: Final = 8
"""Accepting pauses once this many connections are refused in one event loop iteration."""


class Acceptor:
    """Accepts on one listening, non-blocking socket until it is stopped. The caller closes the socket afterwards.

    Args:
        accepted: called with each new, non-blocking socket and its peer; returns False if it refuses the connection.
        failed: called with the error when accepting fails.
        refusal_pause: seconds to stop accepting after many refusals, so that other work gets done.
    """

    def __init__(
        self,
        listening: socket.socket,
        accepted: Callable[[socket.socket, Any], bool],
        failed: Callable[[OSError], None] | None = None,
        refusal_pause: float = 0.005,
    ) -> None:
        self._listening = listening
        self._accepted = accepted
        self._failed = failed
        self._refusal_pause = refusal_pause
        self._loop = asyncio.get_running_loop()
        self._watcher = socket_watcher(self._loop)
        self._resume: asyncio.TimerHandle | None = None
        self._queued_since = inf
        """When the last wake-up has reached its limit without refusing a connection."""
        close_in_children(listening)
        self._watch()

    def stop(self) -> None:
        """Stop accepting."""
        if self._resume is not None:
            self._resume.cancel()
        self._watcher.remove_reader(self._listening.fileno())

    def _watch(self) -> None:
        self._watcher.add_reader(self._listening.fileno(), self._on_readable)

    def _on_readable(self) -> None:
        owed = _MIN_RATE * (self._loop.time() - self._queued_since)
        limit = int(min(max(_ACCEPTS_PER_WAKE, owed), _MAX_ACCEPTS_PER_WAKE))
        self._queued_since = inf
        refused = 0
        for _ in range(limit):
            try:
                sock, address = accept_socket(self._listening)
            except BlockingIOError, InterruptedError, ConnectionError:
                break
            except OSError as error:
                if self._failed is not None:
                    self._failed(error)
                if error.errno in OUT_OF_RESOURCES:
                    self._pause(ACCEPT_PAUSE)
                return
            try:
                sock.setblocking(False)
                if not self._accepted(sock, address):
                    refused += 1
            except Exception as error:
                note("an incoming connection, which is closed", error)
                sock.close()
            if refused >= _ACCEPTS_PER_WAKE:
                break
        else:
            self._queued_since = inf if refused else self._loop.time()
        if refused >= _MAX_REFUSALS:
            self._pause(self._refusal_pause)

    def _pause(self, seconds: float) -> None:
        """Stop accepting for a while; the socket stays readable, so the loop would otherwise spin."""
        self.stop()
        self._resume = self._loop.call_later(seconds, self._watch)
