"""Which route a dial tries first, and how dial-backs to nodes that never answer slow down."""

from math import inf
from os import urandom
from uuid import UUID

import pytest

from covey.discovery.announce.open_announcer import OpenAnnouncer
from covey.discovery.announce.wire import OpenSealing
from covey.discovery.sighting import Sighting
from covey.mesh.peer import Timings
from covey.mesh.peers.host import MembershipHost
from covey.mesh.peers.membership import Membership
from covey.mesh.peers.path import MAILBOX, TOPICS, Relay
from covey.mesh.peers.record import PeerRecord
from covey.mesh.zre.core import ZreCore
from tests.mesh.simnet import SimNode

OWN, NODE, ENDPOINT = UUID(int=1), UUID(int=2), "tcp://10.0.0.1:1"


class Host(MembershipHost):
    """Runs a membership with one reported node, on a manual clock."""

    now = 0.0

    def __init__(self):
        self.clock = lambda: self.now
        self.membership = Membership(
            OWN,
            "lab",
            Timings(),
            self,
            lambda to: OpenAnnouncer(OWN, OpenSealing(), to, 1, urandom),
        )
        self.dialing, self.record = self.membership.dialing, PeerRecord(NODE, ENDPOINT, 0.0)
        self.membership.table.add(self.record)

    def dial_backs(self, seconds):
        """Fail a dial in each of the next seconds, and return how many of them requested a dial-back."""
        count = 0
        for _ in range(seconds):
            self.now += 1
            self.dialing.failed(NODE, ConnectionRefusedError())
            count += self.dialing.take_dial_back(NODE)
        return count


def test_the_direct_route_has_a_head_start_until_it_fails():
    host = Host()
    assert host.dialing.delays(NODE, -inf) == (0.0, 0.3)
    host.dialing.failed(NODE, TimeoutError())
    assert host.dialing.delays(NODE, -inf) == (0.0, 0.0)


@pytest.mark.parametrize(("hello_size", "count"), [(0, 6), (100, 60)], ids=["silent", "heard"])
def test_only_dial_backs_to_a_node_that_was_never_heard_are_delayed(hello_size, count):
    host = Host()
    host.record.hello_size = hello_size
    host.dial_backs(20)
    assert host.dial_backs(60) == count


@pytest.mark.parametrize("news", ["heard", "reported"])
def test_a_delayed_dial_back_starts_on_news_of_the_node(news):
    host = Host()
    host.dial_backs(20)
    assert not host.dialing.take_dial_back(NODE)
    if news == "heard":
        host.record.hello_size = 100
    else:
        host.membership.sighted(Sighting(NODE, "gossip", ENDPOINT))
    assert host.dialing.take_dial_back(NODE)


@pytest.mark.parametrize("relay", [None, Relay(UUID(int=3), "10.0.0.3")], ids=["dialed back", "relayed"])
@pytest.mark.parametrize(("target", "due"), [(MAILBOX, 6.5), (TOPICS, 1.0)], ids=["mailbox", "topics"])
def test_the_next_endpoint_waits_for_the_handshake_of_a_dial_back_to_the_mailbox(relay, target, due):
    host = Host()
    connector = ZreCore(SimNode(1, "a").core.outbound.own, Timings(), host.membership.table).connector
    connector.connect(NODE, host.now)
    connector.add_endpoint(host.record, "tcp://10.0.0.2:1")
    host.now = 0.5
    host.dialing.connected(NODE, target, relay, is_direct=False)
    connector.handle_timeout(due - 0.1)
    assert host.record.endpoint == ENDPOINT
    connector.handle_timeout(due)
    assert host.record.endpoint != ENDPOINT


@pytest.mark.parametrize(("round_trip", "is_distant"), [(0.01, False), (0.3, True), (2.0, True)])
def test_the_hubs_are_asked_early_about_a_distant_peer(round_trip, is_distant):
    host = Host()
    host.dialing.accepted(NODE, round_trip, round_trip)
    assert host.dialing.plan_probe(host.record).is_distant == is_distant
