"""Lets a test that runs as root act as other users, which exist only in a mock of the user database."""

import os
import shutil
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.conftest import missing
from tests.lan.isolation import is_in_user_namespace

ADA, SERVICE, BOB, GROUP = 1500, 1501, 1502, 1600


class Machine:
    """Root, `ada` and `bob` have home folders. `service` has none, and is in the group `covey`."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        import grp
        import pwd

        self.folder, self.system = folder, folder / "etc" / "covey"
        self._monkeypatch = monkeypatch
        self.names = {0: "root", ADA: "ada", SERVICE: "service", BOB: "bob"}
        users, groups = {}, {}
        (folder / "etc").mkdir()
        for uid, name in self.names.items():
            users[uid] = users[name] = pwd.struct_passwd((name, "x", uid, uid, "", str(folder / name), ""))
            groups[uid] = groups[name] = grp.struct_group((name, "x", uid, []))
            if uid != SERVICE:
                (folder / name).mkdir(0o700)
                os.chown(folder / name, uid, uid)
        groups[GROUP] = groups["covey"] = grp.struct_group(("covey", "x", GROUP, ["service"]))
        self.groups = groups
        for module, function, table in (
            (pwd, "getpwuid", users),
            (pwd, "getpwnam", users),
            (grp, "getgrgid", groups),
            (grp, "getgrnam", groups),
        ):
            monkeypatch.setattr(module, function, table.__getitem__)
        for name in ("XDG_CONFIG_HOME", "COVEY_STATE_DIR"):
            monkeypatch.delenv(name)
        monkeypatch.setenv("COVEY_SYSTEM_DIR", str(self.system))
        monkeypatch.setenv("HOME", str(folder / "root"))

    @contextmanager
    def user(self, uid: int, **variables: str):
        """Act as a user. Modules cannot be imported meanwhile if only root can read them."""
        groups = os.getgroups()
        with self._monkeypatch.context() as patch:
            for name, value in {"HOME": str(self.folder / self.names.get(uid, "root")), **variables}.items():
                patch.setenv(name, value)
            os.setgroups([GROUP] if uid == SERVICE else [])
            os.setresgid(uid, uid, 0)
            os.setresuid(uid, uid, 0)
            try:
                yield
            finally:
                os.setresuid(0, 0, 0)
                os.setresgid(0, 0, 0)
                os.setgroups(groups)

    def sudo(self, uid: int = 0, **variables: str):
        """Act as `ada` does with `sudo -u`."""
        return self.user(uid, SUDO_UID=str(ADA), **variables)


@pytest.fixture
def root() -> None:
    if not hasattr(os, "setresuid") or os.geteuid() != 0 or is_in_user_namespace():
        missing("only root can act as other users")


@pytest.fixture
def machine(root, monkeypatch):
    folder = Path(tempfile.mkdtemp())  # Other users cannot enter `tmp_path`.
    folder.chmod(0o755)
    yield Machine(folder, monkeypatch)
    shutil.rmtree(folder)


def access(path) -> tuple[int, int, int]:
    """Return a file's owner, group and mode."""
    status = os.stat(path)
    return status.st_uid, status.st_gid, status.st_mode & 0o7777
