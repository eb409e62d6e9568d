"""Brings a viewer back into step with a plain subscription of the same messages, if the link has room for one copy.

A *viewer* is a cursor with `latest` or `max_age`, and its *recorder* is a plain cursor of the same connection. While
they are at different batches, each needs its own copy. With equal turns, a stream that takes more than half of the link
would then leave the recorder ever further behind. So its viewers together get only half of the spare capacity, and
whichever reaches a batch first waits for the other. Each viewer keeps a minimum, so that it stays fresh. If the
recorder could not catch up next to those minimums, all keep their equal turns.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from math import inf
from typing import Final

from .batch import Batch
from .cursor import Cursor

_REVIEW_INTERVAL: Final = 50_000_000
"""Nanoseconds between updates of the rates while batches wait. Each also allows one search for a recorder."""
_PATIENCE: Final = 10**9
"""Nobody yields until batches have waited this many nanoseconds without a break, because a link that is idle now and
then carries both copies."""
_MEMORY: Final = 4.0
"""The time constant of the rates, in seconds. With less, a few large messages would look like an overload."""
_LIGHT_SHARE: Final = 1 / 16
"""The lightest viewers never yield while they together want at most this fraction of their recorder's bytes, so that an
urgent topic never waits."""
_MAX_PAUSE: Final = 2.0
"""A viewer's minimum is one message of each topic in this many seconds."""
_MAX_MINIMUM: Final = 1 / 8
"""The minimum is at most this fraction of what the viewer wants, or a viewer of rare messages would never yield."""
_MIN_COVERAGE: Final = 0.4
"""A recorder must want this fraction of its viewer's bytes. With less, it needs well under half of a link that carries
the viewer, so equal turns are enough."""
_MIN_COVERAGE_OF_BACKLOG: Final = 0.65
"""The same for a viewer that can fall more than `_SHORT_BACKLOG` nanoseconds behind. A recorder that is in step with it
also waits for the topics that it does not want, which would cost a narrower recorder more than a second copy does."""
_SHORT_BACKLOG: Final = 10**9
_THROTTLING_BYTES: Final = 8 << 20
"""A recorder with this backlog of `wait=True` messages may be slowing down its publisher, which hides an overload."""


class _Usage:
    """How much of the link a cursor wants and gets.

    Attributes:
        appended: the bytes per second that it has recently been given.
        ripple: how far that average swings around the true rate, because the bytes come in bursts.
        round_bytes: the recent size of one message of each of its topics.
        sent: the bytes per second that it has recently sent. Those that a viewer shares with its recorder are left out.
        sent_bytes: the bytes that it has sent since the last review.
        share: the bytes per second that a viewer may send on its own.
        debt: the bytes by which it has exceeded that share.
    """

    def __init__(self, cursor: Cursor) -> None:
        self.appended = 0.0
        self.ripple = 0.0
        self.round_bytes = 0.0
        self.sent = 0.0
        self.sent_bytes = 0.0
        self.share = inf
        self.debt = 0.0
        self._cursor = cursor
        self._total = cursor.appended_bytes
        self._span = 0.0
        """The seconds that the averages cover."""

    def update(self, seconds: float) -> None:
        """Add what has happened in the seconds since the last review."""
        self._span = max(seconds, min(self._span + seconds, _MEMORY))
        decay = 1 - seconds / self._span
        new_bytes = self._cursor.appended_bytes - self._total
        self.appended = decay * self.appended + new_bytes / self._span
        self.ripple = max(decay * self.ripple, new_bytes / self._span / 2)
        self.round_bytes = max(decay * self.round_bytes, self._cursor.round_bytes())
        self.sent = decay * self.sent + self.sent_bytes / self._span
        self.debt += self.sent_bytes
        self.sent_bytes = 0.0
        self._total = self._cursor.appended_bytes

    @property
    def minimum(self) -> float:
        """The bytes per second that keep a viewer fresh."""
        return min(self.round_bytes / _MAX_PAUSE, _MAX_MINIMUM * self.appended)

    def fits(self, capacity: float) -> bool:
        """Return whether a capacity carries its batches."""
        return self.appended - self.ripple < capacity


class Overlaps:
    """The viewers and recorders of one multiplexer.

    Args:
        ready: the cursors that have unsent batches. The multiplexer keeps this collection up to date.

    Attributes:
        recorder_of: for each viewer that has needed a copy, its recorder.
    """

    def __init__(self, ready: Collection[Cursor]) -> None:
        self.recorder_of: dict[Cursor, Cursor] = {}
        self._ready = ready
        self._usage: dict[Cursor, _Usage] = {}
        self._yielding: dict[Cursor, Cursor] = {}
        """The part of `recorder_of` whose viewers have used up their share."""
        self._busy_since = 0
        """Since when batches have been waiting; 0 while none are."""
        self._reviewed_at = 0
        self._may_search = False

    def substitute(self, cursor: Cursor) -> Cursor:
        """Return the cursor that takes this one's turn, which is usually the same."""
        if not self._yielding or cursor.is_midway():
            return cursor
        batch = cursor.unsent[0]
        if (recorder := self._yielding.get(cursor)) is not None:
            is_ahead = recorder in self._ready and not _can_share(cursor, recorder.unsent[0])
            return recorder if is_ahead else cursor
        for viewer, recorder in self._yielding.items():
            if recorder is cursor and _can_share(viewer, batch) and viewer.unsent[0] is not batch:
                return viewer
        return cursor

    def stays_in_step(self, viewer: Cursor) -> bool:
        """Return whether a viewer should share its recorder's next batch, instead of skipping to newer messages."""
        recorder = self.recorder_of.get(viewer)
        if recorder is None or recorder not in self._ready:
            return False
        is_in_step = recorder.unsent[0] is viewer.unsent[0] and not recorder.offset
        return is_in_step and (viewer in self._yielding or viewer.has_one_message_per_topic())

    def note_piece(self, sharing: Sequence[Cursor], size: int, now: int) -> None:
        """Record a piece that was sent for these cursors."""
        if not self._ready:
            self._busy_since = 0
            self._usage = {}
            self._yielding = {}
            return
        if not self._busy_since:
            self._busy_since = now
            self._reviewed_at = now
        payers = [one for one in sharing if one in self._usage and self.recorder_of.get(one) not in sharing]
        for cursor in payers:
            usage = self._usage[cursor]
            usage.sent_bytes += size / len(payers)
            # Until the next review, a viewer could send so many small messages that it would then pause for long.
            if usage.sent_bytes > usage.share * _REVIEW_INTERVAL / 1e9:
                self._yielding[cursor] = self.recorder_of[cursor]
        if self._may_search and all(cursor.is_viewer for cursor in sharing):
            self._may_search = False
            self._find_recorder(sharing[0])
        if now >= self._reviewed_at + _REVIEW_INTERVAL:
            self._review(now)

    def remove(self, cursor: Cursor) -> None:
        """Forget a cursor that has left the multiplexer."""
        for viewer in [one for one, other in self.recorder_of.items() if cursor in (one, other)]:
            viewer.has_recorder = False
            del self.recorder_of[viewer]
            self._yielding.pop(viewer, None)
            self._usage.pop(viewer, None)
        self._usage.pop(cursor, None)

    def _find_recorder(self, viewer: Cursor) -> None:
        """Pair a viewer with the busiest plain cursor that also wants a topic of the batch that it is sending."""
        batch = viewer.unsent[0] if viewer.offset else viewer.sent[-1]
        if not batch.last:
            return
        topic = next(iter(batch.last)).encode()
        plain = (cursor for cursor in self._ready if not cursor.is_viewer)
        recorders = [cursor for cursor in plain if any(pattern.matches(topic) for pattern in cursor.patterns)]
        if recorders:
            self.recorder_of[viewer] = max(recorders, key=lambda cursor: cursor.appended_bytes)
            viewer.has_recorder = True

    def _review(self, now: int) -> None:
        seconds = (now - self._reviewed_at) / 1e9
        self._reviewed_at = now
        self._may_search = True
        viewers_of: defaultdict[Cursor, list[Cursor]] = defaultdict(list)
        for viewer, recorder in self.recorder_of.items():
            viewers_of[recorder].append(viewer)
        for cursor in (*viewers_of, *self.recorder_of):
            if cursor in self._usage:
                self._usage[cursor].update(seconds)
            else:
                self._usage[cursor] = _Usage(cursor)
        self._yielding = {}
        may_limit = now >= self._busy_since + _PATIENCE
        for recorder, viewers in viewers_of.items():
            shares = self._shares(recorder, viewers) if may_limit else {}
            for viewer in viewers:
                usage = self._usage[viewer]
                usage.share = shares.get(viewer, inf)
                usage.debt = max(0.0, usage.debt - seconds * usage.share)
                if usage.debt:
                    self._yielding[viewer] = recorder

    def _shares(self, recorder: Cursor, viewers: Sequence[Cursor]) -> dict[Cursor, float]:
        """Return the bytes per second for each viewer whose copies could keep a recorder from catching up."""
        if recorder.waited_bytes >= _THROTTLING_BYTES:
            return {}
        recorded = self._usage[recorder]
        capacity = recorded.sent + sum(self._usage[viewer].sent for viewer in viewers)
        available = capacity
        wanted = 0.0
        minimums = {}
        for viewer in sorted(viewers, key=lambda viewer: self._usage[viewer].appended):
            viewed = self._usage[viewer]
            wanted += viewed.appended
            is_light = wanted <= _LIGHT_SHARE * recorded.appended
            is_covered = recorded.appended >= _min_coverage(viewer) * viewed.appended
            if viewed.fits(capacity) and is_covered and not is_light:
                minimums[viewer] = viewed.minimum
            else:
                available -= viewed.sent
        if not minimums or not recorded.fits(available - sum(minimums.values())):
            return {}
        share = (available - recorded.appended) / 2 / len(minimums)
        return {viewer: max(share, minimum) for viewer, minimum in minimums.items()}


def _min_coverage(viewer: Cursor) -> float:
    has_short_backlog = viewer.latest or viewer.max_age <= _SHORT_BACKLOG
    return _MIN_COVERAGE if has_short_backlog else _MIN_COVERAGE_OF_BACKLOG


def _can_share(viewer: Cursor, batch: Batch) -> bool:
    """Return whether a viewer will reach a batch without first needing another copy of all its topics."""
    return batch in viewer.unsent and not viewer.needs_new_round()
