"""Turns the arguments of `Node.publish` into the encoding byte and the content of a message."""

from collections.abc import Collection, Iterable, Mapping
from itertools import groupby
from typing import Any

from covey.errors import MessageTooLarge

from ..headers import MAX_FRAME_SIZE
from ..values.codec import Encoding, EncodingName, encode_value
from .properties import Attributes, join

_BYTES = Encoding.BYTES.value
_VALUE_OVERHEAD = 41
"""The bytes of memory that a `bytes` object in a list takes in addition to its content."""


def encode_message(
    value: object, encoding: EncodingName | None, properties: Mapping[str, str] | None
) -> tuple[int, bytes]:
    """Return the encoding byte and the content of one message.

    Raises:
        TypeError: the value or the properties cannot be encoded.
        MessageTooLarge: receivers would not accept the message.
    """
    kind, encoded = encode_value(value, encoding)
    if not isinstance(encoded, (bytes, bytearray, memoryview)):
        raise TypeError(f"data must be bytes-like, not {type(encoded).__name__}")
    data = bytes(encoded)
    _check_size(len(data))
    if not properties:
        return kind, data
    return join(kind, data, Attributes(properties=properties).encode())


class Runs(list[tuple[int, list[bytes]]]):
    """The contents of several messages, in groups of consecutive ones that have the same encoding byte."""


def encode_runs(
    values: Iterable[Any], encoding: EncodingName | None, properties: Mapping[str, str] | None
) -> Runs:
    """Encode several messages, unless `covey.blocking` has done that in the application's thread.

    Raises:
        TypeError: a value or the properties cannot be encoded.
        MessageTooLarge: a value is too large, or `values` is an iterator whose total exceeds the same limit.
    """
    if isinstance(values, Runs):
        return values
    # Limit the total size unless `values` is a collection, which is in memory already. An iterator may be endless.
    is_finite = isinstance(values, Collection) and not isinstance(values, range)
    size = 0
    runs = Runs()
    for value_type, group in groupby(values, key=type):
        if value_type is bytes and is_finite:
            kind, head = encode_message(b"", encoding, properties)  # The properties precede the data.
            data = list(group)
            runs.append((kind, [head + value for value in data] if head else data))
            continue
        # Each value is encoded before the next is read, because a generator may change and yield it again.
        for value in group:
            is_encoded = value_type is bytes and not encoding and not properties
            kind, content = (_BYTES, value) if is_encoded else encode_message(value, encoding, properties)
            if runs and runs[-1][0] == kind:
                runs[-1][1].append(content)
            else:
                runs.append((kind, [content]))
            size += len(content) + _VALUE_OVERHEAD
            if size > MAX_FRAME_SIZE and not is_finite:
                raise MessageTooLarge(size, MAX_FRAME_SIZE, "an iterator that `publish_many` reads at once")
    # Check the sizes of all messages before the first is published, so that an error leaves nothing half done.
    for _, contents in runs:
        _check_size(max(map(len, contents)))
    return runs


def _check_size(size: int) -> None:
    if size > MAX_FRAME_SIZE:
        raise MessageTooLarge(size, MAX_FRAME_SIZE, "a message between nodes")
