"""Lets the brokers of a mesh act as one.

Brokers find each other by a service that they offer. A new one asks each other broker for its whole state, and from
then on receives its changes: what clients retain, their wills, who connects, and which shared subscriptions have
members. Each such change is called a statement. If two statements conflict, the newer one wins, so brokers
converge after a network partition.

Each retained message has a *keeper*, the broker that tells the others about it and keeps it in the mesh. A broker that
holds a message whose keeper is gone adopts it. If several do, the one with the smallest uuid stays its keeper.

This state includes the messages of all topics. In a mesh with an authority it is therefore exchanged only among
members that may publish and subscribe to everything anyway. A broker with a narrower certificate works on its own.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections import deque
from collections.abc import Iterable
from typing import TYPE_CHECKING
from uuid import UUID

import msgspec
from msgspec.msgpack import encode

from covey.bounded import BoundedTable
from covey.errors import CoveyError, ServiceError
from covey.mesh.events import Exited, Offered
from covey.unexpected import contained, keep_running, run_until_one_ends

from . import wire
from .exchange import Exchange
from .filters import RESERVED
from .messages import Batch
from .properties import is_well_formed
from .router import Groups
from .session import ClientSession, session_tag
from .sessions import MAX_SESSIONS, Sessions
from .wire import ClientConnected, LastWill, Retained, Shares, Statement, statement_size

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mesh.peer import Peer
    from covey.mesh.services.server import Call
    from covey.security.trust.certificate import Certificate

_log = logging.getLogger(__name__)
_PAGE_BYTES = 4 << 20
_STATEMENTS_PER_STEP = 500
"""Maximum number of statements applied before yielding to clients."""
_MAX_BACKLOG_BYTES = 64 << 20
"""Maximum bytes of changes queued for one broker. Beyond that they are dropped, and the broker requests the whole
state."""
_MAX_WILL_BYTES = 64 << 20
"""Memory limit for the wills of one other broker."""
_SCAN_INTERVAL = 0.2
_RETRY_INTERVAL = 1.0
_CLAIM_GRACE = 15.0
"""Seconds for which a session is kept after its client connects elsewhere, as a claim may still be in flight."""
_ADOPTION_DELAY = 1.0
"""Seconds for which brokers leave the messages of a departed one to the broker with the smallest uuid, so that they do
not all adopt and announce them."""
_LAST_WORDS_DELAY = 0.2
"""Seconds within which subscribers get the last words of a broker that was lost."""


class OtherBroker:
    """Another broker, and the changes queued for it.

    Attributes:
        peer: its node.
        groups: the shared subscriptions for which it has clients, with what those clients may read.
        connected: the same for its connected clients; None if it does not say.
        wills: the wills to retain if it dies, keyed by topic.
        shift: seconds to add to its clock. The estimate errs on the early side, so that a client's connection there
            never seems newer than a later one here.
        lock: held while its whole state is read, so that changes are applied afterwards.
        snapshot: this broker's state, while the other one reads it page by page.
    """

    def __init__(self, peer: Peer) -> None:
        self.peer = peer
        self.groups: Groups = {}
        self.connected: Groups | None = None
        self.wills: dict[str, Retained] = {}
        self.shift = 0.0
        self.lock = asyncio.Lock()
        self.snapshot: list[Statement] = []
        self.needs_catch_up = asyncio.Event()
        self.has_news = asyncio.Event()
        self.is_up_to_date = asyncio.Event()
        self.has_gap = self.groups_changed = False
        self.tasks: list[asyncio.Task[None]] = []
        self._backlog: deque[Statement] = deque()
        self._backlog_bytes = self._will_bytes = 0

    def enqueue(self, *statements: Statement) -> None:
        """Queue changes, and wake the task that sends them."""
        if self._backlog_bytes > _MAX_BACKLOG_BYTES:
            self._backlog.clear()
            self._backlog_bytes, self.has_gap = 0, True
        self._backlog += statements
        self._backlog_bytes += sum(map(statement_size, statements))
        self.has_news.set()
        self.is_up_to_date.clear()

    def next_page(self) -> list[Statement]:
        """Remove and return the oldest queued changes."""
        page, size = [], 0
        while self._backlog and size < _PAGE_BYTES:
            page.append(self._backlog.popleft())
            size += statement_size(page[-1])
        self._backlog_bytes -= size
        if not self._backlog:
            self.has_news.clear()
        return page

    def set_will(self, topic: str, will: Retained | None) -> None:
        """Store or remove a will."""
        former = self.wills.pop(topic, None)
        self._will_bytes -= statement_size(former) if former else 0
        if will is not None and self._will_bytes < _MAX_WILL_BYTES:
            self.wills[topic] = will
            self._will_bytes += statement_size(will)


class Cluster:
    """Shares retained messages, wills and shared subscriptions with the other brokers.

    Args:
        node: a running member of the mesh.
        exchange: this broker's exchange.
        sessions: this broker's sessions.

    Attributes:
        others: the other brokers.
        may_join: whether the node's certificate permits it to work with other brokers.
    """

    def __init__(self, node: Node, exchange: Exchange, sessions: Sessions) -> None:
        certificate = node.certificate_of()
        self.others: dict[UUID, OtherBroker] = {}
        self.may_join = certificate is None or _permits_cluster(certificate)
        self._has_authority = certificate is not None
        self._node = node
        self._exchange = exchange
        self._sessions = sessions
        self._lost: BoundedTable[UUID, bool] = BoundedTable(1000)
        self._locations: BoundedTable[str, tuple[UUID, float]] = BoundedTable(MAX_SESSIONS)
        """For each session tag, the broker that the client last connected to, and the Unix time."""
        self._adoption_due = math.inf
        exchange.on_retained = self._broadcast
        exchange.on_will = self._will_changed
        exchange.on_groups_changed = self._groups_changed
        exchange.router.serves = self._serves
        exchange.feed.is_broker = self.others.__contains__
        exchange.feed.is_outdated_will = self._has_moved_from

    async def run(self) -> None:
        """Work with the other brokers, until cancelled."""
        try:
            # TELL is offered last, so a peer that sees it also sees this broker's other services.
            async with (
                self._node.serve(wire.UPDATE, self._handle_update),
                self._node.serve(wire.TELL, self._handle_tell),
            ):
                await run_until_one_ends(self._scan_regularly(), self._watch_events(), self._read_topic())
        finally:
            for other in self.others.values():
                for task in other.tasks:
                    task.cancel()
            self.others.clear()

    async def flush(self) -> None:
        """Wait until the other brokers have all changes."""
        for other in list(self.others.values()):
            await other.is_up_to_date.wait()

    # -- members

    def caller_of(self, call: Call) -> OtherBroker:
        """Return the broker that made a call.

        Raises:
            ServiceError: the caller is not a trusted broker.
        """
        if call.peer.uuid not in self.others:
            self._scan()
        other = self.others.get(call.peer.uuid)
        if other is None or not self._trusts(call.peer):
            raise ServiceError("only MQTT brokers that may use all topics can call this service")
        return other

    def _trusts(self, peer: Peer) -> bool:
        if not self._has_authority:
            return True
        certificate = self._node.certificate_of(peer)
        return certificate is not None and _permits_cluster(certificate)

    def _scan(self) -> None:
        present = {
            peer.uuid: peer
            for peer in self._node.peers()
            if wire.TELL in peer.services and self._trusts(peer)
        }
        for uuid in self.others.keys() - present.keys():
            self._remove_broker(uuid)
        for peer in present.values():
            if peer.uuid in self.others:
                self.others[peer.uuid].peer = peer
            else:
                self._add_broker(peer)
        # Brokers without UPDATE would pass the properties for brokers on to their clients.
        self._exchange.mesh.has_other_brokers = any(wire.UPDATE in peer.services for peer in present.values())

    async def _scan_regularly(self) -> None:
        while True:
            self._scan()
            if time.monotonic() >= self._adoption_due:
                self._adoption_due = math.inf
                self._exchange.adopt_orphans()
            await asyncio.sleep(_SCAN_INTERVAL)

    async def _watch_events(self) -> None:
        """React at once to new brokers, as they may die soon, and to lost ones, as subscribers get their wills."""
        async for event in self._node.events():
            if isinstance(event, Offered) and event.service == wire.TELL:
                self._scan()
            elif isinstance(event, Exited):
                self._remove_broker(event.peer.uuid, event.peer.last_seen)

    def _add_broker(self, peer: Peer) -> None:
        other = self.others[peer.uuid] = OtherBroker(peer)
        other.needs_catch_up.set()
        # A broker that returns may never have lost sight of this one, and would not ask for what it has missed.
        other.has_gap = self._lost.pop(peer.uuid, False)
        other.enqueue()
        other.tasks = [
            asyncio.create_task(keep_running("another MQTT broker", work), name="another MQTT broker")
            for work in (lambda: self._send_changes(other), lambda: self._catch_up(other))
        ]

    def _remove_broker(self, uuid: UUID, last_seen: float = 0.0) -> None:
        """Take over the wills and retained messages of a broker that is gone."""
        other = self.others.pop(uuid, None)
        if other is None:
            return
        self._lost[uuid] = True
        other.is_up_to_date.set()
        for task in other.tasks:
            task.cancel()
        last_seen = last_seen or time.time()
        for will in other.wills.values() if self._trusts(other.peer) else ():
            known = self._exchange.retained.get(will.topic)
            if will.will_of:
                if not self._has_moved_from(will.will_of, uuid):
                    self._exchange.presume_will(will.batch(), uuid, last_seen)
            elif known is None or known.keeper == uuid:
                self._exchange.presume_will(will.batch(), uuid, last_seen)
            else:  # Without a tag, the feed cannot hold the last words back.
                asyncio.get_running_loop().call_later(_LAST_WORDS_DELAY, self._route_retained, will.topic)
        self._expect_orphans()

    def _expect_orphans(self) -> None:
        if all(self._node.uuid < other_id for other_id in self.others):
            self._exchange.adopt_orphans()
        else:
            self._adoption_due = min(self._adoption_due, time.monotonic() + _ADOPTION_DELAY)

    def _route_retained(self, topic: str) -> None:
        known = self._exchange.retained.get(topic)
        if known is not None:
            self._exchange.router.route(known.batch.with_payloads(known.batch.payloads))
            self._exchange.write()

    # -- where clients are

    def client_connected(self, session: ClientSession) -> None:
        """Announce a connection. It ends an older one at a broker that did not answer the claim."""
        self.note_location(session.key, self._node.uuid, session.connected_at)
        self._broadcast(ClientConnected(session.key, session.connected_at))

    def note_location(self, key: str, broker: UUID, at: float) -> None:
        """Record that a client connected to a broker at a Unix time, unless a later connection is known."""
        tag = session_tag(key)
        if at >= self._locations.get(tag, (broker, 0.0))[1]:
            self._locations[tag] = broker, at

    def _has_moved_from(self, tag: str, broker: UUID) -> bool:
        return self._locations.get(tag, (broker, 0.0))[0] != broker

    # -- sending

    def _broadcast(self, statement: Statement) -> None:
        for other in self.others.values():
            other.enqueue(statement)

    def _will_changed(self, topic: str, will: Batch | None) -> None:
        if self.others:
            self._broadcast(LastWill.of(topic, will))

    def _groups_changed(self) -> None:
        for other in self.others.values():
            other.groups_changed = True
            other.enqueue()

    async def _send_changes(self, other: OtherBroker) -> None:
        while True:
            await other.has_news.wait()
            statements, has_gap = other.next_page(), other.has_gap
            if other.groups_changed:
                statements.append(self._shares())
            other.has_gap = other.groups_changed = False
            try:
                if wire.UPDATE in other.peer.services:
                    asked = time.time()
                    answer = await self._node.call(
                        wire.UPDATE, encode(wire.Update(statements, has_gap)), peer=other.peer
                    )
                    other.shift = asked - wire.decode_time(answer)
                elif statements:
                    await self._node.publish(wire.TOPIC, encode(statements))
            except (CoveyError, msgspec.DecodeError, TypeError) as error:
                _log.info("the broker %s did not accept an update: %s", other.peer.name, error)
                other.has_gap = True
                other.enqueue()
                await asyncio.sleep(_RETRY_INTERVAL)
            if not other.has_news.is_set():
                other.is_up_to_date.set()

    def _handle_tell(self, call: Call) -> bytes:
        """Return a page of this broker's whole state."""
        other = self.caller_of(call)
        if not (call.data.isdigit() and len(call.data) < 10):
            raise ServiceError("the request must be a position")
        start = end = int(call.data)
        if not start:
            other.snapshot = self._state()
        size = 0
        while end < len(other.snapshot) and size < _PAGE_BYTES:
            size += statement_size(other.snapshot[end])
            end += 1
        statements = other.snapshot[start:end]
        if end >= len(other.snapshot):
            other.snapshot, end = [], 0
        return encode(wire.StatementPage(time.time(), statements, end))

    def _shares(self) -> Shares:
        router = self._exchange.router
        return Shares.of(router.groups(), router.groups(only_connected=True))

    def _state(self) -> list[Statement]:
        retained = self._exchange.retained
        return [
            self._shares(),
            *(
                ClientConnected(session.key, session.connected_at)
                for session in self._sessions
                if session.outlet is not None
            ),
            *(LastWill.of(will.topic, will) for will in self._exchange.retained_wills()),
            *(Retained.repeating(message) for message in retained.all() if message.keeper == self._node.uuid),
            *(Retained.tombstone(topic, at) for topic, at in retained.cleared.items()),
        ]

    # -- receiving

    async def _handle_update(self, call: Call) -> bytes:
        other = self.caller_of(call)
        try:
            update = wire.decode_update(call.data)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise ServiceError(f"invalid update: {error}") from None
        async with other.lock:
            await self._apply(other, update.statements, is_news=True)
        if update.has_gap:
            other.needs_catch_up.set()
        return encode(time.time())

    async def _read_topic(self) -> None:
        async with self._node.subscribe(wire.TOPIC, exact=True) as messages:
            async for message in messages:
                other = self.others.get(message.sender.uuid)
                if other is None or wire.UPDATE in other.peer.services:
                    continue
                if message.missed:
                    other.needs_catch_up.set()
                try:
                    statements = wire.decode_statements(message.data)
                except (msgspec.DecodeError, UnicodeDecodeError):
                    continue
                other.shift = message.shift / 1e9
                await self._apply(other, statements, is_news=True)

    async def _catch_up(self, other: OtherBroker) -> None:
        """Read the whole state of another broker whenever changes may have been missed."""
        while True:
            await other.needs_catch_up.wait()
            other.needs_catch_up.clear()
            try:
                async with other.lock:
                    await self._read_state(other)
            except (CoveyError, msgspec.DecodeError, UnicodeDecodeError, TypeError) as error:
                _log.info("the broker %s did not send its state: %s", other.peer.name, error)
                other.needs_catch_up.set()
                await asyncio.sleep(_RETRY_INTERVAL)

    async def _read_state(self, other: OtherBroker) -> None:
        position = 0
        while True:
            asked = time.time()
            page = wire.decode_page(await self._node.call(wire.TELL, b"%d" % position, peer=other.peer))
            if not position:
                for topic in list(other.wills):
                    other.set_will(topic, None)
            other.shift = asked - page.now
            await self._apply(other, page.statements, is_news=False)
            if page.next <= position:
                break
            position = page.next
        self._exchange.withdraw_wills(other.peer.uuid)
        self._exchange.write()

    async def _apply(self, other: OtherBroker, statements: Iterable[Statement], *, is_news: bool) -> None:
        """Apply statements. `is_news` means that they are changes, and not part of the whole state."""
        for number, statement in enumerate(statements, 1):
            if not number % _STATEMENTS_PER_STEP:
                self._exchange.write()
                await asyncio.sleep(0)
            with contained("a statement from another MQTT broker"):
                if isinstance(statement, Retained):
                    self._apply_retained(other, statement, is_news=is_news)
                elif isinstance(statement, ClientConnected):
                    self._apply_connected(other, statement.client, statement.at + other.shift)
                elif isinstance(statement, Shares):
                    other.groups = statement.by_group()
                    other.connected = statement.connected.by_group() if statement.connected else None
                elif statement.message is None or (
                    statement.message.topic == statement.topic and is_well_formed(statement.message.batch())
                ):
                    other.set_will(statement.topic, statement.message)
        if other.peer.uuid not in self.others:  # It has left in the meantime.
            self._expect_orphans()
        self._exchange.write()

    def _apply_retained(self, other: OtherBroker, statement: Retained, *, is_news: bool) -> None:
        batch, own = statement.batch(), self._node.uuid
        dead = statement.presumed_dead
        if not is_well_formed(batch) or dead == own or dead in self.others:
            return
        if statement.will_of:
            # A broker that was stalled or cut off publishes the will of a client that reconnected here long ago.
            known = self._exchange.retained.get(batch.topic)
            broker, since = self._locations.get(statement.will_of, (None, 0.0))
            if (
                broker == own
                and known is not None
                and known.keeper == own
                and since <= known.at < statement.at
            ):
                self._exchange.repeat_retained(batch.topic, statement.at)
                return
        age = time.time() - statement.at - other.shift
        published = time.perf_counter() - age if is_news and not statement.is_repeated else -math.inf
        is_outranked = not self._exchange.merge_retained(statement, other.peer.uuid, published)
        # A broker that adopts a message may have missed a later change, or that this one has adopted it too.
        needs_correction = is_outranked and is_news and statement.is_repeated
        if needs_correction and (correction := self._exchange.own_statement(batch.topic)):
            other.enqueue(correction)

    def _apply_connected(self, other: OtherBroker, key: str, at: float) -> None:
        self.note_location(key, other.peer.uuid, at)
        session = self._sessions.get(key)
        if session is not None and session.connected_at < at:
            self._sessions.suspend(session)
            if session.is_persistent:
                self._sessions.end_later(session, min(session.expiry, _CLAIM_GRACE))

    # -- shared subscriptions

    def _serves(self, key: tuple[str, str], batch: Batch, is_connected: bool) -> bool:  # noqa: FBT001
        """Whether this broker gives a message to its members of a shared subscription.

        Brokers with connected members come first. Among equals, a client's message is served by its own broker, which
        marks it as served. Otherwise the choice is derived from the publisher and the publication time, which all
        brokers know.
        """
        own, topic = self._node.uuid, batch.topic
        rivals = {uuid: other for uuid, other in self.others.items() if _has_reader(other.groups, key, topic)}
        if not rivals or topic.startswith(RESERVED):
            return True
        # Older brokers ignore presence, and all brokers must apply the same rule.
        ignores_presence = any(other.connected is None for other in rivals.values())
        source = None if batch.origin is None else rivals.pop(batch.origin[0], None)
        if source is not None and source.connected is None:  # It serves its members, and does not say so.
            return False
        connected = [uuid for uuid, other in rivals.items() if _has_reader(other.connected or {}, key, topic)]
        connected += [own] * is_connected
        candidates = sorted(connected if connected and not ignores_presence else [*rivals, own])
        if batch.origin is None:
            return own in candidates
        publisher, published = batch.origin
        return candidates[(publisher.int ^ published) % len(candidates)] == own


def _has_reader(groups: Groups, key: tuple[str, str], topic: str) -> bool:
    return any(patterns.allows(topic) for patterns in groups.get(key, ()))


def _permits_cluster(certificate: Certificate) -> bool:
    permissions = certificate.permissions
    has_all_topics = all(
        patterns.given is None or "**" in patterns.given
        for patterns in (permissions.publish, permissions.subscribe)
    )
    services = (wire.UPDATE, wire.HOLD, wire.CLAIM, wire.TELL)
    return has_all_topics and all(
        permissions.call.allows(service) and permissions.offer.allows(service) for service in services
    )
