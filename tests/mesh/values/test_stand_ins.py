"""Types that msgspec alone refuses or misreads."""

import collections
import dataclasses
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated, ClassVar, NotRequired, ReadOnly, TypedDict

import msgspec
import pytest
import typing_extensions

from covey.errors import InvalidValue
from covey.mesh.values.codec import Encoding, check_type, decode_value, encode_value
from covey.mesh.values.stand_ins import understood

if TYPE_CHECKING:
    from decimal import Context

NOW = datetime(2027, 1, 8, tzinfo=UTC)


class Point(TypedDict):
    x: ReadOnly[Annotated[int, msgspec.Meta(ge=0)]]
    names: NotRequired[ReadOnly[list[str]]]
    at: ReadOnly[NotRequired[datetime]]


@dataclasses.dataclass(frozen=True, slots=True)
class Price:
    context: ClassVar[Context]
    cents: int
    proof: bytes = b""
    points: list[Point] = dataclasses.field(default_factory=list)

    def __post_init__(self):
        if self.cents < 0:
            raise ValueError("negative")


@dataclasses.dataclass
class Order:
    price: Price | None


@dataclasses.dataclass
class Tree:
    children: list[Tree]


def as_json(value):
    return Encoding.JSON, msgspec.json.encode(value)


def with_extra_items():
    # `typing` has them only from Python 3.15 on.
    return typing_extensions.TypedDict("Counts", {"name": str}, extra_items=int)


@pytest.mark.parametrize("encode", [encode_value, as_json])
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Point, {"x": 1}),
        (dict[str, Point | None], {"a": {"x": 1, "names": ["b"], "at": NOW}, "b": None}),
        (Price, Price(5, b"\xff", [{"x": 1, "at": NOW}])),
        (list[Order], [Order(Price(5)), Order(None)]),
        (list[Price | int | list[Price] | None], [Price(5), 1, [Price(6)], None]),
    ],
)
def test_a_value_arrives_with_its_type(encode, kind, value):
    assert decode_value(*encode(value), kind) == value


@pytest.mark.parametrize(
    ("kind", "value"), [(Point, {}), (Point, {"x": -1}), (Price, {"cents": "5"}), (Price, {"cents": -5})]
)
def test_a_wrong_value_is_still_refused(kind, value):
    with pytest.raises(InvalidValue):
        decode_value(*encode_value(value), kind)


@pytest.mark.parametrize("encode", [encode_value, as_json])
def test_extra_items_are_kept_and_checked(encode):
    kind = with_extra_items()
    assert decode_value(*encode({"name": "a", "b": 2}), kind) == {"name": "a", "b": 2}
    with pytest.raises(InvalidValue):
        decode_value(*encode({"name": "a", "b": "2"}), kind)


@pytest.mark.parametrize("encode", [encode_value, as_json])
@pytest.mark.parametrize("value", [{"name": "a", "b": 2}, "none"])
def test_extra_items_work_in_a_union(encode, value):
    assert decode_value(*encode(value), with_extra_items() | str) == value


def test_the_field_of_a_generic_base_is_still_checked():
    @dataclasses.dataclass
    class Box[T]:
        item: T

    counts = with_extra_items()

    @dataclasses.dataclass
    class Crate(Box[int]):
        sizes: counts

    with pytest.raises(InvalidValue):
        decode_value(*encode_value({"item": "wrong", "sizes": {"name": "a"}}), Crate)


def test_a_field_of_an_undefined_type_is_refused():
    @dataclasses.dataclass
    class Sum:
        context: Context

    with pytest.raises(TypeError, match="cannot be resolved"):
        check_type(Sum)


@pytest.mark.parametrize("kind", [int, list[int] | None, Tree, Annotated[str, "a"]])
def test_other_types_stay_as_they_are(kind):
    assert understood(kind) is kind


def test_an_ordered_dict_keeps_its_order():
    value = collections.OrderedDict(a=1, b=2)
    value.move_to_end("a")
    assert list(decode_value(*encode_value(value))) == ["b", "a"]
