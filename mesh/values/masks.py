"""Keeps a model from sending what its JSON hides.

Messages are made from pydantic's Python dump, which keeps bytes, times and arrays. But applications mask and omit
fields with serializers that run only for JSON. A model that has serializers is therefore dumped both ways. The JSON
decides what is sent, and a part of the Python dump takes its place only where the JSON shows all of that part.
"""

from __future__ import annotations

import inspect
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
from .parts import all_parts
from .schemas import (
    RECORDS,
    Schema,
    fields_in,
    may_mask,
    parses_input,
    runs_application_code,
    schema_of,
    schemas_in,
)

_STAND_IN = uuid4().hex
"""The start of the text that stands for a part without a JSON form. No value contains it by chance."""
_SECRET = "*" * 10
"""What pydantic's JSON shows of a secret."""
_NUMBERS = frozenset({int, float})
_MSGPACK_INTEGERS = range(-(1 << 63), 1 << 64)
_CACHE_SIZE = 256
"""A program uses few types, but one that creates them at run time must not keep them all alive."""


class Serializers(NamedTuple):
    """What the classes in a value customize. Fields are known only by name, so a rule holds for all of that name."""

    may_mask: bool
    """Whether one runs only for JSON, or can ask which dump it runs for."""
    has_others: bool
    """Whether one belongs to no field, such as that of the whole model."""
    asks_for_round_trip: bool
    """Whether one may show in pydantic's dump for round trips what the usual JSON hides."""
    uses_aliases: bool
    """Whether the JSON of a class has aliases by default, which its serializer may look for."""
    aliases: dict[str, set[str]]
    """The aliases in JSON, by the names of all fields."""
    serialized: set[str]
    """The fields for which the application has a serializer."""
    masked: set[str]
    """The fields whose own schema may hide something."""
    parsed: set[str]
    """The fields with a validator that may expect exactly what their serializer writes."""


@lru_cache(maxsize=_CACHE_SIZE)
def serializers_of(kinds: frozenset[type]) -> Serializers:
    """Describe the serializers of those types that are pydantic's, and of the types of their fields."""
    schemas = [part for kind in filter(is_pydantic, kinds) for part in schemas_in(schema_of(kind))]
    serializers = _serializers_in(schemas)
    functions = [serializer["function"] for serializer in serializers if runs_application_code(serializer)]
    found = Serializers(
        may_mask=any(map(_may_hide, serializers)) or any(map(_has_own_json, kinds)),
        has_others=False,
        asks_for_round_trip=any(map(_names_round_trip, functions)),
        uses_aliases=any(schema.get("config", {}).get("serialize_by_alias") for schema in schemas),
        aliases={},
        serialized=set(),
        masked=set(),
        parsed=set(),
    )
    others = {id(serializer) for serializer in serializers if runs_application_code(serializer)}
    for record in (schema for schema in schemas if schema["type"] in RECORDS):
        for name, field in fields_in(record).items():
            parts = list(schemas_in(field, enters_records=False))
            own = _serializers_in(parts)
            others -= set(map(id, own))
            found.aliases.setdefault(name, set()).add(field.get("serialization_alias", name))
            if any(map(runs_application_code, own)):
                found.serialized.add(name)
            if any(map(_may_hide, own)) or any(
                part["type"] in (*RECORDS, "definition-ref") for part in parts
            ):
                found.masked.add(name)
            if any(map(may_mask, own)) and any(map(_may_expect_json, parts)):
                found.parsed.add(name)
    return found._replace(has_others=bool(others))


def _serializers_in(schemas: list[Schema]) -> list[Schema]:
    return [schema["serialization"] for schema in schemas if "serialization" in schema]


def _may_hide(serializer: Schema) -> bool:
    """Return whether a serializer may mask, or names a class that may. The dump of that can be plain text."""
    if may_mask(serializer):
        return True
    function = serializer.get("function")
    if not inspect.isfunction(function):
        return False
    named = [function.__globals__.get(name) for name in function.__code__.co_names]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # The variable may not be assigned yet.
            named.append(cell.cell_contents)
    schemas = [part for kind in filter(is_pydantic, named) for part in schemas_in(schema_of(kind))]
    return any(map(may_mask, _serializers_in(schemas)))


def _names_round_trip(function: Any) -> bool:
    return hasattr(function, "__code__") and "round_trip" in function.__code__.co_names


def _may_expect_json(schema: Schema) -> bool:
    is_validator = isinstance(schema.get("function"), dict) and runs_application_code(schema)
    return is_validator and (parses_input(schema) or schema["function"]["type"] == "with-info")


def _has_own_json(kind: type) -> bool:
    method = getattr(kind, "model_dump_json", None)
    return is_pydantic(kind) and method is not None and method.__module__ != "pydantic.main"


class Mask:
    """The JSON of a model, which limits what is sent of it.

    Args:
        model: the model.
        dumped: its Python dump.
        serializers: those of the model and its parts.
        rewind: is called before each further dump.

    Raises:
        ValueError: pydantic cannot dump the model as JSON.
    """

    def __init__(self, model: Any, dumped: Any, serializers: Serializers, rewind: Callable[[], None]) -> None:
        self._dumped = dumped
        self._serializers = serializers
        self._rewind = rewind
        self._has_own_json = _has_own_json(type(model))
        self._exempt = self._exempt_fields(model)
        self._may_have_aliases = False
        self._originals: dict[str, Any] = {}
        """Arrays, binary data and the like, by the text that stands for them in the JSON."""
        self._shown = self._dump_with_stand_ins(model)

    def apply(self) -> Any:
        """Return the model's Python dump without what the JSON hides.

        Raises:
            TypeError: a serializer has made text of a part that has no JSON form.
        """
        merged = self._merge(self._dumped, self._shown, is_parsed=False)
        if not self._exempt:
            return merged
        merged |= {name: self._dumped[name] for name in self._exempt}
        return {key: merged[key] for key in self._dumped if key in merged} | merged

    def _exempt_fields(self, model: Any) -> set[str]:
        """Return the fields whose serializers return bytes in both dumps. Binary data would have no JSON."""
        is_root = getattr(model, "__pydantic_root_model__", False)
        if self._has_own_json or is_root or model.__pydantic_decorators__.model_serializers:
            return set()
        return {
            name
            for name in self._dumped.keys() & self._serializers.serialized - self._serializers.masked
            if type(self._dumped[name]) is bytes
            and not any(is_pydantic(type(part)) for part in all_parts(getattr(model, name, None)))
        }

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

        def dump(*, by_alias: bool | None, round_trip: bool) -> Any:
            self._rewind()
            model = prepare()
            return model.__pydantic_serializer__.to_python(
                model,
                mode="json",
                by_alias=by_alias,
                exclude=self._exempt or None,
                round_trip=round_trip,
                warnings=False,
                fallback=self._stand_in,
            )

        def dump_by_own_method(**options: bool) -> Any:
            self._rewind()
            # The method may have no `fallback`, so it gets the stand-ins in place of arrays.
            texts = {id(part): text for text, part in self._originals.items()}
            model = replayed(prepare(), lambda part: part if is_binary(part) else texts.get(id(part), part))
            return json.loads(model.model_dump_json(**options))

        by_name = dump(by_alias=False, round_trip=True)
        round_trip = not self._serializers.asks_for_round_trip
        if self._has_own_json:
            try:
                usual = dump_by_own_method(round_trip=round_trip)
            except TypeError:  # It may take no options.
                usual = dump_by_own_method()
        elif self._serializers.uses_aliases or not round_trip:
            usual = dump(by_alias=None if self._serializers.uses_aliases else False, round_trip=round_trip)
        else:
            return by_name
        self._may_have_aliases = _leaves_of(usual) != _leaves_of(by_name)
        return usual if self._may_have_aliases else by_name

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
        if self._may_have_aliases and not shown.keys() <= keys.keys():
            keys |= {alias: key for key in dumped for alias in self._serializers.aliases.get(key, ())}
        merged = {}
        for text, item in shown.items():
            key = keys[text] if text in keys else self._merge(None, text, is_parsed=True)
            is_field_parsed = is_parsed or key in self._serializers.parsed
            merged[key] = self._merge(dumped.get(key), item, is_parsed=is_field_parsed)
        if len(merged) < len(dumped) and merged.keys() < dumped.keys():
            # Omitting None hides nothing, and the reader may require the field.
            is_field = self._serializers.aliases.__contains__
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
        return not is_parsed and (shown in _other_forms(part) or _is_spelled_as(part, shown))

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
    is_number = isinstance(part, float) or (isinstance(part, int) and int(part) in _MSGPACK_INTEGERS)
    return [str(part)] if is_number else []


def _is_spelled_as(part: Any, shown: Any) -> bool:
    """Return whether text is a time or a decimal number, whatever its number of digits."""
    with suppress(TypeError, ValueError, ArithmeticError):
        if isinstance(part, (datetime, time)):
            return type(part).fromisoformat(shown) == part
        return isinstance(part, Decimal) and isinstance(shown, str) and Decimal(shown) == part
    return False


def _leaves_of(shown: Any, *, with_keys: bool = False) -> list[Any]:
    """Return the texts, numbers and truth values in JSON."""
    if isinstance(shown, dict):
        shown = [*shown, *shown.values()] if with_keys else list(shown.values())
    if isinstance(shown, list):
        return [leaf for part in shown for leaf in _leaves_of(part, with_keys=with_keys)]
    return [] if shown is None else [shown]
