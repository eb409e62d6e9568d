"""Gossip cores that are connected without I/O, on a simulated clock."""

from collections import Counter, defaultdict, deque
from collections.abc import Iterable
from random import Random

from covey.discovery.gossip.core import GossipCore

TTL = 60.0


class Network:
    """Nodes are numbered; each publishes one tuple, whose key is its number."""

    def __init__(self) -> None:
        self.now = 0.0
        self.cores: dict[int, GossipCore] = {}
        self.traffic: Counter[int] = Counter()
        """Bytes that each node has sent and received."""
        self.reported: defaultdict[int, list[str]] = defaultdict(list)
        """The new and refreshed keys at each node."""
        self._count = 0

    def add(self, *hubs: int, sends_interest: bool = True) -> int:
        node, self._count = self._count, self._count + 1
        self.cores[node] = GossipCore()
        self.cores[node].publish(str(node), "tcp://10.0.0.1:49152", self.now, TTL)
        for hub in hubs:
            self.connect(node, hub, sends_interest=sends_interest)
        return node

    def connect(self, node: int, hub: int, *, sends_interest: bool = True) -> None:
        self.cores[node].remote_connected(hub, self.now, hub.to_bytes(16), accepts_interest=sends_interest)
        self.deliver(node)

    def kill(self, node: int) -> None:
        del self.cores[node]
        for core in self.cores.values():
            core.clients.remove(node.to_bytes(4))
            core.remote_removed(node)

    def run(self, seconds: int) -> None:
        for _ in range(seconds):
            self.now += 1.0
            for node, core in self.cores.items():
                if core.next_timeout() <= self.now:
                    core.handle_timeout(self.now)
                self.deliver(node)

    def deliver(self, first: int) -> None:
        """Pass on the frames of a node, and all frames that they cause."""
        busy = {first}
        while busy:
            core = self.cores[node := busy.pop()]
            self.reported[node] += [key for key, _ in iter(core.next_news, None)]
            for recipient, frame in core.frames_to_send():
                busy.add(self._pass_on(node, recipient, frame))

    def interleave(self, chance: Random, interval: float = 0.001) -> None:
        """Pass on one frame of a random connection per interval, and fail if the frames never end."""
        queues: defaultdict[tuple[int, bytes | int], deque[bytes]] = defaultdict(deque)
        for _ in range(2000):
            for node, core in self.cores.items():
                for recipient, frame in core.frames_to_send():
                    queues[node, recipient].append(frame)
            if not (busy := [ends for ends, queue in queues.items() if queue]):
                return
            self.now += interval
            ends = chance.choice(busy)
            self._pass_on(*ends, queues[ends].popleft())
        raise AssertionError("frames keep circulating")

    def _pass_on(self, node: int, recipient: bytes | int, frame: bytes) -> int:
        if isinstance(recipient, int):
            self.cores[to := recipient].client_message(node.to_bytes(4), frame, self.now)
        else:
            self.cores[to := int.from_bytes(recipient)].remote_message(node, frame, self.now)
        self.traffic[node] += len(frame)
        self.traffic[to] += len(frame)
        return to

    def found_through(self, hub: int) -> set[int]:
        """Return the nodes that a newcomer learns of immediately."""
        newcomer = self.add(hub)
        self.kill(newcomer)
        return set(map(int, self.reported[newcomer]))


def seed_traffic_at_rest(seeds: int, members: Iterable[Iterable[int]]) -> float:
    """Return the bytes per second of the busiest seed. Each member is given as the numbers of its seeds."""
    network = Network()
    for hubs in [()] * seeds + list(members):
        network.add(*hubs)
    network.run(61)
    network.traffic.clear()
    network.run(20)
    return max(network.traffic[seed] for seed in range(seeds)) / 20
