"""Finds the machines of a transfer among the members, and keeps its destinations up to date."""

from collections.abc import Collection
from uuid import UUID

from covey.endpoint import host_in
from covey.mesh.headers import HEADER_HOST
from covey.mesh.internal import absent_providers, agents_in_maintenance, recipients_of
from covey.mesh.node import Node
from covey.mesh.peer import Peer

from .calls import machine_name, without_command
from .destinations import Destinations, Machine


class Finder:
    """Finds the machines that have the service of an inbox, and some tags."""

    def __init__(self, node: Node, service: str, tags: Collection[str]) -> None:
        self.service = service
        self._node = node
        self._tags = tags

    def receivers(self) -> dict[UUID, Peer]:
        """Return the peers that have the inbox and the tags."""
        peers = recipients_of(self._node, self.service, self._tags)
        return {peer.uuid: peer for peer in peers if self.service in peer.services}

    def update(self, destinations: Destinations) -> dict[UUID, Peer]:
        """Add the machines that have appeared, note those that have gone, and return `receivers`."""
        receivers = self.receivers()
        for uuid, peer in receivers.items():
            if destinations.is_new(uuid, self._aliases_of(peer)):
                destinations.add(uuid, self._machine_of(peer))
        if not destinations.is_follow_up:
            self._add_agents(destinations)
        for uuid, machine in list(destinations.machines.items()):
            if machine.is_gone == (uuid in receivers):
                machine.is_gone = uuid not in receivers
                destinations.merge_restarts(uuid)
        return receivers

    async def add_unheard(self, destinations: Destinations) -> None:
        """Wait for discovery, and add the receivers that are busy, or that only other members reach."""
        unheard = await absent_providers(self._node, self.service, self._tags)
        self.update(destinations)
        for uuid, name in unheard.items():
            destinations.add_unheard(uuid, Machine(without_command(name), "", [name]))

    def _add_agents(self, destinations: Destinations) -> None:
        """Add the machines without the inbox that are in maintenance, or that the tags name."""
        reasons = {agent.uuid: reason for agent, reason in agents_in_maintenance(self._node)}
        peers = recipients_of(self._node, self.service, self._tags) if self._tags else self._node.peers()
        for peer in peers:
            # Only an agent stands for its machine, so another program with the tags is not expected.
            if HEADER_HOST not in peer.headers or self.service in peer.services:
                continue
            machine = self._machine_of(peer)
            reason = reasons.get(peer.uuid, "")
            destinations.set_maintenance(peer.uuid, machine, reason)
            if self._tags and not reason and destinations.is_new(peer.uuid, machine.aliases):
                machine.stands_in = True
                machine.trouble = "it does not have that inbox"
                destinations.add(peer.uuid, machine)

    def _machine_of(self, peer: Peer) -> Machine:
        return Machine(machine_name(self._node, peer), host_in(peer.endpoint), self._aliases_of(peer))

    def _aliases_of(self, peer: Peer) -> set[str]:
        name = machine_name(self._node, peer)
        if self._node.certificate_of(peer) is not None:
            return {name}  # A member could choose any other name.
        is_host_name = name != peer.name
        host = name.partition(".")[0] if is_host_name else peer.headers.get(HEADER_HOST, name)
        return {name, peer.name, host}
