"""Deadlines on another clock."""

from math import inf

import pytest

from covey.mesh.services.clocks import ProviderClock


@pytest.mark.parametrize("offset", [-1e6, 0, 1e9])
@pytest.mark.parametrize("rate", [0.99995, 1, 1.00005])
def test_a_deadline_is_never_late_and_early_by_little(offset, rate):
    def provider_time(now):
        return offset + rate * now

    clock = ProviderClock()
    clock.update(provider_time(100), 100.01)
    for now in (110, 120):
        clock.update(provider_time(now), now + 5)  # The caller was stalled.
    assert 0 < provider_time(202) - clock.deadline(2, 200) < 0.03


def test_an_old_or_missing_reading_gives_no_deadline():
    clock = ProviderClock()
    assert clock.deadline(1, 0) == -inf
    clock.update(0, 0)
    assert clock.deadline(1, 86_400) == -inf
