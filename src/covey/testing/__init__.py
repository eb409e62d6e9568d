"""Helpers for testing programs that use covey.

::

    with covey.testing.network() as network:
        ...  # nodes of this process and its children discover only each other
        with network.cut("sensor"):
            ...  # the cable of the node "sensor" is pulled

For pytest, the fixture `covey_network` does the same for one test. It is available wherever covey is installed.
"""

import os
import random
import socket
from asyncio import CancelledError
from collections.abc import Callable, Iterable, Iterator, MutableMapping
from contextlib import ExitStack, contextmanager
from itertools import chain

from covey.mesh.config import TEST_PORT
from covey.mesh.environment import active_test_networks
from covey.transports.cuts.switch import Switch, label_of
from covey.util.internals import inherited_process_settings

__all__ = ["Network", "network"]
_PORTS = range(20_000, 32_000, 2)
"""Below the range of ephemeral ports."""
_KEY_SIZE = 16


class Network:
    """The network of one test. `network` yields it, and the fixture `covey_network` is one."""

    def __init__(self, port_and_key: str, cleanup: ExitStack) -> None:
        self._switch: Switch | OSError
        try:
            self._switch = Switch(port_and_key, create=True)
            cleanup.callback(self._switch.remove)
        except OSError as error:  # In a sandbox without shared memory, only `cut` fails.
            self._switch = error

    def __repr__(self) -> str:
        return "<covey.testing.Network>"

    @contextmanager
    def cut(self, name: str, /, *others: str) -> Iterator[None]:
        """Pull the cable of the nodes with these names, in all processes of the test, until the context ends.

        Nothing passes between these nodes and the others, and no connection is closed. They still reach each other,
        like the programs of one machine. A node that starts during its cut is cut off too. Cuts may be nested.

        Raises:
            LookupError: when the context ends, if no node of this network has had one of the names.
            OSError: the system provides no shared memory.
            TypeError: a name is not a string.
        """
        names = name, *others
        if not all(isinstance(each, str) for each in names):
            raise TypeError('cut takes the names of nodes, as in cut("arm", "camera")')
        if isinstance(self._switch, OSError):
            raise OSError(f"cut needs shared memory, which is not available: {self._switch}")
        with self._switch.cut(names):
            try:
                yield
            except KeyboardInterrupt, CancelledError:
                raise
            except BaseException:
                # A misspelt name is the likely reason. `pytest.raises` fails with a `BaseException`.
                _check_names(names, self._switch.names())
                raise
            _check_names(names, self._switch.names())


def _check_names(names: Iterable[str], known: dict[int, str]) -> None:
    for name in names:
        if label_of(name) not in known:
            raise LookupError(f"no node named {name!r} has run in this test, only {sorted(known.values())}")


@contextmanager
def network() -> Iterator[Network]:
    """Give nodes a network of their own, on this machine's loopback interface.

    This applies to all nodes that are created or entered in the context, also in child processes. They find each other
    within milliseconds, and ignore interfaces, seeds, hubs and etcd, so they cannot reach a real mesh. Tests that run
    in parallel get different ports. Nodes without credentials or a membership share a temporary secret.
    """
    with _reserved_port() as port, ExitStack() as cleanup:
        # The key is in the same variable, so that a child process needs no other.
        value = f"{port}:{os.urandom(_KEY_SIZE).hex()}"
        _set_variable(os.environ, value, cleanup)
        _set_variable(inherited_process_settings(), _InheritedNetwork(value), cleanup)
        active_test_networks.append(value)
        cleanup.callback(active_test_networks.remove, value)
        yield Network(value, cleanup)


def _set_variable(variables: MutableMapping[str, str], value: str, cleanup: ExitStack) -> None:
    if TEST_PORT in variables:
        cleanup.callback(variables.__setitem__, TEST_PORT, variables[TEST_PORT])
    else:
        cleanup.callback(variables.pop, TEST_PORT, None)
    variables[TEST_PORT] = value


class _InheritedNetwork(str):
    """A value of `TEST_PORT` that sets this variable in the child of `multiprocessing` that unpickles it.

    The child of a fork server has the environment with which that server started, which may have been in another test.
    """

    __slots__ = ()

    def __reduce__(self) -> tuple[Callable[[str], str], tuple[str]]:
        return _inherit_network, (str(self),)


def _inherit_network(value: str) -> str:
    os.environ[TEST_PORT] = value
    return _InheritedNetwork(value)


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
