"""Sans-I/O matching of new machines with the members that invite them through a hub."""

from __future__ import annotations

from typing import Generic, TypeVar

MAX_INVITATIONS = 32
MAX_GUESSES = 10
"""Maximum join attempts per invitation number per minute."""
_MINUTE = 60.0
C = TypeVar("C")


class Invitations(Generic[C]):
    """Members that wait for a new machine, by the number of their code.

    This is all that a hub does for non-members. `C` is what the hub keeps for a waiting member.
    """

    def __init__(self) -> None:
        self._waiting: dict[int, C] = {}
        self._joined_at: dict[int, list[float]] = {}

    def offer(self, number: int, member: C) -> bool:
        """Let a member wait; return False if its number is taken, or too many are waiting."""
        if len(self._waiting) >= MAX_INVITATIONS or number in self._waiting:
            return False
        self._waiting[number] = member
        return True

    def withdraw(self, number: int, member: C) -> None:
        """Remove a member's invitation."""
        if self._waiting.get(number) is member:
            del self._waiting[number]

    def take(self, number: int, now: float) -> C | None:
        """Return the member that waits for a new machine; None without one, or after too many guesses."""
        guesses = [joined_at for joined_at in self._joined_at.get(number, ()) if joined_at > now - _MINUTE]
        if number not in self._waiting or len(guesses) >= MAX_GUESSES:
            return None
        self._joined_at[number] = [*guesses, now]
        return self._waiting.pop(number)
