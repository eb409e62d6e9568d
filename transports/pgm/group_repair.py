"""The receiver's side of parity repair (RFC 3208 section 11): stores packets and plans parity requests."""

from collections.abc import Iterable
from typing import Final

from msgspec import Struct

from . import constants as c
from .loss_detector import LossDetector
from .options import ParityGroup, ParityParameters, ParitySeen
from .packet import Data, Nak, PacketHeader, unwrap
from .parity import max_parity_packets, recover
from .receive_window import ReceiveWindow

GROUP_SIZES: Final = frozenset({2, 4, 8, 16, 32, 64, 128})
"""The group sizes that a source may offer."""
_MAX_WAIT: Final = 0.25
"""Maximum time in seconds to wait for the end of an incomplete group before requesting its packets individually."""
_UNKNOWN_WAIT: Final = 0.05
"""Replaces `_MAX_WAIT` while the source's rate is unknown."""
_PACE_MARGIN: Final = 2.0
_PACE_SLACK: Final = 0.02
_PACE_DECAY: Final = 0.25
_BACK_OFF_FACTOR: Final = 4.0
"""Back-off multiplier when one packet is missing, so that one parity request suppresses those of other receivers."""


class ParityPlan(Struct):
    """The repair requests to send to a source that offers parity."""

    parity: list[int] = []
    """The numbers in a parity NAK: a group's first sequence, with the count of packets minus one in the low bits."""
    seen: list[int] = []
    """For each group, the number of parity packets that arrived or have timed out."""
    count: int = 0
    """Total number of parity packets requested."""
    individually: list[int] = []


class _ReceivedGroup(Struct):
    data: dict[int, bytes] = {}
    parity: dict[int, bytes] = {}
    varying: bool | None = None
    """OPTIONS_VAR_PKTLEN of the parity packets; None before the first."""
    seen: int = 0
    """Parity packets that arrived or have timed out."""
    confirmed_count: int = 0
    """Parity packets that the source has sent or confirmed."""
    waits_until: float | None = None


class GroupRepair:
    """The TSDUs of the groups in one source's window, and their parity packets.

    Groups that began before `first`, where we joined, cannot be repaired by parity. `tag` identifies our requests.
    """

    def __init__(self, offer: ParityParameters, first: int, detector: LossDetector, tag: int) -> None:
        self.group_size = offer.group_size
        self.on_demand = bool(offer.flags & c.PARITY_ON_DEMAND)
        """Whether the source sends parity on request."""
        self.tag = tag
        self._detector = detector
        self._floor = self.group_of(first + self.group_size - 1)
        self._groups: dict[int, _ReceivedGroup] = {}
        self.byte_count = 0
        """Total size of the stored parity packets."""
        self._pace = 0.0
        """Smoothed inter-packet interval in seconds; 0.0 until known."""
        self._newest_group: int | None = None
        self._newest_began_at = 0.0

    def group_of(self, sequence: int) -> int:
        """Return the first sequence of the group that contains `sequence`."""
        return sequence - sequence % self.group_size

    def end_of(self, group: int) -> int:
        """Return the last sequence of a group."""
        return group + self.group_size - 1

    def _get_or_create(self, group: int) -> _ReceivedGroup:
        found = self._groups.get(group)
        if found is None:
            found = _ReceivedGroup()
            self._groups[group] = found
        return found

    def keep(self, sequence: int, tsdu: bytes) -> None:
        """Store a TSDU while its group may need it."""
        group = self.group_of(sequence)
        if group >= self._floor:
            self._get_or_create(group).data[sequence - group] = tsdu

    def lead_advanced(self, before: int, lead: int, now: float) -> None:
        """Record that the newest packet is `lead`, and request parity for groups that have ended."""
        group = self.group_of(lead)
        if self._newest_group is None or group > self._newest_group:
            self._begin_group(group, now)
        group = self.group_of(before + 1)
        if self.end_of(group) <= lead:
            self._expedite(group, now)

    def _begin_group(self, group: int, now: float) -> None:
        """Record a new newest group, and update the pace with the time that the previous one took."""
        if self._newest_group is not None:
            pace = (now - self._newest_began_at) / (group - self._newest_group)
            self._pace = self._pace + (pace - self._pace) * _PACE_DECAY if self._pace else pace
        self._newest_group = group
        self._newest_began_at = now

    def _expedite(self, group: int, now: float, *, again: bool = False) -> None:
        """Request a group after a back-off that shrinks with the number of missing packets.

        Only the largest request matters, so it should be sent first.
        """
        factor = _BACK_OFF_FACTOR / max(self._missing_count(group), 1)
        self._detector.expedite(range(group, self.end_of(group) + 1), now, factor, again=again)

    def parity_arrived(self, sequence: int, header: PacketHeader, data: Data, now: float) -> None:
        """Store a parity packet if its group needs it; if earlier ones were lost, request more."""
        group = self.group_of(sequence)
        run = ParityGroup.find(data.options)
        index = (run.number if run is not None else 0) * self.group_size + sequence - group
        if group < self._floor or index >= max_parity_packets(self.group_size):
            return
        if self._missing_count(group) <= 0:
            return
        known = self._get_or_create(group)
        varying = bool(header.flags & c.OPTIONS_VAR_PKTLEN)
        if known.varying is None:
            known.varying = varying
        if known.varying != varying or index in known.parity:
            return
        known.parity[index] = data.tsdu
        self.byte_count += len(data.tsdu)
        known.seen = max(known.seen, index + 1)
        known.confirmed_count = max(known.confirmed_count, known.seen)
        if self._missing_count(group) > 0 and not self._is_confirmed(group):
            self._expedite(group, now, again=True)

    # --- requests --------------------------------------------------------------------------------------------

    def plan(self, sequences: list[int], lead: int, now: float) -> ParityPlan:
        """Return the requests for `sequences`; postpone those whose group has not ended at the newest one, `lead`."""
        plan = ParityPlan()
        groups: dict[int, None] = {}
        for sequence in sequences:
            group = self.group_of(sequence)
            if group < self._floor:
                plan.individually.append(sequence)
            elif self.end_of(group) <= lead:
                groups[group] = None
            elif now < (until := self._deadline(group, lead, now)):
                self._detector.postpone(sequence, until)
            else:
                plan.individually.append(sequence)
        for group in groups:
            count = max(self._missing_count(group), 1)
            plan.parity.append(group + count - 1)
            plan.seen.append(self._get_or_create(group).seen)
            plan.count += count
            self._detector.mark_requested(range(group, self.end_of(group) + 1), now)
        return plan

    def _deadline(self, group: int, lead: int, now: float) -> float:
        """Return the deadline for the end of an incomplete group, or `now` if waiting would take too long."""
        known = self._get_or_create(group)
        if known.waits_until is None:
            wait = _UNKNOWN_WAIT
            if self._pace:
                rest = (self.end_of(group) - lead) * self._pace
                wait = min(rest * _PACE_MARGIN + _PACE_SLACK, _MAX_WAIT) if rest < _MAX_WAIT else 0.0
            known.waits_until = now + wait
        return known.waits_until

    def _missing_count(self, group: int) -> int:
        """Return how many more packets, data or parity, the group needs."""
        known = self._groups.get(group)
        if known is None:
            return self.group_size
        return self.group_size - len(known.data) - len(known.parity)

    def confirmed(self, nak: Nak, expected: int, lead: int, now: float) -> None:
        """Handle an NCF for parity, or another receiver's NAK: the packets that it requests will be sent."""
        seen = ParitySeen.find(nak.options)
        reported = seen.counts if seen is not None else ()
        is_ours = seen is None or seen.tag == self.tag
        done: set[int] = set()
        for position, wire in enumerate(nak.sequences):
            low = wire & (self.group_size - 1)
            group = unwrap((wire - low) & c.SEQUENCE_MASK, lead)
            if group in done or not self.group_of(expected) <= group <= lead:
                continue
            done.add(group)
            if group >= self._floor:
                known = self._get_or_create(group)
                already_seen = reported[position] if position < len(reported) else known.seen
                total = min(already_seen + low + 1, max_parity_packets(self.group_size))
                known.confirmed_count = max(known.confirmed_count, total)
            if self._is_confirmed(group):
                for sequence in range(max(group, expected), self.end_of(group) + 1):
                    self._detector.confirmed(sequence, now, is_ours=is_ours)

    def _is_confirmed(self, group: int) -> bool:
        """Whether the source will send all packets that the group lacks."""
        known = self._groups.get(group)
        return known is not None and known.seen + self._missing_count(group) <= known.confirmed_count

    def overdue(self, sequences: Iterable[int]) -> None:
        """Stop waiting for the confirmed parity packets of these sequences' groups, so that others are requested."""
        for group in {self.group_of(sequence) for sequence in sequences}:
            known = self._groups.get(group)
            if known is not None:
                known.seen = max(known.seen, known.confirmed_count)

    # --- recovery ------------------------------------------------------------------------------------------

    def recover(self, group: int, window: ReceiveWindow, now: float) -> int:
        """Reconstruct a group's missing packets if enough have arrived; return how many were recovered."""
        known = self._groups.get(group)
        if known is None or not known.parity or self._missing_count(group) > 0:
            return 0
        parity = known.parity
        known.parity = {}
        self.byte_count -= sum(map(len, parity.values()))
        varying = bool(known.varying)
        known.varying = None
        found = recover(known.data, parity, self.group_size, varying=varying) or {}
        filled = 0
        for index, tsdu in found.items():
            sequence = group + index
            self._detector.arrived(sequence, now, is_repair=True)
            self.keep(sequence, tsdu)
            if sequence not in window:
                window.accept(sequence, tsdu)
                filled += 1
        return filled

    def drop_parity(self) -> int:
        """Drop the parity packets, which can be requested again; return their size in bytes."""
        for known in self._groups.values():
            known.parity = {}
            known.varying = None
        byte_count = self.byte_count
        self.byte_count = 0
        return byte_count

    def drop_before(self, sequence: int) -> None:
        """Drop the groups that end before `sequence`."""
        floor = self.group_of(sequence)
        if floor <= self._floor:
            return
        self._floor = floor
        for group in [first for first in self._groups if first < floor]:
            self.byte_count -= sum(map(len, self._groups.pop(group).parity.values()))

    def drop_after(self, sequence: int) -> None:
        """Drop packets newer than `sequence`, which were never sent."""
        for group, known in list(self._groups.items()):
            if self.end_of(group) > sequence:
                known.data = {index: tsdu for index, tsdu in known.data.items() if group + index <= sequence}
