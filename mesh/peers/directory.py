"""The directory of all discovered nodes, and reconnection to lost peers.

Beacons repeat, so they rediscover a lost peer by themselves. Gossip, seeds and etcd report a node only once.
If such a node is lost without a goodbye, covey retries with exponential backoff for as long as it stays in
the directory.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import get_args
from uuid import UUID

from covey.discovery.directory import Change, ChangeKind, Directory, NodeRecord
from covey.discovery.sighting import Sighting
from covey.timers import EarliestTimer
from covey.unexpected import contained
from covey.values import Value

from ..events import Entered, Event, Exited
from ..headers import HEADER_MESH
from ..peer import ExitReason, ExpulsionReason, Liveness, Peer
from ..streams import DropQueue
from .retry_schedule import RetrySchedule

_log = logging.getLogger(__name__)
_REPEATING = frozenset({"beacon", "tipc"})
"""Backends that report a node repeatedly."""
_REDUNDANT = frozenset({"hello", "mdns"})
"""Sources that add nothing to a repeating backend: the node's own HELLO, and mDNS on the same link."""
_FINAL_REASONS = frozenset[ExitReason]({"goodbye", "withdrawn", "replaced", *get_args(ExpulsionReason)})
"""Exit reasons after which covey does not try to reconnect."""
_MAX_CHANGES = 10_000
"""Maximum changes queued per reader; beyond that, the oldest are dropped."""
_MIN_SWEEP = 1.0
"""Minimum seconds between sweeps for long-silent nodes."""


class ChangeStream(DropQueue[Change]):
    """An async iterator over one reader's changes. It ends when the node stops."""

    def __init__(self) -> None:
        super().__init__(_MAX_CHANGES, _MAX_CHANGES)

    @property
    def missed(self) -> int:
        """Number of changes that were dropped because this reader was too slow."""
        return self.dropped


class Known(Value):
    """A node in the directory; returned by `Node.directory`."""

    uuid: UUID
    name: str
    """Chosen by the node; empty if unknown."""
    mesh: str | None
    """The name of its mesh; None if unknown."""
    endpoints: tuple[str, ...]
    """Its possible endpoints, the best first."""
    headers: Mapping[str, str]
    via: tuple[str, ...]
    """The discovery backends that reported it, in order; "hello" if it connected to this node."""
    first_seen: float
    last_seen: float
    """Unix time."""
    liveness: Liveness | None
    """None if it is not a peer now."""
    public_key: bytes | None
    """Its authenticated CURVE key in a protected mesh."""


class PeerDirectory:
    """Maintains a node's directory from sightings and peer events.

    Args:
        meet: called with a sighting of a lost node, to try to reach it again.
        first_retry: seconds until the first retry.
        retry_all: seconds within which all lost nodes are retried once one returns, because the network may
            have recovered.
        namesake_after: seconds before a duplicate name is reported. A restarted node shares its name with its
            previous process until that is declared dead.
    """

    def __init__(
        self,
        meet: Callable[[Sighting], None],
        *,
        first_retry: float = 2.0,
        retry_all: float = 2.0,
        namesake_after: float = 4.0,
    ) -> None:
        self._namesake_after = namesake_after
        self.directory = Directory()
        self._meet = meet
        self._readers: list[ChangeStream] = []
        self._retries = RetrySchedule(first_retry, retry_all)
        self._retry_timer = EarliestTimer(self._retry)
        self._namesakes: dict[UUID, asyncio.TimerHandle] = {}
        self._loop = asyncio.get_running_loop()
        self._sweep: asyncio.TimerHandle | None = None

    def changes(self) -> ChangeStream:
        """Return the changes from now on."""
        self._readers.append(reader := ChangeStream())
        return reader

    def _emit(self, change: Change) -> None:
        for reader in self._readers:
            reader.put(change, 1)

    def sighted(self, sighting: Sighting, now: float) -> None:
        """Handle a sighting from a discovery backend."""
        changes = self.directory.receive_sighting(sighting, now)
        # For a connected peer, the failure detector decides when it is gone, not the backends.
        self._report(
            [
                change
                for change in changes
                if change.kind is not ChangeKind.DEPARTED or not change.record.is_connected
            ]
        )
        if self._sweep is None:
            self._schedule_sweep(now)

    def handle_event(self, event: Event, now: float) -> None:
        """Handle an event of a peer."""
        if isinstance(event, Entered):
            peer = event.peer
            self._retries.returned(peer.uuid, now)
            self._retry_timer.set(self._retries.next_timeout())
            hello = Sighting(peer.uuid, "hello", peer.endpoint, peer.public_key, headers=peer.headers)
            self.sighted(hello, now)
            self._report(self.directory.node_connected(peer.uuid, peer.name))
        elif isinstance(event, Exited):
            self._exited(event.peer, event.reason, now)

    def close(self) -> None:
        """Stop all attempts, and end the streams of changes."""
        for reader in self._readers:
            reader.end()
        for handle in self._namesakes.values():
            handle.cancel()
        self._namesakes.clear()
        self._retries.clear()
        self._retry_timer.cancel()
        if self._sweep is not None:
            self._sweep.cancel()

    def _exited(self, peer: Peer, reason: ExitReason, now: float) -> None:
        if reason in _FINAL_REASONS:
            self._report(self.directory.node_departed(peer.uuid))
            return
        self.directory.node_disconnected(peer.uuid, now)
        record = self.directory.get(peer.uuid)
        if reason != "restarted" and record is not None and not _repeats(record):
            self._retries.add(peer.uuid, now)
            self._retry_timer.set(self._retries.next_timeout())

    def _retry(self) -> None:
        for uuid in self._retries.pop_due(self._loop.time()):
            record = self.directory.get(uuid)
            if record is None or record.is_connected:
                self._retries.cancel(uuid)
                continue
            _log.debug("trying %s again", uuid)
            with contained("the retry of a lost peer"):
                for sighting in _sightings(record):
                    self._meet(sighting)
        self._retry_timer.set(self._retries.next_timeout())

    def _schedule_sweep(self, now: float) -> None:
        due = self.directory.next_timeout()
        self._sweep = (
            None if due is None else self._loop.call_at(max(due, now + _MIN_SWEEP), self._sweep_silent)
        )

    def _sweep_silent(self) -> None:
        now = self._loop.time()
        with contained("nodes that have been silent for long"):
            self._report(self.directory.handle_timeout(now))
        self._schedule_sweep(now)

    def _report(self, changes: list[Change]) -> None:
        for change in changes:
            if change.kind is ChangeKind.DEPARTED:
                self._retries.cancel(change.record.uuid)
            elif change.kind is ChangeKind.CONFLICT:
                _log.warning("two nodes claim the uuid %s; the second one is ignored", change.record.uuid)
            elif change.kind is ChangeKind.NAMESAKE:
                self._schedule_namesake(change.record.uuid)
                continue
            self._emit(change)

    def _schedule_namesake(self, uuid: UUID) -> None:
        if uuid not in self._namesakes:
            self._namesakes[uuid] = self._loop.call_later(self._namesake_after, self._report_namesake, uuid)

    def _report_namesake(self, uuid: UUID) -> None:
        del self._namesakes[uuid]
        record = self.directory.get(uuid)
        if record is not None and self.directory.has_namesake(uuid):
            _log.warning("more than one node has the name %r", record.name)
            self._emit(Change(ChangeKind.NAMESAKE, record))


def _repeats(record: NodeRecord) -> bool:
    """Whether a backend will report this node again when it returns."""
    via = _REPEATING.intersection(record.via)
    return bool(via) and via.union(_REDUNDANT).issuperset(record.via)


def _sightings(record: NodeRecord) -> list[Sighting]:
    """Return a sighting for each known endpoint of a node, newest first."""
    return [
        Sighting(record.uuid, place.via, place.endpoint, record.public_key)
        for place in reversed(record.endpoints)
    ]


def known(
    record: NodeRecord,
    peer: Peer | None,
    rank: Callable[[Sequence[str]], list[str]],
    wall_offset: float,
) -> Known:
    """Return the public form of a directory record, with the peer's current data if it is a peer."""
    headers = peer.headers if peer is not None else record.headers
    return Known(
        uuid=record.uuid,
        name=peer.name if peer is not None else record.name,
        mesh=headers.get(HEADER_MESH),
        endpoints=tuple(rank([place.endpoint for place in reversed(record.endpoints)])),
        headers=headers,
        via=record.via,
        first_seen=record.first_seen + wall_offset,
        last_seen=max(record.last_seen + wall_offset, peer.last_seen if peer is not None else 0.0),
        liveness=peer.liveness if peer is not None else None,
        public_key=record.public_key,
    )
