"""`covey authority` at the second step: after a renewal, a restore or a rejoin, and with a wrong clock."""

import io
import json
import shlex
import shutil
import time
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from covey.errors import OptionError
from covey.security.trust.announcement_secrets import secret_in
from covey.security.trust.authority import Authority
from covey.security.trust.certificate import CERTIFICATE_TITLE, Certificate, is_still_trusted
from covey.security.trust.issuer import Issuer
from covey.security.trust.signing import read_document
from tests.tools.commands import test_join
from tests.tools.commands.test_join import Covey, join

pytestmark = pytest.mark.usefixtures("short_secret_chain")

covey = test_join.covey
lab = test_join.lab


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def certificate_in(folder: str) -> Certificate:
    return Authority(folder).papers.membership.certificate


def is_accepted(certificate: Certificate, lab: Path) -> bool:
    """Whether members with the authority's newest list accept a certificate."""
    issuer = Issuer.load(lab, None)
    revocations = issuer.revocations()
    is_revoked = revocations.revokes_certificate(certificate) or revocations.revokes_key(
        certificate.curve_key
    )
    return is_still_trusted(certificate, issuer.public_key, issuer.rotation) and not is_revoked


def states(covey: Covey) -> list[str]:
    lines = covey("authority", "list", "--json").output.splitlines()
    return sorted(json.loads(line)["state"] for line in lines)


def join_namesakes(covey: Covey) -> list[str]:
    """Approve two machines as `laptop`; return their fingerprints."""
    return [join(covey, folder, "--name", "laptop").fields["fingerprint"] for folder in ("old", "new")]


@pytest.mark.promise("restriction")
@pytest.mark.parametrize("rotates", [False, True])
def test_a_pending_renewal_neither_expels_a_member_nor_shields_it(
    covey: Covey, lab: Path, rotates: bool
) -> None:
    join(covey, "m", "--valid", "90d")
    in_use = certificate_in("m")
    covey("authority", "renew", "m")
    if rotates:
        covey("authority", "rotate")
    assert is_accepted(in_use, lab)
    covey("join", "approve", "m/request", "--yes", "--publish", "")
    assert not is_accepted(in_use, lab)
    covey("authority", "rotate")
    assert not is_accepted(in_use, lab)
    assert is_accepted(certificate_in("m"), lab)


@pytest.mark.parametrize("restricts", ["before", "after"])
def test_a_restriction_covers_certificates_of_a_merged_copy(covey: Covey, lab: Path, restricts: str) -> None:
    covey("join", "request", "--dir", "m", "--name", "m")
    shutil.copytree(lab, "copy")
    covey("join", "approve", "m/request", "--yes", "--authority", "copy", "--valid", "90d")
    in_use = certificate_in("m")
    covey("authority", "renew", "m", "--authority", "copy")
    if restricts == "after":
        covey("authority", "merge", "copy")
        covey("authority", "rotate")
        assert is_accepted(in_use, lab)
    with pytest.MonkeyPatch.context() as patch:
        later = time.time() + 60
        patch.setattr("time.time", lambda: later)
        covey("join", "approve", "m/request", "--yes", "--publish", "")
        covey("authority", "merge", "copy")
    assert not is_accepted(in_use, lab)
    assert is_accepted(certificate_in("m"), lab)


def test_a_restored_authority_learns_a_member_and_its_guests_from_its_folder(covey: Covey, lab: Path) -> None:
    shutil.copytree(lab, "backup")
    join(covey, "late")
    covey("authority", "admit", "--mqtt", "lamp", "-o", "late/lamp.guest")
    Path("late/damaged.guest").write_text("nothing")
    shutil.rmtree(lab)
    shutil.move("backup", lab)
    number = covey("authority", "merge", "late", "--json").fields["number"]
    assert covey("authority", "merge", "late", "--json").fields["number"] == number
    assert secret_in(Issuer.load(lab, None).revocations(), Authority("late").keys) is not None
    covey("authority", "renew", "late")
    covey("authority", "log")
    covey("authority", "revoke", "late", "lamp")
    assert states(covey) == ["revoked", "revoked"]


def test_a_restored_authority_does_not_renew_a_withdrawn_certificate(covey: Covey, lab: Path) -> None:
    join(covey, "m")
    shutil.copytree(lab, "backup")
    covey("join", "approve", "m/request", "--yes", "--publish", "a")
    shutil.copy(lab / "revocations", "list")
    shutil.rmtree(lab)
    shutil.move("backup", lab)
    covey("authority", "merge", "list")
    assert "merge the member's folder" in covey("authority", "renew", "m", status=2).errors
    covey("authority", "merge", "m")
    assert covey("authority", "renew", "m", "--json").fields["permissions"]["publish"] == ["a"]


@pytest.mark.parametrize("rotates", [False, True])
def test_a_renewed_guest_keeps_its_key(covey: Covey, lab: Path, rotates: bool) -> None:
    covey("authority", "admit", "--mqtt", "lamp", "--valid", "1d", "--publish", "lamp/**")
    first = read_document("lamp.guest", CERTIFICATE_TITLE, Certificate.decode)
    if rotates:
        covey("authority", "rotate")
    assert covey("authority", "renew", "lamp", "--json").fields["certificate"] == "lamp.guest"
    renewed = read_document("lamp.guest", CERTIFICATE_TITLE, Certificate.decode)
    assert (renewed.curve_key, renewed.permissions) == (first.curve_key, first.permissions)
    assert renewed.not_after > first.not_after
    assert is_accepted(renewed, lab)


def test_without_a_terminal_all_namesakes_are_revoked_and_named(covey: Covey, lab: Path) -> None:
    fingerprints = join_namesakes(covey)
    errors = covey("authority", "revoke", "laptop").errors
    assert all(fingerprint in errors for fingerprint in fingerprints)
    assert states(covey) == ["revoked", "revoked"]


@pytest.mark.parametrize(("answer", "status", "state"), [("n", 2, "valid"), ("y", 0, "revoked")])
def test_a_terminal_is_asked_before_valid_namesakes_are_revoked(
    covey: Covey, lab: Path, monkeypatch: pytest.MonkeyPatch, answer: str, status: int, state: str
) -> None:
    join_namesakes(covey)
    monkeypatch.setattr("sys.stdin", Terminal(answer + "\n"))
    covey("authority", "revoke", "laptop", status=status)
    assert states(covey) == [state, state]


def test_a_revoked_namesake_is_not_counted(covey: Covey, lab: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    old, new = join_namesakes(covey)
    assert new in covey("authority", "renew", "laptop", status=2).errors
    covey("authority", "revoke", old)
    assert covey("authority", "renew", "laptop", "--json").fields["fingerprint"] == new
    monkeypatch.setattr("sys.stdin", Terminal())
    covey("authority", "revoke", "laptop")
    assert "--new-keys" in covey("authority", "renew", "laptop", status=2).errors


@pytest.mark.parametrize("command", [["confirm"], ["rotate"], ["revoke", "n"], ["merge", "copy"]], ids=str)
def test_no_list_is_signed_when_every_member_has_expired_unless_forced(
    covey: Covey, lab: Path, monkeypatch: pytest.MonkeyPatch, command: list[str]
) -> None:
    join(covey, "m", "--valid", "10d")
    join(covey, "n", "--valid", "20d")
    covey("authority", "admit", "--mqtt", "lamp")
    shutil.copytree(lab, "copy")
    covey("authority", "confirm", "--authority", "copy")
    before = {path: path.read_bytes() for path in lab.rglob("*") if path.is_file()}
    now = time.time()
    monkeypatch.setattr("time.time", lambda: now + 30 * 86_400)
    errors = covey("authority", *command, status=2).errors
    assert "every member has expired (m, n)" in errors
    assert {path: path.read_bytes() for path in lab.rglob("*") if path.is_file()} == before
    covey("authority", *command, "--force")
    assert Issuer.load(lab, None).revocations().issued > now + 29 * 86_400


def test_an_old_backup_takes_renewals_without_force(
    covey: Covey, lab: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    join(covey, "m", "--valid", "10d")
    shutil.copytree(lab, "copy")
    covey("authority", "renew", "m", "--authority", "copy")
    later = time.time() + 30 * 86_400
    monkeypatch.setattr("time.time", lambda: later)
    covey("authority", "merge", "copy")
    assert states(covey) == ["valid"]


def test_notices_and_passwords_are_shown_when_the_document_goes_to_a_pipe(covey: Covey, lab: Path) -> None:
    join(covey, "m")
    done = covey("join", "approve", "m/request", "--yes", "--publish", "", "-o", "-")
    assert done.output.startswith("-----BEGIN")
    assert "withdrawn" in done.errors
    assert "without limits" in done.errors
    assert "password" in covey("authority", "admit", "--mqtt", "lamp", "-o", "-").errors


def test_a_program_whose_machine_has_new_keys_is_told_to_restart(covey: Covey, lab: Path) -> None:
    join(covey, "m")
    running = Authority("m")
    covey("join", "request", "--dir", "m", "--new-keys")
    covey("join", "approve", "m/request", "--yes")
    with pytest.raises(OptionError, match="restart this program"):
        running.read()


@pytest.mark.integration
def test_a_list_that_reaches_nobody_is_reported(covey: Covey, lab: Path, loopback: str) -> None:
    join(covey, "m")
    covey("authority", "confirm")
    options = ["--authority", "m", "--mesh", "lab", "--interface", loopback, "--wait", "0.1"]
    done = covey("authority", "publish", str(lab / "revocations"), *options, status=1)
    assert "no member was reached" in done.errors


@pytest.mark.integration
def test_publishing_looks_for_members_before_its_wait_begins(covey, lab, loopback, monkeypatch) -> None:
    join(covey, "m")
    covey("authority", "confirm")
    monkeypatch.setattr("covey.mesh.inspector.Inspector.find_members", search := AsyncMock())
    options = ["--authority", "m", "--mesh", "lab", "--interface", loopback]
    covey("authority", "publish", str(lab / "revocations"), *options, status=1)
    search.assert_awaited_once()


@pytest.mark.integration
def test_a_member_with_a_read_only_folder_publishes_a_list(covey, lab, loopback, mount_read_only) -> None:
    join(covey, "m")
    covey("authority", "confirm")
    shutil.copy(lab / "revocations", "older")
    covey("authority", "confirm")
    mount_read_only(str(Path("m").absolute()))
    options = ["--authority", "m", "--mesh", "lab", "--interface", loopback, "--wait", "0.1"]
    covey("authority", "publish", str(lab / "revocations"), *options, status=1)
    assert "would be ignored" in covey("authority", "publish", "older", *options, status=2).errors
    assert Authority("m").papers.revocations.number == 2


def test_admitting_a_client_again_says_how_to_end_its_earlier_password(covey: Covey, lab: Path) -> None:
    first, second = (
        covey("authority", "admit", "--mqtt", "thermo", "-o", name) for name in ("a.guest", "b.guest")
    )
    assert "stays valid" not in first.errors
    assert "stays valid" in second.errors
    covey(*shlex.split(second.errors.partition("revoke it: covey ")[2].splitlines()[0]))
    assert states(covey) == ["revoked", "valid"]


@pytest.mark.parametrize(
    "kind", [("--mqtt", "thermo"), ("m/key", "--name", "thermo")], ids=["mqtt", "libzmq"]
)
@pytest.mark.parametrize("option", [None, "publish", "subscribe", "call"])
def test_a_guest_that_is_given_a_permission_gets_no_others(covey: Covey, lab: Path, kind, option) -> None:
    covey("join", "request", "--dir", "m")
    options = (f"--{option}", "temp/**") if option else ()
    permissions = covey("authority", "admit", *kind, *options, "--json").fields["permissions"]
    assert covey("authority", "renew", "thermo", "--json").fields["permissions"] == permissions
    if option:
        assert permissions.pop(option) == ["temp/**"]
    assert all(patterns == ([] if option else "everything") for patterns in permissions.values())
