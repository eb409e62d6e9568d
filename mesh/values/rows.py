"""Validates the rows of SQLModel's table classes, whose `__init__` checks and converts nothing.

`model_validate` cannot do this. It reads only Python objects, and takes a dict's method `items` for a relationship of
that name. So pydantic validates the fields as it does for any model, and `__init__` then gets the result.
"""

from collections.abc import Callable
from functools import lru_cache, partial
from types import NoneType
from typing import Any, get_args

from covey.util.logs import get_logger

from .schemas import Schema, definitions_in, fields_in, has_own_init, reachable_schemas, rewrite, schemas_in

_log = get_logger(__name__)

_CACHE_SIZE = 256
"""Maximum number of types in each cache. Without a limit, classes that a program creates at run time would never be
freed."""
_ABSENT = object()
"""The default of a required field that is never sent."""


class _Draft:
    """Receives the validated fields in place of the model's class, for which pydantic would reuse its own validator."""

    __slots__ = ("__dict__", "__pydantic_extra__", "__pydantic_fields_set__", "__pydantic_private__")


def with_validated_rows(schema: Schema) -> Schema:
    """Return a schema that validates its table classes. Warn of tables inside a model with its own `__init__`."""
    schemas = list(schemas_in(schema))
    if not any(map(_is_table, schemas)):
        return schema
    definitions = definitions_in(schemas)
    holders = set()
    for model in (part for part in schemas if part["type"] == "model" and not _is_table(part)):
        for table in filter(_is_table, reachable_schemas(model["schema"], definitions)):
            if has_own_init(model):
                _warn_of_nested_table(table["cls"], model["cls"])
            else:
                holders.add(model["cls"])

    def validate(part: Schema) -> Schema:
        if _is_table(part):
            return _validate_row(part)
        if part["type"] == "model" and part["cls"] in holders:
            return _by_way_of_draft(part, partial(_build_holder, part))
        return part

    validating: Schema = rewrite(schema, validate)
    return validating


def _is_table(schema: Schema) -> bool:
    is_model = schema["type"] == "model"
    return is_model and hasattr(schema["cls"], "__table__") and schema["cls"].model_config.get("table", False)


def _validate_row(schema: Schema) -> Schema:
    kind = schema["cls"]
    for record in schemas_in(schema, enters_records=False):
        if record["type"] == "model-fields":
            for name, field in fields_in(record).items():
                # The field may be changed in place, because `rewrite` has copied it.
                field["schema"] = _column_schema(kind, name, field["schema"])
    return _by_way_of_draft(schema, partial(_build_row, kind))


def _by_way_of_draft(schema: Schema, build: Callable[[Any], Any]) -> Schema:
    """Return a schema that validates the fields of a model into a draft, and passes that to `build`."""
    draft = {key: part for key, part in schema.items() if key not in ("ref", "post_init")}
    draft |= {"cls": type(schema["cls"].__name__, (_Draft,), {}), "custom_init": False}
    model = {"type": "function-after", "function": {"type": "no-info", "function": build}, "schema": draft}
    return model | {"ref": schema["ref"]} if "ref" in schema else model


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
    """Build a row by calling `__init__`, which adds the state that an SQLAlchemy session needs."""
    fields = {name: value for name, value in vars(draft).items() if value is not _ABSENT}
    row = kind(**fields, **(draft.__pydantic_extra__ or {}))
    object.__setattr__(row, "__pydantic_fields_set__", draft.__pydantic_fields_set__)
    return row


def _build_holder(schema: Schema, draft: Any) -> Any:
    """Return a model that has rows in its fields, as pydantic builds it."""
    model = object.__new__(schema["cls"])
    for name in _Draft.__slots__:
        if hasattr(draft, name):  # A `RootModel` has only some of these attributes.
            object.__setattr__(model, name, getattr(draft, name))
    if "post_init" in schema:
        getattr(model, schema["post_init"])(None)
    return model


@lru_cache(maxsize=_CACHE_SIZE)
def _warn_of_nested_table(table: type, model: type) -> None:
    _log.warning(
        "the %s in a %s is not validated, and its dates, decimals and UUIDs may arrive as text, because it is a table"
        " class in a model with its own __init__; use model_post_init instead, or a class without table=True",
        table.__name__,
        model.__name__,
    )
