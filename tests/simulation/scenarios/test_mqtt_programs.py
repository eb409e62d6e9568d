"""What MQTT clients and the mesh's programs see of each other when one side comes and goes."""

import asyncio
import time

import pytest

from covey.mesh.services.messages import MAX_SERVICES
from tests.simulation import simulated
from tests.simulation.mqtt.site import Device, start_broker

from .test_holders import IN_1970, Museum
from .test_state import TOPIC


async def start(world):
    """Return a broker, a program, and a process for clients."""
    lan = world.link()
    broker, program = await start_broker(world, lan, "broker"), await world.host("program", lan).start_node()
    await asyncio.sleep(3)
    return broker, program, world.host("clients", lan).process()


@pytest.mark.parametrize("name", ["robot/status", "$share/g/robot/status"])
@simulated
async def test_a_program_that_returns_is_online_again(world, name):
    broker, robot, clients = await start(world)
    dashboard = await clients.run(Device.connect(broker, "dashboard"))
    await clients.run(dashboard.subscribe(name))
    await robot.run(robot.node.last_words("robot/status", "offline"))
    await robot.run(robot.node.publish("robot/status", "online", keep=True))
    for _ in range(2):
        await asyncio.sleep(1)
        with world.cut(robot.host, broker.host):
            await asyncio.sleep(15)
        await asyncio.sleep(20)
    late = await clients.run(Device.connect(broker, "late"))
    await clients.run(late.subscribe("robot/status"))
    await asyncio.sleep(1)
    assert dashboard.payloads == [b"online", b"offline"] * 2 + [b"online"]
    assert late.payloads == [b"online"]


@pytest.mark.parametrize("is_settled", [False, True])
@simulated
async def test_a_will_arrives_once_even_if_its_broker_dies_before_it_learns_of_the_subscription(
    world, is_settled
):
    first, _, clients = await start(world)
    second = await start_broker(world, first.host.interface.link, "second")
    await asyncio.sleep(3)
    lamp = await clients.run(Device.connect(first, "lamp", will=("lamp", b"offline", 1, True)))
    await clients.run(lamp.publish("lamp", b"online", retain=True))
    watcher = await clients.run(Device.connect(second, "watcher"))
    await asyncio.sleep(1)
    if not is_settled:
        first.host.crash()
    await clients.run(watcher.subscribe("lamp"))
    await asyncio.sleep(1)
    if is_settled:
        first.host.crash()
    await asyncio.sleep(20)
    assert watcher.payloads == [b"online", b"offline"]


@simulated
async def test_a_service_is_offered_wherever_its_provider_is_connected(world):
    first, program, clients = await start(world)
    second = await start_broker(world, first.host.interface.link, "second")
    await asyncio.sleep(3)

    async def providers():
        await asyncio.sleep(1)
        return [peer.name for peer in program.node.services().get("lamp", ())]

    for broker in (first, first, second):
        lamp = await clients.run(Device.connect(broker, "lamp", clean=False))
        if not lamp.is_present:
            await clients.run(lamp.subscribe("$serve/lamp/+"))
        assert await providers() == [broker.name]
        await clients.run(lamp.abort())
        assert await providers() == []


@simulated
async def test_every_service_that_is_granted_is_offered(world):
    broker, program, clients = await start(world)
    device = await clients.run(Device.connect(broker, "device"))
    codes = [await clients.run(device.subscribe(f"$serve/lamp{number}/+")) for number in range(MAX_SERVICES)]
    await asyncio.sleep(3)
    offered = [name for name in program.node.services() if name.startswith("lamp")]
    assert codes == [1] * 252 + [0x80] * 4
    assert len(offered) == 252


@simulated
async def test_a_stalled_program_delays_retained_messages_only_briefly_and_they_stay_first(world):
    broker, program, clients = await start(world)
    await program.run(program.node.publish("other", 1))
    writer, reader = [await clients.run(Device.connect(broker, name)) for name in ("writer", "reader")]
    await clients.run(writer.publish("lamp", b"retained", retain=True))
    await asyncio.sleep(1)
    program.stop()
    await clients.run(reader.subscribe("lamp", 0))
    await clients.run(writer.publish("lamp", b"live"))
    await asyncio.sleep(1)
    assert reader.payloads == [b"retained", b"live"]


@pytest.mark.parametrize("error", [3600, -3600])
@simulated
async def test_a_new_brokers_clients_get_exactly_the_later_messages_although_its_clock_is_set(world, error):
    lan = world.link()
    program, clients = await world.host("program", lan).start_node(), world.host("clients", lan).process()
    await asyncio.sleep(3)
    await program.run(program.node.publish("lamp", "early"))
    broker = await start_broker(world, lan, "broker")
    broker.host.clock_offset = error
    lamp = await clients.run(Device.connect(broker, "lamp"))
    await clients.run(lamp.subscribe("lamp"))
    await asyncio.sleep(3)
    await program.run(program.node.publish("lamp", "before"))
    await asyncio.sleep(1)
    broker.host.clock_offset = 0
    await program.run(program.node.publish("lamp", "after"))
    await asyncio.sleep(1)
    assert lamp.payloads == [b"before", b"after"]


@pytest.mark.parametrize("has_subscriber", [False, True])
@simulated
async def test_a_prompt_correction_replaces_a_retained_message(world, tmp_path, has_subscriber):
    museum = Museum(world, tmp_path)
    keeper, broker, controller = await museum.keeper(), await museum.broker(), await museum.node("controller")
    other = await museum.broker("broker1")
    if has_subscriber:
        await museum.lamp(broker)
    panel = await museum.device(broker, b"20")
    await museum.clients.run(panel.publish(TOPIC, b"95", retain=True))
    await asyncio.sleep(0.01)
    await controller.run(controller.node.retain(TOPIC, b"30"))
    await controller.exit()
    assert await museum.get() == [b"30"]
    await keeper.exit()
    assert await museum.retained(broker) == await museum.retained(other) == await museum.get() == [b"30"]


@simulated
async def test_a_broker_confirms_deletions_without_waiting_for_its_periodic_write(world, tmp_path):
    museum = Museum(world, tmp_path)
    broker, panel = await museum.broker(), await museum.node("panel")
    await museum.device(broker, b"open")
    await panel.run(panel.node.clear("house/first"))
    began = world.now
    for topic in [*(f"house/{number}" for number in range(20)), TOPIC]:
        assert await panel.run(panel.node.clear(topic)) == ["broker"]
    assert world.now < began + 1
    assert await museum.retained(await museum.restart("broker")) == []


@pytest.mark.parametrize("is_subscribed", [False, True])
@simulated
async def test_a_value_from_the_future_is_the_oldest_for_clients_too(world, tmp_path, is_subscribed):
    museum = Museum(world, tmp_path)
    await museum.keeper()
    broker = await museum.broker()
    saved_at = museum.clients.call(time.time)
    console = await museum.node("console")
    await asyncio.sleep(3)
    await museum.publish(console, b"new", keep=True)
    await console.exit()
    lamp = await museum.lamp(broker) if is_subscribed else None
    museum.set_clock("panel", IN_1970)
    panel = await museum.node("panel")
    await panel.run(panel.node.keep(TOPIC, b"old", sent=saved_at))
    await asyncio.sleep(10)
    assert (await museum.get())[-1] == (await museum.retained(broker))[-1] == b"new"
    assert lamp is None or lamp.payloads == [b"new"]


@simulated
async def test_a_lone_broker_stops_without_a_warning(world, caplog):
    lan = world.link()
    broker = await start_broker(world, lan, "broker")
    clients = world.host("clients", lan).process()
    sensor = await clients.run(Device.connect(broker, "sensor"))
    await clients.run(sensor.publish("reading", b"21.5", qos=1))
    await broker.exit()
    assert "reached nobody" not in caplog.text
