"""The publisher's state for one member of a feed: its progress, its window, and whether multicast works for it.

::

    offered ── reports a probe ──► admitted ── the sender reaches its first frame ──► started

A member gets all frames that are written after it was admitted. It may also be admitted before it has reported a
probe; the feed then waits for that. Timeouts count ticks, so a publisher that stalls does not blame its members.
"""

from __future__ import annotations

import enum
from typing import Final

from .wire import MAX_AHEAD, MAX_WINDOW, MIN_WINDOW, Report, Status

TICK: Final = 0.025
"""The timer interval in seconds."""
_POLL_AFTER, _POLL_LATE = 12, 40
"""Ticks after which a member that seems to receive nothing is polled over its connection. The longer time applies if
the link is congested."""
_SLOW_PROBE_INTERVAL, _MAX_UNREACHED = 8, 1200
"""Ticks between probes to a member that seems unreachable, and ticks until its offer is withdrawn. While the offer is
open, multicast can start without a frame on the connection, which may be full of unicast copies by then."""
_MAX_STALLED, _MAX_STALLED_CONGESTED = 40, 400
"""Maximum ticks without progress. Keys and repairs are slow on a connection that still has a backlog."""
_MAX_HOLDING = 8
"""How long a member may hold up the others: ticks spent waiting for it, minus ticks spent not waiting."""
_MAX_LAG, _MAX_HOLDING_LAG = 10, 3
"""Ticks by which datagrams may reach a member later than the fastest one; the lower limit applies if it holds up the
others. A busy process reports late but has heard everything, so such a lag means that its port is slow."""
_MIN_ROUND = 128
"""The shortest round, in datagrams. The window is adjusted once per round."""
_PROMPT, _LIGHT_WINDOW = 2, 2 * MIN_WINDOW
"""The window grows if a report comes within this many ticks, and beyond this size only if the feed needed more. What is
in flight when a member leaves crosses its port twice, so a slow port must not get a large window."""
_CONGESTION_LOSS, _EXCESSIVE_LOSS, _MAX_LOSSY_ROUNDS = 0.1, 0.25, 3
_MESSAGES_PER_SKIP, _TOLERATED_SKIPS = 50, 3
"""A member may cost `latest` subscribers one in this many messages, and this many in a row."""
_BRIEF_HOLD_UP = 0.04
"""Seconds for which waiting for a member costs the others about as much as its dismissal, which pauses the feed too."""


class Failure(enum.Enum):
    """Why a member must fall back to its connection, worded for the log."""

    UNREACHED = "multicast does not reach it; check that switches and firewalls pass UDP port 5668"
    CUT = "multicast no longer reaches it"
    STUCK = "it has stopped reading"
    SLOW = "it is slower than the other subscribers"
    FEED_SLOW = (
        "multicast was slower than TCP, because the subscribers' socket buffers were full; "
        "set net.core.rmem_max to 4194304 on their machines, and keep their event loops responsive"
    )
    LOOP_BLOCKED = (
        "multicast was slower than TCP, because this program blocks its event loop; move long calls to a thread. "
        "If net.core.rmem_max is below 4194304 on the subscribers' machines, raising it also helps"
    )
    LINK_SHARED = (
        "multicast was slower than TCP, because other connections took most of this machine's link; "
        "publish less, or let their subscribers use multicast too"
    )
    BYPASSED = (
        "its other topics go by TCP, and their backlog would hold up multicast; "
        "publish less, or let all subscribers get the same topics"
    )
    LOSSY = "it loses too many datagrams"
    CANNOT_JOIN = "it cannot join the multicast group"
    FORGED = "it received forged datagrams"
    OVERFLOW = "its other topics had to wait too long for multicast"


SLOWNESS: Final = (Failure.SLOW, Failure.LOSSY)
"""The failures that a slow port causes."""
OF_WHOLE_FEED: Final = (Failure.FEED_SLOW, Failure.LOOP_BLOCKED, Failure.LINK_SHARED)
"""The failures of a feed that gives up."""
_REQUESTED: Final = {
    Status.CANNOT_JOIN: Failure.CANNOT_JOIN,
    Status.FORGED: Failure.FORGED,
    Status.OVERFLOW: Failure.OVERFLOW,
}


def _max_window_in(report: Report) -> int:
    return max(MIN_WINDOW, min(report.window, MAX_WINDOW))


class Member:
    """The state of one subscriber in a feed.

    Attributes:
        id: identifies this membership in frames.
        has_joined, is_reached: whether it has answered the offer, and reported a probe.
        first_frame: the number of its first frame; None until it is admitted.
        is_started: whether it has been sent the number of the datagram in which that frame begins.
        received, heard: the values from its latest report.
        after: the frame count in the last AFTER frame on its connection.
        holding: ticks during which it held up the others, minus ticks during which it did not.
        is_congested: whether its connection or the link has a backlog. The owner updates this if `is_near_timeout`.
        was_full: whether the feed has waited for its window in this round.
        failure: set when it must leave the feed.
    """

    def __init__(self, member_id: int) -> None:
        self.id = member_id
        self.has_joined = self.is_reached = self.is_started = self.is_congested = self.was_full = False
        self.first_frame: int | None = None
        self.received = self.heard = self.after = self.window = 0
        self.holding = 0.0
        self.failure: Failure | None = None
        self._repaired_until = self._round_start = self._lost = self._lossy_rounds = 0
        self._unheard_ticks = self._stalled_ticks = 0
        """Ticks for which `heard` and `received` have been overdue."""
        self._is_polled = self._has_lost = False
        self._skips_until = dict.fromkeys(SLOWNESS, 0)
        """For each cause, the number of messages in the feed that would justify its skips so far."""
        self._excused_until = 0.0
        """The time until which its current hold-up may exceed that allowance."""

    @property
    def limit(self) -> int:
        """The number of the first datagram that it has no room for."""
        in_socket, in_memory = self.heard + self.window, self.received + MAX_AHEAD
        return in_socket if in_socket < in_memory else in_memory

    @property
    def is_overdue(self) -> bool:
        """Whether it should have answered the last request for a report, which may have been lost."""
        return 1 < self._unheard_ticks < _POLL_LATE

    @property
    def is_near_timeout(self) -> bool:
        """Whether the next tick may depend on `is_congested`, which takes system calls to find out."""
        return self._unheard_ticks + 1 >= _POLL_AFTER or self._stalled_ticks >= _MAX_STALLED

    @property
    def seems_unreached(self) -> bool:
        """Whether it has been in the group for a while without hearing a probe."""
        return not self.is_reached and self._unheard_ticks >= _POLL_LATE

    @property
    def needs_probe(self) -> bool:
        """Whether to send a probe in this tick."""
        is_due = not self.seems_unreached or self._unheard_ticks % _SLOW_PROBE_INTERVAL == 0
        return self.has_joined and not self.is_reached and is_due

    def start(self, number: int) -> None:
        """Set the datagram at which its first frame begins."""
        self.is_started = True
        self.received = self.heard = self._repaired_until = self._round_start = number

    def handle_report(self, report: Report, sent: int, age: int = 0) -> list[tuple[int, int]]:
        """Record a report, and return the ranges to repair. No datagram is repaired twice.

        Args:
            report: from this member.
            sent: the number of the next datagram.
            age: the ticks that the last datagram that it has heard took to reach it.
        """
        if report.status in _REQUESTED or report.heard > sent or report.received > sent:
            self.failure = _REQUESTED.get(report.status, Failure.FORGED)
            return []
        self.has_joined = True
        if report.heard > self.heard or (report.heard and not self.is_reached):
            self._handle_progress(report)
        elif report.status is Status.POLLED and self._is_polled:
            self.failure = Failure.CUT if self.is_reached else Failure.UNREACHED
        if not self.is_started:
            return []
        if report.received > self.received:
            self.received, self._stalled_ticks = report.received, 0
        ranges = []
        for first, count in report.gaps:
            begin, end = max(first, self._repaired_until, self.received), min(first + count, sent)
            if begin < end:
                ranges.append((begin, end))
                self._lost += end - begin
                self._repaired_until = end
        self._adjust_window(_max_window_in(report), is_prompt=age <= _PROMPT)
        return ranges

    def handle_complete(self, report: Report, sent: int) -> bool:
        """Fast path of `handle_report`: it has everything, and its window cannot change. Return whether it applied."""
        if report.status or report.gaps or self._lost or self.failure is not None or not self.is_started:
            return False
        if not (
            self.heard < report.heard == sent == report.received > self.received
            and self.window == _max_window_in(report)
        ):
            return False
        self.heard = self.received = sent
        self._unheard_ticks, self._stalled_ticks, self._is_polled = 0, 0, False
        if (count := sent - self._round_start) >= _MIN_ROUND and count >= self.window // 2:
            self._round_start, self._lossy_rounds, self.was_full = sent, 0, False
        return True

    def _handle_progress(self, report: Report) -> None:
        if not self.is_reached:
            self.is_reached, self._stalled_ticks = True, 0
        self.window = max(MIN_WINDOW, min(self.window, report.window))
        self.heard = max(self.heard, report.heard)
        self._unheard_ticks, self._is_polled = 0, False

    def _adjust_window(self, max_window: int, *, is_prompt: bool) -> None:
        """Halve the window after heavy loss, because a switch with a slower port drops the end of each burst."""
        count = self.heard - self._round_start
        if count < max(_MIN_ROUND, self.window // 2):
            return
        is_lossy = self._lost > _EXCESSIVE_LOSS * count and self.window == MIN_WINDOW
        self._lossy_rounds = self._lossy_rounds + 1 if is_lossy else 0
        if self._lossy_rounds >= _MAX_LOSSY_ROUNDS:
            self.failure = Failure.LOSSY
        if self._lost > _CONGESTION_LOSS * count:
            self.window, self._has_lost = max(MIN_WINDOW, self.window // 2), True
        elif is_prompt and (self.was_full or self.window < _LIGHT_WINDOW):
            growth = self.window // 8 if self._has_lost else self.window
            self.window = min(max_window, self.window + growth)
        self._round_start, self._lost, self.was_full = self.heard, 0, False

    def tick(self, ack_mark: int, *, holds_others: float) -> bool:
        """Advance the timeouts, and return whether to send it POLL.

        Args:
            ack_mark: all members were asked to acknowledge the datagrams before this number.
            holds_others: the weight of this tick if the member is holding up others that could take more; otherwise 0.
        """
        is_admitted = self.first_frame is not None
        if not self.is_reached:
            self._unheard_ticks += self.has_joined
            self._stalled_ticks += is_admitted
            if not is_admitted:
                self.failure = Failure.UNREACHED if self._unheard_ticks > _MAX_UNREACHED else None
                return False
        elif self.is_started:
            self._unheard_ticks = self._unheard_ticks + 1 if self.heard < ack_mark else 0
            self._stalled_ticks = self._stalled_ticks + 1 if self.received < ack_mark else 0
        self.holding = self.holding + holds_others if holds_others else max(0, self.holding - 1)
        if self._stalled_ticks > (_MAX_STALLED_CONGESTED if self.is_congested else _MAX_STALLED):
            self.fail(Failure.STUCK)
        elif self.holding >= _MAX_HOLDING:
            self.fail(Failure.SLOW)
        poll_after = _POLL_AFTER if not self.is_congested else _POLL_LATE
        if self._unheard_ticks < poll_after or self._is_polled:
            return False
        self._is_polled = True
        return True

    def check_lag(self, lag: int) -> None:
        """Judge a report that shows less progress than the fastest member had made this many ticks ago."""
        # Until it has started, no window protects its port, and the datagrams only delay its connection.
        is_harmful = self.holding >= _MAX_HOLDING_LAG or not self.is_started
        if lag > (_MAX_HOLDING_LAG if is_harmful else _MAX_LAG):
            self.fail(Failure.SLOW)

    def note_hold_up(self, published: int, now: float) -> None:
        """Note that the others skip a message because of it. A single brief stall is excused, whatever the rate."""
        if self._skips_until[Failure.SLOW] <= published:
            self._excused_until = now + _BRIEF_HOLD_UP
        self.note_skip(published, Failure.SLOW, is_excused=now < self._excused_until)

    def note_skip(self, published: int, failure: Failure, *, is_excused: bool = False) -> None:
        """Note that its late repair or report makes `latest` skip one of the `published` messages."""
        until = self._skips_until[failure] = max(self._skips_until[failure], published) + _MESSAGES_PER_SKIP
        if until > published + _TOLERATED_SKIPS * _MESSAGES_PER_SKIP and not is_excused:
            self.fail(failure)

    def fail(self, failure: Failure) -> None:
        """End the membership. That a member has heard no probe is the better reason, unless the link held that up."""
        is_unreached = self.has_joined and not self.is_reached and self._unheard_ticks > 1
        self.failure = Failure.UNREACHED if is_unreached and failure is not Failure.LINK_SHARED else failure
