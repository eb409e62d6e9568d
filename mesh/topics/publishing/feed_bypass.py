"""Keeps the light subscriptions of a multicast member out of its feed, whose single queue a busy topic may fill.

Such a subscription is *detached*: it ignores the feed, and all other frames that do not name it. It keeps its lane, and
its frames bypass the merging of feed and connection. Once these copies cost too much, it is attached instead, for as
long as the node stays in the feed. One with `max_age` stays detached, because only a lane leaves out what has expired.

What the attached subscriptions get over the connection, including the rest of a feed that the node leaves, takes turns
with the detached ones in the shared lane (`lanes.py`).
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping
from typing import Protocol

from covey.transports.link import Message

from ..feed_frames import kind_of
from ..wire import DETACHED, Kind
from .lane import scope_of
from .lanes import Lanes

_BUDGET = 128 << 10
"""The bytes that a member's detached subscriptions may take together within `_PERIOD` seconds."""
_PERIOD = 1.0
_COST_OF_WRITE = 300
"""The bytes that each message is charged in addition to its size."""


class Member(Protocol):
    """The part of a `TopicSubscriber` that its bypass uses."""

    def send_in_order(self, frame: Message) -> None:
        """Write a frame behind everything in the shared lane and in the feed."""
        ...

    def release_held(self) -> None:
        """Send the conflated messages that are being held back."""
        ...

    def report_losses(self) -> None:
        """Report everything that was dropped."""
        ...


class FeedBypass:
    """Decides which subscriptions of one member are detached. Those are the ones that have a lane.

    All are detached at first.
    """

    def __init__(self, member: Member, lanes: Lanes) -> None:
        self._member = member
        self._lanes = lanes
        self._clock = asyncio.get_running_loop().time
        self._spent = Counter[int]()
        self._period_ends_at = 0.0
        self._enter()

    def _enter(self) -> None:
        self._lanes.open_shared()
        for number in self._lanes.numbers:
            frame = _notice(number, is_detached=True)
            # If this node ends first, the subscriber delivers what it has of the feed, so it must know at once.
            self._lanes.write_control(frame)
            # The end of an earlier feed may still wait in the subscription's lane, and undo that.
            self._member.send_in_order(frame)

    def leave(self, max_ages: Mapping[int, int]) -> None:
        """Give all subscriptions, listed with their `max_age`, their own lanes behind the rest of the feed."""
        self._lanes.close_shared(max_ages, self._end_detachment)

    def _end_detachment(self, numbers: list[int]) -> None:
        for number in numbers:
            self._lanes.add_addressed(number, _notice(number, is_detached=False))

    def charge(self, topic: bytes, size: int) -> None:
        """Account for a message that is about to be written, and attach the subscriptions that take most."""
        lanes = self._lanes.of_topic(topic)
        if not lanes:
            return
        if (now := self._clock()) >= self._period_ends_at:
            self._period_ends_at = now + _PERIOD
            self._spent.clear()
        for lane in lanes:
            if not lane.max_age:
                self._spent[lane.number] += size + _COST_OF_WRITE
        while self._spent.total() > _BUDGET:
            heaviest = max(self._spent, key=self._spent.__getitem__)
            del self._spent[heaviest]
            if heaviest in self._lanes.numbers:  # It may have lost its lane since it was charged.
                self._attach(heaviest)

    def attach_all(self) -> None:
        """Attach all subscriptions, because what follows must stay in order with the feed."""
        for number in [*self._lanes.numbers]:
            self._attach(number)

    def _attach(self, number: int) -> None:
        # Its lane has had the messages that the feed holds back or has dropped, so it must not hear of them again.
        self._member.release_held()
        self._member.report_losses()
        self._lanes.move_to_shared(number)
        self._member.send_in_order(_notice(number, is_detached=False))

    def send_control(self, frame: Message) -> None:
        """Write a frame that is not a message to the detached subscriptions, to the others, or to both."""
        scope = scope_of(frame)
        kind = kind_of(frame)
        if kind == Kind.LEAVING:
            self.attach_all()
            self._member.send_in_order(frame)
        elif kind == Kind.EVICTED:
            # Detached and attached subscriptions both follow the topic's numbers, each in their own order.
            self._lanes.add_frame(frame)
            self._member.send_in_order(frame)
        elif kind == Kind.SYNC or scope.is_urgent or scope.subscription in self._lanes.numbers:
            self._lanes.add_frame(frame)
        else:
            self._member.send_in_order(frame)


def open_lane(lanes: Lanes, number: int, max_age: int) -> None:
    """Give a subscription a lane. A new one starts detached if a feed, or the rest of one, is still being sent."""
    is_new = number not in lanes.numbers
    lanes.open(number, max_age)
    if is_new and lanes.shared is not None:
        lanes.add_frame(_notice(number, is_detached=True))


def _notice(number: int, *, is_detached: bool) -> bytes:
    return DETACHED.pack(Kind.DETACHED, number, is_detached)
