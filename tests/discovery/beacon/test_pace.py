from math import inf
from uuid import uuid4

import pytest

from covey.discovery.beacon.pace import BeaconSettings, Pace, phase_of


def sent_times(pace: Pace, until: float) -> list[float]:
    times = []
    while (when := pace.next_timeout()) <= until:
        if pace.take_due(when):
            times.append(round(when, 3))
    return times


def settled(known: int = 0) -> Pace:
    """A pace long past its start; its last beacon went out at 99, the next regular one comes at 100."""
    pace = Pace(BeaconSettings(burst=()))
    pace.nodes_known(known, known)
    pace.start(99.0)
    assert pace.take_due(99.0)
    return pace


def test_nothing_is_due_before_the_start_and_after_the_stop() -> None:
    pace = Pace(BeaconSettings())
    pace.newcomer_heard(1.0)
    assert pace.next_timeout() == inf
    pace.start(1.0)
    pace.stop()
    assert pace.next_timeout() == inf


def test_starts_immediately_with_a_burst_and_continues_every_interval() -> None:
    pace = Pace(BeaconSettings())
    pace.start(0.0)
    assert sent_times(pace, 3.5) == [0.0, 0.1, 0.3, 1.3, 2.3, 3.3]


def test_answers_a_newcomer_immediately() -> None:
    pace = settled()
    pace.newcomer_heard(99.5)
    assert pace.next_timeout() == 99.5
    assert pace.take_due(99.5)
    assert pace.last_was_answer


def test_one_beacon_answers_all_simultaneous_newcomers() -> None:
    pace = settled()
    for step in range(50):
        pace.newcomer_heard(99.5 + step / 1000)
        while pace.next_timeout() <= 99.5 + step / 1000:
            pace.take_due(99.5 + step / 1000)
    assert sent_times(pace, 99.9) == [99.55]


def test_a_regular_beacon_serves_as_answer() -> None:
    pace = settled()
    pace.newcomer_heard(98.99)
    pace.newcomer_heard(99.02)
    assert sent_times(pace, 99.9) == [99.05]


def test_answers_grow_rarer_with_the_number_of_nodes() -> None:
    pace = settled(known=100)
    pace.newcomer_heard(99.5)
    assert pace.take_due(99.5)
    pace.newcomer_heard(99.6)
    assert pace.next_timeout() == pytest.approx(100.0)


@pytest.mark.parametrize(("known", "interval"), [(0, 1.0), (24, 1.0), (99, 4.177), (100_000, 60.0)])
def test_interval_stretches_in_steps_so_that_a_segment_keeps_its_rate(known: int, interval: float) -> None:
    pace = Pace(BeaconSettings())
    pace.nodes_known(known, known)
    assert pace.interval == pytest.approx(interval, abs=0.001)


def test_a_late_timer_sends_once_not_for_every_missed_interval() -> None:
    pace = settled()
    assert pace.take_due(500.0)
    assert pace.next_timeout() == 501.0


def crowd(known: int, phase: float) -> Pace:
    """A pace in a crowd, long past its start."""
    pace = Pace(BeaconSettings(burst=()), phase)
    pace.nodes_known(known, known)
    pace.start(0.0)
    pace.take_due(0.0)
    pace.take_due(1000.0)
    return pace


def test_answers_in_a_large_mesh_are_staggered() -> None:
    answers = []
    for number in range(10):
        pace = crowd(1000, number / 10)
        pace.newcomer_heard(1001.0)
        answers.append(pace.next_timeout())
    assert answers == pytest.approx([1001.0 + 0.45 * number for number in range(10)])


def test_a_hundred_nodes_answer_immediately_regardless_of_phase() -> None:
    pace = crowd(100, 0.9)
    pace.newcomer_heard(1001.0)
    assert pace.next_timeout() == 1001.0


def test_nodes_that_started_together_desynchronize() -> None:
    regular = []
    for phase in (0.0, 0.25, 0.75):
        pace = Pace(BeaconSettings(burst=(0.1,)), phase)
        pace.start(0.0)
        pace.take_due(0.0)
        pace.nodes_known(1999, 1999)
        assert not pace.take_due(0.1)
        assert pace.take_due(0.2)
        first = pace.next_timeout()
        pace.take_due(first)
        regular.append((round(first, 3), round(pace.next_timeout() - first, 3)))
    assert regular == [(60.2, 60.0), (45.2, 60.0), (15.2, 60.0)]


def test_phases_of_random_uuids_are_spread() -> None:
    phases = sorted(phase_of(uuid4()) for _ in range(1000))
    assert phases[0] < 0.05
    assert 0.95 < phases[-1] < 1.0


def test_a_large_ring_announces_rarely_after_backing_off_and_early_again_after_a_partition() -> None:
    pace = Pace(BeaconSettings(burst=()))
    pace.nodes_known(99, 99, on_ring=True)
    pace.start(0.0)
    assert sent_times(pace, 100.0) == pytest.approx([0, 4, 20, 74.76], abs=0.01)
    pace.healed(100.0)
    assert sent_times(pace, 130.0) == pytest.approx([100, 101, 105, 121])


def test_the_burst_waits_while_many_nodes_answer() -> None:
    pace = Pace(BeaconSettings())
    pace.start(0.0)
    assert pace.take_due(0.0)
    pace.nodes_known(0, 20)
    assert sent_times(pace, 0.5) == pytest.approx([0.2, 0.3])


def test_a_small_ring_keeps_announcing_every_second() -> None:
    pace = Pace(BeaconSettings())
    pace.nodes_known(24, 24, on_ring=True)
    assert pace.interval == 1.0


def test_a_huge_ring_that_starts_together_spreads_its_announcements() -> None:
    pace = Pace(BeaconSettings(), phase=0.5)
    pace.nodes_known(3000, 3000, on_ring=True)
    pace.start(0.0)
    assert sent_times(pace, 100.0) == pytest.approx([0, 0.1, 0.3, 30.3, 90.3])
