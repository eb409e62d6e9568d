"""The keys of one generation of sealed multicast. A chain value derives both them and the next generation."""

from struct import Struct
from typing import Final

from ..hkdf import expand

VERSION: Final = 1
SIGNED: Final = 1
"""Flag of a record whose content ends with a signature."""
HEADER: Final = Struct(">BB8sQ")
"""Version and cipher, flags, key id, number."""
KEY_ID_SIZE: Final = 8
TAG_SIZE: Final = 16
SIGNATURE_SIZE: Final = 64
OVERHEAD: Final = HEADER.size + TAG_SIZE
"""Per-record overhead in bytes, excluding the signature."""

CHAIN_SIZE: Final = 32
EPOCH_SIZE: Final = 8

_LABEL = b"covey sealed multicast 1"
_KEY_SIZE = 32
_SALT_SIZE = 12


class Generation:
    """Seals and opens records. The previous generation cannot be computed from this one.

    `chain` has 32 bytes; `cipher` is 1 for ChaCha20-Poly1305 and 2 for AES-256-GCM.
    """

    def __init__(self, chain: bytes, cipher: int, group: bytes) -> None:
        from ..noise.ciphers import aead_by_code

        info = _LABEL + b" keys" + bytes((cipher,)) + group
        keys = expand(chain, info, _KEY_SIZE + _SALT_SIZE + KEY_ID_SIZE)
        aead = aead_by_code(cipher, keys[:_KEY_SIZE])
        self._encrypt = aead.encrypt
        self._decrypt = aead.decrypt
        self._salt = int.from_bytes(keys[_KEY_SIZE : _KEY_SIZE + _SALT_SIZE], "big")
        self._group = group
        self.chain = chain
        self.cipher = cipher
        self.key_id = keys[-KEY_ID_SIZE:]
        """Identifies the keys in a record, 8 bytes; reveals nothing to programs without the keys."""

    def next(self) -> Generation:
        """Ratchet forward to the next generation."""
        return Generation(expand(self.chain, _LABEL + b" next", CHAIN_SIZE), self.cipher, self._group)

    def header(self, number: int, *, is_signed: bool) -> bytes:
        """Return the header of a record."""
        return HEADER.pack(VERSION << 4 | self.cipher, SIGNED if is_signed else 0, self.key_id, number)

    def seal(self, header: bytes, number: int, content: bytes) -> bytes:
        """Return a record; each `number` may be used only once."""
        return header + self._encrypt((self._salt ^ number).to_bytes(_SALT_SIZE, "big"), content, header)

    def open(self, record: bytes, number: int) -> bytes:
        """Return a record's content. Raises one of `tag_errors` if the key, number or data is wrong."""
        nonce = (self._salt ^ number).to_bytes(_SALT_SIZE, "big")
        return self._decrypt(nonce, memoryview(record)[HEADER.size :], record[: HEADER.size])
