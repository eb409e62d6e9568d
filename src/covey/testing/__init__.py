"""Helpers for testing programs that use covey.

::

    with covey.testing.network():
        ...  # nodes of this process and its children discover only each other

For pytest, the fixture `covey_network` does the same for one test. It is available wherever covey is installed.
"""

import os
import random
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import chain

from covey.mesh.config import TEST_PORT
from covey.mesh.environment import active_test_networks

__all__ = ["network"]
_PORTS = range(20_000, 32_000, 2)
"""Below the range of ephemeral ports."""
_KEY_SIZE = 16


@contextmanager
def network() -> Iterator[None]:
    """Give nodes a network of their own, on this machine's loopback interface.

    This applies to all nodes that are created or entered in the context, also in child processes. They find each other
    within milliseconds, and ignore interfaces, seeds, hubs and etcd, so they cannot reach a real mesh. Tests that run
    in parallel get different ports. Nodes without credentials or a membership share a temporary secret.
    """
    with _reserved_port() as port:
        previous = os.environ.get(TEST_PORT)
        # The key is in the same variable, so that a child process needs no other.
        value = f"{port}:{os.urandom(_KEY_SIZE).hex()}"
        os.environ[TEST_PORT] = value
        active_test_networks.append(value)
        try:
            yield
        finally:
            active_test_networks.remove(value)
            if previous is None:
                os.environ.pop(TEST_PORT, None)
            else:
                os.environ[TEST_PORT] = previous


@contextmanager
def _reserved_port() -> Iterator[int]:
    """Yield an unused UDP port that no other test can choose until the context ends.

    The nodes must be able to bind that port, so a socket on the next one serves as the lock.
    """
    start = random.SystemRandom().randrange(len(_PORTS))  # A test may have seeded the default generator.
    for port in chain(_PORTS[start:], _PORTS[:start]):
        with _udp_socket() as lock:
            try:
                lock.bind(("127.0.0.1", port + 1))
                with _udp_socket() as probe:
                    probe.bind(("", port))
            except OSError as error:
                reason = error
            else:
                yield port
                return
    raise OSError(
        f"a test network needs two free UDP ports from {_PORTS.start} to {_PORTS.stop - 1}"
        f" and a loopback interface that is up: {reason}"
    )


def _udp_socket() -> socket.socket:
    return socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
