"""Every value has a bounded JSON form."""

import json
import random
import struct
import sys
import tracemalloc

import msgspec
import numpy
import pytest

from covey.errors import InvalidValue
from covey.mesh.values import arrays, json_values
from covey.mesh.values.codec import Encoding, decode_value, encode_value
from covey.mesh.values.json_values import to_builtins, to_json, to_payload, value_payload

VALUES = [
    ({"steps": 3}, {"steps": 3}),
    (None, None),
    (float("nan"), None),
    ([b"\xff"], ["/w=="]),
    ({1: "a"}, {"1": "a"}),
    ({(0, 1): "wall", None: [{True: 1}]}, {"[0,1]": "wall", "null": [{"true": 1}]}),
    (numpy.arange(4).reshape(2, 2), [[0, 1], [2, 3]]),
    (numpy.array(2.5), 2.5),
    (numpy.fft.fft([1.0, 2.0]), ["(3+0j)", "(-1+0j)"]),
    (numpy.ones(1, [("a", "u1"), ("b", "f4", (2,))]), [[1, [1.0, 1.0]]]),
    (numpy.array(["2026-01-02"], "M8[D]"), ["2026-01-02"]),
    (numpy.zeros((0, 1080, 1920)), []),
    ({"frame": numpy.zeros((1080, 1920, 3), "u1")}, {"frame": "array of 1080x1920x3 uint8"}),
]


@pytest.mark.parametrize(("value", "expected"), VALUES)
def test_all_entry_points_give_the_same_json(value, expected):
    encoded = encode_value(value)
    assert to_json(*encoded) == to_payload(*encoded) == value_payload(decode_value(*encoded))
    assert json.loads(to_json(*encoded)) == expected


@pytest.mark.parametrize(
    ("encoding", "data", "expected"),
    [
        (Encoding.JSON, b'{\r\n "a": 1.50\n}\n', b'{"a":1.50}'),
        (Encoding.ANY, b"21.5\n", b"21.5"),
        (Encoding.JSON, b'0}\n\ndata: {"a":1', b'"0}\\n\\ndata: {\\"a\\":1"'),
        (Encoding.JSON, b'"a\nb"', b'"\\"a\\nb\\""'),
        (Encoding.JSON, b"", b'""'),
        (Encoding.JSON, b'"\xff"', None),
        (Encoding.JSON, b"[" * 5000, b'"' + b"[" * 5000 + b'"'),
        (Encoding.TEXT, b"1", b'"1"'),
        (Encoding.BYTES, b"\xff", None),
    ],
    ids=range(9),
)
def test_text_never_becomes_structure(encoding, data, expected):
    assert to_json(encoding, data) == expected
    assert to_payload(encoding, data) == data


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xc1",
        b"\x91" * 100_000 + b"\0",
        encode_value(numpy.full(2, 0xFFFFFFFF, "u4").view("U1"))[1],
        encode_value(numpy.full(2, 0xD800, "u4").view("U1"))[1],
        encode_value(numpy.zeros((6_000_000, 0)))[1],
        encode_value(numpy.zeros(1, [("a", "u1"), ("b", "u1", (6_000_000, 0))]))[1],
    ],
    ids=range(7),
)
def test_an_invalid_value_becomes_an_error_object(data):
    assert json.loads(to_payload(Encoding.MSGPACK, data))["error"].startswith("no JSON form: ")


def test_an_array_without_numpy_says_what_to_install(monkeypatch):
    encoded = encode_value(numpy.zeros(2))
    arrays._plain_layout.cache_clear()  # Another test may have read an array of this shape.
    arrays._small_layouts.clear()
    monkeypatch.setitem(sys.modules, "numpy", None)
    assert b"install numpy" in to_payload(*encoded)


def test_the_arrays_of_a_value_share_one_budget(monkeypatch):
    monkeypatch.setattr(json_values, "MAX_ITEMS", 1000)
    first, second = to_builtins(*encode_value([numpy.zeros((600, 0))] * 2))
    assert (len(first), second) == (600, "array of 600x0 float64")


def test_too_many_items_are_refused_before_they_exist(monkeypatch):
    monkeypatch.setattr(json_values, "MAX_ITEMS", 1000)
    packed = b"\xdd" + struct.pack("!I", 1_000_000) + b"\x90" * 1_000_000
    text = b"[" + b"[]," * 1_000_000 + b"0]"
    tracemalloc.start()
    try:
        for encoded in ((Encoding.MSGPACK, packed), (Encoding.JSON, text)):
            with pytest.raises(InvalidValue, match="more than 1000 items"):
                to_builtins(*encoded)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


def test_items_are_counted_exactly(monkeypatch):
    items = [0, -1, 200, -200, 1 << 20, 1 << 40, 0.5, None, "a" * 20, "a" * 200, "a" * 70_000, b"\x90" * 300]
    data = encode_value([*items, numpy.zeros(1), numpy.zeros(99), [1, 2], {"a": 1}])[1]
    monkeypatch.setattr(json_values, "MAX_ITEMS", 21)
    assert to_builtins(Encoding.MSGPACK, data)[:3] == items[:3]
    monkeypatch.setattr(json_values, "MAX_ITEMS", 20)
    with pytest.raises(InvalidValue):
        to_builtins(Encoding.MSGPACK, data)


def test_the_output_is_bounded(monkeypatch):
    monkeypatch.setattr(json_values, "MAX_SIZE", 100)
    assert b"more than 100 bytes" in to_payload(*encode_value(["\0" * 50]))


@pytest.mark.promise("invalid-data")
def test_mutated_values_give_one_line_of_json():
    rng = random.Random(1)
    samples = [encode_value(value) for value, _ in VALUES[:-1]]
    samples += [(Encoding.JSON, msgspec.json.encode(expected)) for _, expected in VALUES]
    for _ in range(5000):
        encoding, data = rng.choice(samples)
        mutated = bytearray(data)
        for _ in range(rng.randint(1, 2)):
            mutated[rng.randrange(len(data))] = rng.choice([rng.randrange(256), 10, 13, 0])
        text = to_json(encoding, bytes(mutated))
        if text is not None:
            assert len(text.splitlines()) == 1
            json.loads(text)


@pytest.mark.parametrize("encoding", [Encoding.TEXT, Encoding.ANY, Encoding.MSGPACK])
def test_control_characters_do_not_blow_up_the_json(encoding):
    data = bytes(8 << 20) if encoding != Encoding.MSGPACK else msgspec.msgpack.encode(["\0" * (8 << 20)])
    tracemalloc.start()
    try:
        found = to_json(encoding, data)
        assert tracemalloc.get_traced_memory()[1] < 3 * len(data)
    finally:
        tracemalloc.stop()
    assert b"no JSON form" in found if encoding == Encoding.MSGPACK else found is None
    with pytest.raises(InvalidValue):
        to_builtins(encoding, data)


def test_a_request_does_not_lose_infinity_without_a_warning(caplog):
    json_values._warn_of_lost_numbers.cache_clear()
    assert json_values.exact_payload(*encode_value([None, 1.5])) == b"[null,1.5]"
    assert not caplog.records
    for _ in range(2):
        assert json_values.exact_payload(*encode_value({"limit": float("inf")})) == b'{"limit":null}'
    assert caplog.text.count("NaN or infinity") == 1
