"""The running nodes of one program, and what each believes about the others."""

import os
import re
import selectors
import signal
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from math import inf

from tests.lan import Host

from .programs import Covey, Process, Serf

_EVENT = re.compile(r"EventMember(Join|Leave|Failed|Update): (\S+)")


@dataclass(eq=False)
class Member:
    """One node."""

    name: str
    host: Host
    process: Process
    peers: set[str] = field(default_factory=set)
    updated: set[str] = field(default_factory=set)
    """The peers whose new tag it has seen."""
    side: int = 0
    """Members on different sides cannot reach each other."""
    partial_line: bytes = b""


class Cluster:
    """Starts and stops nodes, and reads their events.

    Args:
        sample: the host whose node is measured for memory.
        timeout: seconds after which `wait_until` gives up.

    Attributes:
        members: the nodes that should be running.
        false_failures: each report of a member's departure by a member that can reach it.
        errors: the nodes' unexpected output and exits.
    """

    def __init__(self, program: Covey | Serf, sample: Host, timeout: float) -> None:
        self.program = program
        self.sample = sample
        self.members: dict[str, Member] = {}
        self.false_failures: list[str] = []
        self.errors: list[str] = []
        self._timeout = timeout
        self._selector = selectors.DefaultSelector()
        self._started = 0

    def start(self, hosts: Iterable[Host]) -> None:
        """Start a node on each host."""
        for host in hosts:
            self._started += 1
            name = f"{host.name}-{self._started}"
            process = self.program.start(name, host, is_sample=host is self.sample)
            self.members[name] = member = Member(name, host, process)
            self._selector.register(process.output, selectors.EVENT_READ, member)
            self._read_events(0.0)

    def stop(self, members: Sequence[Member], number: signal.Signals) -> None:
        """Send a signal that ends these nodes."""
        for member in members:
            del self.members[member.name]
            member.process.send_signal(number)

    def close(self) -> None:
        """Kill all nodes."""
        processes = [key.data.process for key in self._selector.get_map().values()]
        for process in processes:
            process.send_signal(signal.SIGKILL)
        for process in processes:
            self._reap(process)
        self._selector.close()

    def has_converged(self) -> bool:
        """Whether every member lists exactly the members on its side."""
        sides: dict[int, set[str]] = {}
        for member in self.members.values():
            sides.setdefault(member.side, set()).add(member.name)
        return all(one.peers ^ sides[one.side] == {one.name} for one in self.members.values())

    def have_stopped_nodes_exited(self) -> bool:
        """Whether the processes of all stopped nodes have ended."""
        return len(self._selector.get_map()) == len(self.members)

    def wait_until(self, condition: Callable[[], bool], timeout: float | None = None) -> float:
        """Read events until a condition holds; return the monotonic time then, or infinity after the timeout."""
        deadline = time.monotonic() + (self._timeout if timeout is None else timeout)
        while not condition():
            if (remaining := deadline - time.monotonic()) <= 0:
                return inf
            time.sleep(0.01)  # Reading in batches leaves the CPU to the nodes.
            self._read_events(remaining)
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        """Read events for a while."""
        self.wait_until(lambda: False, seconds)

    def _read_events(self, timeout: float) -> None:
        for key, _ in self._selector.select(timeout):
            member = key.data
            data = os.read(key.fd, 1 << 16)
            *lines, member.partial_line = (member.partial_line + data).split(b"\n")
            for line in lines:
                self._handle_line(member, line.decode(errors="replace"))
            if not data:
                self._reap(member.process)
                if self.members.pop(member.name, None):
                    self.errors.append(f"{member.name} exited unexpectedly")

    def _handle_line(self, member: Member, line: str) -> None:
        if (event := _EVENT.search(line)) is None:
            if isinstance(self.program, Covey):
                self.errors.append(f"{member.name}: {line}")
            return
        kind, name = event.groups()
        if kind == "Update":
            member.updated.add(name)
        elif kind == "Join":
            member.peers |= {name} - {member.name}
        else:
            member.peers.discard(name)
            peer = self.members.get(name)
            if member.name in self.members and peer is not None and peer.side == member.side:
                self.false_failures.append(f"{member.name}: {line.strip()}")

    def _reap(self, process: Process) -> None:
        self._selector.unregister(process.output)
        os.close(process.output)
        os.waitpid(process.pid, 0)
