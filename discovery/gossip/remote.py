"""A client's state for one of its hubs."""

from math import inf

from .wire import Interest

_FIRST_PING = 1.0
_MIN_PING = 0.4
_MAX_PING = 10.0
"""Seconds between PINGs."""
_INTEREST_HUB_PING = 60.0
"""The interval for hubs that accept INTEREST, which never drop a silent client."""
_PING_BACKOFF = 1.5
_PING_MARGIN = 0.6
"""After an INVALID, the interval stays below this fraction of the one that was too long."""
_MIN_HELLO_INTERVAL = 0.3


class Remote:
    """Schedules PINGs to a hub. Some hubs drop silent clients (czmq after a second), and announce no timeout.

    Each PONG therefore lengthens the interval, until an INVALID shows that it was too long. Times are in
    seconds.

    Attributes:
        hub_id: identifies the hub's process; empty if it sent no ID.
        accepts_interest: whether the hub understands INTEREST.
        interest: the last INTEREST that was sent since HELLO.
    """

    def __init__(self) -> None:
        self.hub_id = b""
        self.accepts_interest = False
        self.interest: Interest | None = None
        self.is_connected = False
        self.interval = _FIRST_PING
        self._ceiling = _MAX_PING
        self.ping_at = inf
        self._hello_at = -inf

    def connected(self, now: float) -> None:
        """Note that the hub is connected."""
        self.is_connected = True
        self.interest = None
        self._hello_at = now
        # Another kind of hub may have taken over the address.
        self.interval = min(self.interval, self._ceiling)
        self.ping_at = now + self.interval

    def pong(self) -> None:
        """Record that the hub still knew us after this interval."""
        if self.accepts_interest:
            self.interval = _INTEREST_HUB_PING
        else:
            self.interval = min(self.interval * _PING_BACKOFF, self._ceiling)

    def invalid(self, now: float) -> bool:
        """Note that the hub had forgotten us; return whether to send HELLO now."""
        if now - self._hello_at < _MIN_HELLO_INTERVAL:
            return False
        self._ceiling = max(_MIN_PING, min(self.interval, self._ceiling) * _PING_MARGIN)
        self.connected(now)
        return True

    def take_due_ping(self, now: float) -> bool:
        """Return whether to send a PING now; if so, it counts as sent."""
        if now < self.ping_at:
            return False
        self.ping_at = now + self.interval
        return True
