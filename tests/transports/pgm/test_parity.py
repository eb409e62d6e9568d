import itertools
import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from covey.transports.pgm.parity import (
    combine,
    encode_parity,
    interpolate,
    log_of_distances,
    max_parity_packets,
    multiplication_table,
    power,
    recover,
    weights,
)


@given(st.sampled_from([2, 4, 8]), st.booleans(), st.integers(0, 2**32))
def test_lost_packets_are_recovered(k: int, varying: bool, seed: int) -> None:
    draw = random.Random(seed)
    tsdus = [draw.randbytes(draw.randrange(40) if varying else 30) for _ in range(k)]
    gone = draw.sample(range(k), draw.randrange(1, k + 1))
    indices = draw.sample(range(max_parity_packets(k)), len(gone))
    parity, differs = encode_parity(tsdus, indices)
    data = {index: tsdu for index, tsdu in enumerate(tsdus) if index not in gone}
    found = recover(data, dict(zip(indices, parity, strict=True)), k, varying=differs)
    assert found == {index: tsdus[index] for index in gone}


def test_only_differing_lengths_cost_two_bytes() -> None:
    (same,), differs = encode_parity([b"abc", b"def"], [0])
    assert (len(same), differs) == (3, False)
    (other,), differs = encode_parity([b"abc", b"de"], [0])
    assert (len(other), differs) == (5, True)


@pytest.mark.parametrize(
    ("data", "parity", "varying"),
    [
        ({0: b"abc"}, {}, False),  # not enough
        ({0: b"abc"}, {0: b"a"}, False),  # shorter than the data
        ({0: b"abc"}, {0: b""}, True),  # no room for a length
        ({0: b"a"}, {0: b"a\xff\xff"}, True),  # an impossible length
    ],
)
def test_mismatched_parity_recovers_nothing(
    data: dict[int, bytes], parity: dict[int, bytes], varying: bool
) -> None:
    assert recover(data, parity, 2, varying=varying) is None


def test_parity_of_differing_sizes_recovers_nothing() -> None:
    assert recover({}, {0: b"aaa", 1: b"aaaa"}, 2, varying=False) is None


def slow_multiply(left: int, right: int) -> int:
    """Carry-less multiplication and long division by 0x11d: no tables, no logarithms."""
    product = 0
    for bit in range(8):
        if right >> bit & 1:
            product ^= left << bit
    for bit in range(14, 7, -1):
        if product >> bit & 1:
            product ^= 0x11D << (bit - 8)
    return product


def slow_inverse(value: int) -> int:
    return next(number for number in range(1, 256) if slow_multiply(value, number) == 1)


def slow_power(exponent: int) -> int:
    result = 1
    for _ in range(exponent):
        result = slow_multiply(result, 2)
    return result


def generator(k: int, n: int) -> list[list[int]]:
    """V(k,k)^-1 x V(k,n) by Gaussian elimination, v(i, j) = 2^(i * j): a literal implementation of RFC 5510."""
    rows = [[slow_power(i * j) for j in range(n)] for i in range(k)]
    for column in range(k):
        pivot = next(row for row in range(column, k) if rows[row][column])
        rows[column], rows[pivot] = rows[pivot], rows[column]
        inverse = slow_inverse(rows[column][column])
        rows[column] = [slow_multiply(inverse, value) for value in rows[column]]
        for row in range(k):
            if row != column and (factor := rows[row][column]):
                rows[row] = [
                    value ^ slow_multiply(factor, other)
                    for value, other in zip(rows[row], rows[column], strict=True)
                ]
    return rows


def test_products_agree_with_carryless_multiplication() -> None:
    for left in range(256):
        assert multiplication_table(left) == bytes(slow_multiply(left, right) for right in range(256))


def test_distances_are_multiplied_by_their_logarithms() -> None:
    draw = random.Random(1)
    for _ in range(50):
        point, *others = draw.sample(range(256), 20)
        product = 1
        for other in others:
            product = slow_multiply(product, point ^ other)
        assert power(log_of_distances(point, others)) == product


def test_the_generator_of_the_field_has_full_order() -> None:
    assert len({power(exponent) for exponent in range(255)}) == 255


@pytest.mark.parametrize(("k", "n"), [(2, 6), (4, 9), (8, 20), (16, 32)])
def test_the_weights_are_the_columns_of_the_generator_matrix(k: int, n: int) -> None:
    matrix = generator(k, n)
    for column in range(k, n):
        assert weights(tuple(range(k)), column) == tuple(row[column] for row in matrix)


@pytest.mark.parametrize(("k", "n"), [(2, 5), (4, 7)])
def test_any_k_symbols_give_the_rest(k: int, n: int) -> None:
    draw = random.Random(k)
    data = [draw.randbytes(20) for _ in range(k)]
    code = dict(enumerate(data + interpolate(dict(enumerate(data)), range(k, n), 20)))
    for chosen in itertools.combinations(range(n), k):
        others = [index for index in range(n) if index not in chosen]
        found = interpolate({index: code[index] for index in chosen}, others, 20)
        assert found == [code[index] for index in others]


@settings(max_examples=30)
@given(st.sampled_from([16, 64, 128]), st.integers(1, 16), st.integers(0, 2**32))
def test_large_groups_lose_and_recover(k: int, lost: int, seed: int) -> None:
    draw = random.Random(seed)
    data = dict(enumerate(draw.randbytes(9) for _ in range(k)))
    parity = interpolate(data, range(k, k + lost), 9)
    gone = draw.sample(range(k), lost)
    known = {index: symbol for index, symbol in data.items() if index not in gone}
    known.update((k + index, symbol) for index, symbol in enumerate(parity))
    assert interpolate(known, gone, 9) == [data[index] for index in gone]


def test_short_symbols_count_as_padded() -> None:
    assert combine([b"\x01", b"\x02\x03"], [1, 1], 2) == b"\x03\x03"
