"""Converts pydantic 2 models and protobuf messages.

Neither package is a dependency. Their classes are recognized by attributes, so a function here imports one of their
modules only after the application has imported the package.
"""

from __future__ import annotations

import gc
import os
import sys
from collections import deque
from collections.abc import Callable, Iterable
from functools import cache, lru_cache
from importlib import import_module
from operator import is_
from typing import Any, Final, get_args, get_origin

from msgspec import UNSET, Struct
from msgspec.structs import astuple, force_setattr

PLAIN_TYPES: Final = frozenset({bytes, str, bool, int, float, type(None)})
"""Encoding these runs no application code."""
COLLECTIONS: Final = (list, tuple, set, frozenset)
"""The built-in types that are sent as lists."""
_CONTAINERS = frozenset({dict, *COLLECTIONS})
_MAX_SEARCH_DEPTH = 32
"""A value that is nested deeper may contain itself."""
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


# -- pydantic


@cache
def validates_by_name() -> bool:
    """Return whether pydantic has an option to accept the names of fields that have aliases."""
    major, minor = sys.modules["pydantic"].VERSION.split(".")[:2]
    return (int(major), int(minor)) >= (2, 11)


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
    _complete(model, dumped, is_in_model=False, needs_aliases=False)
    return dumped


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


def _complete(value: Any, dumped: Any, *, is_in_model: bool, needs_aliases: bool) -> None:
    """Correct what pydantic has dumped for a value and its parts, so that `validate_pydantic` can read all of it.

    Raises:
        TypeError: fields are missing.
    """
    kind: type = type(value)
    is_in_model = is_in_model or hasattr(kind, "model_fields")
    # A model's own `__init__` starts a new validation, which does not accept names in place of aliases.
    needs_aliases = needs_aliases or getattr(kind, "__pydantic_custom_init__", False)

    # Each part of the value is paired with its dumped form, and then corrected in the same way.
    pairs: Iterable[tuple[Any, Any]] = ()
    if isinstance(value, (list, tuple, deque)) and isinstance(dumped, (list, tuple, deque)):
        if not PLAIN_TYPES.issuperset(map(type, value)):
            pairs = zip(value, dumped, strict=False)
    elif isinstance(value, dict) and isinstance(dumped, dict):
        pairs = zip(value.values(), dumped.values(), strict=False)
    elif getattr(kind, "__pydantic_root_model__", False):
        pairs = [(value.root, dumped)]
    elif isinstance(dumped, dict) and (fields := _dumped_fields(kind)) is not None:
        pairs = [(getattr(value, name, None), dumped[name]) for name in fields if name in dumped]

        extra = getattr(value, "__pydantic_extra__", None) or {}
        lacks_fields = len(dumped) < len(fields) + len(extra)
        if lacks_fields:
            _add_subclass_fields(value, [*fields, *extra], dumped, is_in_model=is_in_model)
        if not is_in_model:
            derived = [name for name in derived_fields(kind) if name not in dumped]
            dumped.update({name: getattr(value, name, UNSET) for name in derived})

        # As in other dataclasses, msgspec's marker for an absent value omits the field.
        for key in [key for key, part in dumped.items() if part is UNSET]:
            del dumped[key]

        if needs_aliases:
            # One field's alias may be another's name, so all are removed before any is put back.
            renamed = {}
            for alias, name in field_aliases(kind).items():
                if name in dumped:
                    renamed[alias] = dumped.pop(name)
            dumped.update(renamed)

    for part, dumped_part in pairs:
        if type(part) not in PLAIN_TYPES:
            _complete(part, dumped_part, is_in_model=is_in_model, needs_aliases=needs_aliases)


def _add_subclass_fields(value: Any, fields: list[str], dumped: dict[str, Any], *, is_in_model: bool) -> None:
    """Add the fields that pydantic omits if a value is of a subclass of the annotated class.

    Raises:
        TypeError: the value is part of a model. Dataclasses are always sent whole, but programs rely on a model to
            hide such fields, for instance passwords.
    """
    kind = type(value)
    base = next((base for base in kind.__mro__[1:] if _has_keys(base, dumped)), None)
    if base is None:  # A serializer has left them out.
        return
    missing = [name for name in fields if name not in dumped]
    if is_in_model:
        raise TypeError(
            f"a {kind.__name__} in a field of type {base.__name__} would arrive without {', '.join(missing)}; "
            f"annotate the field with `SerializeAsAny[{base.__name__}]` or a union, or convert the value to "
            f"{base.__name__}"
        )
    dumped.update({name: getattr(value, name) for name in missing})


def _has_keys(kind: type, dumped: dict[str, Any]) -> bool:
    fields = _dumped_fields(kind)
    return fields is not None and set(fields) == dumped.keys()


@lru_cache(maxsize=_CACHE_SIZE)
def derived_fields(kind: Any) -> tuple[str, ...]:
    """Return the fields of a dataclass that pydantic overlooks: those with `init=False` and no default."""
    if not hasattr(kind, "__dataclass_fields__"):
        return ()
    dataclasses = import_module("dataclasses")
    names = []
    for field in dataclasses.fields(kind):
        lacks_default = field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING
        if lacks_default and not field.init:
            names.append(field.name)
    return tuple(names)


def has_own_format(kind: Any, name: str) -> bool:
    """Return whether a field of one of pydantic's classes says how its bytes are written as text."""
    kind = origin_of(kind)
    field = (pydantic_fields(kind) or {}).get(name)
    if field is None:
        return False
    if "val_json_bytes" in getattr(kind, "__pydantic_config__", {}):
        return True
    validators = [decorator.info for decorator in kind.__pydantic_decorators__.field_validators.values()]
    for validator in validators:
        sees_raw_input = validator.mode != "after"
        if sees_raw_input and name in validator.fields:
            return True
    return _parses_input(field.rebuild_annotation())


def _parses_input(annotation: Any) -> bool:
    pydantic = sys.modules["pydantic"]
    parsers = (
        pydantic.BeforeValidator,
        pydantic.PlainValidator,
        pydantic.WrapValidator,
        pydantic.EncodedBytes,
    )
    return isinstance(annotation, parsers) or any(map(_parses_input, get_args(annotation)))


def field_aliases(kind: Any) -> dict[str, str]:
    """Return the names of a class's fields by the other keys under which pydantic reads them."""
    aliases = {}
    for name, field in (pydantic_fields(kind) or {}).items():
        for alias in getattr(field.validation_alias, "choices", [field.validation_alias]):
            if isinstance(alias, str):
                aliases[alias] = name
    return aliases


def pydantic_fields(kind: type) -> dict[str, Any] | None:
    """Return pydantic's descriptions of the fields of a class, if it has any."""
    kind = origin_of(kind)
    return getattr(kind, "model_fields", None) or getattr(kind, "__pydantic_fields__", None)


@lru_cache(maxsize=_CACHE_SIZE)
def _dumped_fields(kind: Any) -> list[str] | None:
    """Return the names of the fields that pydantic dumps for a class; None if it has no fields."""
    fields = pydantic_fields(kind)
    if is_pydantic(kind) and fields is not None:
        return [name for name, field in fields.items() if not field.exclude]
    if hasattr(kind, "__dataclass_fields__"):
        return [field.name for field in import_module("dataclasses").fields(kind)]
    return [] if is_pydantic(kind) else None


def may_hold_dataclass(value: Any) -> bool:
    """Return whether `replace_dataclasses` may find anything, at a fraction of its cost.

    The garbage collector lists the parts of a whole level in one call, so most of a value is never looked at in
    Python. Untracked containers are searched too, because they may hold a `Struct` with `gc=False`.
    """
    level = gc.get_referents(value) if type(value) in _CONTAINERS else [value]
    for depth in range(_MAX_SEARCH_DEPTH):
        if PLAIN_TYPES.issuperset(map(type, level)):
            return False
        kinds = set(filter(_has_parts, set(map(type, level))))
        classes = kinds - _CONTAINERS
        if any(map(is_pydantic, classes)):
            return True
        level = [part for part in level if type(part) in kinds]
        if depth > 0:  # Repeated parts would multiply with each level of a value that contains itself.
            distinct = {id(part): part for part in level}
            level = list(distinct.values())
        if classes:  # The collector cannot list the fields of a `Struct` with `gc=False`.
            level = [astuple(part) if isinstance(part, Struct) else part for part in level]
        level = gc.get_referents(*level)
    return True


@lru_cache(maxsize=_CACHE_SIZE)
def _has_parts(kind: Any) -> bool:
    """Return whether msgspec encodes the parts of such a value without calling its hook."""
    if issubclass(kind, type):  # The collector lists an object's class among its parts.
        return False
    return issubclass(kind, tuple(_CONTAINERS)) or bool(_field_names(kind))


class Key:
    """A converted key of a dict, which is no longer hashable by itself."""

    def __init__(self, value: object) -> None:
        self.value = value


def replace_dataclasses(value: Any, convert: Callable[[Any], object]) -> Any:
    """Return a value in which each pydantic dataclass is converted, because msgspec would skip its serializers.

    Only the containers around those are copied.
    """
    kind = type(value)
    if kind in PLAIN_TYPES:
        return value
    names: list[str] = []
    parts: Iterable[Any]
    if isinstance(value, dict):
        parts = [*value, *value.values()]
    elif isinstance(value, COLLECTIONS):
        parts = value
    elif is_pydantic(kind):
        return convert(value)
    else:
        names = [name for name in _field_names(kind) if hasattr(value, name)]
        parts = [getattr(value, name) for name in names]
    if PLAIN_TYPES.issuperset(map(type, parts)):
        return value

    replaced = [replace_dataclasses(part, convert) for part in parts]
    if all(map(is_, parts, replaced)):
        return value
    if isinstance(value, dict):
        # Like `parts`, `replaced` has all keys, followed by all values.
        keys = [key if new is key else Key(new) for key, new in zip(value, replaced, strict=False)]
        return dict(zip(keys, replaced[len(keys) :], strict=True))
    if not names:
        return replaced
    changed = import_module("copy").copy(value)
    # The class may be frozen.
    assign = force_setattr if isinstance(value, Struct) else object.__setattr__
    for name, part in zip(names, replaced, strict=True):
        assign(changed, name, part)
    return changed


def _field_names(kind: type) -> Iterable[str]:
    """Return the fields of a `msgspec.Struct`, a dataclass or an attrs class; none for other classes."""
    attributes = [attribute.name for attribute in getattr(kind, "__attrs_attrs__", ())]
    return getattr(kind, "__struct_fields__", None) or getattr(kind, "__dataclass_fields__", attributes)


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


def validate_pydantic(validator: Any, value: Any) -> Any:
    """Return a decoded value as the type of one of pydantic's validators.

    Raises:
        ValueError: the value is invalid, or the application's validator has failed on it.
    """
    options = {"by_name": True} if validates_by_name() else {}
    try:
        try:
            return validator.validate_python(value, **options)
        except import_module("pydantic_core").ValidationError as error:
            if not all(map(_is_due_to_encoding, error.errors())):
                raise
        return validator.validate_python(value, strict=False, **options)
    except ValueError:
        raise
    except Exception as error:
        raise ValueError(f"its validator raised {error!r}") from error


def _is_due_to_encoding(problem: dict[str, Any]) -> bool:
    """Return whether a strict model refuses a field only because, say, a tuple travels as a list."""
    expects_other_type = problem["type"] == "is_instance_of" or problem["type"].endswith("_type")
    expects_scalar = problem["type"].removesuffix("_type") in ("bool", "int", "float", "string", "bytes")
    is_enum = problem["type"] == "is_instance_of" and isinstance(problem["input"], int)
    has_plain_input = isinstance(problem["input"], (str, list, dict))
    is_reshaped = expects_other_type and not expects_scalar and has_plain_input
    return is_enum or is_reshaped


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
