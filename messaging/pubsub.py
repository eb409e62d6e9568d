"""PUB and XPUB: each message goes to every subscriber to its topic (RFC 29)."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from time import perf_counter
from typing import Any, Unpack

from covey.errors import SocketClosed, StateError, WouldBlock
from covey.options import Option
from covey.transports.link import Message
from covey.transports.zmtp.shared_encoder import SharedEncoder
from covey.util.marks import fast_path, role

from .addressing import Broadcaster
from .batching import PAUSE
from .fan_out import FanOut
from .option_types import Arguments
from .pipe import LARGE, Pipe, any_large
from .receiving import Receiver
from .sending import NO_ROOM, Payload, Room, any_message, as_message, as_messages, as_payload
from .shared_options import Conflating
from .subscriptions import SubscriptionTable, Topic, as_topic
from .waiting import WaitQueue

_CHUNK = 1024  # messages that a batch call sends before yielding to other tasks


def _in_chunks(messages: Iterable[Payload | Sequence[Payload]]) -> Iterator[list[Message]]:
    """Yield the messages in lists of up to `_CHUNK`, in a form that the caller cannot change.

    If a message is invalid or an iterator fails, the earlier messages are yielded before the error is raised.
    """
    upcoming = iter(messages)
    if isinstance(messages, (list, tuple)):
        # Converting in bulk is about twice as fast, but does not tell which message is invalid.
        while items := list(islice(upcoming, _CHUNK)):
            try:
                chunk = as_messages(items)
            except TypeError, ValueError:
                upcoming = iter(items)  # The loop below stops at the invalid message.
                break
            yield chunk
    while True:
        chunk = []
        due = perf_counter() + PAUSE
        try:
            # A generator may reuse its buffer, so each item is copied before the next one is taken.
            for item in islice(upcoming, _CHUNK):
                chunk.append(item if type(item) is bytes else any_message(item))
                if perf_counter() >= due:
                    break  # The generator computes between its messages.
        except Exception:
            yield chunk
            raise
        if not chunk:
            return
        yield chunk


class Publisher(Broadcaster):
    """Base class of PUB and XPUB: tracks each peer's subscriptions and sends messages to the peers that match."""

    takes_subscriptions = True
    peer_types = frozenset(("SUB", "XSUB"))

    xpub_nodrop = Option(
        False, "Wait for a subscriber whose queue is full instead of dropping its messages.", number=69
    )
    xpub_welcome_msg = Option(
        b"", "Sent to each new subscriber, which receives it if it matches a subscription.", number=72
    )
    invert_matching = Option(
        False,
        "Send each message to the subscribers without a matching topic; both ends must set this.",
        number=74,
    )

    def __init__(self, **options: Unpack[Arguments]) -> None:
        super().__init__(**options)
        self._table: SubscriptionTable[Pipe] = SubscriptionTable()
        self._subscribed = WaitQueue()
        self._has_custom_routing = self.chooses()
        self._blocks_when_full = self.xpub_nodrop
        self._run = FanOut(self._table, self._flusher)
        self.encode_messages = SharedEncoder().encode

    def chooses(self) -> bool:
        """Return whether an option changes the routing, so that topic matching alone does not select the peers."""
        return self.invert_matching or self.conflates()

    def option_changed(self, name: str) -> None:
        """Cache the options, so that they are not evaluated for every message."""
        super().option_changed(name)
        self.give_out()
        self._has_custom_routing = self.chooses()
        self._blocks_when_full = self.xpub_nodrop

    @fast_path("send")
    async def send(self, data: Payload) -> None:
        """Send a single-frame message, which starts with its topic, to every subscriber of that topic.

        If a subscriber's queue is full, its copy is dropped, counted and reported by a `Dropped` event.
        """
        run = self._run
        # This is one expression for speed, as in `BalancedSender.send`.
        if (
            type(data) is bytes
            and len(run.messages) < run.open_until
            and len(data) < LARGE
            and perf_counter() < self._flusher.due
        ):
            run.messages.append(data)
        else:
            await self._send_individually(as_payload(data))

    @fast_path("send_multipart")
    async def send_multipart(self, frames: Sequence[Payload]) -> None:
        """Send a multipart message; the first frame is the topic."""
        message = as_message(frames)
        run = self._run
        last_frame = message[-1] if type(message) is list else message
        fits_run = len(run.messages) < run.open_until and len(last_frame) < LARGE
        if fits_run and perf_counter() < self._flusher.due:
            run.messages.append(message)
        else:
            await self._send_individually(message)

    async def _send_individually(self, message: Message) -> None:
        """Send a message that cannot join the current run; after a full run, let other tasks run first."""
        if next(self._yield_points) or self._run.is_exhausted or self._flusher.must_yield:
            await self._yield_and_queue(partial(self._queue, message))
            return
        if self._connections.closed:
            self._check_open()
        while not self._distribute(message):
            await self.wait_writable()

    def _queue(self, message: Message) -> bool:
        self._check_open()
        return self._distribute(message)

    @fast_path("send")
    def send_nowait(self, data: Payload) -> None:
        """Send a single-frame message without waiting.

        Raises:
            WouldBlock: a subscriber's queue is full (`xpub_nodrop`).
        """
        self._distribute_now(as_payload(data))

    @fast_path("send_multipart")
    def send_multipart_nowait(self, frames: Sequence[Payload]) -> None:
        """Send a multipart message without waiting.

        Raises:
            WouldBlock: a subscriber's queue is full (`xpub_nodrop`).
        """
        self._distribute_now(as_message(frames))

    @role("sends")
    async def send_many(self, messages: Iterable[Payload | Sequence[Payload]]) -> int:
        """Send many messages and return how many were sent.

        If a message is invalid or an iterator raises an error, the earlier messages are still sent.

        Cancel: the messages up to some point were sent, in order.
        """
        count = 0
        for chunk in _in_chunks(messages):
            count += len(chunk)
            if len(chunk) == 1:
                # `covey.blocking` passes an iterator's messages singly, and yielding for each would be slow.
                await self._send_individually(chunk[0])
            else:
                await self._yield_and_queue(partial(self._queue_chunk, chunk))
        return count

    def _queue_chunk(self, chunk: list[Message]) -> bool:
        """Send messages and remove them from the list; return False if a full queue requires waiting."""
        self._check_open()
        everybody = None if self._has_custom_routing or any_large(chunk) else self._table.everybody
        if everybody is not None:
            sent = self._distribute_run(chunk, everybody)
        else:
            sent = self._distribute_individually(chunk)
        del chunk[:sent]
        return not chunk

    def _distribute_run(self, run: list[Message], pipes: Sequence[Pipe]) -> int:
        """Send messages to all of `pipes` until a full queue requires waiting; return how many."""
        self.give_out()
        if not self._blocks_when_full:
            for pipe in pipes:
                self._write_or_drop(pipe, run)
            return len(run)
        sent = 0
        while sent < len(run) and not any(pipe.full for pipe in pipes):
            count = max(1, min((pipe.room for pipe in pipes), default=len(run)))
            part = run[sent : sent + count]
            for pipe in pipes:
                pipe.write_many(part)
            sent += len(part)
        return sent

    def _distribute_individually(self, chunk: list[Message]) -> int:
        """Send messages one at a time until a full queue requires waiting; return how many."""
        for count, message in enumerate(chunk):
            if not self._distribute(message):
                return count
        return len(chunk)

    def _distribute_now(self, message: Message) -> None:
        if self._flusher.yielding is not None:
            self._flusher.queue_yielding()
        self._check_open()
        if not self._distribute(message):
            raise WouldBlock("a subscriber's queue is full")

    def write_one(self, frames: Sequence[bytes]) -> None:
        """Write to the pipes, and not to a run, which would take an iteration of the event loop."""
        message = as_message(frames)
        self._check_open()
        self.give_out()
        if not self._distribute(message, may_hold=False):
            raise WouldBlock("a subscriber's queue is full")

    def _distribute(self, message: Message, *, may_hold: bool = True) -> bool:
        """Send to every subscriber of the topic; return False, with nothing sent, if a full queue requires waiting.

        Args:
            message: the message to send.
            may_hold: False if no run is open, and the caller flushes the pipes itself.
        """
        topic: bytes = message if type(message) is bytes else message[0]  # type: ignore[assignment]
        pipes: Sequence[Pipe]
        if self._has_custom_routing or not may_hold:
            pipes = self._recipients(topic)
        else:
            matching = self._table.match(topic)
            if self._run.add(message, matching):
                self._flusher.queued(len(matching))
                return True
            pipes = matching
        if self._blocks_when_full:
            for pipe in pipes:
                if pipe.full:
                    return False
        for pipe in pipes:
            if pipe.full or pipe.peer_max_frame_size:
                self.offer(pipe, message)
            else:
                pipe.write(message)
        if may_hold:
            self._flusher.queued(len(pipes))
        return True

    def _matcher(self) -> Callable[[bytes], Sequence[Pipe]]:
        return self._not_matching if self.invert_matching else self._table.match

    def _waits_for(self, pipe: Pipe) -> bool:
        return self._blocks_when_full

    def _runs(self, messages: list[Any]) -> Mapping[Pipe, list[Message]]:
        everybody = self._table.everybody
        if everybody is None or self._has_custom_routing:
            return super()._runs(messages)
        return dict.fromkeys(everybody, messages)

    def _recipients(self, topic: bytes) -> Sequence[Pipe]:
        """Return the peers that get the message that is being sent."""
        return self._not_matching(topic) if self.invert_matching else self._table.match(topic)

    def _not_matching(self, topic: bytes) -> Sequence[Pipe]:
        matching = set(self._table.match(topic))
        return [pipe for pipe in self._pipes if pipe not in matching]

    def give_out(self) -> None:
        """Flush the current run (batch) of messages to every pipe."""
        self._run.flush()

    def pipe_writable(self, pipe: Pipe) -> None:
        """Report the number of missed messages to the subscriber."""
        self.tell_missed(pipe)
        super().pipe_writable(pipe)

    def pipe_opened(self, pipe: Pipe) -> None:
        """Send the welcome message to a new subscriber. Subscribe a multicast address to everything."""
        super().pipe_opened(pipe)
        self.give_out()
        if pipe.properties is not None and pipe.properties.everybody:
            self._table.add(b"", pipe)
            self._subscribed.wake_all()
        elif self.xpub_welcome_msg:
            pipe.write(self.xpub_welcome_msg)

    @property
    def topics_count(self) -> int:
        """Number of distinct topics with subscribers."""
        return len(self._table)

    # -- subscriptions ------------------------------------------------------------------------------------

    async def wait_subscribed(self, topic: Topic = b"", count: int = 1) -> None:
        """Wait until `topic` has `count` connected subscribers. Use `asyncio.timeout` to limit the wait."""
        wanted = as_topic(topic)
        while sum(pipe.link is not None for pipe in self._table.match(wanted)) < count:
            await self._wait(self._subscribed)

    def pipe_received(self, pipe: Pipe, messages: list[Message]) -> list[Any]:
        """Apply subscriptions; return those that the application receives."""
        seen: list[Any] = []
        self.give_out()
        for message in messages:
            if type(message) is bytes and message[:1] in (b"\x01", b"\x00"):
                if self._subscription(pipe, message):
                    seen.append(message)
            else:
                seen.append(message)
        self._subscribed.wake_all()
        return seen

    def _subscription(self, pipe: Pipe, message: bytes) -> bool:
        """Apply one subscription; return whether the application receives it."""
        topic = message[1:]
        if message[0] == 0:
            was_last, _ = self._table.remove(topic, pipe)
            # The application also receives cancellations of unknown topics, as in libzmq.
            return was_last or not self._table.is_subscribed(topic)
        self.check_topics(self._table, pipe)
        is_first, _ = self._table.add(topic, pipe)
        return is_first

    def check_topics(self, table: SubscriptionTable[Pipe], pipe: Pipe) -> None:
        """Enforce the limit on a peer's subscriptions, so that it cannot exhaust memory.

        Raises:
            ProtocolError: the peer has too many subscriptions.
        """
        table.check_count(pipe)

    def pipe_detached(self, pipe: Pipe) -> None:
        """Remove a peer's subscriptions."""
        super().pipe_detached(pipe)
        self._topics_removed(pipe)

    def _topics_removed(self, pipe: Pipe) -> list[bytes]:
        self.give_out()
        return self._table.remove_peer(pipe)

    def socket_closed(self, error: SocketClosed) -> None:
        """Raise `error` in all waiting calls."""
        super().socket_closed(error)
        self._subscribed.fail(error)


class Pub(Conflating, Publisher):
    """Sends each message to the SUB and XSUB peers that subscribed to its topic.

    ::

        async with covey.Pub() as news:
            await news.bind("tcp://*:5556")
            await news.wait_subscribed(b"weather")
            await news.send_multipart([b"weather", b"sunny"])
    """

    socket_type = "PUB"
    connects_once = True

    def pipe_received(self, pipe: Pipe, messages: list[Message]) -> list[Any]:
        """Apply subscriptions and drop other messages: a PUB does not receive."""
        super().pipe_received(pipe, messages)
        return []


_MAX_UNREAD_SUBSCRIPTIONS = 1_000_000  # per peer; must not be below its topic limit


class _SenderEntry:
    """An inbox entry with the peer that sent it (`xpub_manual`)."""

    __slots__ = ("message", "pipe")

    def __init__(self, pipe: Pipe, message: Message) -> None:
        self.pipe = pipe
        self.message = message


class XPub(Publisher, Receiver[Any]):
    """A PUB that also receives subscriptions (byte 01 and the topic) and cancellations (byte 00 and the topic).

    ::

        async with covey.XPub() as news:
            await news.bind("tcp://*:5556")
            subscription = await news.recv()          # b"\\x01weather"
            await news.send_multipart([b"weather", b"sunny"])
    """

    socket_type = "XPUB"

    xpub_verbose = Option(
        False, "Receive every subscription, even if the topic already has subscribers.", number=40
    )
    xpub_verboser = Option(False, "Receive every subscription and every cancellation.", number=78)
    xpub_manual = Option(
        False,
        "Subscriptions are only received; subscribe() and unsubscribe() apply to the sender of the last one.",
        number=71,
    )
    xpub_manual_last_value = Option(
        False,
        "Like xpub_manual, and the next message goes only to the sender of the last subscription.",
        number=98,
    )

    def __init__(self, **options: Unpack[Arguments]) -> None:
        super().__init__(**options)
        self._requested: SubscriptionTable[Pipe] = SubscriptionTable()  # requested, not yet granted (manual)
        self._last_sender: Pipe | None = None
        self._is_next_for_last_sender = False

    # -- xpub_manual --------------------------------------------------------------------------------------

    @property
    def _is_manual(self) -> bool:
        return self.xpub_manual or self.xpub_manual_last_value

    def subscribe(self, topic: Topic) -> None:
        """Subscribe the sender of the most recently received subscription (`xpub_manual`).

        Raises:
            StateError: `xpub_manual` is not set, or the sender is gone.
        """
        peer = self._last_subscriber()
        self.give_out()
        self._table.add(as_topic(topic), peer)
        self._subscribed.wake_all()

    def unsubscribe(self, topic: Topic) -> None:
        """Unsubscribe the sender of the most recently received subscription (`xpub_manual`).

        Raises:
            StateError: `xpub_manual` is not set, or the sender is gone.
        """
        peer = self._last_subscriber()
        self.give_out()
        self._table.remove(as_topic(topic), peer)

    def _last_subscriber(self) -> Pipe:
        if not self._is_manual:
            raise StateError("subscribe() and unsubscribe() of an XPUB need the option xpub_manual")
        if self._last_sender is None or self._last_sender not in self._pipes:
            raise StateError("no subscription was received, or its sender is gone")
        return self._last_sender

    def chooses(self) -> bool:
        """Extend the check to `xpub_manual_last_value`."""
        return super().chooses() or self.xpub_manual_last_value

    def bulk_room(self) -> Room:
        """Take nothing with `xpub_manual_last_value`, where each `recv` changes who gets the next message."""
        return NO_ROOM if self.xpub_manual_last_value else super().bulk_room()

    def _recipients(self, topic: bytes) -> Sequence[Pipe]:
        pipes = super()._recipients(topic)
        if not self._is_next_for_last_sender:
            return pipes
        self._is_next_for_last_sender = False
        return [pipe for pipe in pipes if pipe is self._last_sender]

    # -- from subscribers ---------------------------------------------------------------------------------

    def _subscription(self, pipe: Pipe, message: bytes) -> bool:
        if self._is_manual:
            topic = message[1:]
            if message[0] == 0:
                self._requested.remove(topic, pipe)
            else:
                self.check_topics(self._requested, pipe)
                self._requested.add(topic, pipe)
            return True
        is_delivered = super()._subscription(pipe, message)
        if is_delivered or self.xpub_verboser:
            return True
        return self.xpub_verbose and message[0] == 1

    def pipe_received(self, pipe: Pipe, messages: list[Message]) -> list[Any]:
        """Apply or report subscriptions, and pass on other messages."""
        seen = super().pipe_received(pipe, messages)
        subscriptions = sum(type(message) is bytes and message[:1] in (b"\x01", b"\x00") for message in seen)
        pipe.uncounted = min(pipe.uncounted + subscriptions, _MAX_UNREAD_SUBSCRIPTIONS)
        return [_SenderEntry(pipe, message) for message in seen] if self._is_manual else seen

    def wraps_entries(self) -> bool:
        """Return whether inbox entries wrap their messages."""
        return super().wraps_entries() or self._is_manual

    def _deliver(self, message: Any) -> list[bytes]:
        if isinstance(message, _SenderEntry):
            self._last_sender = message.pipe
            plain = message.message
            self._is_next_for_last_sender = self.xpub_manual_last_value and plain[:1] == b"\x01"
            return super()._deliver(plain)
        return super()._deliver(message)

    def _topics_removed(self, pipe: Pipe) -> list[bytes]:
        """Report a cancellation for each topic left without subscribers; in verboser or manual mode, for all."""
        everything = (self._requested if self._is_manual else self._table).topics(pipe)
        self._requested.remove_peer(pipe)
        unique = super()._topics_removed(pipe)
        topics = everything if self._is_manual or self.xpub_verboser else unique
        reaches_everybody = pipe.properties is not None and pipe.properties.everybody
        if not self.closed and not reaches_everybody:
            for topic in topics:
                entry = b"\0" + topic
                self.inject(pipe, _SenderEntry(pipe, entry) if self._is_manual else entry)
        return topics
