"""Which file a running node follows."""

import os
import sys
import tempfile

import pytest

from covey.mesh.trust.choice import TrustOptions
from covey.mesh.trust.secret_file import SecretFile
from covey.security.member_files import SecretSource, make_folder, save_seeds, system_store, user_store
from covey.security.own_secret import load_own_secret, own_secret_path
from covey.security.secret import Secret

STORES = {"user": user_store, "machine": system_store}


@pytest.fixture(autouse=True)
def folders(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "user"))
    monkeypatch.setenv("COVEY_SYSTEM_DIR", str(tmp_path / "machine"))


def join(scope):
    """Store a new secret, and return it with its path."""
    path = os.path.join(make_folder("lab", STORES[scope]()), "secret")
    Secret.generate().save(path, overwrite=True)
    return Secret.load(path)


def start_with(scope):
    if scope == "own":
        return load_own_secret("lab")
    join(scope)
    return TrustOptions("secret").choice("lab")


@pytest.mark.parametrize(
    ("first", "later", "is_followed"),
    [
        ("own", "user", True),
        ("own", "machine", True),
        ("machine", "user", True),
        ("machine", "machine", True),
        ("user", "user", True),
        ("user", "machine", False),
    ],
)
@pytest.mark.parametrize("is_missing", [False, True])
def test_only_a_membership_of_equal_or_higher_precedence_is_followed(first, later, is_followed, is_missing):
    secret = start_with(first)
    file = SecretFile(secret, "lab")
    if is_missing:
        os.unlink(secret.path)
    assert file.read().secret is None
    joined = join(later)
    assert file.read().secret == (joined if is_followed else None)
    assert os.path.exists(own_secret_path("lab")) == (first == "own" and not is_missing)


def test_a_file_that_was_named_yields_to_no_membership():
    file = SecretFile(TrustOptions("secret", secret_file=join("machine").path).choice("lab"), "lab")
    join("user")
    assert file.read().secret is None


def test_a_damaged_membership_of_higher_precedence_hides_no_new_secret():
    file = SecretFile(start_with("machine"), "lab")
    os.truncate(join("user").path, 0)
    joined = join("machine")
    assert file.read().secret == joined


def test_the_seeds_of_a_new_membership_come_with_it():
    file = SecretFile(start_with("own"), "lab")
    join("user")
    save_seeds("lab", ["kitchen"])
    assert file.read().seeds == ("kitchen",)


@pytest.mark.parametrize(("later", "source"), [("own", SecretSource.OWN), ("user", SecretSource.MEMBERSHIP)])
def test_a_new_secret_has_the_source_of_its_file(later, source):
    file = SecretFile(start_with("own"), "lab")
    if later == "own":
        Secret.generate().save(own_secret_path("lab"), overwrite=True)
        os.utime(own_secret_path("lab"), (0, 0))  # Both writes may have the same time.
    else:
        join(later)
    assert file.read().secret.source is source


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux mounts single files")
def test_a_temporary_file_without_a_name_is_not_taken_for_a_replaced_mount():
    with tempfile.TemporaryFile("w") as unnamed:
        unnamed.write(Secret.generate().text())
        unnamed.flush()
        secret = Secret.load(f"/dev/fd/{unnamed.fileno()}")
        assert not SecretFile(secret, "lab").read().is_cut_off
