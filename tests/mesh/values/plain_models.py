"""Generates pydantic models without serializers, and damages them. Import this only in tests that need pydantic."""

import itertools
import random
from datetime import date, datetime
from decimal import Decimal
from typing import Annotated

import pydantic
from pydantic import AfterValidator, BeforeValidator, Field
from pydantic.alias_generators import to_camel

from .generated_models import AWARE, NAMES, PASSWORD, SCALARS, Colour, Login, only_in_json

LEAVES = [
    *SCALARS[:-2],
    (bytes, b"\xff\x00"),
    (float, float("inf")),
    (int | float, 2),
    (float | Decimal, Decimal("0.1")),
    (datetime | date, AWARE),
    (str | bytes, b"ab"),
    (Annotated[int, Field(ge=0)], 7),
]


@pydantic.dataclasses.dataclass
class Token:
    text: Annotated[str, only_in_json(lambda _: "***")]


class Text(str):
    __slots__ = ()


class Rows(list):
    pass


def misfits():
    """Return values that a program may assign to a field of any type, because pydantic does not check that."""
    hiding = [Login(password=PASSWORD), Token(PASSWORD), pydantic.SecretStr(PASSWORD)]
    parts = [*hiding, None, 1, True, 1.5, "text", Text("text"), b"\xff", AWARE, Colour.RED, range(2), {1}]
    wrappers = [lambda part: [part], lambda part: Rows([part]), lambda part: (part,), lambda part: (1, part)]
    wrappers += [lambda part: {"key": part}, lambda part: {1: part}]
    return 3 * parts + [wrap(part) for wrap in wrappers for part in parts]


class PlainGenerator:
    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.numbers = itertools.count()
        self.models = []

    def part(self, depth):
        """Return an annotation and a value of it."""
        rng = self.rng
        if depth == 0 or rng.random() < 0.3:
            return rng.choice(LEAVES)
        if rng.random() < 0.6:
            value = self.model(depth - 1)
            kind = type(value)
        else:
            kind, value = self.part(depth - 1)
        key_kind, key = rng.choice(SCALARS[:-2])
        choices = [
            (kind, value),
            (list[kind], [value, value]),
            (tuple[int, kind], (1, value)),
            (tuple[kind, ...], (value,)),
            (dict[str, kind], {"key": value}),
            (dict[key_kind, kind], {key: value}),
            (list[kind | None], [None, value]),
            (Annotated[kind, AfterValidator(lambda value: value)], value),
            (Annotated[kind, BeforeValidator(lambda value: value)], value),
        ]
        if rng.random() < 0.1:
            return pydantic.RootModel[kind], pydantic.RootModel[kind](value)
        return rng.choice(choices)

    def model(self, depth):
        rng = self.rng
        parts = {name: self.part(depth) for name in rng.sample(NAMES, rng.randint(1, 3))}
        fields = {name: Field(rng.choice([..., None]), exclude=rng.random() < 0.1) for name in parts}
        configs = [{}, {"strict": True}, {"extra": "forbid"}, {"use_enum_values": True}]
        configs.append({"alias_generator": to_camel, "populate_by_name": True})
        methods = [{}] * 6 + [{"doubled": pydantic.computed_field(property(lambda _: 2), return_type=int)}]
        namespace = {
            "__annotations__": {name: kind for name, (kind, _) in parts.items()},
            "__module__": __name__,
            "model_config": rng.choice(configs),
            **fields,
            **rng.choice(methods),
        }
        kind = type(f"Plain{next(self.numbers)}", (pydantic.BaseModel,), namespace)
        model = kind(**{name: value for name, (_, value) in parts.items()})
        self.models.append(model)
        return model

    def damage(self, root):
        """Make a model or one of its parts differ from its declaration."""
        rng = self.rng
        model = rng.choice([root, *self.models])
        fields = vars(model)
        name = rng.choice(list(fields))
        match rng.choice(["misfit"] * 4 + ["missing", "unknown", "subclass", "masking subclass"]):
            case "misfit":
                fields[name] = rng.choice(misfits())
            case "missing":
                del fields[name]
            case "unknown":
                fields["cached"] = Login(password=PASSWORD)
            case "subclass":
                model.__class__ = pydantic.create_model("Wider", __base__=type(model), more=(int, 0))
                fields["more"] = 1
            case "masking subclass":
                model.__class__ = type("Masking", (type(model),), {"model_dump_json": lambda *_, **__: "{}"})
