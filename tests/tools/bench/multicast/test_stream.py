import dataclasses
import itertools

import pytest

from covey.tools.bench.multicast import stream
from covey.tools.bench.multicast.stream import (
    CYCLE,
    HEADER,
    STALL_TIMEOUT,
    WARM_UP,
    Observer,
    Pacer,
    PeerSpec,
    batches,
    stamped,
)

SPEC = PeerSpec("covey", "10.0.0.1", 1024, 1.0)


class Clock:
    def __init__(self) -> None:
        self.now = 100.0

    def monotonic(self) -> float:
        return self.now

    def monotonic_ns(self) -> int:
        return int(self.now * 1e9)

    def process_time(self) -> float:
        return self.now


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    made = Clock()
    monkeypatch.setattr(stream, "time", made)
    return made


def numbered(*numbers: int) -> list[bytes]:
    return [stamped(number, 1024) for number in numbers]


@pytest.mark.parametrize("size", [32, 1024, 65_536])
def test_sequence_numbers_continue_across_batches(size: int) -> None:
    taken = itertools.islice(
        itertools.chain.from_iterable(batches(size)), 2 * CYCLE if size < 65_536 else 100
    )
    numbers = []
    for message in taken:
        assert len(message) == size
        numbers.append(HEADER.unpack_from(message)[0])
    assert numbers == [number % CYCLE for number in range(len(numbers))]


def test_the_rate_excludes_the_warm_up(clock: Clock) -> None:
    observer = Observer(SPEC)
    observer.record(numbered(0, 1))
    clock.now += WARM_UP + 0.5
    observer.record(numbered(2, 3, 4))
    assert not observer.is_done
    clock.now += 0.5
    observer.record(numbered(5))
    assert observer.is_done
    assert observer.result()["rate"] == pytest.approx(4.0)


def test_missing_and_reordered_messages_are_counted(clock: Clock) -> None:
    observer = Observer(SPEC)
    observer.record(numbered(CYCLE - 1, 0, 3, 2, 4))
    assert (observer.missing, observer.misplaced) == (2, 1)
    assert observer.result()["lost"] == pytest.approx(100 * 2 / 7)


def test_a_loss_of_small_messages_is_detected_at_the_end_of_the_burst(clock: Clock) -> None:
    observer = Observer(dataclasses.replace(SPEC, size=32))
    observer.record([stamped(number, 32) for number in (0, 1, 2)])
    observer.record([stamped(number, 32) for number in (3, 5, 6)])
    assert observer.missing == 1


def test_latency_is_measured_on_paced_streams(clock: Clock) -> None:
    observer = Observer(dataclasses.replace(SPEC, rate=5e6))
    observer.record(numbered(0))
    clock.now += WARM_UP
    late = numbered(1)
    clock.now += 0.004
    observer.record(late)
    assert observer.result()["median"] == pytest.approx(4.0, abs=0.01)


def test_a_stream_that_falls_silent_is_stuck(clock: Clock) -> None:
    observer = Observer(SPEC)
    assert not observer.check_stalled()
    observer.record(numbered(0))
    clock.now += STALL_TIMEOUT + 0.1
    assert observer.check_stalled()
    assert observer.is_done


def test_a_stream_that_stalls_in_its_warm_up_has_a_result(clock: Clock) -> None:
    observer = Observer(dataclasses.replace(SPEC, rate=5e6))
    observer.record(numbered(0, 1))
    clock.now += 4.0
    assert observer.check_stalled()
    assert (observer.result()["rate"], observer.result()["median"]) == (0.5, 0.0)


def test_a_pacer_returns_the_number_of_due_messages(clock: Clock) -> None:
    pacer = Pacer(dataclasses.replace(SPEC, rate=1024.0 * 1000))
    clock.now += 0.0101
    assert pacer.due() == 10
    pacer.sent += 10
    assert pacer.due() == 0
