"""The interface between security and transports: a mechanism is a sans-I/O handshake on command bodies.

ZMTP frames the commands of a mechanism. The mechanism itself takes and returns only *bodies*,
`name_length(1) name data`, so it can be tested with vectors alone and imports no transport.

A mechanism's lifecycle::

    EXCHANGING ◄──► AUTHENTICATING
         ├────────────────┴───────► READY
         └────────────────┴───────► FAILED     (the method that fails also raises)

While EXCHANGING, the connection alternates between `receive_command` and calling `next_command` until that returns
None. In AUTHENTICATING, it passes `authentication_request` to its authenticator, which may be slow, and calls
`authenticate` with the reply. It must handle three cases:

- NULL with an authenticator begins in AUTHENTICATING, so check `state` before the first byte;
- AUTHENTICATING may lead back to EXCHANGING (NULL, PLAIN), and commands may arrive meanwhile: pass them on;
- in READY and FAILED, `next_command` may still return one last body (READY, ERROR).
"""

import enum
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import ClassVar, Protocol

from msgspec import field

from covey.util.redaction import name_of
from covey.util.values import Value

BufferFactory = Callable[[int], memoryview]
"""Provides a scratch buffer of at least the given size for sealing one flush or opening one read. Its contents are
undefined, and it may be reused between calls.
"""


def new_buffer(size: int) -> memoryview:
    """Allocate a new scratch buffer."""
    return memoryview(bytearray(size))


class Sealing(enum.Enum):
    """How traffic is protected once the handshake is complete."""

    NONE = "none"
    """Frames are not encrypted (NULL, PLAIN)."""
    MESSAGE = "message"
    """Each frame is sealed separately, as in libzmq's CURVE."""
    STREAM = "stream"
    """All frames of one flush are sealed together in records (NOISE)."""


MAX_COMMAND_SIZE = 16 * 1024
"""Maximum size of a handshake command: twice that of a certificate, which is the largest part of the metadata."""


class MechanismState(enum.Enum):
    """The state of a handshake."""

    EXCHANGING = "exchanging"
    AUTHENTICATING = "authenticating"
    READY = "ready"
    FAILED = "failed"


class AuthenticationRequest(Value):
    """The input to an authenticator (RFC 27), filled in partly by the mechanism and partly by the connection."""

    _hidden_fields: ClassVar = frozenset({"credentials"})

    mechanism: str
    """NULL, PLAIN, CURVE or NOISE."""
    credentials: tuple[bytes, ...] = ()
    """PLAIN: user, password. CURVE and NOISE: the peer's authenticated 32-byte public key."""
    metadata: Mapping[str, bytes] = field(default_factory=dict)
    """Properties that the peer sent inside its (authenticated) handshake."""
    domain: str = ""
    """The socket's zap_domain."""
    address: str = ""
    """The peer's numeric address without port."""
    identity: bytes = b""
    """The accepting socket's own routing id (as in libzmq)."""


class AuthenticationReply(Value):
    """An authenticator's verdict (RFC 27): status 200 accepts; 300, 400 and 500 refuse."""

    status: int
    text: str = ""
    user_id: str = ""
    metadata: Mapping[str, bytes] = field(default_factory=dict)


class Authenticator(Protocol):
    """Decides who may connect."""

    def __call__(
        self, request: AuthenticationRequest, /
    ) -> AuthenticationReply | Awaitable[AuthenticationReply]:
        """Return the verdict, or an awaitable that yields it."""
        ...


def describe_authenticator(authenticator: Authenticator | None) -> str:
    """Return what a `repr` shows of an authenticator, without the passwords that it may contain."""
    return "None" if authenticator is None else f"<{name_of(authenticator)}>"


class Mechanism(ABC):
    """The handshake with one peer and the encryption of its traffic. Each connection gets a new instance."""

    name: ClassVar[str]
    """The name in the greeting: up to 20 ASCII characters."""
    sealing: ClassVar[Sealing] = Sealing.NONE
    key_lifetime: ClassVar[float] = 0.0
    """Interval in seconds at which the connection calls `retire_key`; 0 disables rekeying."""
    starts_with_greeting: ClassVar[bool] = False
    """Whether the first command is sent without waiting for the peer's greeting, which saves a round trip."""

    state: MechanismState
    peer_metadata: dict[str, bytes]
    """The peer's properties, complete in READY."""
    user_id: str
    """From the authenticator's reply; empty without an authenticator."""
    authentication_request: AuthenticationRequest | None
    """Set while AUTHENTICATING."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names that our greeting may carry. If `name` is empty, the peer's greeting selects one of them."""
        return (self.name,)

    def for_peer(self, name: str) -> Mechanism | None:
        """Return the mechanism to continue with if the peer's greeting has `name`, or None to refuse it."""
        return self if name == self.name else None

    @property
    def max_command_size(self) -> int:
        """The size limit for the peer's next command. Nothing longer is buffered before the peer is accepted."""
        return MAX_COMMAND_SIZE

    @property
    def max_early_bytes(self) -> int:
        """The buffer limit before the peer is accepted: one command, plus messages if the peer may send them early."""
        return 2 * self.max_command_size

    @abstractmethod
    def next_command(self) -> bytes | None:
        """Return the next handshake command body to send, or None."""

    @abstractmethod
    def receive_command(self, body: bytes) -> None:
        """Process a handshake command body.

        Raises:
            HandshakeFailed: the peer violated the protocol; send what `next_command` still returns, then close.
            PeerRefused: the peer sent ERROR.
        """

    def authenticate(self, reply: AuthenticationReply) -> None:
        """Apply the verdict on `authentication_request`.

        Raises:
            AuthenticationFailed: the verdict was not 200; send what `next_command` still returns (ERROR), then close.
            StateError: the state is not AUTHENTICATING.
        """
        raise AssertionError(f"{self.name} asked for no authentication")  # pragma: no cover

    def seal_all(
        self, flags: Sequence[int], payloads: Sequence[bytes], header: Callable[[int], bytes]
    ) -> bytes | bytearray:
        """Return the sealed bodies of many frames (Sealing.MESSAGE), concatenated.

        Flags are 1 if more frames follow and 2 for a command. `header` returns the frame header for a body of the
        given size.
        """
        raise AssertionError(f"{self.name} does not seal messages")  # pragma: no cover

    def open_all(self, bodies: Sequence[bytes], flags: bytearray, payloads: list[bytes]) -> None:
        """Open sealed frame bodies (Sealing.MESSAGE) and append the flags and the payload of each.

        Raises:
            ProtocolError: a body cannot be opened or is a replay; those before it have been appended.
        """
        raise AssertionError(f"{self.name} does not open messages")  # pragma: no cover

    def seal(self, flags: int, payload: bytes) -> bytes:
        """Return the sealed body of one frame."""
        return bytes(self.seal_all((flags,), (payload,), _no_header))

    def open(self, body: bytes) -> tuple[int, bytes]:
        """Return (flags, payload) of one sealed frame body. Raises ProtocolError if it is forged or replayed."""
        flags = bytearray()
        payloads = list[bytes]()
        self.open_all((body,), flags, payloads)
        return flags[0], payloads[0]

    def seal_records(
        self, plaintext: Sequence[bytes], get_buffer: BufferFactory = new_buffer
    ) -> list[bytes | memoryview]:
        """Return buffers with the ciphertext of one flush (Sealing.STREAM), record framing included.

        If a `memoryview` is returned, it points into the buffer from `get_buffer` and is the only buffer.
        """
        raise AssertionError(f"{self.name} does not seal records")  # pragma: no cover

    def open_records(
        self,
        data: bytes | bytearray | memoryview,
        opened: list[memoryview],
        get_buffer: BufferFactory = new_buffer,
    ) -> None:
        """Decrypt all records that `data` completes (Sealing.STREAM), and append the plaintext to `opened`.

        The plaintext is one contiguous view of the buffer from `get_buffer`.

        Raises:
            ProtocolError: a record cannot be opened; the contents before it have been appended.
        """
        raise AssertionError(f"{self.name} does not open records")  # pragma: no cover

    def retire_key(self) -> None:
        """Replace the sending key (Sealing.STREAM). The connection calls this every `key_lifetime` seconds."""
        raise AssertionError(f"{self.name} does not replace keys")  # pragma: no cover


def _no_header(_size: int) -> bytes:
    return b""


class Security(Protocol):
    """A socket's `security=` argument: creates a mechanism for each connection."""

    @property
    def mechanism(self) -> str:
        """The mechanism's name in the greeting."""
        ...

    @property
    def as_server(self) -> bool:
        """Whether this end is the server of the handshake."""
        ...

    @property
    def authenticator(self) -> Authenticator | None:
        """Decides which peers to accept; with None, every peer that completes the handshake is accepted."""
        ...

    def new_mechanism(self, metadata: Mapping[str, bytes]) -> Mechanism:
        """Return a new mechanism that will send `metadata` (Socket-Type, Identity, ...) to the peer."""
        ...
