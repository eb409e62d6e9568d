"""The sockets of a node in a test network. They record their ports, and know which node is at their other end."""

import errno
import socket
from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import Any, ClassVar, Final

from .switch import FAMILIES, PortUse, Switch

_SEND_BUFFER: Final = 1 << 20
"""The bytes that a connection accepts during a cut. Without a limit, it would also fill the receiver's buffer."""


class CuttableSocket(socket.socket):
    """A socket that obeys cuts. Each node has a subclass, so that a copy of a socket belongs to the same node.

    Attributes:
        unanswered_since: the monotonic time of the first attempt to send during the current cut.
    """

    switch: ClassVar[Switch]
    label: ClassVar[int]
    beacon_port: ClassVar[int]
    unanswered_since = 0.0
    _unanswered = 0
    _peer = 0
    """The label of the node at the other end of this connection; 0 if there is none."""

    @property
    def is_cut(self) -> bool:
        """Whether a cut lies between the two ends of this connection."""
        is_cut = self.switch.separates(self.label, self._peer)
        if not is_cut:
            self._unanswered = 0
        return is_cut

    @property
    def unanswered(self) -> int:
        """The bytes that were sent during the current cut."""
        return self._unanswered if self.is_cut else 0

    # -- the owners of ports

    def _record_port(self, use: PortUse) -> None:
        if self.family in FAMILIES:
            self.switch.set_owner(use, self.family, self.getsockname()[1], self.label)

    def _owner_of(self, use: PortUse, address: Any) -> int:
        return self.switch.owner(use, self.family, address[1]) if self.family in FAMILIES else 0

    def bind(self, address: Any) -> None:
        """Bind, and record a UDP port. The beacon port has no owner, because all nodes share it."""
        super().bind(address)
        if self.type == socket.SOCK_DGRAM and address[1:2] != (self.beacon_port,):
            self._record_port(PortUse.DATAGRAMS)

    # -- connections

    def listen(self, *arguments: Any) -> None:
        """Listen, and record the port."""
        super().listen(*arguments)
        self._record_port(PortUse.LISTENING)

    def accept(self) -> tuple[socket.socket, Any]:
        """Return an incoming connection that belongs to the same node, and its address."""
        plain, address = super().accept()
        sock = type(self)(plain.family, plain.type, plain.proto, plain.detach())
        sock._peer = self._owner_of(PortUse.CONNECTING, address)
        return sock, address

    def prepare_connect(self, address: Any) -> None:
        """Note which node listens at an address. Raises OSError if a cut hides that node."""
        self._peer = self._owner_of(PortUse.LISTENING, address)
        if not self._peer:
            return
        if self.is_cut:
            raise OSError(errno.EHOSTUNREACH, "No route to host")
        # The port is chosen now, because the other end looks up its owner as soon as it accepts.
        with suppress(OSError):  # The socket may be bound already.
            self.bind(("", 0))
        self._record_port(PortUse.CONNECTING)

    def connect(self, address: Any) -> None:
        """Connect, unless a cut hides the address."""
        if self.type == socket.SOCK_STREAM:
            self.prepare_connect(address)
        super().connect(address)

    def send(self, *arguments: Any) -> int:
        """Send bytes, and count them during a cut."""
        return self._send(super().send, arguments)

    def sendmsg(self, *arguments: Any) -> int:
        """Send several buffers, and count their bytes during a cut."""
        return self._send(super().sendmsg, arguments)  # type: ignore[misc, unused-ignore]

    def _send(self, send: Callable[..., int], arguments: tuple[Any, ...]) -> int:
        if not self.is_cut:
            return send(*arguments)
        if not self._unanswered:
            self.unanswered_since = monotonic()
        if self._unanswered < _SEND_BUFFER:
            # If the other end has closed, this one cannot know that yet, so its buffer merely appears to be full.
            with suppress(ConnectionError, BlockingIOError):
                count = send(*arguments)
                self._unanswered += count
                return count
        self._unanswered = max(self._unanswered, 1)
        raise BlockingIOError

    # -- datagrams

    def recvfrom(self, *arguments: Any) -> Any:
        """Return the next datagram that no cut stops, and its source."""
        return self._receive(super().recvfrom, arguments)

    def recvmsg(self, *arguments: Any) -> Any:
        """Like `recvfrom`, but with ancillary data."""
        return self._receive(super().recvmsg, arguments)  # type: ignore[misc, unused-ignore]

    def _receive(self, receive: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
        while True:
            received = receive(*arguments)
            sender = self._owner_of(PortUse.DATAGRAMS, received[-1])
            if not self.switch.separates(self.label, sender):
                return received
