"""Parsing packets from a stream, however it is fragmented."""

import random

import pytest
from msgspec.structs import astuple

from covey.mqtt.protocol.packets import PacketRefused, encode_properties, field, packet
from covey.mqtt.protocol.reader import Acknowledged, OtherPacket, PacketReader, Published


def reader_of(version, largest=1 << 20):
    reader = PacketReader()
    reader.version, reader.max_packet, reader.max_aliases = version, largest, 10
    return reader


def publish(version, topic, payload, qos=0, identifier=1, *, flags=0, properties=None):
    body = field(topic) + (identifier.to_bytes(2) if qos else b"")
    if version == 5:
        body += encode_properties(properties or {})
    return packet(0x30 | qos << 1 | flags, body + payload)


def read_all(reader, data, cuts):
    found = []
    for begin, end in zip([0, *cuts], [*cuts, len(data)], strict=True):
        found += reader.read(data[begin:end])
    return found


@pytest.mark.parametrize("version", [4, 5])
@pytest.mark.parametrize("seed", range(8))
def test_random_messages_in_random_pieces_arrive_as_they_were_sent(version, seed):
    rng = random.Random(seed)
    sent, data, topic = [], b"", "t/a"
    for number in range(600):
        if rng.random() < 0.2:
            topic = "t/" + rng.choice("abc")
        payload = (b"%d " % number * 100)[: rng.choice([0, 4, 4, 4, 5, 130, rng.randrange(300)])]
        qos, has_property = rng.choice([0, 0, 1, 1, 2]), version == 5 and rng.random() < 0.1
        properties = {0x26: [("a", "b")]} if has_property else None
        flags = 1 if rng.random() < 0.05 else 0
        data += publish(version, topic, payload, qos, number + 1, flags=flags, properties=properties)
        sent.append((topic, payload, qos, number + 1 if qos else 0, bool(flags), has_property))
    cuts = sorted(rng.sample(range(1, len(data)), 60))
    got = []
    for batch, identifiers in map(astuple, read_all(reader_of(version), data, cuts)):
        numbers = [int.from_bytes(identifier) for identifier in identifiers] or [0] * len(batch.payloads)
        for payload, identifier in zip(batch.payloads, numbers, strict=True):
            got.append((batch.topic, payload, batch.qos, identifier, batch.retain, bool(batch.properties)))
    assert got == sent


def test_messages_of_one_topic_in_a_row_are_one_batch():
    data = b"".join(publish(4, "t", b"%3d" % number) for number in range(500))
    (found,) = reader_of(4).read(data)
    assert len(found.batch.payloads) == 500


def test_a_run_that_ends_with_properties_is_read_once():
    data = publish(5, "t", b"x") * 3000 + publish(5, "t", b"", properties={0x01: 1}) * 3000
    found = list(reader_of(5).read(data))
    assert sum(len(packet.batch.payloads) for packet in found) == 6000


def test_acknowledgements_in_a_row_are_read_together():
    data = b"".join(b"\x40\x02" + number.to_bytes(2) for number in range(1, 301))
    (found,) = reader_of(4).read(data)
    assert found == Acknowledged(list(range(1, 301)))


def test_aliases_stand_for_topics():
    data = publish(5, "t", b"1", properties={0x23: 3}) + publish(5, "", b"2", properties={0x23: 3})
    assert [packet.batch.topic for packet in reader_of(5).read(data)] == ["t", "t"]


@pytest.mark.parametrize(
    "data",
    [
        b"\x30\xff\xff\xff\xff\x01",
        publish(4, "t/+", b""),
        publish(4, "", b""),
        publish(5, "", b"", properties={0x23: 11}),
        publish(5, "", b"", properties={0x23: 4}),
        publish(4, "t", b"", 1, 0),
        packet(0x36, field("t") + b"\0\1"),
        packet(0x38, field("t")),
        packet(0x30, b"\0\5t"),
        packet(0x30, b"\0\2\xff\xfe"),
        packet(0x30, b"\0\2a\0"),
        b"\x40\x02\0\0",
    ],
)
def test_protocol_violations_are_refused(data):
    with pytest.raises(PacketRefused):
        list(reader_of(5 if data[:1] == b"\x30" and b"\x23" in data else 4).read(data))


def test_an_oversized_packet_is_refused_at_its_header():
    with pytest.raises(PacketRefused, match="larger"):
        list(reader_of(4, 1000).read(b"\x30\xe9\x07"))


def test_nothing_is_parsed_as_a_message_before_connect():
    assert isinstance(next(PacketReader().read(publish(4, "t", b""))), OtherPacket)
    assert isinstance(next(reader_of(4).read(publish(4, "t", b""))), Published)
