"""Subscription Identifiers that date the broker's messages, which have no timestamp in MQTT. No I/O.

A message carries the identifier that its subscription had when it was published. The bridge renews its inward
subscriptions regularly, with the time as their identifier. The upper bits stand for the set of filters, because a
session also keeps the subscriptions of a run that had other filters.
"""

import time
import zlib
from collections.abc import Iterable

LOOKUP = 1
"""The identifier of the subscriptions whose messages do not enter the mesh."""
_TICK = 4
"""The unit of the time in an identifier, in seconds."""
_PERIOD = 1 << 21
"""Ticks after which the identifiers repeat, or 97 days."""
_TAGS = 127
"""The number of tags, which tell sets of filters apart.

A tag takes the 7 of an identifier's 28 bits that the time leaves free. Only `LOOKUP` has the tag 0.
"""


class Stamps:
    """Makes MQTT Subscription Identifiers that encode the inward filters and the time of subscribing."""

    def __init__(self, filters: Iterable[str]) -> None:
        self._tag = 1 + zlib.crc32("\0".join(sorted(filters)).encode()) % _TAGS

    def new(self) -> int:
        """Return the identifier for the current time."""
        return self._tag * _PERIOD + _ticks() % _PERIOD

    def ages(self, identifiers: Iterable[int]) -> list[int]:
        """Return the age in seconds of each identifier that was made for this object's filters; skip the others.

        An age is negative if the clock was set back.
        """
        own = (identifier for identifier in identifiers if identifier // _PERIOD == self._tag)
        return [((_ticks() - stamp + _PERIOD // 2) % _PERIOD - _PERIOD // 2) * _TICK for stamp in own]


def _ticks() -> int:
    return int(time.time()) // _TICK  # Only the wall clock survives a restart.
