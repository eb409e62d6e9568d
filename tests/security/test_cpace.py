"""CPace by the test vectors of its draft (appendix B.1), and with wrong codes and shares."""

from __future__ import annotations

import os

import pytest

from covey.security.cpace import CodeExchange

CHANNEL = b"\x0bA_initiator\x0bB_responder"
SESSION = bytes.fromhex("7e4b4791d6a8ef019b936c79fb7f2c57")
SECRET_A = bytes.fromhex("21b4f4bd9e64ed355c3eb676a28ebedaf6d8f17bdc365995b319097153044080")
SECRET_B = bytes.fromhex("848b0779ff415f0af4ea14df9dd1d3c29ac41d836c7808896c4eba19c51ac40a")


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


@pytest.mark.parametrize("share", [bytes(32), b"\x01" + bytes(31), b"", bytes(33)])
def test_invalid_shares_give_no_key(share):
    assert CodeExchange(b"code", b"", b"", SECRET_A).key(share, is_initiator=True) is None
