"""Turns the arguments of `Node.publish` into the encoding byte and the content of a message."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import groupby
from typing import Any

from covey.errors import MessageTooLarge

from ..headers import MAX_FRAME_SIZE
from ..values.codec import EncodingName, encode_value
from .properties import Attributes, join


def encode_message(
    value: object, encoding: EncodingName | None, properties: Mapping[str, str] | None
) -> tuple[int, bytes]:
    """Return the encoding byte and the content of one message.

    Raises:
        TypeError: the value or the properties cannot be encoded.
        MessageTooLarge: receivers would not accept it.
    """
    kind, encoded = encode_value(value, encoding)
    if not isinstance(encoded, (bytes, bytearray, memoryview)):
        raise TypeError(f"data must be bytes-like, not {type(encoded).__name__}")
    data = bytes(encoded)
    _check_size(len(data))
    if not properties:
        return kind, data
    return join(kind, data, Attributes(properties=properties).encode())


def encode_runs(
    values: Iterable[Any], encoding: EncodingName | None, properties: Mapping[str, str] | None
) -> list[tuple[int, list[bytes]]]:
    """Encode several messages, and group consecutive ones that have the same encoding byte.

    Raises:
        TypeError, MessageTooLarge: as `encode_message`, for any of them.
    """
    runs: list[tuple[int, list[bytes]]] = []
    for value_type, group in groupby(values, key=type):
        if value_type is bytes:
            kind, head = encode_message(b"", encoding, properties)  # The properties precede the data.
            data = list(group)
            runs.append((kind, [head + value for value in data] if head else data))
            continue
        # Each value is encoded before the next is read, because a generator may change and yield it again.
        for value in group:
            kind, content = encode_message(value, encoding, properties)
            if runs and runs[-1][0] == kind:
                runs[-1][1].append(content)
            else:
                runs.append((kind, [content]))
    # All are checked with their properties before the first is published, so that an error leaves nothing half done.
    for _, contents in runs:
        _check_size(max(map(len, contents)))
    return runs


def _check_size(size: int) -> None:
    if size > MAX_FRAME_SIZE:
        raise MessageTooLarge(size, MAX_FRAME_SIZE, "a message between nodes")
