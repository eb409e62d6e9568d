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

from covey.system.sockets import (
    is_retransmitting,
    keep_alive,
    set_user_timeout,
    unacknowledged,
    unanswered_for,
)
from tests.mesh.conftest import remote
from tests.simulation import World
from tests.simulation.twins import Real, Simulated, connected, opened
from tests.waiting import until

__all__ = ["remote"]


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
