"""Turns tuples into sightings, and reports a node again for as long as it is missing and its tuple is refreshed."""

import base64
from collections.abc import Callable, Container
from typing import NamedTuple
from uuid import UUID

from covey.util.bounded import MAX_NODES, BoundedTable, NodeTable
from covey.util.unexpected import contained

from ..medium import SightingSink
from ..record import Discard, Record
from ..sighting import Sighting
from .wire import GossipCodec


class _Report(NamedTuple):
    """An accepted value, and its sighting."""

    value: str
    sighting: Sighting
    seal: int | None


class SightingReporter:
    """Reports the nodes that tuples describe.

    Args:
        own: this node, which is never reported.
        via: the backend's name in sightings.
        limit: the maximum number of tuples that are remembered.
        watch_time: seconds for which a missing node's tuple is watched without a refresh.
        is_missing: returns whether a node has not been reached, and so should be reported again.
        on_foreign: called for each new tuple of another mesh or secret.
    """

    def __init__(
        self,
        own: UUID,
        codec: GossipCodec,
        sink: SightingSink,
        *,
        via: str,
        limit: int,
        watch_time: float,
        is_missing: Callable[[UUID], bool],
        on_foreign: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_foreign = on_foreign
        self._is_missing = is_missing
        self._own = own
        self._codec = codec
        self._sink = sink
        self._via = via
        self._watch_time = watch_time
        self._contained = contained("a gossip tuple")
        self._seals: BoundedTable[int, None] = BoundedTable(4 * limit)
        """Hashes of the sealed records that were reported. Their sequences cannot be compared, because each node that
        publishes a member uses its own."""
        self._reports: NodeTable[str, _Report] = NodeTable(
            limit, lambda _key, report: self._may_be_running(report.sighting.uuid), on_release=self._unseal
        )
        """The last accepted value of each key."""
        self._keys: NodeTable[UUID, str] = NodeTable(limit, lambda uuid, _key: self._may_be_running(uuid))
        """The reported nodes, with the key of their latest tuple."""
        self._watched: BoundedTable[UUID, float] = BoundedTable(limit)
        """Nodes that may be missing, and when to stop watching each."""
        self._left: BoundedTable[UUID, None] = BoundedTable(MAX_NODES)
        """Nodes that have said goodbye since they were last reported."""

    def _may_be_running(self, uuid: UUID) -> bool:
        return uuid in self._watched or not self._is_missing(uuid)

    def _unseal(self, report: _Report) -> None:
        """Accept a released value again, because its node may return from a long partition.

        Repeating it had the same effect while it was remembered. The values that it has replaced remain replays.
        """
        if report.seal is not None:
            self._seals.pop(report.seal, None)

    def key_of(self, uuid: UUID) -> str | None:
        """Return the key of a reported node's latest tuple."""
        return self._keys.get(uuid)

    def has_reported(self, key: str, value: str) -> bool:
        """Return whether this is the last accepted value of a key."""
        return key in self._reports and self._reports[key].value == value

    def start_over(self) -> None:
        """Forget the tuples of a former secret, or each refresh would report a node that has not followed."""
        self._reports.clear()

    def handle_goodbye(self, uuid: UUID) -> None:
        """Report a node again only if its tuple is refreshed or replaced."""
        self._left[uuid] = None

    def handle_tuple(self, key: str, value: str | None, now: float) -> None:
        """Report a new tuple. One without a value, or one that had only expired, counts as a refresh."""
        if value is None or self.has_reported(key, value):
            self.handle_refresh(key, now)
            return
        with self._contained:
            record = self._codec.decode(key, value)
            if record is Discard.FOREIGN:
                self._on_foreign()
            elif isinstance(record, Record) and record.uuid != self._own and self._accept(key, value, record):
                self._report(key, value, record, now)

    def handle_refresh(self, key: str, now: float) -> None:
        """Report a known tuple again if its node is missing."""
        if key not in self._reports:
            return
        sighting = self._reports[key].sighting
        if self._is_missing(sighting.uuid):
            self._left.pop(sighting.uuid, None)
            self.watch(sighting.uuid, now)
            with self._contained:
                self._sink(sighting)

    def report_missing(self, live_keys: Container[str], now: float) -> None:
        """Report all missing nodes whose tuples have not expired, except those that said goodbye."""
        for key, report in list(self._reports.items()):
            if key in live_keys and report.sighting.uuid not in self._left:
                self.handle_refresh(key, now)

    def watch(self, uuid: UUID, now: float) -> None:
        """Watch the tuples of a node while it is missing."""
        if uuid in self._keys:
            self._watched[uuid] = now + self._watch_time

    def watched_keys(self, now: float, also: Container[UUID] = ()) -> list[str]:
        """Return the keys whose refreshes are needed: those of missing nodes, and of the nodes in `also`."""
        for uuid, deadline in list(self._watched.items()):
            if deadline <= now or not self._is_missing(uuid):
                del self._watched[uuid]
        if not self._watched and not also:
            return []
        nodes = ((key, report.sighting.uuid) for key, report in self._reports.items())
        return [key for key, uuid in nodes if uuid in self._watched or uuid in also]

    def _accept(self, key: str, value: str, record: Record) -> bool:
        """Return whether a tuple is neither a duplicate nor a replay, and remember its seal."""
        if record.sequence is None:
            # An open tuple's key is the UUID, so a second key is another spelling of it.
            return self._keys.get(record.uuid, key) == key
        seal = _seal_of(value)
        is_new = seal not in self._seals
        if is_new:
            self._seals[seal] = None
        return is_new

    def _report(self, key: str, value: str, record: Record, now: float) -> None:
        is_sealed = record.sequence is not None
        sighting = Sighting(
            record.uuid,
            self._via,
            record.endpoint,
            public_key=record.public_key if is_sealed else None,
            claimed_key=None if is_sealed else record.public_key,
        )
        self._keys[record.uuid] = key
        self._left.pop(record.uuid, None)
        self._reports[key] = _Report(value, sighting, _seal_of(value) if is_sealed else None)
        self.watch(record.uuid, now)
        self._sink(sighting)


def _seal_of(value: str) -> int:
    return hash(base64.b64decode(value.partition("|")[0]))
