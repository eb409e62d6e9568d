"""Selects the batches with which a new cursor begins: kept values, first messages, or the replay after an exit."""

from collections.abc import Iterator, Mapping, Sequence

from covey.util.values import Value

from ..properties import KEEP
from .batch import Batch, Reason, Retention, Row, batch_of_rows, paginate, select, summarize, time_of
from .topic import Topic


class Start(Value):
    """Where a subscription begins, in timestamps of the publisher.

    Attributes:
        began: when the subscription was opened. It gets the values that were kept then, and all later messages.
        lookback: the nanoseconds before `began` from which the subscription also gets messages without `keep`.
        position, has_numbers: what the subscription has from an earlier cursor; see `Reader`.
        is_keeper: whether the subscription also gets the forget notices from before `began`.
        is_snapshot: whether the subscription gets no messages after the catch-up.
        has_returned: whether the subscriber was a peer before an outage, even if it has never connected.
    """

    began: int
    lookback: int = 0
    position: int = 0
    has_numbers: bool = False
    is_keeper: bool = False
    is_snapshot: bool = False
    has_returned: bool = False

    @property
    def since(self) -> int:
        """The position after which the subscription needs messages."""
        return self.position if self.has_numbers else self.began - self.lookback


class Past(Value):
    """What a publisher still has of some topics.

    Attributes:
        batches: the batches that account for every message after the position `floor`.
        numbers: the message number of each topic at `floor`.
    """

    batches: Sequence[Batch]
    floor: int
    numbers: Mapping[str, int]


def catch_up(
    start: Start, past: Past, topics: Sequence[Topic], forget_notices: Sequence[Row]
) -> Iterator[Batch]:
    """Yield the batches that a subscription lacks on these topics. Messages that no longer exist appear as gaps."""
    state = sorted([*forget_notices, *(row for topic in topics for row in topic.kept)], key=time_of)
    position = start.position
    values: list[Row] = []
    if not start.has_numbers:
        values = _values_at(start.began, past, topics)
        # Messages from before the subscription began are sent only if they still exist. Start after those that are
        # gone, or they would count as missed.
        wanted_after = max(start.began - start.lookback, min(past.floor, start.began), position)
        # The `START` batch must advance the position, or the reader would ignore it as a duplicate.
        position = max(wanted_after, position + 1)
        rows = [row.as_earlier() for row in values]
        if start.is_keeper:
            rows += forget_notices
        rows = [row for row in rows if start.position < row.time <= wanted_after]
        if position > wanted_after:
            rows += [row for row in _rows_around(position, past) if row.time == position]
        numbers = _numbers_at(position, start.began, past, topics)
        *pages, final = paginate(sorted(rows, key=time_of))
        for page in pages:
            yield batch_of_rows(page[-1].time, {}, page, Reason.EARLIER, Retention.FIXED)
        yield batch_of_rows(position, numbers, final, Reason.START, Retention.FIXED)
    if position < past.floor:
        # Leave out values that were kept without being published. They have no number, and `Log.repeat_kept` sends
        # them.
        rows = [row for row in state if position < row.time <= past.floor and not _is_only_kept(row)]
        yield from summarize(past.floor, {}, rows, Reason.MISSED)
        position = past.floor
    batches = [batch for batch in past.batches if batch.until > position]
    if batches:
        batches[0] = select(batches[0], batches[0].last, after=position)
    current = {(row.name, row.time) for row in values}
    for batch in batches:
        may_have_replaced_values = not start.has_numbers and position < start.began and batch.flags & KEEP
        yield _without_replaced(batch, start.began, current) if may_have_replaced_values else batch
        position = batch.until


def _is_only_kept(row: Row) -> bool:
    return not row.number and bool(row.flags & KEEP)


def _rows_around(position: int, past: Past) -> list[Row]:
    """Return the rows of the batch that covers a position."""
    batch = next((batch for batch in past.batches if batch.until >= position), None)
    return [] if batch is None else batch.rows()


def _values_at(time: int, past: Past, topics: Sequence[Topic]) -> list[Row]:
    """Return the values that were kept at a time, including replaced ones that `past` still has."""
    changed = {topic.name: topic for topic in topics if topic.has_kept_after(time)}
    earlier: dict[str, dict[int, Row]] = {name: {} for name in changed}
    with_kept = [batch for batch in past.batches if batch.flags & KEEP] if changed else []
    for batch in with_kept:
        for row in batch.rows():
            if row.name in changed and row.flags & KEEP and changed[row.name].kept_since < row.time <= time:
                earlier[row.name][row.time] = row
    values = []
    for topic in topics:
        found = earlier.get(topic.name, {}) | {row.time: row for row in topic.kept if row.time <= time}
        if found:
            # How many values the topic kept at that time is not recorded, so assume as many as it keeps now.
            values += sorted(found.values(), key=time_of)[-len(topic.kept) :]
    return values


def _numbers_at(position: int, began: int, past: Past, topics: Sequence[Topic]) -> dict[str, int]:
    """Return the numbers at which a new subscription starts. Later gaps count as losses."""
    numbers = dict(past.numbers)
    for batch in past.batches:
        if batch.until > position:
            numbers |= {row.name: row.number for row in batch.rows() if row.number and row.time <= position}
            break
        if batch.reason is Reason.EVICTED:
            numbers |= dict.fromkeys(batch.last, 0)
        else:
            numbers |= {name: number for name, number in batch.last.items() if number}
    if position < past.floor:
        for topic in topics:
            if topic.born <= past.floor:
                numbers[topic.name] = _number_before_floor(
                    topic, numbers.get(topic.name, 0), began, past.floor
                )
    return numbers


def _number_before_floor(topic: Topic, at_floor: int, began: int, floor: int) -> int:
    """Estimate a topic's number at a time that the log no longer covers. The result never overstates a loss."""
    if topic.born > began:
        return 0  # The topic is newer than the subscription, so all its messages count.
    for row in topic.kept:
        if row.number and began < row.time <= floor:
            return row.number - 1
    # Without a kept value as evidence, only the topic's last message is known to be newer than `began`.
    has_lost_last = began < topic.last_time <= floor
    return at_floor - 1 if has_lost_last else at_floor


def _without_replaced(batch: Batch, began: int, current: set[tuple[str, int]]) -> Batch:
    """Leave out the kept values that were outdated when a subscription began; mark those still current as earlier."""
    rows = []
    for row in batch.rows():
        if row.time > began or not row.flags & KEEP:
            rows.append(row)
        elif (row.name, row.time) in current:
            rows.append(row.as_earlier())
    # The messages that a `SUMMARY` batch lacks are real losses. Keep its reason, because with `Reason.EARLIER` the
    # subscriber would not count them.
    if batch.retention is Retention.SUMMARY:
        return batch_of_rows(batch.until, batch.last, rows, batch.reason, batch.retention)
    return batch_of_rows(batch.until, batch.last, rows, Reason.EARLIER)
