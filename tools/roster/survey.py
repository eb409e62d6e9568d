"""Finds out who is in the list of members, and where their programs run."""

import asyncio
import logging
import os
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

import click

from covey.endpoint import without_port
from covey.errors import CoveyError
from covey.mesh.pairing import belongs_to_machine, invite_command, removal_advice
from covey.mesh.roster.host import short
from covey.mesh.roster.keeper import RosterKeeper, announced_id
from covey.security.member_files import SecretSource, find_store, system_store
from covey.security.roster.core import Entry, Listing
from covey.system.interface_lookup import is_local_address
from covey.system.shell import shell_command
from covey.tools.advice import printable
from covey.tools.nodes import inspector_of, open_node, secret_of
from covey.tools.options import MeshOptions, mesh_argument
from covey.tools.pairing.listing import SYSTEM_HINT, refuse_if_removed

if TYPE_CHECKING:
    from covey.mesh.members.interface import AbsentMember
    from covey.mesh.node import Node
    from covey.mesh.peer import Peer

_LISTENING_TIME = 1.0
"""Seconds in which members with a newer secret answer. They are no peers, so discovery does not wait for them."""
_COMPARISON_TIME = 3.0
"""Seconds without any answer after which the peers that do not compare their lists are passed over."""
NOT_RUNNING = "not running"
HERE = "this machine"
"""Stands for every address of this machine."""


class Survey:
    """The list after a comparison with the running members, and their programs.

    Attributes:
        programs: the peers of each member, by the ID of its entry.
        unlisted: the peers that have the secret, but no entry in this list.
        absent: the programs that exist, but have not answered.
    """

    def __init__(self, node: Node, listing: Listing) -> None:
        self.node = node
        self.listing = listing
        self.programs: dict[bytes, list[Peer]] = {id_: [] for id_ in listing.roster.members}
        self.unlisted: list[Peer] = []
        by_short_id = {short(id_): peers for id_, peers in self.programs.items()}
        attendance = inspector_of(node).attendance()
        for peer in attendance.peers:
            by_short_id.get(announced_id(peer.headers), self.unlisted).append(peer)
        self.absent = attendance.absent
        has_unidentified = any(_id_of(program) not in by_short_id for program in self.absent)
        self._is_partial = attendance.is_partial or has_unidentified

    @property
    def members(self) -> list[Entry]:
        """The members, by name and then by age."""
        return in_order(self.listing.roster.members.values())

    def hosts(self, entry: Entry) -> list[str]:
        """Return the addresses at which a member's programs run, or `HERE`."""
        hosts = {HERE if is_local_address(host) else host for host in map(host_of, self.programs[entry.id])}
        if entry.id == self.listing.id:
            hosts.add(HERE)
        return sorted(hosts)

    def activity(self, entry: Entry) -> str:
        """Return `running`, or else the `silent_state` of a member."""
        if self.hosts(entry):
            return "running"
        absent = [program for program in self.absent if is_program_of(program, [entry])]
        return silent_state(absent, is_partial=self._is_partial)


def is_program_of(program: AbsentMember, entries: Iterable[Entry]) -> bool:
    """Whether an absent program has announced that it belongs to one of these entries."""
    return any(short(entry.id) == _id_of(program) for entry in entries)


def _id_of(program: AbsentMember) -> str:
    return announced_id(program.advertisement.headers)


def silent_state(absent: Sequence[AbsentMember], *, is_partial: bool) -> str:
    """Return the state of a machine that has no peer, given its absent programs and whether some may be unknown."""
    if any(program.is_busy and program.is_certain for program in absent):
        return "busy"
    if absent:
        return "not answering"
    return "unknown" if is_partial else NOT_RUNNING


def listed_node(options: MeshOptions, *, advice: str = "") -> Node:
    """Return a node that has an entry in a list of members, not yet entered.

    Args:
        advice: what else to do if there is no list.

    Raises:
        UsageError: there is no list.
        CoveyError: this machine was removed.
    """
    mode = options.trust.chosen_mode()
    if mode != "secret":
        raise click.UsageError(
            f"the mesh {options.mesh!r} has no list of members, because its security mode is {mode}"
        )
    invite = invite_command(options.mesh)
    if options.trust.source.is_private:
        raise click.UsageError(
            f"this account has paired no machine in the mesh {options.mesh!r}; begin with: {invite}"
        )
    node = open_node(options, explains_itself=True)
    secret = secret_of(node)
    if secret is None or secret.member is None:
        if secret is not None and belongs_to_machine(secret.path):
            invite = f"sudo {invite} --system"
        raise click.UsageError(
            "this membership has no list of members, because its secret was copied, or was paired by an earlier "
            f"version. To get the list, pair each machine once: run `{invite}` on a member, and the command that it "
            f"prints on the other, {SYSTEM_HINT}{advice and f'. {advice}'}"
        )
    refuse_if_removed(secret, options.mesh)
    # While the members change secrets, they refuse each other's handshakes, which is no news to the user.
    logging.getLogger("covey.mesh.trust.authorization").disabled = True
    # A command that learns of this machine's removal fails with the same advice that its node would log.
    removal = removal_advice(options.mesh, secret.path)
    logging.getLogger("covey.mesh.roster.keeper").addFilter(lambda record: record.getMessage() != removal)
    return node


def replacement_steps(options: MeshOptions) -> str:
    """Return how to remove a machine without the list."""
    invite = f"covey invite --new --replace{mesh_argument(options.mesh)}"
    join = "covey join CODE --replace"
    if options.trust.secret_file:
        invite += f" --secret-file {shell_command(options.trust.secret_file)}"
        return f"To remove a machine, replace the secret: run `{invite}`, and copy that file to each machine that stays"
    if options.trust.source is SecretSource.MEMBERSHIP and find_store(options.mesh) == system_store():
        invite = f"sudo {invite} --system"
        join = f"sudo {join} --system"
    return (
        f"To remove a machine, replace the secret: run `{invite}` on one that stays, and `{join}` on each of the "
        f"others, with further codes from `{invite.replace(' --new --replace', '')}`"
    )


def keeper_of(node: Node) -> RosterKeeper:
    """Return what follows the list of a running node from `listed_node`."""
    keeper = inspector_of(node).roster
    assert keeper is not None
    return keeper


async def take_survey(node: Node, wait: float, *, awaits_silent: bool = False) -> Survey:
    """Find the running members, and compare lists with them. Raises CoveyError if this machine is no member.

    Args:
        awaits_silent: whether to wait until the silent members have answered, are lost, or have proved busy.
    """
    keeper = keeper_of(node)
    while True:
        before = await current_listing(keeper)
        await inspector_of(node).find_members(wait, at_least=_LISTENING_TIME, awaits_silent=awaits_silent)
        roster = (await current_listing(keeper)).roster
        # Confirmations are not part of the digest, so only a comparison shows whether a missing one has been given.
        lacks_confirmation = not all(map(roster.has_stored, roster.members.values()))
        own = short(roster.digest)
        peers = [peer for peer in node.peers() if lacks_confirmation or keeper.digests.get(peer.uuid) != own]
        await compare_with_machines(keeper, peers)
        listing = await current_listing(keeper)
        # A new secret has ended all connections, so the search begins again.
        if listing.roster.tie == before.roster.tie:
            return Survey(node, listing)


async def current_listing(keeper: RosterKeeper) -> Listing:
    """Return the list, with what other programs have stored. Raises CoveyError if this machine is no member."""
    outcome = await keeper.update()
    if outcome is None:
        raise CoveyError("the secret was replaced meanwhile, and the list of members with it")
    if not outcome.listing.is_member:
        raise CoveyError(keeper.advice)
    return outcome.listing


async def compare_with_machines(keeper: RosterKeeper, peers: Iterable[Peer]) -> None:
    """Compare lists with one peer of each membership and digest."""
    chosen = {(announced_id(peer.headers), keeper.digests.get(peer.uuid)): peer for peer in peers}
    tasks = [keeper.comparisons.with_peer(peer.uuid) for (id_, _), peer in chosen.items() if id_]
    await wait_while_answering(keeper, tasks)


async def wait_while_answering(keeper: RosterKeeper, comparisons: Iterable[asyncio.Task[bool]]) -> None:
    """Wait for comparisons as long as any of them makes progress, and cancel the rest."""
    pending = set(comparisons)
    heard = -1
    while pending and heard != keeper.comparisons.whispers_heard:
        heard = keeper.comparisons.whispers_heard
        _, pending = await asyncio.wait(pending, timeout=_COMPARISON_TIME)
    for task in pending:
        task.cancel()


def is_writable(node: Node) -> bool:
    """Whether this user may change the files of a node's membership."""
    secret = secret_of(node)
    return secret is not None and os.access(os.path.dirname(secret.path), os.W_OK)


def in_order(entries: Iterable[Entry]) -> list[Entry]:
    """Sort entries by name, and then by age."""
    return sorted(entries, key=lambda entry: (entry.machine.name, entry.paired, entry.id))


def host_of(peer: Peer) -> str:
    """Return the address of a peer's machine."""
    return without_port(peer.endpoint.partition("://")[2]).strip("[]")


def describe_programs(peers: Sequence[Peer]) -> str:
    """Return the names and the addresses of programs, for a message."""
    return ", ".join(sorted(printable(f"{peer.name} at {host_of(peer)}") for peer in peers))
