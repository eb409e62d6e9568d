"""A union is left to pydantic wherever that gives the same result."""

import dataclasses
import datetime
import decimal
import uuid
from collections.abc import Sequence
from typing import Annotated, Any, Literal, Union

import pytest

from covey.mesh.values import model_reader
from covey.mesh.values.codec import check_type

from .test_masks import NOW, model
from .test_models import round_trip

pytestmark = [pytest.mark.needs("pydantic"), pytest.mark.older_pydantic]


@pytest.fixture
def walked(monkeypatch):
    """The values of the records that the reader has walked in Python."""
    records = []
    walk = model_reader._Adapter._record

    def record(self, schema, items, scope):
        records.append(items)
        return walk(self, schema, items, scope)

    monkeypatch.setattr(model_reader._Adapter, "_record", record)
    return records


def kind_with(config=None, **fields):
    import pydantic

    return pydantic.create_model(
        "Kind", __config__=config, **{name: (kind, ...) for name, kind in fields.items()}
    )


def root_with(kind):
    import pydantic

    return pydantic.RootModel[kind]


def chat(*, has_discriminator, config=None, **fields):
    """Return a model with one message of two parts, each of which has these fields."""
    import pydantic

    kinds = {name: kind for name, (kind, _) in fields.items()}
    classes = [kind_with(config, type=Literal[tag], **kinds) for tag in ("text", "image", "audio")]
    part = Union[tuple(classes)]  # noqa: UP007
    if has_discriminator:
        part = Annotated[part, pydantic.Field(discriminator="type")]
    image = classes[1].model_construct(type="image", **{name: value for name, (_, value) in fields.items()})
    return model(content=(str | list[part], [image, image]))


@pytest.mark.parametrize("has_discriminator", [True, False])
@pytest.mark.parametrize(
    "field",
    [
        (str, "a"),
        (datetime.datetime, NOW),
        (bytes, b"\xff"),
        (int | str | None, "1"),
        (int | Literal["auto"], "auto"),
        (str | Sequence[decimal.Decimal], [decimal.Decimal("0.1")]),
        (uuid.UUID | str, uuid.UUID(int=5)),
    ],
)
def test_tagged_models_are_read_without_a_walk(has_discriminator, field, walked):
    value = chat(has_discriminator=has_discriminator, data=field)
    assert round_trip(value, type(value)) == value
    assert not walked


def test_aliases_need_no_walk_in_tagged_models(walked):
    from pydantic.alias_generators import to_camel

    value = chat(
        has_discriminator=True, config={"alias_generator": to_camel}, sent_at=(datetime.datetime, NOW)
    )
    assert round_trip(value, type(value)) == value
    assert not walked


def test_a_validator_of_one_field_leaves_the_aliases_of_the_others_to_pydantic(walked):
    import pydantic
    from pydantic.alias_generators import to_camel

    count = Annotated[int, pydantic.BeforeValidator(lambda part: part)], 1
    value = chat(has_discriminator=True, config={"alias_generator": to_camel}, word_count=count)
    assert round_trip(value, type(value)) == value
    assert not walked


def test_a_class_that_accepts_names_needs_no_walk_under_a_validator(walked):
    import pydantic

    kind = kind_with({"alias_generator": str.upper, "populate_by_name": True}, count=int)
    value = model(part=(Annotated[kind, pydantic.WrapValidator(lambda part, read: read(part))], {"COUNT": 1}))
    assert round_trip(value, type(value)) == value
    assert not walked


def test_rival_classes_with_the_same_aliases_need_no_walk(walked):
    config = {"alias_generator": str.upper}
    brief = kind_with(config, count=int)
    full = kind_with(config, count=int, limit=int)
    value = model(parts=(list[brief | full], [brief(COUNT=1), full(COUNT=2, LIMIT=3)]))
    # Early versions of pydantic take the first class that fits.
    expected = type(value).model_validate_json(value.model_dump_json(by_alias=True))
    assert round_trip(value, type(value)) == expected
    assert not walked


def test_a_dict_does_not_become_a_rival_class_whose_names_it_has():
    kind = kind_with({"alias_generator": str.upper}, day=datetime.date)
    value = model(part=(dict[str, datetime.date] | kind, {"day": NOW.date()}))
    assert round_trip(value, type(value)) == value


def test_a_class_that_reads_names_is_preferred_to_a_rival_that_needs_aliases():
    by_alias = kind_with({"alias_generator": str.upper}, count=int)
    by_name = kind_with({"alias_generator": str.upper, "populate_by_name": True}, count=decimal.Decimal)
    value = model(part=(by_alias | by_name, by_name(count=1)))
    assert round_trip(value, type(value)) == value


def test_only_the_classes_in_a_value_decide_whether_it_is_walked(walked):
    import pydantic

    text = kind_with(at=datetime.datetime, price=float | decimal.Decimal, details=Any)
    image = pydantic.create_model(
        "Image", data=(bytes | str, ...), media_type=(str, pydantic.Field(alias="mediaType"))
    )
    part = Annotated[text | image, pydantic.BeforeValidator(lambda part: part)]
    value = model(parts=(list[part], [text(at=NOW, price=1.5, details={"a": [1]})]))
    assert round_trip(value, type(value)) == value
    assert not walked
    value.parts.append(image(data="text", mediaType="png"))
    assert round_trip(value, type(value)) == value


def test_classes_with_different_required_fields_are_read_without_a_walk(walked):
    opened = kind_with(at=datetime.datetime, by=str)
    closed = dataclasses.make_dataclass("Closed", [("at", datetime.datetime), ("price", decimal.Decimal)])
    value = model(events=(list[opened | closed], [opened(at=NOW, by="a"), closed(NOW, decimal.Decimal(1))]))
    assert round_trip(value, type(value)) == value
    assert not walked


@pytest.mark.parametrize("has_discriminator", [True, False])
def test_a_walk_tries_only_the_alternative_with_the_right_tag(has_discriminator, walked):
    key = uuid.UUID | str, uuid.UUID(int=5)
    value = chat(has_discriminator=has_discriminator, key=key, at=(list[datetime.datetime], [NOW]))
    assert round_trip(value, type(value)) == value
    assert len(walked) == 3


def test_times_in_their_own_fields_need_no_walk_beside_an_ambiguous_union(walked):
    key = uuid.UUID | str, uuid.UUID(int=5)
    value = chat(has_discriminator=True, key=key, at=(datetime.datetime | None, NOW))
    assert round_trip(value, type(value)) == value
    assert not walked


@pytest.mark.parametrize(
    "other",
    [
        lambda: (Any, {"at": NOW}),
        lambda: (dict[str, str | datetime.datetime], {"at": NOW}),
        lambda: (list[str | datetime.datetime], [NOW]),
        lambda: (kind_with(at=str | datetime.datetime), {"at": NOW}),
        lambda: (kind_with(part=Any), {"part": [{"at": NOW}]}),
        lambda: (root_with(Any), {"at": NOW}),
        lambda: (kind_with({"extra": "allow"}), {"at": NOW}),
    ],
)
def test_a_time_does_not_become_text_because_another_has_its_own_field(other):
    value = model(price=(float | decimal.Decimal, 1.5), at=(datetime.datetime, NOW), other=other())
    assert round_trip(value, type(value)) == value


def test_classes_with_the_same_fields_are_told_apart_as_in_json():
    by_key = kind_with(id=uuid.UUID, at=datetime.datetime)
    by_name = kind_with(id=str, at=datetime.datetime)
    value = model(owner=(by_key | by_name, by_key(id=uuid.UUID(int=5), at=NOW)))
    assert round_trip(value, type(value)) == type(value).model_validate_json(value.model_dump_json())


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(
    ("opened", "closed", "is_refused"),
    [
        ({}, {}, True),
        ({"kind": (str, "opened")}, {"kind": (str, "closed")}, True),
        ({"by": (str | None, None)}, {}, True),
        ({}, {"by": (str | None, None)}, False),
        ({"kind": (Literal["opened"], "opened")}, {"kind": (Literal["closed"], "closed")}, False),
        ({"by": (int, 1)}, {"by": (str, "Ada")}, False),
    ],
)
def test_a_model_arrives_with_its_class_or_its_union_is_refused(opened, closed, is_refused, is_nested):
    import pydantic

    first = pydantic.create_model("Opened", door=(str, ...), **opened)
    second = pydantic.create_model("Closed", door=(str, ...), **closed)
    kind = kind_with(event=first | second | None) if is_nested else first | second
    if is_refused:
        with pytest.raises(TypeError, match="each Closed would arrive as Opened"):
            check_type(kind)
        return
    # Before 2.8, pydantic takes the first class that fits, even if that ignores a field.
    takes_first = tuple(map(int, pydantic.VERSION.split(".")[:2])) < (2, 8) and not opened
    for event in (first(door="a"), second(door="a")):
        arriving = first(door="a") if takes_first else event
        value, expected = (kind(event=event), kind(event=arriving)) if is_nested else (event, arriving)
        assert round_trip(value, kind) == expected
