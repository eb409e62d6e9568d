"""A feed delivers every frame once and in order, whatever happens to its datagrams."""

from copy import copy
from random import Random

import pytest

from covey.mesh.topics.log.frames import ReceiverReport, Status
from covey.mesh.topics.multicast import tuning
from covey.mesh.topics.multicast.remote_receiver import FallbackReason, RemoteReceiver
from covey.mesh.topics.multicast.sender import _split
from covey.mesh.topics.multicast.wire import ASK, DATAGRAM, FIRST, HEARTBEAT, MAX_AHEAD, MIN_WINDOW
from tests.marks import further_seeds_repeat
from tests.mesh.topics.multicast.simulation import Simulation, split

SIZES = (0, 30, 1024, 1400, 5000, 20_000, 70_000, 200_000)


@pytest.mark.parametrize("seed", further_seeds_repeat(range(12), first=4))
def test_frames_keep_their_order_under_all_faults(seed):
    feed = Simulation(4, seed=seed, is_protected=seed % 3 > 0, window=(MIN_WINDOW, 2048)[seed % 2])
    choose, chance = feed.random.choice, feed.random.random
    for _ in range(300):
        member, action = choose(feed.subscribers), chance()
        if action < 0.6:
            feed.publish(choose(SIZES))
        elif action < 0.75:
            if member.member is None:
                feed.offer(member, admit=chance() < 0.3)
            elif chance() < 0.15:
                feed.dismiss(member)
        elif action < 0.82:
            member.loss, member.lag, member.is_stalled = (
                choose((0, 0, 0.05, 0.4, 1)),
                choose((1, 1, 30)),
                chance() < 0.2,
            )
            feed.reordering = choose((0, 0.2))
        else:
            feed.step(choose((1, 3, 40)))
    for member in feed.subscribers:
        member.is_stalled = False
    feed.finish()
    feed.run_until(lambda: feed.sender.is_reported)
    assert len(feed.sent) > 50


def test_a_request_for_reports_goes_ahead_of_data_even_just_after_a_heartbeat():
    feed = Simulation().start()
    feed.stream(2)
    feed.run_until(lambda: DATAGRAM.unpack_from(feed.sent[-1])[2] == HEARTBEAT)
    feed.sender.request_reports()
    feed.sender.queue.add(bytes(100_000), 2, 0)
    assert DATAGRAM.unpack_from(feed.sender.next_datagrams())[2] == HEARTBEAT


def test_a_long_frame_needs_one_request_per_window_and_no_heartbeat():
    feed = Simulation(window=178).start()
    feed.sender.is_current = True
    for _ in range(3):  # The window grows during the first.
        feed.sent.clear()
        feed.publish(1_000_000)
        feed.step(90)
    flags = [DATAGRAM.unpack_from(split(run)[-1])[2] & (ASK | HEARTBEAT) for run in feed.sent]
    assert flags == [0, 0, 0, ASK] * 4


@pytest.mark.parametrize("carry", [1 << 8, 1 << 32])
@pytest.mark.parametrize("count", [2, 3, 44])
def test_the_datagrams_of_a_record_are_numbered_across_a_carry(carry, count):
    flags = [FIRST, *bytes(count - 2), ASK]
    for first in range(carry - count, carry + 1):
        expected = [DATAGRAM.pack(7, first + index, flags[index]) + bytes([index]) for index in range(count)]
        assert _split(7, first, bytes(range(count)), 1, ASK) == b"".join(expected)


def test_a_member_that_hears_no_probe_holds_up_the_others_on_a_busy_link_too():
    feed = Simulation()
    feed.subscribers[0].loss = 1
    for subscriber in feed.subscribers:
        feed.offer(subscriber, admit=True)
    feed.stream(1, steps=4)
    failed = [
        member for _ in range(tuning.MAX_DELAYING_TICKS + 1) for member in feed.sender.tick(is_link_busy=True)
    ]
    assert failed == [feed.subscribers[0].member]


@pytest.mark.parametrize(("members", "loss", "limit"), [(12, 0, 1.2), (17, 0, 1.2), (12, 0.05, 2.0)])
def test_one_copy_serves_all_members(members, loss, limit):
    feed = Simulation(members).start()
    for subscriber in feed.subscribers:
        subscriber.loss = loss
    feed.wire_bytes = 0
    feed.stream(400)
    feed.finish()
    assert feed.wire_bytes < limit * 400 * 1024
    assert len(feed.admitted) == members


@pytest.mark.parametrize(("loss", "failures"), [(0.2, []), (0.6, [FallbackReason.LOSSY])])
def test_a_member_leaves_if_it_loses_most_datagrams_even_with_the_smallest_window(loss, failures):
    feed = Simulation(1).start()
    (subscriber,) = feed.subscribers
    subscriber.loss = loss
    feed.stream(30, 200_000)
    feed.finish()
    assert subscriber.failures == failures


@pytest.mark.parametrize("is_protected", [False, True])
def test_a_dismissed_member_takes_no_datagrams_that_overtake_its_dismissal(is_protected):
    feed = Simulation(is_protected=is_protected).start()
    feed.stream(3)
    feed.subscribers[0].lag = 20
    feed.dismiss(feed.subscribers[0])
    feed.stream(3)
    feed.finish()


def test_a_loss_at_the_end_is_repaired_without_further_messages():
    feed = Simulation().start()
    feed.stream(3)
    feed.subscribers[0].loss = 1
    feed.publish()
    feed.subscribers[0].loss = 0
    assert feed.finish() < 0.25
    assert len(feed.admitted) == 4


@pytest.mark.parametrize("victims", [1, 4])
@pytest.mark.parametrize("moment", range(0, 100, 24))
def test_a_cut_delays_messages_by_little_more_than_a_second(victims, moment):
    feed = Simulation().start()
    feed.stream(1 + moment // 2)
    cut = feed.subscribers[:victims]
    for member in cut:
        member.loss = 1
    feed.stream(125)
    assert [member.failures for member in cut] == [[FallbackReason.CUT]] * victims
    assert feed.finish() < 0.02
    assert len(feed.admitted) == 4 - victims


@pytest.mark.parametrize("admit", [False, True])
def test_a_subscriber_that_hears_no_probe_stays_on_its_connection(admit):
    feed = Simulation(2)
    deaf, other = feed.subscribers
    deaf.loss = 1
    for subscriber in feed.subscribers:
        feed.offer(subscriber, admit=admit)
    feed.publish()
    assert feed.finish() < (0.5 if admit else 0.02)
    feed.run_until(lambda: deaf.failures, seconds=35)
    assert (deaf.failures, feed.admitted) == ([FallbackReason.UNREACHED], [other])


def test_an_offer_stays_open_at_little_cost_until_multicast_works():
    feed = Simulation(1)
    (member,) = feed.subscribers
    member.loss = 1
    feed.offer(member)
    feed.step(2000)
    assert member.member.seems_unreached
    assert len(feed.sent) < 100
    member.loss = 0
    assert feed.run_until(lambda: feed.admitted) < 0.3


@pytest.mark.parametrize("stalled", [1, 3])
def test_stalled_members_hold_up_the_others_only_briefly(stalled):
    feed = Simulation(window=200).start()
    for subscriber in feed.subscribers[:stalled]:
        subscriber.is_stalled = True
    feed.stream(10, 100_000)
    assert feed.finish(feed.subscribers[stalled:]) < 0.6
    for subscriber in feed.subscribers[:stalled]:
        assert subscriber.failures == [FallbackReason.SLOW]
        subscriber.is_stalled = False
    feed.finish()


@pytest.mark.parametrize("has_answered", [True, False])
def test_a_pause_of_the_publisher_counts_only_against_members_that_owed_a_report(has_answered):
    feed = Simulation(window=MIN_WINDOW).start()
    late = feed.subscribers[0]
    feed.publish(2_000_000)
    late.is_stalled = True
    feed.step()
    feed.sender.tick()
    late.is_stalled = not has_answered
    feed.step()
    late.is_stalled = True
    feed.step()
    assert feed.sender.tick(tuning.MAX_DELAYING_TICKS) == ([] if has_answered else [late.member])


def test_a_member_is_not_dismissed_for_a_window_that_an_early_stall_has_kept_small():
    feed = Simulation(window=819).start()
    for subscriber in feed.subscribers:
        subscriber.reads_per_step = 1
    feed.stream(8, 1_000_000, steps=0)
    feed.subscribers[0].is_stalled = True
    feed.step(10)
    feed.subscribers[0].is_stalled = False
    feed.finish()
    assert len(feed.admitted) == 4


def test_the_window_follows_the_room_that_a_member_reports():
    feed = Simulation(1, window=178).start()
    (subscriber,) = feed.subscribers
    for room in (178, 819, 178):
        subscriber.receiver.window = room
        feed.stream(3, 2_000_000)
        feed.finish()
        assert subscriber.member.window == room


def test_a_short_stall_within_the_window_costs_nothing():
    feed = Simulation().start()
    feed.subscribers[0].is_stalled = True
    feed.stream(80)
    feed.subscribers[0].is_stalled = False
    feed.finish()
    assert len(feed.admitted) == 4


def test_the_feed_keeps_the_pace_of_slow_members_without_loss():
    feed = Simulation(window=MIN_WINDOW).start()
    for subscriber in feed.subscribers:
        subscriber.reads_per_step = 1
    feed.stream(20, 200_000, steps=0)
    assert len(feed.sender.queue) > 10
    feed.finish()
    assert len(feed.admitted) == 4
    assert feed.wire_bytes < 1.05 * 20 * 200_000


@pytest.mark.parametrize(("size", "count", "most"), [(65_536, 30, 11), (1_000_000, 2, 9)])
def test_a_current_feed_asks_for_few_reports_with_small_socket_buffers(size, count, most):
    feed = Simulation(1, window=178).start()
    feed.stream(10, 65_536)
    feed.sender.is_current = True
    feed.sent.clear()
    feed.stream(count, size, steps=7)
    flags = [DATAGRAM.unpack_from(split(data)[-1])[2] for data in feed.sent]
    assert sum(bool(flag & ASK) for flag in flags) <= most
    assert not any(flag & HEARTBEAT for flag in flags)
    feed.finish()


@pytest.mark.parametrize("window", [MIN_WINDOW, 178, 400])
def test_the_fast_path_for_reports_has_the_effect_of_the_general_one(window):
    member, choose, sent, applied = RemoteReceiver(1), Random(window).choice, 1, 0
    member.start(sent)
    for _ in range(1000):
        sent += choose((0, 1, 44, 176))
        member.tick(sent, lag=0, delayed_others=0, is_link_busy=False)
        gaps = choose([[], [], [], [(sent - 1, 1)]])
        report = ReceiverReport(1, Status.OK, sent - choose((0, 0, 1)), sent, window, gaps)
        fast = copy(member)
        member.handle_report(report, sent)
        if fast.handle_complete(report, sent):
            applied += 1
            assert vars(fast) == vars(member)
    assert applied > 100


def test_the_publisher_holds_a_bounded_amount_for_a_member_whose_repairs_are_late():
    feed = Simulation(1, is_protected=False).start()
    feed.stream(1)
    (member,) = feed.subscribers
    member.lag, member.loss = 150, 1
    feed.publish()
    member.loss = 0
    feed.stream(16, 1 << 20)
    assert MAX_AHEAD * 0.9 < sum(len(split(data)) for data in feed.sent) < MAX_AHEAD + 200
    feed.finish()


def test_a_member_cannot_have_a_datagram_repaired_twice():
    feed = Simulation(1).start()
    feed.publish(50_000)
    member = feed.subscribers[0].member
    greedy = ReceiverReport(member.id, Status.OK, 1, 1, 2048, [(0, 60_000)] * 100)
    for _ in range(3):
        feed.sender.handle_report(member, greedy)
    assert 50_000 < sum(len(repair.datagrams) for _, repair in feed.sender.output) < 52_000
