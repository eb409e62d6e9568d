"""CURVE certificate files, compatible with czmq and pyzmq.

covey's extensions to the format are in `protection.py`.
"""

import os
from collections.abc import Sequence
from typing import Protocol

from covey.errors import KeyFileError, OptionError

from ..key_file import read_key_file
from ..sodium import KEY_SIZE
from ..z85 import decode_z85, is_canonical_key
from ..zpl import parse_zpl

_TEXT_SIZE = 40
SECRET_SUFFIX = "_secret"
"""As in czmq's zcert and pyzmq, the file NAME has the public key, and NAME_secret has both keys."""
_PUBLIC_PATH = "curve/public-key"
"""The paths of the keys in a certificate."""
SECRET_PATH = "curve/secret-key"
PROTECTED_PATH = "curve/kept-secret"
"""Replaces the secret key if the key is locked with a passphrase, or in the system's key store."""
_MARK = "-key"
"""A string that occurs in every certificate with a key."""


class KeyPair(Protocol):
    """The part of `CurveKeys` that certificates store."""

    public_bytes: bytes
    secret_bytes: bytes

    @property
    def public(self) -> str:
        """The public key as Z85."""

    @property
    def secret(self) -> str:
        """The secret key as Z85."""


def load_public_key(path: str | os.PathLike[str]) -> bytes:
    """Return the public key, 32 bytes, of a certificate file. Raises KeyFileError if it is missing or malformed."""
    name = os.fspath(path)
    return public_key_in(name, read_certificate(name, secret=False))


def public_key_in(name: str, values: dict[str, str]) -> bytes:
    """Return the public key from a parsed certificate. Raises KeyFileError if there is none."""
    try:
        return decode_public_key("public", value_in(name, values, _PUBLIC_PATH))
    except OptionError as error:
        raise KeyFileError(name, f"key {error.name}: {error.reason}") from error


def decode_key(name: str, key: str | bytes) -> bytes:
    """Return the 32 bytes of a key, given as 32 bytes or as Z85 (text or bytes, with or without a NUL at the end).

    Raises OptionError if it is neither. The message does not show the key.
    """
    if isinstance(key, bytes) and len(key) == KEY_SIZE:
        return key
    nul = "\0" if isinstance(key, str) else b"\0"
    text = key[:-1] if len(key) == _TEXT_SIZE + 1 and key[-1:] == nul else key
    if len(text) != _TEXT_SIZE:
        raise OptionError(
            name, f"a key must have {KEY_SIZE} bytes or {_TEXT_SIZE} characters of Z85, not {len(text)}"
        )
    try:
        return decode_z85(text)
    except ValueError as error:
        raise OptionError(name, str(error)) from error


def decode_public_key(name: str, key: str | bytes) -> bytes:
    """Decode a public key like `decode_key`, but refuse an encoding that is not canonical (see `is_canonical_key`)."""
    decoded = decode_key(name, key)
    if not is_canonical_key(decoded):
        raise OptionError(name, "not a public key, or in an encoding that is not accepted")
    return decoded


def read_certificate(
    path: str | os.PathLike[str], *, secret: bool, create_command: Sequence[str] = ()
) -> dict[str, str]:
    """Return the values of a certificate file by path, such as `metadata/name`.

    `create_command` is the command line that creates such a file, shown in the error if the file is missing. Raises
    KeyFileError if the file is missing, malformed or, with `secret`, accessible to other users.
    """
    name = os.fspath(path)
    try:
        return parse_zpl(read_key_file(name, secret=secret, create_command=create_command, mark=_MARK))
    except ValueError as error:
        raise KeyFileError(name, f"not a certificate: {error}") from error


def value_in(name: str, values: dict[str, str], path: str) -> str:
    """Return the value at `path` of a certificate file. Raises KeyFileError if there is none."""
    value = values.get(path)
    if value is None:
        raise KeyFileError(name, f"not a certificate: no {path}")
    return value
