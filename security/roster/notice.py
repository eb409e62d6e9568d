"""Notices, with which members that have different secrets find each other.

Spec: `docs/internals/wire/members.md`.
"""

from struct import Struct
from typing import Final

from ..member_record import NOTICE_MAGIC
from ..secret import Secret
from ..sodium import NONCE_SIZE, AeadKey

_CONTENT: Final = Struct("!16sH")
_CONTENT_AT: Final = len(NOTICE_MAGIC) + NONCE_SIZE
_TAG_SIZE: Final = 16


class NoticeSealer:
    """Seals and opens the notices of one list. All its present and former members have the key."""

    def __init__(self, origin: bytes, mesh: str) -> None:
        self._key = AeadKey(Secret(origin).derive("roster notice", mesh))

    def seal(self, tie: bytes, port: int, nonce: bytes) -> bytes:
        """Return a notice that identifies the sender's secret, and names the port of its mailbox."""
        return NOTICE_MAGIC + nonce + self._key.seal(_CONTENT.pack(tie, port), NOTICE_MAGIC, nonce)

    def open(self, notice: bytes) -> tuple[bytes, int] | None:
        """Return the tie and the port in a notice of this list; None for anything else."""
        if not notice.startswith(NOTICE_MAGIC) or len(notice) != _CONTENT_AT + _CONTENT.size + _TAG_SIZE:
            return None
        content = self._key.open(notice[_CONTENT_AT:], NOTICE_MAGIC, notice[len(NOTICE_MAGIC) : _CONTENT_AT])
        if content is None:
            return None
        tie, port = _CONTENT.unpack(content)
        return (tie if any(tie) else b""), port
