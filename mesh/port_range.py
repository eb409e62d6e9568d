"""The range from which nodes and commands take their ports, so that a firewall needs to open no others."""

import errno
import os
import re
from collections.abc import Callable
from typing import Final

from covey.errors import OptionError
from covey.util.logs import get_logger
from covey.util.values import Value

type PortsOption = str | range | tuple[int, int]
"""The values of the option `ports`: "26700-26799", a `range`, the first and the last port, or "any"."""

VARIABLE: Final = "COVEY_PORTS"
_log = get_logger(__name__)
_TEXT: Final = r"\s*([0-9]{1,5})(?:\s*[-:]\s*([0-9]{1,5}))?\s*"
_MAX_PORT: Final = 65535
_ANY_PORT_ATTEMPTS: Final = 16
"""Attempts to get a port from the system that is free on every address."""


class PortRange(Value):
    """The ports from `first` to `last`, inclusive; both are 0 if the system chooses them."""

    first: int
    last: int
    is_explicit: bool = True
    """Whether the user chose the range. If the default range is full, other ports are used; an explicit one fails
    instead."""

    def __str__(self) -> str:
        if not self.first:
            return "any"
        return str(self.first) if self.first == self.last else f"{self.first}-{self.last}"

    def __contains__(self, port: int) -> bool:
        return self.first <= port <= self.last

    def bind[T](self, open_at: Callable[[int, bool], T], *, parity: int = 1) -> T:
        """Return what `open_at` returns for a free port.

        Peers keep dialing a node for some seconds after it has died, so its ports should not be taken at once. The
        search therefore starts at a random port, and at first skips those that connections in TIME_WAIT still use.

        Args:
            open_at: binds a port, 0 for any, given whether it may be in TIME_WAIT. It raises EADDRINUSE if it is taken.
            parity: whether to prefer the ports at even (0) or odd (1) positions. Mailboxes have the even ones, so
                that a stale connection does not reach another kind of socket.

        Raises:
            OSError: no permission, or an explicit range has no free port.
        """
        ports = range(self.first, self.last + 1) if self.first else range(0)
        start = int.from_bytes(os.urandom(2)) % (len(ports) or 1)
        preferred = ports[parity::2]
        others = ports[1 - parity :: 2]
        for half in (preferred, others):
            for may_reuse in (False, True):
                for position in range(len(half)):
                    try:
                        return open_at(half[(start + position) % len(half)], may_reuse)
                    except OSError as error:
                        if error.errno != errno.EADDRINUSE:
                            raise
        if ports and self.is_explicit:
            reason = f"no port of {self} is free; a node needs two, so widen the range (ports=, --ports, {VARIABLE})"
            raise OSError(errno.EADDRINUSE, reason)
        if ports:
            advice = f"a firewall may block the one that is taken instead; widen the range with --ports or {VARIABLE}"
            _log.warning("no port of %s is free: %s", self, advice)
        return _bind_any(open_at)


DEFAULT_PORTS: Final = PortRange(26700, 26799, is_explicit=False)
"""The default range, which is enough for 50 nodes on a machine, and below the ports that systems give to outgoing
connections."""
ANY_PORT: Final = PortRange(0, 0)


def _bind_any[T](open_at: Callable[[int, bool], T]) -> T:
    for _ in range(_ANY_PORT_ATTEMPTS - 1):
        try:
            return open_at(0, True)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    return open_at(0, True)


def read_ports(given: PortsOption | PortRange | None = None) -> PortRange:
    """Return the range that an argument selects, or else COVEY_PORTS, or else the default one.

    The variable also applies to `Node` itself, because it describes the machine's firewall.

    Raises:
        OptionError: it is not a range of ports.
    """
    value = given
    if value is None:
        value = os.environ.get(VARIABLE) or DEFAULT_PORTS
    if isinstance(value, PortRange):
        return value
    if isinstance(value, str) and value.strip().lower() in ("any", "0"):
        return ANY_PORT
    match value:
        case str() if found := re.fullmatch(_TEXT, value):
            first = int(found[1])
            last = int(found[2] or found[1])
        case range(step=1):
            first = value.start
            last = value.stop - 1
        case (int(first), int(last)) if not isinstance(value, range):
            pass
        case _:
            first = -1
            last = -1
    if not 0 < first <= last <= _MAX_PORT:
        source = f"{VARIABLE} must" if given is None else "must"
        raise OptionError("ports", f"{source} be a range such as {DEFAULT_PORTS}, or any; got {value!r}")
    return PortRange(first, last)
