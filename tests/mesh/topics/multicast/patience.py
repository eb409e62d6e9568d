"""Keeps feeds running on a loaded machine, for tests in real time. The simulator tests the real time limits."""

from __future__ import annotations

from covey.mesh.topics.multicast import eligibility, feed, feeds, lag, member, pace

_LIMITS = (
    (pace, "MAX_DELAY", 60.0),
    (member, "_MAX_HOLDING", 2400),
    (member, "_MAX_HOLDING_LAG", 2400),
    (member, "_MAX_LAG", 2400),
    (member, "_MAX_STALLED", 400),
    (feed, "PAUSE", 60.0),
    (feed, "_DRAIN_GRACE", 60.0),
    (feeds, "PAUSE", 60.0),
    (feeds, "_NEW_FOR", 10.0),
    (feeds, "_BUSY_FOR", 60.0),
    (feed, "MAX_TIMER_DELAY", 60.0),
    (feeds, "MAX_TIMER_DELAY", 60.0),
    (lag, "_TOLERANCE", 60.0),
    (lag, "_UNFAIRNESS", 240),
    (lag, "_UNFAIRNESS_IF_SLOW", 240),
    (eligibility, "_MAX_RETRY", 2.0),
)


def be_patient(set_attribute=setattr):
    """Do not take a process that waits for the CPU for a slow one, and offer a feed again soon after a failure."""
    for module, name, value in _LIMITS:
        assert hasattr(module, name), name
        set_attribute(module, name, value)
