"""Keepers and brokers with wrong clocks, power failures and absences: what they have seen replaced stays replaced."""

import asyncio
import shutil
import time
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

from covey.mesh.topics.message import all_properties
from covey.mesh.topics.state.marks import SUCCEEDS
from covey.mqtt.broker import ClientLimits
from covey.tools.commands import clear, pub
from tests.simulation import simulated
from tests.simulation.mqtt.site import Device
from tests.simulation.scenarios.test_state import TOPIC, House, data

pytestmark = pytest.mark.integration
IN_1970 = "1970"
wrong_clocks = pytest.mark.parametrize("error", [-3600, -40, 3600, IN_1970])


class Museum(House):
    """A house whose machines lose power and have their clocks set."""

    def set_clock(self, name, error):
        self.host(name).clock_offset = 20 - self.clients.call(time.time) if error == IN_1970 else error

    async def restart(self, name, error=0):
        """Start a keeper or broker after a power failure. The dead process has the lock, so the file is replaced."""
        self.host(name).crash()
        for path in [*self.folder.glob(f"{name}*")]:
            shutil.copy(path, self.folder / "copy")
            (self.folder / "copy").replace(path)
        self.set_clock(name, error)
        process = await (self.broker(name) if name.startswith("broker") else self.keeper(name))
        await asyncio.sleep(3)
        return process

    async def leave(self, value):
        """Retain a value from a program that ends at once. None clears the topic."""
        status = await (
            self.command(clear) if value is None else self.command(pub, value.decode(), "--retain")
        )
        assert status == 0

    async def exhibit(self, name="exhibit", process=None, *, always=True):
        process = process or await self.node(name)
        await process.run(process.node.last_words(TOPIC, b"offline", always=always))
        await self.publish(process, b"online", keep=True)
        return process

    async def lamp(self, broker):
        """Connect an MQTT client that subscribes, so that its broker sees what programs publish."""
        lamp = await self.clients.run(Device.connect(broker, "lamp"))
        await self.clients.run(lamp.subscribe(TOPIC))
        return lamp

    async def ages(self, **options):
        """Return each value with its age; None if that is unknown."""
        process = await self.node("reader")
        found = await process.run(process.node.get(TOPIC, **options))
        now = process.call(time.time)
        await process.exit()
        return [(message.data, now - message.sent if message.sent else None) for message in found]


def about(seconds):
    return pytest.approx(seconds, abs=3)


# -- clocks


@wrong_clocks
@pytest.mark.parametrize("is_corrected", [False, True])
@pytest.mark.parametrize("commit_interval", [0, 30])
@simulated
async def test_ages_are_right_after_a_step_of_a_running_keepers_clock(
    world, tmp_path, error, is_corrected, commit_interval
):
    museum = Museum(world, tmp_path)
    museum.set_clock("keeper", error if is_corrected else 0)
    await museum.keeper(commit_interval=commit_interval)
    panel = await museum.node("panel")
    await museum.publish(panel, b"first")
    await museum.publish(panel, b"before")
    museum.set_clock("keeper", 0 if is_corrected else error)
    await museum.publish(panel, b"after")
    await panel.exit()
    await asyncio.sleep(40)
    assert await museum.ages() == [(b"after", about(42))]
    assert await museum.get(max_age=20) == []
    history = await museum.ages(since=1)
    assert history[1:] == [(b"before", about(44)), (b"after", about(43))]
    if is_corrected:
        await museum.restart("keeper")
        assert await museum.ages() == [(b"after", about(49))]


@wrong_clocks
@pytest.mark.parametrize("change", [b"closed", None])
@simulated
async def test_a_replaced_value_stays_replaced_whatever_the_keepers_clock_does(
    world, tmp_path, error, change
):
    museum = Museum(world, tmp_path)
    expected = [change] if change else []
    await museum.keeper()
    await museum.leave(b"open")
    await museum.restart("keeper", error)
    await museum.leave(change)
    await asyncio.sleep(45)
    assert await museum.get() == expected
    museum.set_clock("keeper", 0)
    assert await museum.get() == expected
    await museum.restart("keeper", -7200)
    assert await museum.get() == data(await museum.follow()) == expected


@pytest.mark.parametrize("error", [-3600, IN_1970])
@pytest.mark.parametrize("reader_error", [0, IN_1970])
@simulated
async def test_a_value_of_unknown_age_fails_max_age_until_the_clock_is_set(
    world, tmp_path, error, reader_error
):
    museum = Museum(world, tmp_path)
    await museum.keeper()
    await museum.leave(b"unlock")
    left_at = world.now
    await museum.restart("keeper", error)
    museum.set_clock("reader", reader_error)
    assert await museum.ages() == [(b"unlock", None)]
    assert await museum.get(max_age=86_400) == await museum.get(max_age=86_400, since=1) == []
    assert await museum.follow(max_age=86_400) == []
    museum.set_clock("keeper", 0)
    assert await museum.ages(max_age=86_400) == [(b"unlock", about(world.now - left_at))]


@pytest.mark.parametrize("error", [3600, IN_1970])
@simulated
async def test_a_running_programs_older_value_stays_replaced(world, tmp_path, error):
    museum = Museum(world, tmp_path)
    await museum.keeper()
    await museum.publish(await museum.node("panel"), b"open", keep=True)
    await museum.leave(b"closed")
    await museum.restart("keeper", error)
    assert (await museum.get())[-1] == (await museum.follow())[-1].data == b"closed"


@pytest.mark.parametrize("errors", [(IN_1970, 0), (IN_1970, IN_1970), (3600, 0), (0, -30)])
@simulated
async def test_a_replaced_value_stays_replaced_when_a_broker_restores_it(world, tmp_path, errors):
    museum = Museum(world, tmp_path)
    await museum.keeper()
    broker = await museum.broker()
    await museum.device(broker, b"open")
    await broker.exit()
    await museum.leave(b"closed")
    museum.host("keeper").crash()
    await asyncio.sleep(60)
    broker = await museum.restart("broker", errors[1])
    await museum.restart("keeper", errors[0])
    assert await museum.get() == await museum.retained(broker) == [b"closed"]


@pytest.mark.parametrize(("keeper_error", "broker_error"), [(IN_1970, 0), (0, -30)])
@simulated
async def test_a_keeper_recognizes_a_value_that_its_own_publisher_has_replaced(
    world, tmp_path, keeper_error, broker_error
):
    museum = Museum(world, tmp_path)
    await museum.keeper()
    first, second = await museum.broker("broker0"), await museum.broker("broker1")
    await museum.device(first, b"open")
    second.host.crash()
    for value in (b"ajar", b"closed"):
        await museum.device(first, value)
    for name in ("keeper", "broker0"):
        museum.host(name).crash()
    await asyncio.sleep(60)
    second = await museum.restart("broker1", broker_error)
    await museum.restart("keeper", keeper_error)
    assert await museum.get() == await museum.retained(second) == [b"closed"]


@simulated
async def test_a_keeper_in_1970_recognizes_a_message_that_a_broker_in_1970_has_retained(world, tmp_path):
    museum = Museum(world, tmp_path)
    await museum.keeper()
    museum.set_clock("broker", 3600)
    broker = await museum.broker()
    museum.set_clock("broker", 0)
    await museum.device(broker, b"ajar")
    broker = await museum.restart("broker", IN_1970)
    await museum.device(broker, b"open")
    broker.host.crash()
    museum.set_clock("shell", -3600)  # Its timestamp alone would then rank "closed" lower.
    await museum.leave(b"closed")
    await museum.restart("keeper", IN_1970)
    await museum.restart("broker", IN_1970)
    museum.host("broker").crash()
    assert await museum.get() == [b"closed"]


@pytest.mark.parametrize("value", [b"open", {"angle": 90}])
@pytest.mark.parametrize(
    "errors",
    [
        {"keeper": IN_1970},
        {"broker": 40},
        {"broker": -3600, "keeper": IN_1970},
        {"broker": IN_1970, "keeper": IN_1970},
        {"remote": 3600, "keeper": 3600},
        {"remote": -3600, "keeper": IN_1970},
    ],
    ids=str,
)
@simulated
async def test_a_keeper_recognizes_a_brokers_copy_of_a_replaced_value(world, tmp_path, errors, value):
    """The keeper's clock is wrong after the power failure, and the others before it."""
    museum = Museum(world, tmp_path)
    for name in ("broker", "remote"):
        museum.set_clock(name, errors.get(name, 0))
    keeper = await museum.keeper()
    await museum.device(await museum.broker(), b"ajar")
    remote, panel = await museum.node("remote"), await museum.node("panel")
    await remote.run(remote.node.retain(TOPIC, value))
    await remote.exit()
    await asyncio.sleep(1)
    await museum.publish(panel, b"closed", keep=True)
    await panel.exit()
    keeper.host.crash()
    await asyncio.sleep(60)
    broker = await museum.restart("broker")
    await museum.restart("keeper", errors.get("keeper", 0))
    await asyncio.sleep(5)
    assert await museum.get() == await museum.retained(broker) == [b"closed"]


@simulated
async def test_brokers_agree_on_a_will_that_has_replaced_another(world, tmp_path):
    museum = Museum(world, tmp_path)
    keeper, broker = await museum.keeper(), await museum.broker()
    await museum.device(broker, b"online", will=(TOPIC, b"offline", 1, True))
    broker.host.crash()
    await asyncio.sleep(10)
    broker = await museum.restart("broker")
    await museum.clients.run(Device.connect(broker, "device", will=(TOPIC, b"gone", 1, True)))
    await asyncio.sleep(1)
    broker.host.crash()
    await asyncio.sleep(10)
    await keeper.exit()
    brokers = [await museum.restart("broker"), await museum.broker("broker1")]
    await museum.keeper()
    for broker in brokers:
        assert await museum.retained(broker) == await museum.get() == [b"gone"]
    museum.host("keeper").crash()
    await asyncio.sleep(10)
    assert await museum.retained(brokers[1]) == [b"gone"]


@simulated
async def test_a_subscription_gets_a_value_again_when_a_replaced_deletion_has_ended_it(world, tmp_path):
    museum = Museum(world, tmp_path)
    await museum.keeper()
    broker = await museum.broker()
    await museum.device(broker, b"")
    broker.host.crash()
    await museum.leave(b"closed")
    museum.host("keeper").crash()
    received = await museum.follow()
    await museum.restart("keeper", IN_1970)
    with world.cut(museum.host("broker"), [museum.host("keeper")]):
        await museum.restart("broker")
    await asyncio.sleep(20)
    assert data(received)[-1:] == await museum.get() == [b"closed"]


# -- several keepers


@pytest.mark.parametrize(
    "errors", [(0, 0), (IN_1970, IN_1970), (0, IN_1970), (0, 3600), (-3600, 0), (IN_1970, 0)]
)
@pytest.mark.parametrize("change", [b"closed", None])
@simulated
async def test_a_keeper_learns_the_change_that_it_missed(world, tmp_path, errors, change):
    museum = Museum(world, tmp_path)
    expected = [change] if change else []
    stale, _ = await museum.keeper("stale"), await museum.keeper("witness")
    await museum.leave(b"open")
    await stale.exit()
    await museum.leave(change)
    witness = await museum.restart("witness", errors[1])
    received = await museum.follow()
    await museum.restart("stale", errors[0])
    assert await museum.get() == [value for value in data(received[-1:]) if value] == expected
    await witness.exit()
    assert await museum.get() == expected


@simulated
async def test_keepers_that_cannot_know_the_order_choose_the_same_value(world, tmp_path):
    museum = Museum(world, tmp_path)
    for name in ("one", "two"):
        keeper = await museum.keeper(name)
        await museum.leave(name.encode())
        await keeper.exit()
    keepers = [await museum.restart(name, IN_1970) for name in ("one", "two")]
    await keepers[1].exit()
    assert await museum.get() == [b"two"]


@simulated
async def test_a_keeper_does_not_take_a_forgotten_value_back_from_another(world, tmp_path):
    museum = Museum(world, tmp_path)
    stale, _ = await museum.keeper("stale"), await museum.keeper("witness")
    panel = await museum.node("panel")
    await museum.publish(panel, b"secret", keep=True)
    await stale.exit()
    await panel.run(panel.node.forget(TOPIC))
    await panel.exit()
    await museum.restart("stale")
    assert await museum.get() == await museum.get(since=1) == []


@simulated
async def test_keepers_do_not_give_an_expired_value_back_to_each_other(world, tmp_path):
    museum = Museum(world, tmp_path)
    await museum.keeper("archive")
    await museum.leave(b"old")
    await asyncio.sleep(30)
    await museum.keeper(max_age=20)
    museum.host("archive").crash()
    await asyncio.sleep(8)
    assert await museum.get() == []


# -- last words


@pytest.mark.parametrize("error", [0, 3600, IN_1970])
@pytest.mark.parametrize("author", ["exhibit", "keeper", "device"])
@simulated
async def test_a_program_that_does_not_boot_after_a_power_failure_is_offline(world, tmp_path, error, author):
    museum = Museum(world, tmp_path)
    keeper = await museum.keeper()
    if author == "device":
        await museum.device(await museum.broker(), b"online", will=(TOPIC, b"offline", 1, True))
    else:
        await museum.exhibit(process=keeper if author == "keeper" else None)
    for name in ("keeper", "exhibit", "broker"):
        museum.host(name).crash()
    await asyncio.sleep(20)
    await museum.restart("keeper", error)
    assert await museum.get() == [b"offline"]
    assert await museum.retained(await museum.restart("broker", error)) == [b"offline"]
    await museum.restart("keeper")
    assert await museum.get() == data(await museum.follow()) == [b"offline"]


@pytest.mark.parametrize("is_late", [False, True])
@simulated
async def test_an_author_that_is_alive_keeps_its_value_when_the_keeper_restarts(world, tmp_path, is_late):
    museum = Museum(world, tmp_path)
    await museum.keeper()
    exhibit = await museum.exhibit(always=False)
    others = [museum.host(name) for name in ("keeper", "display", "reader")]
    with world.cut(exhibit.host, others if is_late else []):
        await museum.restart("keeper")
        received = await museum.follow()
    await asyncio.sleep(20)
    assert data(received) == [b"offline"] * is_late + [b"online"]
    await exhibit.exit()
    await museum.restart("keeper")
    assert await museum.get() == [b"online"]


@pytest.mark.parametrize("latest", [False, True])
@simulated
async def test_a_value_from_before_the_last_words_were_set_returns_with_its_author(world, tmp_path, latest):
    museum = Museum(world, tmp_path)
    received = await museum.follow(latest=latest)
    exhibit = await museum.node("exhibit")
    await exhibit.run(exhibit.node.last_words(TOPIC, b"offline"))
    with world.cut(exhibit.host, [museum.host("display")]):
        await asyncio.sleep(15)
        await exhibit.run(exhibit.node.keep(TOPIC, b"online", sent=exhibit.call(time.time) - 60))
    await asyncio.sleep(20)
    assert data(received) == [b"offline", b"online"]


@simulated
async def test_a_subscription_takes_the_last_words_that_a_keeper_has_accepted(world, tmp_path):
    museum = Museum(world, tmp_path)
    keeper, received = await museum.keeper(), await museum.follow()
    first = await museum.node("first")
    await first.run(first.node.last_words(TOPIC, b"unguarded"))
    second = await museum.exhibit("second")
    with world.cut(museum.host("display"), [keeper.host, first.host, second.host]):
        await asyncio.sleep(15)
        await second.run(second.node.last_words(TOPIC, None))
        first.kill()
        await asyncio.sleep(10)
    await asyncio.sleep(20)
    assert received[-1].data == (await museum.get())[-1] == b"unguarded"


@simulated
async def test_a_keeper_in_1970_recognizes_a_replaced_will_that_a_broker_has_adopted(world, tmp_path):
    museum = Museum(world, tmp_path)
    keeper, dying, adopter = await museum.keeper(), await museum.broker("dying"), await museum.broker()
    await museum.device(adopter, b"starting")  # The keeper is then connected before the will is adopted.
    await museum.device(dying, b"online", will=(TOPIC, b"offline", 1, True))
    dying.host.crash()
    await asyncio.sleep(10)
    adopter.host.crash()
    await asyncio.sleep(10)
    await museum.leave(b"moved")
    keeper.host.crash()
    broker = await museum.restart("broker")
    await museum.restart("keeper", IN_1970)
    assert await museum.get() == await museum.retained(broker) == [b"moved"]


@simulated
async def test_a_broker_gives_up_a_will_for_a_value_from_before_it_noticed_the_death(world, tmp_path):
    museum = Museum(world, tmp_path)
    await museum.keeper()
    dying, broker = await museum.broker("dying"), await museum.broker()
    await museum.clients.run(Device.connect(dying, "device", will=(TOPIC, b"offline", 1, True)))
    cron = await museum.node("cron")
    await museum.publish(cron, b"event")
    dying.host.crash()
    await asyncio.sleep(0.3)
    await cron.run(cron.node.publish(TOPIC, b"moved", keep=True))
    await cron.exit()
    await asyncio.sleep(10)
    assert await museum.retained(broker) == [b"moved"]
    museum.host("keeper").crash()
    await asyncio.sleep(10)
    assert await museum.retained(broker) == await museum.get() == [b"moved"]


@pytest.mark.parametrize("end", ["withdraws", "forgets", "has a successor", "is cleared"])
@simulated
async def test_stored_last_words_do_not_count_after_their_end(world, tmp_path, end):
    museum = Museum(world, tmp_path)
    keeper, _ = await museum.keeper(), await museum.keeper("witness")
    exhibit = await museum.exhibit(always=False)
    if end == "withdraws":
        await exhibit.run(exhibit.node.last_words(TOPIC, None))
        await asyncio.sleep(1)
    await keeper.exit()
    if end == "forgets":
        await exhibit.run(exhibit.node.forget(TOPIC))
    await exhibit.exit()
    if end in ("has a successor", "is cleared"):
        await museum.leave(b"moved" if end == "has a successor" else None)
    await museum.restart("keeper")
    assert await museum.get() == {"withdraws": [b"online"], "has a successor": [b"moved"]}.get(end, [])


@simulated
async def test_stored_last_words_do_not_count_if_another_keeper_has_heard_their_author_later(world, tmp_path):
    museum = Museum(world, tmp_path)
    keeper, _ = await museum.keeper(), await museum.keeper("witness")
    exhibit = await museum.exhibit(always=False)
    await keeper.exit()
    await exhibit.run(exhibit.node.last_words(TOPIC, None))
    await museum.publish(exhibit, b"retired", keep=True)
    await exhibit.exit()
    await museum.restart("keeper")
    assert await museum.get() == [b"retired"]


@pytest.mark.parametrize("reader", ["keeper", "display"])
@simulated
async def test_last_words_are_delivered_after_the_readers_clock_was_set_back(world, tmp_path, reader):
    museum = Museum(world, tmp_path)
    museum.set_clock(reader, 3600)
    if reader == "keeper":
        await museum.keeper()
    received = await museum.follow()
    exhibit = await museum.exhibit()
    await museum.publish(await museum.node("panel"), b"paused", keep=True)
    museum.set_clock(reader, 0)
    await museum.publish(exhibit, b"online", keep=True)
    exhibit.host.crash()
    await asyncio.sleep(10)
    assert received[-1].data == b"offline"
    if reader == "keeper":
        assert (await museum.get())[-1] == b"offline"


@simulated
async def test_an_older_value_is_no_successor_after_the_keepers_clock_was_set(world, tmp_path):
    museum = Museum(world, tmp_path)
    museum.set_clock("keeper", IN_1970)
    await museum.keeper()
    await museum.publish(await museum.node("panel"), b"paused", keep=True)
    exhibit = await museum.exhibit()
    museum.set_clock("keeper", 0)
    await asyncio.sleep(3)
    exhibit.host.crash()
    await asyncio.sleep(10)
    assert (await museum.get())[-1] == b"offline"


@pytest.mark.parametrize("first_back", ["keeper", "broker"])
@pytest.mark.parametrize("has_second_keeper", [False, True])
@simulated
async def test_a_will_that_was_deleted_while_its_keeper_was_off_stays_deleted(
    world, tmp_path, first_back, has_second_keeper
):
    museum = Museum(world, tmp_path)
    keeper, broker = await museum.keeper(), await museum.broker()
    device = await museum.device(broker, b"online", will=(TOPIC, b"offline", 1, True))
    await keeper.exit()
    await museum.clients.run(device.abort())
    await asyncio.sleep(1)
    await museum.device(broker, b"")
    broker.host.crash()
    if has_second_keeper:
        await museum.keeper("witness")
    for name in sorted(["keeper", "broker"], key=lambda name: name != first_back):
        await museum.restart(name)
    broker = museum.host("broker").processes[-1]
    assert await museum.retained(broker) == await museum.get() == []
    await broker.exit()
    assert await museum.get() == []


@simulated
async def test_the_last_words_of_a_keepers_own_node_do_not_follow_a_normal_exit(world, tmp_path):
    museum = Museum(world, tmp_path)
    keeper = await museum.exhibit(process=await museum.keeper(), always=False)
    await keeper.exit()
    await museum.restart("keeper")
    assert await museum.get() == [b"online"]


@pytest.mark.parametrize("end", ["exit", "kill"])
@simulated
async def test_keepers_and_clients_agree_on_last_words_that_are_too_close_for_their_dates(
    world, tmp_path, end
):
    museum = Museum(world, tmp_path)
    museum.set_clock("early", 3600)
    apart = [museum.host(name) for name in ("early", "keeper0")]
    with world.cut(apart, [museum.host(name) for name in ("late", "keeper1", "broker")]):
        keeper, _ = await museum.keeper("keeper0"), await museum.keeper("keeper1")
        authors = [await museum.node(name) for name in ("early", "late")]
        for author in authors:
            await author.run(author.node.last_words(TOPIC, author.node.name.encode(), always=True))
        await asyncio.sleep(5)
        exits = []
        for author in authors:
            if end == "exit":
                exits.append(asyncio.create_task(author.exit()))
            else:
                author.kill()
            await asyncio.sleep(0.03)
        await asyncio.gather(*exits)
        await asyncio.sleep(5)
        lamp = await museum.lamp(await museum.broker())
        await asyncio.sleep(1)
    await asyncio.sleep(30)
    assert lamp.payloads[0] == b"late"
    # The order of two deaths that are this close depends on when each is detected.
    assert lamp.payloads[1:] == [b"early"] or (end == "kill" and not lamp.payloads[1:])
    await keeper.exit()
    assert await museum.get() == lamp.payloads[-1:]


@simulated
async def test_a_keeper_learns_last_words_that_had_once_proved_false(world, tmp_path):
    museum = Museum(world, tmp_path)
    keeper, witness = await museum.keeper(), await museum.keeper("witness")
    exhibit = await museum.node("exhibit")
    await exhibit.run(exhibit.node.last_words(TOPIC, b"offline"))
    with world.cut(keeper.host, [exhibit.host, witness.host]):
        await asyncio.sleep(15)
    await asyncio.sleep(20)
    await keeper.exit()
    exhibit.kill()
    await asyncio.sleep(5)
    await museum.restart("keeper")
    await witness.exit()
    assert await museum.get() == [b"offline"]


@pytest.mark.parametrize("error", [0, IN_1970])
@simulated
async def test_a_keeper_that_has_missed_an_authors_return_learns_of_its_death(world, tmp_path, error):
    museum = Museum(world, tmp_path)
    keeper, witness = await museum.keeper(), await museum.keeper("witness")
    exhibit = await museum.exhibit()
    with world.cut(keeper.host, [exhibit.host, witness.host]):
        await asyncio.sleep(15)
        keeper.host.crash()
    saved_at = exhibit.call(time.time)
    await museum.publish(exhibit, b"playing", keep=True)
    exhibit.kill()
    await asyncio.sleep(10)
    witness.host.crash()
    exhibit = await museum.node("exhibit")
    await exhibit.run(exhibit.node.keep(TOPIC, b"playing", sent=saved_at))
    await museum.restart("keeper", error)
    witness = await museum.restart("witness")
    await witness.exit()
    await exhibit.exit()
    assert await museum.get() == [b"offline"]


@pytest.mark.parametrize("authors", [1, 2])
@pytest.mark.parametrize("first_to_return", [0, -1])
@simulated
async def test_false_last_words_give_way_to_the_value_that_was_current(
    world, tmp_path, authors, first_to_return
):
    museum = Museum(world, tmp_path)
    keeper = await museum.keeper()
    for name, error, value in (("panel", 3600, b"open"), ("remote", 0, b"closed")):
        museum.set_clock(name, error)
        process = await museum.node(name)
        await museum.publish(process, value, keep=True)
        await process.exit()
    keeper = await museum.restart("keeper", IN_1970)
    exhibits = [await museum.node(f"exhibit{number}") for number in range(authors)]
    cuts = [ExitStack() for _ in exhibits]
    for exhibit, cut in zip(exhibits, cuts, strict=True):
        await exhibit.run(exhibit.node.last_words(TOPIC, b"offline"))
        await asyncio.sleep(2)
        cut.enter_context(world.cut(keeper.host, [exhibit.host]))
        await asyncio.sleep(10)
    for cut in (cuts.pop(first_to_return), *cuts):
        cut.close()
        await asyncio.sleep(20)
    assert await museum.get() == [b"closed"]


@pytest.mark.parametrize("error", [3600, IN_1970])
@simulated
async def test_last_words_stay_current_when_the_value_that_they_replaced_is_restored(world, tmp_path, error):
    museum = Museum(world, tmp_path)
    await museum.keeper()
    exhibit = await museum.exhibit()
    saved_at = exhibit.call(time.time) - 1
    await exhibit.exit()
    await asyncio.sleep(1)
    await museum.restart("keeper", error)
    exhibit = await museum.node("exhibit")
    await exhibit.run(exhibit.node.keep(TOPIC, b"online", sent=saved_at))
    await asyncio.sleep(3)
    assert (await museum.get())[-1] == b"offline"


# -- brokers


@pytest.mark.parametrize("by", ["retain", "publish"])
@pytest.mark.parametrize("brokers", [1, 2])
@simulated
async def test_a_broker_does_not_repeat_a_replaced_value(world, tmp_path, by, brokers):
    museum = Museum(world, tmp_path)
    keeper = await museum.keeper()
    first, *_ = [await museum.broker(f"broker{number}") for number in range(brokers)]
    received = await museum.follow()
    await museum.device(first, b"open")
    if by == "retain":
        await museum.leave(b"closed")
    else:
        cron = await museum.node("cron")
        await museum.publish(cron, b"closed", keep=True)
        await cron.exit()
    first.kill()
    await asyncio.sleep(10)
    await museum.restart("broker0")
    assert data(received) == [b"open", b"closed"]
    for host in (keeper.host, museum.host("broker1")):
        host.crash()
    broker = await museum.restart("broker0")
    await asyncio.sleep(5)
    assert await museum.retained(broker) == await museum.get() == [b"closed"]


@wrong_clocks
@simulated
async def test_a_brokers_old_message_stays_replaced_whatever_its_clock_does(world, tmp_path, error):
    museum = Museum(world, tmp_path)
    await museum.keeper()
    await museum.device(await museum.broker(), b"open")
    broker = await museum.restart("broker", error)
    panel = await museum.node("panel")
    await museum.publish(panel, b"closed", keep=True)
    await panel.exit()
    await asyncio.sleep(45)
    assert await museum.get() == [b"closed"]
    museum.set_clock("broker", 0)
    await asyncio.sleep(2)
    assert await museum.get() == await museum.retained(broker) == [b"closed"]


@wrong_clocks
@simulated
async def test_a_retained_message_has_its_true_age_after_the_brokers_clock_was_set(world, tmp_path, error):
    museum = Museum(world, tmp_path)
    museum.set_clock("broker", error)
    await museum.device(await museum.broker(), b"open")
    retained_at = world.now - 1
    museum.set_clock("broker", 0)
    await asyncio.sleep(3)
    await museum.restart("broker", IN_1970)
    assert await museum.ages() == [(b"open", None)]
    museum.set_clock("broker", 0)
    await asyncio.sleep(3)
    assert await museum.ages() == [(b"open", about(world.now - retained_at))]


async def replace_at_broker(museum, rival):
    """Let a client replace "open" with "closed", and return what brings back the node that still has "open"."""
    broker = museum.host("broker").processes[-1]
    if rival.startswith("keeper"):
        keeper = await museum.keeper()
        await (museum.leave(b"open") if rival == "keeper" else museum.device(broker, b"open"))
        await keeper.exit()
        for number in range(10 * (rival == "keeper of a client")):
            await museum.device(broker, b"%d" % number)
    else:
        panel = await museum.node("panel")
        saved_at = panel.call(time.time)
        await museum.publish(panel, b"open", keep=True)
        if rival == "restoring program":
            await panel.exit()
    await museum.device(broker, b"closed")

    async def bring_back():
        if rival.startswith("keeper"):
            await museum.keeper()
        elif rival == "restoring program":
            panel = await museum.node("panel")
            await panel.run(panel.node.keep(TOPIC, b"open", sent=saved_at))

    return bring_back


async def assert_current(museum, broker, received, expected):
    """Check all kinds of reader, also after the broker's clock is corrected. MQTT is last, because it is a lookup."""
    for _ in range(2):
        await asyncio.sleep(10)
        assert (
            (await museum.get())[-1] == received[-1].data == (await museum.retained(broker))[-1] == expected
        )
        museum.set_clock("broker", 0)


@pytest.mark.parametrize("error", [-3600, 3600, IN_1970])
@pytest.mark.parametrize(
    ("rival", "is_late"),
    [
        ("running program", False),
        ("restoring program", True),
        ("keeper", False),
        ("keeper", True),
        ("keeper of a client", True),
    ],
)
@simulated
async def test_a_restarted_broker_does_not_yield_to_a_value_that_it_has_seen_replaced(
    world, tmp_path, error, rival, is_late
):
    museum = Museum(world, tmp_path)
    await museum.lamp(await museum.broker())
    bring_back = await replace_at_broker(museum, rival)
    museum.host("broker").crash()
    if not is_late:
        await bring_back()
    received = await museum.follow()
    broker = await museum.restart("broker", error)
    if is_late:
        await bring_back()
    await assert_current(museum, broker, received, b"closed")


@pytest.mark.parametrize("error", [-3600, IN_1970])
@pytest.mark.parametrize("rival", ["running program", "restoring program"])
@pytest.mark.parametrize("is_set_at_once", [False, True])
@simulated
async def test_a_broker_whose_clock_is_behind_does_not_yield_to_an_older_value_that_it_has_not_seen(
    world, tmp_path, error, rival, is_set_at_once
):
    museum = Museum(world, tmp_path)
    await museum.broker()
    bring_back = await replace_at_broker(museum, rival)
    received = await museum.follow()
    broker = await museum.restart("broker", error)
    await bring_back()
    if is_set_at_once:
        await asyncio.sleep(0.5)
        museum.set_clock("broker", 0)
    await assert_current(museum, broker, received, b"closed")


@simulated
async def test_a_broker_in_1970_does_not_argue_with_a_keeper_that_knows_the_order(world, tmp_path):
    museum = Museum(world, tmp_path)
    museum.set_clock("broker", 3600)
    await museum.keeper()
    await museum.device(await museum.broker(), b"open")
    museum.host("broker").crash()
    await museum.leave(b"closed")
    await asyncio.sleep(60)
    received = await museum.follow()
    broker = await museum.restart("broker", IN_1970)
    await museum.lamp(broker)
    await assert_current(museum, broker, received, b"closed")


@simulated
async def test_a_broker_does_not_yield_to_a_value_that_it_has_replaced_at_another_broker(world, tmp_path):
    museum = Museum(world, tmp_path)
    keeper, broker, other = await museum.keeper(), await museum.broker(), await museum.broker("broker1")
    await museum.device(other, b"open")
    await keeper.exit()
    for value in (b"ajar", b"closed"):
        await museum.device(other, value)
    for process in (broker, other):
        process.host.crash()
    await museum.keeper()
    received = await museum.follow()
    await assert_current(museum, await museum.restart("broker", 3600), received, b"closed")


@pytest.mark.parametrize("error", [0, 3600, IN_1970])
@pytest.mark.parametrize("author", ["exhibit", "device"])
@pytest.mark.parametrize(
    ("has_keeper_seen_death", "keeper_error", "is_keeper_late"),
    [(False, 0, False), (False, IN_1970, False), (False, IN_1970, True), (True, 0, False), (True, 0, True)],
)
@simulated
async def test_a_restarted_broker_does_not_yield_to_last_words_that_it_has_seen_replaced(
    world, tmp_path, error, author, has_keeper_seen_death, keeper_error, is_keeper_late
):
    museum = Museum(world, tmp_path)
    keeper, broker = await museum.keeper(), await museum.broker()
    await museum.lamp(broker)
    if author == "exhibit":
        dying = await museum.exhibit()
    else:
        dying = await museum.broker("broker1")
        await museum.device(dying, b"online", will=(TOPIC, b"offline", 1, True))
    if not has_keeper_seen_death:
        await keeper.exit()
    dying.host.crash()
    await asyncio.sleep(10)
    if has_keeper_seen_death:
        await keeper.exit()
    await museum.device(broker, b"moved")
    broker.host.crash()
    await asyncio.sleep(60)
    received = await museum.follow()
    if not is_keeper_late:
        await museum.restart("keeper", keeper_error)
    broker = await museum.restart("broker", error)
    if is_keeper_late:
        await museum.restart("keeper", keeper_error)
        await asyncio.sleep(5)
    assert b"moved" not in await museum.get(max_age=50)
    await assert_current(museum, broker, received, b"moved")
    if not error and not keeper_error and not has_keeper_seen_death:  # Earlier releases ignore this mark.
        assert SUCCEEDS not in all_properties(received[-1])
    await broker.exit()
    assert await museum.get() == [b"moved"]


@pytest.mark.parametrize("keeper_error", [0, IN_1970])
@simulated
async def test_a_message_survives_if_only_one_broker_has_seen_it_replace_last_words(
    world, tmp_path, keeper_error
):
    museum = Museum(world, tmp_path)
    keeper, broker, other = await museum.keeper(), await museum.broker(), await museum.broker("broker1")
    await museum.lamp(broker)
    exhibit = await museum.exhibit()
    for process in (keeper, exhibit):
        process.host.crash()
    await asyncio.sleep(10)
    await museum.device(other, b"moved")
    for process in (broker, other):
        process.host.crash()
    received = await museum.follow()
    await museum.restart("keeper", keeper_error)
    other = await museum.restart("broker1")
    with world.cut(broker.host, [other.host]):
        broker = await museum.restart("broker")
    await assert_current(museum, broker, received, b"moved")
    assert await museum.retained(other) == [b"moved"]


@pytest.mark.parametrize("error", [-3600, IN_1970])
@pytest.mark.parametrize("is_cut_off", [False, True])
@simulated
async def test_last_words_stay_replaced_when_a_second_keeper_boots_late(world, tmp_path, error, is_cut_off):
    museum = Museum(world, tmp_path)
    keeper, late, broker = await museum.keeper(), await museum.keeper("late"), await museum.broker()
    await museum.lamp(broker)
    for process in (keeper, late, await museum.exhibit()):
        process.host.crash()
    await asyncio.sleep(10)
    await museum.device(broker, b"moved")
    broker.host.crash()
    await asyncio.sleep(60)
    received = await museum.follow()
    await museum.restart("keeper", error)
    broker = await museum.restart("broker")
    await asyncio.sleep(20)
    others = [host for host in world.hosts.values() if host is not late.host]
    with world.cut(late.host, others if is_cut_off else []):
        await museum.restart("late", error)
        await asyncio.sleep(10)
    await assert_current(museum, broker, received, b"moved")


@pytest.mark.parametrize("error", [0, IN_1970])
@simulated
async def test_a_device_is_offline_although_its_broker_has_briefly_outlived_the_keeper(
    world, tmp_path, error
):
    museum = Museum(world, tmp_path)
    keeper, broker = await museum.keeper(), await museum.broker()
    device = await museum.device(broker, b"online", will=(TOPIC, b"offline", 1, True))
    keeper.host.crash()
    await museum.clients.run(device.publish(TOPIC, b"playing", retain=True))
    await asyncio.sleep(1)
    broker = await museum.restart("broker")
    await museum.restart("keeper", error)
    await asyncio.sleep(10)
    assert await museum.retained(broker) == await museum.get() == [b"offline"]


@simulated
async def test_a_second_death_counts_although_the_keeper_has_only_inferred_it(world, tmp_path):
    museum = Museum(world, tmp_path)
    keeper, broker = await museum.keeper(), await museum.broker()
    await museum.lamp(broker)
    exhibit = await museum.exhibit()
    with world.cut(exhibit.host, [keeper.host, broker.host]):
        await asyncio.sleep(10)
        await museum.device(broker, b"moved")
        broker.host.crash()
        await asyncio.sleep(5)
    await asyncio.sleep(20)
    await museum.publish(exhibit, b"playing", keep=True)
    exhibit.host.crash()
    await museum.restart("keeper", IN_1970)
    broker = await museum.restart("broker")
    await asyncio.sleep(20)
    assert await museum.retained(broker) == await museum.get() == [b"offline"]


@simulated
async def test_a_defended_message_stays_replaced_by_a_value_at_another_broker(world, tmp_path):
    museum = Museum(world, tmp_path)
    keeper, broker = await museum.keeper(), await museum.broker()
    await museum.lamp(broker)
    for process in (keeper, await museum.exhibit()):
        process.host.crash()
    await asyncio.sleep(10)
    await museum.device(broker, b"moved")
    broker.host.crash()
    keeper = await museum.restart("keeper")
    broker = await museum.restart("broker")
    await keeper.exit()
    other = await museum.broker("broker1")
    with world.cut(broker.host, [other.host, museum.host("panel")]):
        await asyncio.sleep(15)
        await museum.lamp(other)
        panel = await museum.node("panel")
        await museum.publish(panel, b"closed", keep=True)
        await panel.exit()
    await asyncio.sleep(30)
    assert await museum.retained(broker) == await museum.retained(other) == []


@simulated
async def test_a_client_gets_a_value_once_although_another_brokers_copy_overtakes_it(world, tmp_path):
    museum = Museum(world, tmp_path)
    await museum.keeper()
    near, far, panel = await museum.broker(), await museum.broker("broker1"), await museum.node("panel")
    await museum.device(near, b"open")
    await museum.publish(panel, b"event")
    await museum.lamp(near)
    lamp = await museum.clients.run(Device.connect(far, "far lamp"))
    await museum.clients.run(lamp.subscribe(TOPIC))
    await asyncio.sleep(2)
    with world.cut(panel.host, [far.host]):
        retaining = panel.run(panel.node.retain(TOPIC, b"closed"))
        await asyncio.sleep(0.1)
    await retaining
    await asyncio.sleep(5)
    assert lamp.payloads == [b"open", b"closed"]


@pytest.mark.parametrize("meanwhile", [None, "broker exits", "broker restarts"])
@simulated
async def test_a_late_author_dies_again_after_a_broker_has_outranked_its_last_words(
    world, tmp_path, meanwhile
):
    museum = Museum(world, tmp_path)
    keeper, broker = await museum.keeper(), await museum.broker()
    await museum.lamp(broker)
    exhibit, received = await museum.exhibit(), await museum.follow()
    await keeper.exit()
    with world.cut(exhibit.host, [museum.host(name) for name in ("keeper", "broker", "display", "reader")]):
        await asyncio.sleep(15)
        await museum.device(broker, b"moved")
        broker.host.crash()
        await museum.restart("keeper")
        broker = await museum.restart("broker")
        assert await museum.get() == [b"moved"]
        if meanwhile == "broker exits":
            await broker.exit()
        elif meanwhile == "broker restarts":
            broker = await museum.restart("broker")
    await asyncio.sleep(20)
    exhibit.host.crash()
    await asyncio.sleep(10)
    assert await museum.get() == data(received)[-1:] == [b"offline"]
    if meanwhile == "broker exits":
        broker = await museum.restart("broker")
    await assert_current(museum, broker, received, b"offline")


@pytest.mark.parametrize("is_newer", [False, True])
@pytest.mark.parametrize("first", [b"open", b""])
@simulated
async def test_a_subscription_compares_a_value_of_unknown_age_with_a_vanished_one(
    world, tmp_path, is_newer, first
):
    museum = Museum(world, tmp_path)
    broker, received = await museum.broker(), await museum.follow()
    await museum.device(broker, first)
    if is_newer:
        with world.cut(museum.host("display"), [broker.host]):
            await museum.device(broker, b"closed")
            broker.host.crash()
    else:
        broker.host.crash()
        panel = await museum.node("panel")
        await museum.publish(panel, b"closed", keep=True)
        await panel.exit()
    await asyncio.sleep(15)
    await museum.restart("broker", IN_1970)
    assert data(received) == [first, b"closed"]


@simulated
async def test_a_subscription_keeps_the_newer_of_two_values_of_unknown_age(world, tmp_path):
    museum = Museum(world, tmp_path)
    first, second = await museum.broker("broker0"), await museum.broker("broker1")
    await museum.device(first, b"open")
    second.host.crash()
    await asyncio.sleep(10)
    await museum.device(first, b"closed")
    first = await museum.restart("broker0", IN_1970)
    received = await museum.follow()
    first.host.crash()
    await asyncio.sleep(15)
    await museum.restart("broker1", IN_1970)
    assert data(received)[-1] == b"closed"


@simulated
async def test_last_words_that_had_proved_false_replace_a_message_when_their_author_dies(world, tmp_path):
    museum = Museum(world, tmp_path)
    keeper, broker = await museum.keeper(), await museum.broker()
    await museum.lamp(broker)
    exhibit = await museum.exhibit()
    with world.cut(exhibit.host, [broker.host, keeper.host]):
        await asyncio.sleep(15)
        await museum.device(broker, b"moved")
    await asyncio.sleep(20)
    await broker.exit()
    exhibit.host.crash()
    await asyncio.sleep(10)
    broker = await museum.restart("broker")
    assert await museum.get() == await museum.retained(broker) == [b"offline"]


@pytest.mark.parametrize("publisher_error", [-3600, IN_1970])
@simulated
async def test_a_restarted_broker_yields_to_a_newer_value_from_a_clock_that_is_behind(
    world, tmp_path, publisher_error
):
    museum = Museum(world, tmp_path)
    museum.set_clock("panel", publisher_error)
    broker = await museum.broker()
    await museum.lamp(broker)
    panel = await museum.node("panel")
    await museum.publish(panel, b"open", keep=True)
    await museum.device(broker, b"closed")
    broker.host.crash()
    await museum.publish(panel, b"open", keep=True)
    received = await museum.follow()
    await assert_current(museum, await museum.restart("broker"), received, b"open")


@pytest.mark.parametrize("brokers", ["one", "restarted", "two"])
@simulated
async def test_a_set_point_outlasts_the_copy_that_expires_at_a_broker(world, tmp_path, brokers):
    museum = Museum(world, tmp_path)
    limits = ClientLimits(retain_for=20)
    await museum.keeper()
    broker = await museum.broker(limits=limits)
    spare = [await museum.broker("spare", limits=limits)] if brokers == "two" else []
    await museum.device(broker, b"closed")
    panel = await museum.node("panel")
    await panel.run(panel.node.retain(TOPIC, b"open"))
    if brokers == "restarted":
        await broker.exit()
        broker = await museum.broker(limits=limits)
    await asyncio.sleep(25)
    for one in [broker, *spare]:
        assert await museum.retained(one) == [b"open"]
    await panel.exit()
    assert await museum.retained(broker) == await museum.get() == [b"open"]


@simulated
async def test_a_replaced_value_does_not_return_when_a_retained_message_expires(world, tmp_path):
    museum = Museum(world, tmp_path)
    await museum.keeper()
    broker = await museum.broker(limits=ClientLimits(retain_for=10))
    await museum.leave(b"open")
    await museum.device(broker, b"closed")
    await asyncio.sleep(15)
    assert await museum.get() == []
    await broker.exit()
    assert await museum.get() == []


@pytest.mark.parametrize("end", ["exits", "forgets", "returns"])
@simulated
async def test_a_retained_message_returns_only_if_what_replaced_it_is_withdrawn(world, tmp_path, end):
    museum = Museum(world, tmp_path)
    broker = await museum.broker()
    panel = await museum.node("panel")
    await panel.run(panel.node.last_words(TOPIC, b"unguarded"))
    await museum.lamp(broker)
    await museum.device(broker, b"open")
    if end == "returns":
        with world.cut(panel.host, [broker.host]):
            await asyncio.sleep(15)
            assert await museum.retained(broker) == []
        await asyncio.sleep(20)
    else:
        await museum.publish(panel, b"closed", keep=True)
        if end == "forgets":
            await panel.run(panel.node.forget(TOPIC))
        await panel.exit()
    assert await museum.retained(broker) == await museum.get() == ([] if end == "exits" else [b"open"])


@wrong_clocks
@pytest.mark.parametrize("by", ["last words", "a will"])
@simulated
async def test_a_message_that_returns_has_its_true_age_after_a_step_of_the_clock(world, tmp_path, error, by):
    museum = Museum(world, tmp_path)
    museum.set_clock("broker", error)
    broker = await museum.broker()
    if by == "last words":
        author = await museum.node("panel")
        await author.run(author.node.last_words(TOPIC, b"unguarded"))
    else:
        author = await museum.broker("broker1")
        await museum.clients.run(Device.connect(author, "guard", will=(TOPIC, b"unguarded", 1, True)))
    await museum.lamp(broker)
    await museum.device(broker, b"open")
    retained_at = world.now - 1
    await asyncio.sleep(3)
    with world.cut(author.host, [broker.host]):
        await asyncio.sleep(15)
        assert b"open" not in await museum.retained(broker)
        museum.set_clock("broker", 0)
        await asyncio.sleep(3)
    await asyncio.sleep(20)
    assert await museum.ages() == [(b"open", about(world.now - retained_at))]


@pytest.mark.parametrize("order", [("broker0", "broker1"), ("broker1", "broker0")])
@simulated
async def test_a_will_stays_current_when_a_broker_restores_the_message_before_it(world, tmp_path, order):
    museum = Museum(world, tmp_path)
    keeper = await museum.keeper()
    first, second = await museum.broker("broker0"), await museum.broker("broker1")
    await museum.device(first, b"starting")
    await second.exit()
    await museum.device(first, b"online", will=(TOPIC, b"offline", 1, True))
    first.host.crash()
    await asyncio.sleep(10)
    await museum.restart("broker1")  # It learns the will from the keeper, but has missed "online".
    keeper.host.crash()
    museum.host("broker1").crash()
    brokers = [await museum.restart(name) for name in order]
    assert await museum.get() == [b"offline"]
    for broker in brokers:
        assert await museum.retained(broker) == [b"offline"]


@simulated
async def test_a_will_stays_replaced_by_a_message_from_a_broker_whose_clock_was_behind(world, tmp_path):
    museum = Museum(world, tmp_path)
    dead, stale, witness = [await museum.broker(f"broker{number}") for number in range(3)]
    await museum.device(dead, b"online", will=(TOPIC, b"offline", 1, True))
    dead.host.crash()
    await asyncio.sleep(10)
    await stale.exit()
    museum.set_clock("broker2", -3600)
    await museum.device(witness, b"moved")
    witness.host.crash()
    brokers = [await museum.restart("broker1", -3600), await museum.restart("broker2", IN_1970)]
    assert await museum.get() == [b"moved"]
    for broker in brokers:
        assert await museum.retained(broker) == [b"moved"]


@simulated
async def test_a_will_stays_current_when_a_broker_restores_the_deletion_before_it(world, tmp_path):
    museum = Museum(world, tmp_path)
    first, second = await museum.broker("broker0"), await museum.broker("broker1")
    await museum.device(first, b"", will=(TOPIC, b"offline", 1, True))
    await asyncio.sleep(5)
    first.host.crash()
    await asyncio.sleep(15)
    first = await museum.restart("broker0")
    assert await museum.get() == await museum.retained(first) == await museum.retained(second) == [b"offline"]


@simulated
async def test_a_broker_in_1970_does_not_take_back_a_message_from_when_its_clock_was_ahead(world, tmp_path):
    museum = Museum(world, tmp_path)
    museum.set_clock("broker1", 3600)
    first, second = await museum.broker("broker0"), await museum.broker("broker1")
    await museum.device(second, b"open")
    first.host.crash()
    await museum.device(second, b"closed")
    second = await museum.restart("broker1", IN_1970)
    first = await museum.restart("broker0")
    assert await museum.get() == await museum.retained(first) == await museum.retained(second) == [b"closed"]


async def guarded_museum(world, tmp_path, message):
    """Return a museum in which a panel and a client of "broker1" have last words on one topic, and the panel."""
    museum = Museum(world, tmp_path)
    _, broker = await museum.broker("broker0"), await museum.broker("broker1")
    panel = await museum.node("panel")
    await panel.run(panel.node.last_words(TOPIC, b"unguarded"))
    device = await museum.clients.run(Device.connect(broker, "device", will=(TOPIC, b"offline", 1, True)))
    if message:
        await museum.clients.run(device.publish(TOPIC, message, retain=True))
    return museum, panel


@pytest.mark.parametrize("by", ["last words", "a kept value"])
@simulated
async def test_a_will_and_the_message_before_it_stay_replaced(world, tmp_path, by):
    museum, panel = await guarded_museum(world, tmp_path, b"online")
    keeper = await museum.keeper() if by == "last words" else None
    await asyncio.sleep(3)
    museum.host("broker1").crash()
    await asyncio.sleep(15)
    if by == "last words":
        panel.kill()
        await asyncio.sleep(5)
    else:
        await museum.publish(panel, b"unguarded", keep=True)
    survivor = museum.host("broker0").processes[-1]
    assert await museum.retained(survivor) == await museum.get() == [b"unguarded"]
    await (keeper or panel).exit()
    assert await museum.retained(survivor) == await museum.get() == []
    assert await museum.retained(await museum.restart("broker1")) == await museum.get() == []


@pytest.mark.parametrize("end", ["is replaced", "proves false"])
@simulated
async def test_clients_get_an_empty_message_after_a_will_only_if_it_was_false(world, tmp_path, end):
    museum, panel = await guarded_museum(world, tmp_path, None)
    survivors = [museum.host("broker0").processes[-1], await museum.broker("broker2")]
    lamps = [await museum.clients.run(Device.connect(broker, broker.host.name)) for broker in survivors]
    for lamp in lamps:
        await museum.clients.run(lamp.subscribe(TOPIC))
    await asyncio.sleep(3)
    with world.cut(museum.host("broker1"), [panel.host, *(broker.host for broker in survivors)]):
        await asyncio.sleep(15)
        if end == "is replaced":
            panel.kill()
            await asyncio.sleep(5)
    await asyncio.sleep(20)
    for lamp in lamps:
        assert lamp.payloads == [b"offline", b"unguarded" if end == "is replaced" else b""]


@pytest.mark.parametrize("message", [b"online", None])
@pytest.mark.parametrize("first_back", ["broker1", "panel"])
@simulated
async def test_a_false_will_does_not_outlast_the_false_last_words_that_replaced_it(
    world, tmp_path, message, first_back
):
    museum, _ = await guarded_museum(world, tmp_path, message)
    await museum.keeper()
    await asyncio.sleep(3)
    brokers = [museum.host(name).processes[-1] for name in ("broker0", "broker1")]
    names = ("keeper", "broker0", "broker1", "panel", "reader")
    cuts = {}
    for name, current in (("broker1", b"offline"), ("panel", b"unguarded")):
        others = [museum.host(other) for other in names if other != name]
        cuts[name] = ExitStack()
        cuts[name].enter_context(world.cut(museum.host(name), others))
        await asyncio.sleep(15)
        assert await museum.retained(brokers[0]) == [current]
    cuts.pop(first_back).close()
    await asyncio.sleep(20)
    assert await museum.retained(brokers[0]) == [b"offline" if first_back == "panel" else b"unguarded"]
    cuts.popitem()[1].close()
    await asyncio.sleep(20)
    for broker in brokers:
        assert await museum.retained(broker) == await museum.get() == ([message] if message else [])


@simulated
async def test_a_subscription_follows_the_order_of_brokers_that_do_not_know_their_dates(world, tmp_path):
    museum = Museum(world, tmp_path)
    museum.set_clock("broker1", IN_1970)
    first, second = await museum.broker("broker0"), await museum.broker("broker1")
    await museum.device(second, b"open")
    await first.exit()
    await museum.device(second, b"closed")
    second.host.crash()
    received = await museum.follow()
    for name in ("broker0", "broker1"):
        await museum.restart(name, IN_1970)
    assert data(received)[-1:] == await museum.get() == [b"closed"]


@simulated
async def test_a_broker_whose_clock_has_just_stepped_tells_another_the_true_ages(world, tmp_path):
    museum = Museum(world, tmp_path)
    museum.set_clock("broker1", IN_1970)
    first, second = await museum.broker("broker0"), await museum.broker("broker1")
    await museum.device(second, b"open")
    second.kill()
    await museum.device(first, b"closed")
    await asyncio.sleep(10.1)
    museum.set_clock("broker0", 30)
    second = await museum.restart("broker1", museum.host("broker1").clock_offset)
    assert await museum.retained(first) == await museum.retained(second) == [b"closed"]


@pytest.mark.parametrize("misdated", ["a copy", "after a step"])
@pytest.mark.parametrize("is_set_again", [False, True])
@simulated
async def test_a_keeper_recognizes_a_replaced_value_that_a_broker_has_misdated(
    world, tmp_path, misdated, is_set_again
):
    museum = Museum(world, tmp_path)
    museum.set_clock("broker1", 30 if misdated == "a copy" else 0)
    keeper = await museum.keeper()
    brokers = [await museum.broker(name) for name in ("broker0", "broker1")]
    received = await museum.follow()
    museum.set_clock("broker1", 30)
    await museum.device(brokers[0 if misdated == "a copy" else 1], b"open")
    for broker in reversed(brokers):
        await broker.exit()
    await museum.leave(b"closed")
    await asyncio.sleep(60)
    if is_set_again:  # The same data in a new message is a change, although the keeper has missed it.
        await keeper.exit()
        await museum.device(await museum.restart("broker1"), b"open")
    broker = await museum.restart("broker1")
    if is_set_again:
        await museum.restart("keeper")
    assert await museum.get() == await museum.retained(broker) == [b"open" if is_set_again else b"closed"]
    assert data(received)[-1:] == await museum.get()


@dataclass
class Schedule:
    opens: int
    rooms: list[str]


@simulated
async def test_a_brokers_copy_has_the_type_of_the_original(world, tmp_path):
    museum = Museum(world, tmp_path)
    keeper = await museum.keeper()
    await museum.device(await museum.broker(), b"open")
    cron = await museum.node("cron")
    await cron.run(cron.node.retain(TOPIC, Schedule(9, ["hall"])))
    for process in (cron, keeper):
        await process.exit()
    assert [message.value for message in await museum.follow(type=Schedule)] == [Schedule(9, ["hall"])]
