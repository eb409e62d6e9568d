"""Converts topic values so that Foxglove can display them and playback can restore the original bytes.

Text, JSON, and MessagePack that JSON can represent without loss are stored as JSON objects. Other types of value
are wrapped as `{"value": ...}`. Everything else is stored unchanged.
"""

from struct import Struct
from typing import Any

import msgspec

from covey.errors import InvalidValue
from covey.mesh.values.codec import Encoding, decode_value

# Forms of messages in the file.
RAW = "raw"  # The unchanged data.
OBJECT = "object"  # The value as a JSON object.
VALUE = "value"  # A JSON object with the value in its field `value`.

MISSED_TOPIC = "covey/missed"
"""The topic for loss reports."""
KEPT = "covey-kept"
"""Metadata key that marks channels whose values were kept before the file was started."""
KEEP = "covey-keep"
"""Metadata key that marks channels whose messages were published with `keep`, or are last words."""
DELETIONS = "covey-deleted"
"""Metadata key that marks channels whose messages are deletions."""
MAGIC = b"\x89MCAP0\r\n"
"""The first and the last bytes of an MCAP file."""
RECORD = Struct("<BQ")
"""The header of each record: opcode and content length."""
MESSAGE = Struct("<BQHIQQ")
"""The header of a message: opcode, length, channel, sequence number, log time and publish time."""
_ENCODING_NAMES: dict[int, str] = {
    Encoding.BYTES: "application/octet-stream",
    Encoding.TEXT: "text/plain",
    Encoding.MSGPACK: "msgpack",
}
"""Names of the encodings of messages that are stored unchanged."""
_MAX_CONVERTED_SIZE = 64 << 10
"""Larger MessagePack values are stored unchanged, because conversion would take too long."""
_VALUE_PREFIX = b'{"value":'
_VALUE_SUFFIX = b"}"
_TEXT = int(Encoding.TEXT)
_JSON = int(Encoding.JSON)
_MSGPACK = int(Encoding.MSGPACK)
"""Plain ints, because looking up enum members would take a tenth of the time for a small message."""
_CONVERSION_ERRORS = (ValueError, TypeError, RecursionError, OverflowError, msgspec.MsgspecError)
"""Errors for data that cannot be converted. Before 0.21, msgspec's errors do not derive from `ValueError`."""
_MAX_SCHEMA_DEPTH = 16
"""Maximum nesting depth that a schema describes. Publishers choose the values, and the schema is inferred by
recursion."""


class _Wrapper(msgspec.Struct, forbid_unknown_fields=True):
    """A message of the form `VALUE`."""

    value: Any


_to_json = msgspec.json.Encoder().encode
_from_wrapper = msgspec.json.Decoder(_Wrapper).decode
_from_json = msgspec.json.Decoder().decode
_to_msgpack = msgspec.msgpack.Encoder().encode
_from_msgpack = msgspec.msgpack.Decoder().decode


class CorruptFile(Exception):
    """The rest of a file cannot be read; the message says why and where."""


def pack(encoding: int, data: bytes) -> tuple[str, bytes]:
    """Return the form and the content of a message for the file."""
    try:
        if encoding == _TEXT:
            return VALUE, _VALUE_PREFIX + _to_json(data.decode()) + _VALUE_SUFFIX
        if encoding == _JSON:
            return _as_object(data.decode().encode(), _from_json(data))
        if encoding == _MSGPACK and len(data) <= _MAX_CONVERTED_SIZE:
            value = _from_msgpack(data)
            text = _to_json(value)
            if _to_msgpack(_from_json(text)) == data:
                return _as_object(text, value)
    except _CONVERSION_ERRORS:
        pass  # The data is invalid, or JSON cannot represent the value.
    return RAW, data


def _as_object(text: bytes, value: object) -> tuple[str, bytes]:
    return (OBJECT, text) if isinstance(value, dict) else (VALUE, _VALUE_PREFIX + text + _VALUE_SUFFIX)


def unpack(form: str, encoding: int, content: bytes) -> bytes:
    """Return the original data, or an equivalent encoding if another program has reformatted the JSON.

    Raises:
        InvalidValue: the content does not have this form.
    """
    is_original_json = form == OBJECT and encoding == _JSON
    if form == RAW or is_original_json:
        return content
    try:
        value = _from_json(content) if form == OBJECT else _from_wrapper(content).value
        if encoding == _JSON:
            is_original = content.startswith(_VALUE_PREFIX) and content.endswith(_VALUE_SUFFIX)
            return content[len(_VALUE_PREFIX) : -len(_VALUE_SUFFIX)] if is_original else _to_json(value)
        return value.encode() if encoding == _TEXT else _to_msgpack(value)
    except (*_CONVERSION_ERRORS, AttributeError) as error:
        raise InvalidValue(f"a recorded message is invalid: {error}") from error


def message_encoding_of(form: str, encoding: int) -> str:
    """Return a channel's MCAP message encoding."""
    return _ENCODING_NAMES.get(encoding, "text/plain") if form == RAW else "json"


def schema_of(form: str, encoding: int, content: bytes) -> bytes:
    """Return a JSON schema for values like this one; empty for bytes."""
    if encoding == Encoding.BYTES:
        return b""
    try:
        value = decode_value(encoding, content) if form == RAW else _from_json(content)
    except (InvalidValue, *_CONVERSION_ERRORS):
        return b""
    if not isinstance(value, dict):
        value = {"value": value}
    return _to_json(_infer_schema(value, 0) or {"type": "object", "properties": {}})


def _infer_schema(value: object, depth: int) -> dict[str, object] | None:
    """Return the schema of a value; None if Foxglove's schemas cannot express it, as for null or nested lists."""
    if isinstance(value, dict):
        if depth > _MAX_SCHEMA_DEPTH:
            return None
        described = {str(name): _infer_schema(field, depth + 1) for name, field in value.items()}
        return {
            "type": "object",
            "properties": {name: schema for name, schema in described.items() if schema},
        }
    if isinstance(value, (list, tuple)):
        items = _infer_schema(value[0], depth + 1) if value else None
        if items is None or items["type"] == "array":
            return None
        return {"type": "array", "items": items}
    if hasattr(value, "dtype"):
        return {"type": "array", "items": {"type": "number"}, "description": f"array of {value.dtype}"}
    if isinstance(value, bytes):
        return {"type": "string", "contentEncoding": "base64"}
    for kind, name in ((bool, "boolean"), ((int, float), "number"), (str, "string")):
        if isinstance(value, kind):
            return {"type": name}
    return None
