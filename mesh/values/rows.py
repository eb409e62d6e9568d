"""Validates the rows of SQLModel's table classes, whose `__init__` checks and converts nothing.

`model_validate` cannot do this. It reads only Python objects, and takes a dict's method `items` for a relationship of
that name. So pydantic validates the fields as it does for any model, and `__init__` then gets the result.
"""

from __future__ import annotations

from functools import lru_cache
from types import NoneType
from typing import Any, get_args

from covey.logs import get_logger

from .schemas import Schema, definitions_in, fields_in, reachable_schemas, rewrite, schemas_in

_log = get_logger(__name__)

_CACHE_SIZE = 256
"""A program uses few types, but one that creates them at run time must not keep them all alive."""
_ABSENT = object()
"""The default of a required field that is never sent."""


class _Draft:
    """Takes the validated fields of a row. Given the table class, pydantic would reuse that one's own validator."""

    __slots__ = ("__dict__", "__pydantic_extra__", "__pydantic_fields_set__", "__pydantic_private__")


def with_validated_rows(schema: Schema) -> Schema:
    """Return a schema that validates its table classes. Warn of those in a model, which keeps its own validator."""
    schemas = list(schemas_in(schema))
    if not any(map(_is_table, schemas)):
        return schema
    definitions = definitions_in(schemas)
    for model in (part for part in schemas if part["type"] == "model"):
        for table in filter(_is_table, reachable_schemas(model["schema"], definitions)):
            _warn_of_nested_table(table["cls"], model["cls"])
    validating: Schema = rewrite(schema, _validate_row)
    return validating


def _is_table(schema: Schema) -> bool:
    is_model = schema["type"] == "model"
    return is_model and hasattr(schema["cls"], "__table__") and schema["cls"].model_config.get("table", False)


def _validate_row(schema: Schema) -> Schema:
    if not _is_table(schema):
        return schema
    kind = schema["cls"]
    draft = {key: part for key, part in schema.items() if key not in ("ref", "post_init")}
    draft |= {"cls": type(kind.__name__, (_Draft,), {}), "custom_init": False}
    for record in schemas_in(draft, enters_records=False):
        if record["type"] == "model-fields":
            for name, field in fields_in(record).items():
                field["schema"] = _column_schema(kind, name, field["schema"])  # `rewrite` has made a copy.
    build = {"type": "no-info", "function": lambda draft: _build_row(kind, draft)}
    row = {"type": "function-after", "function": build, "schema": draft}
    return row | {"ref": schema["ref"]} if "ref" in schema else row


def _column_schema(kind: Any, name: str, schema: Schema) -> Schema:
    """Return the schema of a field, changed to accept what a row has before the database has completed it."""
    field = kind.model_fields[name]
    if field.exclude and field.is_required():
        return {"type": "default", "schema": schema, "default": _ABSENT, "validate_default": False}
    if NoneType in get_args(field.annotation):
        return schema
    if field.default is None:
        return schema | {"schema": {"type": "nullable", "schema": schema["schema"]}}
    counter = getattr(kind.__table__, "autoincrement_column", None)
    if field.is_required() and counter is not None and counter.key == name:
        return {"type": "nullable", "schema": schema}
    return schema


def _build_row(kind: Any, draft: Any) -> Any:
    """Return a row that a session accepts. Only `__init__` gives it SQLAlchemy's state."""
    fields = {name: value for name, value in vars(draft).items() if value is not _ABSENT}
    row = kind(**fields, **(draft.__pydantic_extra__ or {}))
    object.__setattr__(row, "__pydantic_fields_set__", draft.__pydantic_fields_set__)
    return row


@lru_cache(maxsize=_CACHE_SIZE)
def _warn_of_nested_table(table: type, model: type) -> None:
    _log.warning(
        "the %s in a %s is not validated, and its dates, decimals and UUIDs may arrive as text, because it is a table"
        " class; annotate that field with a class without table=True",
        table.__name__,
        model.__name__,
    )
