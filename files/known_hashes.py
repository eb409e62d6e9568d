"""Remembers the hashes of a tree's files, so that a transfer reads only those that have changed. Everything blocks."""

import os
import re
import time
import zlib
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Final
from uuid import uuid4

import msgspec

from covey.system.entries import make_folders
from covey.system.file_systems import flush, has_true_times

from .manifest import Block, below, hash_of
from .trees import Found, Tree, read_blocks
from .worker import Tick

_SECOND: Final = 10**9
_MIN_AGE: Final = 3 * _SECOND
"""Nanoseconds after a write during which another one might leave the file's times as they are."""
_CLOCK_LAG: Final = _SECOND // 10
"""Nanoseconds by which a ctime may be earlier than its write, because the kernel's coarse clock supplies it."""
_MAX_DIRTY_TIME: Final = 600 * _SECOND
"""Nanoseconds after a write by which the kernel has long flushed it."""
_LIFETIME: Final = 7 * 86400
"""Seconds after its last use from which a cache is removed if its tree is gone."""
_HEADER: Final = b"covey files hashes 1\n"
_MAX_HEADER_SIZE: Final = 8192
_NAME: Final = re.compile(rb"(?:hashes|[0-9a-f]{64})(?P<temporary>\.[0-9a-f]{32})?")
"""The name of a receiver's or a sender's cache."""


class _Row(msgspec.Struct, array_like=True, frozen=True, gc=False):
    inode: int
    size: int
    time: int
    change_time: int
    hashes: bytes


class KnownHashes:
    """The cache of one tree. A missing, damaged or unwritable file only costs time.

    Create it before the tree is listed, because only hashes of files that were old by then can be remembered.

    Args:
        reads_all: whether to discard what the file says.
        is_read_only: whether to leave the file as it is.
    """

    def __init__(self, file: bytes, root: bytes, *, reads_all: bool, is_read_only: bool) -> None:
        self._is_read_only = is_read_only
        self._file = file
        self._root = root
        self._started_at = time.time_ns()
        self._newest = self._started_at - _MIN_AGE
        self._rows = {} if reads_all else _load(file)
        self._is_saved = not reads_all
        self._is_discarded = False
        self._has_true_times: dict[int, bool] = {}
        self._recalled: set[bytes] = set()
        self._flushed: set[bytes] = set()

    def recall(self, tree: Tree) -> None:
        """Fill in the hashes of the files that have not changed, and forget all others."""
        rows = {}
        for path, row in self._rows.items():
            found = tree.get(path)
            if found is None or found.change_time != row.change_time or found.time != row.time:
                continue
            if found.inode == row.inode and found.size == row.size and self._trusts(path, found):
                found.content = row.hashes
                rows[path] = row
        self._is_saved &= len(rows) == len(self._rows)
        self._recalled.update(rows)
        self._rows = rows

    def is_snapshot(self, tree: Tree) -> bool:
        """Whether the times prove that nothing has changed while the tree was listed."""
        latest = max(found.change_time for found in tree.values())
        samples = {found.device: path for path, found in tree.items()}
        has_real_times = all(self._has_real_time(path, tree[path]) for path in samples.values())
        return has_real_times and latest < self._started_at - _CLOCK_LAG

    def before_hashing(self, tree: Tree, paths: Collection[bytes], tick: Tick) -> None:
        """Flush recent writes, because further writes through a mapping change no time while its page is dirty."""
        if self._is_read_only:
            return
        settled = [path for path in paths if self._is_settled(path, tree[path])]
        recent: dict[int, list[bytes]] = {}
        for path in settled:
            if tree[path].change_time > self._newest - _MAX_DIRTY_TIME:
                recent.setdefault(tree[path].device, []).append(below(self._root, path))
        with suppress(OSError):
            for places in recent.values():
                flush(places, tick)
            self._flushed.update(settled)

    def remember(self, path: bytes, found: Found) -> None:
        """Note the hashes that have just been read, with the times from before that."""
        self._recalled.discard(path)
        if path in self._flushed:
            self._flushed.remove(path)
            self._rows[path] = _Row(found.inode, found.size, found.time, found.change_time, found.content)
            self._is_saved = False

    def read(self, blocks: Iterable[Block], *, follow_links: bool = False) -> bytes:
        """Return the data of some blocks, and discard the cache if it was wrong about one. Any thread may call this."""
        parts = []
        for block in blocks:
            parts.append(read_blocks(self._root, [block], follow_links=follow_links))
            if block.path in self._recalled and hash_of(parts[-1]) != block.hash:
                self._is_discarded = True
                self._remove()
        return b"".join(parts)

    def save(self) -> None:
        """Write the cache if it has changed, and otherwise note that it is in use."""
        if self._is_read_only:
            return
        if self._is_discarded or not self._rows:
            self._remove()
            return
        temporary = self._file + b"." + uuid4().hex.encode()
        with suppress(OSError):
            if self._is_saved:
                os.utime(self._file)
                return
            rows = msgspec.msgpack.encode(self._rows)
            make_folders(os.fsdecode(os.path.dirname(self._file)))
            try:
                with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as stream:
                    stream.writelines((_HEADER, self._root, b"\0", _checksum(rows), rows))
                os.replace(temporary, self._file)
                self._is_saved = True
            finally:
                os.unlink(temporary)

    def _remove(self) -> None:
        with suppress(OSError):
            os.unlink(self._file)

    def _is_settled(self, path: bytes, found: Found) -> bool:
        return found.change_time < self._newest and self._has_real_time(path, found)

    def _has_real_time(self, path: bytes, found: Found) -> bool:
        # An image whose times were fixed when it was built has whole seconds, and keeps them in its next version.
        return found.change_time % _SECOND != 0 and self._trusts(path, found)

    def _trusts(self, path: bytes, found: Found) -> bool:
        if found.device not in self._has_true_times:
            self._has_true_times[found.device] = has_true_times(below(self._root, path))
        return self._has_true_times[found.device]


def remove_expired(folder: bytes) -> None:
    """Remove those caches in a folder that are unused, and whose trees are gone."""
    with suppress(OSError):
        for name in filter(None, map(_NAME.fullmatch, os.listdir(folder))):
            file = below(folder, name[0])
            with suppress(OSError):
                is_unused = time.time() - os.stat(file).st_mtime > _LIFETIME
                if is_unused and (name["temporary"] or not os.path.exists(_root_of(file))):
                    os.unlink(file)


def _root_of(file: bytes) -> bytes:
    with open(file, "rb") as stream:
        return stream.read(_MAX_HEADER_SIZE).removeprefix(_HEADER).partition(b"\0")[0]


def _load(file: bytes) -> dict[bytes, _Row]:
    with suppress(OSError, msgspec.DecodeError), open(file, "rb") as stream:
        header, _, rest = stream.read().partition(b"\0")
        rows = memoryview(rest)[4:]
        if header.startswith(_HEADER) and rest.startswith(_checksum(rows)):
            return msgspec.msgpack.decode(rows, type=dict[bytes, _Row])
    return {}


def _checksum(rows: bytes | memoryview) -> bytes:
    return zlib.crc32(rows).to_bytes(4)
