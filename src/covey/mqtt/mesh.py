"""Connects a broker with the mesh of its node."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable
from typing import TYPE_CHECKING, Any
from uuid import UUID

from covey.mesh.topics.json_values import to_payload

from .filters import LevelTree, check_topic, pattern_of
from .messages import Batch
from .outbox import Outbox
from .packets import PacketRefused
from .properties import from_mesh, to_mesh
from .requests import Will
from .session import ClientSession, Wanted

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mesh.topics.message import TopicMessage

    from .broker import Broker

_PATIENCE = 2.0
"""Seconds for which values that other members keep are waited for."""


class _Feed:
    """The subscription of the node to one filter of its clients."""

    def __init__(self) -> None:
        self.users = 0
        """Number of subscriptions of clients."""
        self.task: asyncio.Task[None] | None = None
        self.wants_kept: list[tuple[ClientSession, Wanted]] = []
        """Clients that get what other members kept before."""


class MeshLink:
    """Publishes what clients publish, and subscribes to what they want.

    Args:
        node: the member of the mesh; running.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self.broker: Broker
        self._feeds: dict[str, _Feed] = {}
        self._filters: LevelTree[str] = LevelTree()
        self._newest: dict[str, dict[UUID, int]] = {}
        """For topics that several feeds bring: the newest message of each publisher."""
        self._outbox = Outbox(self._pause)
        self._tasks: set[asyncio.Task[None]] = set()

    # -- to the mesh

    def publish(self, batch: Batch) -> bool:
        """Publish messages of a client."""
        if batch.retain and not batch.payloads[-1]:
            self.forget(batch.topic)
        octets = sum(map(len, batch.payloads))
        if batch.qos and self._outbox.may_wait:
            self._outbox.do(self._publish(batch, wait=True), lambda: self._publish(batch, wait=False), octets)
        else:
            self._outbox.do(self._publish(batch, wait=False), octets=octets)
        return True

    async def _publish(self, batch: Batch, *, wait: bool) -> None:
        about = to_mesh(batch)
        if len(batch.payloads) > 1 and not batch.retain:
            await self._node.publish_many(
                batch.topic, batch.payloads, wait=wait, encoding="any", properties=about
            )
            return
        for one in batch.payloads:
            await self._node.publish(
                batch.topic, one, keep=batch.retain and bool(one), wait=wait, encoding="any", properties=about
            )

    def _pause(self, is_paused: bool) -> None:  # noqa: FBT001
        """Do not read clients for a while, because the mesh is slower."""
        for one in self.broker.connections:
            if is_paused:
                one.pause_reading()
            else:
                one.resume_reading()

    async def run(self) -> None:
        """Publish what has to wait, until cancelled."""
        await self._outbox.run()

    def set_will(self, will: Will) -> None:
        """Leave a client's will with other members, for the case that this one dies."""
        about = to_mesh(Batch("", [b""], properties=will.message.properties))
        topic, payload = will.message.topic, will.message.payloads[0]
        self._outbox.do(self._node.last_words(topic, payload, encoding="any", properties=about))

    def clear_will(self, will: Will) -> None:
        """Take a will back."""
        self._outbox.do(self._node.last_words(will.message.topic, None))

    def keep(self, batch: Batch, at: float) -> None:
        """Keep a retained message in the mesh that its broker, which is gone, published at a time."""
        data, properties = batch.payloads[0], to_mesh(batch)
        self._outbox.do(self._node.keep(batch.topic, data, sent=at, encoding="any", properties=properties))

    def forget(self, topic: str) -> None:
        """Keep nothing of a topic any more."""
        self._outbox.do(self._node.forget(topic))

    # -- from the mesh

    def subscribed(self, session: ClientSession, name: str, wanted: Wanted, *, wants_retained: bool) -> None:
        """Follow a filter, and give the session what other members keep if it wants retained messages."""
        feed = self._feeds.get(name)
        if feed is None:
            feed = self._feeds[name] = _Feed()
            self._filters.add(name, name)
            if wants_retained:
                feed.wants_kept.append((session, wanted))
            feed.task = self._spawn(self._follow(name, feed), f"MQTT filter {name}")
        elif wants_retained:
            self._spawn(self._bring_kept(session, name, wanted), f"MQTT retained messages {name}")
        feed.users += 1

    def unsubscribed(self, name: str) -> None:
        """Handle the end of a subscription to a filter."""
        feed = self._feeds[name]
        feed.users -= 1
        if not feed.users:
            del self._feeds[name]
            self._filters.remove(name)
            assert feed.task is not None
            feed.task.cancel()

    async def close(self) -> None:
        """Publish what still waits, and unsubscribe."""
        await self._outbox.finish()
        for task in self._tasks:
            task.cancel()

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        self._tasks.add(task := asyncio.create_task(work, name=name))
        task.add_done_callback(self._tasks.discard)
        return task

    async def _follow(self, name: str, feed: _Feed) -> None:
        async with self._node.subscribe(pattern_of(name)) as messages:
            while True:
                try:
                    some = await messages.next_many()
                except StopAsyncIteration:
                    return
                # MQTT clients get nothing from before they subscribed, also if this node is new.
                self._take(name, feed, [one for one in some if one.kept or one.sent >= messages.began])

    def _take(self, name: str, feed: _Feed, messages: list[TopicMessage[Any]]) -> None:
        """Give messages of other members to clients, those of one topic in a row together."""
        topic, payloads = "", list[bytes]()
        for one in messages:
            if one.kept:
                self._deliver_kept(feed.wants_kept, [one])
            elif self._is_new(name, one):
                # Another broker may serve a shared subscription, so each message counts there.
                if one.keep or one.properties or self.broker.router.is_shared(one.topic):
                    if payloads:
                        self.broker.router.route(Batch(topic, payloads, 1))
                        payloads = []
                    self.broker.router.route(_batch(one))
                    continue
                if one.topic != topic and payloads:
                    self.broker.router.route(Batch(topic, payloads, 1))
                    payloads = []
                topic = one.topic
                payloads.append(readable(one))
        if payloads:
            self.broker.router.route(Batch(topic, payloads, 1))
        self.broker.write()

    def _is_new(self, name: str, message: TopicMessage[Any]) -> bool:
        """Whether a message matches the filter, and no other feed has brought it."""
        feeds = self._feeds_of(message.topic)
        if name not in feeds:
            return False
        newest = self._newest.get(message.topic)
        if newest is None:
            if len(feeds) == 1:
                return True
            newest = self._newest[message.topic] = {}
        uuid = message.sender.uuid
        if message.published <= newest.get(uuid, 0):
            return False
        newest[uuid] = message.published
        return True

    def _feeds_of(self, topic: str) -> tuple[str, ...]:
        try:
            check_topic(topic)
        except PacketRefused:
            return ()  # MQTT has no such topic
        return tuple(self._filters.matching(topic))

    async def _bring_kept(self, session: ClientSession, name: str, wanted: Wanted) -> None:
        """Give a client what other members keep."""
        found = await self._node.get(pattern_of(name), timeout=_PATIENCE)
        others = [
            one for one in found if one.sender.uuid != self._node.uuid and name in self._feeds_of(one.topic)
        ]
        self._deliver_kept([(session, wanted)], others)
        self.broker.write()

    def _deliver_kept(
        self, takers: list[tuple[ClientSession, Wanted]], messages: Iterable[TopicMessage[Any]]
    ) -> None:
        newest: dict[str, TopicMessage[Any]] = {}
        for one in messages:
            if one.topic not in newest or one.sent > newest[one.topic].sent:
                newest[one.topic] = one
        for topic, one in newest.items():
            ours = self.broker.retained.get(topic)
            if ours is None or (ours.at < one.sent and one.sender.uuid != ours.keeper):
                batch = _batch(one)
                for session, wanted in takers:
                    ids = (wanted.identifier,) if wanted.identifier else ()
                    session.deliver(batch, min(1, wanted.qos), ids, retain=True)


def _batch(message: TopicMessage[Any]) -> Batch:
    """Return a message of the mesh with all that MQTT can tell of it."""
    properties, expires = from_mesh(message.properties, message.sent)
    origin = message.sender.uuid, message.published
    return Batch(
        message.topic,
        [readable(message)],
        1,
        retain=message.keep,
        properties=properties,
        expires=expires,
        origin=origin,
    )


def readable(message: TopicMessage[Any]) -> bytes:
    """Return a value as MQTT clients understand it."""
    return to_payload(message.encoding, message.data)
