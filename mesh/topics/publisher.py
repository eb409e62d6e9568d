"""The socket that publishes the topics of this node, an XPUB whose subscriptions nobody reads.

Covey nodes subscribe by patterns, and get kept values first (`wire.py`). A plain SUB of libzmq, or of an older node,
gets two frames, topic (UTF-8) and data. Messages do not name their sender: it is the node at the other end of the
connection, whose key is proven in a protected mesh.
"""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from struct import Struct, error
from typing import TYPE_CHECKING, Any

from covey.bounded import BoundedTable
from covey.errors import MessageTooLarge, OptionError, ProtocolError, SocketClosed
from covey.messaging.pipe import Pipe
from covey.messaging.pubsub import Publisher
from covey.messaging.subscriptions import SubscriptionTable
from covey.transports.link import Message
from covey.transports.stream import StreamLink
from covey.transports.zmtp.events import PeerProperties

from .backlog import Backlog
from .first_frames import (
    Recent,
    Start,
    first_frames,
    first_plain_messages,
    held_frames,
    messages_in,
    published_since,
)
from .older import for_older
from .pattern import TopicPattern
from .permitted_table import PermittedTable
from .reporter import Reporter
from .stored import StoredMessages
from .table import Topic, TopicSubscriber, TopicTable
from .wire import (
    FLAGS_PROPERTY,
    HAS_ALL_KEPT,
    IS_EARLY,
    LONGEST_LAST_WORDS,
    MOST_LAST_WORDS,
    NODE_PROPERTY,
    OCTETS_OF_LAST_WORDS,
    PROPERTY,
    PROTOCOL,
    STAMP,
    TAKES_MANY,
    WANTS_COUNTERS,
    WANTS_HISTORY,
    Kind,
)
from .witness import Witness

if TYPE_CHECKING:
    from covey.security.trust.patterns import Patterns

_MOST_SUBSCRIPTIONS = 10_000
"""Subscriptions of one subscriber."""
_MOST_WATCHES = 100
"""How many of them may be for counters."""
_OCTETS_OF_PATTERNS = 64 << 20
"""Octets of memory that the patterns of one subscriber may take."""
_PATIENCE = 3.0
"""Seconds for which a leaving node waits for present subscribers that have not connected yet."""
_LOOK_AFTER, _MOST_SILENT = 2.0, 3
"""Seconds between two looks at the connections, and how often the other machine may acknowledge nothing in between. TCP
would try for a quarter of an hour, at growing intervals, and meanwhile messages would wait or be dropped."""
_NEW = 2.0
"""Seconds after connecting in which a plain subscriber also gets what was published as many seconds before, as new
nodes do."""
_LOOK_AGAIN = 0.01
"""Seconds after which the expected subscribers are checked again."""
_MOST_WAITING = 50_000
"""Frames that may wait for a subscriber, with answers to its requests; it is cut off if it does not read them."""
_MOST_FORGOTTEN = 10_000
"""Forgotten topics of which subscribers learn that were away."""
_WITNESSES = 8
"""Subscribers that also tell keepers what was forgotten, in case this node is gone when these come back."""
_MOST_MARKS = 16
"""Marks of one subscriber that it has not confirmed."""
_HELLO = Struct("!16sQQQ")
_SUBSCRIBE = Struct("!IBQI")
_ID = Struct("!I")
_CLOCK = Struct("!QQ")
_COUNT = Struct("!BQ")
_MARK = Struct("!BQ")
_FORGOTTEN = Struct("!BQ")
_NO_LINGER = Struct("@ii").pack(1, 0)


class TopicPublisher(Publisher):
    """The publishing socket of one node, with its topics and kept values.

    Attributes:
        permitted_to: returns the topics that a subscriber may receive; None if there are no limits.
        denied: called with a subscription for which a subscriber has no permission at all.
        stored: serves what this node's keepers store.
        reporter: reports the counters of this node.
        witness: holds what nodes have forgotten, for keepers that were away.
    """

    socket_type = "XPUB"
    __setattr__ = object.__setattr__  # faster than the base's, which checks the names of options

    def __init__(self, **options: Any) -> None:
        super().__init__(metadata={PROPERTY: PROTOCOL}, **options)
        self._table: PermittedTable[Pipe] = PermittedTable()
        self.permitted_to: Callable[[PeerProperties], Patterns] | None = None
        self.denied: Callable[[PeerProperties, bytes], None] = lambda _peer, _topic: None
        self._wills: dict[str, bytes] = {}
        self._wills_octets = 0
        self._forgotten: BoundedTable[str, tuple[int, int]] = BoundedTable(_MOST_FORGOTTEN)
        """When something of a topic was forgotten, and until when its messages are meant; 0 for last words alone."""
        self.witness = Witness()
        self._since_mark: dict[Topic, int] | None = None
        """What was published since the mark of the subscriber whose requests are handled now."""
        self._resent: dict[TopicSubscriber, Recent] = {}
        """The recent frames when a subscriber came back, until it has renewed its subscriptions. Each of these has its
        turn later than the one before, and must get the same messages, as losses are reported once for all."""
        self._backlogs: dict[Pipe, Backlog] = {}
        """Frames that wait for plain subscribers."""
        self._silent: dict[Pipe, int] = {}
        """For each TCP connection, at how many looks in a row the other machine had acknowledged nothing."""
        self._look: asyncio.TimerHandle | None = None
        self.table = TopicTable(self._missed, self._publish_plainly)
        self.stored = StoredMessages(self.table)
        self.reporter = Reporter(self.table, lambda topic: len(self._table.match(topic)))

    def publish(self, name: str, data: bytes, encoding: int = 0, keep: int = 0) -> int:
        """Queue a message for all subscribers; return their number.

        A subscriber whose queue is full misses it, and is told so; `statistics().dropped` counts it.
        """
        count = self.table.publish(name, data, encoding, keep)
        self.table.flush()
        return count if count >= 0 else ~count

    def _publish_plainly(self, topic: bytes, data: bytes) -> int:
        """Send a message of two frames to plain subscribers; return their number."""
        wanted, missed = len(self._table.match(topic)), self._connections.dropped
        if wanted:
            self.send_multipart_nowait([topic, data])
        return wanted - (self._connections.dropped - missed)

    def _missed(self, topic: Topic, pipe: Pipe, count: int) -> None:
        subscriber = self.table.subscribers[pipe]
        for counts in (subscriber.lost, subscriber.dropped):
            counts[topic] = counts.get(topic, 0) + count
        topic.dropped += count
        self.count_dropped(pipe, count, "the subscriber's queue is full")

    async def wait_for_newcomers(self, is_missing: Callable[[], bool], may_come: Callable[[], bool]) -> None:
        """Wait until new subscribers have had time to get the latest messages.

        Args:
            is_missing: returns whether a peer subscribes to topics, but has not connected yet.
            may_come: returns whether further peers may still enter.
        """
        table, clock = self.table, asyncio.get_running_loop().time
        patience = clock() + _PATIENCE if table.recent and table.newcomers_have > 0 else 0.0
        while clock() < patience and (is_missing() or (table.newcomers_have > 0 and may_come())):
            await self._wait_subscription()

    async def _wait_subscription(self) -> None:
        """Wait briefly for a subscription, as the number of expected ones changes, too."""
        try:
            async with asyncio.timeout(_LOOK_AGAIN):
                await self._subscribed.wait()
        except TimeoutError:
            pass

    async def wait_for_room(self, name: str) -> None:
        """Wait while the queue of a topic's subscriber is full."""
        topic = self.table.topic(name)
        while any(pipe.full for pipe in (*topic.pipes, *self._table.match(topic.encoded))):
            await self._writers.wait()
        for pipe in topic.pipes:
            subscriber = self.table.subscribers[pipe]
            if not subscriber.is_waited_for:
                subscriber.is_waited_for = True
                subscriber.tell(bytes((Kind.WAITING,)))

    def forget(self, name: str) -> None:
        """Delete the kept values and last words of a topic."""
        self.table.forget(self.table.topic(name))
        self.stored.forget(name)
        until, topic = self.table.now(), name.encode()
        self._forget_until(name, until)
        statement = self.witness.state(topic, until)
        witnesses = (
            one
            for one in self.table.subscribers.values()
            if one.counts and (one.permitted is None or one.permitted.allows(topic))
        )
        for subscriber in islice(witnesses, _WITNESSES):
            subscriber.tell(statement)

    def _forget_until(self, name: str, until: int) -> None:
        """Delete last words, and tell subscribers that what was published until a time is not kept; 0 for nothing."""
        topic = self.table.topic(name)
        self._wills_octets -= len(self._wills.pop(name, b""))
        _, before = self._forgotten.get(name, (0, 0))
        self._forgotten[name] = self.table.now(), until or before
        self.table.flush()
        for subscriber in self.table.subscribers.values():
            if subscriber.wants(topic.encoded):
                if not subscriber.is_older:
                    subscriber.tell(_FORGOTTEN.pack(Kind.FORGOTTEN, until) + topic.encoded)
                elif until:
                    subscriber.tell(bytes((Kind.FORGET,)) + topic.encoded)
                elif topic.kept and isinstance(value := for_older(topic.kept[-1][1])[0], bytes):
                    subscriber.tell(bytes((Kind.WILL,)) + value)  # older nodes can only replace last words

    def last_words(self, name: str, encoding: int, data: bytes) -> None:
        """Set a message that subscribers get if this node is lost without a goodbye.

        Raises:
            MessageTooLarge: it has more than 64 KiB.
            OptionError: this node has last words for 10,000 other topics, or 16 MiB.
        """
        if len(data) > LONGEST_LAST_WORDS:
            raise MessageTooLarge(len(data), LONGEST_LAST_WORDS, "a node's last words on a topic")
        if name not in self._wills and len(self._wills) >= MOST_LAST_WORDS:
            raise OptionError("topic", f"a node can have last words for at most {MOST_LAST_WORDS} topics")
        topic = self.table.topic(name)
        size = len(topic.head) + STAMP.size + len(data) - len(self._wills.get(name, b""))
        if self._wills_octets + size > OCTETS_OF_LAST_WORDS:
            most = OCTETS_OF_LAST_WORDS >> 20
            raise OptionError("data", f"all last words of a node together can have at most {most} MiB")
        self._wills_octets += size
        # They are older than the kept values, which come again if this node was only thought to be dead.
        at = topic.kept[0][0] - 1 if topic.kept else self.table.now()
        self._wills[name] = message = topic.head + STAMP.pack(at, encoding) + data
        self.table.flush()
        for subscriber in self.table.subscribers.values():
            if subscriber.wants(topic.encoded):
                subscriber.tell(_last_words(message, subscriber))

    def take_back_last_words(self, name: str) -> None:
        """Delete the last words of a topic, but nothing that was published."""
        if name in self._wills:
            self._forget_until(name, 0)

    def publish_last_words(self) -> None:
        """Publish the last words now, as the program ends with an error."""
        for name, message in self._wills.items():
            encoding, data = self.table.topic(name).content(message)
            self.publish(name, data, encoding)

    # -- subscribers

    def subscriber_count(self, name: str) -> int:
        """Return the number of connections that get a topic."""
        topic = self.table.topic(name)
        return len(topic.pipes) + len(self._table.match(topic.encoded))

    async def wait_for_subscribers(self, name: str, count: int) -> None:
        """Wait until at least `count` connections get a topic."""
        while self.subscriber_count(name) < count:
            self._check_open()
            await self._subscribed.wait()

    async def wait_for_listeners(self, count: Callable[[], int]) -> None:
        """Wait until at least `count()` peers have subscribed to any topic."""
        while self.listeners() < count():
            await self._wait_subscription()

    def listeners(self) -> int:
        """Return the number of peers that have subscribed to any topic."""
        plain = sum(bool(self._table.topics(pipe)) for pipe in self._pipes)
        return plain + sum(bool(one.patterns) for one in self.table.subscribers.values())

    def pipe_opened(self, pipe: Pipe) -> None:
        """Add a new subscriber with its permissions."""
        properties = pipe.properties
        if properties is not None:
            permitted = None if self.permitted_to is None else self.permitted_to(properties)
            if properties.metadata.get(PROPERTY) == PROTOCOL:
                node = properties.metadata.get(NODE_PROPERTY, b"")
                is_older = FLAGS_PROPERTY not in properties.metadata
                self.table.subscribers[pipe] = TopicSubscriber(pipe, permitted, node, is_older=is_older)
                pipe.largest = 0  # it takes what nodes may publish, so that it cannot make `publish` fail
            elif permitted is not None:
                self._table.limit(pipe, permitted)
        if isinstance(pipe.link, StreamLink) and not pipe.link.is_unheard:  # else the system does not tell
            self._silent[pipe] = 0
            if self._look is None:
                self._look = asyncio.get_running_loop().call_later(_LOOK_AFTER, self._look_after)
        super().pipe_opened(pipe)

    def _look_after(self) -> None:
        """Close connections to machines that no longer answer, so that subscribers can connect again."""
        self._look = None
        for pipe, count in list(self._silent.items()):
            if isinstance(pipe.link, StreamLink):
                self._silent[pipe] = count + 1 if pipe.link.is_unheard else 0
                if self._silent[pipe]:
                    self.table.hold_more()
                if self._silent[pipe] >= _MOST_SILENT:
                    _drop_unsent(pipe.link.direct_descriptor())
                    self.pipe_refused(pipe, "its machine acknowledges no data")
        if self._silent:
            self._look = asyncio.get_running_loop().call_later(_LOOK_AFTER, self._look_after)

    def peer_lost(self, node: bytes) -> None:
        """Close the connections of a peer that is gone, so that nobody waits for it."""
        for pipe, subscriber in list(self.table.subscribers.items()):
            if subscriber.node == node:
                self.pipe_refused(pipe, "the peer is gone")

    def pipe_received(self, pipe: Pipe, messages: list[Message]) -> list[Any]:
        """Handle subscriptions and other requests."""
        subscriber = self.table.subscribers.get(pipe)
        if subscriber is None:
            super().pipe_received(pipe, messages)
            return []
        self.table.flush()
        for message in messages:
            try:
                self._obey(subscriber, message if type(message) is bytes else b"")
            except (error, IndexError, UnicodeDecodeError, OptionError) as cause:
                raise ProtocolError(f"a subscriber sent an invalid request: {cause}") from cause
        if len(pipe.outbox) + len(subscriber.backlog) > _MOST_WAITING:
            raise ProtocolError("a subscriber does not read what it asks for")
        self._since_mark = None
        if subscriber.lost and subscriber.patterns and not pipe.full:
            self._tell_missed(subscriber)
        self._subscribed.wake_all()
        return []

    def _obey(self, subscriber: TopicSubscriber, message: bytes) -> None:
        kind, content = message[0], message[1:]
        if kind == Kind.HELLO:
            session, received, asked, newest = _HELLO.unpack(content)
            self._greet(subscriber, session, received, newest)
            subscriber.tell(bytes((Kind.CLOCK,)) + _CLOCK.pack(asked, self.table.now()))
        elif kind == Kind.ASK_CLOCK:
            subscriber.tell(bytes((Kind.CLOCK,)) + _CLOCK.pack(int.from_bytes(content), self.table.now()))
        elif kind == Kind.MARK:
            self._mark(subscriber, int.from_bytes(content))
        elif kind == Kind.SUBSCRIBE:
            self._add_subscription(subscriber, content)
        elif kind in (Kind.ENTERING, Kind.FORGOTTEN):
            self._expect_subscription(subscriber, kind, int.from_bytes(content))
        elif kind == Kind.HAS_MEMORY:
            subscriber.take_memory()
        elif kind == Kind.UNSUBSCRIBE:
            (number,) = _ID.unpack(content)
            if not self.reporter.unwatch(subscriber, number):
                former = subscriber.ask_no_more(number)
                if former is not None:
                    self.table.match_again(subscriber, former.prefix)

    def _expect_subscription(self, subscriber: TopicSubscriber, kind: int, time: int) -> None:
        """Handle what a subscriber says about its next subscription."""
        if kind == Kind.ENTERING:
            subscriber.wants_before = time * 1000
        else:
            subscriber.asks_forgotten = time

    def _add_subscription(self, subscriber: TopicSubscriber, content: bytes) -> None:
        number, flags, since, age = _SUBSCRIBE.unpack_from(content)
        pattern = TopicPattern(content[_SUBSCRIBE.size :].decode())
        if len(subscriber.patterns) >= _MOST_SUBSCRIPTIONS:
            raise ProtocolError(f"more than {_MOST_SUBSCRIPTIONS} subscriptions of one node")
        if subscriber.octets + pattern.size > _OCTETS_OF_PATTERNS:
            raise ProtocolError(f"the patterns of one node take more than {_OCTETS_OF_PATTERNS >> 20} MiB")
        if flags & WANTS_COUNTERS:
            if self.reporter.watches(subscriber) >= _MOST_WATCHES:
                raise ProtocolError(f"one node watches counters more than {_MOST_WATCHES} times")
            self.reporter.watch(subscriber, number, pattern, flags)
            return
        topics = self._subscribe(subscriber, number, pattern)
        pipe = subscriber.pipe
        if flags & IS_EARLY and pipe is not None:
            # The request may be as old as the connection.
            age += int(1000 * (asyncio.get_running_loop().time() - pipe.made_at))
        now = self.table.now()
        begin = now - age * 1_000_000  # the earliest start; `since` is exact, but by another clock at first
        begin = since if begin < since <= now else begin
        has_all_kept = since if flags & (HAS_ALL_KEPT | WANTS_HISTORY) else 0
        wanted, subscriber.wants_before = begin - subscriber.wants_before, 0
        start = Start(now if subscriber.is_back else begin, wanted, begin, has_all_kept, now)
        earlier = self._resent.get(subscriber, ())
        again = (
            published_since(held_frames(self.table, earlier), wanted, set(topics))
            if topics
            else Counter[Topic]()
        )
        forgotten, subscriber.asks_forgotten = subscriber.asks_forgotten, None
        subscriber.backlog.present(
            self._present(subscriber, number, pattern, start, forgotten, again, earlier)
        )
        subscriber.tell(bytes((Kind.CURRENT,)) + _ID.pack(number) + bytes((bool(self.stored.keepers),)))
        if self.stored.keepers:
            since = since if flags & WANTS_HISTORY else 0
            self.stored.serve(subscriber, number, pattern, since, takes_many=bool(flags & TAKES_MANY))

    def _mark(self, subscriber: TopicSubscriber, mark: int) -> None:
        """Handle the newest mark that a subscriber knows: it states it before HELLO, and later to get another one."""
        subscriber.counts = True
        if not subscriber.session:
            subscriber.marks = [mark]
            return
        subscriber.is_back = False
        self._resent.pop(subscriber, None)
        subscriber.marks = [one for one in subscriber.marks if one >= mark]
        if len(subscriber.marks) < _MOST_MARKS:
            mark = self.table.marks.make(self.table.now())
            if mark not in subscriber.marks:
                subscriber.marks.append(mark)
            subscriber.tell(_MARK.pack(Kind.MARK, mark))
        self.table.forget_marks()

    def _greet(self, subscriber: TopicSubscriber, session: bytes, received: int, newest: int) -> None:
        """Recognize a subscriber whose connection broke."""
        is_first = not subscriber.session
        for other in list(self.table.subscribers.values()):
            if other.session == session and other.pipe is not None:
                # The loss of that connection was not noticed yet.
                self.pipe_refused(other.pipe, "the subscriber connected again")
        subscriber.session, subscriber.written, subscriber.newest = session, received, newest
        former, stated = self.table.away.pop(session, None), subscriber.marks
        subscriber.marks = []
        if former is None or (stated == [0] and not received):
            # It had no subscription yet, or begins it again.
            return
        subscriber.is_back = True
        if stated and stated[0] in former.marks:
            subscriber.marks = stated
            if is_first:
                self._resent[subscriber] = list(self.table.recent)
            return
        # It knows how many messages it received in all, but not of which topics.
        subscriber.counts, subscriber.marks, subscriber.lost = False, former.marks[-1:], former.lost
        if former.written > received:
            subscriber.lost[None] = subscriber.lost.get(None, 0) + former.written - received

    def _tell_lost(self, subscriber: TopicSubscriber, topics: list[Topic]) -> None:
        """Tell a subscriber that is back what it lost on topics that it gets again, without what is sent again."""
        if self._since_mark is None:
            self._since_mark = self.table.marks.since(subscriber.marks[0])
        lost, again = subscriber.lost, Counter[Topic]()
        if subscriber.counts:
            recent = held_frames(self.table, self._resent.get(subscriber, ()))
            again = published_since(recent, subscriber.newest, set(topics))
        for topic in topics:
            count = self._since_mark.get(topic, 0) - again[topic]
            if not subscriber.counts:
                # Kept values are sent again.
                count -= sum(published > subscriber.newest for published, _ in topic.kept)
                count += lost.get(topic, 0)
                lost[topic] = max(0, count)
                lost[None] = max(0, lost.get(None, 0) + min(0, count))
            elif count > 0:
                subscriber.tell(_COUNT.pack(Kind.SINCE, count) + topic.encoded)

    def _subscribe(self, subscriber: TopicSubscriber, number: int, pattern: TopicPattern) -> list[Topic]:
        """Add a subscription; return the topics of which messages are sent again for it."""
        pipe, permitted = subscriber.pipe, subscriber.permitted
        assert pipe is not None
        subscriber.ask(number, pattern)
        if permitted is not None and pipe.properties is not None and not permitted.overlaps(pattern.prefix):
            self.denied(pipe.properties, pattern.prefix)
        topics = self.table.match_again(subscriber, pattern.prefix)
        if not subscriber.is_back:
            return []
        self._tell_lost(subscriber, topics)
        return topics

    def _present(
        self,
        subscriber: TopicSubscriber,
        number: int,
        pattern: TopicPattern,
        start: Start,
        forgotten: int | None,
        again: Counter[Topic],
        earlier: Recent,
    ) -> Iterator[Message]:
        """Yield the first frames for a subscription: what was forgotten, messages, and last words.

        Ends early if the subscription does.
        """
        mark = _ID.pack(number)

        def is_meant(topic: bytes) -> bool:
            return pattern.fits(topic) and (
                subscriber.permitted is None or subscriber.permitted.allows(topic)
            )

        if forgotten is not None:
            yield from self._forgotten_since(forgotten, is_meant)
        permitted = subscriber.permitted
        frames = first_frames(self.table, held_frames(self.table, earlier), pattern.prefix, is_meant, start)
        if again:
            yield from _released(again, frames)
        for kind, topic, message in frames:
            if subscriber.patterns.get(number) is not pattern:
                return
            if subscriber.permitted is permitted or is_meant(topic.encoded):
                # The permissions may have changed since the frames were chosen.
                for one in for_older(message) if subscriber.is_older else (message,):
                    yield _marked(kind, mark, one)
        for name, words in list(self._wills.items()):
            if is_meant(name.encode()):
                yield _last_words(words, subscriber)

    def _forgotten_since(self, begin: int, is_meant: Callable[[bytes], bool]) -> Iterator[Message]:
        """Yield what this node has forgotten since a time, and all that it knows of others."""
        for name, (at, until) in list(self._forgotten.items()):
            if at > begin and is_meant(name.encode()):
                yield _FORGOTTEN.pack(Kind.FORGOTTEN, until) + name.encode()
        for statement in self.witness.statements():
            if statement.publisher != self.witness.uuid and is_meant(statement.topic):
                yield statement.frame

    def check_topics(self, table: SubscriptionTable[Pipe], pipe: Pipe) -> None:
        """Check the number of a plain subscriber's topics, and now and then their size.

        Raises:
            ProtocolError: they are too many, or too long.
        """
        super().check_topics(table, pipe)
        count = table.topics_of(pipe)
        if count & (count - 1) == 0 and sum(map(len, table.topics(pipe))) > _OCTETS_OF_PATTERNS:
            raise ProtocolError(f"the topics of one peer take more than {_OCTETS_OF_PATTERNS >> 20} MiB")

    def _subscription(self, pipe: Pipe, message: bytes) -> bool:
        """Handle a request of a plain subscriber, which also gets kept values."""
        if message[0] == 0:
            told = super()._subscription(pipe, message)
            self.table.plain_subscribers_are(len(self._table) > 0)
            return told
        prefix = message[1:]
        is_new = prefix not in self._table.topics(pipe)
        properties = pipe.properties
        permitted = None if self.permitted_to is None or properties is None else self.permitted_to(properties)
        if permitted is not None and properties is not None and not permitted.overlaps(prefix):
            # The table keeps it without sending anything, as the owner may get the permission later.
            self.denied(properties, prefix)
        table = self.table
        before = [
            topic for topic in table.beginning_with(prefix) if pipe not in self._table.match(topic.encoded)
        ]
        told = super()._subscription(pipe, message)
        table.plain_subscribers_are(there=True)
        topics = {topic for topic in before if is_new and pipe in self._table.match(topic.encoded)}
        if topics:
            backlog = self._backlogs.setdefault(pipe, Backlog(pipe))
            if len(backlog) > _MOST_WAITING:
                raise ProtocolError("a subscriber does not read what it asks for")
            age = asyncio.get_running_loop().time() - pipe.made_at
            age = age + _NEW if age < _NEW else 0.0
            now = table.now()
            backlog.present(first_plain_messages(table, topics, now - int(age * 1e9), now))
        return told

    def offer(self, pipe: Pipe, message: Message) -> None:
        """Let a message for a plain subscriber wait behind kept values."""
        backlog = self._backlogs.get(pipe)
        if backlog is None or not backlog.is_behind or not backlog.add(message, 1, always=False):
            super().offer(pipe, message)

    def reconsider(self) -> None:
        """Apply changed permissions to all subscribers."""
        if self.permitted_to is None:
            return
        self.give_out()
        for pipe in self._pipes:
            if pipe.properties is None:
                continue
            permitted, subscriber = self.permitted_to(pipe.properties), self.table.subscribers.get(pipe)
            if subscriber is None:
                self._table.limit(pipe, permitted)
            else:
                subscriber.permitted = permitted
                self.table.match_again(subscriber)
        self._subscribed.wake_all()

    # -- broken connections and full queues

    def give_out(self) -> None:
        """Move messages from the common queue to each connection."""
        super().give_out()
        self.table.flush()

    def _backlog_of(self, pipe: Pipe) -> Backlog | None:
        subscriber = self.table.subscribers.get(pipe)
        return self._backlogs.get(pipe) if subscriber is None else subscriber.backlog

    def pipe_writable(self, pipe: Pipe) -> None:
        """Report missed messages to a subscriber that was too slow, and continue to send."""
        backlog = self._backlog_of(pipe)
        if backlog is not None and backlog.is_behind:
            pipe.full = True
            return
        super().pipe_writable(pipe)
        subscriber = self.table.subscribers.get(pipe)
        if subscriber is not None and subscriber.lost:
            self._tell_missed(subscriber)

    def pipe_flushed(self, pipe: Pipe) -> None:
        """Continue to send kept values, and then stored messages."""
        super().pipe_flushed(pipe)
        backlog = self._backlog_of(pipe) if pipe.full else None
        if backlog is not None and backlog.is_behind:
            backlog.feed()
            if backlog.is_behind:
                return
            if not pipe.full:
                self.pipe_writable(pipe)
        self.stored.flushed(pipe)

    def _tell_missed(self, subscriber: TopicSubscriber) -> None:
        lost, subscriber.lost = subscriber.lost, {}
        for topic, count in lost.items():
            if count:
                subscriber.tell(_COUNT.pack(Kind.MISSED, count) + (b"" if topic is None else topic.encoded))

    def pipe_closing(self, pipe: Pipe) -> None:
        """Keep a subscriber whose connection broke, to report missed messages when it is back."""
        self.give_out()
        subscriber = self.table.subscribers.get(pipe)
        if subscriber is not None and subscriber.session and subscriber.patterns and not self.closed:
            waited = subscriber.backlog.written
            subscriber.written += pipe.sent + len(pipe.outbox) - waited - subscriber.extra
            self.table.part(subscriber)

    def pipe_detached(self, pipe: Pipe) -> None:
        """Remove the subscriptions of a connection."""
        if pipe in self.table.subscribers:
            self._resent.pop(self.table.subscribers[pipe], None)
        self.table.remove(pipe)
        self._silent.pop(pipe, None)
        self._backlogs.pop(pipe, None)
        self.stored.flushed(pipe)
        super().pipe_detached(pipe)
        self.table.plain_subscribers_are(len(self._table) > 0)

    def socket_closed(self, error: SocketClosed) -> None:
        """Stop to look after connections."""
        super().socket_closed(error)
        self.table.close()
        if self._look is not None:
            self._look.cancel()


def _released(again: Counter[Topic], frames: list[tuple[Kind, Topic, Message]]) -> Iterator[Message]:
    """Yield reports of messages that should be sent again, but had to be released before it was their turn."""
    for _, topic, frame in frames:
        if topic in again:
            again[topic] -= messages_in(topic, frame)
    for topic, count in again.items():
        if count > 0:
            yield _COUNT.pack(Kind.MISSED, count) + topic.encoded


def _drop_unsent(descriptor: int) -> None:
    """Let the system forget a connection as soon as it is closed, so that the other end learns it with its next packet.

    Otherwise the system would go on to send what is left, and the subscriber would wait for that.
    """
    with suppress(OSError), socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)


def _last_words(message: bytes, subscriber: TopicSubscriber) -> Message:
    return _marked(Kind.WILL, b"", for_older(message)[0] if subscriber.is_older else message)


def _marked(kind: Kind, mark: bytes, message: Message) -> Message:
    """Return the frame or frames of a message for one subscription."""
    if isinstance(message, bytes):
        return bytes((kind,)) + mark + message
    return [bytes((kind,)) + mark + message[0], message[1]]
