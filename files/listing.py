"""Lists what a receiver has under one name, without what a transfer must leave alone. Everything here blocks."""

import os
import re
import sys
from typing import Final

import msgspec

from covey.errors import OptionError, TransferError

from .exclusions import exclusion_of
from .manifest import ROOT, Kind, Manifest, below, parent_of
from .overlap import Overlap
from .state import STATE_FOLDER, State
from .trees import Found, Tree, subtrees, walk
from .wire import Offer
from .worker import Tick

_OPEN_ON_NFS: Final = re.compile(rb"(?:^|/)\.nfs[0-9a-f]{24}\Z")
"""The name under which NFS keeps a replaced file until the last program has closed it. It cannot be removed."""


class Listing(msgspec.Struct):
    """What a receiver has under one name.

    Attributes:
        tree: what was found. The files that the manifest has too are hashed.
        hidden: the folders with contents that are excluded or cannot be listed.
        read_only: the folders to which the receiver may not write.
        account: the owner of what the receiver creates; None if it may set the mode of any file or folder.
        origins: what the sender on this machine reads from, with all that is below it.
        is_source: whether the name is the source itself, which is then not listed.
    """

    tree: Tree = {}
    hidden: set[bytes] = set()
    read_only: set[bytes] = set()
    account: int | None = None
    origins: set[bytes] = set()
    is_source: bool = False


def list_target(state: State, offer: Offer, manifest: Manifest, tick: Tick) -> Listing:
    """Return the listing, without hashes. Raises TransferError if a pattern of the offer is invalid."""
    overlap = Overlap(offer.origins)
    if overlap.is_source(state.target):
        return Listing(hidden={ROOT}, is_source=True)
    listing = Listing()
    entries = manifest.entries
    try:
        matches = exclusion_of(offer.exclude)
    except OptionError as error:
        raise TransferError(str(error)) from None

    def is_excluded(path: bytes, is_folder: bool) -> bool:  # noqa: FBT001
        if matches is None or path in entries or not matches(path, is_folder):
            return False
        listing.hidden.add(parent_of(path))
        return True

    def enters(path: bytes, found: Found) -> bool:
        place = below(state.target, path)
        if not os.access(place, os.W_OK | os.X_OK):
            listing.read_only.add(path)
        is_foreign_mount = found.is_mount and path not in entries
        if is_foreign_mount or not os.access(place, os.R_OK | os.X_OK):
            listing.hidden.add(path)
            listing.read_only.add(path)
            return False
        return True

    listing.tree = dict(walk(state.target, tick, is_excluded=is_excluded if matches else None, enters=enters))
    for path in [path for path in listing.tree if path not in entries and _OPEN_ON_NFS.search(path)]:
        if listing.tree[path].kind != Kind.FOLDER:
            del listing.tree[path]
            listing.hidden.add(parent_of(path))
    listing.origins = subtrees(listing.tree, overlap.is_origin)
    own = os.lstat(below(state.inbox, STATE_FOLDER))
    root = listing.tree.get(ROOT)
    if root is not None and root.kind == Kind.FOLDER and root.device != own.st_dev:
        root.is_mount = True
    if sys.platform != "win32" and os.geteuid() != 0:
        listing.account = (
            own.st_uid
        )  # A network file system may store another owner than the process's account.
    return listing
