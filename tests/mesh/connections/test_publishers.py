"""Choosing the peers whose topics a node reads."""

from typing import Any
from uuid import UUID

import pytest

from covey.discovery.announce.wire import Advertisement
from covey.discovery.sighting import Place
from covey.discovery.tipc.core import ServiceNames
from covey.mesh.connections.publishers import Publishers, topics_endpoint
from covey.mesh.headers import HEADER_TOPICS
from covey.mesh.peer import Peer, Timings
from covey.mesh.peers.table import PeerTable

TALKING, SILENT = UUID(int=1), UUID(int=2)
TIPC_MAILBOX = ServiceNames.of("lab").mailbox(TALKING, node=7)
TIPC_TOPICS = ServiceNames.of("lab").topics(TALKING, node=7)


class Reader:
    """Records the peers that it is asked to connect to."""

    def __init__(self) -> None:
        self.connected: set[UUID] = set()

    def peer_entered(self, peer: Peer, _endpoint: str) -> None:
        self.connected.add(peer.uuid)


def two_peers() -> PeerTable:
    table = PeerTable("lab", Timings())
    for uuid in (TALKING, SILENT):
        advertisement = Advertisement("peer", 4000, 4001, "lab", is_silent=uuid == SILENT)
        table.met(uuid, advertisement, Place(f"10.0.0.{uuid.int}", 4000, "eth0", 2), 0.0)
    return table


def test_a_silent_peer_is_connected_when_it_begins_to_publish() -> None:
    reader: Any = Reader()
    publishers = Publishers(two_peers(), lambda _: reader)
    publishers.start()
    assert reader.connected == {TALKING}
    publishers.mark_publishing(SILENT)
    assert reader.connected == {TALKING, SILENT}


def test_a_node_that_watches_the_mesh_connects_to_all() -> None:
    reader: Any = Reader()
    publishers = Publishers(two_peers(), lambda _: reader)
    publishers.start()
    publishers.watch_all(enabled=True)
    assert reader.connected == {TALKING, SILENT}


@pytest.mark.parametrize(
    ("endpoint", "announced", "is_in_cluster", "expected"),
    [
        ("tcp://10.0.0.1:4000", "tcp://10.0.0.9:4001", True, "tcp://10.0.0.1:4001"),
        (TIPC_MAILBOX, TIPC_TOPICS, True, TIPC_TOPICS),
        (TIPC_MAILBOX, "tcp://10.0.0.9:4001", True, TIPC_TOPICS),
        ("tcp://10.0.0.1:4000", TIPC_TOPICS, True, TIPC_TOPICS),
        ("tcp://10.0.0.1:4000", TIPC_TOPICS, False, None),
        ("tipc://<1.1.1:5>", "tcp://10.0.0.9:4001", True, None),
    ],
)
def test_topics_are_found_whichever_transport_each_side_has_chosen(
    endpoint, announced, is_in_cluster, expected
):
    peer = Peer(TALKING, "peer", endpoint, headers={HEADER_TOPICS: announced})
    assert topics_endpoint(peer, is_in_cluster=is_in_cluster) == expected
