"""Logic common to all handshakes: one expected command at a time, refusals, and the authenticator's verdict."""

from abc import abstractmethod
from collections.abc import Callable
from typing import Final

from covey.errors import AuthenticationFailed, HandshakeFailed, PeerRefused, ProtocolError, StateError

from .commands import ERROR, HELLO, WELCOME, decode_error, encode_error, printable, split_command
from .mechanism import (
    MAX_COMMAND_SIZE,
    AuthenticationReply,
    AuthenticationRequest,
    Mechanism,
    MechanismState,
)
from .tracebacks import scrub_traceback

ACCEPTED = 200
"""The only status that accepts a peer (RFC 27)."""
_TEMPORARY_FAILURE = 300
"""Temporary failure: no ERROR is sent, so that the peer retries (libzmq's reading of RFC 27)."""
_PERMANENT_FAILURES = (400, 500)
"""Permanent failure: the peer receives ERROR with this status."""

_WITHOUT_METADATA = (HELLO, WELCOME)
_MAX_SIZE_WITHOUT_METADATA = 1024
"""Maximum size of a command without metadata. The largest, PLAIN's HELLO, has at most 518 bytes."""

_Handler = Callable[[bytes], None]


class CommandHandshake(Mechanism):
    """A mechanism that awaits at most one thing at a time: a specific command, or the authenticator's verdict.

    Subclasses set the next command with `_expect`, queue bodies with `_send`, request a verdict with `_request_verdict`
    and end with `_become_ready`.
    """

    def __init__(self) -> None:
        self.state = MechanismState.EXCHANGING
        self.peer_metadata = {}
        self.user_id = ""
        self.authentication_request = None
        self._outgoing: list[bytes] = []
        self._expected = b""
        self._handler: _Handler | None = None

    @property
    def max_command_size(self) -> int:
        """The size limit for the peer's next command, which is small for commands that carry no metadata."""
        return _MAX_SIZE_WITHOUT_METADATA if self._expected in _WITHOUT_METADATA else MAX_COMMAND_SIZE

    def next_command(self) -> bytes | None:
        """Return the next handshake command body to send, or None."""
        return self._outgoing.pop(0) if self._outgoing else None

    @scrub_traceback
    def receive_command(self, body: bytes) -> None:
        """Process a handshake command body; see `Mechanism`."""
        try:
            self._dispatch(*split_command(body))
        except HandshakeFailed:
            self._fail()
            raise
        except ProtocolError as error:
            self._fail()
            reason = str(error)
            named = reason if reason.startswith(f"{self.name}:") else f"{self.name}: {reason}"
            raise HandshakeFailed(named) from error

    def authenticate(self, reply: AuthenticationReply) -> None:
        """Apply the verdict on `authentication_request`; see `Mechanism`."""
        if self.state is not MechanismState.AUTHENTICATING:
            raise StateError(f"{self.name} is not waiting for a verdict")
        self.authentication_request = None
        if reply.status != ACCEPTED:
            self._fail()
            if reply.status != _TEMPORARY_FAILURE:
                status = reply.status if reply.status in _PERMANENT_FAILURES else _PERMANENT_FAILURES[-1]
                self._send(encode_error(str(status)))
            refused = AuthenticationFailed(f"{self.name}: refused, {reply.status} {reply.text}".rstrip())
            refused.verdict = reply.text
            refused.status = reply.status
            raise refused
        self.state = MechanismState.EXCHANGING
        self.user_id = reply.user_id
        # The authenticator's properties take precedence over the peer's own, as in libzmq.
        self.peer_metadata.update(reply.metadata)
        self._accepted()

    @abstractmethod
    def _accepted(self) -> None:
        """Continue the handshake after a verdict of 200."""

    def _send(self, body: bytes) -> None:
        self._outgoing.append(body)

    def _expect(self, name: bytes, handler: _Handler) -> None:
        self._expected = name
        self._handler = handler

    def _request_verdict(self, credentials: tuple[bytes, ...]) -> None:
        self.state = MechanismState.AUTHENTICATING
        self.authentication_request = AuthenticationRequest(
            self.name, credentials, metadata=dict(self.peer_metadata)
        )

    def _add_peer_metadata(self, properties: dict[str, bytes]) -> None:
        """Add the peer's own properties; existing ones take precedence."""
        for name, value in properties.items():
            self.peer_metadata.setdefault(name, value)

    def _become_ready(self) -> None:
        self.state = MechanismState.READY
        self._handler = None

    def _dispatch(self, name: bytes, data: bytes) -> None:
        if self.state in (MechanismState.READY, MechanismState.FAILED):
            raise HandshakeFailed(f"{self.name}: {printable(name)} after the handshake ended")
        if name == ERROR:
            reason = decode_error(data)
            self._fail()
            raise PeerRefused(reason)
        handler = self._handler
        if handler is None or name != self._expected:
            expected = self._expected.decode("ascii") if handler is not None else "nothing"
            raise HandshakeFailed(f"{self.name}: expected {expected}, got {printable(name)}")
        self._handler = None
        handler(data)

    def _fail(self) -> None:
        self.state = MechanismState.FAILED
        self.authentication_request = None
        self._handler = None
        self._outgoing.clear()


PENDING_HANDSHAKE_LIMIT: Final = 64
"""Once this many WELCOMEs have gone unanswered, NOISE clients must answer a RETRY first."""
_SHED_RATIO = 16


class PendingHandshakes:
    """Counts the clients of one server that have not answered WELCOME with INITIATE."""

    def __init__(self) -> None:
        self._count = 0.0

    @property
    def is_overloaded(self) -> bool:
        """Whether a client must first prove that its HELLO is not a replay."""
        return self._count >= PENDING_HANDSHAKE_LIMIT

    def should_shed(self) -> bool:
        """Whether to drop a HELLO whose sender cannot answer RETRY. Under overload, only one in 17 is processed."""
        if not self.is_overloaded:
            return False
        self._count -= 1 / _SHED_RATIO
        return True

    def count_welcome(self) -> None:
        """Count a WELCOME that was sent."""
        self._count = min(self._count + 1, 2 * PENDING_HANDSHAKE_LIMIT)

    def count_initiate(self) -> None:
        """Count an INITIATE that was received."""
        self._count = max(self._count - 2, 0)
