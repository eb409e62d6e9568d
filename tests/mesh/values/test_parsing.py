"""JSON that was published as bytes or text, and aliases, as subscriptions and `value_as` read them."""

from dataclasses import dataclass
from typing import Annotated, TypeAliasType, TypeVar

import msgspec
import pytest

from covey.errors import InvalidValue
from covey.mesh.values.codec import encode_value, parse_value, read_value

pydantic = pytest.importorskip("pydantic")


class Opened(pydantic.BaseModel):
    at: int


class Closed(pydantic.BaseModel):
    by: str


@dataclass
class Pose:
    x: int


class Point(msgspec.Struct):
    x: int


@dataclass
class Entry:
    event: Opened | Closed


T = TypeVar("T")
Event = TypeAliasType("Event", Opened | Closed)
Maybe = TypeAliasType("Maybe", T | None, type_params=(T,))
Place = TypeAliasType("Place", Pose)
Percent = TypeAliasType("Percent", Annotated[float, pydantic.Field(le=100)])

pytestmark = pytest.mark.parametrize("read", [parse_value, read_value])


@pytest.mark.parametrize("form", [str, str.encode])
@pytest.mark.parametrize(
    ("kind", "text", "expected"),
    [
        (Opened, '{"at": 1}', Opened(at=1)),
        (Opened | None, '\ufeff {"at": 1}', Opened(at=1)),
        (Event, '{"by": "wind"}', Closed(by="wind")),
        (Pose, '{"x": 1}', Pose(1)),
        (Maybe[Opened], '{"at": 1}', Opened(at=1)),
        (Place, '{"x": 1}', Pose(1)),
        (Point, '{"x": 1}', Point(1)),
        (Entry, '{"event": {"by": "wind"}}', Entry(Closed(by="wind"))),
    ],
)
def test_a_model_is_parsed_from_text_and_bytes(read, form, kind, text, expected):
    assert read(*encode_value(form(text), None), kind) == expected


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        (float, "21.5"),
        (Pose | float, "21.5"),
        (Pose | None, "null"),
        (dict, "{}"),
        (list[Pose], '[{"x": 1}]'),
    ],
)
def test_other_types_are_parsed_only_from_bytes(read, kind, text):
    assert read(*encode_value(text.encode(), None), kind) == msgspec.json.decode(text, type=kind)
    with pytest.raises(InvalidValue):
        read(*encode_value(text, None), kind)


@pytest.mark.parametrize(("kind", "value"), [(Pose | str, '{"x": 1}'), (Pose | bytes, b'{"x": 1}')])
def test_what_a_type_accepts_is_not_parsed(read, kind, value):
    assert read(*encode_value(value, None), kind) == value


@pytest.mark.parametrize(
    ("kind", "value", "reason"),
    [(Opened, "{}", "at: Field required"), (Pose, "hello", "got `str`"), (Percent, 250, "100")],
)
def test_the_error_says_what_is_wrong(read, kind, value, reason):
    with pytest.raises(InvalidValue, match=reason):
        read(*encode_value(value, None), kind)
