"""Bodies of ZMTP commands, `name_length(1) name data`, and the metadata in READY and INITIATE (RFC 37).

::

    property  = name_length(1) name value_length(4, network byte order) value
    metadata  = *property
"""

from collections.abc import Mapping
from struct import Struct

from covey.errors import OptionError, ProtocolError
from covey.util import escaping

HELLO = b"HELLO"
"""Client to server: the first command of PLAIN (RFC 24) and CURVE (RFC 26)."""
WELCOME = b"WELCOME"
"""Server to client, the answer to HELLO."""
RETRY = b"RETRY"
"""Server to client, NOISE: send HELLO again, with the data of this command."""
INITIATE = b"INITIATE"
"""Client to server: metadata, and in CURVE the client's identity."""
READY = b"READY"
"""Metadata; ends the handshake (RFC 37, RFC 24, RFC 26)."""
ERROR = b"ERROR"
"""Refusal: `reason_length(1) reason` (RFC 37)."""

_MAX_TEXT_LENGTH = 255


def make_command(name: bytes, data: bytes = b"") -> bytes:
    """Return the body of the command `name` (1 to 255 bytes) with `data`."""
    return bytes((len(name),)) + name + data


def split_command(body: bytes) -> tuple[bytes, bytes]:
    """Return (name, data) of a command body. Raises ProtocolError if the body is empty, or shorter than its name."""
    if not body:
        raise ProtocolError("empty command")
    end = 1 + body[0]
    if len(body) < end:
        raise ProtocolError(f"command truncated inside its name: {len(body)} of {end} bytes")
    return body[1:end], body[end:]


def encode_error(reason: str) -> bytes:
    """Return the body of an ERROR command; a reason longer than 255 bytes is truncated."""
    text = reason.encode("utf-8")[:_MAX_TEXT_LENGTH]
    return make_command(ERROR, bytes((len(text),)) + text)


def decode_error(data: bytes) -> str:
    """Return the reason in the data of an ERROR command, safe to print.

    Raises:
        ProtocolError: the length does not match the data.
    """
    if not data or len(data) != 1 + data[0]:
        raise ProtocolError("malformed ERROR command")
    return printable(data[1:])


def printable(text: bytes) -> str:
    """Return the first 255 bytes of a peer's text, escaping any character that could control a terminal."""
    shown = text[:_MAX_TEXT_LENGTH].decode("utf-8", "backslashreplace")
    ending = "..." if len(text) > _MAX_TEXT_LENGTH else ""
    return escaping.printable(shown) + ending


MAX_METADATA = 65_536
"""Maximum size of the metadata, in bytes."""
MAX_PROPERTIES = 256
"""Maximum number of metadata properties."""

_MAX_NAME_LENGTH = 255
_LENGTH = Struct("!I")


def encode_metadata(properties: Mapping[str, bytes]) -> bytes:
    """Return the wire form of `properties`, preserving their order.

    Raises:
        OptionError: a name is empty, longer than 255 characters or not Latin-1; or there are more than `MAX_METADATA`
            bytes or `MAX_PROPERTIES` properties in total.
    """
    encoded = bytearray()
    for name, value in properties.items():
        try:
            raw = name.encode("latin-1")
        except UnicodeEncodeError as error:
            raise OptionError("metadata", f"the name {name!r} is not Latin-1") from error
        if not 0 < len(raw) <= _MAX_NAME_LENGTH:
            raise OptionError(
                "metadata", f"must have names of 1 to {_MAX_NAME_LENGTH} characters; got {len(raw)}"
            )
        encoded.append(len(raw))
        encoded += raw
        encoded += _LENGTH.pack(len(value))
        encoded += value
    if len(properties) > MAX_PROPERTIES or len(encoded) > MAX_METADATA:
        raise OptionError(
            "metadata", f"must have at most {MAX_PROPERTIES} properties and {MAX_METADATA} bytes"
        )
    return bytes(encoded)


def decode_metadata(data: bytes) -> dict[str, bytes]:
    """Return the properties in `data`.

    As in libzmq, names are case-sensitive and may be empty or hold any byte (read as Latin-1). If a name occurs several
    times, the first value wins, but two different socket types are an error. A stray byte at the end is an error too,
    but a property whose value is missing altogether is ignored.

    Raises:
        ProtocolError: the data is malformed, or has more than `MAX_METADATA` bytes or `MAX_PROPERTIES` properties.
    """
    size = len(data)
    if size > MAX_METADATA:
        raise ProtocolError(f"metadata of {size} bytes exceeds the limit of {MAX_METADATA}")
    properties: dict[str, bytes] = {}
    offset = 0
    count = 0
    while offset < size:
        count += 1
        if count > MAX_PROPERTIES:
            raise ProtocolError(f"more than {MAX_PROPERTIES} metadata properties")
        name_start = offset + 1
        name_end = name_start + data[offset]
        value_start = name_end + _LENGTH.size
        if value_start > size:
            raise ProtocolError(f"metadata truncated in the property at byte {offset}")
        offset = value_start + _LENGTH.unpack_from(data, name_end)[0]
        if offset > size:
            if value_start == size:
                break
            raise ProtocolError(f"the metadata value at byte {value_start} is truncated")
        name = data[name_start:name_end].decode("latin-1")
        value = data[value_start:offset]
        if properties.setdefault(name, value) != value and name == "Socket-Type":
            raise ProtocolError("the metadata has two socket types")
    return properties
