"""Reads what a sender sends."""

from __future__ import annotations

import os
from collections.abc import Sequence

from covey.errors import ResourceError, TransferError

from .manifest import BLOCK_SIZE, HASH_SIZE, Entry, Kind, Manifest, below, block_count, check_limits, shown
from .trees import Found, Tree, hash_file, read_blocks, walk
from .worker import Tick


class Source:
    """A file or folder on the sender's disk. Its methods block.

    Attributes:
        size: its bytes, once it has been listed.
        hashed: roughly how many of them have been hashed.
    """

    manifest: Manifest

    def __init__(self, path: str | os.PathLike[str], *, follow_links: bool) -> None:
        self.size = 0
        self.hashed = 0
        self._root = os.fsencode(path)
        self._follow_links = follow_links

    def scan(self, tick: Tick) -> None:
        """List and hash everything, and set `manifest`.

        Raises:
            TransferError: something cannot be sent, or has changed meanwhile.
            ResourceError: something cannot be read.
        """
        try:
            os.stat(self._root)
            self._root = os.path.realpath(self._root)
            tree = self._list(tick)
            # Hashing may take minutes, so whatever else is wrong is refused before it.
            Manifest([_entry(path, found, is_hashed=False) for path, found in tree.items()])
            self.size = sum(found.size for found in tree.values())
            for path, found in tree.items():
                if found.size:
                    found.content = self._hash(path, found.size, tick)
            self._check_unchanged(tree, self._list(tick))
        except OSError as error:
            raise ResourceError.of(os.fsdecode(error.filename or self._root), error) from error
        self.manifest = Manifest([_entry(path, found, is_hashed=True) for path, found in tree.items()])

    def read(self, numbers: Sequence[int]) -> bytes:
        """Return the data of a batch. The receivers notice if it has changed."""
        return read_blocks(self._root, map(self.manifest.block, numbers), follow_links=self._follow_links)

    def _list(self, tick: Tick) -> Tree:
        tree: Tree = {}
        size = 0
        for path, found in walk(self._root, tick, follow_links=self._follow_links, enters_mounts=True):
            if found.kind == Kind.SPECIAL:
                raise TransferError(
                    f"{shown(below(self._root, path))} is not a file, a folder or a symbolic link"
                )
            tree[path] = found
            size += found.size
            check_limits(len(tree), size)
        return tree

    def _hash(self, path: bytes, size: int, tick: Tick) -> bytes:
        end = self.hashed + size

        def count_block() -> None:
            tick()
            self.hashed = min(end, self.hashed + BLOCK_SIZE)

        return hash_file(below(self._root, path), size, count_block, follow_links=self._follow_links)

    def _check_unchanged(self, before: Tree, after: Tree) -> None:
        """Make sure that the hashes describe one moment, and not parts of two versions."""
        changed = before.keys() ^ after.keys()
        changed |= {
            path
            for path, found in before.items()
            if found.kind != Kind.FOLDER and path in after and found.signature != after[path].signature
        }
        if changed:
            place = below(self._root, min(changed))
            raise TransferError(f"{shown(place)} has changed while it was read; send it when it is complete")


def _entry(path: bytes, found: Found, *, is_hashed: bool) -> Entry:
    if found.kind == Kind.FOLDER:
        return Entry(path, found.kind, found.mode)
    if found.kind == Kind.LINK:
        return Entry(path, found.kind, content=found.content)
    hashes = found.content if is_hashed else bytes(block_count(found.size) * HASH_SIZE)
    return Entry(path, found.kind, found.mode, found.time, found.size, hashes)
