"""Finds and converts the pydantic dataclasses inside a value, before msgspec encodes it.

msgspec calls its hook for pydantic's models, which it does not know. But it takes pydantic's dataclasses for ordinary
ones, and would skip their serializers.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterable
from functools import lru_cache
from operator import is_
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple, force_setattr

from .models import COLLECTIONS, PLAIN_TYPES, is_pydantic

_CONTAINERS = (dict, *COLLECTIONS)
_CONTAINER_SET = frozenset(_CONTAINERS)
_MAX_SEARCH_DEPTH = 32
"""A value that is nested deeper may contain itself."""
_CACHE_SIZE = 256


class Key:
    """A converted key of a dict, which is no longer hashable by itself."""

    def __init__(self, value: object) -> None:
        self.value = value


# -- searching


def may_hold_dataclass(value: Any) -> bool:
    """Return whether `replace_dataclasses` may find anything, at a fraction of its cost.

    The search is breadth-first. The garbage collector lists the parts of a whole level in one call, so most of a value
    is never looked at in Python. Untracked containers are searched too, because they may hold a `Struct` with
    `gc=False`.
    """
    level = gc.get_referents(value) if type(value) in _CONTAINER_SET else [value]
    for depth in range(_MAX_SEARCH_DEPTH):
        if PLAIN_TYPES.issuperset(map(type, level)):
            return False
        kinds = set(map(type, level))
        kinds_with_parts = set(filter(_has_parts, kinds))
        classes = kinds_with_parts - _CONTAINER_SET
        if any(map(is_pydantic, classes)):
            return True

        parents = [part for part in level if type(part) in kinds_with_parts]
        if depth > 0:
            # Repeated parts would multiply with each level of a value that contains itself.
            distinct = {id(parent): parent for parent in parents}
            parents = list(distinct.values())
        if classes:
            # The collector cannot list the fields of a `Struct` with `gc=False`.
            parents = [astuple(parent) if isinstance(parent, Struct) else parent for parent in parents]
        level = gc.get_referents(*parents)
    return True


@lru_cache(maxsize=_CACHE_SIZE)
def _has_parts(kind: Any) -> bool:
    """Return whether msgspec encodes the parts of such a value without calling its hook."""
    if issubclass(kind, type):
        return False  # The collector lists an object's class among its parts.
    return issubclass(kind, _CONTAINERS) or bool(_field_names(kind))


def _field_names(kind: type) -> Iterable[str]:
    """Return the fields of a `msgspec.Struct`, a dataclass or an attrs class; none for other classes."""
    names: Iterable[str] = getattr(kind, "__struct_fields__", ())
    if names:
        return names
    attributes = [attribute.name for attribute in getattr(kind, "__attrs_attrs__", ())]
    return getattr(kind, "__dataclass_fields__", attributes)


# -- replacing


def replace_dataclasses(value: Any, convert: Callable[[Any], object]) -> Any:
    """Return a value in which each pydantic dataclass is converted. Only the containers around those are copied."""
    kind = type(value)
    if kind in PLAIN_TYPES:
        return value

    parts: Iterable[Any]
    if isinstance(value, dict):
        parts = [*value, *value.values()]
    elif isinstance(value, COLLECTIONS):
        parts = value
    elif is_pydantic(kind):
        return convert(value)
    else:
        parts = [getattr(value, name) for name in _present_fields(value)]
    if PLAIN_TYPES.issuperset(map(type, parts)):
        return value

    replaced = [replace_dataclasses(part, convert) for part in parts]
    is_unchanged = all(map(is_, parts, replaced))
    if is_unchanged:
        return value
    if isinstance(value, dict):
        return _dict_with(value, keys=replaced[: len(value)], values=replaced[len(value) :])
    if isinstance(value, COLLECTIONS):
        return replaced
    return _copy_with(value, replaced)


def _present_fields(value: Any) -> list[str]:
    return [name for name in _field_names(type(value)) if hasattr(value, name)]


def _dict_with(original: dict[Any, Any], keys: list[Any], values: list[Any]) -> dict[Any, Any]:
    """Return a dict in which new keys and values take the places of the original ones."""
    changed = {}
    for original_key, key, value in zip(original, keys, values, strict=True):
        if key is original_key:
            changed[key] = value
        else:
            changed[Key(key)] = value
    return changed


def _copy_with(original: Any, fields: list[Any]) -> Any:
    """Return a copy of an object with new values for its `_present_fields`, even if its class is frozen."""
    from copy import copy  # Few programs get here, and the others start faster without it.

    changed = copy(original)
    assign = force_setattr if isinstance(original, Struct) else object.__setattr__
    for name, field in zip(_present_fields(original), fields, strict=True):
        assign(changed, name, field)
    return changed
