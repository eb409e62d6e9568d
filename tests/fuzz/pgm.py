"""Fuzz targets for PGM packets, their options, and fragmented messages."""

import random

from covey.errors import PgmError
from covey.transports.pgm import constants, options
from covey.transports.pgm.checksum import checksum_of, word_sum
from covey.transports.pgm.framing import Unpacker
from covey.transports.pgm.options import PacketOption
from covey.transports.pgm.packet import (
    Ack,
    Data,
    Nak,
    PacketHeader,
    Poll,
    Polr,
    Spm,
    Spmr,
    decode_packet,
    encode_packet,
)
from covey.transports.pgm.receiver import PgmReceiver
from covey.transports.pgm.settings import ReceiverSettings

from .target import grows, pieces, target

ADDRESS, GROUP, SOURCE = bytes((10, 0, 0, 1)), bytes((239, 1, 1, 1)), b"source"
_MESSAGE = b"\2\0x"
_OPTION_TYPES = options.OptionValue.__subclasses__()
_OPTIONS = (
    options.Fragment(1, 0, 9).to_option(),
    options.NakList((2, 3)).to_option(),
    options.JoinOption(0).to_option(),
    options.ParityParameters(3, 8).to_option(),
    options.ParitySeen(7, (1,)).to_option(),
    options.FlowReport(1, 2).to_option(),
)


def _header(kind: int, flags: int = 0) -> PacketHeader:
    ports = (7500, 2000) if kind in constants.UPSTREAM_TYPES else (2000, 7500)
    return PacketHeader(*ports, kind, SOURCE, flags)


PACKETS = (
    *(encode_packet(_header(constants.ODATA), Data(number, 0, b"\0\0" + _MESSAGE)) for number in range(4)),
    encode_packet(_header(constants.SPM), Spm(1, 0, 5, ADDRESS)),
    encode_packet(_header(constants.SPM), Spm(2, 1, 9, ADDRESS, _OPTIONS)),
    encode_packet(_header(constants.SPM), Spm(3, 0, 9, ADDRESS, (PacketOption(constants.OPT_FIN),))),
    encode_packet(_header(constants.ODATA), Data(7, 2, b"\0\0" + _MESSAGE, _OPTIONS[:1])),
    encode_packet(_header(constants.RDATA, constants.OPTIONS_PARITY), Data(0, 0, b"\0\0" + _MESSAGE)),
    encode_packet(_header(constants.NCF), Nak(1, ADDRESS, GROUP, _OPTIONS[1:2])),
    encode_packet(_header(constants.NAK), Nak(2, ADDRESS, GROUP, _OPTIONS[1:3])),
    encode_packet(_header(constants.SPMR), Spmr()),
    encode_packet(_header(constants.POLL), Poll(1, 0, 0, ADDRESS, 1000, 0, 0)),
    encode_packet(_header(constants.POLR), Polr(1, 0)),
    encode_packet(_header(constants.ACK), Ack(3, 7, _OPTIONS[5:7])),
)


def with_checksum(packet: bytes) -> bytes:
    """Return the packet with a valid checksum, so that it is parsed."""
    if len(packet) < constants.CHECKSUM_OFFSET + 2:
        return packet
    start = constants.CHECKSUM_OFFSET
    blank = packet[:start] + b"\0\0" + packet[start + 2 :]
    return blank[:start] + checksum_of(word_sum(blank)).to_bytes(2) + blank[start + 2 :]


@target(*PACKETS)
def pgm_packet(data: bytes) -> None:
    try:
        packet = decode_packet(with_checksum(data))
    except PgmError:
        return
    again = decode_packet(encode_packet(packet.header, packet.body))
    assert again.body == packet.body
    for option in packet.body.options:
        for kind in _OPTION_TYPES:
            try:
                value = kind.from_option(option)
            except PgmError:
                continue
            assert kind.from_option(value.to_option()) == value


def _sequence(*numbers: int) -> bytes:
    return b"".join(b"\1\1" + len(PACKETS[number]).to_bytes(2) + PACKETS[number] for number in numbers)


@target(
    _sequence(*range(6)),
    _sequence(4, 0, 1, 3, 2, 9, 10, 11),
    _sequence(5, 0, 3, 8, 7, 6),
    _sequence(12, 13, 14, 0),
)
def pgm_receiver(data: bytes) -> None:
    """Packets, each preceded by a time step, flags and a length."""
    settings = ReceiverSettings(
        window_packets=64, window_octets=20_000, total_octets=30_000, max_sources=4, max_message=5000
    )
    receiver = PgmReceiver(7500, GROUP, settings, random.Random(3).randbytes)
    now, at = 1.0, 0
    while at + 4 <= len(data):
        ticks, flags, size = data[at], data[at + 1], int.from_bytes(data[at + 2 : at + 4])
        packet = data[at + 4 : at + 4 + size]
        at += 4 + size
        now += ticks / 500
        receiver.receive_datagram(with_checksum(packet), ("10.0.0.1", "10.0.0.2")[flags & 1], now, 0)
        while receiver.next_event() is not None:
            pass
        list(receiver.datagrams_to_send())
        if (timer := receiver.next_timer()) is not None and timer <= now + 0.05:
            now = max(now, timer)
            receiver.handle_timer(now)
    receiver.close()


@target(b"\2\0a\2\0a", b"\2\0a" * 40, b"\xff" + (300).to_bytes(8) + b"\0" + b"a" * 299, b"\2\1a\2\0b")
def pgm_messages(data: bytes) -> None:
    """The messages do not depend on how they are split into packets."""

    def unpack(parts: list[bytes]) -> tuple[list[object], bool]:
        unpacker = Unpacker(1000)
        found: list[object] = []
        for number, part in enumerate(parts):
            unpacker.feed(part, -1 if number else 0)
            found += unpacker.messages
            unpacker.messages = []
        return found, unpacker.resyncs > 0

    assert unpack([data]) == unpack(list(pieces(data, random.Random(len(data)))))


grows(
    "PGM, runs of messages", lambda data: Unpacker(10**6).feed(data, 0), lambda size: b"\2\0a" * (size // 3)
)
grows(
    "PGM, parts of a message", lambda data: Unpacker(10**6).feed(data, 0), lambda size: b"\1\1" * (size // 2)
)
