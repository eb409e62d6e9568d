"""The single stream of messages from the mesh to a broker's clients.

Any number of client filters share a few node subscriptions, called *covers*. A filter joins a cover that
includes it, or becomes a cover itself; when there are too many, the two most similar ones are replaced by a wider
one. The router discards what no client asked for.

The feed drains all covers in one step and merges their messages by publication time, so their order holds across topics
unless a busy link makes covers take turns. Where covers overlap, the oldest one is responsible for a topic. The others
may be ahead of it or behind it, so they hold back what it has not routed yet, and skip what it has. A replaced cover
stays open until it has everything from before its successor. So nothing is lost or repeated.
"""

from __future__ import annotations

import asyncio
import heapq
import math
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import combinations
from operator import attrgetter
from typing import TYPE_CHECKING, Any
from uuid import UUID

from covey.bounded import BoundedTable
from covey.errors import PermissionDenied
from covey.mesh.internal import ping_publishers
from covey.mesh.topics.json_values import to_payload
from covey.mesh.topics.message import TopicMessage, all_properties
from covey.security.trust.patterns import EVERYTHING
from covey.timers import wait_event
from covey.unexpected import contained, note

from ..protocol.filters import (
    INTERNAL,
    RESERVED,
    Levels,
    check_topic,
    explicit_prefix,
    generalize,
    includes,
    pattern_of,
)
from ..protocol.packets import PacketRefused
from ..protocol.properties import batch_from_mesh
from ..sessions.accounting import Accounts
from ..sessions.router import Router
from .retention import Brokers, Retention

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mesh.topics.subscription import Subscription

MAX_COVERS = 32
_MAX_COVER_LEVELS, _MAX_COVER_LEVEL_LENGTH = 8, 100
"""Longer filters are truncated, which bounds the cost of comparing them."""
_OVERLAP = 5.0
"""Seconds for which a replaced cover stays open."""
_MAX_LAG = 300.0
"""Seconds by which a cover may be behind an overlapping one, and still hand over without a loss."""
_MAX_AHEAD = 20_000
"""The messages by which a cover may be ahead of the responsible one. Publishers queue about half as many."""
_MAX_REPLACED = 100
_MAX_REASSIGNED = 1000
"""A cover that has become wider than necessary is only replaced if it has at most this many filters."""
_FEW_FILTERS = 4
_MAX_BATCH, _MAX_BATCH_BYTES = 1000, 1 << 20
_MAX_CACHED_OWNERS, _MAX_CACHED_TOPIC = 10_000, 256
_MAX_LOOKUPS = 200
"""If more filters than this are added at once, their covers are looked up instead."""
_LOOKUP_TIMEOUT = 2.0
"""Seconds to wait for the kept values of other members."""
_LOOKUP_PAUSE = 0.02
"""Seconds between lookups, so that clients that subscribe at about the same time share one."""
_SYNC_TIMEOUT = 0.8
"""Seconds for which a migrating session waits for a publisher that may be dead."""
NO_TOPIC = f"{INTERNAL}mqtt/none"
"""A topic without messages, for round trips to publishers."""

_Message = TopicMessage[Any]


class _Cover:
    """A node subscription, and the filters that rely on it.

    Attributes:
        subscription: None if the node's certificate permits no such topic.
        lost: messages that the subscription had lost at the last count.
        ahead: its messages that an older cover is responsible for, and has not received yet.
        retirement: closes it, once it was replaced.
    """

    def __init__(self, levels: Levels) -> None:
        self.levels = levels
        self.subscription: Subscription[Any] | None = None
        self.filters: set[str] = set()
        self.task: asyncio.Task[None] | None = None
        self.lost = 0
        self.ahead: deque[_Message] = deque(maxlen=_MAX_AHEAD)
        self.retirement: asyncio.Task[None] | None = None


class BrokerFeed:
    """Subscribes to what clients want, and routes what other members publish and keep.

    Args:
        node: a running member of the mesh.
        router: receives the messages.
        retention: decides which kept values and last words the clients need.
        brokers: the other brokers.
        accounts: the broker's counters, for lost messages.
        write: sends the packets that routing has produced.
    """

    def __init__(
        self,
        node: Node,
        router: Router,
        retention: Retention,
        brokers: Brokers,
        accounts: Accounts,
        write: Callable[[], None],
    ) -> None:
        self._node = node
        self._router = router
        self._retention = retention
        self._brokers = brokers
        self._accounts = accounts
        self._write = write
        self._open: list[_Cover] = []
        """All covers, including replaced ones, oldest first."""
        self._active: list[_Cover] = []
        self._cover_of: dict[str, _Cover] = {}
        self._owners: dict[str, list[_Cover]] = {}
        """A cache of the covers that include a topic, the responsible one first."""
        self._routed: BoundedTable[int, int] = BoundedTable(_MAX_AHEAD)
        """By publisher and topic, the timestamp of the last message that was routed while covers overlapped."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._to_look_up: set[str] = set()
        self._wake = asyncio.Event()
        self._is_awaited = asyncio.Event()
        self._next_lookup = asyncio.Event()
        """Set when the lookup that has not begun yet is complete."""
        self._lost: set[UUID] = set()
        """Publishers that have died since the covers were last drained."""

    # -- filters

    def add(self, name: str) -> bool:
        """Follow a new filter; return whether the kept values for it will arrive without `look_up`."""
        levels = _shortened(name)
        for cover in self._active:
            if includes(cover.levels, levels):
                self._assign([name], cover)
                return False
        if len(self._active) >= MAX_COVERS:
            candidates = [levels, *(active.levels for active in self._active)]
            wider = max((generalize(*pair) for pair in combinations(candidates, 2)), key=_specificity)
            merged = [active for active in self._active if includes(wider, active.levels)]
            cover = self._subscribe(wider)
            for narrower in merged:
                self._assign(narrower.filters, cover)
                self._replace(narrower)
            if includes(wider, levels):
                self._assign([name], cover)
                return True
        self._assign([name], self._subscribe(levels))
        return True

    def remove(self, name: str) -> None:
        """Stop following a filter."""
        cover = self._cover_of.pop(name)
        cover.filters.remove(name)
        self._to_look_up.discard(name)
        if not cover.filters:
            self._active.remove(cover)
            self._close(cover)
            return
        # A client that watched `#` for a moment must not leave the broker subscribed to everything.
        own_filter = "/".join(cover.levels)
        has_shrunk = name == own_filter or len(cover.filters) == _FEW_FILTERS
        if has_shrunk and own_filter not in cover.filters and len(cover.filters) <= _MAX_REASSIGNED:
            self._replace(cover)
            for topic_filter in cover.filters:
                self.add(topic_filter)

    def _assign(self, names: Iterable[str], cover: _Cover) -> None:
        for name in names:
            cover.filters.add(name)
            self._cover_of[name] = cover

    def _subscribe(self, levels: Levels) -> _Cover:
        pattern = self._permitted_pattern("/".join(levels))
        cover = _Cover(levels)
        if pattern is not None:
            with suppress(PermissionDenied):  # The certificate has just expired.
                subscription = self._node.subscribe(pattern)
                subscription.wants_current = False  # `Retention` compares the values of publishers.
                cover.subscription = aiter(subscription)
        if cover.subscription is not None:
            cover.subscription.publisher_lost = self._publisher_lost
            cover.task = asyncio.create_task(self._follow(cover, cover.subscription), name="MQTT feed")
            self._track(cover.task)
        self._open.append(cover)
        self._active.append(cover)
        self._owners.clear()
        return cover

    def _permitted_pattern(self, name: str) -> str | None:
        """Return a pattern for a filter that the node's certificate permits, if there is one."""
        # A certificate for `temp/*` permits the prefix `temp/x`, but not the pattern `temp/x/**`.
        prefix = name.partition("+")[0].partition("#")[0].partition("*")[0].removesuffix("/")
        certificate = self._node.certificate_of()
        permitted = EVERYTHING if certificate is None else certificate.permissions.subscribe
        return next(
            (
                pattern
                for pattern in (pattern_of(name), explicit_prefix(prefix))
                if permitted.overlaps(pattern.partition("*")[0])
            ),
            None,
        )

    def _replace(self, cover: _Cover) -> None:
        self._active.remove(cover)
        cover.retirement = asyncio.create_task(self._retire(cover), name="replaced MQTT feed")
        self._track(cover.retirement)
        if len(self._open) > len(self._active) + _MAX_REPLACED:
            self._close(next(candidate for candidate in self._open if candidate not in self._active))

    async def _retire(self, cover: _Cover) -> None:
        await asyncio.sleep(_OVERLAP)
        with contained("a replaced subscription for MQTT clients"):
            await ping_publishers(self._node, NO_TOPIC, _MAX_LAG)
        self._close(cover)

    def _close(self, cover: _Cover) -> None:
        if cover not in self._open:
            return
        if len(self._open) > 1:
            self._drain()  # Another cover takes over its topics at a well-defined point in the stream.
        self._open.remove(cover)
        self._owners.clear()
        if any(other.ahead for other in self._open):
            self._drain(is_handover=True)
        if cover.retirement is not None:
            cover.retirement.cancel()
        if cover.task is not None and cover.subscription is not None:
            cover.task.cancel()
            self._track(asyncio.create_task(cover.subscription.aclose(), name="end of an MQTT feed"))

    def _track(self, task: asyncio.Task[None]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        """End all subscriptions."""
        for cover in list(self._open):
            self._close(cover)
        await asyncio.gather(*self._tasks, return_exceptions=True)

    # -- new messages

    async def _follow(self, cover: _Cover, subscription: Subscription[Any]) -> None:
        while True:
            try:
                messages = await subscription.next_many()
            except StopAsyncIteration:
                return
            self._drain(cover, messages)

    def _drain(
        self, woken: _Cover | None = None, arrived: Iterable[_Message] = (), *, is_handover: bool = False
    ) -> None:
        """Route all messages that have arrived for any cover. After a handover, some that were held back are due."""
        with contained("messages for MQTT clients"):
            kept: list[_Message] = []
            streams: list[list[_Message]] = []
            for cover in self._open:
                subscription = cover.subscription
                if subscription is None:
                    continue
                messages = [*arrived, *subscription.take_all()] if cover is woken else subscription.take_all()
                if is_handover:
                    messages = [*cover.ahead, *messages]
                    cover.ahead.clear()
                self._prune(cover)
                if not messages:
                    continue
                lost = subscription.missed + subscription.dropped
                if lost > cover.lost:
                    self._accounts.drop(lost - cover.lost, "they were lost in transit from another member")
                    cover.lost = lost
                kept += [message for message in messages if message.kept]
                # A new node also gets messages from shortly before it subscribed, which MQTT clients must not see.
                began = subscription.began if subscription.lookback else -math.inf
                messages = [message for message in messages if not message.kept and message.sent >= began]
                if len(self._open) > 1 or self._routed:
                    messages = [message for message in messages if self._claim(cover, message)]
                if messages:
                    streams.append(messages)
            if kept:
                self._offer(kept)
            if streams:
                self._route(streams[0] if len(streams) == 1 else _merge(streams))
        self._lost.clear()
        self._write()

    def _publisher_lost(self, publisher: UUID) -> None:
        """Note that the queued messages of a publisher end with its last words."""
        if not self._lost:
            asyncio.get_running_loop().call_soon(self._drain)
        self._lost.add(publisher)

    async def synchronize(self, timeout: float | None = None) -> frozenset[UUID]:
        """Wait until all publishers know the current covers, and route what they had published before.

        Returns:
            The publishers that have not answered within `timeout` seconds, or a short default.
        """
        stalled = await ping_publishers(self._node, NO_TOPIC, timeout or _SYNC_TIMEOUT)
        self._drain()
        return stalled

    def _claim(self, cover: _Cover, message: _Message) -> bool:
        """Return whether a cover routes a message now. If it may have to do so later, hold the message back."""
        owners = self._owners_of(message.topic)
        if cover not in owners:  # A pattern also brings topics that its cover does not include.
            return False
        is_responsible = cover is owners[0]
        if message._died is not None:  # Last words reach all covers at once, and have an old timestamp.
            return is_responsible
        key = _key_of(message)
        if message.published <= self._routed.get(key, 0):
            return False
        if not is_responsible:
            cover.ahead.append(message)
        elif len(owners) > 1:
            self._routed[key] = message.published
        else:
            self._routed.pop(key, None)
        return is_responsible

    def _prune(self, cover: _Cover) -> None:
        """Forget the held messages that the responsible cover has routed, or will not get any more."""
        ahead = cover.ahead
        if ahead and self._lost:
            ahead = cover.ahead = deque(
                (one for one in ahead if one.sender.uuid not in self._lost), _MAX_AHEAD
            )
        while ahead:
            is_routed = ahead[0].published <= self._routed.get(_key_of(ahead[0]), 0)
            if not is_routed and ahead[0].sent > time.time() - _MAX_LAG:
                return
            ahead.popleft()

    def _owners_of(self, topic: str) -> list[_Cover]:
        if topic in self._owners:
            return self._owners[topic]
        levels = tuple(topic.split("/"))
        owners = [cover for cover in self._open if cover.subscription and includes(cover.levels, levels)]
        if len(self._owners) >= _MAX_CACHED_OWNERS:
            self._owners.clear()
        if len(topic) <= _MAX_CACHED_TOPIC:
            self._owners[topic] = owners
        return owners

    def _route(self, messages: list[_Message]) -> None:
        """Route messages, batching consecutive ones that differ only in their payload."""
        start = 0
        while start < len(messages):
            head = messages[start]
            end = start + 1
            # The brokers decide for each individual message which of them serves a shared subscription.
            if not (head.keep or self._router.is_shared(head.topic)):
                end = _end_of_run(messages, start)
            try:
                self._route_run(messages[start:end])
            except Exception as error:
                note("a message for MQTT clients", error)
                self._accounts.drop(end - start, "they could not be converted", repr(head.topic[:80]))
            start = end

    def _route_run(self, run: list[_Message]) -> None:
        head = run[0]
        if not (self._router.has_subscribers(head.topic) and _is_for_clients(head.topic)):
            return
        batch = batch_from_mesh(head, [to_payload(message.encoding, message.data) for message in run])
        publisher = head.sender.uuid
        if batch.will_of and self._retention.has_moved_from(batch.will_of, publisher):
            return
        self._router.route(batch)
        if batch.retain:
            self._retention.note_published(batch, publisher, head.sent)
        elif self._lost and publisher in self._lost and not batch.will_of:
            self._retention.note_last_words(batch, publisher)

    # -- kept values

    def look_up(self, name: str) -> None:
        """Fetch what other members keep for a filter that has a new subscriber."""
        if self._node.peers():  # The kept values of members that join later arrive through the covers.
            self._to_look_up.add(name)
            self._wake.set()

    def has_programs(self) -> bool:
        """Whether the mesh has members whose kept values are not among the retained messages."""
        return any(peer.uuid not in self._brokers for peer in self._node.peers())

    async def wait_for_kept(self) -> None:
        """Wait, for a short time at most, until new subscriptions have received what other members keep."""
        self._is_awaited.set()
        self._wake.set()
        await wait_event(self._next_lookup, _SYNC_TIMEOUT)

    async def run(self) -> None:
        """Look up kept values, until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            names, self._to_look_up = self._to_look_up, set()
            if len(names) > _MAX_LOOKUPS:
                wanted = {self._cover_of[name].levels for name in names}
            else:
                wanted = set(map(_shortened, names))
            done, self._next_lookup = self._next_lookup, asyncio.Event()
            # New covers get their kept values ahead of the answer to a round trip.
            round_trips = [self.synchronize()] if self._is_awaited.is_set() else []
            self._is_awaited.clear()
            await asyncio.gather(*map(self._fetch, wanted), *round_trips)
            done.set()
            await wait_event(self._is_awaited, _LOOKUP_PAUSE)

    async def _fetch(self, levels: Levels) -> None:
        with contained("kept values for MQTT clients"), suppress(PermissionDenied):
            pattern = self._permitted_pattern("/".join(levels))
            if pattern is not None:
                found = await self._node.get(pattern, timeout=_LOOKUP_TIMEOUT)
                self._offer(message for message in found if message.sender.uuid != self._node.uuid)
                self._write()

    def _offer(self, messages: Iterable[_Message]) -> None:
        """Offer the newest kept value of each topic to subscribers, unless the retained messages cover it."""
        newest: dict[str, _Message] = {}
        for message in messages:
            if message.topic not in newest or message.sent > newest[message.topic].sent:
                newest[message.topic] = message
        for topic, value in newest.items():
            if self._retention.supersedes(value):
                continue
            if not (self._router.has_subscribers(topic) and _is_for_clients(topic)):
                continue
            with contained("a kept value for MQTT clients"):
                batch = batch_from_mesh(value, [to_payload(value.encoding, value.data)])
                if not batch.has_expired():
                    self._retention.offer_kept(batch, value)


def _shortened(name: str) -> Levels:
    """Return the levels of a short filter that includes this one."""
    levels = name.split("/", _MAX_COVER_LEVELS)
    if len(levels) > _MAX_COVER_LEVELS:
        levels[-1] = "#"
    return tuple("+" if len(level) > _MAX_COVER_LEVEL_LENGTH else level for level in levels)


def _specificity(levels: Levels) -> tuple[int, int]:
    return sum(level not in ("+", "#") for level in levels), len(levels)


def _is_for_clients(topic: str) -> bool:
    try:
        check_topic(topic)
    except PacketRefused:
        return False
    return not topic.startswith(RESERVED)


def _end_of_run(messages: list[_Message], start: int) -> int:
    """Return the end index of the run of messages from `start` that can form one batch."""
    head = messages[start]
    topic = head.topic
    properties = all_properties(head)
    overhead = len(topic) + sum(len(name) + len(value) for name, value in properties.items())
    size = len(head.data)
    stop = min(len(messages), start + _MAX_BATCH)
    for end in range(start + 1, stop):
        message = messages[end]
        size += overhead + len(message.data)
        if message.topic != topic or message.keep:
            return end
        if size > _MAX_BATCH_BYTES or all_properties(message) != properties:
            return end
    return stop


def _key_of(message: _Message) -> int:
    return hash((message.sender.uuid, message.topic))


def _merge(streams: list[list[_Message]]) -> list[_Message]:
    """Merge the messages of several covers, keeping each publisher's messages in publication order."""
    by_publisher: dict[UUID, dict[int, list[_Message]]] = {}
    for number, stream in enumerate(streams):
        for message in stream:
            by_publisher.setdefault(message.sender.uuid, {}).setdefault(number, []).append(message)
    key = attrgetter("published")
    return [message for lists in by_publisher.values() for message in heapq.merge(*lists.values(), key=key)]
