"""Measures a busy link, and divides its capacity between overlapping subscriptions.

A *viewer* is a cursor with `latest` or `max_age`, which may skip messages. A *consumer* is a plain cursor of the same
connection that needs all of the same messages. `overlap.py` applies the decisions that are made here.
"""

from collections.abc import Collection, Iterable, Sequence
from itertools import accumulate
from typing import Final

from .cursor import Cursor, CursorOwner

REVIEW_INTERVAL: Final = 50_000_000
"""Nanoseconds between updates of the rates."""
_PATIENCE: Final = 10**9
"""Nanoseconds for which batches must wait without a break before any viewer is limited. A link that is idle now and
then can carry a copy for each cursor."""
_MEMORY: Final = 4.0
"""The time constant of the rates, in seconds."""
_LOAD_MEMORY: Final = 30.0
"""The time constant, in seconds, of the rates that consumers need. With less, one large message would look like an
overload, and the pause after it like spare capacity."""
_LIGHT_SHARE: Final = 1 / 16
"""A viewer that wants at most this fraction of the capacity is *light*. Its messages may be urgent, so it is not
limited."""
_MAX_LIGHT_OF_SPARE: Final = 3 / 4
"""If the light viewers together want more than this fraction of the spare capacity, only the lightest stay unlimited,
up to a total of `_LIGHT_SHARE`."""
_MIN_SHARE: Final = 1 / 32
"""The limited viewers together get at least this fraction of the capacity, so that they never stop."""
_MAX_COST: Final = 30 * 10**9
"""A consumer may wait for a cursor with a wider pattern, so that the two share frames. The link then carries that
cursor's other topics first, which may delay the consumer's catching up by at most this many nanoseconds."""
_THROTTLING_BYTES: Final = 8 << 20
"""A consumer with this backlog of `wait=True` messages may be slowing down its publisher, which hides an overload."""
_MIN_SHARE_IF_THROTTLED: Final = 1 / 4
"""Replaces `_MIN_SHARE` while a consumer has `_THROTTLING_BYTES` of backlog. A publisher with `wait=True` would
otherwise take all the capacity that the viewers give up."""


class _Rate:
    """The moving average of a counter of bytes.

    Attributes:
        mean: the recent bytes per second.
        ripple: how far `mean` swings around the true rate, because the bytes come in bursts.
    """

    def __init__(self, total: int = 0) -> None:
        self.mean = 0.0
        self.ripple = 0.0
        self._total = total
        self._span = 0.0
        """The seconds that the average covers."""

    def update(self, total: int, seconds: float, memory: float = _MEMORY) -> None:
        """Add a reading of the counter, taken `seconds` after the previous one. `memory` is the time constant."""
        self._span = max(seconds, min(self._span + seconds, memory))
        decay = 1 - seconds / self._span
        increase = (total - self._total) / self._span
        self._total = total
        self.ripple = max(decay * self.ripple, increase / 2)
        self.mean = decay * self.mean + increase

    @property
    def low(self) -> float:
        """The lowest true rate that is consistent with `mean`, in bytes per second."""
        return self.mean - self.ripple


class Budget:
    """The rates of one connection, measured since batches began to wait. Only a full link shows its capacity.

    Attributes:
        waiting: the consumers that pause for cursors which are slightly behind them, so as to share frames.
        horizon: the oldest position of a cursor for which those consumers pause. A cursor that keeps losing ground soon
            falls behind the horizon, and then no longer delays them.
    """

    def __init__(self, owner: CursorOwner, now: int) -> None:
        self.waiting: set[Cursor] = set()
        self.horizon = now
        self.reviewed_at = now
        self._began = now
        self._owner = owner
        self._demands: dict[Cursor, _Rate] = {}
        """The rate at which each overlapping cursor is given batches."""
        self._one_copy = _Rate(owner.appended_bytes)
        """The rate that all cursors together need if each batch is sent only once."""
        self._sent_bytes = 0
        self._capacity = _Rate()
        self._overlapping_bytes = 0
        self._available = _Rate()
        """The part of the capacity that the overlapping cursors get, after the connection's other traffic."""
        self._shares: dict[Cursor, float] = {}
        """For each limited viewer, the bytes per second that it may send on its own while a consumer has batches."""
        self._debts: dict[Cursor, float] = {}
        """For each viewer, the bytes that it has sent ahead of a consumer, minus its share up to the last review."""
        self._indebted: set[Cursor] = set()
        """The viewers that have used up their share."""

    def count(self, sharing: Sequence[Cursor], size: int) -> None:
        """Record a piece that was sent for these cursors."""
        self._sent_bytes += size
        if not self._demands.keys().isdisjoint(sharing):
            self._overlapping_bytes += size

    def charge(self, viewers: Sequence[Cursor], size: int) -> None:
        """Record that a piece for these viewers has delayed a consumer."""
        for viewer in filter(self._shares.__contains__, viewers):
            self._debts[viewer] += size / len(viewers)
            # Stop the viewer as soon as it has used up its share. By the next review, it could otherwise have run up a
            # debt that pauses it for long.
            if self._debts[viewer] > self._shares[viewer] * REVIEW_INTERVAL / 1e9:
                self._indebted.add(viewer)

    def must_yield(self, cursor: Cursor) -> bool:
        """Return whether a ready cursor is a viewer that must leave its turn to the consumers.

        A viewer of rare, large messages looks light between them and loses its entry in `_shares`, but its debt
        remains. Such a debt delays only a large batch, because small ones may be urgent.
        """
        if cursor not in self._indebted:
            return False
        return cursor in self._shares or len(cursor.unsent[0].content) > self._light_rate * _MEMORY

    def remove(self, cursor: Cursor) -> None:
        """Forget a cursor that no longer overlaps."""
        self._demands.pop(cursor, None)
        self._shares.pop(cursor, None)
        self._debts.pop(cursor, None)
        self._indebted.discard(cursor)
        self.waiting.discard(cursor)

    def review(self, overlapping: Collection[Cursor], followers: Collection[Cursor], now: int) -> None:
        """Update the rates, and decide which viewers are limited and which consumers pause for other cursors.

        Args:
            followers: the cursors that share the frames of the consumer that is furthest behind, or for which that
                consumer pauses. They need no share of their own.
        """
        seconds = (now - self.reviewed_at) / 1e9
        self.reviewed_at = now
        self._update_rates(overlapping, seconds)
        if now < self._began + _PATIENCE:
            return
        consumers = [cursor for cursor in overlapping if not cursor.is_viewer]
        viewers = [cursor for cursor in overlapping if cursor.is_viewer and cursor not in followers]
        viewers.sort(key=self._mean_demand)
        exempt = self._count_exempt(viewers, self._demand_of(consumers))
        heavy = viewers[exempt:]
        available = self._available.mean - sum(map(self._mean_demand, viewers[:exempt]))
        is_throttled = any(consumer.waited_bytes >= _THROTTLING_BYTES for consumer in consumers)
        minimum = available * (_MIN_SHARE_IF_THROTTLED if is_throttled else _MIN_SHARE)
        if not self._can_catch_up(consumers, available - minimum):
            self._shares = {}
            self._repay(seconds)
            self.waiting = set()
            return
        # A consumer that is ahead of the followers needs its own copy of their topics.
        ahead = [consumer for consumer in consumers if consumer not in followers]
        spare = available - self._demand_of(followers) - self._demand_of(ahead)
        self._shares = self._divide(max(spare / 2, minimum), heavy)
        self._repay(seconds)
        self._plan_waiting(consumers, now)

    def _repay(self, seconds: float) -> None:
        """Reduce each viewer's debt by its share of `seconds`. Viewers without a share split `_light_rate` equally."""
        for viewer in self._shares:
            self._debts.setdefault(viewer, 0.0)
        without_share = self._indebted - self._shares.keys()
        default_rate = self._light_rate / max(1, len(without_share))
        for viewer, debt in self._debts.items():
            rate = self._shares.get(viewer, default_rate)
            self._debts[viewer] = max(0.0, debt - seconds * rate)
        self._indebted = {viewer for viewer, debt in self._debts.items() if debt}

    @property
    def _light_rate(self) -> float:
        return _LIGHT_SHARE * self._capacity.mean

    def _update_rates(self, overlapping: Collection[Cursor], seconds: float) -> None:
        # A publisher with `wait=True` takes whatever capacity the viewers give up. Use the short average then, because
        # the long one would hide that this publisher fills the link.
        may_be_upload = any(cursor.waited_bytes for cursor in overlapping if not cursor.is_viewer)
        load_memory = _MEMORY if may_be_upload else _LOAD_MEMORY
        self._one_copy.update(self._owner.appended_bytes, seconds, load_memory)
        self._capacity.update(self._sent_bytes, seconds)
        if self._demands:
            self._available.update(self._overlapping_bytes, seconds)
        for cursor in overlapping:
            if cursor in self._demands:
                memory = _MEMORY if cursor.is_viewer else load_memory
                self._demands[cursor].update(cursor.appended_bytes, seconds, memory)
            else:
                self._demands[cursor] = _Rate(cursor.appended_bytes)

    def _mean_demand(self, cursor: Cursor) -> float:
        return self._demands[cursor].mean

    def _demand_of(self, cursors: Iterable[Cursor]) -> float:
        """Return the most that some cursors need together, if they share frames where they can."""
        return min(sum(map(self._mean_demand, cursors)), self._one_copy.mean)

    def _count_exempt(self, viewers: Sequence[Cursor], consumed: float) -> int:
        """Return how many of `viewers`, which are sorted by rising demand, are light enough to stay unlimited."""
        limit = self._light_rate
        light = [demand for demand in map(self._mean_demand, viewers) if demand <= limit]
        if sum(light) <= _MAX_LIGHT_OF_SPARE * (self._available.mean - consumed):
            return len(light)
        return sum(total <= limit for total in accumulate(light))

    def _divide(self, rate: float, viewers: Sequence[Cursor]) -> dict[Cursor, float]:
        """Divide `rate` among viewers, half equally and half by demand, so that many sensors cannot starve a camera."""
        total = sum(map(self._mean_demand, viewers)) or 1.0
        return {
            viewer: rate / 2 * (1 / len(viewers) + self._mean_demand(viewer) / total) for viewer in viewers
        }

    def _can_catch_up(self, consumers: Sequence[Cursor], capacity: float) -> bool:
        separately = sum(self._demands[consumer].low for consumer in consumers)
        return min(separately, self._one_copy.low) < capacity

    def _plan_waiting(self, consumers: Sequence[Cursor], now: int) -> None:
        """Set `waiting` and `horizon`: which consumers pause for other cursors, and how far behind those may be."""
        available = self._available.mean
        # Only a consumer that needs over half of the capacity pauses. For a smaller one, the link has room for a second
        # copy of its topics.
        large = {one for one in consumers if self._mean_demand(one) > self._capacity.mean / 2}
        # The smaller consumers do not pause, so each may need its own copy of its topics.
        copies = sum(self._mean_demand(one) for one in consumers if one not in large)
        # Subtracting `other_traffic` may remove too much, because that traffic can consist of further copies of the
        # same batches. The largest demand of a single cursor is therefore a second lower bound.
        other_traffic = self._capacity.mean - available
        widest = max(map(self._mean_demand, self._demands), default=0.0)
        together = max(self._one_copy.mean - other_traffic, widest) + copies
        if together >= available:
            self.waiting = set()
            return
        self.waiting = large
        alone = min(self._demand_of(consumers), together)
        # Making up for one second of lag takes `demand / (available - demand)` seconds.
        cost_per_lag = together / (available - together) - alone / (available - alone)
        self.horizon = now - int(_MAX_COST / cost_per_lag) if cost_per_lag > 0 else 0
