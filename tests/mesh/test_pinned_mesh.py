"""Nodes that trust the keys of a directory."""

import asyncio
import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from covey.errors import OptionError
from covey.mesh import Entered, Exited, Joined, Node, Offence, Refused, Shout
from covey.mesh.trust.pinned import PinnedTrust
from covey.mesh.trust_mode import NO_LISTENER
from covey.messaging import Dealer, Sub
from covey.security.curve.keys import CurveKeys
from covey.security.curve.security import CurveClient
from covey.security.secret import Secret
from covey.security.trust.pinned import Pinned
from tests.mesh.key_helpers import Pins
from tests.mesh.test_node import take
from tests.mesh.timings import with_timings
from tests.waiting import event_of, until

Factory = Callable[..., Any]


@pytest.fixture
def pins(tmp_path: Path) -> Pins:
    return Pins(tmp_path)


@pytest.fixture
async def enter(loopback: str, timings: dict[str, float]) -> AsyncIterator[Factory]:
    """Enter nodes of mesh lab on loopback."""
    async with AsyncExitStack() as stack:

        async def enter_one(name: str, trust: Pinned, **options: Any) -> Node:
            options = {"mesh": "lab", "interface": loopback, "discover": "beacon"} | options
            return await stack.enter_async_context(
                with_timings(Node(name, trust=trust, **options), **timings)
            )

        yield enter_one


async def test_pinned_members_discover_each_other_and_exchange_messages(pins: Pins, enter: Factory) -> None:
    a, b = await enter("a", pins.member("a")), await enter("b", pins.member("b"))
    await asyncio.gather(a.wait_for_peers(1, timeout=60), b.wait_for_peers(1, timeout=60))
    async with a.subscribe("") as everything:
        await b.wait_subscribed("t", timeout=60)
        await b.publish("t", b"1")
        assert (await take(everything))[0].sender.name == "b"


@pytest.mark.integration
async def test_pinned_members_know_each_other_without_a_connection(pins: Pins, enter: Factory) -> None:
    trusts = [pins.member(name) for name in "abc"]
    nodes = [await enter(name, trust) for name, trust in zip("abc", trusts, strict=True)]
    await asyncio.gather(*(node.wait_for_peers(2, timeout=60) for node in nodes))
    a, b, _ = nodes
    events = a.events()
    await b.join("g")
    assert (await event_of(events, Joined)).peer.name == "b"
    for node in nodes:
        assert node._runtime.connections.open().core.peers() == ()
    assert await a.shout("g", b"hello") == 1
    assert (await event_of(b.events(), Shout)).data == b"hello"


@pytest.mark.promise("members")
@pytest.mark.integration
async def test_adding_and_removing_a_file_admits_and_expels_a_member(
    pins: Pins, enter: Factory, caplog: pytest.LogCaptureFixture
) -> None:
    a = await enter("a", pins.member("a"))
    events = a.events()
    b = await enter("b", pins.member("b", pin=False))
    assert (await event_of(events, Refused)).offence is Offence.HANDSHAKE
    assert a.peers() == ()
    pins.pin("b")
    await event_of(events, Entered)
    await b.wait_for_peers(1, timeout=60)
    async with b.subscribe("") as everything:
        await a.wait_subscribed("t", timeout=60)
        pins.unpin("b")
        gone = await event_of(events, Exited)
        assert (gone.reason, gone.peer.name) == ("unpinned", "b")
        assert await a.publish("t", b"secret") == 0
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.3):
                await anext(everything)
    assert "refuses this node: it does not know this node's key" in caplog.text


@pytest.mark.promise("members")
async def test_other_meshes_and_unknown_keys_are_ignored(pins: Pins, enter: Factory) -> None:
    a = await enter("a", pins.member("a"))
    await enter("elsewhere", pins.member("elsewhere"), mesh="home")
    friend = await enter("friend", pins.member("friend"))
    await friend.wait_for_peers(1, timeout=60)
    await a.wait_for_peers(1, timeout=60)
    assert [peer.name for peer in a.peers()] == ["friend"]


@pytest.mark.integration
async def test_a_libzmq_client_is_admitted_by_its_key_alone(pins: Pins, enter: Factory) -> None:
    a = await enter("a", pins.member("a"))
    guest = CurveKeys.generate()
    guest.save(pins.keys / "guest")
    pins.pin("guest")
    endpoint = f"tcp://127.0.0.1:{a.topics_port}"
    async with Sub(security=CurveClient(guest, a.public_key)) as sub:
        sub.subscribe(b"t")
        await sub.connect(endpoint)
        await a.wait_subscribed("t", timeout=60)
        await a.publish("t", b"for guests")
        assert await sub.recv_multipart() == [b"t", b"for guests"]


@pytest.mark.promise("identity")
async def test_a_member_cannot_impersonate_another_key(pins: Pins, enter: Factory) -> None:
    a, b = await enter("a", pins.member("a")), await enter("b", pins.member("b"))
    await a.wait_for_peers(1, timeout=60)
    events = a.events()
    evil = PinnedTrust(pins.member("evil"), "lab")
    for uuid in (b.uuid, a.uuid):
        security = evil.client_security(a.public_key)
        async with Dealer(security=security, routing_id=b"\x01" + uuid.bytes, linger=0) as dealer:
            await dealer.connect(a.endpoint)
            refused = await event_of(events, Refused)
            assert "belongs to another" in refused.reason or "unknown key" in refused.reason
    assert [peer.name for peer in a.peers()] == ["b"]


async def test_invalid_certificate_files_are_reported_and_skipped(
    pins: Pins, enter: Factory, caplog: pytest.LogCaptureFixture
) -> None:
    (pins.pinned / "README").write_text("hello\n")
    a, b = await enter("a", pins.member("a")), await enter("b", pins.member("b"))
    await a.wait_for_peers(1, timeout=60)
    assert "README" in caplog.text
    assert len(b.peers()) <= 1


def test_a_distributed_secret_key_is_reported(pins: Pins) -> None:
    trust = pins.member("a")
    (pins.pinned / "b_secret").write_text("")
    assert ["a secret key" in fault for fault in trust.read()[1]] == [True]
    pins.member("b")
    assert trust.read()[1] == []


@pytest.mark.integration
async def test_a_deleted_directory_pins_no_keys(pins: Pins, enter: Factory) -> None:
    a, b = await enter("a", pins.member("a")), await enter("b", pins.member("b"))
    await a.wait_for_peers(1, timeout=60)
    events = a.events()
    aside = pins.pinned.with_name("aside")
    pins.pinned.rename(aside)
    assert (await event_of(events, Exited)).peer.name == "b"
    aside.rename(pins.pinned)
    assert (await event_of(events, Entered)).peer.name == "b"
    assert b.mesh == "lab"


def test_an_invalid_directory_is_reported(tmp_path: Path) -> None:
    with pytest.raises(OptionError, match="directory of certificates"):
        Pinned(tmp_path / "missing", CurveKeys.generate())


def test_security_modes_are_mutually_exclusive(pins: Pins) -> None:
    with pytest.raises(OptionError, match="one of them"):
        Node("a", secret=Secret.generate(), trust=pins.member("a"))
    with pytest.raises(OptionError, match="got int"):
        Node("a", trust=5)  # type: ignore[arg-type]


async def test_a_missing_directory_is_reported_once(pins: Pins, caplog: pytest.LogCaptureFixture) -> None:
    trust = PinnedTrust(pins.member("a"), "lab")
    pins.pinned.rename(pins.keys / "away")
    for _ in range(3):
        await trust._reload(NO_LISTENER)
    assert caplog.text.count("no node is accepted") == 1


@pytest.mark.promise("warnings")
@pytest.mark.integration
async def test_a_removed_member_logs_that_members_do_not_respond(
    pins: Pins,
    enter: Factory,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    timings: dict[str, float],
) -> None:
    timings.update(key_check=0.5)
    a, b = await enter("a", pins.member("a")), await enter("b", pins.member("b"))
    await asyncio.gather(a.wait_for_peers(1, timeout=60), b.wait_for_peers(1, timeout=60))
    removed = pins.member("removed", pin=False)
    shutil.copytree(pins.pinned, tmp_path / "its own")  # where the others still are
    late = await enter("removed", Pinned(tmp_path / "its own", removed.keys))
    await until(lambda: late.statistics().members_heard >= 2)
    # The warning comes only once, and may precede the second member's announcement.
    await until(lambda: "its key was probably revoked, or removed from the pinned keys" in caplog.text)
    assert late.peers() == ()
