import random
import tracemalloc
from itertools import pairwise

from covey.transports.pgm.loss_detector import ANSWER_MAX, BACK_OFF_MAX, MAX_ACTIVE, LossDetector
from covey.transports.pgm.settings import ReceiverSettings

SETTINGS = ReceiverSettings()


def make(settings: ReceiverSettings = SETTINGS) -> LossDetector:
    return LossDetector(settings, random.Random(1).randbytes)


def advance(detector: LossDetector, now: float) -> tuple[float, list[int], list[int]]:
    """Jump to the next deadline; return (now, asked, lost)."""
    timer = detector.next_timer()
    assert timer is not None
    now = max(now, timer)
    verdict = detector.handle_timer(now)
    return now, verdict.ask, verdict.lost


def test_a_gap_is_requested_in_one_nak_after_a_short_back_off() -> None:
    detector = make()
    detector.add(5, 9, 0.0)
    now, ask, _ = advance(detector, 0.0)
    assert 0 <= now <= BACK_OFF_MAX
    assert ask == [5, 6, 7, 8, 9]


def test_a_packet_that_arrives_is_not_requested() -> None:
    detector = make()
    detector.add(5, 6, 0.0)
    assert detector.arrived(5, 0.0, is_repair=False)
    assert not detector.arrived(4, 0.0, is_repair=False)
    assert advance(detector, 0.0)[1] == [6]


def test_a_confirmation_suppresses_the_nak() -> None:
    detector = make()
    detector.add(5, 5, 0.0)
    detector.confirmed(5, 0.0)
    now, ask, _ = advance(detector, 0.0)
    assert ask == []
    assert now >= 0.004
    assert advance(detector, now)[1] == [5]


def test_the_timeout_is_extended_once_while_a_read_backlog_exists() -> None:
    prompt, late = make(), make()
    for detector in (prompt, late):
        detector.add(5, 5, 0.0)
        assert advance(detector, 0.0)[1] == [5]
    now = late.next_timer() or 0.0
    assert late.handle_timer(now, 0.1).ask == []
    assert late.next_timer() == now + 0.1
    prompt.handle_timer(now)
    assert (prompt.next_timer() or 1.0) < now + 0.1
    late.handle_timer(now + 0.1, 0.1)
    asked_at, ask, _ = advance(late, now + 0.1)
    assert ask == [5]
    assert asked_at < now + 0.2


def test_an_unconfirmed_nak_is_repeated_with_backoff() -> None:
    detector = make()
    detector.add(5, 5, 0.0)
    now = 0.0
    times: list[float] = []
    while len(times) < 8:
        now, ask, _ = advance(detector, now)
        if ask:
            times.append(now)
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert gaps[-1] > 3 * gaps[0]
    assert gaps[-1] <= ANSWER_MAX + BACK_OFF_MAX


def test_a_packet_missing_too_long_is_lost() -> None:
    detector = make()
    detector.add(5, 5, 0.0)
    now = 0.0
    lost: list[int] = []
    while not lost:
        now, _, lost = advance(detector, now)
    assert lost == [5]
    assert 10.0 <= now < 10.5
    assert len(detector) == 0


def test_data_that_never_follows_its_confirmation_is_lost_after_its_retries() -> None:
    detector = make(ReceiverSettings(data_retries=3, give_up=1000.0))
    detector.add(5, 5, 0.0)
    now, asked = 0.0, 0
    lost: list[int] = []
    while not lost:
        now, ask, lost = advance(detector, now)
        asked += len(ask)
        for request in ask:
            detector.confirmed(request, now)
    assert asked == 4


def test_the_round_trip_shortens_the_next_back_off() -> None:
    detector = make()
    for number in range(20):
        detector.add(number, number, float(number))
        now, _, _ = advance(detector, float(number))
        detector.confirmed(number, now + 0.0002)
        detector.arrived(number, now + 0.0003, is_repair=True)
    assert 0.0002 < detector.round_trip < 0.0004
    detector.add(100, 100, 100.0)
    assert advance(detector, 100.0)[0] <= 100.0006


def test_reordering_delays_the_next_naks_for_a_while() -> None:
    detector = make()
    detector.add(1, 1, 0.0)
    detector.arrived(1, 0.004, is_repair=False)
    detector.add(2, 2, 1.0)
    assert advance(detector, 1.0)[0] >= 1.004


def test_a_gap_of_any_width_costs_little_memory() -> None:
    detector = make()
    detector.add(0, 2**30, 0.0)
    assert len(detector) == MAX_ACTIVE
    _, ask, _ = advance(detector, 0.0)
    assert len(ask) == MAX_ACTIVE
    detector.arrived(0, 1.0, is_repair=True)
    assert len(detector) == MAX_ACTIVE
    assert MAX_ACTIVE in detector


def test_pending_ranges_are_split_by_arriving_packets() -> None:
    detector = make()
    detector.add(0, MAX_ACTIVE - 1, 0.0)
    detector.add(10_000, 10_010, 0.0)
    assert detector.arrived(10_005, 0.0, is_repair=False)
    assert detector.arrived(10_000, 0.0, is_repair=False)
    assert not detector.arrived(10_005, 0.0, is_repair=False)
    detector.drop_before(MAX_ACTIVE, 0.0)
    assert [number for number in range(9_999, 10_012) if number in detector] == [
        *range(10_001, 10_005),
        *range(10_006, 10_011),
    ]


def test_packets_that_left_the_window_are_forgotten() -> None:
    detector = make()
    detector.add(0, 9, 0.0)
    detector.drop_before(7, 0.0)
    assert advance(detector, 0.0)[1] == [7, 8, 9]
    detector.drop_before(100, 0.0)
    assert detector.next_timer() is None


def test_a_postponed_packet_can_be_expedited() -> None:
    detector = make()
    detector.add(3, 3, 0.0)
    now, _, _ = advance(detector, 0.0)
    detector.postpone(3, now + 5)
    detector.expedite(range(3, 4), now)
    assert advance(detector, now)[0] < now + 0.01


def test_adjacent_ranges_are_merged() -> None:
    detector = make()
    detector.add(0, MAX_ACTIVE - 1, 0.0)
    tracemalloc.start()
    try:
        for sequence in range(MAX_ACTIVE, MAX_ACTIVE + 20_000):
            detector.add(sequence, sequence, sequence * 1e-5)
        taken = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert taken < 20_000
    for sequence in range(MAX_ACTIVE + 500, MAX_ACTIVE + 20_000, 2):
        assert detector.arrived(sequence, 1.0, is_repair=False)
        assert not detector.arrived(sequence, 1.0, is_repair=False)
    detector.drop_before(MAX_ACTIVE + 501, 1.0)
    assert len(detector) == MAX_ACTIVE
    assert MAX_ACTIVE + 501 in detector
    assert MAX_ACTIVE + 502 not in detector
    assert MAX_ACTIVE + 503 in detector


def requested_in_sequence() -> tuple[LossDetector, float]:
    """Return the time and a detector that requested 100 and then 101 from a source with a 50 ms round trip."""
    detector = make()
    for number in range(20):
        detector.add(number, number, float(number))
        now, _, _ = advance(detector, float(number))
        detector.confirmed(number, now + 0.05)
        detector.arrived(number, now + 0.05, is_repair=True)
    now = 100.0
    for sequence in (100, 101):
        detector.add(sequence, sequence, now)
        now, ask, _ = advance(detector, now)
        assert ask == [sequence]
        detector.confirmed(sequence, now)
    return detector, now


def test_a_request_overtaken_by_a_later_repair_is_retried_early() -> None:
    detector, now = requested_in_sequence()
    assert detector.repaired([101], now) == 1
    while not (step := advance(detector, now))[1]:
        now = step[0]
    assert step[1] == [100]
    assert step[0] - 100.0 < 0.03


def test_a_later_request_keeps_its_full_timeout() -> None:
    detector, now = requested_in_sequence()
    detector.repaired([100], now)
    assert (detector.next_timer() or 0.0) - now > 0.04
