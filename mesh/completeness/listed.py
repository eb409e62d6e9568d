"""Asks other members about those that a census or a server lists, but that have not answered this new node."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import islice
from math import inf
from typing import TYPE_CHECKING
from uuid import UUID

from msgspec.structs import replace

from covey.discovery.announce.census import fingerprint
from covey.discovery.announce.wire import KIND_PREFIX_ANSWER, KIND_PREFIX_QUERY, Notice
from covey.util import timeouts
from covey.util.timers import EarliestTimer, wait_event

from ..headers import HEADER_DETAILS, HEADER_HUB, HEADER_PREFIXES
from ..peers.record import is_idle
from .informant import MAX_QUERIED, Answer, MemberState, encode_query
from .needs import Need, State
from .prefixes import may_match
from .table import SHORT_PROGRAM

if TYPE_CHECKING:
    from covey.discovery.announce.precautions import Challenge, Claim

    from ..connections.manager import Connections
    from ..media.manager import Sources
    from .deadlines import DiscoveryDeadlines
    from .provider_queries import ProviderQueries
    from .table import AbsentTable

_FIRST_QUERY = 0.05
"""Seconds after the start by which running members have answered on a LAN. Asking sooner would cost queries about
members that are about to answer, and every short command waits this long for a silent one."""
_BULK_QUERY = 0.5
"""Seconds after the start by which the running members of a large mesh have answered. From then on, a publisher asks
even if more members are missing than fit into one query."""
_ALL_HEARD_INTERVALS = 2.5
"""Intervals in which every node on a link is heard, even if one of its announcements is lost."""
_INTERVAL = 0.25
_FANOUT = 3
"""`_FANOUT` members are asked about the absent ones every `_INTERVAL` seconds. A single informant may be slow, or may
not know them."""


class ListedMembers:
    """Asks the senders of a census about the listed nodes that are not peers. Times are those of the event loop.

    Args:
        on_change: called when a wait for them may be over.
        has_pins: see `Informant`.

    Attributes:
        are_required: whether they are reported even long after their deadline; see `require`.
    """

    def __init__(
        self,
        connections: Connections,
        sources: Sources,
        deadlines: DiscoveryDeadlines,
        absent: AbsentTable,
        on_change: Callable[[], None],
        *,
        has_pins: bool,
    ) -> None:
        self.are_required = False
        self._deadlines = deadlines
        self._connections = connections
        self._sources = sources
        self._absent = absent
        self._census = connections.announcer.census
        self._on_change = on_change
        self._has_pins = has_pins
        self._provider_queries: ProviderQueries | None = None
        self._has_asked_for_keepers = False
        self._refreshed_at = -inf
        self._asked_at = -inf
        self._turn = 0
        self._timer = EarliestTimer(self._keep_asking)
        self._planned_topics: set[str] = set()

    @property
    def _providers(self) -> ProviderQueries:
        """The queries about providers, created on first use because only `call_all` needs them."""
        if self._provider_queries is None:
            from .provider_queries import ProviderQueries

            self._provider_queries = ProviderQueries(self._connections)
        return self._provider_queries

    def handle_notice(self, notice: Notice, now: float) -> None:
        """Handle a prefix answer, or a query or an answer about providers. Raises ProtocolError if it is malformed."""
        if notice.kind != KIND_PREFIX_ANSWER:
            self._providers.handle_notice(notice, now)
            return
        answer = Answer.decode(notice.content)
        # Subtract the round trip to the informant, because the slow link may be the informant's own.
        self._handle_answer(
            answer, max(0.0, answer.round_trip - self._connections.table.round_trip(notice.uuid))
        )

    def expect_only_subscribers(self, topics: Iterable[str]) -> None:
        """Stop waiting for members that subscribe neither to these topics, nor to any that this node has published."""
        self._census.wants_only_subscribers = True
        self._planned_topics.update(topics)
        self._keep_asking()

    def _keep_asking(self) -> None:
        """Ask about absent members repeatedly while the node is new, even if it is waiting for something else."""
        now = self._deadlines.now()
        # Keep asking for longer, because even the first round trip to a seed may outlast the usual time.
        if self._sources.is_pending:
            self._want_census_for(timeouts.FIRST_PEER)
        if now < self._census.wanted_until:
            self._want_census_for(timeouts.SEED_CENSUS)
            self._ask(now)
            self._timer.set(now + _FIRST_QUERY)

    def _want_census_for(self, timeout: timeouts.Timeout) -> None:
        end = self._deadlines.started_at + timeout.at(self._connections.seed_round_trip())
        self._census.wanted_until = max(self._census.wanted_until, end)

    def close(self) -> None:
        """Stop asking."""
        self._timer.cancel()

    def _expected(self) -> list[int]:
        """Return the fingerprints of the absent members: those of a census first, then those that a server listed."""
        named = self._census.missing(self._connections.table.peers)
        listed = set(map(fingerprint, self._connections.arrivals.expected()))
        return sorted(named) + sorted(listed - named)

    def fingerprints(self) -> set[int]:
        """Return the fingerprints of all listed members that have never answered."""
        return self._absent.fingerprints.union(self._expected())

    def includes(self, uuid: UUID) -> bool:
        """Return whether a node is listed and has never answered, or has answered but is no peer yet."""
        return uuid in self._connections.table.records or fingerprint(uuid) in self.fingerprints()

    def overdue(self) -> list[UUID]:
        """Return the announced nodes that have lately run out of time, and are not known to be unreachable."""
        self._connections.arrivals.mark_overdue()
        return self._absent.overdue()

    def has_unnamed(self) -> bool:
        """Return whether members are missing that no census has had room to name."""
        peers = self._connections.table.peers
        return self._census.shortfall(len(peers)) > len(self._census.missing(peers))

    def ask_about(self, members: Sequence[int], now: float) -> None:
        """Ask the informants about the members with these fingerprints, and one further peer in turn."""
        peers = [*self._connections.table.peers]
        if not (members and peers):
            return
        # Ask one further peer, because the informants may be too new to have met the absent members.
        self._turn += 1
        for uuid in dict.fromkeys([*self._informants(), peers[self._turn % len(peers)]]):
            self._query(uuid, members[:MAX_QUERIED], now)

    def _query(self, informant: UUID, members: Collection[int], now: float) -> None:
        announcer = self._connections.announcer
        announcer.send(informant, KIND_PREFIX_QUERY, encode_query(members), now)
        announcer.transmit()

    def close_census(self) -> None:
        """Release the census, and remember the listed members that never answered."""
        self._absent.fingerprints |= self._census.missing(self._connections.table.peers)
        self._census.close()

    async def find_recipients(self, service: str, tags: Sequence[str]) -> tuple[dict[UUID, str], int]:
        """Ask which absent members a call to all providers would go to.

        Returns:
            Their names by UUID, and the number of those in the census about which nobody has answered.
        """
        from .provider_queries import Standing

        peers = self._connections.table.peers
        arrivals = self._connections.arrivals
        listed = self._census.missing(peers)
        unnamed = self._census.count_missing(peers) - len(listed)
        members = sorted(
            listed | self._absent.fingerprints | set(map(fingerprint, arrivals.expected() + self.overdue()))
        )
        informants = self._informants()
        if not (members and informants):
            return {}, unnamed + len(listed)
        listings = await asyncio.gather(
            *(self._providers.ask(informants, one, service, tags) for one in members)
        )

        trust = self._connections.config.trust
        recipients = {}
        unanswered = set()
        for member, listing in zip(members, listings, strict=True):
            if listing is None:
                unanswered.add(member)
            elif listing.standing is Standing.UNLISTED:
                self._absent.fingerprints.discard(member)
            elif listing.standing is Standing.RECIPIENT and (trust is None or trust.may_admit(listing.uuid)):
                recipients[listing.uuid] = listing.name or listing.uuid.hex
        if not self._is_new():
            # Forget the members that no informant has answered about, or they would delay every call for good.
            self._absent.fingerprints -= unanswered
        return recipients, unnamed + len(unanswered & self._census.missing(peers))

    def count(self, ignored: set[int]) -> int:
        """Return how many members of the census have never answered this new node, except for some fingerprints."""
        if not self._is_new():
            return 0
        peers = self._connections.table.peers
        named = self._census.missing(peers)
        unnamed = self._census.count_missing(peers) - len(named)
        return unnamed + len((named | self._absent.fingerprints) - ignored)

    async def review(self, need: Need) -> None:
        """Forget the listed members that have exited, and wait for needed ones until the deadline for neighbours."""

        def remain() -> bool:
            unneeded = (fingerprint(member.uuid) for member in self._absent.members() if not need(member))
            return self._is_new() and bool(self._absent.fingerprints.difference(unneeded))

        while remain():
            await self.find_recipients("", ())
            if not remain() or self._deadlines.now() >= self._deadlines.neighbours():
                return
            await wait_event(self._absent.changed, self._interval)

    def ask_for_holders(self) -> None:
        """Ask about the listed members, or in place of a census about the neighbours that may be keepers."""
        now = self._deadlines.now()
        self._ask(now)
        self._ask_for_keepers(now)

    def _ask_for_keepers(self, now: float) -> None:
        """Ask once for the neighbours that may be keepers, if the peers are too new to send a census."""
        is_due = self._deadlines.started_at + _FIRST_QUERY <= now < self._census.wanted_until
        if self._has_asked_for_keepers or self._census.has_arrived or not is_due:
            return
        for uuid in self._informants():
            self._has_asked_for_keepers = True
            self._query(uuid, (), now)

    def _is_new(self) -> bool:
        return self._deadlines.now() <= self._deadlines.started_at + SHORT_PROGRAM

    def has_unverified(self, ignored: Collection[UUID]) -> bool:
        """Return whether a node that may be needed has announced itself, but has not answered.

        One that drops all inbound packets looks like one on a slow path, so only its announcement can rule it out.
        """
        unverified = self._connections.announcer.unverified()
        return any(uuid not in ignored and self._is_needed(challenge) for uuid, challenge in unverified)

    def _is_needed(self, challenge: Challenge) -> bool:
        claim = challenge.claim
        if claim.advertisement is None:
            return True  # Nothing is known about the node that could rule it out.
        if challenge.is_off_link or not self._connections.table.peers:
            return True  # The node may be the only way to further members.
        has_census = challenge.place.interface in self._census.links
        if not has_census and may_lead_to_others(claim, self._deadlines.now()):
            return True
        if not self._census.wants_only_subscribers:
            return may_matter(claim, to_publisher=False)
        prefixes = claim.advertisement.headers.get(HEADER_PREFIXES, "")
        return may_matter(claim, to_publisher=True) and self._may_subscribe(prefixes)

    def require(self, now: float) -> None:
        """Keep reporting the absent members from now on, because they may lack messages with `wait=True`."""
        if self.are_required:
            return
        if now < self._deadlines.neighbours():
            self.are_required = True
            return
        if now >= self._deadlines.started_at + SHORT_PROGRAM:
            return
        # The census is old, so ask for a new one. Its members may have left since, or may subscribe only to other
        # topics.
        can_recount = self._census.count_missing(self._connections.table.peers) and self._informants()
        if can_recount:
            self.are_required = True
            due = self._deadlines.allow_for_recount(now)
            self._census.wanted_until = max(self._census.wanted_until, due)

    def refresh(self, now: float) -> None:
        """Request a new census, because an absent member may have left, or a new peer may have one by now."""
        if self._census.wants_only_subscribers or self._has_pins:
            self._ask(now)
        # Repeat a publisher's first request sooner, because its first census may be absent, or may still list the
        # members that subscribe to nothing.
        is_first = self._refreshed_at == -inf and self._census.wants_only_subscribers
        since = max(self._refreshed_at, self._deadlines.started_at)
        due = since + (_FIRST_QUERY if is_first else self._interval)
        if due <= now < self._census.wanted_until:
            self._refreshed_at = now
            announcer = self._connections.announcer
            for uuid in self._informants():
                announcer.ping(uuid, now)
            announcer.transmit()

    def _ask(self, now: float) -> None:
        """Ask what a few absent members subscribe to, and whether they are evasive."""
        if now < max(self._deadlines.started_at + _FIRST_QUERY, self._asked_at + self._interval):
            return
        missing = self._expected()
        is_overdue = self._census.wants_only_subscribers and now >= self._deadlines.started_at + _BULK_QUERY
        is_worth_asking = len(missing) <= MAX_QUERIED or is_overdue or self._has_pins
        if missing and is_worth_asking:
            self._asked_at = now
            for uuid in self._informants():
                self._query(uuid, missing[:MAX_QUERIED], now)

    @property
    def _interval(self) -> float:
        """Seconds between queries. Repeating one before its answer can arrive would only load a slow link."""
        return max(_INTERVAL, self._connections.seed_round_trip())

    def _informants(self) -> list[UUID]:
        """Return a few members that have sent a census and are still present; any peers if none has."""
        members = self._census.senders or self._connections.table.peers
        present = filter(self._connections.announcer.is_present, members)
        return list(islice(present, _FANOUT))

    def _handle_answer(self, answer: Answer, round_trip: float) -> None:
        uuid, header, state, _ = answer
        has_asked = self._asked_at > -inf or self._has_asked_for_keepers
        if not has_asked or uuid in self._connections.table:
            return
        trust = self._connections.config.trust
        if trust is not None and not trust.may_admit(uuid):
            self._rule_out(uuid)
            return
        if self._has_asked_for_keepers and not self._census.has_arrived:
            self._absent.fingerprints.add(fingerprint(uuid))
        member = self._absent.listed(uuid)
        if member.state is State.LISTED:
            member.advertisement = replace(
                member.advertisement,
                headers={HEADER_PREFIXES: header},
                is_silent=MemberState.SILENT in state,
                has_no_subscriptions=MemberState.NO_SUBSCRIPTIONS in state,
            )
        if MemberState.EVASIVE in state:
            member.is_evasive = True
            self._on_change()
        if not self._census.wants_only_subscribers:
            return
        if MemberState.NO_SUBSCRIPTIONS in state or not self._may_subscribe(header):
            self._rule_out(uuid)
            # Only an evasive member is given up. A running one is still waited for, because its newest subscription may
            # not have reached the informant.
            if MemberState.EVASIVE in state:
                member.is_ruled_out = True
                self._connections.arrivals.resolve(uuid)
        elif MemberState.EVASIVE not in state:
            self._deadlines.allow_for_member(round_trip)
            self._connections.arrivals.allow_for(uuid, round_trip)

    def _may_subscribe(self, header: str) -> bool:
        """Return whether a member with these prefixes may want one of this node's topics."""
        topics = self.own_topics()
        return topics is None or may_match(header, topics)

    def topics_since(self, since: float) -> Collection[str]:
        """Like `own_topics`, but leave out the topics that have had no message or deletion since a loop time."""
        if not self._connections.is_open:
            return self._planned_topics
        recent = self._connections.topics.publication.recent_topics(self._connections.clock() - since)
        return self._planned_topics.union(recent)

    def own_topics(self) -> Collection[str] | None:
        """Return the topics that this node has published or is about to; None if not all are known any more."""
        if not self._connections.is_open:
            return self._planned_topics
        publication = self._connections.topics.publication
        if publication.has_evicted_topics:
            return None
        published = publication.topic_names()
        return self._planned_topics.union(published) if self._planned_topics else published

    def _rule_out(self, uuid: UUID) -> None:
        self._census.forget(uuid)
        self._on_change()


def may_lead_to_others(claim: Claim, now: float) -> bool:
    """Return whether further nodes may follow this one: it is a hub, or may be the first heard on a slow link."""
    if claim.advertisement is None or HEADER_HUB in claim.advertisement.headers:
        return True
    # The node's peers announce themselves at the same interval, so they are all heard within a few intervals.
    return now < claim.first_heard_at + _ALL_HEARD_INTERVALS * claim.advertisement.interval


def may_matter(claim: Claim, *, to_publisher: bool) -> bool:
    """Return whether a node may add to a new node's results or, with `to_publisher`, may subscribe to topics."""
    advertisement = claim.advertisement
    if advertisement is None:
        return True
    if to_publisher:
        return not advertisement.has_no_subscriptions
    return not is_idle(advertisement, advertisement.headers.get(HEADER_DETAILS, ""))
