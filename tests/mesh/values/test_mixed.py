"""pydantic dataclasses and msgspec's types can contain each other."""

import dataclasses
import datetime
import decimal
import pathlib
import random
import uuid
from typing import Annotated, Generic, NamedTuple, TypeVar

import msgspec
import numpy
import pytest
from numpy.typing import NDArray

from covey.errors import InvalidValue
from covey.mesh.values.codec import Encoding, decode_value, decoder, encode_value

from .test_models import containers, protobuf_message, round_trip

pytestmark = [pytest.mark.needs("pydantic", "google.protobuf"), pytest.mark.older_pydantic]

Point = msgspec.defstruct("Point", [("x", int)], frozen=True)
LEAVES = [
    (int, 3),
    (bytes, b"\xff\x00"),
    (bytearray, bytearray(b"ab")),
    (memoryview, memoryview(b"ab")),
    (Point, Point(1)),
    (datetime.datetime, datetime.datetime(2020, 1, 2, tzinfo=datetime.UTC)),
    (datetime.timedelta, datetime.timedelta(seconds=1.5)),
    (decimal.Decimal, decimal.Decimal("0.10")),
    (uuid.UUID, uuid.UUID(int=7)),
    (frozenset[Point], frozenset({Point(1)})),
]


def pydantic_dataclass(annotations, namespace=(), **config):
    import pydantic

    plain = type("Checked", (), {"__annotations__": annotations, **dict(namespace)})
    return pydantic.dataclasses.dataclass(plain, config={"arbitrary_types_allowed": True, **config})


def nest(rng, kind, value):
    """Return a random type that contains a type, and its value."""
    fields = [("the_part", kind)]
    array_like = rng.random() < 0.5
    checked = pydantic_dataclass(dict(fields))
    plain = dataclasses.make_dataclass("Plain", fields)
    row = NamedTuple("Row", fields)
    struct = msgspec.defstruct("Struct", fields, rename="camel", array_like=array_like)
    tagged = msgspec.defstruct("Tagged", fields, tag=True, array_like=array_like)
    other = msgspec.defstruct("Other", [("the_part", checked)], tag=True, array_like=array_like)
    return rng.choice(
        [
            *[(checked, checked(value))] * 3,
            (plain, plain(value)),
            (row, row(value)),
            (struct, struct(value)),
            (other | tagged, tagged(value)),
            (list[kind | None], [value, None]),
            (tuple[kind, int, kind], (value, 1, value)),
            (dict[int, kind], {1: value}),
        ]
    )


@pytest.mark.parametrize("seed", range(60))
def test_any_nesting_gives_what_msgspec_alone_would(seed):
    rng = random.Random(seed)
    leaf, value = rng.choice(LEAVES)
    kind, value = list[leaf], [value]
    for _ in range(4):
        kind, value = nest(rng, kind, value)
    assert encode_value(value)[1] == msgspec.msgpack.encode(value)
    assert round_trip(value, kind) == value
    assert decode_value(Encoding.JSON, msgspec.json.encode(value), kind) == value


def test_fields_without_a_plain_form_survive():
    message = protobuf_message()[0]
    for field, part in [
        (msgspec.Raw, msgspec.Raw(b"\x01")),
        (msgspec.msgpack.Ext, msgspec.msgpack.Ext(99, b"a")),
        (dict[Point, int], {Point(1): 2}),
        (int | msgspec.UnsetType, msgspec.UNSET),
        (type(message), message),
    ]:
        checked = pydantic_dataclass({"part": field}, {"part": msgspec.UNSET})
        kind = msgspec.defstruct("Struct", [("checked", checked), ("part", field, msgspec.UNSET)])
        value = kind(checked(part), part)
        assert round_trip(value, kind) == value


def test_the_rules_of_a_pydantic_dataclass_apply_once_wherever_it_is():
    import pydantic

    built = []
    annotations = {
        "data": Annotated[bytearray, pydantic.Field(alias="Data")],
        "gain": Annotated[pydantic.PositiveInt, pydantic.AfterValidator(lambda gain: gain * 2)],
        "path": pathlib.PurePosixPath,
    }
    checked = pydantic_dataclass(
        annotations, {"__post_init__": lambda self: built.append(self)}, extra="forbid"
    )
    valid = {"Data": b"ab", "gain": 1, "path": "/a"}
    for kind, wrap in containers(checked):
        built.clear()
        value = round_trip(wrap(valid), kind)
        [instance] = built
        assert value == wrap(instance)
        assert (type(instance.data), instance.gain) == (bytearray, 2)
        for change in ({"gain": -1}, {"unknown": 1}, {"Data": 5}):
            with pytest.raises(InvalidValue):
                round_trip(wrap(valid | change), kind)


def test_a_generic_pydantic_dataclass_is_validated():
    import pydantic

    Item = TypeVar("Item")

    @pydantic.dataclasses.dataclass
    class Box(Generic[Item]):
        item: Item
        count: pydantic.PositiveInt

    for kind, wrap in containers(Box[str]):
        assert round_trip(wrap(Box("a", 1)), kind) == wrap(Box("a", 1))
        for invalid in ({"item": 5, "count": 1}, {"item": "a", "count": 0}):
            with pytest.raises(InvalidValue):
                round_trip(wrap(invalid), kind)
    assert round_trip(Box(Point(1), 1), Box[Point]) == Box(Point(1), 1)
    with pytest.raises(InvalidValue):
        round_trip(Box([{"y": 1}], 1), Box[list[Point | None]])


def test_bytes_in_json_are_base64_unless_their_field_has_another_format():
    import pydantic

    hexadecimal = Annotated[bytes, pydantic.BeforeValidator(lambda text: bytes.fromhex(text))]
    kind = pydantic_dataclass({"a": bytes, "b": list[pydantic.Base64Bytes], "c": hexadecimal})
    value = decode_value(Encoding.JSON, b'{"a": "YWI=", "b": ["YWI="], "c": "6162"}', kind)
    assert dataclasses.astuple(value) == (b"ab", [b"ab"], b"ab")


def test_a_part_that_no_message_can_fill_is_refused_on_either_side():
    struct = msgspec.defstruct("Struct", [("part", range)])
    checked = pydantic_dataclass({"part": range})
    for kind in (pydantic_dataclass({"part": struct}), msgspec.defstruct("Outer", [("part", checked)])):
        with pytest.raises(TypeError, match="no message can be decoded"):
            decoder(kind)


def test_bytes_in_json_may_be_one_of_several_alternatives():
    kind = pydantic_dataclass({"parts": list[bytes | int]})
    assert decode_value(Encoding.JSON, b'{"parts": ["YWI=", 3]}', kind) == kind([b"ab", 3])


def test_the_elements_of_an_array_in_a_pydantic_dataclass_are_checked():
    for field in (NDArray[numpy.uint8], NDArray[numpy.uint8] | None):
        kind = pydantic_dataclass({"pixels": field})
        assert round_trip(kind(numpy.ones(2, numpy.uint8)), kind).pixels.tolist() == [1, 1]
        with pytest.raises(InvalidValue, match="float64"):
            round_trip(kind(numpy.ones(2)), kind)
    assert round_trip(kind(None), kind) == kind(None)
