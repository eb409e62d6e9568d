"""Decides when topics travel by multicast, and which route each message takes. See `multicast/`."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from itertools import count
from typing import NamedTuple

from covey.errors import ResourceError
from covey.messaging.pipe import Pipe
from covey.system.interface import Interface
from covey.transports.link import Message, message_size
from covey.transports.stream import StreamLink

from ..host import TopicHost
from ..multicast.grouping import group
from ..multicast.member import Failure
from ..properties import WAITED
from .eligibility import Eligibility
from .feed import Feed, Membership, can_be_offered
from .shedding import Shedder
from .subscriber import TopicSubscriber
from .table import TopicTable
from .topic import Topic

_REVIEW_INTERVAL = 0.5
_COST_OF_WRITE, _BUSY_LOAD = 2000, 20_000
"""The fixed cost of a write in bytes, and the bytes per review interval that make a topic busy."""
_BUSY_FOR = 10.0
"""Seconds for which a topic stays marked as busy."""
_HEAVY_WRITE = 128 << 10
"""Copies of a message this large could fill the link, so it waits for a new feed instead."""
_MIN_REMAINING = 2
"""Minimum number of members for a feed to continue."""
_MAX_FEEDS, _MAX_AUDIENCES = 16, 64
_KERNEL_BACKLOG = 256 << 10
"""Maximum unsent bytes in the kernel for a subscriber that multicast cannot reach, because they cannot be shed
later."""
_LEAVING_GRACE = 0.1
"""Seconds for which a leaving node waits for the last reports, before it sends the rest over the connections."""

_Audience = tuple[tuple[Pipe, ...], tuple[Pipe, ...]]
"""The connections that get a topic, and the subset that wants only its newest message."""


class _Route:
    """The feeds and connections that carry messages to one audience.

    Attributes:
        feeds: the feeds whose members all get the messages, each with its members and whether they want conflation.
        direct: the remaining connections.
        fenced: the memberships of those connections in other feeds.
    """

    __slots__ = ("direct", "feeds", "fenced")

    def __init__(self, topic: Topic, feeds: Iterable[Feed]) -> None:
        conflated = set(topic.conflated)
        complete, served = set(topic.pipes) - conflated, set[Pipe]()
        self.feeds: list[tuple[Feed, list[Membership], bool]] = []
        self.fenced: list[Membership] = []
        for feed in feeds:
            members = feed.admitted
            pipes = {member.pipe for member in members}
            if members and (pipes <= complete or pipes <= conflated):
                self.feeds.append((feed, members, pipes <= conflated))
                served |= pipes
            else:
                self.fenced += [
                    member for member in members if member.pipe in complete or member.pipe in conflated
                ]
        self.direct = [pipe for pipe in topic.pipes if pipe not in served]


class _Load(NamedTuple):
    topic: Topic
    """One of the topics that cause the load. Its current subscribers represent the audience."""
    size: int
    until: float


class Feeds:
    """The feeds of one publisher. Implements `writer.Multicast`.

    Args:
        table: the node's topics and subscribers.
        host: the node's multicast setting, and which peers use Wi-Fi.
        min_members: the number of subscribers needed to start a feed.
        count_dropped: called with the topic, connection and number of dropped messages.
        on_room: called when messages with `wait=True` may proceed.
    """

    def __init__(
        self,
        table: TopicTable,
        host: TopicHost,
        min_members: int,
        count_dropped: Callable[[Topic, Pipe, int], None],
        on_room: Callable[[], None],
    ) -> None:
        self._table, self._host, self._min_members = table, host, min_members
        self._count_dropped, self._on_room = count_dropped, on_room
        self._feeds: list[Feed] = []
        self._routes: dict[_Audience, _Route] = {}
        self._loads: dict[_Audience, int] = {}
        """Bytes since the last review."""
        self._busy: dict[_Audience, _Load] = {}
        self._eligibility = Eligibility(host)
        self._member_ids = count(1)
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._is_leaving = False
        self._sent_all_at: dict[Feed, float] = {}

    # -- messages

    def write(
        self, topic: Topic, frames: Sequence[Message], messages: int, flags: int, *, at_once: bool
    ) -> tuple[Sequence[Pipe], int]:
        """Write frames with equal message counts to the feeds that carry their topic.

        Returns:
            The connections to which the caller must write them next, and the number of members that get them.
        """
        if len(topic.pipes) < self._min_members and not self._feeds:
            return topic.pipes, 0
        audience = topic.pipes, topic.conflated
        self._add_load(topic, audience, sum(map(message_size, frames)))
        route, receivers = self._routes.get(audience) or self._route(topic), 0
        for feed, members, is_conflated in route.feeds:
            if is_conflated:
                for member in members:
                    member.subscriber.conflator.release(topic.encoded)
                feed.conflator.offer(topic.encoded, topic.newest_in(frames[-1]), len(frames) * messages - 1)
            elif flags < WAITED and feed.is_full:
                self._miss(topic, members, len(frames) * messages)
                continue
            else:
                feed.write(frames, messages, at_once=at_once)
            receivers += len(members)
        for membership in route.fenced:
            membership.before_direct()
        return route.direct, receivers

    def _miss(self, topic: Topic, members: list[Membership], messages: int) -> None:
        for member in members:
            member.subscriber.lost[topic] = member.subscriber.lost.get(topic, 0) + messages
            self._count_dropped(topic, member.pipe, messages)

    def _route(self, topic: Topic) -> _Route:
        route = self._routes[topic.pipes, topic.conflated] = _Route(topic, self._feeds)
        return route

    def _feeds_of(self, topic: Topic) -> list[tuple[Feed, list[Membership], bool]]:
        return (
            (self._routes.get((topic.pipes, topic.conflated)) or _Route(topic, self._feeds)).feeds
            if self._feeds
            else []
        )

    def is_congested(self, topic: Topic, weight: int) -> bool:
        """Return whether a message with `wait=True` must wait for a feed; see `Feed.is_congested`."""
        feeds = self._feeds_of(topic)
        return any(not is_conflated and feed.is_congested(weight) for feed, _, is_conflated in feeds)

    def subscriber_count(self, topic: Topic | None = None) -> int:
        """Return how many subscribers get a topic by multicast, or any topic."""
        groups = (
            [feed.admitted for feed in self._feeds]
            if topic is None
            else [feed[1] for feed in self._feeds_of(topic)]
        )
        return sum(member.member.is_reached for members in groups for member in members)

    def _on_feed_room(self, feed: Feed) -> None:
        if not feed.is_full:
            for membership in feed.admitted:
                self._report_losses(membership)
        self._on_room()

    def _report_losses(self, membership: Membership) -> None:
        if membership.subscriber.lost and not membership.pipe.full:
            membership.subscriber.report_losses()

    # -- grouping

    def _add_load(self, topic: Topic, audience: _Audience, size: int) -> None:
        before = self._loads.get(audience, 0)
        self._loads[audience] = load = before + size + _COST_OF_WRITE
        if load >= _BUSY_LOAD and not self._is_leaving:
            is_new = audience not in self._busy
            if is_new or before < _BUSY_LOAD:
                self._busy[audience] = _Load(topic, load, self._loop.time() + _BUSY_FOR)
            if is_new and len(self._busy) <= _MAX_AUDIENCES:
                self._regroup(is_urgent=size >= _HEAVY_WRITE)
        if self._timer is None:
            self._timer = self._loop.call_later(_REVIEW_INTERVAL, self._review)

    def _review(self) -> None:
        now, busy = self._loop.time(), dict[_Audience, _Load]()
        for audience, (topic, size, until) in self._busy.items():
            if until > now:
                # The subscribers may have changed, so that several former audiences are now one.
                key, load = (topic.pipes, topic.conflated), max(self._loads.get(audience, 0), size // 2)
                other = busy.get(key, _Load(topic, 0, 0.0))
                busy[key] = _Load(topic, max(load, other.size), max(until, other.until))
        self._busy = busy
        self._loads.clear()
        self._routes.clear()
        for feed in self._feeds:
            for membership in feed.memberships.values():
                if membership.member.seems_unreached:
                    self._eligibility.explain(membership.subscriber, Failure.UNREACHED.value)
        self._timer = self._loop.call_later(_REVIEW_INTERVAL, self._review) if busy else None
        if not self._is_leaving:
            self._regroup(is_urgent=False)

    def _regroup(self, *, is_urgent: bool) -> None:
        """Give each group of subscribers a feed: the one that most of them are in already, if any."""
        unused, plans = self._feeds.copy(), []
        for link, subscribers in self._groups():
            present = Counter(
                feed
                for feed in unused
                for membership in feed.memberships.values()
                if membership.subscriber in subscribers
            )
            feed = max(present, key=present.__getitem__, default=None)
            plans.append((link, subscribers, feed))
            if feed is not None:
                unused.remove(feed)
                for leaving in [
                    membership
                    for membership in feed.memberships.values()
                    if membership.subscriber not in subscribers
                ]:
                    feed.dismiss(leaving)
        for feed in unused:
            self._close(feed)
        for link, subscribers, existing in plans:
            newcomers = [subscriber for subscriber in subscribers if can_be_offered(subscriber)]
            if newcomers and (feed := existing or self._open(link, newcomers)) is not None:
                for subscriber in newcomers:
                    admit = is_urgent and existing is None and not self._eligibility.has_failed(subscriber)
                    feed.offer(subscriber, next(self._member_ids), admit=admit)

    def _groups(self) -> list[tuple[Interface, set[TopicSubscriber]]]:
        loads = sorted(self._busy.values(), key=lambda load: -load.size * len(load.topic.pipes))[
            :_MAX_AUDIENCES
        ]
        subscribers = self._table.subscribers
        interested = {subscribers[pipe] for load in loads for pipe in load.topic.pipes if pipe in subscribers}
        links = self._eligibility.links(interested, self._loop.time())
        audiences: defaultdict[Interface, list[tuple[set[TopicSubscriber], int]]] = defaultdict(list)
        for topic, size, _ in loads:
            parts: defaultdict[tuple[Interface, bool], set[TopicSubscriber]] = defaultdict(set)
            for pipe in topic.pipes:
                if (subscriber := subscribers.get(pipe)) in links:
                    parts[links[subscriber], pipe in topic.conflated].add(subscriber)
            for (link, _), part in parts.items():
                audiences[link].append((part, size))
        groups = [
            (link, group_members)
            for link, link_audiences in audiences.items()
            for group_members in group(link_audiences, self._is_worthwhile)
        ]
        groups = sorted(groups, key=lambda group: -len(group[1]))[:_MAX_FEEDS]
        for left_out in set(links).difference(*(members for _, members in groups)):
            self._eligibility.explain(
                left_out, f"fewer than {self._min_members} subscribers on its link can share a feed with it"
            )
        return groups

    def _is_worthwhile(self, subscribers: set[TopicSubscriber]) -> bool:
        members = sum(subscriber.membership is not None for subscriber in subscribers)
        return len(subscribers) >= self._min_members or members >= _MIN_REMAINING

    def _open(self, link: Interface, subscribers: list[TopicSubscriber]) -> Feed | None:
        try:
            feed = Feed(
                link,
                Shedder(self._table, self._count_dropped),
                is_protected=self._host.is_protected,
                on_change=self._on_change,
                on_room=self._on_feed_room,
            )
        except ResourceError as error:
            for subscriber in subscribers:
                self._eligibility.record_failure(
                    subscriber, f"this node cannot send multicast: {error}", self._loop.time()
                )
            return None
        self._feeds.append(feed)
        return feed

    def _close(self, feed: Feed) -> None:
        feed.close()
        self._feeds.remove(feed)
        self._routes.clear()

    def _on_change(self, membership: Membership) -> None:
        self._routes.clear()
        subscriber = membership.subscriber
        if subscriber.membership is membership:
            self._eligibility.record_admission(subscriber, membership.feed.link)
            return
        if membership.is_connected:
            if membership.member.failure is not None:
                self._handle_failure(membership, membership.member.failure)
            self._report_losses(membership)
        self._on_room()

    def _handle_failure(self, membership: Membership, failure: Failure) -> None:
        """Back off, or else renew the offer before copies fill the connection. A standing offer delays no message."""
        subscriber, link = membership.subscriber, membership.pipe.link
        is_first_cut = failure is Failure.CUT and not self._eligibility.has_failed(subscriber)
        renews = is_first_cut or failure is Failure.UNREACHED
        self._eligibility.record_failure(subscriber, failure.value, self._loop.time(), backs_off=not renews)
        if failure in (Failure.CUT, Failure.UNREACHED) and isinstance(link, StreamLink):
            link.limit_kernel_backlog(_KERNEL_BACKLOG)
        if renews and not self._is_leaving and can_be_offered(subscriber):
            membership.feed.offer(subscriber, next(self._member_ids), admit=False)

    def remove(self, subscriber: TopicSubscriber) -> None:
        """Forget a subscriber whose connection is gone."""
        self._routes.clear()
        if isinstance(membership := subscriber.membership, Membership):
            membership.is_connected = False
            membership.feed.dismiss(membership)
        self._eligibility.forget(subscriber)

    # -- leaving

    def progress(self) -> int:
        """Return a number that changes while members receive."""
        return sum(membership.received for feed in self._feeds for membership in feed.memberships)

    def wind_down(self) -> bool:
        """Start no more feeds, and close those that have sent everything. Return whether any is left."""
        self._is_leaving, now = True, self._loop.time()
        for feed in self._feeds.copy():
            feed.sender.is_leaving = True
            feed.conflator.release_all()
            feed.sender.request_reports()
            feed.send()
            is_sent = (
                not feed.sender.queue and now >= self._sent_all_at.setdefault(feed, now) + _LEAVING_GRACE
            )
            if is_sent or feed.sender.is_reported or not feed.memberships:
                self._close(feed)
        return bool(self._feeds)

    def close(self) -> None:
        """Move all members back to their connections."""
        self._is_leaving = True
        if self._timer is not None:
            self._timer.cancel()
        for feed in self._feeds.copy():
            self._close(feed)
