"""Flow control: limits how far a sender may be ahead of the receivers that send reports.

PGM has no flow control, so a fast sender overflows a receiver's socket buffer, and the repairs overflow it again.
covey's senders ask for reports (OPT_FLOW in SPMs), and its receivers answer with ACKs. The slowest reporter sets the
limit; one that makes no progress is ignored after a while.

Without reports, there may still be receivers. Reports and requests are delayed by a second or more if the network loses
an ARP request, or if a process gets no CPU time. So when reports are absent or stop, the sender throttles itself for a
few seconds, so that everything it sends can still be repaired. Only then does it conclude that its receivers, if there
are any, never report (OpenPGM's do not), and send at full speed.
"""

from typing import Final

from msgspec import Struct

_MAX_RECEIVERS: Final = 4096
_TIMEOUT_RESET_AFTER: Final = 30.0
"""The wait for a stalled receiver is reset to its initial value after this many seconds without dropping one."""
_UNPROVEN_TIMEOUT: Final = 1.0
"""Maximum time in seconds to wait for a receiver that never made progress, because anyone can forge one."""
_SILENT_BURST: Final = 128
"""Packets that may be sent in a burst while there are no reports."""
_MIN_CHECK_INTERVAL: Final = 0.01
"""Minimum interval in seconds between checks of whether a blocked sender may continue."""
_PROBE_INTERVAL: Final = 0.1
"""Seconds without progress before a receiver that blocks the sender is probed, and the interval between probes."""


class _ReceiverProgress(Struct):
    expected: int
    lead: int
    window: int
    progressed_at: float
    has_progressed: bool = False
    is_suspect: bool = False


class FlowControl:
    """Tracks the receivers that send reports to one sender."""

    def __init__(self, first: int, span: int, timeout: float, silence: float, now: float) -> None:
        """Start at sequence `first` with no reporters.

        The sender may be at most `span` packets ahead of the oldest one that a reporter lacks. Without reports, it may
        send that many within `silence` seconds. A reporter is dropped after `timeout` seconds without progress.
        """
        self._span = span
        self._timeout = timeout
        self._unproven_timeout = min(timeout, _UNPROVEN_TIMEOUT)
        self._given_up_at: float | None = None
        self._proven: dict[str, None] = {}
        """Dropped receivers that had made progress, and so are not forged."""
        self._silence = silence
        self._silent_from = first
        """The next sequence number at the moment when reports stopped."""
        self._silent_at = now
        self._reporters: dict[str, _ReceiverProgress] = {}
        self._limit: int | None = None
        self.given_up = 0
        self._suspects: list[str] = []

    def __len__(self) -> int:
        return len(self._reporters)

    def report(self, receiver: str, expected: int, lead: int, window: int, now: float) -> None:
        """Handle a report: `expected` is the oldest packet that the receiver lacks, `lead` the newest it has read."""
        self._limit = None
        reporter = self._reporters.get(receiver)
        if reporter is None:
            if len(self._reporters) < _MAX_RECEIVERS:
                has_progressed = receiver in self._proven
                self._reporters[receiver] = _ReceiverProgress(expected, lead, window, now, has_progressed)
            return
        if expected > reporter.expected or lead > reporter.lead:
            reporter.progressed_at = now
            reporter.has_progressed = True
            reporter.is_suspect = False
        reporter.expected = max(expected, reporter.expected)
        reporter.lead = max(lead, reporter.lead)
        reporter.window = window

    def keep_alive(self, receiver: str, now: float) -> None:
        """Restart the timeout of a reporter that is alive, but cannot make progress until its queue has room."""
        reporter = self._reporters.get(receiver)
        if reporter is not None:
            reporter.progressed_at = now
            reporter.has_progressed = True

    def is_awaited(self, sequence: int) -> bool:
        """Return whether a reporter may still lack this packet."""
        return any(reporter.expected <= sequence for reporter in self._reporters.values())

    def limit(self, now: float) -> int | None:
        """Return the first sequence that may not be sent yet, or None if there is no limit."""
        if not self._reporters:
            share = (now - self._silent_at) / self._silence
            return self._silent_from + _SILENT_BURST + int(self._span * share) if share < 1 else None
        if self._limit is None:
            self._limit = min(map(self._last_allowed, self._reporters.values())) + 1
        return self._limit

    def give_up(self, sequence: int, blocked_since: float, now: float) -> float:
        """Drop reporters that have blocked `sequence` for too long; return the time of the next check.

        Each dropped reporter that never made progress halves the wait for the next such one. Forged receivers can
        therefore block a sender for twice the timeout, but not forever.
        """
        if self._given_up_at is not None and now - self._given_up_at > _TIMEOUT_RESET_AFTER:
            self._unproven_timeout = min(self._timeout, _UNPROVEN_TIMEOUT)
        interval = _MIN_CHECK_INTERVAL
        if self._reporters:
            interval = min(_PROBE_INTERVAL, max(self._unproven_timeout, _MIN_CHECK_INTERVAL))
        again = now + interval
        overdue: list[str] = []
        for receiver, reporter in self._reporters.items():
            if self._last_allowed(reporter) >= sequence:
                continue
            timeout = self._timeout if reporter.has_progressed else self._unproven_timeout
            deadline = max(reporter.progressed_at, blocked_since) + timeout
            if deadline <= now:
                overdue.append(receiver)
                continue
            again = min(again, deadline)
            stalled_for = now - max(reporter.progressed_at, blocked_since)
            if not reporter.is_suspect and stalled_for >= _PROBE_INTERVAL:
                reporter.is_suspect = True
                self._suspects.append(receiver)
        if overdue:
            self._drop(overdue, sequence, now)
        return again

    def forget_lagging(self, sequence: int, now: float) -> None:
        """Drop the reporters that lag behind a sender that does not wait, as those that have died would accumulate."""
        limit = self.limit(now)
        if limit is None or limit > sequence:
            return
        self._limit = None
        self._reporters = {
            receiver: reporter
            for receiver, reporter in self._reporters.items()
            if self._last_allowed(reporter) >= sequence
        }

    def _last_allowed(self, reporter: _ReceiverProgress) -> int:
        return min(reporter.lead + reporter.window, reporter.expected + self._span)

    def pop_suspects(self) -> list[str]:
        """Return receivers that block the sender and may no longer exist; each is returned once."""
        suspects = self._suspects
        self._suspects = []
        return suspects

    def _drop(self, receivers: list[str], sequence: int, now: float) -> None:
        self._limit = None
        self.given_up += len(receivers)
        moving = [receiver for receiver in receivers if self._reporters.pop(receiver).has_progressed]
        if len(moving) < len(receivers):
            self._given_up_at = now
            self._unproven_timeout /= 2
        if moving:
            self._silent_at = now
            room = _MAX_RECEIVERS - len(self._proven)
            self._proven |= dict.fromkeys(moving[:room])
        if not self._reporters:
            self._silent_from = sequence

    def forget(self, receiver: str) -> None:
        """Drop a reporter that no longer exists. If it was the last one, the sender is no longer limited."""
        if self._reporters.pop(receiver, None):
            self._limit = None
            self._silent_at = -self._silence
