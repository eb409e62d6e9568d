"""Keeps the dates of a broker's retained messages right when its clock is set. No I/O.

The dates of the present run move with each step of the clock. Those from the file stay, because the step has probably
corrected the clock, and they are unknown while it is evidently behind.
"""

from __future__ import annotations

import time

from covey.system.clock import ClockSteps

from .retained import UNKNOWN_DATE, RetainedMessages, moved

_TOLERANCE = 1.0
"""Seconds by which a clock may be off without counting as wrong."""
_END_OF_1970 = 365 * 86_400


class RetainedDates:
    """The dates of retained messages and deletions."""

    def __init__(self, messages: RetainedMessages) -> None:
        self._messages = messages
        self._steps = ClockSteps()
        self._followed = 0
        """The nanoseconds of steps that the dates include."""
        self._started_at = time.time()
        self._recorded: dict[str, float] = {}
        """The dates from the file. A topic with another date has changed since."""

    def note_recorded(self, topic: str, sent: float) -> None:
        """Note that a topic's date is from the file."""
        self._recorded[topic] = sent

    def is_unknown(self, topic: str, sent: float) -> bool:
        """Return whether a date is from the file while the clock is behind, or from another broker that lacks it."""
        is_behind = self._started_at < max(sent - _TOLERANCE, _END_OF_1970)
        return sent == UNKNOWN_DATE or (is_behind and self._recorded.get(topic) == sent)

    def follow_clock(self) -> float:
        """Move the dates of this run if the clock was set, and return the seconds of that step; 0 if it was not."""
        total = self._steps.total()
        step = (total - self._followed) / 1e9
        if abs(step) <= _TOLERANCE:
            return 0.0
        self._followed = total
        self._started_at += step
        for message in [*self._messages.all()]:
            if self._recorded.get(message.batch.topic) != message.dating.sent:
                self._messages.redate(message, message.dating.moved(step))
        for topic, sent in [*self._messages.deleted.items()]:
            if self._recorded.get(topic) != sent:
                self._messages.redate_deletion(topic, moved(sent, step))
        return step
