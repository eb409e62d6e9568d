"""Decides which subscribers are currently eligible for multicast, and logs why the others are not."""

from __future__ import annotations

import logging
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from math import inf

from covey.messaging.pipe import Pipe
from covey.system.interface import Interface
from covey.system.interfaces import is_wireless, list_interfaces

from ..host import TopicHost
from ..publishing.lanes import backlog_of
from ..publishing.progress import delivered_by
from ..publishing.subscriber import TopicSubscriber
from . import network, tuning
from .member import Failure
from .slot import FeedSlot

_log = logging.getLogger("covey.mesh.topics.multicast")


class _Candidate:
    """The multicast state of one subscriber.

    Attributes:
        retry_at: when the backoff after its last failure ends, in monotonic seconds.
        retry_delay: the length of that backoff; 0 if it has never failed.
        keeps_up: whether its connection has delivered, within a review interval, what it had been given.
        was_admitted: whether it has ever been in a feed.
        logged: the reasons that were logged since it was last in a feed.
    """

    def __init__(self) -> None:
        self.link: Interface | None = None
        self.retry_at = -inf
        self.retry_delay = 0.0
        self.keeps_up = True
        self.was_admitted = False
        self.logged: set[str] = set()
        self._written = 0
        """The position up to which its connection must have delivered by the next review."""
        self._skipped: int | None = None
        """How many messages had been skipped for `latest` at the last review."""

    def review(self, subscriber: TopicSubscriber, pipe: Pipe) -> None:
        """Update `keeps_up`. A connection that skips messages for `latest` has no backlog, however slow it is."""
        delivered = delivered_by(pipe)
        has_skipped = self._skipped is not None and subscriber.conflator.replaced > self._skipped
        self.keeps_up = delivered >= self._written and not has_skipped
        self._written = delivered + backlog_of(pipe) - tuning.SMALL_BACKLOG
        self._skipped = subscriber.conflator.replaced


class Eligibility:
    """Applies the node's multicast setting and the Wi-Fi policy, backs off after failures, and tests who keeps up."""

    def __init__(self, host: TopicHost) -> None:
        self._host = host
        self._candidates: defaultdict[TopicSubscriber, _Candidate] = defaultdict(_Candidate)
        self._interfaces: list[Interface] = []
        self._snapshot: Sequence[Interface] = ()

    def review(self) -> None:
        """Look at the connections of the subscribers that no feed has admitted."""
        for subscriber, candidate in self._candidates.items():
            if subscriber.pipe is None or candidate.link is None:
                continue
            if not _is_admitted(subscriber):
                candidate.review(subscriber, subscriber.pipe)

    def links(
        self, subscribers: Iterable[TopicSubscriber], behind: Collection[TopicSubscriber], now: float
    ) -> dict[TopicSubscriber, Interface]:
        """Return the given subscribers that are eligible for multicast, each with its link.

        One whose connection does not keep up gets no offer, because the feed would flood its port (`slow-port`). But
        if most do not keep up, the publisher's link is the cause, and only a feed can relieve it (`full-link`).

        Args:
            subscribers: those of busy topics.
            behind: the members of the feeds that do not keep up.
            now: monotonic seconds.
        """
        links = self._permitted(subscribers)
        slow = set[TopicSubscriber]()
        for subscriber in links:
            if subscriber in behind or not self._candidates[subscriber].keeps_up:
                slow.add(subscriber)
        on_link = Counter(links.values())
        slow_on_link = Counter(links[subscriber] for subscriber in slow)

        eligible = {}
        for subscriber, link in links.items():
            candidate = self._candidates[subscriber]
            if now < candidate.retry_at:
                continue  # Multicast has failed for it recently, and another failure could delay the others.
            # The feed's own timeouts decide when an admitted member is too slow.
            if subscriber not in slow or _is_admitted(subscriber):
                eligible[subscriber] = link
                continue
            is_link_full = 2 * slow_on_link[link] > on_link[link]
            # A feed that floods its port delays its light subscriptions, so it gets only one such try.
            would_block_turns = subscriber.lanes is not None and candidate.was_admitted
            if is_link_full and not would_block_turns:
                eligible[subscriber] = link
            elif not self.has_failed(subscriber):
                self.explain(subscriber, Failure.SLOW.value)
        return eligible

    def _permitted(self, subscribers: Iterable[TopicSubscriber]) -> dict[TopicSubscriber, Interface]:
        with suppress(OSError):  # The process is out of file descriptors.
            if (snapshot := list_interfaces()) is not self._snapshot:
                self._snapshot = snapshot
                self._interfaces = [row for row in snapshot if row.address]
        links = {}
        objections = dict[Interface, str]()
        for subscriber in subscribers:
            if (link := self._link_to(subscriber)) is None:
                continue
            if link not in objections:
                objections[link] = "" if self._host.multicast else self._wifi_risk(link)
            if objections[link]:
                reason = f"{objections[link]}; multicast=True or COVEY_MULTICAST=yes overrides this"
                self.explain(subscriber, reason)
            else:
                links[subscriber] = link
        return links

    def _link_to(self, subscriber: TopicSubscriber) -> Interface | None:
        candidate = self._candidates[subscriber]
        if subscriber.pipe is None:
            return None
        if candidate.link not in self._interfaces:
            candidate.link = network.shared_link(subscriber.pipe, self._interfaces)
        if not subscriber.takes_multicast:
            self.explain(subscriber, "it has multicast turned off, or is an older version")
            return None
        if candidate.link is None:
            self.explain(subscriber, "it is on this machine, or not on a multicast-capable link")
        return candidate.link

    def _wifi_risk(self, link: Interface) -> str:
        """Return why multicast on a link could saturate Wi-Fi; empty if nothing suggests that."""
        # A subscriber's row may be older than the snapshot, and a bridge can gain a wireless port.
        is_wifi = is_wireless(next((row for row in self._interfaces if row == link), link))
        if is_wifi is None:
            return f"the system does not report whether {link.name} is Wi-Fi"
        if is_wifi:
            return f"{link.name} is Wi-Fi"
        for name, address in self._host.wifi_members():
            if network.is_on_link(address, link, self._interfaces):
                return f"{name!r} at {address} may use Wi-Fi"
        return ""

    def has_failed(self, subscriber: TopicSubscriber) -> bool:
        """Return whether multicast has ever failed for a subscriber's connection."""
        return self._candidates[subscriber].retry_delay > 0

    def record_failure(self, subscriber: TopicSubscriber, failure: Failure | str, now: float) -> None:
        """Log why multicast failed for a subscriber, and make it ineligible for a while."""
        candidate = self._candidates[subscriber]
        is_repeated = now < candidate.retry_at + tuning.MAX_RETRY
        # An offer that multicast does not reach delays no message, so it can be repeated soon (`forgotten`).
        if is_repeated and failure is not Failure.UNREACHED:
            candidate.retry_delay = min(2 * candidate.retry_delay, tuning.MAX_RETRY)
        else:
            candidate.retry_delay = tuning.FIRST_RETRY
        candidate.retry_at = now + candidate.retry_delay
        self.explain(subscriber, failure if isinstance(failure, str) else failure.value)

    def record_admission(self, subscriber: TopicSubscriber, link: Interface) -> None:
        """Log that a subscriber has entered a feed."""
        candidate = self._candidates[subscriber]
        candidate.logged.clear()
        candidate.was_admitted = True
        candidate.keeps_up = True
        _log.debug("subscriber %s enters a feed on %s", self._describe(subscriber), link.name)

    def explain(self, subscriber: TopicSubscriber, reason: str) -> None:
        """Log why a subscriber gets no multicast, unless it was already logged."""
        candidate = self._candidates[subscriber]
        if reason not in candidate.logged:
            candidate.logged.add(reason)
            _log.info("subscriber %s gets its topics by TCP: %s", self._describe(subscriber), reason)

    def _describe(self, subscriber: TopicSubscriber) -> str:
        name = self._host.peer_name(subscriber.node)
        return f"{name!r} at {subscriber.pipe.address if subscriber.pipe else '?'}"

    def forget(self, subscriber: TopicSubscriber) -> None:
        """Remove a subscriber whose connection is gone."""
        self._candidates.pop(subscriber, None)


def _is_admitted(subscriber: TopicSubscriber) -> bool:
    return isinstance(subscriber.feed_slot, FeedSlot) and subscriber.feed_slot.is_admitted
