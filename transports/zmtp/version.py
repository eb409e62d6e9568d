"""Detects the peer's version of ZMTP and adapts our greeting to it.

The first ten bytes are valid in every version: a signature in 2.0 and 3.x, and in 1.0 the header of a long frame with
our identity. So they are sent first; the rest depends on the peer's bytes::

    peer's bytes                    it speaks    we continue with
    first is not FF, or 9 is even   1.0          our identity's body
    byte 10 (revision) is 0 or 1    1.0 or 2.0   03, socket type, identity frame
    byte 10 is 2 or more            3.x          03, the rest of the greeting

Older versions are accepted only on unsecured connections: 1.0 and 2.0 have no mechanisms, so an attacker who could
force them could bypass all security.

Spec: RFC 37 section "Backwards Interoperability", RFC 15, RFC 13.
"""

from covey.errors import HandshakeFailed
from covey.util.values import Value

from .constants import GREETING_SIZE, SIGNATURE_SIZE, SOCKET_TYPE_NUMBERS
from .frames import encode_frame_header
from .greeting import MECHANISM_END, Greeting, check_signature, may_be_signature
from .legacy import encode_v1

_LEGACY_GREETING_SIZE = 12  # signature, revision, socket type
_VERSION_END = 12  # signature, major, minor
_TYPE_NAMES = {number: name for name, number in SOCKET_TYPE_NUMBERS.items()}


class PeerVersion(Value):
    """The detected version of the other end."""

    major: int
    """1, 2 or 3."""
    consumed: int
    """Size of its greeting in bytes."""
    greeting: Greeting | None = None
    """The peer's greeting, if it speaks ZMTP 3."""
    socket_type: str = ""
    """The socket type of a legacy peer, from its number; empty if unknown."""


class VersionExchange:
    """The exchange of greetings, for all versions.

    Args:
        greeting: our greeting.
        choice: mechanisms from which the peer's greeting selects one. If there are any, we send our greeting only up to
            the mechanism until we have the peer's. A peer that names another mechanism does not get the rest, so that
            libzmq retries; a later attempt may be accepted.
        socket_type: our socket type, for legacy peers.
        identity: our identity, for legacy peers.
        may_downgrade: whether legacy peers are accepted.
    """

    __slots__ = ("_choice", "_greeting", "_identity", "_may_downgrade", "_sent", "_socket_type")

    def __init__(
        self,
        greeting: Greeting,
        socket_type: str,
        identity: bytes,
        *,
        may_downgrade: bool,
        choice: tuple[str, ...] = (),
    ) -> None:
        size = (len(identity) + 1).to_bytes(8)
        self._greeting = b"\xff" + size + greeting.encode()[9:]
        self._choice = choice
        self._socket_type = socket_type
        self._identity = identity
        self._may_downgrade = may_downgrade and not choice and socket_type in SOCKET_TYPE_NUMBERS
        self._sent = 0

    def begin(self) -> bytes:
        """Return the bytes to send before any have arrived from the peer."""
        if self._may_downgrade:
            return self._send_to(SIGNATURE_SIZE)
        return self._send_to(_VERSION_END if self._choice else GREETING_SIZE)

    def _send_to(self, end: int) -> bytes:
        begin = self._sent
        self._sent = max(self._sent, end)
        return self._greeting[begin : self._sent]

    def receive(self, early: bytes) -> tuple[bytes, PeerVersion | None]:
        """Return (bytes to send, the peer's version or None), given all bytes that have arrived so far.

        Raises:
            HandshakeFailed: not ZMTP, or a version that is not accepted here.
        """
        if not early:
            return b"", None
        if not self._may_downgrade:
            check_signature(early[:SIGNATURE_SIZE])
        elif not may_be_signature(early):
            return self._identity, PeerVersion(1, 0)
        if len(early) < SIGNATURE_SIZE:
            return b"", None
        out = self._send_to(SIGNATURE_SIZE + 1)
        if len(early) == SIGNATURE_SIZE:
            return out, None
        if early[SIGNATURE_SIZE] > 1:
            if self._choice and len(early) < MECHANISM_END:
                return out, None
            return out + self._remaining_greeting(early), _version_3(early)
        if not self._may_downgrade:
            raise HandshakeFailed(f"the peer speaks ZMTP revision {early[SIGNATURE_SIZE]}, which is too old")
        return self._receive_legacy(early, out)

    def _remaining_greeting(self, early: bytes) -> bytes:
        """Return the rest of our greeting."""
        if self._choice and self._sent < GREETING_SIZE:
            wanted = early[_VERSION_END:MECHANISM_END]
            if wanted.rstrip(b"\0") not in [name.encode() for name in self._choice]:
                return b""
            self._greeting = self._greeting[:_VERSION_END] + wanted + self._greeting[MECHANISM_END:]
        return self._send_to(GREETING_SIZE)

    def _receive_legacy(self, early: bytes, out: bytes) -> tuple[bytes, PeerVersion | None]:
        major = early[SIGNATURE_SIZE] + 1
        if self._sent < _LEGACY_GREETING_SIZE:
            self._sent = _LEGACY_GREETING_SIZE
            out += bytes((SOCKET_TYPE_NUMBERS[self._socket_type],))
            if major == 1:
                out += encode_v1([self._identity])[0]
            else:
                out += encode_frame_header(len(self._identity)) + self._identity
        if len(early) < _LEGACY_GREETING_SIZE:
            return out, None
        name = _TYPE_NAMES.get(early[SIGNATURE_SIZE + 1], "")
        return out, PeerVersion(major, _LEGACY_GREETING_SIZE, socket_type=name)


def _version_3(early: bytes) -> PeerVersion | None:
    if len(early) < GREETING_SIZE:
        return None
    return PeerVersion(3, GREETING_SIZE, Greeting.decode(early[:GREETING_SIZE]))
