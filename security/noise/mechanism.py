"""Both ends of a NOISE connection: the handshake, and then sealed traffic (`docs/internals/wire/noise.md`)."""

import hmac
from collections.abc import Callable, Mapping, Sequence
from typing import ClassVar

import msgspec

from covey.errors import HandshakeFailed, StateError

from ..commands import HELLO, INITIATE, READY, RETRY, WELCOME, decode_metadata, encode_metadata, make_command
from ..handshake import CommandHandshake, PendingHandshakes
from ..mechanism import BufferFactory, Sealing, new_buffer
from .ciphers import (
    COOKIE_SIZE,
    GATE_SIZE,
    HEADER_SIZE,
    OFFERS_AEGIS,
    RECORDS_PROPERTY,
    REKEY_INTERVAL,
    VERSION,
    Cipher,
    Suite,
    negotiate_record_cipher,
    record_cipher_from_reply,
    suite_by_codes,
)
from .handshakestate import PATTERNS, CipherState, HandshakeState, Pattern, StaticKey
from .records import NoiseOpener, NoiseSealer

_LABEL = b"covey NOISE gate 1"
_DIGEST = "sha256"


def gate_key(psk: bytes, server_key: bytes) -> bytes:
    """Return the 32-byte key of the gate, a cheap tag in HELLO (like WireGuard's mac1) that is checked first.

    It is derived from the psk or, without one, from the server's public key, so a client must know one of them. Other
    clients cost the server one hash and get no answer. In XX both are empty, and the gate only detects a damaged HELLO.
    """
    return hmac.digest(psk or server_key, _LABEL, _DIGEST)


def gate_tag(key: bytes, hello: bytes) -> bytes:
    """Return the tag, 16 bytes, for `hello`, the part of HELLO before the tag."""
    return hmac.digest(key, hello, _DIGEST)[:GATE_SIZE]


RandomBytes = Callable[[int], bytes]
"""Returns the given number of cryptographically random bytes."""
_PROLOGUE = b"covey NOISE"
"""The beginning of the handshake's prologue; HELLO's header follows."""


class NoiseMechanism(CommandHandshake):
    """One NOISE connection; the subclasses implement the client's and the server's handshake."""

    name: ClassVar[str] = "NOISE"
    sealing: ClassVar[Sealing] = Sealing.STREAM
    key_lifetime: ClassVar[float] = REKEY_INTERVAL

    def __init__(self, random: RandomBytes) -> None:
        super().__init__()
        self._random = random
        self._sealer: NoiseSealer | None = None
        self._opener: NoiseOpener | None = None
        self.remote_key: bytes = b""
        """The peer's authenticated public key, 32 bytes, once READY."""

    def seal_records(
        self, plaintext: Sequence[bytes], get_buffer: BufferFactory = new_buffer
    ) -> list[bytes | memoryview]:
        """Return buffers with the records of one flush, any length; see `NoiseSealer.seal`."""
        if self._sealer is None:
            raise StateError("NOISE: the handshake is not complete")
        return self._sealer.seal(plaintext, get_buffer)

    def open_records(
        self,
        data: bytes | bytearray | memoryview,
        opened: list[memoryview],
        get_buffer: BufferFactory = new_buffer,
    ) -> None:
        """Append to `opened` the contents of all records that `data` completes; see `NoiseOpener.open`."""
        if self._opener is None:
            raise StateError("NOISE: the handshake is not complete")
        self._opener.open(data, opened, get_buffer)

    def retire_key(self) -> None:
        """Replace the sending key before anything more is sealed."""
        if self._sealer is not None:
            self._sealer.retire_key()

    def _begin_traffic(self, sending: CipherState, receiving: CipherState, records: Cipher) -> None:
        sending.begin_records(records)
        receiving.begin_records(records)
        self._sealer = NoiseSealer(sending)
        self._opener = NoiseOpener(receiving)
        self._become_ready()


Verdict = Callable[[bytes, Mapping[str, bytes]], str]
"""Takes a peer's authenticated key and metadata; returns the reason to refuse it, or an empty string to accept."""
KeyCheck = Callable[[bytes], bool]
"""Returns whether to accept a server with this public key, 32 bytes."""


class _Plan(msgspec.Struct, frozen=True):
    def __repr__(self) -> str:
        return f"{type(self).__name__}(...)"  # Its fields include keys.


class ClientPlan(_Plan, frozen=True):
    """The settings for all connections of one NoiseClient."""

    pattern: Pattern
    suite: Suite
    static: StaticKey
    """Our long-term key pair."""
    server_key: bytes | None
    """The only server key that is accepted, or None."""
    psk: bytes
    """The pre-shared key; empty if the pattern has none."""
    is_trusted: KeyCheck | None
    """Decides whether to trust the server's key."""
    offers_aegis: bool
    """Whether to seal records with AEGIS if the server also has fast AEGIS."""
    verdict: Verdict | None = None
    """Accepts or rejects the server once its metadata has arrived."""


class NoiseClientMechanism(NoiseMechanism):
    """The client side, which reveals its own key only to a server that it has accepted."""

    starts_with_greeting: ClassVar[bool] = True

    def __init__(self, plan: ClientPlan, metadata: Mapping[str, bytes], *, random: RandomBytes) -> None:
        super().__init__(random)
        self._plan = plan
        offer = {RECORDS_PROPERTY: OFFERS_AEGIS} if plan.offers_aegis else {}
        self._metadata = encode_metadata({**metadata, **offer})
        header = bytes((VERSION, plan.pattern.code)) + plan.suite.codes
        known = plan.server_key if plan.pattern.knows_responder else None
        self._noise = HandshakeState(
            plan.pattern,
            plan.suite,
            plan.static,
            remote_static=known,
            psk=plan.psk,
            initiator=True,
            prologue=_PROLOGUE + header,
            random=random,
        )
        self._hello = header + self._noise.write_message()
        self._send_hello()

    def _send_hello(self, cookie: bytes = b"") -> None:
        known = self._plan.server_key if self._plan.pattern.knows_responder else None
        hello = self._hello + cookie
        key = gate_key(self._plan.psk, known or b"")
        self._send(make_command(HELLO, hello + gate_tag(key, hello)))
        self._expect(WELCOME, self._receive_welcome)

    def _dispatch(self, name: bytes, data: bytes) -> None:
        if name == RETRY and self._hello and len(data) == COOKIE_SIZE:
            self._send_hello(data)
            self._hello = b""  # A conforming server never repeats RETRY.
            return
        super()._dispatch(name, data)

    def _receive_welcome(self, data: bytes) -> None:
        self._hello = b""
        if self._noise.read_message(data):
            raise HandshakeFailed("NOISE: WELCOME has an unexpected payload")
        self._check_server(self._noise.remote_static or b"")
        if self._noise.is_complete:  # IK: the first sealed message proves that this HELLO was not a replay
            sending, receiving = self._noise.split()
            initiate = sending.encrypt(b"", self._metadata)
        else:
            initiate = self._noise.write_message(self._metadata)
            sending, receiving = self._noise.split()
        self._send(make_command(INITIATE, initiate))
        self._expect(READY, lambda ready: self._receive_ready(ready, sending, receiving))

    def _receive_ready(self, data: bytes, sending: CipherState, receiving: CipherState) -> None:
        properties = decode_metadata(receiving.decrypt(b"", data))
        records = self._plan.suite.records
        if self._plan.offers_aegis and RECORDS_PROPERTY in properties:
            records = record_cipher_from_reply(properties.pop(RECORDS_PROPERTY))
        self._add_peer_metadata(properties)
        self.remote_key = self._noise.remote_static or b""
        self._begin_traffic(sending, receiving, records)
        reason = self._plan.verdict(self.remote_key, self.peer_metadata) if self._plan.verdict else ""
        if reason:
            refused = HandshakeFailed(f"the server is refused: {reason}")
            refused.verdict = reason
            raise refused

    def _check_server(self, key: bytes) -> None:
        plan = self._plan
        if plan.server_key is not None and key != plan.server_key:
            raise HandshakeFailed("NOISE: the server has a different key than expected")
        if plan.is_trusted is not None and not plan.is_trusted(key):
            raise HandshakeFailed("NOISE: the server's key is not trusted")

    def _accepted(self) -> None:
        raise AssertionError("a NOISE client has no authenticator")  # pragma: no cover


class ServerPlan(_Plan, frozen=True):
    """The settings for all connections of one NoiseServer."""

    static: StaticKey
    """Our long-term key pair."""
    psk: bytes
    """The pre-shared key; empty to use patterns without one."""
    psks: Callable[[], Sequence[bytes]] | None = None
    """Returns the pre-shared keys that are valid now, if they can change."""
    pending: PendingHandshakes = msgspec.field(default_factory=PendingHandshakes)
    """Counts the handshakes that clients did not complete."""


class NoiseServerMechanism(NoiseMechanism):
    """The server side, which accepts a client once its last message proves that the handshake is not a replay.

    With `uses_authenticator`, an authenticator accepts or rejects the client's key.
    """

    def __init__(
        self,
        plan: ServerPlan,
        metadata: Mapping[str, bytes],
        *,
        uses_authenticator: bool,
        random: RandomBytes,
    ) -> None:
        super().__init__(random)
        self._plan = plan
        self._metadata = dict(metadata)
        self._uses_authenticator = uses_authenticator
        self._cookie = b""
        self._noise: HandshakeState | None = None
        self._ciphers: tuple[CipherState, CipherState] | None = None
        self._records: Cipher | None = None
        self._expect(HELLO, self._receive_hello)

    def _receive_hello(self, data: bytes) -> None:
        if len(data) < HEADER_SIZE + GATE_SIZE or data[0] != VERSION:
            raise HandshakeFailed("NOISE: a malformed HELLO, or another version")
        pattern, suite = self._parse_header(data)
        known = self._plan.static.public if pattern.knows_responder else b""
        psks = (self._plan.psk,) if self._plan.psks is None else self._plan.psks()
        hello = data[:-GATE_SIZE]
        tag = data[-GATE_SIZE:]
        for psk in psks:
            expected = gate_tag(gate_key(psk, known), hello)
            if hmac.compare_digest(expected, tag):
                break
        else:
            raise HandshakeFailed("NOISE: a HELLO from a client without the pre-shared key or our public key")
        message = self._fresh_message(hello[HEADER_SIZE:])
        if message is None:
            return
        self._records = suite.records
        noise = HandshakeState(
            pattern,
            suite,
            self._plan.static,
            psk=psk,
            initiator=False,
            prologue=_PROLOGUE + data[:HEADER_SIZE],
            random=self._random,
        )
        self._noise = noise
        if noise.read_message(message):
            raise HandshakeFailed("NOISE: HELLO has an unexpected payload")
        self._send(make_command(WELCOME, noise.write_message()))
        self._plan.pending.count_welcome()
        self._expect(INITIATE, lambda initiate: self._receive_initiate(initiate, noise, psk))

    def _fresh_message(self, message: bytes) -> bytes | None:
        """Return Noise's first message, or None if the client must first prove with RETRY that it is not a replay."""
        if self._cookie:
            if not hmac.compare_digest(message[-COOKIE_SIZE:], self._cookie):
                raise HandshakeFailed("NOISE: a HELLO that does not answer RETRY")
            return message[:-COOKIE_SIZE]
        if not self._plan.pending.is_overloaded:
            return message
        self._cookie = self._random(COOKIE_SIZE)
        self._send(make_command(RETRY, self._cookie))
        self._expect(HELLO, self._receive_hello)
        return None

    def _parse_header(self, data: bytes) -> tuple[Pattern, Suite]:
        pattern = PATTERNS.get(data[1])
        suite = suite_by_codes(data[2:HEADER_SIZE])
        if pattern is None or suite is None:
            raise HandshakeFailed("NOISE: a pattern, cipher or hash that is not supported here")
        if pattern.has_psk != bool(self._plan.psk):
            raise HandshakeFailed(f"NOISE: the pattern {pattern.name} is not accepted here")
        return pattern, suite

    def _receive_initiate(self, data: bytes, noise: HandshakeState, psk: bytes) -> None:
        if self._plan.psks is not None and psk not in self._plan.psks():
            raise HandshakeFailed("NOISE: the pre-shared key was replaced during the handshake")
        if noise.is_complete:
            receiving, sending = noise.split()
            payload = receiving.decrypt(b"", data)
        else:
            payload = noise.read_message(data)
            receiving, sending = noise.split()
        self._plan.pending.count_initiate()
        self._ciphers = receiving, sending
        self.remote_key = noise.remote_static or b""
        properties = decode_metadata(payload)
        if RECORDS_PROPERTY in properties:
            self._records = negotiate_record_cipher(properties.pop(RECORDS_PROPERTY))
            self._metadata[RECORDS_PROPERTY] = bytes((self._records.code,))
        self._add_peer_metadata(properties)
        if self._uses_authenticator:
            self._request_verdict((self.remote_key,))
        else:
            self._accepted()

    def _accepted(self) -> None:
        if self._ciphers is None or self._records is None:
            raise AssertionError("a verdict before INITIATE")  # pragma: no cover
        receiving, sending = self._ciphers
        self._send(make_command(READY, sending.encrypt(b"", encode_metadata(self._metadata))))
        self._begin_traffic(sending, receiving, self._records)
