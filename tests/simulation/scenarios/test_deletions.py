"""After a deletion by any path, all readers agree, even if a running program has kept the value."""

import asyncio

import pytest

from covey import OptionError
from covey.mqtt.broker import ClientLimits
from covey.mqtt.server import MqttServer
from covey.mqtt.sessions.access import Guest, OpenAccess
from covey.tools.commands import clear, pub
from tests.simulation import simulated
from tests.simulation.commands import run_command
from tests.simulation.mqtt.site import Device

from .test_retain import outcome
from .test_state import TOPIC, House, data

pytestmark = pytest.mark.integration
PATHS = ["command", "program", "client"]


async def delete(house, path, broker):
    if path == "command":
        await house.command(clear)
    elif path == "client":
        await house.device(broker, b"")
    else:
        process = await house.node("deleter")
        await process.run(outcome(process.node.clear(TOPIC)))
    await asyncio.sleep(2)


async def subscriber(house, broker, **options):
    device = await house.clients.run(Device.connect(broker, "subscriber", **options))
    await house.clients.run(device.subscribe(TOPIC))
    await asyncio.sleep(1)
    return device


@pytest.mark.parametrize("has_keeper", [False, True])
@pytest.mark.parametrize("path", PATHS)
@simulated
async def test_programs_release_a_deleted_value(world, tmp_path, capsys, path, has_keeper):
    house = House(world, tmp_path)
    if has_keeper:
        await house.keeper()
    broker, detectors = await house.broker(), [await house.node("first"), await house.node("second")]
    for detector in detectors:
        await house.publish(detector, b"on", keep=True)
    display, client = await house.follow(), await subscriber(house, broker)
    await delete(house, path, broker)
    assert (display[-1].deleted, client.payloads[-1]) == (True, b"")
    assert await house.get() == await house.retained(broker) == data(await house.follow()) == []
    assert "keep" not in capsys.readouterr().err
    await house.publish(detectors[0], b"again", keep=True)
    assert await house.get() == data(display[-1:]) == client.payloads[-1:] == [b"again"]


@pytest.mark.parametrize("path", ["program", "client"])
@pytest.mark.parametrize("sets_again", [False, True])
@simulated
async def test_a_paused_program_releases_only_an_older_value_when_it_resumes(
    world, tmp_path, path, sets_again
):
    house = House(world, tmp_path)
    broker, detector, deleter = (
        await house.broker(),
        await house.node("detector"),
        await house.node("deleter"),
    )
    await house.publish(detector, b"on", keep=True)
    detector.stop()
    if path == "client":
        await delete(house, path, broker)
    else:
        await deleter.run(deleter.node.clear(TOPIC))
    await asyncio.sleep(8)
    detector.resume()
    if sets_again:
        await house.publish(detector, b"again", keep=True)
    await asyncio.sleep(3)
    assert await house.get() == [b"again"] * sets_again


@pytest.mark.parametrize("has_keeper", [False, True])
@simulated
async def test_the_command_names_a_program_that_has_not_released_its_value(
    world, tmp_path, capsys, has_keeper
):
    house = House(world, tmp_path)
    await (house.keeper() if has_keeper else house.broker())
    panel = await house.node("panel")
    await house.publish(panel, b"closed", keep=True)
    panel.stop()
    assert await house.command(clear) == 0
    (notice,) = [line for line in capsys.readouterr().err.splitlines() if "still keep" in line]
    assert "panel" in notice


@pytest.mark.parametrize("has_keeper", [False, True])
@pytest.mark.parametrize("path", PATHS)
@simulated
async def test_false_last_words_after_a_deletion_are_taken_back(world, tmp_path, path, has_keeper):
    house = House(world, tmp_path)
    if has_keeper:
        await house.keeper()
    broker, heater = await house.broker(), await house.node("heater")
    await heater.run(heater.node.last_words(TOPIC, b"offline", always=True))
    await house.publish(heater, b"online", keep=True)
    display, client = await house.follow(), await subscriber(house, broker)
    await delete(house, path, broker)
    await asyncio.sleep(5)
    with world.cut(heater.host, [host for host in world.hosts.values() if host is not heater.host]):
        await asyncio.sleep(15)
        assert (display[-1].data, client.payloads[-1]) == (b"offline", b"offline")
    await asyncio.sleep(15)
    assert (display[-1].deleted, client.payloads[-1]) == (True, b"")
    assert await house.get() == await house.retained(broker) == []


@pytest.mark.parametrize("writer", ["client", "retain", "keep"])
@pytest.mark.parametrize("holder", ["keeper", "second broker", "deleter"])
@simulated
async def test_a_restored_session_gets_a_deletion_from_the_downtime_once(world, tmp_path, writer, holder):
    house = House(world, tmp_path)
    second = await house.broker("second") if holder == "second broker" else None
    if holder == "keeper" or writer == "retain":
        await house.keeper()
    broker = await house.broker()
    client = await subscriber(house, broker, clean=False)
    if writer == "client":
        await house.device(broker, b"21")
    elif writer == "retain":
        await house.command(pub, "21", "--retain")
    else:
        await house.publish(await house.node("panel"), b"21", keep=True)
    await asyncio.sleep(1)
    assert client.payloads == [b"21"]
    await house.clients.run(client.leave())
    for expected in ([b""], []):
        await broker.exit()
        if expected:
            await delete(
                house, {"keeper": "command", "second broker": "client", "deleter": "program"}[holder], second
            )
        broker = await house.broker()
        client = await house.clients.run(Device.connect(broker, "subscriber", clean=False))
        await asyncio.sleep(5)
        assert client.payloads == expected
        await house.clients.run(client.leave())


@simulated
async def test_a_crash_soon_after_an_orderly_restart_repeats_no_command(world, tmp_path):
    house = House(world, tmp_path)
    broker, panel = await house.broker(), await house.node("panel")
    await house.clients.run((await subscriber(house, broker, clean=False)).leave())
    await broker.exit()
    broker = await house.broker(commit_interval=30)
    client = await house.clients.run(Device.connect(broker, "subscriber", clean=False))
    await house.publish(panel, b"open")
    assert client.payloads == [b"open"]
    broker.kill()
    client = await house.clients.run(
        Device.connect(await house.broker_after_crash(), "subscriber", clean=False)
    )
    await asyncio.sleep(5)
    assert (client.is_present, client.payloads) == (True, [])


@pytest.mark.parametrize("path", ["command", "program"])
@simulated
async def test_a_topic_that_has_only_values_below_it_is_not_cleared(world, tmp_path, path):
    house = House(world, tmp_path)
    await house.keeper()
    await house.command(pub, "21", "--retain")

    async def is_cleared(topic):
        if path == "command":
            return await run_command(house.host("shell"), clear, topic, discover="beacon") == 0
        process = await house.node("deleter")

        async def attempt():
            try:
                return bool(await process.node.clear(topic))
            except OptionError:
                return False

        return await process.run(attempt())

    assert [await is_cleared(topic) for topic in ("house", "house/", "house/d", "house/d.")] == [
        False,
        False,
        True,
        True,
    ]
    await run_command(house.host("shell"), pub, "house", "1", "--retain", discover="beacon")
    assert await is_cleared("house")
    assert await house.get() == [b"21"]


@pytest.mark.parametrize(("kept_topic", "seconds"), [("camera/status", 1.5), ("house/window", 3)])
@simulated
async def test_a_paused_publisher_delays_a_deletion_by_http_only_briefly(
    world, tmp_path, kept_topic, seconds
):
    house = House(world, tmp_path)
    broker, detector, other = [await house.node(name) for name in ("broker", "detector", "other")]
    server = await broker.enter(broker.call(MqttServer, broker.node, OpenAccess(), ClientLimits(), ""))
    await other.run(other.node.publish(kept_topic, b"on", keep=True))
    await house.publish(detector, b"on", keep=True)
    await asyncio.sleep(5)
    other.stop()
    began = world.now
    await broker.run(server.broker.forget(Guest(""), TOPIC))
    assert world.now - began < seconds
    other.resume()
    assert await house.get() == []


@pytest.mark.parametrize("write", ["retain", "keep"])
@simulated
async def test_a_deletion_spares_the_value_that_its_program_writes_afterwards(world, tmp_path, write):
    house = House(world, tmp_path)
    await house.keeper()
    await house.command(pub, "21", "--retain")
    process = await house.node("detector")
    node = process.node

    async def clear_and_write():
        writing = node.retain(TOPIC, b"on") if write == "retain" else node.publish(TOPIC, b"on", keep=True)
        await asyncio.gather(node.clear(TOPIC), writing)

    await process.run(clear_and_write())
    assert await house.get() == [b"on"]
