"""Secrets of announcements: a new one with each revocation list."""

import os

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from covey.errors import OptionError
from covey.security.curve.keys import CurveKeys
from covey.security.secret import Secret
from covey.security.trust import announcement_secrets
from covey.security.trust.announcement_secrets import EpochKeys, EpochSecret, make_key_block, secret_in
from covey.security.trust.certificate import RevocationList
from covey.security.trust.registry import MemberRegistry
from tests.security.trust.helpers import AUTHORITY, keys_of

TOP = EpochSecret(9, b"T" * 32)
EMPTY = RevocationList("lab", 0, 0)


def keys(number: int, clock=float) -> EpochKeys:
    """Return the keys of a member that has list `number`."""
    return EpochKeys(TOP.at(number), "lab", MemberRegistry(AUTHORITY.public_bytes, "lab", EMPTY), clock)


def test_a_later_secret_derives_earlier_ones_but_not_vice_versa() -> None:
    old, new = keys(2), keys(5)
    for _ in range(20):
        nonce, key = old.sealing_key(os.urandom)
        assert len(nonce) == 24
        assert new.opening_key(nonce) == old.opening_key(nonce) == key
        assert (new.is_behind(nonce), old.is_behind(nonce)) == (True, False)
        nonce, key = new.sealing_key(os.urandom)
        assert new.opening_key(nonce) == key
        assert old.opening_key(nonce) is None
        assert not old.is_behind(nonce)


def test_a_new_secret_opens_immediately_and_seals_only_when_selected() -> None:
    late, new = keys(2), keys(5)
    nonce, key = new.sealing_key(os.urandom)
    assert late.learn(TOP.at(5))
    assert not late.learn(TOP.at(5))
    assert not late.learn(TOP.at(3))
    assert late.opening_key(nonce) == key
    assert new.is_behind(late.sealing_key(os.urandom)[0])
    late.sealing_number = late.newest
    assert not new.is_behind(late.sealing_key(os.urandom)[0])


def test_a_secret_of_another_chain_is_not_accepted() -> None:
    member = keys(2)
    assert not member.learn(EpochSecret(5, b"X" * 32))
    assert member.newest == 2


def test_the_list_number_is_masked() -> None:
    member = keys(0)
    begins = [member.sealing_key(os.urandom)[0][:2] for _ in range(1000)]
    assert len(set(begins)) > 900
    assert sum(byte.bit_count() for begin in begins for byte in begin) / 16_000 == pytest.approx(
        0.5, abs=0.05
    )


def test_vectors_of_the_documentation() -> None:
    first = "cf67242b20fae7c2e6d5a583203cca8647d19b960d14cba4cab474cfba22e714"
    assert EpochSecret(2, bytes(32)).at(0).value.hex() == first
    member = EpochKeys(
        EpochSecret(0, bytes(32)), "lab", MemberRegistry(AUTHORITY.public_bytes, "lab", EMPTY), float
    )
    assert member.sealing_key(bytes)[0] == bytes.fromhex("cbc8") + bytes(22)


def test_a_secret_does_not_show_in_a_repr() -> None:
    assert "T" * 4 not in repr(TOP)
    assert "5454" not in repr(TOP)


@given(st.integers(0, 12), st.integers(0, 12))
def test_a_key_block_opens_only_for_its_recipients(staying: int, asked: int) -> None:
    members = [keys_of(1 + number) for number in range(staying)]
    key_block = make_key_block(b"S" * 32, (member.public_bytes for member in members))
    assert b"S" * 8 not in key_block
    found = secret_in(replace(EMPTY, number=3, key_block=key_block), keys_of(1 + asked))
    assert found == (EpochSecret(3, b"S" * 32) if asked < staying else None)


@given(st.binary(max_size=300))
def test_arbitrary_key_block_content_raises_nothing(key_block: bytes) -> None:
    assert secret_in(replace(EMPTY, key_block=key_block), keys_of(1)) is None


def test_keys_with_the_same_short_id_do_not_shadow_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(announcement_secrets, "short_id", lambda _: bytes(8))
    members = [CurveKeys.generate() for _ in range(3)]
    key_block = make_key_block(b"S" * 32, (member.public_bytes for member in members))
    assert secret_in(replace(EMPTY, key_block=key_block), members[2]) == EpochSecret(0, b"S" * 32)


def test_key_block_size_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(announcement_secrets, "MAX_KEY_BLOCK", 32 + 2 * 56)
    make_key_block(b"S" * 32, [keys_of(1).public_bytes] * 2)
    with pytest.raises(OptionError, match="at most 2"):
        make_key_block(b"S" * 32, [keys_of(1).public_bytes] * 3)


def test_a_missed_list_is_inferred_from_announcements() -> None:
    revoked, member, outsider = keys(2), keys(5), keys(5)
    outsider.first = Secret(b"S" * 32)
    outsider._mask_key = outsider.first.derive("epoch", "lab")
    for _ in range(500):  # names a list at random
        revoked.opening_key(outsider.sealing_key(os.urandom)[0])
        assert revoked.missing() == 0
    nonce = member.sealing_key(os.urandom)[0]
    for _ in range(5):  # the same datagram over several routes
        revoked.opening_key(nonce)
    assert revoked.missing() == 0
    for _ in range(2):
        revoked.opening_key(member.sealing_key(os.urandom)[0])
    assert revoked.missing() == 5
    assert revoked.learn(TOP.at(5))
    assert revoked.missing() == 0


def test_a_distant_list_is_inferred_only_from_three_announcements() -> None:
    revoked, member = keys(2), keys(5)
    member.sealing_number = 900
    member._keys[900] = b""
    inferred = []
    for _ in range(3):
        revoked.opening_key(member.sealing_key(os.urandom)[0])
        inferred.append(revoked.missing())
    assert inferred == [0, 0, 900]


def test_a_rumour_expires_although_its_datagram_is_read_again() -> None:
    now = 0.0
    member = keys(2, lambda: now)
    nonce = keys(5).sealing_key(os.urandom)[0]
    member.opening_key(nonce)
    assert member.missing() == 5
    now = 20.0
    member.opening_key(nonce)
    assert member.missing() == 0
    member.opening_key(keys(3).sealing_key(os.urandom)[0])
    assert member.missing() == 3
