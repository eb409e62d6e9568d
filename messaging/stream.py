"""STREAM: raw TCP connections through one socket, addressed by routing ids."""

import random
from collections.abc import Sequence
from functools import partial
from typing import Any, Unpack

from covey.errors import NoRoute, UsageError, WouldBlock
from covey.options import Option
from covey.transports.link import Message
from covey.util.marks import fast_path

from .addressing import RoutedSender
from .option_types import Arguments
from .pipe import Pipe
from .receiving import Receiver
from .sending import Payload, as_message


class Stream(RoutedSender, Receiver[list[bytes]]):
    """Exchanges raw bytes with programs that do not use ZMTP, as messages `[routing id, bytes]`.

    A received message with an empty second frame means that the connection opened or closed. Sending one closes the
    connection after all earlier messages.

    ::

        async with covey.Stream() as web:
            await web.bind("tcp://127.0.0.1:8080")
            async for client, data in web:
                if data:
                    await web.send_multipart([client, b"HTTP/1.0 200 OK\\r\\n\\r\\nhello"])
                    await web.send_multipart([client, b""])
    """

    socket_type = "STREAM"
    peer_types = frozenset(("",))
    speaks_raw = True
    iterates_multipart = True

    stream_notify = Option(True, "Receive [routing id, empty] when a connection opens or closes.", number=73)
    connect_routing_id = Option(
        b"", "Routing id for the connection of the next connect().", number=61, high=255
    )

    def __init__(self, **options: Unpack[Arguments]) -> None:
        super().__init__(**options)
        self._routes: dict[bytes, Pipe] = {}
        self._next_identity = random.getrandbits(32)

    def pipe_dialling(self, pipe: Pipe) -> None:
        """Assign `connect_routing_id`, if it is set, to the new connection.

        Raises:
            UsageError: the routing id is already in use.
        """
        if self.connect_routing_id in self._routes:
            raise UsageError(f"routing id {self.connect_routing_id!r} is taken")
        pipe.identity = self.connect_routing_id
        self.connect_routing_id = b""

    def pipe_attached(self, pipe: Pipe) -> None:
        """Register the connection under its routing id; messages sent before it is ready are queued."""
        super().pipe_attached(pipe)
        if not pipe.identity:
            self._next_identity = (self._next_identity + 1) & 0xFFFFFFFF
            pipe.identity = b"\0" + self._next_identity.to_bytes(4)
        self._routes[pipe.identity] = pipe

    def pipe_opened(self, pipe: Pipe) -> None:
        """Report that the connection is open."""
        super().pipe_opened(pipe)
        self._notify(pipe)

    def pipe_interrupted(self, pipe: Pipe) -> None:
        """Report that the connection broke, and drop its unsent bytes, which do not belong to the next one."""
        super().pipe_interrupted(pipe)
        unsent = pipe.unsent
        pipe.reset()
        self.count_dropped(pipe, unsent, "the connection broke")
        self._notify(pipe)
        self._writers.wake_all()

    def pipe_detached(self, pipe: Pipe) -> None:
        """Forget a connection."""
        super().pipe_detached(pipe)
        if self._routes.pop(pipe.identity, None) is not None and pipe.properties is not None:
            self._notify(pipe)

    def _notify(self, pipe: Pipe) -> None:
        if self.stream_notify and not self.closed:
            self.inject(pipe, [pipe.identity, b""])

    def pipe_received(self, pipe: Pipe, messages: list[Message]) -> list[Any]:
        """Prepend the routing id to each received chunk."""
        return [[pipe.identity, chunk] for chunk in messages]

    @fast_path("send_multipart")
    async def send_multipart(self, frames: Sequence[Payload]) -> None:
        """Send `frames[1]` on the connection with routing id `frames[0]`; an empty `frames[1]` closes it.

        Raises:
            NoRoute: no connection has this routing id.
        """
        if next(self._yield_points) or self._flusher.must_yield:
            await self._yield_and_queue(partial(self._route, frames))
            return
        while not self._route(frames):
            await self._wait(self._writers)

    @fast_path("send_multipart")
    def send_multipart_nowait(self, frames: Sequence[Payload]) -> None:
        """Send without waiting.

        Raises:
            NoRoute: no connection has this routing id.
            WouldBlock: the connection's queue is full.
        """
        if self._flusher.yielding is not None:
            self._flusher.queue_yielding()
        if not self._route(frames):
            raise WouldBlock("the connection's queue is full")

    def accepts(self, frames: Sequence[bytes], size: int, ahead: int) -> bool:
        """Keep an empty body, which closes the connection, out of a bulk write."""
        has_body = len(frames) == 2 and len(frames[1]) > 0
        return has_body and super().accepts(frames, size, ahead)

    def _pipe_of(self, routing_id: bytes) -> Pipe | None:
        return self._routes.get(routing_id)

    def _route(self, frames: Sequence[Payload]) -> bool:
        self._check_open()
        message = as_message(frames)
        if isinstance(message, bytes) or len(message) != 2:
            raise UsageError("a STREAM message must be [routing id, bytes]")
        identity, data = message
        pipe = self._routes.get(identity)
        if pipe is None:
            raise NoRoute(identity)
        if not data:
            self._connections.close_gracefully(pipe, "closed on request", -1)
            return True
        if pipe.full:
            return False
        pipe.write(data)
        self._flusher.queued()
        return True
