from types import SimpleNamespace
from uuid import UUID, uuid4

from covey.discovery.gossip.reporter import SightingReporter
from covey.discovery.gossip.wire import OpenTuples
from covey.discovery.record import Record


def test_a_node_is_watched_while_it_is_missing_and_its_tuple_is_refreshed() -> None:
    node, peers, sightings = uuid4(), set(), []
    reporter = SightingReporter(
        uuid4(),
        OpenTuples(),
        sightings.append,
        via="seed",
        limit=10,
        watch_time=60.0,
        is_missing=lambda uuid: uuid not in peers,
    )
    reporter.handle_tuple(node.hex, "tcp://10.0.0.1:4000", 0.0)
    assert reporter.watched_keys(1.0) == [node.hex]

    peers.add(node)
    assert reporter.watched_keys(2.0) == []

    peers.clear()
    reporter.watch(node, 100.0)
    reporter.handle_refresh(node.hex, 150.0)
    assert len(sightings) == 2
    assert reporter.watched_keys(209.0) == [node.hex]
    assert reporter.watched_keys(210.0) == []


def test_a_node_that_said_goodbye_is_reported_again_only_after_a_refresh() -> None:
    node, sightings = uuid4(), []
    reporter = SightingReporter(
        uuid4(),
        OpenTuples(),
        sightings.append,
        via="seed",
        limit=10,
        watch_time=60.0,
        is_missing=lambda _: True,
    )
    reporter.handle_tuple(node.hex, "tcp://10.0.0.1:4000", 0.0)
    reporter.handle_goodbye(node)
    reporter.report_missing({node.hex}, 1.0)
    assert len(sightings) == 1

    reporter.handle_refresh(node.hex, 20.0)
    reporter.report_missing({node.hex}, 21.0)
    assert len(sightings) == 3


def test_a_released_node_is_reported_again_but_its_replaced_value_stays_a_replay() -> None:
    def decode(key, _value):
        return Record(uuid=UUID(key), endpoint="tcp://10.0.0.1:4000", sequence=1, public_key=bytes(32))

    running, lost, sightings = uuid4(), uuid4(), []
    reporter = SightingReporter(
        uuid4(),
        SimpleNamespace(decode=decode),
        sightings.append,
        via="seed",
        limit=10,
        watch_time=60.0,
        is_missing=lambda uuid: uuid != running,
    )
    for node, value in [(running, "AAAA"), (lost, "BBBB"), (lost, "CCCC")]:
        reporter.handle_tuple(node.hex, value, 0.0)
    for now in range(100, 2100, 100):
        reporter.watched_keys(now)
        reporter.handle_tuple(uuid4().hex, f"{now:04}", now)
    assert reporter.key_of(running)
    assert not reporter.key_of(lost)

    sightings.clear()
    reporter.handle_tuple(lost.hex, "BBBB", 3000.0)
    assert not sightings
    reporter.handle_tuple(lost.hex, "CCCC", 3000.0)
    assert [sighting.uuid for sighting in sightings] == [lost]
