"""Announcements of members with long-term keys: who can read them, and what others can do with them."""

import os
from uuid import uuid4

import pytest

from covey.security.trust.announcement_secrets import EpochKeys, EpochSecret
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from covey.security.trust.signed_seal import MemberAnnouncements, SignedSealer, short_id
from covey.security.trust.signing import Signer
from tests.security.trust.member import Member


@pytest.fixture
def secret() -> EpochSecret:
    return EpochSecret(0, os.urandom(32))


@pytest.mark.promise("announcements")
def test_a_unicast_announcement_is_readable_only_by_its_recipient(secret: EpochSecret) -> None:
    a, b, other = Member("a", secret), Member("b", secret), Member("other", secret)
    datagram = a.announcements.seal_to(b.keys.public_bytes, b"groups and names")
    assert datagram is not None
    assert b.announcements.open_from(datagram) == (b"groups and names", a.keys.public_bytes, a.certificate)
    assert b.announcements.open(datagram) == b"groups and names"
    for outsider in (other, a, Member("b", EpochSecret(0, os.urandom(32)))):
        assert outsider.announcements.open_from(datagram) is None


def test_programs_of_one_member_understand_each_other(secret: EpochSecret) -> None:
    a = Member("a", secret)
    datagram = a.announcements.seal_to(a.keys.public_bytes, b"groups and names")
    assert datagram is not None
    assert a.announcements.open_from(datagram) == (b"groups and names", a.keys.public_bytes, a.certificate)


def test_a_broadcast_is_authenticated_once_the_certificate_is_known(secret: EpochSecret) -> None:
    a, b = Member("a", secret), Member("b", secret)
    datagram = a.announcements.seal(b"brief")
    assert b.announcements.open_from(datagram) == (b"brief", None, None)
    b.refusal_of(a.keys.public_bytes, a.certificate)
    assert b.announcements.open_from(datagram) == (b"brief", a.keys.public_bytes, None)
    assert Member("b", EpochSecret(0, os.urandom(32))).announcements.open_from(datagram) is None


def test_neither_kind_leaks_plaintext(secret: EpochSecret) -> None:
    a, b = Member("member-a", secret), Member("member-b", secret)
    key = b.keys.public_bytes
    words = [uuid4().bytes, b"member-a", b"member-b", a.keys.public_bytes, key, short_id(a.keys.public_bytes)]
    for datagram in (a.announcements.seal(words[0]), a.announcements.seal_to(key, words[0])):
        assert datagram is not None
        for word in words:
            assert word not in datagram
    sizes = {len(a.announcements.seal_to(key, bytes(size)) or b"") for size in range(1, 200)}
    assert len(sizes) <= 2


def test_no_bit_of_either_can_be_changed(secret: EpochSecret) -> None:
    a, b = Member("a", secret), Member("b", secret)
    b.refusal_of(a.keys.public_bytes, a.certificate)
    for datagram in (a.announcements.seal(b"x"), a.announcements.seal_to(b.keys.public_bytes, b"x")):
        assert datagram is not None
        for at in range(len(datagram)):
            changed = datagram[:at] + bytes((datagram[at] ^ 1,)) + datagram[at + 1 :]
            assert b.announcements.open_from(changed) is None
            assert b.announcements.open_from(datagram[:at]) is None
        assert b.announcements.open_from(datagram + b"\0") is None
        other = datagram[:3] + (b"\x03" if datagram[3] == 4 else b"\x04") + datagram[4:]
        assert b.announcements.open_from(other) is None


def test_a_member_cannot_broadcast_as_another(secret: EpochSecret) -> None:
    a, b, cheat = Member("a", secret), Member("b", secret), Member("cheat", secret)
    for member in (a, cheat):
        b.refusal_of(member.keys.public_bytes, member.certificate)
    sealing = EpochKeys(secret, "lab", cheat.roll, clock=float)
    forger = SignedSealer(sealing, Signer.of_member(cheat.keys), short_id(a.keys.public_bytes))
    forged = MemberAnnouncements(cheat.keys, sealing, forger, cheat).seal(b"as a")
    assert b.announcements.open_from(forged) is None


def test_body_capacity_accounts_for_the_certificate(secret: EpochSecret) -> None:
    patterns = Patterns(tuple(f"topic/{number}" for number in range(40)))
    a, b = Member("a", secret, permissions=Permissions(patterns)), Member("b", secret)
    room = a.announcements.room
    assert room == 1276 - len(a.certificate)
    full = a.announcements.seal_to(b.keys.public_bytes, bytes(room))
    assert full is not None
    assert len(full) <= 1472
    opened = b.announcements.open_from(full)
    assert opened == (bytes(room), a.keys.public_bytes, a.certificate)
    a.certificate += b"more"  # renewed, and larger than before
    more = a.announcements.seal_to(b.keys.public_bytes, bytes(room))
    assert more is not None
    assert b.announcements.open_from(more) == (bytes(room), a.keys.public_bytes, b"")


def test_nothing_is_sealed_for_invalid_keys(secret: EpochSecret) -> None:
    a = Member("a", secret)
    assert a.announcements.seal_to(bytes(32), b"x") is None
