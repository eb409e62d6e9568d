"""The relay protocol, by which members that cannot connect talk through a common hub (`docs/internals/wire/relay.md`).

Requests (WAIT, CALL and INVITE) end with their kind and the hub's nonce, so that they cannot be replayed as another
kind or at another hub. No content of one kind is valid as another.
"""

import enum
import re
from collections.abc import Callable
from typing import Final, Protocol
from uuid import UUID

from covey.errors import ProtocolError
from covey.util.fields import Fields, uuid_of
from covey.util.values import Value

from .framing import (
    DIGEST_SIZE,
    HEAD_SIZE,
    MAGIC,
    NONCE_SIZE,
    TICKET_SIZE,
    Target,
    content_size,
)

NOBODY: Final = bytes(DIGEST_SIZE)
"""The recipient of a FORWARD that is meant for the hub's relay itself."""
_MAX_DATAGRAM: Final = 1472
_MAX_ADDRESS: Final = 128
_HOST: Final = r"(?:[0-9.]{7,15}|[0-9a-f.:]*:[0-9a-f.:]+(?:%[!-~]+)?)"
_ADDRESS: Final = _HOST.encode()
_ADDRESS_AND_PORT: Final = rf"\[?{_HOST}\]?:[0-9]{{1,5}}".encode()


class HubMessage(enum.IntEnum):
    """The kinds of messages."""

    WAIT = 0
    CALL = 1
    NOTIFY = 2
    ANSWER = 3
    SEEN = 4
    INVITE = 5
    JOIN = 6
    FORWARD = 7


class Sealed(Value):
    """A message whose sender is authenticated."""

    uuid: UUID
    sequence: int
    """The sender's wall clock in microseconds, and unique among its messages."""


class Wait(Sealed):
    """Registers a member at a hub, so that it can be called there."""

    nonce: bytes
    """Identifies the hub that the request is meant for."""


class CallMember(Sealed):
    """A member wants to connect to another one."""

    callee: UUID
    target: Target
    ticket: bytes
    port: int
    """The port of the caller's mailbox."""
    nonce: bytes


class Invite(Sealed):
    """A member waits for a new machine that has a code with this number."""

    number: int
    nonce: bytes


class Notification(Sealed):
    """A hub's notification that another member wants to connect to this one."""

    ticket: bytes
    target: Target
    caller: UUID
    port: int
    address: str
    """Where the hub sees the caller."""


class Seen(Sealed):
    """The address at which the hub sees this member."""

    place: str
    """`host:port`."""


class JoinByCode(Value):
    """A new machine has a code with this number."""

    number: int


class Forward(Value):
    """An announcement that a hub forwards. It is sealed end to end, so the message itself is not."""

    recipient: bytes
    """The result of `member_digest`."""
    attempt: int
    """The number of hubs that have returned it. Higher values mark goodbyes and copies."""
    datagram: bytes
    is_returned: bool = False
    """Whether the hub returns it to its sender, because it does not know the recipient."""


Request = Wait | CallMember | Invite
Message = Sealed | JoinByCode | Forward | bytes
"""Any message; `bytes` stand for ANSWER with this ticket."""
_UNSEALED: Final = frozenset({HubMessage.ANSWER, HubMessage.JOIN, HubMessage.FORWARD})


class HubSealing(Protocol):
    """Seals messages. Their content begins with the uuid of the sender."""

    def seal(self, content: bytes) -> bytes:
        """Return the sealed content."""

    def open(self, data: bytes) -> bytes | None:
        """Return the content, or None unless the member with this uuid sealed it, and is a member now."""


class Unsealed:
    """Messages of an open mesh."""

    def seal(self, content: bytes) -> bytes:
        """Return the content."""
        return content

    def open(self, data: bytes) -> bytes | None:
        """Return the content."""
        return data


def encode(message: Message, sealing: HubSealing | None = None) -> bytes:
    """Encode a message. A `Sealed` one needs `sealing`."""
    if isinstance(message, bytes):
        kind = HubMessage.ANSWER
        content = message
    elif isinstance(message, Forward):
        kind = HubMessage.FORWARD
        content = message.recipient + bytes((message.attempt, message.is_returned)) + message.datagram
    elif isinstance(message, JoinByCode):
        kind = HubMessage.JOIN
        content = bytes((message.number,))
    else:
        assert sealing is not None, "all other messages are sealed"
        kind, content = _content(message)
        if isinstance(message, Request):
            content += bytes((kind,)) + message.nonce
        content = sealing.seal(message.uuid.bytes + message.sequence.to_bytes(8) + content)
    return MAGIC + bytes((kind,)) + len(content).to_bytes(2) + content


def _content(message: Sealed) -> tuple[HubMessage, bytes]:
    """Return the kind of a sealed message, and what follows uuid and sequence."""
    if isinstance(message, CallMember):
        content = message.callee.bytes + bytes((message.target,)) + message.ticket + message.port.to_bytes(2)
        return HubMessage.CALL, content
    if isinstance(message, Notification):
        content = message.ticket + bytes((message.target,)) + message.caller.bytes + message.port.to_bytes(2)
        return HubMessage.NOTIFY, content + message.address.encode()
    if isinstance(message, Seen):
        return HubMessage.SEEN, message.place.encode()
    if isinstance(message, Invite):
        return HubMessage.INVITE, bytes((message.number,))
    return HubMessage.WAIT, b""


def decode(data: bytes, sealing: HubSealing) -> Message:
    """Decode a message. Raises ProtocolError if it is malformed, or its sender is not a member."""
    size = content_size(data[:HEAD_SIZE])
    kind = data[4]
    content = data[HEAD_SIZE:]
    if len(content) != size:
        raise ProtocolError(f"a relay message has {len(content)} bytes, not {size}")
    if kind not in _READERS:
        raise ProtocolError(f"a relay message has the unknown kind {kind}")
    opened = content if kind in _UNSEALED else sealing.open(content)
    if opened is None:
        raise ProtocolError("a relay message that is not from the member that it names")
    fields = Fields(opened, "a relay message")
    message = _READERS[kind](fields)
    if fields.left:
        raise ProtocolError(f"a relay message has {fields.left} surplus bytes")
    return message


def _read_call(fields: Fields) -> CallMember:
    sender = _sender(fields)
    callee = UUID(bytes=fields.take(16))
    target = Target(fields.count(1, max(Target)))
    ticket = fields.take(TICKET_SIZE)
    port = fields.number(2)
    return CallMember(*sender, callee, target, ticket, port, _nonce(fields, HubMessage.CALL))


def _read_notification(fields: Fields) -> Notification:
    sender = _sender(fields)
    ticket = fields.take(TICKET_SIZE)
    target = Target(fields.count(1, max(Target)))
    caller = UUID(bytes=fields.take(16))
    port = fields.number(2)
    return Notification(*sender, ticket, target, caller, port, _address(fields, _ADDRESS))


def _read_forward(fields: Fields) -> Forward:
    recipient = fields.take(DIGEST_SIZE)
    attempt = fields.number(1)
    is_returned = bool(fields.number(1))
    if fields.left > _MAX_DATAGRAM:
        raise ProtocolError(f"a forwarded datagram has more than {_MAX_DATAGRAM} bytes")
    return Forward(recipient, attempt, fields.take(fields.left), is_returned)


_READERS: dict[int, Callable[[Fields], Message]] = {
    HubMessage.WAIT: lambda fields: Wait(*_sender(fields), _nonce(fields, HubMessage.WAIT)),
    HubMessage.CALL: _read_call,
    HubMessage.NOTIFY: _read_notification,
    HubMessage.ANSWER: lambda fields: fields.take(TICKET_SIZE),
    HubMessage.SEEN: lambda fields: Seen(*_sender(fields), _address(fields, _ADDRESS_AND_PORT)),
    HubMessage.INVITE: lambda fields: Invite(
        *_sender(fields), fields.number(1), _nonce(fields, HubMessage.INVITE)
    ),
    HubMessage.JOIN: lambda fields: JoinByCode(fields.number(1)),
    HubMessage.FORWARD: _read_forward,
}


def _sender(fields: Fields) -> tuple[UUID, int]:
    return uuid_of(fields.take(16)), fields.number(8)


def _nonce(fields: Fields, kind: HubMessage) -> bytes:
    if fields.number(1) != kind:
        raise ProtocolError("a relay message was sealed as another kind")
    return fields.take(NONCE_SIZE)


def _address(fields: Fields, form: bytes) -> str:
    text = fields.take(fields.left)
    if len(text) > _MAX_ADDRESS or not re.fullmatch(form, text):
        raise ProtocolError("a relay message with an invalid address")
    return text.decode()
