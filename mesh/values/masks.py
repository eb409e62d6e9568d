"""Keeps a model from sending what its JSON hides.

Messages are made from pydantic's Python dump, which keeps bytes, times and arrays. But applications mask and omit
fields with serializers that run only for JSON. A model that has serializers is therefore dumped both ways. The JSON
decides what is sent, and a part of the Python dump takes its place only where the JSON shows all of that part.
"""

from __future__ import annotations

import json
from base64 import b64encode, urlsafe_b64encode
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from importlib import import_module
from itertools import count
from math import isfinite
from typing import Any, NamedTuple
from uuid import UUID, uuid4

import msgspec

from .iterators import replayed
from .models import is_binary, is_pydantic
from .schemas import RECORDS, Schema, fields_in, may_mask, parses_input, runs_application_code, schemas_in

_STAND_IN = uuid4().hex
"""The start of the text that stands for a part without a JSON form. No value contains it by chance."""
_SECRET = "*" * 10
"""What pydantic's JSON shows of a secret."""
_NUMBERS = frozenset({int, float})
_CACHE_SIZE = 256


class Serializers(NamedTuple):
    """What the classes in a value customize."""

    exist: bool
    """Whether the two dumps can differ. Even a serializer for both may return a model that has one only for JSON."""
    may_mask: bool
    """Whether one runs only for JSON, or can ask which dump it runs for."""
    is_parsed: dict[str, bool]
    """By the name of a field, whether it has a validator that may expect exactly what its serializer writes."""
    uses_aliases: bool
    """Whether the JSON of a class has aliases by default, which its serializer may look for."""


@lru_cache(maxsize=_CACHE_SIZE)
def serializers_of(kinds: frozenset[type]) -> Serializers:
    """Describe the serializers of those types that are pydantic's, and of the types of their fields."""
    schemas = [part for kind in filter(is_pydantic, kinds) for part in schemas_in(_schema_of(kind))]
    serializers = [schema["serialization"] for schema in schemas if "serialization" in schema]
    is_masking = any(map(may_mask, serializers)) or any(map(_has_own_json, kinds))

    is_parsed: dict[str, bool] = {}
    for record in (schema for schema in schemas if schema["type"] in RECORDS):
        for name, field in fields_in(record).items():
            is_parsed[name] = is_parsed.get(name, False) or _reads_own_format(field)
    uses_aliases = any(schema.get("config", {}).get("serialize_by_alias") for schema in schemas)
    return Serializers(
        is_masking or any(map(runs_application_code, serializers)), is_masking, is_parsed, uses_aliases
    )


def _schema_of(kind: Any) -> Schema:
    try:
        return dict(kind.__pydantic_core_schema__)
    except (AttributeError, TypeError, RuntimeError):
        return {}  # The class is complete only as a part of another, whose schema then includes it.


def _reads_own_format(field: Schema) -> bool:
    schemas = list(schemas_in(field, enters_records=False))
    has_format = any(may_mask(schema["serialization"]) for schema in schemas if "serialization" in schema)
    return has_format and any(map(_may_expect_json, schemas))


def _may_expect_json(schema: Schema) -> bool:
    is_validator = isinstance(schema.get("function"), dict) and runs_application_code(schema)
    return is_validator and (parses_input(schema) or schema["function"]["type"] == "with-info")


def _has_own_json(kind: type) -> bool:
    method = getattr(kind, "model_dump_json", None)
    return is_pydantic(kind) and method is not None and method.__module__ != "pydantic.main"


class Mask:
    """The JSON of a model, which limits what is sent of it.

    Raises:
        ValueError: pydantic cannot dump the model as JSON.
    """

    def __init__(self, model: Any, serializers: Serializers) -> None:
        self._serializers = serializers
        self._has_own_json = _has_own_json(type(model))
        self._originals: dict[str, Any] = {}
        """Arrays, binary data and the like, by the text that stands for them in the JSON."""
        self._shown = self._dump_with_stand_ins(model)

    def apply(self, dumped: Any) -> Any:
        """Return the model's Python dump without what the JSON hides.

        Raises:
            TypeError: a serializer has made text of a part that has no JSON form.
        """
        return self._merge(dumped, self._shown, is_parsed=False)

    # -- The JSON

    def _dump_with_stand_ins(self, model: Any) -> Any:
        """pydantic fails at bytes that are not UTF-8, so a model that has some is dumped with text in their place."""
        with suppress(ValueError):
            return self._dump(lambda: replayed(model))

        def with_stand_ins() -> Any:
            places = count()  # The same bytes may be in several fields.

            def replace(part: Any) -> Any:
                if not is_binary(part):
                    return part
                text = f"{_STAND_IN}-{next(places)}"
                self._originals[text] = part
                return part if text in serialized else type(part)(text.encode())

            return replayed(model, replace)

        serialized: set[str] = set()
        self._originals.clear()
        shown = self._dump(with_stand_ins)
        # A stand-in that is missing from the JSON was hidden or converted. Its serializer must get the real bytes.
        serialized = self._originals.keys() - _leaves_of(shown, with_keys=True)
        return self._dump(with_stand_ins) if serialized else shown

    def _dump(self, prepare: Callable[[], Any]) -> Any:
        """Return the JSON with the names of the fields, unless the model's usual JSON shows something else.

        Args:
            prepare: returns the model with unread iterators.
        """

        def dump(*, by_alias: bool | None) -> Any:
            model = prepare()
            return model.__pydantic_serializer__.to_python(
                model,
                mode="json",
                by_alias=by_alias,
                round_trip=True,
                warnings=False,
                fallback=self._stand_in,
            )

        by_name = dump(by_alias=False)
        usual = dump(by_alias=None) if self._serializers.uses_aliases else by_name
        if self._has_own_json:
            for options in ({"round_trip": True}, {}):
                with suppress(TypeError, ValueError):  # It may take no options, or fail at an array.
                    usual = json.loads(prepare().model_dump_json(**options))
                    break
        return by_name if usual is by_name or _leaves_of(usual) == _leaves_of(by_name) else usual

    def _stand_in(self, part: Any) -> str:
        text = f"{_STAND_IN}{id(part):x}"
        self._originals[text] = part
        return text

    # -- Merging

    def _merge(self, dumped: Any, shown: Any, *, is_parsed: bool) -> Any:
        if isinstance(shown, str) and _STAND_IN in shown:
            if shown not in self._originals:
                raise TypeError("a serializer needs the JSON of an array or of binary data, which have none")
            return self._originals[shown]
        if type(dumped) is list and _NUMBERS.issuperset(map(type, dumped)) and dumped == shown:
            return shown  # This saves a long list of numbers the loop below.
        if isinstance(dumped, (set, frozenset)) and isinstance(shown, list):
            # The two dumps may list the members in different orders.
            members = {repr(form): member for member in dumped for form in _other_forms(member)}
            members |= {repr(self._to_json(member)): member for member in dumped}
            dumped = [members.get(repr(item)) for item in shown]
        elif isinstance(dumped, (tuple, deque, Iterator)) and isinstance(shown, list):
            dumped = list(dumped)

        if not isinstance(dumped, (list, dict)) and self._shows_all(dumped, shown, is_parsed=is_parsed):
            return dumped
        if isinstance(shown, dict):
            return self._merge_dict(dumped if isinstance(dumped, dict) else {}, shown, is_parsed=is_parsed)
        if isinstance(shown, list):
            is_aligned = isinstance(dumped, list) and len(dumped) == len(shown)
            pairs = zip(dumped if is_aligned else [None] * len(shown), shown, strict=True)
            return [self._merge(part, item, is_parsed=is_parsed) for part, item in pairs]
        return shown

    def _merge_dict(
        self, dumped: dict[Any, Any], shown: dict[str, Any], *, is_parsed: bool
    ) -> dict[Any, Any]:
        keys = {} if is_parsed else {form: key for key in dumped for form in _other_forms(key)}
        keys |= {key if type(key) is str else self._key_to_json(key): key for key in dumped}
        merged = {}
        for text, item in shown.items():
            key = keys[text] if text in keys else self._merge(None, text, is_parsed=True)
            is_field_parsed = is_parsed or self._serializers.is_parsed.get(key, False)
            merged[key] = self._merge(dumped.get(key), item, is_parsed=is_field_parsed)
        if len(merged) < len(dumped) and merged.keys() < dumped.keys():
            # Omitting None hides nothing, and the reader may require the field.
            is_field = self._serializers.is_parsed.__contains__
            return {
                key: merged.get(key)
                for key in dumped
                if key in merged or (dumped[key] is None and is_field(key))
            }
        return merged

    def _shows_all(self, part: Any, shown: Any, *, is_parsed: bool) -> bool:
        """Return whether `shown` is merely the JSON form of a part, so that the part can be sent with its type."""
        if part is None or type(part) is str:
            return bool(part == shown)
        if type(part) is type(shown) and part == shown:
            return True
        if isinstance(part, float) and not isfinite(part):
            return shown in (None, json.dumps(part))
        if hasattr(part, "get_secret_value"):
            return shown in (_SECRET, str(part))  # The encoder then refuses it.
        if hasattr(part, "__array__") and hasattr(part, "tolist"):
            # msgspec writes NaN as null, as some versions of pydantic do.
            return msgspec.json.encode(part.tolist(), enc_hook=str) == msgspec.json.encode(shown)
        if repr(self._to_json(part)) == repr(shown):
            return True
        if isinstance(part, (date, time)) and shown == part.isoformat():
            return True
        return not is_parsed and shown in _other_forms(part)

    def _to_json(self, part: Any) -> Any:
        """Return the JSON form that a part has without a serializer, or an object that equals no JSON."""
        try:
            return import_module("pydantic_core").to_jsonable_python(part, by_alias=False, round_trip=True)
        except (TypeError, ValueError):
            return object()

    def _key_to_json(self, key: Any) -> Any:
        converted = self._to_json({key: None})
        return next(iter(converted)) if isinstance(converted, dict) else converted


def _other_forms(part: Any) -> list[Any]:
    """Return the usual ways in which serializers write a value without losing any of it."""
    if type(part) is str:
        return []
    if isinstance(part, Enum):
        return [part.name]
    if isinstance(part, (bytes, bytearray)):
        return [b64encode(part).decode(), urlsafe_b64encode(part).decode(), part.hex()]
    if isinstance(part, (date, time)):
        forms: list[Any] = [str(part)]
        if isinstance(part, datetime):
            with suppress(ValueError, OverflowError, OSError):  # The platform's clock has a limited range.
                forms += [part.timestamp(), part.timestamp() * 1000]
        return forms
    if isinstance(part, timedelta):
        return [part.total_seconds(), part / timedelta(milliseconds=1), str(part)]
    if isinstance(part, Decimal) and part.is_finite():
        is_exact = Decimal(repr(float(part))) == part
        return [float(part)] if is_exact else []
    if isinstance(part, UUID):
        return [part.hex]
    return [str(part)] if isinstance(part, (int, float)) else []


def _leaves_of(shown: Any, *, with_keys: bool = False) -> list[Any]:
    """Return the texts, numbers and truth values in JSON."""
    if isinstance(shown, dict):
        shown = [*shown, *shown.values()] if with_keys else list(shown.values())
    if isinstance(shown, list):
        return [leaf for part in shown for leaf in _leaves_of(part, with_keys=with_keys)]
    return [] if shown is None else [shown]
