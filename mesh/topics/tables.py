"""Checks what a labelled table or array loses when it is sent as a plain array."""

from __future__ import annotations

import logging
from functools import lru_cache
from typing import Any

_log = logging.getLogger(__name__)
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


@lru_cache(maxsize=256)
def _remedy_for(kind: type) -> str | None:
    packages = (base.__module__.partition(".")[0] for base in kind.__mro__)
    return next((_REMEDIES[package] for package in packages if package in _REMEDIES), None)


def _columns(table: Any, array: Any) -> list[tuple[str, Any, Any]]:
    """Return a description of each column, the column, and its part of the array."""
    if array.ndim == 1:
        return [("its elements", table, array)]
    if not hasattr(type(table), "columns") or array.ndim != 2:
        return []  # It has one dtype, which the array has too.
    names = getattr(table, "column_names", table.columns)
    # The names of pandas' columns need not be unique.
    columns = (
        [column for _, column in table.items()] if hasattr(table, "iloc") else [table[name] for name in names]
    )
    return [
        (f"the column {name!r}", column, converted)
        for name, column, converted in zip(names, columns, array.T, strict=True)
    ]


def _has_changed(column: Any, converted: Any) -> bool:
    """Return whether a column's values were rounded, or were missing and have become NaN."""
    import numpy

    alone = numpy.asarray(column)
    if alone.dtype.kind in "mM":
        return converted.dtype.kind != alone.dtype.kind or not numpy.array_equal(
            alone, converted, equal_nan=True
        )
    has_nan = converted.dtype.kind in "fc" and bool(numpy.isnan(converted).any())
    if alone.dtype == converted.dtype and not has_nan:
        return False
    to_list = getattr(column, "to_list", None) or getattr(column, "to_pylist", alone.tolist)
    # Python compares integers with floats exactly, which numpy does not.
    for original, element in zip(to_list(), converted.tolist(), strict=True):
        if not isinstance(original, (int, float, complex, str, bytes)):
            return True
        are_both_nan = original != original and element != element
        if original != element and not are_both_nan:
            return True
    return False
