"""The simulated network: hosts, their datagrams and timers, TCP probes, and faults."""

from collections import Counter
from collections.abc import Callable, Sequence
from math import inf
from random import Random
from typing import NamedTuple, Protocol
from uuid import UUID

from covey.discovery.beacon.routes import Mode
from covey.discovery.sighting import Place
from covey.mesh.peers.actions import Evidence

from .schedule import Schedule

PORT = 49152
RECEIVE_BUFFER = 1300
"""Capacity of the kernel's receive buffer in datagrams: 1 MiB with its overhead."""
_READ_RATE = 25_000.0
"""Datagrams that a node can read per second."""
_HEADER_SIZE = 42
"""Bytes of Ethernet, IPv4 and UDP headers per datagram."""
_MIN_LATENCY = 0.000_05
_MAX_LATENCY = 0.001
_PROBE_ATTEMPTS = 5
"""Connection attempts per probe, spread over its timeout."""
_KEEPALIVE_TIMEOUT = 5.0
"""Seconds until keep-alive on an open probe connection detects that its host has vanished."""


class Packets(NamedTuple):
    """Datagrams that a node sends."""

    broadcast: Sequence[tuple[Mode, bytes]] = ()
    """Broadcast and multicast datagrams."""
    unicast: Sequence[tuple[Place, bytes]] = ()


class Process(Protocol):
    """The interface of a process on a simulated host."""

    def receive(self, datagram: bytes, place: Place, now: float, mode: Mode) -> None:
        """Handle a datagram."""

    def handle_timeout(self, now: float) -> None:
        """Handle expired timers."""

    def next_timeout(self) -> float:
        """Return when `handle_timeout` is due."""

    def packets_to_send(self, now: float) -> Packets:
        """Return the queued datagrams, and clear the queue."""


class Host:
    """A machine with one node. Times are simulated seconds."""

    process: Process
    died_at = inf
    """When its process was killed or left."""
    is_plugged_in = True
    resumes_at = 0.0
    """When its process resumes, if it is frozen."""
    timer = inf
    overrun = 0
    """Datagrams that were dropped because its receive buffer was full."""
    queue_length = 0.0
    read_at = 0.0
    last_arrival = 0.0

    def __init__(self, uuid: UUID, place: Place, side: int, *, is_full: bool) -> None:
        self.uuid = uuid
        self.place = place
        self.side = side
        """Its side of a partition, 0 or 1."""
        self.is_full = is_full
        """Whether its node is fully simulated."""
        self.unread: list[tuple[bytes, Place, Mode]] = []
        """Datagrams that arrived while it was frozen."""
        self.held: list[Callable[[Evidence], None]] = []
        """The callbacks of probes whose connections wait in its listen backlog."""

    @property
    def is_alive(self) -> bool:
        """Whether its process has neither been killed nor left."""
        return self.died_at == inf


class Network:
    """One link, or a routed network without broadcasts.

    Attributes:
        loss: the fraction of packets that each receiver loses.
        latency: seconds that are added to each packet's trip.
        backlog: how many connections the kernel accepts for a frozen process.
        blocked: the (sender, receiver) pairs between which nothing passes in that direction.
        on_broadcast: called with each broadcast and its sender, before it is delivered.
        broadcasts: the broadcast and multicast datagrams in each second; `broadcast_bytes` is their size.
        unicasts: the unicast datagrams from fully simulated nodes in each second; `sent` includes their broadcasts.
    """

    def __init__(self, random: Random, *, is_routed: bool) -> None:
        self.schedule = Schedule()
        self.random = random
        self.is_routed = is_routed
        self.is_partitioned = False
        self.loss = 0.0
        self.latency = 0.0
        self.backlog = 4096
        self.blocked: set[tuple[Host, Host]] = set()
        self.on_broadcast: Callable[[Host, bytes], None] = lambda _sender, _datagram: None
        self.hosts: dict[UUID, Host] = {}
        self.living: dict[Host, None] = {}
        self.full: dict[Host, None] = {}
        """The living hosts whose nodes are fully simulated."""
        self.broadcasts: Counter[int] = Counter()
        self.broadcast_bytes: Counter[int] = Counter()
        self.unicasts: Counter[int] = Counter()
        self.sent: Counter[int] = Counter()
        self._by_address: dict[str, Host] = {}

    def add_host(self, uuid: UUID, side: int, *, is_full: bool) -> Host:
        """Create a host; it receives nothing before `boot`."""
        number = len(self.hosts) + 1
        address = f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}"
        place = Place(address, PORT, "", 0) if self.is_routed else Place(address, PORT, "eth0", 2)
        host = Host(uuid, place, side, is_full=is_full)
        self.hosts[uuid] = host
        self._by_address[address] = host
        return host

    def boot(self, host: Host) -> None:
        """Connect a host whose process is about to start."""
        self.living[host] = None
        if host.is_full:
            self.full[host] = None

    def reaches(self, sender: Host, receiver: Host) -> bool:
        """Whether packets pass from one host to another, apart from random loss."""
        is_across_partition = self.is_partitioned and sender.side != receiver.side
        if is_across_partition or (sender, receiver) in self.blocked:
            return False
        return sender.is_plugged_in and receiver.is_plugged_in

    def is_running(self, host: Host) -> bool:
        """Whether a host's process is alive and not frozen."""
        return host.is_alive and host.resumes_at <= self.schedule.now

    def delivers(self, sender: Host, receiver: Host) -> bool:
        """Decide whether one packet arrives."""
        if not self.reaches(sender, receiver):
            return False
        return not self.loss or self.random.random() >= self.loss

    def trip_time(self) -> float:
        """Return a random one-way delay for a packet, in seconds."""
        return self.latency + self.random.uniform(_MIN_LATENCY, _MAX_LATENCY)

    # -- datagrams and timers

    def flush(self, host: Host) -> None:
        """Send what a host's process has queued, and set its timer."""
        schedule = self.schedule
        packets = host.process.packets_to_send(schedule.now)
        second = int(schedule.now)
        if packets.broadcast or packets.unicast:
            # A host's datagrams stay in order, as they usually do in a real network.
            host.last_arrival = max(host.last_arrival, schedule.now + self.trip_time())
        arrival = host.last_arrival
        for mode, datagram in packets.broadcast:
            self.broadcasts[second] += 1
            self.broadcast_bytes[second] += len(datagram) + _HEADER_SIZE
            schedule.at(arrival, self._broadcast, host, datagram, mode)
        # `Mode` has no member for unicast. Real sockets, too, report it as BROADCAST over IPv4.
        for place, datagram in packets.unicast:
            schedule.at(arrival, self._deliver, host, self._by_address[place.host], datagram, Mode.BROADCAST)
        if host.is_full:
            self.unicasts[second] += len(packets.unicast)
            self.sent[second] += len(packets.unicast) + len(packets.broadcast)
        if (due := host.process.next_timeout()) < host.timer and host.is_alive:
            host.timer = due
            schedule.at(due, self._expire, host, due)

    def _expire(self, host: Host, due: float) -> None:
        if host.timer == due:
            host.timer = inf
            if self.is_running(host):
                host.process.handle_timeout(self.schedule.now)
                self.flush(host)

    def _broadcast(self, sender: Host, datagram: bytes, mode: Mode) -> None:
        self.on_broadcast(sender, datagram)
        receivers = self.living if sender.is_full else self.full
        for host in list(receivers):
            if host is not sender:
                self._deliver(sender, host, datagram, mode)

    def _deliver(self, sender: Host, host: Host, datagram: bytes, mode: Mode) -> None:
        if not host.is_alive or not self.delivers(sender, host):
            return
        now = self.schedule.now
        queued = max(0.0, host.queue_length - (now - host.read_at) * _READ_RATE)
        if queued + len(host.unread) >= RECEIVE_BUFFER:
            host.overrun += 1
        elif host.resumes_at > now:
            host.unread.append((datagram, sender.place, mode))
        else:
            host.queue_length = queued + 1
            host.read_at = now
            host.process.receive(datagram, sender.place, now, mode)
            self.flush(host)

    # -- TCP probes

    def probe(self, prober: Host, target: Host, timeout: float, report: Callable[[Evidence], None]) -> None:
        """Probe a host's port. A frozen process yields ACCEPTS first, and a final result later."""
        self._attempt(prober, target, timeout, report, _PROBE_ATTEMPTS)

    def _attempt(
        self, prober: Host, target: Host, timeout: float, report: Callable[[Evidence], None], left: int
    ) -> None:
        round_trip = 2 * self.trip_time()
        step = timeout / _PROBE_ATTEMPTS
        is_answered = self.delivers(prober, target) and self.delivers(target, prober)
        is_in_time = round_trip <= left * step
        has_room = len(target.held) < self.backlog
        connects = is_answered and is_in_time and has_room
        if not left:
            report(Evidence.SILENT)
        elif not connects:
            self.schedule.after(step, self._attempt, prober, target, timeout, report, left - 1)
        elif target.is_alive and not self.is_running(target):
            target.held.append(report)
            self.schedule.after(round_trip, report, Evidence.ACCEPTS)
        else:
            self.schedule.after(round_trip, report, Evidence.GREETS if target.is_alive else Evidence.REFUSED)

    def _release(self, host: Host, found: Evidence, delay: float) -> None:
        held = host.held
        host.held = []
        for report in held:
            self.schedule.after(delay, report, found)

    # -- faults

    def kill(self, host: Host, *, vanish: bool = False) -> None:
        """End a host's process; with `vanish`, its machine stops answering too."""
        host.died_at = self.schedule.now
        host.is_plugged_in = not vanish
        del self.living[host]
        self.full.pop(host, None)
        if vanish:
            self._release(host, Evidence.SILENT, _KEEPALIVE_TIMEOUT)
        else:
            self._release(host, Evidence.REFUSED, self.trip_time())

    def freeze(self, host: Host, seconds: float) -> None:
        """Stop a host's process for a while; its kernel keeps running."""
        host.resumes_at = self.schedule.now + seconds
        self.schedule.at(host.resumes_at, self._resume, host)

    def _resume(self, host: Host) -> None:
        if self.is_running(host):
            unread = host.unread
            host.unread = []
            for datagram, place, mode in unread:
                host.process.receive(datagram, place, self.schedule.now, mode)
            self._release(host, Evidence.GREETS, self.trip_time())
            self.flush(host)
