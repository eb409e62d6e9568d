"""Cases of reading models that `test_generated_models.py` does not generate."""

import base64
import datetime
import decimal
import pathlib
import uuid
from typing import Annotated, Any, Literal

import numpy
import pytest

from covey.errors import InvalidValue
from covey.mesh.values.codec import Encoding, decode_value, encode_value, read_value
from covey.mesh.values.json_values import exact_payload

from .test_masks import NOW, in_json, model, sent
from .test_models import containers, round_trip

pytestmark = [pytest.mark.needs("pydantic"), pytest.mark.older_pydantic]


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
    kelvin = pydantic.create_model("Kelvin", value=(float | None, pydantic.Field(alias="k")))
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


@pytest.mark.parametrize("text", ["test", "PING", "Open", "1234", "5d41402abc4b2a76b9719d911017c592", "a b"])
def test_a_word_in_a_bytes_field_keeps_its_meaning(text, caplog):
    value = model(raw=(bytes, text.encode()), either=(bytes | str, text))
    assert decode_value(Encoding.JSON, value.model_dump_json().encode(), type(value)) == value
    assert through_json(value, type(value)) == value
    assert caplog.text.count("set val_json_bytes") == (text != "a b")


def test_a_model_whose_json_is_a_string_is_read_from_the_answer_of_a_program():
    import pydantic

    for value in (pydantic.RootModel[str]("12"), pydantic.RootModel[bytes](b"ab")):
        assert read_value(Encoding.BYTES, exact_payload(*encode_value(value)), type(value)) == value
    assert read_value(Encoding.BYTES, b'"a" and b', pydantic.RootModel[str]).root == '"a" and b'


def test_a_strict_model_reads_its_own_json():
    import pydantic

    class Prices(pydantic.BaseModel, strict=True):
        label: bytes | str
        by_size: dict[int, in_json(decimal.Decimal, float)]

    prices = Prices(label=b"a", by_size={1: decimal.Decimal("0.5")})
    assert decode_value(Encoding.JSON, prices.model_dump_json().encode(), Prices).by_size == prices.by_size


def test_a_validator_gets_base64_as_text_only_if_it_reads_that():
    import pydantic

    strip = pydantic.BeforeValidator(lambda part: part.strip())
    value = model(raw=(Annotated[bytes, strip], b"\xff"))
    assert through_json(value, type(value)) == value
    encoded = model(
        raw=(Annotated[bytes, pydantic.BeforeValidator(lambda text: base64.b64decode(text))], "YWI=")
    )
    assert through_json(encoded, type(encoded)) == encoded


def test_a_validator_gets_a_time_as_text_if_it_needs_that():
    import pydantic

    parse = pydantic.BeforeValidator(lambda text: datetime.datetime.fromisoformat(text))
    value = model(at=(Annotated[datetime.datetime, parse], NOW.isoformat()))
    assert round_trip(value, type(value)) == value


def test_a_validator_is_not_told_of_json_without_a_reason():
    import pydantic

    hashed = pydantic.AfterValidator(lambda text, info: "hashed" if info.mode == "json" else text)
    value = model(password=(Annotated[str, hashed], "stored"))
    assert round_trip(value, type(value)) == value


def test_a_time_in_one_union_does_not_change_another():
    from .generated_models import survives_json

    value = model(path=(pathlib.Path | str, pathlib.Path("a")), at=(datetime.datetime | datetime.date, NOW))
    assert round_trip(value, type(value)) == value or not survives_json(value)


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_a_class_that_the_application_chooses_gets_its_aliases():
    import pydantic

    class Shape(pydantic.BaseModel, alias_generator=str.upper):
        kind: str

    class Circle(Shape):
        width: int = 1

    circle = Circle(KIND="circle", WIDTH=5)
    build = pydantic.BeforeValidator(lambda part: Circle.model_validate(part))
    tagged = Annotated[Shape, pydantic.Tag("shape")] | Annotated[Circle, pydantic.Tag("circle")]
    choose = pydantic.Discriminator(
        lambda part: part.get("KIND", "shape") if type(part) is dict else part.kind
    )
    for kind in (
        Annotated[Any, build],
        Annotated[pydantic.SerializeAsAny[Shape], build],
        Annotated[Circle, pydantic.PlainValidator(lambda part: Circle.model_validate(part))],
        Annotated[tagged, choose],
    ):
        value = model(shape=(kind, circle))
        assert round_trip(value, type(value)) == value
    # Names are enough where the annotation has the class, and where nothing builds it.
    for kind in (Annotated[Circle, build], Any):
        assert sent(model(shape=(kind, circle))) == {"shape": {"kind": "circle", "width": 5}}


def test_a_class_that_is_built_after_validation_gets_its_aliases():
    import pydantic

    from .generated_models import Limits, to_limits

    class Checked(pydantic.BaseModel):
        part: Any

        @pydantic.model_validator(mode="after")
        def check(self):
            return self

    class Built(Checked):
        @pydantic.model_validator(mode="after")
        def build(self):
            self.part = to_limits(self.part)
            return self

    limits = Limits(maxSpeed=5)
    root = pydantic.RootModel[Annotated[Any, pydantic.AfterValidator(to_limits)]]
    for value in (Built(part=limits), root(limits)):
        assert round_trip(value, type(value)) == value
    assert sent(Checked(part=limits)) == {"part": {"max_speed": 5}}


def test_a_value_keeps_what_its_json_would_lose_beside_a_union():
    for part in (b"ab", NOW, {1: 2}):
        value = model(key=(uuid.UUID | str, uuid.UUID(int=5)), raw=(bytes, b"ab"), part=(Any, part))
        assert round_trip(value, type(value)) == value


def test_an_alias_may_be_a_name_in_another_alternative():
    import pydantic

    stored = pydantic.create_model("Stored", id=(int, pydantic.Field(alias="_id")))
    remote = pydantic.create_model("Remote", key=(int, pydantic.Field(alias="id")))
    value = model(items=(list[stored | remote], [stored(_id=1), remote(id=2)]))
    assert round_trip(value, type(value)) == value


def test_swapped_aliases_are_restored_beside_an_excluded_field():
    import pydantic

    class Swapped(pydantic.BaseModel):
        a: int = pydantic.Field(alias="b")
        b: int = pydantic.Field(alias="a")
        cache: int = pydantic.Field(0, exclude=True)

    assert round_trip(Swapped(a=1, b=2), Swapped) == Swapped(a=1, b=2)


def test_a_validator_may_look_for_the_name_of_a_field_that_is_dumped_by_name():
    import pydantic

    class Limits(pydantic.BaseModel):
        speed: int = pydantic.Field(100, validation_alias="Speed")

        @pydantic.model_validator(mode="before")
        @classmethod
        def rename(cls, fields):
            return {"Speed": fields["speed"]}

    assert round_trip(Limits(speed=5), Limits).speed == 5


def test_an_extra_value_with_the_name_of_a_field_is_refused():
    import pydantic

    class Document(pydantic.BaseModel, extra="allow"):
        id: int = pydantic.Field(alias="_id")

    with pytest.raises(TypeError, match="extra value named id"):
        encode_value(Document(_id=1, id=2))


def test_a_time_or_an_array_does_not_pass_for_text():
    kind = type(model(text=(str | list[int], "a")))
    for part in (NOW, numpy.ones(1, "f4") / 2):
        with pytest.raises(InvalidValue):
            round_trip({"text": part}, kind)


def test_a_recursive_union_is_walked_once():
    import pydantic

    class Plus(pydantic.BaseModel):
        kind: Literal["+"]
        operand: Annotated[Plus | Minus, pydantic.Field(discriminator="kind")] | None = pydantic.Field(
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


def test_an_error_lists_its_problems_in_one_line():
    import pydantic

    class Reading(pydantic.BaseModel):
        celsius: float
        history: list[int] = []

    with pytest.raises(InvalidValue, match=r"^not a valid Reading: celsius: Field required$"):
        decode_value(*encode_value({"celcius": 21.5}), Reading)
    with pytest.raises(InvalidValue, match=r"required; history\.0: Input .*history\.8: [^;]*; and 91 more$"):
        decode_value(*encode_value({"history": [None] * 100}), Reading)


def test_an_alias_is_read_like_its_value():
    from typing import TypeAliasType

    import pydantic

    class Opened(pydantic.BaseModel):
        by: str

    class Closed(pydantic.BaseModel):
        reason: str

    event = TypeAliasType("Event", Opened | Closed)
    closed = Closed(reason="done")
    assert decode_value(*encode_value(closed), event) == closed
    assert decode_value(*encode_value([closed]), list[event]) == [closed]
    percent = TypeAliasType("Percent", Annotated[float, pydantic.Field(le=100)])
    assert decode_value(*encode_value(50.0), percent) == 50
    with pytest.raises(InvalidValue, match="100"):
        decode_value(*encode_value(250.0), percent)
