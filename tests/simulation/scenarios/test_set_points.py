"""A value of `retain` belongs to the keepers, who serve it whether its writer is running, busy or gone."""

import asyncio
import random

import pytest

from covey.errors import NotStored
from covey.mesh.internal import hand_over_deletion
from covey.mesh.topics.properties import DELETED
from covey.mesh.topics.subscribing.traffic import overview
from tests.mesh.key_helpers import CertificateAuthority
from tests.simulation import simulated

from .test_retain import outcome
from .test_state import TOPIC, House, data

pytestmark = pytest.mark.integration


async def retain(process, value, topic=TOPIC):
    return await process.run(outcome(process.node.retain(topic, value)))


async def listen(process, pattern=TOPIC, **options):
    received = []

    async def subscribe():
        process.node.subscribe(pattern, **options).on_message(received.append)

    await process.run(subscribe())
    return received


def flags(messages):
    return [(message.data, message.kept, message.stored) for message in messages]


@pytest.mark.parametrize("mesh", ["open", "authority", "large"])
@simulated
async def test_a_replaced_value_is_not_served_while_its_writer_runs(world, tmp_path, mesh):
    house = House(world, tmp_path)
    if mesh == "authority":
        (tmp_path / "keys").mkdir()
        authority = CertificateAuthority(tmp_path / "keys")
        names = "keeper", "broker", "controller", "panel", "display", "reader"
        house.trust = {name: {"trust": authority.member(name)} for name in names}
    for number in range(17 if mesh == "large" else 0):
        sensor = await house.node(f"sensor{number}")
        await sensor.run(sensor.node.publish("garden", number))
    keeper, broker, running = await house.keeper(), await house.broker(), await house.follow()
    await retain(await house.node("controller"), b"18")
    await retain(await house.node("panel"), b"21")
    assert await house.get() == await house.retained(broker) == [b"21"]
    for latest in (False, True):
        assert flags(await house.follow(latest=latest)) == [(b"21", True, False)]
    assert flags(running) == [(b"18", False, False), (b"21", False, False)]
    await keeper.exit()
    stranger = await house.node("display")
    assert await stranger.run(stranger.node.get(TOPIC)) == []


@pytest.mark.parametrize("writer", ["running", "stopped", "far", "gone"])
@simulated
async def test_a_value_is_stored_for_late_readers_only_once_its_writer_is_gone(world, tmp_path, writer):
    house = House(world, tmp_path)
    await house.keeper()
    panel = await house.node("panel")
    await retain(panel, b"21")
    if writer == "stopped":
        panel.stop()
    elif writer == "gone":
        await panel.exit()
    with world.cut(house.host("reader"), [panel.host] if writer == "far" else []):
        reader = await house.node("reader")
        received = await listen(reader)
        found = await reader.run(reader.node.get(TOPIC))
    await asyncio.sleep(80)
    assert flags(found) == flags(received) == [(b"21", True, writer == "gone")]


@pytest.mark.parametrize("has_keeper", [False, True], ids=["remote keeper", "own keeper"])
@simulated
async def test_the_writer_and_the_keepers_node_read_the_value(world, tmp_path, has_keeper):
    house = House(world, tmp_path)
    keeper = await house.keeper()
    writer = keeper if has_keeper else await house.node("panel")
    nodes = [(writer, True), (writer, False), (keeper, True), (keeper, False)]
    early = [await listen(process, own=own) for process, own in nodes]
    await retain(writer, b"21")
    late = [await listen(process, own=own) for process, own in nodes]
    await asyncio.sleep(5)
    for (process, own), live, kept in zip(nodes, early, late, strict=True):
        count = int(own or process is not writer)
        assert (flags(live), flags(kept)) == ([(b"21", False, False)] * count, [(b"21", True, False)] * count)
        assert flags(await process.run(process.node.get(TOPIC))) == [(b"21", True, False)]


@pytest.mark.parametrize("seed", range(4))
@simulated
async def test_subscriptions_that_open_during_changes_get_each_value_once_and_in_order(world, tmp_path, seed):
    house, chance = House(world, tmp_path), random.Random(seed)
    await house.keeper()
    await house.keeper("spare")
    panel, subscriptions = await house.node("panel"), []
    readers = [await house.node(f"reader{number}") for number in range(3)]
    for number in range(12):
        topic, reader = f"house/{number}", chance.choice(readers)
        changes = [asyncio.ensure_future(retain(panel, value, topic)) for value in (1, 2, 3)]
        await asyncio.sleep(chance.choice([0, 0.0002, 0.001, 0.01]))
        subscriptions.append(await listen(reader, topic, exact=True))
        reader.block(chance.choice([0, 0.001, 0.3]))
        assert await asyncio.gather(*changes) == [["keeper", "spare"]] * 3
    await asyncio.sleep(5)
    for received in subscriptions:
        values = [message.value for message in received]
        assert values == sorted({*values, 3})
        assert [message.value for message in received if not message.kept] in ([], [3], [2, 3], [1, 2, 3])
        assert not any(message.stored or message.missed for message in received)


@pytest.mark.parametrize("latest", [False, True])
@pytest.mark.parametrize("sees_keeper", [False, True])
@pytest.mark.parametrize("outage", [2, 200])
@simulated
async def test_a_subscription_that_was_cut_off_gets_the_last_value(
    world, tmp_path, outage, sees_keeper, latest
):
    house = House(world, tmp_path)
    keeper, panel, received = (
        await house.keeper(),
        await house.node("panel"),
        await house.follow(latest=latest),
    )
    await retain(panel, b"18")
    with world.cut(house.host("display"), [panel.host] if sees_keeper else [panel.host, keeper.host]):
        await asyncio.sleep(outage / 2)
        await retain(panel, b"21")
        await asyncio.sleep(outage / 2)
    await asyncio.sleep(40)
    assert data(received) == [b"18", b"21"]


@pytest.mark.parametrize("has_exited", [False, True])
@simulated
async def test_a_keeper_that_returns_serves_a_subscription_that_has_found_nothing(
    world, tmp_path, has_exited
):
    house = House(world, tmp_path)
    keeper, panel = await house.keeper(), await house.node("panel")
    await retain(panel, b"21")
    await keeper.exit()
    received = await house.follow()
    assert received == []
    if has_exited:
        await panel.exit()
    await house.keeper()
    assert flags(received) == [(b"21", True, has_exited)]


@simulated
async def test_a_new_keeper_copies_the_value_of_a_running_writer(world, tmp_path):
    house = House(world, tmp_path)
    keeper = await house.keeper()
    await retain(await house.node("panel"), b"21")
    await house.keeper("spare")
    await keeper.exit()
    assert await house.get() == [b"21"]


@pytest.mark.parametrize("change", ["keep", "forget", "clear"])
@pytest.mark.parametrize("is_concurrent", [False, True])
@simulated
async def test_the_writers_next_change_counts(world, tmp_path, change, is_concurrent):
    house = House(world, tmp_path)
    keeper, panel, received = await house.keeper(), await house.node("panel"), await house.follow()
    await retain(panel, b"18")
    node = panel.node

    async def change_twice():
        first = asyncio.ensure_future(outcome(node.retain(TOPIC, b"21", timeout=2)))
        await (asyncio.sleep(0) if is_concurrent else first)
        await (node.publish(TOPIC, b"25", keep=True) if change == "keep" else getattr(node, change)(TOPIC))
        await first
        return data(await node.get(TOPIC))

    expected = [b"25"] * (change == "keep")
    assert await panel.run(change_twice()) == expected
    await asyncio.sleep(5)
    assert await house.get() == expected
    assert data(received) == [b"18", b"21", *{"keep": [b"25"], "forget": [], "clear": [b""]}[change]]
    await keeper.exit()
    assert await house.get() == expected


@pytest.mark.parametrize("ending", ["failed", "cancelled"])
@simulated
async def test_an_unconfirmed_value_is_kept_until_a_keeper_has_it(world, tmp_path, ending):
    house = House(world, tmp_path)
    broker, panel = await house.broker(), await house.node("panel")

    async def give_up():
        with pytest.raises((NotStored, TimeoutError)):
            await asyncio.wait_for(panel.node.retain(TOPIC, b"18"), 0.1 if ending == "cancelled" else None)

    await panel.run(give_up())
    assert await house.get() == await house.retained(broker) == [b"18"]
    keeper = await house.keeper()
    await asyncio.sleep(15)
    assert await house.get() == [b"18"]
    await keeper.exit()
    stranger = await house.node("display")
    assert await stranger.run(stranger.node.get(TOPIC)) == []


@simulated
async def test_the_later_of_two_unconfirmed_values_reaches_the_keeper(world, tmp_path):
    house = House(world, tmp_path)
    panel, controller = await house.node("panel"), await house.node("controller")
    await listen(controller)  # The panel therefore keeps asking it for a confirmation.
    assert isinstance(await retain(panel, b"18"), NotStored)
    assert isinstance(await retain(controller, b"21"), NotStored)
    await asyncio.sleep(15)
    await house.keeper()
    await asyncio.sleep(15)
    assert await house.get() == [b"21"]


@simulated
async def test_an_unconfirmed_value_stays_cleared(world, tmp_path):
    house = House(world, tmp_path)
    broker, panel, shell = await house.broker(), await house.node("panel"), await house.node("shell")
    assert isinstance(await retain(panel, b"18"), NotStored)
    await shell.run(shell.node.clear(TOPIC))
    await shell.exit()
    await broker.exit()
    assert await house.get() == []


@simulated
async def test_a_value_that_an_mqtt_client_has_cleared_does_not_return_without_the_broker(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    broker = await house.broker()
    await retain(await house.node("panel"), b"18")
    await house.device(broker, b"")
    await broker.exit()
    assert await house.get() == await house.follow() == []


@pytest.mark.parametrize("keeper_is", ["running", "busy", "restarted"])
@simulated
async def test_a_value_returns_when_its_writers_last_words_prove_false(world, tmp_path, keeper_is):
    house = House(world, tmp_path)
    keeper, broker, panel = await house.keeper(), await house.broker(), await house.node("panel")
    early, device = await house.follow(), await house.device(broker, b"", retain=False)
    await house.clients.run(device.subscribe(TOPIC))
    await panel.run(panel.node.last_words(TOPIC, b"offline"))
    await retain(panel, b"online")
    if keeper_is == "busy":  # It never takes the panel for dead, and so announces nothing.
        keeper.block(35)
    with world.cut(panel.host, [broker.host, house.host("display")] + [keeper.host] * (keeper_is != "busy")):
        await asyncio.sleep(30)
        if keeper_is == "restarted":
            await keeper.exit()
            await house.keeper()
        late = await house.follow()
        assert data(early)[-1] == device.payloads[-1] == b"offline"
    await asyncio.sleep(40)
    assert data(early)[-2:] == [b"offline", b"online"]
    assert data(late)[-1] == device.payloads[-1] == b"online"
    assert await house.get() == [b"online"]
    panel.kill()
    await asyncio.sleep(5)
    assert data(early)[-1:] == data(late)[-1:] == await house.get() == [b"offline"]


@simulated
async def test_the_last_words_of_an_overlapping_run_do_not_replace_its_successors_value(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    first, second = await house.node("first"), await house.node("second")
    await first.run(first.node.last_words(TOPIC, b"offline", always=True))
    await retain(first, b"1")
    early = await house.follow()
    await retain(second, b"2")
    await asyncio.sleep(1)
    await first.exit()
    await asyncio.sleep(5)
    assert data(early)[-1:] == await house.get() == [b"2"]


@simulated
async def test_a_traffic_watch_ends_with_the_current_value(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    await house.publish(await house.node("sensor"), b"18", keep=True)
    await retain(await house.node("panel"), b"21")
    viewer = await house.node("viewer")
    watch = await viewer.enter(viewer.call(viewer.node.traffic, TOPIC))
    await asyncio.sleep(5)
    assert [row.last.data for row in viewer.call(overview, watch)] == [b"18", b"21"]


@pytest.mark.parametrize("timeout", [0, -1])
@simulated
async def test_a_change_without_time_asks_for_a_longer_timeout(world, tmp_path, timeout):
    house = House(world, tmp_path)
    await house.keeper()
    panel = await house.node("panel")
    await retain(panel, b"18")
    for change in (
        panel.node.retain(TOPIC, b"21", timeout=timeout),
        panel.node.clear(TOPIC, timeout=timeout),
    ):
        assert "allow a longer" in str(await panel.run(outcome(change)))


@simulated
async def test_a_node_warns_if_it_leaves_before_it_has_handed_over_its_deletions(world, tmp_path, caplog):
    async def delete_many():
        for topic in map(str, range(300)):
            await bridge.node.publish(topic, b"", keep=True, properties={DELETED: "1"})
            hand_over_deletion(bridge.node, topic)

    house = House(world, tmp_path)
    bridge, suspended = await house.node("bridge"), await house.node("suspended")
    await suspended.enter(suspended.call(suspended.node.subscribe, ""))  # It may be a keeper.
    await asyncio.sleep(3)
    suspended.stop()
    await bridge.run(delete_many())
    await bridge.exit()
    assert "deletions were not passed on" in caplog.text
