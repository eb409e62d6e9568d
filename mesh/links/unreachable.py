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
"""Seconds between checks of one port. The peers take turns, which keeps the idle traffic constant."""
_MAX_NODES = 20_000


class UnreachablePorts:
    """The nodes that became peers although their port was unreachable, including those that have been lost since.

    A check may have failed because of packet loss or a partition, so a peer returns to the direct path as soon as a
    later one succeeds.

    Args:
        on_confirmed: called with a peer whose port is still unreachable.
    """

    def __init__(self, driver: PeerDriver, on_confirmed: Callable[[PeerRecord], None]) -> None:
        self._table = driver.table
        self._announcer = driver.announcer
        self._on_confirmed = on_confirmed
        self._loop = asyncio.get_running_loop()
        self._nodes: BoundedTable[UUID, None] = BoundedTable(_MAX_NODES)
        self._turns: BoundedTable[PeerRecord, None] = BoundedTable(_MAX_NODES)
        """The current peers among them, least recently checked first."""
        self._checks = ReachChecks(self._on_checked)
        self._timer = EarliestTimer(self._check_next)
        self._check_all_limit = TokenBucket(1 / _RECHECK_INTERVAL, 1.0)

    def __contains__(self, uuid: UUID) -> bool:
        return uuid in self._nodes

    def close(self) -> None:
        """Stop all checks."""
        self._checks.close()
        self._timer.cancel()

    def add(self, record: PeerRecord) -> None:
        """Record that a peer's port is unreachable."""
        record.needs_call = True
        self._turns[record] = self._nodes[record.uuid] = None
        self._timer.set(self._loop.time() + _RECHECK_INTERVAL)

    def check(self, record: PeerRecord) -> None:
        """Check a peer's port now."""
        if record.is_ready and (place := udp_place(record.endpoint)) is not None:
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
            self.check(record)
            self._timer.set(self._loop.time() + _RECHECK_INTERVAL)

    def _on_checked(self, uuid: UUID, failure: OSError | None) -> None:
        record, now = self._table.records.get(uuid), self._loop.time()
        if record is None:
            return
        if failure is not None:
            self._on_confirmed(record)
            return
        has_recovered, record.needs_call = record.needs_call, False
        self._nodes.pop(uuid, None)
        self.query_directly(record)
        if has_recovered and self._check_all_limit.take(now):
            for other in [other for other in self._turns if other.needs_call]:
                self.check(other)


def _is_indirect(record: PeerRecord) -> bool:
    """Whether a peer is reached through a hub, or would be if this node had one."""
    return record.is_ready and (record.relay is not None or (record.needs_call and not record.is_connected))
