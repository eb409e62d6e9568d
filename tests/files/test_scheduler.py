"""Runs the scheduler on a model of a switched network without multicast."""

from collections import Counter
from uuid import UUID

import pytest

from covey.errors import TransferError
from covey.files.manifest import BLOCK_SIZE, Entry, Kind, Manifest
from covey.files.scheduler import SLOTS, Receiver, Scheduler
from covey.files.wire import Phase, Report

SENDER = UUID(int=0)
BLOCKS = 120
STEP = 0.02


def manifest_of(blocks):
    return Manifest([Entry(b"", Kind.FILE, size=blocks * BLOCK_SIZE, content=b"h" * 32 * blocks)])


def simulate(count, *, rate=10, relay_speed=1.0, slow_port=1.0, stops_at=None, wifi=False):
    """Return the time in copies until all but the last machine are complete, and the copies that each has sent.

    A machine can send, and receive, `rate` blocks per second. Receivers pass blocks on `relay_speed` times as fast.
    """
    scheduler = Scheduler(SENDER, manifest_of(BLOCKS))
    receivers = [Receiver(UUID(int=number + 1), 0) for number in range(count)]
    scheduler.receivers = {one.uuid: one for one in receivers}
    odd = receivers[-1]
    flows = {}
    sent = Counter()
    for step in range(100_000):
        now = step * STEP
        if all(one.have == scheduler.manifest.all_blocks for one in receivers[:-1]):
            return now * rate / BLOCKS, {uuid: blocks / BLOCKS for uuid, blocks in sent.items()}
        stopped = odd.uuid if stops_at is not None and now > stops_at else None
        moving = [(one, job) for one, job in flows.values() if stopped not in (one.uuid, job.source)]
        uploads = Counter(job.source for _, job in moving)
        downloads = Counter(one for one, _ in moving)
        for receiver in receivers:
            receiver.is_on_wifi = wifi
            if receiver.uuid == stopped:
                continue
            report = Report(Phase.RECEIVING)
            for _, job in filter(lambda flow: flow[0] is receiver, moving):
                port = slow_port if receiver is odd else 1
                share = STEP * rate * min(1 / uploads[job.source], port / downloads[receiver])
                if job.source != SENDER:
                    share *= relay_speed
                sent[job.source] += share
                sent[job.number] += share
                if sent[job.number] >= len(job.batches):
                    report.gained.extend(number for batch in job.batches for number in batch)
                    report.ended.append(job.number)
            while receiver.orders:
                order = receiver.orders.popleft()
                if order.start is not None:
                    flows[order.start.number] = receiver, order.start
                elif order.cancel in flows:
                    report.ended.append(order.cancel)
            for number in report.ended:
                flows.pop(number, None)
                sent.pop(number, None)
            scheduler.handle_report(receiver, report, now)
        scheduler.plan(now)
    raise AssertionError("the transfer has stalled")


@pytest.mark.integration
@pytest.mark.parametrize(
    ("count", "trouble"), [(2, {}), (3, {}), (5, {}), (20, {}), (5, {"slow_port": 0.1}), (5, {"stops_at": 4})]
)
def test_receivers_pass_blocks_on_in_little_more_than_the_time_of_one_copy(count, trouble):
    copies, sent = simulate(count, **trouble)
    assert copies < 1.3
    assert sent[SENDER] < 1.15


@pytest.mark.integration
def test_the_sender_supplies_each_block_once_although_its_link_is_slow():
    _, sent = simulate(5, rate=1)
    assert sent[SENDER] < 1.03


@pytest.mark.integration
@pytest.mark.parametrize(("count", "relay_speed"), [(2, 3), (5, 10)])
def test_the_sender_supplies_each_block_once_although_the_receivers_have_faster_links(count, relay_speed):
    copies, sent = simulate(count, relay_speed=relay_speed)
    assert copies < 1.3
    assert sent[SENDER] < 1.15


def test_the_first_jobs_are_not_repeated_although_they_take_long():
    scheduler = Scheduler(SENDER, manifest_of(BLOCKS))
    receivers = [Receiver(UUID(int=number + 1), 0) for number in range(5)]
    scheduler.receivers = {one.uuid: one for one in receivers}
    for now in range(60):
        for receiver in receivers:
            scheduler.handle_report(receiver, Report(Phase.RECEIVING), now)
        scheduler.plan(now)
    blocks = [job.blocks for one in receivers for job in one.jobs.values()]
    assert len(blocks) == len(set(blocks)) == 2 * SLOTS


@pytest.mark.parametrize("slow_count", [2, 3])
def test_several_slow_machines_that_have_all_the_first_jobs_do_not_hold_up_another(slow_count):
    scheduler = Scheduler(SENDER, manifest_of(BLOCKS))
    receivers = [Receiver(UUID(int=number + 1), 0) for number in range(slow_count + 1)]
    scheduler.receivers = {one.uuid: one for one in receivers}
    for now, ready in ((0, receivers[:-1]), (10, receivers[:-1]), (20, receivers)):
        for receiver in ready:
            scheduler.handle_report(receiver, Report(Phase.RECEIVING), now)
        scheduler.plan(now)
    assert receivers[-1].jobs


def test_a_slow_machine_that_has_all_the_first_jobs_does_not_hold_up_another():
    scheduler = Scheduler(SENDER, manifest_of(BLOCKS))
    for now in (0, 10):
        latest = scheduler.receivers[UUID(int=now + 1)] = Receiver(UUID(int=now + 1), now)
        for receiver in scheduler.receivers.values():
            scheduler.handle_report(receiver, Report(Phase.RECEIVING), now)
        scheduler.plan(now)
        assert len(latest.jobs) == SLOTS


def test_a_machine_on_wifi_passes_nothing_on():
    _, sent = simulate(3, wifi=True)
    assert [source for source in sent if isinstance(source, UUID)] == [SENDER]


def test_a_report_of_a_block_that_does_not_exist_is_refused():
    with pytest.raises(TransferError):
        Scheduler(SENDER, manifest_of(1)).handle_report(
            Receiver(SENDER, 0), Report(Phase.RECEIVING, gained=[1 << 60]), 0
        )
