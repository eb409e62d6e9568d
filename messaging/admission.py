"""Limits for peers that have not authenticated: failed handshakes of each address, and unfinished ones of all.

A source is an address without its port. Each connection that ends before its handshake is complete costs the source
one token, whatever the reason. Connections of a source without tokens are closed at accept, before a byte is read or a
key is used. Tokens return with time and by successful handshakes. All sources together have a limit, too, so that an
attacker gains little by using many addresses: above it, connections of sources that failed several times within the
last seconds are closed at accept.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterator
from typing import Generic, TypeVar

import msgspec

from covey.transports.authentication import without_port
from covey.transports.stream import StreamLink
from covey.values import Value

from .events import Monitor, Refused
from .pipe import Pipe

BURST = 256
"""Failed handshakes that a source may have at once. A whole mesh with an outdated secret may share one address."""
RATE = 10.0
"""Failed handshakes that a source may add per second; they cost about a hundredth of a core."""
COMMON_BURST = 1024
"""Failed handshakes that all sources together may have at once."""
COMMON_RATE = 250.0
"""Failed handshakes that all sources together may add per second; they cost about a tenth of a core."""
_MOMENT = 10.0
_FEW = 4
"""Above the common limit, a source may still fail this often within `_MOMENT` seconds: probes of members do."""
MAX_SOURCES = 1024
"""Sources that are remembered; the one that failed longest ago is forgotten first."""
TELL_EVERY = 10.0
"""Seconds between two reports about the same source."""
_TELL_NEXT = 0.2
"""Seconds between reports about any two sources."""


class _Source(msgspec.Struct):
    tokens: float
    at: float
    """When `tokens` was last updated, in monotonic seconds."""
    since: float = 0.0
    lately: int = 0
    """Failures since then, and since the last success."""
    untold: int = 0
    """Refused connections that were not reported yet."""
    tell_at: float = 0.0


class Refusals(Value):
    """A report: how many connections of a source were refused since the last one."""

    source: str
    count: int


class Admission:
    """Decides on connections at accept. Time in monotonic seconds.

    Attributes:
        refused: connections refused since the start.
    """

    __slots__ = ("_at", "_burst", "_failures", "_most", "_rate", "_sources", "_tell_at", "refused")

    def __init__(self, *, burst: int = BURST, rate: float = RATE, most: int = MAX_SOURCES) -> None:
        self._burst = burst
        self._rate = rate
        self._most = most
        self._sources: dict[str, _Source] = {}
        self._failures = 0.0
        self._at = 0.0
        self._tell_at = 0.0
        self.refused = 0

    def __len__(self) -> int:
        return len(self._sources)

    def admits(self, source: str, now: float) -> bool:
        """Whether a connection from `source` may begin; a refusal is counted."""
        known = self._sources.get(source)
        if known is None:
            return True
        is_good = known.lately < _FEW or now - known.since >= _MOMENT
        if self._refilled(known, now).tokens >= 1.0 and (is_good or self._borne(now) <= COMMON_BURST):
            return True
        self.refused += 1
        known.untold += 1
        return False

    def failed(self, source: str, now: float) -> None:
        """Count a failed handshake of a source."""
        known = self._sources.pop(source, None) or _Source(float(self._burst), now)
        self._sources[source] = known
        self._refilled(known, now).tokens = max(0.0, known.tokens - 1.0)
        if now - known.since >= _MOMENT:
            known.since, known.lately = now, 0
        known.lately += 1
        self._failures = min(self._borne(now) + 1.0, 2.0 * COMMON_BURST)
        if len(self._sources) > self._most:
            del self._sources[next(iter(self._sources))]

    def succeeded(self, source: str) -> None:
        """Give one token back, as members may share an address with others."""
        known = self._sources.get(source)
        if known is not None:
            known.tokens = min(float(self._burst), known.tokens + 1.0)
            known.lately = 0

    def to_tell(self, source: str, now: float) -> Refusals | None:
        """Return a report about a source after a refusal, None if the last report is too recent."""
        known = self._sources.get(source)
        if known is None or not known.untold or now < max(known.tell_at, self._tell_at):
            return None
        self._tell_at = now + _TELL_NEXT
        told = Refusals(source, known.untold)
        known.untold = 0
        known.tell_at = now + TELL_EVERY
        return told

    def _borne(self, now: float) -> float:
        """Return how many recent failures all sources together have."""
        self._failures = max(0.0, self._failures - (now - self._at) * COMMON_RATE)
        self._at = now
        return self._failures

    def _refilled(self, known: _Source, now: float) -> _Source:
        known.tokens = min(float(self._burst), known.tokens + (now - known.at) * self._rate)
        known.at = now
        return known


MAX_HALF_OPEN = 512
"""Accepted connections of a socket that may be in their handshake at a time."""
P = TypeVar("P")
L = TypeVar("L")


class HalfOpen(Generic[P, L]):
    """Connections with an unfinished handshake, with a limit for accepted ones.

    Args:
        most: accepted connections that may be unfinished at a time.
    """

    __slots__ = ("_counts", "_links", "_most", "_total")

    def __init__(self, most: int = MAX_HALF_OPEN) -> None:
        self._most = most
        self._links: dict[P, tuple[L, str | None]] = {}
        self._counts: Counter[str] = Counter()
        self._total = 0

    def __len__(self) -> int:
        return len(self._links)

    def __iter__(self) -> Iterator[P]:
        return iter(self._links)

    def add(self, pipe: P, link: L, source: str | None) -> None:
        """Add a link whose handshake begins; `source` is None if this end connected."""
        self._links[pipe] = link, source
        if source is not None:
            self._counts[source] += 1
            self._total += 1

    def pop(self, pipe: P) -> L | None:
        """Remove a pipe whose handshake is over; return its link, None if the pipe is not in the list."""
        link, source = self._links.pop(pipe, (None, None))
        if source is not None:
            self._total -= 1
            self._counts[source] -= 1
            if not self._counts[source]:
                del self._counts[source]
        return link

    def surplus(self) -> P | None:
        """Return the pipe to close before another is accepted: the oldest one of the source with the most."""
        if self._total < self._most:
            return None
        largest = max(self._counts, key=self._counts.__getitem__)
        return next(pipe for pipe, (_, source) in self._links.items() if source == largest)


_log = logging.getLogger(__name__)
_REASON = "too many failed handshakes from this address"


class Handshakes:
    """The unfinished handshakes of one socket, and the limits on them.

    Args:
        monitor: receives an event about refusals, at most one in ten seconds for each source; so does the log.
        guarded: whether failures count. They do not without authentication, as there is nothing to guess.
    """

    __slots__ = ("_admission", "_guarded", "_half_open", "_monitor")

    def __init__(self, monitor: Monitor, *, guarded: bool) -> None:
        self._monitor = monitor
        self._guarded = guarded
        self._admission = Admission()
        self._half_open: HalfOpen[Pipe, StreamLink] = HalfOpen()

    @property
    def refused(self) -> int:
        """Connections that were closed at accept."""
        return self._admission.refused

    @property
    def waiting(self) -> list[Pipe]:
        """The pipes whose handshake is not over."""
        return list(self._half_open)

    def admits(self, endpoint: str, address: str) -> bool:
        """Return whether an accepted connection may begin its handshake; refusals are reported."""
        source, now = without_port(address), asyncio.get_running_loop().time()
        if self._admission.admits(source, now):
            return True
        told = self._admission.to_tell(source, now)
        if told is not None:
            self._monitor.emit(Refused(endpoint, address, told.count, _REASON))
            _log.warning("%s: %s, %s; connections refused: %d", endpoint, _REASON, source, told.count)
        return False

    def surplus(self) -> Pipe | None:
        """Return the pipe to close before another handshake begins, None if there is room."""
        return self._half_open.surplus()

    def begin(self, pipe: Pipe, link: StreamLink) -> None:
        """Add a handshake that begins."""
        self._half_open.add(pipe, link, None if pipe.connecting else without_port(pipe.address))

    def end(self, pipe: Pipe) -> StreamLink | None:
        """Remove a handshake that is over or given up; return its link if it was unfinished."""
        return self._half_open.pop(pipe)

    def succeeded(self, pipe: Pipe) -> None:
        """Record a successful handshake."""
        if self.end(pipe) is not None and not pipe.connecting:
            self._admission.succeeded(without_port(pipe.address))

    def failed(self, pipe: Pipe) -> None:
        """Count a failed handshake of an accepted connection."""
        if self._guarded and not pipe.connecting:
            now = asyncio.get_running_loop().time()
            self._admission.failed(without_port(pipe.address), now)
