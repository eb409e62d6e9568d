"""Counts the messages that a bridge loses, and logs them with rate limiting."""

import time
from collections import Counter

from covey.util.logs import get_logger

_log = get_logger(__name__)
_REPORT_INTERVAL = 10.0


class LossLog:
    """Logs the first loss for each reason at once, and later ones as periodic totals.

    Attributes:
        total: messages lost so far, in both directions.
    """

    def __init__(self, broker: str) -> None:
        self.total = 0
        self._broker = broker
        self._unreported: Counter[str] = Counter()
        self._examples: dict[str, str] = {}
        self._reported_at = time.monotonic()

    def add(self, reason: str, topic: str = "", count: int = 1) -> None:
        """Count lost messages. `reason` must come from a small set, so it must not contain the topic."""
        if not count:
            return
        self.total += count
        is_new = reason not in self._examples
        self._unreported[reason] += count
        self._examples[reason] = topic[:200]
        if is_new:
            self._report(reason)

    def report_if_due(self) -> None:
        """Log the totals, unless that was done recently."""
        if time.monotonic() >= self._reported_at + _REPORT_INTERVAL:
            self.report()

    def report(self) -> None:
        """Log the losses that have not been logged yet."""
        for reason in list(self._unreported):
            self._report(reason)

    def _report(self, reason: str) -> None:
        self._reported_at = time.monotonic()
        count = self._unreported.pop(reason)
        topic = self._examples[reason]
        what = "1 message" if count == 1 else f"{count} messages"
        if topic:
            what += f" on {topic!r}" if count == 1 else f", the last on {topic!r}"
        _log.warning("the bridge to %s lost %s: %s (%d in total)", self._broker, what, reason, self.total)
