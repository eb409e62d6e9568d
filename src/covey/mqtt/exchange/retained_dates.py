"""Keeps the dates of a broker's retained messages right when its clock is set. No I/O.

The dates of the present run move with each step of the clock. Those from the file stay, because the step has probably
corrected the clock, and they are unknown while it is evidently behind.
"""

from __future__ import annotations

import time

from covey.system.clock import ClockSteps

from .retained import UNKNOWN_DATE, RetainedMessage, RetainedMessages, moved

_TOLERANCE = 1.0
"""Seconds by which a clock may be off without counting as wrong."""
_END_OF_1970 = 365 * 86_400
_MAX_LEAD = 10 * 365 * 86_400
"""Two dates that are more seconds apart come from clocks of which one was never set."""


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
        self._estimates: dict[str, float] = {}

    def note_recorded(self, topic: str, sent: float) -> None:
        """Note that a topic's date is from the file."""
        self._recorded[topic] = sent

    def date_of(self, topic: str, sent: float) -> float:
        """Return what a topic's date is by the present clock. That is `UNKNOWN_DATE` while the clock is behind."""
        is_behind = self._started_at < max(sent - _TOLERANCE, _END_OF_1970)
        if is_behind and self._recorded.get(topic) == sent:
            return self._estimates.get(topic, UNKNOWN_DATE)
        return sent

    def estimate(self, topic: str, sent: float, other_sent: float, other_published: float) -> bool:
        """After a boot in 1970, infer a date from the file from another value; return whether that has succeeded.

        Only this clock is known to be wrong. The recorded date is still comparable with the other value's timestamp.

        Args:
            topic, sent: the topic and its date.
            other_sent, other_published: the date of the other value by this clock, and by that of its publisher.
        """
        lead = sent - other_published
        is_comparable = self._started_at < _END_OF_1970 < sent and abs(lead) < _MAX_LEAD
        if not is_comparable or self._recorded.get(topic) != sent or topic in self._estimates:
            return False
        self._estimates[topic] = min(other_sent + lead, self._started_at)
        return True

    def follow_clock(self) -> float:
        """Move the dates of this run if the clock was set, and return the seconds of that step; 0 if it was not."""
        total = self._steps.total()
        step = (total - self._followed) / 1e9
        if abs(step) <= _TOLERANCE:
            return 0.0
        self._followed = total
        self._started_at += step
        self._estimates = {}
        for message in [*self._messages.all()]:
            redated = self.after_step(message, step)
            if redated != message:
                self._messages.redate(redated)
        for topic, sent in [*self._messages.deleted.items()]:
            if self._recorded.get(topic) != sent:
                self._messages.redate_deletion(topic, moved(sent, step))
        return step

    def after_step(self, message: RetainedMessage, step: float) -> RetainedMessage:
        """Return a message, and the one that it has displaced, with their dates after a step of some seconds."""
        if message.displaced is not None:
            message = message._replace(displaced=self.after_step(message.displaced, step))
        is_from_file = self._recorded.get(message.batch.topic) == message.dating.sent
        return message if is_from_file else message._replace(dating=message.dating.moved(step))
