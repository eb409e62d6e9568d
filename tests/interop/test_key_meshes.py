"""libzmq programs join meshes with long-term keys by CURVE, if their key is pinned or has a guest certificate."""

import asyncio
import os
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from covey.mesh import Node, Offence, Refused
from covey.mesh.trust.authority import AuthorityTrust
from covey.mesh.trust.node_keys import KeyTrust
from covey.mesh.trust.pinned import PinnedTrust
from covey.security.curve.keys import CurveKeys
from covey.security.trust.authority import Authority
from covey.security.trust.certificate import CERTIFICATE_TITLE, Certificate
from covey.security.trust.patterns import NOTHING, Patterns
from covey.security.trust.permissions import Permissions
from covey.security.trust.pinned import Pinned
from covey.security.trust.signing import enarmor
from tests.interop.conftest import LibzmqFactory
from tests.mesh.key_helpers import CertificateAuthority, Pins
from tests.waiting import event_of

pytestmark = pytest.mark.interop

Mode = Callable[[Path, CurveKeys], tuple[Pinned | Authority, Path, Callable[[], None]]]
"""Takes a folder and a guest's keys; returns a member's trust, the file that admits the guest, and its writer."""
TEMPERATURES = Permissions(NOTHING, Patterns(("temp/**",)), NOTHING, NOTHING, NOTHING)


def pinned(folder: Path, guest: CurveKeys) -> tuple[Pinned | Authority, Path, Callable[[], None]]:
    pins = Pins(folder)
    member = pins.member("a")
    path = pins.pinned / "guest"
    text = f'metadata\n    name = "guest"\ncurve\n    public-key = "{guest.public}"\n'
    return member, path, lambda: _put(path, text)


def certified(folder: Path, guest: CurveKeys) -> tuple[Pinned | Authority, Path, Callable[[], None]]:
    ca = CertificateAuthority(folder)
    member = ca.member("a")
    now = int(time.time())
    keys = (guest.public_bytes, ca.issuer.public_key)
    certificate = Certificate(
        "lab", "guest", os.urandom(8), now - 10, now + 3600, *keys, ("guest",), TEMPERATURES
    )
    text = enarmor(CERTIFICATE_TITLE, ca.issuer.certify(certificate).encode())
    path = folder / "a" / "reader.guest"
    return member, path, lambda: _put(path, text)


def _put(path: Path, text: str) -> None:
    copy = path.with_name(".copy")
    copy.write_text(text)
    os.rename(copy, path)


def trust_of(member: Pinned | Authority) -> KeyTrust:
    return PinnedTrust(member, "lab") if isinstance(member, Pinned) else AuthorityTrust(member, "lab")


both = pytest.mark.parametrize("mode", [pinned, certified])


@pytest.mark.promise("guests")
@both
async def test_libzmqs_sub_reads_a_members_topics_while_its_key_is_admitted(
    debian_libzmq: LibzmqFactory, loopback: str, tmp_path: Path, mode: Mode
) -> None:
    peer = await debian_libzmq()
    guest = CurveKeys(*await peer.curve_keypair())
    member, path, let_in = mode(tmp_path, guest)
    node = Node("a", mesh="lab", trust=member, interface=loopback, discover="beacon")
    async with asyncio.timeout(60), node:
        events = node.events()
        own = {"curve_publickey": guest.public, "curve_secretkey": guest.secret}
        sub = await peer.open("SUB", **own, curve_serverkey=member.keys.public, subscribe="")
        await sub.connect(f"tcp://127.0.0.1:{node.topics_port}")
        refused = await event_of(events, Refused, offence=Offence.HANDSHAKE)
        assert "wants mechanism CURVE" in refused.reason
        let_in()  # libzmq keeps retrying
        receiving = asyncio.create_task(sub.recv(), name="recv")  # or libzmq does not subscribe again
        await node.wait_subscribed("temp/oven", timeout=60)
        if mode is certified:
            await node.publish("alarm", b"not for guests")
        await node.publish("temp/oven", b"180")
        assert await receiving == [b"temp/oven", b"180"]
        await sub.watch()
        path.unlink()
        await sub.wait_event("DISCONNECTED")
