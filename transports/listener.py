"""Accepts connections on a listening stream socket."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable

from covey.forked import close_in_children
from covey.system.descriptors import ACCEPT_PAUSE, OUT_OF_RESOURCES, accept_socket
from covey.system.readers import socket_watcher
from covey.unexpected import note

from .transport import ListeningSocket

_ACCEPTS_PER_WAKE = 16
_MAX_REFUSALS = 8
"""Accepting pauses once this many connections are refused in one event loop iteration."""


class Listener:
    """Accepts on one listening socket until closed.

    Args:
        listening: the socket, which the listener closes when it is closed.
        accepted: called with each new, non-blocking socket; returns False if it refuses the connection.
        failed: called with the error when accepting fails.
        refusal_pause: seconds to stop accepting after many refusals, so that other work gets done.
    """

    def __init__(
        self,
        listening: ListeningSocket,
        accepted: Callable[[socket.socket], bool],
        failed: Callable[[OSError], None],
        refusal_pause: float = 0.005,
    ) -> None:
        self._refusal_pause = refusal_pause
        self.endpoint = listening.endpoint
        self._sock = listening.sock
        self._cleanup = listening.cleanup
        self._accepted = accepted
        self._failed = failed
        self._loop = asyncio.get_running_loop()
        self._watcher = socket_watcher(self._loop)
        self._resume: asyncio.TimerHandle | None = None
        close_in_children(self._sock)
        self._watcher.add_reader(self._sock.fileno(), self._on_readable)

    def _on_readable(self) -> None:
        refused = 0
        for _ in range(_ACCEPTS_PER_WAKE):
            try:
                sock, _ = accept_socket(self._sock)
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                break
            except OSError as error:
                self._failed(error)
                if error.errno in OUT_OF_RESOURCES:
                    self._pause(ACCEPT_PAUSE)
                return
            try:
                sock.setblocking(False)
                refused += not self._accepted(sock)
            except Exception as error:
                note("an incoming connection, which is closed", error)
                sock.close()
        if refused >= _MAX_REFUSALS:
            self._pause(self._refusal_pause)

    def _pause(self, seconds: float) -> None:
        """Stop accepting for a while; the socket stays readable, so the loop would otherwise spin."""
        self._watcher.remove_reader(self._sock.fileno())
        self._resume = self._loop.call_later(
            seconds, self._watcher.add_reader, self._sock.fileno(), self._on_readable
        )

    async def close(self) -> None:
        """Stop accepting and release the address. This suspends only to remove a socket file."""
        if self._resume is not None:
            self._resume.cancel()
        self._watcher.remove_reader(self._sock.fileno())
        self._sock.close()
        if self._cleanup is not None:
            await asyncio.to_thread(self._cleanup)
