"""What a membership's files hold after changes, restores and failures."""

import os
import shutil
import time
from pathlib import Path

import pytest

from covey.errors import KeyFileError
from covey.security.member_files import system_store
from covey.security.member_record import MemberRecord
from covey.security.roster import store
from covey.security.secret import Secret, Successor, read_secret_file
from tests.security.roster.helpers import FIRST, invite, mesh_of, remove, save


@pytest.fixture(autouse=True)
def folders(tmp_path, monkeypatch):
    monkeypatch.setenv("COVEY_STATE_DIR", str(tmp_path / "state"))
    monkeypatch.setenv("COVEY_SYSTEM_DIR", str(tmp_path / "etc"))


@pytest.fixture
def members():
    return mesh_of("office", "cellar", "laptop")


@pytest.fixture
def path(members, tmp_path):
    return save(members[0], tmp_path / "office")


@pytest.fixture
def remove_laptop(members):
    return lambda listing: remove(listing, members[2])


def refuse_writes(monkeypatch, folder):
    from covey.security import key_file

    def write_file(path, *arguments, **options):
        if path.startswith(str(folder)):
            raise PermissionError(13, "Permission denied")
        original(path, *arguments, **options)

    original = key_file.write_file
    monkeypatch.setattr(key_file, "write_file", write_file)


@pytest.mark.promise("copies")
def test_the_secrets_file_has_no_key_and_changes_only_with_the_secret(path, remove_laptop):
    written = os.stat(path).st_mtime_ns
    store.update(path, lambda listing: invite(listing, "tablet")[0])
    assert (Path(path).read_text(), os.stat(path).st_mtime_ns) == (FIRST.text(), written)
    outcome = store.update(path, remove_laptop)
    assert Path(path).read_text() == outcome.record.secret != FIRST.text()
    assert outcome.listing.roster.stored == (outcome.listing.id,)


@pytest.mark.promise("durable")
@pytest.mark.parametrize("restored", [["secret"], ["member"], ["secret", "member"]])
@pytest.mark.parametrize("witness", ["state folder", "running node"])
def test_restored_files_undo_no_removal(path, remove_laptop, tmp_path, restored, witness):
    shutil.copytree(tmp_path / "office", tmp_path / "backup")
    record = store.update(path, remove_laptop).record
    for name in restored:
        shutil.copy(tmp_path / "backup" / name, tmp_path / "office")
    if witness == "running node":
        shutil.rmtree(tmp_path / "state")
    else:
        assert Secret.load(path).text() == record.secret
    assert store.update(path, known=record if witness == "running node" else None).record == record
    assert read_secret_file(path).text() == record.secret


def test_an_unknown_secret_ends_the_list(path, remove_laptop):
    record = store.update(path, remove_laptop).record
    other = Secret.generate()
    other.save(path, overwrite=True)
    assert store.update(path, known=record) is None
    assert (Secret.load(path), Secret.load(path).member) == (other, None)


def test_rotations_keep_the_list_and_retire_the_former_secret(path):
    now = int(time.time())
    for value in (b"B" * 32, b"C" * 32):
        secret = Secret.load(path)
        secret.advance_rotation(now)
        current = secret.in_use[0]
        assert current.succeed(Successor(value, now, now), now)
        current.save_with_record(path)
    FIRST.save(path, overwrite=True)
    assert Secret.load(path) == Secret(b"B" * 32)
    assert len(store.update(path).listing.roster.members) == 3


@pytest.mark.promise("durable")
@pytest.mark.parametrize("has_state_folder", [True, False])
def test_a_removal_is_confirmed_only_once_the_own_file_has_it(
    path, remove_laptop, tmp_path, monkeypatch, has_state_folder
):
    with monkeypatch.context() as patch:
        refuse_writes(patch, tmp_path / "office" if has_state_folder else tmp_path)
        with pytest.raises(KeyFileError):
            store.update(path, remove_laptop, must_store=True)
        assert Secret.load(path) == FIRST
        outcome = store.update(path, remove_laptop)
    roster = outcome.listing.roster
    assert (roster.stored, roster.switched, outcome.has_copy) == ((), (outcome.listing.id,), has_state_folder)
    assert outcome.error is not None
    assert (Secret.load(path) != FIRST) == has_state_folder
    assert store.update(path, known=outcome.record).listing.roster.stored == (outcome.listing.id,)


@pytest.mark.parametrize(("account", "stays"), [(1, True), (2, False)])
def test_root_passes_a_removal_on_to_the_machines_membership(
    members, path, remove_laptop, monkeypatch, account, stays
):
    monkeypatch.setattr(store, "own_uid", lambda: 0)
    shared = save(members[account], system_store().folder("lab"))
    store.update_with_machine(path, "lab", store.update(path, remove_laptop))
    assert read_secret_file(shared) != FIRST
    assert (Secret.load(shared) == Secret.load(path), Secret.load(shared).member.is_member) == (stays, stays)


@pytest.mark.parametrize(
    ("damage", "cause"),
    [
        (lambda text: "", "incomplete"),
        (lambda text: text[:-41], "damaged"),
        (lambda text: text[:-40] + text[-40:].swapcase(), "damaged"),
        (lambda text: text.replace("member-1", "member-2"), "upgrade covey"),
    ],
)
def test_a_damaged_record_is_refused_with_the_cause(path, damage, cause):
    file = Path(path).with_name("member")
    file.write_text(damage(file.read_text()))
    with pytest.raises(KeyFileError, match=cause):
        Secret.load(path)


def test_a_record_survives_an_editor_and_shows_no_secret(path):
    file = Path(path).with_name("member")
    record = MemberRecord.read(str(file))
    file.write_bytes(b"\xef\xbb\xbf" + file.read_bytes().replace(b"\n", b"\r\n"))
    assert MemberRecord.read(str(file)) == record
    assert repr(record.private_key) not in repr(record)
    assert "covey-secret" not in repr(record) + repr(store.listing_in(record))


def test_a_file_of_the_first_version_opens(tmp_path):
    FIRST.save(tmp_path / "secret")
    shutil.copyfile(Path(__file__).with_name("member_version_1"), tmp_path / "member")
    (tmp_path / "member").chmod(0o600)
    listing = store.update(str(tmp_path / "secret")).listing
    assert [entry.machine.name for entry in listing.roster.members.values()] == ["office"]
