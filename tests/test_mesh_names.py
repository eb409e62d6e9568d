"""Sockets that find each other by name in a mesh, in every API."""

import asyncio
import errno
import os
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

import covey
import covey.blocking
from covey import mesh_names
from covey.mesh.sockets import SocketNames
from tests.blocking.both import on_asyncio, on_blocking
from tests.waiting import blocking_until, until


class Mesh:
    """Nodes that share a secret, on loopback."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self.secret = covey.Secret.generate()
        self._stack = stack

    async def node(self, name: str, **options: Any) -> covey.Node:
        given = {"secret": self.secret, "interface": "lo"} | options
        return await self._stack.enter_async_context(covey.Node(name, **given))


@pytest.fixture
async def mesh() -> AsyncIterator[Mesh]:
    async with AsyncExitStack() as stack, asyncio.timeout(60):
        yield Mesh(stack)


async def test_a_message_sent_before_any_socket_is_bound_arrives(mesh: Mesh) -> None:
    here, there = await mesh.node("here"), await mesh.node("there")
    async with covey.Push(node=here) as push, covey.Pull(node=there) as pull:
        await push.connect("mesh://jobs")
        await push.send(b"early")
        assert await pull.bind("mesh://jobs") == "mesh://jobs"
        assert await pull.recv() == b"early"
        (connection,) = push.statistics().connections
        assert connection.endpoint == "mesh://jobs"


async def test_sockets_of_one_node_connect_to_each_other(mesh: Mesh) -> None:
    node = await mesh.node("only")
    async with covey.Pub(node=node) as pub, covey.Sub(node=node) as sub:
        sub.subscribe(b"price")
        await sub.connect("mesh://prices")
        await pub.bind("mesh://prices")
        await pub.wait_subscribed(b"price")
        await pub.send(b"price 7")
        assert await sub.recv() == b"price 7"


async def test_several_sockets_may_be_bound_and_share_the_work(mesh: Mesh) -> None:
    here, there = await mesh.node("here"), await mesh.node("there")
    async with (
        covey.Push(node=here) as push,
        covey.Pull(node=there) as one,
        covey.Pull(node=there) as two,
        covey.Pull(node=here) as three,
    ):
        for pull in (one, two, three):
            await pull.bind("mesh://jobs")
        await push.connect("mesh://jobs")
        await push.wait_connected(3)
        await push.send_many([b"%d" % number for number in range(30)])
        for pull in (one, two, three):
            for _ in range(10):
                await pull.recv()


async def test_messages_queued_for_a_departed_socket_go_to_another(mesh: Mesh) -> None:
    here, there = await mesh.node("here"), await mesh.node("there")
    async with covey.Push(node=here) as push, covey.Pull(node=there) as stays:
        leaves = covey.Pull(node=there, rcvhwm=1)
        await leaves.bind("mesh://jobs")
        await push.connect("mesh://jobs")
        await push.wait_connected()
        await push.send_many([b"%04d" % number + bytes(100_000) for number in range(500)])
        await stays.bind("mesh://jobs")
        await push.wait_connected(2)
        await leaves.close()
        while (await stays.recv())[:4] != b"0499":
            pass
        assert stays.statistics().messages_received > 250


async def test_overlapping_and_repeated_connects_give_each_name_one_routing_id(mesh: Mesh) -> None:
    # This node runs in another thread, like the one that sockets share, so each call has to wait for it.
    node = covey.blocking.Node("here", secret=mesh.secret, interface="lo")
    await asyncio.to_thread(node.open)
    try:
        async with covey.Peer(node=node) as hub, covey.Peer(node=node) as one, covey.Peer(node=node) as two:
            await one.bind("mesh://one")
            await two.bind("mesh://two")
            names = ["mesh://one", "mesh://two", "mesh://one"]
            first, second, third = await asyncio.gather(*map(hub.connect_peer, names))
            assert first == third != second
            assert await hub.connect_peer("mesh://two") == second
            for peer, routing_id in ((one, first), (two, second)):
                await hub.send(b"%d" % routing_id, routing_id=routing_id)
                assert (await peer.recv_from())[1] == b"%d" % routing_id
    finally:
        await asyncio.to_thread(node.close)


async def test_a_restarted_service_is_found_again(mesh: Mesh) -> None:
    here = await mesh.node("here")
    async with covey.Req(node=here) as ask:
        await ask.connect("mesh://clock")
        for answer in (b"first", b"second"):
            async with (
                covey.Node("clock", secret=mesh.secret, interface="lo") as there,
                covey.Rep(node=there) as rep,
            ):
                await rep.bind("mesh://clock")
                await ask.send(b"what time is it?")
                await rep.recv()
                await rep.send(answer)
                assert await ask.recv() == answer


async def test_incompatible_socket_types_are_skipped(mesh: Mesh) -> None:
    node = await mesh.node("only")
    async with covey.Pub(node=node) as pub, covey.Pull(node=node) as pull, covey.Push(node=node) as push:
        await pub.bind("mesh://things")
        await push.connect("mesh://things")
        await pull.bind("mesh://things")
        await push.send(b"thing")
        assert await pull.recv() == b"thing"
        assert push.connected_count() == 1
        assert pub.statistics().handshakes_failed == 0


async def test_sockets_in_a_mesh_with_another_secret_are_not_found(mesh: Mesh) -> None:
    here = await mesh.node("here")
    outsider = await mesh.node("outsider", secret=covey.Secret.generate())
    friend = await mesh.node("friend")
    async with (
        covey.Push(node=here) as push,
        covey.Pull(node=outsider) as other,
        covey.Pull(node=friend) as pull,
    ):
        await other.bind("mesh://jobs")
        await push.connect("mesh://jobs")
        await pull.bind("mesh://jobs")
        await push.send(b"secret")
        assert await pull.recv() == b"secret"
        assert push.connected_count() == 1
        assert other.connected_count() == 0


async def test_a_non_member_that_finds_the_port_is_refused(mesh: Mesh) -> None:
    node = await mesh.node("here")
    async with covey.Pull(node=node) as pull, covey.Push() as outsider:
        await pull.bind("mesh://jobs")
        (service,) = node._running.start_services().provider.offers.services
        await outsider.connect(f"tcp://127.0.0.1:{service.rpartition(' ')[2]}")
        async for event in pull.events():
            if type(event).__name__ == "HandshakeFailure":
                break
        assert pull.connected_count() == 0


async def test_names_and_nodes_are_checked(mesh: Mesh) -> None:
    async with covey.Pull(node=await mesh.node("here")) as pull:
        for wrong in ("mesh://", "mesh://two words", "mesh://" + 300 * "x", "mesh://a\nb"):
            with pytest.raises(covey.EndpointError):
                await pull.bind(wrong)
            with pytest.raises(covey.EndpointError):
                await pull.connect(wrong)
        with pytest.raises(covey.EndpointError):
            await pull.disconnect("mesh://jobs")
        await pull.bind("mesh://jobs")
        await pull.unbind("mesh://jobs")
        with pytest.raises(covey.EndpointError):
            await pull.unbind("mesh://jobs")
    async with covey.Pull(node="here") as pull:
        with pytest.raises(covey.OptionError, match="must be a covey"):
            await pull.bind("mesh://jobs")


@pytest.mark.parametrize("user", ["cancelled", "blocked"])
async def test_a_shared_node_stays_as_long_as_its_first_user_needs_it(monkeypatch, loopback, user) -> None:
    monkeypatch.setattr(mesh_names, "_IDLE_TIMEOUT", 0.01)
    monkeypatch.setattr(mesh_names, "_shared_nodes", shared := {})
    node = covey.Node("shared", secret=covey.Secret.generate(), interface=loopback)
    may_start = threading.Event()
    monkeypatch.setattr(covey.Node, "from_environment", lambda: may_start.wait(60) and node)
    async with covey.Pull() as pull:
        binding = asyncio.create_task(pull.bind("mesh://jobs"))
        (starting,) = await until(lambda: [*shared.values()])
        if user == "cancelled":
            binding.cancel()
            await asyncio.wait([binding])
            may_start.set()
        else:
            may_start.set()
            blocking_until(starting.done)
            time.sleep(0.2)  # noqa: ASYNC251 - the program computes for longer than the idle timeout
            assert await binding == "mesh://jobs"
            assert shared
    await until(lambda: node._bus.ended)
    assert not shared


async def unbound_and_bound_again(covey: Any, secret: Any) -> None:
    async with (
        covey.Node("one", secret=secret, interface="lo") as node,
        covey.Push(node=node) as push,
        covey.Pull(node=node) as pull,
    ):
        await push.connect("mesh://jobs")
        for message in (b"one", b"two"):
            await pull.bind("mesh://jobs")
            await push.send(message)
            assert await pull.recv() == message
            events = push.events()
            await pull.unbind("mesh://jobs")
            async for event in events:
                if type(event).__name__ == "Disconnected":
                    break
        await push.disconnect("mesh://jobs")


@pytest.mark.parametrize("run", [on_asyncio, on_blocking])
def test_both_apis_support_mesh_names(run: Any) -> None:
    run(unbound_and_bound_again, covey.Secret.generate())


PYZMQ = """
import covey.pyzmq, sys; covey.pyzmq.install()
import zmq
with zmq.Context() as context, context.socket(getattr(zmq, sys.argv[1])) as sock:
    sock.rcvtimeo = 20_000
    if sys.argv[1] == "REQ":
        sock.connect("mesh://upper")
        sock.send(b"hello")
        print(sock.recv().decode())
    else:
        sock.bind("mesh://upper")
        sock.send(sock.recv().upper())
"""


@pytest.mark.needs("zmq")
def test_pyzmq_programs_meet_by_name_in_the_mesh_of_the_environment(tmp_path: Path) -> None:
    covey.Secret.generate().save(tmp_path / "lab.secret")
    settings = {**os.environ, "COVEY_SECRET_FILE": str(tmp_path / "lab.secret"), "COVEY_INTERFACE": "lo"}
    ask, answer = (
        subprocess.Popen([sys.executable, "-c", PYZMQ, kind], env=settings, stdout=subprocess.PIPE, text=True)
        for kind in ("REQ", "REP")
    )
    with ask, answer:
        assert ask.communicate(timeout=60)[0] == "HELLO\n"
        assert answer.wait(timeout=60) == 0


@pytest.mark.parametrize("call", ["bind", "connect"])
async def test_a_socket_raises_if_a_protected_mesh_would_ignore_its_authenticator(
    mesh: Mesh, call: str
) -> None:
    node = await mesh.node("only")
    keys = covey.CurveKeys.generate()
    guarded = covey.CurveServer(keys, authenticator=covey.Asking(lambda _: False))
    async with covey.Pull(node=node, security=guarded) as pull:
        with pytest.raises(covey.OptionError, match="mesh://jobs cannot apply the socket's authenticator"):
            await getattr(pull, call)("mesh://jobs")
    async with covey.Pull(node=node, security=covey.CurveServer(keys)) as pull, covey.Push(node=node) as push:
        binding, connecting = (pull, push) if call == "bind" else (push, pull)
        await binding.bind("mesh://jobs")
        await connecting.connect("mesh://jobs")
        await push.send(b"job")
        assert await pull.recv() == b"job"


async def test_an_open_mesh_uses_the_security_of_the_socket_and_of_the_call(mesh: Mesh) -> None:
    node = await mesh.node("only", secret=None, trust="open")
    security = covey.PlainServer(covey.Passwords({"ann": "word"}))
    async with (
        covey.Pull(node=node, security=security, peer_info=True) as pull,
        covey.Push(node=node) as push,
    ):
        await pull.bind("mesh://jobs")
        await push.connect("mesh://jobs", security=covey.PlainClient("ann", "word"))
        await push.send(b"job")
        assert (await pull.recv_message()).user_id == "ann"


async def test_a_socket_cannot_bind_one_name_twice():
    async with covey.Node(secret=covey.Secret.generate()) as node, covey.Pub(node=node) as pub:
        results = await asyncio.gather(
            pub.bind("mesh://news"), pub.bind("mesh://news"), return_exceptions=True
        )
        assert results[0] == "mesh://news"
        assert results[1].errno == errno.EADDRINUSE
        await pub.unbind("mesh://news")
        await pub.bind("mesh://news")


@pytest.mark.parametrize("method", ["bind", "connect"])
async def test_a_call_that_is_cancelled_after_the_node_has_done_its_part_is_undone(method, monkeypatch):
    loop = asyncio.get_running_loop()
    used = []
    schedule_refresh = SocketNames._schedule_refresh

    def cancel_the_call(names):
        used.append(names)
        loop.call_soon_threadsafe(call.cancel)
        while not call.done():  # The tests forbid blocking calls in an event loop.
            pass
        schedule_refresh(names)

    monkeypatch.setattr(SocketNames, "_schedule_refresh", cancel_the_call)
    node = await asyncio.to_thread(covey.blocking.Node(secret=covey.Secret.generate(), interface="lo").open)
    try:
        async with covey.Pull(node=node) as pull:
            call = asyncio.create_task(getattr(pull, method)("mesh://jobs"))
            await asyncio.wait([call])
            assert call.cancelled()
            await until(lambda: not used[0].is_used)
    finally:
        await asyncio.to_thread(node.close)


@pytest.mark.parametrize("method", ["bind", "connect"])
async def test_a_socket_that_is_closed_during_a_call_stops_using_the_name(method, mesh, monkeypatch):
    node = await mesh.node("only")
    names = await SocketNames.of(node)
    pull = covey.Pull(node=node)

    async def close_first(_node):
        await pull.close()
        return names

    monkeypatch.setattr(SocketNames, "of", close_first)
    with pytest.raises(covey.SocketClosed):
        await getattr(pull, method)("mesh://jobs")
    await until(lambda: not names.is_used)
