"""The parts of a node that its `Announcer` uses. They start later than the announcer, and some never do."""

from typing import Protocol

from .topics_listener import TopicsListener

_NO_TOPICS = TopicsListener()


class DatagramSender(Protocol):
    """Sends an announcer's datagrams, and sets the pace of its broadcasts."""

    def transmit(self) -> None:
        """Send the queued datagrams."""

    def announce_change(self) -> None:
        """Broadcast a changed advertisement soon."""

    def healed(self, now: float) -> None:
        """Handle the return of several lost nodes, which suggests that a partition has healed."""


class AnnouncerHost:
    """The node around an announcer. This default has neither part."""

    def carrier(self) -> DatagramSender | None:
        """Return the backend that sends datagrams; None while none is running."""
        return None

    def topics_listener(self) -> TopicsListener:
        """Return the part that supplies and receives the frames about topics."""
        return _NO_TOPICS


NO_HOST = AnnouncerHost()
