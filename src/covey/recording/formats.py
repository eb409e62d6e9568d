"""Conversion of topic values for MCAP files, so that Foxglove shows them and a playback publishes the original bytes.

Text, JSON, and MessagePack that JSON can represent without loss are stored as JSON objects. Values that are not
objects become the field `value` of one. Everything else is stored unchanged.
"""

from __future__ import annotations

from struct import Struct
from typing import Any

import msgspec

from covey.errors import InvalidValue
from covey.mesh.topics.values import Encoding, decode_value

RAW, OBJECT, VALUE = "raw", "object", "value"
"""Forms of messages in the file: the unchanged data; the value as a JSON object; a JSON object with the value in its
field `value`."""
MISSED_TOPIC = "covey/missed"
"""The topic of records about lost messages."""
KEPT = "covey-kept"
"""Metadata of channels with values that were kept before the file began."""
MAGIC = b"\x89MCAP0\r\n"
"""The first and the last bytes of an MCAP file."""
RECORD = Struct("<BQ")
"""The head of each record: opcode and length of the content."""
MESSAGE = Struct("<BQHIQQ")
"""The head of a message: the same, channel, number, time of arrival, time of publication."""
_NAMES: dict[int, str] = {
    Encoding.BYTES: "application/octet-stream",
    Encoding.TEXT: "text/plain",
    Encoding.MSGPACK: "msgpack",
}
"""Names of the encodings of messages that are stored unchanged."""
_CONVERTED = 64 << 10
"""MessagePack of more bytes is stored unchanged, as conversion would take too long."""
_BEGIN, _END = b'{"value":', b"}"
_TEXT, _JSON, _MSGPACK = int(Encoding.TEXT), int(Encoding.JSON), int(Encoding.MSGPACK)
"""As numbers, because looking up enumeration members would take a tenth of the time for a small message."""
_FAILURES = (ValueError, TypeError, RecursionError, OverflowError, msgspec.MsgspecError)
"""Errors for data that cannot be converted. Before msgspec 0.21, those of msgspec are no `ValueError`."""
_DEEPEST = 16
"""Maximum number of nested levels of a value that its schema describes."""


class _Object(msgspec.Struct, forbid_unknown_fields=True):
    """A message of the form `VALUE`."""

    value: Any


_to_json = msgspec.json.Encoder().encode
_of_value = msgspec.json.Decoder(_Object).decode
_of_json = msgspec.json.Decoder().decode
_to_msgpack = msgspec.msgpack.Encoder().encode
_of_msgpack = msgspec.msgpack.Decoder().decode


class Damage(Exception):
    """A file cannot be read on; the text says why and where."""


def pack(encoding: int, data: bytes) -> tuple[str, bytes]:
    """Return the form and the content of a message for the file."""
    try:
        if encoding == _TEXT:
            return VALUE, _BEGIN + _to_json(data.decode()) + _END
        if encoding == _JSON:
            return _as_object(data.decode().encode(), _of_json(data))
        if encoding == _MSGPACK and len(data) <= _CONVERTED:
            value = _of_msgpack(data)
            text = _to_json(value)
            if _to_msgpack(_of_json(text)) == data:
                return _as_object(text, value)
    except _FAILURES:
        pass  # the data is invalid, or JSON cannot represent the value
    return RAW, data


def _as_object(text: bytes, value: object) -> tuple[str, bytes]:
    return (OBJECT, text) if isinstance(value, dict) else (VALUE, _BEGIN + text + _END)


def unpack(form: str, encoding: int, content: bytes) -> bytes:
    """Return the original data, or the same value if another program has written it again.

    Raises:
        InvalidValue: the content does not have this form.
    """
    if form == RAW or (form == OBJECT and encoding == _JSON):
        return content
    try:
        value = _of_json(content) if form == OBJECT else _of_value(content).value
        if encoding == _JSON:
            is_original = content.startswith(_BEGIN) and content.endswith(_END)
            return content[len(_BEGIN) : -len(_END)] if is_original else _to_json(value)
        return value.encode() if encoding == _TEXT else _to_msgpack(value)
    except (*_FAILURES, AttributeError) as error:
        raise InvalidValue(f"a recorded message is invalid: {error}") from error


def name_of(form: str, encoding: int) -> str:
    """Return what the file calls the encoding of a channel."""
    return _NAMES.get(encoding, "text/plain") if form == RAW else "json"


def schema_of(form: str, encoding: int, content: bytes) -> bytes:
    """Return a JSON schema for values like this one; empty for bytes."""
    if encoding == Encoding.BYTES:
        return b""
    try:
        value = decode_value(encoding, content) if form == RAW else _of_json(content)
    except (InvalidValue, *_FAILURES):
        return b""
    if not isinstance(value, dict):
        value = {"value": value}
    return _to_json(_described(value, 0) or {"type": "object", "properties": {}})


def _described(value: object, depth: int) -> dict[str, object] | None:
    """Return the schema of a value; None if Foxglove's schemas cannot express it, as for null or nested lists."""
    if isinstance(value, dict):
        if depth > _DEEPEST:
            return None
        described = {str(name): _described(one, depth + 1) for name, one in value.items()}
        return {"type": "object", "properties": {name: one for name, one in described.items() if one}}
    if isinstance(value, (list, tuple)):
        kinds = [_described(one, depth + 1) for one in value[:1]]
        if not kinds or kinds[0] is None or kinds[0]["type"] == "array":
            return None
        return {"type": "array", "items": kinds[0]}
    if hasattr(value, "dtype"):
        return {"type": "array", "items": {"type": "number"}, "description": f"array of {value.dtype}"}
    if isinstance(value, bytes):
        return {"type": "string", "contentEncoding": "base64"}
    for kind, name in ((bool, "boolean"), ((int, float), "number"), (str, "string")):
        if isinstance(value, kind):
            return {"type": name}
    return None
