"""Encodes and decodes ZRE version 2 messages.

Every message is a first frame and, for WHISPER and SHOUT, content frames::

    0       2    3    4          6
    | AA A1 | id | 02 | sequence | fields ...

    id   message   fields
     1   HELLO     endpoint string, groups strings, status u8, name string, headers dictionary
     2   WHISPER   -                         then content frames
     3   SHOUT     group string              then content frames
     4   JOIN      group string, status u8
     5   LEAVE     group string, status u8
     6   PING      -
     7   PING-OK   -
     8   ELECT     group string, challenger string       (Zyre only)
     9   LEADER    group string, leader string           (Zyre only)
    10   GOODBYE   -                                     (Zyre only)
    11   PROBE     uuid 16 bytes                         (covey only: indirect probe of that node)
    12   PROBE-OK  uuid 16 bytes, age u32 ms             (covey only: when it was last heard)

    string      length u8,  bytes (UTF-8)
    longstr     length u32, bytes (UTF-8)
    strings     count u32,  longstr ...
    dictionary  count u32,  (string, longstr) ...

Integers are in network byte order. Trailing bytes are ignored, as in Zyre, which lets covey append the fields of
`docs/internals/wire/zre.md`. Sources: RFC 36, "TCP Protocol Grammar"; Zyre's zre_msg for 8 to 10.
"""

import struct
from collections.abc import Callable, Mapping, Sequence
from typing import ClassVar, TypeAlias
from uuid import UUID

from msgspec import field

from covey.errors import ProtocolError
from covey.util.fields import Fields
from covey.util.values import Value

from ..headers import MAX_GROUPS, MAX_HEADERS, MAX_HELLO, MAX_STRING

SIGNATURE = 0xAAA1
"""First two bytes of every message, network order."""
VERSION = 2
"""Byte after the message id. Zyre sends 2 even if its beacons have version 3."""
ELECT = 8
LEADER = 9
_HEADER = struct.Struct("!HBBH")
_U32 = struct.Struct("!I")
_SESSION = struct.Struct("!II")
_MAX_AGE = (1 << 32) - 1


class Hello(Value):
    """First message on a connection: describes the sender, with the endpoint to connect back to."""

    id: ClassVar[int] = 1
    endpoint: str
    """Where the sender's ROUTER listens, `tcp://10.0.0.1:49152`."""
    groups: tuple[str, ...] = ()
    status: int = 0
    """The sender's count of joins and leaves, modulo 256."""
    name: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    session: int = 0
    """A unique number for the session that this HELLO starts; 0 from a plain ZRE node."""
    heard: int = 0
    """Number of the receiver's session, from its HELLO; 0 if the sender has not received that."""
    has_no_subscriptions: bool | None = None
    """Whether the sender subscribes to no topic; None if it does not report that."""
    abandoned: int = 0
    """Number of the receiver's session that the sender had read, but has dropped since; 0 for none."""


class WhisperMessage(Value):
    """Content for one peer."""

    id: ClassVar[int] = 2
    content: tuple[bytes, ...]


class ShoutMessage(Value):
    """Content for the members of a group."""

    id: ClassVar[int] = 3
    group: str
    content: tuple[bytes, ...]


class Join(Value):
    """The sender joined a group."""

    id: ClassVar[int] = 4
    group: str
    status: int
    """The sender's count after joining."""


class Leave(Value):
    """The sender left a group."""

    id: ClassVar[int] = 5
    group: str
    status: int
    """The sender's count after leaving."""


class Ping(Value):
    """A liveness probe."""

    id: ClassVar[int] = 6
    has_no_subscriptions: bool | None = None
    """Whether the sender subscribes to no topic; None if that is unchanged."""


class PingOk(Value):
    """The reply to PING."""

    id: ClassVar[int] = 7
    echo: int | None = None
    """The sequence of that PING. Plain ZRE nodes omit it."""


class Election(Value):
    """ELECT or LEADER, with which Zyre elects a group's leader; covey ignores both."""

    id: int
    group: str
    candidate: str


class Goodbye(Value):
    """The sender is leaving the network."""

    id: ClassVar[int] = 10
    has_failed: bool = False
    """Whether an exception has ended the sender's program. Only covey nodes are told."""


class IndirectProbe(Value):
    """Asks whether the receiver still hears a node. It replies only if it does."""

    id: ClassVar[int] = 11
    uuid: UUID


class IndirectAck(Value):
    """The reply to `IndirectProbe`: the sender has recently heard that node."""

    id: ClassVar[int] = 12
    uuid: UUID
    age: float
    """Seconds since the sender heard the node; milliseconds on the wire."""


Message: TypeAlias = (
    Hello
    | WhisperMessage
    | ShoutMessage
    | Join
    | Leave
    | Ping
    | PingOk
    | Election
    | Goodbye
    | IndirectProbe
    | IndirectAck
)


def _string(text: str) -> bytes:
    encoded = text.encode()
    if len(encoded) > MAX_STRING:
        raise ValueError(
            f"a ZRE string must have at most {MAX_STRING} bytes; got {len(encoded)}: {text[:40]!r}..."
        )
    return bytes((len(encoded),)) + encoded


def _longstr(text: str) -> bytes:
    encoded = text.encode()
    return _U32.pack(len(encoded)) + encoded


def _encode_hello(hello: Hello) -> bytes:
    parts = [_string(hello.endpoint), _U32.pack(len(hello.groups))]
    parts += [_longstr(group) for group in hello.groups]
    parts += [bytes((hello.status,)), _string(hello.name), _U32.pack(len(hello.headers))]
    parts += [_string(name) + _longstr(value) for name, value in hello.headers.items()]
    if hello.session:
        flag = b"" if hello.has_no_subscriptions is None else bytes((hello.has_no_subscriptions,))
        parts.append(_SESSION.pack(hello.session, hello.heard) + flag)
        if flag and hello.abandoned:
            parts.append(_U32.pack(hello.abandoned))
    return b"".join(parts)


def _encode_fields(message: Message) -> bytes:
    match message:
        case Hello():
            return _encode_hello(message)
        case ShoutMessage(group=group):
            return _string(group)
        case Join(group=group, status=status) | Leave(group=group, status=status):
            return _string(group) + bytes((status,))
        case Election(group=group, candidate=uuid):
            return _string(group) + _string(uuid)
        case Ping(has_no_subscriptions=flag) if flag is not None:
            return bytes((flag,))
        case PingOk(echo=echo) if echo is not None:
            return echo.to_bytes(2)
        case Goodbye(has_failed=True):
            return b"\1"
        case IndirectProbe(uuid=node):
            return node.bytes
        case IndirectAck(uuid=node, age=age):
            return node.bytes + _U32.pack(min(round(age * 1000), _MAX_AGE))
    return b""


def encode(message: Message, sequence: int) -> list[bytes]:
    """Return the frames of a message. Raises ValueError if a string is longer than 255 bytes."""
    first = _HEADER.pack(SIGNATURE, message.id, VERSION, sequence)
    if isinstance(message, WhisperMessage):
        return [first, *message.content]
    first += _encode_fields(message)
    return [first, *message.content] if isinstance(message, ShoutMessage) else [first]


def _decode_hello(fields: Fields) -> Hello:
    endpoint = fields.text()
    groups = tuple([fields.text(4) for _ in range(fields.count(4, MAX_GROUPS))])
    status = fields.number(1)
    name = fields.text()
    headers = {fields.text(): fields.text(4) for _ in range(fields.count(4, MAX_HEADERS))}
    # The remaining fields are covey's extensions. Plain ZRE nodes send none.
    session = 0
    heard = 0
    has_no_subscriptions = None
    abandoned = 0
    if fields.left >= _SESSION.size:
        session = fields.number(4)
        heard = fields.number(4)
    if session and fields.left:
        has_no_subscriptions = fields.number(1) == 1
        if fields.left >= _U32.size:
            abandoned = fields.number(4)
    return Hello(endpoint, groups, status, name, headers, session, heard, has_no_subscriptions, abandoned)


def _decode_flag(fields: Fields) -> bool | None:
    # The frame may end with the four bytes of the session number, so the optional flag is detected by the length.
    has_flag = fields.left in (1, 1 + _U32.size)
    return fields.number(1) == 1 if has_flag else None


def _decode_ping_ok(fields: Fields) -> PingOk:
    has_echo = fields.left in (2, 2 + _U32.size)
    return PingOk(fields.number(2)) if has_echo else PingOk()


_DECODERS: dict[int, Callable[[Fields, tuple[bytes, ...]], Message]] = {
    Hello.id: lambda fields, content: _decode_hello(fields),
    ShoutMessage.id: lambda fields, content: ShoutMessage(fields.text(), content),
    Join.id: lambda fields, content: Join(fields.text(), fields.number(1)),
    Leave.id: lambda fields, content: Leave(fields.text(), fields.number(1)),
    Ping.id: lambda fields, content: Ping(_decode_flag(fields)),
    PingOk.id: lambda fields, content: _decode_ping_ok(fields),
    ELECT: lambda fields, content: Election(ELECT, fields.text(), fields.text()),
    LEADER: lambda fields, content: Election(LEADER, fields.text(), fields.text()),
    Goodbye.id: lambda fields, content: Goodbye(bool(_decode_flag(fields))),
    IndirectProbe.id: lambda fields, content: IndirectProbe(UUID(bytes=fields.take(16))),
    IndirectAck.id: lambda fields, content: IndirectAck(UUID(bytes=fields.take(16)), fields.number(4) / 1000),
}


def decode(frames: Sequence[bytes]) -> tuple[Message, int]:
    """Return (message, sequence) of the frames that followed the routing id.

    Raises:
        ProtocolError: a wrong signature or version, an unknown id, or a length beyond the frame or a limit.
    """
    first = frames[0] if frames else b""
    if not _HEADER.size <= len(first) <= MAX_HELLO:
        raise ProtocolError(f"invalid size of a ZRE first frame: {len(first)} bytes")
    signature, number, version, sequence = _HEADER.unpack_from(first)
    if signature != SIGNATURE or version != VERSION:
        raise ProtocolError(f"not a ZRE version {VERSION} message: starts with {first[:4].hex()}")
    if number == WhisperMessage.id:  # A whisper has no fields to decode.
        return WhisperMessage(tuple(frames[1:])), sequence
    decoder = _DECODERS.get(number)
    if decoder is None:
        raise ProtocolError(f"unknown ZRE message {number}")
    return decoder(Fields(first, "ZRE message", _HEADER.size), tuple(frames[1:])), sequence
