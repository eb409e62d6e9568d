"""Trees of files as dicts: bytes for a file, a `Link` for a link, and None for a folder."""

import os
import random
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from covey.files.block_sets import numbers_in
from covey.files.exclusions import Exclusions
from covey.files.source import Source
from covey.files.state import open_inbox
from covey.files.store import Store, tidy
from covey.files.wire import Offer, Verdict

MIB = 1 << 20


class Link(NamedTuple):
    target: str


OLD = {"same": b"same", "sub/changed": b"old", "dropped/file": b"dropped", "latest": Link("same")}
NEW = {"same": b"same", "sub/changed": b"newer", "added": b"added", "latest": Link("added"), "empty": None}


def noise(size: int, seed: int = 0) -> bytes:
    return random.Random(seed).randbytes(size)


def write_tree(root: Path, tree: dict[str, bytes | Link | None]) -> Path:
    root.mkdir(parents=True, exist_ok=True)
    for name, content in tree.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if content is None:
            path.mkdir(exist_ok=True)
        elif isinstance(content, Link):
            path.symlink_to(content.target)
        else:
            path.write_bytes(content)
    return root


def read_tree(root: Path) -> dict[str, bytes | Link | None]:
    """Reverse `write_tree`. Only empty folders are listed."""
    tree: dict[str, bytes | Link | None] = {}
    for folder, folders, files in os.walk(root):
        for path in (Path(folder, name) for name in folders + files):
            name = path.relative_to(root).as_posix()
            if path.is_symlink():
                tree[name] = Link(os.readlink(path))
            elif path.is_file():
                tree[name] = path.read_bytes()
            elif path.is_dir() and not any(path.iterdir()):
                tree[name] = None
    return tree


def leftovers(inbox: Path) -> set[str]:
    return set(os.listdir(inbox / ".covey/data")) - {"lock", "record", "hashes"}


class Inline:
    """Takes the place of a `Worker` for code that runs in the test's own thread."""

    def tick(self) -> None:
        pass

    note_progress = tick


class Transfer:
    """The steps of a transfer on the disk, without a network. Its `with` block has the lock."""

    def __init__(
        self, path: Path, inbox: Path, *, follow_links=False, exclude=(), worker=None, **options
    ) -> None:
        offer = Offer("0" * 32, b"data", 0, **options)
        exclusions = Exclusions(exclude, delete=offer.delete)
        offer = replace(offer, exclude=exclusions.for_receivers(path, "data"))
        self.source = Source(
            path, follow_links=follow_links, exclude=exclusions.patterns, reads_all=offer.force
        )
        self.source.scan(lambda: None)
        offer = replace(offer, origins=self.source.origins)
        open_inbox(os.fsencode(inbox))
        self.store = Store(os.fsencode(inbox), offer, self.source.manifest, worker or Inline())
        self.lacking: list[int] = []

    def __enter__(self) -> Transfer:
        assert self.store.state.try_lock()
        try:
            self.lacking = list(numbers_in(self.source.manifest.all_blocks & ~self.store.prepare()))
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.store.state.unlock()

    def fetch(self, limit: int | None = None) -> None:
        for number in self.lacking[:limit]:
            self.store.staging.write([number], self.source.read([number]))

    def finish(self) -> Verdict:
        self.fetch()
        return self.store.commit()


def restart(inbox: Path) -> None:
    """Do what a receiver does when it starts."""
    tidy(os.fsencode(inbox), Inline())


def deliver(path: Path, inbox: Path, **options) -> Verdict:
    """Store a file or folder as `data` in an inbox."""
    with Transfer(path, inbox, **options) as transfer:
        return transfer.finish()
