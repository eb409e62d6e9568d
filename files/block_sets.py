"""Sets of block numbers as the bits of an integer. A transfer may have millions, so each function makes few copies."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

SEGMENT = 8192
"""Blocks in a *segment*. A set that is kept in segments costs the same to change, however large the transfer is."""
_STEP = 2048
_STEP_MASK = (1 << _STEP) - 1


def set_of(numbers: Sequence[int]) -> int:
    """Return the set with these numbers."""
    if not numbers:
        return 0
    lowest = min(numbers)
    bits = bytearray((max(numbers) - lowest) // 8 + 1)
    for number in numbers:
        bits[(number - lowest) >> 3] |= 1 << ((number - lowest) & 7)
    return int.from_bytes(bits, "little") << lowest


def numbers_in(blocks: int) -> Iterator[int]:
    """Yield the numbers in a set, the lowest first."""
    base = 0
    while blocks:
        skipped = (blocks & -blocks).bit_length() - 1
        base += skipped
        blocks >>= skipped
        part = blocks & _STEP_MASK
        while part:
            yield base + (part & -part).bit_length() - 1
            part &= part - 1
        base += _STEP
        blocks >>= _STEP


def segments_of(blocks: int) -> dict[int, int]:
    """Return the segments of a set that are not empty, in order. Each counts from its first block, which is its key."""
    bits = blocks.to_bytes(blocks.bit_length() // 8 + 1, "little")
    size = SEGMENT // 8
    parts = ((8 * start, bits[start : start + size]) for start in range(0, len(bits), size))
    return {first: segment for first, part in parts if (segment := int.from_bytes(part, "little"))}


def joined(segments: Mapping[int, int]) -> int:
    """Reverse `segments_of`."""
    firsts = range(0, max(segments, default=0) + 1, SEGMENT)
    parts = (segments.get(first, 0).to_bytes(SEGMENT // 8, "little") for first in firsts)
    return int.from_bytes(b"".join(parts), "little")


def in_one_and_in_several(sets: Iterable[int]) -> tuple[int, int]:
    """Return the blocks that are in at least one of these sets, and those that are in at least two."""
    in_one = 0
    in_several = 0
    for blocks in sets:
        in_several |= in_one & blocks
        in_one |= blocks
    return in_one, in_several
