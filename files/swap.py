"""Replaces the old version by the new one, so that a crash at any point loses nothing. Everything here blocks.

Programs may write to the old version until the moment of the swap. The journal therefore lists what may be removed of
it, and whatever else is found there afterwards is moved into the new version.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Container
from uuid import uuid4

import msgspec

from covey.errors import TransferError
from covey.system.file_systems import exchange, flush
from covey.util.logs import get_logger
from covey.util.values import Value

from .manifest import ROOT, Kind, below, parent_of, shown
from .state import State, rename
from .trees import Found, Signature, Tree, look_at, remove_file, unlock_folder, walk
from .worker import Tick

_log = get_logger(__name__)


class Journal(Value):
    """What is needed to finish a swap."""

    new_inode: int
    """Tells the versions apart after they have exchanged their names."""
    obsolete: dict[bytes, Signature]
    """What the new version replaces or deletes."""
    linked: dict[bytes, int]
    """The inode of each file that is kept by a hard link in the new version."""

    @classmethod
    def of(cls, state: State, old: Tree, kept: Container[bytes], linked: set[bytes]) -> Journal:
        """Return the journal for an old version, given what is kept of it and which of that has been linked."""
        obsolete = {path: found.signature for path, found in old.items() if path not in kept}
        return cls(os.lstat(state.new).st_ino, obsolete, {path: old[path].inode for path in linked})


def swap(state: State, journal: Journal) -> None:
    """Put the new version in place. `settle` must follow, even if this fails."""
    found = look_at(state.target)
    if found is None:
        rename(state.new, state.target)
    elif not exchange(state.new, state.target):
        is_known_file = found.kind == Kind.FILE and journal.obsolete.get(ROOT) == found.signature
        if not (is_known_file and os.path.isfile(state.new)):  # One file replaces another in a single step.
            rename(state.target, state.old)
        rename(state.new, state.target)


def write_journal(state: State, journal: Journal) -> None:
    """Announce a swap."""
    state.write(state.journal, msgspec.msgpack.encode(journal))


def settle(state: State, tick: Tick) -> None:
    """Complete or undo the swap that the journal announces, if there is one, and remove the old version."""
    try:
        with open(state.journal, "rb") as file:
            journal = msgspec.msgpack.decode(file.read(), type=Journal)
    except FileNotFoundError:
        return
    except msgspec.DecodeError:
        raise TransferError(
            f"{shown(state.journal)} is damaged; save what you need of its folder, and remove it"
        ) from None
    staged = look_at(state.new)
    has_old = os.path.lexists(state.old)
    if staged is not None and has_old:
        _move(state.old, state.target)  # Only the first of two renames has happened.
    elif staged is not None and staged.inode != journal.new_inode:
        rename(state.new, state.old)
    flush([state.inbox, state.folder])
    while os.path.lexists(state.old):
        _clear_old(state, journal, tick)
    os.unlink(state.journal)
    flush([state.folder])


def _clear_old(state: State, journal: Journal, tick: Tick) -> None:
    """Remove or move everything in the old version. A folder remains if a program adds a file to it meanwhile."""
    emptied = []
    homes: dict[bytes, bytes] = {}
    """For each folder of the old version, the nearest that the new one has too."""
    for path, found in walk(state.old, tick):
        place = below(state.old, path)
        if found.is_mount:
            raise OSError(errno.EBUSY, "it is a mount point", place)
        home = state.inbox if path == ROOT else homes[parent_of(path)]
        destination = state.target if path == ROOT else below(home, path.rpartition(b"/")[2])
        is_in_place = destination == below(state.target, path)
        current = look_at(destination) if is_in_place else None
        if found.kind == Kind.FOLDER:
            unlock_folder(place, found)
            is_in_both = current is not None and current.kind == Kind.FOLDER
            if is_in_both or path in journal.obsolete:
                homes[path] = destination if is_in_both else home
                emptied.append(place)
            else:
                _move(place, destination)
        elif _is_accounted_for(path, found, current, journal):
            remove_file(place)
        elif current is not None and current.inode == journal.linked.get(path):
            rename(place, destination)  # A program has replaced a kept file after it was linked.
        else:
            _move(place, destination)
    for place in reversed(emptied):
        tick()
        if not os.listdir(place):
            os.rmdir(place)


def _is_accounted_for(path: bytes, found: Found, current: Found | None, journal: Journal) -> bool:
    is_in_new_version = current is not None and current.inode == found.inode and found.link_count > 1
    was_linked = journal.linked.get(path) == found.inode and found.link_count > 1
    return is_in_new_version or was_linked or journal.obsolete.get(path) == found.signature


def _move(source: bytes, destination: bytes) -> None:
    """Rename something without replacing anything."""
    if os.path.lexists(destination):
        folder, name = os.path.split(destination)
        taken = destination
        destination = below(folder, b"%s.kept-%s" % (name[:200], uuid4().hex[:8].encode()))
        _log.warning(
            "%s was written while it was replaced, and is kept as %s", shown(taken), shown(destination)
        )
    rename(source, destination)
