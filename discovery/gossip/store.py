"""The tuples that a gossip node knows, and when they expire."""

import enum
from collections import OrderedDict
from collections.abc import Iterator
from math import ceil, inf

from msgspec import Struct

from covey.util.bounded import BoundedTable

from .wire import Publish, encode

MAX_BYTES = 8 << 20
"""Maximum total bytes of keys and values. Any program can publish, and every client receives everything."""
HOLD_DOWN = 5.0
"""Seconds that a tuple may take around a ring of hubs. It returns with its TTL unchanged, so it looks newer than it is.
A replaced value is therefore ignored for this long, and a tuple must extend a lifetime by more to be forwarded."""

_FRAME_CACHE_TIME = 2.5
"""Seconds for which the encoded frame of an expiring tuple is reused."""
_MIN_GAIN = 1 / 6
"""A repeated tuple is forwarded only if it extends the TTL by at least this fraction."""


def is_expiring(time_left: float) -> bool:
    """Whether a tuple is too close to its end to be passed on. It could return after it has expired, and look new."""
    return time_left <= max(2 * _FRAME_CACHE_TIME, HOLD_DOWN)


class TupleChange(enum.Enum):
    """How a received tuple differs from the stored one."""

    NEW = "new"
    """A new key, a new value, or a tuple that had expired or was withheld."""
    REFRESHED = "refreshed"
    """The same value with a later expiry."""
    KNOWN = "known"
    """The same value, with about the same expiry."""
    OUTDATED = "outdated"
    """A value that is older than the stored one, or was just replaced by it."""

    @property
    def is_news(self) -> bool:
        """Whether the store has taken the tuple, so that other nodes may need it too."""
        return self is TupleChange.NEW or self is TupleChange.REFRESHED


class _Tuple(Struct):
    value: str
    expires: float
    frame: bytes = b""
    """Encoded once for all clients that get it within a short time."""
    framed_for: float = -1.0
    """The time for which the remaining time in the frame is exact."""
    is_withheld: bool = False


class TupleStore:
    """Stores at most `limit` tuples and 8 MiB, evicting the least recently accepted first."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self.entries: OrderedDict[str, _Tuple] = OrderedDict()
        self._bytes = 0
        self._replaced_at: BoundedTable[int, float] = BoundedTable(limit)
        """When values were replaced, by the hash of key and value."""
        self.displaced = 0
        """The number of tuples that were dropped because the store was full."""

    def accept(self, received: Publish, now: float) -> TupleChange:
        """Handle a received tuple; return how it differs from the stored one."""
        ttl = received.ttl / 1000
        expires = now + ttl if ttl else inf
        entry = self.entries.get(received.key)
        if entry is not None and entry.value == received.value:
            if expires - entry.expires <= max(ttl * _MIN_GAIN, HOLD_DOWN) or entry.expires == inf:
                return TupleChange.KNOWN
            # Some clients may never have received it.
            was_omitted = entry.is_withheld or is_expiring(entry.expires - now)
            entry.expires = expires
            entry.framed_for = -1.0
            entry.is_withheld = False
            self.entries.move_to_end(received.key)
            return TupleChange.NEW if was_omitted else TupleChange.REFRESHED
        if entry is not None:
            if expires < entry.expires < inf:
                # This value is outdated, because the owner always publishes a new one with the full TTL.
                return TupleChange.OUTDATED
            replaced_at = self._replaced_at.get(hash((received.key, received.value)), -inf)
            if now < replaced_at + HOLD_DOWN:
                return TupleChange.OUTDATED
            self._replaced_at[hash((received.key, entry.value))] = now
            self._forget(received.key)
        self.entries[received.key] = _Tuple(received.value, expires)
        self._bytes += len(received.key) + len(received.value)
        while len(self.entries) > self._limit or self._bytes > MAX_BYTES:
            self._forget(next(iter(self.entries)))
            self.displaced += 1
        return TupleChange.NEW

    def time_left(self, key: str, now: float) -> float:
        """Return the seconds until a tuple expires; 0 if it is unknown."""
        return max(0.0, self.entries[key].expires - now) if key in self.entries else 0.0

    def withhold(self, key: str) -> None:
        """Omit a tuple from `frames` until it is refreshed or released, unless it is permanent."""
        if (entry := self.entries.get(key)) is not None and entry.expires < inf:
            entry.is_withheld = True

    def release(self, key: str, now: float) -> Publish | None:
        """Undo `withhold`; return the tuple with its remaining time to live, if it was withheld and has any."""
        entry = self.entries.get(key)
        if entry is None or not entry.is_withheld:
            return None
        entry.is_withheld = False
        left = int((entry.expires - now) * 1000)
        return Publish(key, entry.value, left) if left > 0 else None

    def _forget(self, key: str) -> None:
        self._bytes -= len(key) + len(self.entries.pop(key).value)

    def forget_expired(self, now: float) -> None:
        """Drop expired tuples."""
        for key in [key for key, entry in self.entries.items() if entry.expires <= now]:
            self._forget(key)

    def frames(self, now: float) -> Iterator[bytes]:
        """Yield a frame for each tuple, with its remaining time to live or slightly less."""
        soon = ceil(now / _FRAME_CACHE_TIME) * _FRAME_CACHE_TIME
        for key, entry in self.entries.items():
            is_permanent = entry.expires == inf
            moment = 0.0 if is_permanent else soon
            if entry.framed_for != moment:
                entry.framed_for = moment
                left = 0 if is_permanent else int((entry.expires - moment) * 1000)
                is_live = is_permanent or left > 0
                entry.frame = encode(Publish(key, entry.value, left)) if is_live else b""
            if entry.frame and not entry.is_withheld:
                yield entry.frame
