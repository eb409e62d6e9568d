"""`Node.retain` and `Node.clear`, and the commands that are built on them: what is confirmed is durable."""

import asyncio
import sqlite3
import time

import pytest

from covey.errors import NotStored, ResourceError
from covey.mesh.topics.state.confirmations import Confirmations
from covey.mesh.topics.storage.store import MessageStore
from covey.mqtt.store.file import BrokerFile
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from covey.tools.commands import clear, pub
from tests.mesh.key_helpers import CertificateAuthority
from tests.simulation import simulated

from .test_state import TOPIC, House

pytestmark = pytest.mark.integration


async def outcome(change):
    """Return the result of a change or its error, which then does not count as a failure of the process."""
    try:
        return await change
    except NotStored as error:
        return error


def fill_disk(monkeypatch, name, delay=0):
    """Make the writes of a keeper or broker fail, each after some seconds."""
    add, store = MessageStore.add, BrokerFile._store

    def add_or_fail(self, messages):
        if name not in self.path:
            return add(self, messages)
        time.sleep(delay)
        raise ResourceError(self.path, "the disk is full")

    def store_or_fail(self, *arguments):
        if name not in self._path:
            return store(self, *arguments)
        time.sleep(delay)
        raise sqlite3.OperationalError("the disk is full")

    monkeypatch.setattr(MessageStore, "add", add_or_fail)
    monkeypatch.setattr(BrokerFile, "_store", store_or_fail)


@pytest.mark.parametrize("others", [0, 17], ids=["small", "large"])
@simulated
async def test_a_new_node_retains_and_clears(world, tmp_path, others):
    house = House(world, tmp_path)
    for number in range(others):
        sensor = await house.node(f"sensor{number}")
        await sensor.run(sensor.node.publish("garden", number))
    await house.keeper(commit_interval=600)
    await house.keeper("spare")
    broker, heard = await house.broker(), await house.follow()
    panel = await house.node("panel")
    assert await panel.run(panel.node.retain(TOPIC, b"open", timeout=None)) == ["keeper", "spare"]
    panel.kill()
    await asyncio.sleep(5)
    assert await house.get() == [b"open"]
    panel = await house.node("panel")
    assert await panel.run(panel.node.clear(TOPIC)) == ["broker", "keeper", "spare"]
    await panel.exit()
    assert await house.get() == await house.retained(broker) == []
    assert [(message.data, message.deleted) for message in heard] == [(b"open", False), (b"", True)]


@simulated
async def test_a_retained_value_is_cleared_while_its_publisher_runs(world, tmp_path):
    house = House(world, tmp_path)
    keeper, broker, panel = await house.keeper(), await house.broker(), await house.node("panel")
    await panel.run(panel.node.retain(TOPIC, b"open"))
    assert await house.get() == await house.retained(broker) == [b"open"]
    assert await house.command(clear) == 0
    assert await house.get() == await house.retained(broker) == []
    assert await house.follow() == []
    await keeper.exit()
    await house.keeper()
    assert await house.get() == []
    await panel.run(panel.node.retain(TOPIC, b"closed"))
    assert await house.get() == await house.retained(broker) == [b"closed"]


@simulated
async def test_the_value_of_a_laptop_that_has_slept_keeps_its_age(world, tmp_path):
    house = House(world, tmp_path)
    laptop, panel, heard = await house.node("laptop"), await house.node("panel"), await house.follow()
    await house.publish(laptop, b"open", keep=True)
    laptop.stop()
    await house.publish(panel, b"closed", keep=True)
    await asyncio.sleep(100)
    laptop.host.slept = 100
    laptop.resume()
    await asyncio.sleep(40)
    assert await house.get() == [b"open", b"closed"]
    assert await house.get(max_age=120) == []
    assert heard[-1].data == b"closed"


@simulated
async def test_many_changes_at_once_are_all_confirmed(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    panels = [await house.node(f"panel{number}") for number in range(4)]
    changes = [
        one.run(one.node.retain(f"house/{one.name}/{n % 100}", n)) for one in panels for n in range(150)
    ]
    assert await asyncio.gather(*changes) == [["keeper"]] * len(changes)


@simulated
async def test_a_confirmation_waits_for_no_timer(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    await house.broker()
    panel = await house.node("panel")
    await panel.run(panel.node.retain(TOPIC, 0))
    began = world.now
    for number in range(20):
        await panel.run(panel.node.retain(TOPIC, number))
    assert world.now < began + 1


@pytest.mark.parametrize(("holder", "delay"), [("spare", 0), ("spare", 3), ("broker", 0)])
@simulated
async def test_a_holder_that_fails_to_store_a_deletion_is_named(
    world, tmp_path, monkeypatch, capsys, holder, delay
):
    house = House(world, tmp_path)
    await house.keeper()
    failing = await (house.keeper if holder == "spare" else house.broker)(holder)
    panel = await house.node("panel")
    await panel.run(panel.node.retain(TOPIC, b"open"))
    fill_disk(monkeypatch, f"/{holder}", delay)
    error = await panel.run(outcome(panel.node.clear(TOPIC)))
    assert (error.stored_by, error.failures) == (["keeper"], {holder: "the disk is full"})
    assert await house.command(clear) == 1
    assert f"{holder} cannot store it: the disk is full" in capsys.readouterr().err
    failing.kill()


@simulated
async def test_a_value_that_a_keeper_fails_to_store_is_not_confirmed(world, tmp_path, monkeypatch, capsys):
    house = House(world, tmp_path)
    await house.keeper()
    await house.keeper("small", max_size=100_000)
    panel = await house.node("panel")
    error = await panel.run(outcome(panel.node.retain(TOPIC, bytes(200_000))))
    assert (error.stored_by, [*error.failures]) == (["keeper"], ["small"])
    with monkeypatch.context() as patches:
        fill_disk(patches, "/keeper")
        assert await house.command(pub, "1", "--retain") == 1
        assert "keeper cannot store it: the disk is full" in capsys.readouterr().err
    assert await panel.run(panel.node.retain(TOPIC, 2)) == ["keeper", "small"]


@simulated
async def test_a_holder_that_is_cut_off_delays_a_change_only_briefly(world, tmp_path):
    house = House(world, tmp_path)
    keeper, spare, panel = await house.keeper(), await house.keeper("spare"), await house.node("panel")
    await panel.run(panel.node.retain(TOPIC, b"open"))
    with world.cut(spare.host, [keeper.host, panel.host]):
        began = world.now
        assert await panel.run(panel.node.clear(TOPIC)) == ["keeper"]
        assert world.now < began + 3
    await asyncio.sleep(10)
    with world.cut(panel.host, [keeper.host, spare.host]):
        error = await panel.run(outcome(panel.node.retain(TOPIC, b"closed", timeout=1)))
    assert "keeper, spare did not answer in time" in str(error)


@simulated
async def test_only_peers_that_may_subscribe_to_a_topic_are_asked(world, tmp_path, monkeypatch):
    house, authority = House(world, tmp_path), CertificateAuthority(tmp_path)
    house.trust = {name: {"trust": authority.member(name)} for name in ("keeper", "shell")}
    house.trust["guest"] = {
        "trust": authority.member("guest", Permissions(subscribe=Patterns(("garden/**",))))
    }
    keeper, guest = await house.keeper(), await house.node("guest")
    await guest.enter(guest.call(guest.node.subscribe, ""))
    asked, handle = set(), Confirmations._handle_question
    monkeypatch.setattr(
        Confirmations,
        "_handle_question",
        lambda self, *rest: asked.add(self._host.uuid) or handle(self, *rest),
    )
    assert [await house.command(pub, "1", "--retain"), await house.command(clear)] == [0, 0]
    assert asked == {keeper.node.uuid}
