"""Generates pydantic models from a seed. Import this only in tests that need pydantic."""

import collections
import dataclasses
import enum
import ipaddress
import itertools
import pathlib
import random
from collections.abc import Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID

import pydantic
from pydantic import AfterValidator, BeforeValidator, Field, PlainSerializer, WrapSerializer, WrapValidator
from pydantic.alias_generators import to_camel
from typing_extensions import TypedDict

PASSWORD = "open sesame"
"""It is only ever in places that the JSON of a model hides."""
VERSION = tuple(map(int, pydantic.VERSION.split(".")[:2]))
AWARE = datetime(2026, 3, 1, 0, 30, tzinfo=timezone(timedelta(hours=2)))
Colour = enum.Enum("Colour", {"RED": "red", "GREEN": "green"})
Level = enum.IntEnum("Level", ["LOW", "HIGH"])


def only_in_json(serialize):
    return PlainSerializer(lambda value: serialize(value), when_used="json-unless-none")


def mask_by_mode(value, handler, info):
    return "***" if info.mode == "json" else handler(value)


def mask_text(value, handler):
    shown = handler(value)
    return "***" if isinstance(shown, str) else shown


def reverse_in_json(value, info):
    return value[::-1] if info.mode == "json" else value


def packed(number) -> bytes:
    return bytes([number])


def unpacked(value):
    return value[0] if isinstance(value, bytes) else value


def from_hex(value):
    return bytes.fromhex(value) if isinstance(value, str) else value


class Login(pydantic.BaseModel):
    password: Annotated[str, only_in_json(lambda _: "***")]


class Envelope(pydantic.BaseModel, extra="allow"):
    pass


class Limits(pydantic.BaseModel, alias_generator=to_camel):
    max_speed: int = 100


def to_limits(value):
    return Limits(**value) if isinstance(value, dict) else value


def to_token(text):
    return pydantic.RootModel[Annotated[str, only_in_json(lambda _: "***")]](text)


def is_round_trip(info):
    return info.round_trip


SCALARS = [
    (int, -3),
    (float, 2.5),
    (bool, True),
    (str, "grün"),
    (str, "abcd"),
    (bytes, b"\x01\x02"),
    (bytes, b"text!"),
    (datetime, AWARE),
    (datetime, datetime(2026, 1, 2, 3, 4, 5, 6)),
    (date, date(2026, 1, 1)),
    (time, time(1, 2, tzinfo=UTC)),
    (timedelta, timedelta(days=-400, microseconds=5)),
    (Decimal, Decimal("0.10")),
    (UUID, UUID(int=5)),
    (Colour, Colour.RED),
    (Level, Level.HIGH),
    (Literal["a", 1], "a"),
    (pathlib.PurePosixPath, pathlib.PurePosixPath("/a")),
    (ipaddress.IPv4Address, ipaddress.IPv4Address("192.0.2.1")),
]
LEAVES = [
    *SCALARS,
    (float | Decimal, Decimal("0.1")),
    (UUID | str, UUID(int=5)),
    (datetime | date, date(2026, 1, 1)),
    (datetime | date, AWARE),
    (str | bytes, b"ab"),
    (bytes | str, "abcd"),
    (list[float] | list[Decimal], [Decimal("0.1")]),
    (bytes, b"\xff\x00"),
    (float, float("inf")),
    (Any, {"at": AWARE, 1: b"\xff"}),
    (dict[str, Any], {"max_speed": [1, None]}),
    (Annotated[Any, AfterValidator(to_limits)], Limits(maxSpeed=5)),
    (Annotated[dict | Limits, AfterValidator(to_limits)], Limits(maxSpeed=5)),
    (Annotated[datetime, PlainSerializer(lambda at: at.astimezone(UTC))], AWARE),
    (Annotated[int, PlainSerializer(lambda number: packed(number)), BeforeValidator(unpacked)], 255),
    (pydantic.AnyUrl, pydantic.TypeAdapter(pydantic.AnyUrl).validate_python("tcp://lab.example")),
    (Annotated[datetime, only_in_json(datetime.isoformat)], AWARE),
    (
        Annotated[UUID, WrapSerializer(lambda key, handler: "urn:uuid:" + handler(key), when_used="json")],
        UUID(int=5),
    ),
    (Annotated[Decimal, only_in_json(float)], Decimal("0.5")),
    (Annotated[bytes, only_in_json(bytes.hex), BeforeValidator(from_hex)], b"\xff\x01"),
    (Annotated[str, only_in_json(lambda text: text[::-1]), AfterValidator(reverse_in_json)], "ab"),
    (
        Annotated[pydantic.SecretStr, only_in_json(pydantic.SecretStr.get_secret_value)],
        pydantic.SecretStr("shown"),
    ),
]
MASKED = [
    (Annotated[str, only_in_json(lambda _: "***")], PASSWORD),
    (Annotated[bytes, only_in_json(lambda _: "***")], b"\xff" + PASSWORD.encode()),
    (Annotated[list[str], only_in_json(lambda _: [])], [PASSWORD]),
    (Annotated[dict[str, int], only_in_json(lambda _: {"*": 1})], {PASSWORD: 1}),
    (Annotated[str, WrapSerializer(mask_by_mode)], PASSWORD),
    (Annotated[str, PlainSerializer(lambda text: Login(password=text))], PASSWORD),
    (Annotated[str, PlainSerializer(lambda text: to_token(text))], PASSWORD),
    (Annotated[str, PlainSerializer(lambda text, info: text if is_round_trip(info) else "***")], PASSWORD),
    (Annotated[bytes, WrapSerializer(mask_text)], PASSWORD.encode()),
    (Any, Login(password=PASSWORD)),
    (Envelope, Envelope(login=Login(password=PASSWORD))),
    (pydantic.SecretStr, pydantic.SecretStr(PASSWORD)),
]
NAMES = ["max_speed", "id", "device_id", "type", "the_part"]


class Generator:
    def __init__(self, seed, *, masks):
        self.rng = random.Random(seed)
        self.masks = masks
        self.numbers = itertools.count()

    def part(self, depth):
        """Return an annotation and a value of it."""
        rng = self.rng
        if depth == 0 or rng.random() < 0.3:
            return rng.choice(MASKED if self.masks and rng.random() < 0.3 else LEAVES)
        if rng.random() < 0.1:
            key_kind, key = rng.choice(SCALARS)
            return rng.choice([(frozenset[key_kind], frozenset({key})), (dict[key_kind, int], {key: 1})])

        kind, value = self.record(depth - 1) if rng.random() < 0.6 else self.part(depth - 1)
        fields = [("first", int), ("second", kind)]
        row = NamedTuple(self.name(), fields)
        choices = [
            lambda: (kind, value),
            lambda: (list[kind], [value, value]),
            lambda: (Sequence[kind], [value]),
            lambda: (collections.deque[kind], collections.deque([value])),
            lambda: (tuple[int, kind], (1, value)),
            lambda: (tuple[kind, ...], (value,)),
            lambda: (dict[int, kind], {1: value}),
            lambda: (Mapping[str, kind], {"max_speed": value}),
            lambda: (collections.OrderedDict[str, kind], collections.OrderedDict(a=value)),
            lambda: (list[kind | None], [None, value]),
            lambda: (self.record(0, may_swap=False)[0] | kind, value),
            lambda: (pydantic.RootModel[kind], pydantic.RootModel[kind](value)),
        ]
        # Earlier versions ignore the serializers in a named tuple, also in JSON.
        if VERSION >= (2, 14) or not self.masks:
            choices.append(lambda: (row, row(1, value)))
        choices += [
            lambda: (Annotated[kind, WrapValidator(lambda value, handler: handler(value))], value),
            lambda: (Annotated[kind, BeforeValidator(self.builder(kind))], value),
        ]
        return rng.choice(choices)()

    @staticmethod
    def builder(kind):
        is_model = getattr(kind, "__pydantic_root_model__", None) is False
        return lambda value: kind(**value) if is_model and isinstance(value, dict) else value

    def name(self):
        return f"Generated{next(self.numbers)}"

    def record(self, depth, style=None, *, may_swap=True):
        """Return a class with fields, and an instance."""
        rng = self.rng
        style = style or rng.choice(["model"] * 5 + ["pydantic dataclass", "dataclass", "typed dict"])
        names = rng.sample(NAMES, rng.randint(1, 3))
        parts = {name: self.part(depth) for name in names}
        kinds = {name: kind for name, (kind, _) in parts.items()}
        values = {name: value for name, (_, value) in parts.items()}
        if style == "typed dict":
            return TypedDict(self.name(), kinds), values
        if style == "dataclass":
            kind = dataclasses.make_dataclass(self.name(), list(kinds.items()))
            return kind, kind(**values)

        styles = [{}, {name: to_camel(name) for name in names}]
        # In a union, such aliases could be the names of another class, and no message would tell the two apart.
        if may_swap:
            styles.append(dict(zip(names, ["_first", *names], strict=False)))
            styles.append(dict(zip(names, reversed(names), strict=True)))
        aliases = rng.choice(styles)
        options = [{}, {"strict": True}, {"extra": "forbid"}, {"extra": "allow"}]
        if set(aliases.values()).isdisjoint(names):
            options.append({"populate_by_name": True})
        if VERSION >= (2, 9):
            options.append({"ser_json_bytes": "base64", "val_json_bytes": "base64"})
        if VERSION >= (2, 11):
            options.append({"serialize_by_alias": True})
        config = rng.choice(options)
        # A default would hide that a value has been lost.
        fields = {name: Field(rng.choice([..., None]), alias=aliases.get(name)) for name in names}
        arguments = {aliases.get(name, name): value for name, value in values.items()}
        if style == "pydantic dataclass":
            plain = type(self.name(), (), {"__annotations__": kinds, **fields})
            kind = pydantic.dataclasses.dataclass(plain, config=config, kw_only=True)
            return kind, kind(**arguments)
        namespace = {"__annotations__": kinds, "__module__": __name__, "model_config": config, **fields}
        kind = type(self.name(), (pydantic.BaseModel,), namespace | rng.choice(methods()))
        return kind, kind(**arguments)


def methods():
    def omit_none(self, handler):
        return {key: part for key, part in handler(self).items() if part is not None}

    def initialize(self, **fields):
        pydantic.BaseModel.__init__(self, **fields)

    return [
        *[{}] * 4,
        {"__init__": initialize},
        {"check": pydantic.model_validator(mode="wrap")(classmethod(lambda _, data, handler: handler(data)))},
        {"omit_none": pydantic.model_serializer(mode="wrap")(omit_none)},
    ]


def generate(seed, *, masks=False):
    """Return a model, or None if this version of pydantic refuses what the seed gives."""
    try:
        return Generator(seed, masks=masks).record(2, "model")[1]
    except pydantic.ValidationError, pydantic.PydanticUserError, TypeError:
        return None


def survives_json(model):
    """Return whether a model is equal after pydantic's own round trip."""
    try:
        return type(model).model_validate_json(model.model_dump_json(by_alias=True)) == model
    except TypeError, ValueError:
        return False
