"""No subscriber does worse with multicast than without. `fan_out.py` runs further seeds."""

import asyncio
import sys
import time
from dataclasses import replace
from types import ModuleType
from unittest.mock import Mock

import pytest

from covey.mesh.topics.multicast.wire import Report
from tests.simulation import TCP, simulated
from tests.simulation.explorer.security import SharedSecret
from tests.simulation.fan_out import MBIT, Scenario, Stream, Subscriber, camera, compare, generate, run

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


@pytest.mark.parametrize("seed", range(4))
def test_no_subscriber_does_worse_in_a_generated_scenario(seed):
    assert not compare(generate(seed, max_bytes=2_000_000))[1]


FAILED_BEFORE = [
    305, 402, 423, 430, 674, 700, 5251, 20222, 20246, 40045, 40046, 50156, 83082, 91015, 91016, 130120, 130151, 131081,
    131160, 140177, 140452, 141073, 910045, 910241, 920008, 920049, 920199, 1051198,
]  # fmt: skip


@pytest.mark.parametrize("seed", FAILED_BEFORE)
def test_no_subscriber_does_worse_in_a_scenario_that_has_failed_before(seed):
    assert not compare(generate(seed))[1]


@pytest.mark.parametrize("seed", [2050, 3008])
def test_latest_subscribers_get_fresh_messages_from_a_full_link(seed):
    assert not compare(generate(seed, max_bytes=1_000_000))[1]


def test_a_lossy_member_does_not_make_the_others_look_slow_on_a_full_link(log):
    viewers = [Subscriber(latest=True, is_root=True, loss=loss) for loss in (0.05, 0, 0, 0, 0, 0)]
    viewers.append(Subscriber(latest=True, multicast=False))
    assert check([Stream(size=30_000, interval=0.004, count=300)], viewers, uplink=20).members >= 5
    assert "slower" not in log.text


def test_a_loss_at_the_end_of_a_message_is_repaired_before_the_next_one_replaces_it():
    viewers = (Subscriber(latest=True, loss=0.05),) * 4
    tested = run(Scenario((Stream(size=1000, interval=0.02, count=100),), viewers), multicast=True)
    assert tested.members == 4
    assert sum(outcome.received for outcome in tested.outcomes) >= 395  # About 20 are lost.


def test_a_latest_subscriber_leaves_a_feed_whose_repairs_come_after_newer_messages(log):
    viewers = [Subscriber(latest=True, loss=loss) for loss in (0.1, 0, 0, 0)]
    assert check([Stream(size=8000, interval=0.02, count=100, computes=True)], viewers).members >= 3
    assert "it loses too many datagrams" in log.text


def test_a_latest_subscriber_enters_a_feed_only_when_multicast_has_reached_it(log):
    log.set_level("DEBUG", "covey.mesh.topics.multicast")
    viewers = [Subscriber(latest=True, cut=cut) for cut in ((-1, 99), None, None, None)]
    check([Stream(size=150_000, interval=0.04, count=20)], viewers, uplink=20)
    assert log.text.count("enters a feed") == 3


def test_a_new_feed_keeps_its_group_while_its_members_have_backlogs(log):
    streams = Stream(size=65_536, interval=0.1, count=15), Stream("t/b", 500_000, count=1)
    run(Scenario(streams, (*[Subscriber("t/a")] * 2, *[FAST] * 4), uplink=10), multicast=True)
    assert "multicast does not reach it" not in log.text


def test_a_slow_latest_subscriber_gets_no_outdated_frame_when_it_leaves_a_feed():
    viewers = [Subscriber(latest=True, port=port) for port in (5, 1000, 1000, 1000)]
    check([Stream(size=500_000, interval=0.25, count=4)], viewers)


def test_a_large_message_does_not_cross_the_port_of_a_joining_subscriber_twice():
    streams = [Stream(size=200, interval=0.03, count=60), Stream("t/b", 500_000, count=1, start=1.3)]
    check(streams, [Subscriber(port=5, joins_at=1.215), *[FAST] * 4])


def test_a_running_feed_ends_when_the_publisher_begins_to_block(log):
    streams = [Stream(size=200, interval=0.25, count=10, start=0.3, computes=True), Stream("t/b", count=5)]
    assert check(streams, [Subscriber(loss=0.05), *[FAST] * 3]).members == 0
    assert "this program blocks its event loop" in log.text


@pytest.mark.parametrize("size", [70_000, 300_000])
def test_no_frame_waits_for_a_publisher_that_computes_for_a_second(size, log):
    check([Stream(size=size, interval=1, count=4, computes=True)], [FAST] * 4, uplink=1000)
    assert "this program blocks its event loop" in log.text


def test_a_subscriber_that_answers_its_first_offer_late_is_admitted():
    starting = Subscriber(stall=(0, 0.8))
    assert check([Stream(size=1024, interval=0.01, count=120)], [starting, *[FAST] * 4]).members == 5


def test_a_burst_is_sent_once_and_completely():
    assert check([Stream(size=65_536, count=1, burst=40)], [FAST] * 4, uplink=20).copies < 1.2


def test_a_megabyte_needs_about_one_report_with_small_socket_buffers(monkeypatch):
    decode = Mock(wraps=Report.decode)
    monkeypatch.setattr(Report, "decode", decode)
    tested = run(
        Scenario((Stream(size=1_000_000, interval=0.1, count=12),), (FAST,) * 4, 1000), multicast=True
    )
    assert tested.members == 4
    assert tested.copies < 1.3
    assert decode.call_count < 4 * 30  # With one socket, each member sends about 50.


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


@pytest.mark.parametrize(("size", "interval", "seed"), [(30_000, 0.0218, 39), (150_000, 0.1714, 157)])
def test_a_new_feed_does_not_flood_a_slow_port_that_a_full_link_has_hidden(size, interval, seed):
    stream = Stream(size=size, interval=interval, count=3_000_000 // size)
    check([stream], [Subscriber(port=5), *[FAST] * 4], uplink=20, seed=seed, starts_cold=True)


def test_a_feed_does_not_give_up_because_of_what_is_resent_to_a_former_member():
    subscribers = [Subscriber(port=5), *[FAST] * 4, *[Subscriber(multicast=False)] * 2]
    check([Stream(size=65_536, interval=0.075, count=45)], subscribers, uplink=20, seed=41)


def test_a_majority_on_slow_ports_does_not_set_the_pace():
    slow = [Subscriber(port=port) for port in (5, 10, 10)]
    check([Stream(size=300_000, interval=0.2, count=8)], [FAST, FAST, *slow], uplink=1000)


def test_a_subscriber_returns_when_it_keeps_up_again():
    assert check([Stream(count=120)], [Subscriber(stall=(0.5, 2)), *[FAST] * 3]).members == 4


def test_slow_latest_subscribers_do_not_set_the_frame_rate():
    detector, display = Subscriber(latest=True, work=0.25), Subscriber(latest=True)
    tested = check([Stream(size=200_000, interval=0.1, count=25)], [display, *[detector] * 3], uplink=1000)
    assert tested.outcomes[0].received == 25


def test_a_latest_subscriber_does_not_wait_for_a_frame_that_a_slower_one_holds_up():
    detectors = [Subscriber(latest=True, work=work) for work in (0, 0.04, 0.06, 0.1, 0.15, 0.19)]
    check([Stream(size=300_000, interval=0.033, count=240)], detectors, uplink=1000)


def test_a_latest_subscriber_leaves_a_fast_feed_only_for_a_long_or_repeated_stall():
    def members(**traits):
        viewers = [Subscriber(latest=True, **traits), *[Subscriber(latest=True)] * 3]
        return check([Stream(size=30_000, interval=0.002, count=300)], viewers, uplink=1000).members

    assert members(stall=(0.3, 0.33)) == 4
    assert members(stall=(0.3, 0.33), stall_every=0.12) == 3
    assert members(stall=(0.3, 0.4)) == 3


def test_latest_subscribers_that_each_stall_once_stay_in_a_fast_feed():
    viewers = [Subscriber(latest=True, stall=(at, at + 0.035)) for at in (0.3, 0.45, 0.6, 0.75)]
    assert check([Stream(size=30_000, interval=0.002, count=450)], viewers, uplink=200).members == 4


@pytest.mark.parametrize("is_root", [False, True])
def test_latest_subscribers_that_compute_keep_their_frame_rates_on_a_busy_link(is_root):
    scenario = camera(10)
    check(scenario.streams, [replace(one, is_root=is_root) for one in scenario.subscribers], seed=10)


@pytest.mark.parametrize("starved", [1, 4])
def test_starved_latest_subscribers_do_not_make_a_feed_queue_what_the_link_cannot_carry(starved):
    viewers = [Subscriber(latest=True)] * 4
    for index in range(starved):
        viewers[index] = replace(viewers[index], stall=(0.5 + index / 10, 0.65 + index / 10), stall_every=0.4)
    assert check([Stream(size=150_000, interval=0.02, count=125)], viewers, uplink=20).members == 4


def test_a_feed_gives_up_if_the_publisher_blocks_and_names_the_remedy(log):
    tested = check([Stream(size=1_100_000, interval=0.1, count=6, computes=True)], [FAST] * 4, uplink=1000)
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


def test_the_key_of_a_new_feed_does_not_wait_behind_a_topic_that_bypasses_it(log):
    streams = [Stream(size=500_000, interval=0.1, count=3), Stream("t/b", 8000, interval=0.01, count=120)]
    check(streams, [Subscriber("t/a"), *[FAST] * 4], uplink=20)
    assert "their backlog would hold up multicast" in log.text


def test_the_first_repair_does_not_wait_behind_a_burst_that_bypasses_the_feed():
    streams = [
        Stream(size=25_000, interval=0.1, count=30),
        Stream("t/b", 20_000, count=1, burst=50, start=2.001),
    ]
    tested = check(streams, [Subscriber("t/a"), Subscriber(cut=(1.99, 2.02)), *[FAST] * 3], uplink=20)
    assert tested.outcomes[1].arrival("t/a", 20) < 2.5  # The comparison allows 2 s after a cut.


def test_members_return_although_their_other_topics_make_them_lag(log):
    streams = [Stream(size=50_000, count=90), Stream("t/b", 500_000, interval=1, count=4, start=1.001)]
    assert check(streams, [*[Subscriber("t/a")] * 4, FAST, FAST]).members == 6
    assert "would hold up multicast" in log.text


def test_large_messages_may_bypass_a_feed_on_a_fast_link_with_some_loss(log):
    streams = [Stream(size=300_000, interval=0.1, count=15), Stream("t/b", 200_000, interval=0.5, count=3)]
    assert check(streams, [Subscriber("t/a"), *[Subscriber(loss=0.002)] * 4], uplink=1000).members == 5
    assert "would hold up multicast" not in log.text


def test_the_log_does_not_repeat_reasons_that_alternate_on_a_full_link(log):
    run(generate(6047), multicast=True)
    assert len(log.messages) == len(set(log.messages)) > 5


class Studio:
    """A publisher, and four processes that get its topic "t" from a feed."""

    published = 0

    async def start(self, world, options=lambda name: {}, members=4):
        link = world.link()
        self.publisher, *self.viewers = [
            await world.host(name, link).start_node(**options(name)) for name in ("publisher", *"abcd")
        ]
        self.subscriptions = [await one.enter(one.call(one.node.subscribe, "t")) for one in self.viewers]
        self.received = [[] for _ in self.viewers]
        for viewer, subscription, messages in zip(
            self.viewers, self.subscriptions, self.received, strict=True
        ):
            viewer.run(self._read(subscription, messages))
        self.stream = self.publisher.run(self._stream())
        await asyncio.sleep(2)
        assert self.publisher.node.statistics().multicast_subscribers == members
        return self

    async def _read(self, subscription, messages):
        async for message in subscription:
            messages.append(message)

    async def _stream(self):
        while True:
            await self._publish(1, 3000)
            await asyncio.sleep(0.04)

    async def _publish(self, count, size, **options):
        for _ in range(count):
            self.published += 1
            await self.publisher.node.publish("t", bytes(size), **options)

    async def burst(self, count, size, **options):
        """End the stream with these messages."""
        self.stream.cancel()
        await self.publisher.run(self._publish(count, size, **options))

    def missed(self):
        """Check that each subscriber has received or counted every message, and return how many each has missed."""
        missed = [subscription.missed for subscription in self.subscriptions]
        received = [sum(message.topic == "t" for message in messages) for messages in self.received]
        assert received == [self.published - count for count in missed]
        return missed


@pytest.mark.parametrize("seconds", [0.5, 3])
@simulated
async def test_a_departing_publisher_counts_what_a_cut_off_member_lacks(world, seconds):
    studio = await Studio().start(world)
    studio.viewers[0].host.interface.loss = 1
    await asyncio.sleep(seconds)
    studio.stream.cancel()
    await studio.publisher.exit()
    lacking = len(studio.received[1]) - len(studio.received[0])
    # The member had not reported the messages of its last half second yet.
    assert lacking <= studio.publisher.node.statistics().publish_dropped <= lacking + 15


@pytest.mark.parametrize("wait", [False, True])
@simulated
async def test_a_publisher_that_leaves_on_a_slow_link_delivers_or_counts_everything(world, wait):
    studio = await Studio().start(world)
    studio.publisher.host.interface.bandwidth = 10 * MBIT
    await studio.burst(20 if wait else 100, 100_000, wait=wait)
    await studio.publisher.exit()
    await asyncio.sleep(5)
    assert all(studio.missed()) != wait
    assert sum(studio.missed()) == studio.publisher.node.statistics().publish_dropped


@simulated
async def test_a_publisher_that_leaves_waits_for_connections_that_take_turns_on_a_slow_link(world):
    studio = await Studio().start(world, lambda name: {"multicast": False}, members=0)
    studio.publisher.host.interface.bandwidth = 10 * MBIT
    studio.publisher.host.interface.queue_size = 1_500_000
    await studio.burst(30, 100_000)
    await studio.publisher.exit()
    await asyncio.sleep(5)
    assert all(studio.missed())


@simulated
async def test_a_loss_report_counts_if_tcp_delivers_it_seconds_after_the_goodbye(world):
    studio = await Studio().start(world)
    publisher, port = studio.publisher, studio.publisher.node.topics_port
    publisher.host.interface.bandwidth = 10 * MBIT
    await studio.burst(30, 100_000)
    with world.drop(
        lambda packet, _: packet.protocol is TCP and packet.source == (publisher.host.address, port)
    ):
        await publisher.exit()
        await asyncio.sleep(4)
    await asyncio.sleep(10)
    assert all(studio.missed())


@simulated
async def test_a_subscriber_that_stalls_while_its_publisher_leaves_gets_or_counts_everything(world):
    studio = await Studio().start(world)
    studio.viewers[0].stop()
    await studio.burst(60, 50_000)
    await studio.publisher.exit()
    studio.viewers[0].resume()
    await asyncio.sleep(3)
    assert studio.missed()[1:] == [0, 0, 0]


@simulated
async def test_a_killed_publisher_leaves_a_count_of_the_gap_and_its_last_words(world):
    studio = await Studio().start(world)
    publisher, lone = studio.publisher, studio.viewers[0].host
    await studio.burst(0, 0)
    await asyncio.sleep(0.1)
    with (
        world.drop(lambda packet, host: host is lone and packet.is_multicast and len(packet.data) > 1400),
        world.drop(lambda packet, _: packet.sender is lone and packet.protocol is TCP and packet.data),
    ):
        for count, size in ((1, 20_000), (5, 100)):
            await studio.burst(count, size)
            await asyncio.sleep(0.01)
        await publisher.run(publisher.node.last_words("t/state", "lost"))
        await asyncio.sleep(0.01)
        publisher.kill()
    await asyncio.sleep(5)
    assert studio.missed() == [6, 0, 0, 0]
    assert [messages[-1].value for messages in studio.received] == ["lost"] * 4


@simulated
async def test_repairs_do_not_count_as_skips_if_only_another_topic_has_latest(world, log):
    studio = await Studio().start(world)
    viewer = studio.viewers[0]
    await viewer.enter(viewer.call(viewer.node.subscribe, "battery", latest=True))
    world.drop(
        lambda packet, host: host is viewer.host and packet.is_multicast and studio.published % 10 == 0
    )
    await asyncio.sleep(3)
    assert "it loses too many datagrams" not in log.text
    assert studio.publisher.node.statistics().multicast_subscribers == 4


@pytest.mark.parametrize("imports", [True, False])
@simulated
async def test_slow_imports_do_not_end_a_feed_as_other_blocking_calls_do(world, monkeypatch, imports):
    async def block():
        for number in range(10):
            if imports:
                monkeypatch.setitem(sys.modules, f"slow_{number}", ModuleType("slow"))
            time.sleep(0.3)  # noqa: ASYNC251 - that is the point
            await asyncio.sleep(0.301)

    publisher = (await Studio().start(world)).publisher
    await publisher.run(block())
    await asyncio.sleep(0.3)
    assert publisher.node.statistics().multicast_subscribers == (4 if imports else 0)


@simulated
async def test_a_feed_continues_while_the_secret_is_rotated(world, tmp_path):
    security = SharedSecret(tmp_path)

    def enroll(name):
        security.enroll(name, restricted=False)
        return security.credentials(name)

    studio = await Studio().start(world, enroll)
    security.rotate(["publisher"], 3)
    await asyncio.sleep(6)
    assert studio.publisher.node.statistics().multicast_subscribers == 4
    await studio.burst(1, 3000)
    await asyncio.sleep(1)
    assert not any(studio.missed())


@simulated
async def test_a_moved_publisher_is_no_forger_if_its_datagrams_are_late(world):
    studio = await Studio().start(world)
    old = studio.publisher.host.address
    world.delay(
        0.2, lambda packet, _: packet.is_multicast and packet.source[0] == old and len(packet.data) < 1000
    )
    await asyncio.sleep(0.5)
    studio.publisher.host.interface.change_address()
    await asyncio.sleep(3)
    assert not any(viewer.node.statistics().offences for viewer in studio.viewers)


@simulated
async def test_a_subscriber_behind_nat_never_joins_a_feed(world, log):
    studio = await Studio().start(world, lambda name: {"gossip_bind": "tcp://*:5670"})
    publisher = studio.publisher
    container = world.host("container", world.link(nat=True, uplink=publisher.host.interface.link))
    viewer = await container.start_node(seeds="publisher")
    subscription = await viewer.enter(viewer.call(viewer.node.subscribe, "t"))
    await asyncio.sleep(5)
    assert await asyncio.wait_for(viewer.run(anext(subscription)), 1)
    assert "it cannot join the multicast group" in log.text
    assert publisher.node.statistics().multicast_subscribers == 4


def test_a_link_that_copies_have_filled_recovers_without_loss():
    cut = Subscriber(cut=(-1, 1))
    tested = check([Stream(size=70_000, interval=0.1, count=50)], [cut] * 5, uplink=20)
    assert tested.members == 5
