"""What `test_matrix.py` does not show: for how long a lost member is named, and who may learn of an absent one."""

import asyncio
from itertools import pairwise

import pytest

import covey
from covey.tools.commands import pub
from tests.mesh.key_helpers import CertificateAuthority
from tests.simulation import simulated
from tests.simulation.commands import run_command
from tests.simulation.matrix.cells import Key
from tests.simulation.matrix.grades import Grade, grade

pytestmark = pytest.mark.integration


async def start_keeper(host, path):
    keeper = await host.start_node("keeper")
    await keeper.enter(keeper.call(keeper.node.keeper, "house/", path))
    return keeper


async def start_subscriber(host, **options):
    """Return a member, and the list that gets the values of its subscription."""
    values = []
    member = await host.start_node("monitor", **options)
    subscription = await member.enter(member.call(member.node.subscribe, "jobs/"))
    member.call(subscription.on_message, lambda message: values.append(message.value))
    return member, values


async def read_anew(host, topic):
    reader = await host.start_node("reader")
    try:
        return await reader.run(reader.node.current(topic))
    finally:
        await reader.exit()


@simulated
async def test_a_lost_keeper_fails_reads_for_half_a_minute(world, tmp_path):
    lan = world.link()
    third = await world.host("third", lan).start_node()
    keeper = await start_keeper(world.host("keeper", lan), tmp_path / "house.db")
    await asyncio.sleep(10)
    keeper.host.unplug()
    await asyncio.sleep(10)
    with pytest.raises(covey.IncompleteResult, match="the keeper 'keeper' has died or is cut off"):
        await read_anew(third.host, "house/level")
    assert await read_anew(third.host, "garden/level") is None
    await asyncio.sleep(25)
    assert await read_anew(third.host, "house/level") is None


@pytest.mark.parametrize("end", ["exit", "kill"])
@simulated
async def test_a_keeper_that_has_certainly_ended_fails_no_later_read(world, tmp_path, caplog, end):
    lan = world.link()
    third = await world.host("third", lan).start_node()
    keeper = await start_keeper(world.host("keeper", lan), tmp_path / "house.db")
    await asyncio.sleep(10)
    await keeper.exit() if end == "exit" else keeper.kill()
    await asyncio.sleep(5)
    assert await read_anew(third.host, "house/level") is None
    assert await third.run(third.node.current("house/level")) is None
    assert "'keeper'" not in caplog.text


@pytest.mark.parametrize("is_new", [False, True])
@simulated
async def test_a_hung_keeper_that_is_killed_during_a_read_fails_it(world, tmp_path, is_new):
    lan = world.link()
    third = await world.host("third", lan).start_node()
    keeper = await start_keeper(world.host("keeper", lan), tmp_path / "house.db")
    await asyncio.sleep(10)
    keeper.stop()
    await asyncio.sleep(3)
    reader = await third.host.start_node("reader") if is_new else third
    read = reader.run(reader.node.current("house/level", timeout=20))
    await asyncio.sleep(2)
    keeper.kill()
    with pytest.raises(covey.IncompleteResult, match="'keeper'"):
        await read


@pytest.mark.parametrize("row", ["call_to_dying", "whisper_to_dying"])
def test_a_busy_member_that_is_killed_is_named_in_the_error(row):
    assert grade(Key(row, "needed", "block", "new", "two", "secret")) is Grade.NAMED


@pytest.mark.parametrize(("delay", "has_twin", "status"), [(2, True, 1), (10, True, 0), (10, False, 1)])
@simulated
async def test_a_subscriber_that_was_lost_earlier_fails_no_pub_to_others(
    world, caplog, delay, has_twin, status
):
    lan = world.link()
    third = await world.host("third", lan).start_node()
    if has_twin:
        await third.enter(third.call(third.node.subscribe, "jobs/"))
    monitor, _ = await start_subscriber(world.host("monitor", lan))
    await asyncio.sleep(10)
    monitor.host.unplug()
    await asyncio.sleep(delay)
    assert await run_command(world.host("job", lan), pub, "jobs/done", "one") == status
    assert "miss the last messages: 'monitor'" in caplog.text


@pytest.mark.parametrize("case", ["misses a message", "has all messages", "has rebooted"])
@simulated
async def test_a_lost_subscriber_is_named_only_if_it_misses_a_message(world, caplog, case):
    lan = world.link()
    monitor, _ = await start_subscriber(world.host("monitor", lan))
    job = await world.host("job", lan).start_node()
    await job.run(job.node.publish("jobs/done", 1))
    await asyncio.sleep(10)
    monitor.host.unplug()
    await asyncio.sleep(8)
    if case == "has rebooted":
        monitor.kill()
        monitor.host.plug()
        await start_subscriber(monitor.host)
        await asyncio.sleep(2)
    if case != "has all messages":
        await job.run(job.node.publish("jobs/done", 2))
    for _ in range(2):
        await job.run(job.node.flush())
    assert caplog.text.count("'monitor' has died or is cut off") == (case == "misses a message")


@pytest.mark.parametrize("is_valid", [True, False])
@simulated
async def test_with_an_authority_a_stand_in_answers_only_a_valid_certificate(world, tmp_path, is_valid):
    authority = CertificateAuthority(tmp_path)
    lan = world.link()
    monitor, _ = await start_subscriber(world.host("monitor", lan), trust=authority.member("monitor"))
    caller = await world.host("caller", world.link()).start_node(
        trust=authority.member("caller", seconds=3600 if is_valid else 5)
    )
    await asyncio.sleep(10)
    calling, answering = (member.node._running.connections.announcer for member in (caller, monitor))
    call = calling.roll_calls.call(b"12345678", calling.advertisement)
    assert calling.roll_calls.token_in(call, calling.advertisement) is None
    for damaged in (call[:10], call[:40], call[:-1], call[:4] + bytes(len(call) - 4)):
        assert answering.roll_calls.token_in(damaged, answering.advertisement) is None
    token = answering.roll_calls.token_in(call, answering.advertisement)
    answer = monitor.call(answering.roll_calls.answer, token, answering.advertisement, 1.0)
    assert (answer is not None) == is_valid


@pytest.mark.parametrize("send", ["shout", "whisper"])
@pytest.mark.parametrize("block", [0, 1.5])
@simulated
async def test_the_wait_of_a_new_node_reorders_no_tasks_that_each_send_a_message(world, send, block):
    lan = world.link()
    worker = await world.host("worker", lan).start_node("crew")
    await worker.run(worker.node.join("crew"))
    events = worker.call(worker.node.events)
    await asyncio.sleep(10)
    worker.block(block)
    job = await world.host("job", lan).start_node()
    for number in range(100):
        job.run(getattr(job.node, send)("crew", bytes([number])))
        await asyncio.sleep(0.02)

    async def read():
        messages = (event async for event in events if isinstance(event, covey.Shout | covey.Whisper))
        return [(await anext(messages)).data[0] for _ in range(100)]

    assert await worker.run(read()) == [*range(100)]


@pytest.mark.parametrize("age", [0, 10])
@simulated
async def test_whispers_to_a_wrong_name_do_not_add_up_their_waits(world, age):
    lan = world.link()
    await world.host("worker", lan).start_node()
    await asyncio.sleep(10)
    job = await world.host("job", lan).start_node()
    await asyncio.sleep(age)
    began = world.now
    whispers = [job.run(job.node.whisper("nobody", b"")) for _ in range(50)]
    assert {type(error) for error in await asyncio.gather(*whispers, return_exceptions=True)} == {
        covey.NoRoute
    }
    assert world.now - began < 3


@pytest.mark.parametrize("send", ["shout", "whisper"])
@simulated
async def test_tasks_that_send_without_a_pause_stop_taking_turns_after_the_wait(world, send):
    lan = world.link()
    worker = await world.host("worker", lan).start_node("crew")
    await worker.run(worker.node.join("crew"))
    await asyncio.sleep(10)
    worker.block(1.5)
    job = await world.host("job", lan).start_node()
    senders = []

    async def flood(name):
        for _ in range(50):
            await getattr(job.node, send)("crew", b"")
            senders.append(name)

    await asyncio.gather(*(job.run(flood(name)) for name in "abc"))
    # Each change of the sender costs an iteration of the event loop, and a write of its own.
    assert sum(one != other for one, other in pairwise(senders)) < 10
