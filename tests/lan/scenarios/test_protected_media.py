"""Protected meshes on each discovery backend: what a capture reveals, and revoked members."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from covey.security.secret import Secret
from covey.security.trust.authority import REVOCATIONS_FILE
from covey.security.trust.certificate import REVOCATIONS_TITLE
from covey.security.trust.signing import enarmor
from tests.conftest import LanFactory
from tests.discovery.etcd_server import EtcdServer
from tests.lan import Lan
from tests.mesh.conftest import RemoteFactory, remote
from tests.mesh.key_helpers import CertificateAuthority, Pins

__all__ = ["remote"]

pytestmark = pytest.mark.lan

MEDIA = ["mdns", "gossip", "etcd"]
"""Beacons are in test_node.py and test_trust.py."""


class Medium:
    """Provides node options that enable only one discovery backend."""

    def __init__(self, name: str, network: Lan, folder: Path, stack: AsyncExitStack) -> None:
        self._name = name
        self._network = network
        self._folder = folder
        self._stack = stack
        self._count = 0
        self._url = ""

    async def options(self) -> list[str]:
        """Return the options of the next node."""
        self._count += 1
        if self._name == "mdns":
            return ["discover=mdns"]
        if self._name == "gossip":
            hub = self._network.hosts[0].address
            return [
                "discover=",
                "gossip_bind=tcp://*:5999" if self._count == 1 else f"gossip_connect={hub}:5999",
            ]
        if not self._url:
            server = EtcdServer(self._folder, host=self._network.hosts[0])
            self._url = (await self._stack.enter_async_context(server)).url
        return ["discover=", f"etcd={self._url}"]


@pytest.fixture
async def stack() -> AsyncIterator[AsyncExitStack]:
    async with AsyncExitStack() as opened:
        yield opened


def members_of(mode: str, folder: Path, names: tuple[str, ...]) -> list[list[str]]:
    if mode == "secret":
        Secret.generate().save(folder / "secret")
        return [["mesh=hushmesh", f"secret={folder / 'secret'}"] for _ in names]
    if mode == "pinned":
        pins = Pins(folder)
        for name in names:
            pins.member(name)
        return [["mesh=hushmesh", f"pinned={pins.pinned},{pins.keys / name}"] for name in names]
    ca = CertificateAuthority(folder, "hushmesh")
    for name in names:
        ca.member(name)
    return [[f"authority={folder / name}"] for name in names]


@pytest.mark.promise("capture")
@pytest.mark.parametrize("name", MEDIA)
@pytest.mark.parametrize("mode", ["secret", "pinned", "authority"])
async def test_a_capture_of_any_medium_contains_no_plaintext(
    remote: RemoteFactory, lan: LanFactory, tmp_path: Path, stack: AsyncExitStack, mode: str, name: str
) -> None:
    names = ("nodename-a", "nodename-b")
    options = members_of(mode, tmp_path, names)
    network = lan(["hostname-a", "hostname-b"])
    medium = Medium(name, network, tmp_path, stack)
    with network.capture() as capture:
        nodes = []
        for member, host, chosen in zip(names, network.hosts, options, strict=True):
            nodes.append(await remote(member, host, *chosen, *await medium.options(), "X-ROLE=roleheader"))
        a, b = nodes
        await a.ask("subscribe", topic="secrettopic")
        for node in nodes:
            await node.wait_event("Entered")
        await a.ask("join", group="hushgroup")
        await b.wait_event("Joined")
        await b.ask("shout", group="hushgroup", frames=["shoutedwords"])
        await a.wait_event("Shout")
        await b.ask("wait_subscribed", topic="secrettopic/1", count=1)
        await b.ask("publish", topic="secrettopic/1", data="publishedwords")
        await a.wait_event("message")
    captured = b"".join(capture.frames())
    assert len(captured) > 1000
    clear = ("nodename", "hostname", "hushmesh", "roleheader", "secrettopic", "hushgroup", "words")
    assert [word for word in clear if word.encode() in captured] == []
    for node in nodes:
        assert bytes.fromhex(node.uuid) not in captured
        assert node.uuid.encode() not in captured.lower()


@pytest.mark.promise("revocation")
@pytest.mark.parametrize("name", MEDIA)
async def test_a_revoked_member_is_excluded_on_every_medium(
    remote: RemoteFactory, lan: LanFactory, tmp_path: Path, stack: AsyncExitStack, name: str
) -> None:
    ca = CertificateAuthority(tmp_path)
    names = ("a", "b", "c", "bad")
    members = {member: ca.member(member) for member in names}
    network = lan(hosts=4)
    medium = Medium(name, network, tmp_path, stack)
    nodes = {}
    for member, host in zip(names, network.hosts, strict=True):
        nodes[member] = await remote(member, host, f"authority={tmp_path / member}", *await medium.options())
    honest = [nodes[member] for member in "abc"]
    for node in nodes.values():
        await node.ask("subscribe", topic="")
    for node in honest:
        await node.wait_event("Entered", name="bad")
    for node in nodes.values():
        await node.ask("wait_subscribed", topic="t", count=3)
    (tmp_path / "b" / REVOCATIONS_FILE).write_text(enarmor(REVOCATIONS_TITLE, ca.revoke(members["bad"])))
    for node in honest:
        assert (await node.wait_event("Exited", name="bad"))["reason"] == "revoked"
    assert await nodes["a"].ask("publish", topic="t", data="for members") == 2
    while await nodes["bad"].ask("publish", topic="t", data="lies"):
        # until it has noticed that all disconnected
        pass
