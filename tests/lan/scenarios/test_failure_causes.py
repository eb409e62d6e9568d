"""Errors and warnings name the real cause."""

import socket
import sys

import pytest

import covey
from covey.mesh.services.pieces import Joiner
from covey.util import timeouts
from tests.waiting import until

pytestmark = pytest.mark.lan

PROVIDER = """
import asyncio, covey
async def main():
    async with covey.Node("provider", trust="open") as node, node.serve("echo", lambda call: call.data):
        print("ready", flush=True)
        while True:
            await node.publish("tick", 1)
            await asyncio.sleep(0.1)
covey.run(main())
"""


async def start_provider(host):
    provider = await host.start([sys.executable, "-c", PROVIDER])
    await provider.read_until("ready")


async def test_a_subscriber_warns_when_tcp_is_blocked_later(lan, caplog, monkeypatch):
    monkeypatch.setattr(timeouts, "RECONNECT", timeouts.Timeout(2.0, 12))
    here, there = lan(2).hosts
    await start_provider(there)
    with here.inside():
        async with covey.Node(trust="open", expired=120) as node, node.subscribe("tick") as ticks:
            await ticks.next()
            there.drop(100, match="meta l4proto tcp", direction="received")
            await until(lambda: "so its messages do not arrive" in caplog.text, timeout=120)


async def test_a_call_names_the_nodes_that_were_not_reached(lan):
    here, there = lan(2).hosts
    there.drop(100, match="meta l4proto tcp")
    await start_provider(there)
    with here.inside():
        async with covey.Node(trust="open") as node:
            await until(node.unreached)
            with pytest.raises(covey.NoService, match="some nodes may be missing"):
                await node.call("echo", timeout=1)


@pytest.mark.parametrize("what", ["request", "answer"])
async def test_a_message_that_does_not_fit_into_memory_fails_its_call(lan, monkeypatch, what):
    add = Joiner.add

    def run_out_of_memory(joiner, piece):
        if piece.offset and piece.is_reply == (what == "answer") and not piece.head:
            joiner._take((piece.number, piece.is_reply))
            raise MemoryError
        return add(joiner, piece)

    monkeypatch.setattr(Joiner, "add", run_out_of_memory)
    (host,) = lan(1).hosts
    with host.inside():
        async with (
            covey.Node(trust="open") as provider,
            covey.Node(trust="open") as caller,
            provider.serve("echo", lambda call: call.data),
        ):
            await caller.wait_for_service("echo")
            with pytest.raises(covey.ServiceError, match=f"the {what} does not fit"):
                await caller.call("echo", bytes(8 << 20), timeout=60)
            assert await caller.call("echo", b"small", timeout=60) == b"small"


async def test_an_offer_says_that_its_address_is_gone(lan, caplog):
    (host,) = lan(1).hosts
    with host.inside():
        async with covey.Node(trust="open") as node:
            with socket.socket() as server:
                server.bind(("", 8080))
                server.listen()
                async with node.offer("web", 8080) as offer:
                    host.shell("ip addr flush dev eth0")
                    await until(lambda: f"is down: its address {host.address} is gone" in caplog.text)
                    await until(lambda: offer.is_healthy)
                    caplog.clear()
                    host.shell(f"ip addr add {host.address}/24 dev eth0")
                    await until(lambda: "is up" in caplog.text)
                    assert "127.0.0.1 is gone" not in caplog.text


@pytest.mark.parametrize(("expired", "warns"), [(600, False), (601, True)])
def test_a_timeout_that_peers_do_not_accept_is_reported(caplog, expired, warns):
    covey.Node(trust="open", expired=expired)
    assert ("is too long" in caplog.text) == warns
