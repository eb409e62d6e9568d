"""The wills of a broker's clients, which other members publish if the broker dies."""

from collections.abc import Callable, Iterator
from uuid import UUID

from covey.util.bounded import BoundedTable

from ...protocol.messages import Batch
from ...sessions.accounting import MAX_SESSIONS
from ...sessions.session import session_tag
from ..mesh import MeshLink
from .statements import LastWill


class ClientWills:
    """Registers wills with the mesh and the other brokers, and knows where clients are connected.

    Args:
        mesh: takes the wills as last words.
        broadcast: tells the other brokers.
    """

    def __init__(self, mesh: MeshLink, broadcast: Callable[[LastWill], None]) -> None:
        self._mesh = mesh
        self._broadcast = broadcast
        self._wills: dict[str, dict[Batch, None]] = {}
        """The wills of all clients by topic. The mesh has room for one on each topic, and gets the newest."""
        self._locations: BoundedTable[str, tuple[UUID, float]] = BoundedTable(MAX_SESSIONS)
        """For each session tag, the broker that the client last connected to, and the Unix time."""

    def add(self, will: Batch) -> None:
        """Register a will with the other members. `will.expires` is in seconds from publication."""
        self._wills.setdefault(will.topic, {})[will] = None
        self._register(will.topic)

    def remove(self, will: Batch) -> None:
        """Withdraw a will."""
        wills = self._wills[will.topic]
        was_newest = next(reversed(wills)) is will
        del wills[will]
        if not wills:
            del self._wills[will.topic]
        if was_newest:
            self._register(will.topic)

    def renew(self, topic: str) -> None:
        """Register the will on a topic again, if there is one."""
        if topic in self._wills:
            self._register(topic)

    def _register(self, topic: str) -> None:
        will = next(reversed(self._wills.get(topic, {})), None)
        timeless = None
        if will is not None:
            # A will's `expires` counts from its publication, but the mesh's properties would take it for a deadline.
            timeless = will.copy()
            timeless.expires = 0.0
        self._mesh.set_last_words(topic, timeless)
        to_retain = will if will is not None and will.retain else None
        self._broadcast(LastWill.of(topic, to_retain))

    def statements(self) -> Iterator[LastWill]:
        """Yield what a broker that has just met this one must learn of its wills."""
        for wills in self._wills.values():
            newest = next(reversed(wills))
            # Subscribers get wills from the mesh, as last words, so brokers need only those that they must retain.
            if newest.retain:
                yield LastWill.of(newest.topic, newest)

    # -- where clients are, which decides whether their wills still count

    def note_location(self, key: str, broker: UUID, at: float) -> None:
        """Record that a client connected to a broker at a Unix time, unless a later connection is known."""
        tag = session_tag(key)
        _, since = self.location_of(tag)
        if at >= since:
            self._locations[tag] = broker, at

    def location_of(self, tag: str) -> tuple[UUID | None, float]:
        """Return the broker that the client with this session tag last connected to, and the Unix time."""
        return self._locations.get(tag, (None, 0.0))

    def has_moved_from(self, tag: str, broker: UUID) -> bool:
        """Whether the client with this session tag has connected elsewhere since it was at a broker."""
        location, _ = self.location_of(tag)
        return location not in (None, broker)
