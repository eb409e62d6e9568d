"""Closes a stream socket without losing sent data.

Closing a socket that has unread data makes the kernel reset the connection and drop what it has not sent yet.
"""

import asyncio
import socket
import sys
from collections.abc import Callable

from covey.system.sockets import COUNTS_UNACKNOWLEDGED, unacknowledged

from .memory import receive_buffer

MAX_CLOSING_READS = 16
"""Limit on consecutive reads from a closing connection, so that a peer that keeps sending cannot block the loop."""
_STALL_TIMEOUT = 2.0
"""Seconds without progress after which closing no longer waits for the peer's acknowledgements."""
_FIRST_POLL_INTERVAL = 0.001
_MAX_POLL_INTERVAL = 0.05


async def wait_acknowledged(sock: socket.socket, is_closed: Callable[[], bool]) -> None:
    """Wait until the remote host has acknowledged all data or stops making progress. Incoming data is discarded."""
    loop = asyncio.get_running_loop()
    interval = _FIRST_POLL_INTERVAL
    lowest = sys.maxsize
    progress_at = 0.0
    while not is_closed() and (remaining := unacknowledged(sock)):
        now = loop.time()
        if remaining < lowest:
            lowest = remaining
            progress_at = now
        if now - progress_at > _STALL_TIMEOUT or not discard_unread(sock):
            return
        await asyncio.sleep(interval)
        interval = min(2 * interval, _MAX_POLL_INTERVAL)


def discard_unread(sock: socket.socket) -> bool:
    """Empty the kernel's receive buffer; return whether the connection still exists."""
    view = receive_buffer()
    try:
        for _ in range(MAX_CLOSING_READS):
            if sock.recv_into(view) == 0:
                # The peer may still be reading, but we can only wait for it if the OS reports unacknowledged bytes.
                return COUNTS_UNACKNOWLEDGED
    except OSError as error:
        return isinstance(error, (BlockingIOError, InterruptedError))
    return True
