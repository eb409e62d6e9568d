"""No subscriber does worse with multicast than without. `fan_out.py` runs further seeds."""

import asyncio

import pytest

from tests.simulation import simulated
from tests.simulation.fan_out import Scenario, Stream, Subscriber, compare, generate, run

pytestmark = pytest.mark.integration

FAST = Subscriber()
FRAMES = Stream(size=200_000, interval=0.15, count=20)


def check(streams, subscribers, **options):
    """Assert the rule, and return the run with multicast."""
    tested, faults = compare(Scenario(tuple(streams), tuple(subscribers), **options))
    assert not faults
    return tested


@pytest.fixture
def log(caplog):
    caplog.set_level("INFO", "covey.mesh.topics.multicast")
    return caplog


@pytest.mark.parametrize("seed", range(8))
def test_no_subscriber_does_worse_in_a_generated_scenario(seed):
    assert not compare(generate(seed, max_bytes=2_000_000))[1]


@pytest.mark.parametrize("seed", [305, 402, 423, 430, 674])
def test_no_subscriber_does_worse_in_a_scenario_that_has_failed_before(seed):
    assert not compare(generate(seed))[1]


@pytest.mark.parametrize("size", [70_000, 300_000])
def test_no_frame_waits_for_a_publisher_that_computes_for_a_second(size, log):
    check([Stream(size=size, interval=1, count=4, computes=True)], [FAST] * 4, uplink=1000)
    assert "this program blocks its event loop" in log.text


def test_a_burst_is_sent_once_and_completely():
    assert check([Stream(size=65_536, count=1, burst=40)], [FAST] * 4, uplink=20).copies < 1.2


def test_a_feed_lasts_until_its_queue_is_empty():
    scenario = Scenario((Stream(size=1_500_000, count=1),), (FAST,) * 4, uplink=1)
    assert run(scenario, multicast=True).copies < 1.1


@pytest.mark.parametrize(
    "odd",
    [
        Subscriber(port=5),
        Subscriber(port=5, is_root=True),
        Subscriber(stall=(-0.5, 5)),
        Subscriber(stall=(1, 5)),
    ],
    ids=["slow", "slow with large buffers", "stopped before", "stopped later"],
)
def test_a_subscriber_that_cannot_keep_up_adds_only_its_own_copy(odd):
    tested = check([FRAMES], [odd, *[FAST] * 4])
    assert tested.members == 4
    assert tested.copies < 2.2


def test_a_majority_on_slow_ports_does_not_set_the_pace():
    slow = [Subscriber(port=port) for port in (5, 10, 10)]
    check([Stream(size=300_000, interval=0.2, count=8)], [FAST, FAST, *slow], uplink=1000)


def test_a_subscriber_returns_when_it_keeps_up_again():
    assert check([Stream(count=120)], [Subscriber(stall=(0.5, 2)), *[FAST] * 3]).members == 4


def test_slow_latest_subscribers_do_not_set_the_frame_rate():
    detector, display = Subscriber(latest=True, work=0.25), Subscriber(latest=True)
    tested = check([Stream(size=200_000, interval=0.1, count=25)], [display, *[detector] * 3], uplink=1000)
    assert tested.outcomes[0].received == 25


def test_a_feed_gives_up_if_the_publisher_blocks_and_names_the_remedy(log):
    tested = check([Stream(size=500_000, interval=0.1, count=12, computes=True)], [FAST] * 4, uplink=1000)
    assert tested.members == 0
    assert "this program blocks its event loop" in log.text
    assert "net.core.rmem_max" in log.text


def test_no_feed_is_offered_again_while_the_publisher_blocks_in_step_with_the_reviews(log):
    log.set_level("DEBUG", "covey.mesh.topics.multicast")
    stream = Stream(size=300_000, interval=0.25, count=14, computes=True)
    run(Scenario((stream,), (FAST,) * 4, uplink=1000), multicast=True)
    assert log.text.count("this program blocks its event loop") == 4
    assert log.text.count("enters a feed") <= 8  # It may resume after the last message.


def test_overlapping_topics_share_a_feed(log):
    streams = [Stream("t/a", 11_000), Stream("t/b", 10_000)]
    assert check(streams, [Subscriber("t/a"), *[FAST] * 5]).copies < 1.7
    assert "goes by TCP" not in log.text


def test_the_log_names_a_topic_that_bypasses_the_feed(log):
    check([Stream("t/a", 20_000), Stream("t/b", 500)], [Subscriber("t/a"), *[FAST] * 4])
    assert log.text.count("topic 't/b' goes by TCP to 4 subscribers") == 1


async def start_stream(world, hosts):
    """Return a publisher and its task, the processes of its feed's members, and what each has received."""
    publisher = await world.host("publisher", hosts[0].interface.link).start_node()
    processes = [await host.start_node(f"s{index}") for index, host in enumerate(hosts)]
    received = [[] for _ in hosts]

    async def read(node, messages):
        async with node.subscribe("t") as subscription:
            async for message in subscription:
                messages.append(message)

    async def publish():
        while True:
            await publisher.node.publish("t", bytes(3000))
            await asyncio.sleep(0.02)

    for process, messages in zip(processes, received, strict=True):
        process.run(read(process.node, messages))
    stream = publisher.run(publish())
    await asyncio.sleep(3)
    assert publisher.node.statistics().multicast_subscribers == len(hosts)
    return publisher, stream, processes, received


@pytest.mark.parametrize("seconds", [0.5, 3])
@simulated
async def test_a_departing_publisher_counts_what_a_cut_off_member_lacks(world, seconds):
    link = world.link()
    publisher, stream, processes, received = await start_stream(
        world, [world.host(name, link) for name in "abcd"]
    )
    processes[0].host.interface.loss = 1
    await asyncio.sleep(seconds)
    stream.cancel()
    await publisher.exit()
    lacking = len(received[1]) - len(received[0])
    # The member had not reported the messages of its last half second yet.
    assert lacking <= publisher.node.statistics().publish_dropped <= lacking + 30


@simulated
async def test_a_moved_publisher_is_no_forger_if_its_datagrams_are_late(world):
    link = world.link()
    publisher, _, processes, _ = await start_stream(world, [world.host(name, link) for name in "abcd"])
    old = publisher.host.address
    world.delay(
        0.2, lambda packet, _: packet.is_multicast and packet.source[0] == old and len(packet.data) < 1000
    )
    await asyncio.sleep(0.5)
    publisher.host.interface.change_address()
    await asyncio.sleep(3)
    assert not any(process.node.statistics().offences for process in processes)


def test_a_link_that_copies_have_filled_recovers_without_loss():
    cut = Subscriber(cut=(-1, 1))
    tested = check([Stream(size=70_000, interval=0.1, count=50)], [cut] * 5, uplink=20)
    assert tested.members == 5
