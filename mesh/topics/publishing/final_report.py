"""Replaces the queue of a slow subscriber with a report, when the node has no more time to send it."""

from __future__ import annotations

from collections.abc import Mapping

from covey.messaging.pipe import Pipe
from covey.transports.link import Message

from ..feed_frames import messages_in, rest_as_missed
from ..numbers import Reason, numbered, numbers_frames, reason_of
from ..pieces import content_of
from ..wire import WITH_LONG_NUMBER, WITH_NUMBER, Kind, published_in, wrap
from . import legacy
from .subscriber import TopicSubscriber
from .table import TopicTable
from .topic import KeptValue, Topic

LastWords = Mapping[Topic, KeptValue]
"""The last words that the node has published."""
_DISCARDED = frozenset(
    (Kind.MESSAGE, Kind.BLOCK, Kind.BUNDLE, Kind.KEPT, Kind.RECENT, Kind.NUMBERED, Kind.STORED, Kind.HISTORY)
) | {Kind.COMPLETE, Kind.COUNTERS, Kind.NODE, Kind.WILL, Kind.SYNC, Kind.PIECE, Kind.RECALL, Kind.PROBE}
"""The frames that a closing publisher discards. The others are small, and control the connection."""


def replace_queue(table: TopicTable, pipe: Pipe, subscriber: TopicSubscriber, last_words: LastWords) -> int:
    """Discard the queued messages, and send last words and final numbers instead. Return how many are lost.

    Each subscription compares those numbers with its own, so it does not matter which messages were in the queue.
    """
    # What is discarded here must not count again as being in transit.
    subscriber.queued -= sum(map(messages_in, pipe.outbox)) + subscriber.backlog.messages
    frames = [*pipe.outbox, *subscriber.backlog.take_all()]
    if subscriber.lanes is not None:
        frames += subscriber.lanes.discard()
    pipe.reset()
    discarded = []
    lost_from_feed = 0
    for frame in frames:
        content = content_of(frame)
        head = _head_of(content)
        is_loss_report = head[0] == Kind.NUMBERS and reason_of(head) == Reason.MISSED
        if head[0] == Kind.REST:  # The member needs as many frames as the feed has announced.
            replacement, count = rest_as_missed(frame, has_numbers=subscriber.has_numbers)
            pipe.write(replacement)
            lost_from_feed += count
        elif head[0] in _DISCARDED or is_loss_report:
            discarded.append(content)
        else:
            pipe.write(frame)

    if not subscriber.has_numbers:
        words = [value.frame for value in last_words.values()]
        return lost_from_feed + legacy.report_discarded(subscriber, discarded, words)
    for number, pattern in subscriber.patterns.items():
        topics = table.topics_for(subscriber, pattern)
        matching = [last_words[topic] for topic in topics if topic in last_words]
        for value in sorted(matching, key=lambda value: value.at):
            pipe.write(numbered(value.number, wrap(Kind.RECENT, number.to_bytes(4), value.frame)))
        numbers = {topic.encoded: topic.messages for topic in topics if topic.messages}
        for report in numbers_frames(number, Reason.MISSED, numbers):
            pipe.write(report)
    return lost_from_feed + _count_messages(discarded, last_words)


def _count_messages(frames: list[Message], last_words: LastWords) -> int:
    """Return the number of messages in frames, for the statistics. Several subscriptions may replay the same ones."""
    # Last words are not lost, because they are sent again.
    words = {id(value.frame) for value in last_words.values()}
    live = 0
    for frame in frames:
        if id(frame) not in words:
            _, count = published_in(frame)
            live += count

    replayed = {}
    for head in map(_head_of, frames):
        if head[0] != Kind.NUMBERED:
            continue
        _, number = WITH_LONG_NUMBER.unpack_from(head)
        inner = head[WITH_LONG_NUMBER.size :]
        if inner[0] == Kind.EXPIRED:
            continue  # It is a report, and wraps no message.
        name, count = published_in(inner[WITH_NUMBER.size :])
        replayed[name, number] = count
    for topic, value in last_words.items():
        replayed.pop((topic.encoded, value.number), None)
    return live + sum(replayed.values())


def _head_of(frame: Message) -> bytes:
    """Return the part of a frame that begins with its kind. A block for shared memory has an empty part before it."""
    if isinstance(frame, bytes):
        return frame
    return frame[0] or frame[1]
