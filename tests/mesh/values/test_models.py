"""pydantic models and protobuf messages work wherever a dataclass does."""

import builtins
import collections
import dataclasses
import datetime
import decimal
import json
import pathlib
import subprocess
import sys
import tracemalloc
import uuid
from typing import Annotated, Literal

import msgspec
import numpy
import pytest

from covey.errors import InvalidValue
from covey.mesh.values.codec import Encoding, decode_value, decoder, encode_value, read_value
from covey.mesh.values.parts import may_hold_dataclass
from tests.lan.host import environment

pytestmark = [pytest.mark.needs("pydantic", "google.protobuf"), pytest.mark.older_pydantic]


def round_trip(value, kind):
    return decode_value(*encode_value(value), kind)


def pydantic_model():
    import pydantic

    class Gain(pydantic.BaseModel):
        gain: int = pydantic.Field(gt=0)

    return Gain(gain=2), {"gain": 2}, {"gain": -5}


def pydantic_dataclass():
    import pydantic

    @pydantic.dataclasses.dataclass
    class Gain:
        gain: int = pydantic.Field(gt=0)

    return Gain(gain=2), {"gain": 2}, {"gain": -5}


def protobuf_message():
    from google.protobuf.source_context_pb2 import SourceContext

    return SourceContext(file_name="a"), {"fileName": "a"}, {"fileName": 5}


every_kind = pytest.mark.parametrize("make", [pydantic_model, pydantic_dataclass, protobuf_message])


def containers(kind):
    """Return types that contain a type, each with a function that wraps a value."""
    holder = dataclasses.make_dataclass("Holder", [("inner", kind)])
    struct = msgspec.defstruct("Struct", [("inner", kind)])
    return [
        (kind, lambda value: value),
        (kind | None, lambda value: value),
        (list[kind], lambda value: [value]),
        (dict[str, tuple[kind, int]], lambda value: {"a": (value, 1)}),
        (holder, holder),
        (struct, struct),
    ]


@every_kind
def test_a_model_is_restored_and_validated_inside_other_types(make):
    value, _, invalid = make()
    for kind, wrap in containers(type(value)):
        assert round_trip(wrap(value), kind) == wrap(value)
        with pytest.raises(InvalidValue):
            round_trip(wrap(invalid), kind)


@every_kind
@pytest.mark.parametrize("encoding", [Encoding.JSON, Encoding.ANY, Encoding.BYTES])
def test_a_model_is_read_from_json(make, encoding):
    value, valid, invalid = make()
    assert read_value(encoding, json.dumps(valid).encode(), type(value)) == value
    with pytest.raises(InvalidValue):
        read_value(encoding, json.dumps(invalid).encode(), type(value))


@pytest.mark.parametrize("make", [pydantic_model, pydantic_dataclass])
def test_a_model_arrives_as_a_dict_without_a_type(make):
    value, fields, _ = make()
    assert decode_value(*encode_value(value)) == fields


def test_a_protobuf_message_travels_in_its_own_format_with_unknown_fields():
    kind = type(protobuf_message()[0])
    data = b"\x0a\x01a\x10\x07"
    assert encode_value(kind.FromString(data)) == (Encoding.BYTES, data)
    assert decode_value(Encoding.ANY, data, kind).file_name == "a"


def test_protobuf_ignores_unknown_fields_in_json_but_not_unknown_names_of_an_enum():
    from google.protobuf.type_pb2 import Type

    assert decode_value(Encoding.JSON, b'{"name": "a", "addedLater": 1}', Type) == Type(name="a")
    with pytest.raises(InvalidValue, match="SYNTAX_PROTO9"):
        decode_value(Encoding.JSON, b'{"syntax": "SYNTAX_PROTO9"}', Type)


def test_the_repeated_fields_of_protobuf_are_lists():
    from google.protobuf.type_pb2 import Field, Type

    message = Type(oneofs=["a", "bc"], fields=[Field(name="d")])
    assert decode_value(*encode_value(message.oneofs)) == ["a", "bc"]
    assert decode_value(*encode_value({"names": message.oneofs})) == {"names": ["a", "bc"]}
    assert round_trip(message.fields, list[Field]) == [Field(name="d")]


@pytest.mark.parametrize("strict", [False, True])
def test_fields_of_every_kind_survive(strict):
    import pydantic

    class Reading(pydantic.BaseModel, strict=strict, extra="forbid"):
        id: uuid.UUID = pydantic.Field(alias="ID")
        at: datetime.datetime
        took: datetime.timedelta
        price: decimal.Decimal
        where: pathlib.PurePosixPath
        source: pydantic.AnyUrl
        pair: tuple[int, int]
        tags: set[str]
        raw: bytes

        @pydantic.computed_field
        def total(self) -> int:
            return sum(self.pair)

    reading = Reading(
        ID=uuid.UUID(int=7),
        at=datetime.datetime(2020, 1, 2, tzinfo=datetime.UTC),
        took=datetime.timedelta(seconds=1.5),
        price=decimal.Decimal("0.10"),
        where=pathlib.PurePosixPath("/a"),
        source=pydantic.AnyUrl("tcp://lab.example"),
        pair=(1, 2),
        tags={"a"},
        raw=b"\xff\x00",
    )
    assert round_trip(reading, Reading) == reading


def test_a_strict_model_stays_strict():
    import pydantic

    class Count(pydantic.BaseModel, strict=True):
        count: int

    with pytest.raises(InvalidValue, match="valid integer"):
        round_trip({"count": "1"}, Count)


def test_a_model_can_hold_an_array():
    import pydantic

    class Frame(pydantic.BaseModel, arbitrary_types_allowed=True):
        pixels: numpy.ndarray

    assert round_trip(Frame(pixels=numpy.arange(3)), Frame).pixels.tolist() == [0, 1, 2]


def test_the_models_of_a_union_are_told_apart():
    import pydantic

    class Go(pydantic.BaseModel):
        kind: Literal["go"] = "go"

    class Stop(pydantic.BaseModel):
        kind: Literal["stop"] = "stop"

    for kind in Go | Stop, Annotated[Go | Stop, pydantic.Field(discriminator="kind")]:
        assert round_trip(Stop(), kind) == Stop()


@pytest.mark.parametrize("style", ["model", "pydantic dataclass", "dataclass", "extra"])
def test_the_fields_of_a_subclass_are_not_dropped_silently(style):
    import pydantic

    if style == "model":
        base = pydantic.create_model("Base", x=(int, pydantic.Field(alias="X")))
        value = pydantic.create_model("Sub", __base__=base, z=(int, ...))(X=1, z=2)
    elif style == "extra":
        base = pydantic.create_model("Base", x=(int, ...))
        value = type("Sub", (base,), {"model_config": {"extra": "allow"}})(x=1, z=2)
    else:
        decorate = dataclasses.dataclass if style == "dataclass" else pydantic.dataclasses.dataclass
        base = decorate(type("Base", (), {"__annotations__": {"x": int}}))
        value = decorate(type("Sub", (base,), {"__annotations__": {"z": int}}))(1, 2)

    def holder(annotation):
        return pydantic.create_model("Holder", inner=(dict[str, list[annotation]], ...))(inner={"a": [value]})

    with pytest.raises(TypeError, match=r"without z;.*SerializeAsAny\[Base\]"):
        encode_value([holder(base)])
    for annotation in (pydantic.SerializeAsAny[base], type(value)):
        assert decode_value(*encode_value(holder(annotation)))["inner"]["a"][0]["z"] == 2


def test_a_pydantic_dataclass_does_not_send_the_fields_of_a_subclass_that_its_json_hides():
    import pydantic

    base = dataclasses.make_dataclass("Base", [("x", int)])
    sub = dataclasses.make_dataclass("Sub", [("z", int)], bases=(base,))
    holder = pydantic.dataclasses.dataclass(type("Holder", (), {"__annotations__": {"inner": list[base]}}))
    with pytest.raises(TypeError, match="without z"):
        encode_value(holder([sub(1, 2)]))


def test_a_row_whose_fields_have_expired_is_refused():
    import pydantic

    class Order(pydantic.BaseModel):
        id: int
        status: str = "new"

    class Report(pydantic.BaseModel):
        orders: list[Order]

    order = Order(id=1, status="paid")
    report = Report(orders=[order])
    vars(order).clear()  # SQLAlchemy does this in a commit.
    for value in (order, [order], report):
        with pytest.raises(TypeError, match=r"Order has no value for id, status.*session\.refresh"):
            encode_value(value)
    assert decode_value(*encode_value(Order.model_construct(status="paid"))) == {"status": "paid"}


def test_a_field_that_the_application_excludes_is_left_out():
    import pydantic

    class User(pydantic.BaseModel):
        name: str

    class Login(User):
        password: str = pydantic.Field(exclude=True)

    holder = pydantic.create_model("Holder", user=(User, ...))(user=Login(name="a", password="b"))
    assert decode_value(*encode_value(holder)) == {"user": {"name": "a"}}


def test_a_nested_pydantic_dataclass_uses_its_serializers():
    import pydantic

    @pydantic.dataclasses.dataclass
    class Register:
        address: Annotated[
            int,
            pydantic.PlainSerializer(lambda number: hex(number)),
            pydantic.BeforeValidator(lambda text: int(str(text), 0)),
        ]

    for kind, wrap in containers(Register):
        value = wrap(Register(16))
        assert encode_value(value) == encode_value(wrap({"address": "0x10"}))
        assert value == wrap(Register(16))
        assert round_trip(value, kind) == value
    assert decode_value(*encode_value(collections.deque([Register(16)]))) == [{"address": "0x10"}]


@pytest.mark.parametrize("options", [{}, {"gc": False}, {"gc": False, "frozen": True, "array_like": True}])
def test_an_excluded_field_is_not_sent_from_inside_a_struct(options):
    import pydantic

    @pydantic.dataclasses.dataclass
    class Login:
        name: str
        password: Annotated[str, pydantic.Field(exclude=True)]

    struct = msgspec.defstruct("Struct", ["inner"], **options)
    model = pydantic.create_model("Model", inner=(object, ...))
    wrappers = [wrap for _, wrap in containers(struct)]
    for wrap in [*wrappers, struct, lambda value: {"a": value}, lambda value: model(inner=value)]:
        assert encode_value(wrap(struct(Login("a", "b")))) == encode_value(wrap(struct({"name": "a"})))


@pytest.mark.parametrize(
    "wrap",
    [
        lambda value: collections.deque([value]),
        lambda value: iter([value]),
        lambda value: {0: value}.values(),
        lambda value: collections.UserDict({0: value}),
        msgspec.defstruct("Struct", ["inner"], array_like=True),
    ],
)
def test_a_container_inside_a_model_does_not_change_its_parts(wrap):
    import pydantic

    model = pydantic.create_model("Model", inner=(object, ...))
    for part in (b"text", b"\xff", float("inf")):
        value = model(inner=wrap(model(inner=part)))
        assert decode_value(*encode_value(value))["inner"][0] == {"inner": part}
    with pytest.raises(TypeError, match="asterisks"):
        encode_value(model(inner=wrap(model(inner=pydantic.SecretStr("password")))))


def test_a_pydantic_dataclass_may_hold_a_set_of_dataclasses():
    import pydantic

    @pydantic.dataclasses.dataclass(frozen=True)
    class Login:
        name: str
        password: Annotated[str, pydantic.Field(exclude=True)] = ""

    @pydantic.dataclasses.dataclass
    class Team:
        members: set[Login]
        name: Annotated[str, pydantic.PlainSerializer(lambda name: name.upper())]
        token: Annotated[str, pydantic.Field(exclude=True)] = ""

    assert round_trip(Team({Login("a", "b")}, "red", "c"), Team) == Team({Login("a")}, "RED")
    model = pydantic.create_model("Model", members=(set[Login], ...))
    assert round_trip(model(members={Login("a", "b")}), model) == model(members={Login("a")})

    @pydantic.dataclasses.dataclass
    class Scores:
        points: dict[Login, int]

    assert round_trip(Scores({Login("a", "b"): 1}), Scores) == Scores({Login("a"): 1})
    assert round_trip({(Login("a", "b"), 1): 2}, dict[tuple[Login, int], int]) == {(Login("a"), 1): 2}


def test_values_without_a_pydantic_dataclass_are_not_taken_apart(monkeypatch):
    import pydantic.dataclasses

    @dataclasses.dataclass
    class Row:
        cells: list

    class Table(msgspec.Struct):
        rows: list

    monkeypatch.setattr("covey.mesh.values.codec.replace_parts", None)
    model = pydantic.create_model("Model", number=(int, 1))()
    row = {"at": datetime.datetime.now(datetime.UTC), "id": uuid.uuid4(), "parts": [(1, {2})], "model": model}
    for value in ([{"a": 1}] * 3, [row, row], Table([Row([row])])):
        encode_value(value)


@pytest.mark.parametrize("rows", [0, 100])
@pytest.mark.parametrize("mapping", [collections.OrderedDict, getattr(builtins, "frozendict", dict)])
def test_a_pydantic_dataclass_is_found_at_any_depth(rows, mapping):
    import pydantic

    @pydantic.dataclasses.dataclass(slots=True)
    class Register:
        address: Annotated[int, pydantic.PlainSerializer(lambda number: hex(number))]

    value, expected = Register(16), {"address": "0x10"}
    for _ in range(20):
        value = mapping(other=[1], inner=(value,))
        expected = {"other": [1], "inner": [expected]}
        table = [{"cells": [number]} for number in range(rows)]
        assert decode_value(*encode_value([*table, {"cells": [value]}])) == [*table, {"cells": [expected]}]
        assert decode_value(*encode_value(value)) == expected


@pytest.mark.parametrize("make_buffer", [bytes, bytearray, numpy.zeros])
def test_the_search_for_a_pydantic_dataclass_copies_no_large_buffer(make_buffer):
    rows = [{"number": number, "images": [make_buffer(200_000)]} for number in range(20)]
    tracemalloc.start()
    try:
        assert not may_hold_dataclass(rows)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 200_000


def test_the_search_for_a_pydantic_dataclass_passes_many_frozensets():
    assert not may_hold_dataclass([{"roles": frozenset({"user", number})} for number in range(60)])


def test_a_value_that_contains_itself_is_refused():
    import pydantic.dataclasses  # noqa: F401 - It turns on the search.

    root = {}
    root["children"] = [{"parent": root} for _ in range(100)]
    with pytest.raises(TypeError, match="cannot be published"):
        encode_value(root)


def test_a_secret_is_not_replaced_by_asterisks():
    import pydantic

    class Login(pydantic.BaseModel):
        password: pydantic.SecretStr

    with pytest.raises(TypeError, match="asterisks"):
        encode_value(Login(password="x"))


def test_a_validator_that_crashes_rejects_only_its_value():
    import pydantic

    class Inverse(pydantic.BaseModel):
        number: Annotated[float, pydantic.AfterValidator(lambda number: 1 / number)]

    with pytest.raises(InvalidValue, match="ZeroDivisionError"):
        round_trip({"number": 0}, Inverse)


def test_a_model_that_is_not_fully_defined_is_refused():
    import pydantic

    class Broken(pydantic.BaseModel):
        inner: Missing  # noqa: F821

    with pytest.raises(TypeError, match="Broken"):
        decoder(Broken)


def test_constraints_apply_outside_of_models_too():
    import pydantic

    for kind in (pydantic.PositiveInt, Annotated[int, pydantic.Field(gt=0)]):
        assert round_trip([5], list[kind]) == [5]
        with pytest.raises(InvalidValue, match="greater than 0"):
            round_trip([-5], list[kind])


def test_a_model_that_prefers_its_aliases_is_restored():
    import pydantic

    class Gain(pydantic.BaseModel):
        model_config = {"serialize_by_alias": True}
        gain: int = pydantic.Field(serialization_alias="Gain")

    assert round_trip(Gain(gain=2), Gain) == Gain(gain=2)


@pytest.mark.parametrize("field", [memoryview, list[range]])
def test_a_model_with_a_field_that_no_message_can_fill_is_refused(field):
    import pydantic

    def model(annotation):
        config = {"arbitrary_types_allowed": True}
        return pydantic.create_model("Holder", __config__=config, inner=(annotation, ...))

    with pytest.raises(TypeError, match="BeforeValidator"):
        decoder(model(field))
    decoder(model(Annotated[field, pydantic.BeforeValidator(lambda value: value)]))


def test_the_base_classes_are_refused():
    import pydantic
    from google.protobuf.message import Message

    for kind in (pydantic.BaseModel, Message):
        with pytest.raises(TypeError, match="name "):
            decoder(kind)


def test_covey_imports_neither_package():
    program = """
import dataclasses, sys
from covey.mesh.values.codec import decode_value, encode_value
Pose = dataclasses.make_dataclass("Pose", [("x", int)])
assert decode_value(*encode_value(Pose(1)), Pose) == Pose(1)
assert not [name for name in sys.modules if name.startswith(("pydantic", "google.protobuf"))]
"""
    subprocess.run([sys.executable, "-c", program], env=environment(), check=True)
