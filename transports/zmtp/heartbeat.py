"""Heartbeats: periodic PINGs, and the idle timeout after which a connection is closed.

Spec: RFC 37, section "Connection Heartbeating". Times are monotonic seconds.
"""


def earlier(first: float | None, second: float | None) -> float | None:
    """Return the earlier of two times, where None means never."""
    if first is None:
        return second
    if second is None:
        return first
    return min(first, second)


class Heartbeat:
    """The heartbeat timers of one connection; the caller supplies the time.

    Args:
        interval: seconds between PINGs, 0 for none.
        timeout: seconds of silence after a PING that end the connection, 0 for never.
    """

    __slots__ = ("_deadline", "_interval", "_last_activity", "_next_ping", "_timeout")

    def __init__(self, interval: float, timeout: float) -> None:
        self._interval = interval
        self._timeout = timeout
        self._last_activity = 0.0
        self._next_ping: float | None = None
        self._deadline: float | None = None

    def start(self, now: float) -> None:
        """Start the timers."""
        self._last_activity = now
        if self._interval:
            self._next_ping = now + self._interval

    def record_activity(self, now: float) -> None:
        """Record that data arrived."""
        self._last_activity = now
        self._deadline = None

    def set_peer_ttl(self, ttl: float) -> None:
        """Apply a PING's time to live: the connection must be closed after that much silence."""
        if ttl:
            self._deadline = self._last_activity + ttl

    def next_timeout(self) -> float | None:
        """Return the time of the next deadline, or None."""
        return earlier(self._next_ping, self._deadline)

    def silence(self, now: float) -> float | None:
        """Return the seconds of silence if the connection must be closed, else None."""
        if self._deadline is not None and now >= self._deadline:
            return now - self._last_activity
        return None

    def poll_ping(self, now: float) -> bool:
        """Return whether a PING is due; if so, the caller must send it."""
        if self._next_ping is None or now < self._next_ping:
            return False
        self._next_ping = now + self._interval
        if self._timeout:
            self._deadline = earlier(self._deadline, now + self._timeout)
        return True
