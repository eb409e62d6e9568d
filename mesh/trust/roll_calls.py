"""Roll calls in a mesh with an authority ("Absent members" in `docs/internals/wire/announcement.md`).

Only a certified member may learn what another one announces. So a roll call has the caller's certificate, and only the
owner of that certificate's key can read the answer. The call thus needs no signature.
"""

import os
from collections.abc import Callable
from uuid import UUID

from covey.discovery.announce import wire
from covey.discovery.announce.roll_call import ROLL_CALL_PREFIX, Description, RollCalls
from covey.security.sodium import AeadKey
from covey.security.trust.announcement_secrets import EpochKeys
from covey.security.trust.signed_seal import MemberAnnouncements

_NONCE_SIZE = 24
_CONTENT_AT = len(ROLL_CALL_PREFIX) + _NONCE_SIZE
_UUID_SIZE = 16
_LENGTH_SIZE = 2
_PADDING_BLOCK = 256
"""A roll call is padded to a multiple of this, because the size of its certificate could identify the caller."""


class CertifiedRollCalls(RollCalls):
    """Seals and opens one member's roll calls. Its methods change nothing that the event loop uses.

    Args:
        answers: seals the answers. It has a cache, so it must not be the announcer's own.
        own_certificate: returns this node's encoded certificate.
        certified_key: returns the key in an encoded certificate; None unless that is valid now.
    """

    def __init__(
        self,
        uuid: UUID,
        keys: EpochKeys,
        answers: MemberAnnouncements,
        own_certificate: Callable[[], bytes],
        certified_key: Callable[[bytes], bytes | None],
    ) -> None:
        super().__init__(uuid, answers)
        self._keys = keys
        self._answers = answers
        self._own_certificate = own_certificate
        self._certified_key = certified_key

    def call(self, token: bytes, own: wire.Advertisement) -> bytes:
        """Return a roll call, whose answers echo a token."""
        request = token + self._own_certificate()
        content = self._uuid.bytes + len(request).to_bytes(_LENGTH_SIZE, "big") + request
        content += bytes(-len(content) % _PADDING_BLOCK)
        nonce, key = self._keys.sealing_key(os.urandom)
        return ROLL_CALL_PREFIX + nonce + AeadKey(key).seal(content, ROLL_CALL_PREFIX, nonce)

    def token_in(self, datagram: bytes, own: wire.Advertisement) -> bytes | None:
        """Return the token of another node's roll call, followed by its certificate, which only `answer` checks."""
        nonce = datagram[len(ROLL_CALL_PREFIX) : _CONTENT_AT]
        key = self._keys.known_key(nonce) if len(nonce) == _NONCE_SIZE else None
        content = None if key is None else AeadKey(key).open(datagram[_CONTENT_AT:], ROLL_CALL_PREFIX, nonce)
        if content is None or content.startswith(self._uuid.bytes):
            return None
        start = _UUID_SIZE + _LENGTH_SIZE
        return content[start : start + int.from_bytes(content[_UUID_SIZE:start], "big")]

    def answer(self, token: bytes, own: wire.Advertisement, silence: float) -> bytes | None:
        """Return the answer to a result of `token_in`; None if the caller is no member, or nothing fits."""
        caller = self._certified_key(token[wire.TOKEN_SIZE :])
        if caller is None:
            return None
        content = Description(self._uuid, own, silence, is_certain=True).encode(
            self._answers.room - wire.CONTENT_AT
        )
        if content is None:
            return None
        tokens = wire.NO_TOKEN, token[: wire.TOKEN_SIZE]
        return self._answers.seal_to(
            caller, wire.encode_notice((wire.KIND_BUSY, 0), self._uuid.bytes, 0, tokens, content)
        )
