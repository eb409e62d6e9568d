"""A subscription that returns only the newest message of each topic, for readers that are slower than publishers."""

from __future__ import annotations

import asyncio
import time
from typing import Any, TypeVar

from msgspec.structs import replace

from covey.unexpected import note

from .message import Messages, TopicMessage
from .subscription import MESSAGES_LIMIT, Subscription

T = TypeVar("T")
_SLOW = 0.002
"""Seconds without a call after which newer messages may wait in the connections."""
_QUIET = 4
"""Turns of the event loop without a message after which none waits there; reading one takes up to three."""
_PATIENCE = 0.5
"""Seconds after which a message is returned even if newer ones still arrive."""


class LatestSubscription(Subscription[T]):
    """Keeps one message for each topic until the application takes it."""

    latest = True

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._newest: dict[str, TopicMessage[T]] = {}
        """By topic; the topic that has waited longest comes first."""
        self._arrived = 0
        self._returned_at = time.monotonic()

    def put_many(
        self, messages: Messages, octets: int | None = None, *, at_once: bool = False, waits: bool = False
    ) -> None:
        """Replace the waiting messages of the same topics; see `Subscription.put_many`."""
        try:
            self._replace(self._lost_before_new.report(messages) if self._lost_before_new else messages)
        except Exception as error:
            self.lose(len(messages))
            note("a subscription", error)
        self._waiting = len(self._newest)
        try:
            if self._readers:
                (self._readers.resume if at_once else self._readers.wake)(1)
        except Exception as error:
            self._stir_later(error)

    def _replace(self, messages: Messages) -> None:
        self._arrived += len(messages)
        newest = self._newest
        for message in messages:
            former = newest.get(message.topic)
            if former is not None:
                self.skipped += 1
                older, message = sorted((former, message), key=_age)
                if older.missed:
                    message = replace(message, missed=message.missed + older.missed)
            newest[message.topic] = message
        while len(newest) > MESSAGES_LIMIT:
            del newest[next(iter(newest))]
            self.dropped += 1

    def _next_batch(self) -> list[TopicMessage[T]]:
        message = self._newest.pop(next(iter(self._newest)))
        self._waiting = len(self._newest)
        return [message]

    async def _take(self) -> list[TopicMessage[T]]:
        if time.monotonic() > self._returned_at + _SLOW:
            self._turn_at = 0.0  # look for newer messages first
        taken = await super()._take()
        self._returned_at = time.monotonic()
        return taken

    async def _give_turn(self) -> None:
        """Let everything arrive that was sent before this call."""
        began, quiet = time.time(), 0
        deadline = time.monotonic() + _PATIENCE
        while quiet < _QUIET and time.monotonic() < deadline:
            before = self._arrived
            await asyncio.sleep(0)
            quiet = quiet + 1 if self._arrived == before else 0
            if not quiet and all(one.sent >= began for one in self._newest.values()):
                break

    def take_all(self) -> list[TopicMessage[T]]:
        """Return the waiting messages."""
        taken = [*self._taken, *self._newest.values()]
        self._clear()
        return taken

    def _clear(self) -> None:
        self._newest.clear()
        super()._clear()


def _age(message: TopicMessage[Any]) -> float:
    return message.sent
