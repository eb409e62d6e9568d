"""Parity of transmission groups: a Reed-Solomon erasure code over their TSDUs (RFC 3208 section 11).

TSDUs of different lengths are padded with zeros to the longest, and their two-byte length is appended after
the padding; the parity packet then has OPTIONS_VAR_PKTLEN and is two bytes longer than the longest TSDU.

The code is the systematic Reed-Solomon erasure code of RFC 3208, section 11, and RFC 5510. Its generator is the
Vandermonde matrix v(i, j) = 2**(i * j), multiplied by the inverse of its first k columns. Column by column, this
amounts to interpolation: symbol j is the value at 2**j of the polynomial of degree below k that takes the k data
symbols at 2**0 to 2**(k - 1). So any k symbols determine all others, by Lagrange interpolation. The field has 256
elements and the polynomial 0x11d.
"""

from collections.abc import Mapping, Sequence
from functools import cache, lru_cache
from typing import Final

_POLYNOMIAL: Final = 0x11D
_ORDER: Final[int] = 255


def _tables() -> tuple[list[int], list[int]]:
    exponential = [0] * (2 * _ORDER)
    logarithm = [0] * 256
    value = 1
    for exponent in range(_ORDER):
        exponential[exponent] = value
        exponential[exponent + _ORDER] = value
        logarithm[value] = exponent
        value <<= 1
        if value & 0x100:
            value ^= _POLYNOMIAL
    return exponential, logarithm


_EXPONENTIAL, _LOGARITHM = _tables()


def power(exponent: int) -> int:
    """Return 2 to the `exponent`."""
    return _EXPONENTIAL[exponent % _ORDER]


@cache
def multiplication_table(factor: int) -> bytes:
    """Return the 256 products of `factor`, for `bytes.translate`, which multiplies a whole packet in one C call."""
    if not factor:
        return bytes(256)
    exponential = _EXPONENTIAL
    shift = _LOGARITHM[factor]
    return bytes([0, *[exponential[shift + logarithm] for logarithm in _LOGARITHM[1:]]])


def log_of_distances(point: int, others: Sequence[int]) -> int:
    """Return the logarithm of the product of `point` minus each of `others`, none of which equals it."""
    logarithm = _LOGARITHM
    return sum([logarithm[point ^ other] for other in others]) % _ORDER


@lru_cache(maxsize=4096)
def weights(known: tuple[int, ...], wanted: int) -> tuple[int, ...]:
    """Return the factor of each known symbol in the symbol with index `wanted`, which is not among them."""
    point = power(wanted)
    distances = [log_of_distances(point, (power(index),)) for index in known]
    numerator = sum(distances)
    return tuple(
        power(numerator - distance - among)
        for distance, among in zip(distances, _distances_among(known), strict=True)
    )


@lru_cache(maxsize=256)
def _distances_among(known: tuple[int, ...]) -> tuple[int, ...]:
    """Return for each known point the logarithm of the product of its distances from the others."""
    points = [power(index) for index in known]
    return tuple(
        log_of_distances(point, points[:index] + points[index + 1 :]) for index, point in enumerate(points)
    )


def combine(symbols: Sequence[bytes], factors: Sequence[int], size: int) -> bytes:
    """Return the sum of symbols times factors, `size` bytes; shorter symbols are treated as zero-padded."""
    total = 0
    for symbol, factor in zip(symbols, factors, strict=True):
        product = symbol.translate(multiplication_table(factor)) if factor != 1 else symbol
        total ^= int.from_bytes(product, "little")
    return total.to_bytes(size, "little")


def interpolate(known: Mapping[int, bytes], wanted: Sequence[int], size: int) -> list[bytes]:
    """Return the symbols with the indices `wanted` from exactly k known ones."""
    indices = tuple(known)
    symbols = list(known.values())
    return [combine(symbols, weights(indices, index), size) for index in wanted]


_LENGTH: Final = 2


def max_parity_packets(group_size: int) -> int:
    """Return how many distinct parity packets a group can have: 255 minus its size."""
    return _ORDER - group_size


def encode_parity(tsdus: Sequence[bytes], indices: Sequence[int]) -> tuple[list[bytes], bool]:
    """Return the parity TSDUs with `indices` (from 0), and whether the data have different lengths."""
    size = max(map(len, tsdus))
    varying = any(len(tsdu) != size for tsdu in tsdus)
    if varying:
        tsdus = [_pad(tsdu, size) for tsdu in tsdus]
        size += _LENGTH
    first = len(tsdus)
    return interpolate(dict(enumerate(tsdus)), [first + index for index in indices], size), varying


def _pad(tsdu: bytes, size: int) -> bytes:
    return tsdu.ljust(size, b"\0") + len(tsdu).to_bytes(_LENGTH, "big")


def recover(
    data: Mapping[int, bytes], parity: Mapping[int, bytes], group_size: int, *, varying: bool
) -> dict[int, bytes] | None:
    """Return the missing TSDUs of a group by index; data and parity must together have at least `group_size` packets.

    `varying` is the parity packets' OPTIONS_VAR_PKTLEN. Returns None if the parity does not match this data because it
    is forged or has a different size.
    """
    wanted = [index for index in range(group_size) if index not in data]
    chosen = dict(list(parity.items())[: len(wanted)])
    sizes = set(map(len, chosen.values()))
    if len(sizes) != 1 or len(chosen) < len(wanted):
        return None
    size = sizes.pop()
    room = size - _LENGTH if varying else size
    if room < 0 or any(len(tsdu) > room for tsdu in data.values()):
        return None
    known = {index: _pad(tsdu, room) if varying else tsdu for index, tsdu in data.items()}
    known.update((group_size + index, tsdu) for index, tsdu in chosen.items())
    symbols = dict(zip(wanted, interpolate(known, wanted, size), strict=True))
    return _strip(symbols, room) if varying else symbols


def _strip(symbols: Mapping[int, bytes], room: int) -> dict[int, bytes] | None:
    result: dict[int, bytes] = {}
    for index, symbol in symbols.items():
        length = int.from_bytes(symbol[room:], "big")
        if length > room or any(symbol[length:room]):
            return None
        result[index] = symbol[:length]
    return result
