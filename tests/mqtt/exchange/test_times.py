"""The relations between statement times survive the rounding of floats."""

import pytest

from covey.mqtt.exchange.times import (
    NO_DATE,
    UNKNOWN_DATE,
    is_amendment,
    just_after,
    moved,
    next_tick,
    time_of_will,
    time_replaced_by,
)


@pytest.mark.parametrize("at", [1.8e9, 1.8e9 + 0.123456, 2.1e9])
def test_wills_and_amendments_lie_between_two_changes(at):
    following = next_tick(at)
    assert time_of_will(at) < at < just_after(at) < following
    assert at < time_of_will(following)
    assert time_replaced_by(time_of_will(at)) == at
    assert [is_amendment(other, of=at) for other in (at, just_after(at), following)] == [False, True, False]


def test_only_real_dates_move():
    assert [moved(date, -60) for date in (NO_DATE, UNKNOWN_DATE, 20.0)] == [NO_DATE, UNKNOWN_DATE, -40]
