"""A message that arrives by a second route is delivered only if the subscription has nothing newer."""

import asyncio
import time
from itertools import pairwise
from random import Random
from uuid import UUID

import pytest
from msgspec.structs import replace

from covey.mesh.peer import Peer
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.latest import LatestSubscription
from covey.mesh.topics.message import StoredMessage, TopicMessage
from covey.mesh.topics.properties import KEEP
from covey.mesh.topics.state.ledger import Ledger
from covey.mesh.topics.state.marks import as_last_words
from covey.mesh.topics.state.stored_frames import as_message
from covey.mesh.topics.storage.ingest import Ingest
from covey.system.suspend_clock import ClockSteps
from tests.mesh.topics.ends import Publisher
from tests.waiting import until

ROBOT, RESTARTED, KEEPER, THIRD = (Peer(UUID(int=n), f"node {n}", "") for n in range(1, 5))
SECOND = 10**9


def message(sender, published, sent=None, **fields):
    return TopicMessage(
        "t", b"", sender, published * SECOND, ((sent or published) - published) * SECOND, **fields
    )


def values(subscription):
    return [message.data for message in subscription.take_all()]


async def connect(reader, peer, publisher):
    endpoint = await publisher.bind("tcp://127.0.0.1:*")
    reader.peer_entered(peer, endpoint)
    return endpoint


class Store:
    """A keeper that serves the messages in a list."""

    _patterns = ()

    def __init__(self):
        self.messages = []

    async def find(self, pattern, since, publisher=None, **_options):
        yield self.messages


def stored(publisher, peer, topic):
    published, encoding, _, data = publisher.log.topic(topic).last
    if publisher.log.topic(topic).kept:
        encoding |= KEEP
    return StoredMessage(topic, peer.uuid, peer.name, published, published, encoding, data)


@pytest.mark.parametrize(("limit", "value"), [("_MAX_TOPICS", 10), ("_MAX_BYTES", 1100)])
def test_a_full_ledger_warns_once_and_forgets_the_values_updated_longest_ago(
    limit, value, monkeypatch, caplog
):
    monkeypatch.setattr(f"covey.mesh.topics.state.ledger.{limit}", value)
    ledger = Ledger()
    for number in range(50):
        for topic in ("busy", f"t/{number}"):
            ledger.note_all_kept([TopicMessage(topic, bytes(100), ROBOT, SECOND + number, keep=True)])
    older = [TopicMessage(topic, b"", THIRD, 1, keep=True) for topic in ("busy", "t/49", "t/0")]
    assert [*map(ledger.is_outdated, older)] == [True, True, limit == "_MAX_BYTES"]
    assert [record.levelname for record in caplog.records] == ["WARNING"]
    caplog.clear()


def test_a_value_that_its_publisher_has_replaced_is_outdated_without_ranking(monkeypatch):
    ledger = Ledger()
    older, newer = [message(ROBOT, published, keep=True) for published in (1, 2)]
    ledger.note_all_kept([newer])
    monkeypatch.delattr("covey.mesh.topics.state.ledger.current_of")
    assert (ledger.is_outdated(older), ledger.is_outdated(newer)) == (True, False)


def test_last_words_lapse_while_a_successor_keeps_the_topic():
    for successor_stays in (True, False):
        ledger = Ledger()
        ledger.note_all_kept([message(ROBOT, 2, keep=True)])
        ledger.note_all_kept([message(RESTARTED, 5, keep=True)])
        if not successor_stays:
            ledger.publisher_exited(RESTARTED.uuid)
        assert (ledger.admit_will(message(ROBOT, 1, sent=9)) is None) == successor_stays


def test_last_words_replace_a_value_that_another_node_kept_all_along():
    ledger = Ledger()
    ledger.note_all_kept([message(THIRD, 5, keep=True)])
    assert ledger.admit_will(message(ROBOT, 1, sent=9))


@pytest.mark.parametrize(
    ("stored", "is_admitted"),
    [
        (message(ROBOT, 2, keep=True), False),
        (message(ROBOT, 7, keep=True), True),
        (message(ROBOT, 7), False),
        (as_last_words(message(ROBOT, 1, sent=9, _died=8.0), message(ROBOT, 2)), False),
        (as_last_words(message(ROBOT, 1, sent=9, _died=4.0), None), False),
        (as_last_words(message(ROBOT, 1, sent=9, _died=8.0), message(ROBOT, 6)), True),
    ],
    ids=[
        "older",
        "newer",
        "a newer event",
        "last words of an overlapping run",
        "those of a former run",
        "those of a later run",
    ],
)
def test_a_stored_value_replaces_a_kept_one_only_if_it_is_newer(stored, is_admitted):
    ledger = Ledger()
    ledger.note_all_kept([message(RESTARTED, 5, keep=True)])
    assert ledger.admit_stored(replace(stored, stored=True)) == is_admitted


def test_a_kept_value_comes_again_after_last_words():
    ledger, online = Ledger(), message(ROBOT, 2, keep=True, kept=True)
    assert ledger.admit_stored(online)
    assert not ledger.admit_replayed([online], 0).fresh
    assert ledger.admit_will(message(ROBOT, 1, sent=9))
    assert ledger.admit_replayed([online], 2 * SECOND, ignore_position=True).fresh == [online]


@pytest.mark.parametrize("seed", range(20))
def test_values_never_go_back_whichever_route_they_take(seed):
    random, ledger, position, delivered = Random(seed), Ledger(), 0, []
    for newest in range(1, 200):
        if random.random() < 0.3:
            stored = message(ROBOT, random.randint(1, newest), stored=True)
            delivered += [stored] * ledger.admit_stored(stored, position)
        elif random.random() < 0.2:
            replay = [message(ROBOT, at) for at in range(random.randint(1, newest), newest + 1)]
            delivered += ledger.admit_replayed(replay, position).fresh
            position = newest * SECOND
            assert delivered[-1].published == position
    assert all(first.published < second.published for first, second in pairwise(delivered))


async def test_a_latest_subscription_prefers_a_returning_value_to_last_words():
    async with LatestSubscription("", lambda _: None, lambda _: None) as states:
        states.put(states.ledger.admit_will(message(ROBOT, 1, sent=9)))
        states.put_replayed([message(ROBOT, 2, keep=True, kept=True)], 0, ignore_position=True, waits=False)
        assert (await anext(states)).keep


async def test_a_publisher_does_not_replay_what_a_keeper_has_overtaken(reader, publisher):
    async with Publisher() as keeper, Inbox("t", reader.open, reader.remove) as heard:
        endpoint = await connect(reader, ROBOT, publisher)
        await connect(reader, KEEPER, keeper)
        await reader.wait_complete(heard)
        publisher.publish("t", b"0", keep=1)
        assert (await anext(heard)).data == b"0"
        reader.peer_exited(ROBOT.uuid, at_once=True, has_died=True)
        for data in (b"1", b"2", b"3"):
            publisher.publish("t", data, keep=1)
        await keeper.stored.broadcast([stored(publisher, ROBOT, "t")])
        assert (await anext(heard)).data == b"3"
        reader.peer_entered(ROBOT, endpoint)
        await reader.wait_complete(heard)
        publisher.publish("t", b"4", keep=1)
        following = await anext(heard)
        assert (following.data, following.missed, heard.missed) == (b"4", 0, 2)


@pytest.mark.parametrize("keep_every", [0, 1, 5], ids=["plain", "kept", "mixed"])
@pytest.mark.parametrize("replayed_from", [None, 6, 9])
async def test_the_messages_after_a_keepers_follow_it_in_order_and_report_at_least_their_gaps(
    reader, publisher, keep_every, replayed_from
):
    def publish(numbers):
        for number in numbers:
            publisher.batcher.publish("t", bytes([number]), keep=int(keep_every and number % keep_every == 0))
        publisher.log.flush()

    keeping = Inbox("t", reader.open, reader.remove)
    keeping.forgotten = lambda *_: None
    async with Publisher() as keeper, Inbox("t", reader.open, reader.remove) as heard:
        endpoint = await connect(reader, ROBOT, publisher)
        await connect(reader, KEEPER, keeper)
        async with keeping:
            await reader.wait_complete(keeping)
        publish([0])
        await publisher.flush()
        reader.peer_exited(ROBOT.uuid, at_once=True, has_died=True)
        publisher.lose(reader)
        publish(range(1, 6))
        await keeper.stored.broadcast([stored(publisher, ROBOT, "t")])
        got = [await anext(heard), await anext(heard)]
        for number in range(6, 10):
            if number == replayed_from:
                publisher.release_recent()
            publish([number])
        reader.peer_entered(ROBOT, endpoint)
        await reader.wait_complete(heard)
        publish([10])
        await publisher.flush()
        got += heard.take_all()
    assert [message.data[0] for message in (*got[:2], got[-1])] == [0, 5, 10]
    for before, message in pairwise(got[1:]):
        assert 0 <= message.data[0] - before.data[0] - 1 <= message.missed


async def test_a_keeper_takes_a_value_from_its_publisher_although_another_keeper_has_it(reader, publisher):
    publisher.publish("t", b"value", keep=1)
    async with Ingest(Inbox("t", reader.open, reader.remove)).subscription as heard:
        heard.keeper_clock = ClockSteps()
        heard.put_stored(as_message(stored(publisher, ROBOT, "t")))
        await connect(reader, ROBOT, publisher)
        await reader.wait_complete(heard)
        assert [message.stored for message in heard.take_all()] == [True, False]


async def test_the_death_of_a_third_node_repeats_nothing_but_fetches_its_stored_values(reader, publisher):
    store = Store()
    publisher.stored.add(store)
    publisher.publish("state", b"well", keep=1)
    async with Publisher() as third, Inbox("", reader.open, reader.remove) as heard:
        third.socket.pipe_received = lambda *_: []  # It never answers.
        third.publish("last", b"stored")
        await connect(reader, ROBOT, publisher)
        await connect(reader, THIRD, third)
        await until(lambda: reader._connections[ROBOT.uuid].progress.stream(heard).is_complete)
        store.messages.append(stored(third, THIRD, "last"))
        reader.peer_exited(THIRD.uuid, has_died=True)
        for data in (b"0", b"1", b"2"):
            publisher.publish("count", data)
        await reader.wait_complete(heard)
        assert values(heard) == [b"well", b"0", b"1", b"2", b"stored"]


@pytest.mark.parametrize("is_live", [False, True], ids=["catch-up", "live"])
async def test_last_words_of_a_former_run_do_not_replace_the_restarted_programs_value(
    reader, publisher, is_live
):
    async with Publisher() as restarted, Inbox("", reader.open, reader.remove) as heard:
        for peer, run in ((ROBOT, publisher), (RESTARTED, restarted)):
            run.set_will("state", 0, b"offline")
            await connect(reader, peer, run)
            if is_live:
                await reader.wait_complete(heard)
            run.publish("state", b"online", keep=1)
            await reader.wait_complete(heard)
            await run.flush()
        # A busy node reads old datagrams late, so the dead run seems to have been alive until now.
        reader.peer_exited(ROBOT.uuid, has_died=True, last_seen=time.time())
        assert values(heard) == [b"online", b"online"]


@pytest.mark.parametrize("kind", [Inbox, LatestSubscription])
@pytest.mark.parametrize("from_keeper", [False, True], ids=["direct", "stored"])
@pytest.mark.parametrize("will_first", [False, True], ids=["value first", "will first"])
async def test_a_returning_publisher_undoes_its_last_words(reader, publisher, kind, from_keeper, will_first):
    steps = [
        lambda: publisher.publish("t", b"online", keep=1),
        lambda: publisher.set_will("t", 0, b"offline"),
    ]
    for step in steps[::-1] if will_first else steps:
        step()
    async with kind("t", reader.open, reader.remove) as heard:
        if from_keeper:
            at = publisher.socket.content.wills.due(has_failed=True)[0].time
            will = StoredMessage("t", ROBOT.uuid, ROBOT.name, at, at + 5 * SECOND, 0, b"offline")
            heard.put_stored(as_message(will))
        else:
            await connect(reader, ROBOT, publisher)
            await reader.wait_complete(heard)
            reader.peer_exited(ROBOT.uuid, at_once=True, has_died=True)
        assert values(heard)[-1] == b"offline"
        await connect(reader, ROBOT, publisher)
        await reader.wait_complete(heard)
        assert values(heard) == [b"online"]


async def test_a_kept_value_that_comes_again_after_an_exit_is_marked_as_kept(reader, publisher):
    async with Inbox("", reader.open, reader.remove) as heard:
        publisher.publish("t", b"value", keep=1)
        endpoint = await connect(reader, ROBOT, publisher)
        await reader.wait_complete(heard)
        await publisher.flush()
        reader.peer_exited(ROBOT.uuid, at_once=True, has_died=True)
        await asyncio.sleep(0)
        reader.peer_entered(ROBOT, endpoint)
        await reader.wait_complete(heard)
        assert [message.kept for message in heard.take_all()] == [False, True]
