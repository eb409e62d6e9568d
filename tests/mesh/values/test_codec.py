"""Values on the wire."""

import dataclasses
import datetime
import enum
from collections import deque
from types import MappingProxyType
from typing import Any

import msgspec
import numpy
import pytest
from numpy.typing import NDArray

from covey.errors import InvalidValue
from covey.mesh.values.codec import Encoding, decode_value, encode_value


@dataclasses.dataclass
class Pose:
    x: float
    name: str = "a"


@pytest.mark.parametrize(
    ("value", "encoding"),
    [
        (b"\x00\xff", Encoding.BYTES),
        ("grün", Encoding.TEXT),
        (21.5, Encoding.MSGPACK),
        (None, Encoding.MSGPACK),
        ({"x": [1, -2, True], "y": {"z": b"1"}}, Encoding.MSGPACK),
    ],
)
def test_values_round_trip(value: Any, encoding: Encoding) -> None:
    used, data = encode_value(value)
    assert used == encoding
    assert decode_value(used, data) == value


@pytest.mark.parametrize(
    ("data", "kind", "value"),
    [
        (b"21.5", Any, 21.5),
        (b'{"x": [1]}', Any, {"x": [1]}),
        (b"on", Any, "on"),
        (b"", Any, ""),
        (b"\xff\x00", Any, b"\xff\x00"),
        (b"21.5", str, "21.5"),
        (b"21.5", bytes, b"21.5"),
        (b'{"x": 1}', Pose, Pose(1.0)),
    ],
)
def test_data_with_the_any_encoding_is_decoded_by_its_content(data: bytes, kind: Any, value: Any) -> None:
    encoding, content = encode_value(data, "any")
    assert (encoding, content) == (Encoding.ANY, data)
    assert decode_value(encoding, content, kind) == value


def test_data_with_the_any_encoding_may_match_no_type() -> None:
    with pytest.raises(InvalidValue, match="JSON"):
        decode_value(Encoding.ANY, b"on", float)


def test_objects_arrive_as_dicts_or_as_the_requested_type() -> None:
    encoding, data = encode_value(Pose(1, "b"))
    assert decode_value(encoding, data) == {"x": 1, "name": "b"}
    assert decode_value(encoding, data, Pose) == Pose(1.0, "b")
    now = datetime.datetime(2026, 1, 2, 3, 4, 5)
    assert decode_value(*encode_value({"at": now}), dict[str, datetime.datetime]) == {"at": now}


POINT = numpy.dtype([("x", "f4"), ("colour", "u1", (3,)), ("at", [("time", "M8[ns]")])], align=True)


@pytest.mark.parametrize("dtype", ["u1", ">i2", "f4", "c16", "?", "U3", "S2", "M8[ms]", "V5", POINT])
@pytest.mark.parametrize("size", [3, 70_000])
def test_arrays_keep_type_and_shape(dtype: Any, size: int) -> None:
    whole = numpy.frombuffer(numpy.random.default_rng(7).bytes(2 * size), "?").reshape(2, size)
    whole = whole.astype(dtype) if dtype not in ("V5", POINT) else numpy.zeros(whole.shape, dtype)
    for array in (whole, whole.T, whole[:, ::-2], whole[:0], whole[0, 0:1].reshape(())):
        found = decode_value(*encode_value({"image": array}))["image"]
        assert (found.dtype, found.shape) == (array.dtype, array.shape)
        assert numpy.array_equal(found, array)
        assert numpy.array_equal(decode_value(*encode_value(array), numpy.ndarray), array)


@pytest.mark.parametrize("dtype", ["u1", ">f4", "<U3", "M8[ms]", "c16", "?"])
@pytest.mark.parametrize("shape", [(), (0,), (1,), (3, 0), (5, 7), (250,), (4096,), (70_000,)])
def test_cached_array_headers_give_the_same_bytes_as_a_subclass_without_them(dtype, shape):
    array = numpy.arange(numpy.prod(shape, dtype=int)).astype(dtype).reshape(shape).T
    uncached = array.view(type("Subclass", (numpy.ndarray,), {}))
    assert encode_value(array) == encode_value(uncached)
    assert encode_value({"nested": array}) == encode_value({"nested": uncached})


def test_numpy_scalars_become_python_numbers_where_possible() -> None:
    assert decode_value(*encode_value([numpy.float32(1.5), numpy.int8(1)])) == [1.5, 1]
    for scalar in (numpy.complex64(1 + 2j), numpy.datetime64(5, "ns")):
        assert decode_value(*encode_value(scalar)) == scalar


def test_the_element_type_of_an_array_can_be_requested() -> None:
    message = encode_value({"pixels": numpy.zeros(2, "f4")})
    for kind in (numpy.float32, numpy.floating, Any):
        assert decode_value(*message, dict[str, NDArray[kind]])["pixels"].shape == (2,)
    with pytest.raises(InvalidValue, match="float32"):
        decode_value(*message, dict[str, NDArray[numpy.uint8]])


def test_a_value_that_behaves_like_a_known_type_is_sent_as_one() -> None:
    class Text(str):
        __slots__ = ()

    value = {"a": deque([1]), "b": MappingProxyType({"c": Text("d")}), "e": range(2)}
    assert decode_value(*encode_value(value)) == {"a": [1], "b": {"c": "d"}, "e": [0, 1]}


def test_a_large_aligned_array_is_read_in_place() -> None:
    encoding, data = encode_value(numpy.zeros(10_000, "u1"))
    found = decode_value(encoding, data)
    begin = numpy.frombuffer(data, "u1").__array_interface__["data"][0]
    assert begin < found.__array_interface__["data"][0] < begin + len(data)


@pytest.mark.parametrize(
    "value", [object(), 1 << 70, "\ud800", numpy.array([object()]), numpy.ma.array([1, 2], mask=[0, 1])]
)
def test_a_value_without_an_encoding_is_refused(value: Any) -> None:
    with pytest.raises(TypeError):
        encode_value(value)


def _array(content: bytes) -> bytes:
    return msgspec.msgpack.encode(msgspec.msgpack.Ext(1, content))


def _structures(about: object) -> bytes:
    content = msgspec.msgpack.encode((about, [1]))
    return msgspec.msgpack.encode(msgspec.msgpack.Ext(2, len(content).to_bytes(4) + content + bytes(8)))


@pytest.mark.parametrize(
    ("encoding", "data"),
    [
        (Encoding.MSGPACK, b""),
        (Encoding.MSGPACK, b"\xc1"),
        (Encoding.MSGPACK, b"\x91" * 100_000),
        (Encoding.MSGPACK, msgspec.msgpack.encode(msgspec.msgpack.Ext(9, b""))),
        (Encoding.MSGPACK, _array(b"")),
        (Encoding.MSGPACK, _array(b"\x03|O8\x00" + bytes(8))),
        (Encoding.MSGPACK, _array(b"\x03<f8\xff")),
        (Encoding.MSGPACK, _array(b"\x07<m8[0s]\x01" + (1).to_bytes(8) + bytes(8))),
        (Encoding.MSGPACK, _array(b"\x08>M8[00D]\x01" + (1).to_bytes(8) + bytes(8))),
        *(
            (Encoding.MSGPACK, _structures(value))
            for value in ("O", 5, [["a", "O"]], [["a"]], [["a", "f4,("]], [["a", "<m8[0s]"]])
        ),
        (Encoding.MSGPACK, _array(b"\x03<f8\x01" + (1 << 60).to_bytes(8) + bytes(8))),
        (Encoding.JSON, b"{"),
        (Encoding.TEXT, b"\xff"),
    ],
)
def test_undecodable_data_raises_one_kind_of_error(encoding: Encoding, data: bytes) -> None:
    with pytest.raises(InvalidValue):
        decode_value(encoding, data)


def test_text_is_not_read_as_base64() -> None:
    with pytest.raises(InvalidValue):
        decode_value(*encode_value("abcd"), bytes)


def test_an_unexpected_type_is_an_error() -> None:
    for value in ("text", b"bytes", {"x": "a"}, 5):
        with pytest.raises(InvalidValue):
            decode_value(*encode_value(value), Pose)


@pytest.mark.parametrize("dtype", ["u2", "f4", "f8", "c16", "M8[ns]"])
@pytest.mark.parametrize("shape", [(5,), (300, 300)])
def test_received_arrays_are_aligned_and_read_only(dtype, shape):
    array = numpy.arange(numpy.prod(shape)).astype(dtype).reshape(shape)
    for padding in range(8):
        _, received = decode_value(*encode_value([bytes(padding), array]))
        assert received.flags.aligned
        assert not received.flags.writeable
        assert numpy.array_equal(received, array)


class Mode(enum.StrEnum):
    FAST = "fast"


@pytest.mark.parametrize("text", [Mode.FAST, numpy.str_("fast")])
def test_subclasses_of_str_are_sent_as_text(text):
    assert encode_value(text) == (Encoding.TEXT, b"fast")
    assert decode_value(Encoding.TEXT, b"fast", Mode) is Mode.FAST


@pytest.mark.parametrize("dtype", ["<u2", "<f4", ">f8", "<c16"])
def test_a_large_frame_is_aligned_without_a_copy(dtype):
    array = numpy.arange(40_000).astype(dtype).reshape(200, 200)
    encoding, data = encode_value(array)
    found = decode_value(encoding, data)
    assert (found.dtype.str, found.flags.aligned) == (dtype, True)
    assert numpy.array_equal(found, array)
    assert numpy.shares_memory(found, numpy.frombuffer(data, "u1"))


def test_arrays_of_equal_size_keep_their_own_shapes_and_elements() -> None:
    for dtype, shape in [("f4", (2, 3)), ("i4", (2, 3)), ("i4", (3, 2)), ("f4", (2, 3))]:
        for start in (0, 10):
            array = numpy.arange(start, start + 6, dtype=dtype).reshape(shape)
            decoded = decode_value(*encode_value(array))
            numpy.testing.assert_array_equal(decoded, array, strict=True)
            assert decoded.flags.aligned
            assert not decoded.flags.writeable


@pytest.mark.needs("ml_dtypes")
@pytest.mark.xdist_group("ml_dtypes")  # Each worker would spend a second on the import.
@pytest.mark.parametrize("name", ["bfloat16", "float8_e5m2", "int4"])
def test_an_array_of_a_type_that_numpy_lacks_is_refused(name):
    import ml_dtypes

    kind = getattr(ml_dtypes, name)
    encode_value(numpy.zeros(2, f"V{numpy.dtype(kind).itemsize}"))
    for array in (
        numpy.ones(2, kind),
        numpy.ones(70_000, kind),
        numpy.zeros(2, [("a", [("b", kind, (2,))])]),
    ):
        for value in (array, {"nested": array}):
            with pytest.raises(TypeError, match=name):
                encode_value(value)
    assert decode_value(*encode_value(kind(2))) == 2
