"""Keys that were copied to another machine, or removed from the mesh."""

from uuid import UUID

import pytest

from covey.mesh.peer import Peer
from covey.mesh.trust.key_checks import HEADER_MACHINE, DuplicateKeyCheck, ExclusionCheck

OURS, THEIRS = b"o" * 32, b"t" * 32


def peer(number: int, key: bytes, machine: str | None) -> Peer:
    headers = {} if machine is None else {HEADER_MACHINE: machine}
    return Peer(UUID(int=number), "p", f"tcp://10.0.0.{number}:1", headers, public_key=key)


@pytest.mark.promise("warnings")
@pytest.mark.parametrize("key", [OURS, THEIRS])
def test_a_key_that_stays_on_two_machines_is_reported_once(
    key: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    peers = [peer(1, key, "a"), peer(2, key, "b")]
    duplicates = DuplicateKeyCheck(OURS, "c", lambda: peers, lambda _: "robot")
    duplicates.check()
    assert caplog.text == ""
    for _ in range(5):
        duplicates.check()
    assert caplog.text.count("the key of robot is in use on") == 1
    assert "tcp://10.0.0.2:1" in caplog.text


def test_processes_on_one_machine_and_restarts_are_not_copies(
    caplog: pytest.LogCaptureFixture,
) -> None:
    peers: list[Peer] = []
    duplicates = DuplicateKeyCheck(OURS, "c", lambda: peers, lambda _: "robot")
    for checks in range(12):
        peers[:] = [
            peer(1, OURS, "c"),
            peer(2, THEIRS, "a"),
            peer(3, THEIRS, "a"),
            peer(4, THEIRS, None),
        ]
        if checks % 3 < 2:  # seen on two machines for two checks
            peers.append(peer(5, THEIRS, "b"))
        duplicates.check()
    assert caplog.text == ""


@pytest.mark.parametrize(("heard", "subject"), [(1, "1 member nearby does"), (2, "2 members nearby do")])
def test_unresponsive_members_are_counted_in_one_warning(heard, subject, caplog):
    exclusion = ExclusionCheck(OURS, lambda: heard, lambda: [peer(1, OURS, "c")])
    exclusion.check()
    assert caplog.text == ""
    for _ in range(5):
        exclusion.check()
    assert caplog.text.count(f"{subject} not answer this machine") == 1
