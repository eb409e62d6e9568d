"""Shares the slots of one service among callers that know nothing of each other.

Calls and reservations get a slot in the order in which they began to wait, at whichever node. A granted slot is held
until its call arrives. If that takes more than a few round trips, the hold lapses, and the call may find no slot.
A caller that is late again and again would never get a contested slot, so its call may then wait here for the next.

Holding a slot leaves it idle for a round trip, which is too costly if calls are shorter than that. Such a service lets
as many calls queue as it can start within a few round trips, and returns those that wait longer after all.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from itertools import takewhile
from math import inf
from uuid import UUID

from covey import timeouts
from covey.timers import EarliestTimer

from .messages import MAX_CAPACITY, Grant, Release, Reserve
from .runner import MAX_PREFETCH, Execution, Runner
from .sender import Sender

_MAX_HOLD = 1.0
"""Seconds for which a slot is held at most for a caller that has been slow. Others may be waiting for it."""
_MAX_MISSES = 2
"""Lapsed holds in a row after which a late call may wait. The first may be an accident, and prolongs the second."""
_READER_CHECK_INTERVAL = 1.0
"""Seconds between checks for streams with silent readers. The silence itself lasts a minute by default."""


@dataclass(slots=True)
class _Reservation:
    """A caller's place in the queue. `since` is the loop time at which its oldest call began to wait."""

    uuid: UUID
    message: Reserve
    since: float


@dataclass(slots=True)
class _Hold:
    """The slots that one caller has been granted. Times are those of the event loop.

    Attributes:
        is_exclusive: whether they stay idle until its calls arrive.
        is_awaited: whether the caller has yet to react, even if the hold has lapsed.
        delay: the seconds that the caller took to react to its last grant.
        misses: how many of its holds in a row had lapsed by then.
        reservation: the one that was granted last.
    """

    reservation: _Reservation
    slots: int = 0
    is_exclusive: bool = False
    is_awaited: bool = False
    granted_at: float = -inf
    lapses_at: float = -inf
    delay: float = 0.0
    misses: int = 0


class Admission:
    """The reservations for one service, and the watch over its waiting calls."""

    def __init__(self, runner: Runner, sender: Sender) -> None:
        self._runner = runner
        self._sender = sender
        self._loop = asyncio.get_running_loop()
        self._reservations: dict[tuple[int, int], _Reservation] = {}
        """By `UUID.int` and number."""
        self._holds: dict[int, _Hold] = {}
        self._promised = 0
        """The slots of all holds, whether exclusive or not."""
        self._timer = EarliestTimer(self._review)

    def __len__(self) -> int:
        """Return the number of reservations that wait."""
        return len(self._reservations)

    def close(self) -> None:
        """Drop all reservations. Callers learn of that from the offers."""
        self._timer.cancel()
        self._runner.on_vacancy = None
        self._runner.held = 0

    def involves(self, uuid: UUID) -> bool:
        """Whether a peer has calls that wait for this service."""
        hold = self._holds.get(uuid.int)
        if hold is not None and hold.is_awaited and self._is_current(hold.reservation):
            return True
        return any(key[0] == uuid.int and self._is_current(one) for key, one in self._reservations.items())

    def _is_current(self, reservation: _Reservation) -> bool:
        """Whether its calls may still be waiting. A suspended caller cannot report that they have timed out."""
        silence = self._loop.time() - self._sender.heard_at(reservation.uuid)
        return silence < reservation.message.timeout

    # -- messages of callers

    def reserve(self, uuid: UUID, message: Reserve) -> None:
        """Grant slots, or report that the reservation has to wait."""
        now = self._loop.time()
        key = uuid.int, message.number
        self._reservations[key] = _Reservation(uuid, message, now - message.waited)
        self._runner.on_vacancy = self._grant
        self._grant()
        if key in self._reservations:
            self._sender.send(uuid, Grant(message.number, message.service, 0))
            self._timer.set(now + self._patience(uuid))

    def release(self, uuid: UUID, message: Release) -> None:
        """End a reservation, and free the slots for which the caller has no calls."""
        self._reservations.pop((uuid.int, message.number), None)
        if message.slots:
            self.claim(uuid, message.slots)
            self._runner.fill_slots()

    def claim(self, uuid: UUID, slots: int = 1) -> bool:
        """Use up slots that a caller was granted; return whether any were still held."""
        hold = self._holds.get(uuid.int)
        if hold is None:
            return False
        if hold.is_awaited:
            hold.is_awaited = False
            hold.delay = self._loop.time() - hold.granted_at
            hold.misses = 0 if hold.slots else hold.misses + 1
        if not hold.slots:
            return False
        self._resize(hold, max(0, hold.slots - slots))
        return True

    def grace(self, uuid: UUID) -> float:
        """Return the seconds for which a call that arrives now may wait, because its caller keeps missing its slots.

        That is as long as it has waited so far. The time thus doubles until it outlasts the calls that are running.
        """
        hold = self._holds.get(uuid.int)
        if hold is None:
            return 0.0
        is_late = hold.is_awaited and not hold.slots
        if not is_late or hold.misses + 1 < _MAX_MISSES:
            return 0.0
        return self._loop.time() - hold.reservation.since

    def note_progress(self, uuid: UUID) -> None:
        """Keep a caller's slots while its large request arrives."""
        hold = self._holds.get(uuid.int)
        if hold is not None and hold.slots:
            hold.lapses_at = self._loop.time() + self._hold_time(uuid, hold)

    def drop_reservations(self, uuid: UUID) -> None:
        """Forget the reservations and the holds of a peer that has exited."""
        self._reservations = {key: one for key, one in self._reservations.items() if key[0] != uuid.int}
        hold = self._holds.pop(uuid.int, None)
        if hold is not None:
            self._resize(hold, 0)

    # -- calls without a reservation

    def admits(self, uuid: UUID) -> bool:
        """Whether a call that could go to another provider would start here at once, or very soon."""
        runner = self._runner
        return len(runner.running) + len(runner.waiting) + runner.held < self._depth(uuid)

    def prefetch_limit(self, uuid: UUID, *, allow_queue: bool) -> int:
        """Return how many calls a caller may have open without a reservation; 0 if it must make one."""
        slots = self._runner.slots
        depth = self._depth(uuid)
        # Prefetched calls would overtake the reservations that wait, and long calls must not queue at all.
        if self._reservations or depth == slots:
            return 0
        return min(depth, slots + MAX_PREFETCH if allow_queue else slots, MAX_CAPACITY)

    def watch(self, execution: Execution, uuid: UUID, timeout: float, grace: float) -> None:
        """Look at a waiting call again after a few round trips and its `grace`, and before its timeout if not 0."""
        now = self._loop.time()
        # Half of the timeout is left, so that a call that is returned can still start elsewhere.
        due = now + min(self._patience(uuid) + grace, timeout / 2 or inf)
        self._timer.set(due)
        if self._runner.running and self._runner.may_block:
            execution.handle_delay()  # The timer cannot run while the handler computes.
        else:
            execution.overdue_at = due

    def _patience(self, uuid: UUID) -> float:
        return timeouts.SLOT.at(self._sender.fastest_round_trip(uuid))

    def _depth(self, uuid: UUID) -> int:
        """Return how many calls may run or wait here at once, if a peer could send its own elsewhere."""
        seconds = timeouts.QUEUED_WORK.at(self._sender.fastest_round_trip(uuid))
        return self._runner.slots * (1 + int(seconds / self._runner.peak_duration))

    # -- grants

    def _grant(self) -> None:
        """Give the free slots to the oldest reservations, unless calls have waited longer."""
        while self._reservations:
            key = min(self._reservations, key=lambda key: self._reservations[key].since)
            reservation = self._reservations[key]
            uuid = reservation.uuid
            depth = self._depth(uuid)
            free = depth - len(self._runner.running) - self._promised - self._calls_before(reservation.since)
            if free <= 0:
                return
            del self._reservations[key]
            message = reservation.message
            slots = min(message.slots, free)
            self._hold(reservation, slots, is_exclusive=depth == self._runner.slots)
            self._sender.send(uuid, Grant(message.number, message.service, slots))
        self._runner.on_vacancy = None

    def _calls_before(self, since: float) -> int:
        return sum(1 for _ in takewhile(lambda call: call.waiting_since <= since, self._runner.waiting))

    def _hold(self, reservation: _Reservation, slots: int, *, is_exclusive: bool) -> None:
        uuid = reservation.uuid
        hold = self._holds.setdefault(uuid.int, _Hold(reservation))
        hold.reservation = reservation
        total = hold.slots + slots
        self._resize(hold, 0)
        hold.is_exclusive = is_exclusive
        self._resize(hold, total)
        hold.is_awaited = True
        hold.granted_at = self._loop.time()
        hold.lapses_at = hold.granted_at + self._hold_time(uuid, hold)
        self._timer.set(hold.lapses_at)

    def _hold_time(self, uuid: UUID, hold: _Hold) -> float:
        """Return how long to wait for a caller. One that is always slow would otherwise never get a contested slot."""
        return 2 * self._patience(uuid) + min(2 * hold.delay, _MAX_HOLD)

    def _resize(self, hold: _Hold, slots: int) -> None:
        change = slots - hold.slots
        hold.slots = slots
        self._promised += change
        if hold.is_exclusive:
            self._runner.held += change

    # -- waits that last too long

    def _review(self) -> None:
        runner = self._runner
        now = self._loop.time()
        for hold in self._holds.values():
            if hold.slots and now >= hold.lapses_at:
                self._resize(hold, 0)
        self._handle_overdue(now)
        runner.fill_slots()
        self._end_unread_streams()

        times = [hold.lapses_at for hold in self._holds.values() if hold.slots]
        times += [execution.overdue_at for execution in runner.waiting]
        if runner.waiting or self._reservations:
            times.append(now + _READER_CHECK_INTERVAL)
        self._timer.set(min(times, default=inf))

    def _handle_overdue(self, now: float) -> None:
        runner = self._runner
        overdue = [execution for execution in runner.waiting if now >= execution.overdue_at]
        lacks_slots = len(runner.running) + runner.held >= runner.slots
        for execution in reversed(overdue):  # The end of an older one could start a newer one.
            if lacks_slots:
                execution.overdue_at = inf
                execution.handle_delay()
            else:
                # It has a slot, and only waits for its own iteration of the event loop.
                execution.overdue_at = now + timeouts.SLOT.seconds

    def _end_unread_streams(self) -> None:
        """Free the slots that calls wait for, if they are taken by streams whose readers have long been silent."""
        runner = self._runner
        reserved = sum(one.message.slots for one in self._reservations.values() if self._is_current(one))
        wanted = len(runner.waiting) + reserved
        if not wanted:
            return
        unread = [one for one in runner.running if one.is_streaming and one.has_silent_reader()]
        unread.sort(key=lambda execution: not execution.is_stopped)  # Those are about to free their slots.
        for execution in unread[:wanted]:
            execution.evict()
