"""The replies to PINGs, which acknowledge the messages of a session."""

import pytest

from covey.mesh.peers.session import PeerSession


@pytest.mark.parametrize(("echo", "expected"), [(None, 1), (2, 1), (4, 3), (999, 0)])
def test_a_reply_that_names_its_ping_makes_up_for_lost_ones(echo, expected):
    session = PeerSession()
    session.next_sequence(is_content=True)
    for _ in range(4):
        session.next_sequence()
        session.pinged()

    assert session.answered(echo) == expected
    assert session.is_confirmed == (expected > 0)
    assert not session.has_answered(expected + 1)
    assert session.answered(5) == 4
    assert session.answered(None) == 4
