"""Builds a sender's packets in runs (the hot path), and retains them for repairs.

A packet is `sport dport | 04 00 | checksum | GSI TSDU-length | sequence | trail | offset | stream bytes`.
Within a run, only the checksum, the sequence and the offset differ, so the other fields are packed and summed once.
"""

import struct
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from itertools import chain, repeat
from typing import Final

from msgspec import Struct

from . import constants as c
from .checksum import sums_of_payloads, word_sum
from .framing import Buffer, Stretch


class Run(Struct):
    """Consecutive ODATA packets in one buffer; all but the last have the same size."""

    first: int
    count: int
    data: bytes
    segment: int
    sent_at: float

    def packet(self, sequence: int) -> bytes:
        """Return the packet as it was sent."""
        start = (sequence - self.first) * self.segment
        return self.data[start : start + self.segment]


class TransmitWindow:
    """The runs from `trail` to `lead`, limited in bytes and seconds; the newest run is always kept.

    The time limit does not apply to a run if `is_awaited` is true for its last sequence.
    """

    def __init__(
        self, first: int, byte_count: int, seconds: float, is_awaited: Callable[[int], bool] = lambda _: False
    ) -> None:
        self._is_awaited = is_awaited
        self._limit = byte_count
        self._seconds = seconds
        self.byte_count = 0
        """Bytes currently stored."""
        self._runs: deque[Run] = deque()
        self._firsts: deque[int] = deque()
        self.trail = first
        """Oldest sequence that can be repaired; lead + 1 if there is none."""
        self.lead = first - 1
        """Newest sequence sent."""

    def append(self, run: Run) -> None:
        """Add the run after `lead`, and drop runs beyond the limits."""
        self._runs.append(run)
        self._firsts.append(run.first)
        self.byte_count += len(run.data)
        self.lead = run.first + run.count - 1
        runs = self._runs
        while len(runs) > 1:
            if self.byte_count <= self._limit and not self._has_expired(runs[0], run.sent_at):
                break
            self._drop()

    def expire(self, now: float) -> None:
        """Drop runs that are older than the time limit."""
        while self._runs and self._has_expired(self._runs[0], now):
            self._drop()

    def _has_expired(self, run: Run, now: float) -> bool:
        return run.sent_at + self._seconds < now and not self._is_awaited(run.first + run.count - 1)

    def _drop(self) -> None:
        run = self._runs.popleft()
        self._firsts.popleft()
        self.byte_count -= len(run.data)
        self.trail = run.first + run.count

    def find(self, sequence: int) -> bytes | None:
        """Return the ODATA packet with this sequence, or None if it was dropped."""
        if not self.trail <= sequence <= self.lead:
            return None
        return self._runs[bisect_right(self._firsts, sequence) - 1].packet(sequence)


_PACKET: Final = struct.Struct("!6sH6sHI4sH")
_PORTS: Final = struct.Struct("!HHBB")
_EDGE: Final = struct.Struct("!I")
_CHECKSUM: Final = struct.Struct("!H")
_TRAIL_OFFSET: Final = c.HEADER_SIZE + 4
_MODULUS: Final = 0xFFFF
_SWAP: Final = 256
"""Multiplying by this, modulo 65535, swaps the bytes."""


@lru_cache(maxsize=256)
def _splitter(capacity: int, count: int) -> struct.Struct:
    return struct.Struct(f"{capacity}s" * count)


class DataBuilder:
    """Builds the packets of one session."""

    def __init__(self, gsi: bytes, source_port: int, destination_port: int, tsdu: int) -> None:
        self._gsi = gsi
        self._prefix = _PORTS.pack(source_port, destination_port, c.ODATA, 0)
        self._fixed_sum = word_sum(self._prefix + gsi)
        self.capacity = tsdu - c.FRAMING_HEAD_SIZE
        """Number of stream bytes in a full packet."""

    def build(self, stretch: Stretch, first: int, trail: int, now: float) -> Run:
        """Return a run of packets with `stretch`, numbered from `first`."""
        capacity = self.capacity
        data = stretch.data
        edge = _EDGE.pack(trail & c.SEQUENCE_MASK)
        offsets = stretch.offsets(capacity)
        full = len(data) // capacity
        parts: Iterable[Buffer] = self._build_full(data, offsets[:full], first, edge) if full else ()
        if full < len(offsets):
            rest = data[full * capacity :] if full else data
            parts = chain(parts, self._build_short(rest, offsets[full], first + full, edge))
        packet = capacity + c.FRAMING_HEAD_SIZE + c.DATA_OVERHEAD
        return Run(first, len(offsets), b"".join(parts), packet, now)

    def _build_full(self, data: Buffer, offsets: list[int], sequence: int, edge: bytes) -> Iterable[bytes]:
        """Build the full packets, field by field."""
        capacity = self.capacity
        count = len(offsets)
        wires: Sequence[int] = range(sequence, sequence + count)
        if wires[-1] > c.SEQUENCE_MASK:
            wires = [wire & c.SEQUENCE_MASK for wire in wires]
        size = capacity + c.FRAMING_HEAD_SIZE
        # A 32-bit number equals the sum of its two words, because 2**16 is 1 modulo 65535.
        fixed = self._fixed_sum + word_sum(edge) + size
        totals = sums_of_payloads(data, capacity, count)
        checksums = [
            _MODULUS - (total * _SWAP + fixed + wire + offset) % _MODULUS
            for total, wire, offset in zip(totals, wires, offsets, strict=True)
        ]
        prefix = repeat(self._prefix)
        gsi = repeat(self._gsi)
        sizes = repeat(size)
        edges = repeat(edge)
        heads = map(_PACKET.pack, prefix, checksums, gsi, sizes, wires, edges, offsets, strict=False)
        return chain.from_iterable(zip(heads, _splitter(capacity, count).unpack_from(data), strict=True))

    def _build_short(self, payload: Buffer, offset: int, sequence: int, edge: bytes) -> tuple[bytes, Buffer]:
        size = len(payload) + c.FRAMING_HEAD_SIZE
        wire = sequence & c.SEQUENCE_MASK
        total = self._fixed_sum + word_sum(edge) + word_sum(payload)
        total = (total + size + wire + offset) % _MODULUS
        head = _PACKET.pack(self._prefix, _MODULUS - total, self._gsi, size, wire, edge, offset)
        return head, payload


def as_repair(packet: bytes, trail: int) -> bytes:
    """Return the RDATA packet for an ODATA packet, with its type, trail and checksum (RFC 1624) updated."""
    repair = bytearray(packet)
    edge = _EDGE.pack(trail & c.SEQUENCE_MASK)
    old = _CHECKSUM.unpack_from(packet, c.CHECKSUM_OFFSET)[0]
    old_edge = packet[_TRAIL_OFFSET : _TRAIL_OFFSET + 4]
    change = ((c.RDATA - c.ODATA) << 8) + word_sum(edge) - word_sum(old_edge)
    repair[c.TYPE_OFFSET] = c.RDATA
    repair[_TRAIL_OFFSET : _TRAIL_OFFSET + 4] = edge
    _CHECKSUM.pack_into(repair, c.CHECKSUM_OFFSET, _MODULUS - (_MODULUS - old + change) % _MODULUS)
    return bytes(repair)
