"""Builds the new version beside the old one. Everything here blocks."""

from __future__ import annotations

import errno
import os
import shutil
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from covey.errors import TransferError
from covey.system.file_systems import flush
from covey.system.files import BINARY, write_at
from covey.util.sizes import size_text

from .block_sets import set_of
from .changes import HAS_MODES, file_mode, folder_mode, has_other_mode, is_equal
from .manifest import ZERO_HASH, Block, Entry, Kind, Manifest, below, blocks_of, hash_at, hash_of, shown
from .state import State, collision
from .trees import NO_FOLLOW, Found, Tree, hash_file, look_at, read_blocks, remove_tree, unlock_folder, walk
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
    """The new version of one name, for a transfer that has its lock.

    Attributes:
        needed: the bytes that `prepare` has not found on this machine.
        linked: the files that are hard links to those of the old version, which must not be changed.
    """

    def __init__(self, state: State, manifest: Manifest, tick: Tick) -> None:
        self.needed = 0
        self.linked: set[bytes] = set()
        self._state = state
        self._manifest = manifest
        self._tick = tick
        self._unflushed: set[bytes] = set()
        self._unflushed_size = 0

    def prepare(self, old: Tree) -> int:
        """Create all files, and fill in what the old version or an interrupted transfer has. Return those blocks."""
        resumed = self._resume(old)
        self._check_room((len(self._manifest.entries) - len(resumed)) * _ENTRY_SIZE, is_estimate=True)
        for entry in self._manifest.entries.values():
            self._tick()
            if entry.path not in resumed:
                self._create(entry, old.get(entry.path))
        lacking = [
            number for number, block in enumerate(self._manifest.blocks()) if not self._has(block, resumed)
        ]
        self.needed = sum(self._manifest.block(number).size for number in lacking)
        self._check_room(self.needed)
        return self._manifest.all_blocks & ~set_of(self._copy_from(old, lacking))

    def _resume(self, old: Tree) -> Tree:
        """Return what can be used of an interrupted transfer, and remove the rest."""
        resumed: Tree = {}
        for path, found in walk(self._state.new, self._tick):
            place = self._place(path)
            entry = self._manifest.entries.get(path)
            if entry is not None and entry.kind == found.kind == Kind.FOLDER:
                unlock_folder(place, found)
                resumed[path] = found
            elif entry is not None and self._can_continue(entry, found, old.get(path)):
                os.chmod(place, 0o600)
                resumed[path] = found
            else:
                remove_tree(place, self._tick)
        return resumed

    def _can_continue(self, entry: Entry, found: Found, old: Found | None) -> bool:
        is_part_of_old = found.link_count > 1 or (old is not None and old.inode == found.inode)
        is_alike = entry.kind == found.kind == Kind.FILE and found.size <= entry.size
        if is_part_of_old or not is_alike or _can_link(entry, old):
            return False
        found.content = hash_file(self._place(entry.path), found.size, self._tick)
        blocks = blocks_of(entry.path, entry.size, entry.content)
        holes = (block.offset for block in blocks if block.hash == ZERO_HASH)
        return all(hash_at(found.content, offset) in (ZERO_HASH, b"") for offset in holes)

    def _create(self, entry: Entry, old: Found | None) -> None:
        place = self._place(entry.path)
        try:
            if entry.kind == Kind.FOLDER:
                os.mkdir(place, 0o700 if HAS_MODES else 0o777)  # On Windows, 0o700 would set a private ACL.
            elif _can_link(entry, old) and self.link_from_old(entry.path):
                self.linked.add(entry.path)
            elif entry.kind == Kind.FILE:
                # The file starts empty, because some systems would fill all of it with zeros first.
                os.close(os.open(place, _WRITE | os.O_CREAT | os.O_EXCL, 0o600))
        except FileExistsError:
            raise collision(below(self._state.name, entry.path)) from None

    def link_from_old(self, path: bytes) -> bool:
        """Give a file of the old version a name in the new one. Return False if that is not possible or permitted."""
        try:
            os.link(below(self._state.target, path), self._place(path), follow_symlinks=False)
        except FileExistsError:
            raise collision(below(self._state.name, path)) from None
        except OSError, NotImplementedError:
            if os.path.lexists(self._place(path)):
                raise collision(below(self._state.name, path)) from None
            return False
        return True

    def _has(self, block: Block, resumed: Tree) -> bool:
        if block.hash == ZERO_HASH or block.path in self.linked:
            return True
        return block.path in resumed and hash_at(resumed[block.path].content, block.offset) == block.hash

    def _copy_from(self, old: Tree, lacking: list[int]) -> list[int]:
        """Copy the blocks that the old version has anywhere, and return the others."""
        files = ((path, found) for path, found in old.items() if found.kind == Kind.FILE)
        known = {
            block.hash: block for path, found in files for block in blocks_of(path, found.size, found.content)
        }
        if not known:
            return lacking
        remaining = []
        for number in lacking:
            self._tick()
            block = known.get(self._manifest.block(number).hash)
            if block is None or not self._copy(number, block):
                remaining.append(number)
        return remaining

    def _copy(self, number: int, block: Block) -> bool:
        try:
            self.write([number], read_blocks(self._state.target, [block]))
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
            if block.path not in self.linked:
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

    def _check_room(self, needed: int, *, is_estimate: bool = False) -> None:
        """Raise OSError with ENOSPC unless the reserve stays free after this many further bytes."""
        total, _, free = shutil.disk_usage(os.fsdecode(self._state.folder))
        reserve = min(_MAX_RESERVE, total * _RESERVE_SHARE)
        if not needed or needed + reserve <= free:
            return
        if is_estimate:
            reason = f"its disk is full: {size_text(free)} are free"
        else:
            reason = f"it needs {size_text(needed)}, but only {size_text(free)} are free"
        if needed <= free:
            reason += f", of which {size_text(reserve)} must stay free"
        raise OSError(errno.ENOSPC, reason)

    def finish_files(self) -> None:
        """Add links, modes and times, and flush the files. Links come last, so that nothing is written through one."""
        written = []
        for entry in self._manifest.entries.values():
            self._tick()
            if entry.kind == Kind.LINK:
                self._create_link(entry)
            elif entry.kind == Kind.FILE and entry.path not in self.linked:
                written.append(self._place(entry.path))
                if entry.content.endswith(ZERO_HASH):
                    os.truncate(written[-1], entry.size)
                _set_mode(written[-1], file_mode(entry))
                set_time(written[-1], entry)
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

    def add_kept(self, old: Tree, kept: Sequence[bytes]) -> set[bytes]:
        """Add what stays although the source lacks it. Return the files that could be linked; the swap moves others."""
        linked = set()
        for path in kept:
            self._tick()
            if old[path].kind != Kind.FOLDER:
                if self.link_from_old(path):
                    linked.add(path)
                continue
            try:
                os.mkdir(self._place(path))
            except FileExistsError:
                raise collision(below(self._state.name, path)) from None
        return linked

    def finish_folders(self, old: Tree, kept: Sequence[bytes]) -> None:
        """Give all folders their modes, and flush them."""
        modes = {
            path: folder_mode(entry, old.get(path))
            for path, entry in self._manifest.entries.items()
            if entry.kind == Kind.FOLDER
        }
        modes |= {path: old[path].mode for path in kept if old[path].kind == Kind.FOLDER}
        for path, mode in modes.items():
            self._tick()
            exists = path in old and old[path].kind == Kind.FOLDER
            if exists and not _copy_access(below(self._state.target, path), self._place(path)):
                mode &= ~0o070  # These permissions were meant for another group.
            _set_mode(self._place(path), mode)
        flush([self._place(path) for path in modes], self._tick)

    def check_linked(self, old: Tree) -> None:
        """Raise TransferError if a program has written to a file that both versions share since it was hashed."""
        for path in self.linked:
            self._tick()
            found = look_at(self._place(path))
            if found is None or found.signature != old[path].signature:
                name = shown(below(self._state.name, path))
                raise TransferError(f"{name} was changed on that machine during the transfer")

    def _place(self, path: bytes) -> bytes:
        return below(self._state.new, path)


def _can_link(entry: Entry, old: Found | None) -> bool:
    return (
        entry.kind == Kind.FILE
        and old is not None
        and is_equal(entry, old)
        and not has_other_mode(entry, old)
    )


def _copy_access(source: bytes, target: bytes) -> bool:
    """Give a folder the owner, group and ACL of another, as far as permitted. Return whether it has that group."""
    if sys.platform == "win32":
        return True
    wanted = os.lstat(source)
    with suppress(OSError):
        os.chown(target, -1, wanted.st_gid)
        os.chown(target, wanted.st_uid, -1)
    with suppress(OSError):
        shutil.copystat(source, target, follow_symlinks=False)
        os.utime(target)  # Programs such as Python notice new files by the time of their folder.
    return os.lstat(target).st_gid == wanted.st_gid


def _set_mode(path: bytes, mode: int) -> None:
    if not HAS_MODES:
        return
    try:
        os.chmod(path, mode)
    except OSError as error:
        # FAT and some network file systems have no modes.
        if error.errno not in (errno.EPERM, errno.ENOTSUP):
            raise


def set_time(path: bytes, entry: Entry) -> None:
    """Give a file the time of its entry, if the file system can store it and this account may set it."""
    with suppress(OSError, OverflowError):
        os.utime(path, ns=(entry.time, entry.time), follow_symlinks=sys.platform == "win32")
