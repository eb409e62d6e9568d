import random

from covey.util.rtt import RttEstimator


def after(*seconds: float) -> RttEstimator:
    """Return the state at time 100, after replies with this delay."""
    rtt = RttEstimator()
    for took in seconds:
        rtt.answered(100.0 - took, 100.0)
    return rtt


def test_fast_replies_or_few_samples_add_no_delay() -> None:
    assert after(*[0.005] * 16).delay(100.0) == 0.0
    assert after(*[3.0] * 15).delay(100.0) == 0.0


def test_the_delay_exceeds_the_round_trip_but_is_capped() -> None:
    assert after(*[0.5] * 16).delay(100.0) == 1.0
    assert after(*[60.0] * 16).delay(100.0) == 5.0


def test_a_few_slow_replies_add_no_delay() -> None:
    assert after(*[0.005] * 13, 4.0, 4.0, 4.0).delay(100.0) == 0.0


def test_old_samples_expire() -> None:
    rtt = after(*[0.5] * 16)
    assert rtt.delay(114.0) == 1.0
    assert rtt.delay(116.0) == 0.0


def test_the_delay_grows_until_replies_arrive_within_it() -> None:
    rng, rtt, now = random.Random(1), RttEstimator(), 100.0
    for _ in range(400):
        now += 0.01
        pause = max(0.05, rtt.delay(now))
        # Queries are repeated until a reply arrives, which takes about two seconds.
        rtt.answered(now - rng.uniform(1.5, 2.5) % pause, now)
    assert rtt.delay(now) > 2.5


def test_the_delay_ends_soon_after_the_replies_have_become_fast():
    rtt = after(*[2.0] * 16, *[0.005] * 4)
    assert (rtt.delay(101.0), rtt.delay(102.0)) == (4.0, 0.0)
