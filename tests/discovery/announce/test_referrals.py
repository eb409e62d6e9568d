"""Nodes that learn of each other from a third party, and verify that by datagram."""

from itertools import pairwise
from uuid import UUID, uuid4

import pytest

from covey.discovery.announce.precautions import ProvenNode
from covey.discovery.announce.referrals import Referrals
from covey.discovery.sighting import Sighting, new_uuid

from .air import Air, Speaker


class Told:
    """An announcer that receives referrals."""

    def __init__(self, air: Air, number: int, phase: float = 0.0) -> None:
        self.air = air
        self.speaker = Speaker(air, number)
        self.referrals = Referrals(self.speaker.announcer, phase)
        self.connects: list[tuple[float, UUID]] = []
        self.checks: list[UUID] = []

    @property
    def record(self) -> Sighting:
        """Its record in a registry."""
        place = self.speaker.place
        return Sighting(self.speaker.uuid, "etcd", f"tcp://{place.host}:{place.port}")

    def take(self, sighting: Sighting) -> bool:
        return self.referrals.take(sighting, self.air.now)

    def pass_time(self, seconds: float) -> None:
        end = self.air.now + seconds
        while self.air.now < end:
            self.air.pass_time(0.05)
            silent = self.referrals.handle_timeout(self.air.now)
            self.connects += [(self.air.now, sighting.uuid) for sighting in silent]
            self.checks += [sighting.uuid for sighting in self.referrals.to_check(self.air.now)]
            self.air.settle()


def test_a_reported_node_is_queried_at_its_mailbox_port_in_three_datagrams() -> None:
    air = Air()
    a, b = Told(air, 1), Told(air, 2)
    assert a.take(b.record)
    assert a.referrals.reported_by(b.speaker.uuid) == "etcd"
    assert air.settle() == 3
    assert (list(a.speaker.peers), list(b.speaker.peers)) == ([b.speaker.uuid], [a.speaker.uuid])
    assert [place.host for place in b.speaker.announcer.off_link_places()] == ["10.0.0.1"]
    assert a.speaker.announcer.is_off_link(b.speaker.uuid)
    a.pass_time(3.0)
    assert (a.connects, a.checks, a.referrals.next_timeout(air.now)) == ([], [], float("inf"))


def test_simultaneous_referrals_work_and_known_nodes_are_not_queried_again() -> None:
    air = Air()
    a, b = Told(air, 1), Told(air, 2)
    assert a.take(b.record)
    assert b.take(a.record)
    air.settle()
    assert a.speaker.peers.keys() | b.speaker.peers.keys() == {a.speaker.uuid, b.speaker.uuid}
    a.pass_time(2.0)
    assert a.take(b.record)
    assert air.settle() == 0


def test_a_node_whose_broadcast_was_heard_is_on_link() -> None:
    air = Air()
    a, b = Told(air, 1), Told(air, 2)
    air.announce(a.speaker)
    air.settle()
    assert a.take(b.record)
    assert (a.speaker.announcer.off_link_places(), b.speaker.announcer.off_link_places()) == ([], [])


def test_a_node_heard_later_turns_out_to_be_on_link() -> None:
    air = Air()
    a, b = Told(air, 1), Told(air, 2)
    assert a.take(b.record)
    air.settle()
    assert a.speaker.announcer.is_off_link(b.speaker.uuid)
    for speaker in (a.speaker, b.speaker):
        air.announce(speaker)
    assert (a.speaker.announcer.off_link_places(), b.speaker.announcer.off_link_places()) == ([], [])


def test_a_node_that_is_only_overheard_lacks_our_broadcasts_even_before_it_is_met() -> None:
    air = Air()
    host, container = Told(air, 1).speaker, Told(air, 2).speaker
    air.announce(container)
    assert host.announcer.off_link_places(lambda place: place.interface == "eth0") == [container.place]
    air.settle()
    assert host.announcer.off_link_places(lambda place: place.interface == "eth0") == [container.place]
    assert host.announcer.off_link_places(lambda place: place.interface == "docker0") == []


def test_an_unresponsive_node_is_connected_to_once() -> None:
    air = Air()
    a = Told(air, 1)
    silent = Sighting(new_uuid(air.rng.randbytes), "gossip", "tcp://10.0.0.9:4000")
    start = air.now
    assert a.take(silent)
    a.pass_time(20.0)
    [(when, uuid)] = a.connects
    assert uuid == silent.uuid
    assert 1.5 <= when - start < 2.0


def test_a_node_that_replied_before_is_queried_again_and_not_connected_to() -> None:
    air = Air()
    a, b = Told(air, 1), Told(air, 2)
    assert a.take(b.record)
    air.settle()
    a.speaker.announcer.forget(b.speaker.uuid, air.now)
    air.lost = lambda _: True
    for _ in range(3):
        assert a.take(b.record)
        a.pass_time(20.0)
    air.lost = lambda _: False
    assert a.take(b.record)
    a.speaker.peers.clear()
    air.settle()
    assert (a.connects, list(a.speaker.peers)) == ([], [b.speaker.uuid])


def test_a_node_that_replied_before_is_queried_at_every_referral() -> None:
    air = Air()
    a, b = Told(air, 1), Told(air, 2)
    assert a.take(b.record)
    a.pass_time(2.0)
    a.speaker.announcer.forget(b.speaker.uuid, air.now)
    air.lost = lambda _: True
    for _ in range(3):
        assert a.take(b.record)
        assert air.settle() == 1
        a.pass_time(3.0)


def test_with_one_way_loss_the_side_that_hears_nothing_connects() -> None:
    air = Air()
    a, b = Told(air, 1), Told(air, 2)
    air.lost = lambda datagram: datagram[6:22] == b.speaker.uuid.bytes
    assert a.take(b.record)
    a.pass_time(3.0)
    assert [uuid for _, uuid in a.connects] == [b.speaker.uuid]
    assert (a.speaker.peers, b.speaker.peers) == ({}, {})


@pytest.mark.parametrize(
    "endpoint",
    ["tcp://node-7.cluster:4000", "tcp://[fe80::1%eth0]:4000", "tipc://{5001,1,1}", "tcp://10.0.0.1"],
    ids=["name", "link-local", "tipc", "portless"],
)
def test_a_node_that_no_datagram_can_reach_is_connected_to(endpoint: str) -> None:
    air = Air()
    a = Told(air, 1)
    assert not a.take(Sighting(new_uuid(air.rng.randbytes), "etcd", endpoint))
    assert not a.take(Sighting(uuid4(), "etcd", "tcp://10.0.0.9:4000"))


def test_thousands_of_referrals_are_rate_limited() -> None:
    air = Air()
    a = Told(air, 1)
    told = [new_uuid(air.rng.randbytes) for _ in range(2000)]
    for number, uuid in enumerate(told):
        assert a.take(Sighting(uuid, "etcd", f"tcp://10.1.{number >> 8}.{number & 255}:1"))
    asked = [len(a.speaker.announcer.datagrams_to_send())]
    for _ in range(20):
        a.pass_time(1.0)
        asked.append(len(a.connects))
    assert asked[0] == 100
    assert max(after - before for before, after in pairwise(asked[1:])) <= 1100
    assert {uuid for _, uuid in a.connects} == set(told)


def test_queries_to_a_newcomer_are_staggered_in_a_large_mesh() -> None:
    air = Air()
    members, newcomer = [Told(air, number, phase=number / 10) for number in range(10)], Told(air, 11)
    for member in members:
        for _ in range(500):
            uuid = new_uuid(air.rng.randbytes)
            member.speaker.announcer._known[uuid] = ProvenNode(uuid, member.speaker.place, 0, b"", air.now)
        assert member.take(newcomer.record)
    assert air.settle() == 3
    newcomer.speaker.peers.clear()
    for member in members:
        member.pass_time(0.2)
    assert len(newcomer.speaker.peers) == 9


def test_a_node_that_answered_before_is_connected_to_if_only_tcp_passes_now() -> None:
    air = Air()
    a, b = Told(air, 1), Told(air, 2)
    assert a.take(b.record)
    a.pass_time(2.0)
    a.speaker.announcer.forget(b.speaker.uuid, air.now)
    air.lost = lambda _: True
    assert a.take(b.record)
    a.pass_time(0.3)
    assert a.checks == [b.speaker.uuid]
    a.referrals.port_open(b.record, air.now)
    a.pass_time(3.0)
    assert [uuid for _, uuid in a.connects] == [b.speaker.uuid]
