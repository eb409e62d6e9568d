"""A leaving node does what the table in the docstring of `shutdown.py` says."""

import asyncio
import signal
from functools import partial
from types import SimpleNamespace

import pytest

from covey.mesh.completeness.tracker import Completeness
from covey.mesh.connections.manager import Connections
from covey.mesh.members import shutdown
from covey.mesh.members.last_look import LastLook
from covey.mesh.members.reach import Receivers, Subscribers
from covey.mesh.topics.manager import Topics
from covey.mesh.trust.enforcer import Enforcer
from covey.system.interruptions import note_signal
from covey.system.signals import Ending, StopSignals, ending_of
from covey.util import timeouts
from tests.simulation import simulated
from tests.simulation.scenarios.test_backlogs import listen, start

pytestmark = pytest.mark.integration

ERRORS = {
    Ending.NORMAL: None,
    Ending.FAILED: OSError(),
    Ending.TIMED_OUT: TimeoutError(),
    Ending.STOPPED: SystemExit(143),
    Ending.ABORTED: KeyboardInterrupt(),
}
BURST = 20
"""This many messages of `BLOCK` take 4 s on a link of `SLOW` bytes a second."""
BLOCK = bytes(20_000)
SLOW = 100_000
DOCKER_LIMIT = 9
"""Seconds within which a stopped node must have left. Python's exit takes the rest of Docker's 10 s."""


def read_table():
    lines = [line.strip("|").split("|") for line in shutdown.__doc__.splitlines() if line.startswith("|")]
    header, _, *rows = [[cell.strip() for cell in line] for line in lines]
    endings = [Ending[name] for name in header[2:]]
    return {row[1]: dict(zip(endings, row[2:], strict=True)) for row in rows}


TABLE = read_table()
SCENARIOS = {}


def row(name):
    """Register a scenario. It prepares the camera, and returns a function that tells whether that has waited."""

    def register(scenario):
        SCENARIOS[name] = scenario
        return scenario

    return register


def delayed_step(name, owner, method, applies=lambda **_: True):
    """Register a scenario in which a step takes 2 s, which is longer than all brief waits together."""

    async def scenario(site):
        original = getattr(owner, method)
        finished = []

        async def delayed(*arguments, **options):
            if applies(**options) and not finished:
                await asyncio.sleep(2)
                finished.append(method)
            return await original(*arguments, **options)

        site.monkeypatch.setattr(owner, method, delayed)
        return lambda: bool(finished)

    SCENARIOS[name] = scenario


delayed_step("nodes that are about to enter", Completeness, "find_subscribers")
delayed_step("a census, and a search by mDNS", LastLook, "search")
delayed_step("neighbours that are connecting", Topics, "wait_for_newcomers")
delayed_step("distant receivers to connect", Receivers, "reach")
delayed_step("other subscribers to connect", Subscribers, "reach", lambda **options: any(options.values()))


@row("hubs to forward the goodbye")
async def silent_hub(site):
    site.has_silent_hub = True
    return lambda: site.seconds > 2.5


async def slow_handler(finished):
    await asyncio.sleep(3)
    finished.append(True)


@row("running calls")
async def running_call(site):
    finished = []
    has_started = asyncio.Event()

    async def handle(_):
        has_started.set()
        await slow_handler(finished)

    async def call():
        await site.desk.node.wait_for_service("work")
        await site.desk.node.call("work", b"")

    await site.camera.enter(site.node.serve("work", handle))
    site.desk.run(call())
    await asyncio.wait_for(has_started.wait(), 10)
    return lambda: bool(finished)


@row("running callbacks")
async def running_callback(site):
    finished = []

    async def handle(_):
        await slow_handler(finished)

    async def subscribe():
        site.node.subscribe("order", own=True).on_message(handle)
        await site.node.publish("order", 1)

    await site.camera.run(subscribe())
    await asyncio.sleep(0.5)
    return lambda: bool(finished)


@row("lists of members and revocations")
async def missing_list(site):
    site.lacks_list = True
    return lambda: site.seconds > 2.5


@row("connections that it depends on")
async def broken_connection(site):
    site.monkeypatch.setattr(timeouts, "ATTEMPT", timeouts.Timeout(3.0, 0))
    site.monkeypatch.setattr(shutdown.Shutdown, "_would_miss_goodbye", lambda _: [site.desk.node.uuid])
    return lambda: site.seconds > 2.5


@row("Zyre and pyre nodes to read")
async def silent_zyre_node(site):
    await site.camera.run(site.node.whisper(site.desk.node.uuid, b"opens the connection"))
    await asyncio.sleep(1)
    connections = site.node._runtime.connections
    record = connections.table.peers[site.desk.node.uuid]
    site.monkeypatch.setattr(type(record), "speaks_covey", property(lambda _: False))
    site.monkeypatch.setattr(type(connections.core), "ping", lambda *_: lambda: False)
    await site.camera.run(site.node.whisper(site.desk.node.uuid, b"is never confirmed"))
    return lambda: site.seconds > 2.5


@row("connections to close")
async def unacknowledged_data(site):
    site.desk.host.unplug()
    site.monkeypatch.setattr(timeouts, "BACKLOG", timeouts.Timeout(0.0, 0))
    await site.publish(wait=False)
    return lambda: site.seconds > 2.5


@row("reliable messages")
async def reliable_backlog(site):
    await site.publish(BURST, wait=True)
    return site.has_all


@row("other messages")
async def plain_backlog(site):
    await site.publish(BURST, wait=False)
    return site.has_all


@row("whispers and shouts")
async def whispers(site):
    for _ in range(BURST):
        await site.camera.run(site.node.whisper(site.desk.node.uuid, BLOCK))
    site.sent += BURST
    return site.has_all


@row("a subscriber that stalls for 8 s")
async def stalled_subscriber(site):
    site.desk.block(8)
    await site.publish(wait=True)
    return lambda: site.seconds > 7.5


@row("a receiver that is busy for longer")
async def busy_subscriber(site):
    site.desk.block(20)
    await site.camera.run(site.node.wait_subscribed("image", 0))
    await site.publish(wait=True)
    return lambda: site.seconds > 19


@row("an upload's cut-off collector")
async def cut_off_collector(site):
    site.desk.host.unplug()
    asyncio.get_running_loop().call_later(20, site.desk.host.plug)
    await site.publish(wait=True)
    return site.has_all


class Site(SimpleNamespace):
    """A camera behind a slow link, and a desk that subscribes to it."""

    sent = 0
    seconds = 0.0
    lacks_list = False
    has_silent_hub = False

    async def open(self, world):
        self.camera, self.desk, self.received = await start(world, SLOW)
        self.node = self.camera.node
        return self

    async def publish(self, count=1, *, wait):
        for _ in range(count):
            await self.camera.run(self.node.publish("image", BLOCK, wait=wait))
        self.sent += count

    def has_all(self):
        return len(self.received) == self.sent

    async def time(self, program):
        """Run the camera's last coroutine, and record how long it takes."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        await self.camera.run(program)
        self.seconds = loop.time() - began
        self.camera.host.unplug()  # A container takes its kernel's buffers with it.
        self.camera.kill()
        await asyncio.sleep(0.1)


def cells():
    """Yield each cell of the table, and one with "reliable" both with and without such messages."""
    for name, verdicts in TABLE.items():
        for ending, verdict in verdicts.items():
            is_reliable = verdict == "reliable"
            yield pytest.param(
                name, ending, is_reliable, is_reliable or verdict == "yes", id=f"{name}-{ending.name}"
            )
            if is_reliable:
                yield pytest.param(name, ending, False, False, id=f"{name}-{ending.name}-plain")


def test_the_table_has_every_ending_and_a_scenario_for_each_row():
    assert TABLE.keys() == SCENARIOS.keys()
    assert all(verdicts.keys() == {*Ending} for verdicts in TABLE.values())
    assert {ending_of(error): error for error in ERRORS.values()} == ERRORS


@pytest.mark.parametrize(("name", "ending", "is_reliable", "waits"), [*cells()])
@simulated
async def test_a_leaving_node_waits_as_the_table_says(world, monkeypatch, name, ending, is_reliable, waits):
    site = Site(monkeypatch=monkeypatch)
    # A node binds these two methods when it starts.
    monkeypatch.setattr(Enforcer, "lacks_list", lambda _: site.lacks_list)
    monkeypatch.setattr(Connections, "leave_hubs", lambda _: asyncio.sleep(3 * site.has_silent_hub))
    await site.open(world)
    await site.publish(wait=is_reliable)
    await asyncio.sleep(1)
    has_waited = await SCENARIOS[name](site)
    error = ERRORS[ending]
    await site.time(site.node.__aexit__(type(error) if error else None, error, None))
    assert has_waited() == waits
    assert ending is not Ending.STOPPED or site.seconds < DOCKER_LIMIT


async def interrupt(node, causes, *, is_leaving, grace=None):
    """Run a node's block as a program does, and interrupt it with one cause every half second."""
    loop = asyncio.get_running_loop()
    has_failed = asyncio.Event()

    async def use_node():
        try:
            if not is_leaving:
                await asyncio.Event().wait()
        except asyncio.CancelledError as error:
            await node.__aexit__(type(error), error, None)
            raise
        await node.__aexit__(None, None, None)

    async def fail():
        await has_failed.wait()
        raise OSError("the sensor is gone")

    def send(name):
        note_signal(signal.Signals[name])
        stop(signal.Signals[name])

    async def main():
        async with asyncio.TaskGroup() as tasks:
            user = tasks.create_task(use_node())
            tasks.create_task(fail())
            actions = {"failure": has_failed.set, "cancel": user.cancel}
            for number, cause in enumerate(causes, 1):
                action = actions.get(cause) or partial(send, cause)
                loop.call_later(number / 2, action)
            await asyncio.wait([user])
            has_failed.set()

    with StopSignals([], grace) as stop:
        (result,) = await asyncio.gather(asyncio.create_task(stop.run(main())), return_exceptions=True)
    assert isinstance(result, asyncio.CancelledError | ExceptionGroup)


@pytest.mark.parametrize("is_leaving", [False, True], ids=["running", "leaving"])
@pytest.mark.parametrize(
    ("causes", "grace", "delivers"),
    [
        (["SIGTERM"], None, True),
        (["SIGTERM"], 0.8, True),
        (["failure"], None, True),
        (["failure", "SIGTERM"], None, True),
        (["SIGINT"], None, False),
        (["cancel"], None, False),
        (["SIGTERM", "cancel"], None, False),
        (["SIGTERM", "SIGTERM"], None, False),
        (["SIGTERM", "SIGINT"], None, False),
    ],
    ids=str,
)
@simulated
async def test_only_sigterm_and_a_failure_cancel_a_node_without_a_loss(
    world, causes, grace, delivers, is_leaving
):
    site = await Site().open(world)
    await site.publish(3 * BURST, wait=True)  # This takes longer than a subscriber may stall.
    await site.time(interrupt(site.node, causes, is_leaving=is_leaving, grace=grace))
    assert site.has_all() == delivers
    assert delivers or site.seconds < 3


@pytest.mark.parametrize("is_leaving", [False, True], ids=["running", "leaving"])
@pytest.mark.parametrize("mishap", ["stop", "unplug"])
@pytest.mark.parametrize("cause", ["SIGTERM", "failure"])
@simulated
async def test_a_stopped_node_soon_gives_up_a_subscriber_without_progress(world, cause, mishap, is_leaving):
    site = await Site().open(world)
    site.desk.stop() if mishap == "stop" else site.desk.host.unplug()
    await site.publish(wait=True)
    await site.time(interrupt(site.node, [cause], is_leaving=is_leaving))
    assert 6 < site.seconds < DOCKER_LIMIT


@pytest.mark.parametrize("delay", [0, 1], ids=["before", "after"])
@pytest.mark.parametrize("cause", ["SIGTERM", "failure"])
@simulated
async def test_the_progress_of_one_subscriber_does_not_prolong_the_wait_for_another(world, cause, delay):
    lan = world.link()
    camera, desk, cart = [await world.host(name, lan).start_node(name) for name in ("camera", "desk", "cart")]
    camera.host.interface.bandwidth = SLOW
    site = Site(camera=camera, node=camera.node, received=await listen(camera, desk))
    await listen(camera, cart)
    await camera.run(site.node.wait_subscribed("image", count=2))
    asyncio.get_running_loop().call_later(delay, cart.host.unplug)
    await site.publish(BURST, wait=True)
    await site.time(interrupt(site.node, [cause], is_leaving=False))
    assert site.has_all()
    assert 6 < site.seconds < DOCKER_LIMIT


@pytest.mark.parametrize("is_promised", [False, True])
@simulated
async def test_sigterm_waits_for_plain_messages_only_if_they_are_promised(world, is_promised):
    site = await Site().open(world)
    await site.publish(wait=True)
    await asyncio.sleep(5)
    await site.publish(BURST, wait=False)
    if is_promised:
        site.node._runtime.topics.publication.promise("image")
    await site.time(interrupt(site.node, ["SIGTERM"], is_leaving=False))
    assert site.has_all() == is_promised
