"""The pings and indirect probes of a silent peer."""

from collections import deque
from uuid import UUID

import pytest

from covey.discovery.announce.wire import Advertisement, Suspicion
from covey.discovery.sighting import Place
from covey.mesh.peer import Timings
from covey.mesh.peers.actions import Probe, SendIndirectProbe
from covey.mesh.peers.path import Datagrams
from covey.mesh.peers.ping_schedule import OwnIntervals, PingSchedule
from covey.mesh.peers.pinger import Pinger
from covey.mesh.peers.record import ConnectionState, PeerRecord, PeerState
from covey.mesh.peers.ring import Ring
from covey.mesh.peers.table import PeerTable

OWN, HUB, PEER = (UUID(int=number) for number in range(1, 4))


@pytest.mark.parametrize("delay", [0.0, 0.45, 0.59, 3.0])
def test_a_hub_is_asked_about_its_report_before_the_verdict_however_slow_replies_are(delay):
    ring, actions = Ring(OWN), deque()
    schedule = PingSchedule(OWN, ring, Timings(), OwnIntervals())
    schedule.delay = delay
    record = PeerRecord(PEER, "tcp://192.168.1.2:7000", 0.0)
    record.state, record.health.probe_interval = PeerState.EVASIVE, 1.0
    record.path.heard_by(Datagrams.HUB, HUB)
    record.silence.report, record.silence.reporters, record.health.reported_at = (
        Suspicion.UNREACHABLE,
        (HUB,),
        0.0,
    )
    pinger, now = Pinger(ring, schedule, {PEER: record}, actions), 0.0
    while now <= 1.0:  # The verdict is due at 1.2 s.
        record.silence.pings += 1
        now = pinger.ping(record, now, now + delay)
    assert SendIndirectProbe(HUB, PEER) in actions


def relayed_peer():
    """Return a table, and its peer that is heard through a hub and so is seldom pinged."""
    table = PeerTable("lab", Timings(), own=OWN)
    advertisement = Advertisement("peer", 7000, 7001, "lab", probe_interval=1.0)
    record = table.met(PEER, advertisement, Place("192.168.1.2", 7000, "", 0), 0.0, "seed")
    record.path.heard_by(Datagrams.HUB, HUB)
    table.detector.rerouted(record, 0.0)
    return table, record


def run_until(table, end):
    while (now := table.detector.wake_at) <= end:
        table.detector.handle_timeout(now)


def test_a_suspect_that_was_left_to_its_hub_is_probed_once_it_is_dialed():
    table, record = relayed_peer()
    run_until(table, 10.0)
    assert record.is_evasive
    assert Probe not in map(type, table.actions)
    record.connection.state = ConnectionState.CONNECTING
    run_until(table, 12.0)
    assert Probe in map(type, table.actions)


def test_a_packet_that_is_read_after_the_connection_broke_does_not_end_the_pings():
    table, record = relayed_peer()
    record.connection.state = ConnectionState.LOST
    table.detector.connection_lost(record, 0.1)
    table.detector.heard(record, 0.1)
    run_until(table, 2.6)
    assert record.is_evasive
