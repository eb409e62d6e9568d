"""CURVE key pairs."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, NoReturn, Self

from covey.errors import KeyFileError, OptionError

from ..sodium import new_key_pair, public_key_of
from ..tracebacks import scrub_traceback
from ..z85 import encode_z85
from .certificate import PROTECTED_PATH, SECRET_PATH, decode_key, public_key_in, read_certificate, value_in
from .certificate import SECRET_SUFFIX as SECRET_SUFFIX
from .certificate import decode_public_key as decode_public_key
from .certificate import load_public_key as load_public_key

if TYPE_CHECKING:
    from ..passphrase import PassphraseSource


class CurveKeys:
    """A key pair for CURVE and NOISE.

    `CurveKeys.generate()` creates one. `save(path)` and `load(path)` use czmq's certificate files: `path` is public,
    and `path` + `_secret` is secret.

    Args:
        public: Z85 text (40 characters) or 32 bytes.
        secret: Z85 text (40 characters) or 32 bytes.

    Raises:
        OptionError: a key is malformed, or the keys do not match.
    """

    __slots__ = ("public_bytes", "secret_bytes")
    __hash__ = None  # type: ignore[assignment]

    public_bytes: bytes
    """The public key, 32 bytes."""
    secret_bytes: bytes
    """The secret key, 32 bytes."""

    @scrub_traceback
    def __init__(self, public: str | bytes, secret: str | bytes) -> None:
        self.public_bytes = decode_public_key("public", public)
        self.secret_bytes = decode_key("secret", secret)
        if public_key_of(self.secret_bytes) != self.public_bytes:
            raise OptionError("public", "does not belong to the secret key")

    @classmethod
    def generate(cls) -> Self:
        """Return a new key pair from the system's random source."""
        keys = cls.__new__(cls)  # This skips the check that the keys match.
        keys.public_bytes, keys.secret_bytes = new_key_pair()
        return keys

    @property
    def public(self) -> str:
        """The public key as Z85, 40 characters."""
        return encode_z85(self.public_bytes)

    @property
    def secret(self) -> str:
        """The secret key as Z85, 40 characters."""
        return encode_z85(self.secret_bytes)

    @classmethod
    @scrub_traceback
    def load(cls, path: str | os.PathLike[str], passphrase: PassphraseSource | None = None) -> Self:
        """Read a key pair from a czmq certificate.

        The file `path` + `_secret` has both keys; `path` may also name that file itself.

        Args:
            passphrase: called if the secret key is locked with a passphrase; with None, such a file is an error.

        Raises:
            KeyFileError: the file is missing, malformed or accessible to other users, or has no secret key.
            WrongPassphrase: the passphrase does not unlock the secret key.
        """
        name = os.fspath(path)
        if not name.endswith(SECRET_SUFFIX) and os.path.lexists(name + SECRET_SUFFIX):
            name += SECRET_SUFFIX
        create_command = ("covey", "keys", "new", name.removesuffix(SECRET_SUFFIX))
        values = read_certificate(name, secret=True, create_command=create_command)
        public = public_key_in(name, values)
        if SECRET_PATH not in values and PROTECTED_PATH in values:
            from .protection import recover_secret

            secret: str | bytes = recover_secret(name, public, values[PROTECTED_PATH], passphrase)
        else:
            secret = value_in(name, values, SECRET_PATH)
        try:
            return cls(public, secret)
        except OptionError as error:
            raise KeyFileError(name, f"key {error.name}: {error.reason}") from error

    @staticmethod
    def load_public(path: str | os.PathLike[str]) -> str:
        """Return the public key, Z85 text, in another user's public certificate.

        Raises:
            KeyFileError: the file is missing or malformed.
        """
        return encode_z85(load_public_key(path))

    @scrub_traceback
    def save(self, path: str | os.PathLike[str], *, overwrite: bool = False) -> None:
        """Write two certificates: the public one to `path`, and `path` + `_secret`, which only the owner can read.

        Raises:
            KeyFileError: one of them exists and `overwrite` is not set, or cannot be written.
        """
        from .protection import save_keys

        save_keys(self, path, {}, overwrite=overwrite)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, CurveKeys):
            return NotImplemented
        from hmac import compare_digest

        return compare_digest(self.secret_bytes, other.secret_bytes)

    def __repr__(self) -> str:
        return f"CurveKeys(public={self.public!r}, secret=...)"

    def __reduce__(self) -> NoReturn:
        raise TypeError("CurveKeys cannot be pickled; save them to a file")


def checked_keys(keys: CurveKeys) -> CurveKeys:
    """Return `keys`, or raise OptionError if it is not a `CurveKeys` (a common mistake is to pass a file name)."""
    if not isinstance(keys, CurveKeys):
        reason = f"must be a covey.CurveKeys, for example CurveKeys.load(FILE); got {type(keys).__name__}"
        raise OptionError("keys", reason)
    return keys
