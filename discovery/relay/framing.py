"""The header and the fields of relay messages, which every node with connections needs. `wire.py` has the messages."""

import enum
from functools import lru_cache
from hashlib import blake2s
from typing import Final
from uuid import UUID

from covey.errors import ProtocolError

MAGIC: Final = b"CVL\x01"
HEAD_SIZE: Final = 7
COMPARE: Final = 9
COMPARE_HEAD: Final = MAGIC + bytes((COMPARE, 0, 0))
"""Asks a mailbox or a hub to compare lists of members (`docs/internals/wire/members.md`)."""
MAX_CONTENT: Final = 9216
"""The content may include the sender's certificate."""
TICKET_SIZE: Final = 16
NONCE_SIZE: Final = 16
UNKNOWN_NONCE: Final = bytes(NONCE_SIZE)
"""Stands in for the nonce of a hub that has not stated one. No hub that has a nonce accepts it."""
DIGEST_SIZE: Final = 8


class Target(enum.IntEnum):
    """What a caller wants to connect to."""

    MAILBOX = 0
    TOPICS = 1


class CallAnswer(enum.IntEnum):
    """The hub's reply to a request."""

    JOINED = 1
    UNKNOWN = 2
    """The callee is not registered at this hub."""
    BUSY = 3
    """The hub joins no more connections now, or the number of an invitation is taken."""
    WAITING = 4
    """The callee's host was notified, or an invitation waits for a new machine. Another reply follows."""
    WRONG_NONCE = 5
    """The hub's nonce follows, and the request may be repeated with it once."""


@lru_cache(2048)
def member_digest(uuid: UUID) -> bytes:
    """Return the name of a member in FORWARD, which does not reveal its UUID to an eavesdropper."""
    return blake2s(uuid.bytes, digest_size=DIGEST_SIZE).digest()


def content_size(head: bytes) -> int:
    """Return the length of the content that follows a header. Raises ProtocolError if the header is invalid."""
    size = int.from_bytes(head[5:HEAD_SIZE])
    if len(head) != HEAD_SIZE or not head.startswith(MAGIC) or size > MAX_CONTENT:
        raise ProtocolError("a relay message has an invalid header")
    return size
