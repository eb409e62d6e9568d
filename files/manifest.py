"""The list of what a transfer contains, with the rules that keep it inside its one name."""

import hashlib
from bisect import bisect_right
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from itertools import accumulate
from typing import Annotated, Final, NamedTuple

import msgspec

from covey.errors import TransferError
from covey.util.escaping import printable

from .advice import exclude_option

BLOCK_SIZE: Final = 1 << 20
HASH_SIZE: Final = 32
MAX_ENTRIES: Final = 1_000_000
MAX_SIZE: Final = 4 * 10**12
MAX_ENCODED_SIZE: Final = 512 << 20
"""Bytes of a manifest. That is room for the most entries and hashes, with paths of 300 bytes on average."""
MAX_BATCH_BLOCKS: Final = 256
"""Small blocks that share one message. Their numbers must fit into its properties."""
ROOT: Final = b""
"""The path of the file or folder that is sent. All other paths are relative to it, with `/` between their parts."""
ZERO_HASH: Final = bytes(HASH_SIZE)
"""Stands for a block of zeros, which is never sent and becomes a hole."""
_ZEROS: Final = bytes(BLOCK_SIZE)
_SLASH: Final = ord("/")
_MAX_NAME: Final = 255
_MAX_PATH: Final = 4096


class Kind(IntEnum):
    """The type of an entry."""

    FOLDER = 0
    FILE = 1
    LINK = 2
    SPECIAL = 3
    """A device, socket, pipe or junction. No manifest has one."""


class Entry(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A file, folder or symbolic link."""

    path: bytes
    kind: Kind
    mode: int = 0
    time: int = 0
    """When a file was modified, in nanoseconds."""
    size: int = 0
    content: bytes = b""
    """The target of a link, or the hash of each block of a file."""


class Block(NamedTuple):
    """One MiB of a file, or its remainder."""

    path: bytes
    offset: int
    size: int
    hash: bytes


class Manifest:
    """Valid entries, parents first. Their blocks are numbered in the same order.

    Raises:
        TransferError: an entry is not permitted, or a limit is exceeded.
    """

    def __init__(self, entries: Sequence[Entry]) -> None:
        self.size = sum(entry.size for entry in entries)
        check_limits(len(entries), self.size)
        self.entries: dict[bytes, Entry] = {}
        for entry in entries:
            self._check(entry)
            self.entries[entry.path] = entry
        if not entries:
            raise TransferError("the manifest is empty")
        self._files = [entry for entry in entries if entry.size]
        self._starts = [0, *accumulate(block_count(entry.size) for entry in self._files)]
        self.block_count = self._starts[-1]
        self.all_blocks = (1 << self.block_count) - 1

    def _check(self, entry: Entry) -> None:
        path = entry.path
        if path == ROOT:
            is_placed = not self.entries and entry.kind != Kind.LINK
        else:
            folder, slash, name = path.rpartition(b"/")
            parent = self.entries.get(folder)
            is_absolute = slash and not folder
            is_in_folder = parent is not None and parent.kind == Kind.FOLDER and not is_absolute
            is_placed = is_in_folder and _is_name(name) and path not in self.entries
        if not is_placed or len(path) > _MAX_PATH:
            raise TransferError(f"the path {shown(path[:_MAX_PATH])} is not permitted")
        if entry.kind == Kind.FILE:
            is_valid = entry.size >= 0 and len(entry.content) == block_count(entry.size) * HASH_SIZE
        else:
            is_valid = entry.kind != Kind.SPECIAL and entry.size == 0
        if not is_valid:
            raise TransferError(f"the entry for {shown(path)} is invalid")
        if entry.kind == Kind.LINK and not _stays_inside(path, entry.content):
            raise TransferError(
                f"the link {shown(path)} points to {shown(entry.content[:_MAX_PATH])}, which is absolute or may leave"
                f" the folder; {exclude_option([path[:_MAX_PATH]])} leaves it out, or --follow-links sends what it"
                " points to"
            )

    def set_hashes(self, hashes: Mapping[bytes, bytes]) -> None:
        """Give some files other hashes, as many as they had."""
        for path, content in hashes.items():
            self.entries[path] = msgspec.structs.replace(self.entries[path], content=content)
        self._files = [entry for entry in self.entries.values() if entry.size]

    @property
    def is_empty(self) -> bool:
        """Whether it is an empty file, or a folder without any file."""
        return not any(
            entry.kind == Kind.FILE and (entry.path or entry.size) for entry in self.entries.values()
        )

    def block(self, number: int) -> Block:
        """Return a block. Raises TransferError if there is none with that number."""
        if not 0 <= number < self.block_count:
            raise TransferError(f"there is no block {number}")
        position = bisect_right(self._starts, number) - 1
        entry = self._files[position]
        return _block_of(entry.path, entry.size, entry.content, number - self._starts[position])

    def numbered_blocks(self, paths: Container[bytes]) -> Iterator[tuple[int, Block]]:
        """Yield the blocks of some files, each with its number."""
        for entry, start in zip(self._files, self._starts, strict=False):
            if entry.path in paths:
                yield from enumerate(blocks_of(entry.path, entry.size, entry.content), start)

    def batch(self, numbers: Iterable[int]) -> tuple[list[int], int]:
        """Return the first of these blocks that fit into one message, and their size."""
        chosen: list[int] = []
        total = 0
        for number in numbers:
            size = self.block(number).size
            if total + size > BLOCK_SIZE or len(chosen) == MAX_BATCH_BLOCKS:
                break
            chosen.append(number)
            total += size
        return chosen, total

    def encode(self) -> bytes:
        """Return the manifest as it is sent. Raises TransferError if that is too large."""
        encoded = msgspec.msgpack.encode(list(self.entries.values()))
        check_encoded_size(len(encoded))
        return encoded

    @classmethod
    def decode(cls, encoded: bytes | bytearray) -> Manifest:
        """Reverse `encode`. Raises TransferError if the manifest is invalid."""
        try:
            return cls(_DECODER.decode(encoded))
        except (msgspec.DecodeError, RecursionError) as error:
            raise TransferError(f"the manifest is invalid: {error}") from None


_DECODER: Final = msgspec.msgpack.Decoder(Annotated[list[Entry], msgspec.Meta(max_length=MAX_ENTRIES)])


def check_limits(entries: int, size: int) -> None:
    """Raise TransferError if a transfer has too many entries or bytes."""
    if entries > MAX_ENTRIES:
        raise TransferError(
            f"a transfer can have at most {MAX_ENTRIES:,} files and folders; send it in parts"
        )
    if size > MAX_SIZE:
        raise TransferError(f"a transfer can have at most {MAX_SIZE // 10**12} TB; send it in parts")


def check_encoded_size(size: int) -> None:
    """Raise TransferError if a manifest has too many bytes."""
    if size > MAX_ENCODED_SIZE:
        raise TransferError(f"the list of files has more than {MAX_ENCODED_SIZE >> 20} MiB; send it in parts")


def check_name(name: bytes) -> None:
    """Raise TransferError unless something may be stored under this name in an inbox."""
    if not _is_name(name) or name.startswith(b"."):
        raise TransferError(
            f"{shown(name[:_MAX_PATH])} cannot be the name in an inbox, which has no slash and does not begin with a"
            " dot; choose one with --as"
        )


def _is_name(name: bytes) -> bool:
    has_separator = _SLASH in name or 0 in name  # A search for a number is faster than one for bytes.
    return name not in (b"", b".", b"..") and len(name) <= _MAX_NAME and not has_separator


def _stays_inside(path: bytes, target: bytes) -> bool:
    """Whether a link stays inside the root, wherever the links point that it passes.

    That is why `..` may come only first: after a name, it would start from wherever that name leads.
    """
    if not target or target.startswith(b"/") or len(target) > _MAX_PATH:
        return False
    parts = [part for part in target.split(b"/") if part not in (b"", b".")]
    climbs = parts.count(b"..")
    return climbs <= path.count(b"/") and all(map(_is_name, parts[climbs:]))


def parent_of(path: bytes) -> bytes:
    """Return the path of the folder that contains an entry."""
    return path.rpartition(b"/")[0]


def ancestors_of(paths: Iterable[bytes]) -> set[bytes]:
    """Return the paths of all folders that contain one of these entries, at any depth."""
    folders: set[bytes] = set()
    for path in paths:
        while path != ROOT and (path := parent_of(path)) not in folders:
            folders.add(path)
    return folders


def below(root: bytes, path: bytes) -> bytes:
    """Join two paths, either of which may be `ROOT`."""
    return root + b"/" + path if root and path else root or path


def text_of(path: bytes) -> str:
    """Return a path as text, with escapes for the bytes that are not UTF-8."""
    return path.decode(errors="backslashreplace")


def shown(path: bytes) -> str:
    """Return a path for a message."""
    return f"'{printable(text_of(path))}'"


def block_count(size: int) -> int:
    """Return the number of blocks in a file."""
    return -(-size // BLOCK_SIZE)


def blocks_of(path: bytes, size: int, hashes: bytes) -> Iterator[Block]:
    """Yield the blocks of a file."""
    for position in range(len(hashes) // HASH_SIZE):
        yield _block_of(path, size, hashes, position)


def _block_of(path: bytes, size: int, hashes: bytes, position: int) -> Block:
    offset = position * BLOCK_SIZE
    return Block(path, offset, min(BLOCK_SIZE, size - offset), hash_at(hashes, offset))


def hash_at(hashes: bytes, offset: int) -> bytes:
    """Return the hash of the block at an offset of a file."""
    start = offset // BLOCK_SIZE * HASH_SIZE
    return hashes[start : start + HASH_SIZE]


def hash_of(data: bytes | memoryview) -> bytes:
    """Return the hash of a block."""
    return ZERO_HASH if _ZEROS.startswith(data) else hashlib.sha256(data).digest()
