"""Moves what has changed into the old version, whose folders stay in place. Everything here blocks.

The journal is written before the first step, so the next start completes an update that a crash has interrupted.
"""

import errno
import os
import stat
import sys
from contextlib import suppress
from uuid import uuid4

import msgspec

from covey.errors import TransferError
from covey.system.file_systems import flush
from covey.system.files import replace_file
from covey.util.logs import get_logger
from covey.util.values import Value

from .journal import Journal, Step
from .manifest import ROOT, Kind, ancestors_of, below, parent_of, shown
from .state import State
from .trees import describe, look_at, remove_file, remove_tree, set_mode
from .worker import Stopped, Tick, Worker

_log = get_logger(__name__)


class _Exchange(Value):
    """A journal of version 1, which announced that `new` would be exchanged with the whole folder."""

    new_inode: int


def update(state: State, journal: Journal, worker: Worker) -> None:
    """Write a journal and take its steps. Closing the worker does not stop this between two steps.

    Raises:
        TransferError: a step has failed.
    """
    tick = state.touching(worker.tick)
    _link_replaced_files(state, journal, tick)
    state.write(state.journal, msgspec.msgpack.encode(journal))
    try:
        tick()
    except Stopped:
        os.unlink(state.journal)
        raise
    errors = _complete(state, journal, worker)
    with suppress(Stopped):  # The update has taken effect, so its result must not be lost.
        _remove_leftover(state.replaced, tick)
    if errors:
        raise TransferError(_partly_updated(state.name, errors[0]))


def settle(state: State, worker: Worker) -> bool:
    """Complete the update that a crash has interrupted, and return whether one has succeeded.

    What fails blocks no later transfer.
    """
    journal = _read_journal(state)
    errors = []
    if journal is not None:
        # A staged entry that is missing was moved before the crash, and a missing folder was removed on purpose.
        errors = [error for error in _complete(state, journal, worker) if error.errno != errno.ENOENT]
        if errors:
            _log.warning("%s", _partly_updated(state.target, errors[0]))
    _remove_leftover(state.replaced, state.touching(worker.tick))
    return journal is not None and not errors and os.path.lexists(state.target)


def _read_journal(state: State) -> Journal | None:
    try:
        with open(state.journal, "rb") as file:
            encoded = file.read()
    except FileNotFoundError:
        return None
    try:
        return msgspec.msgpack.decode(encoded, type=Journal)
    except ValueError:
        _set_aside(state, encoded)
        return None


def _partly_updated(name: bytes, error: OSError) -> str:
    return f"{shown(name)} is only partly updated; send it again: {describe(error)}"


def _link_replaced_files(state: State, journal: Journal, tick: Tick) -> None:
    """Put off freeing the replaced files, which takes far longer than the renames, until after the last step."""
    paths = [step.path for step in journal.steps if step.action == "file" and step.signature is not None]
    if paths:
        os.makedirs(state.replaced, exist_ok=True)
    for number, path in enumerate(paths):
        tick()
        with suppress(OSError, NotImplementedError):  # Without a second name, the rename only takes longer.
            os.link(below(state.target, path), below(state.replaced, b"%07d" % number), follow_symlinks=False)


def _complete(state: State, journal: Journal, worker: Worker) -> list[OSError]:
    """Take all steps, end the journal, and return the errors."""
    note_progress = state.touching(worker.note_progress)
    steps = _Steps(state)
    for step in journal.steps:
        note_progress()
        steps.take(step)
    folders = [below(state.target, path) for path, is_intact in steps.folders.items() if is_intact]
    flush([folder for folder in (*folders, state.inbox) if os.access(folder, os.R_OK)], note_progress)
    os.unlink(state.journal)
    flush([state.folder])
    if all(error.errno == errno.ENOENT for error in steps.errors):
        _remove_leftover(state.new, note_progress)
    return steps.errors


def _remove_leftover(place: bytes, tick: Tick) -> None:
    with suppress(OSError):  # NFS removes no file that a program has open, so a later transfer tries again.
        remove_tree(place, tick)


class _Steps:
    """Takes the steps of one journal.

    Attributes:
        folders: for the folder of each step, whether it is still there, and is reached through no link.
    """

    def __init__(self, state: State) -> None:
        self.errors: list[OSError] = []
        self.folders: dict[bytes, bool] = {}
        self._state = state
        self._lacks_files = False

    def take(self, step: Step) -> None:
        """Take a step, or note its error."""
        if self._lacks_files and step.action in ("link", "delete"):
            return  # A link could name the file that has failed, and the old files could still be needed.
        place = below(self._state.target, step.path)
        try:
            if step.action == "mode":
                if self._is_listed_file(place, step) or self._is_intact(step.path):
                    set_mode(place, step.mode)
            elif step.action == "delete":
                if self._is_reachable(step.path):
                    _delete(place, step)
            elif self._is_reachable(step.path):
                _move(below(self._state.new, step.path), place, step)
            else:
                raise FileNotFoundError(errno.ENOENT, "its folder has been removed", place)
        except OSError as error:
            self.errors.append(OSError(error.errno, error.strerror, place))
            self._lacks_files |= step.action in ("file", "folder") and error.errno != errno.ENOENT

    def _is_listed_file(self, place: bytes, step: Step) -> bool:
        """Whether a file is still the one for which a step was planned, and has got no second name since."""
        found = look_at(place) if self._is_reachable(step.path) else None
        if found is None or step.signature is None:
            return False
        return found.kind == Kind.FILE and found.inode == step.signature[0] and found.link_count == 1

    def _is_reachable(self, path: bytes) -> bool:
        return path == ROOT or self._is_intact(parent_of(path))

    def _is_intact(self, folder: bytes) -> bool:
        if folder not in self.folders:
            for path in sorted({folder, *ancestors_of([folder])} - self.folders.keys()):
                found = look_at(below(self._state.target, path)) if self._is_reachable(path) else None
                self.folders[path] = found is not None and found.kind == Kind.FOLDER
        return self.folders[folder]


def _move(staged: bytes, place: bytes, step: Step) -> None:
    found = look_at(place)
    if found is not None and found.signature != step.signature:
        if not os.path.lexists(staged):
            raise FileNotFoundError(errno.ENOENT, "its new version is missing")
        if found.kind != Kind.FOLDER:
            _keep(place, place)
        elif step.action == "folder":
            _merge(staged, place)
            return
    elif sys.platform == "win32" and found is not None and not found.mode & stat.S_IWRITE:
        os.chmod(place, stat.S_IWRITE)  # Windows does not replace a file that is read-only.
    replace_file(staged, place)


def _merge(staged: bytes, place: bytes) -> None:
    """Fill a new folder that a program has created first, as it may if it starts before the receiver after a crash."""
    for child in list(os.scandir(staged)):
        is_folder = child.is_dir(follow_symlinks=False)
        _move(child.path, below(place, child.name), Step("folder" if is_folder else "file", child.name))


def _delete(place: bytes, step: Step) -> None:
    """Remove something, unless a program has written to it since it was listed."""
    found = look_at(place)
    if found is None or step.signature is None or found.inode != step.signature[0]:
        return
    try:
        if found.kind == Kind.FOLDER:
            os.rmdir(place)
        elif found.signature == step.signature:
            remove_file(place)
    except OSError as error:
        if error.errno not in (errno.ENOTEMPTY, errno.EEXIST, errno.ENOENT):
            raise


def _set_aside(state: State, encoded: bytes) -> None:
    """End a journal that is damaged or of version 1. What was in use may contain files that programs have written."""
    old = below(state.folder, b"old")
    places = [old, state.new]
    with suppress(ValueError, FileNotFoundError):
        if msgspec.msgpack.decode(encoded, type=_Exchange).new_inode == os.lstat(state.new).st_ino:
            places.remove(state.new)  # The exchange has not happened, so this is only a partial version.
    if os.path.lexists(old) and not os.path.lexists(state.target):
        replace_file(old, state.target)
    for place in filter(os.path.lexists, places):
        _keep(place, state.target)
    flush([state.inbox])
    os.unlink(state.journal)


def _keep(source: bytes, place: bytes) -> None:
    folder, name = os.path.split(place)
    kept = below(folder, b"%s.kept-%s" % (name[:200], uuid4().hex[:8].encode()))
    replace_file(source, kept)
    _log.warning(
        "%s may have been written while it was replaced, and is kept as %s", shown(place), shown(kept)
    )
