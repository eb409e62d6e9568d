"""The datagrams by which a node learns of members that are alive, but do not answer.

"Absent members" in `docs/internals/wire/announcement.md` describes them. They have no sequence number, and are no sign
of life for any failure detector.
"""

from uuid import UUID

from msgspec.structs import replace

from covey.errors import ProtocolError
from covey.util.fields import Fields, uuid_of
from covey.util.values import Value

from . import wire
from .wire import NO_TOKEN, Advertisement, AnnouncementSealing

ROLL_CALL_PREFIX = b"CVB\x01"
"""First bytes of a roll call. They differ from those of an announcement, so that the kernel can tell the two apart."""
_OWN_HEADERS = "X-COVEY-"
_MAX_HEADER = 200
"""Characters of a header's value up to which even a full description keeps it, at the cost of the services."""
_PARTIAL = 1
_CERTAIN = 2
_LOST = 4
_HEAD_SIZE = 21
"""Bytes of a description before its advertisement."""


class Description(Value):
    """What a silent member has last announced, so that a node can tell whether it needs that member."""

    uuid: UUID
    advertisement: Advertisement
    silence: float
    """Seconds since its event loop has run, or since it was heard."""
    is_certain: bool
    """Whether it is known not to answer. Otherwise it may only have had nothing to say."""
    is_partial: bool = False
    """Whether its groups and services are left out."""
    is_lost: bool = False
    """Whether it counts as dead, although it may only be cut off."""

    def encode(self, room: int) -> bytes | None:
        """Return at most `room` bytes; None if not even the name and covey's own headers fit."""
        own = {
            name: value for name, value in self.advertisement.headers.items() if name.startswith(_OWN_HEADERS)
        }
        short = {name: value for name, value in own.items() if len(value) <= _MAX_HEADER}
        whole = replace(self.advertisement, headers=own)
        body_room = wire.CONTENT_AT + room - _HEAD_SIZE
        flags = (_CERTAIN if self.is_certain else 0) | (_LOST if self.is_lost else 0)
        if wire.encode_advertisement(whole, body_room) is None:
            whole = replace(whole, headers=short)
        content = None if self.is_partial else wire.encode_advertisement(whole, body_room)
        if content is None:
            flags |= _PARTIAL
            content = wire.encode_advertisement(replace(whole, groups=(), services=()), body_room)
        if content is None:
            return None
        milliseconds = max(0, round(1000 * self.silence))
        return wire.encode_reference(self.uuid.bytes, milliseconds) + bytes((flags,)) + content

    @classmethod
    def decode(cls, content: bytes) -> Description:
        """Return the description in a notice. Raises ProtocolError if it is malformed."""
        fields = Fields(content, "a description")
        uuid = uuid_of(fields.take(16))
        silence = fields.number(4) / 1000
        flags = fields.number(1)
        advertisement = wire.decode_advertisement(content[_HEAD_SIZE:])
        return cls(
            uuid, advertisement, silence, bool(flags & _CERTAIN), bool(flags & _PARTIAL), bool(flags & _LOST)
        )


class RollCalls:
    """Seals and opens one node's roll calls and answers. It has no state, so any thread may use it."""

    def __init__(self, uuid: UUID, sealing: AnnouncementSealing) -> None:
        self._uuid = uuid
        self._sealing = sealing

    def call(self, token: bytes, own: Advertisement) -> bytes:
        """Return a roll call, whose answers echo a token."""
        return ROLL_CALL_PREFIX + self._seal(wire.KIND_ROLL_CALL, (token, NO_TOKEN), own.mesh.encode())

    def token_in(self, datagram: bytes, own: Advertisement) -> bytes | None:
        """Return the token of a roll call; None unless another member of the same mesh has made it."""
        body = self._sealing.open(datagram.removeprefix(ROLL_CALL_PREFIX))
        if body is None:
            return None
        try:
            notice = wire.decode_notice(body)
        except ProtocolError:
            return None
        is_for_mesh = notice.kind == wire.KIND_ROLL_CALL and notice.content == own.mesh.encode()
        return notice.token if is_for_mesh and notice.uuid != self._uuid else None

    def answer(self, token: bytes, own: Advertisement, silence: float) -> bytes | None:
        """Return the answer for an event loop that has not run for some seconds; None if it does not fit."""
        description = Description(self._uuid, own, silence, is_certain=True)
        content = description.encode(wire.MAX_BODY - wire.CONTENT_AT)
        return None if content is None else self._seal(wire.KIND_BUSY, (NO_TOKEN, token), content)

    def _seal(self, kind: int, tokens: tuple[bytes, bytes], content: bytes) -> bytes:
        return self._sealing.seal(wire.encode_notice((kind, 0), self._uuid.bytes, 0, tokens, content))
