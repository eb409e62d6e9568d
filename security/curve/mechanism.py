"""Both ends of a CURVE connection (RFC 26, sections "Security Handshake" and "Message Commands").

::

    HELLO     version(2) zeros(72) C'(32)  nonce(8)  Box[zeros(64)](C'->S)
    WELCOME   nonce(16)  Box[S'(32) cookie(96)](S->C')
    INITIATE  cookie(96)  nonce(8)  Box[C(32) nonce(16) vouch(80) metadata](C'->S')    vouch: Box[C' S](C->S')
    READY     nonce(8)  Box[metadata](S'->C')
    MESSAGE   nonce(8)  Box[flags(1) payload]      flags: bit 0 more frames follow, bit 1 a command (as in libzmq)

C and S are the long-term keys, C' and S' the ephemeral keys of the connection. A box is its tag (16) and the
ciphertext. The zeros make HELLO larger than WELCOME, which prevents amplification attacks. Short nonces are counters
that never wrap.
"""

import os
from collections.abc import Callable, Mapping, Sequence
from typing import ClassVar, Final

from nacl.bindings import crypto_secretbox, crypto_secretbox_open
from nacl.exceptions import CryptoError

from covey.errors import HandshakeFailed, ProtocolError, StateError, Tampered

from ..commands import HELLO, INITIATE, READY, WELCOME, decode_metadata, encode_metadata, make_command
from ..handshake import CommandHandshake, PendingHandshakes
from ..mechanism import Sealing
from ..sodium import KEY_SIZE
from .boxes import (
    CONTENT_PADDING,
    CheckedBox,
    new_box,
    new_keypair,
    open_box,
    seal_box,
    shared_key,
)
from .keys import CurveKeys

_RandomBytes = Callable[[int], bytes]
"""Returns the given number of cryptographically random bytes."""

_SHORT_NONCE: Final = 8
"""Size of the counter that follows a 16-character prefix."""
_LONG_NONCE: Final = 16
"""Size of the random part that follows an 8-character prefix."""
_MAX_NONCE: Final = 0xFFFF_FFFF_FFFF_FFFF
_HELLO_START: Final = b"\x01\x00" + bytes(72)
_HELLO_PROOF: Final = bytes(64)
_HELLO_SIZE: Final = 194
_WELCOME_SIZE: Final = 160
_COOKIE_SIZE: Final = 96
_MIN_INITIATE_SIZE: Final = 248
_VOUCH_OFFSET: Final = KEY_SIZE + _LONG_NONCE
_METADATA_OFFSET: Final = _VOUCH_OFFSET + 80
_MIN_READY_SIZE: Final = 24
_MIN_MESSAGE_SIZE: Final = 33

_HEAD: Final = b"\x07MESSAGE"
_BOX: Final = len(_HEAD) + _SHORT_NONCE
_KNOWN_FLAGS: Final = 3
_PADDED_FLAGS: Final = tuple(bytes(CONTENT_PADDING) + bytes((flags,)) for flags in range(256))


class CurveMechanism(CommandHandshake):
    """One CURVE connection; the subclasses implement the client's and the server's handshake."""

    name: ClassVar[str] = "CURVE"
    sealing: ClassVar[Sealing] = Sealing.MESSAGE
    _prefixes: ClassVar[tuple[bytes, bytes]]
    """Prefixes of the nonces of the messages that we send and receive."""

    def __init__(self, random: _RandomBytes) -> None:
        super().__init__()
        self._random = random
        self._next = 1
        """Short nonce of the next command that we send."""
        self._last = -1
        """Short nonce of the last command that was accepted. The nonces must increase; gaps are allowed."""
        self._box: CheckedBox | None = None
        """Seals and opens messages once the handshake is complete."""

    # -- traffic

    def seal_all(
        self, flags: Sequence[int], payloads: Sequence[bytes], header: Callable[[int], bytes]
    ) -> bytearray:
        """Return the MESSAGE bodies of many frames, each after its `header`.

        The command name and the nonce replace the 16 bytes of padding in each box. Raises ProtocolError after 2^64 - 1
        commands, because the counter must not wrap.
        """
        if self._box is None:
            raise StateError("CURVE: the handshake is not complete")
        value = self._next
        prefix = self._prefixes[0]
        if value + len(payloads) - 1 > _MAX_NONCE:
            raise ProtocolError("this connection has exhausted its nonces")
        parts: list[bytes] = []
        regions: list[tuple[int, int, bytes]] = []
        at = 0
        for flag, payload in zip(flags, payloads, strict=True):
            size = len(payload) + _MIN_MESSAGE_SIZE
            head = header(size)
            at += len(head)
            parts += head, _PADDED_FLAGS[flag], payload
            regions.append((at, size, prefix + value.to_bytes(8, "big")))
            at += size
            value += 1
        self._next = value
        buffer = bytearray().join(parts)
        self._box.seal_in_place(buffer, regions)
        for start, _, nonce in regions:
            buffer[start : start + _BOX] = _HEAD + nonce[16:]
        return buffer

    def open_all(self, bodies: Sequence[bytes], flags: bytearray, payloads: list[bytes]) -> None:
        """Open MESSAGE bodies and append their flags and payloads, up to the first error.

        Raises Tampered if a body is not a MESSAGE, its nonce does not increase, or its box fails authentication.
        """
        if self._box is None:
            raise StateError("CURVE: the handshake is not complete")
        open_box = self._box.open
        prefix = self._prefixes[1]
        last = self._last.to_bytes(_SHORT_NONCE, "big") if self._last >= 0 else b""
        try:
            for body in bodies:
                if len(body) < _MIN_MESSAGE_SIZE or not body.startswith(_HEAD):
                    raise Tampered(f"CURVE: a frame of {len(body)} bytes that is not a MESSAGE")
                short = body[8:16]
                if short <= last:  # Equal-length big-endian nonces compare like the numbers they encode.
                    received = int.from_bytes(short, "big")
                    previous = int.from_bytes(last, "big")
                    raise Tampered(f"CURVE: nonce {received} after {previous}: a replay, or out of order")
                content = open_box(body, prefix + short)  # Name and nonce are as long as the padding.
                last = short
                flags.append(content[0] & _KNOWN_FLAGS)
                payloads.append(bytes(content[1:]))
        except CryptoError as error:
            raise Tampered("CURVE: a MESSAGE failed authentication: altered or injected") from error
        finally:
            if last:
                self._last = int.from_bytes(last, "big")

    # -- shared by client and server

    def _seal(self, content: bytes, prefix: bytes, key: bytes) -> bytes:
        """Return the next short nonce and `content` in a box."""
        if self._next > _MAX_NONCE:
            raise ProtocolError("this connection has exhausted its nonces")
        nonce = self._next.to_bytes(_SHORT_NONCE, "big")
        self._next += 1
        return nonce + seal_box(content, prefix + nonce, key)

    def _open(self, data: bytes, prefix: bytes, key: bytes) -> bytes:
        """Return the content of a box that follows its short nonce, which must be larger than the last one."""
        nonce = data[:_SHORT_NONCE]
        value = int.from_bytes(nonce, "big")
        if value <= self._last:
            raise ProtocolError(f"nonce {value} after {self._last}: a replay, or out of order")
        content = open_box(data[_SHORT_NONCE:], prefix + nonce, key)
        self._last = value
        return content

    def _begin_traffic(self, key: bytes) -> None:
        self._box = new_box(key)
        self._become_ready()


class CurveClientMechanism(CurveMechanism):
    """The client side. It needs the server's long-term public key and proves possession of its own."""

    _prefixes = (b"CurveZMQMESSAGEC", b"CurveZMQMESSAGES")

    def __init__(
        self,
        keys: CurveKeys,
        server_key: bytes,
        metadata: Mapping[str, bytes],
        *,
        random: _RandomBytes = os.urandom,
    ) -> None:
        super().__init__(random)
        self._keys = keys
        self._server_key = server_key
        self._metadata = encode_metadata(metadata)
        self._public, self._secret = new_keypair(random)
        proof = self._seal(_HELLO_PROOF, b"CurveZMQHELLO---", shared_key(server_key, self._secret))
        self._send(make_command(HELLO, _HELLO_START + self._public + proof))
        self._expect(WELCOME, self._receive_welcome)

    def _receive_welcome(self, data: bytes) -> None:
        if len(data) != _WELCOME_SIZE:
            raise HandshakeFailed(f"CURVE: WELCOME has {len(data)} bytes of data, not {_WELCOME_SIZE}")
        nonce = data[:_LONG_NONCE]
        box = data[_LONG_NONCE:]
        content = open_box(box, b"WELCOME-" + nonce, shared_key(self._server_key, self._secret))
        server_connection_key = content[:KEY_SIZE]
        cookie = content[KEY_SIZE:]
        key = shared_key(server_connection_key, self._secret)
        nonce = self._random(_LONG_NONCE)
        # RFC 26 seals the vouch from the client's long-term key to the server's *connection* key.
        vouch_key = shared_key(server_connection_key, self._keys.secret_bytes)
        vouch = seal_box(self._public + self._server_key, b"VOUCH---" + nonce, vouch_key)
        content = self._keys.public_bytes + nonce + vouch + self._metadata
        self._send(make_command(INITIATE, cookie + self._seal(content, b"CurveZMQINITIATE", key)))
        self._expect(READY, lambda ready: self._receive_ready(ready, key))

    def _receive_ready(self, data: bytes, key: bytes) -> None:
        if len(data) < _MIN_READY_SIZE:
            raise HandshakeFailed(
                f"CURVE: READY has {len(data)} bytes of data, at least {_MIN_READY_SIZE} needed"
            )
        self._add_peer_metadata(decode_metadata(self._open(data, b"CurveZMQREADY---", key)))
        self._begin_traffic(key)

    def _accepted(self) -> None:
        raise AssertionError("a CURVE client has no authenticator")  # pragma: no cover


class CurveServerMechanism(CurveMechanism):
    """The server side. It proves its identity to clients that know its public key, and verifies theirs.

    Between WELCOME and INITIATE, it stores nothing about the client except the cookie key. With
    `uses_authenticator`, an authenticator accepts or rejects the client's key. With `pending`, most HELLOs are shed
    while many handshakes fail.
    """

    _prefixes = (b"CurveZMQMESSAGES", b"CurveZMQMESSAGEC")

    def __init__(
        self,
        keys: CurveKeys,
        metadata: Mapping[str, bytes],
        *,
        uses_authenticator: bool,
        pending: PendingHandshakes | None = None,
        random: _RandomBytes = os.urandom,
    ) -> None:
        super().__init__(random)
        self._keys = keys
        self._metadata = encode_metadata(metadata)
        self._uses_authenticator = uses_authenticator
        self._pending = pending
        self._cookie_key = random(KEY_SIZE)
        self._key = b""
        self._expect(HELLO, self._receive_hello)

    def _receive_hello(self, data: bytes) -> None:
        if len(data) != _HELLO_SIZE or not data.startswith(_HELLO_START):
            raise HandshakeFailed(f"CURVE: a malformed HELLO of {len(data)} bytes")
        if self._pending is not None:
            if self._pending.should_shed():
                raise HandshakeFailed("CURVE: too many incomplete handshakes; the client must try again")
            self._pending.count_welcome()
        proof_at = len(_HELLO_START) + KEY_SIZE
        client_key = data[len(_HELLO_START) : proof_at]
        key = shared_key(client_key, self._keys.secret_bytes)
        if self._open(data[proof_at:], b"CurveZMQHELLO---", key) != _HELLO_PROOF:
            raise HandshakeFailed("CURVE: HELLO has no valid proof")
        public, secret = new_keypair(self._random)
        nonce = self._random(_LONG_NONCE)
        cookie = nonce + crypto_secretbox(client_key + secret, b"COOKIE--" + nonce, self._cookie_key)
        nonce = self._random(_LONG_NONCE)
        self._send(make_command(WELCOME, nonce + seal_box(public + cookie, b"WELCOME-" + nonce, key)))
        self._expect(INITIATE, self._receive_initiate)

    def _receive_initiate(self, data: bytes) -> None:
        if len(data) < _MIN_INITIATE_SIZE:
            raise HandshakeFailed(
                f"CURVE: INITIATE has {len(data)} bytes of data, at least {_MIN_INITIATE_SIZE} needed"
            )
        nonce = data[:_LONG_NONCE]
        box = data[_LONG_NONCE:_COOKIE_SIZE]
        try:
            cookie = crypto_secretbox_open(box, b"COOKIE--" + nonce, self._cookie_key)
        except CryptoError as error:
            raise HandshakeFailed("CURVE: a cookie that this connection did not issue") from error
        client_connection_key = cookie[:KEY_SIZE]
        secret = cookie[KEY_SIZE:]
        self._key = shared_key(client_connection_key, secret)
        content = self._open(data[_COOKIE_SIZE:], b"CurveZMQINITIATE", self._key)
        client_key = content[:KEY_SIZE]
        nonce = content[KEY_SIZE:_VOUCH_OFFSET]
        vouch_key = shared_key(client_key, secret)
        plaintext = open_box(content[_VOUCH_OFFSET:_METADATA_OFFSET], b"VOUCH---" + nonce, vouch_key)
        if plaintext != client_connection_key + self._keys.public_bytes:
            raise HandshakeFailed("CURVE: a vouch for another connection or server")
        properties = decode_metadata(content[_METADATA_OFFSET:])
        if self._pending is not None:
            self._pending.count_initiate()
        self._add_peer_metadata(properties)
        if self._uses_authenticator:
            self._request_verdict((client_key,))
        else:
            self._accepted()

    def _accepted(self) -> None:
        self._send(make_command(READY, self._seal(self._metadata, b"CurveZMQREADY---", self._key)))
        self._begin_traffic(self._key)
