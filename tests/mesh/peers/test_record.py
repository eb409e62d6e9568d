"""One peer's record, its endpoints, and the times of plain ZRE peers."""

from math import inf
from unittest.mock import Mock
from uuid import UUID

import pytest

from covey.errors import ProtocolError
from covey.mesh.headers import MAX_GROUPS
from covey.mesh.peer import Liveness, Timings
from covey.mesh.peers.host import MembershipHost
from covey.mesh.peers.ping_schedule import fixed_times
from covey.mesh.peers.record import MAX_ENDPOINTS, ConnectionState, PeerRecord, PeerState
from covey.mesh.peers.session import PeerSession
from covey.mesh.peers.table import PeerTable

TABLE = PeerTable(
    "lab", Timings(), host=Mock(MembershipHost(), wall_offset=lambda: 1_000_000.0, seed_round_trip=float)
)


def sighted(now: float = 0.0) -> PeerRecord:
    peer = PeerRecord(UUID(int=1), "tcp://10.0.0.1:1", now)
    peer.session = PeerSession()
    TABLE.detector.watch(peer, now)
    peer.connection.state, peer.connection.since = ConnectionState.CONNECTING, now
    return peer


def greeted(now: float = 0.0) -> PeerRecord:
    peer = sighted(now)
    peer.session.accept(1)
    peer.name, peer.groups, peer.headers = "n", {"g"}, {"h": "v"}
    peer.state = PeerState.ALIVE
    peer.connection.state, peer.connection.since = ConnectionState.UP, now
    return peer


def report(peer: PeerRecord, endpoint: str, now: float) -> None:
    peer.endpoints.add(endpoint)
    TABLE.detector.sighted(peer, endpoint, now, None)


def can_turn(peer: PeerRecord, now: float) -> bool:
    return (
        peer.connection.state is ConnectionState.CONNECTING
        and len(peer.endpoints.candidates) > 1
        and now >= peer.connection.since + 1.0
    )


def test_our_messages_count_from_one_and_wrap_at_65536() -> None:
    peer = sighted()
    assert [peer.session.next_sequence() for _ in range(3)] == [1, 2, 3]
    for _ in range(65532):
        peer.session.next_sequence()
    assert [peer.session.next_sequence(), peer.session.next_sequence()] == [0, 1]


def test_a_gap_in_the_numbers_is_refused() -> None:
    peer = greeted()
    peer.session.accept(2)
    with pytest.raises(ProtocolError, match="4 where 3 is due"):
        peer.session.accept(4)


def test_a_repeated_number_is_refused() -> None:
    peer = greeted()
    with pytest.raises(ProtocolError):
        peer.session.accept(1)


def test_numbers_wrap_as_the_specification_says() -> None:
    peer = sighted()
    for sequence in range(1, 65536):
        peer.session.accept(sequence)
    peer.session.accept(0)
    peer.session.accept(1)


def test_numbers_may_wrap_as_pyre_counts_and_ours_follow() -> None:
    peer = sighted()
    for sequence in range(1, 65535):
        peer.session.accept(sequence)
    peer.session.accept(0)
    peer.session.accept(1)
    for _ in range(65534):
        last = peer.session.next_sequence()
    assert (last, peer.session.next_sequence()) == (65534, 0)


def test_silence_leads_to_ping_then_suspicion_then_expiry() -> None:
    peer = greeted(100.0)
    assert fixed_times(peer, Timings()) == (104.0, 105.0, 130.0)
    peer.health.is_pinged = True
    assert fixed_times(peer, Timings())[0] == inf
    TABLE.suspect(peer)
    assert peer.state is PeerState.EVASIVE
    assert fixed_times(peer, Timings())[1] == inf
    assert TABLE.value(peer).liveness is Liveness.EVASIVE


def test_a_message_makes_an_evasive_peer_alive() -> None:
    peer = greeted(100.0)
    peer.health.is_pinged = True
    TABLE.suspect(peer)
    TABLE.detector.heard(peer, 106.0)
    assert peer.state is PeerState.ALIVE
    assert fixed_times(peer, Timings())[0] == 110.0


def expires_at(peer: PeerRecord) -> float:
    return fixed_times(peer, Timings())[2]


def test_a_broken_link_leaves_little_time() -> None:
    peer = greeted(100.0)
    peer.connection.state, peer.connection.since = ConnectionState.LOST, 102.0
    assert expires_at(peer) == 107.0


def test_sightings_prolong_a_broken_link_but_not_for_ever() -> None:
    peer = greeted(100.0)
    peer.connection.state, peer.connection.since = ConnectionState.LOST, 102.0
    report(peer, peer.endpoint, 106.0)
    assert expires_at(peer) == 111.0
    for second in range(107, 150):
        report(peer, peer.endpoint, float(second))
    assert expires_at(peer) == 132.0


def test_a_sighting_elsewhere_does_not_prolong_a_broken_link() -> None:
    peer = greeted(100.0)
    peer.connection.state, peer.connection.since = ConnectionState.LOST, 102.0
    report(peer, "tcp://10.0.0.9:1", 106.0)
    assert expires_at(peer) == 107.0


def test_a_sighting_elsewhere_leaves_a_live_peer_where_it_is() -> None:
    peer = greeted()
    report(peer, "tcp://10.0.0.9:1", 50.0)
    assert peer.endpoint == "tcp://10.0.0.1:1"
    assert not can_turn(peer, 1000.0)


def test_an_unreachable_endpoint_is_replaced_by_the_next() -> None:
    peer = sighted(100.0)
    assert not can_turn(peer, 200.0)
    report(peer, "tcp://10.0.0.9:1", 100.0)
    assert not can_turn(peer, 100.5)
    assert can_turn(peer, 101.0)
    peer.endpoints.rotate()
    assert peer.endpoint == "tcp://10.0.0.9:1"


def test_endpoints_and_groups_are_bounded() -> None:
    peer = greeted()
    for number in range(1000):
        peer.endpoints.add(f"tcp://10.0.0.2:{number + 1}")
    assert len(peer.endpoints.candidates) == MAX_ENDPOINTS
    assert peer.endpoint == "tcp://10.0.0.1:1"
    for number in range(MAX_GROUPS + 10):
        PeerTable("lab", Timings()).change_group(peer, f"group {number}", 0, is_member=True)
    assert len(peer.groups) == MAX_GROUPS
    assert f"group {MAX_GROUPS}" not in peer.groups


def test_the_value_shows_what_hello_said() -> None:
    value = TABLE.value(greeted(100.0))
    assert (value.name, value.groups, dict(value.headers)) == ("n", frozenset({"g"}), {"h": "v"})
    assert value.last_seen == 1_000_100.0


def test_timings_must_be_in_order() -> None:
    with pytest.raises(ValueError, match="evasive"):
        Timings(evasive=10.0, expired=5.0)


def test_a_sighting_elsewhere_is_no_sign_that_the_connection_still_works() -> None:
    peer = greeted(100.0)
    peer.connection.state, peer.connection.since = ConnectionState.UP, 100.0
    report(peer, "tcp://10.0.0.9:1", 103.0)
    assert peer.health.heard_at == 100.0
    report(peer, peer.endpoint, 104.0)
    assert peer.health.heard_at == 104.0
