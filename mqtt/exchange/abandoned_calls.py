"""Tracks the calls that clients still have, although their callers have given up. MQTT cannot cancel a call."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from ..sessions.session import ClientSession


class _Call(NamedTuple):
    service: str
    number: int
    """The call's position in the order in which calls were sent."""
    timer: asyncio.TimerHandle


class AbandonedCalls:
    """The calls that each connected client has been sent, but whose callers no longer wait for an answer.

    Args:
        lifetime: seconds after which a call no longer counts, because its client may never answer it.
        released: called when a call no longer counts.
    """

    def __init__(self, lifetime: float, released: Callable[[], None]) -> None:
        self._lifetime = lifetime
        self._released = released
        self._calls: dict[ClientSession, dict[str, _Call]] = {}
        """The calls by client, and by the last level of their topic."""

    def total(self, session: ClientSession) -> int:
        """Return the number of a client's calls."""
        return len(self._calls.get(session, ()))

    def count(self, session: ClientSession, service: str) -> int:
        """Return the number of a client's calls of one service."""
        return sum(call.service == service for call in self._calls.get(session, {}).values())

    def add(self, session: ClientSession, label: str, service: str, number: int) -> None:
        """Count a call that has been sent to a client."""
        timer = asyncio.get_running_loop().call_later(self._lifetime, self._remove, session, label)
        self._calls.setdefault(session, {})[label] = _Call(service, number, timer)

    def note_answer(self, session: ClientSession, service: str, number: int) -> None:
        """Stop counting a client's calls up to `number`. It has answered that one, so they no longer keep it busy."""
        for label, call in list(self._calls.get(session, {}).items()):
            if call.service == service and call.number <= number:
                self._remove(session, label)

    def note_late_answer(self, session: ClientSession, label: str) -> None:
        """Like `note_answer`, for an answer that nobody waits for."""
        call = self._calls.get(session, {}).get(label)
        if call is not None:
            self.note_answer(session, call.service, call.number)

    def remove_client(self, session: ClientSession) -> None:
        """Release all calls of a client whose connection has ended."""
        for label in list(self._calls.get(session, ())):
            self._remove(session, label)

    def _remove(self, session: ClientSession, label: str) -> None:
        calls = self._calls[session]
        calls.pop(label).timer.cancel()
        if not calls:
            del self._calls[session]
        self._released()
