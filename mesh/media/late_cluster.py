"""Waits until this machine joins a TIPC cluster. The kernel reports each step, so the wait takes no CPU time."""

import asyncio
from contextlib import suppress

from covey.system import netlink
from covey.system.readers import wait_ready
from covey.system.sockets import knows_tipc

_LOAD_TIME = 0.2
"""Seconds for the TIPC kernel module to finish loading. The module may register its netlink family before its sockets
work."""


async def wait_for_cluster() -> None:
    """Return when the module is loaded and a link to another machine is up.

    Raises:
        OSError, ResourceError: the kernel refuses the sockets that report this.
    """
    await _wait_for_module()
    from covey.transports.tipc.topology import TopologyClient

    has_link = asyncio.Event()
    async with TopologyClient(lambda _event: has_link.set()) as topology:
        topology.subscribe_links()
        await has_link.wait()


async def _wait_for_module() -> None:
    with netlink.subscribe_to_families() as kernel:
        while not knows_tipc():
            await wait_ready(kernel)
            # An overrun of the socket also means that something has changed, so ignore the error.
            with suppress(OSError):
                kernel.recv(netlink.RECEIVE_SIZE)
            await asyncio.sleep(_LOAD_TIME)
