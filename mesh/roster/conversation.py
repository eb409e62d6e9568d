"""One comparison: both ends prove their entries, and then take turns to send their lists until neither has news."""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from covey.errors import ProtocolError
from covey.security.member_record import MemberRecord
from covey.security.roster.channel import MAX_HANDSHAKE_SIZE, MAX_SEALED_SIZE, Channel
from covey.security.roster.core import Entry, Listing, Roster, encode
from covey.security.roster.store import Change, listing_in
from covey.system.threads import to_thread

from .host import Keeper
from .links import Link

_MAX_TURNS = 4
"""Two turns suffice, unless a list changes meanwhile."""
_NO_NEWS = b""
_SMALL_SIZE = 32_768
"""Bytes of a list or a chain that take about a millisecond. Larger ones are handled in a thread."""


async def converse(keeper: Keeper, link: Link, *, is_caller: bool) -> None:
    """Compare lists, and store the result. When this returns, the other end has this node's removals.

    Raises:
        CoveyError: either end has no entry in the same list, or a message is invalid.
        EOFError, OSError: the link has ended.
    """
    record = keeper.record
    if record is None or not record.is_member:
        raise ProtocolError("this node is no member")
    channel = Channel(record, keeper.mesh, os.urandom, is_caller=is_caller)
    await _shake_hands(channel, link, is_caller=is_caller)
    size = len(record.roster)

    async def compute[*A, T](function: Callable[[*A], T], *arguments: *A) -> T:
        return function(*arguments) if size <= _SMALL_SIZE else await to_thread(function, *arguments)

    async def receive() -> bytes:
        nonlocal size
        sealed = await link.receive(MAX_SEALED_SIZE)
        size = max(size, len(sealed))
        return sealed

    listing = await compute(listing_in, record)
    await link.send(channel.seal(encode(listing.roster.chain(listing.id))))
    chain = channel.open_chain(await receive())

    async def send(content: bytes) -> None:
        await link.send(channel.seal(content))

    sent = None
    if is_caller:
        sent = await compute(_view, listing, chain)
        await send(sent)
    for _ in range(_MAX_TURNS):
        heard = channel.open(await receive())
        if heard == _NO_NEWS:
            return
        theirs = await compute(Roster.decode, heard)
        hear = partial(Listing.hearing, chain=chain, theirs=theirs, random=os.urandom)
        agrees = await compute(listing.roster.agrees_with, theirs)
        if agrees:
            # Only confirmations can differ. `covey remove` gets one from every member, so they are stored together.
            keeper.update_soon(hear)
        elif not listing.roster.is_ahead_of(theirs):
            listing = await _merge(keeper, record, hear, link.switch_delay)
        view = _NO_NEWS if agrees and sent is not None else await compute(_view, listing, chain)
        if view in (sent, _NO_NEWS):
            with suppress(EOFError, OSError):  # The other end may have switched to its new secret already.
                await send(_NO_NEWS)
            return
        sent = view
        await send(view)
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


async def _merge(keeper: Keeper, record: MemberRecord, hear: Change, switch_delay: float) -> Listing:
    outcome = await keeper.update(hear, switch_delay=switch_delay)
    if outcome is None or outcome.record.origin != record.origin:
        raise ProtocolError("this node's secret was replaced")
    return outcome.listing
