"""Recognizes the values that pydantic can read without `ModelReader`'s walk, by their keys and types alone.

A key does not say to which class it belongs, so whatever is true of one field is assumed for all fields of that name.
The search is breadth-first, for the reasons that `parts.may_hold_dataclass` gives.
"""

import gc
from collections.abc import Collection
from datetime import datetime
from itertools import chain
from typing import Any

from .models import SCALAR_TYPES
from .schemas import Schema, alias_of, all_fields, allows_unknown_keys, reachable_schemas, schemas_in

_ROOT = ""
"""The key that stands for the whole value, as if it were a field."""


class Shortcut:
    """Decides whether a value is JSON that needs no change.

    Args:
        schema: the type's core schema.
        definitions: the schemas to which others refer.
        walked_keys: the keys that only the walk can handle.
        walked_types: the types of the schemas that only the walk can handle.
    """

    def __init__(
        self,
        schema: Schema,
        definitions: dict[str, Schema],
        *,
        walked_keys: Collection[str],
        walked_types: Collection[str],
    ) -> None:
        self._walked_keys = set(walked_keys)
        self._untyped_keys: set[str] = set()
        times: set[str] = set()
        others: set[str] = set()
        for name, field in [(_ROOT, {"schema": schema}), *all_fields(schemas_in(schema))]:
            keys = {name, alias_of(field) or name}
            parts = list(reachable_schemas(field["schema"], definitions, enters_records=False))
            types = {part["type"] for part in parts}
            if not types.isdisjoint(walked_types):
                self._walked_keys |= keys
            if any(map(allows_unknown_keys, parts)):
                self._untyped_keys |= keys
            is_time = types - {"default", "nullable"} == {"datetime"}
            (times if is_time else others).update(keys)
        self._time_keys = times - others
        """The keys under which the text of a `datetime` becomes a `datetime` again, outside of untyped parts."""

    def fits(self, value: Any) -> bool:
        """Return whether pydantic can read a value directly, without `ModelReader` adapting it part by part.

        The value must have none of the `walked_keys`, and only the types of JSON, apart from times in typed fields.
        """
        if _ROOT in self._walked_keys:
            return False
        level = [value]
        times: list[Any] = []
        untyped = [value] if _ROOT in self._untyped_keys else []
        has_times = False
        while kinds := set(map(type, level)) - SCALAR_TYPES:
            if not kinds <= {dict, list, datetime}:
                return False
            if datetime in kinds:
                has_times = True
                if _count_times(times) < _count_times(level):
                    return False
            dicts = [part for part in level if type(part) is dict]
            keys = set(chain.from_iterable(dicts))
            if not {str}.issuperset(map(type, keys)) or not keys.isdisjoint(self._walked_keys):
                return False
            if self._time_keys:
                times = _values_under(keys & self._time_keys, dicts)
                untyped += _values_under(keys & self._untyped_keys, dicts)
            level = gc.get_referents(*level)
        return not (has_times and _holds_time(untyped))


def _values_under(keys: set[str], dicts: list[dict[str, Any]]) -> list[Any]:
    return [items[key] for key in keys for items in dicts if key in items]


def _count_times(parts: list[Any]) -> int:
    return list(map(type, parts)).count(datetime)


def _holds_time(level: list[Any]) -> bool:
    while level and not _count_times(level):
        level = gc.get_referents(*level)
    return bool(level)
