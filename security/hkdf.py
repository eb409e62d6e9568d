"""HKDF key derivation (RFC 5869)."""

import hmac

_DIGEST_SIZE = 32
_MAX_BLOCKS = 255


def extract(salt: bytes, key_material: bytes, digest: str = "sha256") -> bytes:
    """Return a pseudo-random key of 32 bytes from `key_material`; `digest` names a hash function of that size."""
    return hmac.digest(salt, key_material, digest)


def expand(key: bytes, info: bytes, length: int, digest: str = "sha256") -> bytes:
    """Return `length` bytes, derived from `key` and `info`. Raises ValueError if `length` is more than 8160."""
    if length > _MAX_BLOCKS * _DIGEST_SIZE:
        raise ValueError(f"HKDF gives at most {_MAX_BLOCKS * _DIGEST_SIZE} bytes, not {length}")
    output = b""
    block = b""
    counter = 0
    while len(output) < length:
        counter += 1
        block = hmac.digest(key, block + info + bytes((counter,)), digest)
        output += block
    return output[:length]
