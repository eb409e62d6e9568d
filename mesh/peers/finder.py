"""Finds a path to each node that is reported or lost, and looks for a direct one to peers that need a hub.

::

    reported   ask it by datagram (`Referrals`) ── an answer ──► met
               no answer: check its port ── open ───► a connection
                                         └─ closed ─► query it through a hub
    met        check its port ── open ───► Entered
                              └─ closed ─► query it through a hub
    a hub      forwards the query ── an answer ──► Entered; connections are made on demand
                                  └─ none ───────► a connection, dialed back or relayed
    lost       as if it were reported again (`RetrySchedule.find`); a hub comes first if it needed one before

A node that gets a connection enters when its HELLO arrives (`zre/core.py`). So does a plain ZRE node.
"""

from __future__ import annotations

import logging
from functools import partial
from math import inf
from typing import TYPE_CHECKING
from uuid import UUID

from covey import timeouts
from covey.discovery.announce.announcer import Announcer
from covey.discovery.beacon.pace import phase_of
from covey.discovery.sighting import Place, Sighting, announces, udp_place
from covey.rate_limits import TokenBucket
from covey.unexpected import contained

from ..headers import HEADER_TOPICS
from .host import MembershipHost, PortReport
from .meeting import Attempt
from .path import SLOW_RTT, Cause, Datagrams, Path
from .record import PeerRecord
from .table import PeerTable

if TYPE_CHECKING:
    from covey.discovery.announce.referrals import Referrals

    from .forwarding import Forwarding

_log = logging.getLogger(__name__)
# fmt: off
#                            unit        meaning
_MAX_QUERIES = 5           # queries     through a hub before a node gets a connection instead
_PROMPT_REPLY = 0.3        # seconds     within which the reply to a repeated query shows that its hub has no queue
_URGENT_RETRY = 6.0        # seconds     at most between attempts to find a node that may well be alive
_MEMORY = 300.0            # seconds     after which a lost node is left to the backends, if those work
_MAX_LINK_QUERIES = 3      # queries     to a node that was lost on the link; its announcements do the rest
_MAX_LINK_DELAY = 3.0      # seconds     for which an overload may postpone them
_HUB_RETRIES = (2.0, 4.0)  # rate, burst of the queries through a hub for lost nodes whose port was unreachable
_UDP_RETRIES = (0.2, 4.0)  # rate, burst of the direct queries to them, which would mostly fail again
_HUB_LOOKUPS = (10.0, 100) # rate, burst of the whole mesh's lookups of other lost nodes at hubs
_PEER_LOOKUPS = (0.2, 8.0) # rate, burst of the lookups that also go to peers that run a hub
# fmt: on
_REPEATING = frozenset({"beacon", "tipc"})
"""Backends that report a node again when it returns."""
_REDUNDANT = frozenset({"hello", "mdns"})
"""Sources that add nothing to those: the node's own HELLO, and mDNS on the same link."""


class Finder:
    """Makes all attempts to reach other nodes. `forwarding` is None until a hub is used."""

    def __init__(self, table: PeerTable, announcer: Announcer, host: MembershipHost) -> None:
        self.forwarding: Forwarding | None = None
        self.retries = announcer.retries
        self._table = table
        self._announcer = announcer
        self._host = host
        self._clock = host.clock
        self._referrals: Referrals | None = None
        self._referrals_due = inf
        self._reported_at = -inf
        self._second_checks: set[UUID] = set()
        """The new nodes whose port is being checked a second time."""
        self._hub_retries = TokenBucket(*_HUB_RETRIES)
        self._reset_limits()
        self._attempts = {
            self.retries.find_all: self._find_all,
            self.retries.find: self._find,
            self.retries.query_lost: self._query_lost,
            self.retries.meet: self._query_through_hub,
            self.retries.check_port: self._retry_port,
            self.retries.query_udp: self._query_udp,
        }

    def _reset_limits(self) -> None:
        """Allow more of the attempts that mostly fail, because one has succeeded."""
        self._udp_retries = TokenBucket(*_UDP_RETRIES)
        self._hub_lookups = TokenBucket(*_HUB_LOOKUPS)
        self._peer_lookups = TokenBucket(*_PEER_LOOKUPS)

    @property
    def _has_hub(self) -> bool:
        return self.forwarding is not None and self.forwarding.has_hub

    def _note(self, uuid: UUID, attempt: Attempt) -> None:
        if (path := self._table.paths.get(uuid)) is not None:
            path.attempt(attempt)

    # -- reported nodes

    def sighted(self, sighting: Sighting, now: float) -> None:
        """Handle a backend's report of a node."""
        if sighting.via != "beacon" and (sighting.public_key is not None or not self._host.is_protected):
            path = self._table.path_to(sighting.uuid)
            path.sighted(sighting)
            path.reported(now)
            self._reported_at = now
            self.retries.dial_back.cancel(sighting.uuid)  # It may be back after an outage.
            self.retries.find.hasten(sighting.uuid, now + _URGENT_RETRY)
            if (record := self._table.peers.get(sighting.uuid)) and record.health.interval is None:
                self.look_elsewhere(record, now)
        self._seek(sighting, now, is_retry=False)

    def _seek(self, sighting: Sighting, now: float, *, is_retry: bool) -> None:
        uuid = sighting.uuid
        record = self._table.records.get(uuid)
        path = self._table.paths.get(uuid)
        was_indirect = record is None and path is not None and path.is_indirect
        if was_indirect and sighting.via != "beacon" and not self._announcer.knows(uuid, now):
            can_forward = self.forwarding is not None and self.forwarding.can_forward_to(uuid)
            if can_forward and (not is_retry or self._hub_retries.take(now)):
                self.meet(uuid, now)
            # After a partition, public peers return a moment before the hub, and start a retry of all the others.
            if (can_forward or is_retry) and not self._udp_retries.take(now):
                return
        if (record is None or record.is_connected) and not self._query_by_datagram(sighting, now):
            self._host.greet(sighting)
            if is_retry and announces(uuid) and (place := udp_place(sighting.endpoint)):
                # Behind NAT, only this can succeed.
                self._announcer.query(uuid, place, now, sighting.public_key)

    def _query_by_datagram(self, sighting: Sighting, now: float) -> bool:
        """Query a reported node by datagram; return False if it needs a connection instead, or already has one."""
        uuid = sighting.uuid
        announcer = self._announcer
        if uuid in self._table or not announcer.is_served or not announces(uuid):
            return False
        if self._referrals is None:
            from covey.discovery.announce.referrals import Referrals

            self._referrals = Referrals(announcer, phase_of(self._table.own))
        if sighting.via != "beacon" and not announcer.knows(uuid, now) and not announcer.has_met(uuid):
            self._host.expect(uuid)
        is_asked = self._referrals.take(sighting, now)
        if is_asked:
            self._note(uuid, Attempt.QUERY)
        self._referrals_due = min(self._referrals_due, self._referrals.next_timeout(now))
        return is_asked

    def found_by(self, uuid: UUID) -> str:
        """Return the backend that found a node, or "hello" if it contacted this node first."""
        if not self._announcer.is_off_link(uuid):
            return "beacon"
        return (self._referrals.reported_by(uuid) if self._referrals is not None else None) or "hello"

    def reported_place(self, uuid: UUID) -> Place | None:
        """Return the newest address that is known for a node, because a forwarded datagram has none."""
        path = self._table.paths.get(uuid)
        return next(filter(None, (udp_place(one.endpoint) for one in path.sightings)), None) if path else None

    # -- port checks

    def _check_port(
        self,
        path: Path,
        place: Place | None,
        then: PortReport,
        *,
        asks_owner: bool = True,
        min_timeout: float = 0.0,
    ) -> None:
        def checked(failure: OSError | None) -> None:
            path.attempt(Attempt.CHECKED)
            then(failure)

        if place is not None:
            path.attempt(Attempt.CHECK_PORT)
            owner = path.uuid if asks_owner else None
            timeout = max(min_timeout, timeouts.PORT_CHECK.at(self._table.round_trip(path.uuid)))
            self._host.check_port(place, timeout, owner, checked)

    def _check_unproven(self, sighting: Sighting, place: Place | None, *, asks_owner: bool = True) -> None:
        """Check a port from which no datagram has come, unless a check is under way."""
        if place is None:
            return
        path = self._table.path_to(sighting.uuid)
        if path.meeting.is_checking:
            return
        # Without a relay, no other attempt waits for this one to fail, and only its success shows that a path is slow.
        is_only_way = not (self._host.has_relays() or self._announcer.has_met(sighting.uuid))
        min_timeout = timeouts.UNTIMED_PORT_CHECK if is_only_way else 0.0
        then = partial(self._unproven_checked, sighting, has_asked=asks_owner)
        self._check_port(path, place, then, asks_owner=asks_owner, min_timeout=min_timeout)

    def _unproven_checked(self, sighting: Sighting, failure: OSError | None, *, has_asked: bool) -> None:
        """Handle the port check of a silent node. If it failed, the node needs a hub even if datagrams pass."""
        uuid = sighting.uuid
        now = self._clock()
        if (record := self._table.records.get(uuid)) is not None:
            if record.path.hub is not None and (has_asked or failure is not None):
                self._new_node_checked(uuid, failure)
            elif record.path.hub is not None:
                self._check_unproven(sighting, udp_place(sighting.endpoint))
            return
        if (path := self._table.paths.get(uuid)) is None:
            return  # It has said goodbye meanwhile.
        path.set_failure(failure)
        if failure is None:
            if self._referrals is not None:
                self._referrals.port_open(sighting, now)
                self._referrals_due = min(self._referrals_due, self._referrals.next_timeout(now))
        elif not self._host.has_relays():
            if isinstance(failure, ConnectionRefusedError):
                self._host.stop_expecting(uuid)
        elif not self.meet(uuid, now):
            self._fall_back(uuid)

    def admit(self, record: PeerRecord, where: Sighting, place: Place) -> None:
        """Make a node that has proved its presence a peer, once it is known how to connect to it."""
        self._host.expect(record.uuid)
        if record.is_off_link and record.path.is_indirect and self.forwarding is not None:
            self._use_hub(record)
        elif record.path.hub is not None:
            self._check_unproven(where, place)
        elif self._referrals is not None and self._referrals.is_open(where):
            self._new_node_checked(record.uuid, None)
        else:
            is_translated = (self._announcer.direct_place(record.uuid) or place).port != place.port
            # On the link, the answer to an earlier broadcast can make the first round trip seem too short.
            is_timed = record.is_off_link and record.path.is_timed
            is_conclusive = is_translated or is_timed
            then = partial(self._new_node_checked, record.uuid, retry_place=None if is_conclusive else place)
            self._check_port(record.path, place, then, asks_owner=is_translated)

    def _new_node_checked(
        self, uuid: UUID, failure: OSError | None, retry_place: Place | None = None
    ) -> None:
        """Let a node enter, or find another way to it. `retry_place` is its port if the check may be too short."""
        self._second_checks.discard(uuid)
        record = self._table.records.get(uuid)
        if record is None or record.is_ready or record.is_connected:
            return
        record.path.set_failure(failure)
        if failure is None:
            record.path.change(Cause.PORT_OPEN)
            self._table.enter(record, self._clock())
            return
        if not record.path.is_timed and record.path.hub is None:  # The path may just be slow.
            self._announcer.time_round_trip(uuid, self._clock())
        if self._use_hub(record):
            return
        if retry_place is not None and isinstance(failure, TimeoutError) and not record.path.is_known_fast:
            # A connection would show the same, but stay open. On a slow link, all pairs would get one.
            self._second_checks.add(uuid)
            then = partial(self._new_node_checked, uuid)
            self._check_port(
                record.path, retry_place, then, asks_owner=False, min_timeout=timeouts.UNTIMED_PORT_CHECK
            )
        else:
            self._host.reach(uuid)

    def timed(self, uuid: UUID, seconds: float) -> None:
        """Handle a measured round trip. If it is short, a port that has not answered in time is blocked."""
        if seconds <= SLOW_RTT and uuid in self._second_checks:
            self._new_node_checked(uuid, TimeoutError())

    # -- through hubs

    def meet(self, uuid: UUID, now: float, *, can_wait: bool = False) -> bool:
        """Query a node whose port is unreachable through a hub; return False if it needs a connection."""
        if self.forwarding is None or not self.forwarding.can_forward_to(uuid):
            return False
        if uuid not in self.retries.meet:
            self.retries.meet.add(uuid, now)
            self._note(uuid, Attempt.ASK_HUB)
            # After a partition, the nodes that UDP does not reach come first.
            if not (can_wait and self.retries.is_healing(now)):
                self._query_through_hub(uuid, 0, now)
        return True

    def _query_through_hub(self, uuid: UUID, number: int, now: float) -> None:
        path = self._table.paths.get(uuid)
        record = self._table.records.get(uuid)
        if self.forwarding is None or not self.forwarding.datagrams.hubs or number >= _MAX_QUERIES:
            self.not_met(uuid)
            return
        if number > 0 and record is not None and not record.is_ready:
            # A node that hears us on its link answers only by UDP.
            has_answered_by_udp = record.place is not None and record.path.failure is not None
            if has_answered_by_udp:
                self._block(record, now)
        key = path.sightings[0].public_key if path and path.sightings else None
        self.forwarding.query(uuid, key, now)

    def _use_hub(self, record: PeerRecord) -> bool:
        """Handle a node that has answered, but whose port is unreachable; return False if it needs a connection."""
        uuid = record.uuid
        path = record.path
        now = self._clock()
        if self.forwarding is None or not record.is_off_link:
            return False
        if path.hub is None and self.forwarding.datagrams.is_client(uuid):
            self._table.detector.monitor(record, now)  # The pings also keep its NAT mapping alive.
        elif path.hub is None:
            is_queried = self.meet(uuid, now, can_wait=path.is_indirect)
            # A returning peer enters at once: after a partition, it answers by UDP before it is back at a hub.
            if not path.is_indirect:
                return is_queried
        if path.is_indirect and not record.is_ready and not self._has_hub:
            # It is back although no hub helped, so the network may have changed.
            self.retries.check_port.add(uuid, now)
            self.retries.check_port.hasten(uuid, now)
        self._block(record, now)
        return True

    def note_blocked(self, record: PeerRecord, now: float) -> None:
        """Record that a node's port is unreachable, and plan to check it again."""
        record.path.change(Cause.PORT_BLOCKED)
        self.retries.check_port.add(record.uuid, now)

    def _block(self, record: PeerRecord, now: float) -> None:
        self.note_blocked(record, now)
        if not record.is_ready and not record.is_connected:
            self._table.enter(record, now)

    def not_met(self, uuid: UUID) -> None:
        """Handle a node that no hub forwards to, or that does not answer there."""
        if self.retries.meet.cancel(uuid):
            self._note(uuid, Attempt.NOT_AT_HUB)
            self._fall_back(uuid)

    def _fall_back(self, uuid: UUID) -> None:
        """Connect to a node whose port has just been unreachable. Most lost nodes are dead, so ask for them first."""
        record = self._table.records.get(uuid)
        path = self._table.paths.get(uuid)
        now = self._clock()
        if path is None or path.failure is None or uuid in self._table:
            return
        if record is not None:
            self._host.reach(uuid)
            return
        if not self._announcer.has_met(uuid):
            self._greet(path)
            return
        # While a partition heals, most reported nodes are about to answer a cheaper query.
        is_urgent = now < path.reported_at + _URGENT_RETRY and not self.retries.is_healing(now)
        # All members lose the same nodes and ask the same hubs, so a lookup costs a token for each member.
        cost = min(len(self._table.paths), int(_HUB_LOOKUPS[1]))
        if is_urgent or self._hub_lookups.take(now, cost):
            asks_peers = self._peer_lookups.take(now)
            self._host.ask_hubs(uuid, partial(self._found_at_hub, path), asks_peers=asks_peers)

    def _found_at_hub(self, path: Path) -> None:
        self._reset_limits()
        self._greet(path)

    def _greet(self, path: Path) -> None:
        if path.uuid not in self._table.records and path.sightings:
            self._host.greet(path.sightings[0])

    def meet_again(self, now: float) -> None:
        """Repeat all unanswered queries regardless of the budget, because a hub has lost them."""
        for uuid in self.retries.meet:
            self.retries.meet.cancel(uuid)
            if not self.meet(uuid, now):
                self._fall_back(uuid)

    def hub_connected(self, hub: UUID, others: set[UUID], now: float) -> None:
        """Repeat the queries that may have been lost, and move peers that fell back to UDP to a hub again."""
        self.retries.query_udp.add(hub, now)
        if not others:
            self.meet_again(now)
        for record in list(self._table.peers.values()):
            if record.path.is_indirect and record.path.datagrams is Datagrams.UDP and not record.is_connected:
                self.meet(record.uuid, now, can_wait=True)

    # -- back to the direct path

    def rerouted(self, record: PeerRecord, now: float, *, was_direct: bool) -> None:
        """Handle a node whose datagrams have moved to a hub, to another one, or back to UDP."""
        uuid = record.uuid
        path = record.path
        if path.hub is None:
            # The check that `admit` has begun counts only for the path through the hub.
            if not record.is_ready:
                self._check_port(path, udp_place(record.endpoint), partial(self._new_node_checked, uuid))
            elif path.is_indirect and self._has_hub:
                self._recheck(record)
            return
        if now < self.retries.meet.repeated_at(uuid) + _PROMPT_REPLY:
            self.retries.meet.retry_all(now)  # The other queries are lost too, not late.
        if self.retries.meet.cancel(uuid):
            self._block(record, now)
        # Silence may extend to connections. A peer that just prefers the hub, as all do towards NAT, is no reason.
        elif was_direct and record.is_suspect and not path.is_indirect:
            self._recheck(record)
        self.retries.query_udp.add(uuid, now)

    def _recheck(self, record: PeerRecord) -> None:
        path = record.path
        place = udp_place(record.endpoint)
        topics_port = record.headers.get(HEADER_TOPICS, "").rpartition(":")[2]
        is_for_topics = bool(path.relays) and not path.is_indirect and topics_port.isdecimal()
        if place is not None and is_for_topics:
            place = udp_place(f"{record.endpoint.rpartition(':')[0]}:{topics_port}")
            self._check_port(path, place, partial(self._topics_port_checked, record), asks_owner=False)
        else:
            self._check_port(path, place, partial(self._rechecked, record))

    def _topics_port_checked(self, record: PeerRecord, failure: OSError | None) -> None:
        if failure is None and record.is_ready and not record.path.is_indirect:
            self._host.reroute(record)

    def _rechecked(self, record: PeerRecord, failure: OSError | None) -> None:
        path = record.path
        was_indirect = record.path.is_indirect
        now = self._clock()
        if not record.is_ready:
            return
        if failure is not None:
            self._block(record, now)
            if path.hub is None and not record.is_connected:
                self._use_hub(record)
        else:
            path.change(Cause.PORT_OPEN)
            self._query_udp(record.uuid, 0, now)
        if path.is_indirect != was_indirect:
            self._host.reroute(record)
        if was_indirect and failure is None:
            self._reset_limits()
            self.retries.check_port.retry_all(now)

    def _query_udp(self, uuid: UUID, _number: int, now: float) -> None:
        """Try UDP if this node is the one to do so. With UDP, failures are detected sooner."""
        record = self._table.records.get(uuid)
        if record is None or (place := udp_place(record.endpoint)) is None:
            self.retries.query_udp.cancel(uuid)
            return
        path = record.path
        is_hub = self.forwarding is not None and self.forwarding.datagrams.is_hub(uuid)
        is_responsible = is_hub or (path.udp_returns > 0 and not path.is_indirect)
        is_unheard = path.datagrams is Datagrams.NONE and path.is_direct and announces(uuid)
        if is_unheard or (path.hub is not None and is_responsible):
            self._announcer.query(uuid, place, now, record.public_key)
            self.retries.query_udp.add(uuid, now)
        else:
            self.retries.query_udp.cancel(uuid)

    def look_elsewhere(self, record: PeerRecord, now: float) -> None:
        """Try a peer's newly reported address. It cannot tell us itself if we have moved too, or without UDP."""
        path = record.path
        endpoint = next((one.endpoint for one in path.sightings if udp_place(one.endpoint)), None)
        if endpoint is None or endpoint == record.endpoint:
            return
        place = udp_place(endpoint)
        if place is None:
            return
        if self._announcer.is_present(record.uuid):
            self._announcer.query(record.uuid, place, now)
        if record.is_connected and record.speaks_covey:
            self._check_port(path, place, partial(self._new_endpoint_checked, record.uuid, endpoint))

    def _new_endpoint_checked(self, uuid: UUID, endpoint: str, failure: OSError | None) -> None:
        if failure is None:
            self._host.moved(uuid, endpoint)

    # -- lost nodes

    def entered(self, record: PeerRecord, now: float) -> None:
        """Handle a new peer. If it was lost, the network may have recovered for the others too."""
        # An endpoint that only its HELLO has named may be older than the reported one.
        if record.place is not None or record.path.is_direct or not record.path.sightings:
            record.path.sighted(Sighting(record.uuid, record.via, record.endpoint, record.public_key))
        if record.place is not None:
            self.retries.referral_port.cancel(record.uuid)
            self.retries.referral_reply.cancel(record.uuid)
        if not record.path.is_indirect or record.is_connected:
            self.retries.meet.cancel(record.uuid)
        if record.path.datagrams is Datagrams.NONE and self._announcer.is_served and announces(record.uuid):
            self.retries.query_udp.add(record.uuid, now)
        if not self.retries.find.cancel(record.uuid):
            return
        if record.via == "beacon":
            delay = self.retries.find_all.first + self._announcer.rtt.delay(now)
            self.retries.find_all.plan(self._table.own, now + min(delay, _MAX_LINK_DELAY))
        else:
            self.retries.find.retry_all(now)

    def lost(self, record: PeerRecord, on_link: Place | None, now: float) -> str:
        """Plan to find a peer again that has exited without a goodbye; return when, for the log."""
        path = record.path
        is_dead = record.silence.is_closed
        sources = {sighting.via for sighting in path.sightings} | {record.via}
        path.lost(on_link, now)
        self.retries.referral_reply.cancel(record.uuid)  # A short-lived node would seem to have ignored it.
        self._table.paths[record.uuid] = path
        if record.silence.indirect_ack_at > -inf:
            path.reported(now)
        elif sources & _REPEATING and sources <= _REPEATING | _REDUNDANT:
            if on_link is not None and not is_dead:
                self.retries.find.add(record.uuid, now, inf)
            else:
                self.forget(record.uuid)
            return "when it announces itself, or another lost node returns"
        path.set_failure(ConnectionRefusedError() if is_dead else None)
        self.retries.find.add(record.uuid, now)
        if not (is_dead or path.is_indirect):
            self.retries.query_lost.add(record.uuid, now)
        return f"in {self.retries.find.first:.0f} s"

    def forget(self, uuid: UUID) -> None:
        """Stop looking for a node that has left."""
        self.retries.forget(uuid)
        self._table.paths.pop(uuid, None)

    def _find_all(self, own: UUID, _number: int, now: float) -> None:
        self.retries.find_all.cancel(own)
        self.retries.find.retry_all(now)

    def _find(self, uuid: UUID, number: int, now: float) -> None:
        if (path := self._table.paths.get(uuid)) is None or not path.sightings:
            self.retries.find.cancel(uuid)
            return
        if uuid not in self._table.records:
            path.attempt(Attempt.END)  # The previous attempt has failed.
        is_refused = isinstance(path.failure, ConnectionRefusedError)
        is_dead = is_refused and not path.is_indirect
        is_suggested = path.reported_at >= path.lost_at
        if path.on_link is not None:
            self._announcer.beacon_heard(uuid, path.on_link, now, path.sightings[0].public_key)
        elsewhere = [
            one for one in path.sightings if path.on_link is None or one.via not in _REPEATING | _REDUNDANT
        ]
        expires_at = max(path.lost_at, path.reported_at) + _MEMORY
        if not (elsewhere or is_suggested):
            if number == _MAX_LINK_QUERIES:
                self.forget(uuid)
            return
        has_backend = (self._has_hub or self._reported_at > expires_at) and not path.is_manual
        is_pointless = is_refused or not elsewhere or has_backend
        if now > expires_at and is_pointless:
            _log.debug("%s: given up until it is reported again", uuid)
            self.retries.find.cancel(uuid)
            return
        # A node that returns to a hub is reported from there, so only other cases need frequent attempts.
        is_left_to_hub = self._has_hub and not (is_suggested or path.is_manual)
        is_urgent = not is_dead and not is_left_to_hub
        delay = min(self.retries.find.delay(uuid), _URGENT_RETRY if is_urgent else inf)
        self.retries.find.hasten(uuid, now + delay)
        _log.debug("%s: attempt %d to find it again; the next in %.0f s", uuid, number, delay)
        if path.is_indirect and uuid not in self._table.records:
            path.set_failure(None)  # Only a new failure of the direct path justifies a lookup.
        for sighting in elsewhere:
            self._seek(sighting, now, is_retry=True)

    def _query_lost(self, uuid: UUID, _number: int, now: float) -> None:
        """Keep nodes that are gone for good from delaying the attempts for one that returns."""
        path = self._table.paths.get(uuid)
        place = self.reported_place(uuid)
        if path is None or place is None or uuid not in self.retries.find:
            self.retries.query_lost.cancel(uuid)
        elif not (self._has_hub or self.retries.find.is_waiting(uuid, now)):
            self._announcer.beacon_heard(uuid, place, now, path.sightings[0].public_key)

    # -- time

    def next_timeout(self) -> float:
        """Return when to call `handle_timeout`; infinite for never."""
        retries = self.retries
        return min(  # These are the keys of `_attempts`. A loop is too slow, as this runs for every message.
            retries.find_all.wake_at,
            retries.find.wake_at,
            retries.query_lost.wake_at,
            retries.meet.wake_at,
            retries.check_port.wake_at,
            retries.query_udp.wake_at,
            self._referrals_due,
        )

    def handle_timeout(self, now: float) -> None:
        """Make the attempts that are due. An error in one does not stop the others."""
        for retries, attempt in self._attempts.items():
            for uuid, number in retries.pop_due(now):
                with contained("an attempt to reach a node"):
                    attempt(uuid, number, now)
        if self._referrals is None or now < self._referrals_due:
            return
        silent: list[Sighting] = []
        with contained("referred nodes"):
            silent = self._referrals.handle_timeout(now)
            for sighting in self._referrals.to_check(now):
                asks_owner = self._referrals.doubts_owner(sighting)
                self._check_unproven(sighting, udp_place(sighting.endpoint), asks_owner=asks_owner)
        self._referrals_due = self._referrals.next_timeout(now)
        for sighting in silent:
            with contained("a referred node"):
                self._host.greet(sighting)

    def _retry_port(self, uuid: UUID, _number: int, now: float) -> None:
        record = self._table.records.get(uuid)
        if record and (record.path.is_indirect or record.path.relays):
            self.look_elsewhere(record, now)
            self._recheck(record)
        else:
            self.retries.check_port.cancel(uuid)
