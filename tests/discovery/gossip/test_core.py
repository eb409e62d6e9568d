from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.discovery.gossip.core import GossipCore
from covey.discovery.gossip.store import MAX_BYTES
from covey.discovery.gossip.wire import ControlMessage, Message, Publish, decode, encode
from tests.discovery.gossip.network import TTL, Network
from tests.properties import max_examples

ANN, BOB = b"ann", b"bob"


def sent(core: GossipCore) -> list[tuple[bytes | int, Message]]:
    return [(recipient, decode(frame)) for recipient, frame in core.frames_to_send()]


def news(core: GossipCore) -> list[tuple[str, str]]:
    return [(key, value) for key, value in iter(core.next_news, None) if value is not None]


def hub(*clients: bytes) -> GossipCore:
    core = GossipCore()
    for client in clients:
        core.client_message(client, encode(ControlMessage.HELLO), 0.0)
    core.frames_to_send()
    return core


def test_a_client_that_says_hello_hears_everything() -> None:
    core = GossipCore()
    core.publish("a", "1", 0.0)
    core.publish("b", "2", 0.0)
    core.client_message(ANN, encode(ControlMessage.HELLO), 1.0)
    assert sent(core) == [(ANN, Publish("a", "1")), (ANN, Publish("b", "2"))]


def test_a_new_tuple_goes_to_all_others_once() -> None:
    core = hub(ANN, BOB)
    core.remote_connected(0, 0.0)
    sent(core)
    for _ in range(2):
        core.client_message(ANN, encode(Publish("k", "v")), 1.0)
    assert sent(core) == [(BOB, Publish("k", "v")), (0, Publish("k", "v"))]
    assert news(core) == [("k", "v")]


def test_another_value_replaces_the_first() -> None:
    core = hub(ANN)
    core.remote_message(0, encode(Publish("k", "v")), 1.0)
    core.remote_message(0, encode(Publish("k", "w")), 1.0)
    assert news(core) == [("k", "v"), ("k", "w")]
    assert len(core.store.entries) == 1


def test_a_stale_value_that_arrives_late_is_ignored() -> None:
    core = hub(ANN, BOB)
    core.client_message(ANN, encode(Publish("a", "here", 60_000)), 0.0)
    core.client_message(ANN, encode(Publish("a", "there", 60_000)), 5.0)
    assert news(core) == [("a", "here"), ("a", "there")]
    core.frames_to_send()
    core.client_message(BOB, encode(Publish("a", "here", 54_000)), 5.5)
    assert news(core) == []
    assert sent(core) == []


def test_own_tuples_are_not_taken_over_by_others() -> None:
    core = hub(ANN)
    core.publish("me", "tcp://1", 0.0)
    core.client_message(ANN, encode(Publish("me", "tcp://evil")), 1.0)
    assert news(core) == []
    assert sent(core) == [(ANN, Publish("me", "tcp://1"))]


def test_pings_are_answered_and_unknown_clients_get_invalid() -> None:
    core = hub(ANN)
    core.client_message(ANN, encode(ControlMessage.PING), 1.0)
    core.client_message(BOB, encode(ControlMessage.PING), 1.0)
    core.client_message(BOB, encode(Publish("k", "v")), 1.0)
    core.client_message(ANN, b"garbage", 1.0)
    assert sent(core) == [
        (ANN, ControlMessage.PONG),
        (BOB, ControlMessage.INVALID),
        (BOB, ControlMessage.INVALID),
        (ANN, ControlMessage.INVALID),
    ]
    assert len(core.clients) == 0


def test_a_connected_hub_hears_hello_and_everything() -> None:
    core = GossipCore()
    core.publish("a", "1", 0.0)
    assert sent(core) == []
    core.remote_connected(0, 1.0)
    assert sent(core) == [(0, ControlMessage.HELLO), (0, Publish("a", "1"))]
    core.remote_disconnected(0)
    core.publish("b", "2", 2.0)
    assert sent(core) == []
    core.remote_connected(0, 3.0)
    assert [message for _, message in sent(core)] == [
        ControlMessage.HELLO,
        Publish("a", "1"),
        Publish("b", "2"),
    ]


def test_a_hub_that_forgot_us_hears_hello_again_and_pings_more_often() -> None:
    core = GossipCore()
    core.remote_connected(0, 0.0)
    sent(core)
    core.handle_timeout(1.0)
    assert sent(core) == [(0, ControlMessage.PING)]
    core.remote_message(0, encode(ControlMessage.INVALID), 1.1)
    assert sent(core) == [(0, ControlMessage.HELLO)]
    core.remote_message(0, encode(ControlMessage.INVALID), 1.15)
    assert sent(core) == []
    assert core.next_timeout() == pytest.approx(1.7)
    core.handle_timeout(1.71)
    for _ in range(10):
        core.remote_message(0, encode(ControlMessage.PONG), 1.7)
    core.handle_timeout(2.32)
    assert core.next_timeout() - 2.32 < 0.61


def test_a_ping_carries_a_known_tuple_to_detect_a_hub_that_forgot_us() -> None:
    core, patient = GossipCore(), hub(ANN, BOB)
    core.publish("a", "1", 0.0, ttl=60.0)
    core.remote_connected(0, 0.0)
    for _, message in sent(core):
        patient.client_message(ANN, encode(message), 0.0)
    sent(patient)
    core.handle_timeout(15.0)
    asked = [message for _, message in sent(core)]
    assert asked == [Publish("a", "1", 45_000), ControlMessage.PING]
    for message in asked:
        patient.client_message(ANN, encode(message), 15.0)
    assert sent(patient) == [(ANN, ControlMessage.PONG)]


def answer_pings(core: GossipCore, count: int) -> float:
    """Answer the next PINGs to hub 0; return the time of the last one."""
    for _ in range(count):
        now = core.next_timeout()
        core.handle_timeout(now)
        assert sent(core)[-1] == (0, ControlMessage.PING)
        core.remote_message(0, encode(ControlMessage.PONG), now)
    return now


@pytest.mark.parametrize(("accepts_interest", "interval"), [(False, 10.0), (True, 60.0)])
def test_the_ping_interval_grows_while_the_hub_keeps_us(accepts_interest: bool, interval: float) -> None:
    core = GossipCore()
    core.remote_connected(0, 0.0, accepts_interest=accepts_interest)
    now = answer_pings(core, 12)
    assert core.next_timeout() - now == interval


@pytest.mark.parametrize("invalid_first", [False, True])
def test_a_czmq_hub_does_not_inherit_the_long_ping_interval(invalid_first: bool) -> None:
    core = GossipCore()
    core.remote_connected(0, 0.0, accepts_interest=True)
    now = answer_pings(core, 3)
    if invalid_first:
        core.remote_message(0, encode(ControlMessage.INVALID), now)
    core.remote_disconnected(0)
    core.remote_connected(0, now)
    assert core.next_timeout() - now <= 10.0


def test_own_tuples_are_refreshed_and_others_expire() -> None:
    core = hub(ANN)
    core.publish("me", "v", 0.0, ttl=60.0)
    core.client_message(ANN, encode(Publish("other", "v", 12_000)), 0.0)
    sent(core)
    for step in range(1, 7):
        core.handle_timeout(step * 5.0)
    assert len(core.store.entries) == 1
    assert (ANN, Publish("me", "v", 60_000)) in sent(core)


def test_the_ttl_decreases_in_transit() -> None:
    core = hub(ANN)
    core.remote_message(0, encode(Publish("k", "v", 60_000)), 0.0)
    core.client_message(BOB, encode(ControlMessage.HELLO), 20.0)
    assert sent(core)[-1] == (BOB, Publish("k", "v", 40_000))


def test_refreshes_do_not_loop_in_a_ring_of_hubs() -> None:
    ring = [GossipCore() for _ in range(4)]
    for core in ring:
        core.client_message(b"before", encode(ControlMessage.HELLO), 0.0)
        core.remote_connected(0, 0.0)
        core.frames_to_send()
    frames = 0
    ring[0].publish("k", "v", 0.0, ttl=60.0)
    ring[0].publish("k", "v", 20.0, ttl=60.0)
    for turn in range(40):
        now = 20.0 + turn / 100
        for number, core in enumerate(ring):
            for recipient, frame in core.frames_to_send():
                frames += 1
                if recipient == 0:
                    ring[(number + 1) % 4].client_message(b"before", frame, now)
                else:
                    ring[number - 1].remote_message(0, frame, now)
    assert frames <= 24
    assert all(len(core.store.entries) == 1 for core in ring)


@pytest.mark.parametrize("ttl", [TTL, 0.0])
@pytest.mark.parametrize("values", ["AB", "BC", "ABCD", "BA", "BAB"])
@pytest.mark.parametrize("seed", range(10))
def test_values_that_are_in_flight_together_settle_on_the_last(seed: int, values: str, ttl: float) -> None:
    """The value is A at first, so publishing it again is a refresh or a return."""
    chance, network = Random(seed), Network()
    seeds = [network.add() for _ in range(chance.randint(2, 3))]
    for _ in range(chance.randint(2, 5)):
        network.add(*chance.sample(seeds, 2), sends_interest=chance.random() < 0.8)
    network.connect(0, 1)
    network.connect(seeds[-1], 0)
    owner = chance.choice(list(network.cores.values()))
    owner.publish("k", "A", network.now, ttl)
    network.run(15)
    for value in values:
        owner.publish("k", value, network.now, ttl)
    network.interleave(chance)
    if values.endswith("BA"):
        network.run(11)
    assert {core.store.entries["k"].value for core in network.cores.values()} == {values[-1]}


@pytest.mark.parametrize("interval", [0.001, 0.03, 0.2])
@pytest.mark.parametrize("milliseconds", [1, 100, 1000, 5000, 5001, 8000])
def test_a_dying_tuple_stops_circulating_and_its_refresh_reaches_all(
    milliseconds: int, interval: float
) -> None:
    network = Network()
    seeds = network.add(), network.add()
    owner, *_ = (network.add(*seeds) for _ in range(4))
    network.cores[0].client_message(owner.to_bytes(4), encode(Publish("k", "v", milliseconds)), network.now)
    network.interleave(Random(milliseconds), interval)
    network.cores[owner].publish("k", "v", network.now, TTL)
    network.deliver(owner)
    assert all("k" in core.store.entries for core in network.cores.values())


def test_the_owner_corrects_an_old_value_that_a_stalled_node_forwards() -> None:
    network = Network()
    seed = network.cores[network.add()]
    owner, stalled = network.cores[network.add(0)], network.add(0)
    for value in "AB":
        owner.publish("k", value, network.now, TTL)
    network.run(19)
    for value in "AB":
        seed.client_message(stalled.to_bytes(4), encode(Publish("k", value, 60_000)), network.now)
    assert seed.store.entries["k"].value == "A"
    network.run(30)
    assert seed.store.entries["k"].value == "B"


def test_memory_is_bounded_under_a_flood() -> None:
    core = GossipCore(tuples=50, clients=10)
    for number in range(500):
        client = b"c%d" % number
        core.client_message(client, encode(ControlMessage.HELLO), 0.0)
        core.client_message(client, encode(Publish(f"k{number}", "v")), 0.0)
        core.frames_to_send()
        news(core)
    assert (len(core.store.entries), len(core.clients)) == (50, 10)


def test_the_longest_tuples_take_no_more_memory_than_many() -> None:
    core = hub(ANN)
    for number in range(4000):
        core.client_message(ANN, encode(Publish(f"k{number}", "v" * 4000)), 0.0)
        core.frames_to_send()
    assert len(core.store.entries) == MAX_BYTES // (len("k3999") + 4000)


def test_clients_that_do_not_read_share_what_waits_for_them() -> None:
    core = hub(BOB)
    core.client_message(BOB, encode(Publish("for ever", "v")), 0.0)
    core.client_message(BOB, encode(Publish("a while", "v", 60_000)), 0.0)
    core.frames_to_send()
    for number in range(100):
        core.client_message(b"c%d" % number, encode(ControlMessage.HELLO), 10.0 + number / 50)
    frames = [frame for recipient, frame in core.frames_to_send()]
    assert len(frames) == 200
    assert len(set(map(id, frames))) <= 3


def test_repeated_hellos_get_a_rate_limited_resync() -> None:
    core = hub()
    core.publish("a", "1", 0.0)
    heard = 0
    for second in range(30):
        for frame in (encode(ControlMessage.HELLO), b"garbage", encode(ControlMessage.HELLO)):
            core.client_message(ANN, frame, float(second))
        heard += sent(core).count((ANN, Publish("a", "1")))
    assert heard == 3


@pytest.mark.integration
@given(st.lists(st.tuples(st.booleans(), st.binary(max_size=30)), max_size=20))
@max_examples(200)
def test_survives_garbage(frames: list[tuple[bool, bytes]]) -> None:
    core = hub(ANN)
    for is_client, data in frames:
        frame = b"\xaa\xa0\x02\x01" + data
        if is_client:
            core.client_message(ANN, frame, 1.0)
        else:
            core.remote_message(0, frame, 1.0)


@pytest.mark.parametrize("ends_by", ["refresh", "release"])
def test_a_withheld_tuple_reaches_a_new_client_once_its_node_is_back(ends_by: str) -> None:
    core = hub(ANN)
    core.client_message(ANN, encode(Publish("k", "v", 60_000)), 0.0)
    core.store.withhold("k")
    core.client_message(BOB, encode(ControlMessage.HELLO), 1.0)
    core.client_message(ANN, encode(Publish("k", "v", 58_000)), 2.0)
    assert sent(core) == []
    if ends_by == "refresh":
        core.client_message(ANN, encode(Publish("k", "v", 60_000)), 20.0)
    else:
        core.release("k", 20.0)
    assert (BOB, Publish("k", "v", 60_000 if ends_by == "refresh" else 40_000)) in sent(core)
    assert len(list(core.store.frames(20.0))) == 1


def test_a_permanent_tuple_is_never_withheld() -> None:
    core = hub(ANN)
    core.client_message(ANN, encode(Publish("k", "v")), 0.0)
    core.store.withhold("k")
    assert len(list(core.store.frames(1.0))) == 1
