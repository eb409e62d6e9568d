"""The publisher's state for one receiver of a feed: its progress, its window, and whether multicast works for it.

::

    offered ── reports a probe ──► admitted ── the sender reaches its first frame ──► started

A receiver gets all frames that are queued after it was admitted. It may also be admitted before it has reported a
probe; the feed then waits for that. Timeouts count ticks, so a publisher that stalls does not blame its receivers.
"""

import enum
from typing import Final

from ..log.frames import ReceiverReport, Status
from . import tuning
from .wire import MAX_AHEAD, MAX_WINDOW, MIN_WINDOW


class FallbackReason(enum.Enum):
    """Why a receiver must fall back to its connection, worded for the log."""

    UNREACHED = "multicast does not reach it; check that switches and firewalls pass UDP port 5668"
    CUT = "multicast no longer reaches it"
    STUCK = "it has stopped reading"
    SLOW = "it is slower than the other subscribers"
    STARVED = (
        "multicast has fallen behind, because this program blocks its event loop or all subscribers are slow; "
        "move long calls to a thread, and set net.core.rmem_max to 4194304 on the subscribers' machines"
    )
    LOSSY = "it loses too many datagrams"
    CANNOT_JOIN = "it cannot join the multicast group"
    FORGED = "it received forged datagrams"


_REQUESTED: Final = {
    Status.CANNOT_JOIN: FallbackReason.CANNOT_JOIN,
    Status.FORGED: FallbackReason.FORGED,
}


def _max_window_in(report: ReceiverReport) -> int:
    return max(MIN_WINDOW, min(report.window, MAX_WINDOW))


class RemoteReceiver:
    """The state of one subscriber in a feed.

    Attributes:
        id: identifies the receiver in frames; each offer has a new one.
        has_joined, is_reached: whether the receiver has answered the offer, and whether it has reported a probe.
        first_frame: the number of the receiver's first frame; None until it is admitted.
        is_started: whether the receiver has been sent the number of the datagram in which that frame begins.
        received, heard: the values from the latest `ReceiverReport`.
        delaying_ticks: the ticks during which the receiver delayed the others, minus those during which it did not.
        awaits_backlog: set by the owner while the feed is behind, and the receiver's key waits behind a backlog.
        shares_port: set by the owner if the receiver's node has other subscriptions, which the feed can delay.
        failure: why the receiver must leave the feed; None while it may stay.
    """

    def __init__(self, receiver_id: int) -> None:
        self.id = receiver_id
        self.has_joined = False
        self.is_reached = False
        self.is_started = False
        self.awaits_backlog = False
        self.shares_port = False
        self.first_frame: int | None = None
        self.received = 0
        self.heard = 0
        self.window = 0
        self.delaying_ticks = 0
        self.failure: FallbackReason | None = None
        self._repaired_until = 0
        self._sample_start = 0
        """The datagram number at which the window was last adjusted."""
        self._lost = 0
        """The number of datagrams that were repaired since `_sample_start`."""
        self._unheard_ticks = 0
        """Ticks for which `heard` has been overdue."""
        self._stalled_ticks = 0.0
        """Ticks for which `received` has been overdue. Those in which the link was congested count only in part."""
        self._is_polled = False
        self._has_lost = False
        """Whether losses have ever halved the receiver's window."""
        self._lasting_loss = 0.0
        """The moving average of the share of datagrams that were lost although the window was the smallest."""

    @property
    def limit(self) -> int:
        """The number of the first datagram that the receiver has no room for."""
        return min(self.heard + self.window, self.received + MAX_AHEAD)

    @property
    def is_overdue(self) -> bool:
        """Whether the receiver should have answered the last request for a report. That request may have been lost."""
        return self.is_reached and 1 < self._unheard_ticks < tuning.UNREACHED_TICKS

    @property
    def seems_unreached(self) -> bool:
        """Whether the receiver has been in the group for a while without hearing a probe."""
        return not self.is_reached and self._unheard_ticks >= tuning.UNREACHED_TICKS

    @property
    def needs_probe(self) -> bool:
        """Whether to send a probe in this tick."""
        if self.is_reached or not self.has_joined:
            return False
        if self.seems_unreached:
            return self._unheard_ticks % tuning.SLOW_PROBE_TICKS == 0
        return True

    def start(self, number: int) -> None:
        """Set the number of the datagram in which the receiver's first frame begins."""
        self.is_started = True
        self.received = number
        self.heard = number
        self._repaired_until = number
        self._sample_start = number

    def fail(self, failure: FallbackReason) -> None:
        """Record why the receiver must leave the feed, unless there is a reason already."""
        self.failure = self.failure or failure

    def handle_report(self, report: ReceiverReport, sent: int) -> list[tuple[int, int]]:
        """Record a report, and return the ranges to repair. `sent` is the number of the next datagram."""
        if report.status in _REQUESTED:
            self.failure = _REQUESTED[report.status]
            return []
        # The receiver reports datagrams that this node never sent.
        if report.heard > sent or report.received > sent:
            self.failure = FallbackReason.FORGED
            return []
        self.has_joined = True
        delays_others = self.shares_port and self._unheard_ticks >= tuning.LATE_REPORT_TICKS
        is_newly_reached = report.heard > 0 and not self.is_reached
        if report.heard > self.heard or is_newly_reached:
            self._handle_progress(report)
        elif report.status is Status.POLLED and self._is_polled:
            # The receiver has read its socket before answering the poll, and has still heard nothing new.
            self.failure = FallbackReason.CUT if self.is_reached else FallbackReason.UNREACHED
        if not self.is_started:
            return []
        if report.received > self.received:
            self.received = report.received
            self._stalled_ticks = 0
        ranges = []
        for first, count in report.gaps:
            # No datagram is repaired twice, because repairs travel on the reliable connection.
            begin = max(first, self._repaired_until, self.received)
            end = min(first + count, sent)
            if begin < end:
                ranges.append((begin, end))
                self._lost += end - begin
                self._repaired_until = end
        self._adjust_window(_max_window_in(report), may_grow=not delays_others)
        return ranges

    def handle_complete(self, report: ReceiverReport, sent: int) -> bool:
        """Fast path of `handle_report` for a receiver with all datagrams and a full window. Return if it applied."""
        if report.status or report.gaps or self._lost:
            return False
        if self.failure is not None or not self.is_started:
            return False
        has_everything = report.heard == report.received == sent
        is_news = self.heard < sent and self.received < sent
        if not (has_everything and is_news):
            return False
        if self.window != _max_window_in(report):
            return False
        self.heard = sent
        self.received = sent
        self._unheard_ticks = 0
        self._stalled_ticks = 0
        self._is_polled = False
        if sent - self._sample_start >= max(tuning.MIN_LOSS_SAMPLE, self.window // 2):
            self._sample_start = sent
            self._lasting_loss *= 1 - tuning.LOSS_SMOOTHING
        return True

    def _handle_progress(self, report: ReceiverReport) -> None:
        if not self.is_reached:
            self.is_reached = True
            self._stalled_ticks = 0
        self.window = max(MIN_WINDOW, min(self.window, report.window))
        self.heard = max(self.heard, report.heard)
        self._unheard_ticks = 0
        self._is_polled = False

    def _adjust_window(self, max_window: int, *, may_grow: bool) -> None:
        count = self.heard - self._sample_start
        if count < max(tuning.MIN_LOSS_SAMPLE, self.window // 2):
            return
        self._lasting_loss *= 1 - tuning.LOSS_SMOOTHING
        if self.window == MIN_WINDOW:
            self._lasting_loss += tuning.LOSS_SMOOTHING * min(1.0, self._lost / count)
        if self._lasting_loss > tuning.HOPELESS_LOSS:
            self.fail(FallbackReason.LOSSY)
        if self._lost > tuning.CONGESTION_LOSS * count:
            self.window = max(MIN_WINDOW, self.window // 2)
            self._has_lost = True
        elif may_grow:
            # As in TCP's slow start, the window doubles only until losses have shown the limit of the path.
            growth = self.window // 8 if self._has_lost else self.window
            self.window = min(max_window, self.window + growth)
        self._sample_start = self.heard
        self._lost = 0

    def tick(self, ack_mark: int, *, lag: int, delayed_others: int, is_link_busy: bool) -> bool:
        """Advance the timeouts, and return whether to poll the receiver over its connection.

        Args:
            ack_mark: all receivers were asked to acknowledge the datagrams before this number.
            lag: the ticks since another receiver first reported more than this one has.
            delayed_others: the ticks since the last call if the feed waits for this receiver while others have room,
                or else 0.
            is_link_busy: whether datagrams are waiting for the link.
        """
        is_admitted = self.first_frame is not None
        # A receiver cannot report datagrams that wait for the link, or verify them while its key is delayed.
        is_congested = is_link_busy or self.awaits_backlog
        patience = tuning.CONGESTED_PATIENCE if is_congested else 1
        if not self.is_reached:
            if self.has_joined:
                self._unheard_ticks += 1
            if is_admitted:  # The feed is waiting for this receiver's first report.
                self._stalled_ticks += 1 / patience
        elif self.is_started:
            if self.heard < ack_mark:
                self._unheard_ticks += 1
            else:
                self._unheard_ticks = 0
            if self.received < ack_mark:
                self._stalled_ticks += 1 / patience
            else:
                self._stalled_ticks = 0

        # A receiver that is not admitted yet delays nobody, so only check whether its offer has expired.
        if not is_admitted:
            if self._unheard_ticks > tuning.MAX_OFFER_TICKS:
                self.fail(FallbackReason.UNREACHED)
            return False

        if delayed_others:
            # On a busy machine, calls of `tick` are rare. Count all the time since the last one, unless this receiver
            # has only just begun to delay the others.
            self.delaying_ticks += delayed_others if self.delaying_ticks else 1
        else:
            self.delaying_ticks = max(0, self.delaying_ticks - 1)
        if self._stalled_ticks > tuning.MAX_STALLED_TICKS:
            self.fail(FallbackReason.STUCK)
        elif self.delaying_ticks > tuning.MAX_DELAYING_TICKS or lag > tuning.MAX_LAG_TICKS:
            self.fail(FallbackReason.SLOW)

        if self._is_polled or self._unheard_ticks < patience * tuning.POLL_TICKS:
            return False
        self._is_polled = True
        return True
