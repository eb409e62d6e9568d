"""Converts messages to a table for numpy and pandas."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import numpy

    from covey.mesh.topics.message import TopicMessage

_MAX_TIME = (1 << 63) - 1
"""The latest time that numpy can represent, in Unix nanoseconds."""


def table_of(messages: Iterable[TopicMessage[Any]], *, with_topics: bool) -> numpy.ndarray[Any, Any]:
    """Return a structured array with a row for each message; see `Recording.to_table`."""
    try:
        import numpy
    except ModuleNotFoundError:
        raise ModuleNotFoundError(
            "to_table needs the numpy package: pip install numpy", name="numpy"
        ) from None

    columns: dict[str, list[object]] = {"time": [], "sender": []}
    if with_topics:
        columns["topic"] = []
    count = 0
    for message in messages:
        sent = int(message.sent * 1e9)
        row: dict[str, object] = {
            "time": numpy.datetime64(sent if abs(sent) < _MAX_TIME else "NaT", "ns"),
            "sender": message.sender.name,
            "topic": message.topic,
        }
        if not message.deleted:  # A deletion has no value, so all fields of its row are missing.
            _flatten("", message.value, row)
        for name in row:
            if name not in columns and name != "topic":
                columns[name] = [None] * count
        for name, column in columns.items():
            column.append(row.get(name))
        count += 1
    arrays = {name: _column(column) for name, column in columns.items()}
    table = numpy.empty(count, [(name, array.dtype) for name, array in arrays.items()])
    for name, array in arrays.items():
        table[name] = array
    return table


def _flatten(name: str, value: object, row: dict[str, object]) -> None:
    """Add the fields of a value to a row."""
    if isinstance(value, dict) and value:
        for key, field in value.items():
            _flatten(f"{name}.{key}" if name else str(key), field, row)
    else:
        name = name or "value"
        if name in ("time", "sender", "topic"):  # These columns describe the message itself.
            name = f"value.{name}"
        row[name] = value


def _column(values: list[Any]) -> numpy.ndarray[Any, Any]:
    """Return a typed array if the values are all numbers, times or booleans, and an object array otherwise."""
    import numpy

    kinds = {type(value) for value in values}
    if kinds <= {float, int, type(None)} and kinds & {float, int}:
        if type(None) in kinds or float in kinds:
            return numpy.array([numpy.nan if value is None else value for value in values], float)
        if all(-(1 << 63) <= value < 1 << 63 for value in values):
            return numpy.array(values, numpy.int64)
    elif kinds == {numpy.datetime64}:
        return numpy.array(values, "datetime64[ns]")
    elif kinds == {bool}:
        return numpy.array(values, bool)
    column = numpy.empty(len(values), object)
    for number, item in enumerate(values):
        column[number] = item
    return column
