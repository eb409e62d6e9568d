"""Reports about suspect nodes, in every kind of mesh."""

from uuid import UUID

import pytest

from covey.discovery.announce.wire import Suspicion

from .air import Air, Speaker
from .test_announcer import sealer
from .test_member_announcer import MemberSpeaker

SUSPECT = UUID(int=7)
KINDS = {
    "open": Speaker,
    "secret": lambda air, number: Speaker(air, number, sealing=sealer(), is_open=False),
    "authority": MemberSpeaker,
}


@pytest.fixture(params=KINDS)
def trio(request):
    """Two nodes that have met, and one that they have not."""
    air, make = Air(), KINDS[request.param]
    a, b = make(air, 1), make(air, 2)
    air.announce(a)
    air.settle()
    return air, a, b, make(air, 3)


def broadcast(air, speaker):
    speaker.announcer.report(SUSPECT, Suspicion.UNREACHABLE, [], air.now, broadcast=True)
    [[datagram]] = speaker.announcer.reports_to_broadcast(1, air.now)
    return datagram


def test_a_unicast_report_names_its_reporter(trio):
    air, a, b, _ = trio
    a.announcer.report(SUSPECT, Suspicion.STALLED, [b.uuid], air.now, broadcast=False)
    assert air.settle() == 1
    assert b.reports == [(a.uuid, SUSPECT, Suspicion.STALLED)]


def test_a_broadcast_report_counts_once_even_if_a_ping_overtakes_it(trio):
    air, a, b, _ = trio
    datagram = broadcast(air, a)
    a.announcer.ping(b.uuid, air.now)
    air.settle()
    b.hear(datagram, a.place)
    b.hear(datagram, a.place)
    assert b.reports == [(a.uuid, SUSPECT, Suspicion.UNREACHABLE)]


def test_a_report_from_an_unknown_node_is_ignored(trio):
    air, _, b, unknown = trio
    b.hear(broadcast(air, unknown), unknown.place)
    assert (b.reports, air.settle()) == ([], 0)
