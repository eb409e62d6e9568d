"""A member delivers only what its publisher sent, in bounded memory."""

import struct
import tracemalloc
from contextlib import suppress

import pytest

from covey.errors import ProtocolError
from covey.mesh.topics.log.frames import Join, Key, Repair, encode
from covey.mesh.topics.log.reader import read_reply
from covey.mesh.topics.multicast import wire
from covey.mesh.topics.multicast.receiver import FeedReceiver
from covey.mesh.topics.multicast.remote_receiver import FallbackReason
from covey.mesh.topics.multicast.wire import DATAGRAM, FIRST, HEARTBEAT, LAST, MAX_AHEAD, PROBE
from tests.mesh.topics.multicast.simulation import Simulation, split

INVALID = (ProtocolError, struct.error, IndexError, ValueError)
JOIN = Join(receiver_id=1, id=1, feed=7, group=7, datagram_size=1472)


def probed_receiver():
    receiver = FeedReceiver(JOIN)
    receiver.receive_datagrams(DATAGRAM.pack(7, 1, PROBE).ljust(1472, b"\0"))
    return receiver


def test_any_datagram_of_full_size_serves_as_a_probe():
    receiver = FeedReceiver(JOIN)
    for size, heard in (1471, 0), (1472, 50):
        receiver.receive_datagrams(DATAGRAM.pack(7, 50, FIRST).ljust(size, b"\0"))
        assert receiver.take_report().heard == heard


def test_the_feed_does_not_overtake_the_connection_when_a_member_is_admitted():
    feed = Simulation(1)
    (member,) = feed.subscribers
    feed.offer(member)
    feed.step()
    member.lag = 15
    feed.publish()
    feed.run_until(lambda: feed.admitted)
    feed.publish()
    feed.step(2)
    assert (member.delivered, member.receiver.heard) == ([], 2)
    feed.finish()


@pytest.mark.promise("forged-multicast")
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
            DATAGRAM.pack(7, number + 500, HEARTBEAT) + wire.ACK_MARK.pack(number + 500),
        ][seed]
    )
    feed.stream(6)
    assert feed.finish() < 2
    assert {failure for subscriber in feed.subscribers for failure in subscriber.failures} <= {
        FallbackReason.FORGED,
        FallbackReason.STUCK,
    }
    assert not feed.admitted


def test_the_largest_datagram_number_does_not_break_the_report():
    receiver = probed_receiver()
    receiver.receive_datagrams(DATAGRAM.pack(7, (1 << 64) - 1, FIRST) + b"x")
    assert receiver.take_report().heard == 1


@pytest.mark.promise("forged-multicast")
@pytest.mark.parametrize("has_key", [False, True])
def test_a_flood_of_datagrams_takes_bounded_memory(has_key):
    receiver = probed_receiver()
    if has_key:
        receiver.handle_key(Key(b"\0\1", 1, b""))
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


@pytest.mark.parametrize("seed", range(20))
def test_damaged_input_raises_only_the_documented_errors(seed):
    feed = Simulation(1, seed=seed, is_protected=seed % 2 == 0).start()
    (member,) = feed.subscribers
    receiver = member.receiver
    feed.stream(4, 4000, steps=0)

    def receive_frame(data):
        frame = read_reply(data)
        if isinstance(frame, Key):
            receiver.handle_key(frame)
        elif isinstance(frame, Repair):
            receiver.handle_repair(frame)

    first, *others = [datagram for data in member.socket for datagram in split(data)]
    inputs = [(receive_frame, encode(frame)) for _, frame in member.connection]
    inputs += [(receiver.receive_datagrams, datagram) for datagram in others]
    inputs.append((receive_frame, encode(Repair(first))))
    with suppress(*INVALID):
        for receive, data in inputs:
            if feed.random.random() < 0.3:
                at = feed.random.randrange(min(len(data), 40))
                data = data[:at] + feed.random.randbytes(1) + data[at + 1 :] * feed.random.randrange(2)
            receive(data)
            receiver.take_report()
    if seed % 2 == 0:
        frames = receiver.take_frames()
        assert frames == feed.published[: len(frames)]
