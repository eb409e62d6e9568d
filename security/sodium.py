"""The libsodium functions that a node needs at startup: authenticated encryption and key pairs.

PyNaCl's `nacl.bindings` load fifteen modules, which would add a tenth to the startup time of a process that only
announces itself. So this module calls libsodium through PyNaCl's private module, and uses the bindings only if that is
missing. It checks all sizes before C code reads the bytes.
"""

from __future__ import annotations

from typing import Any, Final

from covey.errors import ResourceError

KEY_SIZE: Final = 32
"""Size of an encryption key and of each half of a key pair, in bytes."""
NONCE_SIZE: Final = 24
_TAG_SIZE: Final = 16


def bind(*functions: str) -> tuple[Any, Any] | None:
    """Return PyNaCl's (ffi, lib) for libsodium, or None if they are missing or lack any of these functions.

    PyNaCl's module for that is private and may change, so callers need a fallback.

    Raises:
        ResourceError: libsodium cannot find its random source.
    """
    try:
        from nacl._sodium import ffi, lib
    except ImportError:
        return None
    if not all(hasattr(lib, name) for name in ("sodium_init", *functions)):
        return None
    if lib.sodium_init() == -1:
        raise ResourceError("libsodium", "cannot be initialized")
    return ffi, lib


class AeadKey:
    """A key for XChaCha20-Poly1305 (draft-irtf-cfrg-xchacha). Raises ValueError if the key is not 32 bytes long."""

    __slots__ = ("_key",)

    def __init__(self, key: bytes) -> None:
        if len(key) != KEY_SIZE:
            raise ValueError(f"a key has {KEY_SIZE} bytes, not {len(key)}")
        self._key = key

    def seal(self, content: bytes, context: bytes, nonce: bytes) -> bytes:
        """Return ciphertext and tag, 16 bytes more than the content; `context` is authenticated too.

        Raises:
            ValueError: the nonce is not 24 bytes long.
        """
        _check_nonce(nonce)
        if _bound is None:
            from nacl.bindings import crypto_aead_xchacha20poly1305_ietf_encrypt as encrypt

            return encrypt(content, context, nonce, self._key)
        ffi, lib = _bound
        size = len(content) + _TAG_SIZE
        sealed = ffi.new("unsigned char[]", size)
        lib.crypto_aead_xchacha20poly1305_ietf_encrypt(
            sealed, ffi.NULL, content, len(content), context, len(context), ffi.NULL, nonce, self._key
        )
        return bytes(ffi.buffer(sealed, size))

    def open(self, sealed: bytes, context: bytes, nonce: bytes) -> bytes | None:
        """Return the content, or None if it was not sealed with this key, nonce and context.

        Raises:
            ValueError: the nonce is not 24 bytes long.
        """
        _check_nonce(nonce)
        size = len(sealed) - _TAG_SIZE
        if size < 0:
            return None
        if _bound is None:
            return self._open_with_bindings(sealed, context, nonce)
        ffi, lib = _bound
        content = ffi.new("unsigned char[]", size)
        failed = lib.crypto_aead_xchacha20poly1305_ietf_decrypt(
            content, ffi.NULL, ffi.NULL, sealed, len(sealed), context, len(context), nonce, self._key
        )
        return None if failed else bytes(ffi.buffer(content, size))

    def _open_with_bindings(self, sealed: bytes, context: bytes, nonce: bytes) -> bytes | None:
        from nacl.bindings import crypto_aead_xchacha20poly1305_ietf_decrypt as decrypt
        from nacl.exceptions import CryptoError

        try:
            return decrypt(sealed, context, nonce, self._key)
        except CryptoError:
            return None


def _check_nonce(nonce: bytes) -> None:
    if len(nonce) != NONCE_SIZE:
        raise ValueError(f"a nonce has {NONCE_SIZE} bytes, not {len(nonce)}")


def new_key_pair() -> tuple[bytes, bytes]:
    """Return a public and a secret key for X25519, from libsodium's random source."""
    if _bound is None:
        from nacl.bindings import crypto_box_keypair

        return crypto_box_keypair()
    ffi, lib = _bound
    public = ffi.new("unsigned char[]", KEY_SIZE)
    secret = ffi.new("unsigned char[]", KEY_SIZE)
    lib.crypto_box_keypair(public, secret)
    return bytes(ffi.buffer(public, KEY_SIZE)), bytes(ffi.buffer(secret, KEY_SIZE))


def public_key_of(secret: bytes) -> bytes:
    """Return the public key for a secret key. Raises ValueError if the secret key is not 32 bytes long."""
    if len(secret) != KEY_SIZE:
        raise ValueError(f"a key has {KEY_SIZE} bytes, not {len(secret)}")
    if _bound is None:
        from nacl.bindings import crypto_scalarmult_base

        return crypto_scalarmult_base(secret)
    ffi, lib = _bound
    public = ffi.new("unsigned char[]", KEY_SIZE)
    lib.crypto_scalarmult_base(public, secret)
    return bytes(ffi.buffer(public, KEY_SIZE))


def shared_secret(secret: bytes, public: bytes) -> bytes | None:
    """Return the result of X25519; None if the public key has low order. Raises ValueError for a wrong size."""
    if len(secret) != KEY_SIZE or len(public) != KEY_SIZE:
        raise ValueError(f"a key has {KEY_SIZE} bytes")
    if _bound is None:
        from nacl.bindings import crypto_scalarmult
        from nacl.exceptions import CryptoError

        try:
            return crypto_scalarmult(secret, public)
        except CryptoError:
            return None
    ffi, lib = _bound
    shared = ffi.new("unsigned char[]", KEY_SIZE)
    failed = lib.crypto_scalarmult(shared, secret, public)
    return None if failed else bytes(ffi.buffer(shared, KEY_SIZE))


def signing_pair_of(seed: bytes) -> tuple[bytes, bytes]:
    """Return a public and a secret key for Ed25519. Raises ValueError if the seed is not 32 bytes long."""
    if len(seed) != KEY_SIZE:
        raise ValueError(f"a seed has {KEY_SIZE} bytes, not {len(seed)}")
    if _bound is None:
        from nacl.bindings import crypto_sign_seed_keypair

        return crypto_sign_seed_keypair(seed)
    ffi, lib = _bound
    public = ffi.new("unsigned char[]", KEY_SIZE)
    secret = ffi.new("unsigned char[]", 2 * KEY_SIZE)
    lib.crypto_sign_seed_keypair(public, secret, seed)
    return bytes(ffi.buffer(public, KEY_SIZE)), bytes(ffi.buffer(secret, 2 * KEY_SIZE))


_bound = bind("crypto_aead_xchacha20poly1305_ietf_encrypt", "crypto_scalarmult", "crypto_sign_seed_keypair")
