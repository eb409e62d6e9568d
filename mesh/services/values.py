"""Encodes and reads requests and answers with the functions that topics use."""

from __future__ import annotations

from typing import Any

from covey.errors import InvalidValue

from ..config import content
from ..headers import MAX_FRAME_SIZE
from ..topics.values import Encoding, EncodingName, decode_value, encode_value


def encode_content(value: object, encoding: EncodingName | None) -> tuple[int, bytes]:
    """Return a request or an answer as (encoding, data), as `Node.publish` would encode it.

    Raises:
        TypeError: the value cannot be encoded.
        OptionError: the encoding is unknown.
        MessageTooLarge: the peer would not accept it.
    """
    number, data = encoded = encode_value(value, encoding)
    return encoded if type(data) is bytes and len(data) <= MAX_FRAME_SIZE else (number, content(data))


def read_value(encoding: int, data: bytes, kind: Any) -> Any:
    """Return a request or an answer as an object of a type.

    Commands, programs and MQTT clients send plain bytes. If another type is expected, they are read as JSON or text.

    Raises:
        InvalidValue: the data is invalid, or the value has another type.
    """
    try:
        return decode_value(encoding, data, kind)
    except InvalidValue:
        if encoding != Encoding.BYTES:
            raise
    return decode_value(Encoding.ANY, data, kind)
