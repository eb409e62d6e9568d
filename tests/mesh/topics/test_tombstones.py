"""Statements on what a node has forgotten: others can pass them on, but not make them up."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from covey.mesh.peer import Peer
from covey.mesh.topics.tombstones import Witness
from covey.mesh.trust.authority import AuthorityTrust
from covey.mesh.trust.node_keys import PinnedTrust
from covey.mesh.trust.permissions import PermissionChecks
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from covey.security.trust.pinned import Pinned
from tests.mesh.key_helpers import Club, Pins

SENDER = Peer(UUID(int=1), "other", "tcp://127.0.0.1:1")


def take(witness: Witness, frame: bytes) -> tuple[UUID, bytes, int] | None:
    statement = witness.take(frame, SENDER, lambda peer, topic: True)
    return statement and statement[:3]


@pytest.fixture(params=["pinned", "authority"])
def trusts(request: pytest.FixtureRequest, tmp_path: Path) -> list[Any]:
    """Return the modes of trust of three members that have never met."""
    if request.param == "authority":
        club = Club(tmp_path)
        return [AuthorityTrust(club.member(name), "lab") for name in "abc"]
    pins = Pins(tmp_path)
    keys = [pins.member(name).keys for name in "abc"]
    return [PinnedTrust(Pinned(pins.pinned, one), "lab") for one in keys]


def test_a_signed_statement_is_believed_whoever_passes_it_on(trusts: list[Any]) -> None:
    uuid = trusts[0].new_id()
    other, keeper = (Witness(trust.new_id(), trust) for trust in trusts[1:])
    assert take(other, Witness(uuid, trusts[0]).state(b"t", 5)) == (uuid, b"t", 5)
    assert [take(keeper, one.frame) for one in other.statements()] == [(uuid, b"t", 5)]


def test_a_statement_that_its_node_did_not_sign_is_ignored(trusts: list[Any]) -> None:
    robot, unruly, keeper = trusts
    uuid, witness = robot.new_id(), Witness(keeper.new_id(), keeper)
    frame = Witness(uuid, robot).state(b"t", 5)
    forged = [Witness(uuid, unruly).state(b"t", 5), Witness(uuid).state(b"t", 5), frame + b"2", frame[:40]]
    # Another time, another node with the same key, and another signature.
    forged += [frame[:at] + bytes((frame[at] ^ 1,)) + frame[at + 1 :] for at in (1, 9, 70)]
    assert [take(witness, one) for one in forged] == [None] * len(forged)
    assert witness.statements() == []
    assert take(witness, frame) == (uuid, b"t", 5)


def test_a_statement_needs_the_permission_to_publish(tmp_path: Path) -> None:
    club, refusals = Club(tmp_path), []
    robot = AuthorityTrust(club.member("robot", Permissions(Patterns(("x",)))), "lab")
    keeper = AuthorityTrust(club.member("keeper"), "lab")
    checks = PermissionChecks(keeper, lambda *refusal: refusals.append(refusal[2:]))
    author, witness = Witness(robot.new_id(), robot), Witness(keeper.new_id(), keeper)
    for topic in (b"x", b"y"):
        witness.take(author.state(topic, 5), SENDER, checks.may_hear)
    assert [one.topic for one in witness.statements()] == [b"x"]
    assert refusals == [("robot", "may not publish on 'y'")]


def test_a_statement_of_a_former_member_is_ignored(tmp_path: Path) -> None:
    club = Club(tmp_path)
    revoked, expired = club.member("revoked"), club.member("expired", seconds=60)
    keeper = AuthorityTrust(club.member("keeper", seconds=1e6), "lab", lambda: time.time() + 1800)
    keeper.take(club.revoke(revoked))
    for member in (revoked, expired):
        trust = AuthorityTrust(member, "lab")
        assert take(Witness(keeper.new_id(), keeper), Witness(trust.new_id(), trust).state(b"t", 5)) is None


def test_only_a_later_statement_replaces_another() -> None:
    author, witness = Witness(UUID(int=7)), Witness()
    taken = [take(witness, author.state(b"t", until)) is not None for until in (5, 5, 3, 8)]
    assert taken == [True, False, False, True]
    assert [one.until for one in witness.statements()] == [8]


@pytest.mark.parametrize(("length", "count"), [(5, 11_000), (60_000, 300)])
def test_the_newest_statements_are_held_within_a_number_and_a_size(length: int, count: int) -> None:
    author, witness = Witness(UUID(int=7)), Witness()
    for number in range(count):
        take(witness, author.state(b"%0*d" % (length, number), 5))
    held = witness.statements()
    assert len(held) <= 10_000
    assert sum(len(one.frame) + len(one.topic) for one in held) <= 16 << 20
    assert held[-1].topic.endswith(b"%d" % (count - 1))
