"""Heartbeats: periodic PINGs, and the idle timeout after which a connection is closed.

Spec: RFC 37, section "Connection Heartbeating". Times are monotonic seconds.
"""

from __future__ import annotations

import math


class Heartbeat:
    """The timers of one connection's heartbeats; the caller supplies the time.

    Args:
        interval: seconds between PINGs, 0 for none.
        timeout: seconds of silence after a PING that end the connection, 0 for never.
    """

    __slots__ = ("_dead_at", "_heard_at", "_interval", "_next_ping", "_timeout")

    def __init__(self, interval: float, timeout: float) -> None:
        self._interval = interval
        self._timeout = timeout
        self._heard_at = 0.0
        self._next_ping: float | None = None
        self._dead_at: float | None = None

    def start(self, now: float) -> None:
        """Start the timers."""
        self._heard_at = now
        if self._interval:
            self._next_ping = now + self._interval

    def heard(self, now: float) -> None:
        """Record that data arrived."""
        self._heard_at = now
        self._dead_at = None

    def promised(self, ttl: float) -> None:
        """Apply a PING's time to live: the connection must be closed after that much silence."""
        if ttl:
            self._dead_at = self._heard_at + ttl

    def next_timeout(self) -> float | None:
        """Return the time of the next deadline, or None."""
        if self._next_ping is None or self._dead_at is None:
            return self._dead_at if self._next_ping is None else self._next_ping
        return min(self._next_ping, self._dead_at)

    def silence(self, now: float) -> float | None:
        """Return the seconds of silence if the connection must be closed, else None."""
        if self._dead_at is not None and now >= self._dead_at:
            return now - self._heard_at
        return None

    def poll_ping(self, now: float) -> bool:
        """Return whether a PING is due; if so, the caller must send it."""
        if self._next_ping is None or now < self._next_ping:
            return False
        self._next_ping = now + self._interval
        if self._timeout:
            self._dead_at = min(self._dead_at or math.inf, now + self._timeout)
        return True
