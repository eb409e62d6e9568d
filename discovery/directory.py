"""The directory: one record for each reported node, merged from all backends and interfaces.

It does no I/O: it receives sightings and returns changes. Sightings can be forged, so a flood of them can displace
records, except those of nodes that the owner marked with `node_connected`.
"""

from __future__ import annotations

import enum
from collections import OrderedDict
from collections.abc import Mapping
from uuid import UUID

from msgspec.structs import replace

from covey.values import Value

from .sighting import Sighting

_ENDPOINTS_PER_NODE = 8
"""Maximum number of endpoints stored per node; the least recently reported one is evicted."""
_MAX_KEPT_HEADERS = 4096
"""Maximum length of the headers kept after a node disconnects; longer ones are dropped."""


class ChangeKind(enum.Enum):
    """What happened to a record."""

    APPEARED = "appeared"
    """The first report of this node."""
    MOVED = "moved"
    """A new endpoint, key or header of a known node."""
    DEPARTED = "departed"
    """The node said goodbye; its record is removed unless the owner is connected to it."""
    FORGOTTEN = "forgotten"
    """The record was evicted, or the node was silent for too long."""
    SUPERSEDED = "superseded"
    """Another node now uses its only endpoint: the program there was restarted."""
    CONFLICT = "conflict"
    """A report proved another key for the same uuid, and was ignored."""
    NAMESAKE = "namesake"
    """Another connected node has the same name; both records stay."""


class EndpointRecord(Value):
    """One endpoint of a node."""

    endpoint: str
    via: str
    """The backend of the last report."""
    interface: str | None
    seen: float
    """Time of the last report, in monotonic seconds."""


class NodeRecord(Value):
    """The record of one node."""

    uuid: UUID
    whereabouts: tuple[EndpointRecord, ...]
    """Newest endpoint last."""
    public_key: bytes | None
    """The first proven key; later ones do not replace it."""
    claimed_key: bytes | None
    headers: Mapping[str, str]
    via: tuple[str, ...]
    """All backends that reported it, in order of their first report."""
    first_seen: float
    last_seen: float
    """Monotonic seconds."""
    is_connected: bool
    name: str = ""
    """Set when the owner has connected; empty before."""


class Change(Value):
    """One change, with the record after it (or before it, for departures)."""

    kind: ChangeKind
    record: NodeRecord


class Directory:
    """The records of all nodes that one node has found.

    Args:
        limit: maximum number of records; the least recently seen unconnected node is evicted.
        timeout: seconds of silence after which the record of an unconnected node is removed.
    """

    def __init__(self, limit: int = 20_000, timeout: float = 300.0) -> None:
        self._limit = limit
        self._timeout = timeout
        self._connected: dict[UUID, NodeRecord] = {}
        self._others: OrderedDict[UUID, NodeRecord] = OrderedDict()
        self._holders: dict[str, UUID] = {}
        """The node that was last seen at each endpoint."""
        self._named: dict[str, set[UUID]] = {}
        """Connected nodes by name."""
        self.refused = 0
        """The number of unknown nodes that were ignored because of the limit."""

    def __len__(self) -> int:
        return len(self._connected) + len(self._others)

    def __contains__(self, uuid: object) -> bool:
        return uuid in self._connected or uuid in self._others

    def get(self, uuid: UUID) -> NodeRecord | None:
        """Return the record of a node."""
        return self._connected.get(uuid) or self._others.get(uuid)

    def records(self) -> list[NodeRecord]:
        """Return all records."""
        return [*self._connected.values(), *self._others.values()]

    def receive_sighting(self, sighting: Sighting, now: float) -> list[Change]:
        """Handle a sighting; return the changes."""
        endpoint = sighting.endpoint
        if endpoint is None:
            record = self._connected.get(sighting.uuid)  # the owner decides about connected nodes
            return (
                self.node_departed(sighting.uuid) if record is None else [Change(ChangeKind.DEPARTED, record)]
            )
        record = self.get(sighting.uuid)
        if record is None:
            return self._appear(sighting, endpoint, now)
        if record.public_key is not None and sighting.public_key not in (None, record.public_key):
            return [Change(ChangeKind.CONFLICT, record)]
        fresh = self._merged(record, sighting, endpoint, now)
        if record.is_connected:
            self._connected[record.uuid] = fresh
        else:
            self._others[record.uuid] = fresh
            self._others.move_to_end(record.uuid)
        is_there = any(one.endpoint == endpoint for one in record.whereabouts)
        if is_there and (record.public_key, record.headers) == (fresh.public_key, fresh.headers):
            return []
        return [*self._settle(sighting.uuid, endpoint), Change(ChangeKind.MOVED, fresh)]

    def node_connected(self, uuid: UUID, name: str = "") -> list[Change]:
        """Mark a node as connected, with its name; unknown nodes are ignored."""
        record = self._others.pop(uuid, None)
        if record is None:
            return []
        self._connected[uuid] = record = replace(record, is_connected=True, name=name)
        if not name:
            return []
        bearers = self._named.setdefault(name, set())
        bearers.add(uuid)
        return [Change(ChangeKind.NAMESAKE, record)] if len(bearers) > 1 else []

    def has_namesake(self, uuid: UUID) -> bool:
        """Whether another connected node has the name of this connected one, but a different key.

        Several programs of one member have the same name and key.
        """
        record = self._connected.get(uuid)
        if record is None:
            return False
        others = [self._connected[one] for one in self._named.get(record.name, ()) if one != uuid]
        return any(one.public_key is None or one.public_key != record.public_key for one in others)

    def node_disconnected(self, uuid: UUID, now: float) -> None:
        """Mark a node as no longer connected; the record stays for `timeout`."""
        record = self._connected.pop(uuid, None)
        if record is not None:
            self._unindex_name(record)
            is_long = sum(map(len, record.headers.values())) > _MAX_KEPT_HEADERS
            headers = {} if is_long else record.headers
            self._others[uuid] = replace(record, is_connected=False, last_seen=now, headers=headers)

    def node_departed(self, uuid: UUID) -> list[Change]:
        """Remove a node that left."""
        record = self._connected.pop(uuid, None) or self._others.pop(uuid, None)
        if record is None:
            return []
        self._unindex_name(record)
        self._release(record)
        return [Change(ChangeKind.DEPARTED, record)]

    def handle_timeout(self, now: float) -> list[Change]:
        """Remove nodes that have been silent for too long."""
        changes: list[Change] = []
        while (due := self.next_timeout()) is not None and now > due:
            changes.append(self._forget_oldest())
        return changes

    def next_timeout(self) -> float | None:
        """Return when to call `handle_timeout`, in monotonic seconds; None for never."""
        return next(iter(self._others.values())).last_seen + self._timeout if self._others else None

    def _forget_oldest(self) -> Change:
        _, record = self._others.popitem(last=False)
        self._release(record)
        return Change(ChangeKind.FORGOTTEN, record)

    def _appear(self, sighting: Sighting, endpoint: str, now: float) -> list[Change]:
        """Create a record; evict another if the directory is full."""
        changes: list[Change] = []
        if len(self) >= self._limit:
            if not self._others:
                self.refused += 1
                return []
            changes.append(self._forget_oldest())
        empty = NodeRecord(sighting.uuid, (), None, None, {}, (), now, now, is_connected=False)
        self._others[sighting.uuid] = record = self._merged(empty, sighting, endpoint, now)
        return [*changes, *self._settle(sighting.uuid, endpoint), Change(ChangeKind.APPEARED, record)]

    def _merged(self, record: NodeRecord, sighting: Sighting, endpoint: str, now: float) -> NodeRecord:
        """Return the record, updated from a sighting."""
        others = (one for one in record.whereabouts if one.endpoint != endpoint)
        places = (*others, EndpointRecord(endpoint, sighting.via, sighting.interface, now))
        if len(places) > _ENDPOINTS_PER_NODE:
            self._vacate(record.uuid, places[0].endpoint)
        return replace(
            record,
            whereabouts=places[-_ENDPOINTS_PER_NODE:],
            public_key=record.public_key or sighting.public_key,
            claimed_key=record.claimed_key or sighting.claimed_key,
            headers=dict(sighting.headers) or record.headers,
            via=record.via if sighting.via in record.via else (*record.via, sighting.via),
            last_seen=now,
        )

    def _settle(self, uuid: UUID, endpoint: str) -> list[Change]:
        """Record which node uses an endpoint now; remove an unconnected node that had no other endpoint."""
        previous = self._others.get(self._holders.get(endpoint, uuid))
        self._holders[endpoint] = uuid
        if previous is None or previous.uuid == uuid:
            return []
        left = tuple(one for one in previous.whereabouts if one.endpoint != endpoint)
        self._others[previous.uuid] = previous = replace(previous, whereabouts=left)
        if left:
            return []
        del self._others[previous.uuid]
        return [Change(ChangeKind.SUPERSEDED, previous)]

    def _unindex_name(self, record: NodeRecord) -> None:
        """Remove a node from the index of connected nodes by name."""
        bearers = self._named.get(record.name)
        if bearers is not None:
            bearers.discard(record.uuid)
            if not bearers:
                del self._named[record.name]

    def _release(self, record: NodeRecord) -> None:
        """Remove a node from the index of endpoints."""
        for place in record.whereabouts:
            self._vacate(record.uuid, place.endpoint)

    def _vacate(self, uuid: UUID, endpoint: str) -> None:
        if self._holders.get(endpoint) == uuid:
            del self._holders[endpoint]
