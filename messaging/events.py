"""A socket's connection events (`async for event in sock.events()`) and its counters."""

import asyncio
from collections import deque
from collections.abc import Callable
from types import TracebackType
from typing import Any, Self

from covey.system.loops import check_loop, check_loop_to_close
from covey.transports.zmtp.events import PeerProperties
from covey.util.marks import asynchronous
from covey.util.values import Value


class SocketEvent(Value):
    """Base class of all socket events."""

    endpoint: str
    """The endpoint that was bound or connected."""


class Bound(SocketEvent):
    """The socket listens on `endpoint`."""


class Unbound(SocketEvent):
    """The socket no longer listens on `endpoint`."""


class Accepted(SocketEvent):
    """An incoming connection was accepted, and its handshake is starting."""

    peer_address: str


class AcceptFailed(SocketEvent):
    """The OS failed to accept a connection."""

    reason: str


class Connected(SocketEvent):
    """An outgoing connection was established, and its handshake is starting."""

    peer_address: str


class HandshakeSucceeded(SocketEvent):
    """The connection is ready for messages."""

    peer: PeerProperties


class HandshakeFailure(SocketEvent):
    """The handshake failed, or one end refused the other; `reason` is the peer's own text if it sent one."""

    peer_address: str
    reason: str
    error: Exception


class Refused(SocketEvent):
    """Connections were closed on accept; `count` says how many since the last such event for this address."""

    peer_address: str
    count: int
    reason: str


class Disconnected(SocketEvent):
    """A connection ended after its handshake; `error` is the cause if this end closed it."""

    peer_address: str
    reason: str
    error: Exception | None = None


class Retried(SocketEvent):
    """Connecting failed; the next attempt is in `delay` seconds."""

    reason: str
    delay: float


class GivenUp(SocketEvent):
    """The socket stopped trying to connect to the endpoint, because of `reconnect_ivl` or `reconnect_stop`."""

    reason: str


class Dropped(SocketEvent):
    """The socket dropped messages: a queue was full, there was no receiver, or a connection broke."""

    count: int
    reason: str


class Missed(SocketEvent):
    """Messages that a publisher dropped because this socket was too slow to receive them."""

    count: int


class Lost(SocketEvent):
    """Multicast packets were lost and could not be repaired; later messages still arrive."""

    sender: str
    """Address and identifier of the sender."""
    first: int
    """Sequence number of the first lost packet."""
    count: int


class Malformed(SocketEvent):
    """Invalid datagrams, which were dropped."""

    count: int


class SenderAppeared(SocketEvent):
    """The first packet of a multicast sender arrived, or a member joined the communication group."""

    sender: str


class SenderVanished(SocketEvent):
    """A multicast sender or a member of the communication group is gone."""

    sender: str
    reason: str


class Closed(SocketEvent):
    """The socket is closed; `abandoned` messages were not sent within `linger`."""

    abandoned: int


_QUEUE_LIMIT = 10_000


@asynchronous
class EventStream:
    """One listener's events: an async iterator that ends when the socket is closed.

    Attributes:
        missed: number of events that were lost because this queue was full.
    """

    def __init__(self, monitor: Monitor) -> None:
        self._monitor = monitor
        self._events: deque[SocketEvent] = deque()
        self._has_events = asyncio.Event()
        self._ended = False
        self.missed = 0

    def __repr__(self) -> str:
        return f"<covey.EventStream of a socket, {len(self._events)} unread>"

    def put(self, event: SocketEvent) -> None:
        """Queue an event, or count it as missed."""
        if len(self._events) >= _QUEUE_LIMIT:
            self.missed += 1
        else:
            self._events.append(event)
        if isinstance(event, Closed):
            self._ended = True
        self._has_events.set()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> SocketEvent:
        """Return the next event; the last is `Closed`."""
        while not self._events:
            if self._ended:
                raise StopAsyncIteration
            check_loop(self._monitor.loop)
            self._has_events.clear()
            await self._has_events.wait()
        return self._events.popleft()

    def close(self) -> None:
        """End the stream."""
        check_loop_to_close(self._monitor.loop)
        self._monitor.remove(self)
        self._ended = True
        self._has_events.set()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class Monitor:
    """Passes the events of one socket to its listeners."""

    __slots__ = ("_callbacks", "_ended", "_streams", "loop")

    def __init__(self) -> None:
        self._streams: list[EventStream] = []
        self._callbacks: list[Callable[[SocketEvent], None]] = []
        self._ended = False
        self.loop: asyncio.AbstractEventLoop | None = None
        """The event loop of the socket, once it has one."""

    def call(self, callback: Callable[[SocketEvent], None]) -> None:
        """Call `callback` with every event, for the lifetime of the socket."""
        self._callbacks.append(callback)

    def open(self) -> EventStream:
        """Return a new stream of future events; it is empty if the socket is closed."""
        stream = EventStream(self)
        self._streams.append(stream)
        if self._ended:
            stream.close()
        return stream

    def remove(self, stream: EventStream) -> None:
        """Unregister a listener."""
        if stream in self._streams:
            self._streams.remove(stream)

    def emit(self, event: SocketEvent) -> None:
        """Pass an event to every listener."""
        self._ended |= isinstance(event, Closed)
        for stream in self._streams:
            stream.put(event)
        for callback in self._callbacks:
            callback(event)


class PipeStatistics(Value):
    """Counters for one peer."""

    endpoint: str
    peer_address: str
    connected: bool
    messages_sent: int
    messages_received: int
    bytes_sent: int
    bytes_received: int
    dropped: int
    outbox: int
    """Messages queued for sending."""
    inbox: int
    """Messages queued for the application."""
    multicast: Any = None
    """For a multicast link, its counters: UdpStatistics, pgm's SenderStatistics or ReceiverStatistics, ..."""


class SocketStatistics(Value):
    """A socket's totals since it was created, and the counters for its current peers."""

    messages_sent: int
    messages_received: int
    dropped: int
    handshakes_failed: int
    connections: tuple[PipeStatistics, ...]
    lost: int = 0
    """Multicast packets that could not be repaired."""
    malformed: int = 0
    """Invalid datagrams, which were dropped."""
    missed: int = 0
    """Messages that publishers dropped because this socket was too slow; libzmq publishers do not report them."""
    refused: int = 0
    """Connections closed on accept because too many handshakes from their address had failed."""
