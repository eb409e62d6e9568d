"""Tells whether a PING waits behind our own data, in which case the missing answer says nothing about the peer."""

import socket

from covey.system.sockets import COUNTS_UNACKNOWLEDGED, unacknowledged, unanswered_for

_MAX_ACK_DELAY = 0.25
"""Seconds within which a host usually acknowledges data that it has room for."""


class BacklogWatch:
    """Follows one position in a connection's outgoing bytes to see whether the remote host acknowledges it in time.

    Args:
        sock: the connection.
        timeout: the heartbeat timeout in seconds.
    """

    __slots__ = ("_marked_at", "_patience", "_position", "_sock", "_timeout")

    def __init__(self, sock: socket.socket, timeout: float) -> None:
        self._sock = sock
        self._timeout = timeout
        self._patience = min(_MAX_ACK_DELAY, timeout)
        self._position = 0
        self._marked_at = 0.0

    def mark(self, sent: int, unsent: int, now: float) -> None:
        """Follow the newest byte, in the kernel or `unsent`, unless it is too early to judge the previous one."""
        if now - self._marked_at >= self._patience or not self._is_waiting(sent):
            self._position = sent + unsent
            self._marked_at = now

    def excuses_silence(self, sent: int, now: float, *, is_full: bool) -> bool:
        """Return whether data waits for a peer whose host is not known to be dead.

        Args:
            sent: the number of bytes that the kernel has accepted.
            now: the event loop's time.
            is_full: whether the kernel accepts no more.
        """
        silence = unanswered_for(self._sock)
        if silence is None:
            return is_full  # Unacknowledged data alone might as well be a dead host's.
        waited = now - self._marked_at
        is_overdue = waited >= self._patience and self._is_waiting(sent)
        host_answers = silence < min(waited, self._timeout)
        return (is_full or is_overdue) and host_answers

    def _is_waiting(self, sent: int) -> bool:
        return COUNTS_UNACKNOWLEDGED and sent - unacknowledged(self._sock) < self._position
