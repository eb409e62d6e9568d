"""Passphrase-protected secrets: Argon2id and XChaCha20-Poly1305 (`docs/internals/wire/key-files.md`).

::

    argon2id$operations$KiB$salt$sealed        salt: 16 bytes, sealed: nonce(24) ciphertext tag(16), in hex
"""

import os
from collections.abc import Callable
from typing import Final

from covey.errors import KeyFileError, OptionError, ResourceError
from covey.util.values import Value

from .tracebacks import scrub_traceback

PassphraseSource = Callable[[str], bytes]
"""Returns the passphrase for the given path. It is called only when a passphrase is needed."""

_SCHEME = "argon2id"
_SALT_SIZE = 16
_NONCE_SIZE = 24
_TAG_SIZE = 16
_KEY_SIZE = 32
_MAX_OPERATIONS = 16
_MAX_KIB = 1 << 20
"""Files that require more than 1 GiB are refused, to prevent memory exhaustion."""


class WrongPassphrase(OptionError):
    """The passphrase is wrong, or the file was modified."""

    def __init__(self, path: str) -> None:
        super().__init__("passphrase", f"does not open {path}; it is wrong, or the file was changed")


class Cost(Value):
    """The time and memory cost of trying one passphrase."""

    operations: int = 3
    kib: int = 65_536


DEFAULT_COST: Final = Cost()
"""RFC 9106's choice for machines with little memory: three passes over 64 MiB, about 0.2 s."""


def is_locked(text: str) -> bool:
    """Whether a string looks like a passphrase-protected secret."""
    return text.startswith(f"{_SCHEME}$")


@scrub_traceback
def lock(content: bytes, passphrase: bytes, context: bytes, cost: Cost = DEFAULT_COST) -> str:
    """Return `content` sealed under a passphrase, bound to `context`, which must be given again to open it.

    Raises OptionError if the passphrase is empty. Raises ResourceError if there is not enough memory.
    """
    from nacl.bindings import crypto_aead_xchacha20poly1305_ietf_encrypt

    if not passphrase:
        raise OptionError("passphrase", "is empty")
    salt = os.urandom(_SALT_SIZE)
    nonce = os.urandom(_NONCE_SIZE)
    key = _key(passphrase, salt, cost)
    sealed = nonce + crypto_aead_xchacha20poly1305_ietf_encrypt(content, context, nonce, key)
    return "$".join((_SCHEME, str(cost.operations), str(cost.kib), salt.hex(), sealed.hex()))


def first_line(text: bytes) -> bytes:
    """Return the passphrase in the first line of `text`. Raises OptionError if it is empty."""
    line = text.partition(b"\n")[0].removesuffix(b"\r")
    if not line:
        raise OptionError("passphrase", "is empty; it is read from the first line")
    return line


def read_passphrase(path: str) -> bytes:
    """Return the passphrase in the first line of a file, which only its owner may read."""
    from .key_file import read_key_file

    return first_line(read_key_file(path, secret=True).encode())


def obtain_passphrase(passphrase: PassphraseSource | None, path: str) -> bytes:
    """Return the passphrase for the file at `path`.

    Raises KeyFileError if no passphrase source was given, and OptionError if it is not a function returning bytes.
    """
    if passphrase is None:
        raise KeyFileError(path, "is protected by a passphrase, and none was given")
    given = passphrase(path) if callable(passphrase) else None
    if not isinstance(given, bytes):
        raise OptionError(
            "passphrase", "must be a function that returns bytes, for example lambda path: getpass().encode()"
        )
    return given


@scrub_traceback
def unlock(text: str, passphrase: bytes, context: bytes, path: str) -> bytes:
    """Decrypt a locked secret; `path` names its file in error messages.

    Raises WrongPassphrase if decryption fails, ResourceError if there is not enough memory, and OptionError if the text
    was not produced by `lock` or requires more than 1 GiB.
    """
    from nacl.bindings import crypto_aead_xchacha20poly1305_ietf_decrypt
    from nacl.exceptions import CryptoError

    cost, salt, sealed = _parse(text)
    key = _key(passphrase, salt, cost)
    try:
        return crypto_aead_xchacha20poly1305_ietf_decrypt(
            sealed[_NONCE_SIZE:], context, sealed[:_NONCE_SIZE], key
        )
    except CryptoError:
        raise WrongPassphrase(path) from None


def _parse(text: str) -> tuple[Cost, bytes, bytes]:
    try:
        scheme, operations, kib, salt_hex, sealed_hex = text.split("$")
        cost = Cost(int(operations), int(kib))
        salt = bytes.fromhex(salt_hex)
        sealed = bytes.fromhex(sealed_hex)
    except ValueError:
        raise OptionError("secret", "is damaged: it does not have the form of a locked secret") from None
    is_cost_supported = 1 <= cost.operations <= _MAX_OPERATIONS and 8 <= cost.kib <= _MAX_KIB
    if scheme != _SCHEME or not is_cost_supported:
        raise OptionError("secret", "is locked in a way that this version does not support")
    if len(salt) != _SALT_SIZE or len(sealed) < _NONCE_SIZE + _TAG_SIZE:
        raise OptionError("secret", "is damaged: it is too short")
    return cost, salt, sealed


def _key(passphrase: bytes, salt: bytes, cost: Cost) -> bytes:
    from nacl.exceptions import RuntimeError as SodiumFailed
    from nacl.pwhash import argon2id

    try:
        return argon2id.kdf(_KEY_SIZE, passphrase, salt, opslimit=cost.operations, memlimit=cost.kib << 10)
    except MemoryError, SodiumFailed:
        mib = max(cost.kib >> 10, 1)
        raise ResourceError("memory", f"a passphrase needs {mib} MiB of free memory") from None
