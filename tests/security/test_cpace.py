"""CPace by the test vectors of its draft (appendix B.1), and with wrong codes and shares."""

import os
import random

import pytest
from nacl import bindings

from covey.security import cpace
from covey.security.cpace import CodeExchange
from covey.security.sodium import shared_secret

CHANNEL = b"\x0bA_initiator\x0bB_responder"
SESSION = bytes.fromhex("7e4b4791d6a8ef019b936c79fb7f2c57")
SECRET_A = bytes.fromhex("21b4f4bd9e64ed355c3eb676a28ebedaf6d8f17bdc365995b319097153044080")
SECRET_B = bytes.fromhex("848b0779ff415f0af4ea14df9dd1d3c29ac41d836c7808896c4eba19c51ac40a")
SCALAR = bytes.fromhex("af46e36bf0527c9d3b16154b82465edd62144c0ac1fc5a18506a2244ba449aff")
LOW_ORDER = [
    "0000000000000000000000000000000000000000000000000000000000000000",
    "0100000000000000000000000000000000000000000000000000000000000000",
    "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "e0eb7a7c3b41b8ae1656e3faf19fc46ada098deb9c32b1fd866205165f49b800",
    "5f9c95bca3508c24b1d0b1559c83ef5b04445cc4581c8e86d8224eddd09f1157",
    "edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
]
"""The points u0 to u5 and u7 of appendix B.1.10."""
WITH_HIGH_BIT = [
    (
        "daffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
        "d8e2c776bbacd510d09fd9278b7edcd25fc5ae9adfba3b6e040e8d3b71b21806",
    ),
    (
        "dbffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
        "c85c655ebe8be44ba9c0ffde69f2fe10194458d137f09bbff725ce58803cdb38",
    ),
    (
        "d9ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
        "db64dafa9b8fdd136914e61461935fe92aa372cb056314e1231bc4ec12417456",
    ),
    (
        "cdeb7a7c3b41b8ae1656e3faf19fc46ada098deb9c32b1fd866205165f49b880",
        "e062dcd5376d58297be2618c7498f55baa07d7e03184e8aada20bca28888bf7a",
    ),
    (
        "4c9c95bca3508c24b1d0b1559c83ef5b04445cc4581c8e86d8224eddd09f11d7",
        "993c6ad11c4c29da9a56f7691fd0ff8d732e49de6250b6c2e80003ff4629a175",
    ),
]
"""The other five, which have low order only if bit 255 is not ignored, and their products with `SCALAR`."""


def test_shares_and_key_match_the_draft():
    first = CodeExchange(b"Password", CHANNEL, SESSION, SECRET_A)
    second = CodeExchange(b"Password", CHANNEL, SESSION, SECRET_B)
    assert first.share.hex() == "1d13c89278cdadd826f6d8d7f887701430f8380ddc17611cdd6dc989ce0c9f32"
    assert second.share.hex() == "248cccf6d5cdc3646f0ad593f9e6cef4e69d4945f8372e623512ecea32185623"
    expected = (
        "6e19b875f7a561d6b3ca3dbb9ef42ac55de3e717881018204b8922b4d5e53bb2"
        "aa82c300bea7b65d2b671da71922ddf6472301b79bc270adfa8bf413285f2263"
    )
    assert first.key(second.share, is_initiator=True, ours=b"ADa", theirs=b"ADb").hex() == expected
    assert second.key(first.share, is_initiator=False, ours=b"ADb", theirs=b"ADa").hex() == expected


def test_other_codes_channels_and_sessions_yield_different_keys():
    def key(code, channel=b"c", session=b"s"):
        one = CodeExchange(b"42-acorn-atlas", b"c", b"s", SECRET_A)
        other = CodeExchange(code, channel, session, SECRET_B)
        return one.key(other.share, is_initiator=True), other.key(one.share, is_initiator=False)

    ours, theirs = key(b"42-acorn-atlas")
    assert ours == theirs
    for wrong in (
        key(b"42-acorn-autumn"),
        key(b"42-acorn-atlas", b"d"),
        key(b"42-acorn-atlas", session=b"t"),
    ):
        assert wrong[0] != wrong[1]


def test_long_codes_work():
    one, other = (CodeExchange(b"x" * 300, b"", b"", os.urandom(32)) for _ in range(2))
    assert one.key(other.share, is_initiator=True) == other.key(one.share, is_initiator=False)


@pytest.mark.parametrize("is_initiator", [True, False])
@pytest.mark.parametrize("share", [*LOW_ORDER, "", "09" * 31, "09" * 33])
def test_invalid_shares_give_no_key(share, is_initiator):
    assert (
        CodeExchange(b"code", b"", b"", SCALAR).key(bytes.fromhex(share), is_initiator=is_initiator) is None
    )


@pytest.mark.parametrize(("share", "product"), WITH_HIGH_BIT)
def test_the_highest_bit_of_a_share_is_ignored(share, product):
    assert shared_secret(SCALAR, bytes.fromhex(share)).hex() == product
    assert CodeExchange(b"code", b"", b"", SCALAR).key(bytes.fromhex(share), is_initiator=True) is not None


def test_a_share_is_x25519_of_the_generator_for_any_scalar():
    numbers = random.Random(1)
    for secret in (bytes(32), b"\xff" * 32, *(numbers.randbytes(32) for _ in range(50))):
        code = numbers.randbytes(8)
        times_eight = cpace._generator_times_eight(code, b"", b"")
        point = bindings.crypto_scalarmult_ed25519_noclamp(cpace._inverse_of_eight(), times_eight)
        generator = bindings.crypto_sign_ed25519_pk_to_curve25519(point)
        assert CodeExchange(code, b"", b"", secret).share == shared_secret(secret, generator)


def test_only_the_public_share_passes_through_the_variable_time_conversion(monkeypatch):
    convert = bindings.crypto_sign_ed25519_pk_to_curve25519
    points = []
    monkeypatch.setattr(
        bindings, "crypto_sign_ed25519_pk_to_curve25519", lambda point: points.append(point) or convert(point)
    )
    share = CodeExchange(b"code", b"", b"", SCALAR).share
    assert [*map(convert, points)] == [share]
