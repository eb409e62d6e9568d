"""Bounds the total memory used by the read and write buffers of all connections.

Buffers drain without notification, so they are remeasured whenever enough traffic has passed to fill them. While
they are full, messages wait in the sessions, where one copy serves all subscribers. Clients are disconnected only if
they delay others by not reading, or if the buffers keep growing anyway.
"""

import asyncio
import time
from collections.abc import Collection
from typing import Protocol

MAX_BUFFER_BYTES = 64 << 20
"""Soft limit for all write buffers. Above it, only idle connections accept messages; above twice the limit, they accept
only small ones."""
MAX_BUFFER_BYTES_HARD = 256 << 20
"""Hard limit. Above it, the connections with the largest buffers are closed."""
_SHED_TARGET = 0.9
"""The fraction of the hard limit to which the buffers are reduced, so that they do not exceed it again at once."""
_SMALL = 64 << 10
"""Size in bytes below which a write buffer counts as idle, and a message as small."""
_MEASUREMENTS = 16
"""Full buffers are remeasured this many times per `MAX_BUFFER_BYTES` of traffic, which bounds the cost."""
_STALL = 10.0
"""Seconds for which a buffer may stay unchanged while messages wait for room."""


class Buffered(Protocol):
    """A connection, as seen by `BufferBudget`."""

    def buffered(self) -> int:
        """Return the number of buffered bytes."""

    def unwritten(self) -> int:
        """Return the number of bytes that are waiting for the client to read them."""

    def resume_sending(self) -> None:
        """Send the messages that are queued in the session."""

    def evict(self) -> None:
        """Close the connection immediately, and report it."""


class BufferBudget:
    """The buffers of all connections of a broker.

    Args:
        connections: the open connections, kept up to date by the caller.
        max_packet: the maximum packet size in bytes; several such packets must fit.

    Attributes:
        headroom: connections subtract their traffic, and call `measure` when it is negative.
        is_full: whether connections must ask `admits` before they take messages.
    """

    def __init__(self, connections: Collection[Buffered], max_packet: int) -> None:
        self.headroom = MAX_BUFFER_BYTES
        self.is_full = False
        self._unwritten = 0
        self._waiting: dict[Buffered, None] = {}
        """The connections that have left messages in their session, oldest first."""
        self._connections = connections
        self._hard_limit = max(MAX_BUFFER_BYTES_HARD, MAX_BUFFER_BYTES + 4 * max_packet)
        self._is_shedding = False
        self._unchanged: dict[Buffered, tuple[int, float]] = {}
        """While messages wait: the size of each large buffer, and since when it has had that size."""

    def measure(self) -> None:
        """Add up all buffers. Connections end only after this step, as the caller may be routing to them."""
        total = sum(connection.buffered() for connection in self._connections)
        self._unwritten = sum(connection.unwritten() for connection in self._connections)
        self.is_full = self._unwritten > MAX_BUFFER_BYTES
        self.headroom = max(MAX_BUFFER_BYTES - total, MAX_BUFFER_BYTES // _MEASUREMENTS)
        if total > self._hard_limit and not self._is_shedding:
            self._is_shedding = True
            asyncio.get_running_loop().call_soon(self._shed)

    def admits(self, connection: Buffered, size: int) -> bool:
        """Whether a connection may take messages although the buffers are full. If not, it is resumed later."""
        keeps_up = connection.unwritten() <= _SMALL
        is_affordable = size <= _SMALL or self._unwritten <= 2 * MAX_BUFFER_BYTES
        if keeps_up and is_affordable:
            return True
        self._waiting[connection] = None
        return False

    def _shed(self) -> None:
        self._is_shedding = False
        sizes = {connection: connection.buffered() for connection in self._connections}
        total = sum(sizes.values())
        for connection in sorted(sizes, key=lambda candidate: sizes[candidate], reverse=True):
            if total < _SHED_TARGET * self._hard_limit:
                break
            total -= sizes[connection]
            connection.evict()

    def check(self) -> None:
        """Make room for queued messages, and send them; call this regularly."""
        # A client that does not read is disconnected only while it makes messages wait.
        if self._waiting and self.is_full:
            self._evict_stalled()
        else:
            self._unchanged.clear()
        if self.is_full:
            self.measure()
        waiting = self._waiting
        self._waiting = {}
        for connection in waiting:
            connection.resume_sending()

    def _evict_stalled(self) -> None:
        now = time.monotonic()
        before = self._unchanged
        self._unchanged = {}
        for connection in list(self._connections):
            size = connection.unwritten()
            former, since = before.get(connection, (0, now))
            if size <= _SMALL:
                continue
            if size != former:
                self._unchanged[connection] = size, now
            elif now < since + _STALL:
                self._unchanged[connection] = size, since
            else:
                connection.evict()
