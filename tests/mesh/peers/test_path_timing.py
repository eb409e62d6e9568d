"""The round trip from which a path's timeouts are derived."""

import pytest

from covey.mesh.peers.path_timing import PathTiming


@pytest.mark.parametrize(
    ("samples", "expected"),
    [([2.0], 2.0), ([0.6, 0.6, 3.0], 0.6), ([3.0, 3.5, 0.5], 3.0), ([3.0, 3.5, 0.01], 0.01)],
    ids=["first sample", "lost query", "draining queue", "fast again"],
)
def test_timeouts_allow_for_a_queue_but_not_for_a_single_delay(samples, expected):
    timing = PathTiming()
    for now, seconds in enumerate(samples):
        timing.timed(seconds, now)
    assert timing.recent == expected


@pytest.mark.parametrize("sample", [None, 0.04])
def test_the_kernel_corrects_a_sample_that_is_missing_or_too_short(sample):
    timing = PathTiming()
    timing.timed(sample, 0)
    timing.timed_by_kernel(0.3, 1)
    assert (timing.distance, timing.recent) == (0.3, 0.3)


def test_only_a_second_sample_corrects_the_kernel():
    timing = PathTiming()
    timing.timed_by_kernel(0.3, 0)
    timing.timed(0.04, 1)
    assert (timing.distance, timing.recent) == (0.3, 0.3)
    timing.timed(0.04, 2)
    assert (timing.distance, timing.recent) == (0.04, 0.04)


@pytest.mark.parametrize(("sample", "expected"), [(0.001, 0.001), (0.37, 1.3), (0.6, 1.3)])
def test_the_kernel_confirms_a_slow_path_unless_a_sample_shows_a_lan(sample, expected):
    timing = PathTiming()
    timing.timed(sample, 0)
    timing.timed_by_kernel(1.3, 1)
    assert timing.rtt == expected


@pytest.mark.parametrize(
    ("samples", "connect_time", "kernel", "expected"),
    [
        ([], 0, 0, 0),
        ([0.06], 0.03, 0.001, 0.001),
        ([0.06], 0.002, 0, 0.002),
        ([0.06, 0.02], 0, 0, 0.02),
        ([1.0, 1.2], 0.002, 0.001, 1.0),
    ],
)
def test_the_shortest_round_trip_ignores_a_busy_start(samples, connect_time, kernel, expected):
    timing = PathTiming()
    timing.accepted_after(connect_time)
    timing.timed_by_kernel(kernel, 0)
    for sample in samples:
        timing.timed(sample, 0)
    assert timing.shortest == expected
