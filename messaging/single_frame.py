"""The single-frame socket types: SCATTER, GATHER, CHANNEL, CLIENT, SERVER and PEER (RFCs 41, 49, 51, 52)."""

import random
from collections.abc import Sequence
from functools import partial
from typing import Any, Unpack

from covey.errors import NoRoute, NotSupportedByType, SocketClosed, StateError, WouldBlock
from covey.options import Option
from covey.security.mechanism import Security
from covey.transports.link import Message
from covey.util.marks import fast_path, role

from .addressing import RoutedSender
from .option_types import Arguments
from .pair import Pair
from .pipe import Pipe
from .receiving import Receiver
from .sending import BalancedSender, Payload, any_message, as_message, as_payload
from .shared_options import Hiccup, SendsHello
from .socket import Socket


def single_frame_only(socket: Socket, pipe: Pipe, messages: list[Message]) -> list[Any]:
    """Return the single-frame messages; drop and count the others."""
    single = [message for message in messages if isinstance(message, bytes)]
    dropped = len(messages) - len(single)
    socket.count_dropped(pipe, dropped, "this socket type does not accept multipart messages")
    return single


class SingleFrameSender(BalancedSender):
    """Sends single-frame messages to its peers round-robin."""

    takes_any_frames = False

    def accepts(self, frames: Sequence[bytes], size: int, ahead: int) -> bool:
        """Return whether the message has one frame."""
        return len(frames) == 1

    @fast_path("send_multipart")
    async def send_multipart(self, frames: Sequence[Payload]) -> None:
        """Send a message, which must have exactly one frame.

        Raises:
            NotSupportedByType: there is not exactly one frame.
        """
        if len(frames) == 1:
            await self.send(frames[0])  # Only `send` has a fast path for a single frame.
        else:
            await super().send_multipart(frames)

    def _as_message(self, frames: Sequence[Payload]) -> Message:
        if len(frames) != 1:
            raise NotSupportedByType(self.socket_type, "send several frames")
        return as_message(frames)

    def _any_message(self, data: Payload | Sequence[Payload]) -> Message:
        # Converting comes first, so that something that is no message at all gets its own error.
        message = any_message(data)
        return message if isinstance(message, bytes) else self._as_message(message)

    def _as_batch(self, items: list[Payload | Sequence[Payload]]) -> list[Message]:
        return [item if type(item) is bytes else self._any_message(item) for item in items]


class SingleFrameReceiver(Receiver[bytes]):
    """Receives single-frame messages; others are dropped and counted."""

    def pipe_received(self, pipe: Pipe, messages: list[Message]) -> list[Any]:
        """Keep single-frame messages."""
        return single_frame_only(self, pipe, messages)


class Scatter(SingleFrameSender):
    """Sends each message to one of its GATHER peers round-robin; waits while all queues are full.

    ::

        async with covey.Scatter() as work:
            await work.bind("tcp://127.0.0.1:5557")
            await work.send(b"task")
    """

    socket_type = "SCATTER"
    peer_types = frozenset(("GATHER",))


class Gather(SingleFrameReceiver):
    """Receives from its SCATTER peers, with fair queuing.

    ::

        async with covey.Gather() as work:
            await work.connect("tcp://127.0.0.1:5557")
            task = await work.recv()
    """

    socket_type = "GATHER"
    peer_types = frozenset(("SCATTER",))


class Channel(SingleFrameSender, SingleFrameReceiver, Pair):
    """Exchanges single-frame messages with exactly one other CHANNEL.

    ::

        async with covey.Channel() as one:
            await one.bind("inproc://pipe")
            await one.send(b"ping")
    """

    socket_type = "CHANNEL"
    peer_types = frozenset(("CHANNEL",))


class NumberedPeers(SendsHello, RoutedSender, Receiver[tuple[int, bytes]]):
    """Receives `(routing_id, data)` and sends `data` to a routing id."""

    disconnect_msg = Option(b"", "Delivered as if from the peer when it disconnects.", number=111)

    def __init__(self, **options: Unpack[Arguments]) -> None:
        super().__init__(**options)
        self._routes: dict[int, Pipe] = {}
        self._next_number = random.getrandbits(32)

    # -- for the application ------------------------------------------------------------------------------

    @role("receives")
    @fast_path("recv_from_peer")
    async def recv_from(self) -> tuple[int, bytes]:
        """Return (routing id of the sender, data) of the next message."""
        number, data = await super().recv_multipart()
        return int.from_bytes(number), data

    def recv_from_nowait(self) -> tuple[int, bytes]:
        """Return (routing id of the sender, data) of the next message without waiting.

        Raises:
            WouldBlock: no message is waiting.
        """
        number, data = super().recv_multipart_nowait()
        return int.from_bytes(number), data

    async def recv(self) -> bytes:
        """Raise an error, as the result would lack the sender; use `recv_from`."""
        raise NotSupportedByType(self.socket_type, "receive without the sender; use recv_from()")

    async def __anext__(self) -> tuple[int, bytes]:
        """Return (routing id of the sender, data) of the next message."""
        try:
            return await self.recv_from()
        except SocketClosed:
            raise StopAsyncIteration from None

    @fast_path("send_to_peer")
    async def send(self, data: Payload, *, routing_id: int) -> None:
        """Send to the peer with that routing id; wait while its queue is full.

        Raises:
            NoRoute: no peer has that routing id.
        """
        message = as_payload(data)
        if next(self._yield_points) or self._flusher.must_yield:
            await self._yield_and_queue(partial(self._route, routing_id, message))
            return
        while not self._route(routing_id, message):
            await self._wait(self._writers)

    @fast_path("send_to_peer")
    def send_nowait(self, data: Payload, *, routing_id: int) -> None:
        """Send to the peer with that routing id, without waiting.

        Raises:
            NoRoute: no peer has that routing id.
            WouldBlock: the peer's queue is full.
        """
        if self._flusher.yielding is not None:
            self._flusher.queue_yielding()
        if not self._route(routing_id, as_payload(data)):
            raise WouldBlock(f"the queue of peer {routing_id} is full")

    def write_one(self, frames: Sequence[bytes]) -> None:
        """Send `[routing id, body]` without waiting."""
        routing_id, body = frames
        self.send_nowait(body, routing_id=int.from_bytes(routing_id))

    def _pipe_of(self, routing_id: bytes) -> Pipe | None:
        return self._routes.get(int.from_bytes(routing_id))

    def _route(self, number: int, message: bytes) -> bool:
        self._check_open()
        pipe = self._routes.get(number)
        if pipe is None:
            raise NoRoute(number)
        if pipe.full:
            return False
        pipe.write(message)
        self._flusher.queued()
        return True

    # -- peers --------------------------------------------------------------------------------------------

    def pipe_attached(self, pipe: Pipe) -> None:
        """Assign the peer an unused, non-zero routing id."""
        super().pipe_attached(pipe)
        while self._next_number == 0 or self._next_number in self._routes:
            self._next_number = (self._next_number + 1) & 0xFFFFFFFF
        pipe.identity = self._next_number.to_bytes(4)
        self._routes[self._next_number] = pipe
        self._next_number = (self._next_number + 1) & 0xFFFFFFFF

    def pipe_detached(self, pipe: Pipe) -> None:
        """Forget the peer's routing id."""
        super().pipe_detached(pipe)
        self._routes.pop(int.from_bytes(pipe.identity), None)
        if self.disconnect_msg and not pipe.connecting and not self.closed:
            self.inject(pipe, [pipe.identity, self.disconnect_msg])

    def pipe_received(self, pipe: Pipe, messages: list[Message]) -> list[Any]:
        """Prepend the sender's routing id to each message; drop multipart messages."""
        return [[pipe.identity, message] for message in single_frame_only(self, pipe, messages)]


class Client(Hiccup, SendsHello, SingleFrameSender, SingleFrameReceiver):
    """Sends to its SERVER peers round-robin and receives from all of them.

    ::

        async with covey.Client() as client:
            await client.connect("tcp://127.0.0.1:5555")
            await client.send(b"request")
            reply = await client.recv()
    """

    socket_type = "CLIENT"
    peer_types = frozenset(("SERVER",))


class Server(NumberedPeers):
    """Receives from CLIENT peers and addresses each by a numeric routing id, which this socket assigns.

    ::

        async with covey.Server() as server:
            await server.bind("tcp://127.0.0.1:5555")
            async for client, request in server:
                await server.send(b"reply", routing_id=client)
    """

    socket_type = "SERVER"
    peer_types = frozenset(("CLIENT",))


class Peer(Hiccup, NumberedPeers):
    """Exchanges messages with any number of other PEER sockets, each addressed by a numeric routing id.

    ::

        async with covey.Peer() as peer:
            other = await peer.connect_peer("tcp://127.0.0.1:5555")
            await peer.send(b"hello", routing_id=other)
            sender, data = await peer.recv_from()
    """

    socket_type = "PEER"
    peer_types = frozenset(("PEER",))

    def as_received(self, pipe: Pipe, message: bytes) -> Any:
        """Prepend the peer's routing id."""
        return [pipe.identity, message]

    async def connect_peer(self, endpoint: str, *, security: Security | None = None) -> int:
        """Connect and return the peer's routing id; messages may be sent to it immediately.

        A `mesh://` name may get a new routing id when its socket is replaced. After `NoRoute`, call this again.

        Raises:
            EndpointError: the endpoint is invalid.
            StateError: `immediate` is set, which forbids sending before the connection is ready.
        """
        if self.immediate:
            raise StateError("connect_peer() does not work with the option immediate")
        self._enter_loop()
        pipe = await self._endpoints.connect(endpoint, security)
        assert pipe is not None  # A PEER cannot use multicast.
        return int.from_bytes(pipe.identity)
