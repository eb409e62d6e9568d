"""Brings a viewer back into step with a plain subscription of the same messages, if the link has room for one copy.

A *viewer* is a cursor with `latest` or `max_age`, and its *recorder* is a plain cursor of the same connection. While
they are at different batches, each needs its own copy. With equal turns, a stream that takes more than half of the link
would then leave the recorder ever further behind. So the viewer gets only half of the spare capacity, and whichever of
the two reaches a batch first waits for the other. If not even one copy fits, they keep their equal turns.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from math import exp
from typing import Final

from .cursor import Cursor

_REVIEW_INTERVAL: Final = 50_000_000
"""Nanoseconds between updates of the rates while batches wait. Each also allows one search for a recorder."""
_MEMORY: Final = 10**9
"""The time constant of the rates, in nanoseconds. Nobody yields until batches have waited this long without a break,
because a link that is idle now and then carries both copies."""
_MIN_SHARE: Final = 1 / 32
"""A viewer may always send this fraction of its recorder's bytes, so that a light or urgent topic never waits."""
_MIN_COVERAGE: Final = 0.75
"""A recorder must want this fraction of its viewer's bytes. With much less, equal turns are enough for it."""
_THROTTLING_BYTES: Final = 8 << 20
"""A recorder with this backlog of `wait=True` messages may be slowing down its publisher, which hides an overload."""


class _Rates:
    """The bytes that a cursor has recently been given, and has sent without sharing them with its recorder."""

    def __init__(self, cursor: Cursor) -> None:
        self.appended = 0.0
        self.sent = 0.0
        self._cursor = cursor
        self._total = cursor.appended_bytes

    def update(self, decay: float) -> None:
        self.appended = decay * (self.appended + self._cursor.appended_bytes - self._total)
        self.sent *= decay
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
        self._rates: dict[Cursor, _Rates] = {}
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
            self._rates = {}
            self._yielding = {}
            return
        if not self._busy_since:
            self._busy_since = now
            self._reviewed_at = now
        for cursor in sharing:
            if cursor in self._rates and self.recorder_of.get(cursor) not in sharing:
                self._rates[cursor].sent += size
        if self._may_search and all(cursor.is_viewer for cursor in sharing):
            self._may_search = False
            self._find_recorder(sharing[0])
        if now >= self._reviewed_at + _REVIEW_INTERVAL:
            self._review(now)

    def remove(self, cursor: Cursor) -> None:
        """Forget a cursor that has left the multiplexer."""
        self.recorder_of = {
            one: other for one, other in self.recorder_of.items() if cursor not in (one, other)
        }
        self._yielding = {one: other for one, other in self._yielding.items() if one in self.recorder_of}
        self._rates.pop(cursor, None)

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

    def _review(self, now: int) -> None:
        decay = exp((self._reviewed_at - now) / _MEMORY)
        self._reviewed_at = now
        self._may_search = True
        viewers_of: defaultdict[Cursor, list[Cursor]] = defaultdict(list)
        for viewer, recorder in self.recorder_of.items():
            viewers_of[recorder].append(viewer)
        for cursor in (*viewers_of, *self.recorder_of):
            if cursor not in self._rates:
                self._rates[cursor] = _Rates(cursor)
            self._rates[cursor].update(decay)
        self._yielding = {}
        if now >= self._busy_since + _MEMORY:
            for recorder, viewers in viewers_of.items():
                self._yielding |= dict.fromkeys(self._over_share(recorder, viewers), recorder)

    def _over_share(self, recorder: Cursor, viewers: Sequence[Cursor]) -> list[Cursor]:
        """Return the viewers of a recorder whose copies keep it from catching up."""
        recorded = self._rates[recorder]
        copied = sum(self._rates[viewer].sent for viewer in viewers)
        gained = recorded.sent - recorded.appended
        if copied <= gained or recorder.waited_bytes >= _THROTTLING_BYTES:
            return []

        def must_yield(viewed: _Rates) -> bool:
            fits_once = max(recorded.appended, viewed.appended) < recorded.sent + copied
            is_covered = recorded.appended >= _MIN_COVERAGE * viewed.appended
            return fits_once and is_covered and viewed.sent > _MIN_SHARE * recorded.sent

        return [viewer for viewer in viewers if must_yield(self._rates[viewer])]
