"""Meshes with pinned keys and with certificates, on separate hosts."""

import signal
import socket
from pathlib import Path

import pytest

from covey.security.trust.authority import REVOCATIONS_FILE
from covey.security.trust.certificate import REVOCATIONS_TITLE
from covey.security.trust.signing import enarmor
from tests.conftest import LanFactory
from tests.mesh.conftest import RemoteFactory, remote
from tests.mesh.key_helpers import CertificateAuthority, Pins
from tests.mesh.remote import RemoteNode

__all__ = ["remote"]

pytestmark = pytest.mark.lan


@pytest.mark.promise("capture")
@pytest.mark.parametrize("mode", ["pinned", "authority"])
async def test_a_capture_contains_no_plaintext(
    remote: RemoteFactory, lan: LanFactory, tmp_path: Path, mode: str
) -> None:
    pins, ca = Pins(tmp_path), CertificateAuthority(tmp_path, "hushmesh")
    names = ("nodename-a", "nodename-b")
    options, keys = [], []
    for name in names:
        if mode == "pinned":
            keys.append(pins.member(name).keys)
            options.append(["mesh=hushmesh", f"pinned={pins.pinned},{pins.keys / name}"])
        else:
            keys.append(ca.member(name).keys)
            options.append([f"authority={tmp_path / name}"])
    network = lan(hosts=2)
    with network.capture() as capture:
        a = await remote(names[0], network.hosts[0], *options[0], "X-ROLE=roleheader")
        await a.ask("subscribe", topic="secrettopic")
        b = await remote(names[1], network.hosts[1], *options[1])
        await a.wait_event("Entered")
        await a.ask("join", group="hushgroup")
        await b.wait_event("Joined")
        await b.ask("shout", group="hushgroup", frames=["shoutedwords"])
        await a.wait_event("Shout")
        await b.ask("wait_subscribed", topic="secrettopic/1", count=1)
        await b.ask("publish", topic="secrettopic/1", data="publishedwords")
        await a.wait_event("message")
        await a.ask("serve", service="hushservice")
        await b.wait_event("Offered")
        assert "askedwords" in await b.ask("call", service="hushservice", data="askedwords")
    captured = b"".join(capture.frames())
    assert len(captured) > 1000
    for word in ("nodename", "hushmesh", "roleheader", "secrettopic", "hushgroup", "hushservice", "words"):
        assert word.encode() not in captured
    for uuid in (a.uuid, b.uuid):
        assert bytes.fromhex(uuid) not in captured
    for key in keys:
        assert key.public.encode() not in captured
        assert key.public_bytes not in captured


@pytest.mark.promise("pins")
async def test_pins_take_effect_while_nodes_run(
    remote: RemoteFactory, lan: LanFactory, tmp_path: Path
) -> None:
    pins = Pins(tmp_path)
    hosts = lan(hosts=2).hosts
    nodes = []
    for name, host, pin in (("a", hosts[0], True), ("b", hosts[1], False)):
        pins.member(name, pin=pin)
        nodes.append(await remote(name, host, "mesh=lab", f"pinned={pins.pinned},{pins.keys / name}"))
    a, _ = nodes
    await a.wait_event("Refused", offence="handshake")
    pins.pin("b")
    assert (await a.wait_event("Entered"))["name"] == "b"
    pins.unpin("b")
    gone = await a.wait_event("Exited")
    assert (gone["name"], gone["reason"]) == ("b", "unpinned")
    assert await a.ask("peers") == []


@pytest.mark.promise("revocation")
async def test_a_revoked_member_is_cut_off(remote: RemoteFactory, lan: LanFactory, tmp_path: Path) -> None:
    ca = CertificateAuthority(tmp_path)
    names = ("a", "b", "c", "bad")
    members = {name: ca.member(name) for name in names}
    hosts = lan(hosts=4).hosts
    nodes: dict[str, RemoteNode] = {}
    for name, host in zip(names, hosts, strict=True):
        nodes[name] = await remote(name, host, f"authority={tmp_path / name}")
    for node in nodes.values():
        await node.ask("subscribe", topic="")
    honest = [nodes[name] for name in "abc"]
    for node in honest:
        while (await node.wait_event("Entered"))["name"] != "bad":
            pass
        await node.ask("wait_subscribed", topic="t", count=3)
    text = enarmor(REVOCATIONS_TITLE, ca.revoke(members["bad"]))
    (tmp_path / "b" / REVOCATIONS_FILE).write_text(text)
    for node in honest:
        assert (await node.wait_event("Exited", name="bad"))["reason"] == "revoked"
    assert await nodes["a"].ask("publish", topic="t", data="for members") == 2
    while await nodes["bad"].ask("publish", topic="t", data="lies"):
        # until it has noticed that all disconnected
        pass
    assert (await nodes["c"].wait_event("message"))["data"] == "for members"
    refused = await nodes["a"].wait_event("Refused", offence="revoked")
    assert (refused["who"], refused["source"].split(":")[0]) == ("bad", hosts[3].address)
    assert {peer["name"] for peer in await nodes["a"].ask("peers")} == {"b", "c"}


@pytest.mark.parametrize("mode", ["pinned", "authority"])
async def test_members_on_one_link_track_each_other_without_a_connection(
    remote: RemoteFactory, lan: LanFactory, tmp_path: Path, mode: str
) -> None:
    names, options = ("a", "b", "c"), {}
    if mode == "pinned":
        pins = Pins(tmp_path)
        for name in names:
            pins.member(name)
            options[name] = ["mesh=lab", f"pinned={pins.pinned},{pins.keys / name}"]
    else:
        ca = CertificateAuthority(tmp_path)
        for name in names:
            ca.member(name)
            options[name] = [f"authority={tmp_path / name}"]
    network = lan(hosts=3)
    with network.capture() as capture:
        nodes = {}
        for name, host in zip(names, network.hosts, strict=True):
            nodes[name] = await remote(name, host, *options[name])
        a = nodes["a"]
        assert {(await a.wait_event("Entered"))["name"] for _ in "bc"} == {"b", "c"}
        await nodes["b"].ask("join", group="hushgroup")
        assert (await a.wait_event("Joined"))["name"] == "b"
        await nodes["b"].ask("serve", service="hushservice")
        assert (await a.wait_event("Offered"))["name"] == "b"
        nodes["b"].driver.program.kill()
        await a.wait_event("Evasive", name="b")
        assert (await a.wait_event("Exited", name="b"))["reason"] == "link lost"
        nodes["c"].driver.program.send_signal(signal.SIGTERM)
        assert (await a.wait_event("Exited", name="c"))["reason"] == "goodbye"
    frames = capture.frames()
    assert _conversations(frames) == []
    for word in (b"hushgroup", b"hushservice"):
        assert word not in b"".join(frames)


def _conversations(frames: list[bytes]) -> list[bytes]:
    """Return the endpoints of the IPv4 TCP connections on which both sides sent data.

    This leaves out the probes by which a node checks that its peers accept connections.
    """
    spoke = set()
    for frame in frames:
        is_tcp = frame[12:14] == b"\x08\x00" and frame[23] == socket.IPPROTO_TCP
        if is_tcp and int.from_bytes(frame[16:18]) > 20 + 4 * (frame[46] >> 4):
            spoke.add(frame[26:34] + frame[34:38])
    return [ends for ends in spoke if ends[4:8] + ends[:4] + ends[10:] + ends[8:10] in spoke]
