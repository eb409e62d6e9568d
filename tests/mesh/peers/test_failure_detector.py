"""When peers that are known by their announcements alone are evasive, and when they are gone."""

from collections.abc import Callable
from math import inf
from unittest.mock import Mock
from uuid import UUID

import pytest
from msgspec.structs import replace

from covey.discovery.announce.wire import Advertisement, Suspicion
from covey.discovery.sighting import Place, Sighting
from covey.mesh.headers import key_text
from covey.mesh.peer import Liveness, Timings
from covey.mesh.peers.actions import Evidence, Probe, SendIndirectProbe, SendReport
from covey.mesh.peers.path import Datagrams
from covey.mesh.peers.ping_schedule import OwnIntervals
from covey.mesh.peers.record import ConnectionState
from covey.mesh.peers.session import PeerSession
from covey.mesh.peers.table import PeerTable

ADVERTISEMENT = Advertisement("peer", 7000, 7001, interval=1.0)
PLACE = Place("10.0.0.1", 40000, "eth0", 2)
ONE, TWO = UUID(int=1), UUID(int=2)


class Watch:
    """A table with a clock, and peers that answer or do not."""

    def __init__(self, *, evasive: float = 5.0, interval: float = 1.0, hubs: Mock | None = None) -> None:
        self.now = 100.0
        self.table = PeerTable("lab", Timings(evasive=evasive), OwnIntervals(interval), hubs=lambda: hubs)
        self.detector = self.table.detector
        self.asked = 0
        self.machine: tuple[Evidence, float] | None = None
        """What comes of a probe, and after how long."""
        self.probes: list[float] = []
        self.probed: list[float] = []
        self.indirect_probes: list[UUID] = []
        self.happened: list[tuple[float, str]] = []
        self.beats: dict[UUID, float] = {}

    def meet(self, uuid: UUID, advertisement: Advertisement = ADVERTISEMENT, via: str = "beacon") -> None:
        self.table.met(uuid, advertisement, Place(f"10.0.0.{uuid.int}", 40000, "eth0", 2), self.now, via)
        self.drain()

    def drain(self) -> None:
        while self.table.events:
            event = self.table.events.popleft()
            detail = getattr(event, "group", getattr(event, "reason", ""))
            self.happened.append((self.now, f"{type(event).__name__} {detail}".strip()))
        while self.table.actions:
            action = self.table.actions.popleft()
            if isinstance(action, Probe):
                self.probed.append(self.now)
                if self.machine is not None:
                    self.probes.append(self.now + min(self.machine[1], action.timeout))
            elif isinstance(action, SendIndirectProbe):
                self.indirect_probes.append(action.member)
            else:
                self.asked += 1

    def pass_time(self, seconds: float, answers: Callable[[], bool] = lambda: False) -> None:
        end = self.now + seconds
        while self.now < end:
            self.now += 0.01
            if self.machine is not None and self.probes and self.now >= self.probes[0]:
                self.probes.pop(0)
                self.detector.evidence(ONE, self.machine[0], self.now)
            for uuid, interval in self.beats.items():
                known = self.table.records.get(uuid)
                if known is not None and self.now - known.health.heard_at >= interval:
                    self.table.heard(uuid, None, self.now)
            if self.now >= self.detector.wake_at:
                before = self.asked
                self.detector.handle_timeout(self.now)
                self.drain()
                if self.asked > before and answers():
                    self.table.heard(ONE, None, self.now)
            self.drain()

    def names(self) -> list[str]:
        return [name for _, name in self.happened]


def test_a_peer_has_its_advertised_state_and_source_address() -> None:
    watch = Watch()
    watch.meet(ONE, replace(ADVERTISEMENT, groups=("g",), headers={"h": "v"}, public_key=b"k" * 32))
    peer = watch.table.peer(ONE)
    assert peer is not None
    assert (peer.name, peer.endpoint, peer.via) == ("peer", "tcp://10.0.0.1:7000", "beacon")
    assert peer.headers == {
        "h": "v",
        "X-COVEY-MESH": "lab",
        "X-COVEY-TOPICS": "tcp://10.0.0.1:7001",
        "X-PUBLICKEY": key_text(b"k" * 32),
    }
    assert watch.names() == ["Entered", "Joined g"]
    assert peer.groups == {"g"}


def test_groups_follow_the_advertisement() -> None:
    watch = Watch()
    watch.meet(ONE, replace(ADVERTISEMENT, groups=("a", "b"), status=2))
    watch.table.heard(ONE, replace(ADVERTISEMENT, groups=("b", "c"), status=4), watch.now)
    watch.drain()
    assert watch.names()[-2:] == ["Left a", "Joined c"]
    watch.table.heard(ONE, replace(ADVERTISEMENT, groups=("b",), status=4), watch.now)
    watch.drain()
    assert watch.names()[-1] == "Left c"  # its certificate does not permit it any more


def test_a_peer_that_keeps_announcing_itself_is_left_alone() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.beats[ONE] = 1.0
    watch.pass_time(60.0)
    assert (watch.asked, watch.names()) == (0, ["Entered"])


def test_a_killed_peer_is_evasive_and_gone_within_three_intervals() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.pass_time(1.9)
    assert watch.names() == ["Entered", "Evasive"]
    assert watch.asked >= 10
    assert len(watch.probed) == 1
    watch.detector.evidence(ONE, Evidence.REFUSED, watch.now)
    watch.drain()
    assert watch.names()[-1] == "Exited link lost"
    assert watch.now - 100.0 < 3.0


def test_a_dead_machine_is_detected_in_about_three_intervals() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.machine = (Evidence.SILENT, 9.0)
    watch.pass_time(3.5)
    assert watch.names() == ["Entered", "Evasive"]
    watch.pass_time(0.2)
    assert watch.names() == ["Entered", "Evasive", "Exited expired"]
    assert (len(watch.probed), watch.asked > 24) == (3, True)


def test_failed_probes_do_not_decide_before_enough_queries() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.machine = (Evidence.SILENT, 0.01)
    watch.pass_time(2.2)
    assert watch.names() == ["Entered", "Evasive"]
    watch.pass_time(0.5)
    assert watch.names()[-1] == "Exited expired"


def test_without_any_evidence_a_verdict_takes_its_time() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.pass_time(31.0)
    assert watch.names() == ["Entered", "Evasive"]
    watch.pass_time(1.0)
    assert watch.names()[-1] == "Exited expired"


def test_a_stopped_peer_has_time_and_comes_back() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.machine = (Evidence.ACCEPTS, 0.01)
    watch.pass_time(50.0)
    assert watch.names() == ["Entered", "Evasive"]
    assert len(watch.probed) == 1
    watch.table.heard(ONE, None, watch.now)
    watch.beats[ONE] = 1.0
    watch.pass_time(60.0)
    peer = watch.table.peer(ONE)
    assert peer is not None
    assert peer.liveness is Liveness.ALIVE
    assert watch.names() == ["Entered", "Evasive", "Recovered"]


@pytest.mark.parametrize("end", ["the calls end", "its machine goes"])
def test_a_busy_peer_with_open_calls_stays_as_long_as_its_machine_answers(end: str) -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.machine = (Evidence.ACCEPTS, 0.01)
    watch.detector.host.has_calls = lambda _uuid: True
    watch.pass_time(300.0)
    assert watch.names() == ["Entered", "Evasive"]
    if end == "the calls end":
        watch.detector.host.has_calls = lambda _uuid: False
    else:
        watch.machine = (Evidence.SILENT, 9.0)
    watch.pass_time(35.0)
    assert watch.names()[-1] == "Exited expired"


def test_a_stopped_peer_whose_machine_dies_is_detected() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.machine = (Evidence.ACCEPTS, 0.01)
    watch.pass_time(10.0)
    watch.machine = (Evidence.SILENT, 9.0)
    watch.detector.evidence(ONE, Evidence.SILENT, watch.now)
    watch.pass_time(1.4)
    assert watch.names()[-1] == "Exited expired"


@pytest.mark.parametrize("then", [(Evidence.SILENT, 9.0), (Evidence.GREETS, 0.01)], ids=["silent", "greets"])
def test_a_peer_that_only_greets_is_kept_for_a_minute_and_probed_again(then) -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.machine = (Evidence.GREETS, 0.01)
    watch.pass_time(50.0)
    assert watch.names() == ["Entered", "Evasive"]
    assert 15 < len(watch.probed) < 28
    watch.machine = then
    watch.pass_time(4.0 if then[0] is Evidence.SILENT else 13.0)
    assert watch.names()[-1] == "Exited expired"


@pytest.mark.parametrize("allowed", [10.0, 10.7, 11.4, 12.1])
def test_a_port_that_opens_just_before_the_allowed_silence_ends_keeps_its_peer(allowed: float) -> None:
    watch = Watch()
    watch.detector.grace.own_silence = allowed
    watch.meet(ONE)
    watch.machine = (Evidence.SILENT, 9.0)
    watch.pass_time(allowed - 0.7)
    watch.machine = (Evidence.ACCEPTS, 0.01)
    watch.pass_time(3.0)
    assert watch.names() == ["Entered", "Evasive"]


def test_a_node_does_not_vouch_for_a_peer_after_a_failed_probe() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.detector.reported(ONE, "hub", Suspicion.UNREACHABLE, watch.now)
    watch.detector.evidence(ONE, Evidence.SILENT, watch.now)
    assert watch.detector.handle_indirect_probe(ONE, TWO, watch.now) is None


def test_a_vouch_no_newer_than_our_own_evidence_is_ignored() -> None:
    watch = Watch()
    watch.meet(ONE)
    heard_at = watch.now
    watch.machine = (Evidence.SILENT, 9.0)
    watch.pass_time(2.0)
    watch.detector.handle_indirect_ack(ONE, heard_at + 0.05)
    watch.pass_time(1.7)
    assert watch.names()[-1] == "Exited expired"


@pytest.mark.promise("vouching")
def test_a_peer_that_only_others_hear_is_kept_as_long_as_they_do_within_bounds() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.machine = (Evidence.SILENT, 9.0)
    for _ in range(50):
        watch.pass_time(1.0)
        watch.detector.handle_indirect_ack(ONE, watch.now - 0.1)
    assert watch.names() == ["Entered", "Evasive"]
    watch.pass_time(2.0)
    assert watch.names()[-1] == "Exited expired"
    watch = Watch()
    watch.meet(ONE)
    watch.machine = (Evidence.SILENT, 9.0)
    for _ in range(62):
        watch.pass_time(1.0)
        watch.detector.handle_indirect_ack(ONE, watch.now - 0.1)
    assert watch.names()[-1] == "Exited expired"


@pytest.mark.parametrize("late", [0.2, 0.7, 3.0])
def test_consistently_late_timers_cause_no_earlier_verdict(late: float) -> None:
    watch = Watch()
    watch.meet(ONE)
    for _ in range(9):
        watch.now += late
        watch.detector.handle_timeout(watch.now)
        watch.drain()
        watch.detector.evidence(ONE, Evidence.SILENT, watch.now)
        watch.drain()
    assert "Exited expired" not in watch.names()


def test_lost_announcements_trigger_queries() -> None:
    watch = Watch()
    watch.meet(ONE)
    luck = iter(([False] * 6 + [True]) * 100)
    watch.pass_time(30.0, lambda: next(luck))
    assert watch.names() == ["Entered"]


@pytest.mark.parametrize("sleep", [1.0, 10.0, 36000.0])
def test_a_local_pause_does_not_count_as_silence(sleep: float) -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.now += sleep
    watch.detector.handle_timeout(watch.now)
    watch.drain()
    assert (watch.asked <= 1, watch.names()) == (True, ["Entered"])
    watch.pass_time(0.3, lambda: True)
    assert watch.names() == ["Entered"]


@pytest.mark.parametrize("sleep", [5.0, 36000.0])
def test_a_peer_suspected_before_a_local_pause_is_not_dropped_for_it(sleep: float) -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.pass_time(1.9)
    watch.now += sleep
    watch.detector.handle_timeout(watch.now)
    watch.drain()
    watch.pass_time(0.3, lambda: True)
    peer = watch.table.peer(ONE)
    assert peer is not None
    assert peer.liveness is Liveness.ALIVE
    assert watch.names() == ["Entered", "Evasive", "Recovered"]


def test_a_tenth_of_the_interval_finds_a_dead_peer_in_a_tenth_of_the_time() -> None:
    watch = Watch(evasive=0.175)
    watch.meet(ONE)
    watch.machine = (Evidence.REFUSED, 0.01)
    watch.pass_time(0.3)
    assert watch.names() == ["Entered", "Evasive", "Exited link lost"]


def test_the_longer_of_two_intervals_applies() -> None:
    watch = Watch(interval=4.0)
    watch.meet(ONE)
    watch.pass_time(4.5)
    assert watch.asked == 0
    watch.pass_time(3.0)
    assert watch.names() == ["Entered", "Evasive"]


def test_a_short_evasive_setting_is_honoured() -> None:
    watch = Watch(evasive=0.5)
    watch.meet(ONE)
    watch.pass_time(0.55)
    assert watch.names() == ["Entered", "Evasive"]


def test_others_are_asked_before_a_verdict() -> None:
    watch = Watch()
    for uuid in (ONE, TWO):
        watch.meet(uuid)
    watch.beats[TWO] = 1.0
    watch.pass_time(1.9)
    assert watch.indirect_probes == [TWO]
    assert not watch.table.is_alive(ONE)
    assert watch.table.is_alive(TWO)


def test_a_new_node_at_a_peers_endpoint_replaces_it() -> None:
    watch = Watch()
    for uuid in (ONE, TWO):
        watch.table.departures.replace(
            watch.table.record_at(PLACE.endpoint(7000)), watch.now, unless_up=True, is_proven=True
        )
        watch.table.met(uuid, ADVERTISEMENT, PLACE, watch.now)
    # A mere report may be outdated.
    watch.table.departures.replace(watch.table.record_at(PLACE.endpoint(7000)), watch.now, unless_up=False)
    watch.drain()
    assert watch.names() == ["Entered", "Exited replaced", "Entered"]
    assert TWO in watch.table


@pytest.mark.parametrize(("delay", "reason"), [(4.9, "goodbye"), (5.1, "replaced")])
def test_a_successor_confirms_a_goodbye_that_a_late_datagram_seemed_to_refute(delay, reason):
    watch = Watch()
    watch.meet(ONE)
    departures, record = watch.table.departures, watch.table.records[ONE]
    departures.verify(ONE, watch.now)
    departures.answered(record)
    departures.replace(record, watch.now + delay, unless_up=True, is_proven=True)
    watch.drain()
    assert watch.names() == ["Entered", f"Exited {reason}"]


def test_a_peer_that_moved_is_found_there() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.table.moved(ONE, ADVERTISEMENT, Place("10.0.0.9", 40000, "eth0", 2))
    peer = watch.table.peer(ONE)
    assert peer is not None
    assert (peer.endpoint, peer.headers["X-COVEY-TOPICS"]) == ("tcp://10.0.0.9:7000", "tcp://10.0.0.9:7001")
    watch.table._exit(watch.table.records[ONE], "goodbye")
    watch.drain()
    assert watch.names() == ["Entered", "Exited goodbye"]


def test_peers_that_are_heard_in_time_cause_no_wake_ups() -> None:
    watch = Watch(interval=8.0)
    for number in range(1, 201):
        watch.meet(UUID(int=number), replace(ADVERTISEMENT, interval=8.0))
        watch.beats[UUID(int=number)] = 8.0
        watch.pass_time(0.04)
    looks, look = 0, watch.detector.handle_timeout

    def counted(now: float) -> None:
        nonlocal looks
        looks += 1
        look(now)

    watch.detector.handle_timeout = counted  # type: ignore[method-assign]
    watch.pass_time(16.0)
    assert looks == 0
    assert watch.asked == 0


def test_a_forged_goodbye_does_not_remove_a_peer_that_answers() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.beats[ONE] = 1.0
    watch.pass_time(5.5)
    for _ in range(20):
        watch.table.departures.verify(ONE, watch.now)
        watch.table.departures.verify(ONE, watch.now)
        watch.pass_time(0.5, lambda: True)
    assert watch.names() == ["Entered"]
    assert len(watch.probed) == 20


def test_a_peer_that_said_goodbye_exits_when_its_port_closes() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.machine = (Evidence.REFUSED, 0.02)
    watch.table.departures.verify(ONE, watch.now)
    watch.pass_time(0.05)
    assert watch.names() == ["Entered", "Exited goodbye"]


@pytest.mark.parametrize("reason", ["goodbye", "withdrawn"])
def test_a_withdrawn_peer_with_a_closed_port_gets_time_for_its_goodbye(reason):
    watch = Watch()
    watch.meet(ONE)
    watch.machine = (Evidence.REFUSED, 0.02)
    departures = watch.table.departures
    has_left = departures.reported(Sighting(ONE, "tipc", None), watch.now, is_protected=True)
    assert not has_left, "its datagrams must still be read"
    watch.table.heard(ONE, None, watch.now)  # A late datagram refutes nothing.
    watch.pass_time(0.2)
    if reason == "goodbye":
        departures.reported(Sighting(ONE, "beacon", None), watch.now, is_protected=True)
    watch.pass_time(0.1)
    assert watch.names() == ["Entered", f"Exited {reason}"]


@pytest.mark.parametrize("connection", [ConnectionState.NONE, ConnectionState.UP])
@pytest.mark.parametrize("sign", ["an open port", "a datagram after its goodbye"])
def test_a_withdrawn_peer_is_not_pinged_and_nothing_keeps_it(connection, sign):
    watch = Watch()
    watch.meet(ONE)
    record = watch.table.records[ONE]
    record.session = PeerSession()
    record.connection.state = connection
    watch.table.departures.verify(ONE, watch.now, is_withdrawn=True)
    if sign == "an open port":
        watch.detector.evidence(ONE, Evidence.ACCEPTS, watch.now)
    else:
        watch.table.departures.verify(ONE, watch.now)
        watch.table.heard(ONE, None, watch.now)
    watch.pass_time(1.1)
    assert watch.names() == ["Entered", "Exited withdrawn" if sign == "an open port" else "Exited goodbye"]
    assert record.silence.pings == 0
    assert record.leaving.refuting_ping == 0


def test_a_goodbye_that_came_before_the_answer_that_made_a_peer_known_is_checked_then() -> None:
    watch = Watch()
    watch.machine = (Evidence.REFUSED, 0.02)
    watch.table.departures.verify(ONE, watch.now)
    watch.meet(ONE)
    watch.meet(TWO)
    watch.pass_time(0.05)
    assert watch.names() == ["Entered", "Entered", "Exited goodbye"]


def test_a_forged_early_goodbye_is_not_held_against_a_peer_each_time_it_enters() -> None:
    watch = Watch()
    watch.machine = (Evidence.SILENT, 9.0)
    for _ in range(3):
        watch.table.departures.verify(ONE, watch.now)
    for _ in range(2):
        watch.meet(ONE)
        watch.pass_time(0.5)
    assert watch.names() == ["Entered", "Exited goodbye", "Entered"]


def test_a_peer_that_said_goodbye_exits_when_it_stays_silent() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.machine = (Evidence.SILENT, 9.0)
    watch.table.departures.verify(ONE, watch.now)
    watch.pass_time(0.35)
    assert watch.names() == ["Entered", "Exited goodbye"]


def test_a_mailbox_that_is_closing_is_probed_again() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.machine = (Evidence.GREETS, 0.01)
    watch.table.departures.verify(ONE, watch.now)
    watch.pass_time(0.25)
    watch.machine = (Evidence.REFUSED, 0.01)
    watch.pass_time(0.15)
    assert watch.names() == ["Entered", "Exited goodbye"]
    assert len(watch.probed) > 2


@pytest.mark.parametrize(
    "machine", [(Evidence.REFUSED, 0.02), (Evidence.SILENT, 9.0)], ids=["port closed", "machine off"]
)
def test_a_goodbye_counts_although_an_earlier_ping_is_read_after_it(machine) -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.machine = machine
    watch.table.departures.verify(ONE, watch.now)
    watch.table.heard(ONE, None, watch.now)
    watch.pass_time(5.0)
    assert watch.names()[-1] == "Exited goodbye"


def test_a_goodbye_counts_although_a_busy_peer_closes_its_port_late() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.machine = (Evidence.ACCEPTS, 0.01)
    watch.table.departures.verify(ONE, watch.now)
    watch.pass_time(3.0)
    watch.detector.evidence(ONE, Evidence.REFUSED, watch.now)
    watch.drain()
    assert watch.names()[-1] == "Exited goodbye"


def test_a_goodbye_during_the_port_check_is_verified_as_soon_as_the_node_enters() -> None:
    watch = Watch(interval=60.0)
    advertisement = replace(ADVERTISEMENT, interval=60.0)
    record = watch.table.met(ONE, advertisement, PLACE, watch.now, "seed", is_reached=False)
    watch.machine = (Evidence.REFUSED, 0.01)
    watch.table.departures.verify(ONE, watch.now)
    watch.pass_time(0.1)
    watch.table.enter(record, watch.now)
    watch.pass_time(0.1)
    assert watch.names() == ["Entered", "Exited goodbye"]


def test_a_closed_port_does_not_cut_off_the_messages_that_a_goodbye_has_overtaken() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.machine = (Evidence.REFUSED, 0.01)
    watch.table.departures.verify(ONE, watch.now)
    record = watch.table.records[ONE]
    record.connection.state, record.session = ConnectionState.CONNECTING, PeerSession()  # Its HELLO is read.
    watch.detector.heard(record, watch.now)
    watch.pass_time(0.2)
    assert watch.names() == ["Entered"]
    watch.pass_time(4.0)
    assert watch.names()[-1] == "Exited goodbye"


def test_a_forged_goodbye_does_not_disguise_a_later_crash() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.table.departures.verify(ONE, watch.now)
    watch.pass_time(5.0, lambda: True)
    watch.machine = (Evidence.REFUSED, 0.01)
    watch.pass_time(3.0)
    assert watch.names() == ["Entered", "Evasive", "Exited link lost"]


def test_a_forged_goodbye_does_not_remove_a_stopped_peer() -> None:
    watch = Watch()
    watch.meet(ONE)
    watch.pass_time(3.0)
    watch.machine = (Evidence.ACCEPTS, 0.01)
    watch.table.departures.verify(ONE, watch.now)
    watch.pass_time(10.0)
    assert watch.names() == ["Entered", "Evasive"]


def test_changes_are_sent_to_off_link_peers_in_batches_until_answered() -> None:
    watch = Watch(interval=40.0)
    far = [UUID(int=number) for number in range(1, 101)]
    for uuid in far:
        watch.meet(uuid, replace(ADVERTISEMENT, interval=40.0), via="etcd")
    watch.meet(UUID(int=101), replace(ADVERTISEMENT, interval=40.0))
    watch.detector.ping_all(watch.now)
    watch.now -= 0.02
    for told in (25, 50, 75, 100):
        watch.pass_time(0.05)
        assert watch.asked == told
    for uuid in far[1:]:
        watch.table.heard(uuid, None, watch.now)
    watch.pass_time(5.0)
    assert watch.asked == 102
    watch.table.heard(ONE, None, watch.now)
    watch.pass_time(5.0)
    assert watch.asked == 102


@pytest.mark.parametrize(
    ("found", "end"), [(Evidence.REFUSED, "Exited link lost"), (Evidence.GREETS, "Entered")]
)
def test_an_expired_record_triggers_a_check(found: Evidence, end: str) -> None:
    watch = Watch(interval=40.0)
    watch.meet(ONE, replace(ADVERTISEMENT, interval=40.0), via="etcd")
    watch.detector.reported(ONE, "etcd", Suspicion.UNREACHABLE, watch.now)
    watch.machine = (found, 0.01)
    watch.drain()
    watch.pass_time(20.0, answers=lambda: found is Evidence.GREETS)
    assert watch.names()[-1] == end


def test_an_unresponsive_peer_with_an_expired_record_exits_early() -> None:
    watch = Watch(interval=40.0)
    watch.meet(ONE, replace(ADVERTISEMENT, interval=40.0), via="etcd")
    watch.detector.reported(ONE, "etcd", Suspicion.UNREACHABLE, watch.now)
    watch.machine = (Evidence.SILENT, inf)
    watch.pass_time(1.5)
    assert watch.names() == ["Entered", "Evasive", "Exited expired"]


def test_a_peer_that_is_heard_after_all_is_not_asked_any_more() -> None:
    watch = Watch()
    watch.meet(ONE, via="etcd")
    watch.table.records[ONE].path.heard_by(Datagrams.LINK)
    watch.beats[ONE] = 1.0
    watch.pass_time(30.0)
    assert watch.asked == 0
    peer = watch.table.peer(ONE)
    assert peer is not None
    assert peer.path == "link/unknown"


def test_queries_slow_down_when_replies_take_seconds() -> None:
    watch = Watch()
    for _ in range(16):
        watch.detector._rtt.answered(watch.now, watch.now + 1.0)
    watch.meet(ONE)
    watch.pass_time(3.0)
    assert watch.asked == 0
    watch.pass_time(4.0)
    assert watch.asked == 2
    assert watch.names() == ["Entered"]


def test_a_machine_that_is_gone_has_time_for_three_probes_in_a_crowd() -> None:
    watch = Watch(interval=40.0)
    watch.machine = (Evidence.SILENT, inf)
    watch.meet(ONE, replace(ADVERTISEMENT, interval=40.0))
    watch.pass_time(160.0)
    assert len(watch.probed) == 3
    assert watch.names() == ["Entered", "Evasive", "Exited expired"]
    assert watch.happened[-1][0] - 100.0 == pytest.approx(3.55 * 40, abs=0.06 * 40)


def test_a_late_indirect_ack_does_not_overrule_a_closed_port() -> None:
    watch = Watch()
    watch.meet(ONE)
    record = watch.table.records[ONE]
    record.connection.state, record.session = ConnectionState.LOST, PeerSession()
    watch.detector.connection_lost(record, watch.now)
    watch.detector.evidence(ONE, Evidence.REFUSED, watch.now)
    watch.pass_time(0.2)
    watch.detector.handle_indirect_ack(ONE, watch.now)
    watch.pass_time(0.2)
    assert watch.names() == ["Entered", "Evasive", "Exited link lost"]


def test_a_flood_of_false_reports_costs_one_ping_per_interval_and_no_probe() -> None:
    watch = Watch()
    watch.meet(ONE)
    for _ in range(100):
        watch.detector.reported(ONE, TWO, Suspicion.UNREACHABLE, watch.now)
        watch.pass_time(0.045, lambda: True)
    assert watch.asked <= 6
    assert (watch.probed, watch.names()) == ([], ["Entered"])


@pytest.mark.parametrize(
    ("reporters", "probes"), [([TWO, TWO], 2), ([TWO, "etcd"], 1), ([TWO, "etcd", "mdns"], 1)]
)
def test_each_of_two_distinct_reporters_replaces_a_probe(reporters: list[UUID | str], probes: int) -> None:
    watch = Watch(interval=40.0)
    watch.meet(ONE, replace(ADVERTISEMENT, interval=40.0))
    watch.machine = (Evidence.SILENT, inf)
    for reporter in reporters:
        watch.detector.reported(ONE, reporter, Suspicion.UNREACHABLE, watch.now)
    watch.pass_time(2.0)
    assert (watch.names()[-1], len(watch.probed)) == ("Exited expired", probes)


def test_a_distant_ring_member_is_monitored_while_its_connection_awaits_a_reply() -> None:
    watch = Watch(interval=40.0)
    for number in (1, 2, 3, 4, 5):
        watch.meet(UUID(int=number), replace(ADVERTISEMENT, interval=40.0, probe_interval=1.0))
        if number != 3:
            watch.beats[UUID(int=number)] = 0.5
    watch.pass_time(10.0)
    assert "Evasive" not in watch.names()
    watch.detector.expect_reply(watch.table.records[UUID(int=3)], watch.now)
    watch.pass_time(2.0)
    assert watch.names()[-1] == "Evasive"


def test_a_member_that_reports_everyone_all_the_time_is_rate_limited() -> None:
    watch, peers = Watch(), [UUID(int=number) for number in range(1, 101)]
    for uuid in peers:
        watch.meet(uuid)
    for _ in range(5):
        for uuid in peers[1:]:
            watch.detector.reported(uuid, ONE, Suspicion.UNREACHABLE, watch.now)
        checks = sum(record.is_suspect for record in watch.table.records.values())
        watch.now += 1.01
        for uuid in peers:
            watch.table.heard(uuid, None, watch.now)
    assert checks == 4


def test_a_hub_monitors_its_clients_wherever_they_are_on_the_ring() -> None:
    watch = Watch()
    for number in range(1, 10):
        watch.meet(UUID(int=number), replace(ADVERTISEMENT, probe_interval=1.0), via="gossip")
    client = watch.table.records[UUID(int=5)]
    assert not client.health.is_neighbour
    watch.detector.monitor(client, watch.now)
    watch.beats = {uuid: 0.5 for uuid in watch.table.records if uuid != client.uuid}
    watch.pass_time(2.0)
    assert client.is_evasive
    watch.table._exit(client, "expired")
    assert not watch.detector.ring.hub_clients


HUB = UUID(int=200)
ON_RING = replace(ADVERTISEMENT, probe_interval=1.0)


def relayed_peer() -> Watch:
    """Return a watch of the peer `ONE`, whose datagrams `HUB` forwards."""
    watch = Watch(hubs=Mock(is_hub=HUB.__eq__, kept_until=lambda _record: -inf))
    for uuid in (ONE, HUB):
        watch.meet(uuid, ON_RING, via="seed")
    watch.table.records[ONE].path.heard_by(Datagrams.HUB, HUB)
    watch.detector.rerouted(watch.table.records[ONE], watch.now)
    watch.beats[HUB] = 0.5
    return watch


def test_a_relayed_peer_is_removed_after_the_report_of_its_hub_without_a_probe() -> None:
    watch = relayed_peer()
    assert not watch.table.records[ONE].health.is_neighbour
    watch.detector.reported(ONE, HUB, Suspicion.UNREACHABLE, watch.now)
    watch.pass_time(1.3)
    assert watch.names()[2:] == ["Evasive", "Exited expired"]
    assert (watch.probed, set(watch.indirect_probes)) == ([], {HUB})


@pytest.mark.parametrize("round_trip", [0.001, 2.0])
def test_a_repeated_report_counts_after_a_late_packet_has_refuted_the_first(round_trip):
    watch = relayed_peer()
    for _ in range(2):
        watch.table.records[ONE].path.timing.timed(round_trip, watch.now)
    watch.detector.reported(ONE, HUB, Suspicion.UNREACHABLE, watch.now)
    watch.pass_time(0.8)
    watch.table.heard(ONE, None, watch.now)
    watch.pass_time(2.2)
    watch.detector.reported(ONE, HUB, Suspicion.UNREACHABLE, watch.now)
    watch.pass_time(8.0)
    assert ONE not in watch.table


def test_a_hub_that_hears_a_reported_peer_again_keeps_it() -> None:
    watch = relayed_peer()
    watch.detector.reported(ONE, HUB, Suspicion.UNREACHABLE, watch.now)
    watch.pass_time(0.5)
    watch.detector.handle_indirect_ack(ONE, watch.now)
    watch.pass_time(10.0)
    assert ONE in watch.table


def test_an_open_port_refutes_only_the_earlier_reports_of_a_hub() -> None:
    watch = relayed_peer()
    watch.detector.reported(ONE, HUB, Suspicion.UNREACHABLE, watch.now)
    watch.pass_time(0.5)
    watch.detector.evidence(ONE, Evidence.ACCEPTS, watch.now)
    watch.pass_time(10.0)
    assert ONE in watch.table
    watch.detector.reported(ONE, HUB, Suspicion.UNREACHABLE, watch.now)
    watch.pass_time(1.3)
    assert ONE not in watch.table


def test_neither_a_stalled_hub_nor_other_members_remove_a_relayed_peer_early() -> None:
    watch = relayed_peer()
    for reporter in (UUID(int=7), UUID(int=8)):
        watch.detector.reported(ONE, reporter, Suspicion.UNREACHABLE, watch.now)
    watch.pass_time(30.0)
    assert watch.names()[2:] == ["Evasive"]
    watch.pass_time(15.0)
    assert ONE not in watch.table


def test_an_evasive_peer_is_probed_when_no_hub_forwards_to_it_any_more() -> None:
    watch = relayed_peer()
    watch.machine = (Evidence.SILENT, inf)
    watch.detector.ping([record := watch.table.records[ONE]], watch.now)
    watch.pass_time(5.0)
    assert record.is_evasive
    record.path.heard_by(Datagrams.UDP)
    watch.detector.rerouted(record, watch.now)
    watch.pass_time(5.0)
    assert ONE not in watch.table


def test_a_relayed_peer_is_not_replaced_by_a_node_with_the_same_private_endpoint() -> None:
    watch = relayed_peer()
    watch.table.departures.replace(
        watch.table.record_at(PLACE.endpoint(7000)), watch.now, unless_up=True, is_proven=True
    )
    assert ONE in watch.table


def test_a_hub_reports_to_a_client_that_is_evasive() -> None:
    watch = Watch()
    for uuid in (ONE, TWO):
        watch.meet(uuid, ON_RING, via="seed")
        watch.detector.monitor(watch.table.records[uuid], watch.now)
    watch.pass_time(2.0)
    assert watch.table.records[TWO].is_evasive
    watch.detector.evidence(ONE, Evidence.REFUSED, watch.now)
    assert SendReport(ONE, Suspicion.UNREACHABLE, [TWO]) in watch.table.actions


def test_a_hub_checks_a_client_that_has_hung_up_at_once() -> None:
    watch = Watch()
    watch.machine = (Evidence.SILENT, inf)
    watch.meet(ONE, ON_RING, via="seed")
    watch.detector.monitor(record := watch.table.records[ONE], watch.now)
    watch.detector.hung_up(record, watch.now)
    watch.pass_time(1.5)
    assert ONE not in watch.table
