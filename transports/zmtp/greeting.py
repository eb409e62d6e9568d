"""The ZMTP 3.x greeting: the first 64 bytes in each direction.

::

    0      FF                         9      7F
    1..8   padding (ignored)          10     major   11  minor
    12..31 mechanism, NUL padded      32     as-server (libzmq always sends 0)
    33..63 zero

Spec: RFC 37, section "Version Negotiation".
"""

from covey.errors import HandshakeFailed
from covey.util.values import Value

from .constants import GREETING_SIZE, SIGNATURE_SIZE

_SIGNATURE = b"\xff\x00\x00\x00\x00\x00\x00\x00\x01\x7f"
MECHANISM_END = 32
"""Offset of the end of the mechanism's name, which is padded with NUL."""


class ForeignProtocol(HandshakeFailed):
    """The peer does not speak ZMTP.

    Attributes:
        first_bytes: what it sent in place of the signature.
    """

    first_bytes = b""


class Greeting(Value):
    """The fields of a greeting."""

    mechanism: str
    """NULL, PLAIN, CURVE, NOISE: up to 20 bytes of ASCII."""
    as_server: bool = False
    major: int = 3
    minor: int = 1

    def encode(self) -> bytes:
        """Return the 64 bytes."""
        head = _SIGNATURE + bytes((self.major, self.minor)) + self.mechanism.encode().ljust(20, b"\0")
        # Like libzmq, we always send as-server 0: options determine which end is the server.
        return head.ljust(GREETING_SIZE, b"\0")

    @classmethod
    def decode(cls, data: bytes) -> Greeting:
        """Decode 64 bytes.

        Raises:
            HandshakeFailed: the data is not a ZMTP 3 greeting.
        """
        check_signature(data)
        name = data[SIGNATURE_SIZE + 2 : MECHANISM_END].rstrip(b"\0")
        try:
            mechanism = name.decode("ascii")
        except UnicodeDecodeError:
            raise HandshakeFailed("the peer's greeting names a mechanism that is not ASCII") from None
        return cls(mechanism, as_server=bool(data[32]), major=data[10], minor=data[11])


def may_be_signature(data: bytes) -> bool:
    """Whether the bytes that have arrived, at least one, match the start of a ZMTP signature."""
    if data[0] != 0xFF:
        return False
    return len(data) < SIGNATURE_SIZE or bool(data[9] & 1)


def check_signature(data: bytes) -> None:
    """Validate as much of the signature as has arrived.

    Raises:
        ForeignProtocol: the peer does not speak ZMTP.
    """
    if not may_be_signature(data):
        error = ForeignProtocol("the peer does not speak ZMTP: its first bytes are not a signature")
        error.first_bytes = data[:SIGNATURE_SIZE]
        raise error
