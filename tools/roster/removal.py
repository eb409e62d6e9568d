"""Stores a removal, tells the running members, and finds out who has applied it."""

import asyncio
import os
from collections.abc import Collection

from covey.errors import CoveyError
from covey.mesh.node import Node
from covey.mesh.peer import Peer
from covey.security.roster.core import Entry, Listing
from covey.tools.output import write_notice
from covey.util.values import Value

from .survey import Survey, compare_with_machines, current_listing, in_order, keeper_of, wait_while_answering

_MAX_TELLING_TIME = 60.0
_MEETING_TIME = 2.0
"""Seconds for peers that have answered to return with the new secret, and hear who else has stored it."""
_STRAGGLER_TIME = 8.0
"""Seconds for the other peers to learn of the removal by a notice or from a seed."""
_POLL_INTERVAL = 0.05


class Spread(Value):
    """How far a removal has come among the members that stay."""

    stored: list[Entry]
    """Those that have it in their own files."""
    unstored: list[Entry]
    """Those of which only running programs have it."""
    unaware: list[Entry]
    lagging: list[Peer]
    """The running programs that have not switched to the new secret."""


async def remove(survey: Survey, removed: Collection[Entry]) -> Spread:
    """Exclude all entries but the other members of a survey.

    Raises:
        CoveyError: nothing was changed, because the list has changed since the survey, or cannot be stored.
    """
    keeper = keeper_of(survey.node)
    stays = survey.programs.keys() - {entry.id for entry in removed}

    def exclude(listing: Listing) -> Listing:
        if listing.roster.members.keys() != survey.programs.keys():
            raise CoveyError(
                "nothing was changed, because the list of members has just changed; run this again"
            )
        return listing.keeping(stays, os.urandom)

    # The delay is only a safeguard, because `spread` switches as soon as it has told the peers.
    if await keeper.update(exclude, switch_delay=_MAX_TELLING_TIME, must_store=True) is None:
        raise CoveyError("nothing was changed, because the secret has just been replaced")
    try:
        return await spread(survey, stays)
    except asyncio.CancelledError:
        write_notice("the removal is stored here; to tell the other machines, run the same command again")
        raise


async def spread(survey: Survey, stays: Collection[bytes]) -> Spread:
    """Give the list to the programs of the members that stay, switch to its secret, and wait for them to follow."""
    node = survey.node
    keeper = keeper_of(node)
    programs = [peer for id_ in stays for peer in survey.programs[id_]]
    telling = {peer: keeper.comparisons.with_peer(peer.uuid) for peer in programs}
    await wait_while_answering(keeper, telling.values())
    told = {peer for peer, task in telling.items() if task.done() and not task.cancelled() and task.result()}
    # A program that has ended meanwhile admits nobody.
    untold = set(programs).intersection(node.peers()) - told
    keeper.switch()

    # From here on, every peer has proved that it has the new secret.
    await asyncio.gather(
        _wait_for_return(node, told, _MEETING_TIME), _wait_for_return(node, untold, _STRAGGLER_TIME)
    )
    lagging = list(untold.difference(node.peers()))
    await compare_with_machines(keeper, node.peers())
    roster = (await current_listing(keeper)).roster
    members = in_order(roster.members.values())
    waiting = [entry for entry in members if not roster.has_stored(entry)]
    return Spread(
        stored=[entry for entry in members if roster.has_stored(entry)],
        unstored=[entry for entry in waiting if entry.id in roster.switched],
        unaware=[entry for entry in waiting if entry.id not in roster.switched],
        lagging=lagging,
    )


async def _wait_for_return(node: Node, programs: set[Peer], patience: float) -> None:
    """Wait until programs are peers again, or none has returned for `patience` seconds."""
    now = asyncio.get_running_loop().time
    deadline = now() + patience
    while programs and now() < deadline:
        await asyncio.sleep(_POLL_INTERVAL)
        if not programs.isdisjoint(node.peers()):
            programs = programs.difference(node.peers())
            deadline = now() + patience
