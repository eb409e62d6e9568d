"""Decides whether a node's discovery is complete. Whatever would give up without a peer asks here first.

::

    the node has found     because
    its neighbours         an established member sent a census, and all nodes in it are peers; without a census,
                           no new peer has entered for a while
    what mDNS finds        mDNS has had its first round, or is not needed
    what servers list      each seed, hub, etcd store and TIPC cluster has sent its list
    the nodes in a list    they have entered, or have turned out to be unreachable

Each of these is a `_Gap` until it holds. Callers wait for a gap only for a few seconds, so `wait` always ends. An
empty result needs more than that: it can be trusted only once `is_complete` is true.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cached_property
from math import inf
from typing import TYPE_CHECKING
from uuid import UUID

from covey import timeouts, timers
from covey.system.readers import poll_sockets
from covey.values import Value

from .census_responder import ESTABLISHED_AFTER, CensusResponder
from .events import Entered, Event, Exited
from .headers import HEADER_HUB
from .missing_members import MissingMembers
from .wifi import is_on_wifi

if TYPE_CHECKING:
    from .connections.manager import Connections
    from .media.manager import Sources

_log = logging.getLogger("covey.mesh.diagnosis")  # Commands that print the reasons themselves disable it.

_ESTABLISHED_WITH_SERVER = 1.0
"""Replaces `ESTABLISHED_AFTER` once a server has sent its list."""
_UNHEARD_ON_WIFI = 2.1
"""Seconds after which a node on Wi-Fi has heard a neighbour, although broadcasts are delayed and lost there."""
_MAX_WAIT = timeouts.CENSUS.seconds
_SHORT_PROGRAM = 60.0
"""Seconds of running up to which a leaving node reports members that never answered. A stopped one exits by then."""
_MAX_ARRIVAL_STEPS = 2
"""Timeouts after the last server's list at which discovery is complete, even if further nodes keep being announced."""
_QUIET_REDUCTION = 0.3
"""`settle` minus these seconds is how long after a new peer further ones are expected."""
_MDNS_AFTER = 0.35
"""Seconds after the start at which beacons have had their chance, because their initial burst is over."""
_POLL_INTERVAL = 0.05
"""Seconds between checks for the changes that cause no event, while callers are delayed."""
_SLOW_POLL_INTERVAL = 0.5


class _Gap(Value):
    """A reason why peers may be missing. Times are those of the event loop."""

    reason: str
    wait_until: float
    """Until when it delays `wait`."""
    expires: float
    """When it no longer keeps discovery from being complete."""
    is_certain: bool = False
    """Whether a node or server that is known to exist has not answered."""


class Completeness:
    """The progress of one node's discovery. If no neighbour sends a census, they are waited for `settle` seconds."""

    def __init__(self, connections: Connections, sources: Sources, settle: float) -> None:
        self._connections = connections
        self._sources = sources
        self._settle = settle
        self._quiet_period = max(0.0, settle - _QUIET_REDUCTION)
        self._loop = asyncio.get_running_loop()
        self.started_at = self._loop.time()
        self._listed_at = self.started_at
        self._entered_at = -inf
        self._services_due = -inf
        self.link_round_trip = 0.0
        """The slowest round trip to a neighbour, when it entered."""
        self._gateway: UUID | None = None
        """The first neighbour that is a hub. A node without a server meets the members beyond the link through it."""
        self._arrival_round_trip = 0.0
        """The slowest round trip to a node while it was about to enter."""
        self._has_found_all = False
        """Set once only servers are left to wait for. Nodes that start later do not make discovery incomplete."""
        self.has_met_census = False
        """Whether all nodes of a census have become peers in time."""
        self._is_closed = False
        self._has_warned = False
        self._has_warned_of_empty_result = False
        self._has_given_up = False
        """Whether `wait_for_known` has ended although a neighbour had not answered."""
        self._insists = False
        self._recount_until = -inf
        """Until when a leaving node waits for a new census; see `insist_on_members`."""
        self._unverified_since = inf
        self._was_outdated = False
        self._silent_servers = 0
        self._changed = asyncio.Event()
        self._census = connections.announcer.census
        self._census.on_census = self._wake
        self._responder = CensusResponder(connections, self)
        self.missing_members = MissingMembers(connections, sources, self._wake)

    # -- for callers

    @property
    def is_complete(self) -> bool:
        """Whether the node has found all peers that it can find, so that an empty result can be trusted."""
        now = self._loop.time()
        return all(gap.expires <= now for gap in self._check(now))

    @property
    def is_confirmed(self) -> bool:
        """Whether a census has completed discovery, and no peer has entered since."""
        # `is_complete` checks the gaps, which may set the two fields below.
        if not (self._census.has_arrived and self.is_complete):
            return False
        return self.has_met_census and self._entered_at == -inf

    @property
    def is_answer_pending(self) -> bool:
        """Whether the first answer of a seed or a neighbour may still be on its way over a slow link."""
        has_asked = self._sources.is_pending or self.missing_members.has_unverified()
        if not has_asked:
            return False
        now = self._loop.time()
        self._track_handshakes(now)
        return self._expects_answer(now)

    def is_searching(self) -> bool:
        """Return whether further peers are expected soon, so that `wait_for_anybody` would not end yet."""
        now = self._loop.time()
        return any(gap.wait_until > now for gap in self._check(now)) or self.is_answer_pending

    def missing(self, *, is_certain: bool = False, includes_overdue: bool = False) -> list[str]:
        """Return why peers may be missing, as phrases such as "2 members have not answered".

        Args:
            is_certain: whether to name only nodes and servers that are known to exist.
            includes_overdue: whether to include listed nodes that have stayed silent, although most of them are dead.
        """
        reasons = [gap.reason for gap in self._check(self._loop.time()) if gap.is_certain or not is_certain]
        if not reasons and self._has_given_up and self.missing_members.has_unverified():
            reasons.append("a node on the link has not answered")
        dialing = self._connections.membership.dialing
        # On a slow path, a connection can outlast all waits.
        if not reasons and (late := dialing.count_connecting(self._arrivals_end())):
            reasons.append(f"{_count(late, 'announced node')} not been reached")
        if includes_overdue and not reasons and (overdue := self._connections.arrivals.count_overdue()):
            reasons.append(f"{_count(overdue, 'announced node')} not been reached")
        return reasons

    def expect_only_subscribers(self, *topics: str) -> None:
        """Stop waiting for silent members that subscribe neither to these topics, nor to one that was published."""
        self.missing_members.expect_only_subscribers(topics)

    def insist_on_members(self) -> None:
        """Keep reporting the missing members from now on, because they may lack messages with `wait=True`."""
        if self._insists:
            return
        now = self._loop.time()
        if now < self._neighbours_end():
            self._insists = True
        elif now < self.started_at + _SHORT_PROGRAM and self.missing_members.can_recount():
            # They may have left since, or may subscribe only to other topics.
            self._insists = True
            round_trip = max(self.link_round_trip, self._sources.round_trip())
            self._recount_until = now + timeouts.RECOUNT.at(round_trip)
            self._census.wanted_until = max(self._census.wanted_until, self._recount_until)

    def count_silent_members(self) -> int:
        """Return how many members have not answered this new node, although others list them."""
        connections = self._connections
        if self._census.has_arrived:
            return self._census.count_missing(connections.table.peers)
        # Only a census can tell which of the nodes in a server's list are members, and subscribe to topics.
        connecting = connections.membership.dialing.count_connecting(self._arrivals_end())
        return max(connecting, connections.arrivals.count_overdue())

    def warn_of_missing(self, *, includes_overdue: bool = False) -> None:
        """Log, at most once, that a result may lack the nodes or servers that have not answered; see `missing`."""
        missing = self.missing(is_certain=True, includes_overdue=includes_overdue)
        if missing and not self._has_warned:
            self._has_warned = True
            _log.warning("some nodes may be missing: %s", "; ".join(missing))

    def warn_of_solitude(self) -> None:
        """Log that a leaving node has never met a peer, unless a warning has already said why."""
        if not self._has_warned:
            _log.warning("no other node was found, so the messages with wait=True have reached nobody")

    def warn_of_empty_result(self) -> None:
        """Log, at most once, that a new node has heard nobody. A slow link can look like an empty one for seconds."""
        if self._has_warned or self._has_warned_of_empty_result:
            return
        is_new = self._loop.time() < self.started_at + timeouts.FIRST_PEER.seconds
        has_answer = bool(self._connections.table.peers) or self._sources.has_list
        if is_new and not has_answer and self.listening_time > 0:
            self._has_warned_of_empty_result = True
            _log.warning("no other node has been found yet, so kept values may be missing")

    async def wait(self, timeout: float | None = None, *, until: Callable[[], bool] = lambda: False) -> None:
        """Wait until discovery is complete, or nothing more is expected soon, or `timeout` seconds have passed.

        Args:
            until: ends the wait for missing nodes early, once it returns True.
        """
        with suppress(TimeoutError):
            async with timers.timeout(timeout):
                is_running = self._has_found_all or self._loop.time() > self.started_at + _MAX_WAIT
                await self._wait(is_strict=False, until=until)
                if is_running:
                    # A peer that has just started is probably about to publish or serve.
                    if (left := self._entered_at + self._quiet_period - self._loop.time()) > 0:
                        await asyncio.sleep(left)
                    await self._connections.arrivals.wait()

    async def wait_for_anybody(self, *, until: Callable[[], bool] = lambda: False) -> None:
        """Like `wait`, but allow for a slow link before giving up on a seed or a neighbour."""
        await self.wait(until=until)
        if not self._connections.table.peers or self.is_answer_pending:
            await self.wait_for_known()
            await self.wait()

    async def wait_complete(self, timeout: float | None = None) -> None:
        """Wait until `is_complete`, or `timeout` seconds have passed. An unreachable server delays this for ever."""
        with suppress(TimeoutError):
            async with timers.timeout(timeout):
                await self._wait(is_strict=True)

    async def wait_for_known(self) -> None:
        """Wait for the neighbours and seeds that are known to exist, for a node that has to reach all of them."""
        has_waited = False
        while not self._is_closed:
            now = self._loop.time()
            self._track_handshakes(now)
            if not self._expects_answer(now):
                break
            has_waited = True
            self.missing_members.refresh(now)
            with suppress(TimeoutError):
                async with timers.timeout(_POLL_INTERVAL):
                    await self._changed.wait()
        self._has_given_up |= has_waited and self.missing_members.has_unverified()

    def _track_handshakes(self, now: float) -> None:
        """Record the state of the first exchanges with neighbours, whose changes cause no event."""
        if not self.missing_members.has_unverified():
            self._unverified_since = inf
        elif now < self._neighbours_end():
            self._unverified_since = min(self._unverified_since, now)
        self._was_outdated |= self._census.wants_only_subscribers and self._is_outdated()

    def _expects_answer(self, now: float) -> bool:
        peers = self._connections.table.peers
        # A node that has just been heard is making progress. With certificates, it needs another round trip.
        if self._unverified_since <= now < self._unverified_since + _MAX_WAIT:
            return True
        if self._expects_unreadable():
            return now < self.started_at + timeouts.FIRST_PEER.at(self.link_round_trip)
        missing = self._census.count_missing(peers)
        if peers and not missing:
            return self._expects_unlisted(now)
        # Nothing shows yet how slow the path is. A peer on this machine may share a full queue with this node.
        if self.missing_members.has_unverified() or self._sources.is_pending:
            return now < self.started_at + timeouts.FIRST_PEER.at(self._sources.round_trip())
        if missing:
            return now < max(self._neighbours_end(), self._recount_until) or self._is_informant_entering()
        return now < self.started_at + self.listening_time

    def _is_informant_entering(self) -> bool:
        """Return whether the sender of a census is about to enter. Only then does its round trip prolong the waits."""
        return any(uuid in self._census.senders for uuid in self._connections.arrivals.expected())

    def _expects_unlisted(self, now: float) -> bool:
        """Return whether to keep listening because no peer knows the mesh. They may all be new, or revoked."""
        if self._census.has_arrived or self._sources.has_list or not self.listening_time:
            return False
        return now < self.started_at + self.listening_time + timeouts.ENTERING.at(self.link_round_trip)

    def _expects_unreadable(self) -> bool:
        """Return whether members with a newer revocation list are about to enter. They connect instead of answering."""
        if not self._was_outdated:
            return False
        return self._is_outdated() or self._connections.membership.dialing.count_connecting(inf) > 0

    def _is_outdated(self) -> bool:
        trust = self._connections.config.trust
        return trust is not None and trust.hears_newer_list()

    @cached_property
    def listening_time(self) -> float:
        """Seconds of silence that show that a link is empty. Even on a slow one, announcements keep arriving."""
        if self._settle == 0 or self._sources.is_loopback_only:
            return 0.0
        if is_on_wifi(self._connections.config.interfaces):
            return _UNHEARD_ON_WIFI
        return min(self._settle, _MAX_WAIT)

    async def _wait(self, *, is_strict: bool, until: Callable[[], bool] = lambda: False) -> None:
        while not self._is_closed:
            await poll_sockets()  # An announcement may have arrived already.
            gaps = self._check(now := self._loop.time())
            ends = [end for gap in gaps if (end := gap.expires if is_strict else gap.wait_until) > now]
            if not ends or until():
                return
            pause = _POLL_INTERVAL if min(ends) < inf else _SLOW_POLL_INTERVAL
            with suppress(TimeoutError):
                async with timers.timeout_at(min(*ends, now + pause)):
                    await self._changed.wait()

    # -- for the runtime

    def start(self) -> None:
        """Start the clock, and ask members for a census. Call this just before the node announces itself."""
        self.started_at = self._loop.time()
        self._listed_at = self.started_at
        self.missing_members.start(self.started_at)
        self._census.wanted_until = self.started_at + _MAX_WAIT

    def expect_servers(self) -> None:
        """Expect the first round of each backend that has just been started."""
        self._connections.arrivals.expect_seeds(self._sources.unanswered_seeds())
        self._silent_servers = len(self._sources.unanswered())

    def handle_event(self, event: Event) -> None:
        """Handle a peer event."""
        if isinstance(event, Entered):
            uuid = event.peer.uuid
            now = self._loop.time()
            if uuid not in self._census.senders:
                self._entered_at = now
            round_trip = self._connections.table.round_trip(uuid)
            if event.peer.via == "beacon":
                self.link_round_trip = max(self.link_round_trip, round_trip)
                if self._gateway is None and HEADER_HUB in event.peer.headers:
                    self._gateway = uuid
            if self._connections.is_connected(uuid):
                self._services_due = max(self._services_due, now + timeouts.SERVICES.at(round_trip))
        if isinstance(event, Entered | Exited):
            self._wake()

    def close(self) -> None:
        """End all waits."""
        self._is_closed = True
        self.missing_members.close()
        self._wake()

    def _wake(self) -> None:
        self._changed.set()
        self._changed.clear()

    # -- gaps

    def _check(self, now: float) -> list[_Gap]:
        """Return the current gaps, and ask again where that may close one."""
        expects_list = self._connections.arrivals.expects_seeds
        silent = self._sources.unanswered()
        if expects_list or len(silent) < self._silent_servers:
            self._has_found_all = False
            self._listed_at = now
        self._silent_servers = len(silent)
        limit = now + _MAX_WAIT if expects_list else -inf
        servers = [_Gap(reason, limit, inf, is_certain=True) for reason in silent]
        if expects_list and not silent:
            servers.append(_Gap("a discovery backend has not reported yet", limit, limit))
        if self._has_found_all:
            return servers
        gaps = [*self._neighbour_gaps(now), *self._arrival_gaps(now)]
        if not gaps and not expects_list:
            self._has_found_all = True
            if self._census.senders and now < self.started_at + _MAX_WAIT:
                self.has_met_census = True
                self._entered_at = -inf
            if not self._sources.is_pending:  # A slow seed has yet to send its census.
                self._census.close()
        return servers + gaps

    def _neighbours_end(self) -> float:
        """Return until when the neighbours, and the members that they list, are waited for."""
        seconds = timeouts.CENSUS.at(max(self.link_round_trip, self.missing_members.round_trip))
        if self._gateway is not None and not self._sources.has_list:
            round_trip = self._connections.table.round_trip(self._gateway)
            seconds = max(seconds, timeouts.SEED_CENSUS.at(round_trip))
        return self.started_at + seconds

    def _arrivals_end(self) -> float:
        """Return until when the nodes that are listed by servers, or have answered on the link, are waited for."""
        connections = self._connections
        round_trips = map(connections.table.round_trip, connections.arrivals.expected())
        self._arrival_round_trip = max([self._arrival_round_trip, *round_trips])
        slowest = max(self._sources.round_trip(), self._arrival_round_trip, self.missing_members.round_trip)
        return self._listed_at + _MAX_ARRIVAL_STEPS * timeouts.ARRIVAL.at(slowest)

    def _neighbour_gaps(self, now: float) -> Iterator[_Gap]:
        census = self._census
        start = self.started_at
        limit = self._neighbours_end()
        peers = self._connections.table.peers
        is_recent = now < max(limit, census.wanted_until) + _MAX_WAIT
        are_expected = is_recent or self._insists or self.is_answer_pending
        absent = census.count_missing(peers) if are_expected else 0
        if absent:
            yield _Gap(f"{_count(absent, 'member')} not answered", limit, limit, is_certain=True)
            self.missing_members.refresh(now)
        elif now < limit and (queried := len(self._connections.announcer.being_verified())):
            yield _Gap(f"{_count(queried, 'new node')} not answered", limit, limit)
        elif now < limit and not peers and self.missing_members.has_unverified():
            yield _Gap("a new node has not answered", limit, limit)  # The whole link may be slow.
        quiet_at = min(max(start, self._entered_at) + self._quiet_period, limit)
        if not census.senders:
            wait_until = max(quiet_at, min(start + self._settle, limit))
            age = _ESTABLISHED_WITH_SERVER if self._sources.has_list else ESTABLISHED_AFTER
            if now < (expires := max(wait_until, start + age)):
                yield _Gap("the node has only just started", wait_until, expires)
        elif now < quiet_at and (silent := sorted(self._sources.links - census.links)):
            yield _Gap(f"no member has answered on {', '.join(silent)}", quiet_at, quiet_at)
        if (mdns := self._sources.mdns) is None:
            return
        has_found_nobody = not (peers or self._sources.has_list)
        is_still_needed = mdns.urgent.is_set() and not census.senders
        if absent or has_found_nobody or is_still_needed:
            if start + _MDNS_AFTER <= now < limit:
                mdns.urgent.set()
            end = min(mdns.round_end, limit + _MAX_WAIT if mdns.urgent.is_set() else limit)
            if now < end:
                yield _Gap("mDNS is still searching", end, end)

    def _arrival_gaps(self, now: float) -> Iterator[_Gap]:
        arrivals = self._connections.arrivals
        limit = self._arrivals_end()
        if arrivals and not arrivals.expects_seeds and now < limit:
            yield _Gap(f"{_count(len(arrivals.expected()), 'announced node')} not been reached", limit, limit)
        if now < (end := min(self._services_due, limit + timeouts.SERVICES.seconds)):
            yield _Gap("a new peer has not listed its services", end, end)


def _count(number: int, noun: str) -> str:
    return f"1 {noun} has" if number == 1 else f"{number} {noun}s have"
