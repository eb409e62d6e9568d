"""A broker's counters: traffic, lost messages, and the memory that all clients share."""

import math
import time

from covey.util.logs import get_logger

from ..protocol.packets import QUOTA, PacketRefused

_log = get_logger(__name__)
MAX_STATE_BYTES = 768 << 20
"""Memory limit for the sessions, subscriptions and wills of all clients."""
MAX_SESSIONS = 100_000
MAX_QUEUE_BYTES = 512 << 20
"""Memory limit for all queued messages. A message that is queued for several clients counts once."""
_WARNING_INTERVAL = 60.0
"""Minimum interval in seconds between warnings about losses with the same cause."""


class Accounts:
    """The counters of one broker.

    Attributes:
        received: messages that clients published.
        sent: messages that were sent to clients.
        dropped: messages that were refused, or did not reach a subscriber.
        bytes_received: total size of all received packets.
        bytes_sent: total size of all sent packets.
        state_bytes: memory used by sessions, subscriptions and wills.
        queue_bytes: memory used by the messages queued for clients.
    """

    def __init__(self) -> None:
        self.received = 0
        self.sent = 0
        self.dropped = 0
        self.bytes_received = 0
        self.bytes_sent = 0
        self.state_bytes = 0
        self.queue_bytes = 0
        self._warned_at: dict[str, float] = {}

    def reserve(self, size: int) -> None:
        """Reserve memory for a session, subscription or will.

        Raises:
            PacketRefused: there is no room.
        """
        if self.state_bytes + size > MAX_STATE_BYTES:
            raise PacketRefused(QUOTA, f"sessions and subscriptions already take {MAX_STATE_BYTES >> 20} MiB")
        self.state_bytes += size

    def drop(self, count: int, cause: str, detail: str = "") -> None:
        """Count lost messages, and log a rate-limited warning. `cause` must be a constant string; `detail` may vary."""
        self.dropped += count
        if not count:
            return
        if self._take_warning(cause):
            _log.warning(
                "MQTT messages were dropped: %s%s (%d so far for all causes)",
                cause,
                f": {detail[:200]}" if detail else "",
                self.dropped,
            )

    def warn_of_unknown_loss(self, cause: str, detail: str) -> None:
        """Like `drop`, for messages that this broker cannot count because it never receives them."""
        if self._take_warning(cause):
            _log.warning("an unknown number of MQTT messages may be lost: %s: %s", cause, detail[:200])

    def warn_of_slow_subscriber(self, topic: str) -> None:
        """Log that messages no longer wait for a member of the mesh. That member counts what it loses."""
        if self._take_warning("a slow subscriber"):
            _log.warning(
                "a subscriber of %r in the mesh, or its link, is too slow for the MQTT clients, so the broker has "
                "stopped waiting for it; it gets messages late, and counts those that it misses",
                topic[:80],
            )

    def _take_warning(self, cause: str) -> bool:
        """Return whether the rate limit allows a warning about a cause; if so, it counts as logged."""
        now = time.monotonic()
        if now <= self._warned_at.get(cause, -math.inf) + _WARNING_INTERVAL:
            return False
        self._warned_at[cause] = now
        return True
