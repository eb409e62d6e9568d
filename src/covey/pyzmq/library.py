"""Functions and constants of libzmq itself."""

from typing import Final

from covey.security.curve.keys import CurveKeys
from covey.security.sodium import public_key_of
from covey.security.z85 import decode_z85, encode_z85

IPC_PATH_MAX_LEN: Final = 107
"""Maximum length of the path in an `ipc://` endpoint."""
PYZMQ_DRAFT_API: Final = False
"""Whether libzmq's draft socket types are available."""


def zmq_version_info() -> tuple[int, int, int]:
    """Return the version of libzmq that covey emulates."""
    return (4, 3, 5)


def has(capability: str) -> bool:
    """Return whether a transport or mechanism is available."""
    return capability in ("ipc", "curve", "tipc", "pgm")


def curve_keypair() -> tuple[bytes, bytes]:
    """Return a new public and secret key in Z85."""
    keys = CurveKeys.generate()
    return keys.public.encode(), keys.secret.encode()


def curve_public(secret_key: bytes | str) -> bytes:
    """Return the public key for a secret key, both in Z85.

    Raises:
        ValueError: the text is not a key.
    """
    if len(secret_key) != 40:
        raise ValueError("secret key must be a 40 byte z85 encoded string")
    return encode_z85(public_key_of(decode_z85(secret_key))).encode()
