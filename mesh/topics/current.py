"""The current value of each topic for one subscription: the newest kept value, whoever published it.

Each publisher's values arrive in order, but those of different publishers do not: a catch-up, a keeper or a stalled
connection can bring an old value after a new one. A subscription with `latest` skips the old value. Any other delivers
it, because a program may want the value of each sender, and then repeats the current one.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterable
from typing import Any
from uuid import UUID

from msgspec.structs import replace

from .message import TopicMessage

_log = logging.getLogger(__name__)
_MAX_TOPICS = 100_000
_MAX_BYTES = 64 << 20
"""Limits of the values that one subscription holds. Beyond them, it forgets those that were updated longest ago."""
REPEAT_DELAY = 0.1
"""Seconds before a value is repeated. One repetition then covers several catch-ups, and a busy topic needs none."""
_MAX_CLOCK_ERROR = 1.0
"""A value that is dated more seconds than this into the future shows that a clock was set back."""


class CurrentValues:
    """Tracks the newest kept value of each topic.

    Args:
        repeat: delivers a current value again after an older one; None if older ones are not delivered.
    """

    __slots__ = ("_bytes", "_has_overflowed", "_newest", "_overwritten", "_repeat", "_timer")

    def __init__(self, repeat: Callable[[TopicMessage[Any]], None] | None = None) -> None:
        self._repeat = repeat
        self._newest: dict[str, TopicMessage[Any]] = {}
        """By topic, in the order of their updates."""
        self._bytes = 0
        self._has_overflowed = False
        self._overwritten: dict[str, None] = {}
        """The topics on which an older value was delivered last."""
        self._timer: asyncio.TimerHandle | None = None

    def is_outdated(self, message: TopicMessage[Any]) -> bool:
        """Return whether a kept or stored value is older than the current one of its topic."""
        current = self._newest.get(message.topic)
        if current is None:
            return False
        if message.publisher.uuid == current.publisher.uuid:
            return message.published < current.published
        if message.sent >= current.sent:
            return False
        # A keeper dates last words by when it noticed the death, but their timestamp shows when they were set.
        may_be_last_words = not current.keep and current.published < message.published
        if may_be_last_words:
            return False
        return current.sent < time.time() + _MAX_CLOCK_ERROR

    def add(self, messages: Iterable[TopicMessage[Any]]) -> None:
        """Record kept or stored values that are being delivered."""
        newest = self._newest
        for message in messages:
            topic = message.topic
            current = newest.get(topic)
            if current is None:
                self._bytes += len(topic)
            else:
                is_update = current.sender is message.sender and not (message.kept or current.stored)
                if not is_update and self.is_outdated(message):
                    self._schedule_repeat(topic)
                    continue
                self._bytes -= len(current.data)
                del newest[topic]
                if self._overwritten:
                    self._overwritten.pop(topic, None)
            newest[topic] = message
            self._bytes += len(message.data)
        if self._bytes > _MAX_BYTES or len(newest) > _MAX_TOPICS:
            self._evict()

    def publisher_of(self, topic: str) -> UUID | None:
        """Return who published the current value of a topic."""
        current = self._newest.get(topic)
        return None if current is None else current.publisher.uuid

    def remove(self, topic: str) -> None:
        """Forget the current value of a topic, because it was deleted or replaced by last words."""
        current = self._newest.pop(topic, None)
        if current is not None:
            self._bytes -= len(topic) + len(current.data)
            self._overwritten.pop(topic, None)

    def remove_sender(self, sender: UUID) -> None:
        """Forget the values of a node that is no longer trusted."""
        for topic in [topic for topic, current in self._newest.items() if current.sender.uuid == sender]:
            self.remove(topic)

    def close(self) -> None:
        """Make the repetitions that are due, and release all values, because the subscription is ending."""
        self._repeat_overwritten()
        self._newest.clear()
        self._bytes = 0

    def _evict(self) -> None:
        # Evicting a tenth at once avoids scanning the dict's deleted entries for each new topic.
        for topic in [*self._newest][:-1]:
            if self._bytes <= 0.9 * _MAX_BYTES and len(self._newest) <= 0.9 * _MAX_TOPICS:
                break
            self.remove(topic)
        if not self._has_overflowed:
            self._has_overflowed = True
            _log.info(
                "a subscription has more than %d kept topics or %d MiB of values;"
                " where several nodes keep one of the least recent topics, it may end with an older value",
                _MAX_TOPICS,
                _MAX_BYTES >> 20,
            )

    def _schedule_repeat(self, topic: str) -> None:
        if self._repeat is None:
            return
        self._overwritten[topic] = None
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(REPEAT_DELAY, self._repeat_overwritten)

    def _repeat_overwritten(self) -> None:
        """Deliver the current values again where older ones have followed them."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while self._overwritten and self._repeat is not None:
            topic, _ = self._overwritten.popitem()
            self._repeat(replace(self._newest[topic], kept=True, missed=0))
