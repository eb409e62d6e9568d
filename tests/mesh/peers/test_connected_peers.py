"""Verdicts on covey peers: they rest on evidence."""

from math import inf

from msgspec.structs import replace

from covey.mesh.events import Entered, Evasive, Event, Exited
from covey.mesh.peers.actions import Evidence, Probe, Send
from covey.mesh.zre.messages import IndirectAck, IndirectProbe, Ping, decode, encode
from tests.mesh.simnet import Network, SimNode, next_event


def three() -> tuple[SimNode, SimNode, SimNode, Network]:
    a, b, c = SimNode(1, "a"), SimNode(2, "b"), SimNode(3, "c")
    net = Network(a, b, c)
    net.sight_all()
    net.settle()
    for node in (a, b, c):
        node.take()
    return a, b, c, net


def short(events: list[Event]) -> list[tuple[str, str]]:
    return [
        (type(event).__name__, event.peer.name)
        for event in events
        if isinstance(event, (Entered, Evasive, Exited))
    ]


def actions(node: SimNode) -> list[object]:
    found: list[object] = []
    while (action := node.core.next_action()) is not None:
        found.append(action)
    return found


def happened(node: SimNode) -> list[tuple[str, str]]:
    events: list[Event] = []
    while (event := next_event(node.core)) is not None:
        events.append(event)
    return short(events)


def asked_by(one: SimNode, other: SimNode, question: IndirectProbe, now: float) -> None:
    """Let a node be asked over its connection."""
    sequence = other.core.table.records[one.uuid].session.received + 1
    other.core.receive([b"\x01" + one.uuid.bytes, *encode(question, sequence)], now)


def silence(node: SimNode, net: Network, seconds: float) -> list[object]:
    """Let time pass for one node alone, which hears nobody."""
    done: list[object] = []
    end = net.now + seconds
    while net.now < end:
        net.now += 0.25
        due = node.next_timeout()
        if due is not None and due <= net.now:
            node.core.handle_timeout(net.now)
        done += actions(node)
    return done


def test_a_killed_peer_is_gone_as_soon_as_its_port_is_found_closed() -> None:
    a, b, _c, net = three()
    net.dead.add(b.uuid)
    a.core.connector.lost(b.uuid, net.now)
    assert [(action.uuid, action.endpoint) for action in probes(actions(a))] == [(b.uuid, b.endpoint)]
    assert happened(a) == [("Evasive", "b")]
    a.core.evidence(b.uuid, Evidence.REFUSED, net.now)
    assert happened(a) == [("Exited", "b")]


def test_a_peer_whose_announcements_do_not_come_here_is_asked_before_it_is_suspected() -> None:
    a, b, _c, net = three()
    a.sighted(replace(b.sighting(), interval=1.0), net.now)
    a.core.table.detector.plan(a.core.table.records[b.uuid], net.now)
    a.core.handle_timeout(net.now)
    due = a.next_timeout()
    assert due is not None
    assert due <= net.now + 1.2
    a.core.handle_timeout(due)
    said = [
        decode(action.frames)[0]
        for action in actions(a)
        if isinstance(action, Send) and action.uuid == b.uuid
    ]
    assert said == [Ping()]
    assert happened(a) == []


def test_a_stopped_peer_whose_machine_answers_is_waited_for() -> None:
    a, b, _c, net = three()
    silence(a, net, 6)
    assert ("Evasive", "b") in happened(a)
    a.core.evidence(b.uuid, Evidence.ACCEPTS, net.now)
    silence(a, net, 40)
    assert ("Exited", "b") not in happened(a)
    a.sighted(b.sighting(), net.now)
    assert a.core.table.peer(b.uuid) is not None
    silence(a, net, 4)
    assert happened(a) == []


def test_indirect_probes_precede_the_verdict_and_can_prevent_it() -> None:
    a, b, c, net = three()
    for _ in range(5):
        net.now += 1
        a.sighted(c.sighting(), net.now)
        b_of_c = b.sighting()
        c.sighted(b_of_c, net.now)
        for node in (a, c):
            if net.now >= (node.next_timeout() or inf):
                node.core.handle_timeout(net.now)
    actions(a)
    asked = silence(a, net, 1)
    probes = [
        action
        for action in asked
        if isinstance(action, Send) and decode(action.frames)[0] == IndirectProbe(b.uuid)
    ]
    assert [action.uuid for action in probes] == [c.uuid]
    assert happened(a) == [("Evasive", "b")]
    asked_by(a, c, IndirectProbe(b.uuid), net.now)
    answers = [action for action in actions(c) if isinstance(action, Send) and action.uuid == a.uuid]
    said = [decode(answer.frames)[0] for answer in answers]
    assert [action for action in said if isinstance(action, IndirectAck)] == [
        IndirectAck(b.uuid, net.now - 1005)
    ]
    for answer in answers:
        a.core.receive([b"\x01" + c.uuid.bytes, *answer.frames], net.now)
    for _ in range(20):
        a.sighted(c.sighting(), net.now)
        a.core.table.detector.heard(a.core.table.records[c.uuid], net.now)
        silence(a, net, 1)
    assert happened(a) == []
    assert a.core.table.peer(b.uuid) is not None


def test_a_node_vouches_only_for_peers_that_it_hears() -> None:
    a, b, c, net = three()
    silence(c, net, 6)
    asked_by(a, c, IndirectProbe(b.uuid), net.now)
    assert [
        action
        for action in actions(c)
        if isinstance(action, Send) and isinstance(decode(action.frames)[0], IndirectAck)
    ] == []


def test_a_silent_machine_that_nobody_hears_is_declared_dead() -> None:
    a, b, _c, net = three()
    silence(a, net, 6)
    for _ in range(3):
        a.core.evidence(b.uuid, Evidence.SILENT, net.now)
        silence(a, net, 2)
    assert [event for event in happened(a) if event[1] == "b"] == [("Evasive", "b"), ("Exited", "b")]


def test_a_paused_node_suspects_nobody() -> None:
    a, b, c, net = three()
    net.now += 60
    a.core.handle_timeout(net.now)
    for node in (b, c):
        a.sighted(node.sighting(), net.now)
    silence(a, net, 4)
    assert happened(a) == []


def test_a_peer_with_a_long_interval_is_not_queried_early() -> None:
    a, b, c, net = three()
    for _ in range(40):
        silence(a, net, 8)
        for node in (b, c):
            a.sighted(node.sighting(), net.now)
    happened(a)
    actions(a)
    assert silence(a, net, 7) == []
    assert happened(a) == []


def probes(done: list[object]) -> list[Probe]:
    return [action for action in done if isinstance(action, Probe)]


def announce(net: Network, seer: SimNode, seen: SimNode, times: int, interval: float) -> None:
    """Let a node hear another one that announces itself so often."""
    sighting = replace(seen.sighting(), interval=interval)
    for _ in range(times):
        net.now += interval
        seer.sighted(sighting, net.now)
    actions(seer)


def test_a_connected_peer_on_a_dead_machine_is_detected_in_about_three_intervals() -> None:
    a, b, _c, net = three()
    announce(net, a, b, 5, 1.0)
    last = net.now
    heard_at = inf
    while a.core.table.peer(b.uuid) is not None:
        net.now += 0.01
        if net.now >= min(a.next_timeout() or inf, heard_at):
            a.core.handle_timeout(net.now)
        if net.now >= heard_at:
            heard_at = inf
            a.core.evidence(b.uuid, Evidence.SILENT, net.now)
        for probe in probes(actions(a)):
            if probe.uuid == b.uuid:
                heard_at = net.now + probe.timeout
    assert 3.3 < net.now - last <= 3.7
    assert happened(a)[-1] == ("Exited", "b")


def test_a_peer_that_announces_a_long_interval_gets_that_time() -> None:
    a, b, _c, net = three()
    announce(net, a, b, 3, 8.0)
    silence(a, net, 11)
    assert ("Evasive", "b") not in happened(a)
    silence(a, net, 4)
    assert ("Evasive", "b") in happened(a)


def test_a_burst_of_messages_does_not_shorten_the_timeout() -> None:
    a, b, _c, net = three()
    for _ in range(300):
        net.now += 0.2
        b.core.whisper(a.uuid, [b"again"])
        net.settle()
    silence(a, net, 4.75)
    assert ("Evasive", "b") not in happened(a)


def test_a_plain_peer_whose_port_is_closed_is_gone_at_once() -> None:
    a, b, _c, net = three()
    a.core.table.records[b.uuid].headers = {}
    a.core.connector.lost(b.uuid, net.now)
    assert [action.uuid for action in probes(actions(a))] == [b.uuid]
    a.core.evidence(b.uuid, Evidence.ACCEPTS, net.now)
    assert happened(a) == [("Evasive", "b")]
    a.core.evidence(b.uuid, Evidence.REFUSED, net.now)
    assert happened(a) == [("Exited", "b")]
