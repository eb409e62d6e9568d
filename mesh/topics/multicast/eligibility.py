"""Decides which subscribers are currently eligible for multicast, and logs why the others are not."""

from __future__ import annotations

import logging
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from math import inf

from covey.system.interface import Interface
from covey.system.interfaces import interface_addresses, is_wireless

from ..host import TopicHost
from ..publishing.progress import backlog_of
from ..publishing.subscriber import TopicSubscriber
from . import network
from .lag import ConnectionLag, FeedSpeed, RateMeter, keeps_up
from .member import OF_WHOLE_FEED, SLOWNESS, Failure
from .pace import MAX_DELAY
from .slot import FeedSlot

_log = logging.getLogger("covey.mesh.topics.multicast")
_FIRST_RETRY, _MAX_RETRY, _RESET_RETRY_AFTER = 1.0, 60.0, 60.0
"""Seconds until a subscriber for which multicast failed is tried again. The delay doubles unless multicast worked for a
while."""
_RETRY_IF_SKIPPING = 30.0
"""The delay for one that left because it or its feed was slow, while its connection skips messages. Nothing shows that
it would keep up now, but on a link that copies have filled, only an attempt can tell."""
_ANSWER_TIME, _IDLE_BACKLOG = 1.25, 32 << 10
"""Seconds for which an offer stays open despite a lag, if no more than so many bytes are undelivered. The port is then
not the cause, and a subscriber that has just started must import its multicast code before it can answer."""
_BYPASS_LAG = 0.1
"""Seconds of lag that are excused for one that left because of its other topics, which the feed does not carry."""
_INTERFACES_MAX_AGE = 3.0
"""Seconds for which the list of this machine's interfaces is reused."""
_REMEMBERED_REASONS = 4
"""On a full link, the reason why a subscriber uses TCP can change with every review."""


class _Candidate:
    """The multicast state of one subscriber."""

    def __init__(self) -> None:
        self.link: Interface | None = None
        self.lag: ConnectionLag | None = None
        """None until its connection is measured, and while it is admitted to a feed."""
        self.meter: RateMeter | None = None
        self.failure: Failure | str = ""
        self.failed_at = self.retry_at = -inf
        self.retry_delay = 0.0
        self.logged: deque[str] = deque(maxlen=_REMEMBERED_REASONS)
        """The reasons that were logged since it was last in a feed."""

    def must_wait(self, now: float) -> bool:
        """Return whether its last failure is too recent for another offer."""
        is_unproven = (
            self.failure in (*SLOWNESS, *OF_WHOLE_FEED) and self.lag is not None and self.lag.is_skipping
        )
        return now < self.retry_at or (is_unproven and now < self.failed_at + _RETRY_IF_SKIPPING)


class Eligibility:
    """Applies the node's multicast setting and the Wi-Fi policy, backs off after failures, and tests who keeps up."""

    def __init__(self, host: TopicHost) -> None:
        self._host = host
        self._candidates: defaultdict[TopicSubscriber, _Candidate] = defaultdict(_Candidate)
        self._interfaces: list[Interface] = []
        self._is_wifi: dict[Interface, bool | None] = {}
        self._listed_at = -inf

    def links(
        self, subscribers: Iterable[TopicSubscriber], feeds: Mapping[Interface, FeedSpeed], now: float
    ) -> dict[TopicSubscriber, Interface]:
        """Return the given subscribers that are eligible for multicast, each with its link.

        Args:
            subscribers: those of busy topics.
            feeds: for each link with feeds, their shortest lag and their highest rate.
            now: monotonic seconds.
        """
        links, lags = self._permitted(subscribers, now), dict[TopicSubscriber, float]()
        best = {link: speed.lag for link, speed in feeds.items()}
        for subscriber, link in links.items():
            if subscriber.feed_slot is None or self._candidates[subscriber].lag is not None:
                connection = self._lag_of(subscriber)
                connection.sample_rate(now)
                lags[subscriber] = connection.seconds()
                best[link] = min(best.get(link, inf), lags[subscriber])
        for subscriber, lag in lags.items():
            candidate, link = self._candidates[subscriber], links[subscriber]
            was_slow, rate = candidate.failure in SLOWNESS, feeds.get(link, FeedSpeed()).rate
            is_fast = self._lag_of(subscriber).could_take(rate, was_slow=was_slow)
            excused = _BYPASS_LAG if candidate.failure is Failure.BYPASSED else 0.0
            is_prompt = keeps_up(lag - excused, best[link], was_slow=was_slow)
            if candidate.must_wait(now):
                del links[subscriber]
            elif not (is_fast and (is_prompt or self._may_be_starting(subscriber, now))):
                del links[subscriber]
                if not self.has_failed(subscriber):
                    self.explain(subscriber, Failure.SLOW.value)
        return links

    def _may_be_starting(self, subscriber: TopicSubscriber, now: float) -> bool:
        return (
            isinstance(slot := subscriber.feed_slot, FeedSlot)
            and now < slot.offered_at + _ANSWER_TIME
            and not (self.has_failed(subscriber) or self._lag_of(subscriber).is_skipping)
            and backlog_of(subscriber.pipe) <= _IDLE_BACKLOG
        )

    def _lag_of(self, subscriber: TopicSubscriber) -> ConnectionLag:
        candidate = self._candidates[subscriber]
        candidate.lag = candidate.lag or ConnectionLag(subscriber)
        return candidate.lag

    def meter_of(self, subscriber: TopicSubscriber) -> RateMeter:
        """Return the meter of a subscriber's connection, which remembers its rate from one feed to the next."""
        assert subscriber.pipe is not None
        candidate = self._candidates[subscriber]
        candidate.meter = candidate.meter or RateMeter(subscriber.pipe)
        return candidate.meter

    def measure(self) -> None:
        """Measure the connections that no feed has admitted. This is most telling just after a write."""
        for candidate in list(self._candidates.values()):
            if candidate.lag is not None:
                candidate.lag.measure()

    def note_blocked_loop(self, now: float, seconds: float) -> None:
        """Postpone offers while the program blocks its event loop for longer than a feed can tolerate."""
        for subscriber, candidate in self._candidates.items():
            if candidate.lag is None:
                continue
            if candidate.failure is Failure.LOOP_BLOCKED:
                candidate.failed_at, candidate.retry_at = now, now + candidate.retry_delay
            elif seconds > MAX_DELAY and not self.has_failed(subscriber):
                self.record_failure(subscriber, Failure.LOOP_BLOCKED, now)

    def _permitted(
        self, subscribers: Iterable[TopicSubscriber], now: float
    ) -> dict[TopicSubscriber, Interface]:
        if now > self._listed_at + _INTERFACES_MAX_AGE:
            with suppress(OSError):  # The process is out of file descriptors.
                self._interfaces, self._is_wifi, self._listed_at = interface_addresses(), {}, now
        links, objections = {}, dict[Interface, str]()
        for subscriber in subscribers:
            if (link := self._link_to(subscriber)) is None:
                continue
            if link not in objections:
                objections[link] = "" if self._host.multicast else self._wifi_risk(link)
            if objections[link]:
                self.explain(
                    subscriber, f"{objections[link]}; multicast=True or COVEY_MULTICAST=yes overrides this"
                )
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
        if link not in self._is_wifi:
            self._is_wifi[link] = is_wireless(link)
        if self._is_wifi[link] is None:
            return f"the system does not report whether {link.name} is Wi-Fi"
        if self._is_wifi[link]:
            return f"{link.name} is Wi-Fi"
        for name, address in self._host.wifi_members():
            if network.is_on_link(address, link, self._interfaces):
                return f"{name!r} at {address} may use Wi-Fi"
        return ""

    def subscribers_on(self, link: Interface) -> list[TopicSubscriber]:
        """Return the subscribers of busy topics on a link, whether they are eligible or not."""
        return [subscriber for subscriber, candidate in self._candidates.items() if candidate.link == link]

    def has_failed(self, subscriber: TopicSubscriber) -> bool:
        """Return whether multicast has ever failed for a subscriber's connection."""
        return self._candidates[subscriber].retry_delay > 0

    def has_lost_feed(self, subscriber: TopicSubscriber) -> bool:
        """Return whether a subscriber is on its connection because its whole feed gave up."""
        candidate = self._candidates[subscriber]
        return candidate.lag is not None and candidate.failure in OF_WHOLE_FEED

    def record_failure(self, subscriber: TopicSubscriber, failure: Failure | str, now: float) -> None:
        """Log why multicast failed for a subscriber, and make it ineligible for a while."""
        candidate = self._candidates[subscriber]
        is_first = now > candidate.failed_at + candidate.retry_delay + _RESET_RETRY_AFTER
        # An offer that multicast does not reach delays no message, so it can be repeated soon.
        backs_off = not is_first and failure is not Failure.UNREACHED
        candidate.retry_delay = min(2 * candidate.retry_delay, _MAX_RETRY) if backs_off else _FIRST_RETRY
        candidate.failure, candidate.failed_at, candidate.retry_at = failure, now, now + candidate.retry_delay
        candidate.lag = ConnectionLag(subscriber, is_suspect=True)
        self.explain(subscriber, failure if isinstance(failure, str) else failure.value)

    def record_admission(self, subscriber: TopicSubscriber, link: Interface) -> None:
        """Log that a subscriber has entered a feed."""
        candidate = self._candidates[subscriber]
        candidate.logged.clear()
        candidate.lag = None
        _log.debug("subscriber %s enters a feed on %s", self._describe(subscriber), link.name)

    def explain(self, subscriber: TopicSubscriber, reason: str) -> None:
        """Log why a subscriber gets no multicast, unless it was already logged."""
        candidate = self._candidates[subscriber]
        if reason not in candidate.logged:
            candidate.logged.append(reason)
            _log.info("subscriber %s gets its topics by TCP: %s", self._describe(subscriber), reason)

    def _describe(self, subscriber: TopicSubscriber) -> str:
        name = self._host.peer_name(subscriber.node)
        return f"{name!r} at {subscriber.pipe.address if subscriber.pipe else '?'}"

    def forget(self, subscriber: TopicSubscriber) -> None:
        """Remove a subscriber whose connection is gone."""
        self._candidates.pop(subscriber, None)
