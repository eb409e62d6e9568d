"""The two carriers of a comparison: whispers between peers, and a connection between nodes with different secrets.

Whispers take whatever path the peers have, so they also pass firewalls and relays.
"""

import asyncio
import enum
import socket
from collections.abc import Callable
from typing import Protocol

from covey.discovery.relay.sockets import read_exactly
from covey.errors import ProtocolError

from .host import ROSTER_PREFIX

_LENGTH_SIZE = 4
TAG_SIZE = 8
_MAX_UNREAD = 4
"""The messages that a peer may send ahead. The protocol needs three."""


class Link(Protocol):
    """Carries messages in order. Its methods raise EOFError or OSError once it has ended."""

    switch_delay: float
    """Seconds for which the node must keep its secret, so that its answer still gets through."""

    async def send(self, message: bytes) -> None:
        """Send a message."""

    async def receive(self, max_size: int) -> bytes:
        """Return the next message. Raises ProtocolError if it is longer than `max_size`."""

    def close(self) -> None:
        """End the link."""


class Step(enum.IntEnum):
    """The place of a whisper in its comparison."""

    FIRST = 0
    FURTHER = 1
    END = 2


class SocketLink:
    """A connection on which each message follows its length."""

    switch_delay = 0.0

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock

    async def send(self, message: bytes) -> None:
        """Implement `Link.send`."""
        await asyncio.get_running_loop().sock_sendall(
            self._sock, len(message).to_bytes(_LENGTH_SIZE) + message
        )

    async def receive(self, max_size: int) -> bytes:
        """Implement `Link.receive`."""
        size = int.from_bytes(await read_exactly(self._sock, _LENGTH_SIZE))
        _check_size(size, max_size)
        return await read_exactly(self._sock, size)

    def close(self) -> None:
        """Implement `Link.close`."""
        self._sock.close()


class WhisperLink:
    """The whispers of one comparison, which a random tag identifies.

    Args:
        whisper: sends frames to the peer, and returns whether it still is one.
    """

    switch_delay = 0.25

    def __init__(self, whisper: Callable[[list[bytes]], bool], tag: bytes, *, is_caller: bool) -> None:
        self._whisper = whisper
        self._tag = tag
        self._step = Step.FIRST if is_caller else Step.FURTHER
        self._unread: asyncio.Queue[bytes] = asyncio.Queue(_MAX_UNREAD)

    def put(self, message: bytes) -> None:
        """Handle a message of the peer."""
        try:
            self._unread.put_nowait(message)
        except asyncio.QueueFull, asyncio.QueueShutDown:
            self.end()

    def end(self) -> None:
        """Handle the end of the link at the peer. Messages that have arrived can still be read."""
        self._unread.shutdown()

    async def send(self, message: bytes) -> None:
        """Implement `Link.send`."""
        if not self._whisper([ROSTER_PREFIX, self._tag + bytes((self._step,)), message]):
            raise EOFError("the peer has left")
        self._step = Step.FURTHER

    async def receive(self, max_size: int) -> bytes:
        """Implement `Link.receive`."""
        try:
            message = await self._unread.get()
        except asyncio.QueueShutDown:
            raise EOFError("the peer has ended the comparison") from None
        _check_size(len(message), max_size)
        return message

    def close(self) -> None:
        """Implement `Link.close`."""
        self._whisper([ROSTER_PREFIX, self._tag + bytes((Step.END,)), b""])


def _check_size(size: int, max_size: int) -> None:
    if size > max_size:
        raise ProtocolError(f"a message of {size} bytes is too long for a comparison of members")
