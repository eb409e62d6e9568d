"""A TCP link that can tell which messages a broken path has cost. Only named sockets pay for that."""

import socket
from collections import deque
from contextlib import suppress

from covey.system.sockets import set_user_timeout

from .link import LinkOwner, LinkSettings, Message
from .stream import Spawner, StreamLink
from .tcp import WATCHED_MAXRT, watch_path
from .zmtp.sealed import Buffers

_TRIM_INTERVAL = 256
"""Batches after which those that the remote host has acknowledged are forgotten."""
_MIN_SILENCE = 1.0
"""Seconds since the last acknowledgement after which the remote host counts as silent, if it owes one."""
_PROBE_SLACK = 120
"""Further seconds of unanswered probes before the kernel gives up. Linux allows at most 127 probes."""


class TrackedLink(StreamLink):
    """A link whose `in_flight`, once it has broken, includes the messages that the remote host has not acknowledged.

    Attributes:
        counts_silence: whether closing it while the remote host is silent counts as breaking.
        suspended_at: the loop's time of `suspend`; None while messages may pass.
    """

    __slots__ = (
        "_batches",
        "_deferred",
        "_is_broken",
        "_is_probed",
        "_trim_at",
        "_unconfirmed",
        "counts_silence",
        "suspended_at",
    )

    def __init__(
        self, sock: socket.socket, settings: LinkSettings, owner: LinkOwner, spawn: Spawner, address: str
    ) -> None:
        super().__init__(sock, settings, owner, spawn, address)
        self._batches: deque[tuple[int, int]] = deque()
        """For each recent batch, the position of its end in the stream, and its number of messages."""
        self._trim_at = _TRIM_INTERVAL
        self._unconfirmed = 0
        self._is_broken = False
        self._is_probed = False
        self.counts_silence = False
        self.suspended_at: float | None = None
        self._deferred: list[tuple[bytes, bool]] = []
        """The changes of subscriptions since `suspend`."""

    @property
    def in_flight(self) -> int:
        """Messages that the kernel has not fully accepted, or may not have delivered before the link broke."""
        return len(self._batch) + self._unconfirmed

    @property
    def is_silent(self) -> bool:
        """Whether data or a probe is unanswered; False if the system does not tell. A slow reader is not silent."""
        return self.unanswered_for >= _MIN_SILENCE

    def probe(self, *, is_wanted: bool) -> None:
        """Start or stop keepalive probes, which make `is_silent` meaningful on an idle connection."""
        if is_wanted == self._is_probed:
            return
        self._is_probed = is_wanted
        with suppress(OSError):  # The connection has just ended.
            if not is_wanted:
                self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 0)
            elif self.reports_silence:
                watch_path(self._sock, _PROBE_SLACK)
            else:
                # This system hides the silence, so its kernel has to end the connection.
                watch_path(self._sock)
                set_user_timeout(self._sock, WATCHED_MAXRT)

    def suspend(self) -> None:
        """Pass no messages in either direction until `resume`."""
        if self.suspended_at is None:
            self.suspended_at = self._loop.time()
            self.pause_reading()

    def resume(self) -> None:
        """End a suspension. The owner must then transmit its outbox."""
        self.suspended_at = None
        # If the peer has closed the connection meanwhile, the outbox must be kept for the next one.
        if self._owner.link_capacity() > 0:
            self._read_available()
        deferred = self._deferred
        self._deferred = []
        for topic, subscribe in deferred:
            if not self._closed:
                self.send_subscription(topic, subscribe=subscribe)

    def send_subscription(self, topic: bytes, *, subscribe: bool) -> None:
        """Send SUBSCRIBE or CANCEL, or defer that while the link is suspended."""
        if self.suspended_at is None:
            super().send_subscription(topic, subscribe=subscribe)
        else:
            self._deferred.append((topic, subscribe))

    def transmit(self, outbox: deque[Message]) -> None:
        """Send messages from the outbox, unless the link is suspended."""
        if self.suspended_at is None:
            StreamLink.transmit(self, outbox)

    def resume_reading(self) -> None:
        """Resume reading, unless the link is suspended."""
        if self.suspended_at is None:
            StreamLink.resume_reading(self)

    def abort(self, reason: str) -> None:
        """Deliver what has arrived, as far as the owner has room, and reset the connection."""
        self._read_available()
        self.reset_on_close()  # Otherwise old messages could still arrive, after those of the next connection.
        self._lost(ConnectionAbortedError(reason))

    def _read_available(self) -> None:
        self.resume_reading()
        position = -1
        while position < self.received and not self._paused and not self._closed:
            position = self.received
            self.read()

    def _write(self, buffers: Buffers) -> None:
        starts_batch = self._batch and not self._unsent
        if starts_batch:
            batches = self._batches
            if len(batches) >= self._trim_at:
                self._forget_acknowledged()
            batches.append((self.sent + sum(map(len, buffers)), len(self._batch)))
        StreamLink._write(self, buffers)

    def _forget_acknowledged(self) -> None:
        acknowledged = self.sent - self.unacknowledged
        batches = self._batches
        while batches and batches[0][0] <= acknowledged:
            batches.popleft()
        self._trim_at = len(batches) + _TRIM_INTERVAL

    def _on_write_error(self, error: OSError) -> None:
        self._is_broken = True  # The write has consumed the error, so reading finds an ordinary end.
        super()._on_write_error(error)

    def _lost(self, error: Exception | None) -> None:
        self._is_broken |= isinstance(error, OSError)
        super()._lost(error)

    def close(self) -> None:
        """Close the socket immediately, and count the messages that may be lost."""
        if self._closed:
            return
        if self._is_broken or (self.counts_silence and self.is_silent):
            self._forget_acknowledged()
            # A batch that the kernel has not fully accepted is still in `_batch`.
            self._unconfirmed = sum(count for end, count in self._batches if end <= self.sent)
        super().close()
