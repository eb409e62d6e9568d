"""The order of real, unknown and future dates."""

import time

from covey.mesh.topics.state.dates import is_undated, rank, timestamp_of, undated

HOUR = 3600 * 10**9


def test_unknown_ages_rank_below_real_dates_and_the_future_below_both():
    now = time.time_ns()
    future = [rank(now + 2 * HOUR, arrival=1), rank(now + HOUR, arrival=2)]
    ranks = [*future, *map(rank, (undated(now - HOUR), undated(now), -now, 0, now))]
    assert ranks == sorted(set(ranks))


def test_an_unknown_date_keeps_its_timestamp():
    assert timestamp_of(undated(HOUR)) == HOUR
    assert is_undated(undated(time.time_ns()))
    assert not is_undated(-time.time_ns())
