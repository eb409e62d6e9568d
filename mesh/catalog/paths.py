"""Probes whether this machine reaches the addresses of other nodes that the mesh itself does not use.

A probe asks the node's mailbox for its owner. Only if a firewall blocks that, it tries offered ports, and sends nothing
to them. A peer chooses the addresses and ports, so each peer has a budget of probes.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from uuid import UUID

from covey.discovery.relay.port_owner import has_other_owner
from covey.endpoint import TcpAddress
from covey.system.descriptors import OUT_OF_RESOURCES
from covey.system.port_check import check_port
from covey.system.sockets import CONNECTS_UNNOTICED
from covey.util.bounded import BoundedTable
from covey.util.rate_limits import TokenBucket
from covey.util.unexpected import contained

_TIMEOUT = 1.2
"""Seconds per connection, which allows for one retransmission."""
_ROUND_TRIP = 0.3
"""Seconds for which a query waits for a first probe, although it has another address to offer. An address that works
answers sooner, whereas a filtered one would delay the query by the whole timeout."""
_INTERVAL = 5.0
"""Seconds between probes. Each costs a connection, and an address that has failed is offered for up to this long."""
_MAX_INTERVAL = 60.0
"""Maximum seconds between probes of an address that has never answered, or of an offered port on a system where the
listening program notices each probe."""
_MAX_DOUBLINGS = 8
"""Caps the exponent of the delay for an address that does not answer. The delay itself is also limited by the probing
interval."""
_MAX_RATE = 5.0
"""Repeated probes per second; with more addresses, the interval grows. The idle traffic thus stays constant in a large
mesh."""
_MAX_CONCURRENT = 64
"""Maximum number of probes that run at once. Each takes a file descriptor, of which a process may have only 256 on
macOS."""
_BUDGET = (2.0, 32.0)
"""Rate per second and burst of the probes for one node, however often it changes what it announces. A member could
otherwise make all nodes connect to addresses of its choice without a limit."""
_MAX_BUDGETS = 4096
"""Maximum number of nodes whose probing budget is remembered, which bounds the memory."""

Target = str | tuple[str, int]
"""What a verdict is about: an address, or a single port at an address."""


@dataclass(eq=False, slots=True)
class _Path:
    """One address of a node. `Paths.answers` explains the ports and the verdict."""

    mailbox: int
    ports: Sequence[int]
    verdict: bool | None
    has_answered: bool
    port: int = 0
    """The port that answered the last probe."""
    failures: int = 0
    due: float = 0.0
    task: asyncio.Task[None] | None = None


class Paths:
    """The probes of one catalog.

    Args:
        changed: called with a node when the verdict on one of its addresses, or `fresh_nodes`, may have changed.
    """

    def __init__(self, tasks: asyncio.TaskGroup, changed: Callable[[UUID], None]) -> None:
        self._tasks = tasks
        self._changed = changed
        self._loop = asyncio.get_running_loop()
        self._paths: dict[UUID, dict[Target, _Path]] = {}
        self._fresh: dict[_Path, UUID] = {}
        self._budgets: BoundedTable[UUID, TokenBucket] = BoundedTable(_MAX_BUDGETS)
        self._slots = asyncio.Semaphore(_MAX_CONCURRENT)
        self._interval = _INTERVAL

    def fresh_nodes(self) -> set[UUID]:
        """Return the nodes for which a first probe is under way that may succeed within a moment."""
        return set(self._fresh.values())

    def answers(
        self, node: UUID, host: Target, mailbox: int, ports: Sequence[int], *, was_in_use: bool
    ) -> bool | None:
        """Return whether an address answers, and keep probing it; None until the first probe has ended.

        Args:
            mailbox: the port of the node; 0 if it is known to be blocked.
            ports: offered ports to try if the mailbox does not answer.
            was_in_use: whether the address has worked until now, so that it counts until a probe fails.
        """
        paths = self._paths.setdefault(node, {})
        if (path := paths.get(host)) is None:
            verdict = True if was_in_use else None
            path = _Path(mailbox, ports, verdict, has_answered=was_in_use)
            paths[host] = path
            has_started = self._start(node, host, path)
            if has_started:
                self._fresh[path] = node
                self._loop.call_later(_ROUND_TRIP, self._settle, node, path)
        elif (path.mailbox, path.ports) != (mailbox, ports):
            path.mailbox = mailbox
            path.ports = ports
            # Probe again at once, because one of the new ports may answer.
            if path.verdict is False and path.task is None:
                self._start(node, host, path)
        return path.verdict

    def retain(self, node: UUID, hosts: Collection[Target] = ()) -> None:
        """Stop probing all other addresses of a node."""
        paths = self._paths.get(node, {})
        for host in paths.keys() - hosts:
            path = paths.pop(host)
            if path.task is not None:
                path.task.cancel()
        if not paths:
            self._paths.pop(node, None)

    def repeat(self, *, at_once: bool = False) -> None:
        """Start the probes that are due, or all of them."""
        now = self._loop.time()
        path_count = sum(map(len, self._paths.values()))
        self._interval = max(_INTERVAL, path_count / _MAX_RATE)
        for node, paths in self._paths.items():
            # The node's budget may not cover all its addresses, so the most overdue come first.
            for host, path in sorted(paths.items(), key=lambda entry: entry[1].due):
                is_due = at_once or path.due <= now
                if is_due and path.task is None:
                    self._start(node, host, path)

    def close(self) -> None:
        """Stop all probes."""
        for node in list(self._paths):
            self.retain(node)
        self._fresh.clear()

    def _start(self, node: UUID, target: Target, path: _Path) -> bool:
        """Start a probe and return True; or leave it to `repeat`, if the node's budget is used up."""
        now = self._loop.time()
        budget = self._budgets.get(node) or TokenBucket(*_BUDGET)
        self._budgets[node] = budget
        # If the budget is used up, the path stays due, and `repeat` tries again.
        path.due = min(path.due, now)
        if budget.take(now):
            host = target if isinstance(target, str) else target[0]
            path.task = self._tasks.create_task(self._probe(node, host, path), name="a probe of an address")
        return path.task is not None

    def _settle(self, node: UUID, path: _Path) -> None:
        if path in self._fresh:
            del self._fresh[path]
            self._changed(node)

    async def _probe(self, node: UUID, host: str, path: _Path) -> None:
        before = path.verdict
        ports = path.ports
        with contained("a probe of an address"):
            try:
                async with self._slots:
                    port = await _answering_port(node, host, path)
            except OSError:  # The process is out of descriptors, which says nothing about the address.
                path.verdict = bool(before)
                delay = _INTERVAL
            else:
                path.verdict = bool(port)
                path.failures = 0 if port else min(path.failures + 1, _MAX_DOUBLINGS)
                path.has_answered |= path.verdict
                path.port = port
                goes_unnoticed = CONNECTS_UNNOTICED or port not in ports
                is_frequent = path.has_answered and goes_unnoticed
                limit = self._interval if is_frequent else max(self._interval, _MAX_INTERVAL)
                if port:
                    delay = limit
                elif ports == path.ports:
                    delay = min(2.0**path.failures, limit)
                else:
                    delay = 0.0  # The ports have changed during the probe, and a new one may answer.
            path.due = self._loop.time() + delay
        path.task = None
        self._settle(node, path)
        if path.verdict != before:
            self._changed(node)


async def _answering_port(node: UUID, host: str, path: _Path) -> int:
    """Return a port whose answer shows that the address works; 0 if there is none."""
    # While the port that answered last time still does, one connection is enough.
    has_known_port = path.port != 0 and path.port in (path.mailbox, *path.ports)
    if has_known_port:
        still_answers = await _connect(host, path.port)
        if still_answers:
            return path.port

    is_open = await _connect(host, path.mailbox) if path.mailbox else None
    if is_open is not None:
        # Check who answers, because another machine here may have the same IPv4 address. A refused connection means
        # another machine too, except with IPv6, where a node with chosen interfaces has no mailbox.
        endpoint = f"tcp://{TcpAddress(host, path.mailbox)}"
        if is_open:
            is_other = await has_other_owner(endpoint, node, _TIMEOUT)
        else:
            is_other = ":" not in host
        return 0 if is_other else path.mailbox

    # The mailbox is blocked. Any of the offered ports may be blocked too, or use UDP, so all are tried at once.
    attempts = {asyncio.ensure_future(_connect(host, port)): port for port in path.ports}
    try:
        while attempts:
            done, _ = await asyncio.wait(attempts, return_when=asyncio.FIRST_COMPLETED)
            first = done.pop()
            if first.result():
                return attempts[first]
            del attempts[first]
        return 0
    finally:
        for attempt in attempts:
            if not attempt.cancel():
                attempt.exception()  # Retrieve the exception of a finished attempt, or asyncio would log it.


async def _connect(host: str, port: int) -> bool | None:
    """Return whether a port accepts connections; None if nothing answers. Raises OSError without a free descriptor."""
    try:
        await check_port(host, port, _TIMEOUT)
    except ConnectionRefusedError:
        return False
    except OSError as error:
        if error.errno in OUT_OF_RESOURCES:
            raise
        return None
    return True
