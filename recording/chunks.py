"""Encodes messages as MCAP records and groups them into chunks."""

import sys
import zlib
from array import array
from codecs import BOM_UTF8
from collections.abc import Iterator, Sequence
from math import inf
from struct import Struct
from threading import Lock
from time import monotonic
from typing import Any, NamedTuple

import msgspec
from mcap.data_stream import RecordBuilder
from mcap.opcode import Opcode
from mcap.records import Channel, McapRecord, Schema

from covey.mesh.topics.message import TopicMessage, all_properties, attributes_of
from covey.mesh.topics.properties import DELETED
from covey.mesh.topics.state.marks import is_last_words
from covey.mesh.values.codec import Encoding, text_encoding

from .formats import (
    DELETIONS,
    KEEP,
    KEPT,
    MESSAGE,
    MISSED_TOPIC,
    OBJECT,
    RAW,
    RECORD,
    message_encoding_of,
    pack,
    schema_of,
)

_MAX_CHANNELS = 60_000
"""Maximum number of channels in one file; the format allows 65,535."""
_MAX_ALWAYS_CONVERTED = 500
"""MessagePack values below this size in bytes are always converted to JSON. That takes too little time to make the
recorder fall behind."""
_UNKNOWN_TIME = 0
_MAX_TIME = (1 << 64) - 1
"""Times in MCAP are unsigned nanoseconds."""
_ANY = int(Encoding.ANY)
_MESSAGE_OPCODE = int(Opcode.MESSAGE)
_MESSAGE_HEADER_SIZE = MESSAGE.size - RECORD.size
_CHUNK = Struct("<BQQQQIIQ")
_INDEX = Struct("<BQHI")


class Chunk(NamedTuple):
    """Encoded messages, ready to be written. `McapFile` adds the channel records that they need."""

    records: bytes
    indexes: dict[int, array[int]]
    """For each channel, the time and position of each message, alternating."""
    start: int
    end: int

    def header(self) -> bytes:
        """Return the header, which precedes the records."""
        size = len(self.records)
        length = _CHUNK.size - RECORD.size + size
        checksum = zlib.crc32(self.records)
        return _CHUNK.pack(Opcode.CHUNK, length, self.start, self.end, size, checksum, 0, size)

    def encoded_indexes(self) -> tuple[bytes, dict[int, int]]:
        """Return the indexes, which follow the records, and the position of each channel's index in them."""
        parts: list[bytes] = []
        offsets: dict[int, int] = {}
        position = 0
        for channel, index in self.indexes.items():
            if sys.byteorder == "big":
                index = index[:]
                index.byteswap()
            entries = index.tobytes()
            length = _INDEX.size - RECORD.size + len(entries)
            parts += [_INDEX.pack(Opcode.MESSAGE_INDEX, length, channel, len(entries)), entries]
            offsets[channel] = position
            position += _INDEX.size + len(entries)
        return b"".join(parts), offsets


def make_chunk(records: bytes, indexes: dict[int, array[int]]) -> Chunk:
    """Return a chunk for these records, which must be in time order."""
    start = min([index[0] for index in indexes.values()], default=0)
    end = max([index[-2] for index in indexes.values()], default=0)
    return Chunk(records, indexes, start, end)


def message_record(channel: int, received: int, published: int, content: bytes) -> bytes:
    """Encode a message record."""
    length = len(content) + _MESSAGE_HEADER_SIZE
    return MESSAGE.pack(Opcode.MESSAGE, length, channel, 0, received, published) + content


def merge(chunks: Sequence[Chunk]) -> Chunk:
    """Concatenate chunks into one."""
    indexes: dict[int, array[int]] = {}
    position = 0
    for chunk in chunks:
        for channel, index in chunk.indexes.items():
            moved = index[:]
            moved[1::2] = array("Q", [offset + position for offset in index[1::2]])
            indexes.setdefault(channel, array("Q")).extend(moved)
        position += len(chunk.records)
    return make_chunk(b"".join([chunk.records for chunk in chunks]), indexes)


class Channels:
    """The channels of a recording. Each carries the messages of one sender, topic and form.

    Channel IDs are stable across consecutive files, and each file defines only those that it uses.
    """

    def __init__(self) -> None:
        self._channels: list[tuple[Channel, bytes]] = []
        """Each channel with its schema."""
        self._ids: dict[tuple[object, ...], int] = {}
        """Schema and channel IDs, keyed by their properties."""
        self._lock = Lock()

    @property
    def is_full(self) -> bool:
        """Whether the channel limit is reached, so that a new file must be started."""
        return len(self._channels) >= _MAX_CHANNELS

    def __getitem__(self, channel_id: int) -> Channel:
        return self._channels[channel_id - 1][0]

    def add(self, topic: str, encoding: str, schema: bytes, metadata: dict[str, str]) -> int:
        """Return the ID of the channel with these properties, adding it if necessary. Thread-safe."""
        key = (topic, encoding, schema, *metadata.items())
        with self._lock:
            channel_id = self._ids.get(key)
            if channel_id is None:
                channel_id = len(self._channels) + 1
                self._ids[key] = channel_id
                schema_id = self._ids.setdefault((topic, schema), channel_id) if schema else 0
                self._channels.append((Channel(channel_id, topic, encoding, metadata, schema_id), schema))
            return channel_id

    def add_kept(self, others: Channels, channel_id: int) -> int:
        """Copy a channel from `others`, mark it as holding kept values, and return its ID."""
        channel, schema = others._channels[channel_id - 1]
        metadata = {**channel.metadata, KEPT: "true"}
        return self.add(channel.topic, channel.message_encoding, schema, metadata)

    def define(self, channel_id: int) -> tuple[int, bytes, bytes]:
        """Return a channel's schema ID, schema record and channel record."""
        channel, schema = self._channels[channel_id - 1]
        schema_record = Schema(id=channel.schema_id, data=schema, encoding="jsonschema", name=channel.topic)
        return channel.schema_id, encode(schema_record) if schema else b"", encode(channel)


def encode(*records: McapRecord) -> bytes:
    """Serialize MCAP records."""
    builder: Any = RecordBuilder()
    for record in records:
        record.write(builder)
    return bytes(builder.end())


class ChunkBuilder:
    """Collects messages for the next chunk.

    Attributes:
        size: number of bytes so far.
        count: number of messages so far.
    """

    def __init__(self, channels: Channels) -> None:
        self._channels = channels
        self._channel_ids: dict[tuple[object, ...], int] = {}
        """Channel IDs, keyed by their properties."""
        self._clear()

    def _clear(self) -> None:
        self.size = 0
        self.count = 0
        self._parts: list[bytes] = []
        self._indexes: dict[int, array[int]] = {}

    def add(
        self, messages: Iterator[TopicMessage[Any]], received: int, limit: float = inf, until: float = inf
    ) -> int:
        """Add messages until the chunk has more than `limit` bytes.

        Args:
            messages: the messages to add; those that do not fit stay in the iterator.
            received: arrival time of the first message, in Unix nanoseconds; incremented for each message.
            limit: target chunk size in bytes.
            until: monotonic deadline for converting large MessagePack values, which is slow.

        Returns:
            The timestamp for the next message.
        """
        channel_ids = self._channel_ids
        parts = self._parts
        indexes = self._indexes
        size = self.size
        for message in messages:
            encoding = message.encoding
            data = message.data
            sender = message.sender
            if encoding == _ANY:
                content = data.removeprefix(BOM_UTF8)
                encoding = Encoding[text_encoding(content).upper()]
                if encoding == Encoding.JSON:
                    data = content
            form = RAW
            is_slow = len(data) >= _MAX_ALWAYS_CONVERTED and encoding == Encoding.MSGPACK
            is_out_of_time = is_slow and monotonic() >= until
            if encoding and not is_out_of_time:
                form, data = pack(encoding, data)
            key = (
                message.topic, sender.uuid.int, encoding, form,
                message.kept, message.stored, message.keep, message._properties,
            )  # fmt: skip
            channel_id = channel_ids.get(key)
            if channel_id is None or message.missed:
                self.size = size
                if message.missed:
                    self.miss(message.missed, received, message.topic, sender.name)
                size = self.size
                if channel_id is None:
                    channel_id = self._find_channel(key, message, encoding, form, data)
            length = len(data) + _MESSAGE_HEADER_SIZE
            published = int(message.sent * 1e9)
            if not 0 <= published <= _MAX_TIME:
                # This happens to kept values while this machine's clock is still in 1970.
                published = _UNKNOWN_TIME
            parts.append(MESSAGE.pack(_MESSAGE_OPCODE, length, channel_id, 0, received, published))
            parts.append(data)
            index = indexes.get(channel_id)
            if index is None:
                index = array("Q")
                indexes[channel_id] = index
            index.append(received)
            index.append(size)
            size += length + RECORD.size
            received += 1
            self.count += 1
            if size > limit:
                break
        self.size = size
        return received

    def miss(self, count: int, received: int, topic: str = "", sender: str = "") -> None:
        """Add a loss report."""
        content = msgspec.json.encode({"count": count, "topic": topic, "sender": sender})
        channel_id = self._channel_ids.get(())
        if channel_id is None:
            schema = schema_of(OBJECT, Encoding.JSON, content)
            channel_id = self._channels.add(MISSED_TOPIC, "json", schema, {})
            self._channel_ids[()] = channel_id
        record = message_record(channel_id, received, received, content)
        self._indexes.setdefault(channel_id, array("Q")).extend((received, self.size))
        self._parts.append(record)
        self.size += len(record)

    def _find_channel(
        self, key: tuple[object, ...], message: TopicMessage[Any], encoding: int, form: str, content: bytes
    ) -> int:
        """Return the ID of the channel for a message whose key is not cached."""
        # Other reserved properties are not recorded, and may differ in each message, so only the first key is cached.
        is_marked_deleted = DELETED in all_properties(message)
        recorded_key = (*key[:-1], is_marked_deleted, is_last_words(message), *message.properties.items())
        channel_id = self._channel_ids.get(recorded_key)
        if channel_id is None:
            channel_id = self._add_channel(message, encoding, form, content)
            self._channel_ids[recorded_key] = channel_id
            self._channel_ids[key] = channel_id
        return channel_id

    def _add_channel(self, message: TopicMessage[Any], encoding: int, form: str, content: bytes) -> int:
        """Add a channel for a message, and return its ID."""
        sender = message.sender
        metadata = {
            "covey-encoding": Encoding(encoding).name.lower(),
            "covey-form": form,
            "covey-sender": sender.name,
            "covey-uuid": str(sender.uuid),
            "covey-endpoint": sender.endpoint,
        }
        metadata |= {f"covey-{flag}": "true" for flag in ("kept", "stored") if getattr(message, flag)}
        if DELETED in all_properties(message):
            metadata[DELETIONS] = "true"
        if is_last_words(message):  # They replace their author's kept value.
            metadata[KEEP] = "true"
        for name, value in attributes_of(message).as_arguments().items():
            metadata[f"covey-{name}"] = msgspec.json.encode(value).decode()
        schema = schema_of(form, encoding, content)
        return self._channels.add(message.topic, message_encoding_of(form, encoding), schema, metadata)

    def take(self) -> Chunk:
        """Return the current chunk and start a new one."""
        chunk = make_chunk(b"".join(self._parts), self._indexes)
        self._clear()
        return chunk
