"""Checks whether a TCP port accepts connections, at the least cost for both ends."""

import os
import socket
from contextlib import suppress

from .interface_lookup import zone_number
from .readers import wait_ready
from .sockets import CONNECTS_UNNOTICED, connect_unnoticed, kernel_round_trip, open_socket


async def check_port(host: str, port: int, timeout: float, index: int = 0) -> float:
    """Connect to a numeric address and close the connection at once. On Linux, the listener does not even wake up.

    Args:
        index: the interface of a link-local address, if `host` has no zone.

    Returns:
        The seconds of the round trip as the kernel has measured it; 0 if that is unknown or negligible.

    Raises:
        OSError: the reason for a failure; TimeoutError if nothing has answered within `timeout` seconds.
    """
    is_ipv6 = ":" in host
    host, _, zone = host.partition("%")
    if zone and not index:
        index = zone_number(zone)
    address = (host, port, 0, index) if is_ipv6 else (host, port)
    with open_socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET, socket.SOCK_STREAM) as sock:
        connect_unnoticed(sock)
        with suppress(BlockingIOError):
            sock.connect(address)
        if CONNECTS_UNNOTICED:
            with suppress(OSError):
                # Between containers, the handshake is over by now. A busy event loop would return here too late to
                # keep the connection from the listener.
                sock.getpeername()
                return 0.0
        if not await wait_ready(sock, timeout, to_write=True):
            raise TimeoutError
        if number := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(number, os.strerror(number))
        return kernel_round_trip(sock)
