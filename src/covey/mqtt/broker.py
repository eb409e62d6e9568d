"""The broker: its clients' sessions and wills, and the way of a message to other clients and the mesh."""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Any, Protocol
from uuid import UUID

from covey.bounded import BoundedTable
from covey.values import Value

from .access import Access, Guest
from .admission import ClientAdmission
from .filters import ANSWER, CALL, ERROR, OWN_TOPICS, STATUS, split_share
from .gate import Gate
from .messages import Batch
from .packets import (
    GRANTED,
    KEEP_ALIVE,
    NO_SUBSCRIBERS,
    NOT_AUTHORIZED,
    QUOTA,
    SHUTTING_DOWN,
    TAKEN_OVER,
    PacketRefused,
)
from .requests import ConnectRequest, Will
from .retained import HALF_TICK, RetainedMessages
from .router import SubscriptionIndex
from .session import WINDOW, ClientSession, Outlet, Wanted

_log = logging.getLogger(__name__)
_CONNECT_PATIENCE = 10.0
"""Seconds that a client has to send CONNECT."""
_MOST_SESSIONS = 100_000
_WARNED_FOR = 60.0
"""Seconds for which the same warning is not logged again."""
_LOOK = 0.5
"""Seconds between two looks for silent clients."""
_REPLACED = 3
"""Times that two connections of one client replace each other within a minute before a warning."""


class ClientLimits(Value):
    """What clients are told, and held to."""

    largest: int = 16 << 20
    """Octets of a packet."""
    window: int = WINDOW
    """QoS 1 and 2 messages that a client may have under way."""
    aliases: int = 64
    """Topic aliases of a client."""
    keep_alive: int = 0
    """Longest silence of a client, in seconds; 0 to leave it to clients."""
    expiry: float = 86_400.0
    """Seconds for which lasting sessions of MQTT 3.1.1 outlive their connection."""
    retain_for: float = math.inf
    """Seconds after which retained messages are deleted."""


class ClientTraffic:
    """Counts what clients sent and got.

    Attributes:
        received: messages that they published.
        sent: messages that clients got whose sessions have ended.
        dropped: messages that these missed.
        octets_received: of all packets.
        octets_sent: the same.
    """

    __slots__ = ("dropped", "octets_received", "octets_sent", "received", "sent")

    def __init__(self) -> None:
        self.received = self.sent = self.dropped = self.octets_received = self.octets_sent = 0


class ServiceCalls(Protocol):
    """What a broker needs to carry calls."""

    def publish(self, session: ClientSession, batch: Batch) -> int:
        """Take a call or an answer of a client; return the reason for its acknowledgement."""
        ...

    def subscribed(self, name: str) -> None:
        """Handle a subscription to a filter that begins with `$`."""
        ...

    def unsubscribed(self, name: str) -> None:
        """Handle its end."""
        ...

    def left(self, session: ClientSession) -> None:
        """Handle the end of a client's connection."""
        ...


class Mesh(Protocol):
    """What a broker needs of the mesh."""

    def publish(self, batch: Batch) -> bool:
        """Publish messages of a client; return False if certainly no other member subscribes to them."""
        ...

    def subscribed(self, session: ClientSession, name: str, wanted: Wanted, *, wants_retained: bool) -> None:
        """Follow a filter, and give the session what other members keep if it wants retained messages."""
        ...

    def unsubscribed(self, name: str) -> None:
        """Handle the end of a subscription to a filter."""
        ...

    def set_will(self, will: Will) -> None:
        """Leave a client's will with other members, for the case that this one dies."""
        ...

    def clear_will(self, will: Will) -> None:
        """Take a will back."""
        ...

    def keep(self, batch: Batch, at: float) -> None:
        """Keep a retained message in the mesh that its broker, which is gone, published at a time."""
        ...

    def forget(self, topic: str) -> None:
        """Keep nothing of a topic any more."""
        ...


class ConnectedClient(Outlet, Protocol):
    """What a broker needs of a client's connection; `ClientConnection` describes the members."""

    session: ClientSession | None
    will: Will | None
    heard_at: float
    patience: float
    address: str

    def write_now(self) -> None:
        """Write the packets that were sent."""

    def pause_reading(self) -> None:
        """Read no more until `resume_reading`."""

    def resume_reading(self) -> None:
        """Read again."""

    def close(self, reason: int = 0) -> None:
        """End the connection, and tell the client why."""

    def abort(self) -> None:
        """End the connection at once."""


class StatusReports(Protocol):
    """What a broker needs to tell clients about itself."""

    def subscribed(self, session: ClientSession, name: str, wanted: Wanted) -> None:
        """Give a client the present values of the topics that match its filter."""
        ...


class OtherBrokers(Protocol):
    """What a broker needs of the other brokers."""

    async def claim(self, client: str, *, is_clean: bool) -> ClientSession | None:
        """End the client's connections to other brokers; return its session from there."""
        ...

    def left(self, client: str) -> None:
        """Handle the end of a client's connection."""
        ...

    def retain(self, batch: Batch, at: float) -> None:
        """Tell that a client retains a message, or clears a topic."""
        ...

    def set_will(self, topic: str, batch: Batch | None) -> None:
        """Tell which message is to be retained on a topic if this broker dies; None for no other."""
        ...

    def shares_changed(self) -> None:
        """Handle a change of shared subscriptions."""
        ...


class Broker:
    """Serves MQTT clients. Its methods are called by their connections.

    Args:
        uuid: of its node.
        mesh: connects it with other members.
        access: decides who may connect.
        limits: for clients.

    Attributes:
        services: carries calls.
        cluster: the other brokers.
        status: tells of this broker. These three are set before the first client connects.
        traffic: of all clients.
    """

    node: Any
    services: ServiceCalls
    cluster: OtherBrokers
    status: StatusReports

    def __init__(self, uuid: UUID, mesh: Mesh, access: Access, limits: ClientLimits) -> None:
        self._uuid = uuid
        self.mesh = mesh
        self.access = access
        self.limits = limits
        self.admission = ClientAdmission(access)
        self.gate = Gate(limits.largest, self.admission.denied)
        self._requests: dict[asyncio.Timeout, Guest] = {}
        self.router = SubscriptionIndex()
        self.retained = RetainedMessages(limits.retain_for)
        self.sessions: dict[str, ClientSession] = {}
        self.connections: set[ConnectedClient] = set()
        self.traffic = ClientTraffic()
        self._unwritten: list[ConnectedClient] = []
        """Connections with packets to write."""
        self._is_in_turn = False
        """Whether connections are written at the end of this turn of the event loop."""
        self._expiring: dict[ClientSession, asyncio.TimerHandle] = {}
        self._wills: dict[ClientSession, tuple[asyncio.TimerHandle, Will]] = {}
        """Wills that wait for their delay."""
        self._presumed: set[str] = set()
        """Topics that retain the will of a client whose broker is gone."""
        self._warned: BoundedTable[str, float] = BoundedTable(1000)
        """When the latest warnings were logged."""
        self._replaced: Counter[str] = Counter()
        self._replaced_since = 0.0

    # -- writing

    def write_later(self, connection: ConnectedClient) -> None:
        """Note that a connection has packets to write."""
        self._unwritten.append(connection)

    def write(self) -> None:
        """Write what the first input of a turn of the event loop brought, and the rest together at its end.

        So single messages are not delayed, and busy connections need fewer system calls.
        """
        if self._unwritten and not self._is_in_turn:
            self._is_in_turn = True
            asyncio.get_running_loop().call_soon(self._end_turn)
            self._write_all()

    def _end_turn(self) -> None:
        self._is_in_turn = False
        self._write_all()

    def _write_all(self) -> None:
        while self._unwritten:
            some, self._unwritten = self._unwritten, []
            for one in some:
                one.write_now()

    # -- sessions

    async def open_session(self, request: ConnectRequest, client: str) -> tuple[ClientSession, bool]:
        """Return the session of a client that connects, and whether it was there.

        Raises:
            PacketRefused: there are too many.
        """
        brought = await self.cluster.claim(client, is_clean=request.is_clean)
        former = self.sessions.get(client)
        if former is not None:
            self._end_connection(former, goes_on=former.lasts and not request.is_clean)
            if not former.lasts or request.is_clean:
                self._end(former)
                former = None
        if former is None and brought is not None:
            former = self._adopt(brought)
        if former is None and len(self.sessions) >= _MOST_SESSIONS:
            raise PacketRefused(QUOTA, f"{_MOST_SESSIONS} clients have a session here")
        session = former or self.sessions.setdefault(client, ClientSession(client))
        session.version, session.window, session.expiry = request.version, request.window, request.expiry
        return session, former is not None

    def _adopt(self, session: ClientSession) -> ClientSession:
        self.sessions[session.client] = session
        for name, wanted in list(session.wants.items()):
            self.subscribe(session, name, split_share(name)[1], wanted, wants_retained=False)
        return session

    def _end_connection(self, session: ClientSession, *, goes_on: bool) -> None:
        """End a session's connection because the client has a new one.

        If the session ends with it, the client's will is published now: later, its "offline" would replace what the
        client says next. If the session goes on, the client was never away.
        """
        will = None
        if session.outlet is not None:
            connection = next(one for one in self.connections if one.session is session)
            will, connection.will = connection.will, None
            connection.close(TAKEN_OVER)
            session.outlet = None
            self._note_replaced(session.client, connection.address)
        timer = self._expiring.pop(session, None)
        if timer is not None:
            timer.cancel()
        waiting = self._wills.pop(session, None)
        if waiting is not None:
            waiting[0].cancel()
            will = waiting[1]
        if will is not None:
            if goes_on:
                self.clear_will(will)
            else:
                self._publish_will(will)

    def warn(self, text: str) -> None:
        """Log why a client was disconnected; devices that try again and again are only logged once a minute."""
        now = time.monotonic()
        is_new = now > self._warned.get(text, -math.inf) + _WARNED_FOR
        if is_new:
            self._warned[text] = now
        _log.log(logging.WARNING if is_new else logging.INFO, "%s", text)

    def _note_replaced(self, client: str, address: str) -> None:
        """Warn if two devices use one identifier, and so keep ending each other's connections."""
        now = time.monotonic()
        if now > self._replaced_since + 60:
            self._replaced.clear()
            self._replaced_since = now
        self._replaced[client] += 1
        if self._replaced[client] == _REPLACED:
            _log.warning(
                "the MQTT client %r keeps connecting while it is connected, last from %s: "
                "two devices may have the same client identifier",
                client,
                address,
            )

    def release(self, client: str) -> ClientSession | None:
        """Give a session away to another broker; return None if there is none that lasts."""
        session = self.sessions.get(client)
        if session is None:
            return None
        self._end_connection(session, goes_on=session.lasts)
        self._end(session)
        return session if session.lasts else None

    def disconnected(self, connection: ConnectedClient) -> None:
        """Handle the end of a connection; publish the client's will if it did not say goodbye."""
        self.connections.discard(connection)
        session, will = connection.session, connection.will
        if session is None:
            return
        self.services.left(session)
        if session.outlet is connection:
            session.outlet = None
            self.cluster.left(session.client)
            if not session.lasts:
                self._end(session)
            elif not session.never_ends:
                loop = asyncio.get_running_loop()
                self._expiring[session] = loop.call_later(session.expiry, self._end, session)
        if will is not None:
            delay = min(will.delay, session.expiry)
            if delay > 0:
                loop = asyncio.get_running_loop()
                self._wills[session] = loop.call_later(delay, self._publish_waiting, session), will
            else:
                self._publish_will(will)
        self.write()

    def set_will(self, will: Will) -> None:
        """Leave a client's will with other members, for the case that this one dies."""
        self.mesh.set_will(will)
        if will.message.retain:
            self.cluster.set_will(will.message.topic, will.message)

    def clear_will(self, will: Will) -> None:
        """Take a will back."""
        self.mesh.clear_will(will)
        if will.message.retain:
            self.cluster.set_will(will.message.topic, None)

    def _publish_waiting(self, session: ClientSession) -> None:
        _, will = self._wills.pop(session)
        self._publish_will(will)
        self.write()

    def _publish_will(self, will: Will) -> None:
        message = will.message
        if message.expires:
            message.expires += time.monotonic()
        self.publish(message)
        self.clear_will(will)

    def _end(self, session: ClientSession) -> None:
        """Forget a session."""
        self._expiring.pop(session, None)
        if self.sessions.get(session.client) is session:
            del self.sessions[session.client]
            self.traffic.sent += session.delivered
            self.traffic.dropped += session.dropped
        for name in list(session.wants):
            wanted = session.wants[name]
            self.unsubscribe(session, name)
            session.wants[name] = wanted  # another broker may go on with it

    # -- subscriptions and messages

    def subscribe(
        self, session: ClientSession, name: str, inner: str, wanted: Wanted, *, wants_retained: bool
    ) -> None:
        """Add a subscription, and deliver retained messages if the client wants them."""
        self.router.subscribe(session, name, inner, wanted)
        if wanted.group:
            self.cluster.shares_changed()
        if wants_retained:
            ids = (wanted.identifier,) if wanted.identifier else ()
            for one in self.retained.within(inner):
                session.deliver(one.batch, min(one.batch.qos, wanted.qos), ids, retain=True)
        if inner.startswith(STATUS) and wants_retained:
            self.status.subscribed(session, inner, wanted)
        if inner.startswith(OWN_TOPICS):
            self.services.subscribed(inner)
        else:
            self.mesh.subscribed(session, inner, wanted, wants_retained=wants_retained)

    def unsubscribe(self, session: ClientSession, name: str) -> bool:
        """Remove a subscription; return whether it was there."""
        inner = split_share(name)[1]
        if not self.router.unsubscribe(session, name, inner):
            return False
        if inner != name:
            self.cluster.shares_changed()
        if inner.startswith(OWN_TOPICS):
            self.services.unsubscribed(inner)
        else:
            self.mesh.unsubscribed(inner)
        return True

    def publish(self, batch: Batch, session: ClientSession | None = None) -> int:
        """Give messages to other clients and to the mesh; return the reason for their acknowledgement.

        Calls of services and their answers need the `session` of their sender.
        """
        if batch.topic.startswith("$"):
            if batch.topic.startswith((CALL, ANSWER, ERROR)) and session is not None:
                return self.services.publish(session, batch)
            if batch.topic.startswith(OWN_TOPICS):
                return NOT_AUTHORIZED
        if not self.share(batch):
            return QUOTA
        is_heard = self.mesh.publish(batch) or self.router.has_takers(batch.topic)
        return GRANTED if is_heard else NO_SUBSCRIBERS

    def share(self, batch: Batch) -> bool:
        """Give messages to the clients of this broker alone; return False if there is no room to retain them."""
        if batch.retain:
            self._presumed.discard(batch.topic)
            at = self.retained.now(batch.topic)
            if not batch.payloads[-1]:
                self.retained.clear(batch.topic, at)
            elif not self.retained.put(batch, at, self._uuid, is_own=True):
                return False
            self.cluster.retain(batch, at)
        self.router.route(batch)
        return True

    def restore(self, stored: Iterable[tuple[Batch, float]]) -> None:
        """Retain again what a file has, with the time for which each message counts."""
        for batch, at in stored:
            if not batch.payloads[0]:
                self.retained.clear(batch.topic, at)
            elif self.retained.put(batch, at, self._uuid, is_own=True):
                self.mesh.keep(batch, at)

    def take_retained(self, batch: Batch, at: float, broker: UUID) -> None:
        """Take over what another broker keeps, or that a topic was cleared there."""
        topic = batch.topic
        known, known_at = self.retained.get(topic), self.retained.known_at(topic)
        if at < known_at or (at == known_at and (known is None or known.keeper <= broker)):
            return  # of two brokers that keep the same message, the one with the smaller uuid goes on
        if known is not None and known.keeper == self._uuid:
            self.mesh.forget(topic)
        if batch.payloads[0]:
            self.retained.put(batch, at, broker)
        else:
            self.retained.clear(topic, at)
        if topic in self._presumed:  # its subscribers got the will
            self._presumed.discard(topic)
            self.router.route(batch)
            self.write()

    def take_will(self, batch: Batch, broker: UUID) -> None:
        """Retain the will of a client whose broker is gone, whose subscribers have got it from the mesh.

        It counts as a little older than what the client retained there, which comes back if the broker was only cut.
        """
        self._presumed.add(batch.topic)
        known_at = self.retained.known_at(batch.topic)
        at = known_at - HALF_TICK if known_at else time.time()
        if batch.payloads[0]:
            self.retained.put(batch, at, broker)
        else:
            self.retained.clear(batch.topic, at)

    def stand_in(self, brokers: Iterable[UUID]) -> None:
        """Keep in the mesh what brokers kept that are gone.

        Args:
            brokers: all others that are there.
        """
        there = {self._uuid, *brokers}
        for one in [one for one in self.retained.all() if one.keeper not in there]:
            self.retained.put(one.batch, one.at, self._uuid, is_own=True)
            self.mesh.keep(one.batch, one.at)

    def _end_retained(self) -> None:
        """Delete retained messages whose time is over."""
        for one in self.retained.ended():
            topic = one.batch.topic
            if one.keeper != self._uuid:
                self.retained.remove(topic)
                continue
            self.mesh.forget(topic)
            at = self.retained.now(topic)
            self.retained.clear(topic, at)
            self.cluster.retain(one.batch.with_payloads([b""]), at)

    # -- HTTP

    async def put(self, guest: Guest, topic: str, data: bytes, *, keep: bool, encoding: Any) -> int:
        """Publish a message of an HTTP client; return to how many connections of the mesh it goes."""
        batch = Batch(topic, [data], 1, retain=keep)
        self.gate.check_publication(guest, batch)
        if not self.share(batch):
            raise PacketRefused(QUOTA, "there is no room for more retained messages")
        self.write()
        return int(await self.node.publish(topic, data, keep=keep, encoding=encoding))

    def forget(self, guest: Guest, topic: str) -> None:
        """Delete the retained message of a topic for an HTTP client."""
        batch = Batch(topic, [b""], 1, retain=True)
        self.gate.check_publication(guest, batch)
        self.share(batch)
        self.mesh.forget(topic)
        self.write()

    async def call(self, guest: Guest, service: str, data: bytes) -> Any:
        """Call a service for an HTTP client, and return the answer as `Node.call` does."""
        self.gate.check_message(guest, Batch(f"{CALL}{service}/", [data]))
        return await self.node.call(service, data)

    @asynccontextmanager
    async def while_admitted(self, guest: Guest) -> AsyncIterator[None]:
        """Interrupt the body with PacketRefused if the guest is revoked, or its certificate expires."""
        try:
            async with asyncio.timeout(None) as interruption:
                self._requests[interruption] = guest
                try:
                    yield
                finally:
                    self._requests.pop(interruption, None)
        except TimeoutError:
            if not interruption.expired():
                raise
            raise PacketRefused(NOT_AUTHORIZED, "the guest was revoked, or has expired") from None

    # -- life

    async def watch(self) -> None:
        """End connections that are silent for too long or may not stay, and delete old retained messages."""
        while True:
            await asyncio.sleep(_LOOK)
            self._end_retained()
            for interruption, guest in list(self._requests.items()):
                if not self.access.still_admits(guest):
                    del self._requests[interruption]
                    interruption.reschedule(0)
            now = time.monotonic()
            for one in list(self.connections):
                limit = one.patience if one.session is not None else _CONNECT_PATIENCE
                if limit and now > one.heard_at + limit:
                    one.close(KEEP_ALIVE)
                elif one.session is not None and not self.access.still_admits(one.session.guest):
                    one.close(NOT_AUTHORIZED)

    def close(self) -> None:
        """End all connections, and publish the wills of clients that cannot say goodbye any more."""
        for one in list(self.connections):
            one.close(SHUTTING_DOWN)
        for timer in self._expiring.values():
            timer.cancel()
        for timer, will in list(self._wills.values()):
            timer.cancel()
            self._publish_will(will)
