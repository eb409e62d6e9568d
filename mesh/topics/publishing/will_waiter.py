"""Waits until subscribers hold this node's last words, and warns of those that do not."""

from __future__ import annotations

import logging
import time
from collections.abc import Collection
from contextlib import suppress
from uuid import UUID

from covey import timeouts, timers
from covey.system.sockets import COUNTS_UNACKNOWLEDGED

from ..host import TopicHost
from .audience import Audience
from .progress import has_unsent, is_direct
from .publisher import TopicPublisher
from .subscriber import ANONYMOUS, TopicSubscriber

_log = logging.getLogger(__name__)
_NEIGHBOURS_TIMEOUT = 0.25
"""Seconds after entering during which last words wait for discovery. On a LAN, that takes a few milliseconds."""
_ARRIVALS_PERIOD = 2.0
"""Last words that are set within this many seconds of entering also wait for seeds, and for peers about to enter."""


class WillWaiter:
    """Waits a limited time for each subscriber. One that exceeds it delays no further calls until it has recovered."""

    def __init__(self, publisher: TopicPublisher, audience: Audience, host: TopicHost) -> None:
        self._publisher = publisher
        self._audience = audience
        self._host = host
        self._unreachable: set[UUID] = set()
        """The subscribers that were waited for without success, and that have not connected since."""
        self._warned: set[UUID] = set()

    async def wait_for_all(self, topic: str) -> None:
        """Wait until all subscribers that can be reached hold a topic's last words, and warn of the others."""
        await self._wait_for_neighbours()
        subscribers = self._publisher.table.subscribers.values()
        nodes = self._connecting(topic) | {one.uuid for one in subscribers if _must_confirm(one, topic)}
        unconfirmed = await self.wait_for(nodes, topic)
        self._warn(topic, unconfirmed)

    def newcomers(self, topic: str) -> set[UUID]:
        """Return the reachable peers that may subscribe to a topic, and have no session at this node yet."""
        connecting = self._connecting(topic)
        return set(self._audience.unconnected(connecting)) if connecting else connecting

    async def wait_for(self, nodes: set[UUID], topic: str) -> list[UUID]:
        """Wait until these nodes hold a topic's last words, and return the connected ones that may lack them."""
        tokens: dict[TopicSubscriber, int] = {}
        subscribers = self._publisher.table.subscribers.values()  # This view includes later connections.

        def is_unconfirmed(subscriber: TopicSubscriber) -> bool:
            if subscriber in tokens:
                return tokens[subscriber] in subscriber.unconfirmed
            return subscriber.uuid in nodes and _must_confirm(subscriber, topic)

        def is_pending() -> bool:
            unconfirmed = [*filter(is_unconfirmed, subscribers)]
            for subscriber in unconfirmed:
                if subscriber in tokens:
                    continue
                if subscriber.awaited:
                    continue  # The last words may come with a subscription that it has yet to send.
                if not self._is_overdue(subscriber):
                    tokens[subscriber] = subscriber.request_confirmation(topic.encode())
            expects_answer = any(map(self._may_confirm, unconfirmed))
            return expects_answer or not nodes.isdisjoint(self._connecting(topic))

        if not nodes:
            return []
        try:
            async with timers.timeout(max(map(self._timeout_of, nodes))):
                await self._publisher.wait_while(is_pending)
        except TimeoutError:
            self._unreachable |= self._connecting(topic)
        return [one.uuid for one in subscribers if is_unconfirmed(one) and _has_undelivered(one)]

    async def _wait_for_neighbours(self) -> None:
        """Let a node that has just started meet its peers, without delaying a lone one for long."""
        age = time.monotonic() - self._host.entered_at()
        if age < _NEIGHBOURS_TIMEOUT:
            with suppress(TimeoutError):
                async with timers.timeout(_NEIGHBOURS_TIMEOUT - age):
                    await self._host.wait_for_discovery()
        if age < _ARRIVALS_PERIOD:
            await self._host.wait_for_arrivals()

    def _connecting(self, name: str) -> set[UUID]:
        """Return the reachable peers without a connection that are invited for a topic, or have unknown patterns."""
        pending = self._publisher.invitations.pending
        topic = self._publisher.table.topic(name)
        unconnected = self._audience.missing(includes_away=True) + self._audience.unheard([name])
        # A peer that has connected in the meantime is worth waiting for again.
        self._unreachable.intersection_update(unconnected)
        lacking = {uuid for uuid in unconnected if uuid not in pending or topic in pending[uuid].topics}
        # For a peer whose connection has broken, its announcement shows whether the topic concerns it.
        away = self._away(lacking.difference(pending))
        unconcerned = {uuid for uuid in away if not self._host.may_want(uuid, name)}
        return set(filter(self._is_alive, lacking - unconcerned - self._unreachable))

    def _away(self, nodes: set[UUID]) -> list[UUID]:
        """Return those of these nodes whose connection has broken."""
        if not nodes:
            return []
        away = {absence.uuid for absence in self._publisher.table.away.values()}
        return [uuid for uuid in nodes if uuid in away]

    def _is_alive(self, uuid: UUID) -> bool:
        return self._host.is_responsive(uuid) or self._host.may_be_distant(uuid)

    def _may_confirm(self, subscriber: TopicSubscriber) -> bool:
        uuid = subscriber.uuid
        if self._is_overdue(subscriber):
            return False
        if _has_undelivered(subscriber):
            return True
        # A busy or suspended program finds the last words in its kernel's buffer when it resumes.
        is_late = subscriber.unconfirmed_for() >= timeouts.CONFIRMATION.at(self._host.round_trip(uuid))
        is_busy = is_late and _is_buffered_in_kernel(subscriber)
        return self._is_alive(uuid) and not is_busy

    def _is_overdue(self, subscriber: TopicSubscriber) -> bool:
        return subscriber.unconfirmed_for() >= self._timeout_of(subscriber.uuid)

    def _timeout_of(self, uuid: UUID) -> float:
        return timeouts.SUBSCRIBE.at(self._host.round_trip(uuid))

    def _warn(self, name: str, unconfirmed: Collection[UUID]) -> None:
        """Name each subscriber that lacks a topic's last words, but only once until it has recovered."""
        lacking = dict.fromkeys(self._out_of_reach(name), "has not connected, and misses them")
        lacking |= dict.fromkeys(unconfirmed, "is behind or cut off, and may miss them")
        self._warned = set(filter(self._is_still_lacking, self._warned))
        for uuid, reason in lacking.items():
            if uuid not in self._warned:
                self._warned.add(uuid)
                peer = self._host.peer_name(uuid.bytes)
                _log.warning("last_words(%r): subscriber %r %s if this node dies first", name, peer, reason)

    def _out_of_reach(self, name: str) -> list[UUID]:
        """Return the unconnected subscribers of a topic that are not waited for."""
        topic = self._publisher.table.topic(name)
        away = [uuid for uuid in self._away(self._unreachable) if self._host.may_want(uuid, name)]
        lacking = self._audience.unheard([name]) + away
        for uuid, invitation in self._publisher.invitations.pending.items():
            is_out_of_reach = uuid in self._unreachable or not self._host.is_responsive(uuid)
            if is_out_of_reach and topic in invitation.topics:
                lacking.append(uuid)
        return lacking

    def _is_still_lacking(self, uuid: UUID) -> bool:
        if not self._host.knows(uuid):
            return False
        subscribers = self._publisher.table.subscribers.values()
        is_behind = any(one.unconfirmed for one in subscribers if one.uuid == uuid)
        is_unconnected = bool(self._audience.unconnected([uuid], includes_away=True))
        return is_behind or is_unconnected


def _must_confirm(subscriber: TopicSubscriber, topic: str) -> bool:
    """Return whether a subscriber can confirm last words, and wants their topic or has subscriptions still to come."""
    if not subscriber.has_acks or subscriber.uuid == ANONYMOUS:
        return False
    return subscriber.awaited > 0 or subscriber.wants(topic.encode())


def _has_undelivered(subscriber: TopicSubscriber) -> bool:
    """Return whether anything that was written to a subscriber has yet to reach its machine."""
    return subscriber.is_behind or (subscriber.pipe is not None and has_unsent(subscriber.pipe))


def _is_buffered_in_kernel(subscriber: TopicSubscriber) -> bool:
    """Return whether delivered frames wait only for the subscriber's program, and not at a relay or for a feed."""
    if subscriber.pipe is None or not COUNTS_UNACKNOWLEDGED:
        return False
    return is_direct(subscriber.pipe) and subscriber.feed_slot is None
