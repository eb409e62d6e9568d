"""Lets several brokers of a mesh serve the same clients.

Brokers know each other by the services that they offer. Each tells the others on one topic what its clients retain,
which clients connect, and for which shared subscriptions it has clients; whoever comes later, or missed something, asks
for all of it. Of two statements on the same matter the newer one counts. So brokers that could not see each other for a
while agree again by themselves.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any
from uuid import UUID

import msgspec

from covey.errors import CoveyError
from covey.mesh.events import Exited, Offered
from covey.values import Value

from .messages import Batch
from .session import ClientSession, SessionState

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mesh.peer import Peer
    from covey.mesh.services.server import Call
    from covey.mesh.topics.message import TopicMessage

    from .broker import Broker

_log = logging.getLogger(__name__)
TOPIC = "$covey/mqtt"
_CLAIM = "$covey/mqtt/claim"
"""Service that gives the session of a client away."""
_TELL = "$covey/mqtt/tell"
"""Service that repeats all statements of a broker."""
_PATIENCE = 1.0
"""Seconds to wait for another broker when a client connects."""
_PAGE = 8 << 20
"""Approximate octets of one answer."""
_LAST = UUID(int=(1 << 128) - 1)
_MOST_WILLS = 10_000
"""Topics with a will, for each broker."""
_LOOK = 0.2
"""Seconds between two looks for new brokers."""


class Retained(Value, tag="retained"):
    """A client retains a message; without a payload, it clears the topic."""

    topic: str
    payload: bytes
    qos: int
    properties: bytes
    at: float
    """From `RetainedMessages.now`."""
    expires_in: float = 0.0


class ClientConnected(Value, tag="connected"):
    """A client connected."""

    client: str
    at: float
    """Seconds since 1970, by the clock of the broker that tells it."""


class LastWill(Value, tag="will"):
    """A connected client leaves a retained message for the case that it is lost; without one, it takes that back."""

    topic: str
    message: Retained | None


class Shares(Value, tag="shares"):
    """The groups and filters of shared subscriptions for which a broker has clients."""

    groups: list[tuple[str, str]]


Statement = Retained | ClientConnected | LastWill | Shares


class StatementPage(Value):
    """A part of all statements of a broker."""

    now: float
    """Its clock."""
    statements: list[Statement]
    next: int
    """The page that follows; 0 for none."""


_statements = msgspec.msgpack.Decoder(list[Statement])
_pages = msgspec.msgpack.Decoder(StatementPage)
_sessions = msgspec.msgpack.Decoder(SessionState | None)


class Cluster:
    """The other brokers, and what this one and they tell each other.

    Args:
        node: the member of the mesh; running.
        broker: of this node.
    """

    def __init__(self, node: Node, broker: Broker) -> None:
        self._node = node
        self._broker = broker
        self._others: dict[UUID, set[tuple[str, str]]] = {}
        """The other brokers, with the shared subscriptions for which they have clients."""
        self._connected: dict[str, float] = {}
        """When the clients of this broker connected, seconds since 1970."""
        self._wills: defaultdict[UUID, dict[str, Retained]] = defaultdict(dict)
        """Retained wills of the clients of each broker, also of this one, by topic."""
        self._to_tell: list[Statement] = []
        self._wake = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()

    def __contains__(self, uuid: UUID) -> bool:
        return uuid in self._others

    # -- sessions

    async def claim(self, client: str, *, is_clean: bool) -> ClientSession | None:
        """End a client's connections to other brokers, and return its session from there."""
        self._connected[client] = time.time()
        self._tell(ClientConnected(client, self._connected[client]))
        if not self._others:
            return None
        answers = await asyncio.gather(*(self._claim_from(uuid, client) for uuid in self._others))
        found = [one for one in answers if one is not None]
        return None if is_clean or not found else ClientSession.restore(found[0])

    async def _claim_from(self, uuid: UUID, client: str) -> SessionState | None:
        try:
            answer = await self._node.call(_CLAIM, client.encode(), peer=uuid, timeout=_PATIENCE)
        except CoveyError as error:
            _log.info("the broker %s does not answer for the session of %r: %s", uuid, client, error)
            return None
        return _sessions.decode(answer)

    def _release(self, call: Call) -> bytes:
        client = call.data.decode()
        self._connected.pop(client, None)
        session = self._broker.release(client)
        return msgspec.msgpack.encode(session and session.state())

    def left(self, client: str) -> None:
        """Forget when a client connected, as it is gone."""
        self._connected.pop(client, None)

    # -- statements

    def _tell(self, *statements: Statement) -> None:
        self._to_tell += statements
        self._wake.set()

    def retain(self, batch: Batch, at: float) -> None:
        """Tell that a client retains a message, or clears a topic."""
        if self._others:
            self._tell(_retained(batch, at))

    def set_will(self, topic: str, batch: Batch | None) -> None:
        """Tell which message is to be retained on a topic if this broker dies; None for no other."""
        message = None
        if batch is not None:  # its expiry is in seconds from publication
            message = Retained(topic, batch.payloads[0], batch.qos, batch.properties, 0.0, batch.expires)
        self._note_will(self._node.uuid, topic, message)
        self._tell(LastWill(topic, message))

    def _note_will(self, broker: UUID, topic: str, message: Retained | None) -> None:
        if message is None:
            self._wills[broker].pop(topic, None)
        elif len(self._wills[broker]) < _MOST_WILLS:
            self._wills[broker][topic] = message

    def shares_changed(self) -> None:
        """Tell for which shared subscriptions this broker has clients."""
        self._tell(Shares(self._broker.router.shared()))

    async def run(self) -> None:
        """Talk with the other brokers."""
        async with (
            self._node.serve(_CLAIM, self._release),
            self._node.serve(_TELL, self._answer),
            self._node.subscribe(TOPIC) as told,
            asyncio.TaskGroup() as tasks,
        ):
            tasks.create_task(self._look())
            tasks.create_task(self._hear_changes())
            tasks.create_task(self._send())
            async for message in told:
                if message.topic == TOPIC:
                    self._hear(message)

    async def _send(self) -> None:
        while True:
            await self._wake.wait()
            self._wake.clear()
            some, self._to_tell = self._to_tell, []
            if self._others and some:
                await self._node.publish(TOPIC, msgspec.msgpack.encode(some))

    async def _look(self) -> None:
        """Notice brokers that come and go."""
        while True:
            there = {one.uuid: one for one in self._node.peers() if _TELL in one.services}
            for peer in there.values():
                self._meet(peer)
            for uuid in self._others.keys() - there.keys():
                self._lose(uuid)
            await asyncio.sleep(_LOOK)

    async def _hear_changes(self) -> None:
        """Notice brokers at once that come, as they may die soon, and that are lost, as subscribers get their wills."""
        async for event in self._node.events():
            if isinstance(event, Offered) and event.service == _TELL:
                self._meet(event.peer)
            elif isinstance(event, Exited):
                self._lose(event.peer.uuid)

    def _meet(self, peer: Peer) -> None:
        """Ask another broker what it has to tell, if it is new."""
        if peer.uuid not in self._others:
            self._others[peer.uuid] = set()
            self._spawn(self._catch_up(peer))

    def _lose(self, uuid: UUID) -> None:
        """Take the place of a broker that is gone."""
        if self._others.pop(uuid, None) is None:
            return
        for one in self._wills.pop(uuid, {}).values():
            self._broker.take_will(_batch(one), uuid)
        if self._node.uuid < min(self._others, default=_LAST):
            self._broker.stand_in(self._others)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.add(task := asyncio.create_task(work, name="other MQTT broker"))
        task.add_done_callback(self._tasks.discard)

    def _hear(self, message: TopicMessage[Any]) -> None:
        if message.missed:
            self._spawn(self._catch_up(message.sender))
        try:
            statements = _statements.decode(message.data)
        except msgspec.DecodeError:
            return  # not a broker
        self._believe(message.sender, statements, message.shift / 1e9)

    def _answer(self, call: Call) -> bytes:
        """Repeat a page of all statements."""
        page = int(call.data)
        everything = self._everything()
        some, size, following = list[Statement](), 0, 0
        for number, one in enumerate(everything[page:], page + 1):
            some.append(one)
            size += len(one.payload) if isinstance(one, Retained) else 0
            if size > _PAGE and number < len(everything):
                following = number
                break
        return msgspec.msgpack.encode(StatementPage(time.time(), some, following))

    def _everything(self) -> list[Statement]:
        retained = self._broker.retained
        return [
            Shares(self._broker.router.shared()),
            *(LastWill(topic, one) for topic, one in self._wills[self._node.uuid].items()),
            *(ClientConnected(client, at) for client, at in self._connected.items()),
            *(_retained(one.batch, one.at) for one in retained.all() if one.keeper == self._node.uuid),
            *(Retained(topic, b"", 0, b"", at) for topic, at in retained.cleared.items()),
        ]

    async def _catch_up(self, peer: Peer) -> None:
        """Ask another broker for all that it has to tell."""
        number = 0
        try:
            while True:
                asked = time.time()
                page = _pages.decode(await self._node.call(_TELL, b"%d" % number, peer=peer))
                self._believe(peer, page.statements, (asked + time.time()) / 2 - page.now)
                number = page.next
                if not number:
                    return
        except (CoveyError, msgspec.DecodeError) as error:
            _log.info("the broker %s does not tell what its clients retain: %s", peer.name, error)

    def _believe(self, peer: Peer, statements: list[Statement], shift: float) -> None:
        """Take over statements that are newer than what is known here; `shift` leads from its clock to ours."""
        certificate = self._node.certificate_of(peer)

        def may_publish(topic: str) -> bool:
            return certificate is None or certificate.permissions.publish.allows(topic)

        for one in statements:
            if isinstance(one, Retained):
                if may_publish(one.topic):
                    self._broker.take_retained(_batch(one), one.at, peer.uuid)
            elif isinstance(one, ClientConnected):
                if self._connected.get(one.client, one.at + shift) < one.at + shift:
                    self._broker.release(one.client)
                    self._connected.pop(one.client, None)
            elif isinstance(one, LastWill):
                if peer.uuid in self._others and may_publish(one.topic):
                    self._note_will(peer.uuid, one.topic, one.message)
            elif peer.uuid in self._others:
                self._others[peer.uuid] = set(one.groups)

    # -- shared subscriptions

    def serves(self, group: str, name: str, batch: Batch) -> bool:
        """Whether this broker gives a message to its clients of a shared subscription.

        A client's message is served by its own broker if that has such clients; else the publisher and time decide,
        which all brokers know.
        """
        if batch.sender is not None or batch.origin is None:
            return True
        uuid, published = batch.origin
        candidates = [other for other, groups in self._others.items() if (group, name) in groups]
        if uuid in candidates:
            return False
        candidates.append(self._node.uuid)
        candidates.sort()
        return candidates[(uuid.int ^ published) % len(candidates)] == self._node.uuid


def _retained(batch: Batch, at: float) -> Retained:
    expires_in = max(0.001, batch.expires - time.monotonic()) if batch.expires else 0.0
    return Retained(batch.topic, batch.payloads[-1], batch.qos, batch.properties, at, expires_in)


def _batch(one: Retained) -> Batch:
    expires = time.monotonic() + one.expires_in if one.expires_in else 0.0
    return Batch(one.topic, [one.payload], one.qos, retain=True, properties=one.properties, expires=expires)
