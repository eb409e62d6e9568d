"""Recognizes pydantic 2 models and protobuf messages, describes their fields, and builds them from decoded values.

Neither package is a dependency. Their classes are recognized by attributes, so a function here imports one of their
modules only after the application has imported the package. `model_dumps.py` prepares pydantic's models for sending.
"""

from __future__ import annotations

import sys
from functools import cache, lru_cache
from importlib import import_module
from typing import Any, Final, get_args, get_origin

PLAIN_TYPES: Final = frozenset({bytes, str, bool, int, float, type(None)})
"""Encoding these runs no application code."""
COLLECTIONS: Final = (list, tuple, set, frozenset)
"""The built-in types that are sent as lists."""
_SCALAR_PROBLEMS = frozenset({"bool_type", "int_type", "float_type", "string_type", "bytes_type"})
"""pydantic's errors for fields whose type does not change on the way."""
_CACHE_SIZE = 256


def origin_of(kind: Any) -> Any:
    """Return a generic class without its arguments."""
    return get_origin(kind) or kind


def is_pydantic(kind: Any) -> bool:
    """Return whether a type is a pydantic model or a pydantic dataclass."""
    return isinstance(kind, type) and hasattr(kind, "__pydantic_validator__")


def is_protobuf(kind: Any) -> bool:
    """Return whether a type is a generated protobuf message."""
    is_message = isinstance(kind, type) and hasattr(kind, "SerializeToString")
    return is_message and getattr(kind, "DESCRIPTOR", None) is not None


# -- pydantic's fields


def pydantic_fields(kind: type) -> dict[str, Any] | None:
    """Return pydantic's descriptions of the fields of a class, if it has any."""
    kind = origin_of(kind)
    return getattr(kind, "model_fields", None) or getattr(kind, "__pydantic_fields__", None)


def field_aliases(kind: Any) -> dict[str, str]:
    """Return the names of a class's fields by the other keys under which pydantic reads them."""
    fields = pydantic_fields(kind) or {}
    aliases = {}
    for name, field in fields.items():
        # A field has either one alias, or an `AliasChoices` with several.
        choices = getattr(field.validation_alias, "choices", [field.validation_alias])
        for alias in choices:
            if isinstance(alias, str):
                aliases[alias] = name
    return aliases


@lru_cache(maxsize=_CACHE_SIZE)
def derived_fields(kind: Any) -> tuple[str, ...]:
    """Return the fields of a dataclass that pydantic overlooks: those with `init=False` and no default."""
    if not hasattr(kind, "__dataclass_fields__"):
        return ()
    import dataclasses  # A program without dataclasses starts faster without it.

    names = []
    for field in dataclasses.fields(kind):
        lacks_default = field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING
        if lacks_default and not field.init:
            names.append(field.name)
    return tuple(names)


def has_own_format(kind: Any, name: str) -> bool:
    """Return whether a field of one of pydantic's classes says how its bytes are written as text."""
    kind = origin_of(kind)
    fields = pydantic_fields(kind) or {}
    if name not in fields:
        return False
    if "val_json_bytes" in getattr(kind, "__pydantic_config__", {}):
        return True
    for decorator in kind.__pydantic_decorators__.field_validators.values():
        sees_raw_input = decorator.info.mode != "after"
        if sees_raw_input and name in decorator.info.fields:
            return True
    return _parses_input(fields[name].rebuild_annotation())


def _parses_input(annotation: Any) -> bool:
    """Return whether any part of an annotation gets the input before pydantic has converted it."""
    pydantic = sys.modules["pydantic"]
    parsers = (
        pydantic.BeforeValidator,
        pydantic.PlainValidator,
        pydantic.WrapValidator,
        pydantic.EncodedBytes,
    )
    if isinstance(annotation, parsers):
        return True
    return any(_parses_input(argument) for argument in get_args(annotation))


# -- pydantic's validation


@cache
def validates_by_name() -> bool:
    """Return whether pydantic has an option to accept the names of fields that have aliases."""
    major, minor = sys.modules["pydantic"].VERSION.split(".")[:2]
    return (int(major), int(minor)) >= (2, 11)


def validate_pydantic(validator: Any, value: Any) -> Any:
    """Return a decoded value as the type of one of pydantic's validators.

    Raises:
        ValueError: the value is invalid, or the application's validator has failed on it.
    """
    try:
        return _validate(validator, value)
    except ValueError:
        raise
    except Exception as error:
        raise ValueError(f"its validator raised {error!r}") from error


def _validate(validator: Any, value: Any) -> Any:
    """Validate as the model demands. If it is too strict for what the encoding has changed, try again in lax mode."""
    options = {"by_name": True} if validates_by_name() else {}
    try:
        return validator.validate_python(value, **options)
    except import_module("pydantic_core").ValidationError as error:
        if not all(_is_due_to_encoding(problem) for problem in error.errors()):
            raise
    return validator.validate_python(value, strict=False, **options)


def _is_due_to_encoding(problem: dict[str, Any]) -> bool:
    """Return whether a strict model refuses a field only because, say, a tuple travels as a list."""
    code = problem["type"]
    received = problem["input"]
    if code == "is_instance_of":
        return isinstance(received, (int, str, list, dict))  # An enum may travel as its number.
    if code.endswith("_type") and code not in _SCALAR_PROBLEMS:
        return isinstance(received, (str, list, dict))
    return False


# -- protobuf


def dump_protobuf(message: Any) -> bytes:
    """Return a message in protobuf's binary format, which keeps unknown fields and is what other languages read.

    Raises:
        TypeError: a required field is missing.
    """
    try:
        data: bytes = message.SerializeToString()
    except import_module("google.protobuf.message").Error as error:
        raise TypeError(f"this {type(message).__name__} cannot be published: {error}") from error
    return data


def parse_protobuf(kind: Any, value: Any) -> Any:
    """Return a message from its binary format, or from the JSON form that commands and HTTP clients send.

    Raises:
        ValueError: the value is neither.
    """
    try:
        if isinstance(value, bytes):
            return kind.FromString(value)
        if isinstance(value, dict):
            return import_module("google.protobuf.json_format").ParseDict(value, kind())
    except Exception as error:  # Besides its own errors, protobuf raises built-in ones for unexpected values.
        raise ValueError(f"not a valid {kind.__name__}: {error}") from error
    raise ValueError(f"expected {kind.__name__}, got {type(value).__name__}")
