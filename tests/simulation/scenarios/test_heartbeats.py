"""Heartbeats spare a live peer behind a backlog, and notice a dead one."""

import asyncio

import pytest

import covey
from covey.messaging.events import Disconnected
from tests.simulation import simulated
from tests.waiting import until

INTERVAL = 1.0
TIMEOUT = 3.0


class Farm:
    """A PUSH with heartbeats, and a worker on another host."""

    def __init__(self, world, **link):
        lan = world.link(**link)
        self.world = world
        self.master = world.host("master", lan).process()
        self.worker = world.host("worker", lan).process()
        self.received = []
        self.disconnections = []

    def start(self, count, size, *, send_every=0.0, work=0.0, timeout=TIMEOUT):
        self.master.run(self._distribute(count, size, send_every, timeout))
        self.worker.run(self._work(work))

    async def _distribute(self, count, size, send_every, timeout):
        options = {"heartbeat_ivl": int(1000 * INTERVAL), "heartbeat_timeout": int(1000 * timeout)}
        async with covey.Push(linger=0, **options) as tasks:
            tasks.report_to(self._note)
            await tasks.bind("tcp://*:5555")
            for number in range(count):
                await tasks.send(number.to_bytes(4) + bytes(size))
                await asyncio.sleep(send_every)
            await asyncio.Event().wait()

    def _note(self, event):
        if isinstance(event, Disconnected):
            self.disconnections.append(self.world.now)

    async def _work(self, work):
        async with covey.Pull(rcvhwm=100) as tasks:
            await tasks.connect("tcp://master:5555")
            async for task in tasks:
                self.received.append(int.from_bytes(task[:4]))
                await asyncio.sleep(work)


@simulated
async def test_a_slow_worker_stays_connected_while_tasks_wait_for_it(world):
    farm = Farm(world)
    farm.start(10_000, 5000, work=0.2)
    await asyncio.sleep(120)
    assert farm.disconnections == []
    assert len(farm.received) > 500


@pytest.mark.parametrize("size", [100, 5000])
@simulated
async def test_a_slow_worker_gets_every_task(world, size):
    farm = Farm(world)
    farm.start(1500, size, send_every=0.02, work=0.1)
    await asyncio.sleep(200)
    assert sorted(farm.received) == list(range(1500))


@simulated
async def test_a_message_may_take_longer_than_the_timeout(world):
    farm = Farm(world, bandwidth=2.5e6)
    farm.start(1, 10_000_000, timeout=1.0)
    await asyncio.sleep(10)
    assert farm.received == [0]
    assert farm.disconnections == []


@pytest.mark.parametrize("count", [1, 1000], ids=["idle", "streaming"])
@pytest.mark.parametrize("fault", ["unplugged", "suspended"])
@pytest.mark.parametrize("timeout", [0.2, TIMEOUT])
@simulated
async def test_without_a_backlog_a_dead_peer_is_noticed_in_time(world, count, fault, timeout):
    farm = Farm(world)
    farm.start(count, 100, send_every=0.02, timeout=timeout)
    await asyncio.sleep(5.5)
    died_at = world.now
    if fault == "unplugged":
        farm.worker.host.unplug()
    else:
        farm.worker.stop()
    await until(lambda: farm.disconnections)
    assert farm.disconnections[0] <= died_at + INTERVAL + timeout


@simulated
async def test_a_host_that_dies_behind_a_backlog_is_noticed(world):
    farm = Farm(world)
    farm.start(10_000, 5000, work=0.2)
    await asyncio.sleep(10)
    assert farm.disconnections == []
    farm.worker.host.unplug()
    await asyncio.sleep(60)
    assert len(farm.disconnections) == 1
