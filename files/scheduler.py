"""Decides which machine fetches which blocks from whom. This does no I/O, and reads no clock."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterator
from itertools import count
from math import inf
from statistics import median_low
from typing import Final, NamedTuple
from uuid import UUID

from covey.errors import TransferError

from .block_sets import in_one_and_in_several, numbers_in, set_of
from .manifest import BLOCK_SIZE, Manifest
from .wire import MAX_JOB_BATCHES, Job, Order, Phase, Report

SLOTS: Final = 3
"""Jobs that a machine runs, and serves, at once. Two often end together, and leave a link idle until the next order."""
MAX_SILENCE: Final = 1.0
"""Seconds without a report, or without progress of its disk, after which the others stop counting on a machine."""
_JOB_TIME: Final = 0.1
"""Seconds that a job should take. Its blocks can be passed on only after it."""
_FIRST_PACE: Final = 2.0
"""Seconds that a MiB is assumed to take until a job has ended. With less, the first jobs on a slow link would all be
overdue, and the sender would supply their blocks again."""
_OVERDUE: Final = 3
"""A job that takes this many times longer than is typical no longer reserves its source or its blocks."""
_SENDER_SAMPLES: Final = 16
"""The sender's last jobs that show its typical pace. They vary widely, because TCP shares a full link unevenly."""
_ABANDONED: Final = 10
_MIN_ABANDONED_TIME: Final = 3.0
"""A job that takes that many times longer than expected, and at least this many seconds, gets another source."""
_SHUN_TIME: Final = 10.0


class _RunningJob(NamedTuple):
    source: UUID
    blocks: int
    weight: float
    """Its size in MiB, but at least one, because a small job takes a round trip too."""
    started_at: float


class Receiver:
    """What the sender knows of one call to a receiver.

    Attributes:
        report: its latest one.
        orders: those that have yet to be sent. `on_order` is called for each new one.
        is_in_wave: whether it gets the wave, or is about to, and so needs no jobs.
        pace: the seconds that a MiB has taken in its last job; 0 before the first.
    """

    def __init__(self, uuid: UUID, now: float, on_order: Callable[[], None] = lambda: None) -> None:
        self.uuid = uuid
        self.called_at = now
        self.heard_at: float | None = None
        self.report = Report(Phase.CHECKING)
        self.have = 0
        self.is_on_wifi = False
        self.is_in_wave = False
        self.orders: deque[Order] = deque()
        self.jobs: dict[int, _RunningJob] = {}
        self.cancelled: set[int] = set()
        self.pace = 0.0
        self.shunned: dict[UUID, float] = {}
        """Until when it avoids each source that has failed it."""
        self._on_order = on_order

    def is_responsive(self, now: float) -> bool:
        """Whether both its process and its disk are working."""
        return self.heard_at is not None and now - self.heard_at + self.report.stalled < MAX_SILENCE

    def order(self, order: Order) -> None:
        """Queue an order."""
        self.orders.append(order)
        self._on_order()


class _Supply:
    """What the responsive receivers can pass on, or soon will, during one round of planning.

    Attributes:
        load: the jobs that each source serves, apart from overdue ones.
    """

    def __init__(self, responsive: list[Receiver], is_overdue: Callable[[_RunningJob], bool]) -> None:
        self.load = Counter[UUID]()
        # On Wi-Fi, a block that is passed on would cross the air twice.
        self._sources = [one for one in responsive if not one.is_on_wifi]
        # A machine that has few blocks passes on what it can, to spare those that have many.
        self._sources.sort(key=lambda one: one.have.bit_count())
        self._blocks = {one.uuid: one.have for one in self._sources}
        self._spread, self._common = in_one_and_in_several(self._blocks.values())
        for receiver in responsive:
            for job in receiver.jobs.values():
                if not is_overdue(job):
                    self.add(receiver, job)

    def add(self, receiver: Receiver, job: _RunningJob) -> None:
        """Count a job against its source, and its blocks as those of its receiver."""
        self.load[job.source] += 1
        if receiver.uuid in self._blocks:
            self._blocks[receiver.uuid] |= job.blocks
            self._common |= self._spread & job.blocks
            self._spread |= job.blocks

    def blocks_without(self, shunned: set[UUID]) -> tuple[int, int]:
        """Return the blocks that at least one of the other sources has or awaits, and those that several do."""
        if not shunned:
            return self._spread, self._common
        return in_one_and_in_several(blocks for uuid, blocks in self._blocks.items() if uuid not in shunned)

    def free_sources(self) -> list[Receiver]:
        """Return the sources that have a free slot, the least busy first."""
        free = (one for one in self._sources if self.load[one.uuid] < SLOTS)
        return sorted(free, key=lambda one: self.load[one.uuid])


class Scheduler:
    """Keeps the sender's link for the blocks that no receiver has, and lets receivers supply all others.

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

    def handle_report(self, receiver: Receiver, report: Report, now: float) -> None:
        """Note a receiver's progress. Raises TransferError if the report is invalid."""
        if max(report.gained, default=-1) >= self.manifest.block_count:
            raise TransferError("it has reported a block that does not exist")
        receiver.report = report
        receiver.heard_at = now
        if report.have or report.gained:
            receiver.have |= int.from_bytes(report.have, "little") & self.manifest.all_blocks
            receiver.have |= set_of(report.gained)
        for number in report.ended:
            receiver.cancelled.discard(number)
            job = receiver.jobs.pop(number, None)
            if job is None:
                continue
            if job.blocks & ~receiver.have:
                receiver.shunned[job.source] = now + _SHUN_TIME
                continue
            receiver.pace = max(now - job.started_at, 1e-3) / job.weight
            if job.source == self._sender:
                self._sender_paces.append(receiver.pace)

    def lacks_blocks(self, receiver: Receiver) -> bool:
        """Whether a receiver is ready for blocks, and needs some."""
        return receiver.report.phase == Phase.RECEIVING and receiver.have != self.manifest.all_blocks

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
        idle = [
            one for one in heard if self.lacks_blocks(one) and not one.is_in_wave and len(one.jobs) < SLOTS
        ]
        if not idle:
            return
        typical_from_sender = self._sender_pace(responsive, typical)

        def is_overdue(job: _RunningJob) -> bool:
            pace = typical_from_sender if job.source == self._sender else typical
            return now - job.started_at >= _OVERDUE * pace * job.weight

        supply = _Supply(responsive, is_overdue)
        if typical_from_sender == inf and not all(one.jobs for one in idle):
            # The waiting machines may be the slow ones themselves. A few jobs with other blocks show that at no cost.
            jobs = (job for one in responsive for job in one.jobs.values() if job.source == self._sender)
            if now - min(job.started_at for job in jobs) >= _OVERDUE * _FIRST_PACE:
                supply.load[self._sender] -= SLOTS

        def rank(receiver: Receiver) -> tuple[int, bool, int]:
            # Slow machines come last, because they would take long to pass new blocks on.
            return len(receiver.jobs), receiver.pace > _OVERDUE * typical, receiver.have.bit_count()

        for _ in range(SLOTS):
            idle = sorted((one for one in idle if len(one.jobs) < SLOTS), key=rank)
            idle = [one for one in idle if self._assign(one, supply, now)]

    def _sender_pace(self, responsive: list[Receiver], typical: float) -> float:
        """Return the typical pace of the sender's jobs, which are slower than others because they share a full link."""
        if self._sender_paces:
            return median_low(self._sender_paces)
        # If several machines wait for their first blocks, the sender's link may be slow, and repeats would fill it.
        waiting = sum(any(job.source == self._sender for job in one.jobs.values()) for one in responsive)
        return inf if waiting > 1 else typical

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
        """Order a job for a receiver, and return whether there was a source for one."""
        wanted = self.manifest.all_blocks & ~receiver.have
        for job in receiver.jobs.values():
            wanted &= ~job.blocks
        shunned = {uuid for uuid, until in receiver.shunned.items() if until > now}
        for source, offered in self._offers(wanted, supply, shunned):
            if offered:
                supply.add(receiver, self._start(receiver, source, offered, now))
                return True
        return False

    def _offers(self, wanted: int, supply: _Supply, shunned: set[UUID]) -> Iterator[tuple[UUID, int]]:
        """Yield each free source with what it should supply, the best first."""
        spread, common = supply.blocks_without(shunned)
        if self.is_sender_free and supply.load[self._sender] < SLOTS:
            yield self._sender, wanted & ~spread
        free = [one for one in supply.free_sources() if one.uuid not in shunned]
        for blocks in (wanted & ~common, wanted):  # Rare blocks come first.
            for source in free:
                yield source.uuid, blocks & source.have

    def _start(self, receiver: Receiver, source: UUID, offered: int, now: float) -> _RunningJob:
        batches: list[list[int]] = []
        blocks = 0
        size = 0
        wanted_batches = max(1, min(MAX_JOB_BATCHES, int(_JOB_TIME / (receiver.pace or _FIRST_PACE))))
        while len(batches) < wanted_batches and offered & ~blocks:
            batch, batch_size = self.manifest.batch(numbers_in(offered & ~blocks))
            batches.append(batch)
            blocks |= set_of(batch)
            size += batch_size
        number = next(self._numbers)
        receiver.jobs[number] = _RunningJob(source, blocks, max(1.0, size / BLOCK_SIZE), now)
        receiver.order(Order(start=Job(number, source, batches)))
        return receiver.jobs[number]
