"""The events that a ZMTP connection reports, other than messages."""

from collections.abc import Mapping

from covey.errors import HandshakeFailed
from covey.security.mechanism import AuthenticationRequest
from covey.util.values import Value


class PeerProperties(Value):
    """The properties of a peer after the handshake."""

    socket_type: str
    """Empty if the peer did not send it."""
    identity: bytes
    """Its routing id; empty if it has none."""
    mechanism: str
    user_id: str
    minor: int
    """The minor version of ZMTP 3."""
    metadata: Mapping[str, bytes]
    """The metadata from the peer and the authenticator, and `Peer-Address`, without the port as in libzmq."""
    address: str = ""
    """Its address, such as `host:port`; set by the link."""
    major: int = 3
    """The major version of ZMTP: 1, 2 or 3."""
    everybody: bool = False
    """Whether the peer is a multicast address, which receives every message regardless of subscriptions."""
    largest: int = 0
    """Maximum size in bytes of a message and its group together, 0 for no limit."""
    waits: bool = False
    """Whether sending waits for the slowest receiver, instead of dropping messages."""


class AuthenticationNeeded(Value):
    """The authenticator must decide; answer with `Connection.authenticate`."""

    request: AuthenticationRequest


class HandshakeDone(Value):
    """The handshake is complete: messages can be sent and received."""

    properties: PeerProperties


ConnectionEvent = AuthenticationNeeded | HandshakeDone


class WrongListener(HandshakeFailed):
    """The connection was meant for another listener, such as the previous owner of the port."""
