"""The hooks that a socket type overrides: how it appears to peers, and how it reacts when pipes come and go."""

import socket as system
from collections.abc import Callable, Sequence
from typing import Any, ClassVar

from covey.errors import SocketClosed
from covey.transports.link import Message
from covey.transports.registry import stream_transport
from covey.transports.transport import StreamTransport
from covey.transports.zmtp.connection import ConnectionConfig
from covey.transports.zmtp.frames import encode_messages

from .admission import MAX_HALF_OPEN
from .pipe import Pipe
from .socket_options import SocketOptions


class SocketType(SocketOptions):
    """The socket as seen by `Connections` and `Endpoints`. Socket types override these defaults."""

    socket_type: ClassVar[str]
    """The socket type's name on the wire, such as PUSH or PULL."""
    peer_types: ClassVar[frozenset[str]]
    """Socket types that it can connect to."""
    sends_identity: ClassVar[bool] = False
    takes_subscriptions: ClassVar[bool] = False
    by_group: ClassVar[bool] = False
    """Whether its messages belong to groups (RADIO, DISH)."""
    speaks_raw: ClassVar[bool] = False
    """Whether its connections carry raw bytes, without ZMTP."""
    sends_at_once: ClassVar[bool] = False
    """Whether each message is flushed immediately, as in REQ and REP, which have nothing to batch it with."""
    sends_in_turn: ClassVar[bool] = False
    """Whether a message that was queued for one peer may be sent to another."""
    connects_once: ClassVar[bool] = False
    """Whether a second `connect` to the same endpoint does nothing, as in libzmq; for inproc it always connects."""
    _max_half_open: ClassVar[int] = MAX_HALF_OPEN
    """The accepted connections that may be in their handshake at the same time."""

    warns_of_refusals = True
    """Whether refused handshakes are logged. A node reports those of its own sockets itself."""
    shares_port: tuple[bytes, Callable[[system.socket], None]] | None = None
    """The first bytes of non-ZMTP connections on this port and the function that handles them, or None."""
    accept_filter: Callable[[system.socket], bool] | None = None
    """Returns whether to accept a connection, for the endpoints that are bound from now on; None to accept all."""
    encode_messages: Callable[[Sequence[Message]], list[bytes]] = staticmethod(encode_messages)

    # -- how it connects ----------------------------------------------------------------------------------

    def connection_config(self, usual: ConnectionConfig) -> ConnectionConfig:
        """Return the configuration for a new connection; `usual` is the default, derived from the options."""
        return usual

    def transport_to(self, endpoint: str) -> StreamTransport:
        """Return the transport that connects to an endpoint."""
        return stream_transport(endpoint)

    def conflates(self) -> bool:
        """Return whether queues keep only their newest message."""
        return False

    def refusal(self, pipe: Pipe) -> str:
        """Return the reason to refuse another peer in addition to the current ones, or an empty string to accept it."""
        return ""

    def awaits(self, pipe: Pipe) -> bool:
        """Return whether a reply is expected from this particular peer."""
        return False

    def has_assigned_id(self, pipe: Pipe) -> bool:
        """Return whether the program has chosen the routing id of this pipe, and sends to it."""
        return False

    # -- pipe lifecycle, in order -------------------------------------------------------------------------

    def pipe_dialling(self, pipe: Pipe) -> None:
        """A pipe is about to connect."""

    def pipe_attached(self, pipe: Pipe) -> None:
        """A pipe was added; messages may be written to it from now on."""

    def pipe_opened(self, pipe: Pipe) -> None:
        """A pipe's link is ready, for the first time or again."""

    def pipe_interrupted(self, pipe: Pipe) -> None:
        """A connecting pipe lost a link that was ready, and will reconnect."""

    def skip_pipes(self, skipped: frozenset[Pipe]) -> None:
        """From now on, exactly these pipes get no messages that another one could take."""

    def pipe_closing(self, pipe: Pipe) -> None:
        """A pipe is about to be closed; it still has its counters and its unsent messages."""

    def pipe_detached(self, pipe: Pipe) -> None:
        """A pipe was removed."""

    def pipe_replaced(self, former: Pipe, pipe: Pipe) -> None:
        """The peer of a pipe that was just removed has reconnected; its new pipe has received nothing yet."""

    def socket_closed(self, error: SocketClosed) -> None:
        """Raise `error` in all calls waiting in the socket type's own queues."""

    # -- messages -----------------------------------------------------------------------------------------

    def pipe_received(self, pipe: Pipe, messages: list[Message]) -> list[Any]:
        """Return the entries for the inbox; the default drops all messages, for types that do not receive."""
        return []

    def pipe_readable(self, pipe: Pipe) -> None:
        """An inbox is no longer empty."""

    def pipe_writable(self, pipe: Pipe) -> None:
        """An outbox is no longer full."""

    def give_out(self) -> None:
        """Flush any messages that the socket type has batched to its pipes."""
