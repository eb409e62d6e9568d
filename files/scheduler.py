"""Decides which machine fetches which blocks from whom. This does no I/O, and reads no clock.

A *pace* is the seconds that a MiB takes in one job. A *relay* is a receiver that passes blocks on.
"""

from collections import Counter, deque
from collections.abc import Callable, Collection, Iterator
from itertools import count, islice
from math import inf
from statistics import median_low
from typing import Final, NamedTuple
from uuid import UUID

from covey.errors import TransferError

from .block_sets import SEGMENT, in_one_and_in_several, numbers_in, segments_of, set_of
from .manifest import BLOCK_SIZE, Manifest
from .wire import MAX_JOB_BATCHES, Job, Order, Phase, Report

SLOTS: Final = 3
"""Jobs that a machine runs, and serves, at once. Two often end together, and leave a link idle until the next order."""
MAX_SILENCE: Final = 1.0
"""Seconds without a report, or without progress of its disk, after which the others stop counting on a machine."""
_MAX_JOBS: Final = 3 * SLOTS
"""The jobs of a machine including the slow ones, which take no slot."""
_OPEN_SEGMENTS: Final = 4
"""A machine's jobs come from the first few segments that it lacks, so that planning does not grow with the source."""
_JOB_TIME: Final = 0.1
"""Seconds that a job should take. Its blocks can be passed on only after it."""
_FIRST_PACE: Final = 2.0
"""The pace that is assumed until a job has ended. With less, the first jobs on a slow link would all be overdue, and
the sender would supply their blocks again."""
_OVERDUE: Final = 3
"""A job that takes this many times longer than is typical no longer reserves its source or its blocks."""
_SLOWER: Final = 2
_MIN_GAIN: Final = 0.5
"""A source is slow if another is `_SLOWER` times faster, and would save the machine `_MIN_GAIN` seconds. Equal links
differ by less, and so cost the sender no second copy."""
_PACE_LIFETIME: Final = 10.0
_PACE_LIFETIME_IN_JOBS: Final = 20
"""A pace is forgotten after that many seconds, and that many times its job's time. Its source is then tried again."""
_SENDER_SAMPLES: Final = 16
"""The sender's last jobs that show its typical pace. They vary widely, because TCP shares a full link unevenly."""
_ABANDONED: Final = 10
_MIN_ABANDONED_TIME: Final = 3.0
"""A job that takes that many times longer than expected, and at least this many seconds, gets another source."""
_SHUN_TIME: Final = 10.0


class _Offer(NamedTuple):
    """Blocks of one segment that a source could supply."""

    source: UUID
    segment: int
    blocks: int


class _RunningJob(NamedTuple):
    source: UUID
    segment: int
    blocks: int
    weight: float
    """Its size in MiB, but at least one, because a small job takes a round trip too."""
    started_at: float

    def pace_at(self, now: float) -> float:
        """Return its pace if it ended now."""
        return max(now - self.started_at, 1e-3) / self.weight


class _Measurement(NamedTuple):
    pace: float = 0.0
    expires_at: float = -inf

    def at(self, now: float) -> float:
        """Return the pace; 0 once it has expired."""
        return self.pace if now < self.expires_at else 0.0


_UNMEASURED: Final = _Measurement()


class Receiver:
    """What the sender knows of one call to a receiver.

    Attributes:
        report: its latest one.
        missing: the blocks that it lacks, as `segments_of` gives them; empty before its first report.
        orders: those that have yet to be sent. `on_order` is called for each new one.
        is_in_wave: whether it gets the wave, or is about to, and so needs no jobs.
        pace: that of its last job; 0 before the first.
        as_relay: the best pace at which it has lately supplied another machine.
    """

    def __init__(self, uuid: UUID, now: float, on_order: Callable[[], None] = lambda: None) -> None:
        self.uuid = uuid
        self.called_at = now
        self.heard_at: float | None = None
        self.report = Report(Phase.CHECKING)
        self.missing: dict[int, int] = {}
        self.missing_count = 0
        self.is_on_wifi = False
        self.is_in_wave = False
        self.orders: deque[Order] = deque()
        self.jobs: dict[int, _RunningJob] = {}
        self.cancelled: set[int] = set()
        self.pace = 0.0
        self.as_relay = _UNMEASURED
        self.shunned: dict[UUID, float] = {}
        """Until when it avoids each source that has failed it."""
        self._measurements: dict[UUID, _Measurement] = {}
        self._on_order = on_order

    def is_responsive(self, now: float) -> bool:
        """Whether both its process and its disk are working."""
        return self.heard_at is not None and now - self.heard_at + self.report.stalled < MAX_SILENCE

    def order(self, order: Order) -> None:
        """Queue an order."""
        self.orders.append(order)
        self._on_order()

    def set_missing(self, blocks: int) -> None:
        """Set the blocks that it lacks."""
        self.missing = segments_of(blocks)
        self.missing_count = blocks.bit_count()

    def gain(self, number: int) -> None:
        """Note that it has a block."""
        bit = 1 << number % SEGMENT
        segment = number - number % SEGMENT
        if self.missing.get(segment, 0) & bit:
            self.missing[segment] ^= bit
            self.missing_count -= 1
            if not self.missing[segment]:
                del self.missing[segment]

    def wanted(self) -> dict[int, int]:
        """Return the next segments with the blocks that it lacks, and that none of its jobs brings."""
        wanted = dict(islice(self.missing.items(), _OPEN_SEGMENTS))
        for job in self.jobs.values():
            if job.segment in wanted:
                wanted[job.segment] &= ~job.blocks
        return {segment: blocks for segment, blocks in wanted.items() if blocks}

    def measure(self, source: UUID, pace: float, seconds: float, now: float) -> _Measurement:
        """Note the pace of a job that has taken some seconds, and return the average for its source."""
        average = (pace + (self.measured_pace(source, now) or pace)) / 2
        lifetime = max(_PACE_LIFETIME, _PACE_LIFETIME_IN_JOBS * seconds)
        self._measurements[source] = _Measurement(average, now + lifetime)
        return self._measurements[source]

    def measured_pace(self, source: UUID, now: float) -> float:
        """Return the pace of its recent jobs from a source; 0 if there are none."""
        return self._measurements.get(source, _UNMEASURED).at(now)

    def paces(self, now: float) -> dict[UUID, float]:
        """Return the pace of each source that it has tried. A job that is still running shows the least it can be."""
        paces = {source: pace for source, (pace, until) in self._measurements.items() if now < until}
        for job in self.jobs.values():
            paces[job.source] = max(paces.get(job.source, 0.0), job.pace_at(now))
        return paces

    def slow_pace(self, other: float) -> float:
        """Return the pace above which a source is slow, given that of another source."""
        rounds = max(1.0, (self.report.needed - self.report.received) / BLOCK_SIZE / SLOTS)
        return max(_SLOWER * other, other + _MIN_GAIN / rounds)


class _Supply:
    """What the responsive receivers can pass on, or soon will, during one round of planning.

    Attributes:
        load: the jobs that each source serves, apart from overdue ones.
        slowest: the pace that the slowest job of each source has reached.
    """

    def __init__(
        self, responsive: list[Receiver], is_overdue: Callable[[_RunningJob], bool], now: float
    ) -> None:
        self.load = Counter[UUID]()
        self._now = now
        # On Wi-Fi, a block that is passed on would cross the air twice.
        relays = [one for one in responsive if not one.is_on_wifi]
        # A machine that has few blocks passes on what it can, to spare those that have many.
        relays.sort(key=lambda one: -one.missing_count)
        self.relays = {one.uuid: one for one in relays}
        self.slowest: dict[UUID, float] = {}
        self._awaited: dict[tuple[UUID, int], int] = {}
        self._totals: dict[int, tuple[int, int]] = {}
        for receiver in responsive:
            for job in receiver.jobs.values():
                self.slowest[job.source] = max(self.slowest.get(job.source, 0.0), job.pace_at(now))
                if not is_overdue(job):
                    self.add(receiver, job)

    def add(self, receiver: Receiver, job: _RunningJob) -> None:
        """Count a job against its source, and its blocks as those of its receiver."""
        self.load[job.source] += 1
        key = receiver.uuid, job.segment
        self._awaited[key] = self._awaited.get(key, 0) | job.blocks
        if receiver.uuid in self.relays and job.segment in self._totals:
            spread, common = self._totals[job.segment]
            self._totals[job.segment] = spread | job.blocks, common | spread & job.blocks

    def blocks_without(self, avoided: Collection[UUID], segment: int) -> tuple[int, int]:
        """Return the blocks that at least one of the other relays has or awaits, and those that several do."""
        if not avoided and segment in self._totals:
            return self._totals[segment]
        totals = in_one_and_in_several(
            ~relay.missing.get(segment, 0) | self._awaited.get((uuid, segment), 0)
            for uuid, relay in self.relays.items()
            if uuid not in avoided
        )
        if not avoided:
            self._totals[segment] = totals
        return totals

    def free_relays(self, avoided: Collection[UUID]) -> list[Receiver]:
        """Return the other relays that have a free slot, the least busy first."""
        free = (one for uuid, one in self.relays.items() if uuid not in avoided and self._has_slot(one))
        return sorted(free, key=lambda one: self.load[one.uuid])

    def _has_slot(self, relay: Receiver) -> bool:
        if relay.as_relay.at(self._now):
            return self.load[relay.uuid] < SLOTS
        # A relay is tried with one job, because a slow uplink that is full also slows what that machine receives.
        return not self.load[relay.uuid] and self.slowest.get(relay.uuid, inf) > _FIRST_PACE


class Scheduler:
    """Keeps the sender's link for the blocks that no receiver has, and lets relays supply all others unless slow.

    Attributes:
        is_sender_free: False while the wave needs the sender's link.
    """

    def __init__(self, sender: UUID, manifest: Manifest) -> None:
        self.receivers: dict[UUID, Receiver] = {}
        self.manifest = manifest
        self.is_sender_free = True
        self._sender = sender
        self._numbers = count()
        self._sender_paces = deque[float](maxlen=_SENDER_SAMPLES)
        self._sender_load = 0

    def handle_report(self, receiver: Receiver, report: Report, now: float) -> None:
        """Note a receiver's progress. Raises TransferError if the report is invalid."""
        if max(report.gained, default=-1) >= self.manifest.block_count:
            raise TransferError("it has reported a block that does not exist")
        if report.have or receiver.heard_at is None:
            receiver.set_missing(self.manifest.all_blocks & ~int.from_bytes(report.have, "little"))
        receiver.report = report
        receiver.heard_at = now
        for number in report.gained:
            receiver.gain(number)
        for number in report.ended:
            receiver.cancelled.discard(number)
            job = receiver.jobs.pop(number, None)
            if job is None:
                continue
            if job.blocks & receiver.missing.get(job.segment, 0):
                receiver.shunned[job.source] = now + _SHUN_TIME
                continue
            pace = job.pace_at(now)
            receiver.pace = pace
            if job.source == self._sender:
                pace /= _crowding(self._sender_load)
                self._sender_paces.append(pace)
            measurement = receiver.measure(job.source, pace, now - job.started_at, now)
            relay = self.receivers.get(job.source)
            if relay is not None and measurement.pace < (relay.as_relay.at(now) or inf):
                relay.as_relay = measurement

    def lacks_blocks(self, receiver: Receiver) -> bool:
        """Whether a receiver is ready for blocks, and needs some."""
        return receiver.report.phase == Phase.RECEIVING and bool(receiver.missing)

    def plan(self, now: float) -> None:
        """Order a job for each free slot for which there is a source."""
        responsive = [one for one in self.receivers.values() if one.is_responsive(now)]
        if not responsive:
            return
        typical = median_low([one.pace for one in responsive if one.pace] or [_FIRST_PACE])
        for receiver in responsive:
            self._cancel_hopeless(receiver, typical, now)
        # A machine with a slow disk gets jobs too, but nobody depends on them.
        heard = [one for one in self.receivers.values() if now - (one.heard_at or 0) < MAX_SILENCE]
        fetching = [one for one in heard if self.lacks_blocks(one) and not one.is_in_wave]
        if not fetching:
            return
        typical_from_sender = self._typical_sender_pace(responsive, typical)

        def is_overdue(job: _RunningJob) -> bool:
            pace = typical_from_sender if job.source == self._sender else typical
            return job.pace_at(now) >= _OVERDUE * pace

        supply = _Supply(responsive, is_overdue, now)
        if typical_from_sender == inf and not all(one.jobs for one in fetching):
            # The waiting machines may be the slow ones themselves. A few jobs with other blocks show that at no cost.
            jobs = (job for one in responsive for job in one.jobs.values() if job.source == self._sender)
            if now - min(job.started_at for job in jobs) >= _OVERDUE * _FIRST_PACE:
                supply.load[self._sender] -= SLOTS

        def rank(receiver: Receiver) -> tuple[int, bool, int]:
            # Slow machines come last, because they would take long to pass new blocks on.
            return len(receiver.jobs), receiver.pace > _OVERDUE * typical, -receiver.missing_count

        for _ in range(SLOTS):
            fetching = [one for one in sorted(fetching, key=rank) if self._assign(one, supply, now)]
        self._sender_load = supply.load[self._sender]

    def _typical_sender_pace(self, responsive: list[Receiver], typical: float) -> float:
        """Return the typical pace of the sender's jobs, which are slower than others because they share a full link."""
        if self._sender_paces:
            return median_low(self._sender_paces) * _crowding(self._sender_load)
        # If several machines wait for their first blocks, the sender's link may be slow, and repeats would fill it.
        waiting = sum(any(job.source == self._sender for job in one.jobs.values()) for one in responsive)
        return inf if waiting > 1 else typical

    def _next_sender_pace(self, receiver: Receiver, supply: _Supply, now: float) -> float:
        """Return the pace to expect of a further job from the sender; 0 if it should be tried."""
        load = supply.load[self._sender]
        if not self.is_sender_free:
            return inf
        typical = median_low(self._sender_paces or [inf])
        if pace := receiver.measured_pace(self._sender, now):
            # The machine's own link may have set its pace, and only the sender's gets crowded.
            return max(pace, min(pace, typical) * _crowding(load + 1))
        if any(job.source == self._sender for job in receiver.jobs.values()):
            return inf
        return 0.0 if load < SLOTS else typical * _crowding(load + 1)

    def _cancel_hopeless(self, receiver: Receiver, typical: float, now: float) -> None:
        for number, job in receiver.jobs.items():
            if job.source == self._sender or number in receiver.cancelled:
                continue
            source = self.receivers.get(job.source)
            pace = max(typical, receiver.pace)
            expected = pace * job.weight
            if source is not None and source.is_responsive(now):
                limit = max(_MIN_ABANDONED_TIME, _ABANDONED * expected)
            else:
                limit = _OVERDUE * expected
            if now - job.started_at > limit:
                receiver.cancelled.add(number)
                receiver.pace = 2 * pace  # The receiver's own link may be the slow one.
                receiver.order(Order(cancel=number))

    def _assign(self, receiver: Receiver, supply: _Supply, now: float) -> bool:
        """Order a job for a receiver, and return whether it had a free slot, and a source for it."""
        slow_pace = receiver.slow_pace(self._next_sender_pace(receiver, supply, now))
        far_too_slow = receiver.slow_pace(_OVERDUE * receiver.pace or inf)

        def takes_slot(job: _RunningJob) -> bool:
            pace = max(job.pace_at(now), receiver.measured_pace(job.source, now))
            return pace <= far_too_slow and (job.source == self._sender or pace <= slow_pace)

        slots_in_use = sum(map(takes_slot, receiver.jobs.values()))
        if slots_in_use >= SLOTS or len(receiver.jobs) >= _MAX_JOBS:
            return False
        wanted = receiver.wanted()
        if wanted:
            offers = self._offers(receiver, wanted, supply, slow_pace, now)
        else:
            offers = self._repeats(receiver, supply, slow_pace, now)
        offer = next((one for one in offers if one.blocks), None)
        if offer is not None:
            supply.add(receiver, self._start(receiver, offer, now))
        return offer is not None

    def _offers(
        self, receiver: Receiver, wanted: dict[int, int], supply: _Supply, slow_pace: float, now: float
    ) -> Iterator[_Offer]:
        """Yield each free source with what it should supply, the best first."""
        paces = receiver.paces(now)
        for uuid, relay in supply.relays.items():
            if relay is not receiver and not receiver.measured_pace(uuid, now):
                for_others = relay.as_relay.at(now) or supply.slowest.get(uuid, 0.0)
                paces[uuid] = max(paces.get(uuid, 0.0), for_others)
        slow = {uuid for uuid, pace in paces.items() if pace > slow_pace and uuid != self._sender}
        shunned = {uuid for uuid, until in receiver.shunned.items() if until > now}

        def from_sender(avoided: set[UUID]) -> Iterator[_Offer]:
            for segment, blocks in wanted.items():
                spread, _ = supply.blocks_without(avoided, segment)
                yield _Offer(self._sender, segment, blocks & ~spread)

        if self.is_sender_free and supply.load[self._sender] < SLOTS:
            yield from from_sender(shunned)

        avoided = slow | shunned
        free = supply.free_relays(avoided)
        if len(free) > 1:
            fastest = min(receiver.measured_pace(one.uuid, now) or inf for one in free)
            free.sort(key=lambda one: paces.get(one.uuid, 0.0) > _OVERDUE * fastest)
        for segment, blocks in wanted.items():
            _, common = supply.blocks_without(avoided, segment)
            for choice in (blocks & ~common, blocks):  # Rare blocks come first.
                for relay in free:
                    yield _Offer(relay.uuid, segment, choice & ~relay.missing.get(segment, 0))

        # The sender takes further jobs until they have made it nearly as slow as those relays.
        if slow:
            yield from from_sender(shunned)
            yield from from_sender(avoided)

    def _repeats(self, receiver: Receiver, supply: _Supply, slow_pace: float, now: float) -> Iterator[_Offer]:
        """Yield faster sources for the last jobs of a machine, so that a slow one does not delay its end."""
        jobs = receiver.jobs.values()
        for job in jobs:
            _, repeated = in_one_and_in_several(one.blocks for one in jobs if one.segment == job.segment)
            blocks = job.blocks & ~repeated & receiver.missing.get(job.segment, 0)
            for relay in supply.free_relays({job.source}):
                pace = receiver.measured_pace(relay.uuid, now) or inf
                if job.pace_at(now) > receiver.slow_pace(pace):
                    yield _Offer(relay.uuid, job.segment, blocks & ~relay.missing.get(job.segment, 0))
            if job.source != self._sender and job.pace_at(now) > slow_pace:
                yield _Offer(self._sender, job.segment, blocks)

    def _start(self, receiver: Receiver, offer: _Offer, now: float) -> _RunningJob:
        source, segment, offered = offer
        batches: list[list[int]] = []
        blocks = 0
        size = 0
        pace = max(receiver.pace, receiver.measured_pace(source, now)) or _FIRST_PACE
        wanted_batches = max(1, min(MAX_JOB_BATCHES, int(_JOB_TIME / pace)))
        while len(batches) < wanted_batches and offered & ~blocks:
            batch, batch_size = self.manifest.batch(segment + one for one in numbers_in(offered & ~blocks))
            batches.append(batch)
            blocks |= set_of([one - segment for one in batch])
            size += batch_size
        number = next(self._numbers)
        receiver.jobs[number] = _RunningJob(source, segment, blocks, max(1.0, size / BLOCK_SIZE), now)
        receiver.order(Order(start=Job(number, source, batches)))
        return receiver.jobs[number]


def _crowding(load: int) -> float:
    """Return how many times slower the sender's jobs are with this many of them than with `SLOTS`."""
    return max(1.0, load / SLOTS)
