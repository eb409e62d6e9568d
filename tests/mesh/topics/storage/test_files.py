"""A keeper's store whose file is deleted, replaced or reached through a symbolic link."""

import os
import shutil
import time
from contextlib import closing
from uuid import UUID

import pytest

from covey.errors import ResourceError
from covey.mesh.topics.properties import KEEP
from covey.mesh.topics.storage.pending_deletes import PendingDeletesFile
from covey.mesh.topics.storage.store import MessageStore, StoredMessage

pytestmark = pytest.mark.skipif(os.name == "nt", reason="Windows deletes no open file, and restricts links")
WRITER = UUID(int=1)


def open_store(path):
    return closing(MessageStore(path, 1 << 20, None))


def retain(store, topic):
    now = time.time_ns()
    store.add([StoredMessage(topic, WRITER, "writer", now, now, KEEP, b"21")])
    return store.has_stored(topic, WRITER, now)


def topics_in_copy(folder, target):
    shutil.copytree(folder, target)
    with open_store(target / "db") as store:
        return [message.topic for message in store.history(0, None)]


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


@pytest.mark.parametrize("deleted", ["db", "db-wal", "db*"])
def test_a_deleted_file_is_written_again_before_a_value_is_confirmed(tmp_path, folder, deleted):
    with open_store(folder / "db") as store:
        assert retain(store, "before")
        for path in folder.glob(deleted):
            path.unlink()
        assert retain(store, "after")
        assert topics_in_copy(folder, tmp_path / "crashed") == ["before", "after"]


@pytest.mark.parametrize("fault", ["folder deleted", "file replaced"])
def test_nothing_is_confirmed_while_the_file_cannot_be_written_again(folder, fault):
    with open_store(folder / "db") as store:
        assert retain(store, "before")
        if fault == "folder deleted":
            shutil.rmtree(folder)
        else:
            (folder / "db").unlink()
            (folder / "db").write_bytes(b"")
        with pytest.raises(ResourceError):
            retain(store, "after")
        with pytest.raises(ResourceError):
            store.has_stored("before", WRITER, 0)


def test_all_files_are_beside_the_target_of_a_link(tmp_path, folder):
    link = tmp_path / "link"
    link.symlink_to(folder / "db")
    with open_store(link) as store:
        assert retain(store, "forgotten")
    earlier = PendingDeletesFile(f"{link}-forgotten")
    earlier.read()
    earlier.write({("forgotten", WRITER): time.time_ns()})
    with open_store(link) as store:
        assert retain(store, "kept")
        assert [*tmp_path.glob("link*")] == [link]
        assert topics_in_copy(folder, tmp_path / "backup") == ["kept"]
