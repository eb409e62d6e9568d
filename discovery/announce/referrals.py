"""Contacts nodes that a third party reported, on or off the link: by datagram first, then by connecting.

Registries and hubs report the TCP port of a node's mailbox. The node also listens on the UDP port with the
same number, unless that is in use. If it is, or if a firewall blocks it, only a connection works.
"""

from math import inf
from uuid import UUID

from msgspec import Struct

from ..sighting import Place, Sighting, announces, udp_place
from .announcer import Announcer

_STAGGER_ABOVE = 16
"""A node with at most this many peers queries immediately."""
_STAGGER = 0.005
"""Maximum seconds of delay for each further peer, so that a newcomer is not flooded. Usually it queries first."""
_OWNER_DELAY = 0.3
"""Extra seconds before a new node's open port is asked for its owner. The node is often just busy meeting everyone."""
_HEALING_DELAY = 0.9
"""Extra seconds before a port is checked while lost nodes return, which keeps all of them busy."""
_MIN_SCAN_INTERVAL = 0.05


class _Referral(Struct):
    sighting: Sighting
    place: Place
    open_at: str | None = None


class Referrals:
    """Queries reported nodes through an announcer; send its datagrams after each call. Times are monotonic.

    Args:
        phase: this node's offset within the staggering period, in [0, 1).
    """

    def __init__(self, announcer: Announcer, phase: float) -> None:
        self._announcer = announcer
        self._phase = phase
        self._waiting = announcer.retries.referral
        self._unchecked = announcer.retries.referral_port
        self._queried = announcer.retries.referral_reply

    def take(self, sighting: Sighting, now: float) -> bool:
        """Handle the report of an unknown node; return False if we must connect to it."""
        uuid = sighting.uuid
        place = udp_place(sighting.endpoint)
        if place is None or not announces(uuid):
            return False
        if self._announcer.knows(uuid, now) or uuid in self._waiting:
            return True
        referral = _Referral(sighting, place)
        delay = self._phase * max(0, self._announcer.met - _STAGGER_ABOVE) * _STAGGER
        if uuid in self._queried:  # It may have a new address, or a hub may know it by now.
            self._plan_check(referral, now)
            return True
        is_next = not delay and self._waiting.wake_at == inf
        if is_next and self._waiting.budget.take(now):
            return self._query(referral, now)
        self._waiting.add(uuid, now, delay, referral)
        return True

    def reported_by(self, uuid: UUID) -> str | None:
        """Return the backend that reported a node that is waiting or was recently queried."""
        referral: _Referral | None = self._queried.subject(uuid) or self._waiting.subject(uuid)
        return referral.sighting.via if referral is not None else None

    def to_check(self, now: float) -> list[Sighting]:
        """Return the nodes that have not answered promptly, so that their TCP ports are checked."""
        due: list[_Referral] = self._unchecked.finish_due(now)
        return [one.sighting for one in due if not self._announcer.knows(one.sighting.uuid, now)]

    def port_open(self, sighting: Sighting, now: float) -> None:
        """Record that the TCP port of a node which was queried is open."""
        if (referral := self._queried.subject(sighting.uuid)) is not None:
            if not self.doubts_owner(sighting):
                self._plan_check(referral, now + _OWNER_DELAY)
            referral.sighting = sighting
            referral.open_at = sighting.endpoint
        elif (place := udp_place(sighting.endpoint)) is not None:
            # On a slow path, the check outlasts the query, and would do so at every attempt.
            self._queried.add(sighting.uuid, now, subject=_Referral(sighting, place, sighting.endpoint))

    def is_open(self, sighting: Sighting) -> bool:
        """Whether the TCP port at this endpoint has been found open since the node was queried."""
        referral = self._queried.subject(sighting.uuid)
        return referral is not None and referral.open_at == sighting.endpoint

    def doubts_owner(self, sighting: Sighting) -> bool:
        """Whether a check also asks who owns the port. For a new node, that is left to a second check."""
        return self.is_open(sighting) or self._announcer.has_met(sighting.uuid)

    def handle_timeout(self, now: float) -> list[Sighting]:
        """Query the nodes that are due; return the sightings of those that we must connect to."""
        silent = []
        for uuid, rounds in self._queried.pop_due(now):
            referral = self._queried.subject(uuid)
            is_new = not self._announcer.has_met(uuid)
            # After a network failure, every node that replied before is silent. Only an open TCP port shows
            # that this one is alive.
            may_be_alive = is_new or referral.open_at is not None
            if self._announcer.knows(uuid, now) or not may_be_alive:
                self._queried.cancel(uuid)
                continue
            is_at_hub = uuid in self._announcer.retries.meet  # Connections would swamp a hub that is slow.
            # If a lost node misses a second round, too, it is not just busy: UDP is blocked.
            if is_new or rounds == 1:
                was_queried = self._query(referral, now)
                if was_queried or is_at_hub:
                    continue
            self._queried.cancel(uuid)
            silent.append(referral.sighting)
        waiting = self._waiting.finish_due(now)
        return silent + [referral.sighting for referral in waiting if not self._query(referral, now)]

    def next_timeout(self, now: float) -> float:
        """Return when to call `handle_timeout`; infinite for never."""
        earliest = min(self._waiting.wake_at, self._unchecked.wake_at, self._queried.wake_at)
        return max(earliest, now + _MIN_SCAN_INTERVAL)

    def _query(self, referral: _Referral, now: float) -> bool:
        """Start or continue querying a node; return False if it has failed to reply."""
        uuid = referral.sighting.uuid
        if not self._announcer.beacon_heard(uuid, referral.place, now, referral.sighting.public_key):
            return False
        if uuid not in self._queried:
            self._queried.add(uuid, now, subject=referral)
            self._plan_check(referral, now)
        return True

    def _plan_check(self, referral: _Referral, now: float) -> None:
        extra = self._announcer.rtt.delay(now)
        if self._announcer.retries.is_healing(now):
            extra = max(extra, _HEALING_DELAY)
        self._unchecked.add(referral.sighting.uuid, now, self._unchecked.first + extra, referral)
