"""Only present members can read a feed, and none of them can speak for the publisher."""

import os

import pytest

from covey.mesh.topics.multicast import sealing
from covey.mesh.topics.multicast.sealing import MAX_MACS, MAX_MACS_IF_LARGE, Opener, Sealer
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


@pytest.mark.promise("publishers")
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


@pytest.mark.parametrize("members", [6, MAX_MACS, MAX_MACS + 1, MAX_MACS_IF_LARGE])
def test_a_stream_of_large_messages_needs_no_digests(members, monkeypatch):
    feed = Simulation(members).start()
    feed.stream(1, 1_600_000)
    feed.finish()
    monkeypatch.delattr(sealing, "sha256")
    feed.stream(1, 100_000)
    feed.finish()


def test_a_large_feed_has_macs_only_while_they_take_few_of_its_bytes():
    sealer, rotations = Sealer(os.urandom), []
    opener = Opener(sealer.rotate(32)[-1])
    for number, size in enumerate([1000] * 300 + [64_000] * 16 + [1000, 9000] * 100 + [1000] * 300):
        assert opener.open(number, sealer.seal(number, bytes(size))) == bytes(size)
        if sealer.wants_rotation:
            opener = Opener(sealer.rotate(32)[-1])
            rotations.append((size, sealer.overhead))
    assert rotations == [(64_000, 16 + 32 * 8), (1000, 16 + 64)]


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
    feed.sender.dismiss(revoked.member)
    feed.finish()
    revoked.socket += feed.sent[sent:]
    revoked.run(feed.now)
    assert len(revoked.delivered) == before < 10
    first, _, record = revoked.receiver._records[0]
    assert not revoked.receiver._epochs[-1].open(first, record)


@pytest.mark.promise("multicast-keys")
def test_a_new_member_gets_no_key_for_what_was_queued_before():
    feed = Simulation(2, window=100)
    first, second = feed.subscribers
    feed.offer(first, admit=True)
    feed.subscribers.remove(second)
    feed.stream(10, 100_000, steps=0)
    feed.subscribers.append(second)
    second.delivered = feed.published.copy()
    feed.offer(second, admit=True)
    feed.publish()
    feed.run_until(lambda: second.member.is_started)
    assert feed.sender.queue.taken >= 10
    feed.finish()
