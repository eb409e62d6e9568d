"""The receiver of RFC 3208 as a sans-I/O state machine, for any number of concurrent sources.

After `receive_datagram` or `handle_timer`, its owner must process `next_event`, send `datagrams_to_send`, and set a
timer to `next_timer`.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from covey.errors import PgmError

from . import constants as c
from .checksum import word_sum
from .events import (
    Delivered,
    Departure,
    Event,
    LostPackets,
    ReceiverStatistics,
    SourceId,
    SourceJoined,
    SourceLeft,
)
from .framing import Message
from .options import find_option
from .packet import Data, Nak, Packet, Poll, Spm, Spmr, decode_packet
from .plain import PLAIN, PLAIN_SIZE, PlainRun, scan_plain
from .settings import ReceiverSettings
from .source import PgmSource
from .timers import Timers
from .upstream import Upstream, UpstreamWriter

Key = tuple[str, bytes]
"""A source's first address and its session (GSI and port). All hosts that run libzmq use the same GSI."""
_MIN_PROVEN_PACKETS: Final = 16
"""After this many packets, a source is proven and cannot be evicted by new ones."""


class SourceTable:
    """The known sources. Proven ones stay until they time out; a new one may evict the oldest unproven one."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._unproven: dict[Key, PgmSource] = {}
        self._proven: dict[Key, PgmSource] = {}
        self._mobile: dict[bytes, Key] = {}
        """The keys of sources whose session identifier is unique, so that their address may change."""

    def __len__(self) -> int:
        return len(self._unproven) + len(self._proven)

    def all(self) -> list[PgmSource]:
        """Return every source."""
        return [*self._proven.values(), *self._unproven.values()]

    def of_session(self, tsi: bytes) -> list[PgmSource]:
        """Return the sources with this session identifier, one for each address."""
        known = (*self._proven.items(), *self._unproven.items())
        return [source for key, source in known if key[1] == tsi]

    def key_for(self, address: str, tsi: bytes) -> Key:
        """Return the key of a packet's source. A source that has moved keeps its first key."""
        return self._mobile.get(tsi) or (address, tsi)

    def allow_moving(self, key: Key) -> None:
        """Recognize a known source by its session identifier alone from now on."""
        self._mobile[key[1]] = key

    def find(self, key: Key) -> PgmSource | None:
        """Return the source with this key, or None."""
        source = self._proven.get(key)
        if source is not None:
            return source
        source = self._unproven.get(key)
        is_proven = source is not None and source.counts.packets >= _MIN_PROVEN_PACKETS
        if is_proven and len(self._proven) < self._limit:
            self._proven[key] = self._unproven.pop(key)
        return source

    def add(self, key: Key, source: PgmSource) -> tuple[Key, PgmSource] | None:
        """Add a source; return the one that it replaces, or None."""
        evicted: tuple[Key, PgmSource] | None = None
        if len(self._unproven) >= self._limit:
            oldest = next(iter(self._unproven))
            evicted = (oldest, self._unproven[oldest])
            self.remove(oldest)
        self._unproven[key] = source
        return evicted

    def remove(self, key: Key) -> None:
        """Remove a source."""
        self._proven.pop(key, None)
        self._unproven.pop(key, None)
        if self._mobile.get(key[1]) == key:
            del self._mobile[key[1]]


_SPM_TIMEOUT: Final = 1.0
_SPMR_INTERVAL: Final = 0.05
"""Seconds between SPM requests."""


class PendingSources:
    """Sources whose SPM has not arrived yet; if there are too many, the oldest are evicted.

    To get a source's history (OPT_JOIN), a receiver needs an SPM before it delivers any data, because older
    data cannot be delivered after newer data. So it requests one. If none arrives, because requests were lost
    or the source does not support them, it starts with the current data after a while.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._waiting: dict[Key, tuple[float, float]] = {}
        """For each source, the time of its first packet, and that of the next request."""

    def await_spm(self, key: Key, now: float) -> bool:
        """Wait for an unknown source's SPM, and return whether its data must still be ignored."""
        since, _ = self._waiting.setdefault(key, (now, now))
        if now - since < _SPM_TIMEOUT:
            if len(self._waiting) > self._limit:
                del self._waiting[next(iter(self._waiting))]
            return True
        del self._waiting[key]
        return False

    def take_request(self, key: Key, now: float) -> bool:
        """Whether to request the SPM now; if so, the caller must do it."""
        since, ask_at = self._waiting.get(key, (now, now))
        if now < ask_at:
            return False
        self._waiting[key] = (since, now + _SPMR_INTERVAL)
        return True

    def discard(self, key: Key) -> None:
        """Remove a source whose SPM has arrived."""
        self._waiting.pop(key, None)


_LOW_WATER_FRACTION: Final = 0.75
"""Fraction of the limit to shrink to once it is exceeded, so that the next few packets do not exceed it again."""


class MemoryLimit:
    """Caps the total memory of all sources. Above the cap, the largest consumers abandon their missing packets."""

    def __init__(self, limit: int) -> None:
        """Set the limit in bytes of packets, including parity."""
        self._limit = limit
        self._held: dict[PgmSource, int] = {}
        self.byte_count = 0
        """Bytes stored now."""
        self.shed = 0
        """Bytes released because of the limit: they were delivered, and the packets missing before them were lost."""

    def account(self, source: PgmSource) -> bool:
        """Update the memory usage of `source`; return whether the limit is exceeded."""
        held = source.held
        before = self._held.pop(source, 0)
        if held:
            self._held[source] = held
        self.byte_count += held - before
        return self.byte_count > self._limit

    def forget(self, source: PgmSource) -> None:
        """Remove `source`."""
        self.byte_count -= self._held.pop(source, 0)

    def reclaim(self, now: float) -> list[PgmSource]:
        """Make the sources that buffer the most abandon missing packets until there is room; return these sources."""
        target = int(self._limit * _LOW_WATER_FRACTION)
        shrunk: list[PgmSource] = []
        for source in sorted(self._held, key=self._held.__getitem__, reverse=True):
            if self.byte_count <= target:
                break
            before = self._held[source]
            source.shed(self.byte_count - target, now)
            self.account(source)
            self.shed += before - self._held.get(source, 0)
            shrunk.append(source)
        return shrunk


_TOMBSTONE_LIFETIME = 5.0
"""Seconds for which a departed source is remembered, so that a late packet does not add it again."""


class PgmReceiver:
    """Receives from all senders of one group and port."""

    def __init__(
        self,
        destination_port: int,
        group: bytes,
        settings: ReceiverSettings,
        random_bytes: Callable[[int], bytes],
    ) -> None:
        """Start with no sources. Packets for ports other than `destination_port` are ignored."""
        self._port = destination_port
        self._port_bytes = destination_port.to_bytes(2, "big")
        self.group = group
        """Packed address of the group of the next packets; requests to their sources must contain it."""
        self._settings = settings
        self._random_bytes = random_bytes
        self._node = int.from_bytes(random_bytes(4), "big")
        self._sources = SourceTable(settings.max_sources)
        self._pending_sources = PendingSources(settings.max_sources) if settings.join_history else None
        self._memory = MemoryLimit(settings.total_octets)
        self._timers: Timers[Key] = Timers()
        self._events: deque[Event] = deque()
        self._outbox: list[Upstream] = []
        self._left: dict[Key, float] = {}
        self._dirty: dict[Key, PgmSource] = {}
        """Sources that may have new messages, events or packets to send."""
        self._recent: tuple[str, bytes, bytes, PgmSource, Key] | None = None
        """Address, first bytes and GSI of the last run of original data, with its source and key."""
        self._now = 0.0
        self._datagrams = 0
        self._malformed = 0
        self._ignored = 0

    # --- input ---------------------------------------------------------------------------------------------

    def receive_datagram(self, data: bytes, source: str, now: float, segment: int = 0) -> None:
        """Handle received data from a numeric address; malformed packets and those for others are counted and dropped.

        `data` is one packet, or several of `segment` bytes each (the last may be shorter).
        """
        position = 0
        size = len(data)
        step = segment or max(size, 1)
        self._now = now
        self._datagrams += -(-size // step) or 1
        if not size:
            self._malformed += 1
        if size <= step and self._receive_next(data, source, now):
            return
        while position < size:
            found = scan_plain(data, position, step)
            if found is not None:
                run, position = found
                self._receive_run(run, source, now)
                continue
            stop = min(position + step, size)
            try:
                self._receive_packet(decode_packet(data[position:stop]), source, now)
            except PgmError:
                self._malformed += 1
            position = stop

    def _receive_next(self, data: bytes, address: str, now: float) -> bool:
        """Fast path for the most common case: the next in-order packet from the most recent source."""
        recent = self._recent
        if recent is None or len(data) < PLAIN_SIZE:
            return False
        head, checksum, gsi, size, sequence, trail, offset = PLAIN.unpack_from(data)
        known, known_head, known_gsi, source, key = recent
        if head != known_head or gsi != known_gsi or address != known:
            return False
        if sequence != (source.window.lead + 1) & c.SEQUENCE_MASK or source.departure is not None:
            return False
        if size != len(data) - c.DATA_OVERHEAD or not checksum or word_sum(data):
            return False
        if not source.handle_next(data, offset, trail, now):
            return False
        self._dirty[key] = source
        return True

    def _receive_run(self, run: PlainRun, address: str, now: float) -> None:
        head = run.head
        if head[2:4] != self._port_bytes:
            self._ignored += len(run.sequences)
            return
        key = self._sources.key_for(address, run.gsi + head[:2])
        source = self._sources.find(key)
        if source is None and not run.is_repair:
            source = self._admit_by_data(key, run.sequences[0], now)
        if source is None:
            self._ignored += len(run.sequences)
            return
        if source.departure is not None and not self._try_revive(key, source, run.sequences[-1]):
            self._ignored += len(run.sequences)
            return
        source.handle_run(run, now)
        if not run.is_repair:
            self._recent = (address, head, run.gsi, source, key)
        self._dirty[key] = source

    def _receive_packet(self, packet: Packet, address: str, now: float) -> None:
        header = packet.header
        body = packet.body
        is_upstream = header.type in c.UPSTREAM_TYPES
        data_port = header.source_port if is_upstream else header.destination_port
        if data_port != self._port:
            self._ignored += 1
            return
        if is_upstream:
            self._on_peer_request(packet, header.tsi, now)
            return
        key = self._sources.key_for(address, header.tsi)
        source = self._sources.find(key) or self._admit_by_packet(key, packet, now)
        if source is None:
            self._ignored += 1
            return
        if source.departure is Departure.FIN and isinstance(body, Spm):
            source.confirm_end()
            self._outbox += source.drain_outbox()
        if source.departure is not None:
            is_revived = (
                isinstance(body, Data) and not header.flags and self._try_revive(key, source, body.sequence)
            )
            if not is_revived:
                self._ignored += 1
                return
        source.heard_at = now
        if isinstance(body, Spm) and find_option(body.options, c.OPT_FLOW):
            self._sources.allow_moving(key)  # Only covey sends this option, and its GSIs are random.
        self._dispatch(source, packet, now)
        self._dirty[key] = source

    def _try_revive(self, key: Key, source: PgmSource, sequence: int) -> bool:
        """Revive a source that sent FIN if this sequence number shows that it is active, and return whether it is."""
        if not source.revives(sequence):
            return False
        if self._left.pop(key, None) is not None:
            self._events.append(SourceJoined(source.id))
        return True

    def _dispatch(self, source: PgmSource, packet: Packet, now: float) -> None:
        header = packet.header
        body = packet.body
        if isinstance(body, Data):
            source.on_data(header, body, now)
        elif isinstance(body, Spm):
            source.counts.meter.add(0, now)
            source.on_spm(body, now)
        elif isinstance(body, Nak) and header.type == c.NCF:
            source.on_confirmation(header, body, now)
        elif isinstance(body, Poll):
            source.on_poll(body, self._node, now)

    def _on_peer_request(self, packet: Packet, tsi: bytes, now: float) -> None:
        """Handle another receiver's multicast request, which suppresses ours."""
        body = packet.body
        for source in self._sources.of_session(tsi):
            if isinstance(body, Spmr):
                source.on_spmr()
            elif isinstance(body, Nak) and packet.header.type == c.NAK:
                source.on_confirmation(packet.header, body, now)

    def _admit_by_packet(self, key: Key, packet: Packet, now: float) -> PgmSource | None:
        """Admit a source, but never by a repair: that is for another receiver, and this one may have had it before."""
        body = packet.body
        if isinstance(body, Data) and packet.header.type == c.ODATA and not packet.header.flags:
            return self._admit_by_data(key, body.sequence, now)
        if isinstance(body, Spm):
            if find_option(body.options, c.OPT_FIN) or find_option(body.options, c.OPT_RST):
                return None  # The source is ending its session.
            source = self._admit(key, (body.lead + 1) & c.SEQUENCE_MASK, now)
            if self._pending_sources is not None:
                self._pending_sources.discard(key)
                source.join_at(body)
            return source
        return None

    def _admit_by_data(self, key: Key, first: int, now: float) -> PgmSource | None:
        pending_sources = self._pending_sources
        if pending_sources is None or not pending_sources.await_spm(key, now):
            return self._admit(key, first, now)
        if pending_sources.take_request(key, now):
            self._outbox += self._writer(key).spmr()
        return None

    def _writer(self, key: Key) -> UpstreamWriter:
        return UpstreamWriter(_identity(key), self._port, self.group, self._settings.flow_packets)

    def _admit(self, key: Key, first: int, now: float) -> PgmSource:
        identity = _identity(key)
        source = PgmSource(identity, first, self._settings, self._writer(key), self._random_bytes, now)
        evicted = self._sources.add(key, source)
        if evicted is not None:
            evicted_key, evicted_source = evicted
            self._memory.forget(evicted_source)
            self._timers.cancel(evicted_key)
            self._dirty.pop(evicted_key, None)
            self._recent = None
            if self._left.pop(evicted_key, None) is None:
                self._events.append(SourceLeft(evicted_source.id, Departure.EVICTED))
        self._events.append(SourceJoined(identity))
        return source

    # --- output --------------------------------------------------------------------------------------------

    def _process_changes(self) -> None:
        """Collect the sources' events and the packets that they send."""
        dirty = self._dirty
        self._dirty = {}
        for key, source in dirty.items():
            self._process_source(key, source, self._now)

    def _process_source(self, key: Key, source: PgmSource, now: float) -> None:
        if self._memory.account(source):
            for consumer in self._memory.reclaim(now):
                self._collect_events(consumer)
        self._collect_events(source)
        self._outbox += source.drain_outbox()
        if source.departure is None:
            self._timers.set(key, source.next_timer())
        elif key not in self._left:
            self._left[key] = now
            self._events.append(SourceLeft(source.id, source.departure))
            self._timers.set(key, now + _TOMBSTONE_LIFETIME)

    def _collect_events(self, source: PgmSource) -> None:
        """Collect a source's messages and losses as events."""
        window = source.window
        messages = window.pop_messages()
        if window.losses:
            messages = self._report_losses(source, messages)
        if messages:
            events = self._events
            last = events[-1] if events else None
            if type(last) is Delivered and last.source is source.id:
                last.messages += messages
            else:
                events.append(Delivered(source.id, messages))

    def _report_losses(self, source: PgmSource, messages: list[Message]) -> list[Message]:
        done = 0
        for first, count, position in source.window.losses:
            if position > done:
                self._events.append(Delivered(source.id, messages[done:position]))
                done = position
            self._events.append(LostPackets(source.id, first & c.SEQUENCE_MASK, count))
        source.window.losses = []
        return messages[done:]

    def next_event(self) -> Event | None:
        """Return the next event, or None."""
        if self._dirty:
            self._process_changes()
        return self._events.popleft() if self._events else None

    def datagrams_to_send(self) -> Sequence[Upstream]:
        """Remove and return the packets to send."""
        self._process_changes()
        outbox = self._outbox
        if outbox:
            self._outbox = []
        return outbox

    # --- time ----------------------------------------------------------------------------------------------

    def next_timer(self) -> float | None:
        """Return the time at which to call `handle_timer`, or None."""
        self._process_changes()
        return self._timers.next()

    def handle_timer(self, now: float, lag: float = 0.0) -> None:
        """Run the timers that are due at `now`; `lag` is as in `LossDetector.handle_timer`."""
        self._now = now
        self._process_changes()
        for key in list(self._timers.due(now)):
            source = self._sources.find(key)
            if source is None:
                continue
            if key in self._left:
                del self._left[key]
                self._memory.forget(source)
                self._sources.remove(key)
                continue
            source.handle_timer(now, lag)
            self._process_source(key, source, now)

    def keep_alive(self) -> None:
        """Tell sources that this receiver still exists. The owner calls it regularly while it does not read."""
        for source in self._sources.all():
            if source.departure is None:
                source.keep_alive()
                self._outbox += source.drain_outbox()

    def close(self) -> None:
        """Tell sources not to wait for our reports; the owner must still send `datagrams_to_send` once."""
        self._process_changes()
        # A source whose stream has ended may not know yet that this receiver has got all of it.
        for source in self._sources.all():
            source.leave()
            self._outbox += source.drain_outbox()

    def statistics(self) -> ReceiverStatistics:
        """Return a snapshot of the counters."""
        sources = tuple(source.statistics() for source in self._sources.all())
        memory = self._memory
        return ReceiverStatistics(
            self._datagrams, self._malformed, self._ignored, sources, memory.byte_count, memory.shed
        )


def _identity(key: Key) -> SourceId:
    address, tsi = key
    return SourceId(address, tsi[:6], int.from_bytes(tsi[6:], "big"))
