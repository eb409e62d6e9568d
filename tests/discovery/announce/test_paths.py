"""Two nodes move between UDP and a hub without flapping."""

from uuid import UUID

import pytest

from covey.discovery.sighting import Place
from covey.security.mesh_seals import AnnouncementSealer
from covey.security.secret import Secret

from .air import Air, Speaker

THIRD = UUID(int=7)


class Pair:
    """Two nodes beyond the link that have met by UDP. Their forwarded datagrams wait until `deliver`."""

    def __init__(self, *, is_open):
        self.air, self.forwarded = Air(), []
        self.nodes = a, b = [
            Speaker(
                self.air,
                number,
                sealing=None if is_open else AnnouncementSealer(Secret(bytes(32)), "lab"),
                is_open=is_open,
            )
            for number in (1, 2)
        ]
        self.relays = {a: None, b: None}
        for node, other in ((a, b), (b, a)):
            node.place = Place(node.place.host, node.place.port, "", 0)
            node.forward = lambda _, data, hub, to=other: self.forwarded.append((to, data, hub))
            node.rerouted = lambda _, hub, node=node: self.relays.update({node: hub})
        a.announcer.query(b.uuid, b.place, self.air.now)
        self.air.settle()

    def deliver(self):
        """Deliver all datagrams, UDP first, and return the hub that each node then uses."""
        self.air.settle()
        while self.forwarded:
            node, datagram, hub = self.forwarded.pop(0)
            node.hear(datagram, Place.through(hub))
            self.air.settle()
        return list(self.relays.values())


@pytest.fixture(params=["open", "secret"])
def pair(request):
    return Pair(is_open=request.param == "open")


def test_a_forwarded_query_moves_both_nodes_although_udp_has_overtaken_it(pair):
    a, b = pair.nodes
    a.announcer.query(b.uuid, Place.through(THIRD), pair.air.now)
    a.announcer.ping(b.uuid, pair.air.now)
    assert pair.deliver() == [THIRD, THIRD]


def test_an_awaited_reply_moves_both_nodes_although_udp_has_overtaken_it(pair):
    a, b = pair.nodes
    a.announcer.retries.meet.add(b.uuid, pair.air.now)
    a.announcer.query(b.uuid, Place.through(THIRD), pair.air.now)
    b.hear(pair.forwarded.pop()[1], Place.through(THIRD))
    b.announcer.query(a.uuid, a.place, pair.air.now)
    assert pair.deliver() == [THIRD, THIRD]


def test_a_forwarded_goodbye_counts_although_udp_has_overtaken_it(pair):
    a, b = pair.nodes
    goodbyes = []
    b.said_goodbye = goodbyes.append
    a.announcer.query(b.uuid, Place.through(THIRD), pair.air.now)
    pair.deliver()
    a.announcer.forward_goodbyes(a.forward, pair.air.now)
    a.announcer.query(b.uuid, b.place, pair.air.now)
    pair.deliver()
    assert goodbyes == [a.uuid]


def test_an_old_forwarded_query_moves_nothing(pair):
    a, b = pair.nodes
    a.announcer.query(b.uuid, Place.through(THIRD), pair.air.now)
    recorded = pair.forwarded.pop()
    for _ in range(3):
        pair.air.now += 6.0
        a.announcer.ping(b.uuid, pair.air.now)
        pair.deliver()
    pair.forwarded.append(recorded)
    assert pair.deliver() == [None, None]


@pytest.mark.parametrize(
    ("is_hub", "silence"), [(False, 2.0), (True, 0.0)], ids=["members", "hub and client"]
)
def test_one_query_by_udp_returns_both_nodes_to_the_direct_path(pair, is_hub, silence):
    a, b = pair.nodes
    hub = b.uuid if is_hub else THIRD
    b.announcer.query(a.uuid, Place.through(hub), pair.air.now)
    assert pair.deliver() == [hub, hub]
    pair.air.now += silence
    a.announcer.query(b.uuid, b.place, pair.air.now)
    assert pair.deliver() == [None, None]
