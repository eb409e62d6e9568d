"""Keeps feeds running on a loaded machine, for tests in real time. The simulator tests the real time limits."""

from covey.mesh.topics.multicast import tuning

_LIMITS = {
    "MAX_STARVED": 60.0,
    "MAX_DELAYING_TICKS": 2400,
    "MAX_LAG_TICKS": 2400,
    "MAX_STALLED_TICKS": 400,
    "NEW_FOR": 10.0,
    "BUSY_FOR": 60.0,
    "MAX_RETRY": 2.0,
}


def be_patient(set_attribute=setattr):
    """Do not take a process that waits for the CPU for a slow one, and offer a feed again soon after a failure."""
    for name, value in _LIMITS.items():
        assert hasattr(tuning, name), name
        set_attribute(tuning, name, value)
