"""NaCl's boxes (X25519, XSalsa20, Poly1305), with the library's errors mapped to covey's."""

from collections.abc import Callable
from typing import Any, Final

from nacl.bindings import (
    crypto_box_afternm,
    crypto_box_beforenm,
    crypto_box_open_afternm,
    crypto_scalarmult_base,
)
from nacl.exceptions import CryptoError

from covey.errors import HandshakeFailed

from ..sodium import KEY_SIZE, bind
from ..z85 import is_canonical_key

CONTENT_PADDING: Final = 32
"""Number of zero bytes that precede the plaintext. Sealing yields 16 zeros, the tag and the ciphertext."""
BOX_PADDING: Final = 16
"""Number of padding bytes before the tag and ciphertext. NaCl expects zeros, but libsodium neither reads nor
authenticates them. The plaintext is preceded by twice as many.
"""
_MIN_BUFFER_SIZE: Final = 2048
_MAX_BUFFER_SIZE: Final = 128 * 1024  # larger buffers are not reused


def new_keypair(random: Callable[[int], bytes]) -> tuple[bytes, bytes]:
    """Return a new (public, secret) key pair, 32 bytes each."""
    secret = random(KEY_SIZE)
    return crypto_scalarmult_base(secret), secret


def shared_key(public: bytes, secret: bytes) -> bytes:
    """Return the key that both ends of a box compute, 32 bytes.

    Raises HandshakeFailed if the public key is not canonically encoded, or is of low order, which would let anyone
    compute the result.
    """
    if not is_canonical_key(public):
        raise HandshakeFailed("CURVE: a public key with a non-canonical encoding")
    try:
        return crypto_box_beforenm(public, secret)
    except CryptoError as error:
        raise HandshakeFailed("CURVE: a low-order public key") from error


def seal_box(content: bytes, nonce: bytes, key: bytes) -> bytes:
    """Return `content` sealed under a shared key: tag (16) and ciphertext; the nonce has 24 bytes."""
    return crypto_box_afternm(content, nonce, key)


def open_box(box: bytes, nonce: bytes, key: bytes) -> bytes:
    """Decrypt `box`. Raises HandshakeFailed if it was sealed with another key, altered or truncated."""
    try:
        return crypto_box_open_afternm(box, nonce, key)
    except CryptoError as error:
        raise HandshakeFailed("CURVE: a box failed authentication") from error


class CheckedBox:
    """Seals and opens many frames with one 32-byte key, using PyNaCl's public functions."""

    def __init__(self, key: bytes) -> None:
        self._key = key

    def seal_in_place(self, buffer: bytearray, regions: list[tuple[int, int, bytes]]) -> None:
        """Seal the parts of `buffer` at (start, size, nonce). Each begins with 32 zeros, which `size` includes.

        Sealing replaces those zeros with 16 undefined bytes and the tag.
        """
        for start, size, nonce in regions:
            content = bytes(buffer[start + CONTENT_PADDING : start + size])
            buffer[start + BOX_PADDING : start + size] = crypto_box_afternm(content, nonce, self._key)

    def open(self, padded: bytes, nonce: bytes) -> bytes | memoryview:
        """Decrypt a box that follows 16 padding bytes. The result is valid until the next call.

        Raises CryptoError if the box was altered.
        """
        return crypto_box_open_afternm(padded[BOX_PADDING:], nonce, self._key)


class BufferedBox(CheckedBox):
    """Like `CheckedBox`, but calls libsodium directly: it seals in place and opens into a reusable buffer.

    PyNaCl's functions check, pad, allocate and slice in each call, which costs more than the cipher for small messages.
    """

    def __init__(self, key: bytes) -> None:
        super().__init__(key)
        self._size = 0

    def seal_in_place(self, buffer: bytearray, regions: list[tuple[int, int, bytes]]) -> None:
        """Seal parts of `buffer`; see `CheckedBox`."""
        base = _ffi.from_buffer(buffer)
        key = self._key
        seal = _seal
        for start, size, nonce in regions:
            at = base + start
            seal(at, at, size, nonce, key)  # This cannot fail for 32 bytes or more.

    def open(self, padded: bytes, nonce: bytes) -> bytes | memoryview:
        """Return the content of a box; see `CheckedBox`."""
        size = len(padded)
        if size > self._size:
            self._grow(size)
        if _open(self._pointer, padded, size, nonce, self._key):
            raise CryptoError("a box failed authentication")
        return self._view[CONTENT_PADDING:size]

    def _grow(self, size: int) -> None:
        self._size = max(_MIN_BUFFER_SIZE, size)
        buffer = bytearray(self._size)
        self._view = memoryview(buffer)
        self._pointer = _ffi.from_buffer(buffer)
        if size > _MAX_BUFFER_SIZE:
            self._size = 0  # The next call allocates a new one.


_lib: Any
_ffi: Any
_ffi, _lib = bind("crypto_box_afternm", "crypto_box_open_afternm") or (None, None)
_seal: Any = getattr(_lib, "crypto_box_afternm", None)
_open: Any = getattr(_lib, "crypto_box_open_afternm", None)


def new_box(key: bytes) -> CheckedBox:
    """Return the fastest available box implementation."""
    return CheckedBox(key) if _ffi is None else BufferedBox(key)
