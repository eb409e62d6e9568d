"""An authority's new key."""

import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from covey.errors import KeyFileError, ProtocolError
from covey.security.key_file import write_key_file
from covey.security.passphrase import Cost, WrongPassphrase
from covey.security.trust.announcement_secrets import secret_in
from covey.security.trust.certificate import Certificate, Rotation, key_id
from covey.security.trust.issuer import Issuer
from covey.security.trust.patterns import NOTHING
from covey.security.trust.permissions import Permissions
from covey.security.trust.registry import MemberRegistry, Refusal, Rejection
from covey.security.trust.signing import Signer
from tests.security.trust.helpers import NOW, certificate_for, keys_of

pytestmark = pytest.mark.usefixtures("short_secret_chain")

CHEAP = Cost(1, 8)


@pytest.fixture
def issuer(tmp_path: Path) -> Issuer:
    return Issuer.create(tmp_path / "authority", "lab", None)


@pytest.mark.promise("authority-key")
def test_old_certificates_stay_valid_and_a_stolen_old_key_cannot_certify(issuer: Issuer) -> None:
    kept, revoked, late = keys_of(1), keys_of(2), keys_of(3)
    certificates = [issuer.certify(certificate_for(keys)) for keys in (kept, revoked)]
    first, former = issuer.public_key, issuer._signer
    issuer.revoke([revoked.public_bytes], NOW)
    member = MemberRegistry(first, "lab", issuer.revocations())
    assert isinstance(
        member.verify_certificate(certificates[0].encode(), kept.public_bytes, NOW), Certificate
    )
    news = issuer.rotate(None, NOW)
    with pytest.raises(ProtocolError):
        member.apply_revocations(news.encode())
    assert member.follow(issuer.rotation_data) == ()
    assert member.follow(issuer.rotation_data) is None
    assert member.apply_revocations(news.encode()) == ()
    assert isinstance(
        member.verify_certificate(certificates[0].encode(), kept.public_bytes, NOW), Certificate
    )
    forged = certificate_for(late, authority=former)
    refused = member.verify_certificate(forged.encode(), late.public_bytes, NOW)
    assert isinstance(refused, Rejection)
    assert refused.refusal is Refusal.FORGED
    fresh = issuer.certify(certificate_for(late))
    assert fresh.is_issued_by(issuer.public_key)
    assert isinstance(member.verify_certificate(fresh.encode(), late.public_bytes, NOW), Certificate)


@pytest.mark.integration
def test_keys_can_change_again_and_members_that_missed_one_follow(issuer: Issuer) -> None:
    certificate = issuer.certify(certificate_for(keys_of(1)))
    member = MemberRegistry(issuer.public_key, "lab", issuer.revocations())
    for _ in range(3):
        issuer.rotate(None, NOW)
    again = Issuer.load(issuer.folder, None)
    assert again.members() == [certificate]
    assert again.history()[1] == []
    assert [message.action for message in again.history()[0]] == [
        "began",
        "approved",
        "rotated",
        "rotated",
        "rotated",
    ]
    assert member.follow(again.rotation_data) == ()
    assert member.authority == again.public_key
    assert isinstance(
        member.verify_certificate(certificate.encode(), keys_of(1).public_bytes, NOW), Certificate
    )


def test_only_the_authority_can_rotate_its_key(issuer: Issuer) -> None:
    issuer.rotate(None, NOW)
    member = MemberRegistry(issuer.public_key, "lab", issuer.revocations())
    thief = Signer(b"T" * 32)
    for before in (Signer(b"O" * 32), thief):
        with pytest.raises(ProtocolError, match="another authority"):
            member.follow(Rotation.make("lab", None, before, Signer(b"N" * 32), []).data)
    forged = Rotation.make("lab", issuer.rotation, thief, Signer(b"N" * 32), [])
    with pytest.raises(ProtocolError, match="signature is wrong"):
        member.follow(forged.data)
    for at in range(0, len(issuer.rotation_data), 7):
        changed = bytearray(issuer.rotation_data)
        changed[at] ^= 1
        with pytest.raises(ProtocolError):
            Rotation.decode(bytes(changed))


@pytest.mark.integration
@pytest.mark.parametrize("at", [1, 2, 3, 4])
def test_an_interrupted_rotation_is_atomic(issuer: Issuer, monkeypatch: pytest.MonkeyPatch, at: int) -> None:
    issuer.issue(certificate_for(keys_of(1)))
    first, written = issuer.public_key, []

    def write(*arguments: object, **named: object) -> None:
        written.append(arguments)
        if len(written) == at:
            raise KeyFileError("file", "no space left on device")
        write_key_file(*arguments, **named)

    with monkeypatch.context() as patch:
        patch.setattr("covey.security.trust.issuer_folder.write_key_file", write)
        with pytest.raises(KeyFileError, match="no space"):
            issuer.rotate(None, NOW)
    again = Issuer.load(issuer.folder, None)
    again.revoke([keys_of(1).public_bytes], NOW)
    assert (again.public_key == first) is (at <= 2)
    assert again.revocations().is_issued_by(again.public_key)
    assert again.history()[1] == []
    member = MemberRegistry(first, "lab", again.revocations())
    assert at <= 2 or member.follow(again.rotation_data) == ()


def test_the_new_key_has_its_passphrase(tmp_path: Path) -> None:
    issuer = Issuer.create(tmp_path / "authority", "lab", b"correct horse", CHEAP)
    issuer.rotate(b"correct horse", NOW, CHEAP)
    assert Issuer.load(issuer.folder, lambda _: b"correct horse").public_key == issuer.public_key
    with pytest.raises(WrongPassphrase):
        Issuer.load(issuer.folder, lambda _: b"battery staple")


@pytest.fixture
def stolen(issuer: Issuer, tmp_path: Path) -> Issuer:
    """Return a thief's copy of the authority's folder, whose key the owner has replaced since."""
    for number in (1, 2):
        issuer.issue(certificate_for(keys_of(number), name=f"m{number}"))
    shutil.copytree(issuer.folder, tmp_path / "stolen")
    issuer.rotate(None, NOW)
    return Issuer.load(tmp_path / "stolen", None)


@pytest.mark.promise("authority-key")
@pytest.mark.integration
def test_merging_a_copy_ignores_what_an_old_key_signed(issuer: Issuer, stolen: Issuer) -> None:
    stolen.issue(certificate_for(keys_of(3), name="evil"))
    narrow = certificate_for(keys_of(1), name="m1", permissions=Permissions(publish=NOTHING))
    stolen.issue(replace(narrow, not_before=NOW - 5))
    stolen.revoke([keys_of(2).public_bytes], NOW)
    for _ in range(3):
        stolen.confirm(NOW)
    before = issuer.revocations(), issuer.members()
    for copy in (stolen.folder, stolen.revocations_path):
        assert issuer.merge(copy, NOW) == before[0]
    assert (issuer.revocations(), issuer.members()) == before
    notices = "\n".join(issuer.notices)
    assert (
        "left out the approval of evil, m1: it was signed with a key that this authority has replaced"
        in notices
    )
    assert "left out the revocation of m2, 1 unknown" in notices
    assert "repeat it: covey authority revoke" in notices


@pytest.mark.integration
def test_an_approval_signed_by_an_old_key_is_ignored_even_in_the_folder(
    issuer: Issuer, stolen: Issuer
) -> None:
    """As if an earlier version had merged it."""
    evil = stolen.certify(certificate_for(keys_of(3), name="evil"))
    name = key_id(evil.curve_key).hex()
    shutil.copy(Path(stolen.folder, "members", name), Path(issuer.folder, "members", name))
    assert "evil" in [member.name for member in issuer.members()]
    assert issuer.state_of(evil, issuer.revocations(), NOW) == "replaced key"
    assert secret_in(issuer.confirm(NOW), keys_of(3)) is None
    assert secret_in(issuer.revocations(), keys_of(1)) is not None
    issuer.rotate(None, NOW)
    assert issuer.rotation is not None
    assert not issuer.rotation.keeps(evil)


def test_a_copy_with_a_later_key_is_reported(issuer: Issuer, stolen: Issuer) -> None:
    for copy in (issuer.folder, issuer.revocations_path):
        with pytest.raises(KeyFileError, match="signed with a later key of this authority"):
            stolen.merge(copy, NOW)


@pytest.mark.promise("authority-key")
@pytest.mark.integration
def test_a_list_of_the_new_key_replaces_any_of_the_old_one(issuer: Issuer, stolen: Issuer) -> None:
    """The thief reached a member first, with a list that revokes everyone and has a large number."""
    member = MemberRegistry(stolen.public_key, "lab", stolen.revocations())
    stolen.revoke([keys_of(1).public_bytes], NOW)
    for _ in range(3):
        stolen.confirm(NOW)
    forged = stolen.revocations().encode()
    assert member.apply_revocations(forged) == ()
    assert member.follow(issuer.rotation_data) == ()
    assert member.apply_revocations(issuer.revocations().encode()) == ()
    assert member.revocations == issuer.revocations()
    with pytest.raises(ProtocolError, match="did not sign"):
        member.apply_revocations(forged)
    again = MemberRegistry(issuer.public_key, "lab", stolen.revocations(), issuer.rotation)
    assert again.apply_revocations(issuer.revocations().encode()) == ()
    assert again.revocations == issuer.revocations()
