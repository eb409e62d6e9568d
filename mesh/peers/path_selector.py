"""Moves the traffic to a peer to the best of its addresses: a cable before Wi-Fi, and either before a tunnel or hub.

::

    an address that looks better ──► probes ── answered for some seconds without a gap ─┐
                                     its port is the peer's, and full packets arrive ───┼──► both nodes move
                                     the peer has found the same in its direction ──────┘

The two move together, because a node follows its peer's datagrams to another address once the old one is silent. That
rule also leaves a path that has failed, so this module only ever moves to a better one. A path that loses only full
packets never falls silent, so it counts as the worst. Probes are no sign of life for the failure detector.
"""

from collections import defaultdict
from functools import partial
from math import inf
from typing import NamedTuple
from uuid import UUID

from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.wire import PathFlag
from covey.discovery.link_kinds import LinkKind
from covey.discovery.sighting import Place, udp_place
from covey.endpoint import host_in
from covey.util import timeouts
from covey.util.bounded import BoundedTable
from covey.util.logs import get_logger
from covey.util.unexpected import contained

from ..headers import HEADER_WIFI
from .host import MembershipHost
from .record import PeerRecord
from .table import PeerTable

_log = get_logger(__name__)
_DAMPING_TIMES = (8.0, 11.0, 11.0, 11.0, 11.0, 11.0, 30.0, 60.0, 120.0)
"""Seconds for which a path must work before traffic moves, by how many moves in a row have failed soon afterwards.
After up to five failures, traffic still moves within 15 s, because somebody who tries a cable pulls it a few times."""
_LASTING = 30.0
"""Seconds after which a move counts as a success. A path that works this long was worth the reconnections."""
_FORGET_AFTER = 120.0
"""Seconds without an answer after which failed moves no longer count. A link that is away so long does not flap."""
_FIRST_CHOICE = 3.0
"""Seconds after meeting a peer in which traffic moves without damping, because the first path was chosen by chance."""
_PROBE_INTERVAL = 0.5
"""Seconds between probes of an address that answers or is wanted. `_MAX_GAP` spans two of them."""
_MAX_GAP = 1.25
"""Seconds without an answer after which a path's damping time starts again. One lost probe is tolerated."""
_POLL_INTERVAL = 2.0
"""Seconds between probes of a silent address, and between checks of a port. It trades idle traffic against the time
until a new cable is noticed, and is short next to the damping time."""
_ROUTE_INTERVAL = 3.0
"""Seconds between looks at the route to a peer beyond the link, unless that takes a cable already. No event says that
one peer's route has changed, and each look costs a system call for every such peer."""
_POLL_TIME = 300.0
_SLOW_POLL_INTERVAL = 60.0
"""An address that has been silent for `_POLL_TIME` seconds is probed only every `_SLOW_POLL_INTERVAL` seconds, because
the peer has probably given it up."""
_PATIENCE = 15.0
"""Seconds beyond the damping time after which a path that carries only datagrams rests for `_SLOW_POLL_INTERVAL`. A
firewall probably blocks its port, and two probes a second would otherwise go on for ever."""
_ESCAPE_TIME = 60.0
"""Seconds for which a path in use counts as losing full packets. If the path still loses them afterwards, the next
stalled connection shows that."""
_MAX_CANDIDATES = 8
"""Maximum number of addresses that are tracked for one peer. Few hosts share more links with another, and each address
costs probes."""


class _Cost(NamedTuple):
    """The kinds of link at the two ends of a path. Both nodes compute the same cost, and lower is better."""

    worse: LinkKind
    better: LinkKind


_BEST = _Cost(LinkKind.CABLE, LinkKind.CABLE)
_INDIRECT = _Cost(LinkKind.TUNNEL, LinkKind.TUNNEL)
"""The cost of a path that needs a hub or a dial-back, or that loses full packets."""


class _Candidate:
    """One address of a peer. All times are monotonic seconds."""

    def __init__(self, place: Place, now: float) -> None:
        self.source = place
        self.noticed_at = now
        self.probed_at = -inf
        self.answered_at = -inf
        self.working_since = inf
        """Since when the address has answered without a gap."""
        self.port_checked_at = -inf
        self.is_port_open = False
        self.wanted_at = -inf
        """When the peer last said that it prefers this path."""
        self.rests_until = -inf

    def is_working(self, now: float) -> bool:
        return now < self.answered_at + _MAX_GAP

    def is_proven(self, now: float) -> bool:
        return self.is_port_open and self.is_working(now)

    def is_wanted(self, now: float) -> bool:
        return now < self.wanted_at + _MAX_GAP

    def probe_due(self, now: float) -> float:
        if self.is_working(now) or self.is_wanted(now):
            return self.probed_at + _PROBE_INTERVAL
        is_given_up = now > self.noticed_at + _POLL_TIME
        return self.probed_at + (_SLOW_POLL_INTERVAL if is_given_up else _POLL_INTERVAL)


class _History:
    """How the last moves to paths of one cost have fared."""

    def __init__(self) -> None:
        self.failed_moves = 0
        self.worked_at = -inf

    @property
    def damping_time(self) -> float:
        return _DAMPING_TIMES[min(self.failed_moves, len(_DAMPING_TIMES) - 1)]

    def note_answer(self, now: float) -> None:
        if now > self.worked_at + _FORGET_AFTER:
            self.failed_moves = 0
        self.worked_at = now

    def note_failure(self, moved_at: float, now: float) -> None:
        self.failed_moves = self.failed_moves + 1 if now < moved_at + _LASTING else 0
        self.worked_at = now


class _Choice:
    """The addresses of one peer, and how its last moves have fared."""

    def __init__(self) -> None:
        self.candidates: BoundedTable[str, _Candidate] = BoundedTable(_MAX_CANDIDATES)
        self.local_kinds: dict[str, LinkKind] = {}
        """For each address in use, the worst kind of link that the route to it has taken. A connection stays on its
        link when routes improve."""
        self.cost = _BEST
        """The cost of the path in use."""
        self.lossy_address = ""
        """An address in use that loses full-sized packets; empty if there is none."""
        self.lossy_until = -inf
        self.reviewed_at = -inf
        self.moved_at = -inf
        self.histories: defaultdict[_Cost, _History] = defaultdict(_History)
        """The history of moves for each cost. They are separate, because flapping Wi-Fi says nothing about a cable."""

    def add(self, place: Place, now: float) -> _Candidate:
        """Return the candidate for an address, creating it if necessary."""
        address = host_in(place.endpoint(0))
        if address not in self.candidates:
            self.candidates[address] = _Candidate(place, now)
        return self.candidates[address]

    def is_escaping(self, now: float) -> bool:
        """Whether the path in use loses full packets."""
        return now < self.lossy_until and self.lossy_address in self.local_kinds

    def set_cost(self, cost: _Cost, now: float) -> None:
        has_move_failed = cost > self.cost and self.moved_at > -inf
        if has_move_failed:
            self.histories[self.cost].note_failure(self.moved_at, now)
            self.moved_at = -inf
        self.cost = cost


class PathSelector:
    """Probes the addresses of peers that look better than those in use, and moves to them."""

    def __init__(self, table: PeerTable, announcer: Announcer, host: MembershipHost) -> None:
        self._table = table
        self._announcer = announcer
        self._host = host
        self._reviews = announcer.retries.better_path
        self._choices: dict[UUID, _Choice] = {}

    # -- inputs

    def review(self, uuid: UUID, now: float) -> None:
        """Compare the paths to a peer, send the probes that are due, and plan the next review if one may help."""
        record = self._table.peers.get(uuid)
        if record is None or record.place is None or record.is_on_tipc:
            return
        choice = self._choices.setdefault(uuid, _Choice())
        choice.reviewed_at = now
        cost = self._cost_in_use(record, choice)
        is_escaping = choice.is_escaping(now)
        choice.set_cost(_INDIRECT if is_escaping else cost, now)
        due = inf
        if choice.cost > _BEST and record.path.is_direct:
            self._add_known_addresses(record, choice, now)
            if record.is_off_link:
                # No broadcast reveals a better route to a peer beyond the link, so poll. The time is rounded, so that
                # all such peers share a wake-up.
                due = (now // _ROUTE_INTERVAL + 1) * _ROUTE_INTERVAL
        elif record.path.reversed_targets and not record.path.is_indirect:
            # The peer's port is open, and its datagrams are about to leave the hub.
            due = now + _POLL_INTERVAL
        if is_escaping:
            due = min(due, choice.lossy_until)
        preference = PathFlag.BETTER | PathFlag.ESCAPING if is_escaping else PathFlag.BETTER
        for address, candidate in choice.candidates.items():
            is_lossy = is_escaping and address == choice.lossy_address
            is_better = not is_lossy and self._cost(record, address) < choice.cost
            if is_better or candidate.is_wanted(now):
                due = min(due, self._probe(uuid, candidate, preference if is_better else PathFlag(0), now))
        if due < inf:
            self._reviews.plan(uuid, due)

    def is_escaping(self, uuid: UUID, now: float) -> bool:
        """Whether the path to a peer is known to lose full packets, and no other address has taken over."""
        return uuid in self._choices and self._choices[uuid].is_escaping(now)

    def escape(self, uuid: UUID, endpoint: str, now: float) -> None:
        """Move to any other address of a peer, because full packets to this endpoint are lost."""
        if (choice := self._choices.get(uuid)) is None:
            return
        choice.lossy_address = host_in(endpoint)
        choice.lossy_until = now + _ESCAPE_TIME
        if (candidate := choice.candidates.get(choice.lossy_address)) is not None:
            candidate.is_port_open = False
        self.review(uuid, now)

    def heard_at(self, uuid: UUID, place: Place, now: float) -> None:
        """Handle a peer's broadcast from another address, or on another interface."""
        if (choice := self._choices.get(uuid)) is None:
            return
        is_new = host_in(place.endpoint(0)) not in choice.candidates
        choice.add(place, now).noticed_at = now
        if is_new or now >= choice.reviewed_at + _POLL_INTERVAL:
            self.review(uuid, now)

    def probed(self, uuid: UUID, place: Place, flags: PathFlag, now: float) -> None:
        """Answer a peer's probe of a path, and move to that path if the peer does."""
        record = self._table.peers.get(uuid)
        choice = self._choices.get(uuid)
        if record is None or choice is None:
            return
        candidate = choice.add(place, now)
        candidate.source = place
        candidate.noticed_at = now
        was_wanted = candidate.is_wanted(now)
        is_no_worse = self._cost(record, host_in(place.endpoint(0))) <= choice.cost
        is_acceptable = is_no_worse or PathFlag.ESCAPING in flags
        agrees = is_acceptable and candidate.is_proven(now)
        if PathFlag.MOVING in flags:
            if agrees:
                self._move(record, choice, candidate, now)
            return

        answer = PathFlag.ANSWER | PathFlag.AGREED if agrees else PathFlag.ANSWER
        self._announcer.send_path_probe(uuid, place, answer, now)
        if is_acceptable and PathFlag.BETTER in flags:
            candidate.wanted_at = now
        if not was_wanted:
            self.review(uuid, now)

    def answered(self, uuid: UUID, place: Place, flags: PathFlag, now: float) -> None:
        """Handle the answer to a probe, which proves the address that it comes from."""
        record = self._table.peers.get(uuid)
        choice = self._choices.get(uuid)
        address = host_in(place.endpoint(0))
        if record is None or choice is None or address not in choice.candidates:
            return
        candidate = choice.candidates[address]
        if not candidate.is_working(now):
            candidate.working_since = now
            candidate.is_port_open = False
            self._reviews.hasten(uuid, now + _PROBE_INTERVAL)
        candidate.source = place
        candidate.noticed_at = now
        candidate.answered_at = now
        if not candidate.is_port_open and now >= candidate.port_checked_at + _POLL_INTERVAL:
            self._check_port(record, candidate, now)

        cost = self._cost(record, address)
        history = choice.histories[cost]
        history.note_answer(now)
        damping_ends_at = candidate.working_since + history.damping_time
        is_escaping = choice.is_escaping(now)
        is_due = now >= damping_ends_at or now < record.met_at + _FIRST_CHOICE or is_escaping
        if not is_due or cost >= choice.cost:
            return
        # A peer that wants this path but has not agreed yet may only have a longer damping time.
        may_agree_later = candidate.is_port_open and candidate.is_wanted(now)
        # A peer that cannot reach this node's port on the new path never agrees. To escape a lossy path, this node then
        # moves its own connections anyway.
        moves_alone = is_escaping and now >= damping_ends_at
        if candidate.is_port_open and (PathFlag.AGREED in flags or moves_alone):
            moving = PathFlag.MOVING | PathFlag.ESCAPING if is_escaping else PathFlag.MOVING
            self._announcer.send_path_probe(uuid, place, moving, now)
            self._move(record, choice, candidate, now)
        elif now >= damping_ends_at + _PATIENCE and not may_agree_later:
            candidate.rests_until = now + _SLOW_POLL_INTERVAL

    def probe_failed_path(self, record: PeerRecord, place: Place, now: float) -> None:
        """Probe a direct path that has failed. If it works again, the answer arrives before that of a port check."""
        choice = self._choices.get(record.uuid)
        if choice is not None and record.path.has_fallen_back:
            choice.add(place, now).probed_at = -inf
            self.review(record.uuid, now)

    def is_damped(self, record: PeerRecord, now: float) -> bool:
        """Whether a direct path that has failed answers probes again, but has not done so for long enough."""
        choice = self._choices.get(record.uuid)
        if choice is None or not record.path.has_fallen_back:
            return False
        address = host_in(record.endpoint)
        candidate = choice.candidates.get(address)
        if candidate is None or not candidate.is_working(now):
            return False
        return now < candidate.working_since + choice.histories[self._cost(record, address)].damping_time

    def forget(self, uuid: UUID) -> None:
        """Release what is known of a node that is gone."""
        self._choices.pop(uuid, None)

    def handle_timeout(self, now: float) -> None:
        """Make the reviews that are due. An error in one does not stop the others."""
        for uuid in self._reviews.finish_due(now):
            with contained("the choice of a path"):
                self.review(uuid, now)

    # -- costs

    def _cost(self, record: PeerRecord, address: str) -> _Cost:
        """Return the cost of a new connection to an address."""
        local_kind = self._host.link_kind_towards(address)
        if local_kind in (None, LinkKind.LOCAL):
            # There is no route, or the peer's network uses the same private addresses as ours.
            return _INDIRECT
        is_untried = not (record.path.is_direct or record.path.has_fallen_back)
        if is_untried and address == host_in(record.endpoint):
            return _INDIRECT  # The address counts as indirect until `Finder` has found its port open.
        return _cost_between(local_kind, record, address)

    def _cost_in_use(self, record: PeerRecord, choice: _Choice) -> _Cost:
        """Return the cost of the worse of two paths: that of the datagrams and topics, and that to the mailbox."""
        if not record.path.is_direct or record.path.reversed_targets:
            return _INDIRECT
        kinds = {}
        for address in map(host_in, record.endpoints_in_use):
            kind = choice.local_kinds.get(address, LinkKind.LOCAL)
            kinds[address] = max(kind, self._host.link_kind_towards(address) or kind)
        choice.local_kinds = kinds
        return max(_cost_between(kind, record, address) for address, kind in kinds.items())

    # -- steps

    def _add_known_addresses(self, record: PeerRecord, choice: _Choice, now: float) -> None:
        """Add the addresses that the peer has had, or that backends have reported."""
        for sighting in record.path.sightings:
            is_known = sighting.endpoint is None or host_in(sighting.endpoint) in choice.candidates
            if not is_known and (place := udp_place(sighting.endpoint)) is not None:
                choice.add(place, now)

    def _probe(self, uuid: UUID, candidate: _Candidate, flags: PathFlag, now: float) -> float:
        """Send a probe if one is due, and return when the next one is."""
        is_resting = now < candidate.rests_until
        if is_resting and not candidate.is_wanted(now):
            return candidate.rests_until
        if now >= candidate.probe_due(now):
            candidate.probed_at = now
            place = candidate.source
            if not place.host.startswith("fe80:"):
                # Do not bind the probe to an interface, so that it takes the route that connections will take.
                place = Place(place.host, place.port, "", 0)
            self._announcer.send_path_probe(uuid, place, PathFlag(0) if is_resting else flags, now)
        return candidate.probe_due(now)

    def _check_port(self, record: PeerRecord, candidate: _Candidate, now: float) -> None:
        """Check that a path carries connections and full packets, which probes do not show."""
        candidate.port_checked_at = now
        place = candidate.source
        mailbox = Place(place.host, int(record.endpoint.rpartition(":")[2]), place.interface, place.index)
        timeout = timeouts.PORT_CHECK.at(self._table.round_trip(record.uuid))
        self._host.check_path(mailbox, timeout, record.uuid, partial(_port_checked, candidate))

    def _move(self, record: PeerRecord, choice: _Choice, candidate: _Candidate, now: float) -> None:
        _log.debug("%s (%s): traffic moves to %s", record.uuid, record.name, candidate.source.host)
        # Forget the candidate's state, so that answers that are still on their way cause no second move.
        candidate.answered_at = -inf
        candidate.wanted_at = -inf
        choice.local_kinds = {}
        choice.lossy_until = -inf
        choice.cost = self._cost(record, host_in(candidate.source.endpoint(0)))
        choice.moved_at = now
        self._announcer.prefer(record.uuid, candidate.source, now)


def _port_checked(candidate: _Candidate, failure: OSError | None) -> None:
    candidate.is_port_open = failure is None


def _cost_between(local_kind: LinkKind, record: PeerRecord, address: str) -> _Cost:
    """Return the cost of the path to an address. A peer announces which of its addresses are on Wi-Fi."""
    if local_kind is LinkKind.LOCAL:
        return _BEST
    on_wifi = record.headers.get(HEADER_WIFI, "") if record.announced_wifi is None else record.announced_wifi
    remote_kind = LinkKind.WIFI if address.partition("%")[0] in on_wifi.split() else LinkKind.CABLE
    return _Cost(max(local_kind, remote_kind), min(local_kind, remote_kind))
