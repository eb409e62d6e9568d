"""Certificates, revocation lists, requests and memberships: their content, and that it cannot be altered."""

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.errors import OptionError, ProtocolError
from covey.security.trust.announcement_secrets import EpochSecret
from covey.security.trust.certificate import (
    MAX_CERTIFICATE,
    MAX_KEY_BLOCK,
    MAX_REVOKED,
    Certificate,
    RevocationList,
)
from covey.security.trust.fingerprint import WORDS, Fingerprint
from covey.security.trust.membership import JoinRequest, Membership
from covey.security.trust.patterns import EVERYTHING, NOTHING, Patterns
from covey.security.trust.permissions import Action, Permissions
from covey.security.trust.signing import Signer, dearmor, enarmor, is_signed
from tests.security.trust.helpers import AUTHORITY, NOW, certificate_for, keys_of, next_list

KEYS = keys_of(1)
RESTRICTED = Permissions(publish=Patterns(("temp/**", "log/*")), groups=NOTHING)
CERTIFICATE = certificate_for(KEYS, permissions=RESTRICTED)
LIST = next_list(RevocationList("lab", 0, 0), [keys_of(2).public_bytes, keys_of(3).public_bytes], NOW)
LIST = LIST.signed(AUTHORITY)
REQUEST = JoinRequest.make("thermo-1", KEYS)
MEMBERSHIP = Membership.grant(AUTHORITY, CERTIFICATE, LIST, b"S" * 32)

DOCUMENTS: list[tuple[bytes, Callable[[bytes], object]]] = [
    (CERTIFICATE.encode(), Certificate.decode),
    (LIST.encode(), RevocationList.decode),
    (REQUEST.encode(), JoinRequest.decode),
    (MEMBERSHIP, Membership.decode),
]


def is_genuine(document: object) -> bool:
    """Whether a decoded document is the authority's, or the machine's own."""
    if isinstance(document, Certificate | RevocationList):
        return document.is_issued_by(AUTHORITY.public_bytes)
    if isinstance(document, Membership):
        return document.authority == AUTHORITY.public_bytes
    return True  # a request is checked as it is read


@pytest.mark.parametrize(("data", "decode"), DOCUMENTS)
def test_documents_round_trip(data: bytes, decode: Callable[[bytes], object]) -> None:
    assert is_genuine(decode(data))
    document = decode(data)
    if not isinstance(document, Membership):
        assert document.encode() == data  # type: ignore[attr-defined]


@pytest.mark.promise("documents")
@pytest.mark.parametrize(("data", "decode"), DOCUMENTS)
def test_no_bit_of_a_document_can_be_changed(data: bytes, decode: Callable[[bytes], object]) -> None:
    for at in range(len(data)):
        forged = data[:at] + bytes((data[at] ^ 1,)) + data[at + 1 :]
        try:
            document = decode(forged)
        except ProtocolError:
            continue
        assert not is_genuine(document), at


@pytest.mark.parametrize(("data", "decode"), DOCUMENTS)
def test_truncated_or_extended_documents_are_refused(data: bytes, decode: Callable[[bytes], object]) -> None:
    for bad in [*(data[:size] for size in range(len(data))), data + b"\0", data * 2]:
        with pytest.raises(ProtocolError):
            decode(bad)


@pytest.mark.parametrize(("data", "decode"), DOCUMENTS)
@given(noise=st.binary(max_size=300), at=st.integers(0, 400))
def test_random_input_is_refused_cleanly(
    data: bytes, decode: Callable[[bytes], object], noise: bytes, at: int
) -> None:
    for bad in (noise, data[:4] + noise, data[:at] + noise + data[at + len(noise) :]):
        try:
            decode(bad)
        except ProtocolError:
            continue


def test_a_certificate_carries_its_permissions() -> None:
    read = Certificate.decode(CERTIFICATE.encode())
    assert read == CERTIFICATE
    assert read.permissions == RESTRICTED
    assert read.permissions.allow(Action.PUBLISH, "temp/kitchen")
    assert not read.permissions.allow(Action.PUBLISH, "secret")
    assert not read.permissions.allow(Action.GROUP, "sensors")
    assert read.permissions.allow(Action.SUBSCRIBE, b"anything")


def test_another_authoritys_signature_is_invalid() -> None:
    assert CERTIFICATE.is_issued_by(AUTHORITY.public_bytes)
    assert not CERTIFICATE.is_issued_by(Signer(b"B" * 32).public_bytes)
    assert not CERTIFICATE.is_issued_by(b"short")
    assert not CERTIFICATE.is_issued_by(bytes(32))


def test_signatures_are_for_one_purpose() -> None:
    signature = AUTHORITY.sign("one", b"message")
    assert is_signed(AUTHORITY.public_bytes, signature, "one", b"message")
    assert not is_signed(AUTHORITY.public_bytes, signature, "two", b"message")
    assert not is_signed(AUTHORITY.public_bytes, signature + b"x", "one", b"message")
    assert not is_signed(AUTHORITY.public_bytes, signature[:-1], "one", b"message")
    assert not is_signed(AUTHORITY.public_bytes + b"x", signature, "one", b"message")


def test_oversized_fields_are_refused_before_signing() -> None:
    with pytest.raises(OptionError, match="bytes"):
        certificate_for(KEYS, "n" * 256)
    with pytest.raises(OptionError, match="printable"):
        certificate_for(KEYS, "two\nlines")
    with pytest.raises(OptionError, match=str(MAX_CERTIFICATE)):
        certificate_for(KEYS, permissions=Permissions(publish=Patterns(("p" * 250,) * 64)))
    with pytest.raises(OptionError, match="before it begins"):
        certificate_for(KEYS, not_after=5)


def test_a_list_names_keys_and_grows() -> None:
    assert LIST.number == 1
    assert LIST.revokes_key(keys_of(2).public_bytes)
    assert not LIST.revokes_key(KEYS.public_bytes)
    longer = next_list(LIST, [KEYS.public_bytes], NOW)
    assert (longer.number, len(longer.revoked)) == (2, 3)
    assert not longer.is_issued_by(AUTHORITY.public_bytes)


def test_a_membership_opens_for_its_holder_only() -> None:
    membership = Membership.decode(MEMBERSHIP)
    assert membership.announcement_secret(KEYS) == EpochSecret(1, b"S" * 32)
    assert b"S" * 8 not in MEMBERSHIP
    with pytest.raises(OptionError, match="other keys"):
        membership.announcement_secret(keys_of(2))


def test_requests_have_a_fingerprint_to_compare() -> None:
    read = JoinRequest.decode(REQUEST.encode())
    assert read.fingerprint == REQUEST.fingerprint != JoinRequest.make("thermo-1", keys_of(2)).fingerprint
    assert len(read.fingerprint.words.split()) == 10
    assert len(read.fingerprint.digits.replace(" ", "")) == 20


def test_fingerprints_are_stable() -> None:
    fingerprint = Fingerprint.of(bytes(32), b"\x01" * 32)
    assert fingerprint.digits == "2b0c 427e 9e4a fef9 d15e"
    assert fingerprint.words.startswith("cement arrow dinner jungle")


def test_fingerprint_words_are_not_confusable() -> None:
    assert len({word[:4] for word in WORDS}) == len(WORDS) == 256
    assert all(word.isascii() and word.islower() for word in WORDS)


@given(st.binary(max_size=500))
def test_armor_survives_mail(data: bytes) -> None:
    text = enarmor("JOIN REQUEST", data)
    assert dearmor("JOIN REQUEST", text) == data
    assert dearmor("JOIN REQUEST", "Hello,\r\n\r\n" + text.replace("\n", "\r\n") + "\r\nBye") == data


@pytest.mark.parametrize(
    "text",
    [
        "",
        "nothing",
        enarmor("MEMBERSHIP", b"x"),
        enarmor("JOIN REQUEST", b"x")[:-10],
        "-----BEGIN COVEY " * 99,
    ],
)
def test_other_armor_is_refused(text: str) -> None:
    with pytest.raises(ProtocolError, match="COVEY"):
        dearmor("JOIN REQUEST", text)


def test_damaged_armor_is_refused() -> None:
    with pytest.raises(ProtocolError, match="damaged"):
        dearmor("JOIN REQUEST", enarmor("JOIN REQUEST", b"abcd").replace("YWJj", "YWJ"))
    with pytest.raises(ProtocolError, match="characters"):
        dearmor("JOIN REQUEST", "x" * (1 << 23))


def test_the_largest_documents_survive_mail() -> None:
    revoked = frozenset(number.to_bytes(16, "big") for number in range(MAX_REVOKED))
    largest = RevocationList("l" * 255, 1, 0, revoked, bytes(MAX_KEY_BLOCK)).signed(AUTHORITY)
    membership = Membership.grant(AUTHORITY, CERTIFICATE, largest, b"S" * 32)
    assert dearmor("MEMBERSHIP", enarmor("MEMBERSHIP", membership)) == membership
    assert RevocationList.decode(largest.encode()) == largest


@pytest.mark.parametrize("groups", [EVERYTHING, NOTHING, Patterns(("a", "hear:b"))])
@pytest.mark.parametrize("whisper", [EVERYTHING, NOTHING, Patterns(("robot-*", "display"))])
def test_whisper_permissions_are_encoded_with_the_group_patterns(groups: Patterns, whisper: Patterns) -> None:
    """Older readers know only five lists, and treat these patterns as group names."""
    permissions = Permissions(groups=groups, whisper=whisper)
    certificate = certificate_for(keys_of(1), permissions=permissions)
    read = Certificate.decode(certificate.encode())
    assert read.permissions == permissions
    assert read.is_issued_by(AUTHORITY.public_bytes)
    assert (b"whisper:" in permissions.encode()) is not whisper.is_everything
