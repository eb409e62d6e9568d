"""When a wait for members ends."""

from types import SimpleNamespace

import pytest

from covey.util import patience
from covey.util.timeouts import Timeout

ROUND_TRIPS = {"near": 0.0, "far": 1.0}


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0, time=lambda: clock.now)
    monkeypatch.setattr(patience, "asyncio", SimpleNamespace(get_running_loop=lambda: clock))
    return clock


def end_of(clock, awaited, *, excusable=None, busy_until=0, progress_at=None, is_shared=True):
    wait = patience.Patience(
        Timeout(5, 8), ROUND_TRIPS.get, lambda _uuid, _since: clock.now <= busy_until, is_shared=is_shared
    )
    while wait.lasts(awaited, excusable):
        clock.now += 0.5
        if clock.now == progress_at:
            wait.note_progress()
    return clock.now


@pytest.mark.parametrize(("awaited", "end"), [(["near"], 5), (["near", "far"], 13)])
def test_only_the_paths_of_the_awaited_members_count(clock, awaited, end):
    assert end_of(clock, awaited) == end


def test_progress_restarts_the_time(clock):
    assert end_of(clock, ["near"], progress_at=4) == 9


@pytest.mark.parametrize(("is_shared", "end"), [(True, 9), (False, 7)])
def test_only_a_shared_time_keeps_the_progress_of_a_member_that_is_done(clock, is_shared, end):
    wait = patience.Patience(Timeout(5, 0), ROUND_TRIPS.get, is_shared=is_shared)
    for clock.now, member in (2, "far"), (4, "near"):
        wait.note_progress([member])
    assert wait.lasts(["near", "far"])
    assert wait.deadline == 9
    assert wait.lasts(["far"])
    assert wait.deadline == end


@pytest.mark.parametrize("is_shared", [True, False])
@pytest.mark.parametrize(("excusable", "end"), [(None, 25), ([], 5)])
def test_the_time_stands_still_while_an_excusable_member_is_busy(clock, excusable, end, is_shared):
    assert end_of(clock, ["near"], excusable=excusable, busy_until=20, is_shared=is_shared) == end
