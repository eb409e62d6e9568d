"""The pings and indirect probes of a silent peer."""

from __future__ import annotations

from collections import deque
from unittest.mock import Mock
from uuid import UUID

import pytest

from covey.discovery.announce.wire import Suspicion
from covey.mesh.peer import Timings
from covey.mesh.peers.actions import SendIndirectProbe
from covey.mesh.peers.path import Datagrams
from covey.mesh.peers.ping_schedule import OwnIntervals, PingSchedule
from covey.mesh.peers.pinger import Pinger
from covey.mesh.peers.record import PeerRecord, PeerState
from covey.mesh.peers.ring import Ring

OWN, HUB, PEER = (UUID(int=number) for number in range(1, 4))


@pytest.mark.parametrize("delay", [0.0, 0.45, 0.59, 3.0])
def test_a_hub_is_asked_about_its_report_before_the_verdict_however_slow_replies_are(delay):
    ring, actions = Ring(OWN), deque()
    schedule = PingSchedule(OWN, ring, Timings(), OwnIntervals, Mock())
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
