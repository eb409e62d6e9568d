"""A small MQTT client for tests that exposes raw packets."""

import asyncio

from covey.mqtt.protocol.packets import (
    CONNACK,
    OF_DELIVERY,
    PUBLISH,
    encode_properties,
    field,
    packet,
    read_properties,
    read_varint,
)
from tests.waiting import TIMEOUT, until


async def meet(serve, *nodes):
    """Wait until the brokers of these nodes work together."""
    clusters = [serve.brokers[node].cluster for node in nodes]
    await until(lambda: all(len(cluster.others) == len(nodes) - 1 for cluster in clusters))
    for cluster in clusters:
        await cluster.flush()


class Client:
    """Use `Client.connect`."""

    def __init__(self, reader, writer, version):
        self.reader, self.writer, self.version = reader, writer, version
        self.connack = b""
        self.properties = {}
        """Those of the latest message."""

    @classmethod
    async def connect(
        cls,
        port,
        name="",
        *,
        host="127.0.0.1",
        version=4,
        clean=True,
        expiry=0,
        keep_alive=0,
        user=None,
        password=None,
        will=None,
        properties=None,
    ):
        """Connect to a port of a host, or by a connected socket; `will` is (topic, payload, qos, retain)."""
        flags = 2 * clean + (128 if user is not None else 0) + (64 if password is not None else 0)
        own = b""
        if will is not None:
            topic, payload, qos, retain = will
            flags |= 4 | qos << 3 | 32 * retain
            own = (b"\0" if version == 5 else b"") + field(topic) + field(payload)
        head = field("MQTT") + bytes((version, flags)) + keep_alive.to_bytes(2)
        if version == 5:
            head += encode_properties(({0x11: expiry} if expiry else {}) | (properties or {}))
        last = b"".join(field(text) for text in (user, password) if text is not None)
        where = {"host": host, "port": port} if isinstance(port, int) else {"sock": port}
        reader, writer = await asyncio.open_connection(**where)
        client = cls(reader, writer, version)
        client.send(packet(0x10, head + field(name) + own + last))
        first, client.connack = await client.read()
        assert first == CONNACK << 4
        return client

    def send(self, data):
        self.writer.write(data)

    async def read(self, timeout=TIMEOUT):
        """Return first byte and content of the next packet."""
        async with asyncio.timeout(timeout):
            head = await self.reader.readexactly(2)
            while head[-1] > 127:
                head += await self.reader.readexactly(1)
            size, _ = read_varint(head, 1)
            return head[0], await self.reader.readexactly(size)

    async def subscribe(self, *filters, qos=0, options=0):
        body = b"\0\1" + (b"\0" if self.version == 5 else b"")
        self.send(
            packet(
                0x82,
                body + b"".join(field(topic_filter) + bytes((qos | options,)) for topic_filter in filters),
            )
        )
        first, content = await self.read()
        assert first == 0x90
        return content[3 if self.version == 5 else 2 :]

    def publish(self, topic, payload, *, qos=0, retain=False, identifier=1, properties=None):
        middle = identifier.to_bytes(2) if qos else b""
        if self.version == 5:
            middle += encode_properties(properties or {})
        self.send(packet(0x30 | qos << 1 | retain, field(topic) + middle + payload))

    async def message(self):
        """Return (topic, payload, retain) of the next message, and acknowledge it if it has QoS 1."""
        first, content = await self.read()
        assert first >> 4 == PUBLISH, (first, content)
        end = 2 + int.from_bytes(content[:2])
        topic, qos = content[2:end].decode(), first >> 1 & 3
        if qos:
            self.send(bytes(((0x40, 0x50)[qos - 1], 2)) + content[end : end + 2])
            end += 2
        if self.version == 5:
            self.properties, _, end = read_properties(content, end, OF_DELIVERY)
        return topic, content[end:], bool(first & 1)

    async def ack(self, topic, payload, **options):
        """Publish with QoS 1, and return the reason code of the acknowledgement."""
        self.publish(topic, payload, qos=1, **options)
        first, content = await self.read()
        assert first == 0x40, (first, content)
        return content[2] if len(content) > 2 else 0

    async def sync(self):
        """Wait until the broker has handled everything sent so far; no other packet may arrive first."""
        self.send(b"\xc0\0")
        assert await self.read() == (0xD0, b"")

    async def ended(self):
        """Wait until the broker closes the connection, and return the data received until then."""
        async with asyncio.timeout(TIMEOUT):
            return await self.reader.read()

    def abort(self):
        """Close the connection without DISCONNECT."""
        self.writer.transport.abort()

    async def leave(self):
        """Send DISCONNECT, and wait until the broker has handled it."""
        self.send(b"\xe0\0")
        await self.ended()

    async def close(self):
        self.send(b"\xe0\0")
        self.writer.close()
