"""Remembers the nodes whose port is unreachable, and checks from time to time whether that still holds."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from uuid import UUID

from covey.bounded import BoundedTable
from covey.discovery.announce.precautions import TokenBucket
from covey.discovery.announce.referrals import udp_place
from covey.timers import EarliestTimer

from ..peers.reach import ReachChecks
from ..peers.record import PeerRecord
from .driver import PeerDriver

_RECHECK_INTERVAL = 5.0
"""Seconds between port checks. The peers take turns, which keeps the idle traffic constant."""
_MAX_NODES = 20_000


class UnreachablePorts:
    """The nodes that became peers although their port was unreachable, including those that have been lost since.

    A check may have failed because of packet loss or a partition, so a peer returns to the direct path as soon as a
    later one succeeds.

    Args:
        on_confirmed: called with a peer whose port is still unreachable.
        has_hub: returns whether a hub forwards datagrams for this node.
        interval: seconds between two routine checks.
    """

    def __init__(
        self,
        driver: PeerDriver,
        on_confirmed: Callable[[PeerRecord], None],
        has_hub: Callable[[], bool],
        interval: float = _RECHECK_INTERVAL,
    ) -> None:
        self._table = driver.table
        self._announcer = driver.announcer
        self._on_confirmed = on_confirmed
        self._has_hub = has_hub
        self._interval = interval
        self._loop = asyncio.get_running_loop()
        self._nodes: BoundedTable[UUID, None] = BoundedTable(_MAX_NODES)
        self._turns: BoundedTable[PeerRecord, None] = BoundedTable(_MAX_NODES)
        """The current peers among them, least recently checked first."""
        self._checks = ReachChecks(self._on_checked, asks_owner=True)
        self._timer = EarliestTimer(self._check_next)
        self._check_all_limit = TokenBucket(1 / interval, 1.0)

    def __contains__(self, uuid: UUID) -> bool:
        return uuid in self._nodes

    def close(self) -> None:
        """Stop all checks."""
        self._checks.close()
        self._timer.cancel()

    def add(self, record: PeerRecord) -> None:
        """Record that a peer's port is unreachable."""
        if record.uuid in self._nodes and not record.is_ready and not self._has_hub():
            self._check(record)  # It is back although no hub helped, so the network may have changed.
        record.needs_call = True
        self._turns[record] = self._nodes[record.uuid] = None
        self._timer.set(self._loop.time() + self._interval)

    def returned_to_udp(self, record: PeerRecord) -> None:
        """Handle a peer whose datagrams no longer travel through a hub."""
        if not record.needs_call:
            # If the peer cannot reach this node, it returns to a hub. Querying it again would make the path flap.
            self._turns.pop(record, None)
            self._nodes.pop(record.uuid, None)
        elif self._has_hub():
            self._check(record)

    def _check(self, record: PeerRecord) -> None:
        if (place := udp_place(record.endpoint)) is not None:
            self._checks.check(record.uuid, place, place.port)

    def query_directly(self, record: PeerRecord) -> None:
        """Query a peer that is reached through a hub by UDP. Its reply moves both ends to the direct path."""
        if record.relay is not None and (place := udp_place(record.endpoint)) is not None:
            self._announcer.query(record.uuid, place, self._loop.time())
            self._announcer.transmit()

    def _check_next(self) -> None:
        for record in [record for record in self._turns if not _is_indirect(record)]:
            del self._turns[record]
        if self._turns:
            self._turns.move_to_end(record := next(iter(self._turns)))
            self._check(record)
            self._timer.set(self._loop.time() + self._interval)

    def _on_checked(self, uuid: UUID, failure: OSError | None) -> None:
        record, now = self._table.records.get(uuid), self._loop.time()
        if record is None or not record.is_ready:
            return
        if failure is not None:
            self._on_confirmed(record)
            return
        has_recovered, record.needs_call = record.needs_call, False
        self._nodes.pop(uuid, None)
        self.query_directly(record)
        if has_recovered and self._check_all_limit.take(now):
            self._reconsider_all()

    def _reconsider_all(self) -> None:
        """Handle a port that has become reachable, which suggests that others have, too."""
        for record in [record for record in self._turns if record.needs_call and record.is_ready]:
            self._check(record)
        if not self._has_hub():
            # Only direct attempts can find the lost nodes now, and those are rate-limited while they are listed here.
            for uuid in [uuid for uuid in self._nodes if uuid not in self._table]:
                del self._nodes[uuid]


def _is_indirect(record: PeerRecord) -> bool:
    """Whether a peer is reached through a hub, or would be if this node had one."""
    return record.is_ready and (record.relay is not None or (record.needs_call and not record.is_connected))
