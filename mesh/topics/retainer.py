"""Implements `Node.retain` and `Node.clear`: publishes a change, and waits until keepers and brokers have stored it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Any
from uuid import UUID

from msgspec.structs import replace

from covey import timeouts, timers
from covey.errors import NotStored, OptionError

from ..headers import HEADER_MQTT
from ..peer import Peer
from ..values.codec import Encoding
from .current import with_marks
from .properties import DELETED, RETAINED, WAITED

if TYPE_CHECKING:
    from .host import AccessPolicy, TopicHost
    from .manager import Topics
    from .message import TopicMessage

Peers = Callable[[], Iterable[Peer]]
_MAX_INQUIRIES = 50
"""The changes about which a node asks at the same time. This leaves holders room for the questions of other nodes."""
_LOOKUP_TIME = 2.0
_LOOKUP_PAUSE = 0.2
"""Seconds in which to find the change that a peer asks about, and between attempts. Its question may overtake the
announcement that it publishes."""
_BROKER_SERVICES = "$covey/mqtt/"


class Retainer:
    """Makes the confirmed changes of one node.

    `retain`, `confirm_kept` and `clear` take a function that returns the current peers. They return the names of the
    nodes that have stored the change, or raise `NotStored`.
    """

    def __init__(self, topics: Topics, host: TopicHost, access: AccessPolicy) -> None:
        self._topics = topics
        self._host = host
        self._access = access
        self._turns = asyncio.Semaphore(_MAX_INQUIRIES)
        self._retained: dict[str, int] = {}
        """The timestamp of the value that was last retained on each topic."""

    async def retain(
        self, topic: str, message: tuple[int, bytes], peers: Peers, timeout: float | None
    ) -> list[str]:
        """Publish a value, given as encoding and content, and wait until it is stored."""
        deadline = self._deadline(timeout, peers)
        await self._publish(topic, with_marks(*message, {RETAINED: "1"}), deadline)
        self._retained[topic] = self._topics.publication.kept_at(topic)
        if self not in self._topics.confirmations.holders:
            self._topics.confirmations.holders.append(self)
        return await self._confirm_value(topic, peers, deadline)

    async def confirm_kept(self, topic: str, peers: Peers, timeout: float | None) -> list[str]:
        """Wait until the value that this node already keeps on a topic is stored."""
        return await self._confirm_value(topic, peers, self._deadline(timeout, peers))

    async def clear(self, topic: str, peers: Peers, timeout: float | None) -> list[str]:
        """Publish a deletion, and wait until it is stored."""

        def candidates() -> Iterable[Peer]:
            # A broker subscribes only to what its clients want, and missing one would let the value return.
            return (peer for peer in peers() if self._is_permitted(peer, topic))

        deadline = self._deadline(timeout, peers)
        await self._publish(topic, with_marks(Encoding.BYTES.value, b"", {DELETED: "1"}), deadline)
        self._retained.pop(topic, None)
        return await self._ask(topic, candidates, deadline, "keeper or MQTT broker")

    async def confirm(self, topic: str, publisher: UUID, published: int) -> bool:
        """Stop keeping a retained value that another node has deleted, so that new subscribers do not get it first.

        This returns False, because nothing is stored here.
        """
        ours = self._retained.get(topic)
        sender = Peer(publisher, "", "", public_key=self._host.public_key_of(publisher))
        if ours is None or not self._access.may_receive(sender, topic.encode()):
            return False
        with suppress(TimeoutError, OptionError):  # A topic with stars may be no valid pattern.
            async with timers.timeout(_LOOKUP_TIME + self._host.reply_time(publisher)):
                found = await self._look_up(topic, publisher)
            is_deleted = any(one.deleted and one.publisher.uuid == publisher for one in found)
            is_ours_current = any(one.publisher.uuid == self._host.uuid for one in found)
            if is_deleted and not is_ours_current and self._topics.publication.kept_at(topic) == ours:
                self._topics.release(topic)
                self._retained.pop(topic, None)
        return False

    async def _look_up(self, topic: str, publisher: UUID) -> list[TopicMessage[Any]]:
        """Return a topic's deletions and current value, once one is from a publisher. Its question proves nothing."""
        while True:
            found = await self._topics.get(topic, None, None, exact=True, only_current=True)
            found = [message for message in found if message.topic == topic]
            if any(message.publisher.uuid == publisher for message in found):
                return found
            await asyncio.sleep(_LOOKUP_PAUSE)

    async def _publish(self, topic: str, message: tuple[int, bytes], deadline: Callable[[], float]) -> None:
        encoding, content = message
        batcher = self._topics.start_publishing()
        try:
            async with timers.timeout_at(deadline()):
                await self._topics.wait_for_room(topic, len(content))
        except TimeoutError:
            raise NotStored(
                topic, "it was not sent, because a subscriber of the topic is too far behind"
            ) from None
        batcher.publish(topic, content, encoding | WAITED, 1)

    async def _confirm_value(self, topic: str, peers: Peers, deadline: Callable[[], float]) -> list[str]:
        def candidates() -> Iterable[Peer]:
            # Asking all peers would take a connection to each. A broker must replace its older copy.
            holders = (
                peer for peer in peers() if self._topics.may_want(peer.uuid, topic) or _is_broker(peer)
            )
            return (peer for peer in holders if self._is_permitted(peer, topic))

        return await self._ask(topic, candidates, deadline, "keeper")

    async def _ask(
        self, topic: str, candidates: Peers, deadline: Callable[[], float], holders: str
    ) -> list[str]:
        published = self._topics.publication.kept_at(topic)
        try:
            async with timers.timeout_at(deadline()):
                await self._turns.acquire()
        except TimeoutError:
            raise NotStored(
                topic, "earlier changes of this node are still waiting for confirmation"
            ) from None
        try:
            return await self._topics.confirmations.ask(topic, published, candidates, deadline, holders)
        finally:
            self._turns.release()

    def _is_permitted(self, peer: Peer, topic: str) -> bool:
        """Return whether a peer may subscribe to a topic. Others must not even learn its name."""
        permitted = self._access.topics_permitted_to_key(peer.public_key)
        return permitted is None or permitted.allows(topic)

    def _deadline(self, timeout: float | None, peers: Peers) -> Callable[[], float]:
        """Return a function for the event loop's time at which a timeout ends. A default grows as that of `get`."""
        now = asyncio.get_running_loop().time()
        if not isinstance(timeout, timeouts.Default):
            return lambda: now + (inf if timeout is None else timeout)
        growing = replace(timeouts.GET, seconds=timeout)
        return lambda: (
            now + growing.at(max((self._host.round_trip(peer.uuid) for peer in peers()), default=0.0))
        )


def _is_broker(peer: Peer) -> bool:
    return HEADER_MQTT in peer.headers or any(name.startswith(_BROKER_SERVICES) for name in peer.services)
