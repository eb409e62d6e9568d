"""Tombstones, which other nodes can forward but not forge."""

import time
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from covey.mesh.peer import Peer
from covey.mesh.topics.state.tombstones import TombstoneLog
from covey.mesh.trust.authority import AuthorityTrust
from covey.mesh.trust.permissions import PermissionChecks
from covey.mesh.trust.pinned import PinnedTrust
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from covey.security.trust.pinned import Pinned
from tests.mesh.key_helpers import CertificateAuthority, Pins

SENDER = Peer(UUID(int=1), "other", "tcp://127.0.0.1:1")


def take(tombstones: TombstoneLog, frame: bytes) -> tuple[UUID, bytes, int] | None:
    statement = tombstones.accept(frame, SENDER, lambda peer, topic: True)
    return statement and statement[:3]


@pytest.fixture(params=["pinned", "authority"])
def trusts(request: pytest.FixtureRequest, tmp_path: Path) -> list[Any]:
    """Return the security modes of three members that have never met."""
    if request.param == "authority":
        ca = CertificateAuthority(tmp_path)
        return [AuthorityTrust(ca.member(name), "lab") for name in "abc"]
    pins = Pins(tmp_path)
    keys = [pins.member(name).keys for name in "abc"]
    return [PinnedTrust(Pinned(pins.pinned, key), "lab") for key in keys]


def test_a_signed_tombstone_is_accepted_whoever_forwards_it(trusts: list[Any]) -> None:
    uuid = trusts[0].new_id()
    other, keeper = (TombstoneLog(trust.new_id(), trust) for trust in trusts[1:])
    assert take(other, TombstoneLog(uuid, trusts[0]).create(b"t", 5)) == (uuid, b"t", 5)
    assert [take(keeper, entry.frame) for entry in other.entries()] == [(uuid, b"t", 5)]


@pytest.mark.promise("publishing")
def test_a_tombstone_that_its_node_did_not_sign_is_ignored(trusts: list[Any]) -> None:
    robot, unruly, keeper = trusts
    uuid, tombstones = robot.new_id(), TombstoneLog(keeper.new_id(), keeper)
    frame = TombstoneLog(uuid, robot).create(b"t", 5)
    forged = [
        TombstoneLog(uuid, unruly).create(b"t", 5),
        TombstoneLog(uuid).create(b"t", 5),
        frame + b"2",
        frame[:40],
    ]
    # Another time, another node with the same key, and another signature.
    forged += [frame[:at] + bytes((frame[at] ^ 1,)) + frame[at + 1 :] for at in (1, 9, 70)]
    assert [take(tombstones, tombstone) for tombstone in forged] == [None] * len(forged)
    assert tombstones.entries() == []
    assert take(tombstones, frame) == (uuid, b"t", 5)


def test_a_tombstone_names_its_node(trusts: list[Any]) -> None:
    robot, _, keeper = trusts
    for author, tombstones in (
        (TombstoneLog(robot.new_id(), robot, name=lambda: "röbot"), TombstoneLog(keeper.new_id(), keeper)),
        (TombstoneLog(UUID(int=7), name=lambda: "röbot"), TombstoneLog()),
    ):
        frame = author.create(b"t", 5)
        if author.is_signed:
            assert take(tombstones, frame.removesuffix(b"bot") + b"ver") is None
        assert tombstones.name_of(author.uuid) is None
        assert take(tombstones, frame) == (author.uuid, b"t", 5)
        assert take(tombstones, frame) is None
        assert tombstones.name_of(author.uuid) == "röbot"


@pytest.mark.promise("publishing")
def test_a_tombstone_needs_the_permission_to_publish(tmp_path: Path) -> None:
    ca, refusals = CertificateAuthority(tmp_path), []
    robot = AuthorityTrust(ca.member("robot", Permissions(Patterns(("x",)))), "lab")
    keeper = AuthorityTrust(ca.member("keeper"), "lab")
    checks = PermissionChecks(keeper, lambda *refusal: refusals.append(refusal[2:]))
    author, tombstones = TombstoneLog(robot.new_id(), robot), TombstoneLog(keeper.new_id(), keeper)
    for topic in (b"x", b"y"):
        tombstones.accept(author.create(topic, 5), SENDER, checks.may_receive_from)
    assert [entry.topic for entry in tombstones.entries()] == [b"x"]
    assert refusals == [("robot", "may not publish on 'y'")]


@pytest.mark.integration
def test_a_tombstone_of_a_former_member_is_ignored(tmp_path: Path) -> None:
    ca = CertificateAuthority(tmp_path)
    revoked, expired = ca.member("revoked"), ca.member("expired", seconds=60)
    keeper = AuthorityTrust(ca.member("keeper", seconds=1e6), "lab", lambda: time.time() + 1800)
    keeper.apply_list(ca.revoke(revoked))
    for member in (revoked, expired):
        trust = AuthorityTrust(member, "lab")
        assert (
            take(TombstoneLog(keeper.new_id(), keeper), TombstoneLog(trust.new_id(), trust).create(b"t", 5))
            is None
        )


def test_only_a_later_tombstone_replaces_another() -> None:
    author, tombstones = TombstoneLog(UUID(int=7)), TombstoneLog()
    taken = [take(tombstones, author.create(b"t", until)) is not None for until in (5, 5, 3, 8)]
    assert taken == [True, False, False, True]
    assert [entry.until for entry in tombstones.entries()] == [8]


@pytest.mark.parametrize(("length", "count"), [(5, 11_000), (60_000, 300)])
def test_tombstones_are_limited_in_number_and_size(length: int, count: int) -> None:
    author, tombstones = TombstoneLog(UUID(int=7)), TombstoneLog()
    for number in range(count):
        take(tombstones, author.create(b"%0*d" % (length, number), 5))
    held = tombstones.entries()
    assert len(held) <= 10_000
    assert sum(len(tombstone.frame) + len(tombstone.topic) for tombstone in held) <= 16 << 20
    assert held[-1].topic.endswith(b"%d" % (count - 1))
