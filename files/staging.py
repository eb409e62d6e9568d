"""Builds what has changed beside the old version, under the same paths. Everything here blocks."""

import errno
import os
import shutil
import stat
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from covey.errors import TransferError
from covey.system.file_systems import flush
from covey.system.files import BINARY, replace_file, write_at
from covey.util.sizes import size_text

from .block_sets import set_of
from .changes import HAS_MODES, Changes, file_mode, folder_mode
from .manifest import (
    HASH_SIZE,
    ROOT,
    ZERO_HASH,
    Block,
    Entry,
    Kind,
    Manifest,
    ancestors_of,
    below,
    blocks_of,
    hash_at,
    hash_of,
    parent_of,
    shown,
)
from .state import State, collision, path_mark
from .trees import NO_FOLLOW, Found, Tree, hash_file, remove_tree, set_mode, unlock_folder, walk
from .worker import Tick

_MAX_RESERVE: Final = 10**9
_RESERVE_SHARE: Final = 0.05
"""A transfer leaves this share of the disk free, or `_MAX_RESERVE` bytes if that is less."""
_ENTRY_SIZE: Final = 4096
"""The room that a file or a folder takes besides its data, as an estimate."""
_FLUSH_SIZE: Final = 32 << 20
"""Bytes after which data is flushed. One flush at the end could take so long that the disk would seem to hang."""
_WRITE: Final = os.O_WRONLY | NO_FOLLOW | BINARY


class DamagedBlock(TransferError):
    """Data does not have the hash that the manifest lists."""


class Staging:
    """The changed entries of one name, for a transfer that has its lock.

    Attributes:
        needed: the bytes that `prepare` has not found on this machine.
        entries: what is staged, parents first. That includes the unchanged folders that contain a change.
    """

    def __init__(self, state: State, manifest: Manifest, tick: Tick) -> None:
        self.needed = 0
        self.entries: dict[bytes, Entry] = {}
        self._state = state
        self._manifest = manifest
        self._tick = tick
        self._max_reserve = _MAX_RESERVE
        self._unflushed: set[bytes] = set()
        self._unflushed_size = 0

    def prepare(self, old: Tree, changes: Changes, read_old: Callable[[Block], bytes]) -> int:
        """Create the changed files, and fill in what the old version or an interrupted transfer has.

        Return all blocks that this machine then has.
        """
        changed = {entry.path for entry in changes.moves}
        paths = changed | ancestors_of(changed)
        self.entries = {path: entry for path, entry in self._manifest.entries.items() if path in paths}
        resumed = self._resume()
        blocks = self._manifest.numbered_blocks(changed)
        lacking = {number: block for number, block in blocks if not _has(block, resumed)}
        self.needed = sum(block.size for block in lacking.values())
        self._limit_reserve(freed=sum(old[path].size for path in changes.actions if path in old))
        self._check_room((len(self.entries) - len(resumed)) * _ENTRY_SIZE, is_estimate=True)
        for entry in self.entries.values():
            self._tick()
            if entry.path not in resumed and entry.kind != Kind.LINK:
                self._create(entry, old.get(entry.path))
        self._check_room(self.needed)
        return self._manifest.all_blocks & ~set_of(self._copy_from(old, lacking, read_old))

    def _resume(self) -> Tree:
        """Return what can be used of an interrupted transfer, and remove the rest."""
        resumed: Tree = {}
        for path, found in walk(self._state.new, self._tick):
            place = self._place(path)
            entry = self.entries.get(path)
            if entry is not None and entry.kind == found.kind == Kind.FOLDER:
                unlock_folder(place, found)
                resumed[path] = found
            elif entry is not None and self._can_continue(entry, found):
                set_mode(place, 0o600)
                resumed[path] = found
            else:
                remove_tree(place, self._tick)
        return resumed

    def _can_continue(self, entry: Entry, found: Found) -> bool:
        is_alike = entry.kind == found.kind == Kind.FILE and found.size <= entry.size
        # A file with a second name may be part of the old version or of a backup, which writing would damage.
        if not is_alike or found.link_count > 1:
            return False
        found.content = hash_file(self._place(entry.path), found.size, self._tick)
        blocks = blocks_of(entry.path, entry.size, entry.content)
        holes = (block.offset for block in blocks if block.hash == ZERO_HASH)
        return all(hash_at(found.content, offset) in (ZERO_HASH, b"") for offset in holes)

    def _create(self, entry: Entry, old: Found | None) -> None:
        is_existing_folder = old is not None and old.kind == entry.kind == Kind.FOLDER
        try:
            if is_existing_folder and self._create_with_group(entry, below(self._state.target, entry.path)):
                return
            if entry.path == ROOT and self._create_with_group(entry, self._state.inbox):
                return
            _create_empty(self._place(entry.path), entry)
        except FileExistsError:
            raise collision(below(self._state.name, entry.path)) from None

    def _create_with_group(self, entry: Entry, folder: bytes) -> bool:
        """Create an entry that passes on the group of a setgid folder. Return False if that is needless or forbidden.

        The entry begins in that folder, because an account that is not in the group can get it only by inheritance.
        """
        wanted = _inherited_group(folder)
        staged_parent = self._state.folder if entry.path == ROOT else self._place(parent_of(entry.path))
        if wanted is None or wanted == _inherited_group(staged_parent) or not os.access(folder, os.W_OK):
            return False
        if os.path.lexists(self._place(entry.path)):
            raise FileExistsError
        temporary = below(folder, b".covey-" + path_mark(self._state.name).hex().encode())
        remove_tree(temporary, self._tick)
        _create_empty(temporary, entry)
        replace_file(temporary, self._place(entry.path))
        return True

    def _copy_from(
        self, old: Tree, lacking: dict[int, Block], read_old: Callable[[Block], bytes]
    ) -> list[int]:
        """Copy the blocks that the old version has anywhere, and return the others."""
        wanted = {block.hash for block in lacking.values()}
        known: dict[bytes, Block] = {}
        for path, found in old.items():
            may_have_one = found.content in wanted or len(found.content) > HASH_SIZE
            if may_have_one and found.kind == Kind.FILE:
                blocks = blocks_of(path, found.size, found.content)
                known |= {block.hash: block for block in blocks if block.hash in wanted}
        remaining = []
        for number, block in lacking.items():
            self._tick()
            if block.hash not in known or not self._copy(number, known[block.hash], read_old):
                remaining.append(number)
        return remaining

    def _copy(self, number: int, block: Block, read_old: Callable[[Block], bytes]) -> bool:
        try:
            self.write([number], read_old(block))
        except FileNotFoundError, DamagedBlock:  # The old version is being changed.
            return False
        self.needed -= block.size
        return True

    def write(self, numbers: Sequence[int], data: bytes) -> None:
        """Check a batch against the manifest, and write it.

        Raises:
            DamagedBlock: the data is wrong. The blocks before the wrong one have been written.
        """
        self._check_room(len(data), is_estimate=True)
        rest = memoryview(data)
        for block in map(self._manifest.block, numbers):
            part = rest[: block.size]
            rest = rest[block.size :]
            if len(part) != block.size or hash_of(part) != block.hash:
                name = shown(below(self._state.name, block.path))
                raise DamagedBlock(f"{name} has changed at the sender during the transfer; send it again")
            if block.path in self.entries:
                self._write_block(block, part)
        self._unflushed_size += len(data)
        if self._unflushed_size >= _FLUSH_SIZE:
            flush(self._unflushed, self._tick)
            self._unflushed = set()
            self._unflushed_size = 0

    def _write_block(self, block: Block, data: memoryview) -> None:
        place = self._place(block.path)
        descriptor = os.open(place, _WRITE)
        try:
            written = 0
            while written < block.size:
                written += write_at(descriptor, [data[written:]], block.offset + written)
        finally:
            os.close(descriptor)
        self._unflushed.add(place)

    def _limit_reserve(self, freed: int) -> None:
        """Let an update that frees more than it needs use half of the room, or a full disk would have to stay full."""
        if freed > self.needed:
            free = shutil.disk_usage(os.fsdecode(self._state.folder)).free
            self._max_reserve = min(_MAX_RESERVE, free // 2)

    def _check_room(self, needed: int, *, is_estimate: bool = False) -> None:
        """Raise OSError with ENOSPC unless the reserve stays free after this many further bytes."""
        total, _, free = shutil.disk_usage(os.fsdecode(self._state.folder))
        reserve = min(self._max_reserve, total * _RESERVE_SHARE)
        has_no_size = total == 0  # ramfs and some FUSE file systems report none.
        if not needed or has_no_size or needed + reserve <= free:
            return
        if is_estimate:
            reason = f"its disk is full: {size_text(free)} are free"
        else:
            reason = f"it needs {size_text(needed)}, but only {size_text(free)} are free"
        if needed <= free:
            reason += f", of which {size_text(reserve)} must stay free"
        raise OSError(errno.ENOSPC, reason)

    def finish(self) -> None:
        """Add links, modes and times, and flush everything. Links come last, so that nothing is written through one."""
        written = []
        for entry in self.entries.values():
            self._tick()
            place = self._place(entry.path)
            if entry.kind == Kind.LINK:
                self._create_link(entry)
                continue
            written.append(place)
            if entry.kind == Kind.FOLDER:
                _finish_folder(place, entry)
                continue
            if entry.content.endswith(ZERO_HASH):
                os.truncate(place, entry.size)
            set_mode(place, file_mode(entry))
            set_time(place, entry)
        flush(written, self._tick)

    def _create_link(self, entry: Entry) -> None:
        target = os.fsdecode(entry.content).replace("/", os.sep)
        try:
            os.symlink(target, os.fsdecode(self._place(entry.path)))
            os.lstat(self._place(entry.path))  # Wine reports success without creating a link.
        except FileExistsError:
            raise collision(below(self._state.name, entry.path)) from None
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise
            name = shown(below(self._state.name, entry.path))
            raise TransferError(
                f"it cannot create the link {name}: {error.strerror}; try --follow-links"
            ) from error

    def _place(self, path: bytes) -> bytes:
        return below(self._state.new, path)


def _has(block: Block, resumed: Tree) -> bool:
    if block.hash == ZERO_HASH:
        return True
    return block.path in resumed and hash_at(resumed[block.path].content, block.offset) == block.hash


def _create_empty(place: bytes, entry: Entry) -> None:
    if entry.kind == Kind.FOLDER:
        os.mkdir(
            place, folder_mode(entry) if HAS_MODES else 0o777
        )  # On Windows, 0o700 would set a private ACL.
    else:
        # The file starts empty, because some systems would fill all of it with zeros first.
        os.close(os.open(place, _WRITE | os.O_CREAT | os.O_EXCL, 0o600))


def _inherited_group(folder: bytes) -> int | None:
    status = os.lstat(folder)
    return status.st_gid if status.st_mode & stat.S_ISGID else None


def _finish_folder(place: bytes, entry: Entry) -> None:
    """Set a folder's mode only if it differs, because chmod clears the setgid bit for accounts outside the group."""
    current = stat.S_IMODE(os.lstat(place).st_mode)
    mode = folder_mode(entry) | current & stat.S_ISGID
    if mode != current:
        set_mode(place, mode)


def set_time(path: bytes, entry: Entry) -> None:
    """Give a file the time of its entry, if the file system can store it and this account may set it."""
    with suppress(OSError, OverflowError):
        os.utime(path, ns=(entry.time, entry.time), follow_symlinks=sys.platform == "win32")
