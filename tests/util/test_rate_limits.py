from math import inf

import pytest

from covey.util.rate_limits import RateLimits, TokenBucket


def test_a_rate_is_enforced_over_time() -> None:
    bucket = TokenBucket(1_000_000, 2000)
    now, sent = 0.0, 0
    while now < 1.0:
        if bucket.available(now) > 0:
            bucket.spend(1500)
            sent += 1500
        else:
            now = bucket.ready_at()
    assert sent == pytest.approx(1_000_000, rel=0.01)


def test_no_rate_never_waits() -> None:
    bucket = TokenBucket(inf, inf)
    bucket.spend(10**9)
    assert bucket.available(0.0) > 0
    assert bucket.ready_at() == 0.0


def test_waiting_until_it_is_ready_is_enough() -> None:
    bucket = TokenBucket(1000, 100)
    bucket.spend(5000)
    ready = bucket.ready_at()
    assert bucket.available(ready - 0.1) < 0
    assert bucket.available(ready + 1e-6) > 0


def test_each_address_has_its_own_bucket_that_refills() -> None:
    limits = RateLimits(10.0, 20.0, 4)
    assert sum(limits.take("a", 100.0) for _ in range(1000)) == 20
    assert limits.take("b", 100.0)
    assert sum(limits.take("a", 101.0) for _ in range(1000)) == 10


def test_addresses_are_bounded() -> None:
    limits = RateLimits(10.0, 20.0, 4)
    for number in range(1000):
        limits.take(str(number), 100.0)
    assert len(limits._buckets) == 4


def test_all_addresses_share_a_global_limit() -> None:
    limits = RateLimits(10.0, 20.0, 4, (5.0, 30.0))
    assert sum(limits.take(str(number), 100.0) for number in range(1000)) == 30
    assert sum(limits.take(str(number), 101.0) for number in range(1000)) == 5
