from uuid import UUID

from covey.discovery.announce.retry_schedule import RetrySchedule


def attempts(schedule, until):
    tried = []
    while (now := schedule.wake_at) <= until:
        tried += [uuid.int for uuid, _ in schedule.pop_due(now)]
    return tried


def lost(count):
    schedule = RetrySchedule().find
    for number in range(count):
        schedule.add(UUID(int=number), 100.0)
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
    schedule.cancel(UUID(int=0))
    schedule.retry_all(130.0)
    assert set(attempts(schedule, 132.2)) == set(range(1, 100))


def test_attempts_on_demand_back_off_until_they_are_cancelled():
    retries, node = RetrySchedule().dial_back, UUID(int=1)
    assert [now for now in range(40) if retries.take(node, now)] == [0, 1, 2, 3, 5, 9, 17, 27, 37]
    retries.cancel(node)
    assert retries.take(node, 40)
