"""Converts values to JSON for readers outside Python: MQTT, HTTP, the status page and the commands.

Values come from other nodes, so the conversion is bounded, and `to_json` and `to_payload` never raise:

- Arrays become lists. One that is too large becomes a description such as `"array of 1080x1920x3 uint8"`.
- Complex numbers, and keys that are not strings, become strings. Nested bytes become base64; NaN becomes `null`.
- Text that would grow too much when escaped, such as megabytes of NUL, is treated as binary data.
- A value that is invalid or too large becomes `{"error": "no JSON form: REASON"}`.

MQTT clients could not tell those two substitutes from values, so `typed_payload` gives them the MessagePack instead.
"""

from codecs import BOM_UTF8
from collections.abc import Callable
from functools import cache
from typing import Any, Final

import msgspec

from covey.errors import InvalidValue
from covey.util.logs import get_logger

from .arrays import array_items
from .codec import MSGPACK, Encoding, decode_value, encode_value

_log = get_logger(__name__)

MAX_SIZE: Final = 32 << 20
"""Maximum bytes of JSON that a MessagePack value may expand to, or that escaping may add to text. A small message could
otherwise make a tool or a broker allocate many times its size."""
MAX_ITEMS: Final = 1 << 21
"""Maximum number of numbers, strings and containers in one value. Each becomes a Python object, however few bytes
encode it."""
MSGPACK_TYPE: Final = "application/vnd.msgpack"
_MAX_REASON_LENGTH: Final = 200
"""Maximum number of characters that are quoted from an error, whose text may contain the whole value."""

# These tables are keyed by MessagePack's type byte.
_FIXED_BODY: Final = {
    0xCA: 4, 0xCB: 8,                              # float
    0xCC: 1, 0xCD: 2, 0xCE: 4, 0xCF: 8,            # uint
    0xD0: 1, 0xD1: 2, 0xD2: 4, 0xD3: 8,            # int
    0xD4: 2, 0xD5: 3, 0xD6: 5, 0xD7: 9, 0xD8: 17,  # fixext
}  # fmt: skip
"""The size in bytes of each MessagePack type whose body has a fixed length."""
_SIZED_BODY: Final = {
    0xC4: (1, 0), 0xC5: (2, 0), 0xC6: (4, 0),  # bin
    0xC7: (1, 1), 0xC8: (2, 1), 0xC9: (4, 1),  # ext
    0xD9: (1, 0), 0xDA: (2, 0), 0xDB: (4, 0),  # str
}  # fmt: skip
"""The sizes of the length field, and of the header after it."""
_CONTAINER_LENGTH: Final = {0xDC: 2, 0xDD: 4, 0xDE: 2, 0xDF: 4}
"""The size of the length field of an array or map."""
_FIXSTR: Final = 0xA0
_FIXSTR_END: Final = 0xC0
"""A type byte from `_FIXSTR` up to this value includes the length of its string."""
_STRING_KINDS: Final = frozenset((*range(_FIXSTR, _FIXSTR_END), 0xD9, 0xDA, 0xDB))

_LONG_ESCAPES: Final = bytes(set(range(0x20)) - set(b"\b\t\n\f\r"))
"""Characters that take six bytes in JSON. No other takes more than two."""
_ESCAPE_GROWTH: Final = 5
"""The bytes that escaping adds to each character of `_LONG_ESCAPES`."""


def to_json(encoding: int, data: bytes) -> bytes | None:
    """Return an encoded value as one line of valid JSON, or None for binary data (see `as_text`).

    Data that only claims to be JSON becomes a string.
    """
    if encoding == Encoding.MSGPACK:
        return _serialize(lambda: to_builtins(encoding, data))
    if encoding in (Encoding.JSON, Encoding.ANY) and (compact := compact_json(data)) is not None:
        return compact
    text = as_text(data)
    return None if text is None else msgspec.json.encode(text)


def as_text(data: bytes) -> str | None:
    """Return data as a string for JSON; None if it is not UTF-8, or has too many control characters."""
    try:
        return None if _escapes_too_much(data) else data.decode()
    except UnicodeDecodeError:
        return None


def to_payload(encoding: int, data: bytes) -> bytes:
    """Return an encoded value for a reader of plain bytes: bytes, text and JSON unchanged, anything else as JSON."""
    return _serialize(lambda: to_builtins(encoding, data)) if encoding == Encoding.MSGPACK else data


def typed_payload(encoding: int, data: bytes) -> tuple[bytes, str]:
    """Like `to_payload`, but a value without a JSON form stays as it is. Also return its content type, or else ""."""
    if encoding != Encoding.MSGPACK:
        return data, ""
    try:
        return _to_json(lambda: to_builtins(encoding, data, max_array=None)), ""
    except InvalidValue:
        return data, MSGPACK_TYPE


def typed_value_payload(value: object) -> tuple[bytes, str]:
    """Like `typed_payload`, for a value that is already decoded."""
    if isinstance(value, bytes | str):
        return value_payload(value), ""
    try:
        return _to_json(lambda: _convert(value, max_array=None)), ""
    except InvalidValue:
        encoding, data = encode_value(value)
        return data, MSGPACK_TYPE if encoding == Encoding.MSGPACK else ""


def exact_payload(encoding: int, data: bytes) -> bytes:
    """Like `to_payload`, but raise instead of returning a substitute, which a program would take for its request.

    Raises:
        InvalidValue: the value is invalid, or too large for JSON.
    """
    if encoding != Encoding.MSGPACK:
        return data
    return _to_json(lambda: _report_lost_numbers(to_builtins(encoding, data, max_array=None)))


def _report_lost_numbers(request: Any) -> Any:
    """Warn if a request has NaN or infinity, which become null and may come back to the caller as None."""
    import json  # This import is lazy, so that commands that only print a value start faster.

    try:
        json.dumps(request, allow_nan=False)
    except ValueError:
        _warn_of_lost_numbers()
    return request


@cache
def _warn_of_lost_numbers() -> None:
    _log.warning(
        "a request has NaN or infinity, which JSON lacks; its provider gets null, also in later requests"
    )


def value_payload(value: object) -> bytes:
    """Like `to_payload`, for a value that is already decoded, such as a service's response."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode(errors="backslashreplace")
    return _serialize(lambda: _convert(value, MAX_ITEMS))


def compact_json(data: bytes) -> bytes | None:
    """Return JSON without whitespace, or None if it is invalid. Numbers and strings keep their spelling."""
    try:
        return msgspec.json.format(data.removeprefix(BOM_UTF8).decode(), indent=-1).encode()
    except ValueError, RecursionError:
        return None


def to_builtins(encoding: int, data: bytes, max_array: int | None = MAX_ITEMS) -> Any:
    """Decode a value into JSON-compatible types. Binary data stays `bytes`.

    Args:
        encoding: an `Encoding`.
        data: the encoded value.
        max_array: arrays with more elements become a description. With None, one that is too large is invalid.

    Raises:
        InvalidValue: the data is invalid, has more than `MAX_ITEMS` items, or too many control characters.
    """
    # Data of at most `MAX_ITEMS` bytes needs no check: each item takes at least one byte, and escaping cannot add
    # `MAX_SIZE` to so little.
    if len(data) > MAX_ITEMS:
        _check_size(encoding, data)
    value = decode_value(encoding, data)
    return _convert(value, max_array) if encoding == MSGPACK else value


def _serialize(builtins: Callable[[], object]) -> bytes:
    try:
        return _to_json(builtins)
    except InvalidValue as error:
        return msgspec.json.encode({"error": str(error)})


def _to_json(builtins: Callable[[], object]) -> bytes:
    try:
        text = msgspec.json.encode(builtins())
        if len(text) <= MAX_SIZE:
            return text
        reason = f"it would have more than {MAX_SIZE} bytes"
    except (InvalidValue, ValueError, RecursionError, MemoryError) as error:
        # The error may quote the value, so it is shortened and escaped.
        quoted = ascii(str(error)[:_MAX_REASON_LENGTH])
        reason = quoted[1:-1]
    raise InvalidValue(f"no JSON form: {reason}")


def _convert(value: object, max_array: int | None) -> Any:
    try:
        try:
            return msgspec.to_builtins(value, enc_hook=_ArrayConverter(max_array), str_keys=True)
        except TypeError:
            # msgspec refuses keys such as tuples. They are rare, so the value is copied only after it has failed.
            value = _with_string_keys(value)
            return msgspec.to_builtins(value, enc_hook=_ArrayConverter(max_array), str_keys=True)
    except Exception as error:
        # numpy raises many kinds of error for invalid elements, even SystemError.
        raise InvalidValue(str(error)) from error


class _ArrayConverter:
    """Converts the arrays of one value, which share a budget of `MAX_ITEMS`. Other unknown types become strings."""

    def __init__(self, max_array: int | None) -> None:
        self._max_array = max_array
        self._budget = MAX_ITEMS

    def __call__(self, value: Any) -> object:
        # numpy is optional, so its type is recognized without importing it.
        if type(value).__name__ != "ndarray":
            return str(value)
        items = array_items(value.shape, value.dtype)
        if self._max_array is None:
            if items > self._budget:
                raise InvalidValue(f"its arrays have more than {MAX_ITEMS} items")
        elif value.size > self._max_array or items > self._budget:
            dtype = "structures" if value.dtype.names else value.dtype
            return f"array of {'x'.join(map(str, value.shape))} {dtype}"
        self._budget -= items
        return value.tolist()


def _with_string_keys(value: object) -> object:
    """Replace keys such as `(0, 1)` or `None` with their JSON encoding."""
    if isinstance(value, dict):
        return {_string_key(key): _with_string_keys(item) for key, item in value.items()}
    return [_with_string_keys(item) for item in value] if isinstance(value, list) else value


def _string_key(key: object) -> str:
    plain = msgspec.to_builtins(key)
    return plain if isinstance(plain, str) else msgspec.json.encode(plain).decode()


def _escape_overhead(text: bytes) -> int:
    return _ESCAPE_GROWTH * (len(text) - len(text.translate(None, _LONG_ESCAPES)))


def _escapes_too_much(text: bytes) -> bool:
    return _ESCAPE_GROWTH * len(text) > MAX_SIZE and _escape_overhead(text) > MAX_SIZE


def _check_size(encoding: int, data: bytes) -> None:
    """Raise `InvalidValue` if a large value is too costly to convert. This does not create its items."""
    items = 0
    overhead = 0
    if encoding == Encoding.MSGPACK:
        items, overhead = _measure_msgpack(data)
    elif encoding != Encoding.BYTES:
        if encoding != Encoding.TEXT:
            # Estimate the items by counting the characters that precede an element. Those inside strings only raise the
            # estimate.
            items = data.count(b",") + data.count(b"[") + data.count(b"{")
        if _ESCAPE_GROWTH * len(data) > MAX_SIZE:
            overhead = _escape_overhead(data)
    if items > MAX_ITEMS:
        raise InvalidValue(f"the value has more than {MAX_ITEMS} items")
    if overhead > MAX_SIZE:
        raise InvalidValue(f"it would have more than {MAX_SIZE} bytes")


def _measure_msgpack(data: bytes) -> tuple[int, int]:
    """Return the number of items, counted until it exceeds `MAX_ITEMS`, and the bytes that escaping adds to strings."""
    # This first check is only an upper bound, because the bytes of numbers look like control characters too.
    may_overflow = _escapes_too_much(data)
    position = 0
    items = 0
    overhead = 0
    while position < len(data) and items <= MAX_ITEMS:
        kind = data[position]
        items += 1
        position += 1
        start = position
        if _FIXSTR <= kind < _FIXSTR_END:
            position += kind - _FIXSTR
        elif kind in _SIZED_BODY:
            width, extra = _SIZED_BODY[kind]
            start += width + extra
            position = start + int.from_bytes(data[position : position + width])
        else:
            position += _FIXED_BODY.get(kind) or _CONTAINER_LENGTH.get(kind, 0)
        if may_overflow and kind in _STRING_KINDS:
            overhead += _escape_overhead(data[start:position])
    return items, overhead
