"""Ends a value that this program keeps, once another node has deleted its topic."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any
from uuid import UUID

from covey.errors import IncompleteResult

from ..message import TopicMessage
from ..pattern import pattern_for
from .current import is_newer
from .marks import is_kept_by_broker, is_kept_by_sender

_LOOKUP_TIME = 1.0
"""Seconds for which one lookup waits for silent nodes. The asking node waits meanwhile."""
_ATTEMPTS = 4
_RETRY_PAUSE = 0.25
"""How often a change is looked for, and the seconds in between. A node's first question can arrive before the news that
it publishes."""


class Releases:
    """Handles other nodes' questions about the topics on which this program keeps a value.

    A question only prompts a read. The deletion itself comes like any message, so its sender's permissions apply.

    Args:
        newest_kept: returns this node's newest kept message on a topic.
        get: is `Topics.get`.
        release: stops keeping a topic's values.
    """

    def __init__(
        self,
        newest_kept: Callable[[str], TopicMessage[Any] | None],
        get: Callable[..., Awaitable[list[TopicMessage[Any]]]],
        release: Callable[[str], None],
    ) -> None:
        self._newest_kept = newest_kept
        self._get = get
        self._release = release

    def keeps(self, topic: str) -> bool:
        """Return whether the program keeps a value on a topic with `publish` or `keep`."""
        return self._value_on(topic) is not None

    def _value_on(self, topic: str) -> TopicMessage[Any] | None:
        value = self._newest_kept(topic)
        if value is None or not is_kept_by_sender(value) or is_kept_by_broker(value):
            return None
        return value

    async def confirm(self, topic: str, publisher: UUID, _published: int) -> bool:
        """Release the program's value on a topic if it is older than a deletion. Always returns False."""
        for attempt in range(_ATTEMPTS):
            await asyncio.sleep(_RETRY_PAUSE if attempt else 0)
            found = await self._look_up(topic)
            # The program may have kept a newer value during the lookup.
            value = self._value_on(topic)
            if value is None:
                break
            if any(message.deleted and is_newer(message, value) for message in found):
                self._release(topic)
                break
            if any(message.publisher.uuid == publisher for message in found):
                break
        return False

    async def _look_up(self, topic: str) -> list[TopicMessage[Any]]:
        try:
            found = await self._get(pattern_for(topic), None, _LOOKUP_TIME, exact=True, only_current=True)
        except IncompleteResult as error:
            found = error.partial
        return [message for message in found if message.topic == topic]
