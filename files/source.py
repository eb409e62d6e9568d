"""Reads what a sender sends."""

import hashlib
import os
from collections.abc import Sequence

from covey.errors import ResourceError, TransferError
from covey.system.own_folders import state_path

from .advice import exclude_option
from .exclusions import exclusion_of
from .known_hashes import KnownHashes, remove_expired
from .manifest import (
    BLOCK_SIZE,
    HASH_SIZE,
    MAX_ENTRIES,
    ROOT,
    Entry,
    Kind,
    Manifest,
    below,
    block_count,
    shown,
)
from .overlap import origins_of
from .trees import Found, IsExcluded, Tree, hash_file, look_at, walk
from .wire import Origin
from .worker import Tick


class Source:
    """A file or folder on the sender's disk. Its methods block.

    Args:
        exclude: the patterns of an `Offer`.
        reads_all: whether to ignore the hashes that earlier transfers have found.

    Attributes:
        size: the bytes that must be hashed, once it has been listed.
        hashed: roughly how many of them have been hashed.
    """

    manifest: Manifest
    origins: tuple[Origin, ...]
    _known: KnownHashes

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        follow_links: bool,
        exclude: Sequence[bytes] = (),
        reads_all: bool = False,
    ) -> None:
        self.size = 0
        self.hashed = 0
        self._root = os.fsencode(path)
        self._follow_links = follow_links
        self._exclude = exclude
        self._reads_all = reads_all

    def scan(self, tick: Tick) -> None:
        """List everything, hash what is not known, and set `manifest` and `origins`.

        Raises:
            TransferError: something cannot be sent, or has changed meanwhile.
            ResourceError: something cannot be read.
            OptionError: a pattern is invalid.
        """
        is_excluded = exclusion_of(self._exclude)
        try:
            os.stat(self._root)
            self._root = os.path.realpath(self._root)
            self._known = self._open_cache()
            tree = self._list(is_excluded, tick)
            self._known.recall(tree)
            # Hashing may take minutes, so whatever else is wrong is refused before it.
            manifest = Manifest([_entry(path, found) for path, found in tree.items()])
            unknown = [path for path, found in tree.items() if found.size and not found.content]
            self._hash_all(tree, unknown, tick)
            if self._may_have_changed(tree, unknown, tick):
                self._check_unchanged(tree, self._list(is_excluded, tick))
        except OSError as error:
            raise ResourceError.of(os.fsdecode(error.filename or self._root), error) from error
        manifest.set_hashes({path: tree[path].content for path in unknown})
        self.manifest = manifest
        links = [path for path in tree if self._follow_links and os.path.islink(below(self._root, path))]
        self.origins = origins_of({path: tree[path] for path in (ROOT, *links)})

    def read(self, numbers: Sequence[int]) -> bytes:
        """Return the data of a batch. The receivers notice if it has changed."""
        return self._known.read(map(self.manifest.block, numbers), follow_links=self._follow_links)

    def _open_cache(self) -> KnownHashes:
        folder = os.fsencode(state_path("hashes"))
        remove_expired(folder)
        file = below(folder, hashlib.sha256(self._root).hexdigest().encode())
        # A cache inside the source, as in a home folder, would change the source while it is sent.
        is_inside = os.path.realpath(folder).startswith(os.path.join(self._root, b""))
        return KnownHashes(file, self._root, reads_all=self._reads_all, is_read_only=is_inside)

    def _hash_all(self, tree: Tree, paths: list[bytes], tick: Tick) -> None:
        self.size = sum(tree[path].size for path in paths)
        self._known.before_hashing(tree, paths, tick)
        try:
            for path in paths:
                tree[path].content = self._hash(path, tree[path].size, tick)
                self._known.remember(path, tree[path])
        finally:
            self._known.save()

    def _list(self, is_excluded: IsExcluded | None, tick: Tick) -> Tree:
        tree: Tree = {}
        for path, found in walk(self._root, tick, follow_links=self._follow_links, is_excluded=is_excluded):
            if found.kind == Kind.SPECIAL:
                raise TransferError(
                    f"{shown(below(self._root, path))} is not a file, a folder or a symbolic link;"
                    f" {exclude_option([path]) or '--exclude'} leaves it out"
                )
            tree[path] = found
            if len(tree) > MAX_ENTRIES:
                break  # `Manifest` refuses the tree.
        return tree

    def _hash(self, path: bytes, size: int, tick: Tick) -> bytes:
        end = self.hashed + size

        def count_block() -> None:
            tick()
            self.hashed = min(end, self.hashed + BLOCK_SIZE)

        return hash_file(below(self._root, path), size, count_block, follow_links=self._follow_links)

    def _may_have_changed(self, tree: Tree, hashed: list[bytes], tick: Tick) -> bool:
        """Whether a second listing is needed. It would double the cost of a tree whose hashes are known."""
        if not self._known.is_snapshot(tree):
            return True
        folders = [path for path, found in tree.items() if found.kind == Kind.FOLDER]
        for path in (*folders, *hashed):
            tick()
            found = look_at(below(self._root, path), follow_links=self._follow_links)
            if found is None or not found.is_unchanged_since(tree[path]):
                return True
        return False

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


def _entry(path: bytes, found: Found) -> Entry:
    """Return an entry, with zeros in place of hashes that are not known yet."""
    if found.kind == Kind.FOLDER:
        return Entry(path, found.kind, found.mode)
    if found.kind == Kind.LINK:
        return Entry(path, found.kind, content=found.content)
    hashes = found.content or bytes(block_count(found.size) * HASH_SIZE)
    return Entry(path, found.kind, found.mode, found.time, found.size, hashes)
