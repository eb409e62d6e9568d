from __future__ import annotations

from uuid import UUID

from covey.mesh.peers.retry_schedule import Attempt, RetrySchedule


def attempts(schedule, until):
    tried = []
    while (now := schedule.wake_at) <= until:
        tried += [uuid.int for _, uuid, _ in schedule.pop_due(now)]
    return tried


def lost(count):
    schedule = RetrySchedule()
    for number in range(count):
        schedule.add(Attempt.FIND, UUID(int=number), 100.0)
    return schedule


def test_attempts_back_off():
    schedule = lost(1)
    assert len(attempts(schedule, 110.0)) == 3
    attempts(schedule, 1000.0)
    assert len(attempts(schedule, 1600.0)) == 10


def test_many_lost_peers_take_turns_at_a_limited_rate():
    tried = attempts(lost(100), 130.0)
    assert 25 < len(tried) == len(set(tried)) < 35


def test_all_are_retried_soon_when_one_returns():
    schedule = lost(100)
    attempts(schedule, 130.0)
    schedule.cancel(Attempt.FIND, UUID(int=0))
    schedule.retry_all(Attempt.FIND, 130.0)
    assert set(attempts(schedule, 132.2)) == set(range(1, 100))
