"""Refuses tables and quantities, which would lose their labels or units as plain arrays."""

from functools import lru_cache
from typing import Any

_REMEDIES = {
    "pandas": "send `.to_dict()` to keep them, or `.to_numpy()` if you do not need them",
    "polars": "send a dict of lists to keep them, or `.to_numpy()` if you do not need them",
    "xarray": "send `.to_dict()` to keep them, or `.to_numpy()` if you do not need them",
    "pyarrow": "send `.to_pylist()` to keep them, or `numpy.asarray()` of it if you do not need them",
    "astropy": "send them next to the array, and convert it with `numpy.asarray()`",
    "pint": "send them next to its `.magnitude`",
}
"""The packages whose arrays have labels or units, and what their users can send instead."""


def refuse_labels(kind: type) -> None:
    """Raise TypeError if objects of this type have labels or units."""
    if remedy := _remedy_for(kind):
        raise TypeError(f"a {kind.__name__} cannot be published without losing its labels or units; {remedy}")


def is_pandas_time(value: Any) -> bool:
    """Return whether a value is a `Timestamp` or a `Timedelta`, as `.to_dict()` of a table has them."""
    return hasattr(type(value), "to_pydatetime") or hasattr(type(value), "to_pytimedelta")


def to_plain_time(value: Any) -> Any:
    """Return a time of pandas as a `datetime` or a `timedelta`.

    Raises:
        TypeError: that would change it.
    """
    plain = value.to_pydatetime(warn=False) if hasattr(value, "to_pydatetime") else value.to_pytimedelta()
    if plain != value:
        raise TypeError(
            f"{value!r} cannot be published without a change; round it to microseconds, or send it as a number"
        )
    return plain


@lru_cache(maxsize=256)
def _remedy_for(kind: type) -> str | None:
    packages = (base.__module__.partition(".")[0] for base in kind.__mro__)
    return next((_REMEDIES[package] for package in packages if package in _REMEDIES), None)
