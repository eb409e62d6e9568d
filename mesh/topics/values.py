"""Encodes and decodes published values (`docs/wire/topics.md`).

Bytes and text are sent unchanged, other values as MessagePack. An array is a MessagePack extension of type 1 with
dtype, shape and elements; it is read without a copy. Arrays of structures have the extension type 2.
"""

from __future__ import annotations

import enum
import re
import struct
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import lru_cache
from math import prod
from typing import Any, Final, Literal, TypeAlias, cast, get_args, get_origin

import msgspec

from covey.errors import InvalidValue, OptionError

EncodingName: TypeAlias = Literal["bytes", "text", "json", "msgpack", "any"]
_ARRAY, _STRUCTURES = 1, 2
"""The extension types of arrays."""
_LARGE = 1 << 16
"""Arrays larger than this many bytes bypass the encoder, which would copy them."""
_MAX_EMPTY_ITEMS = 1 << 20
"""Maximum number of empty rows and fields in an array. They cost the sender nothing, but a reader iterates them."""
_MAX_DIMENSIONS = 64
_ELEMENTS = r"[<>|][biufcSUMmV][0-9]{1,9}(\[([1-9][0-9]*)?[A-Za-z]{1,2}\])?"
"""Accepted array element types: numbers, strings, times and bytes of a fixed size, no Python objects.

A time unit of length zero would crash the process, because numpy divides by it."""
ENCODING_ERRORS: Final = (ValueError, OverflowError, RecursionError)
DECODING_ERRORS: Final = (
    msgspec.MsgspecError,
    ValueError,
    TypeError,
    IndexError,
    RecursionError,
    struct.error,
)
_CACHE_SIZE = 256
_Codec: TypeAlias = tuple[int, Callable[[Any], bytes]]
_PLAIN = (bool, int, float, str, bytes)
_CONVERSIONS: tuple[tuple[type, Callable[[Any], object]], ...] = (
    *((kind, kind) for kind in _PLAIN),
    (Mapping, dict),
    (Collection, list),
)
"""Types that are converted before encoding: subclasses, and objects like a dict or a list."""


class Encoding(enum.IntEnum):
    """The format of a message's data."""

    BYTES = 0
    TEXT = 1
    """UTF-8."""
    JSON = 2
    """JSON, for example as typed by a user."""
    MSGPACK = 3
    ANY = 4
    """Detected by the receiver: JSON if it is valid, else text, else bytes."""


MSGPACK: Final = Encoding.MSGPACK.value
"""The same as a plain integer, which is several times faster to look up and compare."""
_BY_NAME = {encoding.name: encoding.value for encoding in Encoding}


def encode_value(value: object, encoding: str | None = None) -> tuple[int, bytes]:
    """Return a value as (encoding, data).

    Args:
        value: what to encode.
        encoding: the format of `value` if it is already encoded; None to encode it.

    Raises:
        TypeError: the value cannot be encoded.
        OptionError: the encoding is unknown.
    """
    if encoding:
        number = _BY_NAME.get(encoding.upper())
        if number is None:
            raise OptionError("encoding", f"must be bytes, text, json, msgpack or any, not {encoding!r}")
        return number, value.encode() if isinstance(value, str) else cast("bytes", value)
    number, encode = CODECS[type(value)]
    try:
        return number, encode(value)
    except ENCODING_ERRORS as error:
        raise unencodable(value, error) from error


def unencodable(value: object, error: Exception) -> TypeError:
    """Return the error for a value that its encoder has refused."""
    return TypeError(f"this {type(value).__name__} cannot be published: {error}")


class _Codecs(dict[type, _Codec]):
    """The encoding and the encoder for each type."""

    def __missing__(self, kind: type) -> _Codec:
        codec: _Codec = MSGPACK, _encoder.encode
        if issubclass(kind, (bytes, bytearray, memoryview)):
            codec = Encoding.BYTES.value, bytes
        elif kind is str:
            codec = Encoding.TEXT.value, str.encode
        elif hasattr(kind, "__array__"):
            codec = MSGPACK, _encode_ndarray if _is_ndarray(kind) else _encode_array
        if len(self) < _CACHE_SIZE:
            self[kind] = codec
        return codec


CODECS: Final = _Codecs()


def _is_ndarray(kind: type) -> bool:
    """Whether a type is numpy's plain array, and not a subclass that may have a mask."""
    return kind.__name__ == "ndarray" and kind.__module__ == "numpy"


def _encode_ndarray(value: Any) -> bytes:
    headers = _cached_headers(value.dtype, value.shape)
    return _encode_array(value) if headers is None else headers[0] + value.tobytes()


@lru_cache(maxsize=_CACHE_SIZE)
def _cached_headers(dtype: Any, shape: tuple[int, ...]) -> tuple[bytes, bytes] | None:
    """Return what precedes the elements of a small array without fields, in a message and in its extension."""
    size = prod(shape) * dtype.itemsize
    if size > _LARGE or dtype.names or dtype.hasobject:
        return None
    header = _plain_header(dtype, shape)
    message = _encoder.encode(msgspec.msgpack.Ext(_ARRAY, header + bytes(size)))
    return message[: len(message) - size], header


def _plain_header(dtype: Any, shape: tuple[int, ...]) -> bytes:
    name = dtype.str.encode()
    return struct.pack(f"!B{len(name)}sB{len(shape)}Q", len(name), name, len(shape), *shape)


def _encode_array(value: Any) -> bytes:
    if getattr(value, "nbytes", 0) > _LARGE:
        code, header, elements = _array_content(value)
        return b"".join((struct.pack("!BIb", 0xC9, len(header) + len(elements), code), header, elements))
    return _encoder.encode(value)


def text_encoding(text: bytes) -> EncodingName:
    """Detect the encoding of user input or `ANY` data: JSON if it is valid, else text if it is UTF-8, else bytes."""
    for encoding in (Encoding.JSON, Encoding.TEXT):
        try:
            decode_value(encoding, text)
        except InvalidValue:
            continue
        return "json" if encoding is Encoding.JSON else "text"
    return "bytes"


def decode_value(encoding: int, data: bytes, kind: Any = Any) -> Any:
    """Return the value in `data`.

    Args:
        encoding: an `Encoding`.
        data: the encoded value.
        kind: the expected type: a dataclass, `msgspec.Struct`, `dict[str, float]`, `numpy.ndarray` ...

    Raises:
        InvalidValue: the data is invalid, or the value has another type.
    """
    try:
        if encoding == MSGPACK:
            return unpack(data) if kind is Any else decoder(kind).decode(data)
        if encoding == Encoding.JSON:
            return msgspec.json.decode(data, type=kind)
        if encoding == Encoding.ANY:
            return _decode_any(data, kind)
        value: Any = data.decode() if encoding == Encoding.TEXT else data
        return value if kind is Any else msgspec.convert(value, kind, builtin_types=(bytes,))
    except DECODING_ERRORS as error:
        raise InvalidValue(str(error)) from error


def _decode_any(data: bytes, kind: Any) -> Any:
    """Decode data of unknown encoding with the first encoding that yields the expected type."""
    if kind is bytes:
        return data
    try:
        return decode_value(Encoding.JSON, data, kind)
    except InvalidValue:
        for encoding in (Encoding.TEXT, Encoding.BYTES):
            with suppress(InvalidValue):
                return decode_value(encoding, data, kind)
        raise


def _encode_other(value: Any) -> object:
    """Convert a value that msgspec does not support to one that it does."""
    if hasattr(value, "__array__"):
        if _is_ndarray(type(value)) and (headers := _cached_headers(value.dtype, value.shape)):
            return msgspec.msgpack.Ext(_ARRAY, headers[1] + value.tobytes())
        import numpy

        if isinstance(value, numpy.generic) and value.dtype.kind not in "mM":
            plain = value.item()
            if isinstance(plain, _PLAIN):
                return plain
        code, header, elements = _array_content(value)
        return msgspec.msgpack.Ext(code, b"".join((header, elements)))
    for kind, convert in _CONVERSIONS:
        if isinstance(value, kind):
            return convert(value)
    raise TypeError(
        f"{type(value).__name__} objects cannot be published; convert them to numbers, text, lists and dicts"
    )


def _array_content(value: Any) -> tuple[int, bytes, memoryview]:
    """Return the type and content of the extension for an array; the elements are not copied."""
    import numpy

    array = numpy.asarray(value)
    dtype, shape = array.dtype, array.shape
    if dtype.hasobject:
        raise TypeError("arrays of Python objects cannot be published; convert them to lists")
    if numpy.ma.is_masked(value):
        raise TypeError("arrays with masked elements cannot be published; fill them, or send the mask, too")
    elements = numpy.ascontiguousarray(array).reshape(-1).view("u1").data
    if dtype.names:
        header = msgspec.msgpack.encode((numpy.lib.format.dtype_to_descr(dtype), shape))
        return _STRUCTURES, struct.pack("!I", len(header)) + header, elements
    return _ARRAY, _plain_header(dtype, shape), elements


def _decode_extension(code: int, data: memoryview) -> Any:
    if code == _ARRAY:
        end = 2 + data[0] + 8 * data[1 + data[0]]
        make, shape, dtype = _plain_layout(data[:end].tobytes(), len(data) - end)
    elif code == _STRUCTURES:
        end = 4 + int.from_bytes(data[:4])
        descr, shape = msgspec.msgpack.decode(data[4:end], type=tuple[Any, tuple[int, ...]])
        make, shape, dtype = _checked_layout(descr, shape, max(0, len(data) - end))
    else:
        raise ValueError(f"a MessagePack extension of unknown type {code}")
    array = make(data, dtype, -1, end)
    return array if len(shape) == 1 else array.reshape(shape)


@lru_cache(maxsize=_CACHE_SIZE)
def _plain_layout(header: bytes, size: int) -> tuple[Any, tuple[int, ...], Any]:
    """Read the header of an array without fields. A topic usually repeats it in every message."""
    length = header[0]
    shape = struct.unpack_from(f"!{header[1 + length]}Q", header, 2 + length)
    return _checked_layout(header[1 : 1 + length].decode("ascii"), shape, size)


def _checked_layout(descr: Any, shape: tuple[int, ...], size: int) -> tuple[Any, tuple[int, ...], Any]:
    """Return `numpy.frombuffer`, the shape and the dtype of an array whose elements have `size` bytes."""
    descr = _validate_dtype(descr)
    try:
        import numpy
    except ImportError:
        raise ValueError("the value is an array; install numpy to read it") from None
    dtype = numpy.lib.format.descr_to_dtype(descr)
    if prod(shape) * dtype.itemsize != size:
        raise ValueError(f"an array of shape {shape} cannot have {size} bytes")
    if array_items(shape, dtype) > _MAX_EMPTY_ITEMS + _MAX_DIMENSIONS * size:
        raise ValueError(f"an array of shape {shape} has too many empty parts")
    return numpy.frombuffer, shape, dtype


def array_items(shape: tuple[int, ...], dtype: Any) -> int:
    """Return the number of Python objects that an array expands to: its elements, their fields, and all rows."""
    rows, count = 0, 1
    for size in shape:
        rows += count
        count *= size
    if dtype.names is None:
        return rows + count
    fields = (dtype[name] for name in dtype.names)
    return rows + count * (1 + sum(array_items(field.shape, field.base) for field in fields))


def _validate_dtype(descr: Any) -> Any:
    """Validate and return a dtype description: a string, or the name and description of each field."""
    if not isinstance(descr, str):
        return [(str(name), _validate_dtype(field), *map(tuple, shape)) for name, field, *shape in descr]
    if not re.fullmatch(_ELEMENTS, descr):
        raise ValueError(f"an array with unsupported elements: {descr!r}")
    return descr


def _convert_other(kind: Any, value: Any) -> Any:
    """Support the types `numpy.ndarray` and `NDArray[numpy.float32]`, also inside other types."""
    if isinstance(value, get_origin(kind) or kind):
        elements = [arg for part in get_args(kind)[1:] for arg in get_args(part) if hasattr(arg, "dtype")]
        if not elements or issubclass(value.dtype.type, elements[0]):
            return value
    raise ValueError(f"expected {kind}, got {getattr(value, 'dtype', type(value).__name__)}")


@lru_cache(maxsize=256)
def decoder(kind: Any) -> msgspec.msgpack.Decoder[Any]:
    """Return a decoder for values of a type.

    Raises:
        TypeError: values of this type cannot be decoded.
    """
    return msgspec.msgpack.Decoder(kind, ext_hook=_decode_extension, dec_hook=_convert_other)


_encoder = msgspec.msgpack.Encoder(enc_hook=_encode_other)
unpack = decoder(Any).decode
"""Decodes MessagePack without an expected type."""
