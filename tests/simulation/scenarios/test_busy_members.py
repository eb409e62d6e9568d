"""A member that is alive but does not answer is waited for, and never taken for absent."""

import asyncio
import logging
import re

import pytest

import covey
from covey.discovery.announce.roll_call import ROLL_CALL_PREFIX
from covey.tools.commands import find as find_command
from covey.tools.commands import pub
from tests.simulation import UDP, simulated
from tests.simulation.commands import run_command

pytestmark = pytest.mark.integration

BLOCK = 20.0
IMAGE = bytes(100_000)


class Mesh:
    """A worker that has something for every operation, and perhaps a bystander."""

    def __init__(self, world):
        self.world = world
        self.lan = world.link()
        self.lans = [self.lan]
        """The links of the next host."""
        self.received = []
        self._hosts = 0

    async def start(self, *, has_third, **options):
        if has_third:
            self.third = await self.node("third", **options)
        self.worker = worker = await self.node("worker", **options)
        node = worker.node
        subscription = await worker.enter(worker.call(node.subscribe, "jobs/"))
        worker.call(subscription.on_message, lambda message: self.received.append(message.value))
        await worker.enter(worker.call(node.serve, "double", lambda call: 2 * call.value))
        await worker.enter(worker.call(node.offer, "web", 8080, check="none"))
        await worker.run(node.publish("state/level", 7, keep=True))
        events = worker.call(node.events)

        async def read_whispers():
            async for event in events:
                if isinstance(event, covey.Whisper):
                    self.received.append(event.frames[0])

        worker.run(read_whispers())
        await asyncio.sleep(10)
        return self

    def node(self, name, **options):
        self._hosts += 1
        return self.world.host(f"host{self._hosts}", *self.lans).start_node(name, **options)

    def pause(self, how, seconds=BLOCK):
        if how == "blocked":
            self.worker.block(seconds)
        else:
            self.worker.stop()
            asyncio.get_running_loop().call_later(seconds, self.worker.resume)

    async def job(self, operation, **options):
        """Run a short program, and return its seconds and its result."""
        began = asyncio.get_running_loop().time()
        process = await self.node("job", **options)
        try:
            result = await process.run(operation(process.node))
        finally:
            await process.exit()
        return asyncio.get_running_loop().time() - began, result


async def publish(node):
    await node.publish("jobs/done", "one")
    return ["one"]


async def publish_with_wait(node):
    await node.publish("jobs/done", "one", wait=True)
    return ["one"]


async def export(node):
    for _ in range(200):
        await node.publish("jobs/image", IMAGE)
        await asyncio.sleep(0.002)
    return [IMAGE] * 200


async def upload(node):
    for _ in range(400):  # That exceeds what a publisher stores for a subscriber that it has not met.
        await node.publish("jobs/image", IMAGE, wait=True)
    return [IMAGE] * 400


async def flush(node):
    await node.publish("jobs/done", "one")
    began = asyncio.get_running_loop().time()
    await node.flush()
    assert asyncio.get_running_loop().time() > began + BLOCK / 2
    return ["one"]


async def whisper(node):
    await node.whisper("worker", b"psst")
    return [b"psst"]


async def whisper_much(node):
    for _ in range(100):
        await node.whisper("worker", IMAGE)
    return [IMAGE] * 100


async def call(node):
    assert await node.call("double", 4, timeout=60) == 8
    return []


async def call_by_name(node):
    assert await node.call("double", 4, peer="worker", timeout=60) == 8
    return []


async def find(node):
    assert [instance.port for instance in await node.find("web", count=0, timeout=60)] == [8080]
    return []


OPERATIONS = [
    publish,
    publish_with_wait,
    export,
    upload,
    flush,
    whisper,
    whisper_much,
    call,
    call_by_name,
    find,
]
SITUATIONS = pytest.mark.parametrize(
    ("how", "has_third"), [("blocked", False), ("blocked", True), ("suspended", True)]
)


@pytest.mark.parametrize("operation", OPERATIONS)
@pytest.mark.parametrize("is_known", [False, True], ids=["new", "known"])
@SITUATIONS
@simulated
async def test_an_operation_waits_for_the_busy_member_that_it_needs(
    world, caplog, how, has_third, is_known, operation
):
    mesh = await Mesh(world).start(has_third=has_third)
    if is_known:
        job = await mesh.node("job")
        await asyncio.sleep(5)
        mesh.pause(how)
    else:
        mesh.pause(how)
        job = await mesh.node("job")
    expected = await job.run(operation(job.node))
    await job.exit()
    await asyncio.sleep(BLOCK + 2)
    assert mesh.received == expected
    warnings = [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
    assert len(warnings) <= 1
    assert all(re.search("(waiting for|waits for subscriber) 'worker'", text) for text in warnings)


async def publish_elsewhere(node):
    await node.publish("other/done", 1, wait=True)
    await node.flush()


async def call_elsewhere(node):
    with pytest.raises(covey.NoService) as raised:
        await node.call("triple", 4, timeout=60)
    assert "missing" not in str(raised.value)


async def call_all_elsewhere(node):
    with pytest.raises(covey.NoService):
        await anext(node.call_all("triple", 4))


async def find_elsewhere(node):
    assert await node.find("ftp", count=0, timeout=60) == []


async def whisper_elsewhere(node):
    with pytest.raises(covey.NoRoute):
        await node.whisper("nobody", b"psst")


@pytest.mark.parametrize(
    "operation", [publish_elsewhere, call_elsewhere, call_all_elsewhere, find_elsewhere, whisper_elsewhere]
)
@SITUATIONS
@simulated
async def test_a_busy_member_delays_nobody_who_does_not_need_it(world, how, has_third, operation):
    mesh = await Mesh(world).start(has_third=has_third)
    mesh.pause(how)
    await asyncio.sleep(3)
    seconds, _ = await mesh.job(operation)
    assert seconds < (1.2 if has_third else 2.2)  # Without a census, a node listens for two seconds.


@simulated
async def test_a_job_that_has_found_only_a_busy_member_does_not_claim_to_be_alone(world, caplog):
    secret = covey.Secret.generate()
    mesh = await Mesh(world).start(has_third=False, secret=secret)
    mesh.pause("blocked")
    await asyncio.sleep(3)
    await mesh.job(lambda node: node.publish("other/topic", 1, wait=True), secret=secret)
    assert "no other node was found" not in caplog.text


@SITUATIONS
@simulated
async def test_a_timeout_names_the_busy_member(world, how, has_third):
    mesh = await Mesh(world).start(has_third=has_third)
    mesh.pause(how, 50)

    async def ask(node):
        with pytest.raises(covey.CallTimeout, match=r"worker.*busy or suspended"):
            await node.call("double", 4, timeout=5)
        with pytest.raises(TimeoutError, match="'worker' is busy"):
            await node.find("web", timeout=5)
        with pytest.raises(covey.IncompleteResult, match="worker"):
            await node.current("state/level", timeout=5)

    await mesh.job(ask)


@pytest.mark.parametrize(
    ("module", "arguments", "status", "names_it", "limit"),
    [
        (find_command, ["web"], 1, True, 8),
        (find_command, ["ftp"], 1, False, 3),
        (pub, ["jobs/done", "one"], 0, False, BLOCK),
    ],
    ids=["find", "find another", "pub"],
)
@SITUATIONS
@simulated
async def test_commands_do_not_take_it_for_absent(
    world, capsys, how, has_third, module, arguments, status, names_it, limit
):
    mesh = await Mesh(world).start(has_third=has_third)
    mesh.pause(how)
    await asyncio.sleep(3)
    began = world.now
    assert (
        await run_command(world.host("operator", mesh.lan), module, *arguments, discover="beacon") == status
    )
    assert world.now - began < limit
    output = capsys.readouterr()
    is_alone = not has_third and status == 1
    assert output.err.count("'worker' is busy or suspended") == (names_it or is_alone)
    assert not (names_it and "nobody offers" in output.err)
    assert module is not pub or "received by 1 node\n" in output.out


@simulated
async def test_a_busy_viewer_that_is_connected_is_not_waited_for_until_it_counts_as_dead(world):
    mesh = await Mesh(world).start(has_third=False)
    await mesh.worker.enter(mesh.worker.call(mesh.worker.node.subscribe, "pose", latest=True))

    async def show(node):
        await node.wait_subscribed("pose")
        mesh.pause("blocked", 50)
        await node.publish("pose", 1, wait=True)

    seconds, _ = await mesh.job(show)
    assert seconds < 15


@simulated
async def test_retain_waits_for_a_busy_keeper(world, tmp_path):
    mesh = await Mesh(world).start(has_third=False)
    await mesh.worker.enter(mesh.worker.call(mesh.worker.node.keeper, "house/", tmp_path / "keeper"))
    mesh.pause("blocked")

    async def retain(node):
        with pytest.raises(covey.NotStored, match="worker did not answer in time"):
            await node.retain("house/level", 1, timeout=5)
        await node.retain("house/level", 2, timeout=60)

    await mesh.job(retain)


@pytest.mark.parametrize("seconds", [2, BLOCK])
@pytest.mark.parametrize("how", ["blocked", "suspended"])
@simulated
async def test_call_all_names_a_busy_provider_and_does_not_delay_the_others(world, how, seconds):
    mesh = await Mesh(world).start(has_third=True)
    await mesh.third.enter(mesh.third.call(mesh.third.node.serve, "double", lambda call: 2 * call.value))
    mesh.pause(how, seconds + (2 if seconds == BLOCK else 0))
    await asyncio.sleep(2 if seconds == BLOCK else 0)

    async def ask(node):
        began = asyncio.get_running_loop().time()
        return [(one, asyncio.get_running_loop().time() - began) async for one in node.call_all("double", 4)]

    _, results = await mesh.job(ask)
    (healthy, healthy_after), (busy, busy_after) = sorted(results, key=lambda pair: pair[0].worker)
    assert (healthy.worker, healthy.value, busy.worker) == ("third", 8, "worker")
    assert busy_after < 3.2
    if seconds == BLOCK:
        assert healthy_after < 0.6
        assert "busy or suspended" in str(busy.error)
    else:
        assert busy.value == 8


@pytest.mark.parametrize(("options", "limit"), [({}, 60), ({"expired": 10}, 20), ({"expired": 50}, 100)])
@SITUATIONS
@simulated
async def test_a_hung_member_is_waited_for_until_it_counts_as_dead(
    world, caplog, how, has_third, options, limit
):
    mesh = await Mesh(world).start(has_third=has_third, **options)
    mesh.pause(how, 1000)
    await asyncio.sleep(5)
    seconds, _ = await mesh.job(publish, **options)
    assert limit - 7 < seconds < limit
    assert "miss the last messages: 'worker'" in caplog.text
    await asyncio.sleep(3)
    seconds, _ = await mesh.job(publish, **options)
    assert seconds < 1


@SITUATIONS
@simulated
async def test_the_wait_ends_when_the_busy_member_is_killed(world, how, has_third):
    mesh = await Mesh(world).start(has_third=has_third)
    mesh.pause(how, 1000)
    asyncio.get_running_loop().call_later(10, mesh.worker.kill)
    seconds, _ = await mesh.job(publish)
    assert 10 < seconds < 15


@simulated
async def test_a_member_that_started_during_the_block_lists_the_busy_one(world):
    mesh = await Mesh(world).start(has_third=False)
    mesh.pause("blocked")
    await mesh.node("third")
    await asyncio.sleep(5)
    await mesh.job(publish)
    await asyncio.sleep(1)
    assert mesh.received == ["one"]


@pytest.mark.parametrize("how", ["blocked", "stopped"])
@pytest.mark.parametrize("link", [0, 1])
@pytest.mark.parametrize("delay", [2, 15])
@simulated
async def test_a_busy_member_with_two_links_is_waited_for_on_both(world, how, link, delay):
    mesh = Mesh(world)
    links = mesh.lan, world.link()
    mesh.lans = links
    await mesh.start(has_third=True)
    mesh.pause(how)
    await asyncio.sleep(delay)
    mesh.lans = [links[link]]
    await mesh.job(publish)
    await asyncio.sleep(BLOCK)
    assert mesh.received == ["one"]


@pytest.mark.parametrize("delay", [1, 40])
@simulated
async def test_an_old_node_waits_for_a_subscriber_that_has_blocked_since_its_start(world, delay):
    mesh = Mesh(world)
    job = await mesh.node("job", trust="open")
    await asyncio.sleep(100)

    async def load_a_model():
        async with (
            covey.Node("worker", trust="open", discover="beacon") as node,
            node.subscribe("jobs/") as messages,
        ):
            worker.block(50)
            await asyncio.sleep(0)
            return (await messages.next()).value

    worker = world.host("worker", mesh.lan).process("worker")
    received = worker.run(load_a_model())
    await asyncio.sleep(delay)
    await job.run(publish(job.node))
    await job.exit()
    assert await asyncio.wait_for(received, 5) == "one"


@pytest.mark.parametrize("seconds", [0.04, 0.3, 1.0])
@simulated
async def test_a_subscriber_that_blocks_in_every_iteration_gets_a_jobs_message(world, seconds):
    mesh = await Mesh(world).start(has_third=False)

    async def compute():
        while True:
            world.loop.schedule(
                world.now, mesh.worker.block, seconds
            )  # The other callbacks have their turn first.
            await asyncio.sleep(0)

    mesh.worker.run(compute())
    await mesh.job(publish)
    await asyncio.sleep(10)
    assert mesh.received == ["one"]


@pytest.mark.parametrize("how", ["blocked", "suspended"])
@simulated
async def test_a_member_on_a_slow_path_has_time_to_enter_when_it_resumes(world, how):
    mesh = await Mesh(world).start(has_third=True)
    world.delay(0.65, lambda packet, to: mesh.worker.host in (packet.sender, to))
    await asyncio.sleep(20)
    mesh.pause(how)
    await asyncio.sleep(8)
    await mesh.job(publish)
    await asyncio.sleep(2)
    assert mesh.received == ["one"]


@simulated
async def test_a_lossy_link_does_not_end_the_wait(world):
    mesh = await Mesh(world).start(has_third=False)
    mesh.pause("blocked", 50)
    asyncio.get_running_loop().call_later(1, setattr, mesh.lan, "loss", 0.3)
    asyncio.get_running_loop().call_later(49, setattr, mesh.lan, "loss", 0.0)
    await mesh.job(publish)
    await asyncio.sleep(1)
    assert mesh.received == ["one"]


def roll_calls(packets):
    return [
        packet for _, packet in packets if packet.protocol is UDP and packet.data.startswith(ROLL_CALL_PREFIX)
    ]


@simulated
async def test_a_healthy_mesh_has_no_roll_calls(world):
    mesh = await Mesh(world).start(has_third=True)
    packets = world.capture()
    for operation in (publish, call):
        await mesh.job(operation)
    await asyncio.sleep(100)
    assert not roll_calls(packets)


@simulated
async def test_only_a_few_of_the_nodes_that_start_together_call_the_roll(world):
    mesh = Mesh(world)
    packets = world.capture()
    await asyncio.gather(*(mesh.node(f"node{number}") for number in range(40)))
    await asyncio.sleep(5)
    calls = roll_calls(packets)
    assert 0 < len({packet.source for packet in calls}) <= 8
    assert len(calls) <= 8 * 3
