"""`covey status` and `covey leave`, for an account and for the machine."""

import json
import os
import re
import shutil
from pathlib import Path

import pytest

import covey
from covey.security.member_files import make_folder, stored_modes, system_store, user_store
from covey.tools.commands import invite, join, leave, status  # noqa: F401 - other users cannot import them
from covey.tools.main import run
from tests.accounts import ADA, BOB, GROUP, SERVICE, access, machine, root  # noqa: F401
from tests.marks import not_under_wine
from tests.mesh.key_helpers import CertificateAuthority

# ruff: noqa: F811


@pytest.fixture
def command(capsys, monkeypatch):
    monkeypatch.setattr(invite, "run_interruptible", lambda _main: 0)

    def call(line, expected=0):
        result = run(line.split())
        output = capsys.readouterr()
        assert result == expected, output.err
        return output.out + output.err

    return call


def test_status_shows_each_membership_and_leave_removes_it(command, tmp_path):
    assert "private to this account" in command("status")
    command("invite --new")
    command("invite --new --system")
    folder = user_store().folder("farm")
    shutil.copytree(CertificateAuthority(tmp_path, "farm").member("tractor").directory, folder)
    Path(make_folder("broken"), "secret").write_text("")
    shown = json.loads(command("status --json"))
    broken, own, farm, shared = shown["memberships"]
    assert (shown["version"], shown["default"]) == (covey.__version__, {"mesh": "covey", "trust": "secret"})
    assert "not a secret" in broken["problem"]
    assert (farm["folder"], farm["trust"], farm["name"]) == (folder, "authority", "tractor")
    assert (shared["folder"], shared["hidden_by"]) == (system_store().folder("covey"), own["folder"])
    assert folder in command("status")

    assert "use the membership of this machine" in command("leave")
    assert "covey leave --system covey" in command("leave", 2)
    assert "already a member" in command("invite --new", 2)
    assert "private to this account" in command("leave --system")
    assert "there is one of 'broken', 'farm'" in command("leave lab", 2)
    command("leave farm")
    command("leave --mesh broken")
    assert os.listdir(user_store().path) == os.listdir(system_store().path) == []


@not_under_wine("Wine creates no symbolic links")
def test_leave_deletes_backups_but_not_other_files_or_the_targets_of_links(command, tmp_path):
    folder = Path(make_folder("covey"))
    covey.Secret.generate().save(tmp_path / "target")
    (folder / "secret").symlink_to(tmp_path / "target")
    for name in ("secret.20260101T120000", "notes"):
        (folder / name).touch()
    command("leave")
    assert (os.listdir(folder), (tmp_path / "target").exists()) == (["notes"], True)


@pytest.mark.parametrize(
    ("option", "missing", "group"),
    [("", [], GROUP), ("", ["covey"], ADA), ("--system-group bob", [], BOB)],
)
def test_the_machines_membership_is_readable_by_one_group_whatever_the_umask(
    machine, command, option, missing, group
):
    for name in missing:
        del machine.groups[name]
    with machine.user(ADA):
        assert "sudo" in command("invite --new --system", 2)
    previous = os.umask(0o077)
    try:
        with machine.sudo():
            invited = command(f"invite --new --system {option}")
    finally:
        os.umask(previous)
    with machine.user(2000):
        refused = command("status")
    for advice in (invited, refused):
        assert set(re.findall(r"usermod -aG (\w+)", advice)) == {"covey"}
        assert ("chgrp -R covey" in advice) == (group != GROUP)
    paths = [machine.system, machine.system / "covey", machine.system / "covey/secret"]
    assert [*map(access, paths)] == [(0, 0, 0o755), (0, group, 0o2750), (0, group, 0o440)]


def test_a_service_uses_the_machines_certificate(machine, command, monkeypatch):
    monkeypatch.chdir(machine.folder)
    command("authority new lab --dir ca --no-passphrase")
    command("join request --system --mesh lab --name board")
    command(f"join approve {machine.system}/lab/request --authority ca --yes -o answer")
    command("join accept answer")
    covey.Node(mesh="lab")
    with machine.user(SERVICE):
        assert covey.Node(mesh="lab")._config.trust.certificate.name == "board"
    with machine.user(BOB):
        assert "usermod -aG covey bob" in command("status")


def test_accept_does_not_break_a_membership_with_a_secret(command, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    command("authority new covey --dir ca --no-passphrase")
    command("invite --new")
    command("join request")
    command(f"join approve {user_store().path}/covey/request --authority ca --yes -o answer")
    assert "covey leave covey" in command("join accept answer", 2)
    assert stored_modes("covey") == ("secret",)
    command("leave")
    command("join accept answer")
    assert stored_modes("covey") == ("authority",)
