"""A simulated world in which each process has a CPU of its own.

The real CPU time of a callback blocks its simulated process, and no other. So a thousand nodes behave as on a thousand
machines, and a socket's buffer overflows while its node is busy. Unlike those of the tests, these runs vary a little.
"""

import gc
from collections import defaultdict
from time import process_time
from typing import Any

from tests.simulation import Host, Interface, Packet, Process, World
from tests.simulation.world.loop import PROCESS, Loop, _SocketHandle
from tests.simulation.world.network import Network

_BEACON_PORT = 5670
_CALLBACK_TIME = 1e-9
"""Seconds that each callback adds to the clock of all processes, so that a loop which polls it makes progress."""
_COLLECTION_INTERVAL = 3.0
"""Seconds of CPU time between garbage collections, which no process pays for."""


class MeteredProcess(Process):
    """A process that counts its CPU time.

    Attributes:
        cpu_time: the seconds for which it has computed, including its simulated system calls.
        ready_sockets: those that may have become ready while it computed.
    """

    def __init__(self, host: Machine, name: str) -> None:
        super().__init__(host, name)
        self.cpu_time = 0.0
        self.ready_sockets: dict[Any, None] = {}

    def compute(self, seconds: float) -> None:
        """Block the process for the time that its machine needs for this much of the real CPU's time."""
        self.cpu_time += seconds * self.host.slowdown
        self.block(seconds * self.host.slowdown)

    def _continue(self, timers_first: bool = False) -> None:  # noqa: FBT001, FBT002
        # The base class polls all of the process's sockets, which may be thousands, after every callback.
        sockets = self.sockets
        self.sockets = self.ready_sockets
        try:
            super()._continue(timers_first)
        finally:
            self.sockets = sockets
        if self.is_running:
            self.ready_sockets = {}


class Machine(Host):
    """A host that counts its packets.

    Attributes:
        slowdown: how many times slower its CPU is than the real one.
        audience: in a crowd, the other members of the crowd that get its announcements; otherwise None.
    """

    def __init__(self, world: World, name: str) -> None:
        super().__init__(world, name)
        self.slowdown = 1.0
        self.audience: set[Interface] | None = None
        self.sent = 0
        self.received = 0

    def process(self, name: str | None = None) -> MeteredProcess:
        """Return a new process that runs nothing yet."""
        process = MeteredProcess(self, name or self.name)
        self.processes.append(process)
        return process

    def receive(self, packet: Packet, interface: Interface) -> None:
        """Count and handle a packet."""
        self.received += packet.sender is not self
        super().receive(packet, interface)

    def interfaces_changed(self) -> None:
        """Keep the cached routes of the other hosts, because interfaces only appear here."""
        self._by_address = {interface.address: interface for interface in self.interfaces}


class _Network(Network):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.subjects: set[Interface] = set()
        """The interfaces of the hosts that get the announcements of the whole crowd."""

    def send(self, host: Host, packet: Packet, *arguments: Any, **options: Any) -> float:
        if isinstance(host, Machine):
            host.sent += 1
        return super().send(host, packet, *arguments, **options)

    def _flood(self, packet: Packet, interface: Interface) -> float:
        # The switch copies a broadcast in a step of its own, so that the sender does not pay for that.
        left_at = self._leave(packet, interface, self._loop.now)
        if left_at is None:
            return self._loop.now
        self._loop.schedule(left_at, self._spread, left_at, packet, interface)
        return left_at

    def _spread(self, when: float, packet: Packet, interface: Interface) -> None:
        audience = interface.host.audience
        if audience is None or packet.destination[1] != _BEACON_PORT:
            super()._spread(when, packet, interface)
            return
        for other in (*audience, *self.subjects):
            is_wanted = not packet.is_multicast or other.is_forwarded(packet.destination[0])
            if other.link is interface.link and is_wanted:
                self._deliver(packet, other, self._cross(packet, other, when))


class _Loop(Loop):
    def _poll(self) -> None:
        for sock in self.changed.values():
            if not sock.process.is_running:
                sock.process.ready_sockets[sock] = None
        super()._poll()

    def _run_once(self) -> None:
        collect_at = process_time() + _COLLECTION_INTERVAL
        while True:
            self._advance()
            for process, seconds in self._run_ready().items():
                process.compute(seconds)
            if self._stopping:
                return
            if process_time() > collect_at:
                gc.collect(0)
                collect_at = process_time() + _COLLECTION_INTERVAL

    def _run_ready(self) -> dict[MeteredProcess, float]:
        """Run the callbacks that are ready, and return the CPU time that each process has used."""
        used: defaultdict[MeteredProcess, float] = defaultdict(float)
        for _ in range(len(self._ready)):
            handle = self._ready.popleft()
            if handle.is_cancelled:
                continue
            process = handle.context.get(PROCESS)
            if process is not None and not process.is_running:
                if type(handle) is not _SocketHandle:  # A socket that is still ready is reported again.
                    process.held.append(handle)
                continue
            self.now += _CALLBACK_TIME
            began = process_time()
            handle.context.run(handle.callback, *handle.arguments)
            if process is not None:
                used[process] += process_time() - began
        return used


class MeteredWorld(World):
    """A world of `Machine`s. An exception in any callback ends its run."""

    loop_class = _Loop
    network_class = _Network
    host_class = Machine
