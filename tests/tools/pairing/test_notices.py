"""The datagrams with which the two sides of a pairing announce themselves."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from covey.tools.pairing.notices import Notice, Side, decode, encode

NOTICE = Notice(Side.INVITING, "69", 26700)


def test_a_notice_has_its_documented_layout_and_may_grow():
    assert encode(NOTICE) == b"PAIR\x01\x45\x68\x4c"
    assert decode(encode(NOTICE) + b"more", "10.0.0.1") == replace(NOTICE, addresses=("10.0.0.1",))


@pytest.mark.parametrize("data", [b"", b"PAIR\x01\x45\x68", b"PAIR\x03\x45\x68\x4c", b"PAIR\x01\x45\0\0"])
def test_a_malformed_notice_is_ignored(data):
    assert decode(data, "10.0.0.1") is None


@given(st.binary(max_size=8))
def test_whatever_is_accepted_is_a_notice(tail):
    notice = decode(b"PAIR" + tail, "10.0.0.1")
    assert notice is None or encode(notice) == b"PAIR" + tail[:4]
