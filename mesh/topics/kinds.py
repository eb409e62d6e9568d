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


def pydantic_validator(kind: Any) -> Any:
    """Return the validator for one of pydantic's types, or for a container or union of them; otherwise None.

    msgspec could leave single models to pydantic, but it cannot tell the models of a union apart.

    Raises:
        TypeError: it is a model that is not fully defined.
    """
    if not _names_pydantic(kind):
        return None
    pydantic = sys.modules["pydantic"]
    try:
        validator = pydantic.TypeAdapter(kind).validator
        _ = validator.title  # pydantic defers the error of an undefined annotation until the first use.
    except pydantic.PydanticSchemaGenerationError:  # It also contains a type that only msgspec knows.
        return None
    except (pydantic.PydanticUserError, NameError) as error:
        raise TypeError(f"pydantic cannot validate {kind}: {error}") from error
    return validator


def _names_pydantic(kind: Any) -> bool:
    return is_pydantic(kind) or any(_names_pydantic(argument) for argument in get_args(kind))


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
