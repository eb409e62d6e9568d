"""The senders' signatures: Ed25519, from libsodium."""

import os

from nacl.bindings import crypto_sign, crypto_sign_open
from nacl.exceptions import CryptoError

from ..sodium import KEY_SIZE, signing_pair_of

_SIGNATURE_SIZE = 64


class Ed25519Signer:
    """Signs with a new key pair.

    Attributes:
        public: the verifying key, 32 bytes.
    """

    def __init__(self) -> None:
        self.public, self._private = signing_pair_of(os.urandom(KEY_SIZE))

    def sign(self, statement: bytes) -> bytes:
        """Return the signature, 64 bytes."""
        return crypto_sign(statement, self._private)[:_SIGNATURE_SIZE]


def verify(verifying_key: bytes, signature: bytes, statement: bytes) -> bool:
    """Return whether `signature` of `statement` was made with the private key for `verifying_key`."""
    if len(verifying_key) != KEY_SIZE or len(signature) != _SIGNATURE_SIZE:
        return False  # libsodium would read past the end of a short key.
    try:
        crypto_sign_open(signature + statement, verifying_key)
    except CryptoError:
        return False
    return True
