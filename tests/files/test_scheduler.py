"""Runs the scheduler on a model of a switched network without multicast."""

from collections import Counter
from uuid import UUID

import pytest

from covey.errors import TransferError
from covey.files.block_sets import SEGMENT, joined, set_of
from covey.files.manifest import BLOCK_SIZE, Entry, Kind, Manifest
from covey.files.scheduler import SLOTS, Receiver, Scheduler
from covey.files.wire import Phase, Report

SENDER = UUID(int=0)
BLOCKS = 120
STEP = 0.02


def manifest_of(blocks):
    return Manifest([Entry(b"", Kind.FILE, size=blocks * BLOCK_SIZE, content=b"h" * 32 * blocks)])


def port_share(job, jobs, limits, port):
    """Return what a job gets of its receiver's port, which is shared evenly as far as each job's source allows."""
    for position, limit in enumerate(sorted(limits[one.source] for one in jobs)):
        even = port / (len(jobs) - position)
        if limit >= even:
            return min(even, limits[job.source])
        port -= limit
    return limits[job.source]


def simulate(
    count, *, rate=10, relay_speed=1.0, slow_port=1.0, stops_at=None, wifi=False, uplinks=(), complete=0
):
    """Return the time in copies until the machines without trouble are complete, and the copies that each has sent.

    A machine can send, and receive, `rate` blocks per second. Receivers pass blocks on `relay_speed` times as fast.
    `uplinks` has factors for what the sender and the first receivers can send. The first `complete` lack nothing.
    """
    scheduler = Scheduler(SENDER, manifest_of(BLOCKS))
    receivers = [Receiver(UUID(int=number + 1), 0) for number in range(count)]
    scheduler.receivers = {one.uuid: one for one in receivers}
    odd = receivers[-1]
    healthy = receivers if slow_port == 1 and stops_at is None else receivers[:-1]
    uplinks = {UUID(int=number): factor for number, factor in enumerate(uplinks)}
    for number, receiver in enumerate(receivers):
        have = b"\xff" * BLOCKS if number < complete else b""
        scheduler.handle_report(receiver, Report(Phase.RECEIVING, have=have), 0)
    flows = {}
    sent = Counter()
    for step in range(100_000):
        now = step * STEP
        if not any(one.missing for one in healthy):
            return now * rate / BLOCKS, {uuid: blocks / BLOCKS for uuid, blocks in sent.items()}
        stopped = odd.uuid if stops_at is not None and now > stops_at else None
        moving = [
            (one, job) for one, job in flows.values() if one.missing and stopped not in (one.uuid, job.source)
        ]
        uploads = Counter(job.source for _, job in moving)
        limits = {source: uplinks.get(source, 1) / jobs for source, jobs in uploads.items()}
        for receiver in receivers:
            receiver.is_on_wifi = wifi
            if receiver.uuid == stopped:
                continue
            report = Report(Phase.RECEIVING, needed=receiver.missing_count * BLOCK_SIZE)
            jobs = [job for one, job in moving if one is receiver]
            for job in jobs:
                port = slow_port if receiver is odd else 1
                share = STEP * rate * port_share(job, jobs, limits, port)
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


@pytest.mark.integration
@pytest.mark.parametrize(
    ("count", "complete", "uplinks", "most_copies", "most_sent"),
    [
        pytest.param(2, 1, (1, 0.1), 1.2, 1.1, id="a slow machine is complete"),
        pytest.param(2, 1, (1, 0.25), 1.2, 1.1, id="a rather slow machine is complete"),
        pytest.param(2, 1, (1, 1), 1.2, 0.1, id="an equal machine is complete"),
        pytest.param(2, 1, (0.01, 1), 1.2, 0.03, id="the sender is slow"),
        pytest.param(3, 2, (0.01, 0.05, 1), 1.3, 0.03, id="only one of three sources is fast"),
        pytest.param(3, 0, (10, *[0.1] * 3), 1.2, 3.3, id="all uplinks are slow"),
        pytest.param(8, 0, (10, *[0.1] * 8), 1.3, 8.5, id="many uplinks are slow"),
        pytest.param(5, 0, (1, 0.1), 1.5, 1.4, id="one uplink is slow"),
        pytest.param(10, 0, (1, *[0.1] * 10), 6, 6, id="slow uplinks together are faster than the sender"),
    ],
)
def test_sources_are_chosen_by_their_pace(count, complete, uplinks, most_copies, most_sent):
    copies, sent = simulate(count, complete=complete, uplinks=uplinks)
    assert copies < most_copies
    assert sent.get(SENDER, 0) < most_sent


def test_a_machine_gets_the_few_blocks_that_it_lacks_from_all_over_a_large_source():
    blocks = 10 * SEGMENT + 1
    lacking = list(range(0, blocks, SEGMENT // 2))
    scheduler = Scheduler(SENDER, manifest_of(blocks))
    receiver = scheduler.receivers[UUID(int=1)] = Receiver(UUID(int=1), 0)
    have = (scheduler.manifest.all_blocks ^ set_of(lacking)).to_bytes(blocks, "little")
    scheduler.handle_report(receiver, Report(Phase.RECEIVING, have=have), 0)
    assert joined(receiver.missing) == set_of(lacking)
    fetched = []
    for _ in lacking:
        scheduler.plan(0)
        while receiver.orders:
            job = receiver.orders.popleft().start
            gained = [number for batch in job.batches for number in batch]
            scheduler.handle_report(receiver, Report(Phase.RECEIVING, gained=gained, ended=[job.number]), 0)
            fetched += gained
    assert fetched == lacking
    assert not scheduler.lacks_blocks(receiver)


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
