"""The option block after a packet's type-specific part, and the options (RFC 3208, sections 9 and 11).

::

     0                   1                   2                   3
    +---------------+---------------+-------------------------------+
    | OPT_LENGTH 0  |       4       |  length of the whole block    |
    +-+-------------+---------------+---------+-+---+-+-------------+
    |E| option type |    length     |reserved |F|OPX|U|  specific   |
    +-+-------------+---------------+---------+-+---+-+-------------+
    |                    value, length - 4 bytes                    |
    +---------------------------------------------------------------+

E marks the last option. Reserved bits are ignored and preserved: OpenPGM sends uninitialized memory in them.
"""

import struct
from collections.abc import Sequence
from typing import ClassVar, Final, Self

from msgspec.structs import astuple

from covey.errors import PgmError
from covey.util.values import Value

from . import constants as c

MAX_OPTIONS: Final = 16
_END: Final = 0x80
"""Bit of the type byte that marks the last option."""
_BLOCK_HEAD: Final = struct.Struct("!BBH")
_HEAD: Final = struct.Struct("!BBBB")
_U16: Final = struct.Struct("!H")


class PacketOption(Value):
    """One encoded option."""

    type: int
    """0x01 to 0x7f, without the end bit."""
    value: bytes = b""
    """The value after the four-byte header, up to 251 bytes."""
    specific: int = 0
    """The fourth byte: U bit and option-specific bits."""
    coding: int = 0
    """The third byte: reserved bits, F bit, OPX."""


def encode_options(options: Sequence[PacketOption]) -> bytes:
    """Return the whole block, including OPT_LENGTH; empty if there are no options."""
    if not options:
        return b""
    final = len(options) - 1
    parts = [b""]
    for index, option in enumerate(options):
        kind = option.type | _END if index == final else option.type
        head = _HEAD.pack(kind, _HEAD.size + len(option.value), option.coding, option.specific)
        parts += (head, option.value)
    body = b"".join(parts)
    return _BLOCK_HEAD.pack(0, _BLOCK_HEAD.size, _BLOCK_HEAD.size + len(body)) + body


def decode_options(data: bytes, offset: int) -> tuple[tuple[PacketOption, ...], int]:
    """Return the options of the block at `offset`, and the offset after the block.

    Raises:
        PgmError: the block is malformed.
    """
    if len(data) - offset < _BLOCK_HEAD.size:
        raise PgmError("option block truncated", offset)
    kind, length, total = _BLOCK_HEAD.unpack_from(data, offset)
    end = offset + total
    if kind or length != _BLOCK_HEAD.size or end > len(data):
        raise PgmError("bad OPT_LENGTH", offset)
    options: list[PacketOption] = []
    offset += length
    while not kind & _END:
        if len(options) == MAX_OPTIONS:
            raise PgmError("too many options", offset)
        if end - offset < _HEAD.size:
            raise PgmError("option truncated", offset)
        kind, length, coding, specific = _HEAD.unpack_from(data, offset)
        if length < _HEAD.size or offset + length > end:
            raise PgmError(f"option {kind & ~_END:#04x} with a bad length of {length}", offset)
        value = bytes(data[offset + _HEAD.size : offset + length])
        options.append(PacketOption(kind & ~_END, value, specific, coding))
        offset += length
    if offset != end:
        raise PgmError("options end before their block", offset)
    return tuple(options), end


def find_option(options: Sequence[PacketOption], kind: int) -> PacketOption | None:
    """Return the first option of type `kind`."""
    for option in options:
        if option.type == kind:
            return option
    return None


class OptionValue(Value):
    """The decoded value of one type of option: numbers, in the order of the fields."""

    kind: ClassVar[int]
    layout: ClassVar[struct.Struct]

    def to_option(self) -> PacketOption:
        """Return the wire form."""
        return PacketOption(self.kind, self.layout.pack(*astuple(self)))

    @classmethod
    def from_option(cls, option: PacketOption) -> Self:
        """Decode an option. Raises PgmError if the value has the wrong size."""
        return cls(*cls._numbers(option))

    @classmethod
    def _numbers(cls, option: PacketOption) -> tuple[int, ...]:
        if len(option.value) != cls.layout.size:
            raise PgmError(f"option {option.type:#04x} with {len(option.value)} bytes of value")
        return cls.layout.unpack(option.value)

    @classmethod
    def find(cls, options: Sequence[PacketOption]) -> Self | None:
        """Return the decoded first option of this type, or None. Raises PgmError if it is malformed."""
        option = find_option(options, cls.kind)
        return None if option is None else cls.from_option(option)


class Fragment(OptionValue):
    """OPT_FRAGMENT: this TSDU is a part of a larger APDU."""

    kind: ClassVar = 0x01
    layout: ClassVar = struct.Struct("!III")
    first: int
    """Sequence number of the APDU's first packet."""
    offset: int
    """Byte offset of this TSDU in the APDU."""
    size: int
    """Size of the whole APDU in bytes."""


class NakList(OptionValue):
    """OPT_NAK_LIST: additional sequence numbers, at most 62."""

    kind: ClassVar = 0x02
    sequences: tuple[int, ...]

    def to_option(self) -> PacketOption:
        """Return the wire form."""
        return PacketOption(self.kind, struct.pack(f"!{len(self.sequences)}I", *self.sequences))

    @classmethod
    def from_option(cls, option: PacketOption) -> Self:
        """Decode the option. Raises PgmError if it is malformed."""
        count, odd = divmod(len(option.value), 4)
        if odd or not 1 <= count <= c.MAX_NAK_LIST:
            raise PgmError(f"NAK list of {len(option.value)} bytes")
        return cls(struct.unpack(f"!{count}I", option.value))


class JoinOption(OptionValue):
    """OPT_JOIN: the oldest sequence that a late joiner may ask for."""

    kind: ClassVar = 0x03
    layout: ClassVar = struct.Struct("!I")
    minimum: int


class ParityParameters(OptionValue):
    """OPT_PARITY_PRM: the parity that a source offers. The flags are in the fourth byte."""

    kind: ClassVar = 0x08
    layout: ClassVar = struct.Struct("!I")
    flags: int
    """PARITY_PROACTIVE, PARITY_ON_DEMAND."""
    group_size: int

    def to_option(self) -> PacketOption:
        """Return the wire form."""
        return PacketOption(self.kind, self.layout.pack(self.group_size), self.flags)

    @classmethod
    def from_option(cls, option: PacketOption) -> Self:
        """Decode the option. Raises PgmError if it is malformed."""
        return cls(option.specific, *cls._numbers(option))


class ParityGroup(OptionValue):
    """OPT_PARITY_GRP: the number of the run of k parity packets that contains this one, above 0."""

    kind: ClassVar = 0x09
    layout: ClassVar = struct.Struct("!I")
    number: int


class FlowReport(OptionValue):
    """OPT_FLOW in an ACK: the progress of one of covey's receivers."""

    kind: ClassVar = c.OPT_FLOW
    layout: ClassVar = struct.Struct("!II")
    expected: int
    """The oldest sequence that it still lacks."""
    window: int
    """Number of packets beyond RX_MAX that its socket buffer can hold."""


class ParitySeen(OptionValue):
    """covey's option in parity NAKs and NCFs: the requester's number of parity packets, by group. `u16 tag | u8 ...`.

    The count includes packets that have arrived and those that have timed out. It lets the source determine,
    regardless of delays, whether it has already sent the ones that the requester still needs. The largest request
    for a group counts, not the sum. Other implementations ignore this option.
    """

    kind: ClassVar = 0x62
    tag: int
    """The requester's tag. The NCF echoes it, so that the requester can recognize and time the answer."""
    counts: tuple[int, ...]

    def to_option(self) -> PacketOption:
        """Return the wire form."""
        return PacketOption(self.kind, _U16.pack(self.tag) + bytes(self.counts))

    @classmethod
    def from_option(cls, option: PacketOption) -> Self:
        """Decode the option. Raises PgmError if it is malformed."""
        counts = option.value[_U16.size :]
        if not 1 <= len(counts) <= c.MAX_NAK_LIST + 1:
            raise PgmError(f"option PARITY_SEEN of {len(option.value)} bytes")
        return cls(_U16.unpack_from(option.value)[0], tuple(counts))
