"""Replacing a connection ends no peer and no call, and loses no message, however much is in flight."""

import asyncio

import pytest

from covey.mesh.events import Whisper
from tests.simulation import TCP, simulated
from tests.simulation.meshes import Mesh

pytestmark = pytest.mark.integration

MIB = 1 << 20


async def interrupt(world, member, fault):
    if fault == "move":
        member.host.interface.change_address()
    elif fault == "reset":
        member.host.reset_connections()
    else:
        with world.drop(lambda packet, to: member.host in (packet.sender, to)):
            await asyncio.sleep(7)


async def pair(world, layout, bandwidth):
    mesh = await Mesh(world, layout, expired=20).start(2)
    await mesh.call_each_other()
    for member in mesh.members:
        member.host.interface.bandwidth = bandwidth
    return mesh, *mesh.members


@pytest.mark.parametrize("victim", [0, 1])
@pytest.mark.parametrize("fault", ["move", "reset", "outage"])
@pytest.mark.parametrize("layout", ["link", "nat"])
@simulated
async def test_large_answers_and_streams_survive(world, layout, fault, victim):
    mesh, caller, provider = await pair(world, layout, 12 * MIB)

    async def frames(_call):
        for number in range(20):
            yield bytes([number]) * 200_000

    async def read():
        return [frame[0] async for frame in caller.node.stream("frames", b"", timeout=60)]

    await provider.enter(provider.node.serve("file", lambda _call: bytes(6 * MIB)))
    await provider.enter(provider.node.serve("frames", frames))
    await caller.run(caller.node.wait_for_service("frames"))
    answer = caller.run(caller.node.call("file", bytes(MIB), timeout=60))
    stream = caller.run(read())
    await asyncio.sleep(0.5)
    assert not answer.done()
    await interrupt(world, mesh.members[victim], fault)
    assert len(await answer) == 6 * MIB
    assert await stream == list(range(20))
    assert not mesh.exits_among_members()


@pytest.mark.parametrize(("count", "size"), [(20_000, 4), (6, MIB)])
@pytest.mark.parametrize("fault", ["move", "reset"])
@simulated
async def test_whispers_in_both_directions_arrive_once_and_in_order(world, fault, count, size):
    mesh, one, other = await pair(world, "link", 2 * MIB)

    async def send(member, peer):
        for number in range(count):
            await member.node.whisper(peer.name, number.to_bytes(4).ljust(size))

    async def receive(member):
        numbers = []
        async for event in member.node.events():
            if isinstance(event, Whisper):
                numbers.append(int.from_bytes(event.frames[0][:4]))
                if len(numbers) == count:
                    break
        return numbers

    receiving = [member.run(receive(member)) for member in mesh.members]
    await asyncio.sleep(0.1)
    one.run(send(one, other))
    other.run(send(other, one))
    await asyncio.sleep(0.2)
    await interrupt(world, one, fault)
    async with asyncio.timeout(60):
        assert await asyncio.gather(*receiving) == [list(range(count))] * 2
    assert not mesh.exits


@simulated
async def test_whispers_wait_before_their_retransmission_would_look_like_a_gap(world):
    """The receiver has all whispers, but its acknowledgements are lost until the connection breaks."""
    mesh = await Mesh(world, "link", evasive=30, expired=60).start(2)
    await mesh.call_each_other()
    sender, receiver = mesh.members
    count = 35_000  # A duplicate is recognized only 32,768 numbers back.
    numbers = []

    async def send():
        for number in range(count):
            await sender.node.whisper(receiver.name, number.to_bytes(4))

    async def receive():
        async for event in receiver.node.events():
            if not isinstance(event, Whisper):
                continue
            numbers.append(int.from_bytes(event.frames[0]))

    receiver.run(receive())
    with world.drop(
        lambda packet, _to: packet.sender is receiver.host and packet.protocol is TCP and packet.data
    ):
        sender.run(send())
        await asyncio.sleep(2)
        sender.host.reset_connections()
    await asyncio.sleep(20)
    assert not mesh.exits
    assert numbers == list(range(count))


@pytest.mark.parametrize(
    ("history", "first_call_within"), [(100_000, 45), (600_000, 10)], ids=["short session", "long session"]
)
@simulated
async def test_a_slow_relayed_path_recovers_from_repeating_acknowledged_messages(
    world, history, first_call_within
):
    mesh, caller, provider = await pair(world, "nat", 12 * MIB)
    for _ in range(history // 10_000):
        await caller.run(caller.node.call(provider.name, bytes(10_000)))
    await asyncio.sleep(2)
    provider.host.interface.bandwidth = 200_000 // 8
    provider.host.reset_connections()
    await caller.run(caller.node.call(provider.name, 7, timeout=first_call_within))
    for _ in range(5):
        await asyncio.sleep(10)
        await caller.run(caller.node.call(provider.name, 7, timeout=5))
    assert not mesh.exits_among_members()


@simulated
async def test_a_short_session_resumes_after_a_sleep_although_it_was_repeated_before(world):
    """The provider drops the sleeping caller, and accepts its new messages only behind the repeated HELLO."""
    mesh, caller, provider = await pair(world, "nat", 12 * MIB)
    await caller.run(caller.node.call(provider.name, bytes(100_000)))
    await asyncio.sleep(2)
    caller.host.reset_connections()
    await asyncio.sleep(20)
    caller.stop()
    with world.drop(lambda packet, to: caller.host in (packet.sender, to)):
        await asyncio.sleep(25)
    assert [report.observer for report in mesh.exits_among_members()] == [provider.name]
    caller.resume()
    assert await caller.run(caller.node.call(provider.name, 7, timeout=15)) == 7


@simulated
async def test_a_short_session_resumes_after_each_sleep_although_whispers_wait_for_the_connection(world):
    """The reply to the first PING on a new connection does not acknowledge the whispers behind that PING."""
    mesh, sender, receiver = await pair(world, "nat", 12 * MIB)
    await sender.run(sender.node.call(receiver.name, bytes(100_000)))
    numbers = []

    async def send():
        for number in range(10):
            await sender.node.whisper(receiver.name, bytes([number]))
            await asyncio.sleep(0.3)

    async def receive():
        async for event in receiver.node.events():
            if not isinstance(event, Whisper):
                continue
            numbers.append(event.frames[0][0])

    receiver.run(receive())
    for _ in range(3):
        await asyncio.sleep(10)
        sender.stop()
        with world.drop(lambda packet, to: sender.host in (packet.sender, to)):
            await asyncio.sleep(25)
        sender.resume()
        await sender.run(send())
    await asyncio.sleep(10)
    assert [report.observer for report in mesh.exits_among_members()].count(receiver.name) == 3
    assert numbers == list(range(10)) * 3
