"""The queue of one subscription at its publisher, and what each kind of frame must wait for. See `lanes.py`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from covey.transports.link import Message, message_size

from ..wire import HEAD, SKIPPED_HEAD, WITH_LONG_NUMBER, Kind
from .overdraft import Overdraft
from .reserve import Reserve
from .topic import Topic

_SUBSCRIPTION_BYTES = 4
_URGENT = frozenset((Kind.CLOCK, Kind.MEMORY, Kind.LEAVING, Kind.COUNTERS, Kind.NODE))
"""The frames that wait for no lane."""
_SUBSCRIPTION_AT = {
    **dict.fromkeys((Kind.KEPT, Kind.RECENT, Kind.NUMBERS, Kind.CURRENT), 1),
    **dict.fromkeys((Kind.STORED, Kind.HISTORY, Kind.COMPLETE, Kind.DETACHED), 1),
    Kind.NUMBERED: WITH_LONG_NUMBER.size + 1,
}
_TOPIC_AT = {
    **dict.fromkeys((Kind.MISSED, Kind.EVICTED, Kind.FORGOTTEN), WITH_LONG_NUMBER.size),
    Kind.SKIPPED: SKIPPED_HEAD.size,
    Kind.RELIABLE: 2,
    Kind.HELD: 1,
}
_MESSAGE_AT = {Kind.MESSAGE: 0, Kind.BLOCK: 0, Kind.WILL: 1}
"""By kind, the offset of the subscription, of the topic, or of a message with its topic."""
_COUNTED = frozenset((Kind.MESSAGE, Kind.BLOCK, Kind.BUNDLE, Kind.MISSED, Kind.SKIPPED, Kind.EVICTED))
"""The frames that change the numbers of each subscription to their topic."""


class Scope(NamedTuple):
    """The lanes that a frame belongs to: that of a subscription, those of a topic, or else all.

    Attributes:
        is_urgent: it belongs to none, and waits for nothing.
        is_barrier: it concerns the whole node, and is sent once all its lanes have sent what precedes it.
    """

    subscription: int | None = None
    topic: bytes | None = None
    is_urgent: bool = False
    is_barrier: bool = False


def scope_of(frame: Message) -> Scope:
    """Return the scope of a frame."""
    head = frame if isinstance(frame, bytes) else frame[0]
    kind = Kind(head[0])
    if kind in _URGENT:
        return Scope(is_urgent=True)
    if (at := _SUBSCRIPTION_AT.get(kind)) is not None:
        return Scope(subscription=int.from_bytes(head[at : at + _SUBSCRIPTION_BYTES]))
    topic = None
    if (at := _TOPIC_AT.get(kind)) is not None:
        topic = head[at:]
    elif (at := _MESSAGE_AT.get(kind)) is not None:
        _, length = HEAD.unpack_from(head, at)
        start = at + HEAD.size
        topic = head[start : start + length]
    if kind == Kind.MISSED and not topic:  # The topic is unknown.
        topic = None
    return Scope(topic=topic, is_barrier=kind not in _COUNTED)


class Entry:
    """A frame that waits in one or more lanes.

    Attributes:
        messages: the live messages in it.
        topic: theirs, if it may expire or be replaced.
        at: the timestamp of the last of them; 0 if it is unknown.
        waits: whether they were published with `wait=True`.
        is_addressed: whether the frame itself names its subscription.
        on_passed: set for a barrier (see `Scope`), and called when its last lane passes it.
        frames: a catch-up that takes its place.
        lanes: those that have not passed it yet.
        generation: that of the lanes when it was queued; -1 if it is no longer for all that match.
        skipped: the messages that it has replaced for `latest` subscriptions.
        is_announced: whether the subscriber knows that it is being held back.
        serial: identifies its pieces; 0 while the subscriber has none.
        offset: the bytes of its body that were sent in pieces.
        is_held: whether the subscriber has all its pieces.
    """

    __slots__ = (
        "at",
        "frame",
        "frames",
        "generation",
        "is_addressed",
        "is_announced",
        "is_held",
        "lanes",
        "messages",
        "offset",
        "on_passed",
        "serial",
        "size",
        "skipped",
        "topic",
        "waits",
    )

    def __init__(
        self,
        frame: Message,
        messages: int = 0,
        topic: Topic | None = None,
        at: int = 0,
        *,
        waits: bool = False,
        is_addressed: bool = False,
    ) -> None:
        self.frame = frame
        self.size = message_size(frame)
        self.messages = messages
        self.topic = topic
        self.at = at
        self.waits = waits
        self.is_addressed = is_addressed
        self.on_passed: Callable[[], None] | None = None
        self.frames: Iterator[Message] | None = None
        self.lanes: list[Lane] = []
        self.generation = -1
        self.skipped = 0
        self.is_announced = False
        self.serial = 0
        self.offset = 0
        self.is_held = False

    @property
    def head(self) -> bytes:
        """The first of the frame's two parts; empty if it has only one."""
        return b"" if isinstance(self.frame, bytes) else self.frame[0]

    @property
    def body(self) -> bytes:
        """The part of the frame that is cut into pieces."""
        return self.frame if isinstance(self.frame, bytes) else self.frame[1]


class Lane:
    """The frames that wait for one subscription.

    Attributes:
        number: identifies the subscription.
        max_age: the nanoseconds after which its messages expire; 0 for never.
        size: the bytes of its entries.
        catch_ups: how many of them are catch-ups.
        sent: the bytes that it was charged for. The lane with the fewest goes next.
        passed: the bytes of all entries that have left it.
        has_turn: whether it is waiting for a turn.
        blockers: how many barriers in other lanes must be passed before it gets turns again.
        is_overtaken: whether the subscriber was notified that it is behind.
        is_full: whether it drops ordinary messages. A full lane has room again when half of it is free.
        overdraft: admits messages with `wait=True` while it is long.
        reserve: the room for kept values while it is full.
        lost: by topic, the dropped messages that it has not reported yet; the key None is an unknown topic.
        notices: by topic, how many entries may set or delete its last words; the key None is any topic.
    """

    __slots__ = (
        "blockers",
        "catch_ups",
        "entries",
        "has_turn",
        "is_full",
        "is_overtaken",
        "lost",
        "max_age",
        "notices",
        "number",
        "overdraft",
        "passed",
        "reserve",
        "sent",
        "size",
    )

    def __init__(self, number: int, max_age: int) -> None:
        self.number = number
        self.max_age = max_age
        self.entries: deque[Entry] = deque()
        self.size = 0
        self.catch_ups = 0
        self.sent = 0
        self.passed = 0
        self.has_turn = False
        self.blockers = 0
        self.is_full = False
        self.is_overtaken = False
        self.overdraft = Overdraft()
        self.reserve = Reserve()
        self.lost: dict[Topic | None, int] = {}
        self.notices: dict[bytes | None, int] = {}

    def count_control(self, entry: Entry, change: int) -> None:
        """Record that an entry without live messages has joined (1) or left (-1) this lane."""
        is_barrier = entry.on_passed is not None
        if is_barrier and entry.frame:
            topic = scope_of(entry.frame).topic
            if topic is None:
                return  # It is not about last words.
        elif is_barrier or entry.is_addressed:
            # A barrier without a frame stands for another lane, and an addressed frame may be part of a catch-up.
            topic = None
        else:
            return
        if count := self.notices.pop(topic, 0) + change:
            self.notices[topic] = count

    def may_change_will(self, topic: bytes) -> bool:
        """Return whether it holds anything that may set or delete a topic's last words."""
        return topic in self.notices or None in self.notices
