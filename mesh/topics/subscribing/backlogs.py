"""Which subscriptions programs have, and how far they are behind in reading them, for traffic reports.

Only a subscriber knows that. It says so in its node's counters, which costs nothing while nobody watches.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from heapq import nlargest, nsmallest
from typing import TYPE_CHECKING, Any

from covey.errors import OptionError

from ..host import Backlog
from ..pattern import MAX_PATTERN_BYTES, TopicPattern

if TYPE_CHECKING:
    from ..inbox import Inbox

_MIN_AGE = 0.5
"""Seconds below which a backlog is not reported, as for the delay of the network."""
_MAX_BACKLOGS = 16
"""The backlogs that are reported for one node. A watch compares each with the topics that the node reads."""
_MAX_PATTERNS = 100
_MAX_PATTERN_LENGTH = 200
"""The patterns that are reported for one node, and the characters of each. They are sent each second."""


def patterns_of(subscriptions: Iterable[Inbox[Any]]) -> list[str]:
    """Return the patterns of the subscriptions that get live messages."""
    patterns = (one.matcher.text for one in subscriptions if not (one.is_watch or one.is_snapshot))
    return reported_patterns(patterns)


def reported_patterns(patterns: Iterable[str]) -> list[str]:
    """Return patterns in order, within the limits of a report."""
    return nsmallest(_MAX_PATTERNS, {pattern[:_MAX_PATTERN_LENGTH] for pattern in patterns})


def backlogs_of(subscriptions: Iterable[Inbox[Any]]) -> list[Backlog]:
    """Return the longest backlogs of a node's subscriptions."""
    found = []
    for subscription in subscriptions:
        age = subscription.backlog_age()
        if age >= _MIN_AGE:
            pattern = subscription.matcher
            found.append(Backlog(pattern.text, pattern.is_exact, int(age * 1000)))
    return nlargest(_MAX_BACKLOGS, found, key=lambda backlog: backlog.delay)


class ReportedBacklogs:
    """The backlogs that a node has reported.

    Attributes:
        longest: the longest of them in seconds; 0 if there is none.
    """

    def __init__(self, backlogs: Sequence[Backlog] = ()) -> None:
        backlogs = backlogs[:_MAX_BACKLOGS]
        self.longest = max((backlog.delay / 1000 for backlog in backlogs), default=0.0)
        self._delays: list[tuple[TopicPattern, float]] = []
        for backlog in backlogs:
            if len(backlog.pattern) <= MAX_PATTERN_BYTES:
                with suppress(OptionError):
                    pattern = TopicPattern(backlog.pattern, exact=backlog.is_exact)
                    self._delays.append((pattern, backlog.delay / 1000))

    def delay_of(self, topic: str) -> float:
        """Return the seconds by which the node is behind on a topic."""
        encoded = topic.encode()
        return max((delay for pattern, delay in self._delays if pattern.matches(encoded)), default=0.0)
