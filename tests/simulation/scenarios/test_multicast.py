"""The promises of multicast, and how feeds begin and end. `fan_out.py` runs further seeds."""

import asyncio

import pytest

from covey.mesh.headers import NODE_PROPERTY
from covey.mesh.internal import create_exact_only, make_multicast_only
from covey.mesh.topics.log.frames import ReceiverReport, Status
from covey.mesh.topics.multicast.feed import Seat
from covey.mesh.topics.subscription import inbox_of
from covey.security.trust.patterns import Patterns
from covey.transports.multicast.group import GroupSender
from tests.marks import further_seeds_repeat
from tests.simulation import TCP, simulated
from tests.simulation.explorer.security import SharedSecret
from tests.simulation.fan_out import MBIT, Scenario, Stream, Subscriber, compare, generate, run

pytestmark = pytest.mark.integration

UNKNOWN_LOSS = "an unknown number of its last messages may be lost"
FAST = Subscriber()
FRAMES = Stream(size=200_000, interval=0.15, count=20)


def check(streams, subscribers, **options):
    """Assert the promises, and return the run with multicast."""
    tested, faults = compare(Scenario(tuple(streams), tuple(subscribers), **options))
    assert not faults
    return tested


@pytest.fixture
def log(caplog):
    caplog.set_level("INFO", "covey.mesh.topics.multicast")
    return caplog


@pytest.mark.parametrize("seed", further_seeds_repeat(range(8)))
def test_the_promises_hold_in_a_generated_scenario(seed):
    assert not compare(generate(seed, max_bytes=2_000_000))[1]


@pytest.mark.parametrize("seed", [2050, 3008])
def test_latest_subscribers_get_fresh_messages_from_a_full_link(seed):
    assert not compare(generate(seed, max_bytes=1_000_000))[1]


def test_a_new_feed_keeps_its_group_while_its_members_have_backlogs(log):
    streams = Stream(size=65_536, interval=0.1, count=15), Stream("t/b", 500_000, count=1)
    run(Scenario(streams, (*[Subscriber("t/a")] * 2, *[FAST] * 4), uplink=10), multicast=True)
    assert "multicast does not reach it" not in log.text


def test_a_subscriber_that_answers_its_first_offer_late_is_admitted():
    starting = Subscriber(stall=(0, 0.8))
    assert check([Stream(size=1024, interval=0.01, count=120)], [starting, *[FAST] * 4]).members == 5


def test_large_frames_do_not_begin_by_filling_the_link_with_copies():
    tested = run(Scenario((Stream(size=1_000_000, interval=0.1, count=8),), (FAST,) * 6), multicast=True)
    assert tested.copies < 1.1
    assert all(outcome.arrival("t/a", 7) < 0.9 for outcome in tested.outcomes)


def test_a_megabyte_needs_about_one_report_with_small_socket_buffers(monkeypatch):
    reports, handle = [], Seat.handle_report
    monkeypatch.setattr(Seat, "handle_report", lambda seat, one: reports.append(one) or handle(seat, one))
    tested = run(
        Scenario((Stream(size=1_000_000, interval=0.1, count=12),), (FAST,) * 4, 1000), multicast=True
    )
    assert tested.members == 4
    assert tested.copies < 1.3
    assert len(reports) < 4 * 30  # With one socket, each member sends about 50.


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
        Subscriber(cut=(1, 5)),
    ],
    ids=["slow", "slow with large buffers", "stopped before", "stopped later", "cut off"],
)
def test_a_subscriber_that_cannot_keep_up_adds_only_its_own_copy(odd):
    tested = check([FRAMES], [odd, *[FAST] * 4])
    assert tested.members == 4
    assert tested.copies < 2.2


@pytest.mark.parametrize(
    "odd", [Subscriber(stall=(1, 9)), Subscriber(cut=(1, 9))], ids=["stopped", "cut off"]
)
def test_a_member_leaves_a_light_stream_within_two_seconds(odd):
    tested = check([Stream(size=500, interval=0.02, count=200)], [odd, *[FAST] * 4])
    assert 1 < max(at for at in tested.outcomes[0].in_feed if at < 9) < 3


def test_only_the_slow_member_leaves_although_the_publisher_is_short_of_cpu_time(log):
    streams = [Stream(size=500_000, interval=0.25, count=8), Stream("u", 10, 0.09, count=25, computes=True)]
    run(Scenario(tuple(streams), (Subscriber(port=5), *[Subscriber(is_root=True)] * 3)), multicast=True)
    assert "it is slower than the other subscribers" in log.text
    assert "multicast has fallen behind" not in log.text


def test_a_majority_on_slow_ports_does_not_set_the_pace():
    slow = [Subscriber(port=port) for port in (5, 10, 10)]
    check([Stream(size=300_000, interval=0.2, count=8)], [FAST, FAST, *slow], uplink=1000)


def test_a_subscriber_returns_when_it_keeps_up_again():
    assert check([Stream(count=120)], [Subscriber(stall=(0.5, 2)), *[FAST] * 3]).members == 4


def test_a_feed_gives_up_if_the_publisher_blocks_and_names_the_remedy(log):
    tested = check([Stream(size=2_000_000, interval=0.3, count=8, computes=True)], [FAST] * 4, uplink=1000)
    assert tested.members == 0
    assert "this program blocks its event loop" in log.text
    assert "net.core.rmem_max" in log.text


def upload(megabytes):
    return Stream(size=1 << 20, count=1, burst=megabytes, wait=True)


@pytest.mark.parametrize(
    "subscribers",
    [[Subscriber(port=200)] * 4, [Subscriber(work=work) for work in (0.03, 0.05, 0.08, 0.1)]],
    ids=["slow ports", "slow processors"],
)
def test_subscribers_that_pace_an_upload_keep_their_feed(subscribers):
    assert run(Scenario((upload(80),), tuple(subscribers), 1000), multicast=True).copies < 1.6


def test_equally_slow_subscribers_get_the_end_of_an_upload_by_multicast():
    assert run(Scenario((upload(24),), (Subscriber(work=0.2),) * 4, 1000), multicast=True).copies < 1.2


def test_slow_subscribers_keep_the_feed_of_an_upload_that_never_has_to_wait():
    stream = Stream(size=1 << 20, interval=0.1, count=24, wait=True)
    assert run(Scenario((stream,), (Subscriber(work=0.2),) * 4, 1000), multicast=True).copies < 1.2


def test_reliable_frames_stay_prompt_if_the_publisher_computes_briefly():
    stream = Stream(size=400_000, interval=0.08, count=45, computes=True, wait=True)
    tested = run(Scenario((stream,), (FAST,) * 4, 1000), multicast=True)
    assert all(
        tested.outcomes[0].arrival("t/a", n) < at + 1.6 for n, at in enumerate(tested.published["t/a"])
    )


@pytest.mark.parametrize(("seconds", "megabytes"), [(0.08, 24), (1.2, 6)])
def test_an_upload_from_a_slow_source_keeps_its_feed(seconds, megabytes):
    stream = Stream(size=1 << 20, interval=seconds, count=megabytes, computes=True, wait=True)
    assert run(Scenario((stream,), (FAST,) * 4), multicast=True).copies < 1.15


def test_an_upload_keeps_its_feed_while_the_publisher_waits_for_a_processor():
    stalls = tuple((0.1 * n, 0.1 * n + 0.06) for n in range(1, 50))
    assert run(Scenario((upload(24),), (FAST,) * 4, stalls=stalls), multicast=True).copies < 1.15


@pytest.mark.parametrize("paused", [1, 2])
def test_subscribers_that_have_paused_return_to_the_feed_of_an_upload(paused):
    subscribers = (Subscriber(stall=(0.5, 2.5)),) * paused + (FAST,) * 4
    assert run(Scenario((upload(64),), subscribers), multicast=True).members == len(subscribers)


def test_an_upload_leaves_its_feed_if_the_publisher_blocks():
    blocker = Stream("other", 10, interval=0.3, count=20, computes=True)
    tested = run(Scenario((upload(40), blocker), (FAST,) * 4, 1000), multicast=True)
    assert not any(3.5 < moment < 4 for outcome in tested.outcomes for moment in outcome.in_feed)


def test_a_very_slow_subscriber_does_not_keep_the_others_behind_an_upload():
    tested = run(Scenario((upload(24),), (Subscriber(port=20), *[FAST] * 4), 1000), multicast=True)
    assert all(outcome.arrival("t/a", 15) < 3 for outcome in tested.outcomes[1:])


def test_a_subscriber_that_paces_an_upload_does_not_delay_other_topics():
    streams = upload(24), Stream("t/b", 100, count=60)
    tested = run(Scenario(streams, (Subscriber(port=20), *[FAST] * 4), 1000), multicast=True)
    assert all(outcome.arrival("t/b", 20) < 2 for outcome in tested.outcomes[1:])


def test_an_upload_by_multicast_does_not_run_ahead_of_its_link():
    tested = run(Scenario((upload(40),), (FAST,) * 4, uplink=20), multicast=True)
    assert tested.published["t/a"][-1] > tested.outcomes[0].arrival("t/a", 18)


def test_only_subscriptions_with_the_same_topics_share_a_feed(log):
    streams = [Stream("t/a", 11_000), Stream("t/b", 10_000)]
    tested = check(streams, [Subscriber("t/a"), *[FAST] * 5])
    assert tested.members == 5
    assert tested.copies < 1.8
    assert log.text.count("by TCP: fewer than 4 subscribers on its link have the same topics") == 1


def test_different_patterns_share_a_feed_until_a_new_topic_sets_them_apart():
    streams = [Stream("t/a", count=80), Stream("t/b", 100, count=10, start=2)]
    tested = check(streams, [*[Subscriber("t/a")] * 2, *[FAST] * 2])
    assert all(any(0.5 < at < 2 for at in outcome.in_feed) for outcome in tested.outcomes)
    assert tested.members == 2


def test_a_feed_starts_behind_a_large_message_that_is_partly_sent():
    check([Stream(size=1_000_000, interval=0.1, count=4)], [FAST] * 4, uplink=1000)


@pytest.mark.parametrize("count", [3, 4])
def test_the_log_says_once_that_multicast_begins(log, count):
    check([Stream("t/a", count=80)], [FAST] * count)
    begins = [line for line in log.messages if line.startswith("multicast begins")]
    assert [line.endswith("for 4 subscribers of 't/a'") for line in begins] == [True] * (count == 4)


def test_the_log_says_once_that_there_are_too_few_subscribers(log):
    check([Stream(count=10)], [FAST] * 3)
    assert log.text.count("topics are sent over TCP until 4 subscribers share a link") == 1


class Studio:
    """A publisher, and four processes that get its topic "t" from a feed."""

    published = 0

    @property
    def socket(self):
        return self.publisher.node._running.topics.publisher

    @property
    def members(self):
        return self.publisher.node.statistics().multicast_subscribers

    async def start(self, world, options=lambda name: {}, members=4, *, exact=False):
        link = world.link()
        self.publisher, *self.viewers = [
            await world.host(name, link).start_node(**options(name)) for name in ("publisher", *"abcd")
        ]
        self.subscriptions = [
            await one.enter(one.call(one.node.subscribe, "t", exact=exact)) for one in self.viewers
        ]
        self.received = [[] for _ in self.viewers]
        for viewer, subscription, messages in zip(
            self.viewers, self.subscriptions, self.received, strict=True
        ):
            viewer.run(self._read(subscription, messages))
        self.stream = self.publisher.run(self._stream())
        await asyncio.sleep(2)
        assert self.members == members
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


@pytest.mark.parametrize("seconds", [0.5, 4])
@simulated
async def test_a_member_that_is_cut_off_while_its_publisher_leaves_warns(world, caplog, seconds):
    studio = await Studio().start(world)
    studio.viewers[0].host.interface.loss = 1
    await asyncio.sleep(seconds)
    studio.stream.cancel()
    is_still_peer = len(studio.publisher.node.peers()) == 4
    await studio.publisher.exit()
    await asyncio.sleep(15)
    assert caplog.text.count(UNKNOWN_LOSS) == 1
    assert is_still_peer == (seconds < 1)
    if is_still_peer:
        lacking = len(studio.received[1]) - len(studio.received[0])
        # The member had not reported the messages of its last half second yet.
        assert lacking <= studio.publisher.node.statistics().publish_dropped <= lacking + 15


@pytest.mark.parametrize("wait", [False, True])
@simulated
async def test_a_publisher_that_leaves_on_a_slow_link_delivers_or_counts_everything(world, wait):
    studio = await Studio().start(world)
    studio.publisher.host.interface.bandwidth = 10 * MBIT
    await studio.burst(20 if wait else 100, 100_000, wait=wait)
    await studio.publisher.fail()
    await asyncio.sleep(5)
    assert all(studio.missed()) != wait
    assert sum(studio.missed()) == studio.publisher.node.statistics().publish_dropped


@pytest.mark.parametrize("error", [None, OSError(), SystemExit(143)], ids=["normal", "failed", "stopped"])
@simulated
async def test_a_publisher_that_leaves_waits_while_the_datagrams_of_a_large_message_arrive(world, error):
    studio = await Studio().start(world)
    publisher = studio.publisher
    publisher.host.interface.bandwidth = 2 * MBIT
    await studio.burst(2, 3_000_000, wait=True)  # Each message takes 12 s.
    await publisher.run(publisher.node.__aexit__(type(error) if error else None, error, None))
    publisher.host.unplug()  # A container takes its kernel's buffers with it.
    await asyncio.sleep(5)
    assert studio.missed() == [0, 0, 0, 0]


@pytest.mark.parametrize(("count", "seconds"), [(10, 0), (1, 0), (1, 4.1)])
@simulated
async def test_a_normal_end_waits_for_plain_messages_that_a_feed_is_still_sending(world, count, seconds):
    studio = await Studio().start(world)
    studio.publisher.host.interface.bandwidth = 2 * MBIT
    ends_by = asyncio.get_running_loop().time() + 4.5  # One copy takes 4.2 s on the link.
    await studio.burst(count, 1_000_000 // count)
    await asyncio.sleep(seconds)  # After 4.1 s, the last datagrams are in the socket's buffer.
    await studio.publisher.exit()
    assert asyncio.get_running_loop().time() < ends_by
    await asyncio.sleep(5)
    assert studio.missed() == [0, 0, 0, 0]


@simulated
async def test_a_publisher_that_leaves_waits_for_connections_that_take_turns_on_a_slow_link(world):
    studio = await Studio().start(world, lambda name: {"multicast": False}, members=0)
    studio.publisher.host.interface.bandwidth = 10 * MBIT
    studio.publisher.host.interface.queue_size = 1_500_000
    await studio.burst(30, 100_000)
    await studio.publisher.fail()
    await asyncio.sleep(5)
    assert all(studio.missed())


@simulated
async def test_a_feed_that_ends_during_an_outage_leaves_a_count_or_a_warning(world, caplog):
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
    accounted = [
        len(got) + one.missed for got, one in zip(studio.received, studio.subscriptions, strict=True)
    ]
    assert caplog.text.count(UNKNOWN_LOSS) == sum(count != studio.published for count in accounted)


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
async def test_a_killed_publisher_leaves_a_warning_and_its_last_words(world, caplog):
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
        publisher.run(publisher.node.last_words("t/state", "lost"))
        await asyncio.sleep(0.01)
        publisher.kill()
    await asyncio.sleep(5)
    assert [len(messages) - 1 for messages in studio.received] == [
        studio.published - 6,
        *[studio.published] * 3,
    ]
    assert caplog.text.count(UNKNOWN_LOSS) == 4
    assert [messages[-1].value for messages in studio.received] == ["lost"] * 4


@simulated
async def test_small_messages_keep_their_order_next_to_other_topics(world):
    studio = await Studio().start(world)
    publisher, viewer = studio.publisher, studio.viewers[0]
    await viewer.enter(viewer.call(viewer.node.subscribe, "private"))
    both = await viewer.enter(viewer.call(viewer.node.subscribe, "*"))
    await studio.burst(0, 0)
    await asyncio.sleep(0.5)
    inbox_of(both).take_all()
    sent = [("t" if number % 100 else "private", bytes(number % 7)) for number in range(1000)]

    async def publish():
        for topic, data in sent:
            await publisher.node.publish(topic, data)

    await publisher.run(publish())
    await asyncio.sleep(1)
    assert studio.members == 4
    assert [(message.topic, message.data) for message in inbox_of(both).take_all()] == sent
    for messages in studio.received:
        assert [(message.topic, message.data) for message in messages[-990:]] == [
            pair for pair in sent if pair[0] == "t"
        ]


@pytest.mark.promise("multicast-keys")
@simulated
async def test_a_member_that_loses_a_permission_leaves_its_feed_at_once(world, monkeypatch):
    studio = await Studio().start(world)
    narrowed = studio.viewers[0].node.uuid.bytes

    def permitted(_policy, subscriber):
        return Patterns(("t/public",)) if subscriber.metadata[NODE_PROPERTY] == narrowed else None

    monkeypatch.setattr(type(studio.socket.content.access), "topics_permitted_to", permitted)
    studio.publisher.call(studio.socket.apply_permissions)
    assert studio.members == 3
    published = studio.published
    await asyncio.sleep(3)
    await studio.publisher.run(studio.publisher.node.publish("t/public", b"open"))
    await asyncio.sleep(0.5)
    assert studio.members == 3
    assert [message.topic for message in studio.received[0][published:]] == ["t/public"]
    assert not studio.subscriptions[0].missed


@pytest.mark.parametrize("is_link_slow", [False, True])
@simulated
async def test_records_leave_together_only_while_the_link_takes_them_at_once(
    world, monkeypatch, is_link_slow
):
    studio = await Studio().start(world)
    studio.publisher.host.interface.bandwidth = 20 * MBIT if is_link_slow else None
    counts, send = [], GroupSender.send

    def recorded(sender, data, segment, later=(), **options):
        counts.append(1 + len(later))
        return send(sender, data, segment, later, **options)

    monkeypatch.setattr(GroupSender, "send", recorded)
    await studio.burst(1, 1_000_000)
    await asyncio.sleep(2)
    assert not any(studio.missed())
    assert (max(counts) == 1) == is_link_slow


@simulated
async def test_drops_from_a_full_feed_are_counted_at_both_ends(world, monkeypatch):
    monkeypatch.setattr("covey.mesh.topics.log.cursor.MAX_QUEUED_BYTES", 1 << 20)
    studio = await Studio().start(world)
    studio.publisher.host.interface.bandwidth = 100 * MBIT
    await studio.burst(100, 100_000)
    await asyncio.sleep(3)
    assert studio.members == 4
    assert all(studio.missed())
    assert sum(studio.missed()) == studio.publisher.node.statistics().publish_dropped


@simulated
async def test_repairs_that_a_member_does_not_read_end_its_membership(world, monkeypatch, log):
    monkeypatch.setattr("covey.mesh.topics.multicast.tuning.MAX_REPAIR_BYTES", 50_000)
    studio = await Studio().start(world)
    viewer = studio.viewers[0]
    session = studio.socket.recipients.sessions[viewer.node.uuid]
    member = session.seat.receiver
    viewer.stop()
    await studio.burst(1, 100_000)
    await asyncio.sleep(0.01)
    monkeypatch.setattr(session, "flush", lambda: None)  # Its kernel takes nothing more.
    for _ in range(2):
        report = ReceiverReport(member.id, Status.OK, gaps=[(member.received, 1000)])
        studio.publisher.call(session.seat.handle_report, report)
    assert "by TCP: it loses too many datagrams" in log.text
    monkeypatch.undo()
    viewer.resume()
    await asyncio.sleep(3)
    assert not any(studio.missed())


@pytest.mark.parametrize("exact", [True, False])
@simulated
async def test_an_exact_subscription_that_leaves_the_feed_of_a_multicast_only_topic_gets_no_copies(
    world, exact
):
    studio = await Studio().start(world, exact=exact)
    studio.publisher.call(make_multicast_only, studio.publisher.node, "t")
    studio.viewers[0].stop()
    await asyncio.sleep(3)
    assert studio.members == 3
    published_before = studio.published
    studio.viewers[0].resume()
    await asyncio.sleep(3)
    await studio.burst(1, 10)
    await asyncio.sleep(1)
    former, *members = map(len, studio.received)
    assert members == [studio.published] * 3
    assert former < published_before if exact else former == studio.published


@simulated
async def test_a_publisher_that_leaves_does_not_wait_for_a_busy_member_of_a_multicast_only_topic(world):
    studio = await Studio().start(world, exact=True)
    studio.publisher.call(make_multicast_only, studio.publisher.node, "t")
    studio.publisher.host.interface.bandwidth = 10 * MBIT
    studio.viewers[0].block(100)
    await studio.burst(1, 50_000)
    ends_by = asyncio.get_running_loop().time() + 2
    await studio.publisher.exit()
    assert asyncio.get_running_loop().time() < ends_by


@pytest.mark.parametrize("pattern", ["", "blocks", "blocks/*", "blocks/1"])
@pytest.mark.parametrize("is_connected", [False, True])
@pytest.mark.parametrize("is_late", [False, True])
@simulated
async def test_only_exact_subscriptions_get_an_exact_only_topic(world, pattern, is_connected, is_late):
    link = world.link()
    sender, reader = [await world.host(name, link).start_node() for name in ("sender", "reader")]
    if is_connected:
        await sender.run(sender.node.publish("blocks/1/other", b""))

    async def publish():
        create_exact_only(sender.node, "blocks/1")
        await sender.node.publish("blocks/1", b"block")

    if is_late:
        await sender.run(publish())
    broad = await reader.enter(reader.call(reader.node.subscribe, pattern, lookback=False))
    await asyncio.sleep(3)
    await sender.run(publish())
    exact = await reader.enter(reader.call(reader.node.subscribe, "blocks/1", exact=True, lookback=False))
    await asyncio.sleep(3)
    await sender.run(publish())
    await sender.run(sender.node.publish("blocks/1/end" if pattern == "blocks/1" else "blocks/end", b"end"))

    async def read():
        assert (await anext(exact)).data == b"block"
        async for message in broad:
            assert message.topic != "blocks/1"
            if message.data == b"end":
                break
        async with reader.node.traffic("blocks/1", exact=True, values="large") as watch:
            await asyncio.sleep(3)
            return [(row.last, row.head) for row in watch.topics()]

    assert await asyncio.wait_for(reader.run(read()), 10) == [(None, b"")]
    assert broad.missed == 0


@simulated
async def test_a_feed_ends_when_its_topics_fall_quiet(world):
    studio = await Studio().start(world)
    await studio.burst(0, 0)
    await asyncio.sleep(12)
    assert studio.members == 0
    await studio.burst(1, 10)
    await asyncio.sleep(0.1)
    assert not any(studio.missed())


@simulated
async def test_wifi_matters_only_on_the_same_link(world, monkeypatch, log):
    studio = await Studio().start(world)
    elsewhere = [("robot", "192.168.7.2"), ("robot", "not an address"), ("phone", "fe80::1%wlan0")]
    neighbour = studio.viewers[0].host.address
    for on_wifi, members in (elsewhere, 4), ([("laptop", neighbour)], 0), ([], 4):
        monkeypatch.setattr(type(studio.socket._host), "wifi_members", lambda _, on_wifi=on_wifi: on_wifi)
        await asyncio.sleep(2)
        assert studio.members == members
    assert f"by TCP: 'laptop' at {neighbour} may use Wi-Fi" in log.text


@simulated
async def test_a_feed_continues_while_the_secret_is_rotated(world, tmp_path):
    security = SharedSecret(tmp_path)

    def enroll(name):
        security.enroll(name, restricted=False)
        return security.credentials(name)

    studio = await Studio().start(world, enroll)
    security.rotate(["publisher"], 3)
    await asyncio.sleep(6)
    assert studio.members == 4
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
    assert not any(viewer.node.statistics().offences["tampering"] for viewer in studio.viewers)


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
