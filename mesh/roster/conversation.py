"""One comparison: both ends prove their entries, and then take turns to send their lists until neither has news."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from covey.errors import ProtocolError
from covey.security.member_record import MemberRecord
from covey.security.roster.channel import MAX_HANDSHAKE_SIZE, MAX_SEALED_SIZE, Channel
from covey.security.roster.core import Entry, Listing, Roster, encode
from covey.security.roster.store import listing_in
from covey.util.native import to_thread

if TYPE_CHECKING:
    from .keeper import RosterKeeper
    from .links import Link

_MAX_TURNS = 4
"""Two turns suffice, unless a list changes meanwhile."""
_NO_NEWS = b""


async def converse(keeper: RosterKeeper, link: Link, *, is_caller: bool) -> None:
    """Compare lists, and store the result. When this returns, the other end has merged this node's list.

    Raises:
        CoveyError: either end has no entry in the same list, or a message is invalid.
        EOFError, OSError: the link has ended.
    """
    record = keeper.record
    if record is None or not record.is_member:
        raise ProtocolError("this node is no member")
    channel = Channel(record, keeper.mesh, os.urandom, is_caller=is_caller)
    await _shake_hands(channel, link, is_caller=is_caller)
    listing = await to_thread(listing_in, record)
    await link.send(channel.seal(encode(listing.roster.chain(listing.id))))
    chain = channel.open_chain(await link.receive(MAX_SEALED_SIZE))

    view = await to_thread(_view, listing, chain)
    sent = None
    if is_caller:
        sent = view
        await link.send(channel.seal(view))
    for _ in range(_MAX_TURNS):
        heard = channel.open(await link.receive(MAX_SEALED_SIZE))
        if heard == _NO_NEWS:
            return
        if heard != view:
            listing = await _merge(keeper, record, chain, heard, link.switch_delay)
            view = await to_thread(_view, listing, chain)
        if view in (heard, sent, _NO_NEWS):
            await link.send(channel.seal(_NO_NEWS))
            return
        sent = view
        await link.send(channel.seal(view))
    raise ProtocolError("the lists of members keep changing")


async def _shake_hands(channel: Channel, link: Link, *, is_caller: bool) -> None:
    is_own_turn = is_caller
    while not channel.is_ready:
        if is_own_turn:
            await link.send(channel.write_handshake())
        else:
            channel.read_handshake(await link.receive(MAX_HANDSHAKE_SIZE))
        is_own_turn = not is_own_turn


def _view(listing: Listing, chain: tuple[Entry, ...]) -> bytes:
    """Return what to tell the owner of a chain. A removed machine tells nothing."""
    return encode(listing.roster.view_for(chain)) if listing.is_member else _NO_NEWS


async def _merge(
    keeper: RosterKeeper, record: MemberRecord, chain: tuple[Entry, ...], heard: bytes, switch_delay: float
) -> Listing:
    def hear(listing: Listing) -> Listing:
        return listing.hearing(chain, Roster.decode(heard), os.urandom)

    outcome = await keeper.update(hear, switch_delay=switch_delay)
    if outcome is None or outcome.record.origin != record.origin:
        raise ProtocolError("this node's secret was replaced")
    return outcome.listing
