"""Hubs forward datagrams between the members that have opted in, and return the others."""

from uuid import UUID

import pytest

from covey.discovery.relay.datagrams import DatagramClient, DatagramListener, DatagramSwitch, SwitchListener
from covey.discovery.relay.framing import member_digest
from covey.discovery.relay.wire import Forward, Unsealed, decode, encode
from covey.errors import ProtocolError


class Member(DatagramListener, SwitchListener):
    """A node that records its events. It is also a hub, to which others attach without a network."""

    accepts_datagrams = True

    def __init__(self, number):
        self.uuid, self.events, self.unresponsive, self.frames = UUID(int=number), [], set(), []
        self.client = DatagramClient(self)
        self.monitor = self
        self.clients = {}
        self.switch = DatagramSwitch(self.uuid, self._send, self.client)
        self.client.switches.append(self.switch)

    def _send(self, routing_id, frame):
        self.frames.append(frame)
        self.clients[routing_id].client.handle_forward(self.uuid, decode(frame, Unsealed()))

    def attach(self, hub, place=None):
        place = place or str(self.uuid)
        hub.clients[place.encode()] = self
        hub.switch.register(self.uuid, place.encode(), place, lambda: True)

        def send(frame):
            hub.switch.handle_forward(place, decode(frame, Unsealed()), 1.0)

        self.client.opt_in(send)
        self.client.add_hub(hub.uuid, send)

    def received(self, hub, datagram):
        self.events.append((hub.int, datagram))

    def undeliverable(self, member):
        self.events.append(("undeliverable", member.int))

    def is_responsive(self, member):
        return member not in self.unresponsive

    def forwarded_for(self, member):
        self.events.append(("monitor", member.int))

    def released(self, member):
        self.events.append(("released", member.int))

    def hung_up(self, member):
        self.events.append(("hung up", member.int))


@pytest.fixture
def members():
    """Return two hubs, a client of both, and a client of the second."""
    first, second, sender, recipient = map(Member, range(1, 5))
    sender.attach(first)
    sender.attach(second)
    recipient.attach(second)
    return first, second, sender, recipient


def test_a_datagram_travels_through_the_first_hub_that_knows_its_recipient(members):
    first, second, sender, recipient = members
    sender.client.send(recipient.uuid, b"ping")
    assert recipient.events == [(2, b"ping")]
    assert (first.events, second.events) == ([], [("monitor", 3), ("monitor", 4)])
    assert not any(recipient.uuid.bytes in frame for frame in second.frames)


def test_the_preferred_hub_is_used_unless_it_is_unresponsive(members):
    first, second, sender, recipient = members
    recipient.attach(first)
    sender.client.send(recipient.uuid, b"a")
    sender.client.send(recipient.uuid, b"b", second.uuid)
    sender.unresponsive.add(second.uuid)
    sender.client.send(recipient.uuid, b"c", second.uuid)
    assert recipient.events == [(1, b"a"), (2, b"b"), (1, b"c")]


def test_copies_pass_the_other_hubs_and_are_neither_retried_nor_monitored(members):
    first, second, sender, recipient = members
    sender.client.send_copies(recipient.uuid, b"a", but=second.uuid)
    sender.client.send_copies(recipient.uuid, b"b", but=None)
    assert (recipient.events, sender.events, first.events, second.events) == ([(2, b"b")], [], [], [])


def test_a_member_that_has_not_opted_in_gets_nothing(members):
    _, second, sender, _ = members
    old = Member(5)
    old.accepts_datagrams = False
    old.attach(second)
    sender.client.send(old.uuid, b"ping")
    assert (old.events, sender.events) == ([], [("undeliverable", 5)])


def test_a_hub_and_its_client_reach_each_other(members):
    _, hub, _, client = members
    hub.client.send(client.uuid, b"down")
    client.client.send(hub.uuid, b"up")
    assert (client.events, hub.events) == ([(2, b"down")], [(2, b"up")])


def test_a_connection_that_has_not_registered_is_ignored(members):
    _, hub, _, recipient = members
    hub.switch.handle_forward("10.0.0.9:1", Forward(member_digest(recipient.uuid), 0, b"ping"), 1.0)
    assert recipient.events == hub.events == []


def test_only_goodbyes_and_the_hubs_own_datagrams_are_queued_for_a_stopped_member(members):
    _, hub, sender, recipient = members
    hub.unresponsive.add(recipient.uuid)
    sender.client.send(recipient.uuid, b"ping")
    sender.client.send_copies(recipient.uuid, b"copy", but=None)
    sender.client.send(recipient.uuid, b"goodbye", is_goodbye=True)  # The first hub returns it.
    hub.client.send(recipient.uuid, b"report")
    assert (recipient.events, sender.events) == ([(2, b"goodbye"), (2, b"report")], [])


def test_an_empty_datagram_is_a_probe_that_the_node_does_not_see(members):
    _, hub, _, recipient = members
    assert hub.switch.send(recipient.uuid, b"")
    assert recipient.events == []


def test_a_flood_is_limited_for_its_sender_alone(members):
    _, _, sender, recipient = members
    for _ in range(25_000):
        recipient.client.send(sender.uuid, b"ping")
    assert 10_000 < len(sender.events) <= 20_000
    sender.client.send(recipient.uuid, b"ping")
    assert recipient.events == [(2, b"ping")]


def test_a_member_hangs_up_with_its_last_connection(members):
    _, hub, sender, recipient = members
    recipient.attach(hub, "10.0.0.4:2")
    hub.switch.unregister("10.0.0.4:2")
    assert hub.switch.serves(recipient.uuid)
    recipient.client.release()
    hub.switch.unregister(str(recipient.uuid))
    assert hub.events == [("released", 4), ("hung up", 4)]
    sender.client.send(recipient.uuid, b"ping")
    assert sender.events == [("undeliverable", 4)]


def test_a_datagram_that_exceeds_an_ethernet_frame_is_refused():
    with pytest.raises(ProtocolError, match="1472 bytes"):
        decode(encode(Forward(bytes(8), 0, bytes(1473))), Unsealed())
