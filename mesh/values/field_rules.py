"""Decides from a model's schema where a time or a decimal may be sent in place of its JSON (see `masks.py`)."""

from collections.abc import Collection
from enum import Flag, auto
from functools import lru_cache
from typing import Any

from .models import is_pydantic
from .schemas import (
    ANY,
    Schema,
    all_fields,
    definitions_in,
    depends_on_dump,
    has_own_init,
    input_schemas,
    parses_input,
    reachable_schemas,
    runs_application_code,
    schema_of,
    schemas_in,
)

_CLASSES = ("model", "dataclass", "typed-dict")
_COMPOUND = frozenset(
    {*_CLASSES, "any", "dict", "list", "set", "frozenset", "deque", "generator"}
    | {"tuple", "tuple-positional", "tuple-variable", "named-tuple", "call"}
)
"""The schemas whose values may have parts, in all versions of pydantic."""
_CACHE_SIZE = 256
"""Maximum number of types in each cache. Without a limit, classes that a program creates at run time would never be
freed."""


class Rule(Flag):
    """What the application's code does with the JSON of a field, and so with that of all its parts."""

    NONE = 0
    FORMATTED = auto()
    """The field has a serializer that may get a single time or decimal."""
    RESHAPED = auto()
    """The field is written by a serializer of a collection or a model, which may move its parts or convert them
    together."""
    PARSED = auto()
    """The field has a validator that may expect exactly what the serializer writes."""


class FieldRules:
    """The rules for the fields of the classes among some schemas."""

    def __init__(self, schemas: list[Schema]) -> None:
        definitions = definitions_in(schemas)
        self._by_name: dict[str, Rule] = {}
        self._by_class: dict[frozenset[str], dict[str, Rule]] = {}
        """The rules of each class, keyed by the names of its fields, because a dump does not name its class."""
        # The rule of a `RootModel` applies to all fields, because such a model has no field name and may be in any
        # field of type `Any`.
        of_roots = Rule.NONE
        for root in (schema for schema in schemas if schema.get("root_model")):
            of_roots |= _rule_of(root, definitions, owner=ANY)
        for record in (schema for schema in schemas if schema["type"] in _CLASSES):
            fields = all_fields(schemas_in(record, enters_records=False))
            sent = {name: field for name, field in fields if not field.get("serialization_exclude")}
            of_class = self._by_class.setdefault(frozenset(sent), {})
            for name, field in sent.items():
                rule = _rule_of(field["schema"], definitions, owner=record)
                if of_roots and any(part["type"] == "any" for part in input_schemas(field)):
                    rule |= of_roots
                of_class[name] = of_class.get(name, Rule.NONE) | rule
                self._by_name[name] = self._by_name.get(name, Rule.NONE) | rule

    def of_dump(self, keys: Collection[Any]) -> dict[str, Rule]:
        """Return the rules for a dict with these keys; the rules of all classes combined if no class matches."""
        return self._by_class.get(frozenset(keys), self._by_name)


@lru_cache(maxsize=_CACHE_SIZE)
def rule_of_class(kind: type) -> Rule:
    """Return the rule for a whole model."""
    schema = schema_of(kind) or ANY
    return _rule_of(schema, definitions_in(schemas_in(schema)), owner=ANY)


def _rule_of(schema: Schema, definitions: dict[str, Schema], *, owner: Schema) -> Rule:
    """Return the rule for a type, down to the fields of the next class.

    Args:
        schema: the type.
        definitions: the schemas to which others refer.
        owner: the class that has a field of this type.
    """
    parts = list(reachable_schemas(schema, definitions, enters_records=False))
    is_validated = _reads_raw_input(owner) or any(map(_may_expect_json, parts))
    parsed = Rule.PARSED if is_validated else Rule.NONE
    if "serialization" in owner and depends_on_dump(owner["serialization"]):
        return Rule.RESHAPED | parsed

    rule = Rule.NONE
    for part in (part for part in parts if "serialization" in part):
        has_parts = _may_have_parts(part, definitions)
        if depends_on_dump(part["serialization"]):
            rule |= parsed
            if has_parts:
                rule |= Rule.RESHAPED
            if part["type"] not in _CLASSES:
                rule |= Rule.FORMATTED
        elif not has_parts and part["serialization"]["type"] == "function-wrap":
            # A wrapping serializer gets another input for JSON than for the Python dump.
            rule |= Rule.FORMATTED
    return rule


def _may_have_parts(schema: Schema, definitions: dict[str, Schema]) -> bool:
    # `ANY` does not count: it stands for the type that a plain validator has replaced, which is most often an array.
    parts = reachable_schemas(schema, definitions, enters_records=False)
    return any(part["type"] in _COMPOUND and part is not ANY for part in parts)


def _may_expect_json(schema: Schema) -> bool:
    if schema["type"] in _CLASSES:
        return _reads_raw_input(schema)
    is_validator = isinstance(schema.get("function"), dict) and runs_application_code(schema)
    return is_validator and (parses_input(schema) or schema["function"]["type"] == "with-info")


def _reads_raw_input(record: Schema) -> bool:
    """Return whether the application's code gets the whole input of a class before pydantic has converted it."""
    kind: Any = record.get("cls")
    if not is_pydantic(kind):
        return False
    if has_own_init(record):
        return True
    decorators = kind.__pydantic_decorators__
    validators = [*decorators.model_validators.values(), *decorators.root_validators.values()]
    return any(validator.info.mode != "after" for validator in validators)
