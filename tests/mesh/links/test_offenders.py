"""Trouble on a member's path is not reported as an offence."""

from __future__ import annotations

from covey.errors import HandshakeTimeout, ProtocolError
from covey.mesh.trust.authorization import _is_offence


def test_a_handshake_that_times_out_is_no_offence_but_a_wrong_one_is():
    assert not _is_offence(HandshakeTimeout("no handshake within 30 s"))
    assert _is_offence(ProtocolError("the peer does not speak ZMTP"))
