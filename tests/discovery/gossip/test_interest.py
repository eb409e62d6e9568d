"""Hubs forward a refresh only to the clients that need it."""

import random

import pytest

from covey.discovery.gossip.core import GossipCore
from covey.discovery.gossip.wire import MAX_WATCHED, ControlMessage, Interest, Publish, decode, encode
from covey.errors import ProtocolError
from tests.discovery.gossip.network import Network, seed_traffic_at_rest

LAYOUTS = {
    "one seed": lambda number: (0,),
    "three seeds": lambda number: (0, 1, 2),
    "different pairs of seeds": lambda number: (number % 3, (number + 1) % 3),
}


@pytest.mark.integration
@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_traffic_of_a_seed_at_rest_is_linear(layout: str) -> None:
    small, large = (seed_traffic_at_rest(3, map(LAYOUTS[layout], range(nodes))) for nodes in (10, 100))
    assert large <= 11 * small


@pytest.mark.parametrize("seed", range(8))
def test_every_node_serves_exactly_the_live_nodes_in_any_topology(seed: int) -> None:
    """Hubs have hubs, there are cycles, and some connections do not use INTEREST."""
    chance, network = random.Random(seed), Network()
    network.add()
    for node in range(1, 9):
        network.add()
        for hub in chance.sample(range(node), min(node, chance.randint(1, 2))):
            ends = chance.sample((node, hub), 2)
            network.connect(*ends, sends_interest=chance.random() < 0.8)
    network.kill(network.add(*chance.sample(range(9), 2)))
    network.run(70)
    live = set(network.cores)
    assert network.found_through(chance.randrange(9)) == live
    network.run(70)
    assert all(network.found_through(node) >= live for node in live)


def test_clients_bridge_the_tuples_that_only_one_seed_receives() -> None:
    network = Network()
    left, right = network.add(), network.add()
    only_left, _ = network.add(left), network.add(right)
    bridges = [network.add(left, right) for _ in range(4)]
    for bridge in bridges[:3]:
        network.kill(bridge)
        network.run(40)
        assert str(only_left) in network.cores[right].store.entries
    network.run(25)
    assert network.found_through(right) == set(network.cores)


def test_a_seed_that_starts_late_gets_all_tuples_at_once() -> None:
    network = Network()
    first = network.add()
    members = [network.add(first) for _ in range(3)]
    network.run(100)
    network.connect(members[0], second := network.add())
    assert network.found_through(second) == set(network.cores)


def test_a_client_receives_only_the_refreshes_that_it_watches() -> None:
    network = Network()
    seed = network.add()
    client, missing, _ = (network.add(seed) for _ in range(3))
    network.cores[client].watch([str(missing)])
    network.reported.clear()
    network.run(65)
    assert network.reported[client] == [str(missing)] * 3
    network.cores[client].watch([])
    network.reported.clear()
    network.run(65)
    assert network.reported[client] == []


def test_a_client_that_watches_too_many_keys_receives_all_refreshes() -> None:
    network = Network()
    client = network.add(seed := network.add())
    network.cores[client].watch(f"key {number}" for number in range(MAX_WATCHED + 1))
    network.reported.clear()
    network.run(25)
    assert str(seed) in network.reported[client]


def test_a_member_stops_receiving_refreshes_when_its_last_client_has_left() -> None:
    network = Network()
    member = network.add(network.add())
    network.found_through(member)
    network.run(10)
    network.reported.clear()
    network.run(40)
    assert network.reported[member] == []


def messages_to(core: GossipCore, to: bytes) -> list[object]:
    return [decode(frame) for recipient, frame in core.frames_to_send() if recipient == to]


@pytest.mark.parametrize("hub_answers", [True, False])
def test_the_first_pong_waits_until_a_member_has_fetched_all_tuples(hub_answers: bool) -> None:
    member = GossipCore()
    member.remote_connected(0, 0.0, bytes(16), accepts_interest=True)
    for message in (ControlMessage.HELLO, ControlMessage.PING):
        member.client_message(b"new", encode(message), 100.0)
    member.remote_message(0, encode(Publish("k", "v", 50_000)), 100.0)
    assert messages_to(member, b"new") == [Publish("k", "v", 50_000)]
    if hub_answers:
        member.remote_message(0, encode(ControlMessage.PONG), 100.0)
    else:
        member.handle_timeout(101.0)
    assert messages_to(member, b"new") == [ControlMessage.PONG]


@pytest.mark.parametrize("hello_at", [58.0, 61.0])
def test_a_tuple_that_was_omitted_as_expired_is_sent_when_it_is_refreshed(hello_at: float) -> None:
    hub = GossipCore()
    hub.remote_message(0, encode(Publish("k", "v", 59_000)), 0.0)
    for message in (ControlMessage.HELLO, Interest()):
        hub.client_message(b"new", encode(message), hello_at)
    hub.remote_message(0, encode(Publish("k", "v", 60_000)), hello_at)
    assert messages_to(hub, b"new") == [Publish("k", "v", 60_000)]


def test_a_client_that_was_dropped_gets_what_it_missed_despite_the_rate_limit() -> None:
    hub = GossipCore()
    hub.client_message(b"slow", encode(ControlMessage.HELLO), 0.0)
    hub.clients.remove(b"slow")
    hub.remote_message(0, encode(Publish("k", "v")), 1.0)
    hub.client_message(b"slow", encode(ControlMessage.HELLO), 2.0)
    while (now := hub.next_timeout()) < 20.0:
        hub.handle_timeout(now)
    assert messages_to(hub, b"slow") == [Publish("k", "v")]


def test_an_interest_survives_encoding() -> None:
    interest = Interest(wants_all=True, hubs=(b"a" * 16, b"b" * 16), watched=b"12345678")
    assert decode(encode(interest)) == interest


@pytest.mark.parametrize(
    "interest",
    [
        Interest(hubs=(b"short",)),
        Interest(hubs=(bytes(16),) * 17),
        Interest(watched=b"123"),
        Interest(watched=bytes(4 * MAX_WATCHED + 4)),
    ],
)
def test_an_invalid_interest_is_refused(interest: Interest) -> None:
    with pytest.raises(ProtocolError):
        decode(encode(interest))
