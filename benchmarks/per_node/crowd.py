"""Makes the cost of simulating N nodes linear: most of them form a *crowd*, whose members do not meet each other.

The measured nodes, or *subjects*, are unmodified and meet everybody. Crowd nodes are real nodes too, but are given the
size of the mesh, so that a subject gets the answers, censuses, announcements and pings that a whole mesh would send. A
crowd is never busy with its own meetings, so it cannot show a cold start.
"""

from bisect import bisect_left, insort
from collections.abc import Callable
from typing import Any
from uuid import UUID

from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.census import CensusExchange, fingerprint
from covey.discovery.announce.wire import Census
from covey.discovery.gossip import wire as gossip
from covey.discovery.gossip.source import GossipSource
from covey.errors import CoveyError
from covey.mesh.members.for_topics import MembersForTopics
from covey.mesh.peers.member_queries import MemberQueries
from covey.mesh.peers.ping_schedule import PingSchedule
from covey.mesh.peers.ring import Ring
from tests.simulation.world.loop import PROCESS

from .machines import Machine

_NEIGHBOURS_PER_SIDE = 2
_NEWEST = 3
"""The newest members, which every census names."""


class Crowd:
    """All running nodes. `install` changes covey's classes for the rest of the process's life."""

    def __init__(self) -> None:
        self.members: dict[int, int] = {}
        """The fingerprints of the nodes that a census lists, by `UUID.int`, oldest first."""
        self._ring: list[int] = []
        self._machines: dict[int, Machine] = {}
        self._by_address: dict[str, Machine] = {}
        self._by_tuple: dict[bytes, Machine] = {}

    def add(self, uuid: UUID, machine: Machine, *, is_listed: bool) -> None:
        """Add a node. A command is not listed, because the members do not know it before it asks them."""
        insort(self._ring, uuid.int)
        self._machines[uuid.int] = machine
        self._by_address[machine.address] = machine
        if is_listed:
            self.members[uuid.int] = fingerprint(uuid)

    def remove(self, uuid: UUID) -> None:
        """Remove a node that has left or died."""
        self._ring.remove(uuid.int)
        self.members.pop(uuid.int, None)

    def introduce(self, uuid: UUID) -> None:
        """Let a crowd node meet its neighbours on the ring, so that they can report its death."""
        machine = self._machines[uuid.int]
        for step in range(-_NEIGHBOURS_PER_SIDE - 1, _NEIGHBOURS_PER_SIDE + 2):
            other = self._machines[self._on_ring(uuid, step)]
            if other is not machine and machine.audience is not None and other.audience is not None:
                machine.audience.add(other.interface)
                other.audience.add(machine.interface)

    def _on_ring(self, uuid: UUID, step: int) -> int:
        return self._ring[(bisect_left(self._ring, uuid.int) + step) % len(self._ring)]

    def install(self) -> None:
        """Make crowd nodes behave as if they had met each other."""
        _replace(Announcer, "met", self._count)
        _replace(Announcer, "heard", self._count)
        _replace(MembersForTopics, "is_mesh_large", lambda *_: True)
        _replace(MemberQueries, "ask", lambda *_: None)
        _replace(CensusExchange, "handle_census", lambda *_, **__: None)
        _replace(CensusExchange, "census_for", self._census_for)
        _replace(PingSchedule, "_slow_round", self._slow_round)
        _replace(Ring, "around", self._around)
        _replace(GossipSource, "_publish", self._publish)
        _replace(GossipSource, "_send", self._send_tuple, applies=lambda: True)

    def _count(self, original: Callable[..., int], announcer: Announcer) -> int:
        return max(original(announcer), len(self.members) - 1)

    def _census_for(
        self, original: Callable[..., Any], exchange: Any, asker: UUID, place: Any, limit: int, now: float
    ) -> Census | None:
        """Let each member name other nodes, as after a start of all, and then the newest few."""
        if original(exchange, asker, place, limit, now) is None:
            return None
        own = exchange._listener.table.own.int
        others = self.members.copy()
        others.pop(own, None)
        others.pop(asker.int, None)
        marks = list(others.values())
        if len(marks) <= limit:
            return Census(len(marks), tuple(marks))
        start = own % len(marks)
        named = (marks[start:] + marks)[: limit - _NEWEST] + marks[-_NEWEST:]
        return Census(len(marks), tuple(named))

    def _slow_round(
        self, original: Callable[..., float], schedule: Any, record: Any, interval: float
    ) -> float:
        return max(original(schedule, record, interval), interval * len(self.members))

    def _around(self, original: Callable[..., list[Any]], ring: Ring, uuid: UUID) -> list[Any]:
        """Monitor only the peers that would be neighbours if this node knew the whole crowd."""
        if uuid != ring._own or uuid.int not in self.members:
            return original(ring, uuid)
        near = {self._on_ring(uuid, step) for step in range(-_NEIGHBOURS_PER_SIDE, _NEIGHBOURS_PER_SIDE + 1)}
        return [record for record in ring.members if record.uuid.int in near]

    def _publish(self, _original: Callable[..., None], source: GossipSource, node: Any, host: str) -> None:
        key, value = source._codec.encode(node, host)
        self._by_tuple[key.encode()] = self._machines[node.uuid.int]
        source._core.publish(key, value, source._now(), 60.0)

    def _send_tuple(
        self, original: Callable[..., None], source: GossipSource, to: bytes | int, frame: bytes
    ) -> None:
        """Keep the seed from telling the crowd about itself."""
        is_for_client = isinstance(to, bytes) and source._router is not None
        if is_for_client and frame[2] == gossip.PUBLISH:
            owner = self._by_tuple.get(frame[5 : 5 + frame[4]])
            if owner is not None and owner.audience is not None:
                try:
                    address = source._router.peer_address(to).removeprefix("tcp://").rpartition(":")[0]
                except CoveyError:
                    return  # The client is gone.
                audience = self._by_address[address].audience
                if audience is not None and owner.interface not in audience:
                    return
        original(source, to, frame)


def _runs_in_crowd() -> bool:
    process = PROCESS.get()
    return process is not None and process.host.audience is not None


def _replace(
    owner: type, name: str, replacement: Callable[..., Any], applies: Callable[[], bool] = _runs_in_crowd
) -> None:
    """Replace a method or a property for crowd nodes. The replacement gets the original as its first argument."""
    attribute = vars(owner)[name]
    is_property = isinstance(attribute, property)
    original = attribute.fget if is_property else attribute

    def method(*arguments: Any, **options: Any) -> Any:
        if applies():
            return replacement(original, *arguments, **options)
        return original(*arguments, **options)

    setattr(owner, name, property(method) if is_property else method)
