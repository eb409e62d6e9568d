"""MQTT 3.1, 3.1.1 and 5 packets, encoded and decoded without I/O.

Spec: OASIS MQTT 3.1.1 and 5.0; section numbers refer to 5.0.
"""

import re
from struct import Struct
from typing import Any, Final

CONNECT: Final = 1
CONNACK: Final = 2
PUBLISH: Final = 3
PUBACK: Final = 4
PUBREC: Final = 5
PUBREL: Final = 6
PUBCOMP: Final = 7
SUBSCRIBE: Final = 8
SUBACK: Final = 9
UNSUBSCRIBE: Final = 10
UNSUBACK: Final = 11
PINGREQ: Final = 12
PINGRESP: Final = 13
DISCONNECT: Final = 14
"""Packet types (2.1.2)."""

FORMAT: Final = 0x01
EXPIRY: Final = 0x02
CONTENT_TYPE: Final = 0x03
RESPONSE_TOPIC: Final = 0x08
CORRELATION: Final = 0x09
SUBSCRIPTION_ID: Final = 0x0B
SESSION_EXPIRY: Final = 0x11
ASSIGNED_ID: Final = 0x12
SERVER_KEEP_ALIVE: Final = 0x13
AUTH_METHOD: Final = 0x15
AUTH_DATA: Final = 0x16
PROBLEM_INFO: Final = 0x17
WILL_DELAY: Final = 0x18
RESPONSE_INFO: Final = 0x19
REASON: Final = 0x1F
RECEIVE_MAX: Final = 0x21
ALIAS_MAX: Final = 0x22
ALIAS: Final = 0x23
MAX_QOS: Final = 0x24
USER: Final = 0x26
PACKET_MAX: Final = 0x27
"""Properties (2.2.2.2)."""

GRANTED: Final = 0x00
NO_SUBSCRIBERS: Final = 0x10
NO_SUBSCRIPTION: Final = 0x11
FIRST_FAILURE: Final = 0x80  # All lower codes mean success.
MALFORMED: Final = 0x81
PROTOCOL_ERROR: Final = 0x82
UNSUPPORTED_VERSION: Final = 0x84
BAD_CLIENT: Final = 0x85
BAD_PASSWORD: Final = 0x86
NOT_AUTHORIZED: Final = 0x87
UNAVAILABLE: Final = 0x88
SHUTTING_DOWN: Final = 0x8B
BAD_METHOD: Final = 0x8C
KEEP_ALIVE: Final = 0x8D
TAKEN_OVER: Final = 0x8E
BAD_FILTER: Final = 0x8F
BAD_TOPIC: Final = 0x90
TOO_MANY: Final = 0x93
BAD_ALIAS: Final = 0x94
TOO_LARGE: Final = 0x95
QUOTA: Final = 0x97
BAD_PAYLOAD: Final = 0x99
"""Reason codes (2.4)."""

_KINDS: Final = {
    FORMAT: "b", EXPIRY: "i", CONTENT_TYPE: "s", RESPONSE_TOPIC: "s", CORRELATION: "d", SUBSCRIPTION_ID: "v",
    SESSION_EXPIRY: "i", ASSIGNED_ID: "s", SERVER_KEEP_ALIVE: "h", AUTH_METHOD: "s", AUTH_DATA: "d",
    PROBLEM_INFO: "b", WILL_DELAY: "i", RESPONSE_INFO: "b", 0x1A: "s", 0x1C: "s", REASON: "s", RECEIVE_MAX: "h",
    ALIAS_MAX: "h", ALIAS: "h", MAX_QOS: "b", 0x25: "b", USER: "p", PACKET_MAX: "i", 0x28: "b", 0x29: "b",
    0x2A: "b",
}  # fmt: skip
"""The type of each property: byte, 16 and 32 bits, variable integer, string, data, pair of strings."""
_FIXED: Final = {"b": 1, "h": 2, "i": 4}
OF_WILL: Final = frozenset((FORMAT, EXPIRY, CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION, USER, WILL_DELAY))
OF_PUBLISH: Final = (OF_WILL | {ALIAS}) - {WILL_DELAY}
OF_DELIVERY: Final = OF_PUBLISH | {SUBSCRIPTION_ID}
OF_SUBSCRIBE: Final = frozenset((SUBSCRIPTION_ID, USER))
OF_UNSUBSCRIBE: Final = frozenset((USER,))
OF_ACK: Final = frozenset((REASON, USER))
OF_DISCONNECT: Final = OF_ACK | {SESSION_EXPIRY, 0x1C}
OF_CONNECT: Final = frozenset(
    (
        SESSION_EXPIRY,
        AUTH_METHOD,
        AUTH_DATA,
        PROBLEM_INFO,
        RESPONSE_INFO,
        RECEIVE_MAX,
        ALIAS_MAX,
        USER,
        PACKET_MAX,
    )
)
"""The properties that each packet may have."""
_NOT_FORWARDED: Final = frozenset((ALIAS, EXPIRY, SUBSCRIPTION_ID, WILL_DELAY))
"""Properties that apply to one connection or change on the way. Subscribers do not get them as they were published."""
_NOT_ZERO: Final = frozenset((RECEIVE_MAX, PACKET_MAX, SUBSCRIPTION_ID))
_ACK_CODES: Final = {
    PUBACK: frozenset((0, 0x10, 0x80, 0x83, 0x87, 0x90, 0x91, 0x97, 0x99)),
    PUBREC: frozenset((0, 0x10, 0x80, 0x83, 0x87, 0x90, 0x91, 0x97, 0x99)),
    PUBREL: frozenset((0, 0x92)),
    PUBCOMP: frozenset((0, 0x92)),
}
DISCONNECT_CODES: Final = frozenset(
    (0, 4, 0x80, 0x81, 0x82, 0x83, 0x90, 0x93, 0x94, 0x95, 0x96, 0x97, 0x98, 0x99)
)
"""The reason codes that a client may send in DISCONNECT."""
_ENDS_OF_PLANES = "".join(f"{chr(end - 1)}-{chr(end)}" for end in range(0xFFFF, 0x110000, 0x10000))
"""Unicode's noncharacters, on which mosquitto and its clients disconnect."""
FORBIDDEN_CHARACTERS: Final = re.compile(f"[\0-\x1f\x7f-\x9f\ud800-\udfff\ufdd0-\ufdef{_ENDS_OF_PLANES}]")
"""MQTT strings must not contain NUL, and should not contain the others (1.5.4)."""
_MAX_PROPERTIES: Final = 256 << 10
"""Maximum size of a packet's properties in bytes, which bounds the memory for decoding them."""
U16: Final = Struct("!H")
_U32: Final = Struct("!I")
NEVER: Final = 0xFFFFFFFF
"""The session expiry interval that means "never"."""


class PacketRefused(Exception):
    """The other side violated the protocol or is not permitted to do something.

    The connection ends, unless only a publication or a subscription is refused. The acknowledgement then reports the
    refusal, except for a publication with QoS 0 or before MQTT 5, whose client is not told.

    Attributes:
        reason: the MQTT 5 reason code.
    """

    def __init__(self, reason: int, text: str) -> None:
        super().__init__(text)
        self.reason = reason


# -- fields


def varint(number: int) -> bytes:
    """Encode an integer in one to four bytes (1.5.5)."""
    if number < 128:
        return bytes((number,))
    out = bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    out.append(number)
    return bytes(out)


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Return the integer and the position after it; (-1, at) if it is incomplete."""
    value = 0
    shift = 0
    for place in range(at, at + 4):
        if place >= len(data):
            return -1, at
        value |= (data[place] & 127) << shift
        if data[place] < 128:
            return value, place + 1
        shift += 7
    raise PacketRefused(MALFORMED, "an integer has more than four bytes")


def read_text(data: bytes, wrong: int = MALFORMED) -> str:
    """Decode a string. Raises PacketRefused with the reason `wrong` for invalid UTF-8 or control characters."""
    try:
        decoded = data.decode()
    except UnicodeDecodeError:
        raise PacketRefused(wrong, "a string is not UTF-8") from None
    if FORBIDDEN_CHARACTERS.search(decoded):
        raise PacketRefused(wrong, "a string has a control character")
    return decoded


def read_field(data: bytes, at: int) -> tuple[bytes, int]:
    """Return a field with a two-byte length prefix, and the position after it."""
    begin = at + 2
    end = begin + int.from_bytes(data[at:begin])
    if begin > len(data) or end > len(data):
        raise PacketRefused(MALFORMED, "a field is truncated")
    return data[begin:end], end


def field(value: str | bytes) -> bytes:
    """Encode a string or binary data with a two-byte length prefix."""
    encoded = value.encode() if isinstance(value, str) else value
    return U16.pack(len(encoded)) + encoded


# -- properties


def read_properties(
    data: bytes, at: int, allowed: frozenset[int], wrong: int = PROTOCOL_ERROR
) -> tuple[dict[int, Any], bytes, int]:
    """Return the decoded properties, the encoded subset to forward to subscribers, and the end position.

    Args:
        data: a packet.
        at: position of their length.
        allowed: the properties that this packet may have.
        wrong: the reason code for refusing any other property.
    """
    length, at = read_varint(data, at)
    end = at + length
    if length < 0 or end > len(data):
        raise PacketRefused(MALFORMED, "the properties are truncated")
    if length > _MAX_PROPERTIES:
        raise PacketRefused(TOO_LARGE, f"the properties of a packet have more than {_MAX_PROPERTIES} bytes")
    found: dict[int, Any] = {}
    forwarded = []
    while at < end:
        begin = at
        number = data[at]
        value, at = _read_value(data, at + 1, end, number)
        if number not in allowed:
            raise PacketRefused(wrong, f"property {number:#x} does not belong to this packet")
        if number == USER:  # A client may repeat only user properties.
            found.setdefault(USER, []).append(value)
        elif number in found:
            raise PacketRefused(PROTOCOL_ERROR, f"property {number:#x} is repeated")
        else:
            found[number] = value
        if number not in _NOT_FORWARDED:
            forwarded.append(data[begin:at])
    if at != end:
        raise PacketRefused(MALFORMED, "the property length does not match")
    return found, b"".join(forwarded), at


def _read_value(data: bytes, at: int, end: int, number: int) -> tuple[Any, int]:
    kind = _KINDS.get(number)
    value: Any
    if kind in _FIXED:
        until = at + _FIXED[kind]
        if until > end:
            raise PacketRefused(MALFORMED, "a property is truncated")
        value = int.from_bytes(data[at:until])
        at = until
        if kind == "b" and value > 1:
            raise PacketRefused(PROTOCOL_ERROR, f"property {number:#x} must be 0 or 1, not {value}")
    elif kind == "v":
        value, at = read_varint(data, at)
    elif kind == "d":
        value, at = read_field(data, at)
    elif kind == "s":
        raw, at = read_field(data, at)
        value = read_text(raw)
    elif kind == "p":
        key, at = read_field(data, at)
        raw, at = read_field(data, at)
        value = read_text(key), read_text(raw)
    else:
        raise PacketRefused(MALFORMED, f"property {number:#x} is unknown")
    if at > end:
        raise PacketRefused(MALFORMED, "a property is truncated")
    if number in _NOT_ZERO and value < 1:
        raise PacketRefused(PROTOCOL_ERROR, f"property {number:#x} must not be 0")
    return value, at


def encode_property(number: int, value: Any) -> bytes:
    """Encode one property, without the length that precedes all of them."""
    kind = _KINDS[number]
    if kind == "b":
        encoded = bytes((value,))
    elif kind == "h":
        encoded = U16.pack(value)
    elif kind == "i":
        encoded = _U32.pack(value)
    elif kind == "v":
        encoded = varint(value)
    elif kind == "p":
        encoded = field(value[0]) + field(value[1])
    else:
        encoded = field(value)
    return bytes((number,)) + encoded


def encode_properties(values: dict[int, Any]) -> bytes:
    """Encode properties with their length; a list holds repeated properties of one kind."""
    parts = []
    for number, value in values.items():
        if isinstance(value, list):
            parts += [encode_property(number, item) for item in value]
        else:
            parts.append(encode_property(number, value))
    encoded = b"".join(parts)
    return varint(len(encoded)) + encoded


# -- packets


def packet(first: int, content: bytes) -> bytes:
    """Return a packet with its first byte and length."""
    return bytes((first,)) + varint(len(content)) + content


def encode_ack(kind: int, identifier: int, version: int, reason: int = 0) -> bytes:
    """Encode PUBACK, PUBREC, PUBREL or PUBCOMP."""
    first = kind << 4 | (2 if kind == PUBREL else 0)  # MQTT prescribes these flags.
    if reason and version == 5:
        return bytes((first, 3, identifier >> 8, identifier & 255, reason))
    return bytes((first, 2, identifier >> 8, identifier & 255))


def read_ack(kind: int, content: bytes, version: int) -> tuple[int, int]:
    """Return the packet identifier and reason code of a PUBACK, PUBREC, PUBREL or PUBCOMP."""
    is_too_long = version < 5 and len(content) > 2  # Only MQTT 5 has more than the identifier.
    if len(content) < 2 or is_too_long:
        raise PacketRefused(MALFORMED, "an acknowledgement has an invalid length")
    reason = content[2] if len(content) > 2 else 0
    if content[:2] == b"\0\0" or reason not in _ACK_CODES[kind]:
        raise PacketRefused(PROTOCOL_ERROR, "an acknowledgement has an invalid identifier or reason code")
    if len(content) > 3:
        _, _, end = read_properties(content, 3, OF_ACK)
        if end != len(content):
            raise PacketRefused(MALFORMED, "an acknowledgement has trailing bytes")
    return int.from_bytes(content[:2]), reason
