"""The broker: its parts, and the operations that MQTT connections and the HTTP API call."""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, Protocol

from covey.mesh.internal import check_single_topic
from covey.mesh.node import Node
from covey.mesh.services.stream_reader import AnswerStream
from covey.mesh.values.codec import EncodingName
from covey.security.trust.patterns import NOTHING
from covey.security.trust.permissions import Permissions
from covey.util import timers
from covey.util.draining import DEFAULT_DRAIN
from covey.util.values import Value

from .buffers import BufferBudget, Buffered
from .cluster.brokers import OtherBrokers
from .cluster.cluster import Cluster
from .cluster.handover import Handover
from .exchange.exchange import Exchange
from .exchange.services import ClientAnswer
from .protocol.filters import CALL, RESERVED, STATUS
from .protocol.messages import Batch
from .protocol.packets import (
    BAD_PAYLOAD,
    GRANTED,
    NO_SUBSCRIBERS,
    NOT_AUTHORIZED,
    QUOTA,
    TOO_LARGE,
    PacketRefused,
)
from .protocol.properties import call_properties
from .protocol.requests import WINDOW
from .sessions.access import Access, Guest
from .sessions.accounting import MAX_QUEUE_BYTES, Accounts
from .sessions.admission import ClientAdmission, Report
from .sessions.gate import Gate
from .sessions.router import Router
from .sessions.session import ClientSession, Subscription
from .sessions.sessions import Sessions
from .status import StatusTopics

_CHECK_INTERVAL = 0.5
"""Seconds between checks for silent clients and revoked guests. MQTT's keep-alive counts in whole seconds, so this is
precise enough, and one pass is cheaper than a timer for each client."""
_STALL = 2.0
"""A check this many seconds late means that the broker stalled. Clients then get an equally long grace period."""
_LAPSED = Permissions(NOTHING, NOTHING, NOTHING, NOTHING, NOTHING, NOTHING)
"""The permissions of a node that no longer has a valid certificate."""


class ClientLimits(Value):
    """The limits that the broker advertises to clients, and enforces."""

    largest: int = 16 << 20
    """Maximum packet size in bytes."""
    window: int = WINDOW
    """Maximum QoS 1 and 2 messages that a client may have in flight."""
    aliases: int = 64
    """Maximum number of topic aliases per client."""
    keep_alive: int = 0
    """Maximum keepalive interval in seconds; 0 to let clients choose."""
    expiry: float = 30 * 86_400.0
    """Seconds for which persistent sessions of MQTT 3.1.1 outlive their connection."""
    retain_for: float = math.inf
    """Seconds after which retained messages are deleted."""
    drain: float = DEFAULT_DRAIN
    """Seconds for which running calls may finish when the broker stops."""


class Connection(Buffered, Protocol):
    """The broker's view of a `ClientConnection`."""

    def write_now(self) -> None:
        """Write the buffered packets to the transport."""

    def mesh_drained(self) -> None:
        """Resume reading, because the mesh has caught up."""

    def check_timeout(self, now: float) -> None:
        """End the connection if the client has been silent for too long."""

    def close(self, reason: int = 0) -> None:
        """End the connection, and send the reason."""

    def abort(self) -> None:
        """Close the connection immediately."""


class Broker:
    """Serves MQTT and HTTP clients. Everything that they send passes through `gate`.

    Args:
        node: a running member of the mesh.
        access: decides who may connect.
        limits: the limits for clients.
        report: counts and reports refusals in a protected mesh.

    Attributes:
        uuid: the uuid of the broker's node.
        connections: all open connections.
        throttled: the connections that are not read until the mesh has caught up.
    """

    def __init__(
        self, node: Node, access: Access, limits: ClientLimits, report: Report | None = None
    ) -> None:
        self.uuid = node.uuid
        self.access = access
        self.limits = limits
        self.accounts = Accounts()
        self.admission = ClientAdmission(access, report)
        self.gate = Gate(limits.largest, self.admission.denied)
        others = OtherBrokers(node.uuid)
        router = Router(self.accounts, others.serves)
        self.exchange = Exchange(
            node,
            others,
            router,
            self.gate,
            self.accounts,
            retain_for=limits.retain_for,
            drain=limits.drain,
            write=self.write,
        )
        self.sessions = Sessions(self.exchange, access, self.gate, self.admission)
        self.cluster = Cluster(node, others, self.exchange, self.sessions)
        self.handover = Handover(node, self.cluster, self.exchange, self.sessions)
        self.status = StatusTopics(self.exchange, self.sessions)
        self.connections: set[Connection] = set()
        self.buffers = BufferBudget(self.connections, limits.largest)
        self.throttled: set[Connection] = set()
        self._node = node
        self._loop = asyncio.get_running_loop()  # Each lookup costs a system call.
        self._has_certificate = node.certificate_of() is not None
        self._requests: dict[asyncio.Timeout, Guest] = {}
        """The HTTP requests that are being handled."""
        self._unwritten: list[Connection] = []
        self._has_written = False
        """Whether output has been written in this iteration of the event loop."""
        self._is_shedding = False
        self.exchange.mesh.drained = self._mesh_drained
        self._update_own_permissions()

    # -- writing

    def write_later(self, connection: Connection) -> None:
        """Note that a connection has packets to write."""
        self._unwritten.append(connection)

    def write(self) -> None:
        """Write the first output of an event loop iteration at once, and the rest together at its end.

        A lone message thus is not delayed, and busy connections need fewer system calls.
        """
        if self._unwritten and not self._has_written:
            self._has_written = True
            self._loop.call_soon(self._end_iteration)
            self._write_all()
        # Shed in a later callback, because shedding ends connections and sessions that the caller may still be using.
        if self.accounts.queue_bytes > MAX_QUEUE_BYTES and not self._is_shedding:
            self._is_shedding = True
            self._loop.call_soon(self._shed)

    def _end_iteration(self) -> None:
        self._has_written = False
        if self._unwritten:
            self._write_all()

    def _write_all(self) -> None:
        while self._unwritten:
            connections = self._unwritten
            self._unwritten = []
            for connection in connections:
                connection.write_now()

    def _shed(self) -> None:
        self._is_shedding = False
        self.sessions.shed()

    def _mesh_drained(self) -> None:
        throttled = self.throttled
        self.throttled = set()
        for connection in throttled:
            connection.mesh_drained()

    # -- MQTT

    def publish(self, session: ClientSession, batch: Batch) -> int:
        """Handle messages, calls or answers from a client; return the reason code for their acknowledgement.

        MQTT 3.1.1 and QoS 0 cannot express a refusal, so every refused message is counted as dropped.
        """
        self.accounts.received += len(batch.payloads)
        try:
            self.gate.check_message(session.guest, batch)
            if batch.topic.startswith(RESERVED):
                self.exchange.services.handle_message(session, batch)
                return GRANTED
            batch.sender = session.key
            may_have_subscribers = self.exchange.publish(batch)
            return GRANTED if may_have_subscribers else NO_SUBSCRIBERS
        except PacketRefused as error:
            self.accounts.drop(len(batch.payloads), "they were refused", f"{session.client[:80]!r}: {error}")
            if batch.topic.startswith(CALL) and error.reason in (TOO_LARGE, QUOTA, BAD_PAYLOAD):
                self.exchange.services.refuse_calls(session, batch, str(error))
            return error.reason

    def replay(self, subscription: Subscription) -> None:
        """Send the matching retained messages to a new subscription."""
        if subscription.filter.startswith(STATUS):
            self.status.replay(subscription)
        else:
            self.exchange.retention.deliveries.replay(subscription, self.gate.own.subscribe.allows)

    # -- HTTP; each of these raises PacketRefused if the gate refuses

    async def put(
        self, guest: Guest, topic: str, data: bytes, properties: bytes, *, keep: bool, encoding: EncodingName
    ) -> int:
        """Publish a message with encoded properties; return the number of mesh connections that it is sent on."""
        batch = Batch(topic, [data], 1, retain=keep, properties=properties)
        self._publish_locally(guest, batch)
        return await self.exchange.mesh.publish_and_count(batch, encoding)

    async def forget(self, guest: Guest, topic: str) -> None:
        """Delete the current value of a topic, as an empty retained message does.

        Raises:
            OptionError: the name stands for several topics.
        """
        batch = Batch(topic, [b""], 1, retain=True)
        self.gate.check_publication(guest, batch)
        if self.exchange.retention.messages.get(topic) is None:
            await check_single_topic(self._node, topic)
        self._publish_locally(guest, batch)
        await self.exchange.mesh.publish_and_count(batch, "any")

    def _publish_locally(self, guest: Guest, batch: Batch) -> None:
        self.gate.check_publication(guest, batch)
        self.accounts.received += 1
        self.exchange.publish_locally(batch)
        self.write()

    def call(
        self,
        guest: Guest,
        service: str,
        data: bytes,
        properties: bytes,
        *,
        encoding: EncodingName,
        timeout: float,
        tags: Sequence[str] = (),
    ) -> AnswerStream[Any] | ClientAnswer:
        """Return the answer or the items of a call with encoded properties. It starts when they are read."""
        self.gate.check_message(guest, Batch(f"{CALL}{service}/", [data], properties=properties))
        return self.exchange.services.stream(
            service, data, encoding, call_properties(properties), timeout, tags
        )

    @asynccontextmanager
    async def while_admitted(self, guest: Guest) -> AsyncIterator[None]:
        """Interrupt the body with PacketRefused if the guest is revoked, or its certificate expires."""
        try:
            async with timers.timeout(None) as interruption:
                self._requests[interruption] = guest
                try:
                    yield
                finally:
                    self._requests.pop(interruption, None)
        except TimeoutError:
            if not interruption.expired():  # The body has raised a timeout of its own.
                raise
            raise PacketRefused(NOT_AUTHORIZED, "the guest was revoked, or has expired") from None

    # -- housekeeping

    async def watch(self) -> None:
        """Until cancelled, close revoked guests' sessions and idle connections, and expire retained messages."""
        grace_until = 0.0
        while True:
            due = time.monotonic() + _CHECK_INTERVAL
            await asyncio.sleep(_CHECK_INTERVAL)
            now = time.monotonic()
            if now > due + _STALL:
                grace_until = now + _STALL
            self._update_own_permissions()
            self.sessions.end_revoked()
            for interruption, guest in list(self._requests.items()):
                if not self.access.still_admits(guest):
                    del self._requests[interruption]
                    interruption.reschedule(0)  # A deadline in the past interrupts `while_admitted` at once.
            # After a stall, the packets of clients may still be unread, so that they only seem silent.
            if now >= grace_until:
                for connection in list(self.connections):
                    connection.check_timeout(now)
            self.buffers.check()
            self.exchange.retention.expire()
            self.write()

    def _update_own_permissions(self) -> None:
        if self._has_certificate:
            certificate = self._node.certificate_of()
            self.gate.own = _LAPSED if certificate is None else certificate.permissions
