"""Translates a caller's deadlines to the clock of a provider. The clocks need not agree. No I/O.

A provider reads its clock before the caller receives that reading. So whatever delays the reading makes a translated
deadline earlier, and never later. If that costs a call its start, the provider returns it with a new reading.
"""

from math import inf

_SLOWEST_RATE = 0.9999
"""The provider's clock is assumed to run at this fraction of the caller's speed, which covers drifting crystals."""
_MAX_AGE = 500
"""A reading is too old for a call once its age exceeds this multiple of the call's timeout. The assumed drift would
then use up 5% of the timeout."""


class ProviderClock:
    """What a caller knows of one provider's clock. Times are in seconds."""

    __slots__ = ("_offset", "_read_at")

    def __init__(self) -> None:
        self._offset = -inf
        self._read_at = -inf

    def update(self, reading: float, now: float, *, has_jumped: bool = False) -> None:
        """Record a reading that has just arrived. The least delayed one counts, unless a clock has jumped since."""
        offset = reading - _SLOWEST_RATE * now
        self._offset = offset if has_jumped else max(offset, self._offset)
        self._read_at = now

    def deadline(self, timeout: float, now: float) -> float:
        """Return a time that the provider's clock reaches within `timeout`; minus infinity asks for a new reading."""
        if now - self._read_at > _MAX_AGE * timeout:
            return -inf
        return self._offset + _SLOWEST_RATE * (now + timeout)
