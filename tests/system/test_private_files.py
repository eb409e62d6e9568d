"""A replaced file keeps its owner, mode and links, and root cannot be led to other files."""

import os

import pytest

from covey.errors import KeyFileError
from covey.security.secret import Secret, Successor
from covey.system.files import locked
from covey.system.private_files import write_file
from tests.accounts import ADA, BOB, GROUP, SERVICE, access, machine, root  # noqa: F401
from tests.marks import not_on_windows

# ruff: noqa: F811


def make(path, uid=0, gid=0, mode=0o600):
    path.write_bytes(b"the old content")
    os.chown(path, uid, gid)
    path.chmod(mode)
    return path


def replace(path, *, secret=True):
    write_file(str(path), b"new", secret=secret, overwrite=True)


@pytest.mark.parametrize("link", [None, os.symlink, os.link])
@pytest.mark.parametrize(
    ("writer", "folder", "before", "secret"),
    [
        (0, "ada", (ADA, ADA, 0o600), True),
        (0, "ada", (ADA, GROUP, 0o400), True),
        (0, "etc", (0, GROUP, 0o440), True),
        (0, "etc", (SERVICE, SERVICE, 0o600), True),
        (0, "ada", (ADA, GROUP, 0o640), False),
        (ADA, "ada", (ADA, ADA, 0o600), True),
        (ADA, "ada", (ADA, GROUP, 0o640), False),
        (SERVICE, "etc", (SERVICE, SERVICE, 0o600), True),
    ],
)
def test_a_replaced_file_keeps_owner_mode_and_links(machine, writer, folder, before, secret, link):
    file = name = make(machine.folder / folder / "file", *before)
    if link is not None:
        link(file, name := file.with_name("link"))
    with machine.user(writer):
        replace(name, secret=secret)
    assert (file.read_bytes(), access(file)) == (b"new", before)
    assert name.samefile(file)
    assert {*file.parent.iterdir()} == {file, name}


@not_on_windows("Windows cannot replace an open file")
def test_a_reader_of_the_old_file_is_not_disturbed(tmp_path):
    (file := tmp_path / "file").write_bytes(b"old")
    with open(file, "rb") as reader:
        replace(file)
        assert reader.read() == b"old"
    assert file.read_bytes() == b"new"


@pytest.mark.parametrize("links", [1, 2])
def test_a_secret_is_not_written_into_a_file_that_others_can_read(machine, links):
    exposed = make(machine.folder / "etc" / "file", mode=0o644)
    (machine.folder / "etc").chmod(0o1777)
    planted = make(machine.folder / "etc" / "planted", BOB, BOB)
    for file in (exposed, planted):
        if links == 2:
            os.link(file, f"{file}.2")
        replace(file)
        assert access(file) == (0, 0, 0o600)


@pytest.mark.parametrize("target", ["etc/file", "etc/missing", "bob/file"])
@pytest.mark.parametrize("is_folder_link", [False, True])
def test_a_users_link_does_not_make_root_write_elsewhere(machine, target, is_folder_link):
    victims = [make(machine.folder / "etc/file"), make(machine.folder / "bob/file", BOB)]
    path, target = machine.folder / "ada" / "link", machine.folder / target
    with machine.user(ADA):
        path.symlink_to(target.parent if is_folder_link else target)
    with machine.sudo(), pytest.raises(PermissionError, match="a link of user ada"):
        replace(path / target.name if is_folder_link else path, secret=False)
    assert [file.read_bytes() for file in victims] == [b"the old content"] * 2
    assert not (machine.folder / "etc/missing").exists()


def test_a_users_hard_link_does_not_make_root_write_elsewhere(machine):
    os.link(victim := make(machine.folder / "etc/file"), path := machine.folder / "ada" / "link")
    with machine.sudo():
        replace(path)
    assert victim.read_bytes() == b"the old content"


def test_a_lock_that_root_creates_stays_usable_and_follows_no_link(machine):
    home = machine.folder / "ada"
    with machine.sudo(), locked(str(home)):
        assert access(home / ".lock")[0] == ADA
    (home / ".lock").unlink()
    (home / ".lock").symlink_to(machine.folder / "etc" / "nologin")
    with machine.sudo(), pytest.raises(KeyFileError), locked(str(home)):
        pass
    assert not os.listdir(machine.folder / "etc")


def test_a_user_who_may_not_write_the_secret_keeps_its_rotations_as_state(machine):
    file, state = machine.folder / "etc" / "secret", str(machine.folder / "state")
    values = [bytes([number]) * 32 for number in range(4)]
    Secret(values[0]).save(file)
    os.chown(file, 0, GROUP)
    file.chmod(0o440)
    with machine.user(SERVICE, STATE_DIRECTORY=state), pytest.raises(KeyFileError, match="COVEY_STATE_DIR"):
        Secret.load(file).save_rotation()
    os.mkdir(state)
    os.chown(state, SERVICE, SERVICE)
    with machine.user(SERVICE, STATE_DIRECTORY=state):
        for number in (1, 2):
            secret, announced = Secret.load(file), Secret(values[number - 1])
            announced.succeed(Successor(values[number], 10 * number, 10 * number + 1), 0)
            secret.advance_rotation(10 * number - 1)
            assert secret.hear_successor(announced.tell_successor(0), 0)
            secret.save_rotation()
        (secret := Secret.load(file)).advance_rotation(100)
        assert secret.in_use == (Secret(values[2]),)
    assert Secret.load(file).successor is None
    Secret(values[3]).save(file, overwrite=True)
    with machine.user(SERVICE, STATE_DIRECTORY=state):
        assert (Secret.load(file), Secret.load(file).successor) == (Secret(values[3]), None)


@pytest.mark.parametrize(
    ("writer", "before"), [(ADA, (ADA, ADA, 0o600)), (ADA, (ADA, ADA, 0o400)), (0, (0, GROUP, 0o440))]
)
def test_a_secret_is_written_into_the_file_that_a_container_has_mounted(machine, writer, before):
    rotating = Secret.generate()
    rotating.succeed(Successor(b"N" * 32, 10, 11), 0)
    file = make(machine.folder / "ada" / "secret", *before)
    with open(file, "rb", buffering=0) as mounted:
        for secret in (Secret.generate(), rotating, Secret.generate()):
            with machine.user(writer):
                secret.save(file, overwrite=True)
            assert os.pread(mounted.fileno(), 1000, 0).decode() == secret.text()
    assert access(file) == before


@not_on_windows("Windows replaces the file")
def test_a_secret_that_is_interrupted_before_its_file_shrinks_has_no_old_successor(tmp_path, monkeypatch):
    old, new = Secret.generate(), Secret.generate()
    old.succeed(Successor(b"N" * 32, 10, 11), 0)
    old.save(file := tmp_path / "secret")
    seen = []
    monkeypatch.setattr("covey.system.private_files.sync_file", lambda _: seen.append(Secret.load(file)))
    new.save(file, overwrite=True)
    assert [secret.text() for secret in seen] == [new.text()]


@not_on_windows("Windows has no modes")
@pytest.mark.parametrize("former", [None, "private", "hard link"])
def test_a_file_for_everybody_ignores_the_umask_and_its_former_mode(tmp_path, former):
    file = tmp_path / "revocations"
    if former:
        file.touch(0o600)
    if former == "hard link":
        os.link(file, tmp_path / "link")
    umask = os.umask(0o077)
    try:
        write_file(str(file), b"list", secret=False, overwrite=True, for_everybody=True)
    finally:
        os.umask(umask)
    assert (file.read_bytes(), access(file)[2]) == (b"list", 0o644)
