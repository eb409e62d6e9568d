"""Token buckets. Times are monotonic seconds."""

from math import inf

from covey.util.bounded import BoundedTable


class TokenBucket:
    """Starts with `burst` tokens, and refills at `rate` per second. If both are infinite, there is no limit."""

    __slots__ = ("_at", "_burst", "_rate", "_tokens")

    def __init__(self, rate: float, burst: float) -> None:
        self._rate = rate
        self._burst = burst
        self._tokens = burst
        self._at = 0.0

    def available(self, now: float) -> float:
        """Return the number of tokens, which is negative while `spend` has left a debt."""
        if now > self._at:
            self._tokens = min(self._burst, self._tokens + (now - self._at) * self._rate)
        self._at = now
        return self._tokens

    def take(self, now: float, count: int = 1) -> bool:
        """Take `count` tokens and return True, or none if fewer are left."""
        if self.available(now) < count:
            return False
        self._tokens -= count
        return True

    def spend(self, count: int) -> None:
        """Take `count` tokens even if fewer are left, for work whose size is known only afterwards."""
        self._tokens -= count

    def ready_at(self) -> float:
        """Return when a token is available."""
        return self._at + max(0.0, 1 - self._tokens) / self._rate


class RateLimits:
    """A token bucket per address, with LRU eviction. `global_limit` is the rate and burst of all addresses together."""

    def __init__(
        self, rate: float, burst: float, max_addresses: int, global_limit: tuple[float, float] = (inf, inf)
    ) -> None:
        self._rate = rate
        self._burst = burst
        self._global_bucket = TokenBucket(*global_limit)
        self._buckets: BoundedTable[str, TokenBucket] = BoundedTable(max_addresses)

    def take(self, source: str, now: float) -> bool:
        """Take a token for this address; return whether one was available."""
        bucket = self._buckets.get(source)
        if bucket is None:
            bucket = TokenBucket(self._rate, self._burst)
            self._buckets[source] = bucket
        else:
            self._buckets.move_to_end(source)
        return bucket.take(now) and self._global_bucket.take(now)
