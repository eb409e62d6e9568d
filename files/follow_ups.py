"""Decides which receivers a sender that stays need not serve again yet. This does no I/O, and reads no clock."""

from collections.abc import Mapping
from math import inf
from typing import Final, NamedTuple
from uuid import UUID

_FIRST_PAUSE: Final = 30.0
_MAX_PAUSE: Final = 900.0
"""Seconds after which a receiver that has failed is tried again. The pause doubles, because most causes need a
person."""


class _Attempt(NamedTuple):
    due_at: float
    pause: float


class FollowUps:
    """Remembers the last result of each receiver for as long as it has the inbox open."""

    def __init__(self) -> None:
        self._attempts: dict[UUID, _Attempt] = {}

    def note(self, uuid: UUID, now: float, *, has_failed: bool) -> None:
        """Note a receiver's result."""
        earlier = self._attempts.get(uuid)
        pause = _FIRST_PAUSE if earlier is None else min(2 * earlier.pause, _MAX_PAUSE)
        self._attempts[uuid] = _Attempt(now + pause if has_failed else inf, pause)

    def not_due(self, is_alive: Mapping[UUID, bool], now: float) -> set[UUID]:
        """Return those of the present receivers that have the content, or have just failed.

        One that has failed and is silent is forgotten, so that it is due as soon as it returns.
        """
        self._attempts = {
            uuid: attempt
            for uuid, attempt in self._attempts.items()
            if uuid in is_alive and (is_alive[uuid] or attempt.due_at == inf)
        }
        return {uuid for uuid, attempt in self._attempts.items() if now < attempt.due_at}
