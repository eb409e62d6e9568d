"""The connection of one MQTT client."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections import deque
from collections.abc import Iterator
from typing import Any

from covey.unexpected import note

from .access import Guest
from .aliases import TopicAliases
from .broker import Broker
from .messages import Batch
from .packets import (
    ALIAS_MAX,
    ASSIGNED_ID,
    AUTH,
    BAD_CLIENT,
    BAD_METHOD,
    BAD_PASSWORD,
    CONNACK,
    CONNECT,
    DISCONNECT,
    GRANTED,
    MALFORMED,
    NO_SUBSCRIPTION,
    NOT_AUTHORIZED,
    PACKET_MAX,
    PINGREQ,
    PINGRESP,
    PROTOCOL_ERROR,
    PUBACK,
    PUBCOMP,
    PUBREC,
    PUBREL,
    QUOTA,
    RECEIVE_MAX,
    SERVER_KEEP_ALIVE,
    SUBACK,
    SUBSCRIBE,
    TOO_MANY,
    UNAVAILABLE,
    UNSUBACK,
    UNSUBSCRIBE,
    UNSUPPORTED_VERSION,
    PacketRefused,
    encode_ack,
    encode_properties,
    packet,
    read_ack,
)
from .reader import Acknowledged, OtherPacket, PacketReader, Published
from .requests import (
    ConnectRequest,
    Will,
    read_connect,
    read_disconnect,
    read_subscribe,
    read_unsubscribe,
    read_version,
)
from .session import ClientSession

_log = logging.getLogger(__name__)
_MOST_WAITING = 4 << 20
"""Octets that wait for a client; beyond that, messages with QoS 0 are dropped and counted."""
_LAST_WORDS = 1.0
"""Seconds for which a closed connection is still read. Closing at once would reset it, and the client would never read
why."""
_PUBACK = bytes((PUBACK << 4, 2))
_OLD_REASONS = {
    UNSUPPORTED_VERSION: 1,
    BAD_CLIENT: 2,
    BAD_PASSWORD: 4,
    UNAVAILABLE: 3,
    QUOTA: 3,
    NOT_AUTHORIZED: 5,
}
"""The codes of MQTT 3.1.1 in CONNACK for reasons of MQTT 5."""
_GOODBYE_WITH_WILL = 4
_UNFLAGGED = {PUBREL: 2, SUBSCRIBE: 2, UNSUBSCRIBE: 2}
"""The flags of packets that have some by definition; others have none."""


class ClientConnection(asyncio.Protocol):
    """Reads a client's packets, and acts for its session.

    Attributes:
        session: None until CONNECT was accepted.
        will: published if the connection ends without a goodbye.
        heard_at: when the client last sent something, monotonic seconds.
        patience: longest silence, in seconds; 0 for any.
        largest_out: octets of a packet that the client accepts; 0 for any.
        aliases: numbers of topics, if the client accepts them.
        address: of the client.
    """

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self.session: ClientSession | None = None
        self.will: Will | None = None
        self.heard_at = time.monotonic()
        self.patience = 0.0
        self.largest_out = 0
        self.aliases: TopicAliases | None = None
        self.address = ""
        self._reader = PacketReader()
        self._arrived: deque[bytes] = deque()
        self._packets: Iterator[Published | Acknowledged | OtherPacket] = iter(())
        self._connecting: asyncio.Task[None] | None = None
        """Looks for the client's session; what the client sends meanwhile waits."""
        self._transport: Any = None
        self._out: list[bytes] = []
        self._is_full = self._is_over = False
        self._version = 0
        """As in CONNECT; 0 before."""

    @property
    def is_authenticated(self) -> bool:
        """Whether CONNECT was accepted. Until then, packets have at most `MAX_CONNECT` bytes."""
        return self.session is not None or self._connecting is not None

    # -- the transport

    def connection_made(self, transport: Any) -> None:
        """Start."""
        self._transport = transport
        transport.set_write_buffer_limits(high=_MOST_WAITING)
        where = transport.get_extra_info("peername")
        self.address = where[0] if isinstance(where, tuple) else str(where or "")
        self._broker.connections.add(self)

    def connection_lost(self, exc: Exception | None) -> None:
        """Handle the end of the connection."""
        self._is_over = True
        if self._connecting is not None:
            self._connecting.cancel()
        if self.session is not None:
            how = "lost" if self._version else "gone"
            _log.info("the MQTT client %r at %s is %s", self.session.client, self.address, how)
        self._broker.disconnected(self)

    def pause_writing(self) -> None:
        """Drop messages with QoS 0 from now on."""
        self._is_full = True

    def resume_writing(self) -> None:
        """Send all messages again."""
        self._is_full = False

    def pause_reading(self) -> None:
        """Read no more until `resume_reading`, because the mesh is slower than the client."""
        self._transport.pause_reading()

    def resume_reading(self) -> None:
        """Read again."""
        if not self._is_over:
            self._transport.resume_reading()

    # -- sending

    def send(self, data: bytes) -> None:
        """Send packets at the end of this step."""
        if not self._is_over:
            if not self._out:
                self._broker.write_later(self)
            self._out.append(data)

    def send_or_drop(self, data: bytes) -> bool:
        """Send messages with QoS 0 unless too much waits already; return whether they were sent."""
        if not self._is_full:
            self.send(data)
        return not self._is_full

    def write_now(self) -> None:
        """Write the packets that were sent."""
        out, self._out = self._out, []
        if out and not self._transport.is_closing():
            data = out[0] if len(out) == 1 else b"".join(out)
            self._broker.traffic.octets_sent += len(data)
            self._transport.write(data)

    def close(self, reason: int = 0) -> None:
        """End the connection; a client of MQTT 5 is told why."""
        if self._is_over:
            return
        if reason and self._version == 5:
            self.send(packet(DISCONNECT << 4, bytes((reason,))))
        self.write_now()
        self._is_over = True
        try:
            if self._transport.can_write_eof():
                self._transport.write_eof()
                asyncio.get_running_loop().call_later(_LAST_WORDS, self._transport.close)
                return
        except OSError:  # the client is gone
            pass
        self._transport.close()

    def abort(self) -> None:
        """End the connection at once."""
        self._transport.abort()

    def _refuse(self, reason: int) -> None:
        """Answer CONNECT by a refusal, in the client's version."""
        if self._version == 5:
            self.send(packet(CONNACK << 4, bytes((0, reason, 0))))
        elif reason in _OLD_REASONS:
            self.send(packet(CONNACK << 4, bytes((0, _OLD_REASONS[reason]))))
        self._version = 0  # no DISCONNECT follows
        self.close()

    # -- reading

    def data_received(self, data: bytes) -> None:
        """Handle what the client sent."""
        self.heard_at = time.monotonic()
        self._broker.traffic.octets_received += len(data)
        if not self._is_over:
            self._arrived.append(data)
            self._read()

    def _read(self) -> None:
        try:
            while self._connecting is None and not self._is_over:
                for one in self._packets:
                    self._handle(one)
                    if self._connecting is not None or self._is_over:
                        break
                else:
                    if not self._arrived:
                        break
                    self._packets = self._reader.read(self._arrived.popleft())
        except PacketRefused as error:
            self._end_by(error)
        except Exception as error:
            note("a packet of an MQTT client", error)
            self.close(MALFORMED)
        self._broker.write()

    def _end_by(self, error: PacketRefused) -> None:
        who = f"the MQTT client {self.session.client!r}" if self.session is not None else "an MQTT client"
        self._broker.warn(f"{who} at {self.address} was disconnected: {error}")
        if self.session is None:
            self._refuse(error.reason)
        else:
            self.close(error.reason)

    def _handle(self, one: Published | Acknowledged | OtherPacket) -> None:
        session = self.session
        if session is None:
            if not isinstance(one, OtherPacket) or one.first != CONNECT << 4:
                raise PacketRefused(PROTOCOL_ERROR, "its first packet is not CONNECT")
            self._connect(one.content)
        elif isinstance(one, Published):
            self._published(session, one)
        elif isinstance(one, Acknowledged):
            session.acknowledged_many(one.identifiers)
        else:
            self._other(session, one.first >> 4, one.first & 15, one.content)

    def _other(self, session: ClientSession, kind: int, flags: int, content: bytes) -> None:
        if kind not in (PUBACK, PUBREC, PUBREL, PUBCOMP, SUBSCRIBE, UNSUBSCRIBE, PINGREQ, DISCONNECT):
            why = (
                "AUTH without a method"
                if kind == AUTH
                else f"a packet of type {kind}, which clients do not send"
            )
            raise PacketRefused(PROTOCOL_ERROR, why)
        if flags != _UNFLAGGED.get(kind, 0) or (kind == PINGREQ and content):
            raise PacketRefused(MALFORMED, "a packet has wrong flags or a wrong length")
        version = session.version
        if kind == PINGREQ:
            self.send(bytes((PINGRESP << 4, 0)))
        elif kind == SUBSCRIBE:
            self._subscribe(session, content)
        elif kind == UNSUBSCRIBE:
            identifier, names = read_unsubscribe(content, version)
            codes = bytes(0 if self._broker.unsubscribe(session, one) else NO_SUBSCRIPTION for one in names)
            self.send(packet(UNSUBACK << 4, identifier + (b"\0" + codes if version == 5 else b"")))
        elif kind == PUBREL:
            number, _ = read_ack(kind, content, version)
            session.received.discard(number)
            self.send(encode_ack(PUBCOMP, number, version))
        elif kind == DISCONNECT:
            self._say_goodbye(session, content)
        else:
            session.acknowledged(kind, *read_ack(kind, content, version))

    # -- connecting

    def _connect(self, content: bytes) -> None:
        limits = self._broker.limits
        self._version = read_version(content)  # from now on, a refusal is answered
        request = read_connect(content, limits.expiry)
        if request.method:
            raise PacketRefused(BAD_METHOD, f"it wants authentication by {request.method[:40]!r}")
        guest = self._broker.access.admit(request.name, request.password)
        if isinstance(guest, str):
            raise PacketRefused(BAD_PASSWORD, guest)
        if not request.client and (request.version == 3 or (request.version == 4 and not request.is_clean)):
            raise PacketRefused(BAD_CLIENT, "it has no client identifier")
        will = request.will
        if will is not None:
            self._broker.gate.check_publication(guest, will.message)
        self._connecting = asyncio.create_task(self._enter(request, guest), name="MQTT client")

    async def _enter(self, request: ConnectRequest, guest: Guest) -> None:
        """Find the client's session, perhaps at another broker, and answer CONNECT."""
        broker, limits = self._broker, self._broker.limits
        told: dict[int, Any] = {
            ALIAS_MAX: limits.aliases,
            PACKET_MAX: limits.largest,
            RECEIVE_MAX: limits.window,
        }
        client, keep_alive = request.client, request.keep_alive
        if not client:
            client = told[ASSIGNED_ID] = f"covey-{os.urandom(8).hex()}"
        if request.version == 5 and limits.keep_alive and not 0 < keep_alive <= limits.keep_alive:
            keep_alive = told[SERVER_KEEP_ALIVE] = limits.keep_alive
        try:
            session, was_there = await broker.open_session(request, client)
        except PacketRefused as error:
            self._end_by(error)
            return
        except Exception as error:
            note("an MQTT client that connects", error)
            self._refuse(UNAVAILABLE)
            return
        self._connecting = None
        self.largest_out, self.patience = request.largest, 1.5 * keep_alive
        self.aliases = TopicAliases(request.aliases) if request.aliases else None
        self._reader.version, self._reader.largest = request.version, limits.largest
        self._reader.most_aliases = limits.aliases
        properties = encode_properties(told) if request.version == 5 else b""
        self.send(packet(CONNACK << 4, bytes((was_there and request.version > 3, GRANTED)) + properties))
        self.session, session.outlet, session.guest = session, self, guest
        _log.info("the MQTT client %r connected from %s", client, self.address)
        if was_there:
            session.resume()
        self.will = request.will
        if request.will is not None:
            broker.set_will(request.will)
        self._read()

    def _say_goodbye(self, session: ClientSession, content: bytes) -> None:
        reason, expiry = read_disconnect(content, session.version)
        if expiry is not None:
            if expiry and not session.lasts:
                raise PacketRefused(
                    PROTOCOL_ERROR, "it wants a session to last that was to end with its connection"
                )
            session.expiry = expiry
        if reason != _GOODBYE_WITH_WILL and self.will is not None:
            self._broker.clear_will(self.will)
            self.will = None
        self._version = 0
        self.close()

    # -- messages and subscriptions

    def _published(self, session: ClientSession, published: Published) -> None:
        """Pass on what the client published, then acknowledge it."""
        batch, identifiers = published
        self._broker.traffic.received += len(batch.payloads)
        if batch.qos == 2:
            for payload, identifier in zip(batch.payloads, identifiers, strict=True):
                one = batch if len(identifiers) == 1 else batch.with_payloads([payload])
                self._published_once(session, one, int.from_bytes(identifier))
            return
        reason = self._pass_on(session, batch)
        if batch.qos == 1:
            if not reason or session.version < 5:
                self.send(_PUBACK + _PUBACK.join(identifiers))
            else:
                acks = [encode_ack(PUBACK, int.from_bytes(one), 5, reason) for one in identifiers]
                self.send(b"".join(acks))

    def _published_once(self, session: ClientSession, batch: Batch, identifier: int) -> None:
        """Pass on a message with QoS 2 unless it is a repetition."""
        reason = 0
        if identifier not in session.received:
            if len(session.received) >= self._broker.limits.window:
                raise PacketRefused(
                    TOO_MANY, f"more than {self._broker.limits.window} messages are under way"
                )
            reason = self._pass_on(session, batch)
            if reason < 0x80:
                session.received.add(identifier)
        self.send(encode_ack(PUBREC, identifier, session.version, reason))

    def _pass_on(self, session: ClientSession, batch: Batch) -> int:
        """Publish messages; return the reason for the acknowledgement."""
        try:
            self._broker.gate.check_message(session.guest, batch)
        except PacketRefused as error:
            return error.reason
        batch.sender = session.client
        return self._broker.publish(batch, session)

    def _subscribe(self, session: ClientSession, content: bytes) -> None:
        request, codes, taken = read_subscribe(content, session.version), bytearray(), []
        for one in request.wanted:
            if isinstance(one, PacketRefused):
                codes.append(one.reason)
                continue
            name, inner, wanted, handling = one
            if not session.guest.may_subscribe(inner):
                codes.append(NOT_AUTHORIZED if session.version == 5 else 0x80)
                continue
            codes.append(wanted.qos)
            is_new = name not in session.wants
            wants_retained = not wanted.group and (handling == 0 or (handling == 1 and is_new))
            taken.append((name, inner, wanted, wants_retained))
        self.send(packet(SUBACK << 4, request.packet + (b"\0" if session.version == 5 else b"") + codes))
        for name, inner, wanted, wants_retained in taken:
            self._broker.subscribe(session, name, inner, wanted, wants_retained=wants_retained)
