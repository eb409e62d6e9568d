"""Brings a viewer back into step with a plain subscription of the same messages, if the link has room for one copy.

A *viewer* is a cursor with `latest` or `max_age`, and its *recorder* is a plain cursor of the same connection. While
they are at different batches, each needs its own copy. With equal turns, a stream that takes more than half of the link
would then leave the recorder ever further behind. So its viewers together get only half of the spare capacity, and
whichever reaches a batch first waits for the other. If not even one copy fits, they keep their equal turns.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from math import inf
from typing import Final

from .cursor import Cursor

_REVIEW_INTERVAL: Final = 50_000_000
"""Nanoseconds between updates of the rates while batches wait. Each also allows one search for a recorder."""
_PATIENCE: Final = 10**9
"""Nobody yields until batches have waited this many nanoseconds without a break, because a link that is idle now and
then carries both copies."""
_MEMORY: Final = 4.0
"""The time constant of the rates, in seconds. With less, a few large messages would look like an overload."""
_LIGHT_SHARE: Final = 1 / 32
"""The lightest viewers never yield while they together want at most this fraction of their recorder's bytes, so that an
urgent topic never waits."""
_MIN_SHARE: Final = 1 / 64
"""The other viewers together may always use this fraction of the capacity. More would keep a recorder from catching up
on a link that is 95 % full."""
_MIN_COVERAGE: Final = 0.75
"""A recorder must want this fraction of its viewer's bytes. With much less, equal turns are enough for it."""
_THROTTLING_BYTES: Final = 8 << 20
"""A recorder with this backlog of `wait=True` messages may be slowing down its publisher, which hides an overload."""


class _Usage:
    """How much of the link a cursor wants and gets.

    Attributes:
        appended: the bytes per second that it has recently been given.
        ripple: how far that average swings around the true rate, because the bytes come in bursts.
        sent: the bytes per second that it has recently sent. Those that a viewer shares with its recorder are left out.
        sent_bytes: the bytes that it has sent since the last review.
        debt: the bytes by which a viewer has exceeded its share.
    """

    def __init__(self, cursor: Cursor) -> None:
        self.appended = 0.0
        self.ripple = 0.0
        self.sent = 0.0
        self.sent_bytes = 0.0
        self.debt = 0.0
        self._cursor = cursor
        self._total = cursor.appended_bytes
        self._span = 0.0
        """The seconds that the averages cover."""

    def update(self, seconds: float) -> None:
        """Add what has happened in the seconds since the last review."""
        self._span = max(seconds, min(self._span + seconds, _MEMORY))
        decay = 1 - seconds / self._span
        step = (self._cursor.appended_bytes - self._total) / self._span
        self.appended = decay * self.appended + step
        self.ripple = max(decay * self.ripple, step / 2)
        self.sent = decay * self.sent + self.sent_bytes / self._span
        self.debt += self.sent_bytes
        self.sent_bytes = 0.0
        self._total = self._cursor.appended_bytes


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
        if cursor.offset or not self._yielding:
            return cursor
        batch = cursor.unsent[0]
        if (recorder := self._yielding.get(cursor)) is not None:
            is_ahead = recorder in self._ready and recorder.unsent[0] not in cursor.unsent
            return recorder if is_ahead else cursor
        for viewer, recorder in self._yielding.items():
            if recorder is cursor and batch in viewer.unsent and viewer.unsent[0] is not batch:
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
            self._usage[cursor].sent_bytes += size / len(payers)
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
                usage.debt = max(0.0, usage.debt - seconds * shares.get(viewer, inf))
                if usage.debt:
                    self._yielding[viewer] = recorder

    def _shares(self, recorder: Cursor, viewers: Sequence[Cursor]) -> dict[Cursor, float]:
        """Return the bytes per second for each viewer whose copies could keep a recorder from catching up."""
        if recorder.waited_bytes >= _THROTTLING_BYTES:
            return {}
        recorded = self._usage[recorder]
        capacity = recorded.sent + sum(self._usage[viewer].sent for viewer in viewers)
        spare = capacity - recorded.appended
        wanted = 0.0
        limited = []
        for viewer in sorted(viewers, key=lambda viewer: self._usage[viewer].appended):
            viewed = self._usage[viewer]
            wanted += viewed.appended
            is_light = wanted <= _LIGHT_SHARE * recorded.appended
            fits_once = all(usage.appended - usage.ripple < capacity for usage in (recorded, viewed))
            is_covered = recorded.appended >= _MIN_COVERAGE * viewed.appended
            if fits_once and is_covered and not is_light:
                limited.append(viewer)
            else:
                spare -= viewed.sent
        total = max(spare / 2, _MIN_SHARE * capacity)
        return {viewer: total / len(limited) for viewer in limited}
