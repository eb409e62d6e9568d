"""Decides when topics travel by multicast, and which route each message takes."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from heapq import nlargest
from itertools import count, groupby
from typing import NamedTuple

from covey.errors import ResourceError
from covey.messaging.pipe import Pipe
from covey.system.interface import Interface
from covey.transports.link import Message, message_size

from ..host import TopicHost
from ..properties import WAITED
from ..publishing.batch import Batch
from ..publishing.subscriber import TopicSubscriber
from ..publishing.table import TopicTable
from ..publishing.topic import Topic
from . import tuning
from .eligibility import Eligibility
from .feed import MulticastFeed
from .grouping import group
from .member import Failure
from .slot import FeedSlot, can_be_offered

_log = logging.getLogger("covey.mesh.topics.multicast")

_Audience = tuple[tuple[Pipe, ...], tuple[Pipe, ...]]
"""The connections that get a topic, and the subset that wants only its newest message."""


class _Route:
    """The feeds and connections that carry messages to one audience.

    Attributes:
        feeds: the feeds whose members all get the messages, each with its members and whether they want conflation.
        direct: the remaining connections.
        fenced: the slots of those connections in other feeds.
    """

    __slots__ = ("direct", "feeds", "fenced")

    def __init__(self, topic: Topic, feeds: Iterable[MulticastFeed]) -> None:
        conflated = set(topic.conflated)
        complete = set(topic.pipes) - conflated
        served = set[Pipe]()
        self.feeds: list[tuple[MulticastFeed, list[FeedSlot], bool]] = []
        self.fenced: list[FeedSlot] = []
        for feed in feeds:
            members = feed.admitted
            pipes = {member.pipe for member in members}
            all_want_the_same = pipes <= complete or pipes <= conflated
            if members and all_want_the_same:
                self.feeds.append((feed, members, pipes <= conflated))
                served |= pipes
            else:
                self.fenced += [slot for slot in members if slot.pipe in complete or slot.pipe in conflated]
        self.direct = [pipe for pipe in topic.pipes if pipe not in served]


class _Load(NamedTuple):
    """The recent traffic of a busy audience."""

    topic: Topic
    """One of the topics that cause the load. Its current subscribers represent the audience."""
    size: int
    until: float
    """The loop time at which the audience stops being busy, unless its traffic continues."""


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
        self._table = table
        self._host = host
        self._min_members = min_members
        self._count_dropped = count_dropped
        self._on_room = on_room
        self._feeds: list[MulticastFeed] = []
        self._routes: dict[_Audience, _Route] = {}
        self._loads: dict[_Audience, int] = {}
        """Bytes since the last review."""
        self._busy: dict[_Audience, _Load] = {}
        self._eligibility = Eligibility(host)
        self._member_ids = count(1)
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._is_leaving = False
        self._explained: set[str] = set()
        """The busy topics for which the log has said why they bypass the feeds."""

    # -- messages

    def write(
        self, topic: Topic, frame: Message, messages: int, flags: int, *, at_once: bool
    ) -> tuple[Sequence[Pipe], int]:
        """Write a MESSAGE or BLOCK frame to the feeds that carry its topic.

        Returns:
            The connections to which the caller must write it next, and the number of members that get it.
        """
        if not self._feeds:
            return topic.pipes, 0
        size = message_size(frame)
        route = self._route(topic)
        receivers = 0
        for feed, members, is_conflated in route.feeds:
            if is_conflated:
                self._write_newest(feed, members, topic, frame, messages, at_once=at_once)
            elif self._has_room(feed, members, topic, messages, size, flags):
                feed.write(frame, messages, at_once=at_once)
            else:
                self._miss(topic, members, messages)
                continue
            receivers += len(members)
        for slot in route.fenced:
            slot.before_direct()
        return route.direct, receivers

    def split(self, batch: Batch) -> Iterator[Batch]:
        """Split small messages into parts for `write_bundle`, each of which reaches a member in only one way.

        Otherwise, what it gets from its feed would change places with what it gets on its connection.
        """
        by_audience = defaultdict[_Audience, list[Topic]](list)
        for topic in batch.distinct:
            by_audience[topic.pipes, topic.conflated].append(topic)
        size = len(batch.bundle())
        for topics in by_audience.values():
            self.add_load(topics[0], size * len(topics) // len(batch.distinct), len(topics))

        apart: dict[Topic, _Audience] = {}
        if self._feeds and len(by_audience) > 1:
            for audience, topics in by_audience.items():
                _, conflated = audience
                if self._route(topics[0]).fenced or conflated:
                    apart |= dict.fromkeys(topics, audience)
        if not apart:
            yield batch
            return
        begin = 0
        for _, run in groupby(batch.topics, apart.get):
            end = begin + len([*run])
            yield batch.slice(begin, end)
            begin = end

    def write_bundle(self, batch: Batch, *, at_once: bool) -> tuple[Collection[Pipe], int]:
        """Write a part from `split` to the feeds that carry its topics.

        Returns:
            The members' connections, which the caller must leave out, and the number of messages times their members.
        """
        if not self._feeds:
            return (), 0
        by_route = defaultdict[_Route, list[Topic]](list)
        for topic in batch.distinct:
            by_route[self._route(topic)].append(topic)
        carried: dict[MulticastFeed, tuple[list[FeedSlot], bool, set[Topic]]] = {}
        for route, topics in by_route.items():
            for feed, members, is_conflated in route.feeds:
                _, _, wanted = carried.setdefault(feed, (members, is_conflated, set()))
                wanted.update(topics)

        served: set[Pipe] = set()
        copies = 0
        for feed, (members, is_conflated, wanted) in carried.items():
            served.update(member.pipe for member in members)
            selection = batch.select(wanted)
            sent = self._write_selection(feed, members, selection, is_conflated=is_conflated, at_once=at_once)
            copies += sent * len(members)
        for route in by_route:
            for slot in route.fenced:
                slot.before_direct()
        return served, copies

    def _write_selection(
        self,
        feed: MulticastFeed,
        members: list[FeedSlot],
        batch: Batch,
        *,
        is_conflated: bool,
        at_once: bool,
    ) -> int:
        """Write small messages to a feed, and return how many it has taken."""
        takes_bundles = not is_conflated and all(member.subscriber.takes_bundles for member in members)
        if len(batch) > 1 and takes_bundles and feed.has_room_for_bundle(len(batch)):
            feed.write(batch.bundle(), len(batch), at_once=at_once)
            return len(batch)
        taken = len(batch)
        for topic, _, flags, frame in batch.messages():
            if is_conflated:
                self._write_newest(feed, members, topic, frame, 1, at_once=False)
            elif self._has_room(feed, members, topic, 1, message_size(frame), flags):
                feed.write(frame, 1, at_once=False)
            else:
                self._miss(topic, members, 1)
                taken -= 1
        if at_once:
            feed.send()
        return taken

    def _write_newest(
        self,
        feed: MulticastFeed,
        members: list[FeedSlot],
        topic: Topic,
        frame: Message,
        messages: int,
        *,
        at_once: bool,
    ) -> None:
        # An older message that a member's connection is holding back must not follow this one.
        for member in members:
            member.subscriber.conflator.skip(topic.encoded)
        feed.write_newest(topic.encoded, topic.newest_in(frame), messages - 1, at_once=at_once)

    def _has_room(
        self, feed: MulticastFeed, members: list[FeedSlot], topic: Topic, messages: int, size: int, flags: int
    ) -> bool:
        # A message for which the publisher has waited must not be dropped. WAITED is the highest flag.
        if flags >= WAITED or not feed.is_full:
            return True
        may_use_reserve = all(member.subscriber.may_use_reserve(topic, flags) for member in members)
        return may_use_reserve and feed.reserve.take(messages, size)

    def _miss(self, topic: Topic, members: list[FeedSlot], messages: int) -> None:
        for member in members:
            member.subscriber.lost[topic] = member.subscriber.lost.get(topic, 0) + messages
            self._count_dropped(topic, member.pipe, messages)

    def _route(self, topic: Topic) -> _Route:
        audience = topic.pipes, topic.conflated
        route = self._routes.get(audience)
        if route is None:
            route = _Route(topic, self._feeds)
            self._routes[audience] = route
        return route

    def _feeds_of(self, topic: Topic) -> list[tuple[MulticastFeed, list[FeedSlot], bool]]:
        return self._route(topic).feeds if self._feeds else []

    def is_congested(self, topic: Topic, size: int) -> bool:
        """Return whether a message with `wait=True` must wait for a feed; see `MulticastFeed.is_congested`."""
        feeds = self._feeds_of(topic)
        return any(not is_conflated and feed.is_congested(size) for feed, _, is_conflated in feeds)

    def subscriber_count(self, topic: Topic | None = None) -> int:
        """Return how many subscribers get a topic by multicast, or any topic."""
        if topic is None:
            groups = [feed.admitted for feed in self._feeds]
        else:
            groups = [slots for _, slots, _ in self._feeds_of(topic)]
        return sum(slot.member.is_reached for slots in groups for slot in slots)

    def _on_feed_room(self, feed: MulticastFeed) -> None:
        if not feed.is_full:
            feed.reserve.refill()
            for slot in feed.admitted:
                self._report_losses(slot)
        self._on_room()

    def _report_losses(self, slot: FeedSlot) -> None:
        if slot.subscriber.lost and not slot.pipe.full:
            slot.subscriber.report_losses()

    # -- grouping

    def add_load(self, topic: Topic, size: int, writes: int) -> None:
        """Count messages that are about to be written. This may start a feed, or change the members of one."""
        if len(topic.pipes) < self._min_members and not self._feeds:
            return
        audience = topic.pipes, topic.conflated
        load = self._loads.get(audience, 0) + size + writes * tuning.COST_OF_WRITE
        self._loads[audience] = load
        if load >= tuning.BUSY_LOAD and not self._is_leaving:
            # A burst gets its feed at once, because the next review may be half a second away.
            if audience not in self._busy:
                self._busy[audience] = _Load(topic, load, self._loop.time() + tuning.BUSY_FOR)
                if len(self._busy) <= tuning.MAX_AUDIENCES:
                    self._regroup()
            if load * len(topic.pipes) > tuning.MAX_FIRST_COPIES:
                self._admit_early()
        if self._timer is None:
            self._timer = self._loop.call_later(tuning.REVIEW_INTERVAL, self._review)

    def _admit_early(self) -> None:
        """Admit the subscribers of new feeds before they have answered the offer."""
        for feed in self._feeds:
            if self._loop.time() >= feed.opened_at + tuning.NEW_FOR:
                continue
            for slot in list(feed.slots.values()):
                if slot.is_admitted:
                    continue
                if self._eligibility.has_failed(slot.subscriber):
                    continue  # It may fail again, and the whole feed would wait for its answer.
                feed.admit(slot)

    def _review(self) -> None:
        """Update which audiences are busy, and regroup their subscribers."""
        now = self._loop.time()
        busy = dict[_Audience, _Load]()
        for audience, (topic, size, until) in self._busy.items():
            load = self._loads.get(audience, 0)
            is_sending = any(feed.sender.queue for feed, _, _ in self._feeds_of(topic))
            if is_sending or load > tuning.BUSY_LOAD:
                until = now + tuning.BUSY_FOR
            elif until <= now:
                continue
            # The load does not decay while its messages are still queued, and never to 0, which would end its group.
            min_load = size if is_sending else 1
            recent_load = max(load + int(size * tuning.LOAD_DECAY), min_load)
            # The subscribers may have changed, so that several former audiences are now one.
            key = topic.pipes, topic.conflated
            other = busy.get(key, _Load(topic, 0, 0.0))
            busy[key] = _Load(topic, other.size + recent_load, max(other.until, until))
        self._busy = busy
        self._loads.clear()
        self._routes.clear()

        self._eligibility.review()
        for feed in self._feeds:
            for slot in feed.slots.values():
                if slot.member.seems_unreached:
                    self._eligibility.explain(slot.subscriber, Failure.UNREACHED.value)
        self._timer = self._loop.call_later(tuning.REVIEW_INTERVAL, self._review) if busy else None
        if not self._is_leaving:
            self._regroup()
            self._explain_topics()

    def _explain_topics(self) -> None:
        """Log the busy topics that several members get over their connections."""
        fenced = {load.topic.name: len(_Route(load.topic, self._feeds).fenced) for load in self._heaviest()}
        bypassing = {name: members for name, members in fenced.items() if members >= tuning.MIN_REMAINING}
        for name in bypassing.keys() - self._explained:
            _log.info(
                "topic %r goes by TCP to %d subscribers: others in their feed do not get it, "
                "and no other grouping would send fewer bytes",
                name,
                bypassing[name],
            )
        self._explained = set(bypassing)

    def _regroup(self) -> None:
        """Give each group of subscribers a feed: the one that most of them are in already, if any."""
        unused = self._feeds.copy()
        plans = []
        for link, subscribers in self._groups():
            present = Counter(
                feed for feed in unused for slot in feed.slots.values() if slot.subscriber in subscribers
            )
            feed = max(present, key=present.__getitem__, default=None)
            plans.append((link, subscribers, feed))
            if feed is not None:
                unused.remove(feed)
                for leaving in [slot for slot in feed.slots.values() if slot.subscriber not in subscribers]:
                    feed.dismiss(leaving)

        # Offers come last, because a subscriber must have left its former feed.
        for feed in unused:
            self._close(feed)
        for link, subscribers, existing in plans:
            newcomers = [subscriber for subscriber in subscribers if can_be_offered(subscriber)]
            if not newcomers:
                continue
            feed = existing or self._open(link, newcomers)
            if feed is None:
                continue
            for subscriber in newcomers:
                feed.offer(subscriber, next(self._member_ids))
            if existing is None:
                feed.opened_at = self._loop.time()  # On a busy machine, the offers may have taken long.

    def _heaviest(self) -> list[_Load]:
        loads = self._busy.values()
        return nlargest(tuning.MAX_AUDIENCES, loads, key=lambda load: load.size * len(load.topic.pipes))

    def _candidates(self, loads: list[_Load]) -> set[TopicSubscriber]:
        """Return the subscribers of busy topics, except those whose subscriptions rule out a feed."""
        subscribers = self._table.subscribers
        interested = set[TopicSubscriber]()
        for load in loads:
            interested.update(subscribers[pipe] for pipe in load.topic.pipes if pipe in subscribers)
        for candidate in [*interested]:
            # A feed cannot leave out what has expired for one member, so on a full link all its messages would expire.
            if any(candidate.has_max_age(load.topic.encoded) for load in loads):
                interested.remove(candidate)
                self._eligibility.explain(candidate, "it subscribes to a busy topic with max_age")
            # Merging several subscriptions in order needs BEHIND frames, which a feed does not have.
            elif len(candidate.merged) > 1:
                interested.remove(candidate)
                reason = "it is an MQTT broker that keeps several filters in order"
                self._eligibility.explain(candidate, reason)
        return interested

    def _groups(self) -> list[tuple[Interface, frozenset[TopicSubscriber]]]:
        """Return the groups of subscribers that should each share a feed, the largest first."""
        loads = self._heaviest()
        subscribers = self._table.subscribers
        behind = {slot.subscriber for feed in self._feeds if feed.is_behind for slot in feed.admitted}
        links = self._eligibility.links(self._candidates(loads), behind, self._loop.time())

        # A feed serves one link, and conflates a topic either for all its members or for none.
        audiences: defaultdict[Interface, list[tuple[set[TopicSubscriber], int]]] = defaultdict(list)
        for topic, size, _ in loads:
            parts: defaultdict[tuple[Interface, bool], set[TopicSubscriber]] = defaultdict(set)
            for pipe in topic.pipes:
                if (subscriber := subscribers.get(pipe)) in links:
                    parts[links[subscriber], pipe in topic.conflated].add(subscriber)
            for (link, _), part in parts.items():
                audiences[link].append((part, size))

        present = [[member.subscriber for member in feed.slots.values()] for feed in self._feeds]
        groups = [
            (link, group_members)
            for link, link_audiences in audiences.items()
            for group_members in group(link_audiences, self._is_worthwhile, present)
        ]
        groups = sorted(groups, key=lambda group: -len(group[1]))[: tuning.MAX_FEEDS]
        grouped = [members for _, members in groups]
        for left_out in set(links).difference(*grouped):
            reason = f"fewer than {self._min_members} subscribers on its link can share a feed with it"
            self._eligibility.explain(left_out, reason)
        return groups

    def _is_worthwhile(self, subscribers: frozenset[TopicSubscriber]) -> bool:
        """Return whether there are enough subscribers to start a feed, or enough members to continue one."""
        members = sum(subscriber.feed_slot is not None for subscriber in subscribers)
        return len(subscribers) >= self._min_members or members >= tuning.MIN_REMAINING

    def _open(self, link: Interface, subscribers: list[TopicSubscriber]) -> MulticastFeed | None:
        try:
            feed = MulticastFeed(
                link,
                is_protected=self._host.is_protected,
                on_change=self._on_change,
                on_room=self._on_feed_room,
            )
        except ResourceError as error:
            reason = f"this node cannot send multicast: {error}"
            for subscriber in subscribers:
                self._eligibility.record_failure(subscriber, reason, self._loop.time())
            return None
        self._feeds.append(feed)
        return feed

    def _close(self, feed: MulticastFeed) -> None:
        feed.close()
        self._feeds.remove(feed)
        self._routes.clear()

    def _on_change(self, slot: FeedSlot) -> None:
        self._routes.clear()
        subscriber = slot.subscriber
        has_entered = subscriber.feed_slot is slot
        if has_entered:
            self._eligibility.record_admission(subscriber, slot.feed.link)
            return
        if slot.is_connected:
            if slot.member.failure is not None:
                self._eligibility.record_failure(subscriber, slot.member.failure, self._loop.time())
            self._report_losses(slot)
        self._on_room()

    def remove(self, subscriber: TopicSubscriber) -> None:
        """Forget a subscriber whose connection is gone."""
        self._routes.clear()
        if isinstance(slot := subscriber.feed_slot, FeedSlot):
            slot.is_connected = False
            slot.feed.dismiss(slot)
        self._eligibility.forget(subscriber)

    # -- leaving

    def progress(self) -> int:
        """Return a number that changes while members receive."""
        return sum(member.received for feed in self._feeds for member in feed.slots)

    async def leave(self, deadline: float) -> None:
        """Send what is queued until the deadline (loop time), and then move all members back to their connections."""
        self._is_leaving = True
        sent_all_at: dict[MulticastFeed, float] = {}
        while self._close_finished(sent_all_at) and self._loop.time() < deadline:  # noqa: ASYNC110 - it also polls
            await asyncio.sleep(tuning.LEAVING_POLL)
        # A report that reached the closed connection would reset it, which discards the rest of the feed.
        for feed in self._feeds:
            feed.stop_sending()
        is_busy = any(feed.is_link_busy for feed in self._feeds)
        while is_busy and self._loop.time() < deadline + tuning.MAX_LINK_DELAY:
            is_busy = any(feed.is_link_busy for feed in self._feeds)
            await asyncio.sleep(tuning.LEAVING_POLL)
        self.close()

    def _close_finished(self, sent_all_at: dict[MulticastFeed, float]) -> bool:
        """Close the feeds that have sent everything, and return whether any is left."""
        now = self._loop.time()
        for feed in self._feeds.copy():
            feed.conflator.release_all()
            feed.sender.request_reports()
            feed.send()
            is_overdue = False
            if not feed.sender.queue:
                sent_at = sent_all_at.setdefault(feed, now)
                is_overdue = now >= sent_at + tuning.LEAVING_GRACE
            if is_overdue or feed.sender.is_reported or not feed.slots:
                self._close(feed)
        return bool(self._feeds)

    def close(self) -> None:
        """Move all members back to their connections."""
        self._is_leaving = True
        if self._timer is not None:
            self._timer.cancel()
        for feed in self._feeds.copy():
            self._close(feed)
