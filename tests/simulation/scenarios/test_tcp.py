"""The world's TCP delivers an intact stream, also when faults cut its segments short, and jitter loses nothing."""

import asyncio
from contextlib import ExitStack
from random import Random

import pytest

from tests.marks import further_seeds_repeat
from tests.simulation import simulated
from tests.simulation.twins import Simulated, connected


@pytest.mark.parametrize("seed", further_seeds_repeat(range(20), first=4))
@simulated
async def test_truncated_and_lost_segments_are_repaired(world, seed):
    random = Random(seed)
    writes = [random.randbytes(random.choice([1, 10, 3000])) for _ in range(30)]

    def damage(packet, _):
        if packet.data and random.random() < 0.3:
            packet.data = packet.data[: random.randint(1, len(packet.data))]
        return random.random() < 0.1

    with ExitStack() as stack:
        client, server = await connected(Simulated(world), stack)
        stack.enter_context(world.drop(damage))
        for data in writes:
            await world.loop.sock_sendall(client, data)
            await asyncio.sleep(random.choice([0, 0.5]))
        client.close()
        received = b""
        while data := await world.loop.sock_recv(server, 65536):
            received += data
    assert received == b"".join(writes)


@simulated
async def test_jitter_does_not_fill_the_queue_of_a_fast_port(world):
    network = Simulated(world)
    receiver = network.hosts[1].interface
    receiver.bandwidth = 125e6
    receiver.link.jitter = 0.05
    with ExitStack() as stack:
        client, server = await connected(network, stack)
        await world.loop.sock_sendall(client, bytes(30_000))
        client.close()
        while await world.loop.sock_recv(server, 65536):
            pass
    assert receiver.overflows == 0
