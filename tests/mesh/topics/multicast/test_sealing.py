"""Only present members can read a feed, and none of them can speak for the publisher."""

from __future__ import annotations

import os
from hashlib import sha256

import pytest

from covey.mesh.topics.multicast.sealing import LARGE_RECORD, MAX_MACS, Opener, Sealer
from covey.security.noise.ciphers import aead_by_code
from tests.mesh.topics.multicast.simulation import Simulation

members = pytest.mark.parametrize("members", [2, MAX_MACS, MAX_MACS + 1])


@members
def test_every_member_opens_a_record_at_its_number_only(members):
    sealer = Sealer(os.urandom)
    openers = [*map(Opener, sealer.rotate(members))]
    record = sealer.seal(5, b"content")
    assert len(record) == len(b"content") + sealer.overhead
    assert {
        (opener.open(5, record), opener.open(6, record), opener.open(5, record[:20])) for opener in openers
    } == {(b"content", None, None)}


@members
def test_a_member_cannot_forge_a_record_with_its_keys(members):
    sealer = Sealer(os.urandom)
    forger, *others = sealer.rotate(members)
    genuine, nonce = sealer.seal(5, b"genuine"), (5).to_bytes(12)
    shared, own = (aead_by_code(forger[0], key) for key in (forger[3:35], forger[35:]))
    assert shared.encrypt(nonce, b"genuine", None) in genuine
    sealed = shared.encrypt(nonce, b"forgery", None)
    proof = genuine[len(sealed) :]
    for attempt in (proof, own.encrypt(nonce, b"", sealed)[:8] * (len(proof) // 8)):
        assert {Opener(keys).open(5, sealed + attempt) for keys in others} == {None}


@members
def test_a_member_cannot_forge_the_count_in_a_heartbeat(members):
    sealer = Sealer(os.urandom)
    forger, other, *_ = sealer.rotate(members)
    opener, nonce = Opener(other), (1).to_bytes(4) + (99).to_bytes(8)
    assert opener.is_count_proven(5, sealer.prove_count(5))
    tags = [aead_by_code(forger[0], key).encrypt(nonce, b"", None) for key in (forger[3:35], forger[35:])]
    for attempt in (sealer.prove_count(5), b"", *tags, *(tag[:8] * members for tag in tags)):
        assert not opener.is_count_proven(99, attempt)


@pytest.mark.parametrize("members", [2, 6, MAX_MACS, MAX_MACS + 1, 64, 65])
def test_records_of_all_sizes_open_where_digests_are_allowed(members):
    sealer = Sealer(os.urandom)
    opener = Opener(sealer.rotate(members, allows_digests=True)[-1])
    for size in (1, LARGE_RECORD - 17, LARGE_RECORD - 16, 60_000):
        record = sealer.seal(5, bytes(size))
        assert len(record) <= size + sealer.overhead
        assert (opener.open(5, record), opener.open(6, record)) == (bytes(size), None)


@pytest.mark.parametrize("members", [6, 64])
def test_a_member_cannot_forge_a_large_record_with_its_digest_key(members):
    sealer = Sealer(os.urandom)
    forger, *others = sealer.rotate(members, allows_digests=True)
    genuine, nonce = sealer.seal(5, bytes(LARGE_RECORD)), (5).to_bytes(12)
    sealed = aead_by_code(forger[0], forger[3:35]).encrypt(nonce, b"x" * LARGE_RECORD, None)
    own = aead_by_code(forger[0], forger[-32:]).encrypt(nonce, b"", sha256(sealed).digest())[:8] * members
    assert Opener(forger).open(5, sealed + own)
    for attempt in (genuine[len(sealed) :], own):
        assert {Opener(keys).open(5, sealed + attempt) for keys in others} == {None}


def test_datagrams_contain_no_clear_text():
    feed = Simulation().start()
    feed.stream(3, 5000)
    assert not any(b"." * 16 in data for data in feed.sent)


def test_a_dismissed_member_cannot_read_what_is_sent_afterwards():
    feed = Simulation(window=100).start()
    feed.stream(10, 100_000, steps=0)
    revoked = feed.subscribers.pop()
    revoked.run(feed.now + 1)
    before, sent = len(revoked.delivered), len(feed.sent)
    feed.sender.dismiss(revoked.member, rest=None)
    feed.finish()
    revoked.socket += feed.sent[sent:]
    revoked.run(feed.now)
    assert len(revoked.delivered) == before < 10
    assert not revoked.receiver._epochs[-1].open(*revoked.receiver._unopened_records()[0])


def test_a_new_member_gets_no_key_for_what_was_queued_before():
    feed = Simulation(2, window=100)
    first, second = feed.subscribers
    feed.offer(first, admit=True)
    feed.subscribers.remove(second)
    feed.stream(10, 100_000, steps=0)
    feed.subscribers.append(second)
    feed.offer(second, admit=True)
    feed.publish()
    feed.run_until(lambda: second.member.is_started)
    assert feed.sender.queue.completed >= 10
    feed.finish()
