import pytest

from covey.errors import HandshakeFailed
from covey.security.choice import ServerChoice
from covey.security.curve.keys import CurveKeys
from covey.security.curve.security import CurveServer
from covey.security.mechanism import Security
from covey.security.noise.security import NoiseServer
from tests.security.helpers import accept, drain

SERVER, CLIENT = CurveKeys.generate(), CurveKeys.generate()


def servers() -> ServerChoice:
    return ServerChoice(NoiseServer(SERVER), CurveServer(SERVER))


def test_it_implements_security_and_hides_its_secrets() -> None:
    security: Security = servers()
    assert (security.mechanism, security.as_server) == ("NOISE", True)
    assert SERVER.secret not in repr(security)


def test_the_server_uses_the_mechanism_that_the_client_names() -> None:
    for name in ("NOISE", "CURVE"):
        chosen = servers().new_mechanism({}).for_peer(name)
        assert chosen is not None
        assert chosen.name == name
    assert servers().new_mechanism({}).for_peer("NULL") is None


def test_the_second_mechanism_is_offered_only_when_enabled() -> None:
    offered = [False, True]
    server = ServerChoice(NoiseServer(SERVER), CurveServer(SERVER), offers_second=lambda: offered.pop())
    assert server.new_mechanism({}).names == ("NOISE", "CURVE")
    assert server.new_mechanism({}).names == ("NOISE",)


def test_nothing_is_sent_before_the_choice() -> None:
    mechanism = servers().new_mechanism({})
    assert drain(mechanism) == []
    with pytest.raises(HandshakeFailed):
        mechanism.receive_command(b"\x05HELLO")


def test_replacing_the_authenticator_leaves_the_original_servers_unchanged() -> None:
    first, second = NoiseServer(SERVER), CurveServer(SERVER)
    choice = ServerChoice(first, second)
    choice.authenticator = accept
    assert choice.authenticator is accept
    assert first.authenticator is second.authenticator is None
