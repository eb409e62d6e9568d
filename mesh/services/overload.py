"""Decides which calls an overloaded provider skips, because they would start too late to finish. No I/O.

Calls start oldest first. Under lasting overload, each would start just before its timeout, and the provider would spend
all its time on calls that are then cancelled.
"""

from __future__ import annotations

from collections import deque

_RECENT_CALLS = 16
"""The calls whose durations predict the next one, besides one for each slot. With more, a handler that has become
slower would be misjudged for long."""
_MAX_SLOTS = 500
"""Further slots add no durations, because each late call reads them all."""
_LATE_SHARE = 0.25
"""A call that has waited for this share of its timeout starts *late*: the wait may be why it times out."""
_SIMILAR_LENGTH = 2.0
"""Calls of up to this many times the median duration count as similar. Requiring the time for longer ones would
skip short calls that could have finished."""
_MARGIN = 1.25
"""Allows for the way back of an answer. A provider does not see whether that has arrived in time."""
_LASTING_SKIPS = 8
"""The skips that show a lasting overload. One timeout of a late call does too."""


def is_late(time_left: float, timeout: float) -> bool:
    """Whether a call that starts with so many seconds left has waited for a substantial part of its timeout."""
    return time_left < (1 - _LATE_SHARE) * timeout


class OverloadGuard:
    """The recent durations of one service's calls, in seconds.

    Normally, it skips only a call that has waited for most of its timeout, and lacks the time for the shortest recent
    answer. If durations vary, the calls that just pass that test still time out. Under lasting overload, the guard is
    therefore *strict*: a late call needs the time for the longest recent call of similar length, and a margin.

    Attributes:
        skips: the calls that were skipped since the service last kept up.
    """

    def __init__(self, slots: int) -> None:
        self._recent: deque[tuple[float, bool]] = deque()
        """The duration of each call, and whether it was answered. One that timed out would have taken longer."""
        self.skips = 0
        self.set_slots(slots)

    def set_slots(self, slots: int) -> None:
        """Remember more calls than run at once, or one stall of a database would make all recent answers slow."""
        self._slots = min(slots, _MAX_SLOTS)
        self._recent = deque(self._recent, maxlen=_RECENT_CALLS + self._slots)

    def note_answer(self, duration: float) -> None:
        """Count an answer, or the first item of a stream."""
        self._recent.append((duration, True))

    def note_late_timeout(self, duration: float, *, is_answered: bool) -> None:
        """Count a call that started late and ran out of time. A handler that cannot be cancelled still answers it."""
        self._recent.append((duration, is_answered))
        self.skips = _LASTING_SKIPS

    def note_skip(self) -> None:
        """Count a skipped call."""
        self.skips += 1

    def note_calm(self) -> None:
        """End an overload, because a call has found a free slot that no other wants."""
        self.skips = 0

    def is_hopeless(self, time_left: float, timeout: float) -> bool:
        """Whether a late call should leave its slot to others."""
        if len(self._recent) <= self._slots:
            return False  # The first calls may all have waited for the handler to load something.
        answers = sorted(duration for duration, is_answered in self._recent if is_answered)
        if self.skips < _LASTING_SKIPS:
            return time_left < min([timeout / 2, *answers[:1]])
        longest = max(duration for duration, _ in self._recent)
        if not answers:
            return time_left < _SIMILAR_LENGTH * longest  # No recent call has had enough time.
        # A few quick answers, such as cache hits, say nothing about the others.
        median = answers[len(answers) // 2]
        return time_left < min(_MARGIN * longest, _SIMILAR_LENGTH * median)
