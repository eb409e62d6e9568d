"""One connection to a broker: an asyncio interface to paho's client that respects the limits in CONNACK."""

import asyncio
import socket
import ssl
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, NamedTuple

from paho.mqtt import client as paho
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

from covey.system.descriptors import closing_on_error
from covey.system.threads import to_thread
from covey.system.tls import verifying_context
from covey.util import timers
from covey.util.logs import get_logger
from covey.util.shielding import shielded

from ..protocol.filters import contains_wildcard
from ..protocol.packets import varint
from ..protocol.requests import NODE_PROPERTY
from .address import BrokerAddress
from .backlog import MAX_WAIT, Waiting

_log = get_logger(__name__)
_KEEP_ALIVE = 30
_STALL_TIME = 2.0
"""Seconds without the answer to the oldest request after which the client checks whether the broker has dropped it."""
_CONNECT_TIMEOUT = 30.0
"""Seconds to wait for CONNACK."""
_CLOSE_TIMEOUT = 0.5
_RECEIVE_MAXIMUM = 0xFFFF
"""The number of unacknowledged messages that the broker may send to the bridge; the most that MQTT allows.

A broker drops whatever overflows this window and its queue; mosquitto's defaults allow 1020 retained messages.
"""
_MAX_IN_FLIGHT = 1000
_MAX_BUFFERED = 16 << 20
"""Maximum bytes buffered in each direction: sent but unacknowledged, and received but not yet handled."""
_MESSAGE_OVERHEAD = 2000
"""Memory overhead of paho's objects per message, in bytes."""
_MAX_PACKET = (1 << 28) - 1
_UNUSED_FILTER = "covey/none"
"""A filter that the bridge never subscribes to. Unsubscribing from it makes a round trip that changes nothing."""


class Outgoing(NamedTuple):
    """A message for the broker."""

    topic: str
    payload: bytes
    retain: bool
    properties: bytes
    """The encoded properties, without their length prefix."""
    source: Waiting | None = None
    """What to queue again if the connection ends before the acknowledgement."""

    @property
    def size(self) -> int:
        """The size of its PUBLISH packet with QoS 1, in bytes."""
        properties = len(varint(len(self.properties))) + len(self.properties)
        # The length of the topic and the packet identifier take two bytes each.
        length = 2 + len(self.topic.encode()) + 2 + properties + len(self.payload)
        return 1 + len(varint(length)) + length


class _Request(NamedTuple):
    """A SUBSCRIBE or UNSUBSCRIBE that the broker has not answered."""

    reply: asyncio.Future[str]
    repeat: Callable[[], int | None] | None
    """A function that sends the SUBSCRIBE again and returns the packet identifier; None for an UNSUBSCRIBE."""


class _EncodedProperties(Properties):
    """Passes encoded properties through paho, which would otherwise decode and encode them again."""

    def __init__(self, encoded: bytes) -> None:
        self.__dict__["encoded"] = varint(len(encoded)) + encoded

    def pack(self) -> Any:
        return self.__dict__["encoded"]


class _TlsSocket(ssl.SSLSocket):
    """Closes itself after a failed handshake, which paho fails to do."""

    def do_handshake(self, block: bool = False) -> None:  # noqa: FBT001, FBT002
        with closing_on_error(self):
            super().do_handshake(block)


class _Paho(paho.Client):
    """Reports when its network thread exits; after an invalid packet, paho exits without any callback."""

    on_end: Callable[[str], None]
    got_invalid_packet = False

    def loop_forever(self, *args: Any, **options: Any) -> Any:
        try:
            super().loop_forever(*args, **options)
            self.on_end("the connection ended")
        except Exception as error:
            self.got_invalid_packet = True
            self.on_end(f"it sent an invalid packet ({error!r})")

    def forget(self, identifier: int) -> None:
        """Free a packet identifier that gets no PUBACK. paho would refuse the next message that has it."""
        with self._out_message_mutex:
            self._out_messages.pop(identifier, None)


def close_paho(client: paho.Client) -> None:
    """Wait for the thread of a disconnected client, and close its sockets."""
    # paho clears its thread attribute when the thread exits, which races with `loop_stop`.
    with suppress(AttributeError):
        client.loop_stop()
    # Only the finalizer closes the socket pair that wakes the thread, and reference cycles delay it.
    client.__del__()


class BrokerClient:
    """A connection to a broker. `run` must be running while the other methods are used.

    Args:
        address: the broker's address.
        client_id: the MQTT client identifier.
        tls: settings for an encrypted address; None for the system's certificate authorities.
        on_message: awaited for each message, in order, before it is acknowledged. Reading from the broker pauses
            while too many are queued.
        on_puback: awaited with each acknowledged message, and the reason if the broker has rejected it.
        clean_start: whether to discard the session that the broker may have.

    Attributes:
        can_retain: whether the broker supports retained messages.
        has_subscription_ids: whether the broker supports Subscription Identifiers.
        max_packet: the largest packet that the broker accepts, in bytes.
        node: the uuid of the broker's node in hex, if it is a covey broker; otherwise empty.
        in_flight: messages that the broker has not acknowledged, oldest first, by packet identifier.
        is_resumed: whether the broker has kept the session of an earlier connection.
        heard_at: the monotonic time of the broker's last packet; None before CONNACK.
    """

    def __init__(
        self,
        address: BrokerAddress,
        client_id: str,
        tls: ssl.SSLContext | None,
        on_message: Callable[[paho.MQTTMessage], Awaitable[None]],
        on_puback: Callable[[Outgoing, str], Awaitable[None]],
        *,
        clean_start: bool,
    ) -> None:
        self.can_retain = True
        self.node = ""
        self.max_packet = _MAX_PACKET
        self.in_flight: dict[int, Outgoing] = {}
        self.is_resumed = False
        self.heard_at: float | None = None
        self._has_warned_of_drops = False
        self._clean_start = clean_start
        self._address = address
        self._client_id = client_id
        self._tls = tls
        self._on_message = on_message
        self._on_puback = on_puback
        self._qos = 1
        self._window = _MAX_IN_FLIGHT
        self._has_wildcards = True
        self.has_subscription_ids = True
        self._bytes_in_flight = 0
        self._loop = asyncio.get_running_loop()
        self._paho: _Paho
        self._connected = asyncio.Event()
        self._acknowledged = asyncio.Event()
        self._requests: dict[int, _Request] = {}
        self._server_keep_alive = _KEEP_ALIVE
        self._is_closed = False
        self._has_ended = threading.Event()
        # paho's thread only appends to this list, so all state changes happen in the event loop, in packet order.
        self._inbox: list[tuple[Callable[..., Awaitable[None] | None], tuple[Any, ...]]] = []
        self._inbox_bytes = 0
        self._inbox_changed = threading.Condition()
        self._inbox_filled = asyncio.Event()

    @property
    def got_invalid_packet(self) -> bool:
        """Whether the connection has ended because paho could not read a packet."""
        return self.heard_at is not None and self._paho.got_invalid_packet

    async def run(self) -> None:
        """Connect, and handle what the broker sends.

        Raises:
            OSError: the connection failed or ended.
        """
        opening = asyncio.ensure_future(to_thread(self._open))
        try:
            await shielded(opening)
            while True:
                await self._handle_inbox()
        finally:
            with self._inbox_changed:
                self._is_closed = True
                self._inbox_changed.notify()
            self._acknowledged.set()  # Wake the callers of `wait_writable`, which then return False.
            has_opened = opening.done() and not opening.cancelled() and opening.exception() is None
            if has_opened:  # Otherwise, `_open` itself closes a connection that succeeds too late.
                self._paho.disconnect()
                await to_thread(self._close)

    async def wait_connected(self) -> None:
        """Wait for CONNACK.

        Raises:
            ConnectionError: CONNACK does not arrive in time.
        """
        try:
            async with timers.timeout(_CONNECT_TIMEOUT):
                await self._connected.wait()
        except TimeoutError:
            raise ConnectionError("it does not answer") from None

    async def keep_alive(self) -> None:
        """Make regular round trips, since paho ignores the Server Keep Alive, and does not report its own pings."""
        await self.wait_connected()
        while True:
            await asyncio.sleep(min(self._server_keep_alive, _KEEP_ALIVE) / 2)
            self.unsubscribe()

    async def recover_answers(self) -> None:
        """End the waits for answers that the broker has dropped, as mosquitto does while its queue is full.

        The answer to a later round trip proves that the broker has read the earlier packets.

        Raises:
            ConnectionError: the broker does not answer that round trip either.
        """
        await self.wait_connected()
        while True:
            messages = dict(self.in_flight)
            requests = dict(self._requests)
            await asyncio.sleep(_STALL_TIME)
            if not (
                _is_first_pending(messages, self.in_flight) or _is_first_pending(requests, self._requests)
            ):
                continue
            messages = dict(self.in_flight)
            requests = dict(self._requests)
            await self._probe()
            await self._release(messages, requests)

    async def _probe(self) -> None:
        """Repeat a round trip until one is answered."""
        reply: asyncio.Future[str] = self._loop.create_future()
        deadline = time.monotonic() + MAX_WAIT
        while not reply.done():
            if time.monotonic() > deadline:
                raise ConnectionError("it does not answer")
            self._expect(self._paho.unsubscribe(_UNUSED_FILTER)[1], _Request(reply, None))
            await asyncio.wait([reply], timeout=_STALL_TIME)

    async def _release(self, messages: dict[int, Outgoing], requests: dict[int, _Request]) -> None:
        """Stop waiting for answers to the given packets, which the broker is known to have read."""
        for identifier, message in messages.items():
            if self.in_flight.get(identifier) is message:
                self._warn_of_drops()
                self._paho.forget(identifier)
                await self._finish(identifier, "")
        for request in requests.values():
            if request.reply.done():
                continue
            self._warn_of_drops()
            if request.repeat is None:
                request.reply.set_result("")
            else:  # The filter may have been refused, and its retained messages were probably dropped too.
                self._expect(request.repeat(), request)
        self._requests = {number: one for number, one in self._requests.items() if not one.reply.done()}

    def _warn_of_drops(self) -> None:
        if not self._has_warned_of_drops:
            self._has_warned_of_drops = True
            _log.warning(
                "the MQTT broker %s has dropped packets for this bridge, so messages of its clients may be lost; "
                "with mosquitto, raise max_queued_messages",
                self._address,
            )

    def subscribe(
        self, name: str, identifier: int, *, no_local: bool, wants_retained: bool = True
    ) -> Awaitable[str]:
        """Send SUBSCRIBE now, with a Subscription Identifier. The result is the reason for a refusal, or empty."""
        if not self._has_wildcards and contains_wildcard(name):
            refused = self._loop.create_future()
            refused.set_result("Wildcard Subscriptions not supported")
            return refused
        options = SubscribeOptions(qos=self._qos, noLocal=no_local, retainAsPublished=True)
        if not wants_retained:
            options.retainHandling = SubscribeOptions.RETAIN_DO_NOT_SEND
        properties: Any = Properties(PacketTypes.SUBSCRIBE)  # type: ignore[no-untyped-call]
        if self.has_subscription_ids:
            properties.SubscriptionIdentifier = identifier

        def send() -> int | None:
            return self._paho.subscribe(name, options=options, properties=properties)[1]

        return self._expect(send(), _Request(self._loop.create_future(), send))

    def unsubscribe(self, name: str = _UNUSED_FILTER) -> Awaitable[str]:
        """Send UNSUBSCRIBE now. Once it completes, all earlier packets from the broker have been handled."""
        _, identifier = self._paho.unsubscribe(name)
        return self._expect(identifier, _Request(self._loop.create_future(), None))

    async def wait_writable(self) -> bool:
        """Wait until one message may be published; return False if the connection has ended."""
        while not self._is_closed:
            if len(self.in_flight) < self._window and self._bytes_in_flight < _MAX_BUFFERED:
                break
            self._acknowledged.clear()
            await self._acknowledged.wait()
        return not self._is_closed

    def publish(self, message: Outgoing) -> None:
        """Send a message of at most `max_packet` bytes, directly after `wait_writable`."""
        retain = message.retain and self.can_retain
        properties = _EncodedProperties(message.properties)
        sent = self._paho.publish(message.topic, message.payload, self._qos, retain, properties)
        self.in_flight[sent.mid] = message
        self._bytes_in_flight += len(message.payload)

    def _expect(self, identifier: int | None, request: _Request) -> asyncio.Future[str]:
        if identifier is not None:  # Without an identifier, the connection has ended, and `run` raises.
            self._requests[identifier] = request
        return request.reply

    # -- in the event loop

    async def _handle_inbox(self) -> None:
        await self._inbox_filled.wait()
        self._inbox_filled.clear()
        with self._inbox_changed:
            inbox = self._inbox
            self._inbox = []
            self._inbox_bytes = 0
            self._inbox_changed.notify()
        for handler, arguments in inbox:
            if self.heard_at is not None and time.monotonic() - self.heard_at > MAX_WAIT:
                # This process was suspended, and the socket's buffer may contain commands that are now too old. Drop
                # the connection instead of importing them.
                raise ConnectionError(f"nothing was read from it for {MAX_WAIT:.0f} s")
            result = handler(*arguments)
            if result is not None:
                await result
            self.heard_at = time.monotonic()

    def _handle_connack(self, flags: paho.ConnectFlags, reason: Any, limits: Any) -> None:
        if reason.is_failure:
            raise ConnectionError(f"it refuses this client: {reason}")
        self.is_resumed = flags.session_present
        self.has_subscription_ids = bool(getattr(limits, "SubscriptionIdentifierAvailable", True))
        self.can_retain = bool(getattr(limits, "RetainAvailable", True))
        self.max_packet = min(_MAX_PACKET, getattr(limits, "MaximumPacketSize", _MAX_PACKET))
        self._qos = min(1, getattr(limits, "MaximumQoS", 1))
        self._window = min(_MAX_IN_FLIGHT, getattr(limits, "ReceiveMaximum", _MAX_IN_FLIGHT))
        self._has_wildcards = bool(getattr(limits, "WildcardSubscriptionAvailable", True))
        self._server_keep_alive = getattr(limits, "ServerKeepAlive", 0) or _KEEP_ALIVE
        self.node = dict(getattr(limits, "UserProperty", ())).get(NODE_PROPERTY, "")
        self._connected.set()

    async def _handle_message(self, message: paho.MQTTMessage) -> None:
        await self._on_message(message)
        self._paho.ack(message.mid, message.qos)

    def _handle_reply(self, identifier: int, reasons: list[Any]) -> None:
        request = self._requests.pop(identifier, None)
        if request is not None and not request.reply.done():
            request.reply.set_result(next((str(reason) for reason in reasons if reason.is_failure), ""))

    async def _handle_puback(self, identifier: int, reason: Any) -> None:
        await self._finish(identifier, str(reason) if reason.is_failure else "")

    async def _finish(self, identifier: int, rejection: str) -> None:
        message = self.in_flight.pop(identifier, None)
        if message is not None:
            self._bytes_in_flight -= len(message.payload)
            self._acknowledged.set()
            await self._on_puback(message, rejection)

    def _handle_end(self, reason: str) -> None:
        raise ConnectionError(reason)

    # -- in other threads

    def _open(self) -> None:
        client = _Paho(
            CallbackAPIVersion.VERSION2, self._client_id, protocol=paho.MQTTv5, reconnect_on_failure=False
        )
        self._paho = client
        client.manual_ack_set(on=True)
        client.max_inflight_messages = 0  # `wait_writable` enforces the broker's limit instead.
        if self._address.is_encrypted:
            context = self._tls or verifying_context()
            context.sslsocket_class = _TlsSocket
            client.tls_set_context(context)
        if self._address.user is not None:
            client.username_pw_set(self._address.user, self._address.password)
        post = self._post
        client.on_connect = lambda _c, _u, *connack: post(self._handle_connack, *connack)
        client.on_subscribe = lambda _c, _u, mid, reasons, _p: post(self._handle_reply, mid, reasons)
        client.on_unsubscribe = lambda _c, _u, mid, reasons, _p: post(self._handle_reply, mid, reasons)
        client.on_publish = lambda _c, _u, mid, reason, _p: post(self._handle_puback, mid, reason)
        client.on_message = lambda _c, _u, message: self._post_message(message)
        client.on_disconnect = lambda _c, _u, flags, reason, _p: self._post_disconnect(flags, reason)
        client.on_end = self._post_end
        properties: Any = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]
        properties.ReceiveMaximum = _RECEIVE_MAXIMUM
        properties.UserProperty = (NODE_PROPERTY, "")
        properties.SessionExpiryInterval = round(MAX_WAIT)
        address = self._address
        client.connect(
            address.host, address.port, _KEEP_ALIVE, clean_start=self._clean_start, properties=properties
        )
        client.loop_start()
        if self._is_closed:  # `run` has ended while this thread was connecting.
            client.disconnect()
            self._close()

    def _close(self) -> None:
        # paho's thread keeps running as long as it has something to write, even if the broker no longer reads.
        has_ended = self._has_ended.wait(_CLOSE_TIMEOUT)
        sock = self._paho.socket()
        if not has_ended and isinstance(sock, socket.socket):
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
        close_paho(self._paho)

    def _post_disconnect(self, flags: paho.DisconnectFlags, reason: object) -> None:
        if flags.is_disconnect_packet_from_server:
            self._post(self._handle_end, f"it disconnected: {reason}")
        else:
            self._post(self._handle_end, "the connection ended")

    def _post_end(self, reason: str) -> None:
        self._has_ended.set()
        self._post(self._handle_end, reason)

    def _post_message(self, message: paho.MQTTMessage) -> None:
        with self._inbox_changed:
            # Blocking paho's thread stops it from reading, so that TCP slows the broker down.
            self._inbox_changed.wait_for(lambda: self._inbox_bytes < _MAX_BUFFERED or self._is_closed)
            self._inbox_bytes += len(message.payload) + _MESSAGE_OVERHEAD
            self._post(self._handle_message, message)

    def _post(self, handler: Callable[..., Awaitable[None] | None], *arguments: Any) -> None:
        with self._inbox_changed:
            if not self._is_closed:
                self._inbox.append((handler, arguments))
                if len(self._inbox) == 1:  # The event loop takes the whole inbox, so one wakeup is enough.
                    self._loop.call_soon_threadsafe(self._inbox_filled.set)


def _is_first_pending(earlier: dict[int, Any], pending: dict[int, Any]) -> bool:
    """Return whether the oldest packet in `earlier` is still in `pending`, and so has had no answer."""
    identifier = next(iter(earlier), 0)
    return identifier in pending and pending[identifier] is earlier[identifier]
