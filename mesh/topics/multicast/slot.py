"""A subscriber's place in a multicast feed: what the feed writes to its connection, and observes there."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import cache
from math import inf
from typing import Protocol

from covey.messaging.pipe import Pipe
from covey.system.interface import Interface
from covey.transports.link import Message, message_size
from covey.transports.stream import StreamLink

from ..feed_frames import as_skipped
from ..publishing.conflation import FeedConflator, HeldMessages
from ..publishing.progress import backlog_of, delivered_by
from ..publishing.subscriber import TopicSubscriber
from ..wire import MULTICAST_PROPERTY, Kind, published_in
from .bypass import Bypass
from .lag import SMALL_BACKLOG, RateMeter
from .member import TICK, Failure, Member
from .send_queue import Entry
from .sender import FeedSender
from .wire import Report

_MAX_URGENT_BYTES = 16 << 20
"""Maximum bytes of repairs and keys that may pile up on a member's connection."""
CONGESTED_BYTES = 16 << 10
"""More bytes than this take noticeable time on a link."""


def can_be_offered(subscriber: TopicSubscriber) -> bool:
    """Return whether a subscriber can be offered a feed. An offer may overtake at most one STOP frame."""
    if subscriber.feed_slot is not None or subscriber.backlog.is_behind or subscriber.pipe is None:
        return False
    return subscriber.pipe.outbox.count(bytes((Kind.STOP,))) <= 1


def can_move(pipe: Pipe | None) -> bool:
    """Return whether the subscriber on a connection understands MOVE."""
    properties = None if pipe is None else pipe.properties
    return properties is not None and properties.metadata.get(MULTICAST_PROPERTY, b"1") != b"1"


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

    def check_bypass(self, slot: FeedSlot, size: int) -> None:
        """Dismiss a member if a message for its connection could hold up the feed's frames."""
        ...

    def dismiss(self, slot: FeedSlot) -> None:
        """Move a subscriber back to its connection."""
        ...


class FeedSlot:
    """A subscriber's place in a feed. Implements `subscriber.FeedSlot`."""

    def __init__(
        self, feed: Feed, subscriber: TopicSubscriber, pipe: Pipe, member_id: int, meter: RateMeter
    ) -> None:
        self.feed, self.subscriber, self.pipe = feed, subscriber, pipe
        self.member = Member(member_id)
        self.is_connected = True
        self.drained_at = 0
        """The position of the last byte that was written to its connection before it was admitted."""
        self.was_idle = backlog_of(pipe) <= SMALL_BACKLOG
        """Whether its connection had no backlog when the offer was made."""
        self.trusted_until = -inf
        """Until then, an answer to the offer admits it without a probe."""
        self._urgent_bytes = 0
        self.offered_at, self._delivered_before = asyncio.get_running_loop().time(), delivered_by(pipe)
        self.bypass = Bypass(pipe, meter)

    def rate(self, now: float, extra: int = 0) -> float:
        """Return the bytes per second that its connection has delivered since the offer, given `extra` more bytes."""
        return (delivered_by(self.pipe) - self._delivered_before + extra) / max(now - self.offered_at, TICK)

    @property
    def is_drained(self) -> bool:
        """Whether its connection has delivered what precedes its first frame of the feed."""
        pipe = self.pipe
        remaining = self.drained_at - delivered_by(pipe) if self.is_admitted else backlog_of(pipe)
        return remaining <= CONGESTED_BYTES or not self.is_congested

    @property
    def is_congested(self) -> bool:
        """Whether its connection has a backlog, or has lost a segment."""
        link = self.pipe.link
        return self.pipe.unsent > 0 or (
            isinstance(link, StreamLink) and (link.unacknowledged > CONGESTED_BYTES or link.is_retransmitting)
        )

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
        pipe, subscriber = self.pipe, self.subscriber
        # A flush could call back, and write other frames ahead of the caller's.
        pipe.flushes_immediately = False
        if is_urgent:
            self._count_urgent(frame)
            subscriber.urgent_until = pipe.write_ahead(frame, behind=subscriber.urgent_until)
            pipe.full |= subscriber.backlog.is_behind
            return
        # From here on, these messages count as the connection's and not as the feed's.
        subscriber.queued += messages
        if subscriber.backlog.is_behind:
            subscriber.backlog.add(frame, messages)
        else:
            subscriber.queue_control(frame)

    def skips(self) -> Callable[[bytes], bool]:
        """Return a test for whether it wants only a topic's newest message. A bundle's topic is empty."""
        return cache(lambda topic: bool(topic) and self.subscriber.conflates(topic))

    def rest(self) -> tuple[list[Entry], HeldMessages]:
        """Return the frames that it has not acknowledged, and the messages that its connection must hold back.

        For `latest`, these are what its own connection would send: outdated messages are replaced with SKIPPED frames,
        and unsent ones are held back if the connection is busy.
        """
        entries, held = list(self.feed.sender.unacknowledged(self.member)), dict(self.feed.conflator.held)
        if not self.subscriber.latest:
            return entries, {}
        first_unsent = max(self.feed.sender.queue.taken, self.member.after)
        conflates, seen, is_busy = self.skips(), set(held), self.is_congested
        for index, entry in reversed([*enumerate(entries)]):
            if not (entry.messages and conflates(topic := published_in(entry.frame)[0])):
                continue
            if topic in seen:
                entries[index] = Entry(entry.number, as_skipped(entry.frame), 0, entry.queued_at)
            elif is_busy and entry.messages == 1 and entry.number >= first_unsent:
                entries[index] = Entry(entry.number, bytes((Kind.HELD,)) + topic, 0, entry.queued_at)
                held[topic] = entry.frame, 0
            seen.add(topic)
        return entries, held

    def _count_urgent(self, frame: Message) -> None:
        """End the membership if repairs pile up, because the limits of the connection's queue do not cover them."""
        if self.pipe.sent >= self.subscriber.urgent_until:
            self._urgent_bytes = 0
        self._urgent_bytes += message_size(frame)
        if self._urgent_bytes > _MAX_URGENT_BYTES:
            self.member.failure = Failure.LOSSY
