"""Joins the mesh with an MQTT broker that is already there, by paho's client.

Several members may do so for the same broker: one is active, and another takes over if it dies.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote, urlsplit
from uuid import UUID

from paho.mqtt import client as paho
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

from covey.bounded import BoundedTable
from covey.errors import CoveyError, OptionError
from covey.mesh.events import Exited
from covey.unexpected import run_until_one_ends
from covey.values import Value

from .filters import check_topic
from .mesh import readable
from .messages import Batch
from .packets import EXPIRY, OF_DELIVERY, PacketRefused, read_properties, varint
from .properties import from_mesh, to_mesh

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mesh.topics.message import TopicMessage

_log = logging.getLogger(__name__)
HEADER = "X-COVEY-BRIDGE"
"""Names the broker of a node that joins one."""
_ORIGIN = "covey-mesh"
"""The user property with the mesh that a message comes from, which drops it if it returns."""
_AGAIN = 1.0
"""Seconds until a broker is connected again."""
_LOOK = 0.2
"""Seconds between looks whether this member is the active one."""
_GATHER = 0.05
"""Seconds for which messages on unknown topics are gathered, before this asks which of them are kept."""
_MOST_TOPICS = 100_000
_MOST_WAITING = 10_000
"""Messages that wait for the mesh or the broker; beyond that, the newest are dropped and counted."""


class BrokerAddress(Value):
    """Where a broker is, and who connects."""

    _unshown = frozenset({"password"})

    host: str
    port: int
    is_encrypted: bool = False
    user: str | None = None
    password: str | None = None

    @classmethod
    def read(cls, url: str, password: str | None) -> BrokerAddress:
        """Return the address in `mqtt://[USER@]HOST[:PORT]`, or `mqtts://`.

        Raises:
            OptionError: it is no such URL.
        """
        parts = urlsplit(url if "://" in url else f"mqtt://{url}")
        try:
            port, host = parts.port, parts.hostname
        except ValueError:
            port, host = None, None
        if parts.scheme not in ("mqtt", "mqtts") or not host:
            raise OptionError("broker", f"must be mqtt://HOST[:PORT] or mqtts://USER@HOST; got {url!r}")
        is_encrypted = parts.scheme == "mqtts"
        user = unquote(parts.username) if parts.username else None
        given = unquote(parts.password) if parts.password else password
        return cls(host, port or (8883 if is_encrypted else 1883), is_encrypted, user, given)

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


class Bridge:
    """Publishes in the mesh what clients of a broker publish, and the reverse.

    Args:
        node: a running node with the header `HEADER`, whose value is the broker's address.
        address: of the broker.
        inward: filters of topics that come into the mesh.
        outward: patterns of topics that go to the broker.

    Attributes:
        dropped: number of messages that did not come into the mesh, as it was too slow or refused them.
    """

    def __init__(
        self, node: Node, address: BrokerAddress, inward: Iterable[str], outward: Iterable[str]
    ) -> None:
        self._node = node
        self._address = address
        self._inward = tuple(inward)
        self._outward = tuple(outward)
        self.dropped = 0
        self._kept: BoundedTable[str, bool] = BoundedTable(_MOST_TOPICS)
        """Whether the publisher of a topic keeps its values."""
        self._retained: defaultdict[UUID, set[str]] = defaultdict(set)
        """Topics that are retained at the broker for each node."""

    async def run(self) -> None:
        """Work whenever this is the active member, until cancelled."""
        told = ""
        while True:
            while not self._is_active():  # noqa: ASYNC110 - other members come and go
                await asyncio.sleep(_LOOK)
            try:
                await self._join()
            except (OSError, CoveyError) as error:
                reason = getattr(error, "strerror", None) or str(error)
                if reason != told:  # it is tried again every second
                    _log.warning(
                        "no connection to the MQTT broker %s: %s; trying again", self._address, reason
                    )
                told = reason
            await asyncio.sleep(_AGAIN)

    def _is_active(self) -> bool:
        """Whether no other member with the same broker has a smaller uuid; all members agree on that."""
        peers, broker = self._node.peers(), str(self._address)
        return all(self._node.uuid < one.uuid for one in peers if one.headers.get(HEADER) == broker)

    async def _join(self) -> None:
        loop, arrived = asyncio.get_running_loop(), asyncio.Queue[Any](_MOST_WAITING)

        def post(item: object) -> None:
            if arrived.full():
                self._drop("the mesh is slower than the broker")
            else:
                arrived.put_nowait(item)

        client = await asyncio.to_thread(self._client, lambda item: loop.call_soon_threadsafe(post, item))
        try:
            await asyncio.to_thread(client.connect, self._address.host, self._address.port)
            await asyncio.to_thread(client.loop_start)
            senders = [self._send(client, one) for one in self._outward]
            await run_until_one_ends(self._bring(arrived), self._watch(client), self._wait_spare(), *senders)
        finally:
            client.disconnect()
            await asyncio.to_thread(client.loop_stop)

    async def _wait_spare(self) -> None:
        """Wait until another member is the active one."""
        while self._is_active():  # noqa: ASYNC110 - other members come and go
            await asyncio.sleep(_LOOK)

    def _client(self, post: Callable[[object], object]) -> paho.Client:
        """Return a client that posts what happens; its functions are called in its own thread."""
        # The name is the same for all members, so that the broker itself lets only one of them in.
        client = paho.Client(CallbackAPIVersion.VERSION2, f"covey-{self._node.mesh}", protocol=paho.MQTTv5)
        if self._address.is_encrypted:
            client.tls_set_context(ssl.create_default_context())
        if self._address.user is not None:
            client.username_pw_set(self._address.user, self._address.password)
        options = SubscribeOptions(qos=1, noLocal=True, retainAsPublished=True)

        def connected(_client: Any, _data: Any, _flags: Any, reason: Any, _properties: Any) -> None:
            if reason.is_failure:
                post(ConnectionError(f"it refuses this client: {reason}"))
            else:
                client.subscribe([(one, options) for one in self._inward])

        def disconnected(_client: Any, _data: Any, _flags: Any, reason: Any, _properties: Any) -> None:
            post(ConnectionError(f"the connection ended: {reason}"))

        def came(_client: Any, _data: Any, message: Any) -> None:
            post(message)

        client.on_connect, client.on_disconnect, client.on_message = connected, disconnected, came
        return client

    # -- into the mesh

    async def _bring(self, arrived: asyncio.Queue[Any]) -> None:
        while True:
            message = await arrived.get()
            if isinstance(message, Exception):
                raise message
            pairs = getattr(message.properties, "UserProperty", [])
            if (_ORIGIN, self._node.mesh) in pairs or message.topic.startswith("$"):
                continue
            is_kept = bool(message.retain and message.payload)
            try:
                if message.retain and not message.payload:
                    await self._node.forget(message.topic)
                about = _properties_of(message)
                await self._node.publish(
                    message.topic, message.payload, keep=is_kept, encoding="any", properties=about
                )
            except (CoveyError, PacketRefused) as error:  # it concerns this message alone
                self._drop(str(error))

    def _drop(self, reason: str) -> None:
        """Count a message that does not come into the mesh, and log the first."""
        self.dropped += 1
        if self.dropped == 1:
            _log.warning(
                "a message of %s was dropped: %s (further ones are only counted)", self._address, reason
            )

    # -- to the broker

    async def _send(self, client: paho.Client, pattern: str) -> None:
        async with self._node.subscribe(pattern) as messages:
            while True:
                some = await messages.next_many()
                if any(not (one.kept or one.keep or one.topic in self._kept) for one in some):
                    await asyncio.sleep(_GATHER)
                    await self._ask_kept(pattern, some)
                for one in some:
                    self._send_one(client, one)

    async def _ask_kept(self, pattern: str, messages: list[TopicMessage[Any]]) -> None:
        """Ask which topics keep their values, as new messages do not say it."""
        kept = {one.topic for one in await self._node.get(pattern, timeout=_AGAIN)}
        for one in messages:
            self._kept[one.topic] = one.topic in kept

    def _send_one(self, client: paho.Client, message: TopicMessage[Any]) -> None:
        try:
            check_topic(message.topic)
        except PacketRefused:
            return  # MQTT has no such topic
        if message.topic.startswith("$"):
            return
        is_kept = message.kept or message.keep or self._kept.get(message.topic, False)
        if is_kept:
            self._kept[message.topic] = True
            self._retained[message.sender.uuid].add(message.topic)
        properties: Any = Properties(PacketTypes.PUBLISH)  # type: ignore[no-untyped-call]
        encoded, expires = from_mesh(message.properties, message.sent)
        properties.unpack(varint(len(encoded)) + encoded)
        if expires:
            properties.MessageExpiryInterval = max(1, round(expires - time.monotonic()))
        properties.UserProperty = [(_ORIGIN, self._node.mesh), ("sender", message.sender.name)]
        client.publish(message.topic, readable(message), 1, is_kept, properties)

    async def _watch(self, client: paho.Client) -> None:
        """Clear at the broker what was kept by nodes that are gone."""
        async for event in self._node.events():
            if isinstance(event, Exited):
                for topic in self._retained.pop(event.peer.uuid, ()):
                    client.publish(topic, b"", 1, True)


def _properties_of(message: paho.MQTTMessage) -> dict[str, str] | None:
    """Return what MQTT 5 tells of a message of the broker, for the mesh."""
    encoded: bytes = message.properties.pack() if message.properties else b"\0"  # type: ignore[no-untyped-call]
    found, handed_on, _ = read_properties(encoded, 0, OF_DELIVERY)
    expires = time.monotonic() + found[EXPIRY] if EXPIRY in found else 0.0
    return to_mesh(Batch(message.topic, [b""], properties=handed_on, expires=expires))
