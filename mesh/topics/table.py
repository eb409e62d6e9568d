"""The topics of this node, with their kept values and subscribers.

A topic knows the connections that get it (`Topic.pipes`); they change only with subscriptions. `TopicTable.publish`
writes the first message of a turn of the event loop to each of them at once. Those that follow with the same topic,
size and encoding are collected, and `flush` sends them as one block.

| subscribers | get a message |
| --- | --- |
| with room in their queue | at once |
| without | not; they are told how many they missed |
| that are still getting kept values | after these (`backlog.py`) |
| that are only connecting | with their subscription, from `recent` (`first_frames.py`) |
| whose connection broke | not; when they are back, `marks` tell how many they missed |
"""

from __future__ import annotations

import asyncio
import time
from bisect import bisect_left, insort
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import itemgetter
from time import monotonic_ns
from typing import Final

import msgspec

from covey.bounded import BoundedTable
from covey.errors import MessageTooLarge, OptionError
from covey.messaging.pipe import Pipe
from covey.transports.link import Message
from covey.transports.shared_memory import LEAST_SHARED

from ..headers import LARGEST_FRAME
from .marks import Marks
from .older import for_older
from .pattern import LONGEST_TOPIC, TopicPattern
from .properties import KEEP, WAITED, split
from .subscriber import Absence, TopicSubscriber
from .topic import Topic
from .wire import BLOCK, LARGE, encode_times

_MOST_TOPICS = 100_000
"""Topics whose counters and subscribers are stored; beyond that, the oldest one without a kept value is removed."""
_MOST_INSERTED = 100
"""New topics that are inserted into the sorted ones; with more, all are sorted anew."""
_MOST_AWAY = 1000
"""Subscribers that are remembered after their connection broke."""
_MOST_COUNTS = 300_000
"""Numbers that are stored to know what they miss; beyond that, those who left first are forgotten."""
_RECENT = 10_000
_RECENT_OCTETS, _MORE_OCTETS = 2 << 20, 32 << 20
"""The latest frames, for subscribers that are new or were away, and their octets: more while somebody is expected. Else
they fit into a processor's cache, as each message would take a fifth more time."""
_HELD = 30.0
"""Seconds after which these are released."""
_TURN: Final = 1_000_000
_SHORT_TURN: Final = 250_000
"""Nanoseconds of publishing after which the event loop should run; less for large messages, which soon fill the queues
of subscribers."""
_LARGEST_BLOCK = 256 * 1024
"""Octets of a block."""


class _Block(msgspec.Struct):
    """Messages of one topic, size and encoding that were published in a row and are sent together."""

    topic: Topic
    name: str
    size: int
    encoding: int
    receivers: int
    data: list[bytes]
    times: list[int]


class TopicTable:
    """The topics of one node, and publishing to them; the module's docstring explains how.

    Args:
        missed: called with a subscriber whose queue is full, and the number of messages.
        publish_plainly: sends topic and data to plain SUB sockets; returns their number.

    Attributes:
        copies: number of queued messages, counted for each subscriber.
    """

    def __init__(
        self, missed: Callable[[Topic, Pipe, int], None], publish_plainly: Callable[[bytes, bytes], int]
    ) -> None:
        self.topics: dict[str, Topic] = {}
        self._unkept: OrderedDict[str, None] = OrderedDict()
        """The names of topics without kept values, the oldest first."""
        self._order: list[tuple[bytes, Topic]] = []
        """The topics in sorted order, also some that were removed, but none of `_unsorted`."""
        self._unsorted: list[Topic] = []
        self.subscribers: dict[Pipe, TopicSubscriber] = {}
        self.away: BoundedTable[bytes, Absence] = BoundedTable(_MOST_AWAY)
        """Subscribers whose connection broke, by session."""
        self.marks: Marks[Topic] = Marks()
        self.recent: deque[tuple[int, Topic, Message, int, bool]] = deque()
        """The latest frames, each with the time of its last message, its octets, and whether it was kept."""
        self._release: asyncio.TimerHandle | None = None
        self._most_octets = _RECENT_OCTETS
        """How many octets `recent` may have now."""
        self.has_plain = False
        """Whether there are subscribers that only support prefixes and messages of two frames."""
        self.hear_own: Callable[[str, bytes, int, int], None] | None = None
        """Takes topic, data, encoding and time of this node's messages for its own subscriptions. Use `deliver_own`."""
        self.copies = 0
        self._missed = missed
        self._publish_plainly = publish_plainly
        self._loop = asyncio.get_running_loop()
        self._epoch = time.time_ns() - time.monotonic_ns()
        self._last = self._expected_until = self._recent_octets = self._published = 0
        self._block: _Block | None = None
        """The messages that are being collected."""
        self._turn_at = 0
        """Time at which the event loop should run, so that published messages are sent. Nanoseconds."""

    @property
    def published(self) -> int:
        """Number of published messages."""
        self.flush()
        return self._published

    def now(self) -> int:
        """Return the time for a message in nanoseconds; each call returns a later one."""
        self._last = now = max(monotonic_ns(), self._last + 1)
        return now + self._epoch

    def publish(self, name: str, data: bytes, encoding: int = 0, keep: int = 0) -> int:
        """Queue a message for all subscribers.

        Args:
            name: of the topic.
            data: encoded.
            encoding: of `data`, perhaps with flags (`properties.py`).
            keep: number of messages of the topic to keep, including this one.

        Returns:
            The number of receivers; its complement (~) if the event loop should run now.

        Raises:
            MessageTooLarge: the message is larger than receivers accept.
        """
        block = self._block
        if block is not None:
            if name == block.name and len(data) == block.size and encoding == block.encoding and not keep:
                block.data.append(data)
                block.times.append(now := monotonic_ns())
                return block.receivers if now < self._turn_at else ~block.receivers
            self.flush()
        return self._publish_singly(name, data, encoding, keep)

    def publish_many(self, name: str, data: Sequence[bytes], encoding: int = 0) -> int:
        """Queue messages of one topic in one step; see `publish`. There must be at least one."""
        count = self.publish(name, data[0], encoding)
        rest, size = data[1:], len(data[0])
        if not rest:
            return count
        is_even = set(map(len, rest)) == {size}
        if (block := self._block) is not None and is_even:
            now = monotonic_ns()
            block.data += rest
            block.times += range(now, now + len(rest))
            return block.receivers if now < self._turn_at else ~block.receivers
        for one in rest:
            count = self.publish(name, one, encoding)
        return count

    def _publish_singly(self, name: str, data: bytes, flags: int, keep: int) -> int:
        topic, now, size = self.topics.get(name) or self.topic(name), self.now(), len(data)
        if size > LARGEST_FRAME:
            raise MessageTooLarge(size, LARGEST_FRAME, "a message between nodes")
        if keep < 0:
            raise OptionError("keep", f"must be at least 0; got {keep}")
        encoding, waits = flags & ~WAITED, flags >= WAITED
        if keep:
            encoding |= KEEP
        message = topic.frame(now, encoding, data)
        send = self._send if encoding < KEEP else self._send_flagged
        count = send(topic, message, 1, waits, at_once=not self._turn_at)
        if topic.mark != self.marks.newest:
            self.marks.note(topic)
        topic.messages += 1
        self._published += 1
        topic.octets += size
        topic.note_last(now, encoding, data)
        if keep:
            self._unkept.pop(name, None)
            topic.keep(now, message, keep)
        self._remember(now, topic, message, size, is_kept=bool(keep))
        if self.has_plain:
            count += self._publish_plainly(topic.encoded, split(encoding, data).data)
        if self.hear_own is not None:
            self.hear_own(name, data, encoding, now)
        if size < LARGE and topic.is_simple and not keep:
            self._block = _Block(topic, name, size, flags, count, [], [])
        return ~count if self._is_turn(size) else count

    def _send_flagged(
        self,
        topic: Topic,
        message: Message,
        messages: int,
        waits: bool,  # noqa: FBT001
        *,
        at_once: bool,
    ) -> int:
        """Write a frame whose encoding has flags, which older subscribers get without."""
        older = [pipe for pipe in topic.pipes if self.subscribers[pipe].is_older]
        if not older:
            return self._send(topic, message, messages, waits, at_once=at_once)
        others = [pipe for pipe in topic.pipes if pipe not in older]
        count = self._send(topic, message, messages, waits, at_once=at_once, pipes=others)
        for one in for_older(message):
            received = self._send(topic, one, 1, waits, at_once=False, pipes=older)
        return count + received

    def _send(
        self,
        topic: Topic,
        message: Message,
        messages: int,
        waits: bool,  # noqa: FBT001
        *,
        at_once: bool,
        pipes: Sequence[Pipe] | None = None,
    ) -> int:
        """Write a frame to all subscribers, without `waits` only to those with room; return their number.

        The first frame of a turn is sent at once, as it is often the only one; further ones are sent together.
        """
        count, is_large = 0, len(message) >= LEAST_SHARED or type(message) is list
        for pipe in topic.pipes if pipes is None else pipes:
            if pipe.full:
                count += self._send_to_full(topic, pipe, message, messages, waits)
                continue
            if is_large:
                self.subscribers[pipe].offer_memory()
            pipe.at_once = at_once
            pipe.write(message)
            count += 1
            if messages > 1:
                self.subscribers[pipe].extra -= messages - 1
        self.copies += count * messages
        return count

    def _send_to_full(self, topic: Topic, pipe: Pipe, message: Message, messages: int, waits: bool) -> bool:  # noqa: FBT001
        """Send a frame to a subscriber without room, if it is still getting kept values or the publisher waited."""
        subscriber = self.subscribers[pipe]
        if subscriber.backlog.is_behind and subscriber.backlog.add(message, messages, always=waits):
            subscriber.extra -= messages
            return True
        if waits:
            pipe.write(message)
            subscriber.extra -= messages - 1
            return True
        self._missed(topic, pipe, messages)
        return False

    # -- turns and blocks

    def _is_turn(self, size: int) -> bool:
        """Whether the event loop should run, as messages were published for a while without it."""
        if not self._turn_at:
            self._turn_at = self._last + _TURN
            self._loop.call_soon(self._turned)
        if size >= LARGE:
            self._turn_at = min(self._turn_at, self._last + _SHORT_TURN)
        return self._last >= self._turn_at

    def _turned(self) -> None:
        self.flush()
        self._turn_at = 0

    def flush(self) -> None:
        """Send the collected messages."""
        block, self._block = self._block, None
        if block is None or not block.times:
            return
        topic, times, data, size = block.topic, block.times, block.data, block.size
        encoding, waits = block.encoding & ~WAITED, block.encoding >= WAITED
        self._last = times[-1]
        if topic.mark != self.marks.newest:
            self.marks.note(topic)
        topic.messages += len(times)
        self._published += len(times)
        topic.octets += size * len(times)
        topic.note_last(times[-1] + self._epoch, encoding, data[-1])
        send = self._send if encoding < KEEP else self._send_flagged
        most = max(1, _LARGEST_BLOCK // (size + 8))
        for begin in range(0, len(times), most):
            some = times[begin : begin + most]
            head = BLOCK.pack(encoding, self._epoch, size) + encode_times(some)
            frame = b"".join((topic.block_head, head, *data[begin : begin + most]))
            self._remember(some[-1] + self._epoch, topic, frame, len(frame))
            send(topic, frame, len(some), waits, at_once=True)

    # -- new subscribers

    def expect_newcomers(self, seconds: float) -> None:
        """Expect new subscribers from now on, for which a leaving node waits."""
        self._expected_until = max(self._expected_until, monotonic_ns() + int(seconds * 1e9))
        self.hold_more()

    @property
    def newcomers_have(self) -> float:
        """Seconds for which new subscribers may still be connecting."""
        return (self._expected_until - monotonic_ns()) / 1e9

    def _remember(self, last: int, topic: Topic, frame: Message, size: int, *, is_kept: bool = False) -> None:
        """Hold a frame of about `size` octets for subscribers that are new or were away."""
        recent = self.recent
        recent.append((last, topic, frame, size, is_kept))
        self._recent_octets += size
        if self._recent_octets > self._most_octets or len(recent) > _RECENT:
            self._recent_octets -= recent.popleft()[3]
            while self._recent_octets > self._most_octets:
                self._recent_octets -= recent.popleft()[3]
        elif self._release is None:
            self._release = self._loop.call_later(_HELD, self._release_old)

    def hold_more(self) -> None:
        """Hold more frames for a while, as a subscriber is connecting, or does not answer."""
        self._most_octets = _MORE_OCTETS
        if self._release is not None:
            self._release.cancel()
        self._release = self._loop.call_later(_HELD, self._release_old)

    def _release_old(self) -> None:
        """Release frames that no subscriber wants any more."""
        self._most_octets = _RECENT_OCTETS
        recent, old = self.recent, self.now() - int(_HELD * 1e9)
        while recent and (recent[0][0] < old or self._recent_octets > self._most_octets):
            self._recent_octets -= recent.popleft()[3]
        self._release = self._loop.call_later(_HELD, self._release_old) if recent else None

    def close(self) -> None:
        """Release all frames."""
        self.recent.clear()
        if self._release is not None:
            self._release.cancel()

    # -- topics and subscribers

    def topic(self, name: str) -> Topic:
        """Return a topic, created if necessary.

        Raises:
            OptionError: its name is too long.
        """
        known = self.topics.get(name)
        if known is not None:
            return known
        if not isinstance(name, str):
            raise TypeError(f"topic: takes a str, not {type(name).__name__}")
        encoded = name.encode()
        if len(encoded) > LONGEST_TOPIC:
            raise OptionError("topic", f"must have at most {LONGEST_TOPIC} octets; got {len(encoded)}")
        if len(self.topics) >= _MOST_TOPICS and self._unkept:
            self.flush()
            self._remove(self.topics.pop(self._unkept.popitem(last=False)[0]))
        topic = self.topics[name] = Topic(name, encoded)
        self._unkept[name] = None
        self._unsorted.append(topic)
        self.send_to(
            topic, (one.pipe for one in self.subscribers.values() if one.pipe and one.wants(encoded))
        )
        return topic

    def _remove(self, topic: Topic) -> None:
        """Remove what is known of a topic."""
        self.marks.remove(topic)
        for subscriber in self.subscribers.values():
            subscriber.lost.pop(topic, None)
            subscriber.dropped.pop(topic, None)

    def keep(self, name: str, content: bytes, encoding: int, sent: int) -> None:
        """Keep a message that was published at a time, unless a newer one of the topic is kept."""
        topic, now = self.topic(name), self.now()
        at = min(sent, now)
        if not topic.kept or topic.kept[-1][0] < at:
            self._unkept.pop(name, None)
            topic.keep(at, topic.frame(at, encoding | KEEP, content), 1)

    def forget(self, topic: Topic) -> None:
        """Delete the kept values of a topic."""
        topic.kept = ()
        self._unkept[topic.name] = None

    def beginning_with(self, prefix: bytes) -> Iterator[Topic]:
        """Yield the topics with a prefix, in sorted order. It takes little time if few begin so."""
        by_name, new = itemgetter(0), self._unsorted
        if len(new) > _MOST_INSERTED or len(self._order) > 2 * len(self.topics):
            self._order = sorted([(topic.encoded, topic) for topic in self.topics.values()], key=by_name)
        elif new:
            self._order = self._order.copy()  # another caller may still go through the former list
            for topic in new:
                insort(self._order, (topic.encoded, topic), key=by_name)
        self._unsorted, order = [], self._order
        for at in range(bisect_left(order, prefix, key=by_name), len(order)):
            encoded, topic = order[at]
            if not encoded.startswith(prefix):
                return
            if self.topics.get(topic.name) is topic:
                yield topic

    def send_to(self, topic: Topic, pipes: Iterable[Pipe]) -> None:
        """Set the connections that get a topic."""
        self.flush()
        topic.pipes = tuple(pipes)
        topic.is_simple = not self.has_plain and self.hear_own is None

    def match_again(self, subscriber: TopicSubscriber, prefix: bytes = b"") -> list[Topic]:
        """Update which topics with a prefix a subscriber gets; return those that it did not get before."""
        pipe, added = subscriber.pipe, []
        for topic in self.beginning_with(prefix):
            wants = pipe is not None and subscriber.wants(topic.encoded)
            if wants != (pipe in topic.pipes):
                others = tuple(one for one in topic.pipes if one is not pipe)
                self.send_to(topic, (*others, pipe) if wants and pipe is not None else others)
                if wants:
                    added.append(topic)
        return added

    def plain_subscribers_are(self, there: bool) -> None:  # noqa: FBT001 - there are, or there are not
        """Set whether there are plain subscribers."""
        if there != self.has_plain:
            self.has_plain = there
            for topic in self.topics.values():
                self.send_to(topic, topic.pipes)

    def deliver_own(self, take: Callable[[str, bytes, int, int], None] | None) -> None:
        """Set the function that takes this node's own messages; None for none."""
        self.hear_own = take
        for topic in self.topics.values():
            self.send_to(topic, topic.pipes)

    def kept(self, pattern: TopicPattern) -> Iterator[tuple[str, bytes, int, int]]:
        """Yield topic, data, encoding and time of the kept messages for a pattern."""
        for topic in self.beginning_with(pattern.prefix):
            if pattern.fits(topic.encoded):
                for now, message in topic.kept:
                    encoding, data = topic.content(message)
                    yield topic.name, data, encoding, now

    def part(self, subscriber: TopicSubscriber) -> None:
        """Remember a subscriber whose connection broke, so that it learns what it missed when it is back."""
        marks = [*subscriber.marks, self.marks.make(self.now())]
        lost = {} if subscriber.counts else subscriber.lost
        self.hold_more()
        self.away[subscriber.session] = Absence(subscriber.node, marks, subscriber.written, lost)
        self.forget_marks()

    def forget_marks(self) -> None:
        """Remove the marks to which no subscriber will refer, and the oldest sessions if they need too much memory."""
        while True:
            needed = {mark for one in self.away.values() for mark in one.marks}
            self.marks.keep(needed.union(*(one.marks for one in self.subscribers.values())))
            if len(self.marks) <= _MOST_COUNTS or not self.away:
                return
            for _ in range(1 + len(self.away) // 10):
                self.away.popitem(last=False)

    def dismiss(self, node: bytes) -> None:
        """Forget the sessions of a node that said goodbye."""
        for session in [session for session, one in self.away.items() if one.node == node]:
            del self.away[session]
        for subscriber in self.subscribers.values():
            if subscriber.node == node:
                subscriber.session = b""
        self.forget_marks()

    def remove(self, pipe: Pipe) -> None:
        """Remove the subscriber of a connection."""
        subscriber = self.subscribers.pop(pipe, None)
        if subscriber is not None:
            subscriber.pipe = None
            if subscriber.memory is not None:
                subscriber.memory.release()
            for topic in self.topics.values():
                if pipe in topic.pipes:
                    self.send_to(topic, (one for one in topic.pipes if one is not pipe))
