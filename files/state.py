"""What a receiver stores for itself, in the folder `.covey` of its inbox. Everything here blocks."""

import hashlib
import os
import stat
import time
import unicodedata
from collections.abc import Iterable
from contextlib import suppress
from typing import Final
from uuid import uuid4

from covey.errors import TransferError
from covey.system.file_systems import flush, try_lock
from covey.system.files import BINARY, replace_file

from .manifest import Entry, below, shown
from .trees import NO_FOLLOW, Found
from .worker import Tick

STATE_FOLDER: Final = b".covey"
_ID_FILE: Final = b".id"
_RECORD_HEADER: Final = b"covey files record 1\n"
PATH_MARK_SIZE: Final = 8
_FINGERPRINT_SIZE: Final = 24
_TOUCH_INTERVAL: Final = 0.5


def open_inbox(folder: bytes) -> str:
    """Create an inbox if it is missing, and return the random ID by which a sender recognizes it after a restart."""
    os.makedirs(folder, exist_ok=True)
    state = below(folder, STATE_FOLDER)
    _make_private_folder(state)
    path = below(state, _ID_FILE)
    with open(os.open(path, os.O_RDWR | os.O_CREAT | NO_FOLLOW | BINARY, 0o600), "r+b", buffering=0) as file:
        inbox_id = file.read(32)
        if not inbox_id:
            inbox_id = uuid4().hex.encode()
            with suppress(OSError):  # A receiver with a full disk must start, so that it can tell senders.
                file.write(inbox_id)
    return inbox_id.decode(errors="replace")


def stored_names(folder: bytes) -> list[bytes]:
    """Return the names for which an inbox has state."""
    return [name for name in os.listdir(below(folder, STATE_FOLDER)) if not name.startswith(b".")]


def fingerprint(path: bytes, entry: Entry | Found) -> bytes:
    """Return what the record lists for a file or a link with this content."""
    described = b"%d %d %s" % (entry.kind, entry.size, entry.content)
    return path_mark(path) + hashlib.sha256(described).digest()[: _FINGERPRINT_SIZE - PATH_MARK_SIZE]


def path_mark(path: bytes) -> bytes:
    """Return how each fingerprint of a path begins."""
    return hashlib.sha256(path).digest()[:PATH_MARK_SIZE]


class State:
    """The paths, the lock and the record of one name in an inbox.

    Attributes:
        target: the version that programs use.
        new: what has changed, while it is being received.
        replaced: links to the files that an update replaces, until it has ended.
        journal: exists while the changes are moved into `target`.
        hashes: the file of `KnownHashes`.
    """

    def __init__(self, inbox: bytes, name: bytes) -> None:
        self.inbox = inbox
        self.name = name
        self.target = below(inbox, name)
        self.folder = b"/".join((inbox, STATE_FOLDER, name))
        self.new = below(self.folder, b"new")
        self.replaced = below(self.folder, b"replaced")
        self.hashes = below(self.folder, b"hashes")
        self.journal = below(self.folder, b"journal")
        self._record = below(self.folder, b"record")
        self._lock = below(self.folder, b"lock")
        self._descriptor: int | None = None
        self._touched_at = 0.0

    def check_inbox(self) -> None:
        """Raise TransferError if the inbox is gone. Creating it again could fill the disk below its mount point."""
        state = below(self.inbox, STATE_FOLDER)
        if not os.path.lexists(below(state, _ID_FILE)):
            raise TransferError(
                f"its inbox {shown(self.inbox)} has been unmounted or removed; mount it, or restart the receiver"
            )
        _make_private_folder(state)

    def check_spelling(self) -> None:
        """Raise TransferError if the file system takes the name for another one, as it may if it ignores case."""
        if not os.path.lexists(self.target):
            return
        if _composed(self.name) not in map(_composed, os.listdir(self.inbox)):
            raise collision(self.name)

    def try_lock(self) -> bool:
        """Take the lock, unless another transfer has it, in whichever process or machine."""
        self.check_inbox()
        _make_private_folder(self.folder)
        descriptor = os.open(self._lock, os.O_RDWR | os.O_CREAT | NO_FOLLOW, 0o600)
        try:
            if try_lock(descriptor):
                self._descriptor = descriptor
        except OSError as error:
            raise TransferError(f"its file system cannot lock files: {error.strerror}") from error
        finally:
            if self._descriptor is None:
                os.close(descriptor)
        return self._descriptor is not None

    def unlock(self) -> None:
        """Release the lock, if this object has it."""
        descriptor = self._descriptor
        self._descriptor = None
        if descriptor is not None:
            os.close(descriptor)

    def touch(self) -> None:
        """Show that the owner of the lock is still working, to transfers that wait for it and to the expiry."""
        now = time.monotonic()
        if self._descriptor is not None and now > self._touched_at + _TOUCH_INTERVAL:
            self._touched_at = now
            os.utime(self._lock)

    def touching(self, tick: Tick) -> Tick:
        """Return a tick that also calls `touch`."""

        def tick_and_touch() -> None:
            tick()
            self.touch()

        return tick_and_touch

    def used_at(self) -> float:
        """Return the Unix time of the last `touch` by any transfer."""
        return os.stat(self._lock).st_mtime

    def read_record(self) -> set[bytes]:
        """Return the fingerprints of what covey has written. Without a valid record, nothing counts as that."""
        try:
            with open(self._record, "rb") as file:
                data = file.read()
        except FileNotFoundError:
            return set()
        if not data.startswith(_RECORD_HEADER):
            return set()
        starts = range(len(_RECORD_HEADER), len(data), _FINGERPRINT_SIZE)
        return {data[start : start + _FINGERPRINT_SIZE] for start in starts}

    def write_record(self, fingerprints: Iterable[bytes]) -> None:
        """Replace the record."""
        self.write(self._record, _RECORD_HEADER + b"".join(fingerprints))

    def write(self, path: bytes, data: bytes) -> None:
        """Replace a file in the state's folder atomically and durably."""
        temporary = below(self.folder, b"temporary")
        with open(temporary, "wb") as file:
            file.write(data)
        flush([temporary])
        replace_file(temporary, path)
        flush([self.folder])


def collision(path: bytes) -> TransferError:
    """Return the error for a name that this file system does not tell from another."""
    return TransferError(
        f"{shown(path)} collides with another name on its file system, which may ignore case"
    )


def _composed(name: bytes) -> str:
    """Return a name in one Unicode form, because HFS+ lists names in another form than they were given."""
    return unicodedata.normalize("NFC", name.decode(errors="surrogateescape"))


def _make_private_folder(path: bytes) -> None:
    with suppress(FileExistsError):
        os.mkdir(path, 0o700)
    if not stat.S_ISDIR(os.lstat(path).st_mode):
        raise TransferError(f"{shown(path)} must be a folder, and not a link")
