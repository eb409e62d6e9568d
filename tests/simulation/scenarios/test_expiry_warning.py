"""A keeper's warning that it does not apply the expiry interval of MQTT messages."""

import asyncio
from contextlib import closing

import pytest

from covey.mesh.topics.storage import keeper
from covey.mqtt.protocol.packets import EXPIRY
from tests.mqtt.helpers import Client
from tests.simulation import simulated
from tests.simulation.mqtt.site import PORT

from .test_state import House

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("keeper_is_late", [False, True])
@simulated
async def test_keepers_warn_once_of_retained_messages_that_expire(
    world, tmp_path, caplog, monkeypatch, keeper_is_late
):
    monkeypatch.setattr(keeper, "_has_warned_of_expiry", False)
    house = House(world, tmp_path)
    broker = await house.broker()

    async def publish(topic, payload, **options):
        client = await Client.connect(PORT, "device", host=broker.host.address, version=5)
        with closing(client.writer):
            client.publish(topic, payload, qos=1, **options)
            await client.read()
        await asyncio.sleep(1)

    def warnings():
        return [message for message in caplog.messages if "expiry interval" in message]

    if not keeper_is_late:
        await house.keeper()
    expiring = {EXPIRY: 600}
    await house.clients.run(publish("house/event", b"1", properties=expiring))
    await house.clients.run(publish("house/lasting", b"1", retain=True))
    await house.clients.run(publish("house/lasting", b"", retain=True, properties=expiring))
    await house.clients.run(publish("garden/door", b"1", retain=True, properties=expiring))
    assert warnings() == []

    await house.clients.run(publish("house/door", b"1", retain=True, properties=expiring))
    await house.keeper("second")
    await house.clients.run(publish("house/window", b"1", retain=True, properties=expiring))
    (warning,) = warnings()
    assert "'house/door'" in warning
    assert "max_age" in warning
