"""Replaces the parts of a type that msgspec refuses or misreads by equivalents that it understands.

These are `ReadOnly` and `extra_items` of a `TypedDict`, and a dataclass whose `ClassVar` names a type that only type
checkers import.
"""

import dataclasses
from annotationlib import Format
from collections.abc import Callable
from functools import partial, reduce
from operator import or_
from types import NoneType
from typing import (
    Any,
    Generic,
    Never,
    NotRequired,
    ReadOnly,
    Required,
    TypedDict,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

from .models import Read, StandIn, is_pydantic


def understood(kind: Any, enclosing: tuple[Any, ...] = ()) -> Any:
    """Return a type with the same values that msgspec understands; usually the type itself.

    Args:
        kind: the type.
        enclosing: the classes whose fields contain it, which may refer to themselves.
    """
    if arguments := get_args(kind):
        return _with_arguments(kind, tuple(understood(argument, enclosing) for argument in arguments))
    is_typed_dict = hasattr(kind, "__required_keys__")
    has_fields = isinstance(kind, type) and (is_typed_dict or dataclasses.is_dataclass(kind))
    if not has_fields or is_pydantic(kind) or kind in enclosing:
        return kind
    if Generic in kind.__mro__:
        return kind  # A replacement would lack the types that are bound to the parameters of its fields.
    hints = get_type_hints(kind, include_extras=True, format=Format.FORWARDREF)
    fields = {name: understood(hint, (*enclosing, kind)) for name, hint in hints.items()}
    is_changed = any(fields[name] is not hints[name] for name in hints)
    if is_typed_dict:
        return _typed_dict(kind, fields) if is_changed or _extra_items(kind) is not None else kind
    return _dataclass(kind, fields) if is_changed or not _is_resolvable(kind) else kind


def _with_arguments(kind: Any, arguments: tuple[Any, ...]) -> Any:
    origin = get_origin(kind)
    if origin is ReadOnly:
        return arguments[0]
    if all(new is old for new, old in zip(arguments, get_args(kind), strict=True)):
        return kind
    if origin is Union:
        return _union(arguments)
    return origin[arguments[0] if len(arguments) == 1 else arguments]


def _union(members: tuple[Any, ...]) -> Any:
    """Return a union, or a stand-in for one with a stand-in, which msgspec would allow only next to None."""
    stand_ins = [member for member in members if isinstance(member, StandIn)]
    others = [member for member in members if member not in stand_ins]
    if len(stand_ins) != 1 or others == [NoneType]:
        return reduce(or_, members)
    rest = reduce(or_, others)
    # A stand-in is always sent as a dict, and a union may have only one such member.
    return _stand_in(
        stand_ins[0], lambda value, read: read(stand_ins[0] if isinstance(value, dict) else rest, value)
    )


def _is_resolvable(kind: type) -> bool:
    try:
        get_type_hints(kind)
    except NameError:
        return False
    return True


def _stand_in(kind: type, build: Callable[[Any, Read], Any]) -> StandIn:
    return StandIn(kind.__name__, (), {"build": staticmethod(build)})


def _extra_items(kind: Any) -> Any:
    """Return the type of the values of a `TypedDict`'s undeclared keys; None if it names none."""
    extra = getattr(kind, "__extra_items__", None)
    # `typing` has `NoExtraItems` only from Python 3.15 on, and `typing_extensions` has its own.
    return None if extra is Never or repr(extra).endswith("NoExtraItems") else extra


def _typed_dict(kind: Any, fields: dict[str, Any]) -> Any:
    def qualified(name: str, hint: Any) -> Any:
        is_explicit = get_origin(hint) in (Required, NotRequired)
        return hint if is_explicit or name in kind.__required_keys__ else NotRequired[hint]

    declared = TypedDict(kind.__name__, {name: qualified(name, hint) for name, hint in fields.items()})  # type: ignore[misc]
    extra = _extra_items(kind)
    if extra is None:
        return declared

    def build(value: Any, read: Read) -> Any:
        items = read(declared, value)
        return items | read(dict[str, extra], {name: value[name] for name in value if name not in fields})  # type: ignore[valid-type]

    return _stand_in(kind, build)


def _dataclass(kind: Any, hints: dict[str, Any]) -> Any:
    """Return a stand-in that reads only the fields of a dataclass, and builds the object as msgspec would."""
    fields = [
        (
            field.name,
            hints[field.name],
            dataclasses.field(default=field.default, default_factory=field.default_factory),
        )
        for field in dataclasses.fields(kind)
    ]
    twin = dataclasses.make_dataclass(kind.__name__, fields, kw_only=True)
    if not _is_resolvable(twin):
        return kind  # The undefined name belongs to a field, so the type must be refused.
    return _stand_in(kind, partial(_build_dataclass, kind, twin))


def _build_dataclass(kind: Any, twin: Any, value: Any, read: Read) -> Any:
    built = object.__new__(kind)
    for name, field in vars(read(twin, value)).items():
        object.__setattr__(built, name, field)
    if hasattr(built, "__post_init__"):
        built.__post_init__()
    return built
