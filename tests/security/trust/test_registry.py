"""Membership at a given time."""

import pytest

from covey.errors import ProtocolError
from covey.security.trust import registry as registry_module
from covey.security.trust.certificate import Certificate, RevocationList
from covey.security.trust.registry import MemberRegistry, Refusal, Rejection
from covey.security.trust.signing import Signer
from tests.security.trust.helpers import AUTHORITY, NOW, certificate_for, keys_of, next_list

KEYS, OTHER = keys_of(1), keys_of(2)
EMPTY = RevocationList("lab", 0, 0)


def new_registry() -> MemberRegistry:
    return MemberRegistry(AUTHORITY.public_bytes, "lab", EMPTY)


def refusal(registry: MemberRegistry, data: bytes, now: float = NOW) -> Refusal:
    verdict = registry.verify_certificate(data, KEYS.public_bytes, now)
    assert isinstance(verdict, Rejection)
    return verdict.refusal


def test_a_valid_certificate_admits_a_member() -> None:
    registry = new_registry()
    assert registry.certificate_of(KEYS.public_bytes, NOW) is None
    certificate = certificate_for(KEYS)
    for _ in range(2):
        assert registry.verify_certificate(certificate.encode(), KEYS.public_bytes, NOW) == certificate
    assert registry.certificate_of(KEYS.public_bytes, NOW) == certificate


@pytest.mark.promise("members", "documents")
def test_invalid_certificates_are_refused_with_a_reason() -> None:
    registry = new_registry()
    assert refusal(registry, b"") is Refusal.MISSING
    assert refusal(registry, b"noise") is Refusal.MALFORMED
    assert refusal(registry, certificate_for(KEYS, authority=Signer(b"B" * 32)).encode()) is Refusal.FORGED
    assert refusal(registry, certificate_for(KEYS, mesh="home").encode()) is Refusal.FOREIGN
    assert refusal(registry, certificate_for(OTHER).encode()) is Refusal.STOLEN
    assert refusal(registry, certificate_for(KEYS).encode(), NOW - 2000) is Refusal.EARLY
    assert refusal(registry, certificate_for(KEYS).encode(), NOW + 2000) is Refusal.EXPIRED


def test_certificates_expire() -> None:
    registry = new_registry()
    registry.verify_certificate(certificate_for(KEYS).encode(), KEYS.public_bytes, NOW)
    assert registry.expired(NOW + 1000) == frozenset()
    assert registry.expired(NOW + 1001) == {KEYS.public_bytes}
    assert registry.certificate_of(KEYS.public_bytes, NOW + 1001) is None
    renewed = certificate_for(KEYS, not_after=NOW + 9000)
    registry.verify_certificate(renewed.encode(), KEYS.public_bytes, NOW + 1001)
    assert registry.expired(NOW + 1001) == frozenset()
    old = certificate_for(KEYS)
    assert isinstance(registry.verify_certificate(old.encode(), KEYS.public_bytes, NOW), Certificate)
    assert registry.certificate_of(KEYS.public_bytes, NOW) == renewed


def test_a_newer_list_revokes_members_and_an_older_one_restores_none() -> None:
    registry = new_registry()
    registry.verify_certificate(certificate_for(KEYS).encode(), KEYS.public_bytes, NOW)
    first = next_list(EMPTY, [OTHER.public_bytes], NOW).signed(AUTHORITY)
    second = next_list(first, [KEYS.public_bytes], NOW).signed(AUTHORITY)
    assert registry.apply_revocations(first.encode()) == ()
    assert registry.apply_revocations(second.encode()) == (KEYS.public_bytes,)
    assert registry.apply_revocations(second.encode()) is None
    assert registry.apply_revocations(first.encode()) is None
    assert registry.certificate_of(KEYS.public_bytes, NOW) is None
    assert refusal(registry, certificate_for(KEYS, not_after=NOW + 5000).encode()) is Refusal.REVOKED
    last = registry.last_known(KEYS.public_bytes)
    assert last is not None
    assert last.name == "thermo-1"


def test_lists_from_other_authorities_are_refused() -> None:
    registry = new_registry()
    for forged in (
        next_list(EMPTY, [KEYS.public_bytes], NOW).signed(Signer(b"B" * 32)),
        next_list(RevocationList("home", 0, 0), [KEYS.public_bytes], NOW).signed(AUTHORITY),
    ):
        with pytest.raises(ProtocolError, match="did not sign"):
            registry.apply_revocations(forged.encode())
    with pytest.raises(ProtocolError):
        registry.apply_revocations(b"noise")
    assert registry.revocations.number == 0


def test_the_number_of_stored_certificates_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registry_module, "MAX_CERTIFICATES", 3)
    registry = new_registry()
    everybody = [keys_of(number) for number in range(1, 6)]
    for keys in everybody:
        registry.verify_certificate(certificate_for(keys).encode(), keys.public_bytes, NOW)
    known = [registry.last_known(keys.public_bytes) is not None for keys in everybody]
    assert known == [False, False, True, True, True]
