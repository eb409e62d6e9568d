"""`covey join` and `covey authority`, in this process."""

import asyncio
import io
import json
import os
import shutil
import stat
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from covey.mesh.environment import MeshOptions
from covey.mesh.trust.authority import AuthorityTrust
from covey.security.curve.keys import load_public_key
from covey.security.mechanism import AuthenticationRequest
from covey.security.trust.authority import Authority
from covey.security.trust.issuer import Issuer
from covey.security.trust.key_noise import CERTIFICATE_PROPERTY
from covey.tools.certificates import save_revocation_list
from covey.tools.main import run
from tests.marks import not_on_windows, not_under_wine

pytestmark = pytest.mark.usefixtures("short_secret_chain")

Covey = Callable[..., "Outcome"]


class Outcome:
    """The result of a command."""

    def __init__(self, status: int, output: str, errors: str) -> None:
        self.status = status
        self.output = output
        self.errors = errors

    @property
    def fields(self) -> dict[str, Any]:
        """Its output, parsed as JSON."""
        found: dict[str, Any] = json.loads(self.output)
        return found


@pytest.fixture
def covey(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Covey:
    """Run covey in a temporary working directory and home."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setattr("covey.tools.passphrases._TERMINAL", str(tmp_path / "no terminal"))

    def call(*arguments: str, status: int = 0) -> Outcome:
        found = run(arguments)
        output, errors = capsys.readouterr()
        assert found == status, errors
        return Outcome(found, output, errors)

    return call


@pytest.fixture
def lab(covey: Covey, tmp_path: Path) -> Path:
    """Create the authority of the mesh `lab`, and return its folder."""
    covey("authority", "new", "lab", "--no-passphrase")
    return tmp_path / "lab.authority"


def join(covey: Covey, name: str, *options: str) -> Outcome:
    covey("join", "request", "--dir", name, "--name", name)
    return covey("join", "approve", f"{name}/request", "--yes", "--json", *options)


@not_on_windows("Windows has no permission bits")
def test_two_commands_make_a_member(covey: Covey, lab: Path) -> None:
    asked = covey("join", "request", "--mesh", "lab", "--name", "kitchen", "--json").fields
    assert asked["request"].endswith("config/covey/lab/request")
    options = ["--role", "sensor", "--valid", "90d", "--publish", "temp/**", "--group", "", "--call", "heat"]
    approved = covey("join", "approve", asked["request"], "--yes", *options)
    assert asked["words"] in approved.errors
    assert asked["fingerprint"] in approved.errors
    member = Authority(os.path.dirname(asked["request"]))
    certificate = member.papers.membership.certificate
    assert (member.mesh, certificate.name, certificate.roles) == ("lab", "kitchen", ("sensor",))
    permissions = certificate.permissions
    assert permissions.publish.given == ("temp/**",)
    assert permissions.subscribe.is_everything
    assert permissions.groups.given == ()
    assert permissions.call.given == ("heat",)
    assert 89 < (certificate.not_after - certificate.not_before) / 86_400 < 91
    for file, mode in (("key_secret", 0o600), ("", 0o700)):
        found = os.stat(os.path.join(member.directory, file)).st_mode
        assert stat.S_IMODE(found) == mode


@pytest.mark.integration
def test_unlimited_permissions_are_reported(covey: Covey, lab: Path) -> None:
    covey("join", "request", "--dir", "m", "--name", "m")
    notice = covey("join", "approve", "m/request", "--yes", "--valid", "90d").errors
    assert "m may do everything until 20" in notice
    assert "approve it again with --publish, --subscribe, --group, --service, --call, --whisper or" in notice
    options = [word for name in ("publish", "subscribe", "group", "service") for word in (f"--{name}", "x")]
    notice = covey("join", "approve", "m/request", "--yes", *options).errors
    assert "m may call, whisper without limits" in notice
    notice = covey(
        "join", "approve", "m/request", "--yes", *options, "--call", "", "--whisper", "cellar"
    ).errors
    assert "without limits" not in notice
    assert Authority("m").papers.membership.certificate.permissions.whisper.given == ("cellar",)


@pytest.mark.integration
def test_removing_a_role_withdraws_the_previous_certificate(covey: Covey, lab: Path) -> None:
    join(covey, "m", "--role", "admin", "--role", "sensor")
    for options, withdrawn in (
        (("--role", "sensor", "--role", "admin", "--role", "more"), False),
        (("--role", "sensor"), True),
    ):
        approved = covey("join", "approve", "m/request", "--yes", *options)
        assert ("is withdrawn" in approved.errors) is withdrawn


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["member", "guest"])
def test_a_key_is_never_certified_under_a_second_name(covey: Covey, lab: Path, kind: str) -> None:
    covey("join", "request", "--dir", "m")
    command = (
        ("join", "approve", "m/request", "--yes") if kind == "member" else ("authority", "admit", "m/key")
    )
    covey(*command, "--name", "original")
    errors = covey(*command, "--name", "clone", status=2).errors
    assert "--name original" in errors
    assert ("covey join request --new-keys --mesh lab" if kind == "member" else "covey keys new") in errors
    issuer = Issuer.load(lab, None)
    assert [member.name for member in issuer.members()] == ["original"]
    assert not issuer.revocations().revoked


@pytest.mark.integration
def test_only_the_first_membership_needs_a_restart(covey: Covey, lab: Path) -> None:
    covey("join", "request", "--dir", "m")
    for is_first in (True, False):
        covey("join", "approve", "m/request", "--yes", "-o", "answer")
        assert ("restart" in covey("join", "accept", "answer", "--dir", "m").errors) is is_first


def test_a_membership_travels_as_text(covey: Covey, lab: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    text = covey("join", "request", "--dir", "m", "--name", "m").output
    Path("mail").write_text(f"Hello,\n\n{text}\nGreetings")
    covey("join", "approve", "mail", "--yes", "-o", "answer")
    accepted = covey("join", "accept", "answer", "--dir", "m", "--json").fields
    assert accepted["name"] == "m"
    assert accepted["authority"] == Issuer.load(lab, None).fingerprint.words
    assert Authority("m").name == "m"


def test_documents_that_powershell_redirected_are_read(
    covey: Covey, lab: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = covey("join", "request", "--dir", "m", "--name", "m").output
    Path("request").write_bytes(text.replace("\n", "\r\n").encode("utf-16"))
    covey("join", "approve", "request", "--yes")
    encoded = Path("membership").read_text().encode("utf-16")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(encoded)))
    assert covey("join", "accept", "-", "--dir", "m", "--json").fields["name"] == "m"
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"\xff\x00")))
    assert "standard input: not a text file" in covey("join", "accept", "-", "--dir", "m", status=2).errors


def test_the_fingerprint_is_not_printed_with_the_request(covey: Covey) -> None:
    asked = covey("join", "request", "--dir", "m")
    assert "words" in asked.errors
    assert asked.output.startswith("-----BEGIN COVEY JOIN REQUEST")


@pytest.mark.integration
def test_narrower_permissions_withdraw_the_previous_certificate(covey: Covey, lab: Path) -> None:
    join(covey, "m", "--publish", "a", "--publish", "b")
    for options, withdrawn in (
        (("--publish", "b", "--publish", "a"), 0),
        (("--publish", "a", "--group", "g"), 1),
        ((), 1),
    ):
        approved = covey("join", "approve", "m/request", "--yes", *options)
        assert ("previous certificate had more permissions" in approved.errors) is (
            options[2:3] == ("--group",)
        )
        assert Issuer.load(lab, None).revocations().number == withdrawn


@pytest.mark.integration
def test_approving_reports_a_member_with_the_same_name(covey: Covey, lab: Path) -> None:
    join(covey, "m")
    former = covey("authority", "list", "--json").fields["fingerprint"]
    covey("join", "request", "--dir", "m", "--name", "m", "--new-keys")
    hint = f"covey authority revoke '{former}'"
    assert hint in covey("join", "approve", "m/request", "--yes").errors
    covey("authority", "revoke", former)
    assert hint not in covey("join", "approve", "m/request", "--yes").errors


def test_renewing_keeps_the_permissions(covey: Covey, lab: Path) -> None:
    join(covey, "m", "--publish", "t", "--valid", "30m")
    before = Authority("m").papers.membership.certificate
    covey("authority", "renew", "m", "--valid", "1y", "-o", "m/membership")
    after = Authority("m").papers.membership.certificate
    assert after.permissions == before.permissions
    assert after.not_after > before.not_after + 300 * 86_400
    assert after.serial != before.serial


@pytest.mark.integration
def test_an_older_membership_does_not_replace_a_newer_one(covey: Covey, lab: Path) -> None:
    join(covey, "m")
    os.rename("m/membership", "first")
    join(covey, "m", "--valid", "90d")
    present = Path("m/membership").read_text()
    os.rename("m/membership", "second")
    covey("join", "accept", "first", "--dir", "m")
    covey("join", "accept", "second", "--dir", "m")
    assert (
        "first is older than m/membership" in covey("join", "accept", "first", "--dir", "m", status=2).errors
    )
    assert Path("m/membership").read_text() == present


@pytest.mark.promise("documents")
def test_a_machine_does_not_change_its_authority_by_accepting(covey: Covey, lab: Path) -> None:
    """Public keys are not secret: anyone can create an authority with the same name and certify them."""
    join(covey, "m")
    os.rename("m/membership", "good")
    covey("join", "accept", "good", "--dir", "m")
    covey("authority", "new", "lab", "--no-passphrase", "--dir", "evil")
    covey("join", "approve", "m/request", "--yes", "--authority", "evil", "-o", "bad")
    refused = covey("join", "accept", "bad", "--dir", "m", status=2)
    assert Issuer.load("evil", None).fingerprint.words in refused.errors
    assert Path("m/membership").read_text() == Path("good").read_text()
    os.unlink("m/membership")  # as the message suggests
    covey("join", "accept", "bad", "--dir", "m")


@pytest.mark.integration
def test_a_stale_revocation_list_is_reported_and_not_stored(covey: Covey, lab: Path) -> None:
    for name in ("m", "lost", "stolen"):
        join(covey, name)
    shutil.copytree(lab, "backup")
    covey("authority", "revoke", "lost", "--through", "m", "--authority", str(lab))
    present = Path("m/revocations").read_text()
    refused = covey("authority", "revoke", "stolen", "--through", "m", "--authority", "backup", status=2)
    assert "list 1 would be ignored: m/revocations is list 1" in refused.errors
    assert Path("m/revocations").read_text() == present
    assert "covey authority merge m/revocations" in refused.errors
    covey("authority", "merge", "m/revocations", "--authority", "backup")
    covey("authority", "revoke", "stolen", "--through", "m", "--authority", "backup")
    assert len(Authority("m").papers.revocations.revoked) == 2


@pytest.mark.integration
def test_the_authority_rotates_its_key_without_new_memberships(covey: Covey, lab: Path) -> None:
    for name in ("m", "n"):
        join(covey, name)
    first = Authority("m").papers.authority
    covey("authority", "rotate")
    covey("authority", "revoke", "n", "--through", "m")
    papers = Authority("m").papers
    assert papers.authority == Issuer.load(lab, None).public_key != first
    assert (papers.revocations.number, len(papers.revocations.revoked)) == (2, 1)
    assert papers.membership.authority == first
    join(covey, "o")
    assert Authority("o").papers.membership.authority == papers.authority
    os.rename("o/membership", "answer")
    covey("join", "accept", "answer", "--dir", "o")
    assert Authority("o").papers.rotation is not None
    assert (
        AuthorityTrust(Authority("o"), "lab").verdict(
            Authority("m").keys.public_bytes, {CERTIFICATE_PROPERTY: papers.membership.certificate.encode()}
        )
        == ""
    )


@pytest.mark.promise("key-files")
@not_on_windows("Windows has no permission bits")
def test_a_membership_that_others_can_change_is_refused(covey: Covey, lab: Path) -> None:
    join(covey, "m")
    os.chmod("m/membership", 0o666)
    assert "chmod go-w m/membership" in covey("agent", "--authority", "m", status=2).errors


@pytest.mark.promise("documents")
@pytest.mark.integration
def test_a_membership_of_another_authority_is_refused(covey: Covey, lab: Path) -> None:
    join(covey, "m")
    assert Authority("m").mesh == "lab"
    covey("authority", "new", "lab", "--no-passphrase", "--dir", "new")
    covey("join", "approve", "m/request", "--yes", "--authority", "new")
    refused = covey("agent", "--authority", "m", status=2).errors
    assert Issuer.load("new", None).fingerprint.words in refused
    assert "covey join accept m/membership --dir m" in refused
    covey("join", "accept", "m/membership", "--dir", "m")
    assert Authority("m").papers.membership.authority == Issuer.load("new", None).public_key


@pytest.mark.integration
def test_a_copy_that_was_changed_separately_is_reported_and_merged(covey: Covey, lab: Path) -> None:
    for name in ("m", "lost", "stolen"):
        join(covey, name)
    shutil.copytree(lab, "copy")
    assert "separately" not in covey("authority", "revoke", "lost", "--authority", "copy").errors
    notice = covey("authority", "revoke", "stolen", "--authority", str(lab)).errors
    copy = Path("copy").absolute()
    assert f"{copy} is a copy of this authority, and was changed separately" in notice
    merged = covey("authority", "merge", str(copy), "--authority", str(lab), "--json").fields
    assert merged["number"] == 2
    assert "changed separately" not in covey("authority", "list", "--authority", str(lab)).errors
    states = [line.split("\t")[1] for line in covey("authority", "list").output.splitlines()]
    assert states == ["revoked", "valid", "revoked"]


@pytest.mark.integration
def test_the_log_shows_actions_and_detects_tampering(covey: Covey, lab: Path) -> None:
    join(covey, "m")
    covey("authority", "revoke", "m")
    covey("authority", "confirm")
    lines = [line.split("\t", 1)[1] for line in covey("authority", "log").output.splitlines()]
    assert lines == ["began\t\tlist 0", "approved\tm\tlist 0", "revoked\tm\tlist 1", "confirmed\t\tlist 2"]
    journal = lab / "journal"
    journal.write_text(journal.read_text().replace('"m"', '"n"', 1))
    assert "was changed" in covey("authority", "log", status=1).errors


def test_errors_are_reported_before_and_during_the_passphrase_prompt(
    covey: Covey, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "without quotes" in covey("authority", "new", 'a"b', "--passphrase-fd", "999", status=2).errors
    assert (
        "bad file descriptor" in covey("authority", "new", "lab", "--passphrase-fd", "999", status=2).errors
    )

    def prompt(*_: object, **__: object) -> str:
        return b"p\xe4ss".decode()  # as sent by a terminal that does not use UTF-8

    monkeypatch.setattr("click.prompt", prompt)
    monkeypatch.setattr("sys.stdin.isatty", lambda: True, raising=False)
    refused = covey("authority", "new", "lab", status=2)
    assert "this terminal does not send UTF-8" in refused.errors


@pytest.mark.integration
def test_revocation_is_permanent_and_reported(covey: Covey, lab: Path) -> None:
    join(covey, "m")
    join(covey, "n")
    done = covey("authority", "revoke", "m", "--through", "n", "--json").fields
    assert (done["revoked"], done["number"]) == (["m"], 1)
    assert Authority("n").papers.revocations.number == 1
    states = [json.loads(line)["state"] for line in covey("authority", "list", "--json").output.splitlines()]
    assert states == ["revoked", "valid"]
    assert "revoked" in covey("join", "approve", "m/request", "--yes", status=2).errors
    covey("join", "request", "--dir", "m", "--name", "m", "--new-keys")
    covey("join", "approve", "m/request", "--yes")
    assert Authority("m").name == "m"


def test_nobody_is_revoked_if_the_list_cannot_be_distributed(covey: Covey, lab: Path) -> None:
    join(covey, "m")
    for place in ("nowhere", "lab.authority"):
        refused = covey("authority", "revoke", "m", "--through", place, status=2).errors
        assert f"{place} is not a member's folder; no member was revoked" in refused
    assert covey("authority", "list", "--json").fields["state"] == "valid"


def test_members_are_found_by_fingerprint_too(covey: Covey, lab: Path) -> None:
    digits = join(covey, "m").fields["fingerprint"]
    assert covey("authority", "revoke", digits, "--json").fields["revoked"] == ["m"]


@pytest.mark.integration
def test_locked_keys_prompt_for_their_passphrase(covey: Covey, lab: Path) -> None:
    secret = Path("passphrase")
    secret.write_text("correct horse\n")
    secret.chmod(0o600)
    covey("join", "request", "--dir", "m", "--name", "m", "--passphrase-file", "passphrase")
    covey("join", "approve", "m/request", "--yes")
    refused = covey("peers", "--authority", "m", "--wait", "0", "--interface", "lo", status=2)
    assert "no terminal to ask" in refused.errors
    secret.write_text("wrong\n")
    wrong = covey("peers", "--authority", "m", "--passphrase-file", "passphrase", status=2)
    assert "does not open m/key_secret" in wrong.errors


@pytest.mark.integration
def test_keys_are_never_left_unlocked_silently(covey: Covey, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("passphrase").write_text("correct horse")
    Path("passphrase").chmod(0o600)
    request = ("join", "request", "--dir", "m")
    covey(*request)
    for options in (["--passphrase"], ["--passphrase-file", "passphrase"]):
        assert "--new-keys --passphrase" in covey(*request, *options, status=2).errors
    with monkeypatch.context() as patched:
        patched.setenv("COVEY_PASSPHRASE_FILE", "passphrase")
        covey(*request)
    covey(*request, "--new-keys", "--passphrase-file", "passphrase")
    assert "New passphrase" in covey(*request, "--new-keys", status=2).errors
    assert covey("keys", "show", "m/key", "--json").fields["protection"] == "passphrase"


@pytest.mark.integration
def test_the_doctor_reads_a_piped_passphrase_once(
    covey: Covey, lab: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def piped() -> tuple[str, str]:
        reader, writer = os.pipe()
        os.write(writer, b"correct horse\n")
        os.close(writer)
        cleanup.callback(os.close, reader)
        return "--passphrase-fd", str(reader)

    async def examine(options: MeshOptions, *_: object) -> list[object]:
        await asyncio.to_thread(options.node_arguments)
        return []

    caplog.set_level("WARNING", "covey")  # This restores the level, which the doctor raises.
    monkeypatch.setattr("covey.tools.commands.doctor._examine", examine)
    monkeypatch.setattr("covey.tools.doctor.resolver.check_resolver", AsyncMock(return_value=[]))
    with ExitStack() as cleanup:
        covey("join", "request", "--dir", "m", *piped())
        covey("join", "approve", "m/request", "--yes")
        assert "no problem was found" in covey("doctor", "--authority", "m", *piped()).output


def test_a_members_secret_can_be_kept_in_the_os_key_store(
    covey: Covey, lab: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store: dict[str, str] = {}
    keyring = SimpleNamespace(
        set_password=lambda _service, name, secret: store.update({name: secret}),
        get_password=lambda _service, name: store.get(name),
        delete_password=lambda _service, name: store.pop(name),
    )
    monkeypatch.setattr("covey.security.os_key_store._keyring", lambda: keyring)
    covey("join", "request", "--dir", "m", "--name", "m", "--keyring")
    covey("join", "approve", "m/request", "--yes")
    (secret,) = store.values()
    assert secret == Authority("m").keys.secret
    assert secret not in Path("m/key_secret").read_text()
    covey("join", "request", "--dir", "m", "--new-keys")
    assert list(store.values()) not in ([], [secret])
    assert len(store) == 1


@pytest.mark.promise("passphrase")
@pytest.mark.integration
def test_keys_are_never_locked_silently(covey: Covey, lab: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The passphrase in the environment may be meant for the authority alone."""
    Path("passphrase").write_text("correct horse")
    Path("passphrase").chmod(0o600)
    monkeypatch.setenv("COVEY_PASSPHRASE_FILE", "passphrase")
    monkeypatch.setattr(
        "covey.security.os_key_store._keyring", lambda: SimpleNamespace(set_password=lambda *_: None)
    )
    notice = "is locked with the passphrase from passphrase: anything that uses these keys needs it"
    assert f"m/key {notice}" in covey("join", "request", "--dir", "m").errors
    assert notice not in covey("join", "request", "--dir", "m").errors  # which has its keys already
    assert f"k {notice}" in covey("keys", "new", "k").errors
    assert f"other.authority {notice}" in covey("authority", "new", "other").errors
    for arguments in (("join", "request", "--dir", "n"), ("keys", "new", "l")):
        # the command line overrides the environment
        assert notice not in covey(*arguments, "--keyring").errors
    covey("authority", "new", "open", "--no-passphrase")
    monkeypatch.delenv("COVEY_PASSPHRASE_FILE")
    assert Issuer.load("open.authority", None).mesh == "open"


def test_an_authority_refuses_a_weak_passphrase(covey: Covey) -> None:
    secret = Path("passphrase")
    for passphrase in ("a", "aaaaaaaaaaaa"):
        secret.write_text(passphrase)
        secret.chmod(0o600)
        refused = covey("authority", "new", "lab", "--passphrase-file", "passphrase", status=2).errors
        assert "too easy to guess" in refused
    assert not Path("lab.authority").exists()


@not_under_wine("Wine reports another error than Windows for listing a file")
def test_mistakes_are_one_line_with_the_remedy(covey: Covey, lab: Path) -> None:
    join(covey, "m")
    Path("noise").write_text("no paper\n")
    covey("join", "request", "--dir", "other")
    for words, hint in (
        (("join", "approve", "m/request"), "--yes"),
        (("join", "approve", "missing", "--yes"), "no such file"),
        (("join", "approve", "noise", "--yes"), "COVEY JOIN REQUEST"),
        (("join", "approve", "m/membership", "--yes"), "not a COVEY JOIN REQUEST"),
        (("join", "approve", "m/request", "--yes", "--valid", "soon"), "90d"),
        (("join", "approve", "m/request", "--authority", "nowhere"), "covey authority new"),
        (("authority", "list", "--authority", "nowhere"), "covey authority new"),
        (("join", "accept", "m/membership", "--dir", "other"), "for different keys than"),
        (("join", "accept", "m/request", "--dir", "m"), "not a COVEY MEMBERSHIP"),
        (("join", "accept", "m/membership", "--dir", "none"), "covey join request --mesh lab"),
        (("join", "request", "--mesh", ".."), "cannot be the name of a folder"),
        (("keys", "list", "noise"), "ot a directory"),
        (("authority", "new", "lab", "--no-passphrase"), "not overwritten"),
        (("authority", "new", "home"), "--passphrase-file"),
        (("authority", "revoke", "nobody"), "authority list"),
        (("authority", "renew", "nobody"), "authority list"),
        (("authority", "publish", "lab.authority/revocations"), "--authority DIR"),
        (("agent", "--authority", "other"), "approve"),
        (("agent", "--authority", "missing"), "missing"),
        (("agent", "--authority", "m/membership"), "pass its folder instead: m"),
        (("agent", "--authority", "lab.authority"), "the authority's folder"),
        (("agent", "--authority", "m", "--mesh", "home"), "membership of 'lab'"),
        (("agent", "--authority", "m", "--pinned", "x"), "give one"),
        (("agent", "--pinned", "x"), "--keys FILE"),
        (("agent", "--keys", "m/key"), "--pinned DIR"),
        (("agent", "--pinned", "missing", "--keys", "m/key"), "directory of certificates"),
        (("agent", "--trust", "secret"), "--secret-file FILE"),
    ):
        done = covey(*words, status=2)
        assert done.errors.count("\n") == done.errors.count("request from") * 3 + 1, (words, done.errors)
        assert hint in done.errors, (words, done.errors)
        assert "Traceback" not in done.errors


def test_the_authority_is_located_before_the_fingerprint_prompt(covey: Covey) -> None:
    covey("join", "request", "--dir", "m")
    refused = covey("join", "approve", "m/request", "--yes", status=2)
    assert refused.errors.startswith("covey: which authority?")


@not_on_windows("it expects the quotes and paths of a POSIX shell")
def test_a_permission_that_looks_like_a_prefix_gets_a_warning(covey: Covey, lab: Path) -> None:
    covey("join", "request", "--dir", "m", "--name", "m")
    notice = covey(
        "join", "approve", "m/request", "--yes", "--publish", "temp/", "--subscribe", "temp/**"
    ).errors
    assert "'temp/' permits only this exact name; to permit everything below it: 'temp/**'" in notice
    assert notice.count("permits only") == 1


@not_on_windows("it expects the quotes and paths of a POSIX shell")
def test_a_membership_for_previous_keys_gets_advice(covey: Covey, lab: Path) -> None:
    join(covey, "m")
    covey("join", "request", "--dir", "m", "--new-keys")
    refused = covey("agent", "--authority", "m", status=2).errors
    assert "have m/request approved, then: covey join accept" in refused


def test_only_an_expired_guest_is_refused_in_a_way_that_lets_libzmq_retry(covey: Covey, lab: Path) -> None:
    def status(name: str) -> int:
        trust = AuthorityTrust(Authority("m"), "lab", lambda: time.time() + 2 * 86_400)
        return trust(AuthenticationRequest("CURVE", (load_public_key(name),), {})).status

    join(covey, "m")
    covey("keys", "new", "unknown")
    covey("keys", "new", "reader")
    covey("authority", "admit", "reader", "--name", "reader", "--valid", "1d", "-o", "m/reader.guest")
    assert (status("reader"), status("unknown")) == (300, 400)
    covey("authority", "revoke", "reader", "--through", "m")
    assert status("reader") == 400


def test_several_authorities_are_told_apart(covey: Covey, lab: Path) -> None:
    covey("authority", "new", "home", "--no-passphrase")
    assert "home.authority, lab.authority" in covey("authority", "list", status=2).errors
    assert covey("authority", "list", "--authority", "home.authority").output == ""


@pytest.mark.integration
def test_a_program_with_libzmq_is_certified_by_its_public_key_and_revoked_by_name(
    covey: Covey, lab: Path, tmp_path: Path
) -> None:
    join(covey, "m")
    covey("join", "accept", "m/membership", "--dir", "m")
    covey("keys", "new", "reader", "--json")
    done = covey(
        "authority", "admit", "reader", "--name", "reader", "--subscribe", "temp/**", "--json"
    ).fields
    assert (done["certificate"], done["permissions"]["subscribe"]) == ("reader.guest", ["temp/**"])
    os.rename("reader.guest", "m/reader.guest")
    trust = AuthorityTrust(Authority("m"), "lab")
    key = load_public_key("reader")
    assert trust.verdict(key, {}) == ""
    assert trust.permissions_of(key).subscribe.given == ("temp/**",)
    assert covey("authority", "revoke", "reader", "--through", "m", "--json").fields["revoked"] == ["reader"]
    assert "a revoked key" in AuthorityTrust(Authority("m"), "lab").verdict(key, {})
    assert "no such file" in covey("authority", "admit", "nothing", "--name", "n", status=2).errors


def test_an_invalid_guest_certificate_admits_nobody_and_is_reported(
    covey: Covey, lab: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    join(covey, "m")
    covey("join", "accept", "m/membership", "--dir", "m")
    Path("m/odd.guest").write_text("garbage")
    covey("authority", "new", "other", "--no-passphrase", "--dir", "foreign")
    covey("keys", "new", "reader")
    covey("authority", "admit", "reader", "--name", "r", "--authority", "foreign", "-o", "m/foreign.guest")
    trust = AuthorityTrust(Authority("m"), "lab")
    assert trust.verdict(load_public_key("reader"), {}) == "no certificate"
    assert "odd.guest contains a certificate that cannot be read" in caplog.text
    assert "foreign.guest contains a certificate that this authority did not sign" in caplog.text


@pytest.mark.integration
def test_a_certificate_is_renewed_after_a_key_rotation(covey: Covey, lab: Path) -> None:
    join(covey, "m")
    shutil.copytree(lab, "stolen")
    covey("authority", "rotate")
    covey("authority", "renew", "m", "-o", "fresh")
    covey("join", "accept", "fresh", "--dir", "m")
    assert Authority("m").papers.membership.authority == Issuer.load(lab, None).public_key
    covey("authority", "renew", "m", "-o", "forged", "--valid", "900d", "--authority", "stolen")
    refused = covey("join", "accept", "forged", "--dir", "m", status=2).errors
    assert "signed with a key that the authority has replaced; nothing was changed" in refused
    assert Path("m/membership").read_text() == Path("fresh").read_text()


@pytest.mark.promise("authority-key")
@pytest.mark.integration
def test_only_lists_that_a_members_authority_signed_reach_its_folder(covey: Covey, lab: Path) -> None:
    for name in ("m", "n"):
        join(covey, name)
    shutil.copytree(lab, "stolen")
    covey("authority", "new", "lab", "--no-passphrase", "--dir", "other")
    covey("authority", "rotate")
    covey("authority", "confirm")
    covey("authority", "confirm", "--authority", "other")
    refused = covey("authority", "publish", "other/revocations", "--authority", "m", status=2).errors
    assert "a list that this authority did not sign" in refused
    save_revocation_list(
        Issuer.load(lab, None).revocations().encode(), "m", Issuer.load(lab, None).rotation_data
    )
    for _ in range(4):
        covey("authority", "confirm", "--authority", "stolen")
    refused = covey("authority", "revoke", "n", "--through", "m", "--authority", "stolen", status=2).errors
    assert "signed with a key that the authority has replaced" in refused
    assert Authority("m").papers.revocations == Issuer.load(lab, None).revocations()
    # It is also refused if it is copied there by hand, with the public proof of the new key.
    forged = Path("stolen/revocations").read_text() + Path(lab, "rotation").read_text()
    Path("m/revocations").write_text(forged)
    assert Authority("m").papers.revocations.revoked == frozenset()


@pytest.mark.promise("warnings")
def test_members_whose_certificates_expire_soon_are_flagged(
    covey: Covey, lab: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    join(covey, "m", "--valid", "100d")
    join(covey, "n", "--valid", "400d")
    assert covey("authority", "list").errors == ""
    assert "expiring soon: m (20" in covey("authority", "list", "--soon", "101d").errors
    later = time.time() + 91 * 86_400
    monkeypatch.setattr("time.time", lambda: later)
    listed = covey("authority", "list", "--json")
    assert [json.loads(line)["ends_soon"] for line in listed.output.splitlines()] == [True, False]
    assert "covey authority renew NAME" in listed.errors
    assert "n (" not in listed.errors


def test_the_authority_admits_an_mqtt_client_by_a_password(covey: Covey, lab: Path) -> None:
    from covey.mqtt.sessions.access import key_of

    fields = covey("authority", "admit", "--mqtt", "lamp", "--publish", "lamp/**", "--json").fields
    assert (fields["name"], fields["permissions"]["publish"]) == ("lamp", ["lamp/**"])
    assert len(fields["password"]) == 24
    assert len(key_of(fields["password"].encode())) == 32
    covey("authority", "admit", status=2)
