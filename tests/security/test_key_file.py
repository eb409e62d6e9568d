"""Permissions, sources and encodings of key files."""

import os
import re
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from covey.errors import KeyFileError, OptionError
from covey.security.curve.keys import CurveKeys, load_public_key
from covey.security.curve.protection import describe
from covey.security.secret import Secret
from covey.security.trust.pinned import Pinned
from tests.conftest import missing
from tests.lan.isolation import is_in_user_namespace
from tests.marks import not_on_windows


@pytest.mark.promise("key-files")
@not_on_windows("Windows has no permission bits")
def test_a_secret_that_others_can_replace_is_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    folder = tmp_path / "a folder"
    folder.mkdir()
    Secret.generate().save(folder / "s")
    os.symlink(folder / "s", tmp_path / "link")
    folder.chmod(0o777)
    for number, path in enumerate((folder / "s", tmp_path / "link"), 1):
        Secret.load(path)
        assert caplog.text.count(f"chmod go-w '{folder}'") == number
    for mode in (0o1777, 0o755):  # where only owners can replace files, as in /tmp, nothing is wrong
        folder.chmod(mode)
        assert Secret.load(tmp_path / "link") == Secret.load(folder / "s")
    assert len(caplog.records) == 2


@pytest.mark.promise("key-files")
@not_on_windows("Windows has no permission bits")
def test_a_pin_directory_writable_by_others_is_refused(tmp_path: Path) -> None:
    keys = CurveKeys.generate()
    for name in ("one", "two"):
        CurveKeys.generate().save(tmp_path / name)
    (tmp_path / "one").chmod(0o666)
    pins, faults = Pinned(tmp_path, keys).read()
    assert [pin.name for pin in pins.values()] == ["two"]
    assert "chmod go-w" in faults[0]
    tmp_path.chmod(0o1777)
    with pytest.raises(OptionError, match="make themselves members"):
        Pinned(tmp_path, keys)


def test_a_missing_file_error_names_the_command_that_creates_it(tmp_path: Path) -> None:
    with pytest.raises(KeyFileError, match=r"""covey secret new (['"]).*my secret\1"""):
        Secret.load(tmp_path / "my secret")
    with pytest.raises(KeyFileError, match=f"covey keys new {re.escape(str(tmp_path / 'key'))}$"):
        CurveKeys.load(tmp_path / "key")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_windows_encodings_are_read(tmp_path: Path, encoding: str, line_end: str) -> None:
    secret, keys = Secret.generate(), CurveKeys.generate()
    secret.save(tmp_path / "lab.secret")
    keys.save(tmp_path / "key")
    for path in tmp_path.iterdir():
        path.write_bytes(path.read_text().replace("\n", line_end).encode(encoding))
    assert Secret.load(tmp_path / "lab.secret") == secret
    assert CurveKeys.load(tmp_path / "key") == keys
    assert load_public_key(tmp_path / "key") == keys.public_bytes


def test_a_pin_uses_its_public_certificate_regardless_of_sibling_files(tmp_path: Path) -> None:
    """`zmq.auth` and czmq write both key files to one directory, and do not always protect the secret one."""
    pinned, other = CurveKeys.generate(), CurveKeys.generate()
    other.save(tmp_path / "one")
    (tmp_path / "one_secret").chmod(0o644)
    (tmp_path / "one").write_text((tmp_path / "one").read_text().replace(other.public, pinned.public))
    pins, faults = Pinned(tmp_path, CurveKeys.generate()).read()
    assert (list(pins), faults) == ([pinned.public_bytes], [])


@pytest.fixture
def root() -> None:
    if os.geteuid() != 0 or is_in_user_namespace():
        missing("only root can give files to other users, and mount them")


root_only = pytest.mark.usefixtures("root")


@pytest.mark.promise("key-files")
@root_only
def test_files_of_other_users_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    keys = CurveKeys.generate()
    Secret.generate().save(tmp_path / "s")
    (tmp_path / "pins").mkdir()
    for name in ("one", "two"):
        CurveKeys.generate().save(tmp_path / "pins" / name)
    os.chown(tmp_path / "pins" / "one", 1234, 1234)
    pins, faults = Pinned(tmp_path / "pins", keys).read()
    assert [pin.name for pin in pins.values()] == ["two"]
    assert "belongs to user 1234" in faults[0]
    os.chown(tmp_path / "pins", 1234, 1234)
    with pytest.raises(OptionError, match="make themselves members"):
        Pinned(tmp_path / "pins", keys)
    os.chown(tmp_path / "s", 1234, 1234)
    with pytest.raises(KeyFileError, match="belongs to user 1234"):
        Secret.load(tmp_path / "s")
    monkeypatch.setenv("SUDO_UID", "1234")  # a user who became root through sudo may use their own files
    Secret.load(tmp_path / "s")


@pytest.mark.promise("key-files")
@not_on_windows("Windows has no permission bits")
def test_a_pin_directory_with_a_parent_writable_by_others_is_refused(tmp_path: Path) -> None:
    (tmp_path / "shared" / "pins").mkdir(parents=True)
    (tmp_path / "shared").chmod(0o777)
    with pytest.raises(OptionError, match=f"chmod go-w {tmp_path}/shared"):
        Pinned(tmp_path / "shared" / "pins", CurveKeys.generate())


@root_only
@pytest.mark.parametrize("mode", [0o440, 0o444, 0o644, 0o400])
def test_secrets_mounted_in_containers_are_read(
    tmp_path: Path, mount_read_only: Callable[[str], None], mode: int, caplog: pytest.LogCaptureFixture
) -> None:
    """Kubernetes mounts a chain of symbolic links in a folder that is world-writable, but mounted read-only."""
    data = tmp_path / "secrets" / "..data"
    data.mkdir(parents=True)
    secret = Secret.generate()
    secret.save(data / "lab.secret")
    (data / "lab.secret").chmod(mode)
    os.symlink("..data/lab.secret", tmp_path / "secrets" / "lab.secret")
    (tmp_path / "secrets").chmod(0o777)
    mount_read_only(str(tmp_path / "secrets"))
    assert Secret.load(tmp_path / "secrets" / "lab.secret") == secret
    assert caplog.text == ""


@root_only
def test_advice_for_a_mounted_secret_is_applicable(
    tmp_path: Path, mount_read_only: Callable[[str], None]
) -> None:
    Secret.generate().save(tmp_path / "s")
    (tmp_path / "s").chmod(0o644)
    os.chown(tmp_path / "s", 1234, 1234)
    mount_read_only(str(tmp_path))
    with pytest.raises(KeyFileError, match="set its mode where that is configured") as refused:
        Secret.load(tmp_path / "s")
    assert "chmod" not in str(refused.value)


@not_on_windows("Windows has no permission bits")
def test_a_secret_is_not_written_to_a_file_system_without_permissions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This is the case for Windows drives in WSL, memory cards and many network drives."""
    status = os.fstat

    def open_to_all(descriptor: int) -> os.stat_result:
        mode, *rest = status(descriptor)
        return os.stat_result((mode | 0o777, *rest))

    monkeypatch.setattr(os, "fstat", open_to_all)
    with pytest.raises(KeyFileError, match="use your home folder"):
        Secret.generate().save(tmp_path / "secret")
    assert list(tmp_path.iterdir()) == []
    (tmp_path / "copied").write_text(Secret.generate().text())
    with pytest.raises(KeyFileError, match=r"chmod 600 .*; if that changes nothing, make a copy"):
        Secret.load(tmp_path / "copied")


@not_on_windows("Windows has no permission bits")
def test_a_root_owned_secret_readable_by_our_group_is_read(tmp_path: Path) -> None:
    secret = Secret.generate()
    secret.save(tmp_path / "s")
    (tmp_path / "s").chmod(0o440)
    if os.geteuid() == 0:
        assert Secret.load(tmp_path / "s") == secret
    else:
        with pytest.raises(KeyFileError, match="other users can read"):
            Secret.load(tmp_path / "s")


def test_no_permission_advice_is_given_for_a_file_without_a_secret() -> None:
    for load in (Secret.load, CurveKeys.load):
        with pytest.raises(KeyFileError) as refused:
            load("/etc/passwd")
        assert "chmod" not in str(refused.value)
        assert "not a" in str(refused.value)


@not_on_windows("pipes have no path in /dev there")
def test_secrets_come_from_pipes_too(tmp_path: Path) -> None:
    secret = Secret.generate()
    secret.save(tmp_path / "s")
    reading, writing = os.pipe()

    def write_late() -> None:
        with open(writing, "w") as pipe:
            for line in (tmp_path / "s").read_text().splitlines(keepends=True):
                pipe.write(line)
                pipe.flush()

    writer = threading.Timer(0.05, write_late)
    writer.start()
    assert Secret.load(f"/dev/fd/{reading}") == secret
    writer.join()
    os.close(reading)


def test_certificates_in_latin_1_and_with_tabs_are_read(tmp_path: Path) -> None:
    keys = CurveKeys.generate()
    keys.save(tmp_path / "key")
    for path in tmp_path.iterdir():
        text = (
            path.read_text().replace("metadata\n", 'metadata\n    name = "K\xfcche"\n').replace("    ", "\t")
        )
        path.write_bytes(text.encode("latin-1"))
    assert CurveKeys.load(tmp_path / "key") == keys
    assert describe(tmp_path / "key").metadata["name"] == "K\xfcche"


@not_on_windows("Windows has no permission bits")
def test_folders_above_the_home_are_not_checked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """OpenSSH does not check them either; on Termux, for instance, they belong to another user."""
    home = tmp_path / "shared" / "home"
    (home / "pins").mkdir(parents=True)
    (tmp_path / "shared").chmod(0o777)
    monkeypatch.setenv("HOME", str(home))
    assert Pinned(home / "pins", CurveKeys.generate()).pins == {}
    home.chmod(0o777)
    with pytest.raises(OptionError, match=f"chmod go-w {home}"):
        Pinned(home / "pins", CurveKeys.generate())
