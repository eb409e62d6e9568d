"""The path that messages take when subscribers, permissions and queues change."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from uuid import UUID, uuid4

import pytest

from covey.mesh.peer import Peer
from covey.mesh.topics.host import AccessPolicy, TopicHost
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.multicast.sender import FeedSender
from covey.mesh.topics.multicast.start import FeedStarter
from covey.mesh.topics.multicast.wire import Report, Status
from covey.mesh.topics.publishing.publisher import TopicPublisher
from covey.mesh.topics.subscribing.reader import TopicReader
from covey.mesh.topics.wire import NODE_PROPERTY, published_in
from covey.security.trust.patterns import Patterns
from covey.transports.multicast.group import GroupSender
from tests.mesh.topics.multicast.loopback import multicast_on_loopback
from tests.waiting import until

pytestmark = pytest.mark.integration


class Host(TopicHost):
    multicast = None
    is_protected = True
    wifi = ()

    def wifi_members(self):
        return self.wifi


class Permissions(AccessPolicy):
    def __init__(self):
        self.by_node = {}

    def topics_permitted_to(self, subscriber):
        return self.by_node.get(UUID(bytes=subscriber.metadata[NODE_PROPERTY]))


class Link:
    """A publisher, and a record of which nodes were members when a topic entered a feed."""

    def __init__(self, stack, tasks):
        self.stack, self.tasks = stack, tasks
        self.host, self.permissions = Host(), Permissions()
        self.publisher = TopicPublisher(
            self.permissions, start_multicast=FeedStarter(self.host).start, linger=0
        )
        self.multicast = []

    async def subscribe(self, pattern):
        reader = TopicReader(self.tasks, Host(uuid4()))
        self.stack.push_async_callback(reader.close)
        subscription = await self.stack.enter_async_context(Inbox(pattern, reader.open, reader.remove))
        reader.peer_entered(Peer(UUID(int=1), "publisher", ""), self.endpoint)
        await reader.wait_complete(subscription)
        return reader.host.uuid, subscription

    def count(self, topic):
        return self.publisher.table.writer.multicast.subscriber_count(self.publisher.table.topic(topic))

    async def publish_until(self, topic, members):
        """Publish until this many subscribers get the topic by multicast, and return the number of messages."""
        published = 0
        while not published or self.count(topic) != members:
            self.publisher.publish(topic, b"filler")
            published += 1
            await asyncio.sleep(0.02)
        return published


@pytest.fixture
async def link(monkeypatch, loopback):
    multicast_on_loopback(monkeypatch)
    async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
        link, write = Link(stack, tasks), FeedSender.write

        def recorded(sender, frame, messages, now):
            members = sum(member.first_frame is not None for member in sender.members)
            link.multicast.append((published_in(frame)[0], members))
            write(sender, frame, messages, now)

        monkeypatch.setattr(FeedSender, "write", recorded)
        await stack.enter_async_context(link.publisher)
        link.endpoint = await link.publisher.bind("tcp://127.0.0.1:*")
        yield link


async def read(subscription, count):
    """Return the next messages, without fillers."""
    messages = []
    while len(messages) < count:
        if (message := await anext(subscription)).data != b"filler":
            messages.append((message.topic, message.data))
    return messages


async def test_shared_and_private_topics_keep_their_order(link):
    (_, both), (_, shared) = await link.subscribe("t/"), await link.subscribe("t/shared")
    await link.publish_until("t/shared", 2)
    sent = [("t/private" if number % 3 == 0 else "t/shared", b"%d" % number) for number in range(300)]
    for topic, data in sent:
        link.publisher.publish(topic, data)
    assert await read(both, 300) == sent
    assert await read(shared, 200) == [pair for pair in sent if pair[0] == "t/shared"]
    assert (b"t/private", 2) not in link.multicast


async def test_a_topic_enters_a_feed_only_while_all_members_may_read_it(link):
    (_, trusted), (node, narrowed) = await link.subscribe("t/"), await link.subscribe("t/")
    await link.publish_until("t/secret", 2)
    link.permissions.by_node[node] = Patterns(("t/public",))
    link.publisher.apply_permissions()
    link.multicast.clear()
    sent = [("t/secret", b"1"), ("t/public", b"2"), ("t/secret", b"3"), ("t/public", b"4")]
    for topic, data in sent:
        link.publisher.publish(topic, data)
    assert await read(trusted, 4) == sent
    assert await read(narrowed, 2) == sent[1::2]
    assert (b"t/secret", 2) not in link.multicast


@pytest.mark.parametrize("is_busy", [False, True])
async def test_records_leave_together_only_while_the_link_takes_them_at_once(link, monkeypatch, is_busy):
    batches, send = [], GroupSender.send

    def recorded(sender, data, segment, later=(), **options):
        batches.append(1 + len(later))
        return send(sender, data, segment, later, **options)

    monkeypatch.setattr(GroupSender, "send", recorded)
    monkeypatch.setattr(GroupSender, "is_busy", is_busy)
    _, subscription = await link.subscribe("t")
    await link.publish_until("t", 1)
    link.publisher.publish("t", bytes(1_000_000))
    assert await read(subscription, 1) == [("t", bytes(1_000_000))]
    assert (max(batches) == 1) == is_busy


async def test_drops_from_a_full_feed_are_counted_at_both_ends(link, monkeypatch):
    monkeypatch.setattr("covey.mesh.topics.multicast.tuning.MAX_BYTES", 1 << 20)
    monkeypatch.setattr("covey.mesh.topics.multicast.tuning.KERNEL_BYTES", 0)
    _, subscription = await link.subscribe("t")
    published = 100 + await link.publish_until("t", 1)
    for _ in range(100):
        link.publisher.publish("t", bytes(100_000))
    await link.publisher.flush(bool)
    received = len(await subscription.next_many())
    assert received + subscription.missed == published
    assert link.publisher.statistics().dropped == subscription.missed > 0


async def test_repairs_that_a_member_does_not_read_end_its_membership(link, monkeypatch, caplog):
    caplog.set_level("INFO", "covey.mesh.topics.multicast")
    monkeypatch.setattr("covey.mesh.topics.multicast.tuning.MAX_URGENT_BYTES", 100_000)
    _, subscription = await link.subscribe("t")
    await link.publish_until("t", 1)
    (subscriber,) = link.publisher.table.subscribers.values()
    slot = subscriber.feed_slot
    link.publisher.publish("t", bytes(200_000))
    slot.feed.send()
    for _ in range(2):  # The connection gets no turn to send the first repairs.
        slot.handle_report(Report(slot.member.id, Status.OK, gaps=[(1, 1000)]).encode())
    assert "by TCP: it loses too many datagrams" in caplog.text
    assert await read(subscription, 1) == [("t", bytes(200_000))]


async def test_the_log_says_once_that_there_are_too_few_subscribers(link, monkeypatch, caplog):
    caplog.set_level("INFO", "covey.mesh.topics.multicast")
    monkeypatch.setattr("covey.mesh.topics.multicast.tuning.MIN_MEMBERS", 4)
    await link.subscribe("t")
    await link.subscribe("t")
    assert caplog.messages == ["topics are sent over TCP until 4 subscribers share a link"]


async def test_a_feed_ends_when_its_topics_fall_quiet(link, monkeypatch):
    monkeypatch.setattr("covey.mesh.topics.multicast.tuning.BUSY_FOR", 0.6)
    _, subscription = await link.subscribe("t")
    await link.publish_until("t", 1)
    await until(lambda: link.count("t") == 0)
    link.publisher.publish("t", b"later")
    assert await read(subscription, 1) == [("t", b"later")]


async def test_wifi_matters_only_on_the_same_link(link, caplog):
    caplog.set_level("INFO", "covey.mesh.topics.multicast")
    link.host.wifi = [("robot", "192.168.7.2"), ("robot", "not an address"), ("phone", "fe80::1%wlan0")]
    await link.subscribe("t")
    await link.publish_until("t", 1)
    link.host.wifi = [("laptop", "127.0.0.9")]
    await link.publish_until("t", 0)
    assert "by TCP: 'laptop' at 127.0.0.9 may use Wi-Fi" in caplog.text
    link.host.wifi = []
    await link.publish_until("t", 1)
