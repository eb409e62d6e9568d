"""The Internet checksum of PGM packets: fast in pure Python, and faster for many packets in bulk.

The ones' complement sum of 16-bit words equals the whole packet, read as one number, modulo 65535, because 2**16 is 1
modulo 65535. Reading it as a little-endian number is faster, and swaps the bytes of the sum (RFC 1071 section 2);
multiplying by 256 swaps them back. Folding the number in halves first (2**5824, 2**2912 and 2**1456 are 1 as well)
saves most of the division: 1.7 microseconds for 1428 bytes instead of 13 for a sum over words.

In bulk, numpy is ten times as fast as Python's integers. The owner of the sockets loads it and passes it
to `use_numpy`, because importing it here would block a stream. Both implementations return numbers that are equal
modulo 65535.
"""

import struct
from collections.abc import Iterable
from functools import lru_cache
from itertools import repeat
from operator import add
from types import ModuleType
from typing import Any, Final, Literal

_MODULUS: Final = 0xFFFF
_LOW_5824 = (1 << 5824) - 1
_LOW_2912 = (1 << 2912) - 1
_LOW_1456 = (1 << 1456) - 1
_FOLDABLE: Final = 256
"""Up to this many bytes, the plain division is faster."""
_PIECE: Final = 358
"""Number of bytes read as one integer, which must be even. Smaller pieces need more calls, larger ones a longer
division.
"""
_FOLD: Final = 1440
"""Number of bits to fold by: a multiple of 16, and about half the width of a sum."""
_LOW: Final = (1 << _FOLD) - 1

_LITTLE: Final[Literal["little"]] = "little"

_numpy: Any = None


def word_sum(data: bytes | bytearray | memoryview) -> int:
    """Return the sum of the 16-bit words of `data` modulo 65535; an odd trailing byte is the high byte of its word.

    It is 0 for a packet with a correct checksum.
    """
    number = int.from_bytes(data, "little")
    if len(data) > _FOLDABLE:
        number = (number >> 5824) + (number & _LOW_5824)
        number = (number >> 2912) + (number & _LOW_2912)
        number = (number >> 1456) + (number & _LOW_1456)
    return (number % _MODULUS << 8) % _MODULUS


def checksum_of(total: int) -> int:
    """Return the checksum field for the word sum `total` of a packet whose field is zero: 1 to 0xffff."""
    return _MODULUS - total % _MODULUS


def use_numpy(numpy: ModuleType | None) -> None:
    """Compute sums with numpy from now on, or with Python integers if None is passed."""
    global _numpy
    _numpy = numpy


def sums_of_payloads(data: bytes | memoryview, size: int, count: int) -> list[int]:
    """Return the little-endian word sums, modulo 65535, of the first `count` payloads of `size` bytes."""
    numpy = _numpy
    if numpy is None or size % 2 or count == 1:
        return _sums_by_pieces(data, size, count)
    words = numpy.frombuffer(data, "<u2", size * count // 2).reshape(count, -1)
    # 32 bits are enough for the sum of 128 KiB, twice the largest datagram.
    sums: list[int] = numpy.add.reduce(words, 1, numpy.uint32).tolist()
    return sums


def are_intact(data: bytes, begin: int, size: int, count: int) -> bool:
    """Whether all `count` packets of `size` bytes have correct checksums, in which case their total sum is zero."""
    numpy = _numpy
    if numpy is None or size % 4:
        packets = _splitter(size, size, count).unpack_from(data, begin)
        return not sum(map(int.from_bytes, packets, repeat(_LITTLE))) % _MODULUS
    words = numpy.frombuffer(data, "<u4", size * count // 4, begin)
    return not int(numpy.add.reduce(words, 0, numpy.uint64)) % _MODULUS


def _sums_by_pieces(data: bytes | memoryview, size: int, count: int) -> list[int]:
    """Sum each payload in pieces and fold the sum, which is faster than dividing whole payloads."""
    pieces = _splitter(size, _PIECE, count).unpack_from(data)
    per_payload = len(pieces) // count
    numbers = list(map(int.from_bytes, pieces, repeat(_LITTLE)))
    sums: Iterable[int] = numbers[::per_payload]
    for piece in range(1, per_payload):
        sums = map(add, sums, numbers[piece::per_payload], strict=False)
    return [((number >> _FOLD) + (number & _LOW)) % _MODULUS for number in sums]


@lru_cache(maxsize=256)
def _splitter(size: int, piece: int, count: int) -> struct.Struct:
    """Return the `Struct` that splits `count` packets of `size` bytes into pieces."""
    sizes = (min(piece, size - begin) for begin in range(0, size, piece))
    return struct.Struct("".join(f"{length}s" for length in sizes) * count)
