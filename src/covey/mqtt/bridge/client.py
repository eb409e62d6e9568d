"""One connection to a broker: an asyncio interface to paho's client that respects the limits in CONNACK."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, NamedTuple

from paho.mqtt import client as paho
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

from covey import timers
from covey.system.descriptors import closing_on_error

from ..protocol.filters import contains_wildcard
from ..protocol.packets import varint
from ..protocol.requests import NODE_PROPERTY
from .address import BrokerAddress

_KEEP_ALIVE = 30
_CONNECT_TIMEOUT = 30.0
"""Seconds to wait for CONNACK."""
_CLOSE_TIMEOUT = 0.5
_RECEIVE_MAXIMUM = 0xFFFF
"""A broker drops whatever overflows this window and its queue; mosquitto's defaults allow 1020 retained messages."""
_MAX_IN_FLIGHT = 1000
_MAX_BUFFERED = 16 << 20
"""Maximum bytes buffered in each direction: sent but unacknowledged, and received but not yet handled."""
_MESSAGE_OVERHEAD = 2000
"""Memory overhead of paho's objects per message, in bytes."""
_MAX_PACKET = (1 << 28) - 1
_UNUSED_FILTER = "covey/none"
"""Unsubscribing from it makes a round trip that changes nothing."""


class Outgoing(NamedTuple):
    """A message for the broker."""

    topic: str
    payload: bytes
    retain: bool
    properties: bytes
    """Encoded, without their length."""

    @property
    def size(self) -> int:
        """The size of its PUBLISH packet with QoS 1, in bytes."""
        properties = len(varint(len(self.properties))) + len(self.properties)
        # The length of the topic and the packet identifier take two bytes each.
        length = 2 + len(self.topic.encode()) + 2 + properties + len(self.payload)
        return 1 + len(varint(length)) + length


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

    def loop_forever(self, *args: Any, **options: Any) -> Any:
        try:
            super().loop_forever(*args, **options)
            self.on_end("the connection ended")
        except Exception as error:
            self.on_end(f"it sent an invalid packet ({error!r})")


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
        on_message: awaited for each message, in order. Reading from the broker pauses while too many are queued.
        on_puback: awaited with each acknowledged message, and the reason if the broker has rejected it.

    Attributes:
        can_retain: whether the broker supports retained messages.
        max_packet: the largest packet that it accepts, in bytes.
        node: the uuid of its node in hex, if it is a covey broker; otherwise empty.
        in_flight: messages that it has not acknowledged, oldest first, by packet identifier.
    """

    def __init__(
        self,
        address: BrokerAddress,
        client_id: str,
        tls: ssl.SSLContext | None,
        on_message: Callable[[paho.MQTTMessage], Awaitable[None]],
        on_puback: Callable[[Outgoing, str], Awaitable[None]],
    ) -> None:
        self.can_retain = True
        self.node = ""
        self.max_packet = _MAX_PACKET
        self.in_flight: dict[int, Outgoing] = {}
        self._address = address
        self._client_id = client_id
        self._tls = tls
        self._on_message = on_message
        self._on_puback = on_puback
        self._qos = 1
        self._window = _MAX_IN_FLIGHT
        self._has_wildcards = True
        self._bytes_in_flight = 0
        self._loop = asyncio.get_running_loop()
        self._paho: _Paho
        self._connected = asyncio.Event()
        self._acknowledged = asyncio.Event()
        self._replies: dict[int, asyncio.Future[Any]] = {}
        self._server_keep_alive = _KEEP_ALIVE
        self._is_closed = False
        self._has_ended = threading.Event()
        # paho's thread only appends to this list, so all state changes happen in the event loop, in packet order.
        self._inbox: list[tuple[Callable[..., Awaitable[None] | None], tuple[Any, ...]]] = []
        self._inbox_bytes = 0
        self._inbox_changed = threading.Condition()
        self._inbox_filled = asyncio.Event()

    async def run(self) -> None:
        """Connect, and handle what the broker sends.

        Raises:
            OSError: the connection failed or ended.
        """
        opening = asyncio.ensure_future(asyncio.to_thread(self._open))
        try:
            await asyncio.shield(opening)
            while True:
                await self._handle_inbox()
        finally:
            with self._inbox_changed:
                self._is_closed = True
                self._inbox_changed.notify()
            self._acknowledged.set()  # This ends `wait_writable`.
            has_opened = opening.done() and not opening.cancelled() and opening.exception() is None
            if has_opened:
                self._paho.disconnect()
                await asyncio.to_thread(self._close)
            else:
                # `_open` closes a connection that succeeds too late. Retrieving its error keeps asyncio from logging
                # it.
                opening.add_done_callback(lambda done: done.cancelled() or done.exception())

    async def wait_connected(self) -> None:
        """Wait for CONNACK.

        Raises:
            ConnectionError: it does not arrive in time.
        """
        try:
            async with timers.timeout(_CONNECT_TIMEOUT):
                await self._connected.wait()
        except TimeoutError:
            raise ConnectionError("it does not answer") from None

    async def keep_alive(self) -> None:
        """Send packets as often as the broker demands, since paho ignores the Server Keep Alive."""
        await self.wait_connected()
        while True:
            await asyncio.sleep(self._server_keep_alive / 2)
            if self._server_keep_alive < _KEEP_ALIVE:
                self._paho.unsubscribe(_UNUSED_FILTER)

    def subscribe(self, name: str, *, no_local: bool) -> Awaitable[str]:
        """Send SUBSCRIBE now. The result is the reason for a refusal, or empty."""
        if not self._has_wildcards and contains_wildcard(name):
            refused = self._loop.create_future()
            refused.set_result("Wildcard Subscriptions not supported")
            return refused
        options = SubscribeOptions(qos=self._qos, noLocal=no_local, retainAsPublished=True)
        _, identifier = self._paho.subscribe(name, options=options)
        return self._reply_to(identifier)

    def unsubscribe(self, name: str = _UNUSED_FILTER) -> Awaitable[str]:
        """Send UNSUBSCRIBE now. Once it completes, all earlier packets from the broker have been handled."""
        _, identifier = self._paho.unsubscribe(name)
        return self._reply_to(identifier)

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

    def _reply_to(self, identifier: int | None) -> asyncio.Future[str]:
        reply = self._loop.create_future()
        if identifier is not None:  # Otherwise the connection has ended, and `run` is about to raise.
            self._replies[identifier] = reply
        return reply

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
            result = handler(*arguments)
            if result is not None:
                await result

    def _handle_connack(self, reason: Any, limits: Any) -> None:
        if reason.is_failure:
            raise ConnectionError(f"it refuses this client: {reason}")
        self.can_retain = bool(getattr(limits, "RetainAvailable", True))
        self.max_packet = min(_MAX_PACKET, getattr(limits, "MaximumPacketSize", _MAX_PACKET))
        self._qos = min(1, getattr(limits, "MaximumQoS", 1))
        self._window = min(_MAX_IN_FLIGHT, getattr(limits, "ReceiveMaximum", _MAX_IN_FLIGHT))
        self._has_wildcards = bool(getattr(limits, "WildcardSubscriptionAvailable", True))
        self._server_keep_alive = getattr(limits, "ServerKeepAlive", 0) or _KEEP_ALIVE
        self.node = dict(getattr(limits, "UserProperty", ())).get(NODE_PROPERTY, "")
        self._connected.set()

    def _handle_reply(self, identifier: int, reasons: list[Any]) -> None:
        reply = self._replies.pop(identifier, None)
        if reply is not None and not reply.done():
            reply.set_result(next((str(reason) for reason in reasons if reason.is_failure), ""))

    async def _handle_puback(self, identifier: int, reason: Any) -> None:
        message = self.in_flight.pop(identifier, None)
        if message is not None:
            self._bytes_in_flight -= len(message.payload)
            self._acknowledged.set()
            await self._on_puback(message, str(reason) if reason.is_failure else "")

    def _handle_end(self, reason: str) -> None:
        raise ConnectionError(reason)

    # -- in other threads

    def _open(self) -> None:
        client = _Paho(
            CallbackAPIVersion.VERSION2, self._client_id, protocol=paho.MQTTv5, reconnect_on_failure=False
        )
        self._paho = client
        client.max_inflight_messages = 0  # `wait_writable` enforces the broker's limit instead.
        if self._address.is_encrypted:
            context = self._tls or ssl.create_default_context()
            context.sslsocket_class = _TlsSocket
            client.tls_set_context(context)
        if self._address.user is not None:
            client.username_pw_set(self._address.user, self._address.password)
        post = self._post
        client.on_connect = lambda _c, _u, _flags, reason, limits: post(self._handle_connack, reason, limits)
        client.on_subscribe = lambda _c, _u, mid, reasons, _p: post(self._handle_reply, mid, reasons)
        client.on_unsubscribe = lambda _c, _u, mid, reasons, _p: post(self._handle_reply, mid, reasons)
        client.on_publish = lambda _c, _u, mid, reason, _p: post(self._handle_puback, mid, reason)
        client.on_message = lambda _c, _u, message: self._post_message(message)
        client.on_disconnect = lambda _c, _u, flags, reason, _p: self._post_disconnect(flags, reason)
        client.on_end = self._post_end
        properties: Any = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]
        properties.ReceiveMaximum = _RECEIVE_MAXIMUM
        properties.UserProperty = (NODE_PROPERTY, "")
        client.connect(self._address.host, self._address.port, _KEEP_ALIVE, properties=properties)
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
            self._post(self._on_message, message)

    def _post(self, handler: Callable[..., Awaitable[None] | None], *arguments: Any) -> None:
        with self._inbox_changed:
            if not self._is_closed:
                self._inbox.append((handler, arguments))
                if len(self._inbox) == 1:  # The event loop takes the whole inbox, so one wakeup is enough.
                    self._loop.call_soon_threadsafe(self._inbox_filled.set)
