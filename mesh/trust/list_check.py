"""Decides when a new node's revocation list is as current as that of the members in its reach.

A program that starts from an old copy of its folder, as in a container, trusts a member that was revoked meanwhile,
until another one has sent it the current list. A short program would be done by then. So its peers are quarantined
until `check_list` returns (`connections/quarantine.py`). Publishing need not wait, because new subscribers get the
recent messages.
"""

import asyncio
from collections.abc import Callable

from ..members.interface import Completeness

_LIST_TIMEOUT = 3.0
"""Maximum seconds to wait for a newer list. The signs of one are not authenticated, so they must not block the node for
good."""
_POLL_INTERVAL = 0.01
"""Seconds between checks. The node's peers wait for the result, so this is short."""


async def check_list(discovery: Completeness, hears_newer_list: Callable[[], bool]) -> None:
    """Wait until the node has met the members that it can find, and has the newest list among them."""
    # Do not wait for evasive members: a stopped one sends no list, and would delay every command. But wait for other
    # absent members. For some seconds after its revocation, a member still sends a census, and the members that it
    # names may have the new list.
    await discovery.find_responsive()
    await wait_for_list(hears_newer_list)


async def wait_for_list(hears_newer_list: Callable[[], bool]) -> None:
    """Wait a limited time for a newer list, if there are signs of one."""
    clock = asyncio.get_running_loop().time
    deadline = clock() + _LIST_TIMEOUT
    while hears_newer_list() and clock() < deadline:  # noqa: ASYNC110 - no event reports the end of a rumour
        await asyncio.sleep(_POLL_INTERVAL)
