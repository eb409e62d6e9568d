"""With every backend, a newcomer's first answer includes the running members, also after a rotation of the secret."""

import json
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from tests.discovery.etcd_server import EtcdServer
from tests.lan.routed import two_lans
from tests.waiting import until

pytestmark = pytest.mark.lan

MEMBER = Path(__file__).parents[1] / "programs" / "rotated_member.py"
NEWCOMER = """
import asyncio, json, sys, covey

async def main():
    async with covey.Node(secret=covey.Secret(b"\\1" * 32), **json.loads(sys.argv[1])) as node:
        await node._running.discovery.wait_complete(float(sys.argv[2]))
        print(json.dumps([[peer.name for peer in node.peers()], node._running.discovery.absence().reasons]))

asyncio.run(main())
"""


async def first_answer(host, options, timeout=20):
    return json.loads(
        (await host.run([sys.executable, "-c", NEWCOMER, json.dumps(options), str(timeout)])).output
    )


@pytest.mark.parametrize("backend", ["mdns", pytest.param("etcd", marks=pytest.mark.interop)])
async def test_a_newcomer_waits_for_a_member_that_only_one_backend_finds(lan, tmp_path, backend):
    async with AsyncExitStack() as stack:
        if backend == "etcd":
            here, router, there = two_lans(lan)
            options = {"etcd": (await stack.enter_async_context(EtcdServer(tmp_path, host=router))).url}
        else:
            (here, there), options = lan(2).hosts, {}
            for host in (here, there):
                host.drop(100, match="udp dport 5670")
        member = await there.start([sys.executable, str(MEMBER), json.dumps(options)])
        await member.read_json(event="rotated")
        assert await first_answer(here, options) == [["member"], []]


async def test_an_etcd_store_that_never_answers_is_named(lan):
    here, there = lan(2).hosts
    options = {"etcd": f"http://{there.address}:2379"}
    assert await first_answer(here, options, timeout=3) == [[], ["the etcd store has not answered"]]


async def test_peers_with_a_wait_also_finds_a_member_that_only_mdns_knows(lan):
    here, there = lan(2).hosts
    covey = [sys.executable, "-m", "covey"]
    peers = [*covey, "peers", "--json", "--discover", "mdns"]

    async def is_found():
        return (await here.run(peers)).output

    await there.start([*covey, "agent", "--json", "--name", "member", "--discover", "mdns"])
    await until(is_found)
    found = await here.run([*peers, "--wait", "4.5"])
    assert json.loads(found.output)["name"] == "member"
