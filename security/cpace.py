"""CPace: two parties that know the same short code agree on a key (draft-irtf-cfrg-cpace, CPACE-X25519-SHA512).

Each side sends a 32-byte share derived from the code. A man in the middle learns nothing about the code and gets only
one guess per run.

The draft maps a hash to a point of Curve25519, the generator. libsodium has this map, followed by a multiplication by
8, for the equivalent curve edwards25519. X25519's scalars are multiples of 8, so multiplying that point by an eighth of
the scalar gives the draft's share.

Timing must not reveal the generator, which depends on the code. libsodium's map and multiplication take constant time,
but its conversion to Curve25519 does not. So only the share is converted, which is public.
"""

from functools import cache
from hashlib import sha512

from nacl import bindings

from .sodium import shared_secret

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
        self._secret = secret
        self._session = session
        self.share = _share(secret, _generator_times_eight(code, channel, session))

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
        if len(other) != SHARE_SIZE:
            return None
        common = shared_secret(self._secret, other)
        if common is None:
            return None
        shares = [_length_prefixed(self.share, ours), _length_prefixed(other, theirs)]
        if not is_initiator:
            shares.reverse()
        return sha512(_length_prefixed(_DOMAIN + b"_ISK", self._session, common) + b"".join(shares)).digest()


def _generator_times_eight(code: bytes, channel: bytes, session: bytes) -> bytes:
    """Map a code to a point of edwards25519."""
    padding = bytes(max(0, _HASH_BLOCK - 1 - len(_length_prefixed(_DOMAIN, code))))
    hashed = sha512(_length_prefixed(_DOMAIN, code, padding, channel, session)).digest()
    return bindings.crypto_core_ed25519_from_uniform(hashed[:32])


def _share(secret: bytes, generator_times_eight: bytes) -> bytes:
    """Return the result of X25519 for a secret scalar and the generator."""
    clamped = bytearray(secret)  # RFC 7748, section 5
    clamped[0] &= 0xF8
    clamped[31] = clamped[31] & 0x7F | 0x40
    eighth = bindings.crypto_core_ed25519_scalar_mul(bytes(clamped), _inverse_of_eight())
    point = bytearray(bindings.crypto_scalarmult_ed25519_noclamp(eighth, generator_times_eight))
    point[31] &= 0x7F  # The sign is no part of the share, so it is not public.
    return bindings.crypto_sign_ed25519_pk_to_curve25519(bytes(point))


@cache
def _inverse_of_eight() -> bytes:
    """Return the inverse of 8, modulo the order of the group."""
    return bindings.crypto_core_ed25519_scalar_invert((8).to_bytes(32, "little"))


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
