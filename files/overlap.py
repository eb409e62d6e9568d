"""Recognizes the source of a transfer on a receiver that runs on the sender's machine. Everything here blocks.

Inodes identify the source, because links and the mounts of containers give it other paths.
"""

import hashlib
import os
from itertools import islice

from covey.errors import TransferError
from covey.system.boot import boot_id

from .advice import exclude_option
from .manifest import ROOT, Kind, Manifest, below, shown
from .trees import Found, Tree, look_at
from .wire import MAX_ORIGINS, Origin


def origins_of(roots: Tree) -> tuple[Origin, ...]:
    """Return what an `Offer` says about a source and the targets of the links that it follows."""
    system = _system_mark()
    folders_first = sorted(roots.items(), key=lambda item: item[1].kind != Kind.FOLDER)
    origins = (Origin(system, found.device, found.inode, path) for path, found in folders_first)
    return tuple(islice(origins, MAX_ORIGINS))


class Overlap:
    """The origins of an offer that are on this machine."""

    def __init__(self, origins: tuple[Origin, ...]) -> None:
        system = _system_mark()
        self._paths = {(one.device, one.inode): one.path for one in origins if one.system == system}

    def is_source(self, place: bytes) -> bool:
        """Whether a place is the source itself, or a link to it."""
        return self._path_at(place) == ROOT

    def is_origin(self, found: Found) -> bool:
        """Whether something is the source, or the target of a link that the sender has followed."""
        return (found.device, found.inode) in self._paths

    def check_outside(self, inbox: bytes, manifest: Manifest) -> None:
        """Raise TransferError if the inbox is among what is sent, so that storing anything would change the source."""
        folder = inbox
        rest = ROOT
        while (path := self._path_at(folder)) is None or below(path, rest) not in manifest.entries:
            folder, name = os.path.split(folder)
            if not name:
                return
            rest = below(name, rest)
        option = exclude_option([below(path, rest)])
        advice = f"{option} leaves it out" if option else "choose other machines with --to"
        raise TransferError(f"its inbox {shown(inbox)} is part of the source; {advice}")

    def _path_at(self, place: bytes) -> bytes | None:
        if not self._paths or not os.path.exists(place):
            return None
        found = look_at(place, follow_links=True)
        return None if found is None else self._paths.get((found.device, found.inode))


def _system_mark() -> bytes:
    return hashlib.sha256(b"covey files 1\0" + boot_id()).digest()[:8]
