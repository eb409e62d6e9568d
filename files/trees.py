"""Lists, hashes, reads and removes trees of files. Everything here blocks."""

import errno
import os
import stat
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final

import msgspec

from covey.errors import TransferError
from covey.system.file_systems import mount_points
from covey.system.files import BINARY
from covey.util.native import native, start_thread

from .manifest import BLOCK_SIZE, ROOT, Block, Kind, below, block_count, hash_of, parent_of, shown
from .worker import Tick

NO_FOLLOW: Final[int] = getattr(os, "O_NOFOLLOW", 0)
_READ: Final[int] = os.O_RDONLY | BINARY | getattr(os, "O_NONBLOCK", 0)
"""Without `O_NONBLOCK`, a pipe that has taken the place of a file would block for ever."""
_HASHING_THREADS: Final = min(4, os.cpu_count() or 1)
_MIN_BLOCKS_PER_THREAD: Final = 8
_JUNCTION: Final = 0xA0000003
"""The reparse tag of a junction or a mounted volume on Windows, which otherwise looks like a folder."""

_INODE_MODULUS: Final = (1 << 64) - 59
"""The largest prime that a journal can store. ReFS on Windows numbers its files with 128 bits."""

_KINDS: Final = {stat.S_IFDIR: Kind.FOLDER, stat.S_IFLNK: Kind.LINK}

Signature = tuple[int, int, int]
"""The inode, size and time of a file, which tell whether it has changed since it was listed."""
IsExcluded = Callable[[bytes, bool], bool]
"""Takes a path and whether it is a folder."""


class Found(msgspec.Struct, gc=False):
    """A file, folder or link on this machine."""

    kind: Kind
    mode: int
    time: int
    size: int
    inode: int
    device: int
    link_count: int
    owner: int
    change_time: int
    """The ctime, which no program can set back."""
    content: bytes = b""
    """As in `Entry`, once a file has been hashed."""
    is_mount: bool = False

    @property
    def signature(self) -> Signature:
        """What changes when it is written or replaced."""
        return self.inode, self.size, self.time

    def is_unchanged_since(self, earlier: Found) -> bool:
        """Whether neither the signature nor the ctime differs from an earlier look."""
        return self.change_time == earlier.change_time and self.signature == earlier.signature


Tree = dict[bytes, Found]
"""Everything below a root by its path, parents first."""


def look_at(path: bytes, *, follow_links: bool = False) -> Found | None:
    """Return what a path names, or None if it does not exist."""
    try:
        status = os.stat(path) if follow_links else os.lstat(path)
        mode = status.st_mode
        is_file = stat.S_ISREG(mode)
        found = Found(
            Kind.FILE if is_file else _KINDS.get(stat.S_IFMT(mode), Kind.SPECIAL),
            stat.S_IMODE(mode),
            status.st_mtime_ns,
            status.st_size if is_file else 0,
            status.st_ino % _INODE_MODULUS,
            status.st_dev,
            status.st_nlink,
            status.st_uid,
            status.st_ctime_ns,
        )
        if is_file:
            return found
        if found.kind == Kind.LINK:
            found.content = os.readlink(path).replace(os.sep.encode(), b"/")
        elif getattr(status, "st_reparse_tag", 0) == _JUNCTION:
            found.kind = Kind.SPECIAL
    except FileNotFoundError, NotADirectoryError:
        return None
    return found


def walk(
    root: bytes,
    tick: Tick,
    *,
    follow_links: bool = False,
    is_excluded: IsExcluded | None = None,
    enters: Callable[[bytes, Found], bool] = lambda path, found: True,
) -> Iterator[tuple[bytes, Found]]:
    """Yield everything below a root that has no links in its own path, parents first.

    Args:
        root: a file or a folder, which need not exist.
        tick: is called for each entry.
        follow_links: whether to yield what links point to.
        is_excluded: tells what is neither examined nor entered.
        enters: tells whether to list a folder that has been yielded.

    Raises:
        TransferError: a link that is followed leads nowhere, or in a circle.
    """
    mounts = mount_points()
    folders: Tree = {}
    prefix = root + b"/"
    pending = [ROOT]
    while pending:
        tick()
        path = pending.pop()
        place = prefix + path if path else root
        found = look_at(place, follow_links=follow_links)
        if found is None:
            if follow_links and os.path.islink(place):
                raise TransferError(f"the link {shown(place)} points to nothing")
            continue
        found.is_mount = place in mounts
        if found.kind != Kind.FOLDER:
            yield path, found
            continue
        if path != ROOT and found.device != folders[parent_of(path)].device:
            found.is_mount = True
        if follow_links and _is_own_ancestor(path, found, folders):
            raise TransferError(f"the link {shown(place)} points to a folder that contains it")
        yield path, found
        if enters(path, found):
            folders[path] = found
            with suppress(FileNotFoundError, NotADirectoryError):
                pending += sorted(_children(root, path, is_excluded, follow_links=follow_links), reverse=True)


def _children(
    root: bytes, folder: bytes, is_excluded: IsExcluded | None, *, follow_links: bool
) -> list[bytes]:
    prefix = folder + b"/" if folder else ROOT
    if is_excluded is None:
        return [prefix + name for name in os.listdir(below(root, folder))]
    with os.scandir(below(root, folder)) as listing:
        return [
            prefix + child.name
            for child in listing
            if not is_excluded(prefix + child.name, _is_folder(child, follow_links=follow_links))
        ]


def _is_folder(child: os.DirEntry[bytes], *, follow_links: bool) -> bool:
    is_followed = follow_links and child.is_symlink()
    return os.path.isdir(child.path) if is_followed else child.is_dir(follow_symlinks=False)


def _is_own_ancestor(path: bytes, folder: Found, folders: Tree) -> bool:
    while path != ROOT:
        path = parent_of(path)
        if (folders[path].inode, folders[path].device) == (folder.inode, folder.device):
            return True
    return False


def subtrees(tree: Tree, is_top: Callable[[Found], bool]) -> set[bytes]:
    """Return the paths of some entries of a tree, and of everything below them."""
    paths = {path for path, found in tree.items() if is_top(found)}
    if paths:
        for path in tree:
            if parent_of(path) in paths:
                paths.add(path)
    return paths


def hash_file(path: bytes, size: int, tick: Tick, *, follow_links: bool = False) -> bytes:
    """Return the hashes of a file's blocks. Several threads share a large file."""
    count = block_count(size)
    threads = min(_HASHING_THREADS, count // _MIN_BLOCKS_PER_THREAD)
    hashes = [b""] * count
    positions = iter(range(count))

    def hash_blocks() -> None:
        descriptor = _open(path, follow_links=follow_links)
        try:
            for position in positions:
                tick()
                offset = position * BLOCK_SIZE
                hashes[position] = hash_of(_read(descriptor, offset, min(BLOCK_SIZE, size - offset)))
        finally:
            os.close(descriptor)

    if threads < 2:
        hash_blocks()
        return b"".join(hashes)
    endings = native("queue", "SimpleQueue")()

    def hash_in_thread() -> None:
        try:
            hash_blocks()
        except Exception as error:
            endings.put(error)
        else:
            endings.put(None)

    for _ in range(threads):
        start_thread(hash_in_thread, "covey hashing")
    for error in [endings.get() for _ in range(threads)]:
        if error is not None:
            raise error
    return b"".join(hashes)


def read_blocks(root: bytes, blocks: Iterable[Block], *, follow_links: bool = False) -> bytes:
    """Return the data of some blocks, which is shorter if a file has shrunk."""
    parts = []
    for block in blocks:
        descriptor = _open(below(root, block.path), follow_links=follow_links)
        try:
            parts.append(_read(descriptor, block.offset, block.size))
        finally:
            os.close(descriptor)
    return b"".join(parts)


def _open(path: bytes, *, follow_links: bool) -> int:
    return os.open(path, _READ if follow_links else _READ | NO_FOLLOW)


def _read(descriptor: int, offset: int, size: int) -> bytes:
    if offset:
        os.lseek(descriptor, offset, os.SEEK_SET)
    data = os.read(descriptor, size)
    while len(data) < size and (rest := os.read(descriptor, size - len(data))):
        data += rest
    return data


def set_mode(path: bytes, mode: int) -> None:
    """Set a mode, unless the system or the file system has none, like Windows, FAT and some network file systems."""
    if sys.platform == "win32":
        return
    try:
        os.chmod(path, mode)
    except OSError as error:
        if error.errno not in (errno.EPERM, errno.ENOTSUP):
            raise


def unlock_folder(path: bytes, found: Found) -> None:
    """Let this account change a folder that is about to be removed, if it may change the folder's mode."""
    if found.mode & stat.S_IRWXU != stat.S_IRWXU:
        with suppress(PermissionError):
            os.chmod(path, found.mode | stat.S_IRWXU)


def remove_file(path: bytes) -> None:
    """Remove anything but a folder."""
    try:
        os.unlink(path)
    except PermissionError:
        if sys.platform != "win32" or os.path.islink(path):
            raise
        os.chmod(path, stat.S_IWRITE)  # Windows does not remove a file that is read-only.
        os.unlink(path)


def remove_tree(root: bytes, tick: Tick) -> None:
    """Remove a file or a folder, if it exists. This follows no link, and fails at a mount point."""
    if not os.path.lexists(root):
        return
    folders = []
    for path, found in walk(root, tick):
        place = below(root, path)
        if found.is_mount:
            raise OSError(errno.EBUSY, "it is a mount point", place)
        if found.kind == Kind.FOLDER:
            unlock_folder(place, found)
            folders.append(place)
        else:
            remove_file(place)
    for place in reversed(folders):
        tick()
        os.rmdir(place)


def describe(error: OSError) -> str:
    """Return the message of a failed system call, with its file."""
    reason = error.strerror or str(error)
    is_named = isinstance(error.filename, str | bytes)
    return f"{shown(os.fsencode(error.filename))}: {reason}" if is_named else reason
