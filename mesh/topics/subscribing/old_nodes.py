"""Subscribes at publishers that know no positions: nodes of earlier releases, and plain PUB sockets.

`docs/wire/topic-adapters.md` specifies their frames. They arrive in order on one connection, and what an outage loses
beyond the publisher's replay is not counted.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from typing import Any

from msgspec import Raw, msgpack

from covey.messaging.pipe import Pipe
from covey.system.clocks import TWO_TICKS_MS
from covey.transports.link import Message
from covey.transports.zmtp.frames import SKIPPED

from ...peer import Peer
from ..current import SAME_TIME, as_kept
from ..inbox import Inbox
from ..log.batch import Reason
from ..log.reader import Gap
from ..message import Messages, TopicMessage, message_of
from ..old_wire import CLOCK, HAS_ALL_KEPT, HELLO, IS_EARLY, SUBSCRIBE, read_block
from ..pattern import PatternIndex
from ..wire import HEAD, REPORT, WITH_LONG_NUMBER, WITH_NUMBER, Kind
from .progress import Progress, Stream
from .protocol import Protocol
from .sinks import Subscriptions, lose_skipped
from .state import StreamState

_MARGIN = 10 + TWO_TICKS_MS
"""Milliseconds that are added to an age, for rounding, coarse clocks and the time that the request takes. The clocks
may lag by one tick at each end. Too high an age only adds earlier messages, whereas too low a one loses some."""
_UNLIMITED_AGE = (1 << 32) - 1
"""The largest age that fits into the four bytes of its field."""


class _Unaddressed(Protocol):
    """A publisher whose live messages are for all subscriptions that match."""

    def __init__(self, pipe: Pipe, peer: Peer, progress: Progress, manager: Subscriptions) -> None:
        super().__init__(pipe, peer, progress, manager)
        self._live: PatternIndex[Stream] = PatternIndex()
        self._waits = False
        """Whether the publisher has asked this node to stop reading instead of dropping messages."""

    def _go_live(self, stream: Stream, *, is_complete: bool) -> None:
        self._live.add(stream, stream.subscription.matcher)
        super()._go_live(stream, is_complete=is_complete)

    def _streams_of(self, topic: str) -> list[Stream]:
        return [
            stream for stream in self._live.find(topic.encode()) if stream.subscription.id in self._streams
        ]

    def _deliver_live(self, messages: Messages, position: int) -> None:
        """Deliver messages of one topic."""
        self._progress.count += len(messages)
        for stream in self._streams_of(messages[0].topic):
            self._deliver(stream, messages, position)

    def _deliver(self, stream: Stream, messages: Messages, position: int) -> None:
        topics = [messages[0].topic]
        self._delivery.deliver(stream, messages, topics, has_kept=True, waits=self._waits, at_once=False)
        stream.reader.position = max(stream.reader.position, position)

    def _lose_skipped(self, topic: str) -> None:
        lose_skipped([stream.subscription for stream in self._streams_of(topic)], topic, self._peer.uuid)


class PlainProtocol(_Unaddressed):
    """A plain PUB socket, which knows only prefixes, and sends each message as topic and data."""

    def begin(self, subscriptions: Iterable[Inbox[Any]]) -> None:
        """Implement `Protocol.begin`."""
        for subscription in subscriptions:
            self.subscribe(subscription)

    def subscribe(self, subscription: Inbox[Any]) -> None:
        """Implement `Protocol.subscribe`. Such a socket has no counters, and would send the messages themselves."""
        if self.link is not None and not subscription.is_watch:
            self.link.send_subscription(subscription.matcher.prefix, subscribe=True)
        self._go_live(self._start_request(subscription), is_complete=True)

    def unsubscribe(self, subscription: Inbox[Any]) -> None:
        """Cancel a prefix, unless another subscription has the same."""
        prefix = subscription.matcher.prefix
        self._live.remove(self._progress.stream(subscription))
        if self.link is not None and all(
            other.matcher.prefix != prefix for other in self._manager.subscriptions
        ):
            self.link.send_subscription(prefix, subscribe=False)

    def request_clock(self) -> None:
        """Do nothing, because its messages are dated on arrival."""

    def write(self, frame: bytes) -> None:
        """Do nothing, because it understands no requests."""

    def receive(self, messages: list[Message]) -> None:
        """Implement `Protocol.receive`."""
        now = time.time_ns()
        for message in messages:
            if isinstance(message, bytes) or len(message) != 2:
                continue
            topic = message[0].decode(errors="replace")
            if message[1] is SKIPPED:
                self._lose_skipped(topic)
            else:
                # Keepers date these messages on arrival too, which may be slightly later.
                self._deliver_live(
                    [TopicMessage(topic, message[1], self._peer, shift=now)], now + int(SAME_TIME * 1e9)
                )


class OldProtocol(_Unaddressed):
    """A node of an earlier release."""

    # -- requests

    def begin(self, subscriptions: Iterable[Inbox[Any]]) -> None:
        """Implement `Protocol.begin`. Each connection is a new session, for which the peer counts no outage."""
        self.write(bytes((Kind.HELLO,)) + HELLO.pack(os.urandom(16), 0, time.time_ns(), 0))
        for subscription in subscriptions:
            self.subscribe(subscription)

    def subscribe(self, subscription: Inbox[Any]) -> None:
        """Implement `Protocol.subscribe`."""
        stream = self._start_request(subscription)
        clock = self._progress.clock
        flags = subscription.wants
        since = subscription.since
        age = 0
        if stream.state is StreamState.LIVE:
            flags |= HAS_ALL_KEPT
            since = (1 << 63) - 1  # The catch-up is then empty, so that only keepers answer.
        elif stream.state is not StreamState.STARTING and not since:
            flags |= 0 if stream.needs_kept else HAS_ALL_KEPT
            since = stream.reader.position
            age = _UNLIMITED_AGE
            self.write(WITH_LONG_NUMBER.pack(Kind.FORGOTTEN, since))
        elif not subscription.is_snapshot:
            flags |= 0 if clock.has_answered else IS_EARLY
            since = max(1, int(subscription.began * 1e9) - clock.shift)
            age = min(int(1000 * (time.monotonic() - subscription.opened_at)) + _MARGIN, _UNLIMITED_AGE)
            if subscription.lookback:
                self.write(WITH_NUMBER.pack(Kind.ENTERING, int(1e6 * subscription.lookback)))
            if clock.is_known:
                self.write(bytes((Kind.SYNCHRONIZED,)))
            if subscription.forgotten is not None:
                self.write(WITH_LONG_NUMBER.pack(Kind.FORGOTTEN, 0))
        if subscription.matcher.is_exact:
            self.write(bytes((Kind.EXACT,)))
        fields = SUBSCRIBE.pack(subscription.id, flags, since, age)
        self.write(bytes((Kind.SUBSCRIBE,)) + fields + subscription.pattern.encode())

    def unsubscribe(self, subscription: Inbox[Any]) -> None:
        """Implement `Protocol.unsubscribe`."""
        self._live.remove(self._progress.stream(subscription))
        self.write(WITH_NUMBER.pack(Kind.UNSUBSCRIBE, subscription.id))

    def request_clock(self) -> None:
        """Implement `Protocol.request_clock`."""
        self.write(WITH_LONG_NUMBER.pack(Kind.ASK_CLOCK, time.time_ns()))

    # -- received frames

    def receive(self, messages: list[Message]) -> None:
        """Implement `Protocol.receive`. Frames of other kinds are ignored."""
        for message in messages:
            head, body = (message, None) if isinstance(message, bytes) else message
            kind = head[0]
            if kind in (Kind.MESSAGE, Kind.BLOCK):
                self._handle_live(head, body)
            elif kind in (Kind.KEPT, Kind.RECENT, Kind.CURRENT):
                self._handle_catch_up(head, body)
            elif kind == Kind.CLOCK:
                self._progress.clock.compare(*CLOCK.unpack(head[1:]))
            elif kind == Kind.MISSED:
                self._handle_missed(int.from_bytes(head[1:9]), head[9:].decode())
            elif kind == Kind.WAITING:
                self._waits = True
            elif kind == Kind.LEAVING:
                self._delivery.note_leaving(int.from_bytes(head[1:9]))
            elif kind == Kind.WILL and self.accepts_wills:
                self._manager.handle_will(self._delivery.read_message(head[1:], body))
            elif kind in (Kind.FORGET, Kind.FORGOTTEN):
                self._handle_deletion(head)
            elif kind in (Kind.COUNTERS, Kind.NODE):
                self._handle_shared(_as_traffic(head))
            elif body is not SKIPPED:
                self._handle_shared(head)

    def _read(self, frame: bytes, body: bytes | None) -> Messages:
        if frame[0] != Kind.BLOCK:
            return [self._delivery.read_message(frame, body)]
        end = HEAD.size + HEAD.unpack_from(frame)[1]
        topic = frame[HEAD.size : end].decode()
        encoding, times, contents = read_block(frame, end)
        shift = self._progress.clock.shift
        rows = zip(contents, times, strict=True)
        return [message_of(topic, data, self._peer, published, shift, encoding) for data, published in rows]

    def _handle_live(self, head: bytes, body: bytes | None) -> None:
        if body is SKIPPED:
            self._lose_skipped(_topic_in(head))
            return
        messages = self._read(head, body)
        self._deliver_live(messages, messages[-1].published)

    def _handle_catch_up(self, head: bytes, body: bytes | None) -> None:
        kind, subscription_id = WITH_NUMBER.unpack_from(head)
        frame = head[WITH_NUMBER.size :]
        stream = self._streams.get(subscription_id)
        if stream is None:
            return
        subscription = stream.subscription
        self._note_answer(subscription)
        if kind == Kind.CURRENT:
            self.has_keeper = bool(frame[0])
            if not subscription.is_snapshot:
                # It resumes from its start at the earliest, and not from a kept value.
                began = int(subscription.began * 1e9) - self._progress.clock.shift
                stream.reader.position = max(stream.reader.position, began)
            self._go_live(stream, is_complete=not self.has_keeper)
        elif body is SKIPPED:
            lose_skipped([subscription], _topic_in(frame), self._peer.uuid)
        else:
            messages = self._read(frame, body)
            first = messages[0]
            if kind == Kind.KEPT and (
                first.sent <= subscription.began or first.published <= stream.resumed_at
            ):
                if first.published <= stream.resumed_at and not stream.needs_kept:
                    return
                messages = [as_kept(first)]
            self._deliver(stream, messages, messages[-1].published)

    def _handle_missed(self, size: int, topic: str) -> None:
        streams = (
            self._streams_of(topic)
            if topic
            else [one for one in self._streams.values() if one.state is StreamState.LIVE]
        )
        for stream in streams:
            self._delivery.count(stream, Gap(Reason.MISSED, topic, size))

    def _handle_deletion(self, frame: bytes) -> None:
        """Handle the deletion of a topic's last words, and of its messages up to a timestamp unless that is 0."""
        if frame[0] == Kind.FORGOTTEN:
            until = int.from_bytes(frame[1:9])
            name = frame[9:].decode()
        else:
            until = time.time_ns() - self._progress.clock.shift
            name = frame[1:].decode()
        self._manager.wills.forget(self._peer.uuid, name)
        if until:
            self._delivery.forget(name, until)


def _topic_in(frame: bytes) -> str:
    return frame[HEAD.size : HEAD.size + HEAD.unpack_from(frame)[1]].decode(errors="replace")


def _as_traffic(frame: bytes) -> bytes:
    """Translate a COUNTERS or NODE frame, each of which has one field of a `TrafficReport`."""
    kind, subscription_id, now = REPORT.unpack_from(frame)
    content = Raw(frame[REPORT.size :])
    fields = [content] if kind == Kind.COUNTERS else [[], [], content]
    return REPORT.pack(Kind.TRAFFIC, subscription_id, now) + msgpack.encode(fields)
