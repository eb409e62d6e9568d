"""The node's state machine, alone and in a simulated network."""

import random
from uuid import UUID

import pytest
from msgspec.structs import replace

from covey.discovery.sighting import Sighting, new_uuid
from covey.mesh.events import Entered, Evasive, Event, Exited, Joined, Left, Shout, Whisper
from covey.mesh.medium import ClusterEndpoints
from covey.mesh.peer import Liveness
from covey.mesh.peers.actions import Connect, Disconnect, Send
from covey.mesh.peers.record import PeerRecord
from covey.mesh.zre.connector import MAX_CANDIDATES
from covey.mesh.zre.messages import (
    Goodbye,
    Hello,
    Join,
    Ping,
    PingOk,
    ShoutMessage,
    WhisperMessage,
    decode,
    encode,
)
from tests.marks import further_seeds_repeat
from tests.mesh.simnet import Network, SimNode, next_event


def in_cluster(number: int) -> ClusterEndpoints:
    return ClusterEndpoints(f"tipc://{{7000, {number}}}@1.1.1", f"tipc://{{7001, {number}}}@1.1.1")


def summarize(events: list[Event]) -> list[tuple[str, ...]]:
    """Events as (kind, name, detail ...)."""
    short: list[tuple[str, ...]] = []
    for event in events:
        match event:
            case Joined(peer=peer, group=group) | Left(peer=peer, group=group):
                short.append((type(event).__name__, peer.name, group))
            case Exited(peer=peer, reason=reason):
                short.append(("Exited", peer.name, reason))
            case Entered(peer=peer) | Evasive(peer=peer) | Whisper(peer=peer) | Shout(peer=peer):
                short.append((type(event).__name__, peer.name))
    return short


def two() -> tuple[SimNode, SimNode, Network]:
    a, b = SimNode(1, "a"), SimNode(2, "b")
    return a, b, Network(a, b)


def met() -> tuple[SimNode, SimNode, Network]:
    a, b, net = two()
    net.sight_all()
    net.settle()
    net.pass_time(4.0)
    a.take()
    b.take()
    return a, b, net


def events_of(node: SimNode) -> list[Event]:
    events: list[Event] = []
    while (event := next_event(node.core)) is not None:
        events.append(event)
    return events


def drain(node: SimNode) -> list[object]:
    actions: list[object] = []
    while (action := node.core.next_action()) is not None:
        actions.append(action)
    return actions


def test_a_sighting_connects_and_sends_hello_first() -> None:
    a, b, net = two()
    a.core.change_group("g", is_member=True)
    net.sight(a, b)
    connect, send = drain(a)
    assert connect == Connect(b.uuid, b.endpoint, None)
    assert isinstance(send, Send)
    hello, sequence = decode(send.frames)
    assert sequence == 1
    assert hello == Hello(
        a.endpoint,
        ("g",),
        1,
        "a",
        {"X-COVEY-MESH": "lab", "X-COVEY-TOPICS": f"tcp://{a.host}:7001"},
        1,
        0,
        False,
    )
    assert a.core.peers() == ()


@pytest.mark.parametrize("both", [True, False], ids=["both see", "one sees"])
def test_two_nodes_enter_whichever_discovers_the_other(both: bool) -> None:
    a, b, net = two()
    net.sight(a, b)
    if both:
        net.sight(b, a)
    net.settle()
    assert summarize(a.events) == [("Entered", "b")]
    assert summarize(b.events) == [("Entered", "a")]
    assert b.core.peers()[0].via == ("beacon" if both else "hello")


def test_groups_are_sent_in_hello_and_afterwards() -> None:
    a, b, net = two()
    a.core.change_group("early", is_member=True)
    net.sight(a, b)
    net.settle()
    a.core.change_group("late", is_member=True)
    a.core.change_group("early", is_member=False)
    assert not a.core.change_group("late", is_member=True)
    assert not a.core.change_group("never", is_member=False)
    net.settle()
    assert summarize(b.events) == [
        ("Entered", "a"),
        ("Joined", "a", "early"),
        ("Joined", "a", "late"),
        ("Left", "a", "early"),
    ]
    assert b.members("late") == [a.uuid]
    assert b.core.peers()[0].groups == {"late"}


def test_status_counts_joins_and_leaves_modulo_256() -> None:
    a, _b, _net = met()
    statuses = []
    for _ in range(130):
        a.core.change_group("g", is_member=True)
        a.core.change_group("g", is_member=False)
    for action in drain(a):
        assert isinstance(action, Send)
        message, _ = decode(action.frames)
        statuses.append(getattr(message, "status", None))
    assert statuses == [number % 256 for number in range(1, 261)]


def test_whispers_reach_one_peer_and_shouts_reach_the_group() -> None:
    nodes = [SimNode(number, f"n{number}") for number in range(1, 5)]
    net = Network(*nodes)
    net.sight_all()
    for node in nodes[:3]:
        node.core.change_group("g", is_member=True)
    net.settle()
    for node in nodes:
        node.take()
    a = nodes[0]
    assert a.core.whisper(nodes[1].uuid, [b"x", b"y"])
    members = a.members("g")
    assert a.core.shout("g", [b"z"], to=members) == 2
    assert a.core.shout("g", [b"z"], to=members[:1]) == 1
    assert not a.core.whisper(UUID(int=99), [b""])
    net.settle()
    whisper, shout, _ = nodes[1].take()
    assert isinstance(whisper, Whisper)
    assert (whisper.frames, whisper.data, whisper.peer.name) == ((b"x", b"y"), b"xy", "n1")
    assert isinstance(shout, Shout)
    assert (shout.group, shout.data) == ("g", b"z")
    assert summarize(nodes[2].take()) == [("Shout", "n1")]
    assert nodes[3].take() == []


def test_a_shout_to_a_group_that_we_left_is_not_reported() -> None:
    a, b, net = met()
    b.core.change_group("g", is_member=True)
    net.settle()
    a.core.shout("g", [b"late"], to=[b.uuid])
    b.core.change_group("g", is_member=False)
    net.settle()
    assert summarize(b.take()) == []


def test_commands_before_hello_are_ignored() -> None:
    a, b, net = two()
    a.core.receive([b"\x01" + b.uuid.bytes, *encode(WhisperMessage((b"x",)), 1)], net.now)
    assert drain(a) == []
    assert next_event(a.core) is None
    assert a.core.malformed == 0


def test_ping_is_answered() -> None:
    a, b, net = met()
    a.core.receive([b"\x01" + b.uuid.bytes, *encode(Ping(), 2)], net.now)
    (answer,) = drain(a)
    assert isinstance(answer, Send)
    assert decode(answer.frames) == (PingOk(echo=2), 2)


def test_a_sequence_gap_drops_a_peer_until_its_next_sighting() -> None:
    a, b, net = met()
    net.lose = 1
    a.core.whisper(b.uuid, [b"lost"])
    a.core.whisper(b.uuid, [b"out of order"])
    net.settle()
    assert summarize(b.take()) == [("Exited", "a", "messages lost")]
    assert b.core.malformed == 1
    net.sight_all()
    net.settle()
    assert summarize(b.take()) == [("Entered", "a")]
    assert summarize(a.take()) == [("Exited", "b", "restarted"), ("Entered", "b")]
    a.core.whisper(b.uuid, [b"heard"])
    net.settle()
    assert summarize(b.take()) == [("Whisper", "a")]


def test_a_peer_whose_hello_was_lost_is_greeted_again() -> None:
    a, b, net = two()
    net.lose = 1
    net.sight(a, b)
    net.settle()
    net.sight(b, a)
    net.settle()
    assert a.names() == {"b"}
    assert b.names() == set()
    net.pass_time(6)
    a.core.whisper(b.uuid, [b"anybody?"])
    net.settle()
    assert b.names() == {"a"}
    assert a.names() == {"b"}


def test_a_node_that_never_answers_our_hello_is_greeted_again_while_a_seed_reports_it() -> None:
    a, b, net = two()
    net.lose = 1
    for _ in range(3):
        assert a.names() == b.names() == set()
        a.sighted(b.sighting(via="seed"), net.now)
        net.settle()
        net.pass_time(20, beacons=False)
        assert b.uuid in a.core.table.records
    assert (a.names(), b.names()) == ({"b"}, {"a"})


def test_our_own_sightings_and_messages_are_ignored() -> None:
    a, _b, net = two()
    net.sight(a, a)
    a.core.receive([b"\x01" + a.uuid.bytes, *encode(Hello(a.endpoint), 1)], net.now)
    assert drain(a) == []


@pytest.mark.parametrize(
    "frames",
    [
        [],
        [b""],
        [b"\x02" + bytes(16)],
        [b"\x01" + bytes(15)],
        [b"\x01" + UUID(int=2).bytes],
        [b"\x01" + UUID(int=2).bytes, b"garbage"],
        [b"\x01" + UUID(int=2).bytes, *encode(Hello("tcp://10.0.0.2:7000"), 2)],
        [b"\x01" + UUID(int=2).bytes, *encode(Hello("nonsense"), 1)],
        [b"\x01" + UUID(int=2).bytes, *encode(Hello("tcp://10.0.0.2:0"), 1)],
        [b"\x01" + UUID(int=2).bytes, *encode(Hello("tipc://{7000, 2}@1.1.2"), 1)],
        [b"\x01" + UUID(int=2).bytes, *encode(Hello("tcp://10.0.0.1:0;10.0.0.2:5"), 1)],
    ],
)
def test_malformed_messages_are_counted_and_do_nothing(frames: list[bytes]) -> None:
    a, _b, net = two()
    a.core.receive(frames, net.now)
    assert a.core.malformed == 1
    assert drain(a) == []


@pytest.mark.parametrize("endpoint", ["tcp://10.0.0.1:0", "tipc://{7000, 2}@1.1.2"])
def test_a_sighting_with_an_unusable_endpoint_is_counted(endpoint: str) -> None:
    a, b, net = two()
    a.sighted(b.sighting(endpoint=endpoint), net.now)
    assert (a.core.malformed, drain(a)) == (1, [])


def test_after_a_departure_late_beacons_are_ignored() -> None:
    a, b, net = met()
    a.sighted(b.sighting(endpoint=None), net.now)
    net.dead.add(b.uuid)
    net.settle()
    net.now += 0.25
    a.core.handle_timeout(net.now)
    net.settle()
    assert summarize(a.take()) == [("Exited", "b", "goodbye")]
    net.sight(a, b)
    assert drain(a) == []
    net.dead.clear()
    net.now += 3.0
    net.sight(a, b)
    assert len(drain(a)) == 2


def test_an_unreachable_cluster_drops_the_peers_reached_through_it() -> None:
    a, b = (SimNode(number, "ab"[number - 1], cluster=in_cluster(number)) for number in (1, 2))
    net = Network(a, b)
    a.sighted(b.sighting(endpoint=in_cluster(2).mailbox, via="tipc"), net.now)
    net.settle()
    assert summarize(a.take()) == [("Entered", "b")]
    a.sighted(Sighting(b.uuid, "tipc", None, out_of_reach=True), net.now)
    net.settle()
    assert summarize(a.take()) == [("Exited", "b", "out of reach")]
    net.sight(a, b)
    net.settle()
    assert a.core.peers()[0].endpoint == b.endpoint
    a.sighted(Sighting(b.uuid, "tipc", None, out_of_reach=True), net.now)
    net.settle()
    assert a.names() == {"b"}


@pytest.mark.parametrize("breaks_first", [False, True])
def test_a_killed_peer_exits_soon_after_its_service_is_withdrawn(breaks_first: bool) -> None:
    a, b, net = met()
    net.dead.add(b.uuid)
    if breaks_first:
        net.settle()
    a.sighted(Sighting(b.uuid, "tipc", None), net.now)
    net.settle()
    net.pass_time(0.5)
    assert summarize(a.take())[-1] == ("Exited", "b", "withdrawn")


@pytest.mark.parametrize("sign", ["GOODBYE", "beacon", "end of topics"])
def test_a_withdrawal_that_overtakes_the_goodbye_is_no_failure(sign: str) -> None:
    a, b, net = met()
    a.sighted(Sighting(b.uuid, "tipc", None), net.now)
    if sign == "GOODBYE":
        b.core.say_goodbye()
        net.settle()
    elif sign == "beacon":
        a.sighted(Sighting(b.uuid, "beacon", None), net.now)
    else:
        a.core.table.departures.topics_ended(b.uuid)
    net.kill(b)
    net.pass_time(2.0)
    assert summarize(a.take()) == [("Exited", "b", "goodbye")]


def test_goodbye_exits_at_once() -> None:
    a, b, net = met()
    b.core.say_goodbye()
    net.settle()
    assert summarize(a.take()) == [("Exited", "b", "goodbye")]
    assert a.take() == []


def test_goodbye_is_sent_only_to_peers_that_support_it() -> None:
    a, _b, net = two()
    for number, via in ((9, "beacon"), (10, "gossip")):
        a.sighted(Sighting(UUID(int=number), via, f"tcp://10.0.0.{number}:1"), net.now)
        hello = encode(Hello(f"tcp://10.0.0.{number}:1", name="zyre"), 1)
        a.core.receive([b"\x01" + UUID(int=number).bytes, *hello], net.now)
        a.core.connector.established(UUID(int=number), net.now)
    drain(a)
    a.core.say_goodbye()
    assert [action.uuid for action in drain(a) if isinstance(action, Send)] == [UUID(int=10)]


def test_a_node_that_leaves_before_our_hello_leaves_no_record() -> None:
    a, b, net = two()
    net.sight(b, a)
    b.core.say_goodbye()
    net.settle()
    assert summarize(a.take()) == []
    assert a.names() == set()


def test_messages_of_a_short_lived_node_are_delivered_even_if_it_left_before_it_was_reached() -> None:
    a, b, net = two()
    said = [Hello(b.endpoint, name="b"), Join("g", 1), WhisperMessage((b"x",)), Goodbye()]
    for number, message in enumerate(said, 1):
        a.core.receive([b"\x01" + b.uuid.bytes, *encode(message, number)], net.now)
    assert summarize(events_of(a)) == [
        ("Entered", "b"),
        ("Joined", "b", "g"),
        ("Whisper", "b"),
        ("Exited", "b", "goodbye"),
    ]


def test_messages_of_a_node_that_is_not_reached_are_held_up_to_a_limit() -> None:
    a, b, net = two()
    a.core.receive([b"\x01" + b.uuid.bytes, *encode(Hello(b.endpoint, name="b"), 1)], net.now)
    for number in range(16):
        assert a.names() == set()
        whisper = encode(WhisperMessage((bytes(1 << 20),)), number + 2)
        a.core.receive([b"\x01" + b.uuid.bytes, *whisper], net.now)
    assert summarize(events_of(a)) == [("Entered", "b"), *[("Whisper", "b")] * 16]


def test_buffered_messages_are_delivered_after_the_entered_event() -> None:
    a, b, net = two()
    for number, message in enumerate([Hello(b.endpoint, name="b"), WhisperMessage((b"x",))], 1):
        a.core.receive([b"\x01" + b.uuid.bytes, *encode(message, number)], net.now)
    assert (events_of(a), a.core.whisper(b.uuid, [b"y"])) == ([], False)
    a.core.connector.established(b.uuid, net.now)
    assert summarize(events_of(a)) == [("Entered", "b"), ("Whisper", "b")]
    assert a.core.whisper(b.uuid, [b"y"])


def test_a_peer_that_stops_reading_is_dropped() -> None:
    a, b, net = met()
    a.core.table.departures.abandon(b.uuid)
    a.core.table.departures.abandon(b.uuid)
    assert Disconnect(b.uuid) in drain(a)
    net.settle()
    assert summarize(a.take()) == [("Exited", "b", "not responding")]


@pytest.mark.parametrize("speaks", [True, False])
def test_a_node_that_sent_hello_but_is_unreachable_does_not_enter(speaks: bool) -> None:
    a, _b, net = two()
    ghost = b"\x01" + UUID(int=9).bytes
    a.core.receive([ghost, *encode(Hello("tcp://10.0.0.99:1", name="ghost"), 1)], net.now)
    for number in range(19):
        if speaks:
            a.core.receive([ghost, *encode(WhisperMessage((b"x",)), number + 2)], net.now)
        net.pass_time(0.5, beacons=False)
    assert summarize(a.take()) == []
    net.pass_time(1, beacons=False)
    last = [("Entered", "ghost"), *[("Whisper", "ghost")] * 19, ("Exited", "ghost", "expired")]
    assert summarize(a.take()) == (last if speaks else [])


def test_a_second_hello_does_not_make_an_unreachable_node_enter() -> None:
    a, _b, net = two()
    ghost = b"\x01" + UUID(int=9).bytes
    for _ in range(2):
        a.core.receive([ghost, *encode(Hello("tcp://10.0.0.99:1", name="ghost"), 1)], net.now)
        net.pass_time(4, beacons=False)
    assert summarize(a.take()) == []


def test_a_killed_peer_is_evasive_at_once_and_then_gone() -> None:
    a, b, net = met()
    net.kill(b)
    assert summarize(a.take()) == [("Evasive", "b")]
    assert a.core.peers()[0].liveness is Liveness.EVASIVE
    net.pass_time(4)
    assert a.take() == []
    net.pass_time(1)
    assert summarize(a.take()) == [("Exited", "b", "link lost")]


def test_a_silent_plain_zre_peer_is_pinged_suspected_and_dropped() -> None:
    a, _b, net = two()
    zyre = UUID(int=9)
    a.core.receive([b"\x01" + zyre.bytes, *encode(Hello("tcp://10.0.0.99:1", name="zyre"), 1)], net.now)
    a.core.connector.established(zyre, net.now)
    drain(a)
    assert isinstance(next_event(a.core), Entered)
    a.core.handle_timeout(net.now + 4.0)
    (ping,) = drain(a)
    assert isinstance(ping, Send)
    assert decode(ping.frames)[0] == Ping()
    a.core.handle_timeout(net.now + 5.0)
    assert isinstance(next_event(a.core), Evasive)
    a.core.handle_timeout(net.now + 29.9)
    assert next_event(a.core) is None
    a.core.handle_timeout(net.now + 30.0)
    exited = next_event(a.core)
    assert isinstance(exited, Exited)
    assert exited.reason == "expired"
    assert exited.peer.liveness is Liveness.GONE


def test_pings_keep_peers_alive_without_beacons() -> None:
    a, b, net = met()
    net.pass_time(60, beacons=False)
    assert a.take() == b.take() == []
    assert a.names() == {"b"}


def test_timeouts_are_never_later_than_the_first_deadline() -> None:
    a, _b, net = met()
    due = a.next_timeout()
    assert due is not None
    assert net.now < due <= net.now + 4.5


def test_replayed_sightings_do_not_move_a_live_peer() -> None:
    a, b, net = met()
    a.sighted(b.sighting(endpoint="tcp://10.6.6.6:7000"), net.now)
    net.pass_time(10)
    assert a.core.peers()[0].endpoint == b.endpoint
    assert a.take() == []


def test_the_connect_timeout_grows_when_all_endpoints_fail() -> None:
    a, b, net = two()
    for host in ("10.6.6.6", "10.6.6.7"):
        a.sighted(b.sighting(endpoint=f"tcp://{host}:7000"), net.now)
    attempts = []
    for second in range(25):
        a.core.handle_timeout(net.now + second)
        attempts += [second for action in iter(a.core.next_action, None) if isinstance(action, Connect)]
    assert attempts == [0, 1, 2, 4, 8, 16, 24]


def test_a_replayed_beacon_is_superseded_by_the_real_one() -> None:
    a, b, net = two()
    a.sighted(b.sighting(endpoint="tcp://10.6.6.6:7000"), net.now)
    net.settle()
    net.sight(a, b)
    net.pass_time(1.5, beacons=False)
    assert a.names() == {"b"}
    assert a.core.peers()[0].endpoint == b.endpoint


def test_a_newcomer_at_a_dead_peers_endpoint_replaces_it() -> None:
    a, b, net = met()
    net.kill(b)
    a.take()
    heir = SimNode(3, "heir")
    heir.host = b.host
    net.nodes[heir.uuid] = heir
    net.sight(a, heir)
    net.settle()
    assert summarize(a.take()) == [("Exited", "b", "replaced"), ("Entered", "heir")]


@pytest.mark.parametrize("is_peer", [False, True])
def test_a_retry_for_a_lost_node_spares_a_successor_that_is_being_connected_to(is_peer) -> None:
    a, b, net = met() if is_peer else two()
    if is_peer:
        a.core.connector.lost(b.uuid, net.now)
    else:
        a.sighted(b.sighting(), net.now)
    lost = UUID(int=9)
    a.core.table.retries.find.add(lost, net.now)
    a.sighted(Sighting(lost, "gossip", b.endpoint), net.now)
    assert set(a.core.table.records) == {b.uuid, lost}


def test_other_meshes_are_ignored_and_plain_zre_is_not() -> None:
    a, other = SimNode(1, "a", mesh="lab"), SimNode(2, "other", mesh="kitchen")
    net = Network(a, other)
    net.sight_all()
    net.settle()
    net.pass_time(20)
    assert a.events == other.events == []
    assert a.mailboxes == {}
    zyre = UUID(int=9)
    a.core.receive([b"\x01" + zyre.bytes, *encode(Hello("tcp://10.0.0.9:1", name="zyre"), 1)], net.now)
    assert a.names() == set()
    a.core.connector.established(zyre, net.now)
    assert a.names() == {"zyre"}


@pytest.mark.parametrize("runs_covey", [True, False])
def test_only_a_covey_node_is_told_the_program(runs_covey: bool) -> None:
    a, _b, net = two()
    a.core.outbound.own = replace(a.core.outbound.own, program="9f3c 1 attic")
    a.core.sighting(
        Sighting(new_uuid(bytes) if runs_covey else UUID(int=9), "beacon", "tcp://10.0.0.9:1"), net.now
    )
    _, send = drain(a)
    assert (b"attic" in send.frames[0]) is runs_covey


def test_a_flood_of_sightings_is_bounded_and_spares_live_peers() -> None:
    a, _b, net = met()
    for number in range(100, 100 + 3 * MAX_CANDIDATES):
        source = f"10.9.9.{number % 9}"
        a.sighted(Sighting(UUID(int=number), "beacon", f"tcp://{source}:{number}", source=source), net.now)
    actions = drain(a)
    connected = sum(isinstance(action, Connect) for action in actions)
    dropped = sum(isinstance(action, Disconnect) for action in actions)
    assert connected - dropped == MAX_CANDIDATES
    assert a.names() == {"b"}


@pytest.mark.integration
@pytest.mark.parametrize("seed", further_seeds_repeat(range(5)))
def test_twenty_nodes_form_a_full_mesh_whatever_the_order(seed: int) -> None:
    rng = random.Random(seed)
    nodes = [SimNode(number, f"n{number}") for number in range(1, 21)]
    net = Network(*nodes)
    heard = []
    for i, node in enumerate(nodes):
        for other in nodes[:i]:
            pair = [(node, other), (other, node)]
            heard += rng.choices(pair, k=3) if rng.random() < 0.5 else [rng.choice(pair)]
    rng.shuffle(heard)
    for seer, seen in heard:
        net.sight(seer, seen)
        if rng.random() < 0.2:
            net.settle(rng=rng)
    net.settle(rng=rng)
    for node in nodes:
        assert len(node.core.peers()) == 19
        assert [kind for kind, *_ in summarize(node.events)].count("Exited") == 0


def test_a_plain_zre_peer_that_restarts_exits_and_reenters() -> None:
    a, b, net = two()
    for name in ("b", "b2"):
        a.core.receive([b"\x01" + b.uuid.bytes, *encode(Hello(b.endpoint, name=name), 1)], net.now)
        a.core.connector.established(b.uuid, net.now)
    dead(a, b, net, 0.0)
    assert summarize(a.take()) == [("Entered", "b"), ("Exited", "b", "restarted"), ("Entered", "b2")]


def test_secret_nodes_meet_with_proven_keys() -> None:
    a, b = SimNode(1, "a", key=b"A" * 32), SimNode(2, "b", key=b"B" * 32)
    net = Network(a, b)
    net.sight(a, b)
    net.settle()
    assert a.core.peers()[0].public_key == b.key
    assert b.core.peers()[0].public_key == a.key


def test_secret_nodes_ignore_sightings_without_a_key() -> None:
    a, b, net = SimNode(1, "a", key=b"A" * 32), SimNode(2, "b"), Network()
    a.sighted(b.sighting(), net.now)
    assert drain(a) == []


def test_a_member_cannot_take_anothers_uuid() -> None:
    a, b = SimNode(1, "a", key=b"A" * 32), SimNode(2, "b", key=b"B" * 32)
    net = Network(a, b)
    net.sight_all()
    net.settle()
    a.take()
    thief = b"T" * 32
    assert not a.core.may_claim(b.uuid, thief)
    assert a.core.may_claim(b.uuid, b"B" * 32)
    a.sighted(Sighting(b.uuid, "beacon", "tcp://10.6.6.6:1", thief), net.now)
    net.pass_time(5)
    assert a.take() == []
    assert a.core.peers()[0].endpoint == b.endpoint


def test_a_secret_hello_must_name_the_key_that_was_proven() -> None:
    a, net = SimNode(1, "a", key=b"A" * 32), Network()
    assert a.core.may_claim(UUID(int=9), b"K" * 32)
    for headers in ({}, {"X-PUBLICKEY": "wrong"}):
        hello = Hello("tcp://10.0.0.9:1", headers=headers)
        a.core.receive([b"\x01" + UUID(int=9).bytes, *encode(hello, 1)], net.now)
    assert (a.core.malformed, drain(a)) == (2, [])


def test_unsupported_zyre_messages_are_ignored() -> None:
    a, b, net = met()
    a.core.receive([b"\x01" + b.uuid.bytes, *encode(Join("g", 1), 2)], net.now)
    a.core.receive([b"\x01" + b.uuid.bytes, b"\xaa\xa1\x08\x02\x00\x03\x01g\x01x"], net.now)
    a.core.receive([b"\x01" + b.uuid.bytes, *encode(ShoutMessage("other", (b"",)), 4)], net.now)
    a.core.receive([b"\x01" + b.uuid.bytes, *encode(Goodbye(), 5)], net.now)
    net.settle()
    assert summarize(a.take()) == [("Joined", "b", "g"), ("Exited", "b", "goodbye")]


def test_a_forged_goodbye_does_not_remove_a_peer_that_answers() -> None:
    a, b, net = met()
    for _ in range(5):
        a.sighted(b.sighting(endpoint=None), net.now)
        net.settle()
        net.pass_time(2.0)
    assert [type(event) for event in a.take()] == []
    assert a.names() == {"b"}


@pytest.mark.parametrize("via", ["beacon", "etcd", "mdns"])
def test_an_expired_or_forged_record_does_not_remove_a_peer_that_is_being_reconnected(via: str) -> None:
    a, b, net = met()
    a.core.connector.lost(b.uuid, net.now)
    a.core.connector.moved(b.uuid, b.endpoint, net.now)
    a.sighted(b.sighting(endpoint=None, via=via), net.now)
    net.settle()
    net.pass_time(2.0)
    assert Exited not in map(type, a.take())


def test_an_unauthenticated_goodbye_applies_if_the_peer_stays_silent() -> None:
    a, b, net = met()
    a.sighted(b.sighting(endpoint=None), net.now)
    net.now += 1.0
    a.core.handle_timeout(net.now)
    net.settle()
    assert summarize(a.take()) == [("Exited", "b", "goodbye")]


@pytest.mark.parametrize("is_closed_first", [False, True])
def test_a_goodbye_and_a_disconnect_apply_after_the_last_messages(is_closed_first: bool) -> None:
    a, b, net = met()
    if is_closed_first:
        a.core.connector.lost(b.uuid, net.now)
    a.sighted(b.sighting(endpoint=None), net.now)
    a.core.connector.lost(b.uuid, net.now)
    net.kill(b)
    assert summarize(a.take()) == [("Evasive", "b")] * is_closed_first
    net.now += 0.25
    a.core.handle_timeout(net.now)
    net.settle()
    assert summarize(a.take()) == [("Exited", "b", "goodbye")]


def dead(a: SimNode, b: SimNode, net: Network, seconds: float, *, beacons: bool = True) -> None:
    """Advance the time for one node that receives nothing over its connection."""
    end = net.now + seconds
    while net.now < end:
        net.now += 0.5
        if beacons:
            a.sighted(b.sighting(), net.now)
        if net.now >= (a.next_timeout() or net.now + 1):
            a.core.handle_timeout(net.now)
    while (event := next_event(a.core)) is not None:
        a.events.append(event)


def test_a_silent_peer_does_not_cause_a_reconnect() -> None:
    a, b, net = met()
    dead(a, b, net, 14.0)
    dead(a, b, net, 40.0, beacons=False)
    assert ("Exited", "b", "link lost") not in summarize(a.take())


def test_losing_a_local_address_drops_the_connection_to_a_plain_zre_peer() -> None:
    a, b, net = two()
    a.core.receive([b"\x01" + b.uuid.bytes, *encode(Hello(b.endpoint, name="b"), 1)], net.now)
    a.core.connector.established(b.uuid, net.now)
    a.core.connector.relocated(net.now)
    dead(a, b, net, 2.5)
    assert summarize(a.take()) == [("Entered", "b"), ("Exited", "b", "link lost")]


def test_connections_to_unknown_nodes_are_rate_limited_per_address() -> None:
    a, _b, net = met()
    for second in range(3):
        for number in range(1000):
            uuid, port = UUID(int=1000 * second + number + 100), 1024 + number
            a.sighted(Sighting(uuid, "beacon", f"tcp://10.9.9.9:{port}", source="10.9.9.9"), net.now)
        net.now += 1.0
    assert sum(isinstance(action, Connect) for action in drain(a)) == 150 + 2 * 25


def test_nodes_that_wait_for_their_port_check_are_not_evicted_as_candidates() -> None:
    a, _b, net = met()
    table = a.core.table
    waiting = [UUID(int=number) for number in range(100, 100 + 2 * MAX_CANDIDATES)]
    for uuid in waiting:
        table.add(PeerRecord(uuid, f"tcp://10.9.9.9:{uuid.int}", net.now))
    a.sighted(Sighting(UUID(int=9999), "beacon", "tcp://10.9.9.8:9999", source="10.9.9.8"), net.now)
    assert table.records.keys() >= {*waiting, UUID(int=9999)}
