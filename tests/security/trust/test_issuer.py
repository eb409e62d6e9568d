"""The authority's folder."""

import os
import stat
from pathlib import Path

import pytest
from msgspec.structs import replace

from covey.errors import KeyFileError, OptionError
from covey.security.passphrase import Cost, WrongPassphrase
from covey.security.trust.announcement_secrets import secret_in
from covey.security.trust.fingerprint import Fingerprint
from covey.security.trust.issuer import Issuer
from covey.security.trust.membership import Membership
from covey.security.trust.patterns import NOTHING
from covey.security.trust.permissions import Permissions
from covey.security.trust.signing import Signer
from tests.accounts import root  # noqa: F401
from tests.marks import not_on_windows
from tests.security.trust.helpers import NOW, certificate_for, keys_of

CHEAP = Cost(1, 8)
KEYS = keys_of(1)
NONE = Permissions(NOTHING, NOTHING, NOTHING, NOTHING, NOTHING)


def create_authority(folder: Path, passphrase: bytes | None = None) -> Issuer:
    return Issuer.create(folder / "authority", "lab", passphrase, CHEAP)


def test_an_authority_approves_finds_and_revokes(tmp_path: Path) -> None:
    create_authority(tmp_path)
    issuer = Issuer.load(tmp_path / "authority", None)
    membership = Membership.decode(issuer.issue(certificate_for(KEYS)))
    assert membership.authority == issuer.public_key
    assert membership.certificate.is_issued_by(issuer.public_key)
    assert [member.name for member in issuer.find("thermo-1")] == ["thermo-1"]
    assert issuer.find("nobody") == []
    assert issuer.revoke([KEYS.public_bytes], NOW).number == 1
    assert issuer.revocations().revokes_key(KEYS.public_bytes)
    with pytest.raises(OptionError, match="revoked"):
        issuer.issue(certificate_for(KEYS))
    with pytest.raises(OptionError, match="lab"):
        issuer.issue(replace(certificate_for(KEYS), mesh="home"))


@pytest.mark.promise("key-files")
@not_on_windows("Windows has no permission bits")
def test_its_secret_is_readable_only_by_the_owner(tmp_path: Path) -> None:
    issuer = create_authority(tmp_path)
    secret = tmp_path / "authority" / "authority_secret"
    assert stat.S_IMODE(os.stat(secret).st_mode) == 0o600
    assert stat.S_IMODE(os.stat(tmp_path / "authority" / "members").st_mode) == 0o700
    os.chmod(secret, 0o644)
    with pytest.raises(KeyFileError, match="chmod 600"):
        Issuer.load(tmp_path / "authority", None)
    assert secret.read_text().split('kept = "')[1][:32] not in repr(issuer)


def test_a_protected_authority_requires_its_passphrase(tmp_path: Path) -> None:
    issuer = create_authority(tmp_path, b"correct horse")
    folder = tmp_path / "authority"
    assert Issuer.load(folder, lambda _: b"correct horse").public_key == issuer.public_key
    with pytest.raises(WrongPassphrase):
        Issuer.load(folder, lambda _: b"wrong")
    with pytest.raises(KeyFileError, match="passphrase"):
        Issuer.load(folder, None)


def test_no_authority_is_overwritten(tmp_path: Path) -> None:
    create_authority(tmp_path)
    with pytest.raises(KeyFileError, match="already exists"):
        create_authority(tmp_path)


@pytest.mark.parametrize("damage", ["", "metadata\n    mesh = lab\n", "no zpl at all = ["])
def test_damaged_files_are_reported(tmp_path: Path, damage: str) -> None:
    create_authority(tmp_path)
    secret = tmp_path / "authority" / "authority_secret"
    secret.write_text(damage)
    with pytest.raises(KeyFileError, match="not the key of an authority"):
        Issuer.load(tmp_path / "authority", None)


def test_foreign_lists_and_members_are_reported(tmp_path: Path) -> None:
    issuer, other = create_authority(tmp_path), create_authority(tmp_path / "other")
    other.issue(certificate_for(KEYS))
    other.revoke([KEYS.public_bytes], NOW)
    folder, others = tmp_path / "authority", tmp_path / "other" / "authority"
    (folder / "revocations").write_text((others / "revocations").read_text())
    with pytest.raises(KeyFileError, match="did not sign"):
        issuer.revocations()
    for member in (others / "members").iterdir():
        (folder / "members" / member.name).write_text(member.read_text())
    with pytest.raises(KeyFileError, match="did not sign"):
        issuer.members()


@pytest.mark.integration
def test_remaining_members_get_a_new_secret_with_each_list(tmp_path: Path) -> None:
    issuer = create_authority(tmp_path)
    staying, stolen, expired, guest = (keys_of(number) for number in (1, 2, 3, 4))
    first = Membership.decode(issuer.issue(certificate_for(staying))).announcement_secret(staying)
    issuer.issue(certificate_for(stolen, name="stolen"))
    issuer.issue(certificate_for(expired, name="expired", not_after=NOW - 10))
    issuer.certify(replace(certificate_for(guest, name="guest"), signing_key=issuer.public_key))
    revoked = issuer.revoke([stolen.public_bytes], NOW)
    second = secret_in(revoked, staying)
    assert second is not None
    assert (first.number, second.number) == (0, 1)
    assert second.at(0) == first != second
    assert [secret_in(revoked, keys) for keys in (stolen, expired, guest)] == [None] * 3
    newcomer = keys_of(5)
    joined = Membership.decode(issuer.issue(certificate_for(newcomer, name="newcomer")))
    assert joined.announcement_secret(newcomer) == second


@pytest.mark.promise("documents")
def test_another_members_key_cannot_be_certified(tmp_path: Path) -> None:
    """A request proves its signing key alone, and the newest certificate of a key counts, whoever asked for it."""
    issuer, thief = create_authority(tmp_path), Signer.of_member(keys_of(2))
    issuer.issue(certificate_for(KEYS))
    stolen = replace(certificate_for(KEYS, name="thief", permissions=NONE), signing_key=thief.public_bytes)
    with pytest.raises(OptionError, match="belongs to thermo-1"):
        issuer.issue(stolen)
    assert [member.name for member in issuer.members()] == ["thermo-1"]
    assert issuer.revocations().number == 0


def test_a_name_resembling_another_members_fingerprint_selects_the_named_member(tmp_path: Path) -> None:
    issuer, victim = create_authority(tmp_path), certificate_for(KEYS)
    digits = Fingerprint.of(victim.curve_key, victim.signing_key).digits
    issuer.issue(victim)
    for number, name in enumerate((digits[:4], digits), 2):
        issuer.issue(certificate_for(keys_of(number), name=name))
    for wanted, meant in ((digits[:4], digits[:4]), (digits, "thermo-1"), (digits[:9], "thermo-1")):
        assert [member.name for member in issuer.find(wanted)] == [meant]


def test_a_clock_that_is_far_behind_does_not_withdraw_a_valid_certificate(tmp_path: Path) -> None:
    issuer = create_authority(tmp_path)
    current = issuer.certify(certificate_for(KEYS))
    with pytest.raises(OptionError, match="clock"):
        issuer.certify(replace(current, serial=b"another-", not_before=0, not_after=86_400))
    assert issuer.members() == [current]
    assert issuer.revocations().number == 0


@pytest.mark.usefixtures("root")
def test_a_journal_that_is_created_under_sudo_belongs_to_the_folders_owner(tmp_path, monkeypatch):
    issuer = create_authority(tmp_path)
    os.chown(tmp_path / "authority", 1234, 1234)
    monkeypatch.setenv("SUDO_UID", "1234")
    issuer.certify(certificate_for(KEYS))
    assert (tmp_path / "authority" / "journal").stat().st_uid == 1234
