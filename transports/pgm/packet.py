"""PGM packets (RFC 3208): header, type-specific part, options, TSDU.

::

     0                   1                   2                   3
     0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
    +-------------------------------+-------------------------------+
    |          source port          |       destination port        |
    +---+---+-------+---------------+-------------------------------+
    |ver|rsv| type  |    options    |           checksum            |
    +---+---+-------+---------------+-------------------------------+
    |                      global source id ...                     |
    +-------------------------------+-------------------------------+
    |   ... global source id        |          TSDU length          |
    +-------------------------------+-------------------------------+
    |  type-specific part | options, if the options byte says so | TSDU

In upstream packets the two ports are swapped. The type-specific parts are as follows (sections 8, 13.3.1 and 15; ACK:
draft-ietf-rmt-bb-pgmcc). Sequence numbers have 4 bytes, network layer addresses (NLA) 8 or 20::

    SPM             SPM sequence | trailing edge | leading edge | path NLA
    SPMR            nothing
    ODATA, RDATA    data sequence | trailing edge
    NAK, NNAK, NCF  requested sequence | source NLA | group NLA
    POLL            poll sequence | round (2) | sub-type (2) | path NLA | back-off, µs (4) | random (4) | mask (4)
    POLR            poll sequence | round (2) | reserved (2)
    ACK             highest sequence received | bitmap (4): bit n is that number minus n, 1 for received
    NLA             address family (2): 1 IPv4, 2 IPv6 | reserved (2) | address (4 or 16)

A repair differs from its original only in type, trailing edge and checksum. In a NAK with OPTIONS_PARITY, the sequence
is a transmission group's first one, with the number of packets wanted minus one in the low bits.
"""

import struct
from ipaddress import ip_address
from itertools import islice
from typing import Any, ClassVar, Final

from msgspec.structs import astuple, replace

from covey.errors import PgmError
from covey.util.values import Value

from . import constants as c
from .checksum import checksum_of, word_sum
from .options import NakList, PacketOption, decode_options, encode_options

_HEADER: Final = struct.Struct("!HHBBH6sH")
_TYPE_MASK: Final = 0x0F
_NLA_HEAD: Final = struct.Struct("!HH")
_ADDRESS_SIZES: Final = {1: 4, 2: 16}
_FAMILIES: Final = {size: family for family, size in _ADDRESS_SIZES.items()}
_HALF: Final = 1 << 31
_NLA: Final = "NLA"
"""In a layout: a network layer address."""


class PacketHeader(Value):
    """The fields of the common header."""

    source_port: int
    """The first port in the packet; downstream it identifies the session, upstream it is the data's port."""
    destination_port: int
    type: int
    """One of the types in `constants`."""
    gsi: bytes
    """Global source identifier, 6 bytes."""
    flags: int = 0
    """The options byte without its lowest bit, which shows whether options follow."""
    tsdu_size: int = 0
    """Size of the data in bytes."""
    checksum: int = 0
    """The checksum as received; 0 if the packet has none."""

    @property
    def tsi(self) -> bytes:
        """The transport session: GSI and the source's port, 8 bytes."""
        port = self.destination_port if self.type in c.UPSTREAM_TYPES else self.source_port
        return self.gsi + port.to_bytes(2, "big")


def decode_header(data: bytes) -> PacketHeader:
    """Return the header at the start of `data`. Raises PgmError if it is too short or not version 0."""
    if len(data) < c.HEADER_SIZE:
        raise PgmError("shorter than a header", len(data))
    source, destination, kind, flags, checksum, gsi, size = _HEADER.unpack_from(data)
    if kind & ~_TYPE_MASK:
        raise PgmError(f"unknown version byte {kind:#04x}", 4)
    return PacketHeader(source, destination, kind, gsi, flags, size, checksum)


class _Body(Value):
    """The part after the header. The fields of the type-specific part come first, in the order of the packet."""

    layout: ClassVar[tuple[str, ...]] = ()
    """`struct` format characters, one per field, with `_NLA` for packed addresses."""


class Data(_Body):
    """ODATA or RDATA, or a parity packet of either kind."""

    layout: ClassVar = ("!II",)
    sequence: int
    trail: int
    tsdu: bytes = b""
    options: tuple[PacketOption, ...] = ()


class Nak(_Body):
    """A request for repair, or its confirmation."""

    layout: ClassVar = ("!I", _NLA, _NLA)
    sequence: int
    source: bytes
    """Packed address of the source."""
    group: bytes
    """Packed address of the group."""
    options: tuple[PacketOption, ...] = ()

    @property
    def sequences(self) -> tuple[int, ...]:
        """All sequence numbers, including those in the NAK list. Raises PgmError if the list is malformed."""
        others = NakList.find(self.options)
        return (self.sequence,) if others is None else (self.sequence, *others.sequences)


class Spm(_Body):
    """A source's window edges, and its address for NAKs."""

    layout: ClassVar = ("!III", _NLA)
    sequence: int
    """The SPM's own sequence number."""
    trail: int
    lead: int
    """trail - 1 if the window is empty."""
    nla: bytes
    """Packed address of the source."""
    options: tuple[PacketOption, ...] = ()


class Spmr(_Body):
    """A receiver's request for an SPM."""

    options: tuple[PacketOption, ...] = ()


class Ack(_Body):
    """The packets that a receiver has received."""

    layout: ClassVar = ("!II",)
    rx_max: int
    bitmap: int
    options: tuple[PacketOption, ...] = ()


class Poll(_Body):
    """A poll of all receivers whose random id matches."""

    layout: ClassVar = ("!IHH", _NLA, "!III")
    sequence: int
    round: int
    subtype: int
    """0 general, 1 designated local repairers only."""
    nla: bytes
    """Packed address for the answer."""
    back_off_us: int
    random: int
    mask: int
    options: tuple[PacketOption, ...] = ()


class Polr(_Body):
    """The answer to a POLL."""

    layout: ClassVar = ("!IHH",)
    sequence: int
    round: int
    reserved: int = 0
    options: tuple[PacketOption, ...] = ()


Body = Spm | Data | Nak | Spmr | Poll | Polr | Ack
_BODIES: Final[dict[int, Any]] = {
    c.ODATA: Data,
    c.RDATA: Data,
    c.NAK: Nak,
    c.NNAK: Nak,
    c.NCF: Nak,
    c.SPM: Spm,
    c.SPMR: Spmr,
    c.POLL: Poll,
    c.POLR: Polr,
    c.ACK: Ack,
}


class Packet(Value):
    """One decoded packet."""

    header: PacketHeader
    body: Body


def encode_packet(header: PacketHeader, body: Body) -> bytes:
    """Return the packet with its checksum; TSDU size and the presence of options come from `body`."""
    options = encode_options(body.options)
    tsdu = body.tsdu if isinstance(body, Data) else b""
    flags = header.flags | c.OPTIONS_PRESENT if options else header.flags
    ports = header.source_port, header.destination_port
    parts = [_HEADER.pack(*ports, header.type, flags, 0, header.gsi, len(tsdu))]
    fields = iter(astuple(body))
    for part in body.layout:
        if part is _NLA:
            parts.append(encode_nla(next(fields)))
        else:
            parts.append(struct.pack(part, *islice(fields, len(part) - 1)))
    packet = bytearray().join((*parts, options, tsdu))
    packet[c.CHECKSUM_OFFSET : c.CHECKSUM_OFFSET + 2] = checksum_of(word_sum(packet)).to_bytes(2, "big")
    return bytes(packet)


def decode_packet(data: bytes) -> Packet:
    """Decode exactly one packet. Raises PgmError if it is malformed or has an unknown type or a bad checksum.

    A checksum of zero (none) is accepted except for data, for which RFC 3208 requires one.
    """
    header = decode_header(data)
    kind: Any = _BODIES.get(header.type)
    if kind is None:
        raise PgmError(f"unknown type {header.type:#x}", 4)
    if header.checksum == 0:
        if header.type in (c.ODATA, c.RDATA):
            raise PgmError("data without a checksum", c.CHECKSUM_OFFSET)
    elif word_sum(data):
        raise PgmError("wrong checksum", c.CHECKSUM_OFFSET)
    fields, end = _decode_fields(kind, data)
    options: tuple[PacketOption, ...] = ()
    if header.flags & c.OPTIONS_PRESENT:
        options, end = decode_options(data, end)
        header = replace(header, flags=header.flags & ~c.OPTIONS_PRESENT)
    if len(data) - end != header.tsdu_size:
        raise PgmError(f"TSDU length {header.tsdu_size} where {len(data) - end} bytes are left", 5)
    if header.type in (c.ODATA, c.RDATA):
        return Packet(header, kind(*fields, bytes(data[end:]), options))
    if header.tsdu_size:
        raise PgmError("data after a control packet", end)
    return Packet(header, kind(*fields, options=options))


def _decode_fields(kind: Any, data: bytes) -> tuple[list[Any], int]:
    """Return the fields of the type-specific part, and where it ends."""
    fields: list[Any] = []
    offset = c.HEADER_SIZE
    for part in kind.layout:
        if part is _NLA:
            address, offset = decode_nla(data, offset)
            fields.append(address)
            continue
        end = offset + struct.calcsize(part)
        if end > len(data):
            raise PgmError(f"{kind.__name__} truncated", len(data))
        fields += struct.unpack_from(part, data, offset)
        offset = end
    return fields, offset


def encode_nla(address: bytes) -> bytes:
    """Encode a packed IPv4 or IPv6 address as an NLA of 8 or 20 bytes."""
    return _NLA_HEAD.pack(_FAMILIES[len(address)], 0) + address


def decode_nla(data: bytes, offset: int) -> tuple[bytes, int]:
    """Return the packed address at `offset`, and the offset after it.

    Raises:
        PgmError: the address is truncated, or its family is unknown.
    """
    start = offset + _NLA_HEAD.size
    if start > len(data):
        raise PgmError("address truncated", offset)
    family, _ = _NLA_HEAD.unpack_from(data, offset)
    size = _ADDRESS_SIZES.get(family)
    if size is None:
        raise PgmError(f"unknown address family {family}", offset)
    address = bytes(data[start : start + size])
    if len(address) != size:
        raise PgmError("address truncated", offset)
    return address, start + size


def pack_address(text: str) -> bytes:
    """Return the packed form of a numeric address, without an IPv6 scope."""
    return ip_address(text.partition("%")[0]).packed


def unpack_address(address: bytes) -> str:
    """Return the numeric form of a packed address."""
    return str(ip_address(address))


def unwrap(wire: int, reference: int) -> int:
    """Return the unbounded sequence nearest to `reference` whose low 32 bits are `wire` (section 5).

    Sequence numbers never wrap inside senders and receivers. The result may be negative if `reference` is small: such a
    packet is older than the stream's start. At a distance of exactly 2**31, the result is the older one.
    """
    distance = (wire - reference) & c.SEQUENCE_MASK
    return reference + distance - (c.SEQUENCE_MASK + 1 if distance >= _HALF else 0)


def precedes(first: int, second: int) -> bool:
    """Whether the 32-bit number `first` precedes `second`, allowing for wraparound."""
    return (first - second) & c.SEQUENCE_MASK >= _HALF
