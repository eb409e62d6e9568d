"""Sealed multicast after a member is removed: its keys, process and socket are useless to it."""

from collections.abc import Callable
from pathlib import Path

import pytest

from covey.security.trust.authority import REVOCATIONS_FILE
from covey.security.trust.certificate import REVOCATIONS_TITLE
from covey.security.trust.signing import enarmor
from tests.conftest import LanFactory
from tests.mesh.conftest import RemoteFactory, remote
from tests.mesh.key_helpers import CertificateAuthority, Pins
from tests.mesh.remote import RemoteNode
from tests.waiting import until

__all__ = ["remote"]

pytestmark = pytest.mark.lan

NAMES = ("a", "b", "bad")


def pinned(folder: Path) -> tuple[list[list[str]], Callable[[], None]]:
    """Return the options of members with pinned keys, and a function that removes `bad`."""
    pins = Pins(folder)
    for name in NAMES:
        pins.member(name)
    options = [["mesh=lab", f"pinned={pins.pinned},{pins.keys / name}"] for name in NAMES]
    return options, lambda: pins.unpin("bad")


def certified(folder: Path) -> tuple[list[list[str]], Callable[[], None]]:
    """Return the options of members with certificates, and a function that removes `bad`."""
    ca = CertificateAuthority(folder)
    members = {name: ca.member(name) for name in NAMES}

    def revoke() -> None:
        text = enarmor(REVOCATIONS_TITLE, ca.revoke(members["bad"]))
        (folder / "b" / REVOCATIONS_FILE).write_text(text)

    return [[f"authority={folder / name}"] for name in NAMES], revoke


async def start(remote: RemoteFactory, lan: LanFactory, options: list[list[str]]) -> list[RemoteNode]:
    """Start each member on its own host, and join all to one sealed group."""
    nodes = []
    for name, host, choice in zip(NAMES, lan(hosts=3).hosts, options, strict=True):
        nodes.append(node := await remote(name, host, *choice))
        address = "udp://eth0;239.192.7.9:17172"
        await node.ask("seal_enter", group="weather", address=address, clings=name == "bad")
    for node in nodes:
        await node.ask("seal_wait", count=2)
    return nodes


@pytest.mark.promise("multicast-keys")
@pytest.mark.parametrize(
    ("mode", "reason"), [(certified, "revoked"), (pinned, "unpinned")], ids=["revoked", "unpinned"]
)
async def test_a_removed_member_can_neither_read_nor_send_with_its_old_keys(
    remote: RemoteFactory,
    lan: LanFactory,
    tmp_path: Path,
    mode: Callable[[Path], tuple[list[list[str]], Callable[[], None]]],
    reason: str,
) -> None:
    options, put_out = mode(tmp_path)
    a, b, bad = await start(remote, lan, options)
    await a.ask("seal_send", data="for all")
    for node in (b, bad):
        assert (await node.wait_event("sealed"))["data"] == "for all"
    await bad.ask("seal_send", data="of a member")
    for node in (a, b):
        assert (await node.wait_event("sealed", data="of a member"))["data"]

    put_out()
    for node in (a, b):
        assert (await node.wait_event("Exited", name="bad"))["reason"] == reason
        await node.ask("seal_wait_gone", uuid=bad.uuid)

    for node in (a, b, bad):
        counts = await node.ask("seal_counts")
        assert (counts["opened"], counts["unknown"], counts["waits"]) == (2 if node is b else 1, 0, False)

    await a.ask("seal_send", data="for members")
    assert (await b.wait_event("sealed"))["data"] == "for members"
    await bad.ask("seal_send", data="lies")
    await b.ask("seal_send", data="the end")
    assert (await a.wait_event("sealed"))["data"] == "the end"
    # Each of them received a datagram for which it has no key: "lies", or a message of the members.
    for node, opened in ((a, 2), (b, 3), (bad, 1)):

        async def has_unreadable_record(node: RemoteNode = node) -> bool:
            counts = await node.ask("seal_counts")
            return counts["waits"] or counts["unknown"]

        await until(has_unreadable_record)
        assert (await node.ask("seal_counts"))["opened"] == opened
