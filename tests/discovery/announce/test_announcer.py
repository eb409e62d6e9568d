"""Which nodes an announcer accepts as present, and which it rejects."""

from uuid import UUID, uuid4

import pytest
from msgspec.structs import replace

from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.wire import (
    MAX_BODY,
    Advertisement,
    AnnouncementSealing,
    DialBack,
    OpenSealing,
    decode_notice,
)
from covey.discovery.sighting import Place, announces, new_uuid
from covey.security.mesh_seals import AnnouncementSealer
from covey.security.secret import Secret

from .air import Air, Speaker

ELSEWHERE = Place("10.0.0.66", 666, "eth0", 2)


def sealer(number: int = 1) -> AnnouncementSealing:
    return AnnouncementSealer(Secret(bytes([number]) * 32), "lab")


@pytest.fixture(params=["open", "secret"])
def pair(request: pytest.FixtureRequest) -> tuple[Air, Speaker, Speaker]:
    air = Air()
    is_open = request.param == "open"
    a, b = (Speaker(air, number, sealing=None if is_open else sealer(), is_open=is_open) for number in (1, 2))
    return air, a, b


def test_an_announcement_introduces_both_nodes_with_two_replies(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    air.announce(a)
    assert air.settle() == 2
    assert a.peers[b.uuid].name == "n2"
    assert b.peers[a.uuid].name == "n1"
    assert a.places[b.uuid].port == b.place.port


def test_two_that_announce_at_once_need_no_more_answers(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    for one, other in ((a, b), (b, a)):
        other.hear(one.announcer.announcement(air.now), one.place)
    assert air.settle() == 2
    assert (list(a.peers), list(b.peers)) == ([b.uuid], [a.uuid])


def test_a_node_is_not_present_until_it_echoes_a_token(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    air.announce(a)
    assert b.peers == {}


def test_a_lost_answer_is_repeated(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    air.announce(a)
    losses = iter([True, True])
    air.lost = lambda _: next(losses, False)
    air.pass_time(1.0)
    assert (list(a.peers), list(b.peers)) == ([b.uuid], [a.uuid])


def test_a_node_that_forgot_us_gets_a_reply_to_every_query(
    pair: tuple[Air, Speaker, Speaker],
) -> None:
    air, a, b = pair
    air.announce(a)
    air.settle()
    b.announcer.forget(a.uuid, air.now)
    del b.peers[a.uuid]
    losses = iter([False, True])  # the first query arrives, but the reply does not
    air.lost = lambda _: next(losses, False)
    for _ in range(2):
        a.announcer.ping(b.uuid, air.now)
        air.settle()
        air.now += 0.05
    assert list(b.peers) == [a.uuid]


@pytest.mark.parametrize("seed", range(8))
def test_all_nodes_meet_despite_one_third_packet_loss(seed: int) -> None:
    air = Air(seed)
    crowd = [Speaker(air, number) for number in range(1, 9)]
    air.lost = lambda _: air.rng.random() < 0.33
    for missed in (2, 0):
        for _ in range(10):
            for speaker in crowd:
                air.announce(speaker)
            air.pass_time(1.0)
        assert sum(len(crowd) - 1 - len(speaker.peers) for speaker in crowd) <= missed


def test_replayed_datagrams_have_no_effect(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    air.announce(a)
    air.settle()
    recorded = list(air.recorded)
    known = Speaker(air, 3, sealing=a.announcer._sealing, is_open=a.announcer.is_open)
    signs = a.signs + b.signs
    air.speakers.remove(a)
    b.announcer.forget(a.uuid, air.now)
    del b.peers[a.uuid]
    for datagram, _ in recorded:
        for victim in (b, known):
            victim.hear(datagram, ELSEWHERE)
    air.pass_time(5.0)
    assert (b.peers, known.peers, a.signs + b.signs) == ({}, {}, signs)


def test_replays_are_reported_and_reordering_is_not(
    pair: tuple[Air, Speaker, Speaker],
) -> None:
    air, a, b = pair
    told: list[Place] = []
    b.replayed = told.append
    early = air.announce(a)
    air.settle()
    late = a.announcer.announcement(air.now)
    air.announce(a)
    b.hear(late, a.place)
    assert told == []
    for _ in range(12):
        air.now += 1.0
        air.announce(a)
    b.hear(early, ELSEWHERE)
    assert told == [ELSEWHERE]
    b.announcer.forget(a.uuid, air.now + 5.0)
    b.hear(early, ELSEWHERE)
    assert told == [ELSEWHERE]
    air.now += 6.0
    b.hear(early, ELSEWHERE)
    assert told == [ELSEWHERE, ELSEWHERE]


def test_an_old_echo_proves_nothing(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    b.hear(a.announcer.announcement(air.now), a.place)
    [(_, answer)] = b.announcer.datagrams_to_send()
    air.now += 31.0
    a.hear(answer, b.place)
    assert a.peers == {}


def test_a_departed_node_is_ignored_for_a_while(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    air.announce(a)
    air.settle()
    b.announcer.forget(a.uuid, air.now + 3.0)
    del b.peers[a.uuid]
    air.announce(a)
    assert air.settle() == 0
    air.now += 3.0
    air.announce(a)
    air.settle()
    assert a.uuid in b.peers


def test_a_reply_overtaken_by_a_goodbye_adds_no_node(
    pair: tuple[Air, Speaker, Speaker],
) -> None:
    air, a, b = pair
    air.announce(a)
    b.announcer.forget(a.uuid, air.now + 3.0)
    air.settle()
    assert b.peers == {}


def test_another_secret_is_not_heard() -> None:
    air = Air()
    a = Speaker(air, 1, sealing=sealer(1), is_open=False)
    b = Speaker(air, 2, sealing=sealer(2), is_open=False)
    air.announce(a)
    assert (air.settle(), b.announcer.links(), a.peers, b.peers) == (0, set(), {}, {})


def test_another_open_mesh_is_ignored() -> None:
    air = Air()
    a, b = Speaker(air, 1), Speaker(air, 2, mesh="other")
    air.announce(a)
    assert air.settle() == 0
    assert b.announcer.beacon_heard(a.uuid, a.place, air.now)
    assert air.settle() == 0


def test_a_beacon_triggers_a_query_and_then_a_connection() -> None:
    air = Air()
    a, b = Speaker(air, 1), Speaker(air, 2)
    assert b.announcer.beacon_heard(a.uuid, a.place, air.now)
    air.settle()
    assert (list(a.peers), list(b.peers)) == ([b.uuid], [a.uuid])
    silent = new_uuid(air.rng.randbytes)
    assert b.announcer.beacon_heard(silent, ELSEWHERE, air.now)
    air.pass_time(4.0)
    assert not b.announcer.beacon_heard(silent, ELSEWHERE, air.now)
    assert not b.announcer.beacon_heard(uuid4(), ELSEWHERE, air.now)


def test_changes_are_reported_and_repeats_are_signs_of_life(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    air.announce(a)
    air.settle()
    advertisement = a.announcer.advertisement
    assert advertisement is not None
    a.announcer.update(replace(advertisement, groups=("g",), status=1))
    air.announce(a)
    assert (b.signs, b.peers[a.uuid].groups) == (1, ("g",))
    air.announce(a)
    assert b.signs == 2
    assert air.settle() == 0


def test_only_the_reply_to_a_later_datagram_acknowledges_a_change(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    air.announce(a)
    air.settle()
    assert not a.announcer.is_outdated(b.uuid)
    a.announcer.ping(b.uuid, air.now)
    a.announcer.repeat()
    b.announcer.ping(a.uuid, air.now)
    air.settle()
    assert a.announcer.is_outdated(b.uuid)
    a.announcer.ping(b.uuid, air.now)
    air.settle()
    assert not a.announcer.is_outdated(b.uuid)


def test_many_changes_do_not_invalidate_the_token_of_a_handshake(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    air.announce(a)
    for _ in range(100):
        a.announcer.repeat()
        a.announcer.announcement(air.now)
    assert air.settle() == 2
    assert b.uuid in a.peers
    assert a.announcer.is_outdated(b.uuid)


def test_a_known_node_answers_when_asked(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    air.announce(a)
    air.settle()
    a.announcer.ping(b.uuid, air.now)
    assert air.settle() == 2
    assert (a.signs, b.signs) == (1, 1)
    a.announcer.send_indirect_probe(b.uuid, a.uuid, air.now)
    a.announcer.send_indirect_ack(b.uuid, a.uuid, 1.5, air.now)
    air.settle()
    assert b.indirect == [("probe", a.uuid), ("ack", a.uuid, 1.5)]


def test_a_node_is_followed_to_a_new_address_that_it_proves(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    air.announce(a)
    air.settle()
    air.now += 2.0
    a.place = Place("10.0.0.99", 40001, "eth0", 2)
    air.announce(a)
    assert b.places[a.uuid].host == "10.0.0.1"
    air.settle()
    assert b.places[a.uuid].host == "10.0.0.99"


def test_a_node_with_two_addresses_stays_at_the_one_where_it_was_met(
    pair: tuple[Air, Speaker, Speaker],
) -> None:
    air, a, b = pair
    air.announce(a)
    air.settle()
    for _ in range(4):
        air.now += 0.5
        for place in (a.place, Place("10.1.0.1", 40001, "eth1", 3)):
            b.hear(a.announcer.announcement(air.now), place)
    assert air.settle() == 0
    assert b.places[a.uuid].host == "10.0.0.1"


def test_a_rejected_node_is_forgotten(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    b.welcome = False
    air.announce(a)
    air.settle()
    assert (b.announcer.met, list(a.peers)) == (0, [b.uuid])


def test_parts_that_do_not_fit_are_omitted_and_flagged() -> None:
    air = Air()
    a, b = Speaker(air, 1), Speaker(air, 2)
    advertisement = a.announcer.advertisement
    assert advertisement is not None
    a.announcer.update(replace(advertisement, headers={"h": "x" * MAX_BODY}, groups=("g",)))
    air.announce(a)
    air.settle()
    assert (b.peers[a.uuid].name, dict(b.peers[a.uuid].headers), b.peers[a.uuid].groups) == ("n1", {}, ())


def test_a_flood_of_invented_nodes_is_answered_within_bounds(caplog) -> None:
    air = Air()
    a, b = Speaker(air, 1), Speaker(air, 2)
    air.announce(a)
    air.settle()
    for _ in range(5000):
        invented = Announcer(new_uuid(air.rng.randbytes), OpenSealing(), b, 1, air.rng.randbytes)
        invented.update(Advertisement("ghost", 1, 0, "lab"))
        a.hear(invented.announcement(air.now), ELSEWHERE)
    answers = a.announcer.datagrams_to_send()
    assert 0 < len(answers) <= 2048
    assert len(a.announcer._challenges) <= 2048
    assert list(a.peers) == [b.uuid]
    assert ["exceeds covey's limits" in text for text in caplog.messages] == [True]


def test_two_thousand_nodes_that_start_together_are_all_queried_at_once(caplog) -> None:
    air = Air()
    a, b = Speaker(air, 1), Speaker(air, 2)
    for _ in range(2000):
        other = Announcer(new_uuid(air.rng.randbytes), OpenSealing(), b, 1, air.rng.randbytes)
        other.update(Advertisement("robot", 1, 0, "lab"))
        a.hear(other.announcement(air.now), ELSEWHERE)
    assert len(a.announcer.datagrams_to_send()) == len(a.announcer.being_verified()) == 2000
    assert not caplog.messages


def test_a_query_beyond_the_rate_limit_is_sent_later(monkeypatch, caplog) -> None:
    monkeypatch.setattr("covey.discovery.announce.wire.QUERY_LIMIT", (10.0, 2.0))
    air = Air()
    a, *others = (Speaker(air, number) for number in range(1, 8))
    for other in others:
        a.hear(other.announcer.announcement(air.now), other.place)
    air.settle()
    assert len(a.peers) == 2
    air.pass_time(1.0)
    assert len(a.peers) == len(others)
    assert ["exceeds covey's limits" in text for text in caplog.messages] == [True]


def test_uuids_of_announcing_nodes_are_recognizable() -> None:
    mine = new_uuid(Air().rng.randbytes)
    assert (announces(mine), mine.version, mine.variant) == (True, 8, UUID(int=0x8 << 60).variant)
    assert not announces(uuid4())


@pytest.mark.parametrize("port", [0, 26701])
def test_a_call_reaches_only_known_nodes(pair: tuple[Air, Speaker, Speaker], port) -> None:
    air, a, b = pair
    request = DialBack(b"t" * 16, 1, port)
    assert not a.announcer.request_dial_back(b.uuid, request, air.now)
    air.announce(a)
    air.settle()
    assert a.announcer.request_dial_back(b.uuid, request, air.now)
    air.settle()
    assert b.calls == [(a.uuid, request)]


def test_an_introduced_node_stays_off_link_when_its_answer_outlives_the_query():
    air = Air()
    node, remote = Speaker(air, 1), Speaker(air, 2)
    node.announcer.beacon_heard(remote.uuid, Place(remote.place.host, remote.place.port, "", 0), air.now)
    node.announcer.forget(remote.uuid, air.now)
    air.settle()
    assert node.announcer.is_off_link(remote.uuid)
    air.announce(remote)
    assert not node.announcer.is_off_link(remote.uuid)


def test_a_reply_for_the_previous_owner_of_a_port_does_not_make_its_sender_a_neighbour():
    air = Air()
    former, remote = Speaker(air, 1), Speaker(air, 2)
    air.announce(former)
    air.speakers.remove(former)
    heir = Speaker(air, 1)
    air.settle()
    assert heir.announcer.is_off_link(remote.uuid)


def test_a_node_that_answers_for_a_distant_predecessor_is_no_neighbour():
    air = Air()
    asker, former = Speaker(air, 1), Speaker(air, 2)
    air.speakers.remove(former)
    heir = Speaker(air, 2)
    asker.announcer.beacon_heard(former.uuid, Place(former.place.host, former.place.port, "", 0), air.now)
    air.settle()
    assert asker.announcer.is_off_link(heir.uuid)


def test_a_timed_ping_does_not_repeat_the_token_of_a_broadcast():
    air = Air()
    asker, other = Speaker(air, 1), Speaker(air, 2)
    air.announce(asker)
    air.settle()
    air.pass_time(6)
    broadcast = asker.announcer.announcement(air.now)
    asker.announcer.time_round_trip(other.uuid, air.now)
    [(_, ping)] = asker.announcer.datagrams_to_send()
    first, second = (decode_notice(OpenSealing().open(one)) for one in (broadcast, ping))
    assert first.token != second.token


def test_a_request_from_an_address_that_never_answers_gets_few_censuses() -> None:
    air = Air()
    new, member = Speaker(air, 1), Speaker(air, 2)
    new.announcer.census.wanted_until = air.now + 3
    member.census_for = lambda _request: [UUID(int=number) for number in range(100)]
    air.lost = lambda _: True
    member.hear(request := new.announcer.announcement(air.now), new.place)
    air.settle()
    air.pass_time(30)
    has_census = [len(datagram) > len(request) + 100 for datagram, _ in air.recorded]
    assert len(has_census) > 2
    assert sum(has_census) == 2


def ping_a_replaced_node():
    air = Air()
    observer, former = Speaker(air, 1), Speaker(air, 2)
    air.announce(former)
    air.settle()
    air.speakers.remove(former)
    air.now += 2
    successor = Speaker(air, 2)
    observer.announcer.ping(former.uuid, air.now)
    return air, observer, successor


def test_a_successor_that_answers_in_place_of_a_known_node_is_met_without_a_retry():
    air, observer, successor = ping_a_replaced_node()
    air.settle()
    assert successor.uuid in observer.peers


def test_a_query_of_a_successor_that_crosses_our_challenge_is_no_answer():
    """The round trip of a challenge gives the predecessor's goodbye time to arrive."""
    air, observer, successor = ping_a_replaced_node()
    [(_, ping)] = observer.announcer.datagrams_to_send()
    announcement = successor.announcer.announcement(air.now)
    successor.hear(ping, observer.place)
    [(_, query)] = successor.announcer.datagrams_to_send()
    for datagram in (announcement, query):
        observer.hear(datagram, successor.place)
    assert successor.uuid not in observer.peers
    air.settle()
    assert successor.uuid in observer.peers
