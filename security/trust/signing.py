"""Signed documents: signatures, field encoding, and the ASCII armor used for mail and the clipboard.

Signatures are Ed25519. Each is bound to a purpose, so that it is invalid for any other. The text is::

    -----BEGIN COVEY JOIN REQUEST-----
    base64, 64 characters a line
    -----END COVEY JOIN REQUEST-----
"""

import base64
import hmac
import re
from abc import abstractmethod
from collections.abc import Callable
from itertools import pairwise
from typing import ClassVar, NoReturn, Self

from msgspec.structs import replace
from nacl import bindings
from nacl.exceptions import CryptoError

from covey.errors import KeyFileError, OptionError, ProtocolError
from covey.util.values import Value

from ..curve.keys import CurveKeys
from ..hkdf import expand, extract
from ..key_file import read_key_file
from ..sodium import signing_pair_of

SIGNATURE_SIZE = 64
"""Size of a signature, in bytes."""
SEED_SIZE = 32
_PUBLIC_KEY_SIZE = 32
ID_SIZE = 16
"""Size of a key id or certificate id, in bytes."""
_SALT = b"covey signing 1"
_MEMBER = b"member"
_CONTEXT = b"covey "


class Signer:
    """A signing key pair, derived from a seed of 32 random bytes. Raises OptionError if the seed has the wrong size."""

    __hash__ = None  # type: ignore[assignment]

    def __init__(self, seed: bytes) -> None:
        if len(seed) != SEED_SIZE:
            raise OptionError("seed", f"must have {SEED_SIZE} bytes; got {len(seed)}")
        self.seed = seed
        """The seed, 32 bytes, which is all that must be stored."""
        self.public_bytes, self._secret = signing_pair_of(seed)
        """The public key, 32 bytes."""

    @classmethod
    def of_member(cls, keys: CurveKeys) -> Self:
        """Return the signing key derived from a CURVE key pair, so that a member has only one secret.

        HKDF with SHA-256, salt `covey signing 1`, info `member`. The signatures and the public key
        reveal nothing about the CURVE key.
        """
        return cls(expand(extract(_SALT, keys.secret_bytes), _MEMBER, SEED_SIZE))

    def sign(self, purpose: str, message: bytes) -> bytes:
        """Return the signature, 64 bytes, over `covey `, purpose, NUL and message."""
        return bindings.crypto_sign(_signed_bytes(purpose, message), self._secret)[:SIGNATURE_SIZE]

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Signer):
            return NotImplemented
        return hmac.compare_digest(self.seed, other.seed)

    def __repr__(self) -> str:
        return f"Signer(public={self.public_bytes.hex()}, secret=...)"

    def __reduce__(self) -> NoReturn:
        raise TypeError("a signing key cannot be pickled; save it to a file")


def is_signed(public_key: bytes, signature: bytes, purpose: str, message: bytes) -> bool:
    """Whether a signature was made with the private key for `public_key` for this purpose. Never raises."""
    # PyNaCl passes a key of any size to libsodium, which would read past the end of a short one.
    if len(public_key) != _PUBLIC_KEY_SIZE or len(signature) != SIGNATURE_SIZE:
        return False
    try:
        bindings.crypto_sign_open(signature + _signed_bytes(purpose, message), public_key)
    except CryptoError:
        return False
    return True


def _signed_bytes(purpose: str, message: bytes) -> bytes:
    return _CONTEXT + purpose.encode("ascii") + b"\0" + message


_MAX_TEXT_LENGTH = 255


def text8(name: str, text: str) -> bytes:
    """Encode a string as a length byte and UTF-8. Raises OptionError if it is too long or not printable."""
    raw = text.encode("utf-8", "surrogatepass")
    if len(raw) > _MAX_TEXT_LENGTH or not text.isprintable():
        raise OptionError(
            name, f"must have at most {_MAX_TEXT_LENGTH} bytes, all printable; got {text[:40]!r}"
        )
    return bytes((len(raw),)) + raw


class Reader:
    """Reads the fields of a signed document in order. All methods raise ProtocolError if the document is malformed.

    The document begins with `magic` and has at most `max_size` bytes; `what` names it in error messages.
    """

    def __init__(self, data: bytes, what: str, magic: bytes, max_size: int) -> None:
        if len(data) > max_size:
            raise ProtocolError(f"{what} of {len(data)} bytes is too large")
        self._data = data
        self._what = what
        self._at = 0
        if self.take(len(magic)) != magic:
            raise ProtocolError(f"not {what}, or of an unknown version")

    def take(self, size: int) -> bytes:
        """Return the next `size` bytes."""
        end = self._at + size
        if end > len(self._data):
            raise ProtocolError(f"{self._what} is truncated")
        taken = self._data[self._at : end]
        self._at = end
        return taken

    def number(self, size: int) -> int:
        """Return an unsigned number of `size` bytes in network byte order."""
        return int.from_bytes(self.take(size), "big")

    def text(self) -> str:
        """Read a length-prefixed string, which must be printable UTF-8."""
        raw = self.take(self.number(1))
        try:
            text = raw.decode("utf-8")
        except UnicodeDecodeError:
            raise ProtocolError(f"{self._what} has a string that is not UTF-8") from None
        if not text.isprintable():
            raise ProtocolError(f"{self._what} has a string that is not printable")
        return text

    def ids(self, count: int) -> frozenset[bytes]:
        """Return ids of 16 bytes, which must be in ascending order."""
        raw = self.take(count * ID_SIZE)
        ids = [raw[at : at + ID_SIZE] for at in range(0, len(raw), ID_SIZE)]
        if any(low >= high for low, high in pairwise(ids)):
            raise ProtocolError(f"{self._what} has ids that are not in ascending order")
        return frozenset(ids)

    def end(self) -> tuple[bytes, bytes]:
        """Return all bytes read so far, and the signature over them, which must end the document."""
        body = self._data[: self._at]
        signature = self.take(SIGNATURE_SIZE)
        if self._at != len(self._data):
            raise ProtocolError(f"{self._what} has {len(self._data) - self._at} trailing bytes")
        return body, signature


class Document(Value, kw_only=True):
    """A signed document. Decoding does not check the signature: call `is_issued_by`."""

    purpose: ClassVar[str]
    """The purpose that the signature is bound to."""
    _hidden_fields: ClassVar = frozenset({"signature"})
    signature: bytes = b""
    """The signature over `body`."""

    @abstractmethod
    def body(self) -> bytes:
        """Return the signed bytes. Raises OptionError if a field has an invalid value."""

    def encode(self) -> bytes:
        """Return the encoded document with its signature."""
        return self.body() + self.signature

    def signed(self, signer: Signer) -> Self:
        """Return a signed copy."""
        return replace(self, signature=signer.sign(self.purpose, self.body()))

    def is_issued_by(self, public_key: bytes) -> bool:
        """Whether the owner of this Ed25519 public key signed it."""
        return is_signed(public_key, self.signature, self.purpose, self.body())


_LINE_LENGTH = 64
MAX_ARMORED = 1 << 22
"""Maximum length in characters. The largest document, a membership with a full revocation list, has two million."""
_BLOCK = r"-----BEGIN COVEY ([A-Z ]{1,40})-----([A-Za-z0-9+/=\s]*)-----END COVEY \1-----"


def enarmor(title: str, data: bytes) -> str:
    """Return `data` in ASCII armor; `title` is in upper case."""
    text = base64.b64encode(data).decode("ascii")
    lines = "\n".join(text[at : at + _LINE_LENGTH] for at in range(0, len(text), _LINE_LENGTH))
    return f"-----BEGIN COVEY {title}-----\n{lines}\n-----END COVEY {title}-----\n"


def find_armored(title: str, text: str) -> bytes | None:
    """Return the data in the first block with this title, or None. Raises ProtocolError if the block is damaged."""
    found = next((block for block in re.finditer(_BLOCK, text) if block.group(1) == title), None)
    return None if found is None else dearmor(title, found.group())


def read_document[Decoded](path: str, title: str, decode: Callable[[bytes], Decoded]) -> Decoded:
    """Return the decoded document from an armored file. Raises KeyFileError if it cannot be read or is malformed."""
    try:
        return decode(dearmor(title, read_key_file(path, secret=False, limit=MAX_ARMORED)))
    except ProtocolError as error:
        raise KeyFileError(path, str(error)) from error


def dearmor(title: str, text: str) -> bytes:
    """Return the data in the first armored block. Raises ProtocolError if it is missing, damaged or mistitled."""
    if len(text) > MAX_ARMORED:
        raise ProtocolError(f"a text of {len(text)} characters, longer than any COVEY {title}")
    found = re.search(_BLOCK, text)
    if found is None:
        raise ProtocolError(f"it has no complete COVEY {title}")
    if found.group(1) != title:
        raise ProtocolError(f"a COVEY {found.group(1)}, not a COVEY {title}")
    try:
        return base64.b64decode("".join(found.group(2).split()), validate=True)
    except ValueError:
        raise ProtocolError(f"a damaged COVEY {title}") from None
