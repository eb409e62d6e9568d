"""Sends only the newest message of each topic to `latest` subscriptions when the network or the reader is slow.

A message can no longer be replaced once it is in a socket buffer or at a relay. So the publisher limits the bytes that
the subscriber has not acknowledged, and holds back one message per topic while that window is full. The window grows
while acknowledgements return promptly and shrinks when they queue up, as in delay-based congestion control.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import OrderedDict, deque
from collections.abc import Mapping
from math import inf
from time import monotonic_ns
from typing import Protocol

from covey.transports.link import Message, message_size

from ..wire import SKIPPED_HEAD, Kind

_MIN_WINDOW = 4 << 10
_INITIAL_WINDOW = 64 << 10
_MAX_WINDOW = 16 << 20
"""Bounds and initial size of the window, in unacknowledged bytes. One message can always be in flight, whatever its
size."""
_LOW_DELAY = 50_000_000
_HIGH_DELAY = 100_000_000
"""Queueing delays in nanoseconds below which the window grows, and above which it shrinks."""
_ACKS_PER_WINDOW = 4

HeldMessages = Mapping[bytes, tuple[Message, int]]
"""By topic, the newest message and how many it replaced."""


class Output(Protocol):
    """The part of a `TopicSubscriber` or a `MulticastFeed` that a conflator writes to."""

    def send_message(self, frame: Message) -> None:
        """Write a MESSAGE frame."""
        ...

    def send_control(self, frame: Message) -> None:
        """Write any other frame."""
        ...


class Connection(Output, Protocol):
    """An output whose receiver acknowledges frames."""

    def request_ack(self) -> int:
        """Write a SYNC frame, and return its token: the monotonic time in nanoseconds."""
        ...


class BaseConflator(ABC):
    """Holds back the newest message of each topic while there is no room for it.

    Attributes:
        replaced: the number of held messages that newer ones have replaced.
    """

    def __init__(self, output: Output) -> None:
        self._output = output
        self._held: OrderedDict[bytes, tuple[Message, int]] = OrderedDict()
        """The topic that has waited longest comes first."""
        self.replaced = 0
        self._sent = 0

    def offer(self, topic: bytes, frame: Message, skipped: int) -> None:
        """Send a message, or hold it back. `skipped` counts the skipped messages immediately before it."""
        held = self._held.get(topic)
        if held is not None:
            _, skipped_before = held
            self._held[topic] = frame, skipped_before + 1 + skipped
            self.replaced += 1
            return
        if self._held or not self._has_room():  # Topics that are already waiting go first.
            self._held[topic] = frame, skipped
            self._output.send_control(bytes((Kind.HELD,)) + topic)
        else:
            if skipped:
                self._output.send_control(SKIPPED_HEAD.pack(Kind.SKIPPED, 0, skipped) + topic)
            self._send(frame)

    def release_all(self) -> None:
        """Send all held messages, because a frame follows that must not overtake them."""
        while self._held:
            self._release_oldest()

    def _release_oldest(self) -> None:
        topic, (frame, skipped) = self._held.popitem(last=False)
        # Even with a count of 0, this frame tells the subscriber that the topic is no longer held back.
        self._output.send_control(SKIPPED_HEAD.pack(Kind.SKIPPED, 0, skipped) + topic)
        self._send(frame)

    def _send(self, frame: Message) -> None:
        self._sent += message_size(frame)
        self._output.send_message(frame)

    @abstractmethod
    def _has_room(self) -> bool:
        """Return whether another message may be sent."""


class FeedConflator(BaseConflator):
    """The held messages of a multicast feed. It needs no window, because the feed sees when its link is full."""

    _is_paused = False

    @property
    def held(self) -> HeldMessages:
        """The messages that are being held back."""
        return self._held

    def set_paused(self, *, is_paused: bool) -> None:
        """Hold back all messages, or stop doing so."""
        self._is_paused = is_paused
        if self._held and not is_paused:
            self.release_all()

    def clear(self) -> None:
        """Forget the held messages, because all recipients have taken them over."""
        self._held.clear()

    def _has_room(self) -> bool:
        return not self._is_paused


class Conflator(BaseConflator):
    """The send window and the held messages for one subscriber."""

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection)
        self._connection = connection
        self._window = _INITIAL_WINDOW
        self._synced = 0
        """The bytes that were sent before the last SYNC."""
        self._acknowledged = 0
        self._syncs: deque[tuple[int, int]] = deque()
        """The unanswered tokens, each with the bytes sent before it."""
        self._min_round_trip = inf

    def offer(self, topic: bytes, frame: Message, skipped: int) -> None:
        """See `BaseConflator.offer`."""
        super().offer(topic, frame, skipped)
        self._sync()

    def release_all(self) -> None:
        """See `BaseConflator.release_all`."""
        super().release_all()
        self._sync()

    def handle_ack(self, token: int) -> None:
        """Adapt the window to an acknowledgement, and send held messages while there is room."""
        before = self._acknowledged
        round_trip = monotonic_ns() - token
        while self._syncs:
            oldest_token, sent = self._syncs[0]
            if oldest_token > token:
                break
            self._syncs.popleft()
            self._acknowledged = sent
        newly_acknowledged = self._acknowledged - before
        if not newly_acknowledged:
            return  # It answers a SYNC that was sent for another purpose.
        self._min_round_trip = min(self._min_round_trip, round_trip)
        if round_trip > self._min_round_trip + _HIGH_DELAY:
            self._window = max(_MIN_WINDOW, self._window // 2)
        elif self._held and round_trip < self._min_round_trip + _LOW_DELAY:
            # Only held messages show that the window is too small. One large message may at most double it.
            growth = min(self._window, newly_acknowledged)
            self._window = min(_MAX_WINDOW, self._window + growth)
        self._release_into_window()

    def _release_into_window(self) -> None:
        while self._held and self._has_room():
            self._release_oldest()
        self._sync()

    def take_over(self, held: HeldMessages, in_flight: int) -> None:
        """Continue for a subscriber that has left a feed, whose last `in_flight` bytes are now on the connection."""
        self._held.update(held)
        self._sent += in_flight
        self._release_into_window()

    def skip(self, topic: bytes) -> None:
        """Skip the held message of a topic, if any, because a feed carries a newer one."""
        if (held := self._held.pop(topic, None)) is not None:
            _, skipped = held
            self._connection.send_control(SKIPPED_HEAD.pack(Kind.SKIPPED, 0, skipped + 1) + topic)

    def _has_room(self) -> bool:
        return self._sent - self._acknowledged < self._window

    def _sync(self) -> None:
        """Request an acknowledgement if enough was sent, or if a held message would otherwise wait forever."""
        unsynced = self._sent - self._synced
        would_wait_forever = unsynced and self._held and not self._syncs
        if unsynced >= self._window // _ACKS_PER_WINDOW or would_wait_forever:
            self._synced = self._sent
            self._syncs.append((self._connection.request_ack(), self._sent))
