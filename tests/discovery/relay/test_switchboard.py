"""Which requests a hub accepts, where it rings a member, and its limits."""

from __future__ import annotations

import random
from uuid import UUID

from covey.discovery.relay.framing import UNKNOWN_NONCE
from covey.discovery.relay.sequences import ReplayWindow
from covey.discovery.relay.switchboard import MAX_PAIRS, MAX_PAIRS_PER_MEMBER, Switchboard
from covey.discovery.relay.wire import Invite, Wait

MEMBER, NONCE, STARTED = UUID(int=99), b"n" * 16, 1000.0


def test_a_request_is_accepted_once_whatever_its_kind():
    board = Switchboard(NONCE)
    assert board.admit(Wait(MEMBER, 5, NONCE), STARTED)
    assert not board.admit(Wait(MEMBER, 5, NONCE), STARTED)
    assert not board.admit(Invite(MEMBER, 5, 69, NONCE), STARTED)


def test_a_request_for_another_hub_is_refused():
    board = Switchboard(NONCE)
    assert not board.admit(Wait(MEMBER, 5, b"x" * 16), STARTED)
    assert not board.admit(Wait(MEMBER, 6, UNKNOWN_NONCE), STARTED)


def test_a_request_without_a_nonce_must_be_newer_than_the_hub_unless_its_sender_is_a_registered_peer():
    board = Switchboard(NONCE)
    assert not board.admit(Invite(MEMBER, 999_000_000, 69), STARTED, is_peer=True)
    assert board.admit(Invite(UUID(int=1), 1_001_000_000, 69), STARTED)
    assert board.admit(Wait(MEMBER, 5), STARTED)
    assert board.admit(Invite(MEMBER, 6, 69), STARTED, is_peer=True)


def test_a_recorded_registration_does_not_revive_recorded_requests_after_a_restart():
    board = Switchboard(NONCE)
    assert board.admit(Wait(MEMBER, 990_000_000), STARTED)
    board.register(MEMBER, b"attacker", "10.0.0.66:1")
    assert not board.admit(Invite(MEMBER, 991_000_000, 69), STARTED)


def test_a_request_from_just_before_a_restart_stays_refused_when_its_sender_registers_again():
    board = Switchboard(NONCE)
    assert board.admit(Wait(MEMBER, 1_001_000_000), STARTED, is_peer=True)
    board.register(MEMBER, b"client", "10.0.0.9:1")
    assert board.admit(Wait(MEMBER, 998_000_000), STARTED, is_peer=True)
    assert not board.admit(Invite(MEMBER, 999_000_000, 69), STARTED, is_peer=True)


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


def test_a_member_and_all_members_have_limits():
    board = Switchboard(NONCE)
    assert sum(board.reserve(MEMBER) for _ in range(100)) == MAX_PAIRS_PER_MEMBER
    others = sum(board.reserve(UUID(int=number)) for number in range(100, 2000))
    assert others == MAX_PAIRS - MAX_PAIRS_PER_MEMBER
    board.release(MEMBER)
    assert board.reserve(MEMBER)
