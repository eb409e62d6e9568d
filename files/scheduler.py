"""Decides which machine fetches which blocks from whom. This does no I/O, and reads no clock."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from itertools import count
from typing import Final, NamedTuple
from uuid import UUID

from covey.errors import TransferError

from .block_sets import in_one_and_in_several, numbers_in, set_of
from .manifest import BLOCK_SIZE, Manifest
from .wire import MAX_JOB_BATCHES, Job, Order, Phase, Report

SLOTS: Final = 2
"""Jobs that a machine runs, and serves, at once. The second keeps a link busy while the first is reported."""
MAX_SILENCE: Final = 1.0
"""Seconds without a report, or without progress of its disk, after which the others stop counting on a machine."""
_JOB_TIME: Final = 0.1
"""Seconds that a job should take. Its blocks can be passed on only after it."""
_FIRST_PACE: Final = 0.3
_OVERDUE: Final = 3
"""A job that takes this many times longer than is typical no longer reserves its source or its blocks."""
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
        pace: the seconds that a MiB has taken in its last job.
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
        self.pace = _FIRST_PACE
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
            else:
                receiver.pace = max(now - job.started_at, 1e-3) / job.weight

    def lacks_blocks(self, receiver: Receiver) -> bool:
        """Whether a receiver is ready for blocks, and needs some."""
        return receiver.report.phase == Phase.RECEIVING and receiver.have != self.manifest.all_blocks

    def plan(self, now: float) -> None:
        """Order a job for each free slot for which there is a source."""
        responsive = [one for one in self.receivers.values() if one.is_responsive(now)]
        if not responsive:
            return
        typical = sorted(one.pace for one in responsive)[(len(responsive) - 1) // 2]
        for receiver in responsive:
            self._cancel_hopeless(receiver, typical, now)
        # A machine with a slow disk gets jobs too, but nobody depends on them.
        heard = [one for one in self.receivers.values() if now - (one.heard_at or 0) < MAX_SILENCE]
        idle = [
            one for one in heard if self.lacks_blocks(one) and not one.is_in_wave and len(one.jobs) < SLOTS
        ]
        if not idle:
            return
        # On Wi-Fi, a block that is passed on crosses the air twice.
        sources = [one for one in responsive if not one.is_on_wifi]
        timely = [
            (receiver, job)
            for receiver in responsive
            for job in receiver.jobs.values()
            if now - job.started_at < _OVERDUE * typical * job.weight
        ]
        load = Counter(job.source for _, job in timely)
        for _ in range(SLOTS):
            # The fastest machines come first, because they pass new blocks on soonest.
            for receiver in sorted(
                idle, key=lambda one: (len(one.jobs), one.pace > _OVERDUE * typical, one.have.bit_count())
            ):
                if len(receiver.jobs) < SLOTS and (job := self._assign(receiver, sources, timely, load, now)):
                    timely.append((receiver, job))
                    load[job.source] += 1

    def _cancel_hopeless(self, receiver: Receiver, typical: float, now: float) -> None:
        for number, job in receiver.jobs.items():
            if job.source == self._sender or number in receiver.cancelled:
                continue
            source = self.receivers.get(job.source)
            expected = max(typical, receiver.pace) * job.weight
            if source is not None and source.is_responsive(now):
                limit = max(_MIN_ABANDONED_TIME, _ABANDONED * expected)
            else:
                limit = _OVERDUE * expected
            if now - job.started_at > limit:
                receiver.cancelled.add(number)
                receiver.pace *= 2  # The receiver's own link may be the slow one.
                receiver.order(Order(cancel=number))

    def _assign(
        self,
        receiver: Receiver,
        sources: list[Receiver],
        timely: list[tuple[Receiver, _RunningJob]],
        load: Counter[UUID],
        now: float,
    ) -> _RunningJob | None:
        wanted = self.manifest.all_blocks & ~receiver.have
        for job in receiver.jobs.values():
            wanted &= ~job.blocks
        usable = {one.uuid: one for one in sources if receiver.shunned.get(one.uuid, now) <= now}
        awaited = [job.blocks for fetcher, job in timely if fetcher.uuid in usable]
        spread, common = in_one_and_in_several([one.have for one in usable.values()] + awaited)
        if self.is_sender_free and load[self._sender] < SLOTS and wanted & ~spread:
            return self._start(receiver, self._sender, wanted & ~spread, now)
        # Rare blocks come first, and a machine that has few passes on what it can, to spare those that have many.
        free = [one for one in usable.values() if load[one.uuid] < SLOTS]
        free.sort(key=lambda one: (load[one.uuid], one.have.bit_count()))
        for blocks in (wanted & ~common, wanted):
            for source in free:
                if offered := blocks & source.have:
                    return self._start(receiver, source.uuid, offered, now)
        return None

    def _start(self, receiver: Receiver, source: UUID, offered: int, now: float) -> _RunningJob:
        batches: list[list[int]] = []
        blocks = 0
        size = 0
        wanted_batches = max(1, min(MAX_JOB_BATCHES, int(_JOB_TIME / receiver.pace)))
        while len(batches) < wanted_batches and offered & ~blocks:
            batch, batch_size = self.manifest.batch(numbers_in(offered & ~blocks))
            batches.append(batch)
            blocks |= set_of(batch)
            size += batch_size
        number = next(self._numbers)
        receiver.jobs[number] = _RunningJob(source, blocks, max(1.0, size / BLOCK_SIZE), now)
        receiver.order(Order(start=Job(number, source, batches)))
        return receiver.jobs[number]
