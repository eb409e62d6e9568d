"""A program that ends normally delivers its backlog. Any other end is quick."""

import asyncio
import signal
from contextlib import suppress
from functools import partial

import pytest

import covey
from tests.simulation import simulated
from tests.simulation.cameras import Listener
from tests.simulation.meshes import meet, two_sites

pytestmark = pytest.mark.integration

WAYS = ["publish", "whisper", "shout"]


async def start(world, bandwidth, **options):
    """Return a camera behind a slow link, a desk, and the list of the messages that reach the desk."""
    lan = world.link()
    camera, desk = [await world.host(name, lan).start_node(name) for name in ("camera", "desk")]
    camera.host.interface.bandwidth = bandwidth
    return camera, desk, await listen(camera, desk, **options)


async def listen(camera, desk, pattern="image", *, connects=True, **options):
    received = (await Listener.start(desk, pattern, **options)).messages

    async def read_events():
        await desk.node.join("images")
        async for event in desk.node.events():
            if isinstance(event, covey.Whisper | covey.Shout):
                received.append(event)

    desk.run(read_events())
    if connects:
        await camera.run(camera.node.wait_subscribed("image"))
    await asyncio.sleep(3)
    return received


async def send_and_leave(camera, desk, way, count, size, error=None):
    """Return the seconds that leaving takes."""
    node = camera.node

    async def run():
        for _ in range(count):
            await getattr(node, way)(
                {"publish": "image", "whisper": desk.node.uuid, "shout": "images"}[way], bytes(size)
            )
        began = asyncio.get_running_loop().time()
        await node.__aexit__(type(error) if error else None, error, None)
        return asyncio.get_running_loop().time() - began

    seconds = await camera.run(run())
    camera.kill()
    return seconds


@pytest.mark.parametrize(("bandwidth", "size"), [(2_500_000, 200_000), (100_000, 20_000)])
@pytest.mark.parametrize("way", WAYS)
@simulated
async def test_a_normal_end_delivers_the_backlog_and_says_whom_it_waits_for(
    world, caplog, way, bandwidth, size
):
    camera, desk, received = await start(world, bandwidth)
    await send_and_leave(camera, desk, way, 60, size)
    camera.host.unplug()  # A container takes its kernel's buffers with it.
    await asyncio.sleep(1)
    assert len(received) == 60
    assert caplog.text.count("leaving: waiting for 'desk'") == 1


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("mishap", ["computes", "reset"])
@simulated
async def test_the_wait_outlasts_a_busy_receiver_and_a_broken_connection(world, way, mishap):
    camera, desk, received = await start(world, 2_500_000)

    async def disturb():
        for _ in range(3):
            await asyncio.sleep(1)
            if mishap == "reset":
                desk.host.reset_connections()
            else:
                desk.block(4)
            await asyncio.sleep(4)

    disturbing = asyncio.create_task(disturb())
    await send_and_leave(camera, desk, way, 100, 200_000)
    await disturbing
    assert len(received) == 100


@pytest.mark.parametrize(("count", "size", "seconds"), [(2500, 200, 0.002), (2500, 200, 0.02)])
@pytest.mark.parametrize("way", ["whisper", "shout"])
@simulated
async def test_a_busy_receiver_reads_all_that_a_departed_sender_has_sent(world, way, count, size, seconds):
    camera, desk, received = await start(world, 100_000_000)

    async def work():
        async for event in desk.node.events():
            if isinstance(event, covey.Whisper | covey.Shout):
                desk.block(seconds)

    desk.run(work())
    await send_and_leave(camera, desk, way, count, size)
    await asyncio.sleep(count * seconds + 5)
    assert len(received) == count
    assert not desk.node.peers()


async def start_unconnected(world, pattern):
    """Like `start`, but the two have exchanged nothing yet."""
    lan = world.link()
    camera, desk = [await world.host(name, lan).start_node(name) for name in ("camera", "desk")]
    return camera, desk, await listen(camera, desk, pattern, connects=False)


@pytest.mark.parametrize(("before", "after"), [(0.1, 2.5), (10, 2.5)])
@pytest.mark.parametrize("way", WAYS)
@simulated
async def test_a_first_message_reaches_a_receiver_that_computes(world, way, before, after):
    camera, desk, received = await start_unconnected(world, "image")
    desk.block(before + after)
    await asyncio.sleep(before)
    await send_and_leave(camera, desk, way, 1, 10)
    await asyncio.sleep(5)
    assert len(received) == 1


@pytest.mark.parametrize(
    ("way", "pattern", "error", "limit"),
    [
        ("publish", "sound", None, 1.5),
        ("publish", "image", None, 63),
        ("publish", "image", RuntimeError(), 1.5),
        ("whisper", "image", None, 63),
        ("whisper", "image", RuntimeError(), 1.5),
    ],
)
@simulated
async def test_a_first_message_waits_for_a_stopped_peer_only_after_a_normal_end(
    world, way, pattern, error, limit
):
    camera, desk, _ = await start_unconnected(world, pattern)
    desk.stop()
    assert limit - 3 < await send_and_leave(camera, desk, way, 1, 10, error) < limit


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("is_uplink_slow", [True, False])
@simulated
async def test_the_backlog_passes_a_relay(world, way, is_uplink_slow):
    mesh = await meet(world, *two_sites(world))
    camera, desk = mesh.members[-2:]
    received = await listen(camera, desk)
    (camera if is_uplink_slow else desk).host.interface.bandwidth = 500_000
    await send_and_leave(camera, desk, way, 60, 100_000)
    await asyncio.sleep(15)
    assert len(received) == 60


@simulated
async def test_a_connection_that_keeps_breaking_is_given_up(world):
    camera, desk, _ = await start(world, 250_000)
    leaving = asyncio.create_task(send_and_leave(camera, desk, "whisper", 1, 10_000_000))
    for _ in range(8):
        await asyncio.sleep(3)
        desk.host.reset_connections()
    assert leaving.done()


@simulated
async def test_the_backlog_of_a_multicast_feed_is_delivered(world):
    lan = world.link()
    camera = await world.host("camera", lan).start_node(multicast=True)
    camera.host.interface.bandwidth = 2_500_000
    desks = [await world.host(f"desk{number}", lan).start_node() for number in range(3)]
    lists = [await listen(camera, desk) for desk in desks]
    for _ in range(100):
        await camera.run(camera.node.publish("image", bytes(10_000)))
        await asyncio.sleep(0.01)
    assert camera.node.statistics().multicast_subscribers == 3
    await send_and_leave(camera, desks[0], "publish", 100, 200_000)
    await asyncio.sleep(1)
    assert [*map(len, lists)] == [200] * 3


@pytest.mark.parametrize("error", [RuntimeError(), SystemExit(143), KeyboardInterrupt()], ids=repr)
@pytest.mark.parametrize("way", WAYS)
@simulated
async def test_any_other_end_does_not_wait(world, way, error):
    camera, desk, _ = await start(world, 250_000)
    assert await send_and_leave(camera, desk, way, 100, 100_000, error) < 2.5


@pytest.mark.parametrize("options", [{"latest": True}, {"max_age": 60}], ids=str)
@simulated
async def test_a_viewer_is_not_waited_for(world, options):
    camera, desk, _ = await start(world, 250_000, **options)
    assert await send_and_leave(camera, desk, "publish", 10, 2_000_000) < 2.5


@pytest.mark.parametrize(("size", "limit"), [(10, 1.5), (200_000, 9)])
@pytest.mark.parametrize("mishap", ["stop", "unplug"])
@pytest.mark.parametrize("way", WAYS)
@simulated
async def test_a_receiver_without_progress_is_given_up(world, way, mishap, size, limit):
    camera, desk, _ = await start(world, 100_000_000)
    await camera.run(camera.node.whisper(desk.node.uuid, b"opens the connection"))
    await asyncio.sleep(1)
    desk.stop() if mishap == "stop" else desk.host.unplug()
    if mishap == "unplug" and way != "publish":
        limit = max(limit, 5)  # Even small whispers are waited for until the peer counts as dead.
    if mishap == "stop" and size > 10:
        limit = 63  # Its kernel cannot take the backlog, and it counts as dead only after a minute.
    assert await send_and_leave(camera, desk, way, 60, size) < limit


@pytest.mark.parametrize(
    ("way", "wait", "signals_at", "is_delivered"),
    [
        *[(way, False, [3], False) for way in WAYS],
        ("publish", True, [3], True),
        ("publish", True, [3, 3.01], True),  # `timeout` signals the process, and then its group.
        ("publish", True, [3, 4], False),
    ],
)
@pytest.mark.parametrize("seed", [0, 2, 4])  # With some seeds, the last frame overfills the kernel's buffer.
@simulated
async def test_a_signal_gives_up_plain_messages_and_a_second_one_all(
    world, seed, way, wait, signals_at, is_delivered
):
    camera, desk, received = await start(world, 100_000)
    if wait:
        camera.node.publish = partial(camera.node.publish, wait=True)
    handled = []

    def handle(number, _):
        handled.append(number)

    previous = signal.signal(signal.SIGTERM, handle)
    try:
        for delay in signals_at:
            asyncio.get_running_loop().call_later(delay, signal.raise_signal, signal.SIGTERM)
        seconds = await send_and_leave(camera, desk, way, 100, 20_000)
        assert signal.getsignal(signal.SIGTERM) is handle
    finally:
        signal.signal(signal.SIGTERM, previous)
    await asyncio.sleep(1)
    assert len(handled) == len(signals_at)
    assert (len(received) == 100) == is_delivered
    assert is_delivered or seconds < signals_at[-1] + 2


@pytest.mark.parametrize("cancels", [False, True])
@simulated
async def test_a_second_signal_is_asked_for_only_if_the_wait_goes_on(world, caplog, cancels):
    camera, _, _ = await start(world, 100_000)

    async def run():
        for _ in range(100):
            await camera.node.publish("image", bytes(20_000), wait=True)
        task = asyncio.current_task()
        signal.signal(signal.SIGTERM, lambda *_: cancels and task.cancel())
        asyncio.get_running_loop().call_later(3, signal.raise_signal, signal.SIGTERM)
        with suppress(asyncio.CancelledError):
            await camera.node.__aexit__(None, None, None)

    previous = signal.getsignal(signal.SIGTERM)
    try:
        await camera.run(run())
    finally:
        signal.signal(signal.SIGTERM, previous)
    await asyncio.sleep(1)
    camera.kill()
    assert ("another Ctrl-C gives them up" in caplog.text) != cancels
