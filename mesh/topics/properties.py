"""Message attributes (all metadata besides the value), and their codec.

Two flags in the encoding byte announce them, and the encoded properties precede the data
(`docs/internals/wire/topics.md`). Properties and data together are called *content* here. Batches, kept values and
keepers' files treat content as opaque. Most messages have no flags, and their content is their data.
"""

from collections.abc import Mapping
from functools import lru_cache
from struct import Struct
from typing import Any, Final, NamedTuple, Self

import msgspec

from covey.errors import OptionError
from covey.util.values import Value

KEEP: Final = 0x40
_HAS_PROPERTIES: Final = 0x80
FLAGS: Final = KEEP | _HAS_PROPERTIES
"""An encoding without flags is numerically less than either flag."""
KEPT_WITH_PROPERTIES: Final = FLAGS
"""The smallest encoding byte of a kept value that may have a mark."""
WAITED: Final = 0x100
"""A flag above the encoding byte: the publisher waited until all queues had room, so the message must not be
dropped."""
_RESERVED: Final = "$covey/"
"""Properties with this prefix belong to covey. Applications do not see them."""
DELETED: Final = "$covey/deleted"
"""Marks an empty kept message as a deletion."""
RETAINED: Final = "$covey/retained"
"""Marks a value that was written with `Node.retain`. Keepers serve it, and a deletion ends it, even while its publisher
runs."""
_LENGTH = Struct("!H")
_MAX_SIZE: Final = 4096
"""Maximum size in bytes of an application's properties on one message. They travel with every message, and the size
limit of a subscription's queue does not count them."""
_MAX_TOTAL_SIZE: Final = _MAX_SIZE + 256
"""Maximum size including the reserved properties. Receivers enforce this limit."""
_MAX_CACHED_SIZE: Final = 256
"""A publisher often repeats its properties, so short ones are cached. The cache then stays below 10 MiB."""
_decode = msgspec.msgpack.Decoder(dict[str, str]).decode
_UNFLAGGED = bytes(range(KEEP))


def has_flags(encodings: bytes) -> bool:
    """Whether any of some encoding bytes has a flag. This is much faster than `max`."""
    return bool(encodings.lstrip(_UNFLAGGED))


class Attributes(Value, kw_only=True):
    """A message's metadata. Each field is the argument of `Node.publish` with the same name.

    Recordings, `covey play`, JSON output and `repr` handle all fields alike, through `as_arguments`.
    """

    keep: bool = False
    properties: Mapping[str, str] = {}

    def encode(self) -> bytes:
        """Return the encoded properties, which carry every field but `keep`.

        Raises:
            TypeError, OptionError: as `encode_properties`.
        """
        return encode_properties(self.properties)

    @classmethod
    def decode(cls, encoded: bytes, *, keep: bool) -> Self:
        """Reverse `encode`. `split` has already checked the input."""
        found = read_properties(encoded) if encoded else {}
        return cls(keep=keep, properties=_without_reserved(found))

    def as_arguments(self) -> dict[str, Any]:
        """Return the fields that are set, by name."""
        return {name: value for name in self.__struct_fields__ if (value := getattr(self, name))}


class Parts(NamedTuple):
    """The parts of a message's content."""

    encoding: int
    data: bytes
    keep: bool
    properties: bytes
    """The encoded properties; empty if there are none."""


def join(encoding: int, data: bytes, properties: bytes, *, keep: bool = False) -> tuple[int, bytes]:
    """Return the encoding byte with its flags set, and the content."""
    if keep:
        encoding |= KEEP
    if not properties:
        return encoding, data
    return encoding | _HAS_PROPERTIES, b"".join((_LENGTH.pack(len(properties)), properties, data))


def data_offset(content: bytes) -> int:
    """Return where the data begins in the content of a message that has properties."""
    return _LENGTH.size + int.from_bytes(content[: _LENGTH.size])


def split(encoding: int, content: bytes) -> Parts:
    """Return the parts of a message's content.

    Raises:
        ValueError: the message's properties are invalid.
    """
    properties = b""
    if encoding & _HAS_PROPERTIES:
        end = data_offset(content)
        properties = content[_LENGTH.size : end]
        content = content[end:]
        read_properties(properties)
    return Parts(encoding & ~FLAGS, content, bool(encoding & KEEP), properties)


def encode_properties(properties: Mapping[str, str] | None) -> bytes:
    """Return properties for `join`.

    Raises:
        TypeError: the properties are not strings, or cannot be encoded.
        OptionError: the properties are too long.
    """
    if not properties:
        return b""
    if not _is_mapping_of_text(properties):
        raise TypeError("properties: takes a dict with names and values that are str")
    try:
        encoded = msgspec.msgpack.encode(dict(properties))
    except ValueError as error:
        raise TypeError(f"properties: {error}") from error
    size = len(encoded)
    # The reserved properties do not count towards the application's limit, as long as receivers accept the total.
    if _MAX_SIZE < size <= _MAX_TOTAL_SIZE:
        size = len(msgspec.msgpack.encode(_without_reserved(properties)))
    if size > _MAX_SIZE:
        raise OptionError("properties", f"must have at most {_MAX_SIZE} bytes together; got {size}")
    return encoded


def read_properties(encoded: bytes) -> Mapping[str, str]:
    """Decode properties.

    Raises:
        ValueError: the properties are invalid or too long.
    """
    if len(encoded) <= _MAX_CACHED_SIZE:
        return _parse_cached(encoded)
    if len(encoded) > _MAX_TOTAL_SIZE:
        raise ValueError(f"properties of {len(encoded)} bytes; the limit is {_MAX_TOTAL_SIZE}")
    return _parse(encoded)


def _without_reserved(properties: Mapping[str, str]) -> dict[str, str]:
    return {name: text for name, text in properties.items() if not name.startswith(_RESERVED)}


def _parse(encoded: bytes) -> Mapping[str, str]:
    try:
        return _decode(encoded)
    except msgspec.MsgspecError as error:
        raise ValueError(f"invalid properties: {error}") from error


_parse_cached = lru_cache(1000)(_parse)


def _is_mapping_of_text(value: object) -> bool:
    if not isinstance(value, Mapping):
        return False
    return all(isinstance(name, str) and isinstance(text, str) for name, text in value.items())
