"""Decodes runs of data packets without options: the receiver's hot path.

Many datagrams arrive in one buffer (UDP_GRO). Those of one size are decoded by columns, so that the loop over packets
runs in C: all sequences together, all payloads together. Their checksums are also verified together: a valid packet
sums to zero, so a run of them does too. If it does not, each packet is checked separately.
"""

import struct
from collections.abc import Sequence
from functools import lru_cache
from itertools import pairwise
from typing import Final

from msgspec import Struct

from . import constants as c
from .checksum import are_intact, word_sum

PLAIN: Final = struct.Struct("!6sH6sHIIH")
PLAIN_SIZE: Final = c.DATA_OVERHEAD + c.FRAMING_HEAD_SIZE
_FIELDS: Final = 8
"""Number of unpacked fields per packet."""
_PLAIN_HEADS: Final = (bytes((c.ODATA, 0)), bytes((c.RDATA, 0)))


class PlainRun(Struct):
    """Packets of one session and type, in the order of arrival."""

    head: bytes
    """Ports, type and options bytes: 6 bytes."""
    gsi: bytes
    sequences: Sequence[int]
    offsets: Sequence[int]
    payloads: Sequence[bytes]
    """The stream bytes of each packet."""
    trail: int
    """The trailing edge in the last packet."""

    @property
    def is_repair(self) -> bool:
        """Whether the packets are RDATA."""
        return self.head[c.TYPE_OFFSET] == c.RDATA

    @property
    def in_order(self) -> bool:
        """Whether the sequences are consecutive."""
        sequences = self.sequences
        first = sequences[0]
        last = sequences[-1]
        if last - first == len(sequences) - 1 and sequences == tuple(range(first, last + 1)):
            return True
        # The numbers may have wrapped around, which takes longer to check.
        return all((sequence - first) & c.SEQUENCE_MASK == index for index, sequence in enumerate(sequences))

    def stretches(self) -> list[PlainRun]:
        """Return the run split into parts with consecutive sequences."""
        if self.in_order:
            return [self]
        sequences = self.sequences
        count = len(self.sequences)
        breaks = [
            index
            for index, (before, after) in enumerate(pairwise(sequences), 1)
            if (after - before) & c.SEQUENCE_MASK != 1
        ]
        return [self.part(begin, end) for begin, end in zip([0, *breaks], [*breaks, count], strict=True)]

    def part(self, begin: int, end: int) -> PlainRun:
        """Return the packets from index `begin` up to but excluding `end`."""
        piece = slice(begin, end)
        sequences = self.sequences[piece]
        offsets = self.offsets[piece]
        payloads = self.payloads[piece]
        return PlainRun(self.head, self.gsi, sequences, offsets, payloads, self.trail)

    @property
    def start(self) -> int:
        """Position of the first message boundary in the joined payloads, or -1."""
        filled = 0
        for offset, payload in zip(self.offsets, self.payloads, strict=True):
            if offset <= len(payload):
                return filled + offset
            filled += len(payload)
        return -1

    def tsdus(self) -> list[bytes]:
        """Return the whole TSDUs, including libzmq's offsets."""
        pack = c.FRAMING_HEAD.pack
        return [pack(offset) + payload for offset, payload in zip(self.offsets, self.payloads, strict=True)]


def scan_plain(data: bytes, position: int, step: int) -> tuple[PlainRun, int] | None:
    """Return the run of packets at `position`, of `step` bytes each, and where it ends.

    The last may be shorter. Returns None if the packet at `position` is of another kind, malformed, or has a bad
    checksum.
    """
    end = len(data)
    if end - position < PLAIN_SIZE:
        return None
    if data[position + c.TYPE_OFFSET : position + c.CHECKSUM_OFFSET] not in _PLAIN_HEADS:
        return None
    kinds = data[position + c.TYPE_OFFSET : end : step]
    same_kind = len(kinds) - len(kinds.lstrip(kinds[:1]))
    count = min((end - position) // step, same_kind)
    if count > 1 and step >= PLAIN_SIZE:
        run = _scan_columns(data, position, step, count)
        if run is not None:
            return run, position + step * count
    return _scan_one(data[position : min(position + step, end)], position)


def _scan_columns(data: bytes, position: int, step: int, count: int) -> PlainRun | None:
    size = step - c.DATA_OVERHEAD
    fields = _columns(step, count).unpack_from(data, position)
    heads, checksums, sessions, sizes, sequences, trails, offsets, payloads = (
        fields[field::_FIELDS] for field in range(_FIELDS)
    )
    head = heads[0]
    gsi = sessions[0]
    if heads.count(head) != count or sessions.count(gsi) != count or sizes.count(size) != count:
        return None
    if 0 in checksums or not are_intact(data, position, step, count):
        return None
    return PlainRun(head, gsi, sequences, offsets, payloads, trails[-1])


def _scan_one(packet: bytes, position: int) -> tuple[PlainRun, int] | None:
    if len(packet) < PLAIN_SIZE:
        return None
    head, checksum, gsi, size, sequence, trail, offset = PLAIN.unpack_from(packet)
    if size != len(packet) - c.DATA_OVERHEAD or not checksum or word_sum(packet):
        return None
    run = PlainRun(head, gsi, (sequence,), (offset,), (packet[PLAIN_SIZE:],), trail)
    return run, position + len(packet)


@lru_cache(maxsize=128)
def _columns(step: int, count: int) -> struct.Struct:
    return struct.Struct("!" + f"{PLAIN.format[1:]}{step - PLAIN_SIZE}s" * count)
