"""Validates a source's claims about its window, because anyone on the link can forge them.

A claim must be confirmed by a second packet if a forgery would be harmful: if it jumps far ahead, abandons packets that
can still be repaired, or makes later packets look stale. The source's later claims correct forged ones.
"""

from typing import Final

from .packet import precedes

JUMP_TOLERANCE: Final = 4096
"""A jump ahead is confirmed by the next one if that is at most this much newer."""


class JumpGuard:
    """Remembers the last jump in one source's sequence numbers."""

    def __init__(self) -> None:
        self._last: int | None = None

    def confirms(self, sequence: int) -> bool:
        """Whether an earlier jump close to `sequence` confirms it."""
        last = self._last
        self._last = sequence
        if last is None or not 0 <= sequence - last <= JUMP_TOLERANCE:
            return False
        self._last = None
        return True


MAX_TRUSTED_GAP: Final = 1024
"""A gap of up to this many packets is accepted immediately."""
_STALE_DISTANCE: Final = 64
"""An SPM this far behind the newest one cannot be explained by reordering."""
_CONFIRMATION_TIME: Final = 0.1
"""Seconds for which all packets must be far ahead before the receiver follows them."""
_MAX_REORDER_TIME: Final = 0.1
"""Maximum time in seconds by which later data may overtake an SPM."""


class WindowValidator:
    """Decides which of one source's claims about its window to believe."""

    def __init__(self) -> None:
        self._jump = JumpGuard()
        self._jump_at = 0.0
        self._jump_from: int | None = None
        self._rewind = JumpGuard()
        self._revival = JumpGuard()
        self._spm: int | None = None
        self._stale: int | None = None
        self._trail: int | None = None
        self._raised_at = 0.0

    def admits(self, sequence: int, lead: int, limit: int, now: float) -> bool:
        """Whether to accept `sequence` as the newest one, after `lead`.

        A jump of more than `limit` would abandon the whole window. It must be confirmed over a period in which the
        stream does not continue at its old position.
        """
        ahead = sequence - lead
        if ahead <= MAX_TRUSTED_GAP:
            return True
        is_confirmed = self._jump.confirms(sequence)
        if ahead <= limit:
            return is_confirmed
        if not is_confirmed or lead != self._jump_from:
            self._jump_from = lead
            self._jump_at = now
        if is_confirmed:
            # A confirmation forgets the jump, but the next packet has to match it too.
            self._jump.confirms(sequence)
        return is_confirmed and now - self._jump_at >= _CONFIRMATION_TIME

    def returns(self, advertised: int, expected: int, limit: int) -> bool:
        """Whether SPMs show that the stream is far behind `expected`, meaning that `expected` was forged."""
        return expected - advertised > limit and self._rewind.confirms(advertised)

    def contradicts_fin(self, sequence: int, lead: int) -> bool:
        """Whether new data shows that a source still exists, so that its FIN was forged."""
        return 0 < sequence - lead <= JUMP_TOLERANCE and self._revival.confirms(sequence)

    def raised(self, now: float) -> None:
        """Record that the lead was moved, with a gap before it."""
        self._raised_at = now

    def refutes(self, advertised: int, lead: int, now: float) -> bool:
        """Whether an SPM with the leading edge `advertised` shows that `lead` was never sent, and was not just late."""
        if advertised >= lead:
            return False
        return lead - advertised > MAX_TRUSTED_GAP or now - self._raised_at > _MAX_REORDER_TIME

    def accepts_spm(self, wire: int) -> bool:
        """Whether to accept an SPM with this sequence number.

        If several consecutive SPMs look stale, the newer one before them was forged.
        """
        last = self._spm
        if last is not None and precedes(wire, last):
            stale = self._stale
            self._stale = wire
            is_far_behind = precedes(wire + _STALE_DISTANCE, last)
            if not is_far_behind or stale is None:
                return False
            follows_stale = precedes(stale, wire) and precedes(wire, stale + _STALE_DISTANCE)
            if not follows_stale:
                return False
        self._spm = wire
        self._stale = None
        return True

    def trail(self, trail: int, expected: int) -> int:
        """Return the confirmed trailing edge, given the one in a packet.

        `expected` is the oldest packet that we lack.
        """
        if trail <= expected:
            self._trail = None
            return trail
        before = self._trail
        self._trail = trail
        return expected if before is None else min(before, trail)
