"""Keeps the handshakes that fail because of a removal out of a node's log and counters.

The members that stay get the new secret one after another, and refuse each other in between. A node that has not heard
of the removal yet cannot tell that from an attack, so in a mesh with a list of members, each report waits for a while.
"""

import asyncio
from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING
from uuid import UUID

from covey.util.bounded import MAX_NODES, BoundedTable

from ..events import Entered, Exited

if TYPE_CHECKING:
    from ..roster.keeper import RosterKeeper

_GRACE = 10.0
"""Seconds before and after a change of secrets in which failed handshakes are expected."""
_MAX_DELAYED = 4096
"""Maximum number of reports that wait. Any host can cause them, so further ones are made at once."""


class RemovalGrace:
    """Delays the reports of failed handshakes, and discards those near a change of secrets.

    Args:
        roster: returns what follows the node's list of members, if it may have one.
    """

    def __init__(self, roster: Callable[[], RosterKeeper | None]) -> None:
        self._roster = roster
        self._loop = asyncio.get_running_loop()
        self._changed_at = -inf
        self._delayed = 0
        self.uncounted = 0
        """The failed handshakes of the listening sockets that a removal explains, or may yet explain."""
        self._expelled: BoundedTable[UUID, None] = BoundedTable(MAX_NODES)
        """The former peers that have not followed this node to its secret."""

    def submit(self, report: Callable[[], None]) -> None:
        """Call `report`, now or later, unless a removal explains the failure."""
        roster = self._roster()
        if roster is not None and roster.is_removed:
            return
        if roster is None or roster.record is None or self._delayed >= _MAX_DELAYED:
            report()
            return
        self._delayed += 1
        self._loop.call_later(_GRACE, self._conclude, report, self._loop.time())

    def withhold_count(self) -> None:
        """Keep a failure that a socket has just counted in `uncounted`, until it is due to be reported."""
        self.uncounted += 1
        self.submit(self._release_count)

    def _release_count(self) -> None:
        self.uncounted -= 1

    def _conclude(self, report: Callable[[], None], failed_at: float) -> None:
        self._delayed -= 1
        if self._changed_at < failed_at - _GRACE:
            report()

    def secret_changed(self) -> None:
        """Note that this node, or a member that was late, has changed its secret."""
        self._changed_at = self._loop.time()

    def handle_event(self, event: Entered | Exited) -> None:
        """Handle a peer that enters or exits."""
        uuid = event.peer.uuid
        if isinstance(event, Exited) and event.reason == "new secret":
            self._expelled[uuid] = None
        elif uuid in self._expelled:
            del self._expelled[uuid]
            self.secret_changed()

    def stop(self) -> None:
        """Discard the reports that still wait, because nobody reads the node's events any more."""
        self._changed_at = inf
