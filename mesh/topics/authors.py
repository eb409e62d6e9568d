"""Tells the keepers of a node about the last words of its peers, and about its own."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from covey import timers

from ..peer import Peer
from .inbox import Inbox
from .log.batch import ENCODING
from .log.frames import Will
from .message import TopicMessage, message_of
from .publishing.history import HistoryServer
from .publishing.wills import Wills
from .subscribing.manager import SubscriptionManager

_TIMEOUT = 10.0
"""Seconds for which a keeper waits for its peers' answers. A stopped peer must not hold up others' last words."""


class Authors:
    """The nodes whose last words a keeper stores. Creating it makes every change reach the keepers."""

    def __init__(self, subscribing: SubscriptionManager, own: Wills, server: HistoryServer) -> None:
        self._subscribing = subscribing
        self._own = own
        self._server = server
        subscribing.wills.on_change = self._handle_change
        own.on_change = self._handle_own_change

    def last_words(self) -> Iterator[TopicMessage[Any]]:
        """Yield those of all running nodes."""
        for will in self._subscribing.wills:
            if self._subscribing.access.may_receive(will.sender, will.topic.encode()):
                yield will
        yield from map(self._as_message, self._own.due(has_failed=True))

    def own_due(self, *, has_failed: bool) -> set[str]:
        """Return the topics on which this node would publish last words if it ended now."""
        return {will.topic for will in self._own.due(has_failed=has_failed)}

    async def wait_until_found(self, subscriptions: Sequence[Inbox[Any]]) -> None:
        """Wait until the node has found its peers, and they have answered these subscriptions."""
        with suppress(TimeoutError):
            async with timers.timeout(_TIMEOUT):
                await self._subscribing.host.wait_for_discovery()
                for subscription in subscriptions:
                    await self._subscribing.wait_complete(subscription)

    def _handle_change(self, author: Peer, topic: str, will: TopicMessage[Any] | None) -> None:
        if will is None or self._subscribing.access.may_receive(author, topic.encode()):
            self._server.note_will(author, topic, will)

    def _handle_own_change(self, will: Will) -> None:
        message = None if will.content is None else self._as_message(will)
        self._server.note_will(self._subscribing.host.as_peer(), will.topic, message)

    def _as_message(self, will: Will) -> TopicMessage[Any]:
        author = self._subscribing.host.as_peer()
        return message_of(will.topic, will.content or b"", author, will.time, 0, will.encoding & ENCODING)
