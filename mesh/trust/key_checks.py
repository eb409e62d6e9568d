"""Notices that the key of a member was copied to another machine, or that this machine's key was removed."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence

from ..peer import Liveness, Peer

_log = logging.getLogger(__name__)
HEADER_MACHINE = "X-COVEY-MACHINE"
"""Header in HELLO and announcements: `machine_mark` of the sender."""
_LOOKS = 3
"""Checks in a row that must find a key on two machines, as a restarted node may be present twice for a while."""
_MISSED = 2
"""Checks in a row in which members do not answer, as they may just have started."""


class Copies:
    """Checks whether a member's key is in use on two machines at the same time, because its files were copied.

    Args:
        mark: `machine_mark` of this machine.
    """

    def __init__(
        self,
        public_key: bytes,
        mark: str,
        peers: Callable[[], Sequence[Peer]],
        name_of: Callable[[bytes], str],
    ) -> None:
        self._mark = mark
        self._own = public_key
        self._peers = peers
        self._name_of = name_of
        self._found: dict[bytes, int] = {}
        """For each key, how many checks in a row found it on two machines."""

    def look(self) -> None:
        """Check all peers, and log keys that are in use twice."""
        machines: dict[bytes, dict[str, str]] = {self._own: {self._mark: "this machine"}}
        for peer in self._peers():
            mark = peer.headers.get(HEADER_MACHINE)
            if mark is not None and peer.public_key is not None and peer.liveness is Liveness.ALIVE:
                machines.setdefault(peer.public_key, {}).setdefault(mark, peer.endpoint)
        twice = {key: places for key, places in machines.items() if len(places) > 1}
        self._found = {key: self._found.get(key, 0) + 1 for key in twice}
        for key, places in twice.items():
            if self._found[key] == _LOOKS:
                _log.warning(
                    "the key of %s is in use on %d machines at once (%s); if you did not copy it there, "
                    "somebody else did: revoke it, and give the machine new keys",
                    self._name_of(key) or "a member",
                    len(places),
                    ", ".join(places.values()),
                )


class Exclusion:
    """Checks whether members are heard that do not answer this machine, as they do if its key was removed.

    Args:
        heard: returns how many members are heard, whether they answer or not.
    """

    def __init__(
        self, public_key: bytes, heard: Callable[[], int], peers: Callable[[], Sequence[Peer]]
    ) -> None:
        self._own = public_key
        self._heard = heard
        self._peers = peers
        self._missed = 0

    def look(self) -> None:
        """Check, and log it once until a member answers again."""
        text = exclusion_text(self._own, self._heard(), self._peers())
        self._missed = self._missed + 1 if text else 0
        if self._missed == _MISSED:
            _log.warning("%s", text)


def exclusion_text(own: bytes | None, members: int, peers: Iterable[Peer]) -> str:
    """Return a line that says why no member answers this machine; empty if one does, or none is heard.

    Args:
        own: this machine's public key.
        members: number of members that are heard, whether they answer or not.
        peers: those that answer.
    """
    if not members or any(peer.public_key != own for peer in peers):
        return ""
    who = "1 member nearby does" if members == 1 else f"{members} members nearby do"
    return f"{who} not answer this machine: its key was probably revoked, or removed from the pinned ones"
