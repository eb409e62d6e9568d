"""Brokers on simulated hosts, and an MQTT client that acknowledges and records whatever it gets."""

import asyncio
from contextlib import closing, suppress

from covey.mqtt.broker import ClientLimits
from covey.mqtt.protocol.packets import (
    OF_DELIVERY,
    SUBSCRIPTION_ID,
    encode_properties,
    field,
    packet,
    read_properties,
)
from covey.mqtt.server import MqttServer
from covey.mqtt.sessions.access import OpenAccess
from tests.mqtt.helpers import Client

from .model import Message

PORT = 1883


async def start_broker(world, lan, name, **options):
    """Return the process of a new broker on a host of its own."""
    process = await world.host(name, lan).start_node(**options)
    server = await process.enter(process.call(MqttServer, process.node, OpenAccess(), ClientLimits()))
    await process.run(server.listen(process.host.address, PORT))
    process.broker = server.broker
    return process


class Device:
    """A connected client. Use `Device.connect`, in a process.

    Attributes:
        is_present: whether the broker had a session for it.
        received: the messages so far, each with its subscription identifier or 0.
    """

    def __init__(self, client):
        self.is_present = bool(client.connack[0])
        self.received = []
        self._client = client
        self._replies = asyncio.Queue()
        self._reading = asyncio.create_task(self._read())

    @classmethod
    async def connect(cls, broker, name, **options):
        return cls(await Client.connect(PORT, name, host=broker.host.address, **options))

    @property
    def is_open(self):
        return not self._reading.done()

    @property
    def payloads(self):
        return [message.payload for message, _ in self.received]

    async def _read(self):
        client = self._client
        with closing(client.writer), suppress(EOFError, ConnectionError):
            while True:
                first, content = await client.read(timeout=None)
                if first >> 4 == 3:
                    self._receive(first, content)
                elif first == 0x62:
                    client.send(b"\x70\2" + content[:2])
                elif first == 0x50:
                    client.send(b"\x62\2" + content[:2])
                else:
                    self._replies.put_nowait(content)

    def _receive(self, first, content):
        end = 2 + int.from_bytes(content[:2])
        qos = first >> 1 & 3
        found = {}
        topic = content[2:end].decode()
        if qos:
            self._client.send(bytes(((0x40, 0x50)[qos - 1], 2)) + content[end : end + 2])
            end += 2
        if self._client.version == 5:
            found, _, end = read_properties(content, end, OF_DELIVERY)
        self.received.append(
            (Message(topic, content[end:], qos, bool(first & 1)), found.get(SUBSCRIPTION_ID, 0))
        )

    async def _request(self, first, body, properties=None):
        head = encode_properties(properties or {}) if self._client.version == 5 else b""
        self._client.send(packet(first, b"\0\1" + head + body))
        return await self._replies.get()

    async def subscribe(self, name, qos=1, identifier=0):
        """Wait for SUBACK, and return its code. MQTT 5 clients ask for "retain as published"."""
        options = bytes((qos | 8 * (self._client.version == 5),))
        return (
            await self._request(0x82, field(name) + options, identifier and {SUBSCRIPTION_ID: identifier})
        )[-1]

    async def unsubscribe(self, name):
        await self._request(0xA2, field(name))

    async def publish(self, topic, payload, qos=1, retain=False):
        """Publish a message, and wait until the broker has handled it."""
        self._client.publish(topic, payload, qos=qos, retain=retain)
        if not qos:
            self._client.send(b"\xc0\0")
        await self._replies.get()

    async def leave(self):
        self._client.send(b"\xe0\0")
        await self._reading

    async def abort(self):
        self._client.abort()
        await self._reading


async def retained_at(broker, name="#"):
    """Return the messages that a new subscriber gets, sorted by topic and otherwise in the order of arrival."""
    device = await Device.connect(broker, "")
    await device.subscribe(name, 2)
    await asyncio.sleep(0.3)
    await device.leave()
    return sorted((message for message, _ in device.received), key=lambda message: message.topic)
