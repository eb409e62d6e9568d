"""Lists a node's subscriptions for traffic reports, with how far its program is behind in reading each.

Only the subscriber knows its backlogs. It adds them to its node's counters, which costs nothing while nobody watches.
"""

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
"""A backlog of fewer seconds than this is not reported. Network delays have the same threshold."""
_MAX_BACKLOGS = 16
"""The maximum number of backlogs that a node reports. A watch compares each with every topic that the node reads."""
_MAX_PATTERNS = 100
_MAX_PATTERN_LENGTH = 200
"""A node reports at most `_MAX_PATTERNS` patterns, each cut to `_MAX_PATTERN_LENGTH` characters, because the report is
sent every second."""


def patterns_of(subscriptions: Iterable[Inbox[Any]]) -> list[str]:
    """Return the patterns of the subscriptions that get live messages, for display."""
    patterns = (one.matcher for one in subscriptions if not (one.is_watch or one.is_snapshot))
    return reported_patterns(f"{one.text} (exact)" if one.is_exact else one.text for one in patterns)


def reported_patterns(patterns: Iterable[str]) -> list[str]:
    """Return the patterns sorted, without duplicates, and cut to the limits of a report."""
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
        longest: the longest backlog in seconds; 0 if there is none.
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
