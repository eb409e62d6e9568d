import pytest

from covey.errors import HandshakeFailed, OptionError
from covey.security.mechanism import (
    AuthenticationReply,
    AuthenticationRequest,
    Mechanism,
    Security,
)
from covey.security.mesh_trust import MeshTrust
from covey.security.secret import Secret
from tests.security.helpers import are_ready, run_handshake

SECRET = Secret.generate()
DEALER = {"Socket-Type": b"DEALER", "Identity": b"\x01" + bytes(16)}
ROUTER = {"Socket-Type": b"ROUTER"}


def member(mesh: str = "lab", secret: Secret = SECRET) -> MeshTrust:
    return MeshTrust(secret, mesh)


def server_of(trust: MeshTrust) -> Security:
    return trust._noise_server(trust)


def mechanism_of(security: Security, name: str, metadata: dict[str, bytes]) -> Mechanism:
    """Return the mechanism `name` that a `Security` creates."""
    chosen = security.new_mechanism(metadata).for_peer(name)
    assert chosen is not None
    return chosen


def meet(client: Security, server: Security) -> tuple[Mechanism, Mechanism]:
    """Run a handshake between a client and a server; the server's own authenticator decides."""

    def verdict(request: AuthenticationRequest) -> AuthenticationReply:
        assert server.authenticator is not None
        reply = server.authenticator(request)
        assert isinstance(reply, AuthenticationReply)
        return reply

    one, two = mechanism_of(client, "NOISE", DEALER), mechanism_of(server, "NOISE", ROUTER)
    run_handshake(one, two, verdict)
    return one, two


def test_members_connect_without_knowing_each_others_keys() -> None:
    alice, bob = member(), member()
    one, two = meet(alice.client_security(bob.keys.public_bytes), server_of(bob))
    assert are_ready(one, two)
    assert two.user_id == alice.keys.public
    assert {name: two.peer_metadata[name] for name in DEALER} == DEALER


@pytest.mark.promise("members")
@pytest.mark.parametrize("outsider", [member("lab2"), member(secret=Secret.generate())])
def test_other_meshes_and_secrets_are_kept_out(outsider: MeshTrust) -> None:
    bob = member()
    with pytest.raises(HandshakeFailed):
        meet(outsider.client_security(bob.keys.public_bytes), server_of(bob))
    with pytest.raises(HandshakeFailed):
        meet(bob.client_security(outsider.keys.public_bytes), server_of(outsider))


@pytest.mark.promise("guests")
def test_members_use_only_noise() -> None:
    alice, bob = member(), member()
    assert alice.client_security(bob.keys.public_bytes).new_mechanism(DEALER).names == ("NOISE",)
    server = server_of(bob).new_mechanism(ROUTER)
    assert server.names == ("NOISE",)
    assert server.for_peer("CURVE") is None


def test_noise_accepts_only_the_expected_server() -> None:
    alice, bob, carol = member(), member(), member()
    with pytest.raises(HandshakeFailed, match="a different key than expected"):
        meet(alice.client_security(carol.keys.public_bytes), server_of(bob))


def test_a_server_key_must_be_a_valid_public_key() -> None:
    with pytest.raises(OptionError):
        member().client_security(bytes(32))


def test_hides_its_secrets() -> None:
    trust = member()
    for thing in (trust, server_of(trust), trust.client_security(trust.keys.public_bytes)):
        assert trust.keys.secret not in repr(thing)
