"""A member delivers only what its publisher sent, in bounded memory, and counts the messages lost to a kill."""

from __future__ import annotations

import struct
import tracemalloc
from contextlib import suppress

import pytest

from covey.errors import ProtocolError
from covey.mesh.topics.multicast import merger, tuning, wire
from covey.mesh.topics.multicast.member import Failure
from covey.mesh.topics.multicast.receiver import FeedReceiver
from covey.mesh.topics.multicast.wire import (
    DATAGRAM,
    FIRST,
    HEARTBEAT,
    LAST,
    MAX_AHEAD,
    PROBE,
    Report,
    Status,
)
from covey.mesh.topics.publishing.topic import Topic
from covey.mesh.topics.wire import WITH_LONG_NUMBER, Kind
from tests.mesh.topics.multicast.simulation import Simulation, split

INVALID = (ProtocolError, struct.error, IndexError, ValueError)


def started_receiver():
    receiver = FeedReceiver(wire.OFFER.pack(Kind.OFFER, 1, 7, 1472))
    receiver.receive_datagrams(DATAGRAM.pack(7, 1, PROBE).ljust(1472, b"\0"))
    receiver.receive_frame(wire.KEY.pack(Kind.KEY, b"\0\1", 1, 0))
    return receiver


def test_any_datagram_of_full_size_serves_as_a_probe():
    receiver = FeedReceiver(wire.OFFER.pack(Kind.OFFER, 1, 7, 1472))
    for size, heard in (1471, 0), (1472, 50):
        receiver.receive_datagrams(DATAGRAM.pack(7, 50, FIRST).ljust(size, b"\0"))
        assert Report.decode(receiver.take_report()).heard == heard


def test_replayed_datagrams_change_nothing():
    feed = Simulation().start()
    for size in (100, 3000, 100_000) * 3:
        feed.stream(1, size, steps=25)
        for data in feed.sent:
            feed.multicast(data)
    feed.finish()
    assert len(feed.admitted) == 4


@pytest.mark.parametrize("members", [2, 17])
@pytest.mark.parametrize("seed", range(6))
def test_forged_datagrams_neither_arrive_nor_cost_a_message(members, seed):
    feed = Simulation(members, seed=seed).start()
    feed.stream(3)
    genuine = next(data for data in reversed(feed.sent) if data[12] & FIRST)
    number = DATAGRAM.unpack_from(genuine)[1] + 1
    head = DATAGRAM.pack(7, number, FIRST | LAST)
    feed.multicast(
        [
            head + genuine[DATAGRAM.size :],
            head + genuine[DATAGRAM.size :][:2] + feed.random.randbytes(500),
            head + b"\xff\xff an unknown epoch",
            DATAGRAM.pack(7, number, FIRST) + bytes(100),
            DATAGRAM.pack(7, number + 3, LAST) + bytes(100),
            DATAGRAM.pack(7, number + 500, HEARTBEAT)
            + wire.HEARTBEAT_BODY.pack(number + 500, 1 << 40, b"\0\1"),
        ][seed]
    )
    feed.stream(6)
    assert feed.finish() < 2
    assert {failure for subscriber in feed.subscribers for failure in subscriber.failures} <= {
        Failure.FORGED,
        Failure.STUCK,
    }
    assert not feed.admitted


@pytest.mark.parametrize("size", [100, 1 << 20])
@pytest.mark.parametrize("is_protected", [False, True])
def test_messages_that_a_killed_publisher_could_not_repair_or_send_are_counted(size, is_protected):
    feed = Simulation(1, is_protected=is_protected, window=200).start()
    (member,) = feed.subscribers
    feed.stream(2, steps=5)
    member.loss = 1
    feed.publish(size)
    member.loss = 0
    feed.stream(9, size, steps=0)
    feed.publish(only=[member])
    member.run(feed.now + 1)
    assert (member.delivered, member.receiver.count_missing()) == (member.expected[:2], 10)
    assert member.receiver.waiting == member.expected[-1:]


def test_a_loss_is_attributed_to_a_topic_only_if_the_feed_carried_no_other():
    feed = Simulation(1).start()
    feed.stream(2)
    receiver = feed.subscribers[0].receiver
    assert receiver.sole_topic == b"t"
    feed.sender.write([Topic("other", b"other").frame(1, 0, b""), feed.message(10)], 1, 0)
    feed.send()
    feed.step()
    assert receiver.sole_topic == b""


def test_a_forged_heartbeat_does_not_inflate_the_count_of_missed_messages():
    feed = Simulation(1).start()
    feed.stream(2)
    receiver = feed.subscribers[0].receiver
    receiver.receive_datagrams(
        DATAGRAM.pack(7, 1, HEARTBEAT) + wire.HEARTBEAT_BODY.pack(1, 99, b"\0\1") + bytes(16)
    )
    assert receiver.count_missing() == 0


def test_the_largest_datagram_number_does_not_break_the_report():
    receiver = FeedReceiver(wire.OFFER.pack(Kind.OFFER, 1, 7, 1472))
    receiver.receive_datagrams(DATAGRAM.pack(7, 1, PROBE).ljust(1472, b"\0"))
    receiver.receive_datagrams(DATAGRAM.pack(7, (1 << 64) - 1, FIRST) + b"x")
    assert Report.decode(receiver.take_report()).heard == 1


@pytest.mark.parametrize("has_key", [False, True])
def test_a_flood_of_datagrams_takes_bounded_memory(has_key):
    receiver = started_receiver()
    if not has_key:
        receiver = FeedReceiver(wire.OFFER.pack(Kind.OFFER, 1, 7, 1472))
        receiver.receive_datagrams(DATAGRAM.pack(7, 1, PROBE).ljust(1472, b"\0"))
    tracemalloc.start()
    try:
        for number in range(2, 2 * MAX_AHEAD):
            receiver.receive_datagrams(DATAGRAM.pack(7, number, 0).ljust(1472, b"x"))
        receiver.receive_datagrams(DATAGRAM.pack(7, 1, FIRST).ljust(60_000, b"x"))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 14 << 20
    assert receiver.take_frames() == []


def test_frames_that_wait_for_the_feed_are_limited_in_bytes():
    receiver, frame = started_receiver(), bytes((Kind.MESSAGE,)) + bytes(1 << 20)
    receiver.receive_frame(WITH_LONG_NUMBER.pack(Kind.AFTER, 1))
    for _ in range(tuning.MAX_MERGING_BYTES >> 20):
        receiver.receive_frame(frame)
    assert Report.decode(receiver.take_report()).status is Status.OVERFLOW
    with pytest.raises(ProtocolError, match="too many frames are buffered"):  # noqa: PT012
        for _ in range(merger.MAX_WAITING >> 20):
            receiver.receive_frame(frame)


def test_a_member_stops_opening_records_while_much_waits_for_its_connection(monkeypatch):
    monkeypatch.setattr("covey.mesh.topics.multicast.tuning.MAX_MERGING_BYTES", 200_000)
    feed = Simulation(1).start()
    (member,) = feed.subscribers
    feed.stream(1)
    member.lag = 100
    feed.publish(only=[member])
    feed.stream(20, 50_000)
    assert 4 <= len(member.receiver.waiting) <= 6
    feed.finish()


@pytest.mark.parametrize("seed", range(20))
def test_damaged_input_raises_only_the_documented_errors(seed):
    feed = Simulation(1, seed=seed, is_protected=seed % 2 == 0).start()
    (member,) = feed.subscribers
    feed.stream(3, 4000, steps=0)
    feed.publish(only=[member])
    feed.stream(1, steps=0)
    feed.dismiss(member)
    inputs = [(member.receiver.receive_frame, frame) for _, frame in member.connection]
    inputs[1:1] = [
        (member.receiver.receive_datagrams, datagram) for data in member.socket for datagram in split(data)
    ]
    with suppress(*INVALID):
        for receive, data in inputs:
            if isinstance(data, bytes) and feed.random.random() < 0.3:
                at = feed.random.randrange(min(len(data), 40))
                data = data[:at] + feed.random.randbytes(1) + data[at + 1 :] * feed.random.randrange(2)
            receive(data)
            member.receiver.take_frames()
            member.receiver.take_report()
            assert member.receiver.count_missing() >= 0
