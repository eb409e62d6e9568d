"""No reader gets a retained MQTT message after its expiry, and all get it until then."""

import asyncio
from contextlib import closing

import pytest

from covey.mqtt.protocol.packets import EXPIRY
from tests.mqtt.helpers import Client
from tests.simulation import simulated
from tests.simulation.mqtt.site import PORT

from .test_set_points import retain
from .test_state import TOPIC, House, data

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("broker_end", ["stops", "restarts and stops"])
@simulated
async def test_a_retained_message_is_served_until_its_expiry(world, tmp_path, broker_end):
    house = House(world, tmp_path)
    await house.keeper()
    await retain(await house.node("panel"), b"older")
    broker = await house.broker()

    async def publish():
        client = await Client.connect(PORT, "device", host=broker.host.address, version=5)
        with closing(client.writer):
            client.publish(TOPIC, b"open", qos=1, retain=True, properties={EXPIRY: 100})
            await client.read()

    async def read():
        reader = await house.node("reader")
        current = await reader.run(reader.node.current(TOPIC))
        await reader.exit()
        found = await house.get()
        # A subscription may get both the keeper's copy and the one that the restarted broker has restored.
        followed = [*dict.fromkeys(data(await house.follow()))]
        return [found, followed, [] if current is None else [current.data]]

    await house.clients.run(publish())
    await asyncio.sleep(60)
    await broker.exit()
    if broker_end == "restarts and stops":
        broker = await house.broker()
        assert await read() == [[b"open"]] * 3
        await broker.exit()
    assert await read() == [[b"open"]] * 3
    await asyncio.sleep(40)
    assert await read() == [[]] * 3
    assert b"open" in await house.get(since=1)
