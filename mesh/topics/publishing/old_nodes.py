"""Serves subscribers of earlier releases, in the protocol to which they fall back (`docs/wire/topic-adapters.md`).

A live frame goes to all subscriptions of such a node. A catch-up names its subscription, and waits in the same cursor,
so it keeps its place among the live frames.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from uuid import UUID

from msgspec import msgpack

from covey.errors import ProtocolError
from covey.messaging.pipe import Pipe
from covey.transports.link import Message

from ..log.batch import EARLIER, ENCODING, FORGET, Columns, Reason, Row
from ..log.catch_up import Start
from ..log.frames import Will
from ..log.reader import Gap
from ..old_wire import CLOCK, HAS_ALL_KEPT, HELLO, IS_EARLY, SUBSCRIBE
from ..pattern import TopicPattern
from ..properties import WAITED, split
from ..wire import (
    HEAD,
    LARGE,
    REPORT,
    STAMP,
    WANTS_BATCHES,
    WANTS_COUNTERS,
    WANTS_HISTORY,
    WITH_LONG_NUMBER,
    WITH_NUMBER,
    Kind,
)
from .adapters import Adapter, is_old_deletion
from .content import Content
from .reporter import TrafficReport

_OPTIONS = frozenset((Kind.ENTERING, Kind.FORGOTTEN, Kind.EXACT, Kind.SYNCHRONIZED))
"""The frames that set an option of the next SUBSCRIBE."""
_UNTRUE_AGES = (0, 10_000)
"""Earlier releases state 0 ms for a subscription that resumes after this node's exit, and the oldest of them state 10 s
for any older one, however long connecting took."""


class OldSubscriber(Adapter):
    """A node of an earlier release.

    Args:
        is_legacy: whether it understands no flags in the encoding byte.
    """

    def __init__(self, uuid: UUID, pipe: Pipe, content: Content, *, is_legacy: bool) -> None:
        super().__init__(uuid, pipe, content)
        self.is_legacy = is_legacy
        self._options: dict[int, int] = {}
        self._is_waiting = False
        """Whether it was asked to stop reading instead of dropping messages."""
        self._followed: dict[int, TopicPattern] = {}
        self._stored_until = 0

    def send_control(self, frame: Message) -> None:
        """Send a frame ahead of all unsent batches; a tombstone loses its name."""
        if isinstance(frame, bytes) and frame[0] == Kind.TOMBSTONE:
            frame = self._content.tombstones.without_name(frame)
        super().send_control(frame)

    # -- requests

    def receive(self, requests: list[Message]) -> None:
        """Implement `Recipient.receive`. Other frames belong to features that this node does not announce."""
        for frame in requests:
            if not isinstance(frame, bytes):
                raise ProtocolError("a request has several parts")
            kind = frame[0]
            if kind == Kind.HELLO:
                _, _, asked_at, _ = HELLO.unpack_from(frame, 1)
                self._write_clock(asked_at)
            elif kind == Kind.ASK_CLOCK:
                self._write_clock(int.from_bytes(frame[1:9]))
            elif kind in _OPTIONS:
                self._options[kind] = int.from_bytes(frame[1:9])
            elif kind == Kind.SUBSCRIBE:
                self._subscribe(frame)
            elif kind == Kind.UNSUBSCRIBE:
                self._unsubscribe(int.from_bytes(frame[1:5]))
        self.flush()

    def _write_clock(self, asked_at: int) -> None:
        self.write(bytes((Kind.CLOCK,)) + CLOCK.pack(asked_at, self._log.now()))

    def _subscribe(self, frame: bytes) -> None:
        content = self._content
        log = self._log
        options = self._options
        self._options = {}
        subscription_id, flags, since, age = SUBSCRIBE.unpack_from(frame, 1)
        pattern = TopicPattern(frame[1 + SUBSCRIBE.size :].decode(), exact=Kind.EXACT in options)
        if flags & WANTS_COUNTERS:
            content.watch(self, subscription_id, pattern, flags)
            return
        self._check_backlog()
        content.admit(self, subscription_id, pattern)
        content.report_if_denied(self, pattern.prefix)

        start = self._start_of(flags, since, age, options)
        # A subscription that is repeated is live already, and only wants the stored values.
        frames = (
            [] if subscription_id in self._followed else [*self._catch_up(subscription_id, pattern, start)]
        )
        has_keeper = bool(content.stored.keepers)
        frames.append(WITH_NUMBER.pack(Kind.CURRENT, subscription_id) + bytes((has_keeper,)))
        if subscription_id not in self._followed:
            self._followed[subscription_id] = pattern
            log.start_counting(self._cursor, log.follow(self._cursor, pattern))
        log.append_frames(self._cursor, frames)
        if has_keeper:
            stored_since = since if flags & WANTS_HISTORY else 0
            content.stored.serve(
                self, subscription_id, pattern, stored_since, batched=bool(flags & WANTS_BATCHES)
            )

    def _start_of(self, flags: int, since: int, age: int, options: dict[int, int]) -> Start:
        """Return where a subscription starts: at `since` if that is plausible, or else as early as `age` allows."""
        now = self._log.now()
        is_keeper = options.get(Kind.FORGOTTEN) == 0
        if flags & HAS_ALL_KEPT and since <= now:
            return Start(since, position=since, has_numbers=True)
        sent_at = now
        is_synchronized = Kind.SYNCHRONIZED in options
        if flags & IS_EARLY or is_synchronized:
            sent_at = self._content.time_of_request(self, 0, is_synchronized=False)
        reach = now if age in _UNTRUE_AGES else age * 10**6
        is_plausible = max(0, sent_at - reach) < since <= now and not flags & WANTS_HISTORY
        earliest = max(1, (now if is_synchronized else sent_at) - age * 10**6)
        lookback = 1000 * options.get(Kind.ENTERING, 0)
        return Start(since if is_plausible else earliest, lookback, is_keeper=is_keeper)

    def _catch_up(self, subscription_id: int, pattern: TopicPattern, start: Start) -> Iterator[bytes]:
        content = self._content
        for will in content.wills.changes_for(pattern, start.position):
            if self.may_receive(will.topic.encode()) and (frame := self._will_frame(will)) is not None:
                yield frame
        if not self.is_legacy and (start.is_keeper or start.position):
            yield from map(content.tombstones.without_name, content.foreign_tombstones(self, pattern))
        for batch in self._log.catch_up(self, pattern, start):
            if batch.flags & WAITED:
                self.request_backpressure()
            for row in batch.rows():
                if row.flags & FORGET:
                    yield self._deletion(row.name, row.time)
                    continue
                if is_old_deletion(row):
                    continue
                kind = Kind.KEPT if row.flags & EARLIER or self._log.is_kept(row) else Kind.RECENT
                yield WITH_NUMBER.pack(kind, subscription_id) + b"".join(self._message(row))

    def _unsubscribe(self, subscription_id: int) -> None:
        if self._content.unwatch(self, subscription_id):
            return
        self.patterns.pop(subscription_id, None)
        if (pattern := self._followed.pop(subscription_id, None)) is not None:
            self._log.unfollow(self._cursor, pattern)

    # -- frames

    def _translate(self, columns: Columns, steps: Sequence[slice | Gap]) -> None:
        if columns.reason is Reason.FRAMES:
            for frame in columns.data:
                self.write(frame)
            return
        flags = columns.all_flags()
        if any(flag & WAITED for flag in columns.flags):
            self.request_backpressure()
        rows = [*map(Row, columns.names(), columns.times, [0] * len(flags), flags, columns.data)]
        for step in steps:
            if isinstance(step, Gap):
                self.write(WITH_LONG_NUMBER.pack(Kind.MISSED, step.size) + step.name.encode())
                continue
            for row in rows[step]:
                if row.flags & FORGET:
                    self.write(self._deletion(row.name, row.time))
                    continue
                head, data = self._message(row)
                self.write(head + data if len(data) < LARGE else [head, data])

    def _message(self, row: Row) -> tuple[bytes, bytes]:
        """Return the head and the data of a MESSAGE frame."""
        encoding = row.flags & ENCODING
        data = row.data
        if self.is_legacy:
            encoding, data, *_ = split(encoding, data)
        topic = row.name.encode()
        return HEAD.pack(Kind.MESSAGE, len(topic)) + topic + STAMP.pack(row.time, encoding), data

    def _deletion(self, name: str, until: int) -> bytes:
        if self.is_legacy:
            return bytes((Kind.FORGET,)) + name.encode()
        return WITH_LONG_NUMBER.pack(Kind.FORGOTTEN, until) + name.encode()

    def send_report(self, subscription_id: int, time: int, report: TrafficReport) -> None:
        """Implement `Recipient.send_report`. Such a node knows no reports of kept values."""
        self.send_control(REPORT.pack(Kind.COUNTERS, subscription_id, time) + msgpack.encode(report.counters))
        if report.node is not None:
            self.send_control(REPORT.pack(Kind.NODE, subscription_id, time) + msgpack.encode(report.node))

    def send_will(self, will: Will) -> None:
        """Send last words behind the messages, because the deletion of a topic also deletes its last words."""
        if (frame := self._will_frame(will)) is not None:
            self._log.append_frames(self._cursor, [frame])

    def _will_frame(self, will: Will) -> bytes | None:
        if will.content is not None:
            row = Row(will.topic, will.time, 0, will.encoding, will.content)
        elif not self.is_legacy:
            return self._deletion(will.topic, 0)
        elif (topic := self._log.topics.get(will.topic)) is not None and topic.kept:
            # It cannot withdraw last words without the kept value, so that replaces them.
            row = topic.kept[-1]
        else:
            return None
        return bytes((Kind.WILL,)) + b"".join(self._message(row))

    def send_stored(self, subscription_id: int, frames: Sequence[bytes]) -> None:
        """Implement `Recipient.send_stored`."""
        if self.pipe is not None:
            self._stored_until = self._log.append_frames(self._cursor, frames)

    def is_sending_to(self, subscription_id: int) -> bool:
        """Implement `Recipient.is_sending_to`."""
        return self._cursor.position < self._stored_until

    def request_backpressure(self) -> None:
        """Implement `Recipient.request_backpressure`."""
        if not self._is_waiting:
            self._is_waiting = True
            self.write(bytes((Kind.WAITING,)))
