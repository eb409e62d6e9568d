"""A retained value does not read as absent while its keeper, broker or bridge is away, not even in a new program."""

import asyncio
from pathlib import Path

import pytest

from covey import IncompleteResult, OptionError
from covey.mesh.headers import HEADER_BRIDGE
from covey.mesh.internal import kept_values
from covey.mesh.topics.state import retained_topics
from covey.tools.commands import clear, get, pub
from tests.simulation import simulated
from tests.waiting import until

from .test_silent_holders import read
from .test_state import TOPIC, House

pytestmark = pytest.mark.integration
INCOMPLETE = [], "incomplete"
HOLDERS = ["keeper", "broker", "bridge"]


async def start(house, holder, value=None, *, address="mosquitto:1883", name=None):
    """Start a holder, and give it a value. A bridge is imitated by a node with its header."""
    if holder == "bridge":
        process = await house.host(name or holder).start_node(holder, headers={HEADER_BRIDGE: address})
        if value:
            await house.publish(process, value, keep=True)
        return process
    process = await getattr(house, holder)(name or holder)
    if value and holder == "keeper":
        await house.command(pub, value.decode(), "--retain")
    elif value:
        await house.device(process, value)
    return process


async def after_a_read(house, holder, age, call="current"):
    """Return a reader whose account has read a value, after that value's holder has stopped."""
    process, reader = await start(house, holder, b"21"), await house.node("reader")
    assert await read(reader, call, TOPIC) in (b"21", [b"21"])
    await process.exit()
    if age == "running":
        return reader
    await reader.exit()
    return await house.node("reader")


@pytest.mark.parametrize("call", ["current", "get"])
@pytest.mark.parametrize("age", ["running", "new"])
@pytest.mark.parametrize("holder", HOLDERS)
@simulated
async def test_a_read_of_one_topic_expects_its_holder(world, tmp_path, holder, age, call):
    house = House(world, tmp_path)
    reader = await after_a_read(house, holder, age, call)
    for _ in range(2):
        assert await read(reader, call, TOPIC) == INCOMPLETE
    assert await read(reader, "current", "house/other") is None
    if (holder, age) != ("keeper", "running"):
        assert await read(reader, "get", "house/") == []
    reading = asyncio.create_task(read(reader, call, TOPIC))
    await asyncio.sleep(2)
    await start(house, holder, b"21" if holder == "bridge" else None)
    assert await reading in (b"21", [b"21"])


@pytest.mark.parametrize("age", ["running", "new"])
@pytest.mark.parametrize("holder", HOLDERS)
@simulated
async def test_a_holder_that_returns_without_the_value_is_no_longer_expected(world, tmp_path, holder, age):
    house = House(world, tmp_path)
    reader = await after_a_read(house, holder, age)
    empty = await start(house, holder, name="empty")
    assert await read(reader, "current", TOPIC) is None
    await empty.exit()
    for node in (reader, await house.node("reader")):
        assert await read(node, "current", TOPIC) is None


@pytest.mark.parametrize("returns", [False, True])
@pytest.mark.parametrize("holder", HOLDERS)
@simulated
async def test_a_read_long_after_a_miss_still_waits_for_a_restart(
    world, tmp_path, monkeypatch, holder, returns
):
    monkeypatch.setattr(retained_topics, "boot_time", lambda: 100)
    house = House(world, tmp_path)
    first = await after_a_read(house, holder, "new")
    assert await read(first, "current", TOPIC) == INCOMPLETE
    await first.exit()
    monkeypatch.setattr(retained_topics, "boot_time", lambda: 100_000)
    reading = asyncio.create_task(read(await house.node("reader"), "current", TOPIC))
    if returns:
        await asyncio.sleep(2.5)
        await start(house, holder, b"21" if holder == "bridge" else None)
    assert await reading == (b"21" if returns else None)


@pytest.mark.parametrize("other", ["broker", "bridge"])
@simulated
async def test_no_other_broker_answers_for_a_bridge(world, tmp_path, other):
    house = House(world, tmp_path)
    await start(house, other, address="elsewhere:1883", name="other")
    assert await read(await after_a_read(house, "bridge", "running"), "current", TOPIC) == INCOMPLETE


@simulated
async def test_a_broker_does_not_wait_for_itself(world, tmp_path):
    house = House(world, tmp_path)
    await after_a_read(house, "broker", "new")
    assert await read(await house.broker("reader"), "current", TOPIC) is None


@simulated
async def test_the_error_says_how_to_forget_a_keeper(world, tmp_path):
    house = House(world, tmp_path)
    reader = await after_a_read(house, "keeper", "new")

    async def advice():
        with pytest.raises(IncompleteResult) as failure:
            await reader.node.current(TOPIC)
        return failure.value.reason

    Path((await reader.run(advice())).partition("delete ")[2].partition(" and ")[0]).unlink()  # noqa: ASYNC240
    assert await read(await house.node("reader"), "current", TOPIC) is None


@pytest.mark.parametrize("is_cleared", [False, True])
@simulated
async def test_the_command_expects_the_keeper_of_what_its_account_has_retained(
    world, tmp_path, capsys, is_cleared
):
    house = House(world, tmp_path)
    keeper = await start(house, "keeper", b"21")
    if is_cleared:
        await house.command(clear)
    await keeper.exit()
    await house.publish(await house.node("panel"), b"an event")
    assert await house.command(get) == 1
    assert ("no keeper of" in capsys.readouterr().err) != is_cleared


async def hasty_read(reader):
    """Return like `read`, but give up before a silent node counts as dead, or a successor has had time to serve."""

    async def attempt():
        try:
            return await reader.node.current(TOPIC, timeout=1)
        except IncompleteResult:
            return INCOMPLETE

    return await reader.run(attempt())


@pytest.mark.parametrize("holder", HOLDERS)
@simulated
async def test_a_holder_that_falls_silent_before_it_dies_is_still_expected(world, tmp_path, holder):
    house = House(world, tmp_path)
    process, reader = await start(house, holder, b"21"), await house.node("reader")
    assert await read(reader, "current", TOPIC) == b"21"
    process.stop()
    assert await hasty_read(reader) == INCOMPLETE
    process.kill()
    await asyncio.sleep(60)
    for node in (reader, await house.node("reader")):
        assert await read(node, "current", TOPIC) == INCOMPLETE


@pytest.mark.parametrize("holder", ["broker", "bridge"])
@simulated
async def test_jobs_with_short_timeouts_notice_that_a_holder_has_lost_the_value(world, tmp_path, holder):
    house = House(world, tmp_path)
    first = await after_a_read(house, holder, "new")
    await start(house, holder, name="empty")
    for _ in range(2):  # The holder may still be loading its values.
        assert await hasty_read(first) == INCOMPLETE
    await first.exit()
    assert await hasty_read(await house.node("reader")) is None


async def restarted(process):
    await process.exit()
    return await process.host.start_node("reader")


@pytest.mark.parametrize("pattern", ["house/", "house", "*/*"])
@pytest.mark.parametrize("history", ["read", "written after an empty read"])
@simulated
async def test_a_pattern_that_has_had_retained_values_is_not_empty_without_a_keeper(
    world, tmp_path, pattern, history
):
    house = House(world, tmp_path)
    keeper, reader = await house.keeper(), await house.node("reader")
    if history == "read":
        await house.command(pub, "21", "--retain")
        assert await read(reader, "get", pattern) == [b"21"]
    else:
        assert await read(reader, "get", pattern) == []
        await reader.run(reader.node.retain(TOPIC, b"21"))
    await keeper.exit()
    reader = await restarted(reader)
    assert await read(reader, "get", pattern) == INCOMPLETE
    assert await read(reader, "get", "garden/") == []
    reading = asyncio.create_task(read(reader, "get", pattern))
    await asyncio.sleep(2)
    await house.keeper()
    assert await reading == [b"21"]


@pytest.mark.parametrize("end", ["cleared", "other value", "an hour"])
@simulated
async def test_a_pattern_does_without_a_retired_keeper(world, tmp_path, monkeypatch, end):
    monkeypatch.setattr(retained_topics, "boot_time", lambda: 100)
    house = House(world, tmp_path)
    keeper, reader = await start(house, "keeper", b"21"), await house.node("reader")
    assert await read(reader, "get", "house/") == [b"21"]
    if end == "cleared":
        await house.command(clear)
        assert await read(reader, "get", "house/") == []
    await keeper.exit()
    reader = await restarted(reader)
    if end == "other value":
        await house.publish(await house.node("sensor"), b"18", keep=True)
    elif end == "an hour":
        assert await read(reader, "get", "house/") == INCOMPLETE
        monkeypatch.setattr(retained_topics, "boot_time", lambda: 100_000)
        reader = await restarted(reader)
    assert await read(reader, "get", "house/") == ([b"18"] if end == "other value" else [])


@simulated
async def test_a_read_reports_a_cut_off_keeper_beyond_the_link(world, tmp_path):
    reader = await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670")
    keeper = await world.host("keeper", world.link(routed=True)).start_node("keeper", seeds="seed")
    await keeper.enter(keeper.call(keeper.node.keeper, "house/**", tmp_path / "keeper.db"))
    await asyncio.sleep(5)
    await keeper.run(keeper.node.whisper(keeper.node.peers()[0], b"connect"))
    with world.cut(reader.host, keeper.host):
        await until(lambda: not reader.node.peers(), interval=1)
        assert await read(reader, "get", "house/") == INCOMPLETE


@simulated
async def test_a_topic_with_values_below_it_may_be_cleared_again(world, tmp_path):
    house = House(world, tmp_path)
    await start(house, "keeper", b"21")
    writer = await house.node("writer")
    await writer.run(writer.node.retain(f"{TOPIC}/below", b"1"))
    for _ in range(2):
        assert await writer.run(writer.node.clear(TOPIC)) == ["keeper"]
    with pytest.raises(OptionError, match="values below it"):
        await writer.run(writer.node.clear("house"))
    assert await read(writer, "get", "house/") == [b"1"]


@simulated
async def test_bridges_and_recorders_do_not_wait_for_a_remembered_pattern(world, tmp_path):
    house = House(world, tmp_path)
    keeper, gateway = await start(house, "keeper", b"21"), await house.node("reader")
    assert await read(gateway, "get", "house/") == [b"21"]
    await keeper.exit()
    gateway = await restarted(gateway)
    await asyncio.sleep(5)
    async with asyncio.timeout(1):
        assert await gateway.run(kept_values(gateway.node, "house/", exact=False)) == []
    assert await read(gateway, "get", "house/") == INCOMPLETE
