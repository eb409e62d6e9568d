"""Ports for servers whose address a test must know before they start."""

import itertools
import socket
from contextlib import suppress

# The kernel assigns ports from 32768 on. One of those could go to any other socket before the server binds it.
_CANDIDATES = itertools.cycle(range(21000, 29000))


def free_port() -> int:
    """Return a port that is unused for TCP and UDP, and that only an explicit `bind` can take."""
    for port in itertools.islice(_CANDIDATES, 1000):
        with suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            return port
    raise RuntimeError("no free port on the loopback interface")
