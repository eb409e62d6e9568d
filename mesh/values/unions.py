"""Finds the alternatives of one of pydantic's unions that can accept a value.

Most unions leave pydantic no choice: their alternatives differ in shape, as in `str | list[Part]`, or they are classes
with different tags or required fields. Such a union reads Python objects as it reads JSON.
"""

from collections.abc import Iterator
from itertools import combinations
from typing import Any, NamedTuple

from .models import SCALAR_TYPES
from .schemas import RECORDS, Schema, alias_of, fields_in, inner_schema, is_required, rewrite, schemas_in

UNIONS = ("union", "tagged-union")
_JSON_SCHEMAS = frozenset({"none", "bool", "int", "float", "str", "list", "union", "nullable"})
"""The types of schema that accept the same values in JSON and as Python objects, and rank them alike."""
_SHAPES: dict[str, type] = {
    **dict.fromkeys(("list", "set", "frozenset", "tuple", "tuple-variable", "tuple-positional"), list),
    **dict.fromkeys(("dict", *RECORDS), dict),
    **dict.fromkeys(("none", "bool", "int", "float", "str", "bytes", "decimal", "uuid", "url"), object),
    **dict.fromkeys(("datetime", "date", "time", "timedelta", "literal"), object),
}
"""For each type of schema, the container that its values have in a message; `object` for scalars."""
_ALL_SHAPES = frozenset({list, dict, object})
_PARSERS = ("function-before", "function-wrap", "function-plain")
"""The types of validators that may turn any input into what their schema accepts."""
_TAG_TYPES = (str, int)


class _Alternative(NamedTuple):
    schema: Schema
    shapes: frozenset[type]
    tags: dict[str, frozenset[str | int]]
    """The values that each `Literal` field of a class allows."""
    keys: frozenset[str] = frozenset()
    """The names and aliases of the fields of a class."""
    required: frozenset[str] = frozenset()
    """The names of the fields without which a class certainly refuses its input."""

    def allows_tags(self, items: dict[Any, Any]) -> bool:
        for name, allowed in self.tags.items():
            tag = items.get(name)
            if type(tag) in _TAG_TYPES and tag not in allowed:
                return False
        return True

    def excludes(self, other: _Alternative) -> bool:
        """Return whether neither alternative accepts a value that was sent for the other."""
        shared_shapes = self.shapes & other.shapes
        if not shared_shapes:
            return True
        if shared_shapes != {dict}:
            return False
        if any(self.tags[name].isdisjoint(other.tags[name]) for name in self.tags.keys() & other.tags):
            return True
        return bool(self.required - other.keys) and bool(other.required - self.keys)


class Alternatives:
    """The alternatives of a union.

    Args:
        union: its schema.
        definitions: the schemas to which others refer.
    """

    def __init__(self, union: Schema, definitions: dict[str, Schema]) -> None:
        self._all = [_describe(choice, definitions) for choice in _choices_of(union)]
        self._by_shape = {shape: [one for one in self._all if shape in one.shapes] for shape in _ALL_SHAPES}
        rivals = [
            (one.schema, other.schema) for one, other in combinations(self._all, 2) if not one.excludes(other)
        ]
        has_tag = union["type"] == "tagged-union"
        self.is_unambiguous = has_tag or all(map(_is_native_to_json, schemas_in(rivals)))
        """Whether pydantic chooses the same alternative for JSON and for Python objects, by names and by aliases."""

    def candidates(self, value: Any) -> list[Schema]:
        """Return the alternatives that may accept a value, or all if none does."""
        if type(value) is dict:
            fitting = [one for one in self._by_shape[dict] if one.allows_tags(value)]
        else:
            fitting = self._by_shape[list if type(value) is list else object]
        return [one.schema for one in fitting or self._all]


def check_classes(union: Schema, definitions: dict[str, Schema]) -> None:
    """Raise a TypeError if the objects of one class in a union would arrive as those of an earlier one."""
    if union["type"] == "tagged-union":
        return
    classes = [found for choice in _choices_of(union) if (found := _class_of(choice, definitions))]
    for (first, first_fields), (second, second_fields) in combinations(classes, 2):
        if first is not second and _takes_place_of(first_fields, second_fields):
            raise TypeError(
                f"in a union, each {second.__name__} would arrive as {first.__name__}, because a class's name is not"
                f' sent; give each class a field such as `kind: Literal["{second.__name__}"] = "{second.__name__}"`'
            )


def _class_of(schema: Schema, definitions: dict[str, Schema]) -> tuple[type, dict[str, Schema]] | None:
    """Return the class of an alternative with its fields; None if it has none, or a validator that may refuse it."""
    if schema["type"] == "definition-ref":
        schema = definitions.get(schema["schema_ref"], schema)
    if schema["type"] in ("model", "dataclass") and schema["schema"]["type"] in RECORDS:
        return schema["cls"], fields_in(schema["schema"])
    return None


def _takes_place_of(first: dict[str, Schema], second: dict[str, Schema]) -> bool:
    """Return whether `first` would accept every value of `second`, because it reads the same fields alike."""
    if any(is_required(first[name]) for name in first.keys() - second.keys()):
        return False
    return all(name in first and _input_of(first[name]) == _input_of(field) for name, field in second.items())


def _input_of(field: Schema) -> tuple[Any, Schema]:
    """Return what decides whether a field accepts a value that was sent."""

    def strip(schema: Schema) -> Schema:
        if schema["type"] == "default":
            schema = schema["schema"]
        return {key: part for key, part in schema.items() if key not in ("metadata", "serialization")}

    return field.get("validation_alias"), rewrite(field["schema"], strip)


def _is_native_to_json(schema: Schema) -> bool:
    if schema["type"] == "literal":
        return SCALAR_TYPES.issuperset(map(type, schema["expected"]))
    return schema["type"] in _JSON_SCHEMAS


def _choices_of(union: Schema) -> Iterator[Schema]:
    choices = union["choices"]
    # Keep only schemas: a choice may be a (schema, label) pair, and a tag may map to the name of another tag.
    alternatives = choices.values() if isinstance(choices, dict) else choices
    for choice in alternatives:
        schema = choice[0] if isinstance(choice, tuple) else choice
        if isinstance(schema, dict):
            yield schema


def _unwrap(schema: Schema, definitions: dict[str, Schema]) -> tuple[Schema, bool]:
    """Return the innermost schema that gets the input of a schema, and whether code may change it on the way."""
    is_parsed = False
    while (inner := inner_schema(schema, definitions)) is not None:
        is_parsed |= schema["type"] in _PARSERS or bool(schema.get("custom_init"))
        schema = inner
    return schema, is_parsed


def _describe(schema: Schema, definitions: dict[str, Schema]) -> _Alternative:
    core, is_parsed = _unwrap(schema, definitions)
    if is_parsed:
        shapes = _ALL_SHAPES
    elif core["type"] in UNIONS:
        shapes = frozenset().union(*(_describe(choice, definitions).shapes for choice in _choices_of(core)))
    else:
        shapes = frozenset({_SHAPES[core["type"]]}) if core["type"] in _SHAPES else _ALL_SHAPES
    if core["type"] not in RECORDS:
        return _Alternative(schema, shapes, tags={})

    fields = fields_in(core)
    aliases = {alias: name for name, field in fields.items() if (alias := alias_of(field))}
    # Skip a field whose name is the alias of another field, because the value under that key may not be its tag.
    tags = {
        name: _tag_values(field, definitions)
        for name, field in fields.items()
        if aliases.get(name, name) == name
    }
    required = [name for name, field in fields.items() if is_required(field)]
    return _Alternative(
        schema,
        shapes,
        tags={name: values for name, values in tags.items() if values},
        keys=frozenset({*fields, *aliases}),
        required=frozenset(required),
    )


def _tag_values(field: Schema, definitions: dict[str, Schema]) -> frozenset[str | int]:
    """Return the values that a `Literal` field allows; none for another field."""
    core, is_parsed = _unwrap(field["schema"], definitions)
    if is_parsed or core["type"] != "literal":
        return frozenset()
    values = [getattr(choice, "value", choice) for choice in core["expected"]]
    return frozenset(values if all(type(value) in _TAG_TYPES for value in values) else ())
