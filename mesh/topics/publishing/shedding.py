"""Drops the unicast backlog of subscribers that enter a feed, if it would saturate the link for long.

Copies for each subscriber may have queued up for seconds before multicast begins. They would delay everything behind
them, and the link's spare capacity might take minutes to clear them. Dropped messages are reported as missed, as if the
queue had been full. Messages with `wait=True`, kept values and the newest ones for `latest` are never dropped.
"""

from __future__ import annotations

from collections.abc import Callable

from covey.messaging.pipe import Pipe
from covey.transports.link import Message, message_size
from covey.transports.stream import StreamLink

from ..multicast.member import Member
from ..multicast.send_queue import SendQueue
from ..multicast.wire import as_missed, decode_rest, encode_rest, kind_of
from ..wire import Kind, published_in
from .subscriber import TopicSubscriber
from .table import TopicTable
from .topic import Topic

_MEASURE_FOR = 0.3
"""Seconds over which the speed of a connection is measured."""
_MAX_DRAIN_TIME = 1.0
"""A backlog is dropped if it would take longer than this many seconds to send."""
_MAX_AGE, _MAX_RECOVERY_TIME = 0.25, 10.0
"""While the unavoidable rest of such a backlog is being sent, the feed drops frames older than `_MAX_AGE` seconds, for
at most `_MAX_RECOVERY_TIME` seconds."""
_COOLDOWN = 1.0
"""Seconds for which the feed keeps dropping afterwards, because the link's queue and the members still have to catch
up."""
_SMALL_BACKLOG = 64 << 10


class _Backlog:
    """The progress of one connection."""

    def __init__(self, member: Member) -> None:
        self.member = member
        self.measured_at: float | None = None
        self.delivered = 0
        self.shed_until = 0.0


def _unsent_bytes(pipe: Pipe) -> int:
    if not isinstance(link := pipe.link, StreamLink):
        return 0
    return link.unacknowledged + sum(map(message_size, (*link.messages_in_flight, *pipe.outbox)))


class Shedder:
    """Watches the connections of one feed's members until their backlogs are gone.

    Args:
        table: the node's topics.
        count_dropped: called with the topic, connection and number of dropped messages.

    Attributes:
        is_link_full: set by the feed when its socket blocks. Otherwise a backlog is due to a slow reader, and is not
            dropped.
        has_priority: whether the rest of most members' backlogs is being sent. The feed then waits, as they could not
            use its messages yet.
    """

    def __init__(self, table: TopicTable, count_dropped: Callable[[Topic, Pipe, int], None]) -> None:
        self._table = table
        self._count_dropped = count_dropped
        self._members: dict[TopicSubscriber, Member] = {}
        self._backlogs: dict[TopicSubscriber, _Backlog] = {}
        self.is_link_full = self.has_priority = False
        self._sheds_until = 0.0

    @property
    def has_backlogs(self) -> bool:
        """Whether a connection may still compete with the feed for the link."""
        return bool(self._backlogs)

    def watch(self, subscriber: TopicSubscriber, member: Member) -> None:
        """Add a subscriber that was just admitted."""
        self.is_link_full &= bool(self._backlogs)
        self._members[subscriber] = member
        if subscriber.pipe is not None and _unsent_bytes(subscriber.pipe) >= _SMALL_BACKLOG:
            self._backlogs[subscriber] = _Backlog(member)

    def forget(self, subscriber: TopicSubscriber) -> None:
        """Remove a subscriber that has left the feed."""
        self._members.pop(subscriber, None)
        self._backlogs.pop(subscriber, None)

    def check(self, queue: SendQueue, now: float) -> None:
        """Drop excess backlog from the connections and from `queue`, the feed's send queue."""
        for subscriber, backlog in list(self._backlogs.items()):
            if backlog.measured_at is None or now >= backlog.measured_at + _MEASURE_FOR:
                self._measure(subscriber, backlog, now)
        shed = sum(now < backlog.shed_until for backlog in self._backlogs.values())
        self.has_priority = 2 * shed > len(self._members)
        if shed:
            self._sheds_until = now + _COOLDOWN
        if now < self._sheds_until:
            self._shed_feed(queue, now)

    def _measure(self, subscriber: TopicSubscriber, backlog: _Backlog, now: float) -> None:
        pipe = subscriber.pipe
        if pipe is None or not isinstance(link := pipe.link, StreamLink):
            return
        left, delivered = _unsent_bytes(pipe), link.sent - link.unacknowledged
        if left < _SMALL_BACKLOG or 0 < backlog.shed_until < now:
            del self._backlogs[subscriber]
        elif backlog.measured_at is not None and self.is_link_full and not backlog.shed_until:
            speed = (delivered - backlog.delivered) / (now - backlog.measured_at)
            if left > speed * _MAX_DRAIN_TIME and not backlog.member.is_silent:
                backlog.shed_until = now + _MAX_RECOVERY_TIME
                pipe.replace_queued([self._shed(frame, subscriber, pipe) for frame in pipe.outbox])
        backlog.measured_at, backlog.delivered = now, delivered

    def _shed(self, frame: Message, subscriber: TopicSubscriber, pipe: Pipe) -> Message:
        if kind_of(frame) == Kind.REST:
            first, frames = decode_rest(frame)
            return encode_rest(first, [self._shed(queued, subscriber, pipe) for queued in frames])
        topic, count = self._droppable(frame)
        if topic is None or pipe in topic.conflated:
            return frame
        subscriber.extra += count
        self._count_dropped(topic, pipe, count)
        return as_missed(frame)

    def _shed_feed(self, queue: SendQueue, now: float) -> None:
        for entry in queue.older_than(now - _MAX_AGE):
            topic, count = self._droppable(entry.frame)
            if topic is None or any(member.pipe in topic.conflated for member in self._members):
                continue
            queue.replace(entry, as_missed(entry.frame))
            for subscriber, member in self._members.items():
                if subscriber.pipe is not None and (member.first_frame or 0) <= entry.number:
                    subscriber.written -= count
                    self._count_dropped(topic, subscriber.pipe, count)

    def _droppable(self, frame: Message) -> tuple[Topic | None, int]:
        """Return the topic of a frame and its number of messages, if they may be dropped."""
        name, count = published_in(frame)
        topic = self._table.topics.get(name.decode()) if count else None
        if topic is None or topic.was_reliable or any(frame == kept for _, kept in topic.kept):
            return None, 0
        return topic, count
