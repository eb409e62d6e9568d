"""Keeps the dates of a broker's retained messages right when its clock is set. No I/O.

The dates of the present run move with each step of the clock. The dates from the file stay, because the step has
probably corrected the clock. While the clock is evidently behind them, they count as unknown. Other values on a topic
can correct its date for the rest of the run.
"""

import math
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from covey.mesh.topics.message import TopicMessage
from covey.mesh.topics.state.dates import COPY_LAG, SAME_TIME, future_begins
from covey.system.suspend_clock import ClockSteps
from covey.util.bounded import BoundedTable

from ..times import UNKNOWN_DATE, Date, StatementTime, moved
from .predecessors import Predecessor
from .retained import MAX_RETAINED, Dating, RetainedMessage, RetainedMessages

_TOLERANCE = 1.0
"""Seconds by which a clock may be off without counting as wrong."""
_TIE = 0.001
"""Dates that are fewer seconds apart may be the same one, converted by different paths."""
_END_OF_1970 = 365 * 86_400
_MAX_LEAD = 10 * 365 * 86_400
"""Two dates that are more seconds apart come from clocks of which one was never set."""


class _Postponement(NamedTuple):
    """A recorded date, and the date before which its message is known not to have been published."""

    sent: Date
    earliest: Date


class RetainedDates:
    """The dates of retained messages and deletions.

    Args:
        messages: the broker's retained messages.
        on_step: called with the seconds of a step of the clock, after these dates have moved.

    Attributes:
        step_count: how often the clock was set.
    """

    def __init__(self, messages: RetainedMessages, on_step: Callable[[float], None]) -> None:
        self.step_count = 0
        self._messages = messages
        self._on_step = on_step
        self._steps = ClockSteps()
        self._followed = 0
        """The nanoseconds by which the dates have been moved so far, to follow steps of the clock."""
        self._started_at = time.time()
        self._recorded: dict[str, Date] = {}
        """The dates from the file. A topic with another date has changed since."""
        self._estimates: dict[str, Date] = {}
        self._postponements: BoundedTable[str, _Postponement] = BoundedTable(MAX_RETAINED)

    def note_recorded(self, topic: str, sent: Date) -> None:
        """Note that a topic's date is from the file."""
        self._recorded[topic] = sent

    def topics_from_file(self) -> list[str]:
        """Return the topics whose message or deletion still has its date from the file."""
        return [topic for topic, sent in self._recorded.items() if self._messages.sent_of(topic) == sent]

    def date_of(self, topic: str, sent: Date) -> Date:
        """Return what a topic's date is by the present clock. Return `UNKNOWN_DATE` if the clock is behind."""
        date = self._by_clock(topic, sent)
        postponement = self._postponement_of(topic, sent)
        if postponement is None:
            return date
        return postponement.earliest if date == UNKNOWN_DATE else max(date, postponement.earliest)

    def present_dating(self, topic: str, dating: Dating) -> Dating:
        """Return the dates of a topic's message by the present clock."""
        date = self.date_of(topic, dating.sent)
        return dating.moved(date - dating.sent)._replace(sent=date)

    def _postponement_of(self, topic: str, sent: Date) -> _Postponement | None:
        postponement = self._postponements.get(topic)
        return postponement if postponement is not None and postponement.sent == sent else None

    def _by_clock(self, topic: str, sent: Date) -> Date:
        is_behind = self._started_at < max(sent - _TOLERANCE, _END_OF_1970)
        if is_behind and self._recorded.get(topic) == sent:
            return self._estimates.get(topic, UNKNOWN_DATE)
        return sent

    def rank_of(self, message: RetainedMessage) -> Date:
        """Return a message's date by the present clock; minus infinity if that is unknown or in the future."""
        return as_rank(self.date_of(message.batch.topic, message.dating.sent))

    # -- corrections, for topics that have a message or deletion

    def estimate(self, value: TopicMessage[Any]) -> bool:
        """Estimate the date of a restored message from another value on its topic; return whether that succeeded.

        If only the present clock is wrong, the recorded date is still comparable with the other value's timestamp.

        Args:
            value: any but the last words of a dead node, whose timestamp shows only when they were set.
        """
        topic = value.topic
        sent = self._sent_of(topic)
        if self._recorded.get(topic) != sent or self._by_clock(topic, sent) != UNKNOWN_DATE:
            return False
        lead = sent - value.published / 1e9
        if sent < _END_OF_1970 or abs(lead) >= _MAX_LEAD:
            return False
        date = value.sent + lead
        if date > self._started_at + _TOLERANCE:
            # The estimate is later than this broker's start, which is impossible for a message from its file. Another
            # clock must have been wrong too, so the estimate is useless.
            return False
        self._estimates[topic] = Date(min(date, self._started_at))
        return True

    def preserve_order(self, value: TopicMessage[Any], *, is_copy: bool) -> bool:
        """Date a topic's message or deletion after a value that it has replaced; return whether the date changed.

        Any other value is recorded as replaced if it is older.

        Args:
            value: as for `estimate`.
            is_copy: whether the topic's state has the same data.
        """
        if value in self._messages.predecessors:
            return self._outrank(value, is_copy=is_copy)
        has_older_timestamp = value.published / 1e9 < self._sent_of(value.topic)
        is_older_by_both_clocks = has_older_timestamp and self._lead_of(value) < -SAME_TIME
        # Do not record a keeper's value. The keeper makes the same comparison, and may have seen the real order.
        if is_older_by_both_clocks and not value.stored:
            self._messages.predecessors.add(value.topic, Predecessor.of_value(value))
        return False

    def _outrank(self, value: TopicMessage[Any], *, is_copy: bool) -> bool:
        """Date a topic's message or deletion just after `value`, or just before it if the message is its copy."""
        # Even with right clocks, a replaced value can have the later date, because a broker dates its copy of a value
        # slightly early. Such a small lead does no harm while the publishers run, because readers then get the original
        # too.
        tolerated_lead = margin_for(is_copy=True) if is_copy or not value.stored else -_TIE
        if self._lead_of(value) <= tolerated_lead:
            return False
        self.postpone(value.topic, Date(value.sent - COPY_LAG if is_copy else value.sent + COPY_LAG))
        return True

    def _lead_of(self, value: TopicMessage[Any]) -> float:
        return value.sent - as_rank(self.date_of(value.topic, self._sent_of(value.topic)))

    def postpone(self, topic: str, earliest: Date) -> None:
        """Note that a topic's message or deletion was not published before a date."""
        self._postponements[topic] = _Postponement(self._sent_of(topic), min(earliest, Date(time.time())))

    def _sent_of(self, topic: str) -> Date:
        sent = self._messages.sent_of(topic)
        assert sent is not None
        return sent

    # -- steps of the clock

    def follow_clock(self) -> None:
        """Move the dates of this run if the clock was set. Call this before a date is given, compared or told."""
        total = self._steps.total()
        step = (total - self._followed) / 1e9
        if abs(step) <= _TOLERANCE:
            return
        self._followed = total
        self._started_at += step
        self._estimates = {}
        for topic, (sent, earliest) in [*self._postponements.items()]:
            recorded = sent if self._recorded.get(topic) == sent else moved(sent, step)
            self._postponements[topic] = _Postponement(recorded, Date(earliest + step))
        for message in [*self._messages.all()]:
            redated = self.after_step(message, step)
            if redated != message:
                self._messages.redate(redated)
        for topic, sent in [*self._messages.deleted.items()]:
            if self._recorded.get(topic) != sent:
                self._messages.redate_deletion(topic, moved(sent, step))
        self.step_count += 1
        self._on_step(step)

    def after_step(self, message: RetainedMessage, step: float) -> RetainedMessage:
        """Return a message, and the one that it has displaced, with their dates after a step of some seconds."""
        if message.displaced is not None:
            message = message._replace(displaced=self.after_step(message.displaced, step))
        is_from_file = self._recorded.get(message.batch.topic) == message.dating.sent
        return message if is_from_file else message._replace(dating=message.dating.moved(step))


def margin_for(*, is_copy: bool) -> float:
    """Return the seconds by which a value must be later than a retained message to outrank it."""
    return COPY_LAG + SAME_TIME if is_copy else SAME_TIME


def as_rank(date: Date | StatementTime) -> Date:
    """Return a date, or minus infinity if it is unknown or in the future."""
    return Date(-math.inf if date == UNKNOWN_DATE or date * 1e9 > future_begins() else date)
