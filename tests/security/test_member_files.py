"""Which membership applies to which user, and that one which cannot be read is an error."""

import itertools
import os
import shutil

import pytest

from covey.errors import KeyFileError
from covey.mesh.environment import read_trust
from covey.security.member_files import (
    config_folder,
    make_folder,
    member_folder,
    seeds_in,
    seeds_of,
    stored_modes,
    stores,
    system_store,
)
from covey.security.secret import Secret
from covey.system import accounts
from tests.accounts import ADA, BOB, GROUP, SERVICE, access, machine, root  # noqa: F401
from tests.marks import not_under_wine

# ruff: noqa: F811

SECRETS = {name: Secret(name.encode().ljust(32)) for name in ("root", "ada", "machine")}


def join(machine, holder):
    if holder == "machine":
        folder = make_folder("lab", system_store())
        os.chown(folder, 0, GROUP)
        os.chmod(folder, 0o2750)
        SECRETS[holder].save(f"{folder}/secret")
    else:
        with machine.user(ADA if holder == "ada" else 0):
            SECRETS[holder].save(f"{make_folder('lab')}/secret")


def used(**given):
    """Return the credentials that apply, or "own" for the account's own secret."""
    options = read_trust("lab", given)
    return "own" if options.source.is_private else options.choice("lab")


def test_the_tests_never_use_the_real_stores():
    assert all("covey-home-" in store.path for store in stores() if store.scope != "sudo")


@pytest.mark.parametrize(
    "variables", [{"SUDO_UID": str(ADA)}, {"PKEXEC_UID": str(ADA)}, {"DOAS_USER": "ada"}]
)
@pytest.mark.parametrize("holders", [h for n in range(4) for h in itertools.combinations(SECRETS, n)])
def test_root_uses_its_own_membership_then_that_behind_sudo_then_the_machines(machine, holders, variables):
    for holder in holders:
        join(machine, holder)
    with machine.user(0, **variables):
        assert used() == (SECRETS[holders[0]] if holders else "own")


def test_only_the_group_uses_the_machines_membership(machine):
    join(machine, "machine")
    assert access(machine.system / "lab" / "secret") == (0, GROUP, 0o440)
    for context in (machine.user(SERVICE), machine.user(SERVICE, HOME="/dev/null"), machine.sudo(SERVICE)):
        with context:
            assert used() == SECRETS["machine"]
    with machine.user(BOB):
        with pytest.raises(KeyFileError, match=r"usermod -aG covey bob.*SupplementaryGroups=covey"):
            used()
        assert used(mode="open") is None
        assert stored_modes("other") == ()
        SECRETS["root"].save(file := machine.folder / "bob" / "file")
        options = read_trust("lab", {"secret_file": str(file)})
        assert (options.choice("lab"), options.stored_seeds("lab")) == (SECRETS["root"], ())


@pytest.mark.parametrize(("home_mode", "message"), [(0o700, "cannot look"), (0o755, "belongs to user ada")])
def test_sudo_to_a_user_who_cannot_read_the_membership_is_an_error(machine, home_mode, message):
    join(machine, "ada")
    (machine.folder / "ada").chmod(home_mode)
    with machine.sudo(SERVICE), pytest.raises(KeyFileError, match=message):
        used()


@pytest.mark.parametrize("home_mode", [0o700, 0o755])
def test_sudo_to_a_user_with_a_home_uses_that_users_own_secret(machine, home_mode):
    join(machine, "ada")
    (machine.folder / "ada").chmod(home_mode)
    with machine.sudo(BOB):
        assert used() == "own"


def test_sudo_to_a_service_with_a_configuration_folder_uses_its_own_secret(machine):
    join(machine, "ada")
    (folder := machine.folder / "state").mkdir(0o700)
    os.chown(folder, SERVICE, SERVICE)
    with machine.sudo(SERVICE, XDG_CONFIG_HOME=str(folder)):
        assert used() == "own"


def test_roots_home_that_was_left_in_place_is_ignored(machine):
    join(machine, "ada")
    home = str(machine.folder / "root")
    with machine.user(ADA, HOME=home):
        assert used() == SECRETS["ada"]
    for uid in (SERVICE, 4242):
        with machine.user(uid, HOME=home):
            assert used() == "own"


@pytest.mark.parametrize("hidden", ["ada", "ada/.config", "ada/.config/covey", "ada/.config/covey/lab"])
def test_a_folder_that_its_user_cannot_enter_is_an_error(machine, hidden):
    join(machine, "ada")
    os.chown(machine.folder / hidden, 0, 0)
    (machine.folder / hidden).chmod(0o700)
    with machine.user(ADA), pytest.raises(KeyFileError, match="permission denied"):
        used()


@pytest.mark.parametrize("is_system", [False, True])
@pytest.mark.parametrize("levels", [0, 1, 2])
@pytest.mark.parametrize("damage", ["file", "dangling link", "loop"])
@not_under_wine("Wine creates no symbolic links")
def test_damage_at_any_level_is_an_error(tmp_path, monkeypatch, is_system, levels, damage):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "user"))
    monkeypatch.setenv("COVEY_SYSTEM_DIR", str(tmp_path / "etc" / "covey"))
    path = make_folder("lab", system_store() if is_system else None)
    for _ in range(levels):
        path = os.path.dirname(path)
    shutil.rmtree(path)
    if damage == "file":
        open(path, "w").close()
    else:
        os.symlink(path if damage == "loop" else "unmounted", path)
    with pytest.raises(KeyFileError):
        used()


def test_what_root_creates_in_the_home_behind_sudo_belongs_to_that_user(machine):
    with machine.sudo(HOME=str(machine.folder / "ada")):
        SECRETS["ada"].save(f"{make_folder('lab')}/secret")
        assert access(config_folder())[0] == ADA
    with machine.user(ADA):
        assert used() == SECRETS["ada"]


def test_a_users_link_does_not_make_root_read_its_private_files(machine):
    join(machine, "ada")
    (private := machine.folder / "root" / "private").write_text("hidden")
    with machine.user(ADA):
        os.symlink(private, f"{member_folder('lab')}/seeds")
    with machine.sudo(), pytest.raises(KeyFileError, match="a link of user ada"):
        seeds_of("lab")


@pytest.mark.parametrize("home_mode", [0o700, 0o755])
def test_sudo_to_a_service_uses_the_machines_membership_beside_the_administrators(machine, home_mode):
    join(machine, "ada")
    join(machine, "machine")
    (machine.folder / "ada").chmod(home_mode)
    with machine.sudo(SERVICE):
        assert used() == SECRETS["machine"]


@pytest.mark.parametrize(
    "variables", [{"SUDO_UID": "0", "SUDO_USER": "root"}, {}], ids=["sudo sudo", "sudo su -"]
)
@pytest.mark.parametrize("source", ["ancestor", "login"])
def test_the_membership_of_a_user_further_behind_root_applies(machine, monkeypatch, variables, source):
    files = {
        (os.getppid(), "environ"): b"SUDO_UID=0\0",
        (os.getppid(), "stat"): b"7 (a) b) S 2 0",
        (2, "environ"): b"SUDO_UID=%d\0" % ADA if source == "ancestor" else b"",
        (2, "stat"): b"2 (sh) S 1 0",
        ("self", "loginuid"): b"%d" % (ADA if source == "login" else 2**32 - 1),
    }
    monkeypatch.setattr(accounts, "_read_proc", lambda *key: files[key])
    monkeypatch.setattr(accounts, "_original_uid", accounts._original_uid.__wrapped__)
    join(machine, "ada")
    with machine.user(0, **variables):
        assert used() == SECRETS["ada"]
    with machine.user(0, XDG_CONFIG_HOME=str(machine.folder / "chosen"), **variables):
        assert used() == "own"
    join(machine, "machine")
    with machine.user(0, **variables):
        assert used() == SECRETS["machine"]


def test_comments_in_the_seeds_file_are_not_seeds(tmp_path):
    (tmp_path / "seeds").write_text("# seeds of the lab\n10.9.0.2  # cellar\r\n# 10.9.0.3\n\nhub:7000#roof")
    assert seeds_in(str(tmp_path)) == ("10.9.0.2", "hub:7000")
