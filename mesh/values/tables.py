"""Checks what a labelled table or array loses when it is sent as a plain array."""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Any

from covey.logs import get_logger

_log = get_logger(__name__)
_REMEDIES = {
    "pandas": "send `.to_dict()` to keep them, or `.to_numpy()` if you do not need them",
    "polars": "send a dict of lists to keep them, or `.to_numpy()` if you do not need them",
    "xarray": "send `.to_dict()` to keep them, or `.to_numpy()` if you do not need them",
    "pyarrow": "send `.to_pylist()` to keep them, or `numpy.asarray()` of it if you do not need them",
    "astropy": "send them next to the array, and convert it with `numpy.asarray()`",
    "pint": "send them next to its `.magnitude`",
}
"""The packages whose arrays have labels or units, and what their users can send instead."""
_warned: set[type] = set()


def check_table(value: Any, array: Any) -> None:
    """Warn once for each type whose labels `array` lacks.

    Raises:
        TypeError: the conversion of `value` to `array` has changed an element.
    """
    kind: Any = type(value)
    remedy = _remedy_for(kind)
    if remedy is None:
        return
    for name, column, converted in _columns(value, array):
        if _has_changed(column, converted):
            raise TypeError(
                f"this {kind.__name__} cannot be published: as an array of {array.dtype}, values of {name}"
                " would be rounded, or missing ones become NaN; send a dict of its columns as lists"
            )
    if kind not in _warned:
        _warned.add(kind)
        _log.warning("a %s is sent as a plain array, without its labels or units; %s", kind.__name__, remedy)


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


def _columns(table: Any, array: Any) -> list[tuple[str, Any, Any]]:
    """Return a description of each column, the column, and its part of the array."""
    if array.ndim == 1:
        return [("its elements", table, array)]
    if not hasattr(type(table), "columns") or array.ndim != 2:
        # A column of structures or of arrays has an extra dimension. Anything else has one dtype, like the array.
        return [("its elements", table, array)] if hasattr(type(table), "to_list") else []
    names = getattr(table, "column_names", table.columns)
    if hasattr(table, "iloc"):  # The names of pandas' columns need not be unique.
        columns = [column for _, column in table.items()]
    else:
        columns = [table[name] for name in names]
    return [
        (f"the column {name!r}", column, converted)
        for name, column, converted in zip(names, columns, array.T, strict=True)
    ]


def _has_changed(column: Any, converted: Any) -> bool:
    """Return whether a column's values were rounded, or were missing and have become NaN."""
    import numpy

    alone = numpy.asarray(column)
    is_time = alone.dtype.kind in "mM"
    if is_time:
        if converted.dtype.kind != alone.dtype.kind:
            return True
        return not numpy.array_equal(alone, converted, equal_nan=True)
    has_nan = converted.dtype.kind in "fc" and bool(numpy.isnan(converted).any())
    is_flat = converted.ndim == 1
    is_text = converted.dtype.kind in "SU"  # numpy drops its trailing zero bytes.
    may_differ = alone.dtype != converted.dtype or has_nan or is_text
    if is_flat and not may_differ:
        return False
    to_list = getattr(column, "to_list", None) or getattr(column, "to_pylist", alone.tolist)
    # Python compares integers with floats exactly, which numpy does not.
    originals = to_list() if is_flat else _flatten(to_list())
    for original, element in zip(originals, converted.ravel().tolist(), strict=True):
        if not isinstance(original, (int, float, complex, str, bytes)):
            return True
        are_both_nan = original != original and element != element
        if original != element and not are_both_nan:
            return True
    return False


def _flatten(value: Any) -> Iterator[Any]:
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list):
        for part in value:
            yield from _flatten(part)
    else:
        yield value
