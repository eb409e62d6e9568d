"""Turns a pydantic model into plain values, from which `models.validate_pydantic` can build it again.

pydantic's own dump is not enough for that. It omits the fields that a subclass has added and those that a dataclass
computes, and it uses names where a model may accept only aliases. So the model and its dump are walked side by side,
and the dump is corrected in place.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterable
from functools import lru_cache
from importlib import import_module
from typing import Any

from msgspec import UNSET

from .models import PLAIN_TYPES, derived_fields, field_aliases, is_pydantic, pydantic_fields

_SEQUENCES = (list, tuple, deque)
_CACHE_SIZE = 256


def dump_pydantic(model: Any) -> Any:
    """Return the fields of a model in the form that `validate_pydantic` reads.

    Raises:
        TypeError: pydantic would drop some of them.
    """
    try:
        dumped = _dump(model)
    except TypeError as error:
        if not _is_unhashable_dict(error):
            raise
        if not hasattr(model, "__dataclass_fields__"):
            raise TypeError(
                f"this {type(model).__name__} has models or dataclasses in a set or as keys, which pydantic cannot "
                "dump; use a list, or give that field a serializer"
            ) from error
        dumped = _dump_by_field(model)
    _correct(model, dumped, is_in_model=False, needs_aliases=False)
    return dumped


def dump_pydantic_field(value: Any) -> Any:
    """Return the JSON form of a field that msgspec cannot encode.

    Raises:
        TypeError: it has none, or one that hides the value.
    """
    name = type(value).__name__
    if hasattr(value, "get_secret_value"):
        raise TypeError(f"a {name} would arrive as asterisks; to send it, give its field a serializer")
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    try:
        return import_module("pydantic_core").to_jsonable_python(value)
    except ValueError:
        raise TypeError(f"{name} objects cannot be published; give their field a serializer") from None


@lru_cache(maxsize=_CACHE_SIZE)
def _dumped_fields(kind: Any) -> list[str] | None:
    """Return the names of the fields that pydantic dumps for a class; None if it has no fields."""
    fields = pydantic_fields(kind)
    if is_pydantic(kind) and fields is not None:
        return [name for name, field in fields.items() if not field.exclude]
    if hasattr(kind, "__dataclass_fields__"):
        import dataclasses  # A program without dataclasses starts faster without it.

        return [field.name for field in dataclasses.fields(kind)]
    if is_pydantic(kind):
        return []
    return None


# -- pydantic's dump


def _dump(model: Any, include: set[str] | None = None) -> Any:
    return model.__pydantic_serializer__.to_python(model, include=include, round_trip=True, by_alias=False)


def _is_unhashable_dict(error: TypeError) -> bool:
    """Return whether pydantic has failed because it dumps the members of a set, or keys, as dicts."""
    return "unhashable type: 'dict'" in str(error)


def _dump_by_field(dataclass: Any) -> dict[str, Any]:
    """Dump a dataclass, but leave the fields with dataclasses in sets or as keys to msgspec, which can encode them."""
    dumped = {}
    for name in _dumped_fields(dataclass.__class__) or ():
        try:
            dumped.update(_dump(dataclass, {name}))
        except TypeError as error:
            if not _is_unhashable_dict(error):
                raise
            dumped[name] = getattr(dataclass, name)
    return dumped


# -- corrections


def _correct(value: Any, dumped: Any, *, is_in_model: bool, needs_aliases: bool) -> None:
    """Correct what pydantic has dumped for a value, and then for each of its parts.

    Args:
        is_in_model: whether a model encloses the value, and not only dataclasses.
        needs_aliases: whether an enclosing model has its own `__init__`. That starts a new validation, which does not
            accept names in place of aliases.

    Raises:
        TypeError: fields are missing.
    """
    kind: type = type(value)
    if hasattr(kind, "model_fields"):
        is_in_model = True
    if getattr(kind, "__pydantic_custom_init__", False):
        needs_aliases = True

    parts: Iterable[tuple[Any, Any]]
    if isinstance(value, _SEQUENCES) and isinstance(dumped, _SEQUENCES):
        if PLAIN_TYPES.issuperset(map(type, value)):
            return  # This saves a long list of numbers the loop below.
        parts = zip(value, dumped, strict=False)
    elif isinstance(value, dict) and isinstance(dumped, dict):
        parts = zip(value.values(), dumped.values(), strict=False)
    elif getattr(kind, "__pydantic_root_model__", False):
        parts = [(value.root, dumped)]
    elif isinstance(dumped, dict) and (fields := _dumped_fields(kind)) is not None:
        parts = [(getattr(value, name, None), dumped[name]) for name in fields if name in dumped]
        _correct_keys(value, fields, dumped, is_in_model=is_in_model)
        if needs_aliases:
            _rename_to_aliases(kind, dumped)
    else:
        return

    for part, dumped_part in parts:
        if type(part) not in PLAIN_TYPES:
            _correct(part, dumped_part, is_in_model=is_in_model, needs_aliases=needs_aliases)


def _correct_keys(value: Any, fields: list[str], dumped: dict[str, Any], *, is_in_model: bool) -> None:
    """Add the fields that pydantic has omitted from a model or a dataclass, and remove those without a value."""
    extra = getattr(value, "__pydantic_extra__", None) or {}
    if len(dumped) < len(fields) + len(extra):
        _add_subclass_fields(value, [*fields, *extra], dumped, is_in_model=is_in_model)

    if not is_in_model:
        kind: type = type(value)
        for name in derived_fields(kind):
            if name not in dumped:
                dumped[name] = getattr(value, name, UNSET)

    # As in other dataclasses, msgspec's marker for an absent value omits the field.
    absent = [key for key, part in dumped.items() if part is UNSET]
    for key in absent:
        del dumped[key]


def _add_subclass_fields(value: Any, fields: list[str], dumped: dict[str, Any], *, is_in_model: bool) -> None:
    """Add the fields that pydantic omits if a value is of a subclass of the annotated class.

    Raises:
        TypeError: the value is part of a model. Dataclasses are always sent whole, but programs rely on a model to
            hide such fields, for instance passwords.
    """
    kind = type(value)
    base = _base_with_fields(kind, dumped)
    if base is None:
        return  # A serializer has left them out.
    missing = [name for name in fields if name not in dumped]
    if is_in_model:
        raise TypeError(
            f"a {kind.__name__} in a field of type {base.__name__} would arrive without {', '.join(missing)}; "
            f"annotate the field with `SerializeAsAny[{base.__name__}]` or a union, or convert the value to "
            f"{base.__name__}"
        )
    for name in missing:
        dumped[name] = getattr(value, name)


def _base_with_fields(kind: type, dumped: dict[str, Any]) -> type | None:
    """Return the nearest base class that has exactly the dumped fields, if any."""
    for base in kind.__mro__[1:]:
        fields = _dumped_fields(base)
        if fields is not None and set(fields) == dumped.keys():
            return base
    return None


def _rename_to_aliases(kind: type, dumped: dict[str, Any]) -> None:
    # One field's alias may be another's name, so all are removed before any is put back.
    renamed = {}
    for alias, name in field_aliases(kind).items():
        if name in dumped:
            renamed[alias] = dumped.pop(name)
    dumped.update(renamed)
