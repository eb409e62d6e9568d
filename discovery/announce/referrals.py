"""Contacts nodes that a third party reported, on or off the link: by datagram first, then by connecting.

Registries and hubs report the TCP port of a node's mailbox. The node also listens on the UDP port with the
same number, unless that is in use. If it is, or if a firewall blocks it, only a connection works.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from itertools import takewhile
from math import inf
from uuid import UUID

from covey.endpoint import parse_tcp
from covey.errors import EndpointError
from covey.rate_limits import TokenBucket

from ..sighting import Place, Sighting, announces
from .announcer import Announcer

_QUERY_LIMIT = (200.0, 100.0)
"""Query rate and burst. Thousands of nodes may be reported at once, and the announcer has other work."""
_STAGGER_ABOVE = 100
"""A node with at most this many peers queries immediately. In larger meshes the queries are staggered, so
that a newcomer is not flooded; usually the newcomer queries first."""
_REPLY_TIMEOUT = 1.6
"""Seconds from the first query until covey connects to a silent node; the announcer retries meanwhile."""
_PORT_CHECK_DELAY = 0.1
"""Seconds from the first query until a silent node's TCP port is checked, to detect NAT early."""
_MIN_SCAN_INTERVAL = 0.05
"""Seconds between checks of the waiting nodes."""
_MAX_WAITING = 20_000
"""Maximum waiting nodes; any more are ignored until they are reported again."""


class _Referral:
    """A reported node that is waiting for its query, or for the reply."""

    __slots__ = ("accepts_connections", "due", "place", "rounds", "sighting")

    def __init__(self, sighting: Sighting, place: Place, due: float) -> None:
        self.sighting = sighting
        self.place = place
        self.accepts_connections = False
        self.rounds = 0
        self.due = due
        """When to send the query, or to check for the reply."""


class Referrals:
    """Queries reported nodes through an announcer; send its datagrams after each call. Times are monotonic.

    Args:
        phase: this node's offset within the staggering period, in [0, 1).
    """

    def __init__(self, announcer: Announcer, phase: float) -> None:
        self._announcer = announcer
        self._phase = phase
        self._query_limit = TokenBucket(*_QUERY_LIMIT)
        self._waiting: OrderedDict[UUID, _Referral] = OrderedDict()
        self._asked: OrderedDict[UUID, _Referral] = OrderedDict()
        self._unchecked: OrderedDict[UUID, _Referral] = OrderedDict()

    def take(self, sighting: Sighting, now: float) -> bool:
        """Handle the report of an unknown node; return False if we must connect to it."""
        uuid, place = sighting.uuid, udp_place(sighting.endpoint)
        if place is None or not announces(uuid):
            return False
        if self._announcer.knows(uuid, now) or uuid in self._waiting:
            return True
        if uuid in self._asked:  # It may have a new address, or a hub may know it by now.
            self._plan_check(sighting, place, now)
            return True
        turn = self._phase * max(0, self._announcer.met - _STAGGER_ABOVE) / _QUERY_LIMIT[0]
        referral = _Referral(sighting, place, now + turn)
        if not turn and not self._waiting and self._query_limit.take(now):
            return self._ask(referral, now)
        if len(self._waiting) < _MAX_WAITING:
            self._waiting[uuid] = referral
        return True

    def reported_by(self, uuid: UUID) -> str | None:
        """Return the backend that reported a node that is waiting or was recently queried."""
        referral = self._asked.get(uuid) or self._waiting.get(uuid)
        return referral.sighting.via if referral is not None else None

    def to_check(self, now: float) -> list[tuple[Sighting, Place]]:
        """Return the nodes that have not answered promptly, each once, so that their TCP ports are checked."""
        due = list(self._due(self._unchecked, now))
        for referral in due:
            del self._unchecked[referral.sighting.uuid]
        return [
            (referral.sighting, referral.place)
            for referral in due
            if not self._announcer.knows(referral.sighting.uuid, now)
        ]

    def accepts_connections(self, sighting: Sighting) -> None:
        """Record that the TCP port of a node which is being asked is open."""
        if (referral := self._asked.get(sighting.uuid)) is not None:
            referral.sighting, referral.accepts_connections = sighting, True

    def _plan_check(self, sighting: Sighting, place: Place, now: float) -> None:
        if sighting.uuid not in self._unchecked:
            due = now + _PORT_CHECK_DELAY + self._announcer.rtt.delay(now)
            self._unchecked[sighting.uuid] = _Referral(sighting, place, due)

    def handle_timeout(self, now: float) -> list[Sighting]:
        """Query the nodes that are due; return the sightings of those that we must connect to."""
        due, silent = [], []
        for referral in list(self._due(self._asked, now)):
            uuid = referral.sighting.uuid
            if not self._announcer.has_met(uuid) or (referral.accepts_connections and referral.rounds == 1):
                due.append(referral)
                continue
            # After a network failure, every node that replied before is silent. Only an open TCP port shows
            # that this one is alive. If it misses a second round, too, it is not just busy: UDP is blocked.
            del self._asked[uuid]
            if referral.accepts_connections and not self._announcer.knows(uuid, now):
                silent.append(referral.sighting)
        for referral in self._due(self._waiting, now):
            if not self._query_limit.take(now):
                break
            due.append(referral)
        for referral in due:
            uuid = referral.sighting.uuid
            self._asked.pop(uuid, None)
            self._waiting.pop(uuid, None)
            if not self._announcer.knows(uuid, now) and not self._ask(referral, now):
                silent.append(referral.sighting)
        return silent

    def next_timeout(self, now: float) -> float:
        """Return when to call `handle_timeout`; infinite for never."""
        firsts = [
            next(iter(nodes.values())).due for nodes in (self._asked, self._waiting, self._unchecked) if nodes
        ]
        return max(min(firsts), now + _MIN_SCAN_INTERVAL) if firsts else inf

    def _due(self, nodes: OrderedDict[UUID, _Referral], now: float) -> Iterator[_Referral]:
        """Yield the nodes that are due; `nodes` is sorted by time."""
        return takewhile(lambda referral: referral.due <= now, nodes.values())

    def _ask(self, referral: _Referral, now: float) -> bool:
        """Start or continue querying a node; return False if it has failed to reply."""
        sighting = referral.sighting
        if not self._announcer.beacon_heard(sighting.uuid, referral.place, now, sighting.public_key):
            return False
        if not referral.rounds:
            self._plan_check(sighting, referral.place, now)
        referral.due = now + _REPLY_TIMEOUT
        referral.rounds += 1
        self._asked[sighting.uuid] = referral
        return True


def udp_place(endpoint: str | None) -> Place | None:
    """Return the UDP address for a mailbox endpoint; None unless the endpoint has a numeric address."""
    if endpoint is None or not endpoint.startswith("tcp://"):
        return None
    try:
        address = parse_tcp(endpoint, for_bind=False)
    except EndpointError:
        return None
    return (
        Place(address.host, address.port, "", 0) if address.is_numeric and "%" not in address.host else None
    )
