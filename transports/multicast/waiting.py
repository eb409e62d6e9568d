"""A multicast link whose interface is down or has no address yet, as before DHCP has answered."""

from collections import deque
from collections.abc import Callable

from covey.errors import EndpointError, ResourceError, as_resource_error
from covey.system.interface_watch import InterfaceWatch
from covey.transports.group_link import BaseGroupLink
from covey.transports.link import Link, LinkOwner, Message
from covey.transports.transport import GroupLink
from covey.transports.zmtp.events import PeerProperties
from covey.util.logs import get_logger

_logger = get_logger(__name__)


class WaitingLink(BaseGroupLink):
    """Opens the real link once that is possible, and then stands between it and the owner.

    It is ready from the start, like every multicast link. While it waits, messages stay in the owner's queue.

    Args:
        open_link: returns the started link for an owner, or raises EndpointError or ResourceError.

    Raises:
        ResourceError: the interfaces cannot be watched.
    """

    def __init__(self, address: str, owner: LinkOwner, open_link: Callable[[LinkOwner], GroupLink]) -> None:
        super().__init__(address, owner)
        self._open_link = open_link
        self._link: GroupLink | None = None
        self._is_paused = False
        self._reason = ""
        self._watch = InterfaceWatch(self._try_to_open)
        with as_resource_error(address):
            self._watch.start()

    def start(self) -> None:
        """Notify the owner that the link is ready."""
        self._notify_ready()
        self._try_to_open()

    def _try_to_open(self) -> None:
        try:
            link = self._open_link(self)
        except (EndpointError, ResourceError, OSError) as error:
            if str(error) != self._reason:
                self._reason = str(error)
                _logger.warning("waiting: %s", error)
            self._watch.repeat()  # Not every obstacle ends with a change of the interfaces.
            return
        self._link = link
        self._watch.stop()
        _logger.info("%s is open now", self.address)
        if self._is_paused:
            link.pause_reading()
        self._owner.link_drained(self)

    # -- GroupLink, towards the owner

    @property
    def in_flight(self) -> int:
        """Messages dequeued but not yet completely sent."""
        return 0 if self._link is None else self._link.in_flight

    def transmit(self, outbox: deque[Message]) -> None:
        """Send messages, if the link is open."""
        if self._link is not None:
            self._link.transmit(outbox)

    def pause_reading(self) -> None:
        """Stop reading."""
        self._is_paused = True
        if self._link is not None:
            self._link.pause_reading()

    def resume_reading(self) -> None:
        """Resume reading."""
        self._is_paused = False
        if self._link is not None:
            self._link.resume_reading()

    def close(self) -> None:
        """Close immediately."""
        self._watch.stop()
        if self._link is not None:
            self._link.close()

    async def finish(self) -> None:
        """Close after the real link has finished sending."""
        self._watch.stop()
        if self._link is not None:
            await self._link.finish()

    def statistics(self) -> object:
        """Return the counters of the real link; None until it is open."""
        return None if self._link is None else self._link.statistics()

    # -- LinkOwner, towards the real link

    def link_ready(self, link: Link, properties: PeerProperties) -> None:
        """Do nothing: the owner has been notified."""

    def link_messages(self, link: Link, messages: list[Message]) -> None:
        """Pass messages on."""
        self._owner.link_messages(self, messages)

    def link_missed(self, count: int) -> None:
        """Pass a loss on."""
        self._owner.link_missed(count)

    def link_capacity(self) -> int:
        """Return how many more messages the owner accepts."""
        return self._owner.link_capacity()

    def link_drained(self, link: Link) -> None:
        """Let the owner send again."""
        self._owner.link_drained(self)

    def link_closed(self, link: Link, error: Exception | None) -> None:
        """Notify the owner that the link has closed."""
        self._owner.link_closed(self, error)
