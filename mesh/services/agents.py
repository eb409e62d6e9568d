"""Follows which agents are in maintenance or behind NAT, and remembers the tags of one that may only be restarting.

A caller that starts meanwhile has never met that agent, so the providers beside it state those tags in their details.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import get_args
from uuid import UUID

import msgspec
from msgspec.structs import replace

from covey.endpoint import host_in
from covey.system.interface_lookup import is_local_address
from covey.util.timers import EarliestTimer
from covey.util.values import Value

from ..events import AnyEvent, Entered, Exited, Joined, Restated
from ..headers import HEADER_HOST, MAX_DETAILS, MAX_GROUPS, machine_in
from ..members.interface import Members
from ..peer import ExpulsionReason, Peer

_RESTART_TIME = 60.0
"""Seconds for which the tags and the maintenance of an agent outlast it."""
_START_TIME = 3.0
"""Seconds in which a new agent has read its file, and stated its own tags and maintenance."""
_MAX_REASON = 200
_EXPULSIONS = frozenset(get_args(ExpulsionReason))


class _Details(Value):
    """The part of a node's details that concerns calls."""

    addresses: tuple[str, ...] = ()
    inner: tuple[str, ...] = ()
    link_local: tuple[str, ...] = ()
    maintenance: str = ""
    kept_tags: tuple[str, ...] = ()
    """The tags that a provider keeps while its agent restarts."""


class Agents:
    """The agents among a node's peers. Times are those of the event loop.

    Args:
        on_change: called with the tags whose providers may have changed.

    Attributes:
        own_maintenance: why this node itself is in maintenance; empty if it is not.
    """

    def __init__(self, members: Members, on_change: Callable[[Collection[str]], None]) -> None:
        self.own_maintenance = ""
        self._members = members
        self._on_change = on_change
        self._clock = asyncio.get_running_loop().time
        self._maintenance: dict[UUID, str] = {}
        """The reason of each agent that is in maintenance, or was when it exited."""
        self._absent: dict[UUID, tuple[Peer, float]] = {}
        """The agents that have just exited, each with the time at which it is forgotten."""
        self._kept_tags: dict[UUID, frozenset[str]] = {}
        """The tags of each provider that states those of its restarting agent."""
        self._addresses: dict[UUID, set[str]] = {}
        """The addresses that are known to belong to each agent's machine, and not to a router."""
        self._timer = EarliestTimer(self._expire)

    def start(self) -> None:
        """Learn of the agents that have entered before."""
        for peer in self._members.peers():
            self._read_details(peer)
            self._read_kept_tags(peer)

    def close(self) -> None:
        """Stop the timer."""
        self._timer.cancel()

    def absent(self) -> list[Peer]:
        """Return the agents that may be restarting."""
        return [agent for agent, _ in self._absent.values()]

    def absent_in_service(self) -> list[Peer]:
        """Return the agents that may be restarting, and were not in maintenance."""
        return [agent for agent in self.absent() if agent.uuid not in self._maintenance]

    def addresses_of(self, peer: Peer) -> set[str]:
        """Return the addresses at which this node may see the other nodes on a peer's machine."""
        return {address_of(peer), *self._addresses.get(peer.uuid, ())}

    def is_on_machine_of(self, agent: Peer, peer: Peer) -> bool:
        """Return whether a peer runs on an agent's machine.

        Behind NAT, all machines of a site have the router's address, so their host names must match too. Elsewhere the
        address is enough, because a container on the host's network may have a host name of its own.

        On a link, some nodes of one machine may be met by IPv4 and others by link-local IPv6. Then the agent must state
        the peer's address, and the host names must match, because that address may also be in use on another link.
        """
        own_addresses = self._addresses.get(agent.uuid, ())
        has_same_host = host_in(peer.endpoint) == host_in(agent.endpoint)
        is_without_nat = address_of(agent) in own_addresses
        is_only_one_link_local = ("%" in agent.endpoint) != ("%" in peer.endpoint)
        is_stated = is_without_nat and is_only_one_link_local and address_of(peer) in own_addresses
        if not (has_same_host or is_stated):
            return False
        known_names = {machine_in(peer.headers), machine_in(agent.headers)} - {""}
        return (has_same_host and is_without_nat) or len(known_names) < 2

    def with_kept_tags(self, provider: Peer) -> Peer:
        """Return a provider whose groups include the tags that it keeps while its agent restarts."""
        kept = self._kept_tags.get(provider.uuid)
        return replace(provider, groups=provider.groups | kept) if kept and not provider.relay else provider

    def in_maintenance(self) -> list[tuple[Peer, str]]:
        """Return the agents that are in maintenance, even while they restart, each with the reason."""
        found = []
        for uuid, reason in self._maintenance.items():
            agent = self._absent[uuid][0] if uuid in self._absent else self._members.peer(uuid)
            if agent is not None:
                found.append((agent, reason))
        return found

    def set_own_details(self, details: str) -> None:
        """Handle a change of this node's own details."""
        reason = _maintenance_in(details)
        if reason != self.own_maintenance:
            self.own_maintenance = reason
            self._on_change(self._members.groups)

    def handle_event(self, event: AnyEvent) -> None:
        """Handle an event of any peer."""
        if isinstance(event, Entered | Exited | Restated):
            self._read_kept_tags(event.peer)
        if (
            not isinstance(event, Entered | Exited | Joined | Restated)
            or HEADER_HOST not in event.peer.headers
        ):
            return
        agent = event.peer
        if isinstance(event, Exited):
            self._exited(event)
            return
        if isinstance(event, Entered) and agent.uuid in self._absent:
            self._forget(agent)
        if not isinstance(event, Restated):
            self._replace_predecessors(agent)
        self._read_details(agent)

    def _exited(self, event: Exited) -> None:
        agent = event.peer
        if not agent.groups or event.reason in _EXPULSIONS:
            self._forget(agent)
            return
        self._remember(agent, self._clock() + _RESTART_TIME)
        # A machine may have booted again before its former agent counts as dead.
        for peer in self._members.peers():
            if HEADER_HOST in peer.headers and peer.groups and self.is_on_machine_of(agent, peer):
                self._replace_predecessors(peer)

    def _read_details(self, agent: Peer) -> None:
        if HEADER_HOST not in agent.headers or agent.uuid not in self._members.known():
            return
        details = self._members.details_of(agent.uuid)
        known = self._addresses.get(agent.uuid, set())
        # An agent that loses the address at which this node sees it is still not behind NAT.
        addresses = _own_addresses(agent, _decode(details)) | (known & {address_of(agent)})
        if addresses != known:
            self._addresses[agent.uuid] = addresses
            self._on_change(agent.groups)
        reason = _maintenance_in(details)
        former = self._maintenance.pop(agent.uuid, "")
        if reason:
            self._maintenance[agent.uuid] = reason
        if reason != former:
            self._on_change(agent.groups)

    def _read_kept_tags(self, provider: Peer) -> None:
        is_present = self._members.peer(provider.uuid) is not None
        details = self._members.details_of(provider.uuid) if is_present else ""
        kept = frozenset(_decode(details).kept_tags[:MAX_GROUPS])
        former = self._kept_tags.pop(provider.uuid, frozenset())
        if kept:
            self._kept_tags[provider.uuid] = kept
        if kept != former:
            self._on_change(kept ^ former)

    def _replace_predecessors(self, agent: Peer) -> None:
        """Let a new agent's tags take the place of those that its machine had before."""
        for former, until in list(self._absent.values()):
            if not self.is_on_machine_of(former, agent):
                continue
            # A connection carries an agent's tags ahead of its maintenance, so a former one lasts a little longer.
            if agent.groups and former.uuid not in self._maintenance:
                self._forget(former)
            else:
                self._remember(former, min(until, self._clock() + _START_TIME))

    def _remember(self, agent: Peer, until: float) -> None:
        self._absent[agent.uuid] = agent, until
        self._timer.set(until)
        self._on_change(agent.groups)

    def _forget(self, agent: Peer) -> None:
        self._absent.pop(agent.uuid, None)
        self._addresses.pop(agent.uuid, None)
        self._maintenance.pop(agent.uuid, None)
        self._on_change(agent.groups)

    def _expire(self) -> None:
        for agent, until in list(self._absent.values()):
            if until <= self._clock():
                self._forget(agent)
            else:
                self._timer.set(until)


def address_of(peer: Peer) -> str:
    """Return the address in a peer's endpoint, without a zone."""
    return host_in(peer.endpoint).partition("%")[0]


def _own_addresses(agent: Peer, details: _Details) -> set[str]:
    """Return the addresses of an agent's machine. The one at which this node sees the agent may be a router's."""
    listed = {entry.partition("/")[0] for entry in (*details.addresses, *details.link_local)}
    # A machine without another address states this one, but every machine has it.
    listed.discard("127.0.0.1")
    seen = address_of(agent)
    is_ipv6 = "[" in agent.endpoint
    is_inner = any(entry.partition("/")[0] == seen for entry in details.inner)
    is_seen_without_nat = is_ipv6 or is_inner or is_local_address(seen)
    return listed | {seen} if is_seen_without_nat else listed


def with_tags_stated(details: str, kept_tags: Collection[str]) -> str:
    """Return a node's details with the tags that it keeps, if there are any and they fit."""
    if not kept_tags:
        return details
    fields = msgspec.json.decode(details) if details else {}
    encoded = msgspec.json.encode(fields | {"kept_tags": sorted(kept_tags)})
    return encoded.decode() if len(encoded) <= MAX_DETAILS else details


def _maintenance_in(details: str) -> str:
    return _decode(details).maintenance[:_MAX_REASON]


def _decode(details: str) -> _Details:
    try:
        return msgspec.json.decode(details or "{}", type=_Details)
    except msgspec.DecodeError, RecursionError:
        return _Details()
