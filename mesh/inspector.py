"""`Inspector`, through which commands use what a node's public API does not offer. Not for applications."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING
from uuid import UUID

from covey.errors import NoRoute
from covey.util.values import Value

from .members.interface import Absence, Absent, AbsentMember, Need, anybody, nobody

if TYPE_CHECKING:
    from .catalog.catalog import Catalog
    from .catalog.machine import OwnMachine
    from .connections.unpaired import Unpaired
    from .node import Node
    from .peer import Peer
    from .roster.keeper import RosterKeeper
    from .topics.publishing.publication import Publication
    from .trust_mode import Trust

_LAST_ARRIVALS = 0.3
"""Extra seconds for the services of a relayed member that entered at the last moment."""
_SILENCE_TIME = 5.0
"""Seconds within which a member that has just been cut off counts as lost. Until then, it seems to be busy."""


class Attendance(Value):
    """The result of a search for all members."""

    peers: Sequence[Peer]
    absent: Sequence[AbsentMember]
    """The members that exist, but have not answered: they are busy, unreached or lost."""
    is_partial: bool
    """Whether there may be further members, because a server or a node that nobody has described is silent."""


class Inspector:
    """A view of a node for commands. Raises StateError unless the node is running."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._runtime = node._running
        self._discovery = self._runtime.discovery
        self._members = self._runtime.members

    # -- finding members

    async def find_members(
        self,
        wait: float,
        *,
        at_least: float = 0.0,
        awaits_slow_link: bool = True,
        awaits_silent: bool = False,
    ) -> Attendance:
        """Search until each member is a peer, or is known to be absent.

        Args:
            wait: the seconds for discovery; see `Completeness.timeout`.
            at_least: the seconds for which to listen even if discovery is complete sooner.
            awaits_slow_link: whether to wait beyond `wait` for a seed or a neighbour that answers late.
            awaits_silent: whether to wait until the silent members have answered, are lost, or have proved busy.
        """
        await asyncio.gather(
            self._wait_until_complete(wait),
            self.absent.wait(nobody, includes_idle=True),
            asyncio.sleep(at_least),
        )
        if awaits_silent:
            until = asyncio.get_running_loop().time() + _SILENCE_TIME
            await self.absent.wait(lambda member: member.is_busy, until=until)
        if awaits_slow_link:
            await self.wait_for_slow_link()
        await self._members.wait_for_arrivals()
        may_be_relayed = self._node.peers() and self._node.seen_at
        await self._wait_until_complete(_LAST_ARRIVALS if may_be_relayed else 0)
        return self.attendance()

    def attendance(self) -> Attendance:
        """Return the peers and the absent members, as far as they are known now."""
        absent = self.absent.list(lambda _member: True)
        return Attendance(self._node.peers(), absent, is_partial=bool(self.absence(nobody).reasons))

    async def find_provider(self, name: str, service: str, wait: float, *, suffix: str) -> Peer:
        """Return the peer that `Node.call` would choose by a name, which a match of `suffix` may follow.

        Raises:
            NoRoute: no peer has that name after `wait` seconds, or several have it.
        """
        find = partial(self._runtime.services.find_provider, name, service, suffix=suffix)
        with suppress(NoRoute, TimeoutError):
            async with self._discovery.timeout(wait):
                return await find(None, patience=wait)
        await self.wait_for_slow_link()
        await self._members.wait_for_arrivals()
        return await find(0.0)

    async def wait_until_found(self, wait: float, need: Need = anybody, *, before_read: bool = False) -> None:
        """Wait up to `wait` seconds for the first peer, and then for the needed ones; see `Completeness.wait`."""
        with suppress(TimeoutError):
            async with self._discovery.timeout(wait):
                await self._discovery.wait(need=need, before_read=before_read)
                if not self._node.peers():
                    await self._node.wait_for_peers(1)
                    await self._discovery.wait(need=need, before_read=before_read)
        await self._members.wait_for_quarantined()

    async def wait_for_slow_link(self, need: Need = anybody) -> None:
        """Wait for a seed or a neighbour whose first answer may still be on its way, and for the nodes it lists."""
        if self._discovery.is_answer_pending:
            await self._discovery.wait_for_anybody(need)
        elif not self._node.peers():
            await self._members.wait_for_arrivals()

    async def _wait_until_complete(self, wait: float) -> None:
        """Like `wait_until_found`, but wait until it is also certain that there are no other peers."""
        with suppress(TimeoutError):
            async with self._discovery.timeout(wait):
                await self._discovery.wait_complete()
                if not self._node.peers():
                    await self.wait_until_found(wait)
        await self._members.wait_for_quarantined()

    # -- what is known of other nodes

    @property
    def absent(self) -> Absent:
        """The members that have not answered, and the causes of a peer's silence."""
        return self._discovery.absent

    def absence(self, need: Need | None = None, *, includes_overdue: bool = False) -> Absence:
        """Return why a result may lack some nodes; see `Completeness.absence`."""
        return self._discovery.absence(need, includes_overdue=includes_overdue)

    def longest_round_trip(self) -> float:
        """Return the seconds to the most distant peer and back."""
        return self._members.longest_round_trip()

    def ask_for_programs(self) -> None:
        """From now on, ask each peer for its program and its machine, which then appear among its headers."""
        self._runtime.connections.membership.programs.start_asking()

    def details_of(self, uuid: UUID) -> str | None:
        """Return the encoded details of a node's machine and ports; None if the node is unknown."""
        return self._members.details_of(uuid) if uuid in self._members.known() else None

    def has_stand_in(self, uuid: UUID) -> bool:
        """Return whether a peer can answer this node's roll calls while its event loop is blocked."""
        announcer = self._runtime.connections.announcer
        return announcer.roll_calls is not None and bool(announcer.link_of(uuid))

    def refused_by(self) -> Collection[str]:
        """Return the endpoints of the nodes that refuse this node's key."""
        return self._runtime.enforcer.refused_by()

    def other_hubs(self) -> frozenset[UUID]:
        """Return the other nodes that have answered as hubs."""
        relays = self._runtime.connections.relays
        hubs = relays.hubs if relays else ()
        # Every node with seeds is a hub too, but nobody has this one as a seed.
        return frozenset(hub.uuid for hub in hubs if hub.uuid is not None and hub.uuid != self._node.uuid)

    @property
    def unpaired(self) -> Unpaired | None:
        """Tracks the nodes nearby that have another secret; None in the other security modes."""
        return self._runtime.diagnosis.unpaired

    # -- parts of this node

    @property
    def catalog(self) -> Catalog:
        """The ports and machines of the mesh, for readers that cannot wait. They are tracked from first use."""
        return self._runtime.catalog

    @property
    def roster(self) -> RosterKeeper | None:
        """Follows the list of members; None unless the node's secret comes from a file."""
        return self._runtime.enforcer.roster

    @property
    def trust(self) -> Trust | None:
        """The security mode; None in an open mesh."""
        return self._node._config.trust

    def own_machine(self) -> OwnMachine:
        """Return the name, the addresses and the maintenance of this machine, which are followed from first use."""
        return self._runtime.start_machine()

    # -- publishing

    def authorize_publishing(self, topic: str) -> None:
        """Raise PermissionDenied if this node's certificate does not permit it to publish on a topic."""
        self._runtime.enforcer.authorize("publish", topic)

    def expect_only_subscribers(self, topic: str) -> None:
        """Stop waiting for silent members that do not subscribe to a topic."""
        self._discovery.expect_only_subscribers(topic)

    async def wait_for_subscribers(self, wait: float) -> None:
        """Wait up to `wait` seconds for the other nodes, and for all subscribers among them to connect."""
        with suppress(TimeoutError):
            async with self._discovery.timeout(wait):
                # This announces the publisher, so subscribers connect meanwhile.
                await self._node.wait_for_listeners()
                await self.wait_until_found(wait)
                await self._node.wait_for_listeners()

    async def reach_before_publishing(self, topic: str) -> None:
        """Wait for the busy subscribers of a topic now, instead of when the node leaves."""
        await self._runtime.shutdown.reach_before_publishing(topic)

    @property
    def publication(self) -> Publication:
        """The node's publisher, whose counters stay readable after the node has left."""
        return self._runtime.topics.publication

    @property
    def missed_when_leaving(self) -> list[str]:
        """The names of the subscribers that the node has given up. It is complete once the node has left."""
        return self._runtime.shutdown.missed
