"""A retained value does not read as absent while its keeper, broker or bridge is away, not even in a new program."""

import asyncio
from pathlib import Path

import pytest

from covey import IncompleteResult
from covey.mesh.headers import HEADER_BRIDGE
from covey.mesh.topics.subscribing import retained_topics
from covey.tools.commands import clear, get, pub
from tests.simulation import simulated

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
