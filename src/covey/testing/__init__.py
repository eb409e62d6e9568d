"""Helpers for testing programs that use covey.

::

    with covey.testing.network():
        ...  # nodes of this process and its children discover only each other

For pytest, the fixture `covey_network` does the same for one test. It is available wherever covey is installed.
"""

from __future__ import annotations

import os
import random
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from covey.mesh.config import TEST_PORT
from covey.mesh.environment import active_test_ports

__all__ = ["network"]
_PORTS = range(20_000, 32_000)
"""Below the range of ephemeral ports."""


@contextmanager
def network() -> Iterator[None]:
    """Give nodes a network of their own, on this machine's loopback interface.

    This applies to all nodes that are created or entered in the context, also in child processes. They find each other
    within milliseconds, and ignore interfaces, seeds, hubs and etcd, so they cannot reach a real mesh or another test.
    """
    previous, port = os.environ.get(TEST_PORT), _free_port()
    os.environ[TEST_PORT] = str(port)
    active_test_ports.append(port)
    try:
        yield
    finally:
        active_test_ports.remove(port)
        if previous is None:
            os.environ.pop(TEST_PORT, None)
        else:
            os.environ[TEST_PORT] = previous


def _free_port() -> int:
    """Return a UDP port that no program uses."""
    system_random = random.SystemRandom()  # A test may have seeded the default generator.
    while True:
        port = system_random.choice(_PORTS)
        with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.bind(("", port))
            return port
