"""Certificate files with metadata. The secret key is in the clear, passphrase-protected, or in the key store."""

import enum
import os
from collections.abc import Mapping

from covey.errors import KeyFileError, OptionError
from covey.util.values import Value

from ..key_file import write_key_file
from ..os_key_store import IN_KEY_STORE, fetch_secret, store_secret
from ..passphrase import (
    DEFAULT_COST,
    Cost,
    PassphraseSource,
    WrongPassphrase,
    is_locked,
    lock,
    obtain_passphrase,
    unlock,
)
from ..tracebacks import scrub_traceback
from ..z85 import encode_z85
from .certificate import PROTECTED_PATH, SECRET_SUFFIX, KeyPair, public_key_in, read_certificate

_BANNER = "#   ZeroMQ CURVE **{}** Certificate, made by covey\n#   {}\n\n"
_PUBLIC_ADVICE = "Exchange it over a channel that you trust, or verify its fingerprint afterwards."
_SECRET_ADVICE = "DO NOT PROVIDE THIS FILE TO OTHER USERS nor change its permissions."
_QUOTES = frozenset("\"'#")


class Protection(enum.Enum):
    """How the secret key is stored."""

    CLEAR = "clear"
    """Unencrypted in the file, which only its owner can read."""
    PASSPHRASE = "passphrase"
    KEY_STORE = "keyring"
    """In the operating system's key store."""
    NONE = "public"
    """There is no secret key: this is another user's certificate."""


class KeyInfo(Value):
    """The details of a key pair that can be read without unlocking its secret key."""

    path: str
    public_key: bytes
    protection: Protection
    metadata: Mapping[str, str]
    """`name`, `created` and other entries of the certificate."""


@scrub_traceback
def save_keys(
    keys: KeyPair,
    path: str | os.PathLike[str],
    metadata: Mapping[str, str],
    *,
    passphrase: bytes | None = None,
    in_key_store: bool = False,
    overwrite: bool = False,
    cost: Cost = DEFAULT_COST,
) -> None:
    """Write both certificates: the public one to `path`, and `path` + `_secret`, which only the owner can read.

    Both contain the metadata, such as `name`. The secret key is stored in the clear, encrypted with a passphrase, or in
    the system's key store.

    Raises KeyFileError if a file exists, or cannot be written. Raises OptionError if the metadata cannot be represented
    in ZPL, the passphrase is empty, or there is no key store.
    """
    name = os.fspath(path)
    if not overwrite and os.path.lexists(name):
        raise KeyFileError(name, "already exists; not overwritten")
    if in_key_store:
        store_secret(keys.public, keys.secret)
        line = f'kept-secret = "{IN_KEY_STORE}"'
    elif passphrase is not None:
        line = f'kept-secret = "{lock(keys.secret_bytes, passphrase, keys.public_bytes, cost)}"'
    else:
        line = f'secret-key = "{keys.secret}"'
    body = _body(keys.public_bytes, metadata)
    private = _BANNER.format("Secret", _SECRET_ADVICE) + body + f"    {line}\n"
    write_key_file(name + SECRET_SUFFIX, private, secret=True, overwrite=overwrite)
    public = public_text(keys.public_bytes, metadata)
    write_key_file(name, public, secret=False, overwrite=overwrite)


def public_text(public_key: bytes, metadata: Mapping[str, str]) -> str:
    """Return the public certificate. Raises OptionError if the metadata cannot be represented in ZPL."""
    return _BANNER.format("Public", _PUBLIC_ADVICE) + _body(public_key, metadata)


def describe(path: str | os.PathLike[str], *, is_public: bool = False) -> KeyInfo:
    """Describe the key pair at `path` without unlocking its secret key.

    With `is_public`, only the public certificate is read. Raises KeyFileError if a file is missing or malformed, or
    other users can access the secret one.
    """
    name = os.fspath(path).removesuffix(SECRET_SUFFIX)
    has_secret = not is_public and os.path.lexists(name + SECRET_SUFFIX)
    values = read_certificate(name + SECRET_SUFFIX if has_secret else name, secret=has_secret)
    section = "metadata/"
    metadata = {key.removeprefix(section): value for key, value in values.items() if key.startswith(section)}
    stored = values.get(PROTECTED_PATH)
    if not has_secret:
        protection = Protection.NONE
    elif stored is None:
        protection = Protection.CLEAR
    elif stored == IN_KEY_STORE:
        protection = Protection.KEY_STORE
    else:
        protection = Protection.PASSPHRASE
    return KeyInfo(name, public_key_in(name, values), protection, metadata)


def _body(public_key: bytes, metadata: Mapping[str, str]) -> str:
    for key, value in metadata.items():
        if not value.isprintable() or _QUOTES.intersection(value):
            raise OptionError(
                key, f"must have printable characters, no quotes and no '#'; got {value[:40]!r}"
            )
    lines = "".join(f'    {key} = "{value}"\n' for key, value in metadata.items())
    return f'metadata\n{lines}curve\n    public-key = "{encode_z85(public_key)}"\n'


def recover_secret(
    path: str, public_key: bytes, kept: str, passphrase: PassphraseSource | None
) -> str | bytes:
    """Recover the secret key from `kept`, the placeholder stored in the file at `path`."""
    if kept == IN_KEY_STORE:
        return fetch_secret(path, encode_z85(public_key))
    if not is_locked(kept):
        raise KeyFileError(path, "its secret is stored in a way that this version does not support")
    phrase = obtain_passphrase(passphrase, path)
    try:
        return unlock(kept, phrase, public_key, path)
    except WrongPassphrase:
        raise
    except OptionError as error:
        raise KeyFileError(path, f"its secret {error.reason}") from None
