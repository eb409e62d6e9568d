"""Inspects a type that an application names as `type=`: whether values can have it, and who validates them."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from datetime import datetime
from types import NoneType
from typing import Any, get_args, get_origin

from msgspec import inspect

from .models import is_protobuf, is_pydantic

_DECODED_TYPES = (NoneType, bool, int, float, str, bytes, list, dict, datetime)
"""What MessagePack is decoded to if no type is named, apart from arrays."""
_PYDANTIC_PACKAGES = ("pydantic", "pydantic_core", "annotated_types")
_TRANSPARENT_SCHEMAS = {
    "dataclass": "schema",
    "dataclass-args": "fields",
    "dataclass-field": "schema",
    "definitions": "schema",
    "dict": "values_schema",
    "function-after": "schema",
    "list": "items_schema",
    "model": "schema",
    "model-field": "schema",
    "model-fields": "fields",
    "tuple": "items_schema",
}
"""The parts of pydantic's core schema that pass their input on unchanged, and the key of the parts that get it."""


def pydantic_validator(kind: Any) -> Any:
    """Return the validator for one of pydantic's types, or for a container or union of them; otherwise None.

    msgspec could leave single models to pydantic, but it cannot tell the models of a union apart.

    Raises:
        TypeError: it is a model that is not fully defined, or has a field that no message can fill.
    """
    pydantic = sys.modules.get("pydantic")
    if pydantic is None or not (_names_pydantic(kind) or _holds_pydantic_dataclass(kind)):
        return None
    if kind is pydantic.BaseModel:
        raise TypeError("BaseModel has no fields; name one of its subclasses")
    try:
        adapter = pydantic.TypeAdapter(kind)
        validator = adapter.validator
        _ = validator.title  # pydantic defers the error of an undefined annotation until the first use.
    except pydantic.PydanticSchemaGenerationError:  # It also contains a type that only msgspec knows.
        return None
    except (pydantic.PydanticUserError, NameError) as error:
        raise TypeError(f"pydantic cannot validate {kind}: {error}") from error
    for required in _required_classes(adapter.core_schema):
        if is_protobuf(required) or not _can_be_decoded(required):
            raise TypeError(
                f"no message can be decoded to {kind}, which needs a {required.__name__};"
                " give that field a BeforeValidator that builds one"
            )
    return validator


def _names_pydantic(kind: Any) -> bool:
    """Return whether a type is or contains a model, or a type or constraint that msgspec would ignore."""
    package = (kind if isinstance(kind, type) else type(kind)).__module__.partition(".")[0]
    if is_pydantic(kind) or package in _PYDANTIC_PACKAGES:
        return True
    return any(_names_pydantic(argument) for argument in get_args(kind))


def _holds_pydantic_dataclass(kind: Any) -> bool:
    """Return whether a type has a pydantic dataclass in a field. Only pydantic can read what its serializers write."""
    if "pydantic.dataclasses" not in sys.modules:
        return False
    try:
        parts = list(_walk(inspect.type_info(kind), set(), only_required=False))
    except (NameError, TypeError):  # `check_decodable` reports it.
        return False
    needs_msgspec = any(isinstance(part, inspect.CustomType) and not is_pydantic(part.cls) for part in parts)
    return has_pydantic_dataclass(kind) and not needs_msgspec


def _required_classes(schema: Any) -> Iterator[type]:
    """Yield the classes for which a core schema accepts only finished instances."""
    if schema["type"] == "is-instance" and isinstance(schema["cls"], type):
        yield schema["cls"]
    key = _TRANSPARENT_SCHEMAS.get(schema["type"])
    if key is None or key not in schema or schema.get("custom_init"):
        return
    parts = schema[key]
    if isinstance(parts, dict):
        parts = parts.values() if key == "fields" else [parts]
    for part in parts:
        yield from _required_classes(part)


def check_decodable(kind: Any) -> None:
    """Raise a TypeError if msgspec and covey's conversions cannot produce any value of a type."""
    try:
        info = inspect.type_info(kind)
    except NameError as error:
        raise TypeError(f"the annotations of {kind} cannot be resolved: {error}") from error
    for part in _walk(info, set(), only_required=True):
        if isinstance(part, inspect.CustomType) and not _can_be_decoded(part.cls):
            raise TypeError(
                f"no message can be decoded to {part.cls!r}; name a dataclass, a pydantic model, a protobuf message,"
                " numpy.ndarray or a built-in type"
            )


def has_pydantic_dataclass(kind: Any) -> bool:
    """Return whether a type contains a pydantic dataclass, which msgspec builds without validating it."""
    parts = _walk(inspect.type_info(kind), set(), only_required=False)
    return any(isinstance(part, inspect.DataclassType) and is_pydantic(part.cls) for part in parts)


def _walk(info: inspect.Type, seen: set[int], *, only_required: bool) -> Iterator[inspect.Type]:
    """Yield a type and those within it. With `only_required`, skip optional fields and the alternatives of unions."""
    if id(info) in seen:
        return
    seen.add(id(info))
    yield info
    parts = [
        getattr(info, name) for name in ("type", "item_type", "key_type", "value_type") if hasattr(info, name)
    ]
    parts += getattr(info, "item_types", ())
    parts += [field.type for field in getattr(info, "fields", ()) if field.required or not only_required]
    if isinstance(info, inspect.UnionType) and not only_required:
        parts += info.types
    for part in parts:
        yield from _walk(part, seen, only_required=only_required)


def _can_be_decoded(kind: Any) -> bool:
    """Return whether a class that msgspec does not know can be the type of a value all the same."""
    if is_pydantic(kind) or is_protobuf(kind):
        return True
    numpy = sys.modules.get("numpy")
    candidates = _DECODED_TYPES if numpy is None else (*_DECODED_TYPES, numpy.ndarray)
    try:
        return any(issubclass(candidate, get_origin(kind) or kind) for candidate in candidates)
    except TypeError:  # It is no class, or a protocol that only instances can be checked against.
        return getattr(kind, "_is_runtime_protocol", False)
