"""The batches that a publisher holds for subscriptions that have no cursor yet."""

from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Sequence
from itertools import chain, groupby, islice
from operator import attrgetter
from typing import Final

from .batch import Batch, Row, merge_parts, part_of, time_of

MAX_RECENT_BYTES = 2 << 20
"""The usual size of the recent batches. It fits into the CPU cache, whereas a larger one slows down every message."""
_MAX_DECODED_ROWS: Final = 200_000
"""The number of decoded messages that are cached. It covers the usual size, and takes about 40 MB."""
_until_of = attrgetter("until")


class Recent:
    """The newest batches of a log, up to a total size.

    A node may open thousands of subscriptions at once. The first one therefore builds an index, so that each costs
    only as much as its own topics. Publishing never pays for that index.

    Attributes:
        floor: the position after which the batches have every message.
        stale_until: the batches up to this position are only for subscriptions that resume.
        size, max_size: the total size of the batches in bytes, and its limit.
        added_bytes: the total size of all batches that were ever added.
    """

    def __init__(self) -> None:
        self.floor = 0
        self.stale_until = 0
        self.size = 0
        self.added_bytes = 0
        self.max_size = MAX_RECENT_BYTES
        self._flushes: deque[Sequence[Batch]] = deque()
        """For each flush, its batches for different sets of cursors. The batches of one flush have the same
        position."""
        self._index: _Index | None = None

    def add(self, parts: Sequence[Batch]) -> None:
        """Add the batches of one flush, and release the oldest ones beyond the limit."""
        self._flushes.append(parts)
        for part in parts:
            self.size += part.size
            self.added_bytes += part.size
        # The batches that were just added stay even if they exceed the limit. A subscription that needs them may be on
        # its way to this publisher.
        while self.size > self.max_size and len(self._flushes) > 1:
            self._release_oldest()

    def release(self, until: int) -> None:
        """Release the batches up to a position, and those that exceed `max_size`."""
        while self._flushes and (self._flushes[0][0].until <= until or self.size > self.max_size):
            self._release_oldest()
        self._index = None

    def mark_stale(self, until: int) -> None:
        """Withhold the batches up to a position from subscriptions that meet this publisher for the first time."""
        self.stale_until = self.rewind(until, 0) or self.stale_until

    def _release_oldest(self) -> None:
        for part in self._flushes.popleft():
            self.size -= part.size
            self.floor = part.until
        if self._index is not None and self.floor > self._index.expires_at:
            self._index = None

    def rewind(self, position: int, size: int) -> int:
        """Return the position that is about `size` bytes of batches before `position`; 0 if there are not that many."""
        index = bisect_right(self._flushes, position, key=lambda parts: parts[0].until)
        while index and size > 0:
            index -= 1
            size -= sum(part.size for part in self._flushes[index])
        return self._flushes[index - 1][0].until if index else 0

    def names(self, since: int = 0) -> Collection[str]:
        """Return the topics of the batches after a position, and possibly some more. They may have been evicted."""
        return self._indexed(since).batches.keys()

    def find(self, names: Iterable[str], since: int) -> list[Batch]:
        """Return the batches after a position that have any of these topics, in order."""
        return self._indexed(since).find(names, max(since, self.floor))

    def divide(self, batches: Iterable[Batch], names: Iterable[str]) -> list[Batch]:
        """Return the messages of some topics in batches that `find` has returned, as one batch for each flush."""
        index = self._indexed(self._newest)
        wanted = set(names)
        parts = (index.part(batch, wanted) for batch in batches)
        return [merge_parts([*group]) for _, group in groupby(parts, _until_of)]

    @property
    def _newest(self) -> int:
        return self._flushes[-1][0].until if self._flushes else self.floor

    def _indexed(self, since: int) -> _Index:
        """Return an index that covers all batches after a position."""
        newest = self._newest
        if self._index is None:
            self._index = _Index(newest)
        index = self._index
        index.add(chain(self._between(since, index.after), self._between(index.until, newest)))
        index.after = min(index.after, since)
        index.until = newest
        return index

    def _between(self, after: int, until: int) -> Iterable[Batch]:
        if after >= until:
            return ()
        begin, end = (
            bisect_right(self._flushes, at, key=lambda parts: parts[0].until) for at in (after, until)
        )
        return chain.from_iterable(islice(self._flushes, begin, end))


class _Index:
    """The batches of each topic, between the positions `after` and `until`.

    Attributes:
        expires_at: the index is discarded when `Recent.floor` passes this position, so that it keeps few released
            batches alive.
    """

    def __init__(self, position: int) -> None:
        self.after = position
        self.until = position
        self.expires_at = position
        self.batches: defaultdict[str, list[Batch]] = defaultdict(list)
        self._decoded: dict[int, tuple[Batch, dict[str, list[Row]]]] = {}
        """By the `id` of each batch that had to be divided, the batch and its messages by topic."""
        self._decoded_rows = 0

    def add(self, batches: Iterable[Batch]) -> None:
        for batch in batches:
            for name in batch.last:
                self.batches[name].append(batch)

    def find(self, names: Iterable[str], since: int) -> list[Batch]:
        """Return the batches after a position that have any of these topics, in order."""
        found = {
            id(batch): batch for name in names for batch in self.batches.get(name, ()) if batch.until > since
        }
        return sorted(found.values(), key=_until_of)

    def part(self, batch: Batch, wanted: set[str]) -> Batch:
        """Return the part of a batch that belongs to some topics."""
        names = sorted(batch.last.keys() & wanted)
        if len(names) == len(batch.last):
            return batch
        if id(batch) not in self._decoded:
            if self._decoded_rows >= _MAX_DECODED_ROWS:
                return part_of(batch, names, batch.rows_of(wanted))
            self._decode(batch)
        _, by_topic = self._decoded[id(batch)]
        rows = sorted((row for name in names for row in by_topic.get(name, ())), key=time_of)
        return part_of(batch, names, rows)

    def _decode(self, batch: Batch) -> None:
        by_topic: dict[str, list[Row]] = {}
        for row in batch.rows():
            by_topic.setdefault(row.name, []).append(row)
        self._decoded[id(batch)] = batch, by_topic
        self._decoded_rows += batch.count
