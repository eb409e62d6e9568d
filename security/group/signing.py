"""The senders' signatures: Ed25519, from the `cryptography` package."""

from __future__ import annotations

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey


class Ed25519Signer:
    """Signs with a new key pair."""

    def __init__(self) -> None:
        self._private = Ed25519PrivateKey.generate()
        self.public = self._private.public_key().public_bytes_raw()
        """The verifying key, 32 bytes."""

    def sign(self, statement: bytes) -> bytes:
        """Return the signature, 64 bytes."""
        return self._private.sign(statement)


def verify(verifying_key: bytes, signature: bytes, statement: bytes) -> bool:
    """Return whether `signature` of `statement` was made with the private key for `verifying_key`."""
    try:
        Ed25519PublicKey.from_public_bytes(verifying_key).verify(signature, statement)
    except (InvalidSignature, ValueError):
        return False
    return True
