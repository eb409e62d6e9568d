"""Decides which providers have the tags that a call asks for.

A node's tags are its groups. The tags of an agent also apply to the other providers on its machine, such as
`covey serve`. With certificates, those must use the agent's key, because the tags were granted to that member.

The agent's maintenance applies to them as well: while it lasts, they get no calls that ask for one of its tags.
"""

from collections.abc import Iterable
from typing import Final, TypeAlias

from covey.endpoint import without_port
from covey.system.interface_lookup import is_local_address

from ..config import as_tags, checked_group
from ..headers import HEADER_HOST
from ..members.interface import AbsentMember, Members
from ..peer import Peer
from ..trust_mode import Trust
from .agents import Agents

Tags: TypeAlias = frozenset[str]
NO_TAGS: Final[Tags] = frozenset()


def checked_tags(given: str | Iterable[str]) -> Tags:
    """Return the argument `tags` of a call. Raises OptionError if one is invalid."""
    return frozenset(map(checked_group, as_tags(given)))


def describe_tags(tags: Tags) -> str:
    """Return tags as the object of a sentence, such as "the tags 'arm' and 'gpu'"."""
    noun = "the tag" if len(tags) == 1 else "the tags"
    return f"{noun} {' and '.join(map(repr, sorted(tags)))}"


def missing_tags_text(service: str, tags: Tags) -> str:
    """Return why a call fails although its service has providers. The text names no node."""
    return f"no provider of the service {service!r} has {describe_tags(tags)}"


def has_own_tags(peer: Peer, tags: Tags, authority: Trust | None) -> bool:
    """Whether a peer is in all of these groups, and may claim them as tags. Permission to listen is not enough."""
    if not tags <= peer.groups:
        return False
    if authority is None:
        return True
    permissions = authority.permissions_of(peer.public_key or b"")
    return all(permissions.may_shout_to(tag) for tag in tags)


def lacking_tags(peer: Peer, tags: Tags, authority: Trust | None) -> Tags:
    """Return those of the tags that a peer does not have by itself."""
    return frozenset(tag for tag in tags if not has_own_tags(peer, frozenset((tag,)), authority))


def inherits_tags(provider: Peer, agent: Peer, authority: Trust | None, agents: Agents) -> bool:
    """Whether `agent` is the agent of the provider's machine."""
    if HEADER_HOST not in agent.headers or not _can_inherit(provider):
        return False
    if authority is not None and provider.public_key != agent.public_key:
        return False
    return not agent.relay and agents.is_on_machine_of(agent, provider)


def _can_inherit(provider: Peer) -> bool:
    # An agent keeps its own tags. A relayed peer inherits none, because peers in different networks may have the same
    # private address.
    return HEADER_HOST not in provider.headers and not provider.relay


class TagFilter:
    """Decides which of the current members have some tags, by the rules in this module's docstring.

    Args:
        authority: the trust mode, if members have certificates with permissions.

    Attributes:
        agents: which agents are in maintenance, or restarting.
    """

    def __init__(self, members: Members, authority: Trust | None, agents: Agents) -> None:
        self.agents = agents
        self._members = members
        self._authority = authority

    def admits(self, provider: Peer, tags: Tags) -> bool:
        """Whether a provider may get a call that asks for some tags."""
        return self._has_tags(provider, tags) and not self._maintenance_of(provider, tags)

    def maintenance_among(self, providers: Iterable[Peer], tags: Tags) -> str:
        """Return why one of the providers that have some tags is in maintenance; empty if none is."""
        reasons = (self._maintenance_of(one, tags) for one in providers if self._has_tags(one, tags))
        return next(filter(None, reasons), "")

    def _maintenance_of(self, provider: Peer, tags: Tags) -> str:
        """Return the reason for maintenance if the provider's agent is in it, and has one of the tags."""
        for agent, reason in self.agents.in_maintenance():
            has_a_tag = not tags.isdisjoint(agent.groups)
            if has_a_tag and inherits_tags(provider, agent, self._authority, self.agents):
                return reason
        is_own_tag = not tags.isdisjoint(self._members.groups)
        if self.agents.own_maintenance and is_own_tag and self._is_agent_of(provider):
            return self.agents.own_maintenance
        return ""

    def _has_tags(self, provider: Peer, tags: Tags) -> bool:
        """Whether a provider has each of the tags, by itself or through the agent of its machine."""
        authority = self._authority
        if has_own_tags(self.agents.with_kept_tags(provider), tags, authority):
            return True
        lacking = lacking_tags(provider, tags, authority)
        if self._has_from_this_node(provider, lacking):
            return True
        restarting = [agent for agent in self.agents.absent() if has_own_tags(agent, lacking, authority)]
        return any(
            inherits_tags(provider, agent, authority, self.agents)
            for agent in [*self.owners(lacking), *restarting]
        )

    def needs(self, member: AbsentMember, service: str, tags: Tags) -> bool:
        """Whether a busy member may be a call's provider, or that provider's agent on whichever machine."""
        if member.is_agent:
            # The provider may have the other tags itself.
            return any(member.may_have_tags([tag]) for tag in tags) if tags else member.may_offer(service)
        if not member.may_offer(service):
            return False
        return member.may_have_tags(tags) or self._has_agent_with(
            tags.difference(member.advertisement.groups)
        )

    def _has_agent_with(self, tags: Tags) -> bool:
        is_agent = HEADER_HOST in self._members.config.headers
        if is_agent and tags.issubset(self._members.groups):
            return True
        return any(HEADER_HOST in peer.headers for peer in self.owners(tags))

    def own_kept_tags(self) -> Tags:
        """Return the tags that this node keeps while its own agent restarts. It keeps none in maintenance."""
        if HEADER_HOST in self._members.config.headers:
            return NO_TAGS
        agents = [one for one in self.agents.absent_in_service() if not one.relay and self._is_beside(one)]
        return frozenset(tag for agent in agents for tag in agent.groups)

    def owners(self, tags: Tags) -> list[Peer]:
        """Return the peers that have all of the tags by themselves."""
        return [peer for peer in self._members.peers() if has_own_tags(peer, tags, self._authority)]

    def _has_from_this_node(self, provider: Peer, tags: Tags) -> bool:
        """Whether a provider has the tags through this node, which may be its agent but is not in the list of peers."""
        return tags.issubset(self._members.groups) and self._is_agent_of(provider)

    def _is_agent_of(self, provider: Peer) -> bool:
        config = self._members.config
        if provider.uuid == config.uuid:
            return True  # The provider is this node itself, which offers the service for an MQTT client.
        return HEADER_HOST in config.headers and _can_inherit(provider) and self._is_beside(provider)

    def _is_beside(self, peer: Peer) -> bool:
        """Whether a peer runs on this node's machine, and with certificates also uses its key."""
        if self._authority is not None and peer.public_key != self._authority.keys.public_bytes:
            return False
        scheme, _, address = peer.endpoint.partition("://")
        return scheme == "tcp" and is_local_address(without_port(address))
