"""NULL: no protection; both ends send their metadata (RFC 37, section "The NULL Security Mechanism")."""

from collections.abc import Mapping
from typing import ClassVar

from covey.util.marks import built_in

from .commands import READY, decode_metadata, encode_metadata, make_command
from .handshake import CommandHandshake
from .mechanism import Authenticator, MechanismState, describe_authenticator


@built_in
class Null:
    """Unprotected connections; an authenticator, if given, decides by address (RFC 27).

    Without an authenticator, ZAP is not consulted either, just as libzmq consults it only on sockets with a zap_domain.
    """

    __slots__ = ("authenticator",)

    mechanism = "NULL"
    as_server = False

    def __init__(self, authenticator: Authenticator | None = None) -> None:
        self.authenticator = authenticator

    def new_mechanism(self, metadata: Mapping[str, bytes]) -> NullMechanism:
        """Return a fresh mechanism that will send `metadata`."""
        return NullMechanism(metadata, uses_authenticator=self.authenticator is not None)

    def __repr__(self) -> str:
        return (
            "Null()" if self.authenticator is None else f"Null({describe_authenticator(self.authenticator)})"
        )


_MAX_EARLY_BYTES = 128 * 1024


class NullMechanism(CommandHandshake):
    """Both ends send READY without waiting for each other.

    With an authenticator, it begins in AUTHENTICATING and sends READY only after the verdict. The peer's READY
    may come before or after that. (If this end waited for it, two such ends would wait for each other.)
    """

    name: ClassVar[str] = "NULL"

    @property
    def max_early_bytes(self) -> int:
        """The buffer limit while the authenticator decides; libzmq sends messages as soon as it has our READY."""
        return _MAX_EARLY_BYTES

    def __init__(self, metadata: Mapping[str, bytes], *, uses_authenticator: bool) -> None:
        super().__init__()
        self._ready = make_command(READY, encode_metadata(metadata))
        self._peer_is_ready = False
        self._expect(READY, self._receive_ready)
        if uses_authenticator:
            self._request_verdict(())
        else:
            self._send(self._ready)

    def _receive_ready(self, data: bytes) -> None:
        self._add_peer_metadata(decode_metadata(data))
        self._peer_is_ready = True
        if self.state is MechanismState.EXCHANGING:
            self._become_ready()

    def _accepted(self) -> None:
        self._send(self._ready)
        if self._peer_is_ready:
            self._become_ready()
