"""A member's state across restarts and clock changes."""

import asyncio
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from covey.errors import OptionError
from covey.mesh.peer import Timings
from covey.mesh.trust.authority import AuthorityTrust
from covey.security.member_files import system_store
from covey.security.trust.authority import MEMBERSHIP_FILE, Authority, remember_authority
from covey.security.trust.issuer import Issuer
from covey.security.trust.key_noise import CERTIFICATE_PROPERTY
from covey.security.trust.membership import MEMBERSHIP_TITLE
from covey.security.trust.signing import enarmor
from covey.system.own_folders import STATE_VARIABLE
from tests.mesh.key_helpers import CertificateAuthority
from tests.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("short_secret_chain")]

DAY = 86_400


@pytest.fixture
def ca(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


async def run_until(
    trust: AuthorityTrust, condition: Callable[[list[bytes]], object], **seconds: float
) -> None:
    """Run a member's watcher briefly, and until the keys that it has expelled satisfy a condition."""
    expelled: list[bytes] = []
    listener = Mock(expel=lambda key, _reason: expelled.append(key))
    task = asyncio.create_task(trust.watch(listener, Timings(**seconds)))
    await asyncio.sleep(0.1)
    await until(lambda: condition(expelled))
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


@pytest.mark.parametrize("case", ["heard now", "heard before", "older", "another authority"])
async def test_root_also_saves_the_list_for_the_machine(ca, tmp_path, monkeypatch, case):
    monkeypatch.setattr("covey.mesh.trust.authority.own_uid", lambda: 0)
    admin, stolen = ca.member("admin"), ca.member("stolen")
    issuer = CertificateAuthority(tmp_path / "other") if case == "another authority" else ca
    machine = shutil.copytree(issuer.member("machine").directory, system_store().folder("lab"))
    news = ca.revoke(stolen)
    if case == "older":
        Authority(machine).save_revocations(ca.revoke(ca.member("lost")))
    if case == "heard before":
        admin.save_revocations(news)
    before = Authority(machine).papers.revocations.encode()

    trust = AuthorityTrust(Authority(admin.directory), "lab")
    trust.apply_list(news)
    await run_until(trust, lambda _: True)
    assert Authority(machine).papers.revocations.encode() == (news if "heard" in case else before)


@pytest.mark.promise("revocation")
async def test_a_revocation_is_remembered_though_the_folder_is_read_only(
    ca: CertificateAuthority, mount_read_only: Callable[[str], None], caplog: pytest.LogCaptureFixture
) -> None:
    robot, stolen = ca.member("robot"), ca.member("stolen")
    news = ca.revoke(stolen)
    mount_read_only(robot.directory)
    trust = AuthorityTrust(robot, "lab")
    assert trust.apply_list(news)

    def is_remembered(_: object) -> bool:
        again = AuthorityTrust(Authority(robot.directory), "lab")
        return "a revoked key" in again.verdict(stolen.keys.public_bytes, {})

    await run_until(trust, is_remembered)
    assert caplog.text == ""


async def test_unwritable_state_is_reported(
    ca: CertificateAuthority,
    mount_read_only: Callable[[str], None],
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    robot = ca.member("robot")
    news = ca.revoke(ca.member("stolen"))
    mount_read_only(robot.directory)
    monkeypatch.setenv(STATE_VARIABLE, robot.directory)
    trust = AuthorityTrust(robot, "lab")
    assert trust.apply_list(news)
    await run_until(trust, lambda _: f"set {STATE_VARIABLE} to a writable folder" in caplog.text)


def test_an_older_list_does_not_overwrite_a_newer_one(ca: CertificateAuthority) -> None:
    robot = ca.member("robot")
    older, newer = (ca.revoke(ca.member(name)) for name in ("one", "two"))
    robot.save_revocations(newer)
    robot.save_revocations(older)
    assert robot.read().revocations.number == 2


async def test_a_running_node_leaves_the_membership_of_a_new_authority_alone(ca, tmp_path, caplog):
    robot = ca.member("robot")
    trust = AuthorityTrust(robot, "lab")
    other = CertificateAuthority(tmp_path / "other")
    certificate = replace(trust.certificate, signature=b"")
    folder = Path(robot.directory)
    (folder / MEMBERSHIP_FILE).write_text(enarmor(MEMBERSHIP_TITLE, other.issuer.issue(certificate)))
    remember_authority(robot.directory, other.issuer.public_key)

    assert trust.apply_list(ca.revoke(ca.member("stolen")))
    await run_until(trust, lambda _: "restart the node" in caplog.text)
    assert Authority(folder).papers.revocations.is_issued_by(other.issuer.public_key)
    assert "covey authority merge" not in caplog.text


def test_a_list_of_an_old_key_never_replaces_one_of_the_new_key(ca: CertificateAuthority) -> None:
    robot = ca.member("robot")
    for _ in range(3):
        former = ca.issuer.confirm(int(time.time()))
    forged = replace(former, number=999).signed(ca.issuer._signer)
    newest = ca.issuer.rotate(None, int(time.time()))
    robot.save_revocations(newest.encode(), ca.issuer.rotation_data)
    robot.save_revocations(forged.encode())
    assert robot.read().revocations == newest


@pytest.mark.promise("expiry")
async def test_setting_the_clock_back_does_not_revive_expired_certificates(ca: CertificateAuthority) -> None:
    """The authority signed a document after the certificate had expired, which proves that the time has passed."""
    robot, guest = ca.member("robot"), ca.member("guest", seconds=60)
    shown = {CERTIFICATE_PROPERTY: guest.papers.membership.certificate.encode()}
    clock = [time.time()]
    trust = AuthorityTrust(robot, "lab", lambda: clock[0])
    assert trust.verdict(guest.keys.public_bytes, shown) == ""
    ca.issuer.confirm(int(time.time()) + 120)
    assert trust.apply_list(ca.issuer.revocations().encode())
    for now in (clock[0], clock[0] - 365 * DAY):
        clock[0] = now
        assert "expired" in trust.verdict(guest.keys.public_bytes, shown)
        assert not trust.admits(guest.keys.public_bytes)
    after_restart = AuthorityTrust(Authority(robot.directory), "lab", lambda: clock[0])
    assert after_restart.apply_list(ca.issuer.revocations().encode())
    assert "expired" in after_restart.verdict(guest.keys.public_bytes, shown)


def test_a_machine_without_a_clock_uses_the_signed_time(
    ca: CertificateAuthority, caplog: pytest.LogCaptureFixture
) -> None:
    trust = AuthorityTrust(ca.member("robot"), "lab", lambda: 1000.0)
    assert trust.certificate_problem() == ""
    assert "clock is behind" in caplog.text


@pytest.mark.promise("expiry")
async def test_a_forward_clock_jump_expels_and_a_correction_readmits(ca: CertificateAuthority) -> None:
    robot, other = ca.member("robot", seconds=10 * DAY), ca.member("other", seconds=3600)
    clock = [time.time()]
    trust = AuthorityTrust(robot, "lab", lambda: clock[0])
    shown = {CERTIFICATE_PROPERTY: other.papers.membership.certificate.encode()}
    assert trust.verdict(other.keys.public_bytes, shown) == ""
    clock[0] += DAY
    await run_until(trust, lambda expelled: expelled == [other.keys.public_bytes], certificate_check=0.02)
    clock[0] -= DAY
    assert trust.verdict(other.keys.public_bytes, shown) == ""


@pytest.mark.promise("revocation")
async def test_an_old_revocation_list_is_reported_once(
    ca: CertificateAuthority, caplog: pytest.LogCaptureFixture
) -> None:
    robot = ca.member("robot", seconds=365 * DAY)
    trust = AuthorityTrust(robot, "lab", lambda: time.time() + 100 * DAY)
    for _ in range(2):
        await run_until(trust, lambda _: "covey authority confirm" in caplog.text)
    assert caplog.text.count("covey authority confirm") == 1
    assert trust.apply_list(ca.issuer.confirm(int(time.time()) + 99 * DAY).encode())
    await run_until(trust, lambda _: True)
    assert caplog.text.count("covey authority confirm") == 1


async def test_announcements_are_sealed_for_the_current_list_despite_a_later_stolen_one(
    ca: CertificateAuthority,
) -> None:
    trust = AuthorityTrust(ca.member("robot"), "lab")
    shutil.copytree(ca.issuer.folder, ca.folder / "stolen")
    stolen = Issuer.load(ca.folder / "stolen", None)
    for _ in range(5):
        stolen.confirm(int(time.time()))
    assert trust.apply_list(stolen.revocations().encode())
    await run_until(trust, lambda _: trust._epochs.sealing_number == 5, new_secret=0.0)
    assert trust.apply_list(ca.issuer.rotate(None, int(time.time())).encode(), ca.issuer.rotation_data)
    await run_until(trust, lambda _: trust._epochs.sealing_number == 1, new_secret=0.0)


@pytest.mark.promise("warnings")
async def test_a_certificate_that_expires_soon_is_reported_once(
    ca: CertificateAuthority, caplog: pytest.LogCaptureFixture
) -> None:
    clock = [time.time()]
    trust = AuthorityTrust(ca.member("robot", seconds=100 * DAY), "lab", lambda: clock[0])
    clock[0] += 89 * DAY
    await run_until(trust, lambda _: True)
    assert "expires at" not in caplog.text
    clock[0] += 2 * DAY
    for _ in range(2):
        await run_until(trust, lambda _: "covey authority renew robot" in caplog.text)
    assert caplog.text.count("this node's certificate expires at") == 1


def test_an_expired_certificate_is_reported_with_the_current_time(ca: CertificateAuthority) -> None:
    """The current time is shown because this machine's clock may be wrong."""
    trust = AuthorityTrust(ca.member("robot", seconds=DAY), "lab", lambda: time.time() + 400 * DAY)
    year = time.localtime(time.time() + 400 * DAY).tm_year
    with pytest.raises(
        OptionError, match=rf"if it really is {year}-.*, renew it: .*; otherwise correct the clock"
    ):
        trust.check()
    assert trust.beacons() is not None  # `covey doctor`, which checks clocks, needs them


def test_a_list_signed_with_a_wrong_clock_applies_until_the_next_one(ca: CertificateAuthority) -> None:
    trust = AuthorityTrust(ca.member("robot"), "lab")
    assert trust.apply_list(ca.issuer.confirm(int(time.time()) + 3650 * DAY).encode())
    assert "expired" in trust.certificate_problem()
    assert trust.apply_list(ca.issuer.confirm(int(time.time())).encode())
    assert trust.certificate_problem() == ""


async def test_a_certificate_is_adopted_when_it_becomes_valid(
    ca: CertificateAuthority, caplog: pytest.LogCaptureFixture
) -> None:
    clock = [time.time()]
    trust = AuthorityTrust(ca.member("robot", seconds=10 * DAY), "lab", lambda: clock[0])
    first = trust.certificate
    ca.certify("robot", seconds=20 * DAY, ago=-DAY)
    watching = asyncio.create_task(trust.watch(Mock(), Timings(certificate_check=0.02)))
    await until(lambda: "not valid yet" in caplog.text)
    assert trust.certificate == first
    assert trust.permissions_of(None).publish.is_everything
    clock[0] += 2 * DAY
    await until(lambda: trust.certificate != first)
    assert trust.permissions_of(None).publish.is_everything
    watching.cancel()
    await asyncio.gather(watching, return_exceptions=True)


async def test_a_running_node_takes_a_certificate_that_a_new_signing_key_has_signed(ca, caplog, monkeypatch):
    robot = ca.member("robot")
    trust = AuthorityTrust(robot, "lab")
    before = trust.certificate
    ca.issuer.rotate(None, int(time.time()))
    ca.certify("robot")
    # In a folder that the node cannot write, saving the list causes no second reload.
    monkeypatch.setattr(Authority, "save_revocations", Mock())
    await run_until(trust, lambda _: trust.certificate != before)
    assert "restart the node" not in caplog.text
