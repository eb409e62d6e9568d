"""covey's files work in homes as people have them: after sudo, on a Kubernetes volume, and with odd variables."""

import os
import re
import shutil
from pathlib import Path

import pytest

import covey
from covey.errors import KeyFileError
from covey.mqtt.bridge.identifier import default_client_id
from covey.security.member_files import make_folder, secret_path
from covey.security.own_secret import load_own_secret
from covey.security.secret import Secret
from covey.security.trust.authority import Authority
from covey.system.files import create_if_missing
from covey.system.own_folders import config_folder, state_path
from covey.system.permissions import check_new_secret
from covey.tools.web.page_token import PageToken, default_token_file
from tests.accounts import ADA, BOB, GROUP, access, machine, root  # noqa: F401
from tests.marks import not_on_windows
from tests.mesh.key_helpers import CertificateAuthority

# ruff: noqa: F811

POD = {"KUBERNETES_SERVICE_HOST": "192.0.2.1"}


@pytest.fixture(autouse=True)
def outside_kubernetes(monkeypatch):
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)


def membership() -> str:
    make_folder("lab")
    if not os.path.exists(secret_path("lab")):
        Secret.generate().save(secret_path("lab"))
    return Secret.load(secret_path("lab")).text()


USES = {
    "own secret": lambda: load_own_secret("lab").text(),
    "membership": membership,
    "page token": lambda: PageToken(default_token_file("lab")).text,
    "database": lambda: create_if_missing(state_path("mqtt", "lab", "1883.db")),
    "bridge": default_client_id,
}


def apply_fs_group(volume: Path) -> None:
    """Change a volume as the kubelet does at each start of a pod."""
    for path in (volume, *volume.rglob("*")):
        os.chown(path, -1, GROUP)
        path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_a_run_under_a_sudo_that_keeps_home_leaves_everything_to_the_user(machine, use):
    home = machine.folder / "ada"
    with machine.sudo(HOME=str(home)):
        first = use()
    assert {path.stat().st_uid for path in home.rglob("*")} == {ADA}
    with machine.user(ADA):
        assert use() == first


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_files_stay_usable_after_kubernetes_has_applied_fs_group(machine, caplog, use):
    with machine.user(ADA):
        first = use()
    for _restart in range(2):
        apply_fs_group(machine.folder / "ada")
        with machine.user(ADA):
            assert use() == first
    assert caplog.text.count("other users can replace") <= 1


@pytest.mark.parametrize(
    "change", [None, "another owner", "everybody writes", "only the home is shared", "no pod"]
)
def test_an_authoritys_membership_stays_usable_after_fs_group_alone(machine, tmp_path, change):
    home = machine.folder / "ada"
    folder = home / ".config" / "covey" / "lab"
    shutil.copytree(CertificateAuthority(tmp_path).member("robot").directory, folder)
    for path in home.rglob("*"):
        os.chown(path, ADA, ADA)
    apply_fs_group(home)
    os.chown(home, 0, GROUP)
    home.chmod(0o2775)
    if change == "another owner":
        os.chown(folder / "membership", BOB, GROUP)
    elif change == "everybody writes":
        folder.chmod(0o2777)
    elif change == "only the home is shared":
        folder.parent.chmod(0o2700)
        (folder / "membership").chmod(0o644)
    with machine.user(ADA, **({} if change == "no pod" else POD)):
        if change is None:
            assert Authority(folder).name == "robot"
            assert access(folder / "membership")[2] == 0o644
        else:
            with pytest.raises(KeyFileError, match=r"membership: .*can (change|replace) it"):
                Authority(folder)


@pytest.mark.promise("key-files")
@pytest.mark.parametrize(
    ("place", "mode", "is_repaired"),
    [
        (".config/covey", 0o640, True),
        (".config/covey", 0o664, False),
        ("volume", 0o660, True),
        ("volume", 0o640, False),
        ("project", 0o660, False),
        ("plain", 0o660, False),
    ],
)
def test_only_the_access_of_a_volumes_group_is_taken_back(machine, caplog, place, mode, is_repaired):
    with machine.user(ADA, **(POD if place in ("volume", "plain") else {})):
        file = machine.folder / "ada" / place / "secret"
        file.parent.mkdir(parents=True)
        file.parent.chmod(0o2770 if place in ("volume", "project") else 0o700)
        Secret.generate().save(file)
        file.chmod(mode)
        if is_repaired:
            Secret.load(file)
        else:
            with pytest.raises(KeyFileError, match="other users can read"):
                Secret.load(file)
    assert access(file)[2] == (0o600 if is_repaired else mode)
    assert ("private again" in caplog.text) == is_repaired


@pytest.mark.parametrize("value", ["~/.config", "relative", "."])
def test_relative_xdg_folders_are_ignored(monkeypatch, value):
    for name in ("COVEY_STATE_DIR", "XDG_CONFIG_HOME", "XDG_STATE_HOME"):
        monkeypatch.delenv(name, raising=False)
    defaults = config_folder(), state_path()
    for name in ("XDG_CONFIG_HOME", "XDG_STATE_HOME"):
        monkeypatch.setenv(name, value)
    assert (config_folder(), state_path()) == defaults


@not_on_windows("Windows has no modes")
def test_a_home_without_permissions_is_not_advised_as_its_own_remedy(tmp_path):
    with open(tmp_path / "file", "wb") as file:
        os.fchmod(file.fileno(), 0o755)
        with pytest.raises(KeyFileError, match=r"use a local disk \(set XDG_CONFIG_HOME"):
            check_new_secret(os.path.join(config_folder(), "lab", "secret"), file.fileno())
        with pytest.raises(KeyFileError, match="use your home folder"):
            check_new_secret("/mnt/c/secret", file.fileno())


def test_only_make_folders_creates_folders():
    package = Path(covey.__file__).parent
    sources = [
        path for part in ("mesh", "mqtt", "security", "tools") for path in (package / part).rglob("*.py")
    ]
    assert sources
    assert not [path for path in sources if re.search(r"\.(makedirs|mkdir)\(", path.read_text("utf-8"))]
