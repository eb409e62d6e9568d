"""The connection of one MQTT client."""

import asyncio
import os
import time
from collections import deque
from collections.abc import Coroutine, Iterator
from contextlib import suppress
from itertools import chain
from typing import Any

from msgspec.structs import replace

from covey.util.logs import get_logger
from covey.util.unexpected import contained, note

from .broker import Broker
from .protocol.aliases import TopicAliases
from .protocol.filters import BRIDGE_STATE
from .protocol.messages import DUPLICATE, Batch
from .protocol.packets import (
    ALIAS_MAX,
    ASSIGNED_ID,
    BAD_CLIENT,
    BAD_METHOD,
    BAD_PASSWORD,
    CONNACK,
    CONNECT,
    DISCONNECT,
    FIRST_FAILURE,
    GRANTED,
    KEEP_ALIVE,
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
    TOO_LARGE,
    TOO_MANY,
    UNAVAILABLE,
    UNSUBACK,
    UNSUBSCRIBE,
    UNSUPPORTED_VERSION,
    USER,
    PacketRefused,
    encode_ack,
    encode_properties,
    packet,
    read_ack,
)
from .protocol.reader import Acknowledged, OtherPacket, PacketReader, Published
from .protocol.requests import (
    NODE_PROPERTY,
    ConnectRequest,
    read_connect,
    read_disconnect,
    read_subscribe,
    read_unsubscribe,
    read_version,
)
from .sessions.access import Guest
from .sessions.session import ClientSession, Subscription

_log = get_logger(__name__)
CONNECT_TIMEOUT = 10.0
"""Seconds from the start of a connection until CONNECT must be complete. That allows for TLS on a slow device, and an
unauthenticated host cannot occupy a connection for longer."""
_WRITE_BUFFER = 4 << 20
"""Bytes in the transport's buffer above which messages wait in the session instead. There, the oldest can still be
dropped and counted."""
_MAX_UNREAD_REPLIES = 1 << 20
"""Maximum bytes of acknowledgements on top of a full buffer; beyond that, reading from the client pauses."""
_CHUNK = 256 << 10
"""Maximum bytes that are parsed, or collected for writing, in one step."""
_MAX_TURN = 0.05
"""Seconds for which one client's packets are handled before other clients get their turn. A shorter one would make
batches smaller, and every flooding client delays the others by this much."""
_LINGER = 1.0
"""Seconds for which a closed connection is still read. Closing at once would reset it, and the client would never see
the reason."""
_PUBACK = bytes((PUBACK << 4, 2))
_NO_PROPERTIES = b"\0"
_V3_RETURN_CODES = {
    UNSUPPORTED_VERSION: 1,
    BAD_CLIENT: 2,
    BAD_PASSWORD: 4,
    UNAVAILABLE: 3,
    QUOTA: 3,
    NOT_AUTHORIZED: 5,
    TOO_LARGE: 5,
}
"""Maps MQTT 5 reason codes to the CONNACK return codes of MQTT 3.1.1."""
_V3_SUBSCRIPTION_FAILED = 0x80
_NORMAL_DISCONNECTION = 0
_KEEP_ALIVE_TOLERANCE = 1.5
"""MQTT ends a connection that has been silent for this many keepalive intervals."""
_REQUIRED_FLAGS = {PUBREL: 2, SUBSCRIBE: 2, UNSUBSCRIBE: 2}
"""The fixed header flags of these packets; all others must have none."""


class ClientConnection(asyncio.Protocol):
    """Reads a client's packets, and acts for its session.

    Args:
        broker: serves the client.

    Attributes:
        session: None until CONNECT was answered.
        is_authenticated: whether the password was accepted. Until then, packets have at most `MAX_CONNECT` bytes.
        address: the client's IP address.
    """

    def __init__(self, broker: Broker) -> None:
        self.session: ClientSession | None = None
        self.is_authenticated = False
        self.is_congested = False
        self.max_packet = 0
        self.aliases: TopicAliases | None = None
        self.address = ""
        self._broker = broker
        self._buffers = broker.buffers
        self._transport: Any = None
        self._opened_at = time.monotonic()
        self._heard_at = self._opened_at
        self._max_silence = 0.0
        """Keepalive timeout in seconds; 0 for none."""
        self._version = 0
        """The protocol version from CONNECT; 0 until then."""
        self._is_bridge = False
        self._reader = PacketReader()
        self._input: deque[bytes] = deque()
        self._packets: Iterator[Published | Acknowledged | OtherPacket] = iter(())
        self._task: asyncio.Task[None] | None = None
        """Fetches the session or kept values, or yields to other clients; the client's packets wait meanwhile."""
        self._replays: deque[Subscription] = deque()
        """New subscriptions that have not received their retained messages yet."""
        self._deferred: deque[Subscription] = deque()
        """New subscriptions whose retained messages wait for a lookup, because programs may keep newer values."""
        self._output: list[bytes] = []
        self._output_size = 0
        self._unread_replies = 0
        self._is_paused = False
        self._is_throttled = False
        self._input_ended = False
        self._is_lost = False
        self._is_closed = False
        self._abort_timer: asyncio.TimerHandle | None = None

    # -- the transport

    def connection_made(self, transport: Any) -> None:
        """Apply the admission limits."""
        self._transport = transport
        peer = transport.get_extra_info("peername")
        self.address = peer[0] if isinstance(peer, tuple) else str(peer or "")
        is_admitted = self._broker.admission.begin(self)
        if not is_admitted:
            self.abort()
            return
        transport.set_write_buffer_limits(high=_WRITE_BUFFER)
        self._broker.connections.add(self)

    def eof_received(self) -> bool:
        """Close once the packets that have arrived are handled."""
        self._input_ended = True
        if self._is_closed:
            self._transport.close()
        elif self._task is None:
            self.close()
        return True  # The transport stays open, so that those packets can still be answered.

    def connection_lost(self, exc: Exception | None) -> None:
        """End the session's connection once the packets that have arrived are handled."""
        self._input_ended = True
        self._is_lost = True
        if self._abort_timer is not None:
            self._abort_timer.cancel()
        if self._task is None:
            self._detach()
            self._broker.connections.discard(self)

    def pause_writing(self) -> None:
        """Queue further messages in the session."""
        self.is_congested = True

    def resume_writing(self) -> None:
        """Resume reading and sending."""
        self.is_congested = False
        self._unread_replies = 0
        self._update_reading()
        self.resume_sending()

    def resume_sending(self) -> None:
        """Send the messages that are queued in the session."""
        if self.session is not None and self.session.outlet is self:
            self.session.flush()
            self._broker.write()

    def mesh_drained(self) -> None:
        """Resume reading, because the mesh has caught up."""
        self._is_throttled = False
        self._heard_at = time.monotonic()  # The pause must not count as the client's silence.
        self._update_reading()

    def _update_reading(self) -> None:
        has_reply_backlog = self._unread_replies > _MAX_UNREAD_REPLIES
        is_blocked = self._task is not None or self._is_throttled or has_reply_backlog
        # A closed connection is read until it ends; see `_LINGER`.
        should_pause = is_blocked and not self._is_closed
        if should_pause != self._is_paused and not self._input_ended:
            self._is_paused = should_pause
            if should_pause:
                self._transport.pause_reading()
            else:
                self._transport.resume_reading()

    def check_timeout(self, now: float) -> None:
        """End the connection if CONNECT is overdue, or the client has been silent for too long."""
        if not self.is_authenticated:
            if now > self._opened_at + CONNECT_TIMEOUT and not self._is_closed:
                self.fail_handshake(f"no CONNECT within {CONNECT_TIMEOUT:g} s")
                self.abort()
            return
        if self._is_throttled:  # The broker does not read from the client, which therefore only seems silent.
            return
        if self._max_silence and now > self._heard_at + self._max_silence:
            self.close(KEEP_ALIVE)

    # -- buffers

    def buffered(self) -> int:
        """Return the number of bytes that the connection has buffered."""
        size = self.unwritten() + self._reader.memory + sum(map(len, self._input))
        return size + (self.session.identifier_memory if self.session else 0)

    def unwritten(self) -> int:
        """Return the number of bytes that are waiting for the client to read them."""
        size: int = self._transport.get_write_buffer_size()
        return size + self._output_size

    def has_room(self, size: int) -> bool:
        """Whether the connection accepts `size` bytes of payload now. If not, it flushes the session later."""
        if self._buffers.is_full and not self._buffers.admits(self, size):
            return False
        return not self.is_congested

    def evict(self) -> None:
        """End the connection, because its buffers use memory that others need."""
        client = self.session.client[:80] if self.session else ""
        self._broker.admission.warn(
            self.address, f"the MQTT client {client!r} was disconnected: the buffers of all clients are full"
        )
        self.abort()

    # -- sending

    def send(self, data: bytes) -> None:
        """Send packets at the end of this step."""
        if self._is_closed:
            return
        if not self._output:
            self._broker.write_later(self)
        self._output.append(data)
        self._output_size += len(data)
        if self._output_size > _CHUNK:  # Write early, because only the transport can report congestion.
            self.write_now()
        self._buffers.headroom -= len(data)
        if self._buffers.headroom < 0:
            self._buffers.measure()

    def _reply(self, data: bytes) -> None:
        """Send the answer to a packet. Unlike a message, it cannot wait in the session."""
        self.send(data)
        if self.is_congested:
            self._unread_replies += len(data)
            self._update_reading()

    def write_now(self) -> None:
        """Write the buffered packets to the transport."""
        output = self._output
        self._output = []
        self._output_size = 0
        if not output or self._transport.is_closing():
            return
        data = output[0] if len(output) == 1 else b"".join(output)
        self._broker.accounts.bytes_sent += len(data)
        self._transport.write(data)

    # -- ending

    def close(self, reason: int = 0) -> None:
        """End the connection; an MQTT 5 client gets the reason. The will does not wait for the socket to close."""
        if self._is_closed:
            return
        # A server may send DISCONNECT only after a successful CONNACK. Before that, `_refuse` sends the reason.
        if reason and self._version == 5 and self.session is not None:
            self.send(packet(DISCONNECT << 4, bytes((reason,))))
        self.write_now()
        self._detach()
        transport = self._transport
        if transport.is_closing():
            self._broker.connections.discard(self)
            return
        self._abort_timer = asyncio.get_running_loop().call_later(_LINGER, transport.abort)
        self._update_reading()
        if transport.can_write_eof() and not self._input_ended:
            with suppress(OSError):  # The client may be gone.
                transport.write_eof()
        else:
            transport.close()

    def abort(self) -> None:
        """Close the connection immediately."""
        self._detach()
        self._transport.abort()

    def _detach(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        self.fail_handshake()
        self._input.clear()
        self._replays.clear()
        self._deferred.clear()
        self._reader = PacketReader()
        self._packets = iter(())
        self._broker.throttled.discard(self)
        if self._task is not None:
            self._task.cancel()
            self._task = None
            if self._is_lost:  # `connection_lost` has left the removal to the task, which is now cancelled.
                self._broker.connections.discard(self)
        session = self.session
        # After a takeover, the session belongs to the new connection.
        if session is not None and session.outlet is self:
            _log.info("the MQTT client %r at %s is gone", session.client[:80], self.address)
            self._broker.sessions.detach(session)

    def fail_handshake(self, reason: str = "") -> None:
        """Count a connection that ends before authentication against its address; report it if there is a reason."""
        was_unfinished = self._broker.admission.end(self)
        if was_unfinished:
            self._broker.admission.failed(self.address, reason)

    def _refuse(self, error: PacketRefused) -> None:
        """Report why the connection ends, and end it."""
        if self.session is not None:
            client = self.session.client[:80]
            self._broker.admission.warn(self.address, f"the MQTT client {client!r} was disconnected: {error}")
        else:
            if self.is_authenticated:
                self._broker.admission.warn(self.address, f"an MQTT client was refused: {error}")
            self.fail_handshake(str(error))
            has_named_version = bool(self._version) or error.reason == UNSUPPORTED_VERSION
            # CONNACK consists of its flags, the code and, in MQTT 5, the length of its properties.
            if self._version == 5:
                self.send(packet(CONNACK << 4, bytes((0, error.reason, 0))))
            elif has_named_version and error.reason in _V3_RETURN_CODES:
                self.send(packet(CONNACK << 4, bytes((0, _V3_RETURN_CODES[error.reason]))))
        self.close(error.reason)

    # -- reading

    def data_received(self, data: bytes) -> None:
        """Handle what the client sent."""
        if self._is_closed:
            return
        self._heard_at = time.monotonic()
        self._broker.accounts.bytes_received += len(data)
        if len(data) <= _CHUNK and self._task is None:  # Without a task, all earlier input has been handled.
            self._packets = self._reader.read(data)
        else:
            self._input += (data[start : start + _CHUNK] for start in range(0, len(data), _CHUNK))
        self._process()
        self._buffers.headroom -= len(data)
        if self._buffers.headroom < 0:
            self._buffers.measure()
        # Charge only after parsing, so that the data that completes a valid CONNECT does not count.
        if not self.is_authenticated:
            has_room = self.charge(len(data))
            if not has_room:
                self.abort()

    def charge(self, size: int) -> bool:
        """Count bytes that arrived before CONNECT; return False, and report it, if there is no room for them."""
        has_room = self._broker.admission.charge(self, size)
        if not has_room:
            self.fail_handshake("too much data before CONNECT")
        return has_room

    def _process(self) -> None:
        try:
            while self._task is None and not self._is_closed:
                has_handled = self._step()
                if not has_handled:
                    break
                is_turn_over = time.monotonic() > self._heard_at + _MAX_TURN
                if is_turn_over and self._task is None and not self._is_closed:
                    self._wait_for(self._next_turn())
        except PacketRefused as error:
            self._refuse(error)
        except Exception as error:
            note("a packet from an MQTT client", error)
            self.close(MALFORMED)
        may_publish = self.session is not None and not self._is_closed
        if self._input_ended and self._task is None:
            self.close()
        elif may_publish and self._broker.exchange.mesh.outbox.is_congested:
            # While the client is not read, TCP slows it down, and nothing has to be dropped.
            self._is_throttled = True
            self._broker.throttled.add(self)
            self._update_reading()
        self._broker.write()

    def _step(self) -> bool:
        """Handle the next replay or packet; return False if there is none."""
        if self._replays:
            self._replay(self._replays.popleft())
            return True
        incoming = next(self._packets, None)
        if incoming is None and self._input:
            self._packets = self._reader.read(self._input.popleft())
        elif self._deferred and not _is_subscribe(incoming):
            # Consecutive SUBSCRIBE packets share one lookup.
            if incoming:  # Put the packet back, to be handled after the retained messages.
                self._packets = chain([incoming], self._packets)
            self._wait_for(self._replay_deferred())
        elif incoming is not None:
            self._handle(incoming)
        else:
            return False
        return True

    def _replay(self, subscription: Subscription) -> None:
        if self._broker.exchange.may_be_superseded(subscription):
            subscription.session.awaits_replay = True
            self._deferred.append(subscription)
        else:
            self._broker.replay(subscription)

    async def _replay_deferred(self) -> None:
        session = self._deferred[0].session
        await self._broker.exchange.ingress.wait_for_kept()
        turn_ends = time.monotonic() + _MAX_TURN
        while self._deferred:
            with contained("retained messages for an MQTT client"):
                self._broker.replay(self._deferred.popleft())
            if time.monotonic() > turn_ends:
                await asyncio.sleep(0)
                turn_ends = time.monotonic() + _MAX_TURN
        session.awaits_replay = False
        session.flush()
        self._continue()

    def _wait_for(self, work: Coroutine[Any, Any, None]) -> None:
        """Stop handling packets until `work` calls `_continue`."""
        self._task = asyncio.create_task(work, name="MQTT client")
        self._update_reading()

    def _continue(self) -> None:
        self._task = None
        self._heard_at = time.monotonic()
        self._process()
        self._update_reading()

    async def _next_turn(self) -> None:
        await asyncio.sleep(0)
        self._continue()

    def _handle(self, incoming: Published | Acknowledged | OtherPacket) -> None:
        session = self.session
        if session is None:
            if not isinstance(incoming, OtherPacket) or incoming.first != CONNECT << 4:
                raise PacketRefused(PROTOCOL_ERROR, "its first packet is not CONNECT")
            self._handle_connect(incoming.content)
        elif isinstance(incoming, Published):
            self._handle_publish(session, incoming)
        elif isinstance(incoming, Acknowledged):
            session.handle_pubacks(incoming.identifiers)
        else:
            self._handle_other(session, incoming.first >> 4, incoming.first & 15, incoming.content)

    def _handle_other(self, session: ClientSession, kind: int, flags: int, content: bytes) -> None:
        if kind not in (PUBACK, PUBREC, PUBREL, PUBCOMP, SUBSCRIBE, UNSUBSCRIBE, PINGREQ, DISCONNECT):
            raise PacketRefused(PROTOCOL_ERROR, f"a packet of type {kind}, which this broker does not expect")
        version = session.version
        if version == 3 and kind in _REQUIRED_FLAGS:
            flags &= ~DUPLICATE  # MQTT 3.1 sets DUP on these packets when it retransmits them.
        is_too_long = kind == PINGREQ and len(content) > 0
        if flags != _REQUIRED_FLAGS.get(kind, 0) or is_too_long:
            raise PacketRefused(MALFORMED, "a packet has invalid flags or an invalid length")
        if kind == PINGREQ:
            self._reply(bytes((PINGRESP << 4, 0)))
        elif kind == SUBSCRIBE:
            self._handle_subscribe(session, content)
        elif kind == UNSUBSCRIBE:
            identifier, names = read_unsubscribe(content, version)
            codes = bytearray()
            for name in names:
                was_subscribed = self._broker.exchange.unsubscribe(session, name)
                codes.append(GRANTED if was_subscribed else NO_SUBSCRIPTION)
            results = _NO_PROPERTIES + codes if version == 5 else b""
            self._reply(packet(UNSUBACK << 4, identifier + results))
        elif kind == PUBREL:
            number, _ = read_ack(kind, content, version)
            session.received.discard(number)
            self._reply(encode_ack(PUBCOMP, number, version))
        elif kind == DISCONNECT:
            self._handle_disconnect(session, content)
        else:
            number, reason = read_ack(kind, content, version)
            if kind == PUBREC and reason < FIRST_FAILURE:
                self._reply(encode_ack(PUBREL, number, version))
            session.handle_ack(kind, number, reason)

    # -- CONNECT and DISCONNECT

    def _handle_connect(self, content: bytes) -> None:
        broker = self._broker
        self._version = read_version(content)  # With a known version, `_refuse` can answer with CONNACK.
        request = read_connect(content, broker.limits.expiry)
        if request.method:
            raise PacketRefused(BAD_METHOD, f"it requests the authentication method {request.method[:40]!r}")
        broker.admission.end(self)  # `authenticate` counts a failure itself.
        guest = broker.admission.authenticate(request.name, request.password, self.address)
        self.is_authenticated = True
        if request.version == 5:
            may_be_anonymous = True
        elif request.version == 4:
            # MQTT 3.1.1 cannot tell a client its assigned identifier, so it could never resume its session.
            may_be_anonymous = request.is_clean
        else:
            may_be_anonymous = False  # MQTT 3.1 requires an identifier.
        if not request.client and not may_be_anonymous:
            raise PacketRefused(BAD_CLIENT, "it has no client identifier")
        # The gate would refuse the will that a mosquitto bridge sets by default, and with it the connection.
        if request.will is not None and request.will.message.topic.startswith(BRIDGE_STATE):
            request = replace(request, will=None)
        if request.will is not None:
            broker.gate.check_publication(guest, request.will.message)
        # A client without an identifier cannot have a session at another broker.
        if broker.cluster.others and request.client:
            self._wait_for(self._fetch_session(request, guest))
        else:
            self._accept(request, guest, None)

    async def _fetch_session(self, request: ConnectRequest, guest: Guest) -> None:
        try:
            try:
                moved = await self._broker.handover.fetch(request.client, guest, is_clean=request.is_clean)
            finally:
                self._task = None  # Otherwise, closing the connection below would cancel this very task.
            self._accept(request, guest, moved)
        except PacketRefused as error:
            self._refuse(error)
        except Exception as error:
            note("a connecting MQTT client", error)
            self._refuse(PacketRefused(UNAVAILABLE, "an unexpected error"))
        self._continue()

    def _accept(self, request: ConnectRequest, guest: Guest, moved: ClientSession | None) -> None:
        """Open the session, and send CONNACK."""
        broker = self._broker
        limits = self._broker.limits
        granted: dict[int, Any] = {
            ALIAS_MAX: limits.aliases,
            PACKET_MAX: limits.largest,
            RECEIVE_MAX: limits.window,
        }
        client = request.client
        keep_alive = request.keep_alive
        if not client:
            client = f"covey-{os.urandom(8).hex()}"
            granted[ASSIGNED_ID] = client
        if request.asks_for_node:
            granted[USER] = [(NODE_PROPERTY, broker.uuid.hex)]
        if limits.keep_alive and request.version == 5:  # Only MQTT 5 lets the server set the interval.
            is_unlimited = keep_alive == 0
            if is_unlimited or keep_alive > limits.keep_alive:
                keep_alive = limits.keep_alive
                granted[SERVER_KEEP_ALIVE] = keep_alive

        self.session, existed = broker.sessions.open(request, client, guest, moved)
        self.max_packet = request.max_packet
        self._max_silence = _KEEP_ALIVE_TOLERANCE * keep_alive
        self._is_bridge = request.is_bridge
        self.aliases = TopicAliases(request.aliases) if request.aliases else None
        self._reader.version = request.version
        self._reader.max_packet = limits.largest
        self._reader.max_aliases = limits.aliases

        properties = encode_properties(granted) if request.version == 5 else b""
        session_present = existed and request.version > 3  # MQTT 3.1 has no such flag.
        self.send(packet(CONNACK << 4, bytes((session_present, GRANTED)) + properties))
        _log.info("the MQTT client %r connected from %s", client[:80], self.address)
        broker.sessions.attach(self.session, self)
        broker.cluster.client_connected(self.session)

    def _handle_disconnect(self, session: ClientSession, content: bytes) -> None:
        reason, expiry = read_disconnect(content, session.version)
        if expiry is not None:
            if expiry and not session.is_persistent:
                raise PacketRefused(
                    PROTOCOL_ERROR, "it sets a session expiry in DISCONNECT, but had none in CONNECT"
                )
            session.expiry = expiry
        # A client that leaves because of an error keeps its will, like one that asks for that (3.1.2.5).
        if reason == _NORMAL_DISCONNECTION:
            self._broker.sessions.finish_will(session, publishes=False)
        self.close()

    # -- PUBLISH and SUBSCRIBE

    def _handle_publish(self, session: ClientSession, published: Published) -> None:
        batch = published.batch
        identifiers = published.identifiers
        if batch.qos == 2:
            # Publish messages with QoS 2 one by one, because any of them may be a retransmission.
            for payload, identifier in zip(batch.payloads, identifiers, strict=True):
                self._publish_once(session, batch.with_payloads([payload]), int.from_bytes(identifier))
            return
        reason = self._broker.publish(session, batch)
        if batch.qos == 0:
            return
        # The PUBACKs differ only in their identifiers, so one join encodes them all.
        if not reason or session.version < 5:
            self._reply(_PUBACK + _PUBACK.join(identifiers))
        else:
            head = bytes((PUBACK << 4, 3))
            tail = bytes((reason,))
            self._reply(head + (tail + head).join(identifiers) + tail)

    def _publish_once(self, session: ClientSession, batch: Batch, identifier: int) -> None:
        """Publish a message with QoS 2 unless it is a duplicate."""
        reason = GRANTED
        window = self._broker.limits.window
        if identifier not in session.received:
            if len(session.received) >= window:
                raise PacketRefused(TOO_MANY, f"more than {window} messages are in flight")
            reason = self._broker.publish(session, batch)
            # After a failure, an MQTT 5 client sends no PUBREL to free the identifier.
            if reason < FIRST_FAILURE:
                session.received.add(identifier)
        # Some clients treat any reason code in PUBREC as a failure, so "no subscribers" is left out.
        if reason < FIRST_FAILURE:
            reason = GRANTED
        self._reply(encode_ack(PUBREC, identifier, session.version, reason))

    def _handle_subscribe(self, session: ClientSession, content: bytes) -> None:
        identifier, requests = read_subscribe(content, session.version)
        codes = bytearray()
        to_replay: dict[str, Subscription] = {}
        for request in requests:
            if isinstance(request, int):  # The filter is invalid, and this is its reason code.
                codes.append(request)
                continue
            if self._is_bridge:  # mosquitto's `try_private` implies these two MQTT 5 options.
                options = replace(request.options, no_local=not request.options.group, as_published=True)
                request = request._replace(options=options)
            try:
                subscription = self._broker.exchange.subscribe(session, request)
                if subscription is not None:
                    to_replay[request.name] = subscription
                codes.append(request.options.qos)
            except PacketRefused as error:
                codes.append(error.reason if session.version == 5 else _V3_SUBSCRIPTION_FAILED)
                if error.reason == QUOTA:  # The gate reports missing permissions itself.
                    client = session.client[:80]
                    self._broker.admission.warn(
                        self.address, f"the MQTT client {client!r} cannot subscribe: {error}"
                    )
        properties = _NO_PROPERTIES if session.version == 5 else b""
        self._reply(packet(SUBACK << 4, identifier + properties + codes))
        self._replays += to_replay.values()


def _is_subscribe(incoming: object) -> bool:
    return isinstance(incoming, OtherPacket) and incoming.first >> 4 == SUBSCRIBE
