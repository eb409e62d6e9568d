import socket

from covey.discovery.gossip.hubs import HubChoice
from covey.transports.lookup import SocketAddress


def at(number: int) -> SocketAddress:
    return socket.AF_INET, (f"10.0.0.{number}", 5670)


def test_all_nodes_prefer_the_lowest_addresses_that_respond() -> None:
    choice = HubChoice()
    choice.answer(map(at, range(1, 10)), 0.0)
    assert choice.wanted(0.0) == [at(1), at(2)]
    choice.connected = {at(2)}
    assert choice.wanted(1.0) == [at(2), at(1), at(3), at(4), at(5)]
    choice.connected = {at(2), at(4), at(5)}
    assert choice.wanted(2.0) == [at(2), at(4), at(1), at(3)]


def test_more_are_tried_as_long_as_nobody_answers() -> None:
    choice = HubChoice()
    choice.answer(map(at, range(1, 10)), 0.0)
    assert [len(choice.wanted(float(now))) for now in range(4)] == [2, 4, 8, 9]


def test_a_hub_dropped_from_dns_is_kept_while_it_responds() -> None:
    choice = HubChoice()
    choice.answer([at(5)], 0.0)
    choice.connected = {at(1)}
    assert choice.wanted(0.0) == [at(1), at(5)]
    choice.connected.clear()
    assert choice.wanted(0.0) == [at(5)]


def test_our_own_address_is_skipped_with_backoff() -> None:
    choice = HubChoice()
    choice.answer([at(1)], 0.0)
    choice.skip(at(1), 0.0)
    assert (choice.wanted(0.5), choice.next_timeout(0.5)) == ([], 1.0)
    assert choice.wanted(1.0) == [at(1)]
    choice.skip(at(1), 1.0)
    assert choice.next_timeout(1.0) == 3.0


def test_hubs_in_dns_replace_former_ones() -> None:
    choice = HubChoice()
    choice.answer([at(1), at(2)], 0.0)
    choice.connected = {at(1), at(2)}
    choice.answer([at(8), at(9)], 100.0)
    assert choice.wanted(100.0) == [at(1), at(2)]
    choice.answer([at(8), at(9)], 400.0)
    assert choice.wanted(400.0) == [at(1), at(2), at(8), at(9)]
    choice.connected |= {at(8), at(9)}
    assert choice.wanted(401.0) == [at(8), at(9)]


def test_a_failed_address_is_dropped_once_dns_omits_it() -> None:
    choice = HubChoice()
    choice.answer([at(1), at(2), at(3), at(4)], 0.0)
    choice.failed = {at(1), at(2), at(3)}
    choice.connected = {at(3)}
    choice.answer([at(2)], 1.0)
    assert choice.found.keys() == {at(2), at(3), at(4)}
    assert choice.wanted(1.0) == [at(3), at(2), at(4)]
