"""The round trip from which a path's timeouts are derived."""

from uuid import UUID

import pytest

from covey.mesh.peers.path import Path


@pytest.mark.parametrize(
    ("samples", "expected"),
    [([2.0], 2.0), ([0.6, 0.6, 3.0], 0.6), ([3.0, 3.5, 0.5], 3.0), ([3.0, 3.5, 0.01], 0.01)],
    ids=["first sample", "lost query", "draining queue", "fast again"],
)
def test_timeouts_allow_for_a_queue_but_not_for_a_single_delay(samples, expected):
    path = Path(UUID(int=1))
    for now, seconds in enumerate(samples):
        path.timed(seconds, now)
    assert path.recent == expected


@pytest.mark.parametrize("sample", [None, 0.04])
def test_the_kernel_corrects_a_sample_that_is_missing_or_too_short(sample):
    path = Path(UUID(int=1))
    path.timed(sample, 0)
    path.timed_by_kernel(0.3, 1)
    assert (path.distance, path.recent) == (0.3, 0.3)


def test_only_a_second_sample_corrects_the_kernel():
    path = Path(UUID(int=1))
    path.timed_by_kernel(0.3, 0)
    path.timed(0.04, 1)
    assert (path.distance, path.recent) == (0.3, 0.3)
    path.timed(0.04, 2)
    assert (path.distance, path.recent) == (0.04, 0.04)
