"""Sets of block numbers as the bits of an integer. A transfer may have millions, so each function makes few copies."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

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


def in_one_and_in_several(sets: Iterable[int]) -> tuple[int, int]:
    """Return the blocks that are in at least one of these sets, and those that are in at least two."""
    in_one = 0
    in_several = 0
    for blocks in sets:
        in_several |= in_one & blocks
        in_one |= blocks
    return in_one, in_several
