"""The session of an MQTT client: its subscriptions, and the messages on their way to it. No I/O."""

from __future__ import annotations

import time
from collections import deque
from typing import NamedTuple, Protocol

from covey.values import Value

from .access import Guest
from .aliases import TopicAliases
from .messages import REPEATED, RETAIN, Batch
from .packets import (
    NEVER,
    PROTOCOL_ERROR,
    PUBACK,
    PUBCOMP,
    PUBLISH,
    PUBREC,
    PUBREL,
    PacketRefused,
    encode_ack,
)

MOST_QUEUED = 10_000
"""Messages that wait for one client; beyond that, the oldest are dropped and counted."""
MOST_QUEUED_OCTETS = 64 << 20
WINDOW = 1000
"""Messages with QoS 1 and 2 that are under way to a client of MQTT 3.1.1, and from every client."""


class Wanted(Value):
    """A subscription of a session."""

    qos: int
    group: str = ""
    """Of a shared subscription."""
    identifier: int = 0
    no_local: bool = False
    as_published: bool = False
    """Whether the client is told if a new message is retained."""


class Outlet(Protocol):
    """The part of a connection that a session uses."""

    largest_out: int
    """Octets of a packet that the client accepts; 0 for any."""
    aliases: TopicAliases | None
    """Numbers of topics, if the client accepts them."""

    def send(self, data: bytes) -> None:
        """Send packets."""
        ...

    def send_or_drop(self, data: bytes) -> bool:
        """Send packets unless too much waits already; return whether they were sent."""
        ...


class _Delivery(NamedTuple):
    """One message on its way to the client."""

    batch: Batch
    at: int
    """Its place in the batch."""
    qos: int
    first: int
    """First octet of the packet."""
    ids: tuple[int, ...]


_UNKNOWN = _Delivery(Batch("", [b""]), 0, 1, 0, ())
"""Stands for a message that was acknowledged before; clients may repeat that."""
_OTHER_QOS = "an acknowledgement is not the one that this message needs next"


class MessageState(Value):
    """A message on its way to a client, for another broker."""

    topic: str
    payload: bytes
    qos: int
    """As published."""
    properties: bytes
    expires_in: float
    """Seconds; 0 for never."""
    first: int
    """First octet of its packet."""
    ids: tuple[int, ...]


class SessionState(Value):
    """A session, for another broker."""

    client: str
    wants: dict[str, Wanted]
    received: list[int]
    sent: dict[int, MessageState | None]
    queue: list[MessageState]
    dropped: int


class ClientSession:
    """What a client has here while it is connected, and after that until it expires.

    Attributes:
        client: its identifier.
        guest: who it is, and what it may do.
        version: of MQTT.
        expiry: seconds for which the session outlives the connection.
        outlet: the connection; None while there is none.
        wants: subscriptions by filter.
        window: QoS 1 and 2 messages that the client accepts at a time.
        received: identifiers of QoS 2 messages that the client has not released yet.
        delivered: number of messages that were sent to the client.
        dropped: messages that were not delivered because the client was too slow, or away for too long.
    """

    def __init__(self, client: str) -> None:
        self.client = client
        self.guest = Guest("")
        self.version = 4
        self.expiry = 0.0
        self.outlet: Outlet | None = None
        self.wants: dict[str, Wanted] = {}
        self.window = WINDOW
        self.received: set[int] = set()
        self.delivered = self.dropped = 0
        self._sent: dict[int, _Delivery | None] = {}
        """Messages that the client has not acknowledged; None where PUBREL is on its way."""
        self._queue: deque[_Delivery] = deque()
        self._queued_octets = 0
        self._identifier = 0

    @property
    def lasts(self) -> bool:
        """Whether the session outlives its connection."""
        return self.expiry > 0

    @property
    def never_ends(self) -> bool:
        """Whether it has no expiry."""
        return self.expiry >= NEVER

    @property
    def waiting(self) -> int:
        """Number of messages that the client has not got or not acknowledged yet."""
        return len(self._queue) + len(self._sent)

    def deliver(self, batch: Batch, qos: int, ids: tuple[int, ...] = (), *, retain: bool = False) -> None:
        """Send messages, or queue them until the client can take them.

        Args:
            batch: the messages.
            qos: with which the client gets them.
            ids: identifiers of its subscriptions.
            retain: whether they are marked as retained.
        """
        if not self.guest.may_read(batch.topic):
            return
        first = PUBLISH << 4 | qos << 1 | (RETAIN if retain else 0)
        outlet, count = self.outlet, len(batch.payloads)
        if qos == 0:
            if outlet is None:
                return  # only QoS 1 and 2 wait for absent clients
            data = batch.encoded(self.version, first, ids)
            if outlet.aliases is not None or 0 < outlet.largest_out < len(data):
                self._deliver_singly(outlet, batch, first, ids)
            elif outlet.send_or_drop(data):
                self.delivered += count
            else:
                self.dropped += count
            return
        if outlet is not None and not self._queue and len(self._sent) + count <= self.window:
            # The usual case: the client takes them all, and one join writes them.
            self._send(outlet, [_Delivery(batch, at, qos, first, ids) for at in range(count)])
            return
        for at in range(count):
            self._queue.append(_Delivery(batch, at, qos, first, ids))
            self._queued_octets += len(batch.payloads[at])
        while len(self._queue) > MOST_QUEUED or self._queued_octets > MOST_QUEUED_OCTETS:
            self._next_queued()
            self.dropped += 1
        self.send_queued()

    def _deliver_singly(self, outlet: Outlet, batch: Batch, first: int, ids: tuple[int, ...]) -> None:
        """Send those messages with QoS 0 that are small enough for the client (3.1.2.11.4)."""
        aliases = outlet.aliases
        for payload in batch.payloads:
            one = aliases.shorten(batch, payload) if aliases is not None else batch
            data = b"".join((*one.head(self.version, first, ids, len(payload)), payload))
            if 0 < outlet.largest_out < len(data):
                continue
            if outlet.send_or_drop(data):
                self.delivered += 1
                if aliases is not None:
                    aliases.was_sent()
            else:
                self.dropped += 1

    def _next_queued(self) -> _Delivery:
        one = self._queue.popleft()
        self._queued_octets -= len(one.batch.payloads[one.at])
        return one

    def _send(self, outlet: Outlet, deliveries: list[_Delivery]) -> None:
        """Send messages with QoS 1 and 2 under new identifiers."""
        sent, identifier, parts, aliases = self._sent, self._identifier, list[bytes](), outlet.aliases
        for one in deliveries:
            identifier = identifier % 65535 + 1
            while identifier in sent:
                identifier = identifier % 65535 + 1
            batch, at = one.batch, one.at
            if aliases is not None:
                batch, at = aliases.shorten(batch, batch.payloads[at]), 0
            encoded = batch.one(at, self.version, one.first, one.ids, identifier)
            if 0 < outlet.largest_out < sum(map(len, encoded)):
                continue
            if aliases is not None:
                aliases.was_sent()
            sent[identifier] = one
            parts += encoded
        self._identifier = identifier
        self.delivered += len(parts) // 4
        if parts:
            outlet.send(b"".join(parts))

    def send_queued(self) -> None:
        """Send queued messages as far as the client takes them."""
        if self.outlet is None or not self._queue:
            return
        some: list[_Delivery] = []
        while self._queue and len(self._sent) + len(some) < self.window:
            one = self._next_queued()
            if not one.batch.has_expired():
                some.append(one)
        self._send(self.outlet, some)

    def resume(self) -> None:
        """Repeat what the client had not acknowledged when its connection broke."""
        assert self.outlet is not None
        for identifier, one in self._sent.items():
            if one is None:
                self.outlet.send(encode_ack(PUBREL, identifier, self.version))
            else:
                first = one.first | REPEATED
                parts = one.batch.one(one.at, self.version, first, one.ids, identifier)
                self.outlet.send(b"".join(parts))
        self.send_queued()

    def acknowledged_many(self, identifiers: list[int]) -> None:
        """Handle PUBACKs without a reason."""
        forget = self._sent.pop
        for identifier in identifiers:
            one = forget(identifier, _UNKNOWN)
            if one is None or one.qos != 1:
                raise PacketRefused(PROTOCOL_ERROR, _OTHER_QOS)
        if self._queue:
            self.send_queued()

    def acknowledged(self, kind: int, identifier: int, reason: int = 0) -> None:
        """Handle PUBACK, PUBREC and PUBCOMP.

        Raises:
            PacketRefused: the message has another QoS.
        """
        one = self._sent.get(identifier, _UNKNOWN)
        if one is not _UNKNOWN:
            expected = (PUBREC, PUBCOMP) if one is None else (PUBACK,) if one.qos == 1 else (PUBREC,)
            if kind not in expected:
                raise PacketRefused(PROTOCOL_ERROR, _OTHER_QOS)
        if kind == PUBREC and reason < 0x80:
            if self.outlet is not None:
                self.outlet.send(encode_ack(PUBREL, identifier, self.version))
            if identifier in self._sent:
                self._sent[identifier] = None
            return
        self._sent.pop(identifier, None)
        self.send_queued()

    # -- for another broker

    def state(self) -> SessionState:
        """Return all that another broker needs to go on with this session."""
        return SessionState(
            self.client,
            self.wants,
            list(self.received),
            {identifier: one and _state_of(one) for identifier, one in self._sent.items()},
            [_state_of(one) for one in self._queue],
            self.dropped,
        )

    @classmethod
    def restore(cls, state: SessionState) -> ClientSession:
        """Return the session of another broker."""
        session = cls(state.client)
        session.wants, session.received, session.dropped = state.wants, set(state.received), state.dropped
        session._sent = {
            identifier: None if one is None else _delivery_of(one) for identifier, one in state.sent.items()
        }
        session._queue = deque(map(_delivery_of, state.queue))
        session._queued_octets = sum(len(one.payload) for one in state.queue)
        return session


def _state_of(one: _Delivery) -> MessageState:
    batch = one.batch
    expires_in = max(0.001, batch.expires - time.monotonic()) if batch.expires else 0.0
    payload = batch.payloads[one.at]
    return MessageState(batch.topic, payload, batch.qos, batch.properties, expires_in, one.first, one.ids)


def _delivery_of(one: MessageState) -> _Delivery:
    expires = time.monotonic() + one.expires_in if one.expires_in else 0.0
    batch = Batch(one.topic, [one.payload], one.qos, properties=one.properties, expires=expires)
    return _Delivery(batch, 0, one.first >> 1 & 3, one.first, one.ids)
