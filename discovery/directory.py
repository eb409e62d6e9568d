"""The directory: one record for each reported node, merged from all backends and interfaces.

It does no I/O: it receives sightings and returns changes. Sightings can be forged, so a flood of them can displace
records, except those of nodes that the owner marked with `node_connected`.
"""

import enum
from collections import OrderedDict
from collections.abc import Iterable, Mapping
from uuid import UUID

from msgspec.structs import replace

from covey.util.values import Value

from .sighting import Sighting

_MAX_ENDPOINTS = 8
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
    endpoints: tuple[EndpointRecord, ...]
    """The node's endpoints, most recently reported last."""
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
    """Empty until the owner has connected to the node."""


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
        self._by_endpoint: dict[str, UUID] = {}
        """The node that was last seen at each endpoint."""
        self._by_name: dict[str, set[UUID]] = {}
        """The connected nodes with each name."""

    def __len__(self) -> int:
        return len(self._connected) + len(self._others)

    def get(self, uuid: UUID) -> NodeRecord | None:
        """Return a node's record, or None if it is unknown."""
        return self._connected.get(uuid) or self._others.get(uuid)

    def records(self) -> list[NodeRecord]:
        """Return all records, those of connected nodes first."""
        return [*self._connected.values(), *self._others.values()]

    def receive_sighting(self, sighting: Sighting, now: float) -> list[Change]:
        """Handle a sighting; return the changes."""
        endpoint = sighting.endpoint
        record = self.get(sighting.uuid)
        if endpoint is None:
            if record is not None and record.is_connected:
                return []  # The failure detector decides when a connected node is gone, not the backends.
            return self.node_departed(sighting.uuid)
        if record is None:
            return self._add(sighting, endpoint, now)
        if record.public_key is not None and sighting.public_key not in (None, record.public_key):
            return [Change(ChangeKind.CONFLICT, record)]
        updated = self._merged(record, sighting, endpoint, now)
        if record.is_connected:
            self._connected[record.uuid] = updated
        else:
            self._others[record.uuid] = updated
            self._others.move_to_end(record.uuid)
        is_known = any(known.endpoint == endpoint for known in record.endpoints)
        if is_known and (record.public_key, record.headers) == (updated.public_key, updated.headers):
            return []
        return [*self._index_endpoint(sighting.uuid, endpoint), Change(ChangeKind.MOVED, updated)]

    def node_connected(self, uuid: UUID, name: str = "") -> list[Change]:
        """Mark a node as connected, with its name; unknown nodes are ignored."""
        if (record := self._others.pop(uuid, None)) is None:
            return []
        record = replace(record, is_connected=True, name=name)
        self._connected[uuid] = record
        self._by_name.setdefault(name, set()).add(uuid)
        return [Change(ChangeKind.NAMESAKE, record)] if self.has_namesake(uuid) else []

    def has_namesake(self, uuid: UUID) -> bool:
        """Whether another connected node has the name of this connected one, but a different key.

        Several programs of one member have the same name and key.
        """
        record = self._connected.get(uuid)
        if record is None or not record.name:
            return False
        others = (self._connected[other] for other in self._by_name[record.name] if other != uuid)
        return any(one.public_key is None or one.public_key != record.public_key for one in others)

    def node_disconnected(self, uuid: UUID, now: float) -> None:
        """Mark a node as no longer connected; the record stays for `timeout`."""
        if (record := self._pop_connected(uuid)) is not None:
            is_long = sum(map(len, record.headers.values())) > _MAX_KEPT_HEADERS
            headers = {} if is_long else record.headers
            self._others[uuid] = replace(record, is_connected=False, last_seen=now, headers=headers)

    def node_departed(self, uuid: UUID) -> list[Change]:
        """Remove a node that left."""
        record = self._pop_connected(uuid) or self._others.pop(uuid, None)
        if record is None:
            return []
        self._unindex(record.uuid, record.endpoints)
        return [Change(ChangeKind.DEPARTED, record)]

    def handle_timeout(self, now: float) -> list[Change]:
        """Remove nodes that have been silent for too long."""
        changes: list[Change] = []
        while (due := self.next_timeout()) is not None and now > due:
            changes.append(self._evict_oldest())
        return changes

    def next_timeout(self) -> float | None:
        """Return when to call `handle_timeout`, in monotonic seconds; None if no record can expire."""
        if not self._others:
            return None
        oldest = next(iter(self._others.values()))
        return oldest.last_seen + self._timeout

    def _pop_connected(self, uuid: UUID) -> NodeRecord | None:
        record = self._connected.pop(uuid, None)
        if record is not None:
            self._by_name[record.name].remove(uuid)
            if not self._by_name[record.name]:
                del self._by_name[record.name]
        return record

    def _evict_oldest(self) -> Change:
        _, record = self._others.popitem(last=False)
        self._unindex(record.uuid, record.endpoints)
        return Change(ChangeKind.FORGOTTEN, record)

    def _add(self, sighting: Sighting, endpoint: str, now: float) -> list[Change]:
        is_full = len(self) >= self._limit
        if is_full and not self._others:
            return []
        changes = [self._evict_oldest()] if is_full else []
        empty = NodeRecord(sighting.uuid, (), None, None, {}, (), now, now, is_connected=False)
        record = self._merged(empty, sighting, endpoint, now)
        self._others[sighting.uuid] = record
        return [*changes, *self._index_endpoint(sighting.uuid, endpoint), Change(ChangeKind.APPEARED, record)]

    def _merged(self, record: NodeRecord, sighting: Sighting, endpoint: str, now: float) -> NodeRecord:
        others = (known for known in record.endpoints if known.endpoint != endpoint)
        endpoints = (*others, EndpointRecord(endpoint, sighting.via, sighting.interface, now))
        self._unindex(record.uuid, endpoints[:-_MAX_ENDPOINTS])
        return replace(
            record,
            endpoints=endpoints[-_MAX_ENDPOINTS:],
            public_key=record.public_key or sighting.public_key,
            claimed_key=record.claimed_key or sighting.claimed_key,
            headers=dict(sighting.headers) or record.headers,
            via=record.via if sighting.via in record.via else (*record.via, sighting.via),
            last_seen=now,
        )

    def _index_endpoint(self, uuid: UUID, endpoint: str) -> list[Change]:
        """Record which node uses an endpoint now; remove an unconnected node that had no other endpoint."""
        previous = self._others.get(self._by_endpoint.get(endpoint, uuid))
        self._by_endpoint[endpoint] = uuid
        if previous is None or previous.uuid == uuid:
            return []
        remaining = tuple(known for known in previous.endpoints if known.endpoint != endpoint)
        previous = replace(previous, endpoints=remaining)
        self._others[previous.uuid] = previous
        if remaining:
            return []
        del self._others[previous.uuid]
        return [Change(ChangeKind.SUPERSEDED, previous)]

    def _unindex(self, uuid: UUID, endpoints: Iterable[EndpointRecord]) -> None:
        for entry in endpoints:
            if self._by_endpoint.get(entry.endpoint) == uuid:
                del self._by_endpoint[entry.endpoint]
