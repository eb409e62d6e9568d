"""Socket options. One declaration defines an option's attribute, its validation and its documentation.

Names (in lower case) and units are those of ZeroMQ, which users already know: `sndhwm`, `linger` in milliseconds, -1
for no limit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, ClassVar, cast, overload

from covey.errors import OptionError
from covey.util.suggestions import closest


def _convert_int(value: object) -> int:
    if isinstance(value, bool) or not isinstance(value, int):
        raise TypeError("must be an integer")
    return value


def _convert_bool(value: object) -> bool:
    if isinstance(value, bool) or value in (0, 1):
        return bool(value)
    raise TypeError("must be True or False")


def _convert_bytes(value: object) -> bytes:
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    raise TypeError("must be bytes")


def _convert_str(value: object) -> str:
    if isinstance(value, str):
        return value
    raise TypeError("must be a string")


def _convert_mapping(value: object) -> dict[str, bytes]:
    if not isinstance(value, Mapping):
        raise TypeError("must map names to values")
    return {_convert_str(name): _convert_bytes(item) for name, item in value.items()}


_CONVERTERS: dict[type, Callable[[object], object]] = {
    int: _convert_int,
    bool: _convert_bool,
    bytes: _convert_bytes,
    str: _convert_str,
    dict: _convert_mapping,
}


class Option[T]:
    """One option, a validated attribute of every `OptionHolder`.

    Args:
        default: the default value; its type is the option's type.
        doc: one sentence for the documentation.
        unit: the value's unit, or empty if it has none.
        number: libzmq's option number; None for a covey-specific option.
        low: smallest value (for bytes and str: shortest length).
        high: largest value (for bytes and str: longest length).
    """

    def __init__(
        self,
        default: T,
        doc: str,
        *,
        unit: str = "",
        number: int | None = None,
        low: int | None = None,
        high: int | None = None,
    ) -> None:
        self.default = default
        self.doc = doc
        shown = f"{default!r} {unit}" if unit else repr(default)
        self.__doc__ = f"{doc} Default: {shown}."  # This is what `help` shows.
        self.unit = unit
        self.number = number
        self.low = low
        self.high = high
        self.name = ""

    def __set_name__(self, owner: type, name: str) -> None:
        """Store the attribute's name."""
        self.name = name

    @overload
    def __get__(self, holder: None, owner: type) -> Option[T]: ...
    @overload
    def __get__(self, holder: OptionHolder, owner: type) -> T: ...
    def __get__(self, holder: OptionHolder | None, owner: type) -> T | Option[T]:
        """Return the holder's value, or the declaration itself if accessed on the class."""
        if holder is None:
            return self
        return cast("T", holder.option_values.get(self.name, self.default))

    def __set__(self, holder: OptionHolder, value: T) -> None:
        """Validate and store a value, then call the holder's `option_changed`."""
        holder.option_values[self.name] = self.check(value)
        holder.option_changed(self.name)

    def check(self, value: object) -> T:
        """Return `value` converted to the option's type.

        Raises:
            OptionError: the value has the wrong type or is out of range.
        """
        try:
            converted = _CONVERTERS[type(self.default)](value)
        except TypeError as error:
            # Only numbers and switches are quoted, because text may be a password.
            shown = repr(value) if isinstance(self.default, int) else type(value).__name__
            raise OptionError(self.name, f"{error}; got {shown}") from None
        sized = isinstance(converted, (bytes, str, dict))
        measure = len(cast("bytes", converted)) if sized else cast("int", converted)
        what = "length" if sized else "value"
        if self.low is not None and measure < self.low:
            raise OptionError(self.name, f"{what} must be at least {self.low}; got {measure}")
        if self.high is not None and measure > self.high:
            raise OptionError(self.name, f"{what} must be at most {self.high}; got {measure}")
        return cast("T", converted)


class OptionHolder:
    """The base class of objects with options; it stores the values and refuses unknown names."""

    plain_attributes: ClassVar[frozenset[str]] = frozenset(("option_values",))
    """Other public attributes that may be set on an instance."""

    option_values: dict[str, object]
    """Explicitly set options."""

    def __init__(self, **options: Any) -> None:
        self.option_values = {}
        for name, value in options.items():
            declared = self.declared_option(name)
            self.option_values[name] = declared.check(value)

    if not TYPE_CHECKING:  # Type checkers would accept any attribute.

        def __setattr__(self, name: str, value: object) -> None:
            """Set an option or an attribute of the class.

            Raises:
                OptionError: there is no public attribute of that name; the message suggests the nearest option.
                    Subclasses may have further attributes, unless their names resemble an option's.
            """
            if name[0] != "_" and name not in self.plain_attributes and not hasattr(type(self), name):
                is_builtin = type(self).__module__.startswith("covey.messaging.")
                if is_builtin or self._nearest(name, cutoff=0.75):
                    self.declared_option(name)
            object.__setattr__(self, name, value)

    @classmethod
    def declared_options(cls) -> Iterator[Option[Any]]:
        """Yield every declaration, in source order."""
        seen: set[str] = set()
        for base in reversed(cls.__mro__):
            for name, value in vars(base).items():
                if isinstance(value, Option) and name not in seen:
                    seen.add(name)
                    yield getattr(cls, name)

    @classmethod
    def declared_option(cls, name: str) -> Option[Any]:
        """Return the declaration of `name`.

        Raises:
            OptionError: there is none; the message suggests the nearest name.
        """
        found = getattr(cls, name, None)
        if isinstance(found, Option):
            return found
        if found is not None and not name.startswith("_"):
            raise OptionError(name, f"{cls.__name__}.{name} is not an option; see its help")
        raise OptionError(name, f"no such option for {cls.__name__}; {cls.hint_for(name)}")

    @classmethod
    def hint_for(cls, name: str) -> str:
        """Return a hint for the error message about an unknown option."""
        nearest = cls._nearest(name)
        return f"did you mean {nearest!r}?" if nearest else "see the table of options in the documentation"

    @classmethod
    def _nearest(cls, name: str, cutoff: float = 0.5) -> str:
        """Return the option with the name most similar to `name`; empty if none is similar."""
        return closest(name.lower(), [option.name for option in cls.declared_options()], cutoff)

    def option_changed(self, name: str) -> None:
        """Apply an option that was set after construction; the default does nothing."""
