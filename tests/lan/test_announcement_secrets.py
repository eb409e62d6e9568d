"""A removed member cannot decrypt captured announcements with any of the keys that it kept."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from uuid import UUID

import pytest

from covey.discovery.record import Discard
from covey.mesh.trust.authority import AuthorityTrust
from covey.security.trust.authority import REVOCATIONS_FILE, Authority
from covey.security.trust.certificate import REVOCATIONS_TITLE
from covey.security.trust.signing import enarmor
from tests.conftest import LanFactory
from tests.lan import Lan
from tests.lan.capture import Capture
from tests.lan.routed import two_lans
from tests.mesh.conftest import RemoteFactory, remote
from tests.mesh.key_helpers import CertificateAuthority
from tests.waiting import until

__all__ = ["remote"]

pytestmark = pytest.mark.lan

ANNOUNCED = (b"CVA\x03", b"CVA\x04", b"CVS\x01")


def reader(folder: Path) -> Callable[[bytes], bool]:
    """Return a predicate: whether the files in a member's folder can decrypt a datagram."""
    sealing = AuthorityTrust(Authority(folder), "lab")
    announcements, beacons = sealing.announcements(), sealing.beacons()

    def can_read(datagram: bytes) -> bool:
        if datagram.startswith(b"CVS"):
            return beacons.decode(datagram) is not Discard.FOREIGN
        return announcements.open_from(datagram) is not None

    return can_read


def announced(capture: Capture) -> list[bytes]:
    """Return the announcements and beacons that were captured."""
    found = []
    for frame in capture.frames():
        at = max(frame.find(magic) for magic in ANNOUNCED)
        if at >= 0:
            found.append(frame[at:])
    return found


async def several(capture: Capture, can_read: Callable[[bytes], bool]) -> list[bytes]:
    """Wait until several decryptable datagrams were captured, and return them."""

    def readable() -> list[bytes]:
        return [datagram for datagram in announced(capture) if can_read(datagram)]

    await until(lambda: len(readable()) >= 4, interval=0.1)
    return readable()


async def until_unreadable(network: Lan, can_read: Callable[[bytes], bool]) -> None:
    """Wait until no announcement can be decrypted any more."""
    readable = True
    while readable:
        with network.capture() as capture:
            await asyncio.sleep(1.5)
        readable = any(map(can_read, announced(capture)))


async def test_a_revoked_member_cannot_read_announcements(
    remote: RemoteFactory, lan: LanFactory, tmp_path: Path
) -> None:
    ca = CertificateAuthority(tmp_path)
    members = {name: ca.member(name) for name in ("a", "b", "bad", "away")}
    bad_can_read = reader(tmp_path / "bad")
    network = lan(hosts=4)
    with network.capture() as capture:
        nodes = [
            await remote(name, host, f"authority={tmp_path / name}")
            for name, host in zip(("a", "b", "bad"), network.hosts, strict=False)
        ]
        for node in nodes:
            for _ in range(2):
                await node.wait_event("Entered")
        assert await several(capture, bad_can_read)

    text = enarmor(REVOCATIONS_TITLE, ca.revoke(members["bad"]))
    (tmp_path / "b" / REVOCATIONS_FILE).write_text(text)
    a, b, bad = nodes
    for node in (a, b):
        assert (await node.wait_event("Exited", name="bad"))["reason"] == "revoked"
    bad.driver.program.kill()  # it would keep announcing itself, and could decrypt its own datagrams
    await until_unreadable(network, bad_can_read)

    with network.capture() as capture:
        await a.ask("join", group="later")
        assert (await b.wait_event("Joined"))["name"] == "a"
        said = await several(capture, reader(tmp_path / "a"))
    assert not any(map(bad_can_read, said))

    # A member that was offline starts with the old secret, learns that it is outdated, and then stops using it.
    away = await remote("away", network.hosts[3], f"authority={tmp_path / 'away'}")
    assert {(await away.wait_event("Entered"))["name"] for _ in "ab"} == {"a", "b"}
    for node in (a, b):
        assert (await node.wait_event("Entered"))["name"] == "away"
    await until_unreadable(network, bad_can_read)
    with network.capture() as capture:
        of_away = await several(capture, reader(tmp_path / "away"))
    assert not any(map(bad_can_read, of_away))
    assert {UUID(peer["uuid"]) for peer in await a.ask("peers")} == {UUID(b.uuid), UUID(away.uuid)}
    for node in (a, b, away):
        assert await node.ask("peers") != []


@pytest.mark.parametrize("by_seed", [False, True], ids=["on one link", "by a seed"])
async def test_a_new_member_and_one_that_missed_a_revocation_find_each_other(
    remote: RemoteFactory, lan: LanFactory, tmp_path: Path, *, by_seed: bool
) -> None:
    """The newcomer's membership has the new revocation list and secret, which the other member has not received."""
    ca = CertificateAuthority(tmp_path)
    unaware, bad = ca.member("unaware"), ca.member("bad")
    ca.revoke(bad)
    ca.member("newcomer")
    first, second = two_lans(lan)[::2] if by_seed else lan(hosts=2).hosts
    seeds = ["gossip_bind=tcp://*:5670"], [f"seeds={first.address}"]
    options = seeds if by_seed else ([], [])
    old = await remote("unaware", first, f"authority={unaware.directory}", *options[0])
    new = await remote("newcomer", second, f"authority={tmp_path / 'newcomer'}", *options[1])
    assert (await old.wait_event("Entered"))["name"] == "newcomer"
    assert (await new.wait_event("Entered"))["name"] == "unaware"
