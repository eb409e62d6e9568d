"""Answers a sender's NAKs by looking up or computing repair packets (RFC 3208 section 5.2).

Each packet is sent once for any number of requests. A packet that is requested repeatedly is sent less and less often,
so that forged requests can make a sender repeat its window only a few times.

With a fixed rate, repairs have a token bucket of that rate, because all receivers pay for them. One that is behind a
slow port requests more than that, so the requesters take turns.
"""

from collections import deque
from collections.abc import Sequence
from itertools import zip_longest
from math import inf
from typing import Final

from msgspec import Struct

from covey.util.rate_limits import TokenBucket

from . import constants as c
from .fair_queue import FairQueue
from .options import ParityGroup
from .packet import Data, PacketHeader, encode_packet, unwrap
from .parity import encode_parity, max_parity_packets
from .settings import SenderIdentity, SenderSettings
from .transmit_window import TransmitWindow, as_repair

_MAX_PENDING: Final = 65_536
_MAX_GROUPS: Final = 4096
_GROWTH: Final = 1.5
"""Multiplier for the pause after each repeated repair of a packet. Receivers extend their timeouts at the same rate."""
_LINGER_MAX: Final = 1.0
_HISTORY_LIFETIME: Final = 2.0
"""Seconds after which the earlier repairs of a packet no longer count; longer than `_LINGER_MAX`."""
_PARITY_BATCH: Final = 8
"""Number of parity packets computed at a time. For a large group, each takes a sizable part of a millisecond."""
_MAX_COST_FACTOR: Final = 4.0
"""A repeated repair costs up to this many times its size, because a port that keeps dropping it gains little from more.

A higher cost would delay the other requesters' turns.
"""
_BURST_TIME: Final = 0.05
"""The rate limit allows a burst of this many seconds, so that the loss of a burst of data is repaired at once."""


class RepairQueue:
    """The requested sequences, each requester's oldest first.

    After a repair, a sequence is not repaired again for `linger` seconds, a pause that grows with each repair.
    """

    def __init__(self, linger: float) -> None:
        self._linger = linger
        self._pending = FairQueue(_MAX_PENDING)
        self._recent: dict[int, tuple[float, float]] = {}
        """For each sequence, the time of its last repair and the pause after it; oldest first."""

    def __len__(self) -> int:
        return len(self._pending)

    def request(self, sequence: int, now: float, requester: str = "") -> bool:
        """Queue `sequence`; return False if it was just sent, the request is a repeat, or the queue is full."""
        recent = self._recent.get(sequence)
        if recent is not None:
            repaired_at, pause = recent
            if repaired_at + pause > now:
                return False
        return self._pending.add(sequence, requester)

    def next_turn(self) -> int | None:
        """Return the next sequence to repair, or None."""
        return self._pending.next_turn()

    def repaired(self, sequence: int, now: float) -> float:
        """Remove `sequence`, which was sent or cannot be sent; return its cost factor, which grows like its pause."""
        self._pending.remove(sequence)
        recent = self._recent
        before = recent.pop(sequence, None)
        linger = self._linger
        if before is not None:
            repaired_at, pause = before
            if repaired_at + _HISTORY_LIFETIME > now:
                linger = min(pause * _GROWTH, _LINGER_MAX)
        recent[sequence] = (now, linger)
        while (oldest := next(iter(recent))) != sequence:
            repaired_at, _ = recent[oldest]
            has_expired = repaired_at + _HISTORY_LIFETIME <= now
            if not has_expired and len(recent) <= _MAX_PENDING:
                break
            del recent[oldest]
        return min(linger / self._linger, _MAX_COST_FACTOR)


class _RequestedGroup(Struct):
    sent: int
    """Parity packets sent so far."""
    wanted: int
    """Parity packets sent so far and queued."""
    limit: int
    """Parity packets that may be sent before a pause of `linger`, which begins at `opened_at`."""
    linger: float
    opened_at: float
    sent_last: int = 0
    """Parity packets in the last burst, sent at `sent_at`."""
    sent_at: float = -1.0


class ParityQueue:
    """The requested parity packets by group. Each packet sent has a new index, until the indices are exhausted.

    If a requester reports how many packets it has (`seen`), it gets only the additional ones that have not been sent
    yet. The largest request therefore counts rather than the sum, regardless of delays. For other requesters, packets
    sent within `linger` are assumed to be still in flight. The queue pauses after as many parity packets as a group has
    data packets.
    """

    def __init__(self, linger: float, spare: int, size: int, first: int = 0) -> None:
        """A group has `size` data and `spare` different parity packets, of which `first` are sent proactively."""
        self._linger = linger
        self._spare = spare
        self._size = size
        self._first = first
        self._pending: dict[int, _RequestedGroup] = {}
        self._turns = FairQueue(_MAX_PENDING)
        self._groups: dict[int, _RequestedGroup] = {}
        """The groups without queued packets, oldest first."""

    def __len__(self) -> int:
        return len(self._pending)

    def request(
        self, group: int, count: int, now: float, seen: int | None = None, requester: str = ""
    ) -> bool:
        """Queue `count` parity packets of `group` after the first `seen`.

        Return False if none is added: they are already queued or sent, the group is paused, or the queue is full.
        """
        known = self._pending.get(group) or self._groups.get(group)
        if known is None:
            known = _RequestedGroup(
                sent=self._first,
                wanted=self._first,
                limit=self._first + self._size,
                linger=self._linger,
                opened_at=now,
            )
        wanted = self._total(known, count, now, seen)
        # `size` parity packets can replace the whole group, so more are sent only after a pause. The pauses grow up to
        # `_LINGER_MAX`, which limits what forged requests can cause.
        has_pause_ended = now >= known.opened_at + known.linger
        if wanted > known.limit and has_pause_ended:
            known.limit = known.sent + self._size
            known.linger = min(known.linger * _GROWTH, _LINGER_MAX)
            known.opened_at = now
        wanted = min(wanted, known.limit)
        if group in self._pending:
            self._turns.add(group, requester)
        if wanted <= known.wanted:
            return False
        if group not in self._pending:
            is_full = len(self._pending) >= _MAX_GROUPS
            if is_full or not self._turns.add(group, requester):
                return False
        known.wanted = wanted
        self._groups.pop(group, None)
        self._pending[group] = known
        return True

    def _total(self, known: _RequestedGroup, count: int, now: float, seen: int | None) -> int:
        """Return how many parity packets are needed, counted from the group's first."""
        if seen is not None and known.sent < self._spare:
            return min(seen, known.sent) + count
        # The requester does not report a count, or all indices have been used.
        in_flight = known.sent_last if known.sent_at + self._linger > now else 0
        return known.sent - in_flight + count

    def take(self, now: float) -> tuple[int, list[int]] | None:
        """Remove a batch of parity packets, and return their group and their indices, from 0; or return None."""
        group = self._turns.next_turn()
        if group is None:
            return None
        known = self._pending[group]
        count = min(known.wanted - known.sent, _PARITY_BATCH)
        if known.sent_at + self._linger > now:
            known.sent_last += count
        else:
            known.sent_last = count
        indices = [(known.sent + number) % self._spare for number in range(count)]
        known.sent += count
        known.sent_at = now
        if known.sent < known.wanted:
            return group, indices
        self._turns.remove(group)
        self._groups[group] = self._pending.pop(group)
        if len(self._groups) > _MAX_GROUPS:
            del self._groups[next(iter(self._groups))]
        return group, indices


class Repairer:
    """Produces one sender's repairs: retransmissions and parity packets."""

    def __init__(self, session: SenderIdentity, settings: SenderSettings, window: TransmitWindow) -> None:
        self._session = session
        self._window = window
        self._segments = settings.segments
        self._parity = settings.parity
        self._group_size = settings.parity.group_size if settings.parity else 0
        self._queue = RepairQueue(settings.linger)
        self._parity_queue = ParityQueue(
            settings.linger,
            max_parity_packets(self._group_size),
            self._group_size,
            settings.parity.proactive if settings.parity else 0,
        )
        self._proactive: deque[tuple[int, list[int]]] = deque()
        """Batches of parity packets that are sent without a request: the group and the indices."""
        rate = inf if settings.rate is None else settings.rate
        self._rate = TokenBucket(rate, max(c.MIN_BURST, rate * _BURST_TIME))
        self._ready: deque[bytes] = deque()
        self.requested = 0
        self.repairs = 0
        self.byte_count = 0
        self.parity_sent = 0
        self.unrepairable = 0

    def request(self, sequences: Sequence[int], requester: str, now: float) -> bool:
        """Queue repairs; return False if some sequence is not in the window."""
        window = self._window
        found = True
        for wire in sequences:
            sequence = unwrap(wire, window.lead)
            self.requested += 1
            if window.trail <= sequence <= window.lead:
                self._queue.request(sequence, now, requester)
            else:
                if sequence < window.trail:
                    self.unrepairable += 1
                found = False
        return found

    def request_parity(
        self, sequences: Sequence[int], seen: Sequence[int], requester: str, now: float
    ) -> None:
        """Queue parity packets; the low bits of each sequence are the number of packets minus one.

        `seen` has the requester's number of parity packets for each group; empty if it does not report it.
        """
        if self._parity is None or not self._parity.on_demand:
            return
        low_bits = self._group_size - 1
        for wire, seen_count in zip_longest(sequences, seen[: len(sequences)]):
            count = (wire & low_bits) + 1
            self.requested += count
            group = unwrap(wire & ~low_bits & c.SEQUENCE_MASK, self._window.lead)
            if self._holds(group):
                self._parity_queue.request(group, count, now, seen_count, requester)
            elif group < self._window.trail:
                self.unrepairable += count

    def _holds(self, group: int) -> bool:
        """Whether the window has all data packets of a group, which are needed to compute its parity."""
        return self._window.trail <= group and group + self._group_size - 1 <= self._window.lead

    def data_sent(self, first: int, last: int) -> None:
        """Queue proactive parity for the groups that the packets from `first` to `last` complete."""
        if self._parity is None or not self._parity.proactive:
            return
        size = self._group_size
        group = first - first % size
        indices = list(range(self._parity.proactive))
        while group + size - 1 <= last:
            for start in range(0, len(indices), _PARITY_BATCH):
                self._proactive.append((group, indices[start : start + _PARITY_BATCH]))
            group += size

    @property
    def has_work(self) -> bool:
        """Whether there is something to send."""
        has_requests = self._queue or self._parity_queue
        return bool(has_requests or self._ready or self._proactive)

    def ready_at(self) -> float:
        """Return when the rate limit allows the next packet; only if `has_work`."""
        return 0.0 if self._ready or self._proactive else self._rate.ready_at()

    def next_datagrams(self, now: float) -> tuple[bytes, int] | None:
        """Return joined packets for the multicast group and the size at which to split them, or None."""
        if not self.has_work:
            return None
        if not self._ready:
            self._prepare(now)
        packets = self._collect()
        if not packets:
            return None
        data = b"".join(packets)
        self.byte_count += len(data)
        self.repairs += len(packets)
        return data, len(packets[0])

    def _collect(self) -> list[bytes]:
        """Collect ready packets that one system call can send: all of the same size, except for a shorter last one."""
        ready = self._ready
        packets: list[bytes] = []
        while ready and len(packets) < self._segments:
            if packets and len(ready[0]) > len(packets[0]):
                break
            packets.append(ready.popleft())
            if len(packets[-1]) < len(packets[0]):
                break
        return packets

    def _prepare(self, now: float) -> None:
        """Make the next packets ready: proactive parity, or else a batch of each kind of requested repair."""
        if self._proactive:
            self._make_parity(c.ODATA, *self._proactive.popleft())
            return
        if self._rate.available(now) <= 0:
            return
        if (parity := self._parity_queue.take(now)) is not None:
            self._make_parity(c.RDATA, *parity)
            self._rate.spend(sum(map(len, self._ready)) + c.WIRE_OVERHEAD * len(self._ready))
        self._make_retransmissions(now)

    def _make_retransmissions(self, now: float) -> None:
        """Make a batch that ends as soon as the tokens are used up. A larger debt would delay the next turn."""
        window = self._window
        limit = len(self._ready) + self._segments
        while len(self._ready) < limit and (sequence := self._queue.next_turn()) is not None:
            cost_factor = self._queue.repaired(sequence, now)
            packet = window.find(sequence)
            if packet is not None:
                self._ready.append(as_repair(packet, window.trail))
                self._rate.spend(round(cost_factor * (len(packet) + c.WIRE_OVERHEAD)))
            if self._rate.available(now) <= 0:
                return

    def _make_parity(self, kind: int, group: int, indices: list[int]) -> None:
        if not self._holds(group):
            return
        packets = [self._window.find(group + index) for index in range(self._group_size)]
        tsdus = [packet[c.DATA_OVERHEAD :] for packet in packets if packet is not None]
        parity, varying = encode_parity(tsdus, indices)
        self._ready.extend(
            self._parity_packet(kind, group, index, tsdu, varying=varying)
            for index, tsdu in zip(indices, parity, strict=True)
        )
        self.parity_sent += len(parity)

    def _parity_packet(self, kind: int, group: int, index: int, tsdu: bytes, *, varying: bool) -> bytes:
        session = self._session
        flags = c.OPTIONS_PARITY | (c.OPTIONS_VAR_PKTLEN if varying else 0)
        # The low bits of the sequence number can hold only indices below the group's size. OPT_PARITY_GRP carries
        # the quotient, and is omitted if that is 0.
        run, index_in_run = divmod(index, self._group_size)
        sequence = (group + index_in_run) & c.SEQUENCE_MASK
        options = (ParityGroup(run).to_option(),) if run else ()
        header = PacketHeader(session.source_port, session.destination_port, kind, session.gsi, flags)
        trail = self._window.trail & c.SEQUENCE_MASK
        return encode_packet(header, Data(sequence, trail, tsdu, options))
