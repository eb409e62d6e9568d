"""CPace: two parties that know the same short code agree on a key (draft-irtf-cfrg-cpace, CPACE-X25519-SHA512).

Each side sends a 32-byte share derived from the code. A man in the middle learns nothing about the code and gets only
one guess per run.

The draft maps a hash to a point of Curve25519. libsodium has this map, followed by a multiplication by 8, for the
equivalent curve edwards25519. Dividing by 8 afterwards gives the draft's point up to a small-order component, which
vanishes because X25519's scalars are multiples of 8. The shares and keys therefore match the draft's.
"""

from __future__ import annotations

from functools import cache
from hashlib import sha512

SHARE_SIZE = 32
"""Size of a share and of the secret scalar, in bytes."""
_DOMAIN = b"CPace255"
_HASH_BLOCK = 128
"""The block size of SHA-512. The code is padded with zeros to fill the first block."""


class CodeExchange:
    """One run of the exchange: send `share`, then derive the key from the peer's share.

    Args:
        code: the short code that both sides know.
        channel: identifies the purpose, so that runs for different purposes yield different keys.
        session: unique for this run, known to both sides.
        secret: 32 random bytes; use them once.
    """

    def __init__(self, code: bytes, channel: bytes, session: bytes, secret: bytes) -> None:
        from nacl.bindings import crypto_scalarmult

        self._secret = secret
        self._session = session
        self.share = crypto_scalarmult(secret, _generator(code, channel, session))

    def key(
        self, other: bytes, *, is_initiator: bool, ours: bytes = b"", theirs: bytes = b""
    ) -> bytes | None:
        """Return the 64-byte shared key, or None if the peer's share is invalid.

        Both sides derive the same key if they used the same code.

        Args:
            other: the other side's share.
            is_initiator: whether this side sent its share first.
            ours: associated data that this side sent.
            theirs: associated data that the peer sent.
        """
        from nacl.bindings import crypto_scalarmult
        from nacl.exceptions import RuntimeError as SmallOrder

        if len(other) != SHARE_SIZE:
            return None
        try:
            common = crypto_scalarmult(self._secret, other)
        except SmallOrder:
            return None
        shares = [_length_prefixed(self.share, ours), _length_prefixed(other, theirs)]
        if not is_initiator:
            shares.reverse()
        return sha512(_length_prefixed(_DOMAIN + b"_ISK", self._session, common) + b"".join(shares)).digest()


def _generator(code: bytes, channel: bytes, session: bytes) -> bytes:
    """Map a code to a curve point, encoded as an X25519 public key."""
    from nacl.bindings import (
        crypto_core_ed25519_from_uniform,
        crypto_scalarmult_ed25519_noclamp,
        crypto_sign_ed25519_pk_to_curve25519,
    )

    padding = bytes(max(0, _HASH_BLOCK - 1 - len(_length_prefixed(_DOMAIN, code))))
    hashed = sha512(_length_prefixed(_DOMAIN, code, padding, channel, session)).digest()
    point = crypto_core_ed25519_from_uniform(hashed[:32])
    return crypto_sign_ed25519_pk_to_curve25519(crypto_scalarmult_ed25519_noclamp(_inverse_of_eight(), point))


@cache
def _inverse_of_eight() -> bytes:
    """Return the scalar that divides a point of edwards25519 by 8."""
    from nacl.bindings import crypto_core_ed25519_scalar_invert

    return crypto_core_ed25519_scalar_invert((8).to_bytes(32, "little"))


def _length_prefixed(*parts: bytes) -> bytes:
    """Concatenate the parts, each prefixed with its length in LEB128."""
    joined = bytearray()
    for part in parts:
        rest = len(part)
        while rest > 0x7F:
            joined.append(rest & 0x7F | 0x80)
            rest >>= 7
        joined.append(rest)
        joined += part
    return bytes(joined)
