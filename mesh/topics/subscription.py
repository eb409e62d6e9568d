"""Subscriptions, which applications iterate over, and the messages that they get."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable
from itertools import chain, count
from math import inf
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar
from uuid import UUID

import msgspec

from covey.errors import InvalidValue
from covey.messaging.waiting import ResumingQueue
from covey.unexpected import note
from covey.values import Value

from ..peer import Peer
from .pattern import TopicPattern
from .properties import read_properties, split
from .values import decode_value, decoder
from .wire import WANTS_HISTORY, WANTS_KEPT

_log = logging.getLogger(__name__)
MESSAGES_LIMIT = 100_000
"""Messages that one subscription queues; beyond that, the oldest are dropped and counted."""
_CROWD = MESSAGES_LIMIT // 4
"""Queued messages from which on publishers that can wait must. One read may bring half as many as the limit."""
_TURN = 0.01
"""Seconds for which messages are returned without waiting before other tasks get their turn."""
_STIR_AFTER = 0.1
"""Seconds after which waiting tasks are woken if an error prevented it."""
SAME_TIME = 0.1
"""Seconds by which the times of one message may differ between two of its receivers."""
_OCTETS_LIMIT = 256 << 20
"""Octets of data that one subscription queues."""
_MOST_UNTOLD, _LONGEST_UNTOLD = 10_000, 1000
"""Topics whose lost messages are reported in their own next message, and letters of such a topic. For others, the next
message of any topic reports them."""
_Untold = dict[tuple[str, UUID | None], int]
_numbers = count(1)
if TYPE_CHECKING:
    import typing_extensions

    T = typing_extensions.TypeVar("T", default=Any)  # `typing` supports defaults from Python 3.13 on
else:
    T = TypeVar("T")


class TopicMessage(Value, Generic[T], frozen=True, eq=False, gc=False):
    """A published message.

    Attributes:
        topic: its topic.
        data: the encoded content.
        sender: the node that answers for it: its publisher; but in a mesh with pinned keys or an authority, where nodes
            prove who they are, a stored message is the keeper's.
        kept: whether it is a kept value from before the subscription.
        stored: whether a keeper delivered it, because its publisher is away.
        missed: number of messages of this topic and publisher that were lost just before this one.
        encoding: the format of `data` (`Encoding`).
        published: time of publication by the clock of the publisher, different for each of its messages. Nanoseconds; 0
            if unknown.
        shift: nanoseconds to add for the clock of this machine.
        keep: whether its publisher keeps it for later subscribers, as `publish(..., keep=True)` says.
    """

    topic: str
    data: bytes
    sender: Peer
    published: int = 0
    shift: int = 0
    encoding: int = 0
    kept: bool = False
    stored: bool = False
    missed: int = 0
    _value: Any = msgspec.UNSET
    _publisher: Peer | None = None
    keep: bool = False
    _properties: bytes = b""

    @property
    def properties(self) -> dict[str, str]:
        """The texts by name that travelled with it, as given to `publish`."""
        return dict(read_properties(self._properties)) if self._properties else {}

    @property
    def publisher(self) -> Peer:
        """Who published it; for a stored message, this is what its keeper says."""
        return self._publisher or self.sender

    @property
    def sent(self) -> float:
        """Time of publication by the clock of this machine. Seconds since 1970."""
        return (self.published + self.shift) / 1e9

    @property
    def value(self) -> T:
        """The published value: bytes, a number, text, dict, list or array, or an object of the subscription's type.

        Raises:
            InvalidValue: the data is invalid.
        """
        if self._value is msgspec.UNSET:
            msgspec.structs.force_setattr(self, "_value", decode_value(self.encoding, self.data))
        value: T = self._value
        return value

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, TopicMessage):
            return NotImplemented
        return (self.topic, self.data, self.sender, self.sent) == (
            other.topic,
            other.data,
            other.sender,
            other.sent,
        )

    def __hash__(self) -> int:
        return hash((self.topic, self.data, self.sent))

    def __rich_repr__(self) -> list[tuple[str, Any]]:
        content: tuple[str, Any]
        try:
            content = ("value", self.value)
        except InvalidValue:
            content = ("data", self.data)
        rest = ("sender", "sent", "kept", "stored", "missed", *(["properties"] if self._properties else []))
        return [("topic", self.topic), content, *((name, getattr(self, name)) for name in rest)]


def message_of(
    topic: str, content: bytes, sender: Peer, published: int, shift: int, encoding: int, **more: Any
) -> TopicMessage[Any]:
    """Return the message with this content, whose encoding may have flags (`properties.py`)."""
    encoding, data, keep, properties = split(encoding, content)
    return TopicMessage(
        topic, data, sender, published, shift, encoding, keep=keep, _properties=properties, **more
    )


def _note_lost(untold: _Untold, count: int, topic: str, publisher: UUID | None) -> None:
    """Add lost messages to those that a later message must report."""
    key = (topic, publisher)
    if key not in untold and (len(untold) >= _MOST_UNTOLD or len(topic) > _LONGEST_UNTOLD):
        key = ("", None)
    untold[key] = untold.get(key, 0) + count


def tell_lost(untold: _Untold, messages: list[TopicMessage[Any]]) -> list[TopicMessage[Any]]:
    """Return the messages, where the next one of each topic and publisher reports what was lost."""
    messages = messages[:]
    for at, message in enumerate(messages):
        if not untold:
            break
        uuid = message.sender.uuid
        missed = sum([untold.pop(key, 0) for key in ((message.topic, uuid), ("", uuid), ("", None))])
        if missed:
            messages[at] = msgspec.structs.replace(message, missed=message.missed + missed)
    return messages


class Subscription(Generic[T]):
    """The messages of topics that match a pattern: `async with` it, then `async for` over it.

    Iterating without `async with` works too; the subscription then lasts until `aclose`.

    Attributes:
        pattern: as in `Node.subscribe`.
        own: whether messages of this node are included.
        number: identifies the subscription at publishers.
        since: time from which on all messages of keepers are wanted; 0 for the newest values only. Nanoseconds.
        wants: flags for publishers (`wire.py`).
        opened_at: time of the start, monotonic seconds.
        began: the same in seconds since 1970. Older kept values are marked as `kept`.
        looks_back: seconds before that from which on messages are wanted, too, as the node has only just entered.
        forgotten: called when a publisher has deleted what it kept of a topic, also while this node was away: with the
            topic, the publisher's uuid, and the time of publication up to which its messages are meant. Set it before
            the subscription opens.
        publisher_lost: called with the uuid of a peer that was lost without a goodbye.
        dropped: number of messages that were dropped because the application read too slowly.
        missed: number of messages that were lost because the publisher's queue was full, or the connection broke.
        rejected: number of messages whose value had another type than expected.
        latest: whether it returns only the newest message of each topic.
        skipped: number of messages that were left out for that reason.
    """

    dropped = missed = rejected = skipped = 0
    latest = False

    def __dir__(self) -> list[str]:  # for tab completion: only what users call
        offered = {"aclose", "dropped", "missed", "next_many", "pattern", "rejected", "skipped"}
        return [name for name in super().__dir__() if name.startswith("_") or name in offered]

    def __init__(
        self,
        pattern: str,
        opened: Callable[[Subscription[Any]], None],
        closed: Callable[[Subscription[Any]], None],
        *,
        own: bool = False,
        kind: Any = Any,
        since: int = 0,
    ) -> None:
        self.pattern = pattern
        self.asked = TopicPattern(pattern)
        self.own = own
        self.number = next(_numbers)
        self.since = since
        self.wants = WANTS_KEPT | WANTS_HISTORY * bool(since)
        self.opened_at = self.began = self.looks_back = 0.0
        self.forgotten: Callable[[str, UUID, int], None] | None = None
        self.publisher_lost: Callable[[UUID], None] = lambda _uuid: None
        self._kind = kind
        decoder(kind)  # raises TypeError for an unsupported type
        self._opened = opened
        self._closed = closed
        self._is_open = self._ended = False
        self._batches: deque[tuple[list[TopicMessage[T]], int]] = deque()
        """Lists of messages that arrived together, each with the octets of their data."""
        self._waiting = self._octets = 0
        """Number of queued messages, and octets of their data."""
        self.relieved: list[Callable[[], None]] = []
        """Functions to call once when `is_crowded` becomes false."""
        self._taken: list[TopicMessage[T]] = []
        """The next messages, in reverse."""
        self._turn_at = 0.0
        """Time at which other tasks should get their turn."""
        self._stored: dict[tuple[object, ...], tuple[float, int]] = {}
        """Messages from keepers, each with its time of publication by both clocks."""
        self._untold: _Untold = {}
        """Lost messages by topic and publisher, until the next message of both reports them."""
        self._untold_dropped: _Untold = {}
        """The same for dropped messages, which are older than all queued ones."""
        self._readers = ResumingQueue()

    # -- received messages

    def put(self, message: TopicMessage[Any]) -> None:
        """Queue a message."""
        self.put_many([message])

    def put_many(
        self, messages: list[TopicMessage[Any]], octets: int | None = None, *, at_once: bool = False
    ) -> None:
        """Queue messages; without memory for that, count them as lost.

        Args:
            messages: at least one.
            octets: of all their data, if the caller knows it.
            at_once: whether waiting tasks may continue before this returns.
        """
        try:
            if self._untold:
                messages = tell_lost(self._untold, messages)
            count = len(messages)
            if octets is None:
                octets = sum([len(message.data) for message in messages])
            self._batches.append((messages, octets))
        except Exception as error:
            self.lose(len(messages))
            note("a subscription", error)
            return
        self._waiting += count
        self._octets += octets
        if self._octets > _OCTETS_LIMIT or self._waiting > MESSAGES_LIMIT:
            self._make_room()
        try:
            if self._readers:
                if at_once:
                    self._readers.resume(count)
                else:
                    self._readers.wake(count)
        except Exception as error:
            self._stir_later(error)

    def _stir_later(self, error: Exception) -> None:
        """Try again soon to wake waiting tasks."""
        asyncio.get_running_loop().call_later(_STIR_AFTER, self.stir)
        note("a subscription", error)

    def stir(self) -> None:
        """Wake waiting tasks if there are messages, as an error may have prevented it."""
        if self._waiting:
            self._readers.wake_all()

    def _make_room(self) -> None:
        """Drop the oldest messages until the others are within the limits."""
        while True:
            messages, octets = self._batches[0]
            count = 0
            while count < len(messages) and (
                self._waiting - count > MESSAGES_LIMIT
                or self._octets - len(messages[count].data) >= _OCTETS_LIMIT
            ):
                self._octets -= len(messages[count].data)
                octets -= len(messages[count].data)
                one = messages[count]
                _note_lost(self._untold_dropped, 1 + one.missed, one.topic, one.sender.uuid)
                count += 1
            self.dropped += count
            self._waiting -= count
            if count < len(messages):
                break
            self._batches.popleft()
        self._batches[0] = messages[count:], octets

    def put_stored(self, message: TopicMessage[Any]) -> None:
        """Queue a keeper's message, unless another keeper sent the same one, or a newer one of the topic."""
        key = (message.topic, message.publisher.uuid, message.published) if self.since else (message.topic,)
        sent, published = self._stored.get(key, (-inf, -1))
        if message.sent > sent + SAME_TIME and message.published != published:
            self._stored[key] = message.sent, message.published
            self.put(message)

    def lose(self, count: int, topic: str = "", publisher: UUID | None = None) -> None:
        """Count messages that were lost, of any topic or publisher if these are unknown."""
        if count:
            self.missed += count
            _note_lost(self._untold, count, topic, publisher)

    @property
    def has_ended(self) -> bool:
        """Whether the subscription gets no more messages."""
        return self._ended

    def end(self) -> None:
        """End the iteration after the queued messages."""
        self._ended = True
        self._readers.fail(StopAsyncIteration())

    # -- for the application

    def _open(self) -> None:
        if not self._is_open and not self._ended:
            self.opened_at, self.began = time.monotonic(), self.began or time.time()
            self._is_open = True
            try:
                self._opened(self)
            except BaseException:
                self._is_open = False
                self._closed(self)
                raise

    def __aiter__(self) -> Self:
        self._open()
        return self

    async def __anext__(self) -> TopicMessage[T]:
        """Return the next message.

        Cancel: no message is lost.
        """
        return (self._taken or await self._take()).pop()

    async def next_many(self) -> list[TopicMessage[T]]:
        """Wait for a message, and return it with all others that have arrived, in order.

        Cancel: no message is lost.
        """
        taken, self._taken = self._taken or await self._take(), []
        found = taken[::-1]
        while self._waiting:
            found += self._read_batch()
        return found

    async def _take(self) -> list[TopicMessage[T]]:
        """Return the next messages that arrived together, in reverse order."""
        while not self._taken:  # or another reader took some meanwhile
            if self._waiting:
                if time.monotonic() >= self._turn_at:
                    await self._give_turn()  # even if there is always a next message
                    self._turn_at = time.monotonic() + _TURN
                    continue
                self._taken = self._read_batch()[::-1]
            else:
                self._open()
                if self._ended:
                    raise StopAsyncIteration
                await self._readers.wait()
                self._turn_at = time.monotonic() + _TURN
        return self._taken

    def _read_batch(self) -> list[TopicMessage[T]]:
        """Remove the next messages from the queue, and return those with the expected type."""
        taken = self._next_batch()
        try:
            if self._kind is not Any:
                taken = [typed for one in taken if (typed := self._read(one)) is not None]
            self._relieve()
        except BaseException:
            self.lose(len(taken))
            raise
        return taken

    async def _give_turn(self) -> None:
        """Let other tasks run once."""
        await asyncio.sleep(0)

    def _next_batch(self) -> list[TopicMessage[T]]:
        """Remove the next messages from the queue, and return them."""
        taken, octets = self._batches.popleft()
        self._waiting -= len(taken)
        self._octets -= octets
        return tell_lost(self._untold_dropped, taken) if self._untold_dropped else taken

    def _read(self, message: TopicMessage[T]) -> TopicMessage[T] | None:
        """Return a message with its value in the expected type; else count and log it, and return None."""
        try:
            value = decode_value(message.encoding, message.data, self._kind)
        except InvalidValue as error:
            self.rejected += 1
            if self.rejected == 1:
                _log.warning(
                    "%r published %r with a value of the wrong type for %r: %s (further ones are only counted)",
                    message.sender.name, message.topic, self.pattern, error,
                )  # fmt: skip
            return None
        return msgspec.structs.replace(message, _value=value)

    def take_all(self) -> list[TopicMessage[T]]:
        """Return the queued messages."""
        queued = [*chain.from_iterable(messages for messages, _ in self._batches)]
        taken = [*reversed(self._taken), *tell_lost(self._untold_dropped, queued)]
        self._clear()
        return taken

    def _clear(self) -> None:
        self._taken = []
        self._batches.clear()
        self._waiting = self._octets = 0
        self._relieve()

    @property
    def is_crowded(self) -> bool:
        """Whether so many messages are queued that publishers that can wait should."""
        return self._waiting > _CROWD or self._octets > _OCTETS_LIMIT // 4

    def _relieve(self) -> None:
        while self.relieved and not self.is_crowded:
            go_on = self.relieved.pop()
            try:
                go_on()
            except Exception as error:
                self.relieved.append(go_on)  # is tried again with the next messages
                note("a subscription that is read again", error)
                return

    async def aclose(self) -> None:
        """Unsubscribe; queued messages are dropped."""
        if self._is_open:
            self._is_open = False
            self._closed(self)
        self._clear()
        self.end()

    async def __aenter__(self) -> Self:
        self._open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.aclose()
