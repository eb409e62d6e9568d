"""Interoperability with Zyre, by beacons and in gossip mode with either side as the hub."""

import sys
from pathlib import Path

import pytest

from tests.conftest import LanFactory
from tests.interop.pyre_node import PyreNode
from tests.interop.test_pyre_mesh import LEAVES_AT_ONCE
from tests.lan import Host, Program
from tests.mesh.conftest import RemoteFactory, remote

__all__ = ["remote"]


pytestmark = [pytest.mark.lan, pytest.mark.interop, pytest.mark.usefixtures("open_mesh")]

PROGRAM = str(Path(__file__).parents[2] / "discovery" / "programs" / "zyre_node.py")


async def zyre(host: Host, name: str, *words: str) -> Program:
    program = await host.start([sys.executable, PROGRAM, name, *words])
    await program.read_json()
    return program


async def test_a_zyre_node_talks_with_us(remote: RemoteFactory, lan: LanFactory) -> None:
    first, second = lan(2).hosts
    ours = await remote("ours", first)
    theirs = await zyre(second, "theirs", "beacon")
    entered = await ours.wait_event("Entered", name="theirs")
    await theirs.read_json(event="ENTER", name="ours")
    await theirs.write("from zyre\n")
    assert (await ours.wait_event("Whisper"))["frames"] == ["from zyre"]
    await ours.ask("whisper", uuid=entered["uuid"], frames=["from covey"])
    assert (await theirs.read_json(event="WHISPER"))["text"] == "from covey"
    await ours.ask("join", group="lab")
    await theirs.read_json(event="JOIN", name="ours")
    await ours.ask("shout", group="lab", frames=["to all"])
    assert (await theirs.read_json(event="SHOUT"))["text"] == "to all"
    await theirs.finish()
    assert (await ours.wait_event("Exited", name="theirs"))["reason"] == "goodbye"


async def test_the_last_whisper_of_a_node_reaches_zyre(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    theirs = await zyre(second, "theirs", "beacon")
    await first.start([sys.executable, "-c", LEAVES_AT_ONCE, "WHISPER"])
    await theirs.read_json(event="WHISPER", text="199")


@pytest.mark.slow
async def test_zyre_and_pyre_meet_a_running_node_and_keep_it(remote: RemoteFactory, lan: LanFactory) -> None:
    """Both drop a peer after 30 s of silence, and an idle node sends a beacon only every fourth second."""
    first, second, third = lan(3).hosts
    ours = await remote("ours", first)
    pyre = await PyreNode.launch("pyre", third)
    try:
        await pyre.start()
        await pyre.wait_event("ENTER", name="ours")
        theirs = await zyre(second, "theirs", "beacon")
        await theirs.read_json(event="ENTER", name="ours")
        with pytest.raises(TimeoutError):
            await theirs.read_json(timeout=35, event="EXIT", name="ours")
        with pytest.raises(TimeoutError):
            await pyre.wait_event("EXIT", timeout=0.1, name="ours")
        await theirs.write("from zyre\n")
        assert (await ours.wait_event("Whisper"))["frames"] == ["from zyre"]
    finally:
        await pyre.close()


async def test_a_zyre_node_meets_us_through_our_hub(remote: RemoteFactory, lan: LanFactory) -> None:
    first, second = lan(2).hosts
    ours = await remote("ours", first, "mesh=lab", "discover=mdns", "gossip_bind=tcp://*:5672")
    theirs = await zyre(second, "theirs", "connect", f"tcp://{first.address}:5672")
    await ours.wait_event("Entered", name="theirs")
    await theirs.read_json(event="ENTER", name="ours")
    await theirs.write("from zyre\n")
    assert (await ours.wait_event("Whisper"))["frames"] == ["from zyre"]
    await theirs.finish()
    assert (await ours.wait_event("Exited", name="theirs"))["reason"] == "goodbye"


async def test_we_meet_a_zyre_node_through_its_hub_and_leave(remote: RemoteFactory, lan: LanFactory) -> None:
    first, second = lan(2).hosts
    theirs = await zyre(first, "theirs", "bind", "tcp://*:5672")
    ours = await remote("ours", second, "mesh=lab", "discover=mdns", f"gossip_connect={first.address}:5672")
    entered = await ours.wait_event("Entered", name="theirs")
    await theirs.read_json(event="ENTER", name="ours")
    await ours.ask("whisper", uuid=entered["uuid"], frames=["from covey"])
    assert (await theirs.read_json(event="WHISPER"))["text"] == "from covey"
    ours.driver.program.terminate()
    await theirs.read_json(event="EXIT", name="ours")
