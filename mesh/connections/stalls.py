"""Finds out why the connections to a live peer stall, and warns of it.

On a path whose MTU is smaller than its ends believe, pings and handshakes pass, and every full packet is lost.
"""

import asyncio
import errno
from collections import deque
from math import inf
from uuid import UUID

from covey.discovery.relay.port_owner import loses_full_packets
from covey.endpoint import parse_tcp
from covey.util import timeouts
from covey.util.bounded import BoundedTable
from covey.util.logs import get_logger

from ..peers.membership import Membership
from ..peers.record import PeerRecord

_log = get_logger(__name__)
_DELAY = 1.0
"""Seconds before a path is examined. Most connections break because their peer has died, which is known by then."""
_PAUSE = 4.0
"""Seconds after an examination in which the same path is not examined again."""
_STALLS = 3
_STALL_PERIOD = 120.0
"""`_STALLS` stalls within this many seconds cause a warning."""
_WARNING_INTERVAL = 3600.0
_MAX_ENTRIES = 1024
_RUN_DOCTORS = "run `covey doctor --answer` there and `covey doctor %s` here"
"""The advice in warnings. The MTU of a path through a router can be measured only if a doctor answers at the other
end."""


class StallMonitor:
    """Tests paths with full-sized packets, and tells the membership if a path in use loses them."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self._clock = asyncio.get_running_loop().time
        self._stalls: BoundedTable[UUID, deque[float]] = BoundedTable(_MAX_ENTRIES)
        self._warned_at: BoundedTable[tuple[str, str], float] = BoundedTable(_MAX_ENTRIES)

    def count_stall(self, uuid: UUID) -> None:
        """Record that a peer's machine has not acknowledged data, although its datagrams arrive."""
        if uuid not in self._stalls:
            self._stalls[uuid] = deque(maxlen=_STALLS)
        self._stalls[uuid].append(self._clock())

    async def examine(self, record: PeerRecord) -> None:
        """Test the paths in use to a peer, one of whose connections has failed."""
        await asyncio.sleep(_DELAY)
        if record.is_suspect or not record.is_ready or not record.path.is_direct:
            return
        for endpoint in record.endpoints_in_use:
            if await self.full_packet_failure(record.uuid, endpoint) is not None:
                self._membership.path_loses_full_packets(record.uuid, endpoint)
                break
        else:
            self._warn_if_frequent(record)
        await asyncio.sleep(_PAUSE)

    async def full_packet_failure(self, uuid: UUID, endpoint: str) -> OSError | None:
        """Return an error, and warn, if only small packets reach a node's mailbox."""
        timeout = timeouts.OWNER_QUERY.at(self._membership.table.round_trip(uuid))
        if not await loses_full_packets(endpoint, uuid, timeout):
            return None
        self._warn(
            "full packets to %s are lost while small ones pass, so connections stall there; "
            "set the same MTU on both machines and the switches between them; to measure it, " + _RUN_DOCTORS,
            endpoint,
        )
        return OSError(errno.EMSGSIZE, "full packets are lost; check the MTU")

    def _warn_if_frequent(self, record: PeerRecord) -> None:
        stalls = self._stalls.get(record.uuid, ())
        is_frequent = len(stalls) == _STALLS and self._clock() < min(stalls) + _STALL_PERIOD
        # Skip a peer whose port is blocked, which has a warning of its own.
        if is_frequent and record.path.failure is None:
            self._warn(
                "the connections to %s keep stalling, although its node is alive; "
                "to check the link's load, packet loss and MTU, " + _RUN_DOCTORS,
                record.endpoint,
            )

    def _warn(self, message: str, endpoint: str) -> None:
        host = parse_tcp(endpoint, for_bind=False).host
        now = self._clock()
        if now >= self._warned_at.get((message, host), -inf) + _WARNING_INTERVAL:
            self._warned_at[message, host] = now
            _log.warning(message, host, host)
