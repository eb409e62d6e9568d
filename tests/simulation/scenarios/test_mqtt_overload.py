"""A slow subscriber or an overloaded device holds up neither a broker's other clients nor its own recovery."""

import asyncio
import time
from contextlib import suppress

import pytest

import covey
from covey.mqtt.exchange.services import CALL_TIMEOUT
from covey.mqtt.protocol.packets import EXPIRY
from tests.simulation import simulated
from tests.simulation.mqtt.site import Device, start_broker

from .test_mqtt_programs import start

SIZE = 100_000


async def collect(node, topic, found, pause=0.0):
    async with node.subscribe(topic) as messages:
        async for message in messages:
            found.append((time.monotonic(), message.data[:4], message.missed))
            await asyncio.sleep(pause)


async def send(device, count, pause):
    for number in range(count):
        device._client.publish("data", number.to_bytes(4) + bytes(SIZE), qos=1)
        await device._client.writer.drain()
        await asyncio.sleep(pause)


@simulated
async def test_a_subscriber_on_a_slow_link_delays_other_clients_by_about_a_second(world, caplog):
    lan = world.link()
    broker = await start_broker(world, lan, "broker")
    remote, desk = [await world.host(name, lan).start_node() for name in ("remote", "desk")]
    remote.host.interface.bandwidth = 500_000
    data, alarms = [], []
    remote.run(collect(remote.node, "data", data))
    desk.run(collect(desk.node, "alarm", alarms))
    await asyncio.sleep(3)
    clients = world.host("clients", lan).process()
    logger, alarm = [await clients.run(Device.connect(broker, name)) for name in ("logger", "alarm")]
    clients.run(send(logger, 300, pause=0.05))
    for _ in range(30):
        sent = time.monotonic()
        await clients.run(alarm.publish("alarm", b"fire"))
        await asyncio.sleep(1.5)
        assert sent < alarms[-1][0] < sent + 1.5
    assert caplog.text.count("is too slow for the MQTT clients") == 1
    await asyncio.sleep(60)
    assert [number for _, number, _ in data] == [number.to_bytes(4) for number in range(300)]


@simulated
async def test_a_burst_waits_for_a_subscriber_on_a_fast_link(world, caplog):
    lan = world.link()
    broker = await start_broker(world, lan, "broker")
    remote = await world.host("remote", lan).start_node()
    remote.host.interface.bandwidth = 5e6
    data = []
    remote.run(collect(remote.node, "data", data))
    await asyncio.sleep(3)
    clients = world.host("clients", lan).process()
    await clients.run(send(await clients.run(Device.connect(broker, "logger")), 500, pause=0))
    await asyncio.sleep(20)
    assert len(data) == 500
    assert "too slow" not in caplog.text


class Provider:
    """A device that offers `work`, and takes some seconds for each call."""

    @classmethod
    async def start(cls, broker, clients, name, seconds):
        provider = cls()
        provider.device = await clients.run(Device.connect(broker, name))
        provider.answered = 0
        await clients.run(provider.device.subscribe("$serve/work/+"))
        if seconds is not None:
            clients.run(provider._work(seconds))
        await asyncio.sleep(1)
        return provider

    @property
    def backlog(self):
        return len(self.device.received) - self.answered

    def answer(self, index):
        message, _ = self.device.received[index]
        self.device._client.publish("$answer/" + message.topic.rpartition("/")[2], b"done")

    async def _work(self, seconds):
        while True:
            await asyncio.sleep(seconds)
            if self.backlog:
                self.answer(self.answered)
                self.answered += 1


async def call(node, count, rate, timeout):
    """Make calls at a steady rate, and return how many succeed."""

    async def call_once(number):
        await asyncio.sleep(number / rate)
        with suppress(covey.CallFailed):
            return await node.call("work", timeout=timeout)

    return (await asyncio.gather(*map(call_once, range(count)))).count(b"done")


@pytest.mark.parametrize("caller", ["a node", "a client"])
@simulated
async def test_an_overloaded_device_gets_no_growing_backlog(world, caller):
    broker, program, clients = await start(world)
    provider = await Provider.start(broker, clients, "device", 0.1)

    async def call_by_mqtt():
        device = await Device.connect(broker, "caller", version=5)
        for number in range(450):
            device._client.publish(f"$call/work/{number}", b"", properties={EXPIRY: 2})
            await asyncio.sleep(1 / 15)

    if caller == "a node":
        await program.run(call(program.node, 450, rate=15, timeout=2))
    else:
        await clients.run(call_by_mqtt())
    assert provider.backlog <= 20
    await asyncio.sleep(5)
    assert await program.run(call(program.node, 10, rate=5, timeout=2)) == 10


@simulated
async def test_a_device_that_hangs_is_passed_over(world):
    broker, program, clients = await start(world)
    hanging = await Provider.start(broker, clients, "hanging", None)
    await Provider.start(broker, clients, "healthy", 0.01)
    assert await program.run(call(program.node, 50, rate=5, timeout=1)) == 49
    assert hanging.backlog == 1


@pytest.mark.parametrize("ending", ["time passes", "it answers the last call", "it reconnects"])
@simulated
async def test_abandoned_calls_keep_their_slots_for_a_limited_time(world, ending):
    broker, program, clients = await start(world)
    provider = await Provider.start(broker, clients, "device", None)
    await program.run(call(program.node, 40, rate=10, timeout=0.5))
    assert provider.backlog == 16
    if ending == "time passes":
        await asyncio.sleep(CALL_TIMEOUT)
    elif ending == "it answers the last call":
        clients.call(provider.answer, -1)
    else:
        provider = await Provider.start(broker, clients, "device", None)
    before = provider.backlog
    await program.run(call(program.node, 40, rate=10, timeout=0.5))
    assert provider.backlog == before + 16
