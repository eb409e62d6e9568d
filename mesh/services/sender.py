"""Sends service messages to peers, in order, in bundles, and with backpressure.

The messages of one iteration of the event loop share a whisper, which costs far more than a message does. While a
peer's send queue is full, they wait here: the queue's hard limit would otherwise end the peer.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection
from math import inf
from uuid import UUID

from ..connections.manager import Connections
from ..peers.record import ConnectionState
from .messages import MAX_BUNDLED, Failure, Offers, ServiceMessage, encode, encode_bundle

_BUNDLE_SIZE = 32 << 10
"""Bytes of data at which a bundle is sent. A message with more is sent by itself, so that it is not copied."""
_MAX_BACKLOG = 1 << 17
"""Messages that may wait for one peer; more than a peer's capacity can cause. Further ones go to its send queue."""
_POLL_INTERVAL = 0.005
_UNBUNDLED = Offers, Failure


class _Outbox:
    """The unsent messages for one peer.

    Attributes:
        bundle: the newest messages, and `size` the bytes of their data.
        backlog: encoded whispers that wait for room, each with its number of messages.
        waiter: waits for room in the peer's send queue; None while there is some.
    """

    __slots__ = (
        "accepts_bundles",
        "backlog",
        "backlog_length",
        "bundle",
        "created_at",
        "size",
        "uuid",
        "waiter",
    )

    def __init__(self, uuid: UUID, now: float) -> None:
        self.uuid = uuid
        self.created_at = now
        self.accepts_bundles = False
        self.bundle: list[ServiceMessage] = []
        self.size = self.backlog_length = 0
        self.backlog: deque[tuple[list[bytes], int]] = deque()
        self.waiter: asyncio.Task[None] | None = None


class Sender:
    """Sends the service messages of one node. Those for a node that is not a peer are dropped.

    Attributes:
        on_room: called when a peer's send queue has room again.
        will_flush: set by whoever calls `flush` before the event loop continues, which saves an iteration.
    """

    def __init__(self, connections: Connections, tasks: asyncio.TaskGroup) -> None:
        self.on_room: Callable[[], None] = lambda: None
        self.will_flush = False
        self._connections = connections
        self._tasks = tasks
        self._loop = asyncio.get_running_loop()
        self._outboxes: dict[int, _Outbox] = {}
        """By `UUID.int`, which is much faster to hash."""
        self._unsent: dict[_Outbox, None] = {}
        self._is_scheduled = self._is_closed = False

    def connect(self, uuid: UUID) -> None:
        """Connect to a peer if necessary."""
        self._connections.reach(uuid)

    def is_up(self, uuid: UUID) -> bool:
        """Whether a peer is alive, and the connection to it is established."""
        table = self._connections.table
        return table.is_alive(uuid) and table.records[uuid].connection.state is ConnectionState.UP

    def connected(self, within: float = inf) -> list[UUID]:
        """Return the peers that have got their first message, at most `within` seconds ago."""
        since = self._loop.time() - within
        return [outbox.uuid for outbox in self._outboxes.values() if outbox.created_at >= since]

    def use_bundles(self, uuid: UUID) -> None:
        """Record that a peer accepts bundles."""
        (self._outboxes.get(uuid.int) or self._outbox(uuid)).accepts_bundles = True

    def accepts_bundles(self, uuid: UUID) -> bool:
        """Whether a peer accepts bundles, and the other additions that came with them."""
        return uuid.int in self._outboxes and self._outboxes[uuid.int].accepts_bundles

    def has_room(self, uuid: UUID) -> bool:
        """Whether a peer's send queue has room for further calls."""
        outbox = self._outboxes.get(uuid.int)
        return outbox is None or outbox.waiter is None

    def backlog(self, uuid: UUID) -> int:
        """Return the number of messages that wait for room in a peer's send queue."""
        outbox = self._outboxes.get(uuid.int)
        return 0 if outbox is None else outbox.backlog_length

    def send(self, uuid: UUID, message: ServiceMessage, size: int = 0, *, is_last: bool = False) -> None:
        """Send a message before the next callback that is scheduled from now on.

        Args:
            size: the bytes of its data.
            is_last: whether no further message is expected in this iteration, so that it is sent at once.
        """
        outbox = self._outboxes.get(uuid.int) or self._outbox(uuid)
        if not outbox.accepts_bundles or size > _BUNDLE_SIZE or type(message) in _UNBUNDLED:
            self._send_bundle(outbox)
            self._post(outbox, encode(message), 1)
            return
        outbox.bundle.append(message)
        outbox.size += size
        if (
            (is_last and not self.will_flush)
            or len(outbox.bundle) >= MAX_BUNDLED
            or outbox.size > _BUNDLE_SIZE
        ):
            self._send_bundle(outbox)
            return
        self._unsent[outbox] = None
        if not (self._is_scheduled or self.will_flush):
            self._is_scheduled = True
            self._loop.call_soon(self.flush)

    def flush(self) -> None:
        """Send the bundles that are not full yet."""
        self._is_scheduled = self.will_flush = False
        while self._unsent:
            self._send_bundle(self._unsent.popitem()[0])

    async def wait_read(self, peers: Collection[UUID]) -> None:
        """Wait until some peers have read all messages so far, except for silent ones."""
        self.flush()
        tests = [
            self._connections.core.ping(uuid) for uuid in peers if self._connections.table.is_alive(uuid)
        ]
        self._connections.process_actions()
        while not all(has_read() for has_read in tests):  # noqa: ASYNC110 - no event reports this
            await asyncio.sleep(_POLL_INTERVAL)

    async def wait_sent(self, peers: Collection[UUID]) -> None:
        """Wait until the kernel has accepted all messages for some peers, except for silent ones."""
        self.flush()
        table, outgoing = self._connections.table, self._connections.outgoing
        for uuid in peers:
            while table.is_alive(uuid) and (self.backlog(uuid) or outgoing.has_unsent(uuid)):  # noqa: ASYNC110 - no event
                await asyncio.sleep(_POLL_INTERVAL)

    def exited(self, uuid: UUID) -> None:
        """Drop the messages for a peer that exited."""
        if (outbox := self._outboxes.pop(uuid.int, None)) is not None:
            outbox.bundle.clear()
            outbox.backlog.clear()
            if outbox.waiter is not None:
                outbox.waiter.cancel()

    def close(self) -> None:
        """Send nothing any more."""
        self._is_closed = True
        for uuid in self.connected():
            self.exited(uuid)

    def _outbox(self, uuid: UUID) -> _Outbox:
        if (outbox := self._outboxes.get(uuid.int)) is None:
            outbox = _Outbox(uuid, self._loop.time())
            if uuid in self._connections.table and not self._is_closed:
                self._outboxes[uuid.int] = outbox
        return outbox

    def _send_bundle(self, outbox: _Outbox) -> None:
        if bundle := outbox.bundle:
            outbox.bundle, outbox.size = [], 0
            self._post(outbox, encode_bundle(bundle), len(bundle))

    def _post(self, outbox: _Outbox, frames: list[bytes], count: int) -> None:
        if outbox.waiter is None:
            self._write(outbox, frames)
            return
        outbox.backlog.append((frames, count))
        outbox.backlog_length += count
        if outbox.backlog_length > _MAX_BACKLOG:
            self._write_oldest(outbox)

    def _write_oldest(self, outbox: _Outbox) -> None:
        frames, count = outbox.backlog.popleft()
        outbox.backlog_length -= count
        self._write(outbox, frames)

    def _write(self, outbox: _Outbox, frames: list[bytes]) -> None:
        connections, uuid = self._connections, outbox.uuid
        if self._is_closed or not connections.send(uuid, frames, at_once=True):
            return
        if (
            outbox.waiter is None
            and not connections.outgoing.has_room(uuid)
            and self._outboxes.get(uuid.int) is outbox
        ):
            outbox.waiter = self._tasks.create_task(self._resume(outbox), name="service messages")

    async def _resume(self, outbox: _Outbox) -> None:
        try:
            await self._connections.wait_for_room(outbox.uuid)
        finally:
            outbox.waiter = None
        while outbox.backlog and outbox.waiter is None:
            self._write_oldest(outbox)
        if outbox.waiter is None:
            self.on_room()
