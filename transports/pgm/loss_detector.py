"""Tracks the missing packets from one source, and decides when to request them (RFC 3208 section 6.3).

The states of a missing packet::

    BACK_OFF ──time: ask──► WAIT_CONFIRM ──NCF──► WAIT_DATA ──data──► done
       ▲  │ └────────NCF (someone else asked)────────▲│
       │  └──── gives up after too long              ││
       └──────────────────── no answer in time ──────┴┘

Packets found missing together share one back-off, so that one NAK requests all of them. At most `MAX_ACTIVE` are
requested at a time; the others are stored as ranges, so that a gap of any size costs no memory or time at first.

A stored range is given up like a requested packet, but its time only runs while no repairs arrive. A source that is
still working through the gap may hold it for longer than this receiver's timeout, and announces what it has dropped.
"""

from bisect import bisect_right
from collections.abc import Callable, Collection
from itertools import islice
from math import inf
from operator import itemgetter
from typing import Final

from msgspec import Struct

from .settings import ReceiverSettings
from .timers import BackOff, RoundTrip, Timers

MAX_ACTIVE: Final = 512
"""Bounds the work that a single, possibly forged, packet can cause by revealing a large gap."""
_BACK_OFF, _WAIT_CONFIRM, _WAIT_DATA = range(3)
BACK_OFF_MAX: Final = 0.005
"""Longest random delay before a NAK; shorter once the round trip is known."""
_RECEIVERS: Final = 10
"""The number of receivers for which the delay is optimized (RFC 5401)."""
ANSWER_MAX: Final = 0.2
"""Longest wait for an NCF, and for RDATA after it (NAK_RPT_IVL, NAK_RDATA_IVL); the round trip shortens it."""
_CONFIRM_RETRIES: Final = 100
_REORDER_MAX: Final = 0.02
_REORDER_MARGIN: Final = 1.5
_REORDER_DECAY: Final = 0.95
_SLACK: Final = 0.125
"""Packets due within this many round trips are requested together: slow sources then get few, long NAKs."""
_SLACK_MAX: Final = 0.1
_MAX_SCANNED: Final = 256
_MAX_SUPPRESSIONS: Final = 3
_EXTENSION: Final = 2.0
_FIRST: Final = itemgetter(0)
_MERGE_WINDOW: Final = 0.05
"""Adjacent ranges found within this many seconds are merged, so that SPMs cannot create many of them."""
PAUSED: Final = inf
"""The `lag` of a receiver that has not read for a while, because its queue is full."""
_PAUSED_RETRY: Final = 0.5
"""Seconds between the requests of such a receiver. It cannot see whether they were answered."""


class _Missing(Struct):
    since: float
    state: int = _BACK_OFF
    asked_at: float = 0.0
    first_asked_at: float = 0.0
    suppressed_at: float = 0.0
    attempts: int = 0
    is_extended: bool = False
    """Whether the wait for the current answer was extended."""
    is_overtaken: bool = False
    """Whether that wait was shortened because answers to later requests have arrived."""
    suppressions: int = 0
    """How often other receivers' requests have postponed ours since our last one."""
    unconfirmed: int = 0
    unanswered: int = 0


class RepairStep(Struct):
    """The result of `LossDetector.handle_timer`."""

    ask: list[int] = []
    """Sequences to request now."""
    is_repeated: bool = False
    """Whether any of them is a retry of an unconfirmed request."""
    lost: list[int] = []
    """Sequences declared lost."""
    lost_before: int | None = None
    """If it is set, all missing packets before this sequence are declared lost too."""
    overdue: list[int] = []
    """Sequences whose repair was confirmed and has not arrived in time."""


class LossDetector:
    """Runs the NAK state machine for each missing packet from one source."""

    def __init__(self, settings: ReceiverSettings, random_bytes: Callable[[int], bytes]) -> None:
        self._settings = settings
        self._back_off = BackOff(BACK_OFF_MAX, _RECEIVERS, random_bytes)
        self._confirm = RoundTrip(ANSWER_MAX)
        self._data = RoundTrip(ANSWER_MAX)
        self._active: dict[int, _Missing] = {}
        self._timers: Timers[int] = Timers()
        self._ranges: list[tuple[int, int, float]] = []
        """(first, last, since), in order."""
        self._repaired_at = -inf
        self._paused_at = -inf
        self._detected_at = -1.0
        self._request_at = 0.0
        """When to request all packets found missing at `_detected_at`."""
        self._reorder = 0.0
        """Decaying estimate of the reordering delay, from packets that arrived late without a repair."""

    def __len__(self) -> int:
        return len(self._active)

    def __contains__(self, sequence: int) -> bool:
        return sequence in self._active

    @property
    def round_trip(self) -> float:
        """Smoothed time from NAK to repair, in seconds."""
        return self._data.smoothed

    def add(self, first: int, last: int, now: float) -> None:
        """Add the missing packets from `first` to `last`, which must be newer than all earlier ones."""
        room = MAX_ACTIVE - len(self._active)
        if self._ranges or last - first >= room:
            since = now
            continues_last = self._ranges and self._ranges[-1][1] == first - 1
            if continues_last and now - self._ranges[-1][2] < _MERGE_WINDOW:
                first, _, since = self._ranges.pop()
            self._ranges.append((first, last, since))
            self._admit(now)
        else:
            self._activate(first, last, now, now)

    def _activate(self, first: int, last: int, since: float, now: float) -> None:
        if now != self._detected_at:
            self._detected_at = now
            self._request_at = now + self._reorder + self._back_off.delay(self._confirm.smoothed)
        deadline = self._request_at
        for sequence in range(first, last + 1):
            self._active[sequence] = _Missing(since)
            self._timers.set(sequence, deadline)

    def _admit(self, now: float) -> None:
        while self._ranges and (room := MAX_ACTIVE - len(self._active)) > 0:
            first, last, since = self._ranges.pop(0)
            if last - first >= room:
                self._ranges.insert(0, (first + room, last, since))
                last = first + room - 1
            self._activate(first, last, max(since, self._repaired_at), now)

    def arrived(self, sequence: int, now: float, *, is_repair: bool) -> bool:
        """Remove `sequence`, which has arrived or never will; return whether it was missing."""
        missing = self._active.pop(sequence, None)
        if missing is None:
            return self._remove_from_range(sequence)
        self._timers.cancel(sequence)
        if is_repair:
            self._repaired_at = now
            self._reorder *= _REORDER_DECAY
            if missing.attempts == 1:
                self._data.measured(now - missing.asked_at)
            elif missing.attempts > 1:
                self._data.measured_ambiguously(now - missing.first_asked_at)
        elif missing.attempts == 0 or self._confirm.smoothed:
            late = (now - missing.since) * _REORDER_MARGIN
            self._reorder = min(max(self._reorder, late), _REORDER_MAX)
        if self._ranges:
            self._admit(now)
        return True

    def repaired(self, sequences: Collection[int], now: float) -> int:
        """Remove `sequences`, whose repairs have arrived; return how many of them were missing.

        Sources send repairs in request order. So if an earlier request is still unanswered, it or its repair was
        lost, and the wait for it can be shortened.
        """
        active = self._active
        requested = [
            (active[sequence].first_asked_at, sequence) for sequence in sequences if sequence in active
        ]
        count = sum([self.arrived(sequence, now, is_repair=True) for sequence in sequences])
        if requested:
            self._overtake(max(requested), now)
        return count

    def _overtake(self, newest: tuple[float, int], now: float) -> None:
        """Shorten the timeouts of the requests sent before `newest`, a (time, sequence) pair."""
        for sequence, missing in self._active.items():
            if missing.state == _BACK_OFF or missing.is_overtaken or (missing.asked_at, sequence) >= newest:
                continue
            missing.is_overtaken = True
            wait = self._data.minimum_wait(missing.unanswered + 1) if missing.state == _WAIT_DATA else 0.0
            self._timers.set(sequence, now + wait)

    def _remove_from_range(self, sequence: int) -> bool:
        """Remove `sequence` from its range; return False if it is in none."""
        index = bisect_right(self._ranges, sequence, key=_FIRST) - 1
        if index < 0:
            return False
        first, last, since = self._ranges[index]
        if sequence > last:
            return False
        rest = [(first, sequence - 1, since)] if first < sequence else []
        if sequence < last:
            rest.append((sequence + 1, last, since))
        self._ranges[index : index + 1] = rest
        return True

    def drop_before(self, sequence: int, now: float) -> None:
        """Remove all packets older than `sequence`."""
        for number in [other for other in self._active if other < sequence]:
            del self._active[number]
            self._timers.cancel(number)
        gone = bisect_right(self._ranges, sequence - 1, key=_FIRST)
        if gone:
            _, last, since = self._ranges[gone - 1]
            self._ranges[:gone] = [(sequence, last, since)] if last >= sequence else []
        self._admit(now)

    def drop_after(self, sequence: int) -> None:
        """Remove all packets newer than `sequence`."""
        for number in [other for other in self._active if other > sequence]:
            del self._active[number]
            self._timers.cancel(number)
        kept = bisect_right(self._ranges, sequence, key=_FIRST)
        del self._ranges[kept:]
        if kept and self._ranges[-1][1] > sequence:
            first, _, since = self._ranges.pop()
            self._ranges.append((first, sequence, since))

    def confirmed(self, sequence: int, now: float, *, is_ours: bool = True) -> None:
        """Handle an NCF for `sequence`: its repair will be sent in response to this receiver's request or another's.

        If no repair follows, confirmations are accepted only a few times, and postpone the next request for a limited
        time, so that forged ones cannot prevent it. The round trip is measured only with answers to our requests
        (`is_ours`).
        """
        missing = self._active.get(sequence)
        if missing is None or missing.is_overtaken:
            return
        wait = self._data.wait(missing.unanswered + 1)
        if missing.state == _BACK_OFF:
            # Another receiver has asked first, which suppresses our request.
            if missing.suppressions >= _MAX_SUPPRESSIONS:
                return
            missing.suppressions += 1
        elif missing.state == _WAIT_CONFIRM and missing.attempts == 1 and is_ours:
            # After a retry, it would be unclear which request was answered.
            self._confirm.measured(now - missing.asked_at)
        if missing.state != _WAIT_DATA:
            missing.state = _WAIT_DATA
            missing.suppressed_at = now
            missing.is_extended = False
        self._timers.set(sequence, min(now + wait, missing.suppressed_at + _EXTENSION * wait))

    def postpone(self, sequence: int, deadline: float) -> None:
        """Postpone the request for `sequence`, as if it had not been sent."""
        missing = self._active.get(sequence)
        if missing is not None:
            missing.state = _BACK_OFF
            missing.attempts = max(missing.attempts - 1, 0)
            self._timers.set(sequence, deadline)

    def expedite(self, sequences: range, now: float, factor: float = 1.0, *, again: bool = False) -> None:
        """Give the `sequences` that are backing off one shared back-off, `factor` times the usual length.

        With `again`, include those whose repair was confirmed.
        """
        deadline = 0.0
        for sequence in sequences:
            missing = self._active.get(sequence)
            if missing is None:
                continue
            asks_again = again and missing.state == _WAIT_DATA
            if missing.state == _BACK_OFF or asks_again:
                if not deadline:
                    deadline = now + self._reorder + self._back_off.delay(self._confirm.smoothed, factor)
                missing.state = _BACK_OFF
                self._timers.set(sequence, deadline)

    def mark_requested(self, sequences: range, now: float) -> None:
        """Record that the missing packets among `sequences` were covered by a request for their group."""
        for sequence in sequences:
            missing = self._active.get(sequence)
            if missing is not None and missing.state == _BACK_OFF:
                self._request(sequence, missing, now)

    def _request(self, sequence: int, missing: _Missing, now: float) -> None:
        missing.state = _WAIT_CONFIRM
        missing.is_extended = False
        missing.is_overtaken = False
        missing.attempts += 1
        missing.suppressions = 0
        missing.asked_at = now
        missing.first_asked_at = missing.first_asked_at or now
        self._timers.set(sequence, now + self._confirm.wait(missing.unconfirmed + 1))

    def oldest_confirmed(self) -> int | None:
        """Return a sequence whose repair we requested and the source confirmed, usually the oldest, or None."""
        for sequence, missing in islice(self._active.items(), _MAX_SCANNED):
            if missing.state == _WAIT_DATA and missing.attempts:
                return sequence
        return None

    def next_timer(self) -> float | None:
        """Return when `handle_timer` should be called."""
        due = self._timers.next()
        if due is None:
            return None
        oldest = next(iter(self._active.values()))
        return min(due, max(oldest.since, self._paused_at) + self._settings.give_up)

    def handle_timer(self, now: float, lag: float = 0.0) -> RepairStep:
        """Run the timers that are due at `now`; the caller must send NAKs for the result's `ask`.

        While the socket has a backlog, `lag` is the age in seconds of the last packet read. Timeouts are
        extended by it, because an overdue answer may be waiting in that backlog. With `PAUSED`, nothing times out.
        """
        step = RepairStep()
        if lag == PAUSED:
            self._paused_at = now
        self._expire(step, now)
        slack = min(self._data.smoothed * _SLACK, _SLACK_MAX)
        retry_at = 0.0
        for sequence in list(self._timers.due(now + slack)):
            missing = self._active[sequence]
            if missing.unconfirmed > _CONFIRM_RETRIES or missing.unanswered > self._settings.data_retries:
                del self._active[sequence]
                step.lost.append(sequence)
            elif missing.state == _BACK_OFF:
                self._request(sequence, missing, now)
                step.ask.append(sequence)
                step.is_repeated = step.is_repeated or missing.unconfirmed > 0
            elif lag == PAUSED:
                missing.state = _BACK_OFF
                self._timers.set(sequence, now + _PAUSED_RETRY)
            elif (excess := self._excess(missing, lag)) > 0:
                missing.is_extended = True
                self._timers.set(sequence, now + excess)
            else:
                if missing.state == _WAIT_CONFIRM:
                    missing.unconfirmed += 1
                else:
                    missing.unanswered += 1
                    step.overdue.append(sequence)
                missing.state = _BACK_OFF
                if not retry_at:  # One back-off for all lets one NAK request them.
                    retry_at = now + self._back_off.delay(self._confirm.smoothed)
                self._timers.set(sequence, retry_at)
        if step.lost:
            self._admit(now)
        step.ask.sort()
        step.lost.sort()
        return step

    def _excess(self, missing: _Missing, lag: float) -> float:
        """Return the part of `lag` that the wait for an answer did not include; 0.0 if it was extended already."""
        if not lag or missing.is_extended or missing.is_overtaken:
            return 0.0
        allowed = self._confirm if missing.state == _WAIT_CONFIRM else self._data
        return max(lag - allowed.smoothed, 0.0)

    def _expire(self, step: RepairStep, now: float) -> None:
        """Give up on the packets that have been missing for too long, which are always the oldest."""
        give_up = self._settings.give_up
        if now < self._paused_at + give_up:
            return
        for sequence, missing in self._active.items():
            if now < missing.since + give_up:
                break
            step.lost.append(sequence)
        for sequence in step.lost:
            del self._active[sequence]
            self._timers.cancel(sequence)
        for _, last, since in self._ranges:
            if now < max(since, self._repaired_at) + give_up:
                break
            step.lost_before = last + 1
        if step.lost_before is not None:
            self.drop_before(step.lost_before, now)
