"""Decides which calls an overloaded provider skips, because they would start too late to finish. No I/O.

Calls start oldest first. Under lasting overload, each would start just before its timeout, and the provider would spend
all its time on calls that are then cancelled.
"""

from collections import deque

_RECENT_CALLS = 16
"""The number of recent calls whose durations predict the next one; one more is added for each slot. With a longer
history, a handler that has become slower would be misjudged for a long time."""
_MAX_SLOTS = 500
"""Limits the durations that are remembered for slots, because each late call sorts them all."""
_LATE_SHARE = 0.25
"""A call that has waited for this share of its timeout starts *late*: the wait may be why it times out."""
_SIMILAR_LENGTH = 2.0
"""Calls of up to this many times the median duration count as similar. Requiring the time for longer ones would
skip short calls that could have finished."""
_MARGIN = 1.25
"""A factor on the expected duration that leaves time for the answer to travel. The provider cannot see whether an
answer arrived in time."""
_LASTING_SKIPS = 8
"""The number of skipped calls from which an overload counts as lasting. One timeout of a late call has the same
effect."""


def is_late(time_left: float, timeout: float) -> bool:
    """Whether a call that starts with so many seconds left has waited for a substantial part of its timeout."""
    return time_left < (1 - _LATE_SHARE) * timeout


class OverloadGuard:
    """Predicts from the recent durations of a service's calls whether a late call can still finish.

    Normally, the guard skips only a call that has waited for most of its timeout, and lacks the time for the shortest
    recent answer. If durations vary, the calls that just pass that test still time out. Under lasting overload, the
    guard is therefore *strict*: a late call needs the time for the longest recent call of similar length, and a margin.

    Attributes:
        skips: the calls that were skipped since the service last kept up.
    """

    def __init__(self, slots: int) -> None:
        self._recent: deque[tuple[float, bool]] = deque()
        """The duration of each call, and whether it was answered. A call that timed out would have taken longer."""
        self.skips = 0
        self.set_slots(slots)

    def set_slots(self, slots: int) -> None:
        """Keep more durations than there are slots, so that one stall of a database cannot replace them all."""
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
        """Whether a late call is unlikely to finish in `time_left` seconds, and should leave its slot to others."""
        if len(self._recent) <= self._slots:
            # There are too few samples: the first calls may all have waited for the handler to load something.
            return False
        answers = sorted(duration for duration, is_answered in self._recent if is_answered)
        if self.skips < _LASTING_SKIPS:
            return time_left < min([timeout / 2, *answers[:1]])
        longest = max(duration for duration, _ in self._recent)
        if not answers:
            # No recent call has had enough time to finish, so the true duration is unknown.
            return time_left < _SIMILAR_LENGTH * longest
        # Use the median, because a few quick answers, such as cache hits, say nothing about the other calls.
        median = answers[len(answers) // 2]
        return time_left < min(_MARGIN * longest, _SIMILAR_LENGTH * median)
