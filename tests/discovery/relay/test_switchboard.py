"""Which requests a hub accepts, where it rings a member, and its limits."""

import random
from uuid import UUID

import pytest

from covey.discovery.relay.framing import UNKNOWN_NONCE
from covey.discovery.relay.sequences import ReplayWindow
from covey.discovery.relay.switchboard import MAX_PAIRS, MAX_PAIRS_PER_MEMBER, Switchboard
from covey.discovery.relay.wire import Invite, Wait

MEMBER, NONCE = UUID(int=99), b"n" * 16


def test_a_request_is_accepted_once_whatever_its_kind():
    board = Switchboard(NONCE)
    assert board.admit(Wait(MEMBER, 5, NONCE))
    assert not board.admit(Wait(MEMBER, 5, NONCE))
    assert not board.admit(Invite(MEMBER, 5, 69, NONCE))


def test_a_request_for_another_hub_is_refused():
    board = Switchboard(NONCE)
    assert not board.admit(Wait(MEMBER, 5, b"x" * 16))
    assert not board.admit(Wait(MEMBER, 6, UNKNOWN_NONCE))


def test_requests_may_overtake_each_other_but_none_counts_twice():
    rng, window, accepted = random.Random(1), ReplayWindow(10), []
    for start in range(0, 2000, 20):
        batch = rng.sample(range(start, start + 20), 20)
        accepted += [
            sequence
            for sequence in batch + rng.choices(range(start + 20), k=20)
            if window.accept(MEMBER, sequence)
        ]
    assert sorted(accepted) == list(range(2000))


def test_a_member_stays_registered_while_one_of_its_connections_lasts():
    board = Switchboard(NONCE)
    board.register(MEMBER, b"first", "10.0.0.9:1")
    board.register(MEMBER, b"second", "10.0.0.9:2")
    assert board.clients_of(MEMBER) == [b"first", b"second"]
    assert board.unregister("10.0.0.9:2") == [MEMBER]
    assert board.clients_of(MEMBER) == [b"first"]
    board.unregister("10.0.0.9:1")
    assert board.clients_of(MEMBER) == []


@pytest.mark.promise("identity")
def test_a_member_and_all_members_have_limits():
    board = Switchboard(NONCE)
    assert sum(board.reserve(MEMBER) for _ in range(100)) == MAX_PAIRS_PER_MEMBER
    others = sum(board.reserve(UUID(int=number)) for number in range(100, 2000))
    assert others == MAX_PAIRS - MAX_PAIRS_PER_MEMBER
    board.release(MEMBER)
    assert board.reserve(MEMBER)
