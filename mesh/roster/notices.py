"""Sends and hears the notices on a node's links. Only a list with a removal sends datagrams."""

import asyncio
import os
from collections.abc import Callable
from functools import lru_cache
from math import inf

from covey.discovery.sighting import Place
from covey.security.mesh_seals import ANNOUNCEMENT_MAGIC, AnnouncementSealer
from covey.security.roster.notice import NoticeSealer
from covey.security.sodium import NONCE_SIZE
from covey.util.bounded import BoundedTable
from covey.util.rate_limits import TokenBucket

from .host import Keeper

_INTERVAL = 2.0
"""Seconds between the notices on a link that has nodes with another secret. One member speaks for all."""
_MAX_STRANGERS = 1024
_ANSWER_LIMIT = (10.0, 50.0)
"""The rate per second, and the burst, of notices to single nodes. Any host can cause them."""

_sealer = lru_cache(16)(NoticeSealer)


class Notices:
    """Tells the nodes that have another secret where they can compare their lists.

    Args:
        call: begins a comparison with a host and a port, whose notice has this tie.
    """

    def __init__(self, keeper: Keeper, call: Callable[[str, int, bytes], None]) -> None:
        self._call = call
        self._keeper = keeper
        self._now = asyncio.get_running_loop().time
        self._announcements = AnnouncementSealer(keeper.trust.secret, keeper.mesh)
        self._spoken_at = -inf
        """When this node, or another with the same secret, has last broadcast a notice."""
        self._strangers: BoundedTable[tuple[str, int], None] = BoundedTable(_MAX_STRANGERS)
        self._answers = TokenBucket(*_ANSWER_LIMIT)

    def sealed(self) -> bytes:
        """Return this node's notice."""
        keeper = self._keeper
        assert keeper.record is not None
        sealer = _sealer(keeper.record.origin, keeper.mesh)
        return sealer.seal(keeper.record.tie, keeper.host.port, os.urandom(NONCE_SIZE))

    def broadcast(self) -> None:
        """Send a notice on all links."""
        beacons = self._keeper.host.beacons
        record = self._keeper.record
        if beacons is not None and record is not None and record.is_member and record.removals:
            self._spoken_at = self._now()
            beacons.broadcast(self.sealed())

    def overheard(self, datagram: bytes, place: Place) -> None:
        """Answer an announcement that this node cannot open, because its sender may have missed a removal."""
        beacons = self._keeper.host.beacons
        if beacons is None or not self._keeper.is_member or not datagram.startswith(ANNOUNCEMENT_MAGIC):
            return
        is_new = (place.host, place.port) not in self._strangers
        is_due = self._now() >= self._spoken_at + _INTERVAL
        if not (is_new or is_due) or self._announcements.open(datagram) is not None:
            return
        self._strangers[place.host, place.port] = None
        if is_due:
            self.broadcast()
        elif self._answers.take(self._now()):
            beacons.answer(self.sealed(), place)  # A short command would end before the next broadcast.

    def heard(self, notice: bytes, host: str) -> None:
        """Compare lists with the sender of a notice, if it has another secret of the same list."""
        record = self._keeper.record
        assert record is not None
        opened = _sealer(record.origin, self._keeper.mesh).open(notice)
        if opened is None:
            return
        tie, port = opened
        if tie == record.tie:
            self._spoken_at = self._now()
        else:
            self._call(host, port, tie)
