"""A receiver's state for one source (RFC 3208 section 6)."""

from collections.abc import Callable, Sequence
from typing import Final

from . import constants as c
from .events import Departure, SourceId, SourceStatistics
from .group_repair import GROUP_SIZES, GroupRepair
from .loss_detector import LossDetector
from .options import JoinOption, ParityParameters, find_option
from .packet import Data, Nak, PacketHeader, Poll, Spm, unwrap
from .plain import PLAIN_SIZE, PlainRun
from .receive_window import Fragmented, ReceiveWindow, as_item
from .settings import ReceiverSettings
from .timers import RateMeter, WakeUpNaks
from .upstream import Upstream, UpstreamWriter
from .window_validator import JUMP_TOLERANCE, MAX_TRUSTED_GAP, WindowValidator

_MAX_POLL_DELAY: Final = 1.0
_SPMR_DELAY: Final = 0.025
"""Maximum time in seconds to wait for an SPM before requesting one."""


class _Counts:
    """The counters for `SourceStatistics`."""

    def __init__(self, now: float) -> None:
        self.meter = RateMeter(now)
        self.packets = 0
        self.byte_count = 0
        self.duplicates = 0
        self.naks = 0
        self.requested = 0
        self.repairs = 0
        self.recovered = 0

    def record(self, packets: int, byte_count: int, now: float) -> None:
        """Count data packets."""
        self.packets += packets
        self.byte_count += byte_count
        self.meter.add(byte_count, now)


class PgmSource:
    """Receives one session: puts packets in order, requests repairs and sends reports."""

    def __init__(
        self,
        source: SourceId,
        first: int,
        settings: ReceiverSettings,
        writer: UpstreamWriter,
        random_bytes: Callable[[int], bytes],
        now: float,
    ) -> None:
        """Start receiving `source` at sequence `first`, and request an SPM if none arrives soon."""
        self.id = source
        self._settings = settings
        self._writer = writer
        self._random_bytes = random_bytes
        self.window = ReceiveWindow(first, settings)
        self._detector = LossDetector(settings, random_bytes)
        self._parity: GroupRepair | None = None
        self._trail = first
        self._spmr_at: float | None = now + self._random() * _SPMR_DELAY
        self._poll: Poll | None = None
        """The last POLL for us, to be answered at `_poll_at`."""
        self._poll_at: float | None = None
        self._validator = WindowValidator()
        self._extra_requests = WakeUpNaks()
        self._outbox: list[Upstream] = []
        self.heard_at = now
        self.is_finishing = False
        self.departure: Departure | None = None
        self.counts = _Counts(now)

    def _random(self) -> float:
        return int.from_bytes(self._random_bytes(4), "big") / 2**32

    # --- runs of plain packets -----------------------------------------------------------------------------
    #
    # These need little work per packet. Nothing can be delivered while a packet is missing, which at 5% loss is always
    # the case. Packets are then buffered in bulk, gaps are recorded, and the follow-up work is done once per run.

    def handle_next(self, packet: bytes, offset: int, trail: int, now: float) -> bool:
        """Handle a valid original data packet that follows the newest; return False if it must be fully decoded."""
        self.heard_at = now
        if self._is_plain:
            payload = packet[PLAIN_SIZE:]
            self._deliver(payload, offset if offset <= len(payload) else -1, 1, trail)
        elif self._is_buffering():
            self._store([packet[c.DATA_OVERHEAD :]], now)
            self._process_changes(now, unwrap(trail, self.window.lead))
        else:
            return False
        return True

    def handle_run(self, run: PlainRun, now: float) -> None:
        """Handle packets in any order."""
        self.heard_at = now
        if not run.is_repair:
            stored = False
            for stretch in run.stretches():
                stored = self._handle_stretch(stretch, now) or stored
            if stored:
                self._process_changes(now, unwrap(run.trail, self.window.lead))
        elif not self._is_buffering() or not self._handle_repairs(run, now):
            self._handle_individually(run, now)

    @property
    def _is_plain(self) -> bool:
        """Whether in-order packets can be delivered directly."""
        return self._parity is None and self.window.is_plain

    def _is_buffering(self, gap: int = 0) -> bool:
        """Whether packets after the newest one, or after a small gap following it, only need buffering."""
        if gap:
            return self._parity is None and gap < min(MAX_TRUSTED_GAP, self._settings.window_packets)
        return self._parity is None and self.window.expected <= self.window.lead

    def _deliver(self, data: bytes, start: int, count: int, trail: int) -> None:
        """Deliver the stream bytes of `count` packets in order; only if `_is_plain`."""
        self.window.accept_run(data, start, count)
        self.counts.record(count, len(data), self.heard_at)
        edge = unwrap(trail, self.window.lead)
        if self._trail < edge <= self.window.expected:
            self._trail = edge
        self._report_progress()

    def _store(self, tsdus: list[bytes], now: float) -> None:
        """Store packets after the newest one while `_is_buffering`; call `_process_changes` afterwards."""
        self.counts.record(len(tsdus), self.window.store_run(tsdus), now)

    def _handle_stretch(self, run: PlainRun, now: float) -> bool:
        """Handle consecutive packets of original data; return whether some were stored."""
        gap = (run.sequences[0] - self.window.lead - 1) & c.SEQUENCE_MASK
        if not gap and self._is_plain:
            payloads = run.payloads
            data = b"".join(payloads) if len(payloads) > 1 else payloads[0]
            self._deliver(data, run.start, len(payloads), run.trail)
        elif self._is_buffering(gap):
            if gap:
                self._raise_lead(self.window.lead + gap, self.window.lead + gap, now)
            self._store(run.tsdus(), now)
            return True
        else:
            self._handle_individually(run, now)
        return False

    def _handle_repairs(self, run: PlainRun, now: float) -> bool:
        """Handle repairs in bulk; return False if one is newer than all known packets."""
        window = self.window
        counts = self.counts
        sequences = [unwrap(wire, window.lead) for wire in run.sequences]
        if max(sequences) > window.lead:
            return False
        found = {
            sequence: tsdu
            for sequence, tsdu in zip(sequences, run.tsdus(), strict=True)
            if sequence not in window
        }
        counts.duplicates += len(sequences) - len(found)
        self._count_repair(now)
        counts.repairs += self._detector.repaired(found, now)
        counts.record(len(found), window.accept_all(found), now)
        self._process_changes(now, unwrap(run.trail, window.lead))
        return True

    def _handle_individually(self, run: PlainRun, now: float) -> None:
        for wire, tsdu in zip(run.sequences, run.tsdus(), strict=True):
            sequence = unwrap(wire, self.window.lead)
            self._accept(sequence, tsdu, now, is_repair=run.is_repair)
            self._process_changes(now, unwrap(run.trail, sequence))

    # --- data ----------------------------------------------------------------------------------------------

    def on_data(self, header: PacketHeader, data: Data, now: float) -> None:
        """Handle any data packet."""
        sequence = unwrap(data.sequence, self.window.lead)
        if header.flags & c.OPTIONS_PARITY:
            self._on_parity(sequence, header, data, now)
            return
        self._accept(sequence, as_item(data), now, is_repair=header.type == c.RDATA)
        self._process_changes(now, unwrap(data.trail, sequence))
        if find_option(data.options, c.OPT_FIN):
            self._finish()

    def _accept(self, sequence: int, item: bytes | Fragmented, now: float, *, is_repair: bool) -> None:
        """Accept a packet if it is new and its sequence number is plausible."""
        window = self.window
        counts = self.counts
        parity = self._parity
        if sequence in window:
            counts.duplicates += 1
            return
        if not self._validator.admits(sequence, window.lead, self._settings.window_packets, now):
            return
        self._jump(sequence, now)
        counts.record(1, len(item), now)
        if parity is not None and type(item) is bytes:
            parity.keep(sequence, item)
        if sequence > window.lead:
            self._raise_lead(sequence, sequence - 1, now)
        elif self._detector.arrived(sequence, now, is_repair=is_repair) and is_repair:
            counts.repairs += 1
            self._count_repair(now)
        window.accept(sequence, item)
        if parity is not None:
            counts.recovered += parity.recover(parity.group_of(sequence), window, now)

    def _count_repair(self, now: float) -> None:
        if not self._writer.wants_reports:
            self._extra_requests.repaired(now)

    def _jump(self, sequence: int, now: float) -> None:
        """Abandon all packets that are too far behind `sequence` for one window."""
        if sequence - self.window.lead > self._settings.window_packets:
            self._detector.drop_before(sequence, now)
            self.window.jump(sequence)

    def _raise_lead(self, lead: int, missing: int, now: float) -> None:
        """Advance the leading edge to `lead`, and mark the packets after the old edge, up to `missing`, as missing."""
        window = self.window
        before = self.window.lead
        if missing > before:
            self._detector.add(before + 1, missing, now)
            self._validator.raised(now)
        window.lead = lead
        if self._parity is not None:
            self._parity.lead_advanced(before, lead, now)

    def _follow(self, lead: int, now: float) -> bool:
        """Accept the newest sequence `lead` from an SPM; return False if it is not plausible."""
        window = self.window
        validator = self._validator
        limit = self._settings.window_packets
        if not validator.admits(lead, window.lead, limit, now):
            return False
        self._jump(lead + 1, now)
        if lead > window.lead:
            self._raise_lead(lead, lead, now)
        elif validator.returns(lead, window.expected, limit):
            self._retract(lead)
            window.rewind_to(lead + 1)
            self._trail = lead + 1
            self._parity = None
        elif validator.refutes(lead, window.lead, now):
            self._retract(lead)
        return True

    def _retract(self, lead: int) -> None:
        """Drop forged packets newer than `lead`."""
        self.window.retract(lead)
        self._detector.drop_after(self.window.lead)
        if self._parity is not None:
            self._parity.drop_after(self.window.lead)

    def revives(self, wire: int) -> bool:
        """Return whether new data shows that the source's FIN was forged, in which case reception continues."""
        if not self._validator.contradicts_fin(unwrap(wire, self.window.lead), self.window.lead):
            return False
        self.departure = None
        self.is_finishing = False
        return True

    @property
    def held(self) -> int:
        """Bytes of stored packets and parity."""
        return self.window.byte_count + (self._parity.byte_count if self._parity is not None else 0)

    def shed(self, byte_count: int, now: float) -> None:
        """Release at least `byte_count`, if possible: first parity, then by abandoning missing packets."""
        if self._parity is not None:
            byte_count -= self._parity.drop_parity()
        if byte_count > 0 and self.window.byte_count:
            self.window.lose_before(self.window.limit_of(byte_count))
            self._detector.drop_before(self.window.expected, now)
            self._process_changes(now)

    def _process_changes(self, now: float, trail: int | None = None) -> None:
        """Do the follow-up work after the window changed. The source cannot repair packets older than `trail`."""
        if trail is not None:
            self._advance_trail(trail, now)
        window = self.window
        while (limit := window.overflow()) is not None:
            window.lose_before(limit)
            self._detector.drop_before(window.expected, now)
        if self._parity is not None:
            self._parity.drop_before(window.expected)
        self._report_progress()
        if self.is_finishing:
            self._finish()

    def _advance_trail(self, trail: int, now: float) -> None:
        if trail > self.window.lead + 1:
            return
        trail = self._validator.trail(trail, self.window.expected)
        if trail <= self._trail:
            return
        self._trail = trail
        if trail > self.window.expected:
            self._detector.drop_before(trail, now)
            self.window.lose_before(trail)

    def _on_parity(self, sequence: int, header: PacketHeader, data: Data, now: float) -> None:
        parity = self._parity
        if parity is None or not 0 <= sequence - self.window.expected + parity.group_size <= JUMP_TOLERANCE:
            return
        group = parity.group_of(sequence)
        last = parity.end_of(group)
        if last > self.window.lead:
            self._raise_lead(last, last, now)
        parity.parity_arrived(sequence, header, data, now)
        self.counts.recovered += parity.recover(group, self.window, now)
        self._process_changes(now)

    # --- control -------------------------------------------------------------------------------------------

    def on_spm(self, spm: Spm, now: float) -> None:
        """Handle an SPM, which advertises the source's window."""
        if not self._validator.accepts_spm(spm.sequence):
            return
        self._spmr_at = None
        self._writer.learn(spm.nla)
        self._writer.wants_reports = find_option(spm.options, c.OPT_FLOW) is not None
        window = self.window
        offer = ParityParameters.find(spm.options)
        if offer is None:
            self._parity = None
        elif self._parity is None and offer.group_size in GROUP_SIZES:
            tag = int.from_bytes(self._random_bytes(2), "big")
            self._parity = GroupRepair(offer, window.lead + 1, self._detector, tag)
        lead = unwrap(spm.lead, window.lead)
        if not self._follow(lead, now):
            return
        self._advance_trail(unwrap(spm.trail, lead), now)
        if find_option(spm.options, c.OPT_RST):
            self.departure = Departure.RST
        elif find_option(spm.options, c.OPT_FIN):
            self.is_finishing = True
        if self._writer.wants_reports:
            self._outbox.append(self._writer.report(window))
        self._process_changes(now)

    def join_at(self, spm: Spm) -> None:
        """Start at the oldest packet that the first SPM offers to late joiners.

        Raises:
            PgmError: an option is malformed.
        """
        offer = JoinOption.find(spm.options)
        if offer is None or not self.window.is_plain:
            return
        lead = self.window.lead
        oldest = max(unwrap(offer.minimum, lead), unwrap(spm.trail, lead))
        if 0 < self.window.expected - oldest <= self._settings.window_packets:
            self.window = ReceiveWindow(oldest, self._settings)
            self._trail = oldest

    def _finish(self) -> None:
        self.is_finishing = True
        if self.window.expected > self.window.lead:
            self.departure = Departure.FIN

    def on_confirmation(self, header: PacketHeader, nak: Nak, now: float) -> None:
        """Handle an NCF, or another receiver's NAK: the packets in it will be repaired."""
        lead = self.window.lead
        if header.type == c.NCF:
            self._writer.confirmed()
        if header.flags & c.OPTIONS_PARITY:
            if self._parity is not None:
                self._parity.confirmed(nak, self.window.expected, lead, now)
            return
        for wire in nak.sequences:
            self._detector.confirmed(unwrap(wire, lead), now)
        if not self._writer.wants_reports:
            self._extra_requests.confirmed(now)

    def on_spmr(self) -> None:
        """Record that another receiver has requested an SPM."""
        self._spmr_at = None

    def on_poll(self, poll: Poll, node: int, now: float) -> None:
        """Answer a POLL after a random delay, if our random `node` id matches."""
        if poll.subtype == 0 and node & poll.mask == poll.random:
            self._poll = poll
            self._poll_at = now + min(poll.back_off_us / 1e6, _MAX_POLL_DELAY) * self._random()

    # --- output and time -----------------------------------------------------------------------------------

    def drain_outbox(self) -> Sequence[Upstream]:
        """Remove and return the packets to send."""
        outbox = self._outbox
        self._outbox = []
        return outbox

    def _report_progress(self) -> None:
        if self._writer.report_is_due(self.window):
            self._outbox.append(self._writer.report(self.window))

    def confirm_end(self) -> None:
        """Answer an SPM that follows the end of the stream, so that the source stops waiting for this receiver."""
        if self._writer.wants_reports:
            self._outbox.append(self._writer.report(self.window))

    def keep_alive(self) -> None:
        """Show the source that this receiver still exists. A report would make its flow control wait again."""
        if self._writer.wants_reports:
            self._outbox += self._writer.spmr()

    def leave(self) -> None:
        """Tell a source not to wait for our reports any more."""
        if self._writer.wants_reports:
            self._outbox.append(self._writer.report(self.window, leaving=True))

    def next_timer(self) -> float:
        """Return the time at which to call `handle_timer`."""
        deadline = self.heard_at + self._settings.source_timeout
        others = (self._detector.next_timer(), self._spmr_at, self._poll_at, self._extra_requests.deadline)
        for other in others:
            if other is not None and other < deadline:
                deadline = other
        return deadline

    def handle_timer(self, now: float, lag: float = 0.0) -> None:
        """Run the timers that are due at `now`; `lag` is as in `LossDetector.handle_timer`."""
        if now - self.heard_at >= self._settings.source_timeout:
            self.window.lose_before(self.window.lead + 1)
            self.departure = Departure.TIMEOUT
            return
        if self._spmr_at is not None and now >= self._spmr_at:
            self._outbox += self._writer.spmr()
            self._spmr_at = None
        oldest_confirmed = self._extra_requests.take(now, self._detector.oldest_confirmed)
        if oldest_confirmed is not None:
            self._outbox += self._writer.naks([oldest_confirmed])
            self.counts.naks += 1
        if self._poll is not None and self._poll_at is not None and now >= self._poll_at:
            self._outbox.append(self._writer.polr(self._poll))
            self._poll_at = None
        step = self._detector.handle_timer(now, lag)
        if step.overdue and self._parity is not None:
            self._parity.overdue(step.overdue)
        if step.ask:
            if step.is_repeated:
                self._writer.repeat()
            self._send_naks(step.ask, now)
        for sequence in step.lost:
            self.window.accept(sequence, None)
        if step.lost_before is not None:
            self.window.lose_before(step.lost_before)
        if step.lost or step.lost_before is not None:
            self._process_changes(now)

    def _send_naks(self, sequences: list[int], now: float) -> None:
        parity = self._parity
        counts = self.counts
        naks: list[Upstream] = []
        if parity is not None and parity.on_demand:
            plan = parity.plan(sequences, self.window.lead, now)
            naks += self._writer.naks(plan.parity, plan.seen, parity.tag)
            counts.requested += plan.count
            sequences = plan.individually
        if sequences:
            naks += self._writer.naks(sequences)
        self._outbox += naks
        counts.naks += len(naks)
        counts.requested += len(sequences)

    def statistics(self) -> SourceStatistics:
        """Return a snapshot of the counters."""
        counts = self.counts
        window = self.window
        detector = self._detector
        return SourceStatistics(
            source=self.id,
            packets=counts.packets,
            octets=counts.byte_count,
            rate=counts.meter.rate,
            duplicates=counts.duplicates,
            naks=counts.naks,
            requested=counts.requested,
            repairs=counts.repairs + counts.recovered,
            recovered=counts.recovered,
            lost=window.lost,
            resyncs=window.resyncs,
            round_trip=detector.round_trip,
            missing=len(detector),
            window_packets=len(window),
        )
