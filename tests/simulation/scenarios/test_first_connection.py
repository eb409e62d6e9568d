"""Changes and goodbyes travel by datagram, and may be faster than the messages that wait for a first connection."""

import asyncio

import pytest

from covey.mesh import Exited, Joined, Left, Offered, Shout, Whisper
from covey.security.secret import Secret
from tests.simulation import TCP, UDP, simulated

pytestmark = pytest.mark.integration
both_modes = pytest.mark.parametrize(
    "options", [{"trust": "open"}, {"secret": Secret.generate()}], ids=["open", "secret"]
)


async def start_pair(world, options):
    """Return two unconnected members of the group `chat`, and the types of the second one's further events."""
    lan = world.link()
    sender, receiver = [await world.host(name, lan).start_node(**options) for name in ("sender", "receiver")]
    seen = []

    async def collect():
        async for event in receiver.node.events():
            seen.append(type(event))  # noqa: PERF401 - it is read meanwhile

    receiver.run(collect())
    for process in (sender, receiver):
        await process.run(process.node.join("chat"))
    await asyncio.sleep(3)
    seen.clear()
    return sender, receiver, seen


async def leave(node):
    await node.leave("chat")


async def join(node):
    await node.join("other")


async def offer(node):
    async with node.serve("echo", lambda value: value):
        await asyncio.Event().wait()


@both_modes
@pytest.mark.parametrize(("change", "event"), [(leave, Left), (join, Joined), (offer, Offered)])
@simulated
async def test_a_change_is_reported_once_and_after_the_first_message(world, options, change, event):
    sender, _, seen = await start_pair(world, options)

    async def shout_and_change():
        await sender.node.shout("chat", b"hello")
        await change(sender.node)

    # The link's jitter would otherwise reorder datagrams that are sent in the same instant.
    world.delay(0.001, lambda packet, _: packet.is_broadcast or packet.is_multicast)
    with world.delay(0.05, lambda packet, _: packet.protocol == TCP):
        sender.run(shout_and_change())
        await asyncio.sleep(5)
    assert seen == [Shout, event]


@simulated
async def test_a_message_precedes_the_last_left_even_if_the_announcement_overtakes_it(world):
    sender, receiver, seen = await start_pair(world, {})

    async def shout_and_leave():
        await sender.node.shout("chat", b"hello")
        await sender.node.leave("chat")

    with world.drop(
        lambda packet, _: packet.protocol == UDP and packet.destination[0] == receiver.host.address
    ):
        await sender.run(shout_and_leave())
        await asyncio.sleep(0.5)
    assert seen[-2:] == [Shout, Left]
    assert seen[:-2] in ([], [Left, Joined])


@both_modes
@simulated
async def test_a_first_message_is_delivered_although_its_sender_exits_at_once(world, options):
    sender, receiver, seen = await start_pair(world, options)

    async def whisper_and_exit():
        await sender.node.whisper(receiver.node.uuid, b"hello")
        await sender.node.__aexit__(None, None, None)

    with world.delay(0.05, lambda packet, _: packet.protocol == TCP):
        sender.run(whisper_and_exit())
        await asyncio.sleep(5)
    assert seen == [Whisper, Exited]
