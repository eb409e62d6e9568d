"""Recognizes pydantic 2 models and protobuf messages, and describes their fields.

Neither package is a dependency. Their classes are recognized by attributes, so a function here imports one of their
modules only after the application has imported the package. `model_dumps.py` prepares pydantic's models for sending,
and `model_reader.py` builds them again.
"""

from collections.abc import Callable
from functools import lru_cache
from importlib import import_module
from types import UnionType
from typing import Annotated, Any, Final, Union, get_args, get_origin

PLAIN_TYPES: Final = frozenset({bytes, str, bool, int, float, type(None)})
"""The types whose encoding runs no application code."""
SCALAR_TYPES: Final = PLAIN_TYPES - {bytes}
"""The types that are the same in JSON and in MessagePack."""
COLLECTIONS: Final = (list, tuple, set, frozenset)
"""The built-in types that are sent as lists."""
_CACHE_SIZE = 256
"""Maximum number of types in each cache. Without a limit, classes that a program creates at run time would never be
freed."""


def origin_of(kind: Any) -> Any:
    """Return a generic class without its arguments."""
    return get_origin(kind) or kind


type Read = Callable[[Any, Any], Any]
"""Converts a plain value, the second argument, to a type."""


class StandIn(type):
    """A class that msgspec does not know, so that it passes the plain value to a hook, which calls `build`."""

    build: Callable[[Any, Read], Any]

    def __instancecheck__(cls, instance: object) -> bool:
        return True  # msgspec checks the result of its hook, which has the replaced type.


def is_alias(kind: Any) -> bool:
    """Return whether a type is the result of a `type` statement, or of its backport in `typing_extensions`."""
    return type(kind).__name__ == "TypeAliasType"


def alternatives(kind: Any, aliases: tuple[Any, ...] = ()) -> list[Any]:
    """Return the members of a union, or else the type itself, without their aliases and constraints.

    Args:
        kind: the type.
        aliases: those that enclose it. An alias may refer to itself.
    """
    origin = origin_of(kind)
    if is_alias(origin):
        if origin in aliases:
            return []
        members = alternatives(origin.__value__, (*aliases, origin))
        for parameter, argument in zip(origin.__type_params__, get_args(kind), strict=False):
            if parameter in members:
                members.remove(parameter)
                members += alternatives(argument, aliases)
        return members
    if origin is Annotated:
        return alternatives(get_args(kind)[0], aliases)
    if origin in (Union, UnionType):
        return [member for argument in get_args(kind) for member in alternatives(argument, aliases)]
    return [kind]


def is_binary(part: Any) -> bool:
    """Return whether a value is bytes that are not UTF-8, for which pydantic has no JSON by default."""
    if not isinstance(part, (bytes, bytearray)):
        return False
    try:
        part.decode()
    except UnicodeDecodeError:
        return True
    return False


def is_pydantic(kind: Any) -> bool:
    """Return whether a type is a pydantic model or a pydantic dataclass."""
    return isinstance(kind, type) and hasattr(kind, "__pydantic_validator__")


def is_record(kind: Any) -> bool:
    """Return whether a type is a dataclass, or a model of pydantic, msgspec, attrs or protobuf."""
    cls = origin_of(kind)
    has_fields = any(
        hasattr(cls, name) for name in ("__dataclass_fields__", "__struct_fields__", "__attrs_attrs__")
    )
    return has_fields or is_pydantic(cls) or is_protobuf(cls)


def is_root_model(value: Any) -> bool:
    """Return whether a value is a `RootModel`, which is dumped as its only field."""
    return getattr(type(value), "__pydantic_root_model__", False)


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
    import dataclasses  # This import is lazy, so that a program without dataclasses starts faster.

    names = []
    for field in dataclasses.fields(kind):
        lacks_default = field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING
        if lacks_default and not field.init:
            names.append(field.name)
    return tuple(names)


# -- protobuf


def is_repeated_field(kind: type) -> bool:
    """Return whether a type is that of the lists in protobuf messages, which would pass for an array."""
    return kind.__name__.startswith("Repeated") and kind.__module__.startswith("google.")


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
            return _parse_protobuf_json(kind, value)
    except Exception as error:  # Besides its own errors, protobuf raises built-in ones for unexpected values.
        raise ValueError(f"not a valid {kind.__name__}: {error}") from error
    raise ValueError(f"expected {kind.__name__}, got {type(value).__name__}")


def _parse_protobuf_json(kind: Any, fields: dict[str, Any]) -> Any:
    json_format = import_module("google.protobuf.json_format")
    try:
        return json_format.ParseDict(fields, kind())
    except json_format.ParseError as error:
        # `ignore_unknown_fields` also replaces a misspelled enum value with the default, so it is used only after an
        # unknown field has failed.
        if "has no field named" not in str(error):
            raise
    return json_format.ParseDict(fields, kind(), ignore_unknown_fields=True)
