"""DGRAM: plain UDP datagrams, to and from any address."""

from collections.abc import Sequence
from functools import partial
from typing import Unpack

from covey.errors import (
    EndpointError,
    MessageTooLarge,
    NotSupportedByType,
    StateError,
    WouldBlock,
)
from covey.security.mechanism import Security
from covey.util.marks import fast_path, role

from .option_types import Arguments
from .pipe import Pipe
from .receiving import Receiver
from .sending import AddressedSender, Payload, as_payload


class Dgram(AddressedSender, Receiver[list[bytes]]):
    """Sends and receives `[address, body]`. An address looks like `192.0.2.1:5555` or `[2001:db8::1]:5555`.

    ::

        async with covey.Dgram() as dgram:
            await dgram.bind("udp://*:5556")
            address, body = await dgram.recv_multipart()
            await dgram.send_multipart([address, b"thank you"])
    """

    socket_type = "DGRAM"
    peer_types = frozenset(("DGRAM",))
    iterates_multipart = True
    writes_in_bulk = False

    def __init__(self, **options: Unpack[Arguments]) -> None:
        super().__init__(**options)

    @fast_path("send_multipart")
    async def send_multipart(self, frames: Sequence[Payload]) -> None:
        """Send `[address, body]`; waits while the queue is full.

        Cancel: nothing was sent.

        Raises:
            UsageError: the message does not have exactly two frames, or the first is not an address.
            MessageTooLarge: the body has more than 65507 bytes.
            StateError: the socket is not bound to an address of that family.
            SocketClosed: the socket was closed.
        """
        if self._flusher.must_yield:
            await self._yield_and_queue(partial(self._queue, frames))
            return
        while not self._queue(frames):
            await self.wait_writable()

    @fast_path("send_multipart")
    def send_multipart_nowait(self, frames: Sequence[Payload]) -> None:
        """Send `[address, body]` without waiting.

        Raises:
            WouldBlock: the queue is full.
            UsageError, MessageTooLarge, StateError, SocketClosed: see `send_multipart`.
        """
        if self._flusher.yielding is not None:
            self._flusher.queue_yielding()
        if not self._queue(frames):
            raise WouldBlock("the queue is full")

    def _queue(self, frames: Sequence[Payload]) -> bool:
        pipe, message = self._route(frames)
        if pipe.full:
            return False
        pipe.write(message)
        self._flusher.queued()
        return True

    async def send_to(self, address: str, data: Payload) -> None:
        """Send a datagram; waits and raises like `send_multipart`."""
        await self.send_multipart([address.encode(), data])

    @role("receives")
    @fast_path("recv_from_address")
    async def recv_from(self) -> tuple[str, bytes]:
        """Return (address, body) of the next datagram.

        Cancel: no datagram is lost; the next call returns it.
        """
        address, body = await self.recv_multipart()
        return address.decode(), body

    def _route(self, frames: Sequence[Payload]) -> tuple[Pipe, list[bytes]]:
        from covey.transports.udp.links import MAX_BODY, read_address

        self._check_open()
        if len(frames) != 2:
            raise NotSupportedByType(self.socket_type, "send anything but an address and a body")
        message = [as_payload(frame) for frame in frames]
        host, _ = read_address(message[0])
        if len(message[1]) > MAX_BODY:
            raise MessageTooLarge(len(message[1]), MAX_BODY, "a datagram")
        needs_ipv6 = ":" in host
        for pipe in self._pipes:
            is_ipv6 = "[" in pipe.endpoint
            if is_ipv6 == needs_ipv6 and pipe.link is not None:
                return pipe, message
        raise StateError(f"the socket is not bound to an address from which {host} can be reached")

    async def connect(self, endpoint: str, *, security: Security | None = None) -> None:
        """Raise an error: a DGRAM socket can only bind.

        Raises:
            EndpointError: always.
        """
        raise EndpointError(endpoint, "a DGRAM only binds; give the receiver's address when you send")
