"""Encoding messages as records of an MCAP file, in chunks."""

from __future__ import annotations

import sys
import zlib
from array import array
from collections.abc import Iterator, Sequence
from math import inf
from struct import Struct
from threading import Lock
from time import monotonic
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
from mcap.data_stream import RecordBuilder
from mcap.opcode import Opcode
from mcap.records import Channel, McapRecord, Schema

from covey.mesh.topics.message import attributes_of
from covey.mesh.topics.values import Encoding, text_encoding

from .formats import KEPT, MESSAGE, MISSED_TOPIC, OBJECT, RAW, RECORD, name_of, pack, schema_of

if TYPE_CHECKING:
    from covey.mesh.topics.message import TopicMessage

_MAX_CHANNELS = 60_000
"""Maximum number of channels in one file; the format allows 65,535."""
_MAX_ALWAYS_CONVERTED = 500
"""MessagePack values below this size in bytes are always converted to JSON."""
_UNKNOWN_TIME, _MAX_TIME = 0, (1 << 64) - 1
"""Times in MCAP are unsigned nanoseconds."""
_ANY = int(Encoding.ANY)
_MESSAGE_HEADER_SIZE = MESSAGE.size - RECORD.size
_CHUNK = Struct("<BQQQQIIQ")
_INDEX = Struct("<BQHI")


class Chunk(NamedTuple):
    """Encoded messages, ready to be written. The file adds their channels."""

    records: bytes
    indexes: dict[int, array[int]]
    """For each channel, the time and position of each message, alternating."""
    start: int
    end: int

    def head(self) -> bytes:
        """Return the header, which precedes the records."""
        size = len(self.records)
        length = _CHUNK.size - 9 + size
        return _CHUNK.pack(
            Opcode.CHUNK, length, self.start, self.end, size, zlib.crc32(self.records), 0, size
        )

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
            parts += [_INDEX.pack(Opcode.MESSAGE_INDEX, 6 + len(entries), channel, len(entries)), entries]
            offsets[channel] = position
            position += _INDEX.size + len(entries)
        return b"".join(parts), offsets


def chunk_of(records: bytes, indexes: dict[int, array[int]]) -> Chunk:
    """Return a chunk. Its messages are in order of time."""
    start = min([index[0] for index in indexes.values()], default=0)
    return Chunk(records, indexes, start, max([index[-2] for index in indexes.values()], default=0))


def message_record(channel: int, received: int, published: int, content: bytes) -> bytes:
    """Return the record of a message."""
    return (
        MESSAGE.pack(Opcode.MESSAGE, len(content) + _MESSAGE_HEADER_SIZE, channel, 0, received, published)
        + content
    )


def merge(chunks: Sequence[Chunk]) -> Chunk:
    """Return one chunk with the records of several."""
    indexes: dict[int, array[int]] = {}
    position = 0
    for chunk in chunks:
        for channel, index in chunk.indexes.items():
            moved = index[:]
            moved[1::2] = array("Q", [offset + position for offset in index[1::2]])
            indexes.setdefault(channel, array("Q")).extend(moved)
        position += len(chunk.records)
    return chunk_of(b"".join([chunk.records for chunk in chunks]), indexes)


class Channels:
    """The channels of a recording. A channel has the messages of one sender, topic and form.

    Channel numbers are stable across consecutive files, and each file defines only those that it uses.
    """

    def __init__(self) -> None:
        self._channels: list[tuple[Channel, bytes]] = []
        """Each channel with its schema."""
        self._numbers: dict[tuple[object, ...], int] = {}
        """Numbers of schemas and channels by their properties."""
        self._lock = Lock()

    @property
    def is_full(self) -> bool:
        """Whether the next messages belong in another file."""
        return len(self._channels) >= _MAX_CHANNELS

    def __getitem__(self, number: int) -> Channel:
        return self._channels[number - 1][0]

    def add(self, topic: str, encoding: str, schema: bytes, metadata: dict[str, str]) -> int:
        """Return the number of the channel with these properties; any thread may call this."""
        key = (topic, encoding, schema, *metadata.items())
        with self._lock:
            number = self._numbers.get(key)
            if number is None:
                number = self._numbers[key] = len(self._channels) + 1
                schema_id = self._numbers.setdefault((topic, schema), number) if schema else 0
                self._channels.append((Channel(number, topic, encoding, metadata, schema_id), schema))
            return number

    def add_kept(self, others: Channels, number: int) -> int:
        """Copy a channel from `others`, mark it as holding kept values, and return its number."""
        channel, schema = others._channels[number - 1]
        metadata = {**channel.metadata, KEPT: "true"}
        return self.add(channel.topic, channel.message_encoding, schema, metadata)

    def define(self, number: int) -> tuple[int, bytes, bytes]:
        """Return the number of a channel's schema, the schema's record, and the channel's."""
        channel, schema = self._channels[number - 1]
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
        self._known: dict[tuple[object, ...], int] = {}
        """Numbers of channels by their properties."""
        self._clear()

    def _clear(self) -> None:
        self.size = self.count = 0
        self._parts: list[bytes] = []
        self._indexes: dict[int, array[int]] = {}

    def add(
        self, messages: Iterator[TopicMessage[Any]], received: int, limit: float = inf, until: float = inf
    ) -> int:
        """Add messages until the chunk has more than `limit` bytes.

        Args:
            messages: the messages; remaining ones belong to the next chunk.
            received: arrival time of the first message, in Unix nanoseconds; increased by 1 for every message.
            limit: size of a chunk in bytes.
            until: monotonic time after which larger MessagePack is stored unchanged, because conversion is slow.

        Returns:
            The time for the next message.
        """
        known, parts, indexes, size = self._known, self._parts, self._indexes, self.size
        for message in messages:
            encoding, data, sender = message.encoding, message.data, message.sender
            if encoding == _ANY:
                encoding = Encoding[text_encoding(data).upper()]
            form = RAW
            if encoding and (
                encoding != Encoding.MSGPACK or len(data) < _MAX_ALWAYS_CONVERTED or monotonic() < until
            ):
                form, data = pack(encoding, data)
            key = (
                message.topic, sender.uuid.int, encoding, form,
                message.kept, message.stored, message.keep, message._properties,
            )  # fmt: skip
            number = known.get(key)
            if number is None or message.missed:
                self.size = size
                if message.missed:
                    self.miss(message.missed, received, message.topic, sender.name)
                size = self.size
                if number is None:
                    number = self._add_channel(key, message, encoding, form, data)
            length = len(data) + _MESSAGE_HEADER_SIZE
            published = int(message.sent * 1e9)
            if not 0 <= published <= _MAX_TIME:
                # This happens to kept values while this machine's clock is still in 1970.
                published = _UNKNOWN_TIME
            parts.append(MESSAGE.pack(5, length, number, 0, received, published))
            parts.append(data)
            index = indexes.get(number)
            if index is None:
                index = indexes[number] = array("Q")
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
        """Add a record about lost messages."""
        content = msgspec.json.encode({"count": count, "topic": topic, "sender": sender})
        number = self._known.get(())
        if number is None:
            schema = schema_of(OBJECT, Encoding.JSON, content)
            number = self._known[()] = self._channels.add(MISSED_TOPIC, "json", schema, {})
        record = message_record(number, received, received, content)
        self._indexes.setdefault(number, array("Q")).extend((received, self.size))
        self._parts.append(record)
        self.size += len(record)

    def _add_channel(
        self, key: tuple[object, ...], message: TopicMessage[Any], encoding: int, form: str, content: bytes
    ) -> int:
        """Add a channel for a message, and return its number."""
        sender = message.sender
        metadata = {
            "covey-encoding": Encoding(encoding).name.lower(),
            "covey-form": form,
            "covey-sender": sender.name,
            "covey-uuid": str(sender.uuid),
            "covey-endpoint": sender.endpoint,
        }
        metadata |= {f"covey-{flag}": "true" for flag in ("kept", "stored") if getattr(message, flag)}
        for name, value in attributes_of(message).as_arguments().items():
            metadata[f"covey-{name}"] = msgspec.json.encode(value).decode()
        schema = schema_of(form, encoding, content)
        number = self._channels.add(message.topic, name_of(form, encoding), schema, metadata)
        self._known[key] = number
        return number

    def take(self) -> Chunk:
        """Return the chunk, and begin the next one."""
        chunk = chunk_of(b"".join(self._parts), self._indexes)
        self._clear()
        return chunk
