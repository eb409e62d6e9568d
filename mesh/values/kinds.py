"""Inspects a type that an application names as `type=`: whether values can have it, and who validates them."""

import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import is_dataclass
from datetime import datetime
from types import NoneType, UnionType
from typing import Annotated, Any, TypeGuard, Union, get_args, get_origin, get_type_hints

from msgspec import Raw, inspect, msgpack

from .model_reader import ModelReader
from .models import StandIn, is_alias, is_protobuf, is_pydantic, origin_of

_DECODED_TYPES = (NoneType, bool, int, float, str, bytes, list, dict, datetime)
"""The types that MessagePack is decoded to if the application names none, apart from arrays."""
_MSGSPEC_CLASSES = {
    inspect.ByteArrayType: bytearray,
    inspect.MemoryViewType: memoryview,
    inspect.RawType: Raw,
    inspect.ExtType: msgpack.Ext,
}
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


def pydantic_reader(kind: Any) -> ModelReader | None:
    """Return the reader for one of pydantic's types, or for a container or union of them; otherwise None.

    msgspec could leave single models to pydantic, but it cannot tell the models of a union apart.

    Raises:
        TypeError: it is a model that is not fully defined, or has a field that no message can fill.
    """
    pydantic = sys.modules.get("pydantic")
    if pydantic is None or not _names_pydantic(kind):
        return None
    if kind is pydantic.BaseModel:
        raise TypeError("BaseModel has no fields; name one of its subclasses")
    try:
        adapter = pydantic.TypeAdapter(_with_instance_checks(kind) if is_pydantic(get_origin(kind)) else kind)
        # Use the validator now, because pydantic reports an undefined annotation only at the first use.
        _ = adapter.validator.title
    except (pydantic.PydanticUserError, NameError) as error:
        has_unknown_part = isinstance(error, pydantic.PydanticSchemaGenerationError)
        if has_unknown_part and not is_pydantic(origin_of(kind)):
            return None  # pydantic does not know a part of the type, so leave the type to msgspec.
        raise TypeError(f"pydantic cannot validate {kind}: {error}") from error
    # These classes need no support from pydantic, because `MixedReader` builds them before pydantic sees them.
    built = {origin_of(msgspec_class(part)) for part in walk(describe(kind))}
    for required in _required_classes(adapter.core_schema):
        if required in built:
            check_decodable(required)
        elif is_protobuf(required) or not _can_be_decoded(required):
            raise TypeError(
                f"no message can be decoded to {kind}, which needs a {required.__name__};"
                " give that field a BeforeValidator that builds one"
            )
    return ModelReader(adapter)


def _names_pydantic(kind: Any, aliases: tuple[Any, ...] = ()) -> bool:
    """Return whether a type is or contains a model, or a type or constraint that msgspec would ignore.

    Args:
        kind: the type.
        aliases: the aliases and dataclasses that enclose it, which may refer to themselves.
    """
    origin = origin_of(kind)
    # Evaluating the annotations may meet an undefined name, which `check_decodable` reports later.
    with suppress(NameError):
        parts = () if origin in aliases else _hidden_parts(origin)
        if any(_names_pydantic(part, (*aliases, origin)) for part in parts):
            return True
    cls = kind if isinstance(kind, type) else type(kind)
    package = cls.__module__.partition(".")[0]
    if is_pydantic(origin) or package in _PYDANTIC_PACKAGES:
        return True
    return any(_names_pydantic(argument, aliases) for argument in get_args(kind))


def _hidden_parts(kind: Any) -> Iterable[Any]:
    """Return the value of an alias, or the fields of a dataclass that msgspec refuses, as for a union of models."""
    if is_alias(kind):
        return [kind.__value__]
    if (
        isinstance(kind, type)
        and is_dataclass(kind)
        and not is_pydantic(kind)
        and isinstance(describe(kind), inspect.AnyType)
    ):
        return get_type_hints(kind, include_extras=True).values()
    return ()


def _with_instance_checks(kind: Any) -> Any:
    """Return a generic type in which pydantic accepts instances of the arguments that it does not know."""
    pydantic = sys.modules["pydantic"]
    origin = origin_of(kind)
    if origin is UnionType:
        origin = Union
    try:
        if origin not in (Annotated, Union) and isinstance(origin, type):
            pydantic.TypeAdapter(origin)
    except pydantic.PydanticSchemaGenerationError:
        return pydantic.InstanceOf[origin]
    arguments = tuple(map(_with_instance_checks, get_args(kind)))
    return origin[arguments] if arguments else kind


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
    except RecursionError:
        raise TypeError(f"{kind} has an alias that refers to itself; use a dataclass for that part") from None
    except TypeError as error:
        if "more than one" not in str(error) and "must be tagged" not in str(error):
            raise
        advice = "a union of classes needs pydantic models with a `Literal` field, or `msgspec.Struct`s with `tag=True`"
        raise TypeError(f"{error}; {advice}") from error
    for part in walk(info, only_required=True):
        if isinstance(part, inspect.CustomType) and not _can_be_decoded(part.cls):
            raise TypeError(
                f"no message can be decoded to {part.cls!r}; name a dataclass, a pydantic model, a protobuf message,"
                " numpy.ndarray or a built-in type"
            )


def describe(kind: Any) -> inspect.Type:
    """Return msgspec's description of a type, or that of `Any` if only pydantic understands it."""
    try:
        return inspect.type_info(kind)
    except NameError, TypeError, RecursionError:
        return inspect.AnyType()


def is_pydantic_dataclass(info: inspect.Type) -> TypeGuard[inspect.DataclassType]:
    """Return whether a type is a pydantic dataclass, which msgspec would build without validating it."""
    return isinstance(info, inspect.DataclassType) and is_pydantic(origin_of(info.cls))


def msgspec_class(info: inspect.Type) -> Any:
    """Return the class of a type that msgspec and covey's conversions can build, but pydantic cannot; else None."""
    kind = getattr(info, "cls", None)
    is_struct = isinstance(info, inspect.StructType)
    is_attrs_class = hasattr(origin_of(kind), "__attrs_attrs__")
    if is_struct or is_attrs_class or is_protobuf(kind):
        return kind
    return _MSGSPEC_CLASSES.get(type(info))


def walk(info: inspect.Type, *, only_required: bool = False) -> Iterator[inspect.Type]:
    """Yield a type and those within it.

    With `only_required`, skip what msgspec may never have to build: optional fields, the alternatives of unions, and
    the fields of pydantic dataclasses.
    """
    seen = set()
    pending = [info]
    while pending:
        part = pending.pop()
        if id(part) not in seen:
            seen.add(id(part))
            yield part
            pending += _parts(part, only_required=only_required)


def _parts(info: inspect.Type, *, only_required: bool) -> list[inspect.Type]:
    if only_required and is_pydantic_dataclass(info):
        return []
    attributes = ("type", "item_type", "key_type", "value_type")
    parts = [getattr(info, name) for name in attributes if hasattr(info, name)]
    parts += getattr(info, "item_types", ())
    parts += [field.type for field in getattr(info, "fields", ()) if field.required or not only_required]
    if isinstance(info, inspect.UnionType) and not only_required:
        parts += info.types
    return parts


def _can_be_decoded(kind: Any) -> bool:
    """Return whether a class that msgspec does not know can be the type of a value all the same."""
    if is_pydantic(kind) or is_protobuf(kind) or isinstance(kind, StandIn):
        return True
    numpy = sys.modules.get("numpy")
    candidates = _DECODED_TYPES if numpy is None else (*_DECODED_TYPES, numpy.ndarray)
    try:
        return any(issubclass(candidate, origin_of(kind)) for candidate in candidates)
    except TypeError:  # `kind` is not a class, or is a protocol that supports only `isinstance`.
        return _checks_instances(kind)


def _checks_instances(kind: Any) -> bool:
    try:
        isinstance(None, kind)
    except TypeError:
        return False
    return True
