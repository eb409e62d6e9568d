"""A subscriber's place in a multicast feed: what the feed writes to its connection, and observes there."""

from __future__ import annotations

from typing import Protocol

from covey.messaging.pipe import Pipe
from covey.system.interface import Interface
from covey.transports.link import Message, message_size

from ..publishing.conflation import FeedConflator
from ..publishing.lanes import backlog_of
from ..publishing.progress import delivered_by
from ..publishing.subscriber import TopicSubscriber
from ..wire import MULTICAST_PROPERTY, Kind
from . import tuning
from .member import Failure, Member
from .sender import FeedSender
from .wire import Report

_VERSION_WITHOUT_MOVE = b"1"


def can_be_offered(subscriber: TopicSubscriber) -> bool:
    """Return whether a subscriber can be offered a feed."""
    if subscriber.feed_slot is not None or subscriber.backlog.is_behind or subscriber.pipe is None:
        return False
    if subscriber.lanes is not None and subscriber.lanes.shared is not None:
        return False  # The rest of its previous feed is still in its shared lane.
    # A subscriber tracks only one previous feed, so an offer may overtake at most one STOP frame.
    return subscriber.pipe.outbox.count(bytes((Kind.STOP,))) <= 1


def can_move(pipe: Pipe | None) -> bool:
    """Return whether the subscriber on a connection understands MOVE."""
    if pipe is None or pipe.properties is None:
        return False
    version = pipe.properties.metadata.get(MULTICAST_PROPERTY, _VERSION_WITHOUT_MOVE)
    return version != _VERSION_WITHOUT_MOVE


class Feed(Protocol):
    """The part of a `feed.MulticastFeed` that is reached through its slots."""

    link: Interface
    sender: FeedSender
    conflator: FeedConflator

    def write_output(self) -> None:
        """Write the sender's frames to the members' connections."""
        ...

    def handle_report(self, slot: FeedSlot, report: Report) -> None:
        """Handle a member's report."""
        ...

    def dismiss(self, slot: FeedSlot) -> None:
        """Move a subscriber back to its connection."""
        ...


class FeedSlot:
    """A subscriber's place in a feed. Implements `subscriber.FeedSlot`."""

    def __init__(self, feed: Feed, subscriber: TopicSubscriber, pipe: Pipe, member_id: int) -> None:
        self.feed = feed
        self.subscriber = subscriber
        self.pipe = pipe
        self.member = Member(member_id)
        self.is_connected = True
        self.backlog_end = 0
        """The position of the last byte that was written to its connection before it was admitted."""
        self._urgent_bytes = 0

    @property
    def is_drained(self) -> bool:
        """Whether its connection has delivered what precedes its first frame of the feed."""
        if self.is_admitted and delivered_by(self.pipe) >= self.backlog_end:
            return True
        return backlog_of(self.pipe) <= tuning.SMALL_BACKLOG

    @property
    def is_admitted(self) -> bool:
        """Whether it gets the frames of the feed."""
        return self.member.first_frame is not None

    def before_direct(self) -> None:
        """Keep both streams in order: a frame is about to be written to the connection."""
        self.feed.sender.before_direct(self.member)
        self.feed.write_output()

    def release_held(self) -> None:
        """Send the conflated messages that the feed is holding back."""
        self.feed.conflator.release_all()

    def handle_report(self, frame: bytes) -> None:
        """Handle a REPORT frame. Reports for an earlier membership are ignored."""
        report = Report.decode(frame)
        if report.member == self.member.id:
            self.feed.handle_report(self, report)

    def write(self, frame: Message, messages: int, *, is_urgent: bool) -> None:
        """Write a frame that controls the feed, or a REST frame with this many messages."""
        pipe = self.pipe
        subscriber = self.subscriber
        # A flush could call back, and write other frames ahead of the caller's.
        pipe.flushes_immediately = False
        if is_urgent:
            self._count_urgent(frame)
            subscriber.urgent_until = pipe.write_ahead(frame, behind=subscriber.urgent_until)
            pipe.full |= subscriber.backlog.is_behind
            return
        # From here on, these messages count as the connection's and not as the feed's.
        subscriber.queue_shared(frame, messages)

    def _count_urgent(self, frame: Message) -> None:
        """End the membership if repairs pile up, because the limits of the connection's queue do not cover them."""
        has_sent_earlier_ones = self.pipe.sent >= self.subscriber.urgent_until
        if has_sent_earlier_ones:
            self._urgent_bytes = 0
        self._urgent_bytes += message_size(frame)
        if self._urgent_bytes > tuning.MAX_URGENT_BYTES:
            self.member.failure = Failure.LOSSY
