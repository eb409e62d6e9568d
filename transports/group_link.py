"""Base class for multicast links, which have no handshake, no subscriptions and no requeueing."""

from abc import abstractmethod
from collections import deque

from covey.transports.link import LinkOwner, Message
from covey.transports.zmtp.events import PeerProperties


class BaseGroupLink:
    """A `GroupLink` that neither sends nor reads; subclasses implement either or both."""

    received = 0

    def __init__(self, address: str, owner: LinkOwner) -> None:
        self.address = address
        """The resolved endpoint."""
        self._owner = owner
        self._closed = False

    def _notify_ready(self, largest: int = 0, *, waits: bool = False) -> None:
        """Notify the owner that it may send; for `largest` and `waits` see `PeerProperties`."""
        address = self.address.partition("://")[2]
        self._owner.link_ready(
            self,
            PeerProperties("", b"", "NULL", "", 0, {}, address, everybody=True, largest=largest, waits=waits),
        )

    @property
    def in_flight(self) -> int:
        """Messages dequeued but not yet completely sent."""
        return 0

    def transmit(self, outbox: deque[Message]) -> None:
        """Drop the messages: this link only reads."""
        outbox.clear()

    def send_subscription(self, topic: bytes, *, subscribe: bool) -> None:
        """Do nothing: all receivers get all messages, and filter them."""

    def pause_reading(self) -> None:
        """Stop reading and let the kernel buffer incoming data. This has no effect on a send-only link."""

    def resume_reading(self) -> None:
        """Resume reading."""

    def reclaim_unsent(self) -> list[Message]:
        """Return nothing: dequeued messages are lost when the link closes."""
        return []

    @abstractmethod
    def close(self) -> None:
        """Close immediately."""

    async def finish(self) -> None:
        """Close immediately; receivers do not need to be notified."""
        self.close()

    @abstractmethod
    def statistics(self) -> object:
        """Return a snapshot of the counters."""
