"""The base class of covey's frozen values: a `msgspec.Struct` that also works with the `dataclasses` module."""

from __future__ import annotations

import inspect
from functools import cache
from typing import TYPE_CHECKING, Any, ClassVar, dataclass_transform

import msgspec

if TYPE_CHECKING:
    import dataclasses

_MAX_FIELD_LENGTH = 200
"""The maximum number of characters for each field in `repr`, so that a large value does not flood a log."""


def brief(value: object, limit: int = _MAX_FIELD_LENGTH) -> str:
    """Return the `repr` of a value as one line of at most `limit` characters."""
    text = " ".join(repr(value).splitlines())
    return text if len(text) <= limit else f"{text[: limit - 3]}..."


@cache
def _dataclass_fields(cls: type[msgspec.Struct]) -> dict[str, dataclasses.Field[Any]]:
    import dataclasses  # It is rarely needed, and takes a millisecond to import.

    names = cls.__struct_fields__
    defaults = cls.__struct_defaults__
    required = len(names) - len(defaults)  # The defaults belong to the last fields.
    specs: list[Any] = [(name, object) for name in names[:required]]
    for name, default in zip(names[required:], defaults, strict=True):
        factory = getattr(default, "factory", None)  # msgspec wraps factories.
        options = {"default": default} if factory is None else {"default_factory": factory}
        specs.append((name, object, dataclasses.field(**options)))
    equivalent: Any = dataclasses.make_dataclass(cls.__name__, specs)
    return dict(equivalent.__dataclass_fields__)


class _DataclassFields:
    """Describes the fields to `dataclasses.asdict`, `fields` and `replace`."""

    def __get__(self, instance: object, cls: type[msgspec.Struct]) -> dict[str, dataclasses.Field[Any]]:
        return _dataclass_fields(cls)


class _ValueType(msgspec.StructMeta):
    @property
    def __signature__(cls) -> inspect.Signature:
        """The fields, with the default `...` for required ones.

        These defaults are among the promised signatures, so tools that compare releases would report a required
        argument as a breaking change.
        """
        fields = super().__signature__.parameters.values()
        return inspect.Signature(
            [field.replace(default=...) if field.default is field.empty else field for field in fields]
        )


@dataclass_transform(frozen_default=True, field_specifiers=(msgspec.field,))
class Value(msgspec.Struct, frozen=True, metaclass=_ValueType):
    """A frozen value. Its fields are the annotations of its class, in the same order."""

    _hidden_fields: ClassVar[frozenset[str]] = frozenset()
    """Fields that `repr` omits: secrets and long byte strings."""

    if TYPE_CHECKING:
        __dataclass_fields__: ClassVar[dict[str, Any]]
    else:
        __dataclass_fields__ = _DataclassFields()

    def __rich_repr__(self) -> list[tuple[str, Any]]:
        return [
            (name, getattr(self, name)) for name in self.__struct_fields__ if name not in self._hidden_fields
        ]

    def __repr__(self) -> str:
        inside = ", ".join(f"{name}={brief(value)}" for name, value in self.__rich_repr__())
        return f"{type(self).__qualname__}({inside})"
