"""Adapts pydantic's core schema of a type, so that its validator reads all that a publisher sends.

pydantic expects the arguments of a constructor, but a message holds the fields of a finished object: under their names
instead of their aliases, and including those with `init=False`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from importlib import import_module
from typing import Any, TypeAlias

from .models import derived_fields, validates_by_name

Schema: TypeAlias = dict[str, Any]
RECORDS = ("model-fields", "dataclass-args", "typed-dict")
"""The schemas that have named fields."""
_DATA_KEYS = ("default", "expected", "members", "metadata")
"""Under these keys, a schema has the application's values instead of further schemas."""


def message_validator(adapter: Any) -> Any:
    """Return the validator for messages that have the type of a `pydantic.TypeAdapter`."""
    schema = _rewrite(adapter.core_schema, _accept_sent_fields)
    if schema == adapter.core_schema:
        return adapter.validator
    return import_module("pydantic_core").SchemaValidator(_rewrite(schema, _prevent_reuse))


def schemas_in(part: Any) -> Iterator[Schema]:
    """Yield a schema and each schema within it, including those of serializers."""
    if type(part) in (list, tuple):
        for item in part:
            yield from schemas_in(item)
    elif isinstance(part, dict):
        is_schema = isinstance(part.get("type"), str)
        if is_schema:
            yield part
        yield from schemas_in([item for key, item in part.items() if not (is_schema and key in _DATA_KEYS)])


def fields_in(schema: Schema) -> dict[str, Schema]:
    """Return the fields of the schema of a model, a dataclass or a `TypedDict`, by their names."""
    fields = schema["fields"]
    return fields if isinstance(fields, dict) else {field["name"]: field for field in fields}


def runs_application_code(schema: Schema) -> bool:
    """Return whether a schema is a validator or a serializer whose function is not one of pydantic's own."""
    if not schema["type"].startswith("function-"):
        return False
    function = schema["function"]
    if isinstance(function, dict):
        function = function["function"]
    module = getattr(getattr(function, "func", function), "__module__", None) or ""
    return not module.startswith("pydantic.")


def parses_input(schema: Schema) -> bool:
    """Return whether a schema hands the application its input before pydantic has converted it."""
    return schema["type"] != "function-after" and runs_application_code(schema)


def _rewrite(part: Any, change: Callable[[Schema], Schema]) -> Any:
    """Return a copy of a schema, with `change` applied to it and to each schema within it."""
    if type(part) in (list, tuple):
        return type(part)(_rewrite(item, change) for item in part)
    if not isinstance(part, dict):
        return part
    if not isinstance(part.get("type"), str):  # Its keys are the names of fields, or the tags of a union.
        return {key: _rewrite(item, change) for key, item in part.items()}
    return change({key: item if key in _DATA_KEYS else _rewrite(item, change) for key, item in part.items()})


def _accept_sent_fields(schema: Schema) -> Schema:
    match schema:
        case {"type": "model-fields" | "dataclass-args" | "typed-dict"} if not validates_by_name():
            return schema | {"populate_by_name": True}
        case {"type": "dataclass-field", "init": False}:
            return schema | {"init": True}
        case {"type": "dataclass", "cls": kind, "schema": arguments} if derived_fields(kind):
            # `__post_init__` computes them again, and `extra="forbid"` would reject them.
            run_before = import_module("pydantic_core.core_schema").no_info_before_validator_function
            return schema | {"schema": run_before(partial(_without, derived_fields(kind)), arguments)}
    return schema


def _without(names: tuple[str, ...], value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    return {name: part for name, part in value.items() if name not in names}


def _prevent_reuse(schema: Schema) -> Schema:
    """Mark a dataclass as generic, because pydantic would otherwise ignore its schema and use its own validator."""
    if schema["type"] != "dataclass":
        return schema
    return {"generic_origin": schema["cls"]} | schema
