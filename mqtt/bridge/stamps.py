"""Subscription Identifiers that date the broker's messages, which have no timestamp in MQTT. No I/O.

A message carries the identifier that its subscription had when it was published. The bridge renews its inward
subscriptions regularly, with the time as their identifier.
"""

from __future__ import annotations

import time

LOOKUP = 1
"""The identifier of the subscriptions whose messages do not enter the mesh."""
_FIRST = 2
_PERIOD = 1 << 27
"""Seconds after which the identifiers repeat. They have at most 28 bits."""


def new_stamp() -> int:
    """Return the identifier for the current second. Only the wall clock survives a restart."""
    return _FIRST + int(time.time()) % _PERIOD


def age_of(stamp: int) -> int:
    """Return the seconds since an identifier was made; they are negative if the clock has been set back."""
    return (new_stamp() - stamp + _PERIOD // 2) % _PERIOD - _PERIOD // 2
