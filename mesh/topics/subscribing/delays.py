"""Detects messages that arrive late, and steps of the system clock, which would make all messages look late."""

import time
from collections.abc import Iterable
from math import inf
from typing import Any, Protocol

from ..inbox import MAX_DELAY, Inbox
from .clock import PublisherClock

_INTERVAL = 1.0
"""Seconds between two reports of a subscription's delay. The publisher's traffic reports are no more frequent, and it
forgets a delay after three intervals."""
_MIN_DELAY = 500_000_000
"""Nanoseconds below which a delay is not reported. Healthy subscriptions thus send nothing, and an error in the
estimate of the clock does not pass for a delay."""
_MIN_STEP = 0.05
"""Seconds by which the system clock must jump to be compared with the publisher's again. A coarse clock, as on Windows,
seems to jump by less."""


class DelayReporter(Protocol):
    """The connection to a publisher."""

    def request_clock(self) -> None:
        """Ask for the publisher's time."""
        ...

    def report_delay(self, subscription: Inbox[Any], delay: int) -> None:
        """Tell the publisher how many nanoseconds a subscription's messages take, for its traffic reports."""
        ...


class DelayMonitor:
    """Reports to one publisher how late its messages arrive, and warns of long delays.

    Attributes:
        late_before: messages with an earlier timestamp are late; 0 while the publisher's clock is unknown.
    """

    def __init__(self, clock: PublisherClock, requests: DelayReporter) -> None:
        self._clock = clock
        self._requests = requests
        self.late_before = 0
        self._next_period_at = -inf
        self._epoch = time.time() - time.monotonic()
        """The offset of the system clock from the monotonic one, which jumps when the system clock is set."""
        self._reported: set[int] = set()
        """The subscriptions whose delay was reported in this period."""

    def tick(self, now: float) -> None:
        """Prepare for frames that have arrived at this monotonic time."""
        if now < self._next_period_at:
            return
        self._next_period_at = now + _INTERVAL
        self._reported.clear()
        epoch = time.time() - time.monotonic()
        has_clock_stepped = abs(epoch - self._epoch) > _MIN_STEP
        if has_clock_stepped:
            self._clock.is_known = False
            self._requests.request_clock()
        self._epoch = epoch
        self.late_before = self._publisher_time() - _MIN_DELAY if self._clock.is_known else 0

    def note(self, subscriptions: Iterable[Inbox[Any]], topic: str, published: int, *, waits: bool) -> None:
        """Report the delay of a late message, and warn if it is long.

        With `waits`, there is no warning, because the publisher has chosen completeness over freshness.
        """
        for subscription in subscriptions:
            if subscription.id in self._reported:
                continue
            self._reported.add(subscription.id)
            delay = max(0, self._publisher_time() - published)
            self._requests.report_delay(subscription, delay)
            if delay > MAX_DELAY * 1e9 and not waits:
                subscription.warn_of_delay(topic, delay / 1e9, "its messages arrive late")

    def _publisher_time(self) -> int:
        return time.time_ns() - self._clock.shift
