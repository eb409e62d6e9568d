"""Two separate LANs that are joined only by etcd."""

import sys
from pathlib import Path

import pytest

from covey.security.secret import Secret
from tests.conftest import LanFactory
from tests.discovery.etcd_server import EtcdServer
from tests.lan import Host, Program
from tests.lan.routed import two_lans

pytestmark = [pytest.mark.lan, pytest.mark.interop]


FOLLOW = """
import asyncio, json, sys, uuid
from covey.discovery.etcd import EtcdSource, EtcdStore
from covey.discovery.medium import Announcement

async def main():
    store, before = EtcdStore(sys.argv[1]), None
    async with EtcdSource(Announcement(uuid.uuid4(), 4000), lambda _: None, store) as source:
        while True:
            now = source.following.is_set()
            if now != before:
                print(json.dumps({"following": now}), flush=True)
            before = now
            await asyncio.sleep(0.1)

asyncio.run(main())
"""


async def agent(host: Host, name: str, *words: str) -> Program:
    program = await host.start([sys.executable, "-m", "covey", "agent", "--json", "--name", name, *words])
    await program.read_json(event="started")
    return program


async def test_the_loss_of_the_etcd_host_is_detected(lan: LanFactory, tmp_path: Path) -> None:
    store, host = lan(["store", "here"]).hosts
    async with EtcdServer(tmp_path, host=store) as server:
        node = await host.start([sys.executable, "-c", FOLLOW, server.url])
        await node.read_json(following=True)
        store.cut()
        await node.read_json(30, following=False)
        store.heal()
        await node.read_json(30, following=True)


@pytest.mark.parametrize("is_secret", [False, True])
async def test_two_lans_are_one_mesh_through_etcd(lan: LanFactory, tmp_path: Path, is_secret: bool) -> None:
    left, router, right = two_lans(lan)
    words = []
    if is_secret:
        Secret.generate().save(tmp_path / "secret")
        words = ["--secret-file", str(tmp_path / "secret")]
    async with EtcdServer(tmp_path, host=router) as server:
        words += ["--etcd", server.url]
        here = await agent(left, "left", *words)
        there = await agent(right, "right", *words)
        entered = await here.read_json(event="entered", name="right")
        assert (entered["via"], entered["endpoint"].rpartition(":")[0]) in (
            ("etcd", "tcp://10.78.0.2"),
            ("hello", "tcp://10.78.0.2"),
        )
        await there.read_json(event="entered", name="left")
        await server.kill()
        await server.start()
        late = await agent(right, "late", *words)
        await late.read_json(event="entered", name="left")
        await here.read_json(event="entered", name="late")
        late.terminate()
        assert (await here.read_json(event="exited", name="late"))["reason"] == "goodbye"
        await server.kill()
        (tmp_path / "etcd").rename(tmp_path / "lost")
        await server.start()
        later = await agent(right, "later", *words)
        await later.read_json(event="entered", name="left")
        await here.read_json(event="entered", name="later")
