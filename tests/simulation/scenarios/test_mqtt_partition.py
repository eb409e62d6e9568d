"""Messages between brokers that are cut off from each other, or restart."""

import asyncio

import pytest

from covey.mqtt.broker import ClientLimits
from covey.mqtt.server import MqttServer
from covey.mqtt.sessions.access import OpenAccess
from tests.simulation import simulated
from tests.simulation.mqtt.site import PORT, Device, retained_at, start_broker


@pytest.mark.parametrize("qos", [0, 2])
@simulated
async def test_messages_keep_their_qos_and_order_through_a_partition(world, qos):
    lan = world.link()
    east, west = [await start_broker(world, lan, name) for name in ("east", "west")]
    clients = world.host("clients", lan).process()
    writer = await clients.run(Device.connect(east, "writer"))
    reader = await clients.run(Device.connect(west, "reader"))
    await clients.run(reader.subscribe("valve", 2))
    await asyncio.sleep(3)
    payloads = [b"%d" % number for number in range(12)]
    with world.cut(east.host, west.host):
        for payload in payloads:
            await clients.run(writer.publish("valve", payload, qos))
            await asyncio.sleep(1)
    await asyncio.sleep(25)
    assert [(message.payload, message.qos) for message, _ in reader.received] == [
        (one, qos) for one in payloads
    ]


@pytest.mark.parametrize(
    ("steps", "current"),
    [
        ("east ends, west begins, west ends", b"offline at west"),
        ("west begins, east ends, west ends", b"offline at west"),
        ("west begins, west ends, east ends", b"offline at east"),
        ("west begins, east ends", b"online at west"),
    ],
)
@simulated
async def test_brokers_settle_on_the_status_of_a_client_that_changes_sides_in_a_partition(
    world, steps, current
):
    lan = world.link()
    brokers = {name: await start_broker(world, lan, name) for name in ("east", "west")}
    clients = world.host("clients", lan).process()
    watchers = [await clients.run(Device.connect(one, f"watcher {name}")) for name, one in brokers.items()]
    for watcher in watchers:
        await clients.run(watcher.subscribe("lamp"))
    await asyncio.sleep(3)

    async def connect(side):
        will = ("lamp", f"offline at {side}".encode(), 1, True)
        lamp = await clients.run(Device.connect(brokers[side], "lamp", will=will))
        await clients.run(lamp.publish("lamp", f"online at {side}".encode(), retain=True))
        return lamp

    connections = {"east": await connect("east")}
    await asyncio.sleep(1)
    with world.cut(brokers["east"].host, brokers["west"].host):
        await asyncio.sleep(5)
        for side, event in map(str.split, steps.split(", ")):
            if event == "begins":
                connections[side] = await connect(side)
            else:
                await clients.run(connections[side].abort())
            await asyncio.sleep(1)
    # Check often, because an endless exchange of wills takes very long to simulate.
    for _ in range(2000):
        await asyncio.sleep(0.01)
        assert all(len(watcher.received) < 10 for watcher in watchers)
    for broker in brokers.values():
        assert [message.payload for message in await clients.run(retained_at(broker))] == [current]
    assert [watcher.payloads[-1] for watcher in watchers] == [current] * 2


@pytest.mark.parametrize("others", ["none", "a broker", "a keeper"])
@simulated
async def test_a_restored_session_gets_a_new_kept_value_but_no_retained_message_again(
    world, tmp_path, others
):
    lan = world.link()
    host = world.host("broker", lan)
    program = await world.host("program", lan).start_node()
    if others == "a broker":
        await start_broker(world, lan, "other")
    elif others == "a keeper":
        await program.enter(program.call(program.node.keeper, "door", tmp_path / "keeper.db"))

    async def start():
        process = await host.start_node()
        store = str(tmp_path / "broker.db")
        server = process.call(MqttServer, process.node, OpenAccess(), ClientLimits(), store)
        await process.enter(server)
        await process.run(server.listen(host.address, PORT))
        await asyncio.sleep(5)
        return process

    broker = await start()
    clients = world.host("clients", lan).process()
    device = await clients.run(Device.connect(broker, "device", clean=False))
    await clients.run(device.subscribe("#", 2))
    await clients.run(device.publish("door", b"open", 2, retain=True))
    await asyncio.sleep(3)
    assert device.payloads == [b"open"]
    await clients.run(device.leave())
    await asyncio.sleep(1)
    await broker.exit()
    await program.run(program.node.publish("target", b"21", keep=True))
    await asyncio.sleep(15)
    broker = await start()
    device = await clients.run(Device.connect(broker, "device", clean=False))
    await asyncio.sleep(15)
    assert device.is_present
    assert device.payloads == [b"21"]
