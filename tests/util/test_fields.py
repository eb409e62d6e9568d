import pytest

from covey.errors import ProtocolError
from covey.util.fields import Fields


def test_fields_are_read_in_order() -> None:
    fields = Fields(b"head\x01\x02abc\x00\x01d\x00\x00\x00\x02\xff", "a message", 4)
    assert fields.number(1) == 1
    assert fields.take(4) == b"\x02abc"
    assert fields.text(2) == "d"
    assert fields.count(4, 2) == 2
    assert fields.left == 1


@pytest.mark.parametrize("size", [1, 2, 4])
def test_a_truncated_overlong_or_non_utf8_string_is_refused(size: int) -> None:
    length = (3).to_bytes(size, "big")
    assert Fields(length + b"abc", "x").text(size) == "abc"
    for data, limit in ((b"", 300), (length, 300), (length + b"ab", 300), (length + b"abc", 2)):
        with pytest.raises(ProtocolError, match="x "):
            Fields(data, "x").text(size, limit)
    with pytest.raises(ProtocolError, match="not valid UTF-8"):
        Fields(length + b"\xff\xff\xff", "x").text(size)


def test_a_count_beyond_its_limit_is_refused() -> None:
    with pytest.raises(ProtocolError, match="a count of 3; at most 2"):
        Fields(b"\0\3", "x").count(2, 2)
