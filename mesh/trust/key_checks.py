"""Detects that a member's key was copied to another machine, or that this machine's key was removed."""

from collections.abc import Callable, Iterable, Sequence

from covey.util.logs import get_logger

from ..peer import Liveness, Peer

_log = get_logger(__name__)
HEADER_MACHINE = "X-COVEY-MACHINE"
"""Header in HELLO and announcements: `machine_mark` of the sender."""
_COPY_THRESHOLD = 3
"""Consecutive checks that must find a key on two machines; a restarted node may briefly appear twice."""
_EXCLUSION_THRESHOLD = 2
"""Consecutive checks in which members must fail to respond; they may have only just started."""


class DuplicateKeyCheck:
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
        """The number of consecutive checks that found each key on two machines."""

    def check(self) -> None:
        """Check all peers, and log keys that are in use twice."""
        machines: dict[bytes, dict[str, str]] = {self._own: {self._mark: "this machine"}}
        for peer in self._peers():
            mark = peer.headers.get(HEADER_MACHINE)
            if mark is not None and peer.public_key is not None and peer.liveness is Liveness.ALIVE:
                machines.setdefault(peer.public_key, {}).setdefault(mark, peer.endpoint)
        duplicates = {key: endpoints for key, endpoints in machines.items() if len(endpoints) > 1}
        self._found = {key: self._found.get(key, 0) + 1 for key in duplicates}
        for key, endpoints in duplicates.items():
            if self._found[key] == _COPY_THRESHOLD:
                _log.warning(
                    "the key of %s is in use on %d machines at once (%s); if you did not copy it there, "
                    "somebody else did: revoke it, and give the machine new keys",
                    self._name_of(key) or "a member",
                    len(endpoints),
                    ", ".join(endpoints.values()),
                )


class ExclusionCheck:
    """Detects members that announce themselves but do not respond, a sign that this machine's key was removed.

    Args:
        heard: returns the number of members whose announcements arrive, responsive or not.
    """

    def __init__(
        self, public_key: bytes, heard: Callable[[], int], peers: Callable[[], Sequence[Peer]]
    ) -> None:
        self._own = public_key
        self._heard = heard
        self._peers = peers
        self._missed = 0

    def check(self) -> None:
        """Run the check. The warning is not repeated until a member has responded again."""
        text = explain_exclusion(self._own, self._heard(), self._peers())
        self._missed = self._missed + 1 if text else 0
        if self._missed == _EXCLUSION_THRESHOLD:
            _log.warning("%s", text)


def explain_exclusion(own: bytes | None, members: int, peers: Iterable[Peer]) -> str:
    """Return a message explaining why no member responds; empty if one does, or if none is announcing itself.

    Args:
        own: this machine's public key.
        members: the number of members whose announcements arrive, responsive or not.
        peers: the members that respond.
    """
    if not members or any(peer.public_key != own for peer in peers):
        return ""
    who = "1 member nearby does" if members == 1 else f"{members} members nearby do"
    return f"{who} not answer this machine: its key was probably revoked, or removed from the pinned keys"
