"""Plans the steps of an update, and checks that each is possible. Everything here blocks."""

import errno
import os
import stat
import sys
from contextlib import suppress
from typing import Final, Literal

import msgspec

from covey.errors import TransferError
from covey.system.files import replace_file
from covey.util.values import Value

from .changes import Changes
from .manifest import ROOT, Kind, below, parent_of, shown
from .state import State, collision
from .trees import Signature, Tree, look_at
from .worker import Tick

_Action = Literal["file", "folder", "link", "delete", "mode"]
_MOVES: Final[dict[Kind, _Action]] = {Kind.FILE: "file", Kind.FOLDER: "folder", Kind.LINK: "link"}


class Step(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One change of the tree, which does no harm if it is repeated.

    Attributes:
        action: `file`, `folder` and `link` move such an entry from the staged tree.
        signature: what may be replaced, deleted or given the mode; None for a new name.
    """

    action: _Action
    path: bytes
    signature: Signature | None = None
    mode: int = 0


class Journal(Value):
    """What is needed to finish an update."""

    version: Literal[2]
    steps: list[Step]


def plan(state: State, old: Tree, changes: Changes, tick: Tick) -> Journal:
    """Return the steps in an order in which no file or link names something that is still or already missing.

    Raises:
        OSError, TransferError: a step would fail.
    """
    changed = {entry.path for entry in changes.moves}
    # What is inside a new folder moves with that folder.
    moves = [entry for entry in changes.moves if entry.path == ROOT or parent_of(entry.path) not in changed]
    moves.sort(key=lambda entry: (entry.kind == Kind.LINK, entry.path in old))
    for path in changes.actions.keys() & old.keys() - changes.modes.keys():
        tick()
        _check_removable(state, path, old, is_opened=parent_of(path) in changes.modes)
    deleted = changes.deleted
    obstacles = _obstacles(state, old, [entry.path for entry in moves], deleted, tick)

    # A folder denies access before it gets new files, and grants more only after it has lost its old ones.
    steps = [
        Step("mode", path, old[path].signature, mode & (old[path].mode | stat.S_IRWXU))
        for path, mode in changes.modes.items()
    ]
    for entry in moves:
        found = old.get(entry.path)
        in_the_way = obstacles.get(entry.path, [])
        if found is not None and Kind.FOLDER in (found.kind, entry.kind):
            in_the_way = [entry.path, *in_the_way]
            found = None
        if in_the_way:
            steps += _deletions(in_the_way, old)
        steps.append(Step(_MOVES[entry.kind], entry.path, found.signature if found else None))
    cleared = {path for paths in obstacles.values() for path in paths}
    steps += _deletions([path for path in deleted if path not in cleared], old)
    steps += [Step("mode", path, old[path].signature, mode) for path, mode in changes.modes.items()]
    return Journal(2, steps)


def _deletions(parents_first: list[bytes], old: Tree) -> list[Step]:
    return [Step("delete", path, old[path].signature) for path in reversed(parents_first)]


def _obstacles(
    state: State, old: Tree, moves: list[bytes], deleted: list[bytes], tick: Tick
) -> dict[bytes, list[bytes]]:
    """Return what must be deleted before each move, parents first.

    That is the contents of a folder that becomes a file, and a name that the file system takes for the new one, as it
    may take `Readme` for `README`.
    """
    successors = {path: path for path in moves if path in old}
    extras = {(parent_of(path), old[path].inode): path for path in deleted}
    for path in moves:
        tick()
        found = None if path in old else look_at(below(state.target, path))
        if found is None:
            continue
        if namesake := extras.get((parent_of(path), found.inode)):
            successors[namesake] = path
        elif any(other.inode == found.inode for other in old.values()):
            raise collision(below(state.name, path))
        else:
            raise changed_meanwhile(state, path)
    obstacles: dict[bytes, list[bytes]] = {}
    for path in deleted:
        successor = successors.get(path, successors.get(parent_of(path)))
        if successor is not None:
            successors[path] = successor
            obstacles.setdefault(successor, []).append(path)
    return obstacles


def _check_removable(state: State, path: bytes, old: Tree, *, is_opened: bool) -> None:
    place = below(state.target, path)
    if sys.platform == "win32":
        replace_file(place, place)  # Windows refuses this while a program has the file open.
        return
    folder = old[parent_of(path)] if path != ROOT else look_at(state.inbox)
    is_sticky = folder is not None and folder.mode & stat.S_ISVTX
    if folder and is_sticky and os.geteuid() not in (0, folder.owner, old[path].owner):
        raise PermissionError(errno.EPERM, "it belongs to another account, in a sticky folder", place)
    if old[path].kind != Kind.FOLDER and not is_opened:
        # rmdir cannot remove a file, but Linux first checks all that a removal needs, such as the immutable flag.
        with suppress(NotADirectoryError, FileNotFoundError):
            os.rmdir(place)


def changed_meanwhile(state: State, path: bytes) -> TransferError:
    """Return the error for something that a program has written or removed since the transfer began."""
    return TransferError(f"{shown(below(state.name, path))} was changed on that machine during the transfer")
