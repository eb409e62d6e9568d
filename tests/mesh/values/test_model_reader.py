"""Cases of reading models that `test_generated_models.py` does not generate."""

import datetime
import decimal
import uuid
from typing import Annotated, Literal

import numpy
import pytest

from covey.errors import InvalidValue
from covey.mesh.values.codec import Encoding, decode_value, encode_value
from covey.mesh.values.json_values import exact_payload

from .test_masks import NOW, in_json, model, sent
from .test_models import containers, round_trip

pytestmark = pytest.mark.needs("pydantic")


def through_json(value, kind):
    return decode_value(Encoding.JSON, exact_payload(*encode_value(value)), kind)


def test_an_alias_may_be_the_name_of_another_field():
    import pydantic

    class Reading(pydantic.BaseModel):
        id: int = pydantic.Field(0, alias="_id")
        device_id: int = pydantic.Field(alias="id")

    reading = Reading(_id=1, id=2)
    assert sent(reading) == {"id": 1, "device_id": 2}
    assert round_trip(reading, Reading) == round_trip({"id": 2, "_id": 1}, Reading) == reading
    assert decode_value(Encoding.JSON, b'{"id": 2}', Reading) == Reading(id=2)


def test_models_that_differ_only_in_their_aliases_are_told_apart():
    import pydantic

    celsius = pydantic.create_model("Celsius", value=(float, pydantic.Field(alias="c")))
    kelvin = pydantic.create_model("Kelvin", value=(float, pydantic.Field(alias="k")))
    value = model(temperature=(celsius | kelvin, kelvin(k=3)))
    assert round_trip(value, type(value)) == value


def test_aliases_are_restored_in_unusual_places():
    import pydantic

    class Leg(pydantic.BaseModel):
        max_speed: int = pydantic.Field(100, alias="maxSpeed")
        first: int = pydantic.Field(0, validation_alias=pydantic.AliasPath("all", 0))

    value = model(embedded=(pydantic.Json[Leg], '{"maxSpeed": 5, "all": [2]}'))
    assert round_trip(value, type(value)) == value


def test_a_model_without_a_json_form_is_read_like_one_that_has_it():
    import pydantic

    undo = pydantic.AfterValidator(lambda text, info: text[::-1] if info.mode == "json" else text)
    fields = {
        "amount": (float | decimal.Decimal, decimal.Decimal("0.1")),
        "key": (uuid.UUID | str, uuid.UUID(int=5)),
        "day": (datetime.datetime | datetime.date, datetime.date(2026, 1, 1)),
        "label": (bytes | str, "text"),
        "raw": (bytes, b"\xff"),
    }
    for more in ({}, {"scrambled": (Annotated[in_json(str, lambda text: text[::-1]), undo], "ab")}):
        value = model(**fields, **more)
        assert round_trip(value, type(value)) == value


def test_bytes_survive_the_json_that_covey_writes():
    import pydantic

    value = model(raw=(bytes, b"\x01\x02"), more=(list[bytes | None], [b"\xff", b"abc"]))
    for kind, wrap in containers(type(value)):
        assert through_json(wrap(value), kind) == wrap(value)
    encoded = model(data=(pydantic.Base64Bytes, b"dGVzdA=="))
    assert round_trip(encoded, type(encoded)) == through_json(encoded, type(encoded)) == encoded
    # Text that is not base64 is read as pydantic reads it.
    assert decode_value(Encoding.JSON, b'{"raw": "hello", "more": []}', type(value)).raw == b"hello"


def test_a_time_or_an_array_does_not_pass_for_text():
    kind = type(model(text=(str | list[int], "a")))
    for part in (NOW, numpy.ones(1, "f4") / 2):
        with pytest.raises(InvalidValue):
            round_trip({"text": part}, kind)


def test_a_recursive_union_is_walked_once():
    import pydantic

    class Plus(pydantic.BaseModel):
        kind: Literal["+"]
        operand: "Annotated[Plus | Minus, pydantic.Field(discriminator='kind')] | None" = pydantic.Field(
            alias="Of"
        )

    class Minus(Plus):
        kind: Literal["-"]

    Plus.model_rebuild()
    Minus.model_rebuild()
    fields = None
    for _ in range(60):
        fields = {"kind": "-", "operand": fields}
    assert round_trip(fields, Minus).operand.operand.kind == "-"
