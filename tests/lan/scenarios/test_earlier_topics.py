"""Topics between the current code and real nodes of earlier commits, in both directions."""

import asyncio
import sys
from pathlib import Path

import pytest

from tests.lan.programs import any_topics
from tests.lan.releases import CURRENT, source_of, variables_for
from tests.waiting import until

pytestmark = [pytest.mark.lan, pytest.mark.xdist_group("earlier topics")]

OLDEST = "fb7b814"
NEWEST = "3a331db8"
UNIT = {"unit": "m"}
VALUES = [any_topics.VALUES.index(value) for value in any_topics.VALUES]


def both_ways(*commits, marks=()):
    pairs = [pair for commit in commits for pair in ((commit, CURRENT), (CURRENT, commit))]
    return [pytest.param(*pair, id=" to ".join(pair), marks=marks) for pair in pairs]


PAIRS = pytest.mark.parametrize(
    ("publishing", "subscribing"),
    both_ways(OLDEST, NEWEST) + both_ways("c992b84", "0498adc7", marks=pytest.mark.repetition),
)


class Member:
    """A running `any_topics.py`, whose commands are methods."""

    def __init__(self, program):
        self.program = program

    def __getattr__(self, method):
        async def run(*arguments, **options):
            await self.program.write_json({"method": method, "arguments": arguments, "options": options})
            return (await self.program.read_json(timeout=120))["result"]

        return run

    async def leave(self):
        assert (await self.program.finish()).status == 0

    async def wait_for_exit_of(self, name):
        async def is_gone():
            return name not in await self.peers()

        await until(is_gone, interval=0.1)

    async def wait_for_stored(self, count):
        async def has_all():
            return await self.stored() >= count

        await until(has_all, interval=0.05)


@pytest.fixture
def start(lan, tmp_path_factory):
    hosts = iter(lan(hosts=3).hosts)

    async def start_one(name, release):
        source = source_of(release, tmp_path_factory)
        arguments = [sys.executable, any_topics.__file__, name]
        member = Member(await next(hosts).start(arguments, env=variables_for(source)))
        features = await member.features()
        assert Path(features["source"]).is_relative_to(source)
        member.has_properties = features["has_properties"]
        return member

    return start_one


def values_of(messages):
    return [message["value"] for message in messages]


async def check_messages_and_last_words(publisher, subscriber):
    options = {"properties": UNIT} if publisher.has_properties else {}
    properties = UNIT if publisher.has_properties and subscriber.has_properties else {}
    await subscriber.subscribe("first/")
    await publisher.call("wait_for_peers", 1)
    await publisher.publish_values("first/values", **options)
    first = await subscriber.take("first/", len(VALUES))
    assert values_of(first) == VALUES
    assert all(message["properties"] == properties for message in first)

    for value in ("replaced", "online"):
        await publisher.call("publish", "robot/status", value, keep=True, **options)
    await publisher.call("publish", "robot/error", "overheated", keep=True)
    for topic in ("robot/status", "robot/error"):
        await publisher.call("last_words", topic, "offline")
    await publisher.call("forget", "robot/error")
    assert values_of(await subscriber.get("robot/")) == ["online"]
    await subscriber.subscribe("robot/")
    (kept,) = await subscriber.take("robot/", 1)
    assert (kept["value"], kept["kept"], kept["properties"]) == ("online", True, properties)

    await publisher.publish_values("robot/values")
    live = await subscriber.take("robot/", len(VALUES))
    assert values_of(live) == VALUES
    assert not any(message["missed"] or message["kept"] for message in first + live)

    publisher.program.kill()
    (words,) = await subscriber.take("robot/", 1)
    assert (words["topic"], words["value"]) == ("robot/status", "offline")


def check_warning(members, publishing):
    current, earlier = ("publisher", "subscriber") if publishing == CURRENT else ("subscriber", "publisher")
    log = members[current].program.errors()
    assert log.count(f"node '{earlier}' runs an earlier release") == 1, log


@PAIRS
async def test_first_kept_and_live_messages_and_last_words_arrive_with_one_warning(
    start, publishing, subscribing
):
    subscriber, publisher = await start("subscriber", subscribing), await start("publisher", publishing)
    await check_messages_and_last_words(publisher, subscriber)
    check_warning({"publisher": publisher, "subscriber": subscriber}, publishing)


@pytest.mark.slow
@pytest.mark.parametrize(("publishing", "subscribing"), both_ways(OLDEST, NEWEST))
async def test_they_also_arrive_among_more_than_17_publishers(start, publishing, subscribing):
    others = await start("others", subscribing if subscribing != OLDEST else CURRENT)
    await others.add_publishers(18)
    subscriber, publisher = await start("subscriber", subscribing), await start("publisher", publishing)
    await subscriber.call("wait_for_peers", 20)
    await check_messages_and_last_words(publisher, subscriber)
    check_warning({"publisher": publisher, "subscriber": subscriber}, publishing)


@PAIRS
async def test_a_publisher_with_wait_loses_nothing_to_a_slow_subscriber(start, publishing, subscribing):
    count = 150_000  # This is more than the queue of a subscription holds.
    subscriber, publisher = await start("subscriber", subscribing), await start("publisher", publishing)
    await subscriber.subscribe("log")
    await publisher.call("wait_subscribed", "log")
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(publisher.upload("log", count, 200))
        assert await subscriber.download("log", count) == [0, 0]


@PAIRS
async def test_a_keeper_stores_serves_and_forgets(start, tmp_path, publishing, subscribing):
    """The publisher and the later reader are of one release, and the keeper of the other."""
    keeper, publisher = await start("keeper", subscribing), await start("publisher", publishing)
    await keeper.keep("t/", str(tmp_path / "kept.db"))
    await publisher.call("wait_subscribed", "t/stays")
    options = {"properties": UNIT} if publisher.has_properties else {}
    for topic, value in (("t/goes", 0), ("t/stays", 1), ("t/stays", 2)):
        await publisher.call("publish", topic, value, keep=True, **options)
    await keeper.wait_for_stored(3)
    await publisher.call("forget", "t/goes")
    await publisher.call("publish", "t/then", 3, keep=True)
    await keeper.wait_for_stored(4)
    await publisher.leave()
    await keeper.wait_for_exit_of("publisher")

    reader = await start("reader", publishing)
    await reader.call("wait_for_peers", 1)
    await reader.subscribe("t/then")
    assert values_of(await reader.take("t/then", 1)) == [3]
    current = await reader.get("t/")
    assert values_of(current) == [2, 3]
    assert current[0]["properties"] == (UNIT if options and keeper.has_properties else {})
    assert values_of(await reader.get("t/", since=1)) == [1, 2, 3]
