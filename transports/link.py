"""The interface between transports and messaging: one connection to one peer, over any transport.

A `Link` moves messages; its `LinkOwner` (a messaging pipe) holds the queues. Everything happens in the
loop's thread; no method blocks.
"""

from collections import deque
from collections.abc import Callable
from typing import Protocol

from covey.security.mechanism import Security
from covey.util.values import Value

from .zmtp.connection import ConnectionConfig
from .zmtp.events import PeerProperties
from .zmtp.frames import Message as Message


class LostReport(Value):
    """Packets from one sender that could not be repaired."""

    sender: str
    first: int
    """Sequence number of the first lost packet."""
    count: int


class MalformedReport(Value):
    """Datagrams that were malformed, or larger than `maxmsgsize`."""

    count: int


class DiscardedReport(Value):
    """Messages that a link has taken from the outbox, but could not send."""

    count: int
    reason: str


class AppearedReport(Value):
    """The first packet from a sender arrived, or a member joined."""

    sender: str


class VanishedReport(Value):
    """A sender or member is gone."""

    sender: str
    reason: str


LinkReport = LostReport | MalformedReport | DiscardedReport | AppearedReport | VanishedReport
LinkReporter = Callable[[str, LinkReport], None]
"""Called with the endpoint and the report."""


def message_size(message: Message) -> int:
    """Return the size of a message in bytes."""
    return len(message) if isinstance(message, bytes) else sum(map(len, message))


def total_size(messages: list[Message]) -> int:
    """Return the size of many messages in bytes."""
    has_single_frames = set(map(type, messages)) == {bytes}
    return sum(map(len if has_single_frames else message_size, messages))


class LinkSettings(Value):
    """The socket settings that a transport needs to create links."""

    connection: ConnectionConfig
    security: Security
    zap_domain: str = ""
    routing_id: bytes = b""
    raw: bool = False
    """Whether to send and receive raw bytes (STREAM)."""
    report: LinkReporter | None = None
    """Called with a multicast link's reports, such as packet loss."""


class Link(Protocol):
    """One connection, from the owner's side."""

    received: int
    """Total bytes received. On a datagram link, the owner counts those of the messages that it keeps."""

    @property
    def in_flight(self) -> int:
        """Messages dequeued from the outbox that the kernel has not fully accepted."""
        ...

    def transmit(self, outbox: deque[Message]) -> None:
        """Send messages from the front of `outbox` until it is empty or the kernel accepts no more.

        If some are left, `LinkOwner.link_drained` is called later.
        """
        ...

    def send_subscription(self, topic: bytes, *, subscribe: bool) -> None:
        """Send SUBSCRIBE or CANCEL, after the messages already transmitted."""
        ...

    def pause_reading(self) -> None:
        """Deliver no more messages until `resume_reading`; this applies backpressure to the peer."""
        ...

    def resume_reading(self) -> None:
        """Deliver messages again."""
        ...

    def close(self) -> None:
        """Close immediately, without calling `link_closed`."""
        ...

    async def finish(self) -> None:
        """Close once the peer has received all transmitted messages. The outbox must be empty.

        Cancel: closes immediately.
        """
        ...

    def reclaim_unsent(self) -> list[Message]:
        """Return the messages in flight that are entirely unsent, oldest first. Call it after the link has closed."""
        ...


class LinkOwner(Protocol):
    """The owner of a link, whose methods the link calls."""

    def link_ready(self, link: Link, properties: PeerProperties) -> None:
        """The handshake is complete; `transmit` may be called."""
        ...

    def link_messages(self, link: Link, messages: list[Message]) -> None:
        """Handle one or more received messages."""
        ...

    def link_missed(self, count: int) -> None:
        """The peer dropped `count` messages for us because we were too slow."""
        ...

    def link_capacity(self) -> int:
        """Return how many more messages the owner accepts now; at 0, the link stops reading."""
        ...

    def link_drained(self, link: Link) -> None:
        """The kernel has accepted all messages so far; `transmit` may be called again."""
        ...

    def link_closed(self, link: Link, error: Exception | None) -> None:
        """The link has closed, for any reason; no further methods will be called."""
        ...
