"""Network trouble between members is not reported as refused access."""

from covey.errors import HandshakeTimeout, ProtocolError
from covey.mesh.trust.authorization import _is_offence


def test_a_failed_handshake_is_reported_but_a_timeout_is_not():
    assert not _is_offence(HandshakeTimeout("no handshake within 30 s"))
    assert _is_offence(ProtocolError("the peer does not speak ZMTP"))
