"""A Windows node and a Linux node join one mesh on a loopback, and use its features."""

import json
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

import covey
from covey.security.secret import Secret
from tests.discovery.etcd_server import EtcdServer
from tests.lan.host import environment
from tests.lan.program import Program
from tests.mesh.conftest import RemoteFactory
from tests.mesh.key_helpers import CertificateAuthority, Pins

NAMES = ("lin", "win")


def membership(mode: str, folder: Path) -> dict[str, list[str]]:
    """Return the options of each node."""
    match mode:
        case "secret":
            Secret.generate().save(folder / "secret")
            return {name: ["mesh=lab", f"secret={folder / 'secret'}"] for name in NAMES}
        case "pinned":
            pins = Pins(folder)
            for name in NAMES:
                pins.member(name)
            return {name: ["mesh=lab", f"pinned={pins.pinned},{pins.keys / name}"] for name in NAMES}
        case "authority":
            ca = CertificateAuthority(folder)
            for name in NAMES:
                ca.member(name)
            return {name: [f"authority={folder / name}"] for name in NAMES}
    return {name: ["mesh=lab", "trust=open"] for name in NAMES}


@pytest.mark.parametrize("mode", ["open", "secret", "pinned", "authority"])
async def test_both_publish_call_and_shout(
    remote: RemoteFactory, windows: Sequence[str], tmp_path: Path, mode: str
) -> None:
    options = membership(mode, tmp_path)
    lin = await remote("lin", None, "interface=lo", *options["lin"])
    win = await remote("win", None, "interface=lo", *options["win"], python=windows, start_timeout=60.0)
    for node, other in ((lin, "win"), (win, "lin")):
        assert (await node.wait_event("Entered", timeout=60))["name"] == other
        await node.ask("subscribe", topic="temp/")
        await node.ask("serve", service=f"echo at {other}'s peer")
        await node.ask("join", group="all")
    for node, other, name in ((lin, win, "lin"), (win, lin, "win")):
        await node.ask("wait_subscribed", topic="temp/", count=1)
        await node.ask("publish", topic=f"temp/{name}", data="21.5")
        assert (await other.wait_event("message"))["topic"] == f"temp/{name}"
        assert await node.ask("call", service=f"echo at {name}'s peer", data="hello") == (
            f"{'win' if name == 'lin' else 'lin'} hello"
        )
        await node.ask("shout", group="all", frames=["everybody"])
        assert (await other.wait_event("Shout"))["frames"] == ["everybody"]


async def test_windows_finds_linux_by_every_medium_and_leaves_last_words(
    windows: Sequence[str], tmp_path: Path
) -> None:
    async with EtcdServer(tmp_path) as etcd, AsyncExitStack() as stack:
        hubs = {"gossip": "127.0.0.1:5691", "seeds": "127.0.0.1:5692"}
        ways = {
            "gossip": ({"gossip_bind": f"tcp://{hubs['gossip']}"}, {"gossip_connect": hubs["gossip"]}),
            "seeds": ({"gossip_bind": f"tcp://{hubs['seeds']}"}, {"seeds": hubs["seeds"]}),
            "etcd": ({"etcd": etcd.url},) * 2,
            "mdns": ({"discover": "mdns"},) * 2,
            "beacon": ({"discover": "beacon"},) * 2,
        }
        for mesh, (options, _) in ways.items():
            node = covey.Node("lin", interface="lo", **{"mesh": mesh, "discover": (), **options})
            await stack.enter_async_context(node)
        states = await stack.enter_async_context(node.subscribe("win/state"))
        words = [json.dumps({"mesh": mesh, "discover": (), **options}) for mesh, (_, options) in ways.items()]
        program = await Program.start(
            [*windows, str(Path(__file__).with_name("find.py"))], words, environment()
        )
        try:
            assert [(await program.readline(60.0)).strip() for _ in ways] == [*ways], program.errors()
            assert (await anext(states)).value == "online"  # by now its last words are here
            await program.write("\n")
            assert (await anext(states)).value == "offline"
        finally:
            await program.close()
