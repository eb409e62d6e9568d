"""Measures how far connections and feeds are behind, to find the subscribers that could keep up with a feed."""

from __future__ import annotations

import asyncio
from collections import deque
from math import inf
from time import monotonic_ns
from typing import NamedTuple

from covey.messaging.pipe import Pipe
from covey.transports.stream import StreamLink

from ..publishing.conflation import BaseConflator
from ..publishing.progress import backlog_of, delivered_by
from ..publishing.subscriber import TopicSubscriber

SMALL_BACKLOG = 256 << 10
"""Undelivered bytes that say nothing about a connection's speed."""
_DOUBTFUL_BACKLOG = 80 << 10
"""With more undelivered bytes, a connection counts as behind until it has been measured."""
_TOLERANCE = 0.1
"""Seconds by which a subscriber may be further behind than the best one."""
_BEHIND, _UNFAIRNESS, _UNFAIRNESS_IF_SLOW = 0.25, 3, 1.5
"""If even the best is this many seconds behind, the publisher's link is the bottleneck. Connections share it so
unevenly that their lags may differ by the first factor. The second applies to one that was too slow for a feed,
because an offer would flood its port."""
_SAMPLES = 3
_MIN_RATE_SHARE, _MIN_RATE_PERIOD = 0.5, 0.4
"""A connection that skips messages must deliver this part of a feed's rate, measured over this many seconds. One
that was too slow for a feed must deliver all of it."""
_BUSY_BYTES = 32 << 10
"""A connection with more unacknowledged bytes is delivering as fast as it can."""
_SAMPLE_INTERVAL, _MIN_BUSY_TIME = 0.05, 0.1
"""Seconds between two looks at a backlog, and for which it must last to show the connection's full rate. Shorter times
would measure the bursts in which connections take turns on a link."""


class FeedSpeed(NamedTuple):
    """What a connection must match to be offered a feed: a lag in seconds, and a rate in bytes per second."""

    lag: float = inf
    rate: float = 0.0


def keeps_up(lag: float, best: float, *, was_slow: bool = False) -> bool:
    """Return whether a subscriber keeps up with the best connection or feed on its link. Both lags are in seconds."""
    factor = _UNFAIRNESS_IF_SLOW if was_slow else _UNFAIRNESS
    return lag < inf and lag <= (best + _TOLERANCE if best < _BEHIND else best * factor)


class RateMeter:
    """Measures how fast a connection delivers what is written to it.

    Attributes:
        rate: a lower bound in bytes per second. Quick deliveries raise it, and only a lasting backlog lowers it.
        is_busy: whether the connection had a backlog at the last look.
    """

    def __init__(self, pipe: Pipe) -> None:
        self._pipe, self._loop = pipe, asyncio.get_running_loop()
        self.rate = 0.0
        self.is_busy = self._is_scheduled = False
        self._since, self._delivered_before = self._loop.time(), delivered_by(pipe)

    def watch(self) -> None:
        """Update the attributes, and time the delivery of what is about to be written."""
        if not self._is_scheduled:
            # The connection may have been idle since the last look.
            self._since, self._delivered_before = self._loop.time(), delivered_by(self._pipe)
            self._schedule()
        self._sample()

    def _schedule(self) -> None:
        self._is_scheduled = True
        self._loop.call_later(_SAMPLE_INTERVAL, self._on_timer)

    def _on_timer(self) -> None:
        self._is_scheduled = False
        self._sample()
        if self.is_busy and self._loop.time() < self._since + _MIN_RATE_PERIOD:
            self._schedule()

    def _sample(self) -> None:
        link, now, delivered = self._pipe.link, self._loop.time(), delivered_by(self._pipe)
        self.is_busy = isinstance(link, StreamLink) and link.sent - delivered > _BUSY_BYTES
        rate = (delivered - self._delivered_before) / max(now - self._since, _SAMPLE_INTERVAL)
        if not self.is_busy:
            self.rate, self._since, self._delivered_before = max(self.rate, rate), now, delivered
        elif now >= self._since + _MIN_BUSY_TIME:
            self.rate = rate


class LagMeter:
    """The recent lags of a connection or a feed. One that skips messages for `latest` counts as behind."""

    def __init__(self, conflator: BaseConflator) -> None:
        self._conflator, self._replaced = conflator, conflator.replaced
        self._samples: deque[float] = deque(maxlen=_SAMPLES)
        self._skips: deque[bool] = deque(maxlen=_SAMPLES)

    def __len__(self) -> int:
        return len(self._samples)

    def record(self, lag: float) -> None:
        """Add a sample, in seconds."""
        self._skips.append(self._conflator.replaced > self._replaced)
        self._samples.append(max(lag, self._skipping_lag()))
        self._replaced = self._conflator.replaced

    def _skipping_lag(self) -> float:
        return _BEHIND if self._conflator.replaced > self._replaced else 0.0

    @property
    def is_skipping(self) -> bool:
        """Whether it has recently skipped messages for `latest`."""
        return any(self._skips) or self._conflator.replaced > self._replaced

    @property
    def seconds(self) -> float:
        """The longest recent lag."""
        return max([*self._samples, self._skipping_lag()])


class ConnectionLag:
    """Times SYNC frames, which pass through every queue between the publisher and a subscriber's event loop.

    Args:
        subscriber: the one that is measured.
        is_suspect: whether it has to prove that it keeps up. Otherwise it is measured only if it has a backlog.
    """

    def __init__(self, subscriber: TopicSubscriber, *, is_suspect: bool = False) -> None:
        self._subscriber, self._is_suspect = subscriber, is_suspect
        self._meter = LagMeter(subscriber.conflator)
        self._token = 0
        self._sample = -inf, 0, 0
        """A time, with the bytes delivered and the messages skipped until then."""
        self._max_rate = inf

    @property
    def is_skipping(self) -> bool:
        """Whether the connection has recently skipped messages for `latest`."""
        return self._meter.is_skipping

    def could_take(self, rate: float, *, was_slow: bool) -> bool:
        """Return whether its port may be fast enough for a feed that sends `rate` bytes per second."""
        return self._max_rate >= (rate if was_slow else _MIN_RATE_SHARE * rate)

    def sample_rate(self, now: float) -> None:
        """Measure the connection's rate. One that skips messages has a short lag on any port, so only this tells."""
        subscriber, (sampled_at, delivered, skipped) = self._subscriber, self._sample
        if now >= sampled_at + _MIN_RATE_PERIOD and subscriber.pipe is not None:
            self._sample = now, delivered_by(subscriber.pipe), subscriber.conflator.replaced
            is_limited = sampled_at > -inf and subscriber.conflator.replaced > skipped
            self._max_rate = (self._sample[1] - delivered) / (now - sampled_at) if is_limited else inf

    def measure(self) -> None:
        """Send a SYNC frame if there is a reason to doubt the connection, unless one is still unanswered."""
        subscriber = self._subscriber
        self._collect()
        # An open offer puts the feed's traffic on its port, in addition to its own copy.
        is_doubtful = self._is_suspect or subscriber.feed_slot is not None or self.seconds() > _TOLERANCE
        if is_doubtful and subscriber.has_acks and not self._token:
            self._token = subscriber.request_ack()

    def _collect(self) -> None:
        if 0 < self._token <= self._subscriber.acknowledged:
            self._token = 0
            self._meter.record(self._subscriber.conflator.round_trip)

    def seconds(self) -> float:
        """Return the longest recent lag. It is infinite for a suspect that has not been measured yet."""
        self._collect()
        waited = (monotonic_ns() - self._token) / 1e9 if self._token else 0.0
        if not self._meter and waited < _BEHIND:
            if self._is_suspect:
                return inf
            waited = _BEHIND if backlog_of(self._subscriber.pipe) > _DOUBTFUL_BACKLOG else waited
        return max(self._meter.seconds, waited)
