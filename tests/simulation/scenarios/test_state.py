"""What docs/state.md promises to programs, commands and MQTT clients."""

import asyncio
import json
import shutil
import time
from contextlib import nullcontext

import pytest

from covey.errors import PermissionDenied
from covey.mesh.internal import current_values
from covey.mesh.topics.subscribing.traffic import overview
from covey.mqtt.broker import ClientLimits
from covey.mqtt.exchange import ingress
from covey.mqtt.server import MqttServer
from covey.mqtt.sessions.access import OpenAccess
from covey.security.trust.patterns import NOTHING
from covey.security.trust.permissions import Permissions
from covey.tools.commands import clear, pub
from tests.mesh.key_helpers import CertificateAuthority
from tests.simulation import simulated
from tests.simulation.commands import run_command
from tests.simulation.mqtt.site import PORT, Device, retained_at

pytestmark = pytest.mark.integration
TOPIC = "house/door"


class House:
    """Starts programs, each on the host with its name, and reads `TOPIC` in every way."""

    def __init__(self, world, folder):
        self.world, self.folder, self.lan = world, folder, world.link()
        self.trust = {}
        """The options of each node in a protected mesh."""
        self.clients = self.host("clients").process()

    def host(self, name):
        return self.world.hosts.get(name) or self.world.host(name, self.lan)

    async def node(self, name):
        return await self.host(name).start_node(name, **self.trust.get(name, {}))

    async def keeper(self, name="keeper", **options):
        process = await self.node(name)
        await process.enter(
            process.call(process.node.keeper, "house/**", self.folder / f"{name}.db", **options)
        )
        await asyncio.sleep(2)
        return process

    async def broker(self, name="broker", file=None, limits=None, commit_interval=None):
        process = await self.node(name)
        path = str(self.folder / (file or name))
        server = await process.enter(
            process.call(
                MqttServer, process.node, OpenAccess(), limits or ClientLimits(), path, commit_interval
            )
        )
        await process.run(server.listen(process.host.address, PORT))
        await asyncio.sleep(2)
        return process

    async def broker_after_crash(self, name="broker"):
        """The killed process still has its lock, so the new one gets a copy of the file."""
        for suffix in ("", "-wal"):
            shutil.copy(self.folder / f"{name}{suffix}", self.folder / f"{name}-again{suffix}")
        return await self.broker(name, f"{name}-again")

    async def publish(self, process, value, **options):
        await process.run(process.node.publish(TOPIC, value, **options))
        await asyncio.sleep(1)

    async def device(self, broker, payload, *, retain=True, **options):
        device = await self.clients.run(Device.connect(broker, "device", **options))
        await self.clients.run(device.publish(TOPIC, payload, retain=retain))
        await asyncio.sleep(1)
        return device

    async def command(self, module, *arguments):
        return await run_command(
            self.host("shell"), module, TOPIC, *arguments, discover="beacon", **self.trust.get("shell", {})
        )

    async def follow(self, **options):
        process, received = await self.node("display"), []

        async def subscribe():
            process.node.subscribe(TOPIC, **options).on_message(received.append)

        await process.run(subscribe())
        await asyncio.sleep(2)
        return received

    async def get(self, **options):
        process = await self.node("reader")
        found = await process.run(process.node.get(TOPIC, **options))
        await process.exit()
        return data(found)

    async def retained(self, broker):
        return [message.payload for message in await self.clients.run(retained_at(broker, TOPIC))]


def data(messages):
    return [message.data for message in messages]


@pytest.mark.parametrize("has_value", [False, True])
@simulated
async def test_an_event_is_stored_for_programs_but_never_retained(world, tmp_path, has_value):
    house = House(world, tmp_path)
    await house.keeper()
    panel = await house.node("panel")
    if has_value:
        await house.publish(panel, b"closed", keep=True)
    await house.publish(panel, b"open")
    await panel.exit()
    assert await house.retained(await house.broker()) == [b"closed"] * has_value
    assert await house.get() == [b"closed" if has_value else b"open"]
    assert data(await house.follow()) == [b"closed"] * has_value


@pytest.mark.parametrize("options", [{}, {"latest": True}, {"max_age": 3600}])
@simulated
async def test_a_restarted_program_does_not_get_its_last_command_again(world, tmp_path, options):
    house = House(world, tmp_path)
    await house.keeper()
    first = await house.follow(**options)
    await house.command(pub, "open")
    assert data(first) == [b"open"]
    assert await house.follow(**options) == []


@simulated
async def test_a_keeper_gives_a_subscription_the_event_that_it_has_missed_in_an_outage(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    received = await house.follow()
    with world.cut(house.host("display"), [house.host("keeper"), house.host("shell")]):
        await asyncio.sleep(10)
        await house.command(pub, "open")
    await asyncio.sleep(15)
    assert data(received) == [b"open"]


@simulated
async def test_an_event_is_served_once_the_value_is_cleared(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    await house.command(pub, "21", "--retain")
    await house.command(pub, "35")
    assert await house.get() == data(await house.follow()) == [b"21"]
    await house.command(clear)
    assert await house.get() == []
    await house.command(pub, "36")
    assert await house.get() == [b"36"]


@simulated
async def test_a_keeper_serves_a_dropped_pattern_only_as_history(world, tmp_path):
    house = House(world, tmp_path)
    keeper = await house.keeper()
    await house.command(pub, "21", "--retain")
    await keeper.exit()
    keeper = await house.node("keeper")
    await keeper.enter(keeper.call(keeper.node.keeper, "house/d", tmp_path / "keeper.db"))
    await asyncio.sleep(2)
    assert await house.get() == data(await house.follow()) == []
    assert await house.get(since=1) == [b"21"]


@pytest.mark.parametrize("latest", [False, True])
@simulated
async def test_a_subscription_that_was_cut_off_gets_a_value_that_was_restored_meanwhile(
    world, tmp_path, latest
):
    house = House(world, tmp_path)
    panel, received = await house.node("panel"), await house.follow(latest=latest)
    await house.publish(panel, b"open", keep=True)
    with world.cut(house.host("display"), [panel.host]):
        await asyncio.sleep(15)
        await panel.run(panel.node.keep(TOPIC, b"closed", sent=panel.call(time.time) - 1))
    await asyncio.sleep(15)
    assert data(received) == [b"open", b"closed"]


@simulated
async def test_a_subscription_gets_no_will_that_a_broker_has_presumed_while_it_was_cut_off(world, tmp_path):
    house = House(world, tmp_path)
    broker, isolated, received = await house.broker(), await house.broker("isolated"), await house.follow()
    await house.device(isolated, b"event", retain=False)
    await house.clients.run(Device.connect(broker, "sensor", will=(TOPIC, b"offline", 1, True)))
    await asyncio.sleep(2)
    with world.cut(isolated.host, [broker.host]):
        with world.cut(isolated.host, [house.host("display")]):
            await asyncio.sleep(15)
        await asyncio.sleep(10)
    await asyncio.sleep(10)
    assert data(received) == [b"event"]


@pytest.mark.parametrize("retain", [False, True])
@simulated
async def test_a_keeper_retains_a_will_only_if_its_client_asked_for_that(world, tmp_path, retain):
    house = House(world, tmp_path)
    await house.keeper()
    broker = await house.broker()
    await house.device(broker, b"event", retain=False, will=(TOPIC, b"offline", 1, retain))
    broker.kill()
    await asyncio.sleep(10)
    assert await house.retained(await house.broker("other")) == [b"offline"] * retain


@pytest.mark.parametrize("downtime", [0, 20])
@pytest.mark.parametrize("witness", ["keeper", "broker"])
@simulated
async def test_a_dead_device_stays_offline_when_its_broker_returns(world, tmp_path, witness, downtime):
    house = House(world, tmp_path)
    await getattr(house, witness)("witness")
    broker = await house.broker()
    received = await house.follow()
    await house.device(broker, b"online", will=(TOPIC, b"offline", 1, True))
    broker.host.crash()
    await asyncio.sleep(downtime)
    broker = await house.broker_after_crash()
    await asyncio.sleep(15)
    assert await house.retained(broker) == await house.get() == [b"offline"]
    assert b"online" not in data(received)[data(received).index(b"offline") :]


@simulated
async def test_a_will_that_a_broker_has_taken_over_outlasts_a_restart_of_both(world, tmp_path):
    house = House(world, tmp_path)
    first, second = await house.broker(), await house.broker("second")
    await house.device(first, b"online", will=(TOPIC, b"offline", 1, True))
    first.kill()
    await asyncio.sleep(10)
    await second.exit()
    brokers = await house.broker_after_crash(), await house.broker("second")
    assert [await house.retained(broker) for broker in brokers] == [[b"offline"]] * 2


@pytest.mark.parametrize("downtime", [0, 10])
@pytest.mark.parametrize("latest", [False, True])
@simulated
async def test_a_restored_value_is_marked_as_kept_and_yields_to_later_last_words(
    world, tmp_path, latest, downtime
):
    house = House(world, tmp_path)
    await house.keeper()
    received = await house.follow(latest=latest)
    first = await house.node("panel")
    await first.run(first.node.last_words(TOPIC, b"offline"))
    await house.publish(first, b"online", keep=True)
    saved_at = first.call(time.time)
    first.host.crash()
    await asyncio.sleep(downtime)
    second = await house.node("panel")
    await second.run(second.node.keep(TOPIC, b"restored", sent=saved_at))
    await asyncio.sleep(15)
    assert received[-1].data == b"offline"
    assert await house.get() == [b"restored", b"offline"]
    for message in received:
        assert message.data != b"restored" or (message.kept and abs(message.sent - saved_at) < 0.01)


@simulated
async def test_a_value_that_is_restored_from_the_future_retains_its_date_and_ranks_lowest(world, tmp_path):
    house = House(world, tmp_path)
    first, second = await house.node("first"), await house.node("second")
    await house.publish(first, b"real", keep=True)
    date = second.call(time.time) + 3600
    await second.run(second.node.keep(TOPIC, b"future", sent=date))
    await asyncio.sleep(1)
    future, real = await first.run(first.node.get(TOPIC))
    assert (future.data, real.data) == (b"future", b"real")
    assert abs(future.sent - date) < 0.01


@pytest.mark.parametrize("commit_interval", [0, 60])
@pytest.mark.parametrize("publishes_again", [False, True])
@simulated
async def test_forget_does_not_bring_back_an_earlier_runs_value(
    world, tmp_path, publishes_again, commit_interval
):
    house = House(world, tmp_path)
    await house.keeper(commit_interval=commit_interval)
    for name in ("other", "panel"):
        process = await house.node(name)
        await house.publish(process, name.encode(), keep=True)
        await process.exit()
    panel = await house.node("panel")
    await asyncio.sleep(2)
    if publishes_again:
        await house.publish(panel, b"again", keep=True)
    await panel.run(panel.node.forget(TOPIC))
    await asyncio.sleep(2 + commit_interval)
    assert await house.get() == [b"other"]
    assert await house.get(since=1) == [b"other", b"panel"]


@simulated
async def test_forget_spares_the_value_of_another_member_with_the_same_node_name(world, tmp_path):
    house = House(world, tmp_path)
    authority = CertificateAuthority(tmp_path)
    house.trust = {name: {"trust": authority.member(name)} for name in ("keeper", "reader", "one", "two")}
    await house.keeper()
    for member in ("one", "two"):
        panel = await house.host(member).start_node("panel", **house.trust[member])
        await house.publish(panel, member.encode(), keep=True)
        await panel.exit()
    panel = await house.host("two").start_node("panel", **house.trust["two"])
    await panel.run(panel.node.forget(TOPIC))
    await asyncio.sleep(2)
    assert await house.get() == [b"one"]


@pytest.mark.parametrize("by", ["command", "client"])
@pytest.mark.parametrize("away", ["nobody", "a keeper", "a broker"])
@simulated
async def test_a_deletion_outlasts_restarts_and_leaves_the_history(world, tmp_path, by, away):
    house = House(world, tmp_path)
    running = {"a keeper": await house.keeper("spare"), "a broker": await house.broker("second")}
    keeper, broker = await house.keeper(), await house.broker()
    assert await house.command(pub, "old", "--retain") == 0
    await house.device(running["a broker"], b"new")
    if away in running:
        await running.pop(away).exit()
    if by == "command":
        assert await house.command(clear) == 0
    else:
        await house.device(broker, b"")
    assert await house.get() == await house.retained(broker) == []
    for process in (*running.values(), broker):
        await process.exit()
    await house.keeper("spare")
    await keeper.exit()
    second = await house.broker("second")
    assert await house.get() == await house.retained(second) == data(await house.follow()) == []
    assert {*await house.get(since=1)} == {b"old", b"new"}


@simulated
async def test_a_keeper_that_was_away_learns_of_a_deletion_from_a_broker(world, tmp_path):
    house = House(world, tmp_path)
    keeper, broker = await house.keeper(), await house.broker()
    assert await house.command(pub, "old", "--retain") == 0
    await keeper.exit()
    assert await house.command(clear) == 0
    broker.kill()
    broker = await house.broker_after_crash()
    await house.keeper()
    await broker.exit()
    assert await house.get() == []


@simulated
async def test_a_deletion_ends_the_value_of_a_broker_that_was_cut_off(world, tmp_path):
    house = House(world, tmp_path)
    keeper, broker = await house.keeper(), await house.broker()
    await house.device(broker, b"old")
    with world.cut(broker.host, [keeper.host, house.host("shell")]):
        assert await house.command(clear) == 0
    await asyncio.sleep(20)
    assert await house.get() == await house.retained(broker) == []


@simulated
async def test_a_keeper_does_not_bring_back_a_message_that_has_expired_after_a_restart(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    broker = await house.broker(limits=ClientLimits(retain_for=20))
    await house.device(broker, b"old")
    await broker.exit()
    broker = await house.broker("renamed", "broker", limits=ClientLimits(retain_for=20))
    await asyncio.sleep(20)
    assert await house.get() == await house.retained(broker) == []


@simulated
async def test_the_commands_fail_unless_somebody_stores_their_message(world, tmp_path, capsys):
    house = House(world, tmp_path)
    await house.follow()
    assert [await house.command(clear), await house.command(pub, "1", "--retain")] == [1, 1]
    await house.broker()
    assert [await house.command(clear), await house.command(pub, "1", "--retain")] == [0, 1]
    assert "no keeper has confirmed" in capsys.readouterr().err
    keeper = await house.keeper(commit_interval=600)
    for value in "12":
        assert await house.command(pub, value, "--retain", "--json") == 0
        assert json.loads(capsys.readouterr().out)["stored_by"] == ["keeper"]
    assert data(await keeper.run(keeper.node.get(TOPIC))) == [b"2"]


@simulated
async def test_the_commands_need_the_permission_to_publish_and_no_other(world, tmp_path):
    house, authority = House(world, tmp_path), CertificateAuthority(tmp_path)
    house.trust = {name: {"trust": authority.member(name)} for name in ("keeper", "broker", "reader")}
    await house.keeper()
    broker = await house.broker(file="retained.db")
    only_publishing = Permissions(subscribe=NOTHING, call=NOTHING, offer=NOTHING)
    sensor, guest = (
        authority.member("sensor", only_publishing),
        authority.member("guest", Permissions(publish=NOTHING)),
    )
    house.trust["shell"] = {"trust": sensor}
    assert await house.command(pub, "old", "--retain") == 0
    await house.device(broker, b"new")
    house.trust["shell"] = {"trust": guest}
    with pytest.raises(PermissionDenied):
        await house.command(clear)
    assert await house.retained(broker) == [b"new"]
    house.trust["shell"] = {"trust": sensor}
    assert await house.command(clear) == 0
    assert await house.get() == await house.retained(broker) == []


@simulated
async def test_last_words_that_prove_false_do_not_hide_another_nodes_value(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    received = await house.follow(latest=True)
    guard = await house.node("guard")
    await guard.run(guard.node.last_words(TOPIC, b"unguarded"))
    assert await house.command(pub, "closed", "--retain") == 0
    await asyncio.sleep(3)
    with world.drop(lambda packet, host: guard.host in (packet.sender, host)):
        await asyncio.sleep(15)
    await asyncio.sleep(20)
    assert data(received) == [b"closed", b"unguarded", b"closed"]
    assert await house.get() == [b"closed"]


@simulated
async def test_the_overview_ends_each_topic_with_its_current_value(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    top, first, second = [await house.node(name) for name in ("top", "z", "a")]
    watch = await top.enter(top.call(top.node.traffic, "house/"))

    async def rows():
        await asyncio.sleep(4)
        return [(row.last.data, row.held) for row in top.call(overview, watch)]

    await house.publish(first, b"1", keep=True)
    await house.publish(second, b"2", keep=True)
    running = [(b"1", ""), (b"2", "")]
    assert await rows() == running
    assert await house.command(pub, "6") == 0
    assert await rows() == running
    await first.exit()
    await second.exit()
    assert await house.command(clear) == 0
    assert await rows() == []
    restored = await house.node("restored")
    await restored.run(restored.node.keep(TOPIC, b"7"))
    assert await rows() == [(b"7", "kept")]
    assert 3 < top.call(time.time) - top.call(overview, watch)[0].published < 5


@simulated
async def test_the_overview_does_not_end_with_a_deleted_value(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    await house.device(await house.broker(), b"closed")
    assert await house.command(clear) == 0
    top = await house.node("top")
    watch = await top.enter(top.call(top.node.traffic, "house/"))
    await asyncio.sleep(4)
    assert [row.last.data for row in top.call(overview, watch)] == [b"closed", b""]


@pytest.mark.parametrize("value", ["new", ""])
@simulated
async def test_a_client_does_not_get_a_retained_message_that_a_stored_value_has_replaced(
    world, tmp_path, value
):
    house = House(world, tmp_path)
    await house.keeper()
    broker = await house.broker()
    await house.device(broker, b"old")
    assert await house.command(pub, value, "--retain") == 0
    assert await house.retained(broker) == ([value.encode()] if value else [])


@simulated
async def test_a_retained_message_has_the_same_date_at_a_distant_broker(world, tmp_path):
    house = House(world, tmp_path)
    house.lan = world.link(latency=0.15)
    house.clients = house.host("devices").process()
    first = await house.broker("first")
    await house.device(first, b"closed")
    second = await house.broker("second")
    await asyncio.sleep(10)
    (original,) = await first.run(first.node.get(TOPIC))
    await first.exit()
    await asyncio.sleep(10)
    (adopted,) = await second.run(second.node.get(TOPIC))
    assert abs(adopted.sent - original.sent) < 0.01


@pytest.mark.parametrize("topic", ["house/", "house/*", "house/**", "house/#", "house/a**"])
@simulated
async def test_clear_refuses_a_pattern_unless_that_very_topic_has_a_value(world, tmp_path, capsys, topic):
    house = House(world, tmp_path)
    await house.keeper()
    await house.command(pub, "21", "--retain")
    assert await run_command(house.host("shell"), clear, topic, discover="beacon") == 1
    output = capsys.readouterr()
    assert "cleared house" not in output.out
    assert "takes one topic, not a pattern" in output.err
    await run_command(house.host("shell"), pub, topic, "22", "--retain", discover="beacon")
    assert await run_command(house.host("shell"), clear, topic, discover="beacon") == 0
    assert await run_command(house.host("shell"), clear, topic, discover="beacon") == 1
    assert await house.get() == [b"21"]


@pytest.mark.parametrize("age", [0, 5])
@simulated
async def test_a_program_that_only_forgets_reaches_the_keeper_before_it_exits(world, tmp_path, age):
    house = House(world, tmp_path)
    await house.keeper()
    first = await house.node("panel")
    await house.publish(first, b"on", keep=True)
    await first.exit()
    second = await house.node("panel")
    await asyncio.sleep(age)
    await second.run(second.node.forget(TOPIC))
    await second.exit()
    assert await house.get() == []


@simulated
async def test_a_restored_copy_of_the_current_value_causes_no_repetition(world, tmp_path):
    house = House(world, tmp_path)
    received = await house.follow()
    broker = await house.broker()
    await house.device(broker, b"closed")
    await broker.exit()
    await house.broker()
    assert [(message.data, message.kept) for message in received] == [(b"closed", False), (b"closed", True)]


@pytest.mark.parametrize("afterwards", ["nothing", "a restart", "another broker"])
@simulated
async def test_an_empty_retained_will_leaves_no_value_when_its_broker_dies(world, tmp_path, afterwards):
    house = House(world, tmp_path)
    await house.keeper()
    broker = await house.broker()
    received = await house.follow()
    await house.device(broker, b"online", will=(TOPIC, b"", 1, True))
    broker.kill()
    await asyncio.sleep(10)
    if afterwards != "nothing":
        broker = await (house.broker_after_crash() if afterwards == "a restart" else house.broker("other"))
        assert await house.retained(broker) == []
    assert await house.get() == data(await house.follow()) == []
    assert data(received) == [b"online", b""]


@simulated
async def test_an_empty_retained_will_that_proves_false_deletes_nothing(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    brokers = await house.broker(), await house.broker("second")
    received = await house.follow()
    await house.device(brokers[0], b"online", will=(TOPIC, b"", 1, True))
    others = [host for host in world.hosts.values() if host not in (brokers[0].host, house.clients.host)]
    with world.cut(brokers[0].host, others):
        await asyncio.sleep(15)
    await asyncio.sleep(20)
    assert [await house.retained(broker) for broker in brokers] == [[b"online"]] * 2
    assert await house.get() == [b"online"]
    assert data(received)[-2:] == [b"", b"online"]


@pytest.mark.parametrize("value", [b"new", b""])
@pytest.mark.parametrize("apart", ["cut off", "stopped", "stopped while its clock is corrected"])
@simulated
async def test_a_broker_whose_clock_is_ahead_does_not_bring_back_an_older_message(
    world, tmp_path, apart, value
):
    house = House(world, tmp_path)
    house.host("ahead").clock_offset = 3600
    ahead = await house.broker("ahead")
    await house.device(ahead, b"old")
    if apart == "cut off":
        cut = world.cut(ahead.host, [house.host("second"), house.host("third")])
    else:
        cut = nullcontext()
        await ahead.exit()
    with cut:
        brokers = [await house.broker("second"), await house.broker("third")]
        await house.device(brokers[0], value)
    if apart == "stopped while its clock is corrected":
        ahead.host.clock_offset = 0
    brokers.append(ahead if apart == "cut off" else await house.broker("ahead"))
    await asyncio.sleep(30)
    expected = [value] if value else []
    assert [await house.retained(broker) for broker in brokers] == [expected] * 3
    assert await house.get() == expected


@simulated
async def test_a_change_at_a_broker_whose_clock_was_behind_replaces_what_it_knew(world, tmp_path):
    house = House(world, tmp_path)
    house.host("behind").clock_offset = -3600
    behind, second = await house.broker("behind"), await house.broker("second")
    await house.device(second, b"old")
    await second.exit()
    await house.device(behind, b"new")
    behind.host.clock_offset = 0
    second = await house.broker("second")
    await asyncio.sleep(30)
    assert await house.retained(behind) == await house.retained(second) == await house.get() == [b"new"]


@pytest.mark.parametrize(("mesh", "age"), [("open", 0), ("signed", 0), ("signed", 5), ("large", 0)])
@simulated
async def test_forget_reaches_a_keeper_that_was_offline_for_the_whole_run(world, tmp_path, mesh, age):
    house = House(world, tmp_path)
    for number in range(17 if mesh == "large" else 0):
        sensor = await house.node(f"sensor{number}")
        await sensor.run(sensor.node.publish("garden", number))
    if mesh == "signed":
        authority = CertificateAuthority(tmp_path)
        names = ("keeper", "other", "panel", "display", "reader")
        house.trust = {name: {"trust": authority.member(name)} for name in names}
    keeper = await house.keeper()
    await house.follow()
    for name in ("other", "panel"):
        process = await house.node(name)
        await house.publish(process, name.encode(), keep=True)
        await process.exit()
    await keeper.exit()
    panel = await house.node("panel")
    await asyncio.sleep(age)
    await panel.run(panel.node.forget(TOPIC))
    await panel.exit()
    await house.keeper()
    assert await house.get() == [b"other"]
    assert await house.get(since=1) == [b"other", b"panel"]


@pytest.mark.parametrize(("end", "keepers"), [("kill", 2), ("crash", 1), ("kill unseen", 1)])
@pytest.mark.parametrize("kinds", ["program program program", "broker broker program"])
@simulated
async def test_all_readers_agree_on_the_last_words_of_nodes_that_die_together(
    world, tmp_path, kinds, end, keepers
):
    house = House(world, tmp_path)
    for number in range(keepers):
        await house.keeper(f"keeper{number}", commit_interval=60)
    broker = await house.broker()
    running = [await house.follow(latest=latest) for latest in (False, True)]
    client = await house.clients.run(Device.connect(broker, "client"))
    await house.clients.run(client.subscribe(TOPIC))
    victims = []
    for number, kind in enumerate(kinds.split()):
        name = f"victim{number}"
        if kind == "broker":
            victim = await house.broker(name)
            await house.clients.run(Device.connect(victim, name, will=(TOPIC, name.encode(), 1, True)))
        else:
            victim = await house.node(name)
            await victim.run(victim.node.last_words(TOPIC, name.encode()))
        victims.append(victim)
    await asyncio.sleep(3)
    display = house.host("display")
    others = [host for host in world.hosts.values() if host is not display]
    with world.cut(display, others) if end == "kill unseen" else nullcontext():
        for victim in reversed(victims):
            victim.host.crash() if end == "crash" else victim.kill()
        await asyncio.sleep(15 if end == "kill unseen" else 0)
    await asyncio.sleep(25)
    current = (await house.get())[-1]
    assert [received[-1].data for received in running] == [current] * 2
    assert await house.retained(broker) == [current]
    assert (await house.follow())[-1].data == current
    # If brokers crash together, their wills on one topic can reach a client in either order; see the special cases.
    is_order_open = "broker" in kinds and end == "crash"
    assert client.received[-1][0].payload in (
        (b"victim0", b"victim1", current) if is_order_open else (current,)
    )


@pytest.mark.parametrize("commit_interval", [0, 60])
@simulated
async def test_last_words_that_follow_each_other_closely_keep_their_order(world, tmp_path, commit_interval):
    house = House(world, tmp_path)
    await house.keeper(commit_interval=commit_interval)
    received = await house.follow()
    victims = [await house.node(name) for name in "ab"]
    for victim in victims:
        await victim.run(victim.node.last_words(TOPIC, victim.node.name.encode()))
    await asyncio.sleep(3)
    for victim in reversed(victims):
        victim.kill()
        await asyncio.sleep(0.5)
    await asyncio.sleep(15)
    assert data(received) == [b"b", b"a"]
    assert await house.get() == [b"a"]


@simulated
async def test_ordering_last_words_does_not_warn_of_a_get_that_nobody_has_called(world, tmp_path, caplog):
    house = House(world, tmp_path)
    await house.keeper()
    received = await house.follow()
    bystander = await house.node("bystander")
    await bystander.run(bystander.node.publish("garden", 1))
    victims = [await house.node(name) for name in "ab"]
    for victim in victims:
        await victim.run(victim.node.last_words(TOPIC, victim.node.name.encode()))
    await asyncio.sleep(3)
    for victim in victims:
        victim.host.crash()
    bystander.stop()
    await asyncio.sleep(30)
    assert set(data(received)) == {b"a", b"b"}
    assert "get(" not in caplog.text


@simulated
async def test_after_false_last_words_a_new_mqtt_client_gets_the_value_as_retained(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    broker = await house.broker()
    panel = await house.node("panel")
    await panel.run(panel.node.last_words(TOPIC, b"offline"))
    await house.publish(panel, b"online", keep=True)
    with world.cut(panel.host, [host for host in world.hosts.values() if host is not panel.host]):
        await asyncio.sleep(15)
        assert await house.retained(broker) == [b"offline"]
    await asyncio.sleep(15)
    for _ in range(2):
        messages = await house.clients.run(retained_at(broker, TOPIC))
        assert [(message.payload, message.retain) for message in messages] == [(b"online", True)]


# -- with right clocks, a broker's record of replaced values changes nothing


async def watching_lamp(house, broker):
    lamp = await house.clients.run(Device.connect(broker, "lamp"))
    await house.clients.run(lamp.subscribe(TOPIC))
    await asyncio.sleep(1)
    return lamp


@pytest.mark.parametrize("reverts", ["panel", "guard"])
@pytest.mark.parametrize("exits", [False, True])
@simulated
async def test_a_value_that_is_set_again_at_once_is_not_taken_for_the_replaced_one(
    world, tmp_path, reverts, exits
):
    house = House(world, tmp_path)
    await house.keeper()
    broker = await house.broker()
    programs = {name: await house.node(name) for name in ("panel", "guard")}
    for program in programs.values():
        await program.run(program.node.publish(TOPIC, b"event"))
    lamp = await watching_lamp(house, broker)
    received = await house.follow()

    await programs["panel"].run(programs["panel"].node.publish(TOPIC, b"locked", keep=True))
    await asyncio.sleep(0.02)
    await house.clients.run(lamp.publish(TOPIC, b"open", retain=True))
    await asyncio.sleep(0.02)
    await house.publish(programs[reverts], b"locked", keep=True)
    if exits:
        await programs[reverts].exit()
    assert (await house.retained(broker))[-1] == (await house.get())[-1] == b"locked"
    assert data(received)[-3:] == [b"locked", b"open", b"locked"]


@pytest.mark.parametrize("gap", [0.03, 0.15])
@simulated
async def test_a_brokers_copy_is_not_repeated_after_two_quick_changes(world, tmp_path, gap):
    house = House(world, tmp_path)
    await house.keeper()
    broker = await house.broker()
    await house.device(broker, b"ajar")
    panel, guard = await house.node("panel"), await house.node("guard")
    for program in (panel, guard):
        await program.run(program.node.retain(TOPIC, b"ajar"))
    received = await house.follow()

    first = asyncio.ensure_future(guard.run(guard.node.retain(TOPIC, b"open")))
    await asyncio.sleep(gap)
    await asyncio.gather(first, panel.run(panel.node.retain(TOPIC, b"closed")))
    await asyncio.sleep(1)
    with world.cut(panel.host, [broker.host]):  # The broker gets the older value first.
        lamp = await house.clients.run(Device.connect(broker, "lamp"))
        await house.clients.run(lamp.subscribe(TOPIC))
        await asyncio.sleep(0.3)
    await asyncio.sleep(3)
    assert data(received)[-2:] == [b"open", b"closed"]
    assert lamp.payloads[-1] == b"closed"
    reader = await house.node("reader")
    assert (await reader.run(reader.node.get(TOPIC)))[-1].sender.name == "panel"


@simulated
async def test_a_message_that_returns_after_forget_does_not_outrank_a_newer_value(world, tmp_path):
    house = House(world, tmp_path)
    await house.keeper()
    broker = await house.broker()
    await house.device(broker, b"oldest")
    await house.publish(await house.node("panel"), b"older", keep=True)
    guard = await house.node("guard")
    await guard.run(guard.node.retain(TOPIC, b"newest"))
    lamp = await house.clients.run(Device.connect(broker, "lamp"))
    with world.cut(guard.host, [broker.host]):  # The broker gets the older value first.
        await house.clients.run(lamp.subscribe(TOPIC))
        await asyncio.sleep(0.3)
    await asyncio.sleep(3)
    await guard.run(guard.node.forget(TOPIC))
    await asyncio.sleep(5)
    assert (await house.retained(broker))[-1] == (await house.get())[-1] == b"older"


@simulated
async def test_last_words_count_again_if_their_author_has_returned_to_a_restarted_broker(world, tmp_path):
    house = House(world, tmp_path)
    keeper, broker = await house.keeper(), await house.broker()
    await watching_lamp(house, broker)
    robot = await house.node("robot")
    await robot.run(robot.node.last_words(TOPIC, b"offline"))
    await house.publish(robot, b"online", keep=True)
    with world.cut(robot.host, [broker.host, keeper.host]):
        await asyncio.sleep(15)
        await house.device(broker, b"moved")
        await broker.exit()
        broker = await house.broker()
    await asyncio.sleep(30)
    robot.host.crash()
    await asyncio.sleep(15)
    assert await house.retained(broker) == await house.get() == [b"offline"]


@simulated
async def test_a_restarted_broker_seldom_reviews_its_file_if_that_fetches_much(world, tmp_path, monkeypatch):
    house = House(world, tmp_path)
    broker = await house.broker()
    await house.publish(await house.node("camera"), bytes(10_000_000), keep=True)
    await house.device(broker, b"closed")
    await broker.exit()
    await house.broker()
    lookups = []

    def counting(*arguments, **options):
        lookups.append(world.now)
        return current_values(*arguments, **options)

    monkeypatch.setattr(ingress, "current_values", counting)
    for number in range(8):
        await house.node(f"visitor{number}")
        await asyncio.sleep(4)
    assert len(lookups) == 1
