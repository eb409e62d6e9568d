"""When a read fails because a node is silent, and when it does not."""

import asyncio

import pytest

from covey import IncompleteResult
from covey.tools.commands import get
from tests.simulation import simulated

from .test_set_points import listen, retain
from .test_state import TOPIC, House, data

pytestmark = pytest.mark.integration
STATUS = "house/status"


async def keeper_of(house, name, pattern):
    process = await house.node(name)
    await process.enter(process.call(process.node.keeper, pattern, house.folder / f"{name}.db"))
    await asyncio.sleep(2)
    return process


async def publisher(house, name, topic, **options):
    process = await house.node(name)
    await process.run(process.node.publish(topic, b"online", **options))
    return process


async def former_holder(house):
    """Return a publisher that has no value, although its announcements say that it may have one below `house/`."""
    process = await publisher(house, "camera", "house/camera", keep=True)
    await process.run(process.node.forget("house/camera"))
    return process


async def read(reader, call, pattern):
    """Return the data that a call returns, and whether that is only the partial result of its error."""

    async def attempt():
        try:
            found = await getattr(reader.node, call)(pattern)
        except IncompleteResult as error:
            return data(error.partial), "incomplete"
        return data(found) if call == "get" else found and found.data

    return await reader.run(attempt())


async def reader_of(house, age, stopped, *, pause=0):
    """Return a node that has read before a process was stopped, has only run by then, or starts afterwards."""
    reader = None if age == "new" else await house.node("reader")
    await asyncio.sleep(10)
    if age == "polling":
        await read(reader, "get", "house/")
    stopped.stop()
    await asyncio.sleep(pause)
    return reader or await house.node("reader")


async def house_with_values(world, folder, *, sensors=0):
    house = House(world, folder)
    for number in range(sensors):
        await publisher(house, f"sensor{number}", "garden/soil")
    keeper = await keeper_of(house, "keeper", "house/")
    await retain(await house.node("panel"), b"21")
    return house, keeper, await publisher(house, "heater", STATUS, keep=True)


@pytest.mark.parametrize("age", ["polling", "running", "new"])
@pytest.mark.parametrize("others", ["none", "a keeper of other topics", "a large mesh"])
@simulated
async def test_a_paused_keeper_fails_the_reads_that_need_it(world, tmp_path, age, others):
    house, keeper, _ = await house_with_values(world, tmp_path, sensors=17 * (others == "a large mesh"))
    if others == "a keeper of other topics":
        await keeper_of(house, "other", "garden/")
    reader = await reader_of(house, age, keeper)
    for _ in range(2):
        assert await read(reader, "current", TOPIC) == ([], "incomplete")
        assert await read(reader, "get", "house/") == ([b"online"], "incomplete")
        assert await read(reader, "current", STATUS) == b"online"
    keeper.resume()
    await asyncio.sleep(10)
    assert await read(reader, "get", "house/") == [b"21", b"online"]


@pytest.mark.parametrize("age", ["polling", "running", "new"])
@pytest.mark.parametrize("silent", ["camera", "display", "house/", "house/**", "garden/"])
@simulated
async def test_a_silent_node_fails_no_read_that_a_keeper_has_answered(world, tmp_path, age, silent):
    house, _, _ = await house_with_values(world, tmp_path)
    if silent == "camera":
        process = await publisher(house, "camera", "cam/status", keep=True)
    elif silent == "display":
        process = await house.node("display")
        await listen(process, "house/")
    else:
        process = await keeper_of(house, "second", silent)
    reader = await reader_of(house, age, process)
    assert await read(reader, "get", "house/") == [b"21", b"online"]
    assert await read(reader, "current", TOPIC) == b"21"
    assert await read(reader, "current", "house/none") is None


@pytest.mark.parametrize(("age", "is_known"), [("polling", True), ("running", False), ("new", False)])
@pytest.mark.parametrize("sensors", [0, 17])
@simulated
async def test_without_a_keeper_a_silent_publisher_matters_only_if_it_is_unknown(
    world, tmp_path, age, is_known, sensors
):
    house = House(world, tmp_path)
    for number in range(sensors):
        await publisher(house, f"sensor{number}", "garden/soil")
    await publisher(house, "heater", STATUS, keep=True)
    reader = await reader_of(house, age, await former_holder(house))
    assert await read(reader, "get", "house/") == ([b"online"] if is_known else ([b"online"], "incomplete"))


@pytest.mark.parametrize("age", ["polling", "running", "new"])
@pytest.mark.parametrize("subscribes", [False, True])
@simulated
async def test_a_silent_node_that_has_never_published_fails_no_read(world, tmp_path, age, subscribes):
    house = House(world, tmp_path)
    await publisher(house, "heater", STATUS, keep=True)
    process = await house.node("display")
    if subscribes:
        await listen(process, "house/")
    reader = await reader_of(house, age, process)
    for _ in range(2):
        assert await read(reader, "get", "house/") == [b"online"]
        await asyncio.sleep(15)


@pytest.mark.parametrize("known_by", ["get", "subscribe"])
@simulated
async def test_a_silent_publisher_fails_the_reads_of_what_it_is_known_to_keep(world, tmp_path, known_by):
    house, _, heater = await house_with_values(world, tmp_path)
    reader = await house.node("reader")
    await (read(reader, "get", "house/") if known_by == "get" else listen(reader, "house/"))
    await asyncio.sleep(3)
    heater.stop()
    assert await read(reader, "current", STATUS) == ([], "incomplete")
    assert await read(reader, "get", "house/") == ([b"21"], "incomplete")
    assert await read(reader, "current", "house/none") is None


@simulated
async def test_a_new_node_stops_missing_a_member_that_has_exited(world, tmp_path):
    house = House(world, tmp_path)
    await publisher(house, "heater", STATUS, keep=True)
    camera = await former_holder(house)
    reader = await reader_of(house, "new", camera)
    await asyncio.sleep(15)
    assert await read(reader, "get", "house/") == ([b"online"], "incomplete")
    camera.kill()
    await asyncio.sleep(20)
    assert await read(reader, "get", "house/") == [b"online"]


@simulated
async def test_a_paused_keeper_is_noticed_in_a_mesh_that_has_just_started(world, tmp_path):
    house = House(world, tmp_path)
    keeper = await house.node("keeper")
    await keeper.enter(keeper.call(keeper.node.keeper, "house/", tmp_path / "keeper.db"))
    await publisher(house, "heater", STATUS, keep=True)
    await asyncio.sleep(0.5)
    keeper.stop()
    assert await read(await house.node("reader"), "get", "house/") == ([b"online"], "incomplete")


@simulated
async def test_the_command_prints_what_it_has_found_and_fails(world, tmp_path, capsys):
    house, keeper, _ = await house_with_values(world, tmp_path)
    await asyncio.sleep(10)
    keeper.stop()
    assert await house.command(get, "house/") == 1
    output = capsys.readouterr()
    assert output.out == f"{STATUS} online\n"
    assert "values may be missing" in output.err


@pytest.mark.parametrize("protocol", [None, "tcp"])
@pytest.mark.parametrize("interval", [1, 1000])
@simulated
async def test_a_display_that_loses_only_its_writer_follows_the_keeper(world, tmp_path, protocol, interval):
    house = House(world, tmp_path)
    await house.keeper()
    received, panel = await house.follow(), await house.node("panel")
    for value in (b"a", b"b"):
        await retain(panel, value)
        await asyncio.sleep(3)

    async def write():
        for number in range(1000):
            await panel.node.retain(TOPIC, b"%d" % number)
            await asyncio.sleep(interval)

    with world.cut(house.host("display"), [panel.host], protocol=protocol):
        writing = asyncio.ensure_future(panel.run(write()))
        await asyncio.sleep(20)
        assert received[-1].data != b"b"
        writing.cancel()
    await asyncio.sleep(20)
    numbers = [int(value) for value in data(received)[2:]]
    assert numbers == sorted(set(numbers))
