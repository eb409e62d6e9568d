"""The file with the deletions that a keeper could not apply yet."""

import errno
import os
from uuid import UUID

import pytest

from covey.mesh.topics.storage import pending_deletes
from covey.mesh.topics.storage.pending_deletes import PendingDeletesFile

DELETIONS = {("t", UUID(int=1)): 5}


@pytest.fixture
def file(tmp_path):
    created = PendingDeletesFile(str(tmp_path / "a.db-forgotten"))
    created.read()
    return created


@pytest.fixture
def unsynced(file, monkeypatch):
    """Let every sync of the file fail, and return a list of the descriptors for which it did."""
    descriptors = []

    def fail(descriptor):
        descriptors.append(descriptor)
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(pending_deletes, "sync_file", fail)
    return descriptors


def test_the_file_is_closed_after_a_failed_sync(file, unsynced):
    file.write(DELETIONS)
    (descriptor,) = unsynced
    with pytest.raises(OSError, match=rf"Errno {errno.EBADF}|WinError 6"):
        os.fstat(descriptor)


def test_deletions_that_are_written_but_not_synced_cause_a_warning(file, unsynced, caplog):
    file.write(DELETIONS)
    assert "may come back after a restart" in caplog.text


@pytest.mark.parametrize(("room", "fits"), [(10, False), (1000, True)])
def test_a_full_disk_causes_a_warning_only_if_the_deletions_do_not_fit(file, monkeypatch, caplog, room, fits):
    write = os.write
    synced = []

    def write_what_fits(descriptor, data):
        if os.lseek(descriptor, 0, os.SEEK_CUR) >= room:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return write(descriptor, data[:room])

    with monkeypatch.context() as patch:
        patch.setattr(os, "write", write_what_fits)
        patch.setattr(pending_deletes, "sync_file", synced.append)
        file.write(DELETIONS)
    assert synced
    assert ("may come back after a restart" in caplog.text) != fits
    assert file.read() == (DELETIONS if fits else {})
