"""Builds pydantic's types from decoded messages.

pydantic reads JSON differently from Python objects: only in JSON is text as good as a `Decimal` or a `UUID`, and a list
as good as a tuple. A message is therefore validated as JSON, unless it has parts that JSON would change, such as an
array. Before that, the names of fields become their aliases, because validators lose pydantic's `by_name` on the way.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import datetime
from functools import partial
from importlib import import_module
from itertools import chain, repeat
from typing import Any, NamedTuple

from .models import derived_fields
from .schemas import (
    RECORDS,
    Schema,
    Validator,
    alias_of,
    decodes_text,
    fields_in,
    may_mask,
    parses_input,
    runs_application_code,
    schemas_in,
)

_JSON_SCALARS = frozenset({str, bool, int, float, type(None)})
_NUMBERS = frozenset({int, float})
_ANY: Schema = {"type": "any"}
_MODE_DEPENDENT = frozenset({"union", "json-or-python", "lax-or-strict", "json", "dataclass"})
_WRAPPERS = {"json-or-python": "json_schema", "lax-or-strict": "lax_schema", "call": "arguments_schema"}
"""The keys of the schemas that get the input of these. Other wrappers use the key `schema`."""
_SCALARS: dict[str, tuple[type, ...]] = {
    "none": (type(None),),
    "bool": (bool,),
    "int": (int,),
    "float": (float, int),
    "str": (str,),
    "bytes": (bytes, str),
    "datetime": (datetime, str),
    **dict.fromkeys(("date", "time", "timedelta", "decimal", "uuid", "url"), (str,)),
}
"""The types in which the values of these schemas travel."""
_UNCHANGED_PROBLEMS = frozenset({"bool_type", "int_type", "float_type", "string_type", "bytes_type"})
"""pydantic's errors for fields whose type does not change on the way."""


class ModelReader:
    """Validates the values of messages for the type of a `pydantic.TypeAdapter`."""

    def __init__(self, adapter: Any) -> None:
        self._core = import_module("pydantic_core")
        self._validator = Validator(adapter)
        self._schema = adapter.core_schema
        schemas = list(schemas_in(self._schema))
        self._definitions = {schema["ref"]: schema for schema in schemas if "ref" in schema}
        self._has_bytes = any(schema["type"] == "bytes" for schema in schemas)
        self._is_simple = all(map(_is_simple, schemas))
        custom = list(filter(runs_application_code, schemas))
        self._may_undo_serializers = any(map(_asks_for_mode, custom)) and any(map(may_mask, custom))
        self._union_validators = {
            id(schema): self._core.SchemaValidator(schema) for schema in schemas if _is_plain_union(schema)
        }

    def read(self, value: Any, *, is_json: bool = False) -> Any:
        """Return a decoded value as the type.

        Raises:
            ValueError: the value is invalid, or the application's validator has failed on it.
        """
        errors = []
        for attempt in self._attempts(value, is_json=is_json):
            try:
                return attempt()
            except Exception as error:  # The application's validator may raise anything.
                errors.append(error)
        if isinstance(errors[0], ValueError):
            raise errors[0]
        raise ValueError(f"its validator raised {errors[0]!r}") from errors[0]

    def _attempts(self, value: Any, *, is_json: bool) -> list[Callable[[], Any]]:
        """Return the ways to validate a value, the best first. A validator may accept only one kind of input."""
        if self._is_simple and not (is_json and self._has_bytes):
            return [partial(self._validator.validate_python, value)]
        adapted = _Adapter(self._definitions, {}, is_json=is_json).adapt(self._schema, value)
        as_json = partial(self._validate_json, adapted)
        if adapted.is_json_exact:
            return [as_json, partial(self._validate_python, adapted.value)]
        value = (
            self._with_finished_unions(value, is_json=is_json) if self._union_validators else adapted.value
        )
        attempts = [partial(self._validate_python, value)]
        if self._may_undo_serializers:
            attempts.insert(0, partial(self._validator.validate_in_json_mode, value))
        return attempts if adapted.misfits else [*attempts, as_json]

    def _with_finished_unions(self, value: Any, *, is_json: bool) -> Any:
        return (
            _Adapter(self._definitions, self._union_validators, is_json=is_json)
            .adapt(self._schema, value)
            .value
        )

    def _validate_json(self, adapted: _Adapted) -> Any:
        bytes_mode = min(adapted.bytes_modes, default="utf8")
        return self._validator.validate_json(self._core.to_json(adapted.value, bytes_mode=bytes_mode))

    def _validate_python(self, value: Any) -> Any:
        """Validate as the model demands. If it is too strict for what the encoding has changed, retry in lax mode."""
        try:
            return self._validator.validate_python(value)
        except self._core.ValidationError as error:
            if not all(map(_is_due_to_encoding, error.errors())):
                raise
        return self._validator.validate_python(value, strict=False)


def _is_simple(schema: Schema) -> bool:
    """Return whether a schema reads a message as it is, and in the same way as it reads JSON."""
    config = schema.get("config", {})
    is_strict = schema.get("strict") or config.get("strict")
    has_alias = "validation_alias" in schema
    return not (schema["type"] in _MODE_DEPENDENT or has_alias or is_strict or _asks_for_mode(schema))


def _asks_for_mode(schema: Schema) -> bool:
    return isinstance(schema.get("function"), dict) and schema["function"]["type"] == "with-info"


def _is_plain_union(schema: Schema) -> bool:
    """Return whether a schema is a union that can be validated by itself, and once more afterwards."""
    plain = {*_SCALARS, "union", "literal", "enum", "nullable", "list", "set", "frozenset", "tuple", "dict"}
    return schema["type"] == "union" and all(part["type"] in plain for part in schemas_in(schema))


def _is_due_to_encoding(problem: dict[str, Any]) -> bool:
    """Return whether a strict model refuses a field only because, say, a tuple travels as a list."""
    code = problem["type"]
    received = problem["input"]
    if code == "is_instance_of":
        return isinstance(received, (int, str, list, dict))  # An enum may travel as its number.
    if code.endswith("_type") and code not in _UNCHANGED_PROBLEMS:
        return isinstance(received, (str, list, dict))
    return False


class _Adapted:
    """A value as pydantic expects it, and what was found on the way through it."""

    def __init__(self) -> None:
        self.value: Any = None
        self.misfits = 0
        """How many parts do not look as their schemas demand. This only ranks the alternatives of a union."""
        self.doubts = 0
        """How many texts were taken for bytes, although they may well be text."""
        self.is_pure_json = True
        self.is_restorable = True
        """Whether the schemas restore the parts that become text in JSON: bytes, times and keys."""
        self.bytes_modes: set[str] = set()
        """The formats in which the schemas read bytes from JSON."""

    @property
    def is_json_exact(self) -> bool:
        return self.is_restorable and len(self.bytes_modes) <= 1

    def add_text(self, *, is_restorable: bool) -> None:
        """Note a part that becomes text in JSON, or has no JSON form."""
        self.is_pure_json = False
        self.is_restorable &= is_restorable


class _Scope(NamedTuple):
    """Where in a value a part is."""

    found: _Adapted
    config: dict[str, Any]
    is_parsed: bool
    """Whether a validator of the part's field gets it before pydantic does."""


class _Adapter:
    """Walks one value along its core schema. It rejects nothing; that is left to pydantic.

    Args:
        definitions: the schemas to which others refer.
        union_validators: by the IDs of their schemas, the unions to validate as JSON on the way, for a value that
            cannot be validated as JSON as a whole.
        is_json: whether the message is JSON, in which covey writes bytes as base64.
    """

    def __init__(
        self, definitions: dict[str, Schema], union_validators: dict[int, Any], *, is_json: bool
    ) -> None:
        self._definitions = definitions
        self._union_validators = union_validators
        self._is_json = is_json
        self._choices: dict[tuple[int, int], tuple[Any, _Adapted]] = {}
        """The results for unions, with their values. A recursive union would otherwise take exponential time."""

    def adapt(self, schema: Schema, value: Any, outer: _Scope | None = None) -> _Adapted:
        found = _Adapted()
        scope = outer._replace(found=found) if outer else _Scope(found, {}, is_parsed=False)
        found.value = self._part(schema, value, scope)
        return found

    def _part(self, schema: Schema, value: Any, scope: _Scope) -> Any:
        while (inner := self._inner(schema)) is not None:
            if value is None and schema["type"] == "nullable":
                return None
            if "config" in schema:
                scope = scope._replace(config=schema["config"])
            if "function" in schema and (parses_input(schema) or decodes_text(schema)):
                scope = scope._replace(is_parsed=True)
            if schema["type"] == "dataclass" and isinstance(value, dict):
                # `__post_init__` computes these again, and `extra="forbid"` would reject them.
                value = {key: part for key, part in value.items() if key not in derived_fields(schema["cls"])}
            schema = inner

        kind = schema["type"]
        if kind in ("union", "tagged-union"):
            return self._union(schema, value, scope)
        if type(value) is dict:
            return (self._record if kind in RECORDS else self._dict)(schema, value, scope)
        if type(value) is list:
            return self._list(schema, value, scope)
        if kind == "json" and type(value) is str and "schema" in schema:
            return self._embedded_json(schema, value, scope)
        return self._scalar(schema, value, scope)

    def _inner(self, schema: Schema) -> Schema | None:
        """Return the schema to which a schema passes its input, if any."""
        match schema["type"]:
            case "definition-ref":
                return self._definitions.get(schema["schema_ref"], _ANY)
            case "chain":
                first: Schema = schema["steps"][0]
                return first
            case "function-plain":
                # The validator replaces the annotated type, which only its serializer still has.
                annotated: Schema = schema.get("serialization", {}).get("schema", _ANY)
                return annotated
            case "json":
                return None
        return schema.get(_WRAPPERS.get(schema["type"], "schema"))

    def _scalar(self, schema: Schema, value: Any, scope: _Scope) -> Any:
        kind = schema["type"]
        found = scope.found
        if kind == "bytes" and type(value) is str and self._is_json:
            value = _from_base64(value, scope)
        elif kind == "bytes" and type(value) is str:
            found.doubts += 1
        if kind == "literal":
            expected = (getattr(choice, "value", choice) for choice in schema["expected"])
            found.misfits += type(value) not in _JSON_SCALARS or value not in expected
        elif kind in _SCALARS:
            found.misfits += type(value) not in _SCALARS[kind]
        else:
            found.misfits += kind in RECORDS or "items_schema" in schema or "values_schema" in schema
        if type(value) not in _JSON_SCALARS:
            found.add_text(is_restorable=type(value) in _SCALARS.get(kind, ()) and not scope.is_parsed)
            if kind == "bytes":
                found.bytes_modes.add(scope.config.get("val_json_bytes", "utf8"))
        return value

    def _list(self, schema: Schema, items: list[Any], scope: _Scope) -> list[Any]:
        schemas = _item_schemas(schema)
        if schemas is None:
            scope.found.misfits += schema["type"] in (*_SCALARS, *RECORDS, "dict", "literal")
            schemas = repeat(_ANY)
        if items and _NUMBERS.issuperset(map(type, items)):
            # The first item is enough to rank a union, which saves a long list of numbers the loop.
            self._part(next(iter(schemas), _ANY), items[0], scope)
            return items
        return list(map(self._part, chain(schemas, repeat(_ANY)), items, repeat(scope)))

    def _dict(self, schema: Schema, items: dict[Any, Any], scope: _Scope) -> dict[Any, Any]:
        scope.found.misfits += schema["type"] in (*_SCALARS, "literal") or "items_schema" in schema
        key_schema = schema.get("keys_schema", _ANY)
        value_schema = schema.get("values_schema", _ANY)
        adapted = {}
        for key, item in items.items():
            if type(key) is not str:
                is_typed = type(key) in _SCALARS.get(key_schema["type"], ()) or key_schema["type"] == "enum"
                scope.found.add_text(is_restorable=is_typed)
            if key_schema["type"] == "bytes":
                adapted[self._scalar(key_schema, key, scope)] = self._part(value_schema, item, scope)
            else:
                adapted[key] = self._part(value_schema, item, scope)
        return adapted

    def _record(self, schema: Schema, items: dict[Any, Any], scope: _Scope) -> dict[Any, Any]:
        scope = scope._replace(is_parsed=False)
        fields = fields_in(schema)
        aliases = {name: alias_of(field) or name for name, field in fields.items()}
        names = {alias: name for name, alias in aliases.items()}
        has_names = _has_names(items, fields, names)
        renames = has_names and _needs_aliases(scope.config, fields, names)

        adapted = {}
        missing = {name for name, field in fields.items() if _is_required(field)}
        for key, item in items.items():
            name = key if has_names and key in fields else names.get(key, key)
            missing.discard(name)
            if type(key) is not str:
                scope.found.add_text(is_restorable=False)
            if name in fields:
                # Two fields may share an alias.
                is_renamed = renames and key == name and names[aliases[name]] == name
                is_taken = aliases[name] in items and aliases[name] not in fields
                new_key = aliases[name] if is_renamed and not is_taken else key
                adapted[new_key] = self._part(fields[name]["schema"], item, scope)
            else:
                scope.found.misfits += scope.config.get("extra_fields_behavior") != "allow"
                adapted[key] = self._part(schema.get("extras_schema", _ANY), item, scope)
        scope.found.misfits += len(missing)
        return adapted

    def _union(self, schema: Schema, value: Any, scope: _Scope) -> Any:
        key = id(schema), id(value)
        if key not in self._choices:
            choices = schema["choices"]
            # A choice may come with a label, and a tag may refer to another tag.
            labelled = choices.values() if isinstance(choices, dict) else choices
            alternatives = [choice[0] if isinstance(choice, tuple) else choice for choice in labelled]
            results = [self.adapt(part, value, scope) for part in alternatives if isinstance(part, dict)]
            best = min(results, key=lambda result: (result.misfits, result.doubts))
            if not self._is_json and any(result.doubts > best.doubts for result in results):
                best.add_text(is_restorable=False)  # In JSON, pydantic would take this text for bytes.
            self._choices[key] = value, best
        best = self._choices[key][1]

        found = scope.found
        found.misfits += best.misfits
        found.doubts += best.doubts
        found.bytes_modes |= best.bytes_modes
        if not best.is_pure_json:
            # As text, the part could match another alternative.
            found.add_text(is_restorable=best.is_restorable and schema["type"] == "tagged-union")
        elif id(schema) in self._union_validators and not scope.is_parsed:
            with suppress(ValueError):
                return self._union_validators[id(schema)].validate_json(json.dumps(best.value))
        return best.value

    def _embedded_json(self, schema: Schema, text: str, scope: _Scope) -> str:
        """Adapt the text of a `Json[...]` field, which pydantic has written."""
        try:
            value = json.loads(text)
        except ValueError:
            return text
        adapted = _Adapter(self._definitions, {}, is_json=False).adapt(schema["schema"], value, scope).value
        return text if adapted == value else json.dumps(adapted)


def _item_schemas(schema: Schema) -> Iterable[Schema] | None:
    """Return the schemas of the items of a list; None if the schema does not describe them."""
    if schema["type"] in ("named-tuple", "arguments"):
        return [field["schema"] for field in schema.get("fields") or schema.get("arguments_schema", ())]
    items = schema.get("items_schema")
    if not isinstance(items, list):
        return None if items is None else repeat(items)
    return chain(items, repeat(items[-1])) if "variadic_item_index" in schema else items


def _is_required(field: Schema) -> bool:
    return field.get("required", True) and field["schema"]["type"] != "default"


def _has_names(items: dict[Any, Any], fields: dict[str, Schema], names: dict[str, str]) -> bool:
    """Return whether those keys that are the names of fields mean these fields, and not others with such an alias."""
    if not any(names.get(key, key) != key for key in items if key in fields):
        return True
    if any(key in names and key not in fields for key in items):
        return False
    # If the aliases only swap the names, a model that covey has sent is recognized by its order.
    return any(key in fields and key not in names for key in items) or list(items) == list(fields)


def _needs_aliases(config: dict[str, Any], fields: dict[str, Schema], names: dict[str, str]) -> bool:
    """Return whether a class would miss or confuse its fields if it got their names."""
    if not config.get("validate_by_alias", True):
        return False
    accepts_names = config.get("validate_by_name") or config.get("populate_by_name")
    return not accepts_names or any(alias != name and alias in fields for alias, name in names.items())


def _from_base64(text: str, scope: _Scope) -> bytes | str:
    """Return the bytes that covey writes as this text. Other text, and a field's own format, is left to pydantic."""
    text_format = scope.config.get("val_json_bytes")
    is_hex = text_format == "hex" and set(text) <= set("0123456789abcdefABCDEF")
    if scope.is_parsed or text_format == "utf8" or is_hex:
        return text
    with suppress(ValueError):
        data = b64decode(text, validate=True)
        if b64encode(data).decode() == text:
            scope.found.doubts += not text.endswith("=")
            return data
    return text
