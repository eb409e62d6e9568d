"""No path of a node passes through a cut."""

import asyncio
import socket
import sys
import threading
import traceback
from contextlib import AsyncExitStack
from contextvars import Context

import pytest

import covey
from covey.discovery.sighting import Place, announces
from covey.mqtt.broker import ClientLimits
from covey.mqtt.server import MqttServer
from covey.mqtt.sessions.access import OpenAccess
from covey.security.trust.permissions import Patterns, Permissions
from covey.transports.cuts.sockets import CuttableSocket
from covey.transports.cuts.switch import PortUse
from tests.lan.host import environment
from tests.lan.program import Program
from tests.mesh.key_helpers import CertificateAuthority
from tests.mqtt.helpers import Client
from tests.transports.cuts import outage
from tests.waiting import TIMEOUT, until

pytestmark = [pytest.mark.slow, pytest.mark.newest_python]


@pytest.fixture
def leaks(covey_network, monkeypatch):
    """Return a list that gets the stack of each connection to a node, and each datagram, that no cut would stop."""
    switch = covey_network._switch
    found = []
    connect = socket.socket.connect

    def checked_connect(sock, address):
        if sock.family not in (socket.AF_INET, socket.AF_INET6):
            connect(sock, address)  # This fails, unless a node listens on a Unix socket.
            found.append("".join(traceback.format_stack()))
            return
        is_to_node = switch.owner(PortUse.LISTENING, sock.family, address[1]) != 0
        if sock.type == socket.SOCK_STREAM and is_to_node and not isinstance(sock, CuttableSocket):
            found.append("".join(traceback.format_stack()))
        connect(sock, address)

    def checked(send):
        def checked_send(sock, *arguments):
            count = send(sock, *arguments)
            is_udp = sock.type == socket.SOCK_DGRAM and sock.family in (socket.AF_INET, socket.AF_INET6)
            # A stand-in sends from the shared port, but only in answer to a datagram that has reached it.
            if is_udp and threading.current_thread() is threading.main_thread():
                owner = switch.owner(PortUse.DATAGRAMS, sock.family, sock.getsockname()[1])
                if owner != getattr(sock, "label", None):
                    found.append("".join(traceback.format_stack()))
            return count

        return checked_send

    monkeypatch.setattr(socket.socket, "connect", checked_connect)
    for name in {"sendto", "sendmsg"} & set(dir(socket.socket)):
        monkeypatch.setattr(socket.socket, name, checked(getattr(socket.socket, name)))
    return found


@pytest.fixture
async def empty_contexts(monkeypatch):
    """Run timers and readers as if the program had added them, so that no dial inherits its socket class by luck."""
    loop = asyncio.get_running_loop()
    call_at = loop.call_at
    add_reader = loop.add_reader
    monkeypatch.setattr(loop, "call_at", lambda *given, context=None: call_at(*given, context=Context()))
    monkeypatch.setattr(loop, "add_reader", lambda *given: Context().run(add_reader, *given))


async def count(call):
    for number in range(call.value):
        yield number


@pytest.mark.parametrize("trust", [None, "open"])
async def test_no_path_of_a_node_keeper_broker_or_transfer_passes_a_cut(
    covey_network, leaks, empty_contexts, tmp_path, trust
):
    async def use_every_path(text):
        await near.wait_for_service("echo", timeout=TIMEOUT)
        assert await near.call("echo", text) == text
        assert [answer.value async for answer in near.call_all("echo", text)] == [text]
        async with near.stream("count", 2) as numbers:
            assert [number async for number in numbers] == [0, 1]
        await near.whisper("far", text.encode())
        await near.shout("all", text.encode())
        await near.find("web", count=1, timeout=TIMEOUT)
        # Nodes of one machine rarely check each other's ports, so the test asks for that.
        reports = []
        mailbox = Place("127.0.0.1", far._running.ports.port, "", 0)
        near._running.connections.check_port(mailbox, TIMEOUT, far.uuid, lambda *found: reports.append(found))
        await until(lambda: reports)

        await near.wait_subscribed("kept/value", timeout=TIMEOUT)
        assert "far" in await near.retain("kept/value", text, timeout=TIMEOUT)
        assert [message.value for message in await near.get("kept/", timeout=TIMEOUT)] == [text]

        await until(lambda: all(server.broker.cluster.others for server in servers))
        await far.wait_subscribed("mqtt/value", timeout=TIMEOUT)
        await far_client.ack(b"mqtt/value", text.encode())
        while (await near_client.message())[1] != text.encode():
            pass

        (tmp_path / "file").write_text(text)
        await covey.send_files(near, tmp_path / "file")
        assert (tmp_path / "inbox" / "file").read_text() == text

        await push.send(text.encode())
        while await pull.recv() != text.encode():
            pass

    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        near, far = [await enter(covey.Node(name, trust=trust)) for name in ("near", "far")]
        await enter(far.serve("echo", lambda call: call.value))
        await enter(far.serve("count", count))
        await far.join("all")
        web = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        await enter(far.offer("web", web.getsockname()[1]))
        await enter(far.keeper("kept/", tmp_path / "store"))
        (tmp_path / "inbox").mkdir()
        await enter(covey.receive_files(far, tmp_path / "inbox"))
        servers = [await enter(MqttServer(node, OpenAccess(), ClientLimits())) for node in (near, far)]
        near_client, far_client = [
            await Client.connect(await each.listen("127.0.0.1", 0)) for each in servers
        ]
        stack.callback(near_client.abort)
        stack.callback(far_client.abort)
        await near_client.subscribe(b"mqtt/value")
        push, pull = await enter(covey.Push(node=near, linger=0)), await enter(covey.Pull(node=far))
        await pull.bind("mesh://work")
        await push.connect("mesh://work")
        await use_every_path("before")

        with covey_network.cut("far"):
            await push.send(b"during")
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(pull.recv(), 0.5)
            for pipe in list(push._pipes):  # A broken connection is dialled again from a timer.
                pipe.link.abort("the test has broken it")
            await until(lambda: leaks or not (near.peers() or far.peers()))
            assert not leaks, leaks[0]
            await near.publish("kept/value", "during")
            await far_client.ack(b"mqtt/value", b"during")
            assert not near.peers()
        await use_every_path("after")
    assert not leaks, leaks[0]


async def test_a_cut_stops_the_beacons_of_a_node_with_a_large_certificate(covey_network, leaks, tmp_path):
    authority = CertificateAuthority(tmp_path)
    topics = Patterns(tuple(f"plant/line{number}/temperature/**" for number in range(40)))
    async with (
        covey.Node("near", trust=authority.member("near")) as near,
        covey.Node("far", trust=authority.member("far", Permissions(publish=topics))) as far,
    ):
        assert not announces(far.uuid)
        await until(lambda: near.peers() and far.peers())
        with covey_network.cut("far"):
            await until(lambda: leaks or not (near.peers() or far.peers()))
            assert not leaks, leaks[0]
        await until(lambda: near.peers() and far.peers())


async def test_a_cut_hides_the_start_the_messages_and_the_death_of_a_child():
    program = await Program.start_python([sys.executable, outage.__file__], environment())
    try:
        done = await program.finish(180.0)
    finally:
        await program.close()
    assert done.output.splitlines() == outage.EXPECTED, done.errors


async def test_nodes_that_are_cut_together_reach_only_each_other(covey_network):
    def peers():
        return ["".join(sorted(peer.name for peer in node.peers())) for node in nodes]

    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(covey.Node(name)) for name in "abc"]
        await until(lambda: peers() == ["bc", "ac", "ab"])
        with covey_network.cut("a", "b"):
            await until(lambda: peers() == ["b", "a", ""])
            with covey_network.cut("a"):
                await until(lambda: peers() == ["", "", ""])
            await until(lambda: peers() == ["b", "a", ""])
        await until(lambda: peers() == ["bc", "ac", "ab"])
