"""The `security=` arguments that protect a socket's connections with CURVE, compatible with libzmq (RFC 25, RFC 26)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from covey.errors import HandshakeFailed, OptionError
from covey.util.marks import built_in

from ..handshake import PendingHandshakes
from ..mechanism import describe_authenticator
from .certificate import decode_public_key
from .keys import CurveKeys, checked_keys

if TYPE_CHECKING:
    from ..mechanism import Authenticator
    from .mechanism import CurveClientMechanism, CurveServerMechanism


class CurveClient:
    """The client side of CURVE-encrypted connections.

    ::

        async with covey.Push(security=covey.CurveClient(keys, server_key)) as results:
            await results.connect("tcp://kitchen:5558")

    Args:
        keys: our key pair.
        server_key: the server's public key, Z85 text or 32 bytes.

    Raises:
        OptionError: `server_key` is not a valid public key, or `keys` are not `CurveKeys`.
    """

    __slots__ = ("_new", "keys", "server_key")

    mechanism = "CURVE"
    as_server = False
    authenticator = None

    def __init__(self, keys: CurveKeys, server_key: str | bytes) -> None:
        # Load the crypto library now, so that the first handshake does not stall on the import.
        from .boxes import shared_key
        from .mechanism import CurveClientMechanism

        self._new: type[CurveClientMechanism] = CurveClientMechanism
        self.keys = checked_keys(keys)
        self.server_key = decode_public_key("server_key", server_key)
        try:
            shared_key(self.server_key, keys.secret_bytes)
        except HandshakeFailed as error:
            raise OptionError("server_key", "not a CURVE public key") from error

    def new_mechanism(self, metadata: Mapping[str, bytes]) -> CurveClientMechanism:
        """Return a fresh mechanism that will send `metadata`, sealed."""
        return self._new(self.keys, self.server_key, metadata)

    def __repr__(self) -> str:
        return f"CurveClient({self.keys!r}, server_key={self.server_key.hex()})"


@built_in
class CurveServer:
    """The server side of CURVE-encrypted connections.

    ::

        clients = covey.CertificateDirectory("clients")
        async with covey.Pull(security=covey.CurveServer(keys, authenticator=clients)) as results:
            await results.bind("tcp://*:5558")

    Args:
        keys: our key pair.
        authenticator: accepts or rejects a client by its public key (the request's one credential, 32 bytes):
            `CertificateDirectory`, or `Asking` with a function of your own. With None, every client that has our public
            key is accepted.

    Raises:
        OptionError: `keys` are not `CurveKeys`.
    """

    __slots__ = ("_new", "authenticator", "keys")

    mechanism = "CURVE"
    as_server = True

    def __init__(self, keys: CurveKeys, authenticator: Authenticator | None = None) -> None:
        # Load the crypto library now, so that the first handshake does not stall on the import.
        from .mechanism import CurveServerMechanism

        self._new: type[CurveServerMechanism] = CurveServerMechanism
        self.keys = checked_keys(keys)
        self.authenticator = authenticator

    def new_mechanism(self, metadata: Mapping[str, bytes]) -> CurveServerMechanism:
        """Return a fresh mechanism that will send `metadata`, sealed."""
        return self._new(self.keys, metadata, uses_authenticator=self.authenticator is not None)

    def __repr__(self) -> str:
        return f"CurveServer({self.keys!r}, authenticator={describe_authenticator(self.authenticator)})"


@built_in
class GuestServer(CurveServer):
    """Accepts programs that use libzmq as guests of a mesh, on the ports where its members use NOISE.

    NOISE clients must send a proof before the server does any expensive work, which libzmq cannot do. So while many
    handshakes are incomplete, most new ones are rejected unread, and libzmq retries on its own.
    """

    def __init__(self, keys: CurveKeys, authenticator: Authenticator) -> None:
        super().__init__(keys, authenticator)
        self._pending = PendingHandshakes()

    def new_mechanism(self, metadata: Mapping[str, bytes]) -> CurveServerMechanism:
        """Return a fresh mechanism that will send `metadata`, sealed."""
        return self._new(self.keys, metadata, uses_authenticator=True, pending=self._pending)
