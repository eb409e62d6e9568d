"""Nodes with a shared secret are recognized by their announcements, because their beacons are rare."""

import os
from uuid import uuid4

import pytest

from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.listener import AnnouncementListener
from covey.discovery.announce.wire import Advertisement
from covey.discovery.beacon.routes import Mode
from covey.discovery.beacon.udp import Datagram
from covey.discovery.nearby import NearbyNodes
from covey.discovery.sighting import Place
from covey.security.mesh_seals import AnnouncementSealer
from covey.security.secret import Secret

OURS = AnnouncementSealer(Secret(bytes(range(32))), "covey")
OTHER = AnnouncementSealer(Secret(bytes(range(1, 33))), "covey")


@pytest.mark.parametrize(
    ("sealing", "kind", "port"), [(OURS, "ours", 4000), (OTHER, "sealed", 0), (None, "sealed", 0)]
)
def test_sealed_announcements_show_one_node_and_whether_it_is_a_member(sealing, kind, port):
    announcer = Announcer(uuid4(), OURS, AnnouncementListener(), 0, os.urandom)
    announcer.update(Advertisement("node", 4000, 4001))
    nearby = NearbyNodes(None, sealing)
    for _ in range(2):
        datagram = Datagram(announcer.announcement(0.0), "10.0.0.2", 7, 1, Mode.BROADCAST)
        nearby.record(datagram, Place("10.0.0.2", 7, "eth0", 1))
    assert [(node.kind, node.port) for node in nearby.nodes] == [(kind, port)]
