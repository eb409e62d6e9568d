"""The same scenarios run in the world and on Linux's own network, which keeps the model honest.

Each takes a `Simulated` or `Real` network of two hosts, and a stack that closes its sockets.
"""

import asyncio
import errno
import signal
import socket
import struct
from contextlib import ExitStack

import pytest

from covey import Exited
from covey.system.sockets import (
    is_retransmitting,
    keep_alive,
    set_user_timeout,
    unacknowledged,
    unanswered_for,
)
from tests.mesh.conftest import remote
from tests.simulation import World
from tests.waiting import event_of, until

__all__ = ["remote"]


class Simulated:
    """Two hosts in the world."""

    def __init__(self, world):
        lan = world.link()
        self.hosts = [world.host(name, lan) for name in "ab"]

    def socket(self, at, kind):
        return self.hosts[at].process().call(socket.socket, socket.AF_INET, kind)

    def silence(self, at):
        self.hosts[at].interface.loss = 1.0

    def slow_down(self, round_trip):
        self.hosts[0].interface.link.latency = round_trip / 2

    async def first_call(self):
        await self._victim.enter(self._victim.node.serve("echo", lambda call: b"b " + call.data))
        await self._watcher.run(self._watcher.node.wait_for_service("echo", timeout=60))
        return (await self._watcher.run(self._watcher.node.call("echo", b"1", timeout=60))).decode()

    async def start_nodes(self):
        watcher, self._victim = [await host.start_node() for host in self.hosts]
        self._watcher = watcher
        self._events = watcher.node.events()
        await watcher.run(watcher.node.wait_for_peers(1))
        await self._victim.run(self._victim.node.wait_for_peers(1))

    def signal(self, number):
        {signal.SIGKILL: self._victim.kill, signal.SIGSTOP: self._victim.stop}[number]()

    async def exit_reason(self):
        return (await event_of(self._events, Exited)).reason


class Real:
    """Two hosts in network namespaces."""

    def __init__(self, lan, remote):
        self.hosts, self._remote = lan(hosts=2).hosts, remote

    def socket(self, at, kind):
        return self.hosts[at].socket(socket.AF_INET, kind)

    def silence(self, at):
        self.hosts[at].cut()

    def slow_down(self, round_trip):
        self.hosts[1].delay(1000 * round_trip / 2)

    async def first_call(self):
        await self._victim.ask("serve", service="echo")
        await self._watcher.wait_event("Offered")
        return await self._watcher.ask("call", service="echo", data="1", timeout=60)

    async def start_nodes(self):
        self._watcher, self._victim = [
            await self._remote(name, host) for name, host in zip("ab", self.hosts, strict=True)
        ]
        for node in (self._watcher, self._victim):
            await node.wait_event("Entered")

    def signal(self, number):
        self._victim.driver.program.send_signal(number)

    async def exit_reason(self):
        return (await self._watcher.wait_event("Exited"))["reason"]


def opened(network, stack, at, kind=socket.SOCK_STREAM):
    sock = stack.enter_context(network.socket(at, kind))
    sock.setblocking(False)
    return sock


async def connected(network, stack):
    loop, listener, client = asyncio.get_running_loop(), opened(network, stack, 1), opened(network, stack, 0)
    listener.bind(("", 7000))
    listener.listen()
    await loop.sock_connect(client, (network.hosts[1].address, 7000))
    return client, stack.enter_context((await loop.sock_accept(listener))[0])


async def error_of(operation):
    with pytest.raises(OSError) as raised:  # noqa: PT011 - the caller checks the number
        await operation
    return raised.value.errno


async def closed_ports_refuse(network, stack):
    loop, closed = asyncio.get_running_loop(), (network.hosts[1].address, 7000)
    assert await error_of(loop.sock_connect(opened(network, stack, 0), closed)) == errno.ECONNREFUSED
    datagrams = opened(network, stack, 0, socket.SOCK_DGRAM)
    datagrams.connect(closed)
    datagrams.send(b"x")
    assert await error_of(loop.sock_recv(datagrams, 1)) == errno.ECONNREFUSED


async def closing_resets_only_if_data_is_unread(network, stack):
    loop = asyncio.get_running_loop()
    client, server = await connected(network, stack)
    server.send(b"last")
    client.send(b"unread")
    await until(lambda: not unacknowledged(client) and not unacknowledged(server))
    server.close()
    assert await loop.sock_recv(client, 9) == b"last"
    assert await error_of(loop.sock_recv(client, 9)) == errno.ECONNRESET


async def data_for_a_silent_host_stays_unacknowledged_until_the_user_timeout(network, stack):
    client, _ = await connected(network, stack)
    set_user_timeout(client, 1500)
    assert unanswered_for(client) == 0
    network.silence(1)
    client.send(b"12345")
    assert unacknowledged(client) == 5
    assert await error_of(asyncio.get_running_loop().sock_recv(client, 1)) == errno.ETIMEDOUT


async def new_data_waits_while_a_retransmission_is_unanswered(network, stack):
    client, _ = await connected(network, stack)
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    network.silence(1)
    client.send(b"first")
    await until(lambda: is_retransmitting(client))
    client.send(b"second")
    info = client.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 28)
    assert struct.unpack("=24xI", info) == (1,)  # the number of unacknowledged segments


async def keep_alive_probes_end_an_idle_connection_to_a_silent_host(network, stack):
    client, _ = await connected(network, stack)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    keep_alive(client, count=1, idle=1, interval=1)
    network.silence(1)
    assert await error_of(asyncio.get_running_loop().sock_recv(client, 1)) == errno.ETIMEDOUT


async def a_handshake_that_was_repeated_is_timed_all_the_same(network, stack):
    network.slow_down(1.3)
    client, _ = await connected(network, stack)
    client.send(b"first")
    await asyncio.sleep(0.6)
    assert not is_retransmitting(client)


async def a_first_call_succeeds_on_a_path_that_repeats_every_syn(network, _):
    network.slow_down(1.3)
    await network.start_nodes()
    assert await network.first_call() == "b 1"


async def a_killed_node_exits_with_a_lost_link(network, _):
    await network.start_nodes()
    network.signal(signal.SIGKILL)
    assert await network.exit_reason() == "link lost"


async def a_stopped_node_exits_only_when_its_host_vanishes(network, _):
    await network.start_nodes()
    network.signal(signal.SIGSTOP)
    reason = asyncio.ensure_future(network.exit_reason())
    await asyncio.sleep(5)
    assert not reason.done()
    network.silence(1)
    assert await reason == "expired"


scenarios = pytest.mark.parametrize(
    "scenario",
    [
        closed_ports_refuse,
        closing_resets_only_if_data_is_unread,
        data_for_a_silent_host_stays_unacknowledged_until_the_user_timeout,
        new_data_waits_while_a_retransmission_is_unanswered,
        keep_alive_probes_end_an_idle_connection_to_a_silent_host,
        a_handshake_that_was_repeated_is_timed_all_the_same,
        a_first_call_succeeds_on_a_path_that_repeats_every_syn,
        a_killed_node_exits_with_a_lost_link,
        a_stopped_node_exits_only_when_its_host_vanishes,
    ],
)


@scenarios
def test_in_the_world(scenario):
    async def play(world):
        with ExitStack() as stack:
            await scenario(Simulated(world), stack)

    World().run(play, time_limit=120)


@scenarios
@pytest.mark.lan
async def test_in_namespaces(scenario, lan, remote):
    with ExitStack() as stack:
        await scenario(Real(lan, remote), stack)
