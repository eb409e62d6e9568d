import random
import statistics

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.transports.pgm.timers import (
    BackOff,
    RateMeter,
    RoundTrip,
    SpmSchedule,
    Timers,
    WakeUpNaks,
)

operations = st.lists(
    st.tuples(st.sampled_from(["set", "cancel", "due"]), st.integers(0, 5), st.integers(0, 20)), max_size=80
)


@given(operations)
def test_behaves_like_a_linear_search_over_a_dict(steps: list[tuple[str, int, int]]) -> None:
    timers: Timers[int] = Timers()
    model: dict[int, float] = {}
    for what, key, when in steps:
        if what == "set":
            timers.set(key, float(when))
            model[key] = float(when)
        elif what == "cancel":
            timers.cancel(key)
            model.pop(key, None)
        else:
            due = list(timers.due(when))
            assert due == sorted((key for key in model if model[key] <= when), key=lambda k: (model[k], k))
            for expired in due:
                del model[expired]
        assert len(timers) == len(model)
        assert timers.next() == min(model.values(), default=None)


def test_moving_deadlines_does_not_fill_the_heap() -> None:
    timers: Timers[int] = Timers()
    for step in range(10_000):
        timers.set(step % 3, 10_000.0 - step)
    assert len(timers._heap) < 200


def test_the_interval_doubles_after_data_up_to_its_maximum() -> None:
    heartbeat = SpmSchedule(0.005, 0.04, 0.5, 1.0)
    heartbeat.spm_sent(1.0)
    heartbeat.data_sent(1.0)
    times = []
    for _ in range(7):
        times.append(heartbeat.deadline)
        heartbeat.spm_sent(heartbeat.deadline)
    steps = [later - earlier for earlier, later in zip([1.0, *times], times, strict=False)]
    assert steps == pytest.approx([0.005, 0.005, 0.01, 0.02, 0.04, 0.04, 0.04])


@pytest.mark.parametrize(("gap", "delay"), [(0, 0.005), (0.01, 0.02), (0.04, 0.08), (0.3, 0.1)])
def test_the_first_heartbeat_follows_the_pace_of_the_data(gap: float, delay: float) -> None:
    heartbeat = SpmSchedule(0.005, 8.0, 0.5, 0.0)
    heartbeat.spm_sent(0.0)
    heartbeat.data_sent(0.0)
    heartbeat.data_sent(gap)
    assert heartbeat.deadline == pytest.approx(gap + delay)


def test_the_first_heartbeat_comes_while_a_short_window_still_has_the_packet() -> None:
    heartbeat = SpmSchedule(0.005, 8.0, 0.5, 0.0, window=0.1)
    heartbeat.spm_sent(0.0)
    heartbeat.data_sent(0.3)
    assert heartbeat.deadline == pytest.approx(0.31)


def test_a_repair_starts_the_cadence_over() -> None:
    heartbeat = SpmSchedule(0.005, 8.0, 0.5, 0.0)
    for _ in range(12):
        heartbeat.spm_sent(heartbeat.deadline)
    now = heartbeat.deadline - 1
    heartbeat.hurry(now)
    assert heartbeat.deadline == now + 0.005


def test_steady_data_does_not_suppress_spms() -> None:
    heartbeat = SpmSchedule(0.005, 8.0, 0.5, 0.0)
    heartbeat.spm_sent(0.0)
    now = 0.0
    while now < heartbeat.deadline:
        heartbeat.data_sent(now)
        now += 0.001
    assert now == pytest.approx(0.5, abs=0.01)


def test_delays_are_bounded_and_skewed_towards_the_maximum() -> None:
    back_off = BackOff(0.005, 10, random.Random(1).randbytes)
    delays = [back_off.delay(0.0) for _ in range(2000)]
    assert min(delays) >= 0
    assert max(delays) <= 0.005
    assert statistics.median(delays) > 0.0035


def test_the_first_of_many_naks_comes_well_before_the_median() -> None:
    back_off = BackOff(0.005, 20, random.Random(2).randbytes)
    firsts = [min(back_off.delay(0.0) for _ in range(20)) for _ in range(200)]
    assert statistics.median(firsts) < 0.0025


def test_a_short_round_trip_shortens_the_delay() -> None:
    back_off = BackOff(0.05, 10, random.Random(3).randbytes)
    assert max(back_off.delay(0.001) for _ in range(500)) <= 0.002


def test_waits_follow_the_measured_round_trip() -> None:
    trip = RoundTrip(0.2)
    unknown = trip.wait(1)
    for _ in range(50):
        trip.measured(0.05)
    assert unknown < trip.wait(1) < 0.1
    assert trip.smoothed > 0.04


def test_waits_grow_with_each_attempt_up_to_the_maximum() -> None:
    trip = RoundTrip(0.2)
    waits = [trip.wait(attempt) for attempt in range(1, 30)]
    assert waits == sorted(waits)
    assert waits[-1] == 0.2


def one() -> int:
    """Return the sequence of a repair that is in flight."""
    return 1


def test_no_wake_up_nak_is_sent_before_a_confirmation() -> None:
    assert WakeUpNaks().deadline is None
    assert WakeUpNaks().take(1.0, one) is None


def test_a_repair_is_answered_immediately() -> None:
    waker = WakeUpNaks()
    waker.repaired(1.0)
    assert waker.take(1.0, one) == 1
    assert waker.take(1.0, one) is None


def test_a_missing_confirmed_repair_is_requested_with_backoff() -> None:
    waker = WakeUpNaks()
    waker.confirmed(1.0)
    now, pauses = 1.0, []
    for _ in range(8):
        assert waker.deadline is not None
        pauses.append(waker.deadline - now)
        now = waker.deadline
        assert waker.take(now, one) == 1
    assert pauses == sorted(pauses)
    assert 0.05 < pauses[-1] <= 0.11
    waker.repaired(now)
    assert waker.take(now, one) == 1
    assert waker.deadline is not None
    assert waker.deadline - now < 0.01


def test_it_stops_when_no_confirmed_repair_is_outstanding() -> None:
    waker = WakeUpNaks()
    waker.repaired(1.0)
    assert waker.take(1.0, lambda: None) is None
    assert waker.take(9.0, one) is None


def test_the_rate_covers_the_last_complete_interval() -> None:
    meter = RateMeter(10.0)
    meter.add(500, 10.5)
    assert meter.rate == 0.0
    meter.add(500, 11.0)
    assert meter.rate == 1000.0
    meter.add(1, 11.5)
    assert meter.rate == 1000.0


def test_silence_counts() -> None:
    meter = RateMeter(10.0)
    meter.add(1000, 20.0)
    assert meter.rate == 100.0
