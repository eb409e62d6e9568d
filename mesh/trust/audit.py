"""Counts refused access and rate-limits the reports. Does no I/O and reads no clock.

The first refusal of a kind is reported at once; repeats are aggregated for at least ten seconds. There is a
global rate limit and one per source: reasons may contain remote input, such as a key, and a source that
varies it must not suppress the reports about other sources.
"""

from collections import Counter
from collections.abc import Callable, Mapping

from covey.util.bounded import BoundedTable
from covey.util.rate_limits import RateLimits, TokenBucket

from ..events import Offence, Refused

_REPORT_INTERVAL = 10.0
"""Minimum seconds between reports of the same refusal."""
_MAX_TRACKED = 1024
"""Maximum distinct refusals tracked; beyond that, the least recently reported one is evicted."""
_MAX_COUNTERS = 200
"""Maximum (source, reason) pairs with their own counter; the rest share one."""
_MAX_REASONS_PER_SOURCE = 20
"""Maximum reasons per source with their own counter."""
_OTHERS = "others"
_GLOBAL_LIMIT = 10.0, 50.0
"""Global report limit: rate per second, and burst size."""
_SOURCE_LIMIT = 1.0, 10.0
"""Report limit per source: rate per second, and burst size."""


class Audit:
    """Counts refusals, and passes those that are not rate-limited to `report`."""

    def __init__(self, report: Callable[[Refused], None]) -> None:
        self._report = report
        self._counts: Counter[Offence] = Counter()
        self._refusals: Counter[tuple[str, str, str]] = Counter()
        self._reasons: Counter[str] = Counter()
        self._reported: BoundedTable[tuple[Offence, str, str, str], tuple[float, int]] = BoundedTable(
            _MAX_TRACKED
        )
        self._global_limit = TokenBucket(*_GLOBAL_LIMIT)
        self._source_limits = RateLimits(*_SOURCE_LIMIT, _MAX_TRACKED)

    def counts(self) -> Mapping[str, int]:
        """Return the number of refusals of each kind."""
        return {offence.value: self._counts[offence] for offence in Offence}

    def refusals(self) -> Mapping[tuple[str, str, str], int]:
        """Return refusal counts by (offence, source, reason); overflow is counted under `others`."""
        return dict(self._refusals)

    def note(self, offence: Offence, source: str, who: str, reason: str, now: float) -> None:
        """Count a refusal; `now` is monotonic seconds."""
        self._counts[offence] += 1
        # Convert to a plain `str`, because encoders refuse a subclass such as `Rejection`.
        reason = str(reason)
        source = source.removeprefix("tcp://")
        # Ignore the port, which changes with every attempt.
        host = _host(source)
        self._count(offence.value, host, reason)
        key = (offence, host, who, reason)
        reported_at, suppressed = self._reported.get(key, (-_REPORT_INTERVAL, 0))
        is_due = now - reported_at >= _REPORT_INTERVAL
        if is_due and self._source_limits.take(host, now) and self._global_limit.take(now):
            self._report(Refused(offence, source, who, reason, suppressed + 1, self._counts[offence]))
            reported_at = now
            suppressed = 0
        else:
            suppressed += 1
        self._reported[key] = (reported_at, suppressed)

    def _count(self, offence: str, host: str, reason: str) -> None:
        tally = (offence, host, reason)
        if tally not in self._refusals and self._reasons[host] >= _MAX_REASONS_PER_SOURCE:
            tally = (offence, host, _OTHERS)
        if tally not in self._refusals:
            if len(self._refusals) < _MAX_COUNTERS:
                self._reasons[host] += 1
            else:
                tally = (offence, _OTHERS, "")
        self._refusals[tally] += 1


def _host(source: str) -> str:
    host, colon, port = source.rpartition(":")
    return host if colon and port.isdigit() else source
