"""Splits what a client sends into packets. No I/O.

Busy clients send runs of PUBLISH packets on one topic. A run is read as one `Batch`, with little work for each packet:
consecutive packets of the same length begin with the same bytes. PUBACKs come in runs, too.
"""

import time
from collections.abc import Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from covey.util.values import Value

from .filters import check_topic
from .messages import DUPLICATE, RETAIN, Batch, text_size
from .packets import (
    ALIAS,
    BAD_ALIAS,
    EXPIRY,
    MALFORMED,
    OF_PUBLISH,
    PROTOCOL_ERROR,
    PUBACK,
    PUBLISH,
    RESPONSE_TOPIC,
    TOO_LARGE,
    PacketRefused,
    read_properties,
    read_text,
    read_varint,
)

_PUBACK: Final = bytes((PUBACK << 4, 2))
"""Start of a PUBACK without a reason."""
_CACHED_TOPIC = 256
"""Maximum length in bytes of a topic whose name is cached."""
_PIECE = 16 << 10
MAX_CONNECT = 256 << 10
"""Maximum size of the first packet, in bytes."""


class Published(Value, gc=False):
    """Messages that the client published, with their packet identifiers (two bytes each) if they have QoS 1 or 2."""

    batch: Batch
    identifiers: list[bytes]


class Acknowledged(NamedTuple):
    """Identifiers of QoS 1 messages that the client received."""

    identifiers: list[int]


class OtherPacket(NamedTuple):
    """Any other packet."""

    first: int
    """The packet's first byte, with its type and flags."""
    content: bytes


class PacketReader:
    """Reads the packets of one connection.

    Attributes:
        version: the MQTT version; set it once CONNECT has been accepted.
        max_packet: the maximum packet size.
        max_aliases: the number of topic aliases that the client may use.
    """

    def __init__(self) -> None:
        self.version = 0
        self.max_packet = MAX_CONNECT
        self.max_aliases = 0
        self._aliases: dict[int, str] = {}
        self._partial: list[bytearray] = []
        """The start of an incomplete packet. It is stored in pieces, as growing one buffer would fragment the heap."""
        self._missing = 0

    @property
    def memory(self) -> int:
        """Memory used by the incomplete packet and the aliased topics, in bytes."""
        return sum(map(len, self._partial)) + sum(map(text_size, self._aliases.values()))

    def read(self, data: bytes) -> Iterator[Published | Acknowledged | OtherPacket]:
        """Yield the packets that are complete now.

        Raises:
            PacketRefused: the client violated the protocol.
        """
        if self._partial:
            data = self._complete(data)
        at = 0
        end = len(data)
        while end - at >= 2:
            size = data[at + 1]
            begin = at + 2
            if size > 127:  # The length has more than one byte.
                size, begin = read_varint(data, at + 1)
                if size < 0:  # The rest of the length has not arrived yet.
                    break
            if size > self.max_packet:
                raise PacketRefused(TOO_LARGE, f"a packet of {size} bytes is larger than {self.max_packet}")
            stop = begin + size
            if stop > end:
                self._partial = [bytearray(data[at:])]
                self._missing = stop - end
                return
            # Until CONNECT has set the version, every packet is an `OtherPacket`.
            if data[at] >> 4 == PUBLISH and self.version:
                published, at = self._published(data, at, begin, stop, end)
                yield published
            elif data[at] == _PUBACK[0] and size == 2 and self.version:
                identifiers, at = _acknowledged(data, at, end)
                yield Acknowledged(identifiers)
            else:
                first = data[at]
                at = stop
                yield OtherPacket(first, data[begin:stop])
        if at < end:
            self._partial = [bytearray(data[at:])]

    def _complete(self, data: bytes) -> bytes:
        """Return the incomplete packet together with new data; nothing while it remains incomplete."""
        if len(self._partial[-1]) < _PIECE:
            self._partial[-1] += data
        else:
            self._partial.append(bytearray(data))
        self._missing -= len(data)
        if self._missing > 0:
            return b""
        data = b"".join(self._partial)
        self._partial = []
        self._missing = 0
        return data

    def _published(self, data: bytes, at: int, begin: int, stop: int, end: int) -> tuple[Published, int]:
        """Read a run of PUBLISH packets on one topic; return them, and the offset of their end.

        Args:
            data: all received data.
            at: start of the packet.
            begin: start of the packet's content.
            stop: the end of the packet.
            end: the end of the data.
        """
        first = data[at]
        qos = first >> 1 & 3
        topic_end = begin + 2 + int.from_bytes(data[begin : begin + 2])
        identifier_end = topic_end + (2 if qos else 0)
        # In MQTT 5, the length of the properties follows, which is one byte if there are none.
        body = identifier_end + 1 if self.version == 5 else identifier_end
        # There is no QoS 3, and a message with QoS 0 is never retransmitted.
        has_invalid_flags = qos == 3 or (first & DUPLICATE and not qos)
        if has_invalid_flags or body > stop:
            raise PacketRefused(MALFORMED, "a PUBLISH has invalid flags or lengths")
        if qos and data[topic_end:identifier_end] == b"\0\0":
            raise PacketRefused(PROTOCOL_ERROR, "a PUBLISH has the identifier 0")
        if self.version == 5:
            has_properties = data[identifier_end] != 0
            needs_alias = topic_end == begin + 2  # The topic is empty.
            if has_properties or needs_alias:
                return self._with_properties(data, first, begin, stop), stop
        topic = _topic(data[begin + 2 : topic_end])
        # A retained message never joins a run, because each one changes the state of its topic.
        if stop == end or first & (RETAIN | DUPLICATE):
            batch = Batch(topic, [data[body:stop]], qos, retain=bool(first & RETAIN))
            return Published(batch, [data[topic_end:identifier_end]] if qos else []), stop
        # Packets that begin with the same bytes have the same flags, length and topic.
        same = data[at:topic_end]
        size = stop - at
        until = stop
        while until + size <= end and data.startswith(same, until):
            until += size
        if self.version == 5:  # The run ends before the first message with properties.
            # This slice has the property length of each packet, and its leading zeros are those without properties.
            lengths = data[identifier_end:until:size]
            until = at + size * (len(lengths) - len(lengths.lstrip(b"\0")))
        starts = range(at, until, size)
        body_offset = body - at
        id_offset = topic_end - at
        payloads = [data[start + body_offset : start + size] for start in starts]
        identifiers = [data[start + id_offset : start + id_offset + 2] for start in starts] if qos else []
        until = self._extend_run(data, until, end, first, data[begin:topic_end], payloads, identifiers)
        if b"\0\0" in identifiers:
            raise PacketRefused(PROTOCOL_ERROR, "a PUBLISH has the identifier 0")
        return Published(Batch(topic, payloads, qos), identifiers), until

    def _extend_run(
        self,
        data: bytes,
        at: int,
        end: int,
        first: int,
        topic: bytes,
        payloads: list[bytes],
        identifiers: list[bytes],
    ) -> int:
        """Append subsequent messages with the same topic and QoS but different sizes; return where they end."""
        min_length = len(topic)
        if identifiers:
            min_length += 2
        if self.version == 5:
            min_length += 1
        while at + 4 < end and data[at] == first:
            size = data[at + 1]
            begin = at + 2
            if size > 127:
                size, begin = read_varint(data, at + 1)
            stop = begin + size
            if stop > end or not min_length <= size <= self.max_packet:
                break  # The general path waits for the rest of this packet, or refuses it.
            if not data.startswith(topic, begin):
                break
            body = begin + min_length
            if self.version == 5 and data[body - 1]:
                break  # This message has properties.
            payloads.append(data[body:stop])
            if identifiers:
                at_identifier = begin + len(topic)
                identifiers.append(data[at_identifier : at_identifier + 2])
            at = stop
        return at

    def _with_properties(self, data: bytes, first: int, begin: int, stop: int) -> Published:
        """Read an MQTT 5 PUBLISH that has properties."""
        packet = data[begin:stop]
        qos = first >> 1 & 3
        topic_end = 2 + int.from_bytes(packet[:2])
        body = topic_end + (2 if qos else 0)
        found, forwarded, payload_start = read_properties(packet, body, OF_PUBLISH)
        if RESPONSE_TOPIC in found:
            check_topic(found[RESPONSE_TOPIC])
        topic = packet[2:topic_end]
        alias = found.get(ALIAS)
        name = _topic(topic) if topic else ""
        if alias is not None:
            if not 0 < alias <= self.max_aliases:
                raise PacketRefused(BAD_ALIAS, f"the topic alias {alias} was not offered")
            if name:
                self._aliases[alias] = name
            name = self._aliases.get(alias, "")
        if not name:
            raise PacketRefused(PROTOCOL_ERROR, "a PUBLISH has neither a topic nor a known alias")
        batch = Batch(
            name,
            [packet[payload_start:]],
            qos,
            retain=bool(first & RETAIN),
            properties=forwarded,
            expires=time.monotonic() + found[EXPIRY] if EXPIRY in found else 0.0,
        )
        return Published(batch, [packet[topic_end:body]] if qos else [])


def _acknowledged(data: bytes, at: int, end: int) -> tuple[list[int], int]:
    """Return the identifiers of consecutive PUBACKs, and where they end."""
    until = at + 4
    while until + 4 <= end and data.startswith(_PUBACK, until):
        until += 4
    # Each PUBACK has four bytes, of which the last two are its identifier.
    pairs = zip(data[at + 2 : until : 4], data[at + 3 : until : 4], strict=True)
    identifiers = [high << 8 | low for high, low in pairs]
    if 0 in identifiers:
        raise PacketRefused(PROTOCOL_ERROR, "a PUBACK has the identifier 0")
    return identifiers, until


def _topic(encoded: bytes) -> str:
    """Return the name of a topic on which a client publishes. Raises PacketRefused if it is invalid."""
    return _cached_topic(encoded) if len(encoded) <= _CACHED_TOPIC else _read_topic(encoded)


def _read_topic(encoded: bytes) -> str:
    name = read_text(encoded)
    check_topic(name)
    return name


_cached_topic = lru_cache(maxsize=10_000)(_read_topic)
