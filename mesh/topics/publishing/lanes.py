"""Lets the subscriptions of one node take turns on its connection, so that a busy one does not delay the others.

::

    frames ──► a lane for each subscription ── turns, as the window allows ──► the connection

While the connection keeps up, frames pass straight through. Otherwise each waits in the lane of every subscription that
it is for, and the lane that has sent the fewest bytes goes next. Large frames go in pieces. The window (`window.py`)
keeps the queue here, where the order can still change, and out of kernels, routers and relays.

A frame crosses the connection once, even if subscriptions overlap. If some of its lanes have earlier frames, the
subscriber holds it until their turn recalls it. So each subscription keeps its order, and none waits for another.

While the node is in a multicast feed, everything that must stay in order with the feed has one *shared* lane
(`feed_bypass.py`). A subscription that changes between that lane and its own keeps its order, because the lane that it
enters is blocked until the other has sent what came before.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from heapq import heappop, heappush
from itertools import count
from typing import Protocol

from covey.errors import ProtocolError
from covey.messaging.pipe import Pipe
from covey.transports.link import Message, message_size
from covey.transports.stream import StreamLink
from covey.transports.zmtp.frames import encode_individually

from ...window import Window
from ..pieces import MAX_HELD_BYTES, MAX_PIECE_BYTES, MAX_UNFINISHED_BYTES, OVERHEAD, address, recall
from ..properties import KEEP, WAITED
from ..wire import BEHIND, SKIPPED_HEAD, WITH_LONG_NUMBER, Kind, wrap
from .batch import Batch
from .lane import Entry, Lane, scope_of
from .topic import Topic

_MAX_BYTES = 256 << 20
"""If the lanes hold more than this together, only those with less than an equal share of it take further messages."""
_ROOM_BELOW = 0.5
"""The share of its limits below which a full lane takes messages again."""
_ENTRY_BYTES = 300
"""The memory that an entry takes in addition to its frame."""
_PIECES_PER_WINDOW = 8
_IDLE_PROBES_PER_WINDOW = 2
"""While frames wait, a window has `_PIECES_PER_WINDOW` probes. Otherwise it has only this many."""
_FLUSH_BYTES = 128 << 10
"""After this many bytes, the lanes find out whether the kernel takes more."""
_MAX_CACHED_TOPICS = 10_000
_MAX_CATCH_UPS = 10
"""A subscriber that repeats a subscription more often without reading is disconnected."""
_SHARED = -1
"""The number of the shared lane."""


class Connection(Protocol):
    """The part of a `TopicSubscriber` that its lanes use."""

    merged: set[int]

    def subscriptions_to(self, topic: bytes) -> Iterable[int]:
        """Return the numbers of the subscriptions that match a topic."""
        ...

    def send_in_order(self, frame: Message) -> None:
        """Write a frame behind everything in the shared lane and in the feed."""
        ...

    def queue_control(self, frame: Message, messages: int = 0) -> None:
        """Queue a frame with this many live messages behind everything that the connection has."""
        ...

    def has_room(self) -> bool:
        """Return whether the connection's own queue takes more frames."""
        ...


class Lanes:
    """The lanes of one connection.

    Args:
        connection: takes the frames whose turn has come.
        pipe: the connection's pipe.
        max_frames: the length at which a lane is full.
        now: returns the current timestamp.
        on_room: called when a lane has become empty, or is no longer full.
        round_trip: the seconds of a round trip to the subscriber.

    Attributes:
        messages: the live messages that are waiting.
        size: the bytes that are waiting.
        shared: the shared lane, from the admission to a feed until the rest of that feed was sent.
    """

    def __init__(
        self,
        connection: Connection,
        pipe: Pipe,
        max_frames: int,
        now: Callable[[], int],
        on_room: Callable[[], None],
        *,
        round_trip: float,
    ) -> None:
        self._connection = connection
        self._pipe = pipe
        self._max_frames = max_frames
        self._now = now
        self._on_room = on_room
        self._clock = asyncio.get_running_loop().time
        self._is_local = pipe.endpoint.startswith("ipc:")
        self._lanes: dict[int, Lane] = {}
        self._by_topic: dict[bytes, tuple[Lane, ...]] = {}
        self._generation = 0
        """Changes with the set of subscriptions."""
        self._replaceable: dict[Topic, Entry] = {}
        """The unsent message of each topic that only `latest` subscriptions get."""
        self._busy: dict[Lane, None] = {}
        self._full: dict[Lane, None] = {}
        self._turns: list[tuple[int, int, Lane]] = []
        """A heap of the busy lanes by the bytes that they have sent."""
        self._served = 0
        """The bytes of the lane whose turn came last. A lane that was idle continues from here."""
        self._serials = count(1)
        self.messages = 0
        self.size = 0
        self._entries = 0
        """How many frames are waiting."""
        self._held = 0
        self._unfinished = 0
        """The bytes of complete and of incomplete frames that the subscriber holds."""
        self.window = Window(covers_bursts=True, round_trip=round_trip)
        self._written = 0
        self._unprobed = 0
        """The bytes written in total, and since the last PROBE."""
        self._is_sending = False
        self._ignores_window = False
        self._has_history = False
        """Whether a catch-up or stored messages were queued since the lanes were last empty."""
        self.shared: Lane | None = None
        self._unsent_part = memoryview(b"")
        """The encoded remainder of the shared lane's first frame, if that goes in parts."""
        self._returning: list[Lane] | None = None
        """After the node has left its feed: the lanes that wait for the end of the shared one."""
        self._on_shared_closed: Callable[[list[int]], None] = lambda _: None

    # -- subscriptions

    def open(self, number: int, max_age: int) -> None:
        """Give a subscription a lane, unless it has one. `max_age` is in nanoseconds; 0 for no limit."""
        if number not in self._lanes:
            self._lanes[number] = Lane(number, max_age)
        self._note_change()

    def close(self, number: int) -> None:
        """Remove a subscription's lane."""
        lane = self._lanes.pop(number, None)
        if lane is None:
            return
        self._note_change()
        lane.lost.clear()
        while lane.entries:
            self._pass_over(lane)
        self.send()

    @property
    def numbers(self) -> Collection[int]:
        """The subscriptions that have a lane."""
        return self._lanes.keys()

    def _note_change(self) -> None:
        self._generation += 1
        self._by_topic.clear()
        self._replaceable.clear()

    def of_topic(self, topic: bytes) -> tuple[Lane, ...]:
        """Return the lanes of the subscriptions that match a topic."""
        lanes = self._by_topic.get(topic)
        if lanes is None:
            if len(self._by_topic) >= _MAX_CACHED_TOPICS:
                self._by_topic.clear()
            numbers = self._connection.subscriptions_to(topic)
            lanes = tuple(self._lanes[number] for number in numbers if number in self._lanes)
            self._by_topic[topic] = lanes
        return lanes

    @property
    def is_behind(self) -> bool:
        """Whether anything is waiting."""
        return bool(self._busy)

    def is_waiting(self, number: int) -> bool:
        """Return whether a subscription's lane has frames."""
        return self._lanes.get(number) in self._busy

    # -- the shared lane

    def open_shared(self) -> None:
        """Open the shared lane, behind everything that is queued."""
        self.shared = Lane(_SHARED, 0)
        self._note_change()
        self._block(self.shared, self._lanes.values())

    def move_to_shared(self, number: int) -> None:
        """Move a subscription to the shared lane. Its own lane still sends what it has."""
        assert self.shared is not None
        lane = self._lanes.pop(number)
        self._note_change()
        self._block(self.shared, [lane])

    def close_shared(self, max_ages: Mapping[int, int], on_closed: Callable[[list[int]], None]) -> None:
        """Give these subscriptions their own lanes again, behind the shared lane, which closes when it is empty.

        `on_closed` then gets the numbers of the subscriptions that were not in it.
        """
        self._on_shared_closed = on_closed
        self._returning = [Lane(number, age) for number, age in max_ages.items() if number not in self._lanes]
        for lane in self._returning:
            lane.blockers = 1  # `_close_shared_if_done` removes this blocker.
            self._lanes[lane.number] = lane
        self._note_change()
        self._close_shared_if_done()
        self.send()

    def _close_shared_if_done(self) -> None:
        returning = self._returning
        if returning is None:
            return  # The node is not leaving a feed.
        if self.shared is None or self.shared.entries:
            return
        outside = [number for number, lane in self._lanes.items() if not lane.blockers]
        self._returning = None
        self.shared = None
        self._note_change()
        self._on_shared_closed(outside)
        for lane in returning:
            self._unblock(lane)

    def _block(self, lane: Lane, others: Iterable[Lane]) -> None:
        """Give a lane no turns until others have sent what they have now."""
        lane.blockers += 1
        self._after(others, b"", partial(self._unblock, lane))

    def _unblock(self, lane: Lane) -> None:
        lane.blockers -= 1
        self._wake(lane)

    def add_shared(self, frame: Message, messages: int = 0) -> None:
        """Queue a frame in the shared lane, regardless of limits. This never flushes, or calls back."""
        lane = self.shared
        assert lane is not None
        size = message_size(frame)
        is_next = not (lane.entries or lane.blockers)
        fits = size <= self._piece_size and (not messages or self._has_room())
        if is_next and fits:
            self.write_control(frame, messages, bypasses=False)
            return
        self._add(Entry(frame, messages), (lane,), is_for_all=True)
        if is_next:  # The lane was idle, so nothing else may start its turn.
            asyncio.get_running_loop().call_soon(self.send)

    def add_shared_message(self, topic: Topic, frame: Message, messages: int, flags: int) -> bool:
        """Queue a MESSAGE or BLOCK in the shared lane, and return whether it had room."""
        assert self.shared is not None
        if not self._admit(self.shared, topic, Entry(frame, messages), flags):
            return False
        self.add_shared(frame, messages)
        return True

    # -- taking frames

    def pass_through(self, frame: Message, messages: int, *, at_once: bool) -> bool:
        """Write a frame to the connection if nothing waits and it fits into the window, and return whether it did."""
        size = len(frame) if type(frame) is bytes else message_size(frame)
        if self._busy or self.shared is not None:
            return False
        free = self.window.size - self.window.in_flight - self._unprobed
        if size > free and size > self._piece_size:
            return False  # It must go in pieces, so that other frames can overtake it.
        if not self._has_room():
            return False
        self._pipe.flushes_immediately = at_once
        self._write(frame, size, messages)
        return True

    def add_message(self, topic: Topic, frame: Message, messages: int, flags: int) -> bool:
        """Queue a MESSAGE or BLOCK, and return whether all its lanes had room. The others report it as missed."""
        entry = Entry(frame, messages, topic, topic.last_time_in(frame), waits=flags >= WAITED)
        lanes = self.of_topic(topic.encoded)
        accepting = [lane for lane in lanes if self._admit(lane, topic, entry, flags)]
        is_for_all = len(accepting) == len(lanes)
        self._add(entry, accepting, is_for_all=is_for_all)
        self.send()
        return is_for_all

    def _admit(self, lane: Lane, topic: Topic, entry: Entry, flags: int) -> bool:
        """Return whether a lane takes an entry next. If not, it counts its messages as lost."""
        if not self._accepts(lane, topic, entry, flags):
            lane.lost[topic] = lane.lost.get(topic, 0) + entry.messages
            return False
        if topic in lane.lost:  # The report must precede the message that follows the gap.
            self._add_report(lane, topic, lane.lost.pop(topic))
        return True

    def _accepts(self, lane: Lane, topic: Topic, entry: Entry, flags: int) -> bool:
        if lane.max_age and lane.entries:
            self._expire(lane)
        if not lane.is_full and self._exceeds(lane, 1):
            lane.is_full = True
            self._full[lane] = None
        if not lane.is_full:
            return True
        if flags >= WAITED:
            return True  # Its publisher has waited for room, so it must not be dropped.
        # This is `TopicSubscriber.may_use_reserve` for the lane's own gaps, inlined as it runs for each dropped entry.
        may_use_reserve = flags & KEEP and topic not in lane.lost
        if not may_use_reserve:
            return False
        return lane.reserve.take(entry.messages, entry.size)

    def _exceeds(self, lane: Lane, share: float) -> bool:
        """Return whether a lane has reached this share of its limits."""
        max_frames = self._max_frames
        if lane.catch_ups:  # Live messages pile up behind a catch-up even if the subscriber is fast.
            max_frames *= 2
        max_bytes = share * _MAX_BYTES
        in_total = self.size + _ENTRY_BYTES * self._entries
        in_lane = lane.size + _ENTRY_BYTES * len(lane.entries)
        lanes = len(self._lanes)
        if self.shared is not None:
            lanes += 1
        has_its_share = in_total >= max_bytes and in_lane * lanes >= max_bytes
        return has_its_share or len(lane.entries) >= share * max_frames

    def takes_bundle(self, lanes: Iterable[Lane], messages: int) -> bool:
        """Return whether these lanes can treat several messages as one frame."""
        for lane in lanes:
            if lane.is_full or lane.max_age:  # Messages are dropped, and expire, one at a time.
                return False
            # The limit counts frames, so a long lane of bundles would exceed the documented number of messages.
            if messages * (1 + len(lane.entries)) > self._max_frames:
                return False
        return True

    def add_bundles(self, bundles: Mapping[tuple[Lane, ...], Batch], *, waits: bool) -> None:
        """Queue the parts of a batch, each for the lanes of its topics. None is sent before all are queued."""
        for lanes, batch in bundles.items():
            self._add(Entry(batch.bundle(), len(batch), waits=waits), lanes, is_for_all=True)
        self.send()

    def add_newest(self, topic: Topic, frame: Message, skipped: int, flags: int) -> None:
        """Queue a MESSAGE for `latest` subscriptions, in place of an unsent one. It follows `skipped` others."""
        entry = self._replaceable.get(topic)
        if entry is None:
            entry = Entry(frame, 1, topic, topic.last_time_in(frame), waits=flags >= WAITED)
            entry.skipped = skipped
            self._replaceable[topic] = entry
            self._add(entry, self.of_topic(topic.encoded), is_for_all=True)
            self.send()
            return

        # The new message takes the place of the unsent one, and so keeps its position in the lanes.
        if not entry.is_announced:
            entry.is_announced = True
            self.write_control(bytes((Kind.HELD,)) + topic.encoded)
        growth = message_size(frame) - entry.size
        self.size += growth
        for lane in entry.lanes:
            lane.size += growth
        entry.frame = frame
        entry.size += growth
        entry.at = topic.last_time_in(frame)
        entry.skipped += 1 + skipped

    def add_catch_up(self, number: int, frames: Iterator[Message]) -> None:
        """Queue frames that are generated when their turn comes."""
        lane = self._lanes.get(number, self.shared)
        assert lane is not None
        lane.catch_ups += 1
        if lane.catch_ups > _MAX_CATCH_UPS:
            raise ProtocolError("a subscriber sends requests without reading the replies")
        entry = Entry(b"", is_addressed=True)
        entry.frames = frames
        self._add(entry, (lane,), is_for_all=True)
        self.send()

    def add_frame(self, frame: Message, messages: int = 0, *, waits: bool = False) -> None:
        """Queue any other frame, regardless of limits. Its kind says what it must not overtake."""
        if self.pass_through(frame, messages, at_once=False):
            return
        scope = scope_of(frame)
        lanes: Collection[Lane] = self._lanes.values()
        if scope.is_urgent:
            self.write_control(frame)
            return
        if scope.subscription is not None:
            lanes = [self._lanes[scope.subscription]] if scope.subscription in self._lanes else []
        elif scope.topic is not None:
            lanes = self.of_topic(scope.topic)
        if scope.is_barrier:
            self._add_barrier(frame, lanes)
            return
        entry = Entry(frame, messages, waits=waits, is_addressed=scope.subscription is not None)
        self._add(entry, lanes, is_for_all=True)
        self.send()

    def add_addressed(self, number: int, frame: Message) -> None:
        """Queue a frame that names its subscription, without starting a turn."""
        self._add(Entry(frame, is_addressed=True), [self._lanes[number]], is_for_all=True)

    def add_barrier(self, frame: Message) -> None:
        """Queue a frame that must follow everything queued so far, whatever its kind."""
        self._add_barrier(frame, self._lanes.values())

    def add_notice(self, topic: bytes, frame: Message) -> None:
        """Queue a frame about a topic's last words. It overtakes messages, but nothing that may set or delete them."""
        self._add_barrier(frame, [lane for lane in self.of_topic(topic) if lane.may_change_will(topic)])

    def _add_barrier(self, frame: Message, lanes: Iterable[Lane]) -> None:
        self._after(lanes, frame, partial(self._write_barrier, frame, self.shared))

    def _after(self, lanes: Iterable[Lane], frame: Message, action: Callable[[], None]) -> None:
        """Call a function when these lanes have sent what they have now. `frame` is what it writes, or empty."""
        busy = [lane for lane in lanes if lane.entries]
        if not busy:
            action()
            return
        entry = Entry(frame)
        entry.on_passed = action
        self._add(entry, busy, is_for_all=True)

    def report_losses(self) -> None:
        """Queue the reports of all messages for which a lane had no room."""
        for lane in self._full:
            self._report_lost(lane)

    def forget_topic(self, topic: Topic) -> bool:
        """Forget an evicted topic. Return whether it has lanes, and they have dropped all its messages."""
        self._replaceable.pop(topic, None)
        if self.shared is not None:
            self.shared.lost.pop(topic, None)
        lanes = self.of_topic(topic.encoded)
        is_unknown = bool(lanes) and all(lane.lost.get(topic) == topic.messages for lane in lanes)
        for lane in lanes:
            # If the subscriber never saw the topic, one report covers all such topics. Otherwise EVICTED shows the gap.
            if lane.lost.pop(topic, 0) and is_unknown:
                lane.lost[None] = lane.lost.get(None, 0) + topic.messages
        return is_unknown

    def _report_lost(self, lane: Lane) -> None:
        lost = lane.lost
        lane.lost = {}
        for topic, messages in lost.items():
            self._add_report(lane, topic, messages)

    def _add_report(self, lane: Lane, topic: Topic | None, messages: int) -> None:
        frame = WITH_LONG_NUMBER.pack(Kind.MISSED, messages) + (b"" if topic is None else topic.encoded)
        self._add(Entry(frame), (lane,), is_for_all=False)

    def _add(self, entry: Entry, lanes: Collection[Lane], *, is_for_all: bool) -> None:
        if not lanes:
            return
        if entry.is_addressed:
            self._has_history = True
        elif not self._busy:
            self._has_history = False
        entry.lanes = [*lanes]
        # Beside a feed, some of the matching subscriptions may have no lane of their own.
        reaches_all = is_for_all and self.shared is None
        entry.generation = self._generation if reaches_all else -1
        self.messages += entry.messages
        self.size += entry.size
        self._entries += 1
        for lane in lanes:
            lane.entries.append(entry)
            if not entry.messages:
                lane.count_control(entry, 1)
            lane.size += entry.size
            self._busy[lane] = None
            self._wake(lane)

    def _wake(self, lane: Lane) -> None:
        if lane.has_turn:
            return
        if lane.entries and not lane.blockers:
            # A lane earns no credit while it is idle, or it could shut out the others afterwards.
            lane.sent = max(lane.sent, self._served)
            self._schedule(lane)

    def _schedule(self, lane: Lane) -> None:
        lane.has_turn = True
        heappush(self._turns, (lane.sent, next(self._serials), lane))

    # -- sending

    @property
    def _piece_size(self) -> int:
        if self._is_local:  # Shared memory takes any frame at once.
            return _MAX_BYTES
        return min(self.window.size // _PIECES_PER_WINDOW, MAX_PIECE_BYTES)

    @property
    def _is_paced(self) -> bool:
        """Whether the window is a strict limit, because the link has proved slow or the frames are not live."""
        return self.window.has_seen_queue or self._has_history

    def _look_for_queue(self) -> None:
        """Tell the window if TCP is still sending overdue bytes.

        That shows a slow link long before a receipt does, and a blocked event loop at either end cannot cause it.
        """
        link = self._pipe.link
        overdue = self.window.overdue(self._clock())
        if not (overdue and isinstance(link, StreamLink)):
            return
        recent = self.window.in_flight + self._unprobed - overdue
        # One piece allows for framing and for a delayed acknowledgement.
        holds_overdue = link.unacknowledged > recent + self._piece_size
        if holds_overdue and link.unanswered_for > 0:
            self.window.note_queue()

    def _has_room(self) -> bool:
        in_flight = self.window.in_flight + self._unprobed
        # Behind the datagrams of a feed, receipts arrive in bursts, as if an event loop were blocked.
        may_miss_queue = not self._is_paced or self.shared is not None
        if may_miss_queue and in_flight >= self.window.size:
            self._look_for_queue()
        # Frames that waited for the kernel could not be overtaken, and their delay would look like a slow link.
        if self._pipe.link is not None and self._pipe.link.in_flight:
            return False
        if in_flight < self.window.size and not self._ignores_window:
            return self._connection.has_room()
        may_be_fast = not self._is_paced and in_flight < self.window.max_unmeasured
        # Only the kernel goes on sending if the program blocks its event loop next, so it gets what it takes.
        if self._ignores_window or may_be_fast:
            return not self._pipe.unsent and self._connection.has_room()
        return False

    def handle_receipt(self, serial: int) -> None:
        """Record that everything up to a PROBE has arrived, and send more."""
        was_often_stalled = self.window.is_often_stalled
        self.window.acknowledge(serial, self._clock())
        has_begun_to_stall = self.window.is_often_stalled and not was_often_stalled
        if has_begun_to_stall and isinstance(self._pipe.link, StreamLink):
            # Only the kernel sends while an event loop is blocked.
            self._pipe.link.widen_send_buffer()
        if self._is_probe_due():  # The window may have shrunk.
            self.probe(may_grow=bool(self._busy))
        self.send()

    def ignore_window(self) -> None:
        """Send as much as the kernel takes from now on. A subscriber that has seen a goodbye answers no probes."""
        self._ignores_window = True
        self.send()

    def send(self) -> None:
        """Give the lanes turns for as long as there is room."""
        if self._is_sending:  # A flush calls back.
            return
        self._is_sending = True
        try:
            while self._turns and self._has_room():
                self._send_until_probe()
        finally:
            self._is_sending = False

    def _send_until_probe(self) -> None:
        """Give turns for one write. If the window sets the pace, it ends with the next probe at the latest.

        An encrypted record is read only when it is complete. If it held several probes, their receipts would come in a
        burst, and the window would take a slow link for a blocked event loop.
        """
        self._pipe.flushes_immediately = False
        flush_at = self._written + _FLUSH_BYTES
        in_flight_before = self.window.in_flight
        while self._turns and self._written < flush_at and self._has_room():
            self._take_turn()
            # The window learns of written bytes only with a probe.
            has_probed = self.window.in_flight > in_flight_before
            if has_probed and self._is_paced:
                break
        self._pipe.flush()

    def discard(self) -> list[Message]:
        """Empty the lanes, and return their frames. Those with messages lack their address, and must not be sent."""
        frames: list[Message] = []
        shared = [lane for lane in self._busy if lane is self.shared]
        returning = self._returning or []
        others = [lane for lane in self._busy if lane not in shared and lane not in returning]
        # A subscription passes through the lanes in this order as it enters and leaves a feed.
        for lane in (*others, *shared, *returning):
            for entry in lane.entries:
                entry.lanes.remove(lane)
                is_for_lane = not (entry.messages or entry.on_passed or entry.is_addressed)
                if entry.frames is not None:
                    frames += entry.frames
                elif is_for_lane and lane is not self.shared:
                    frames.append(address([lane.number], entry.frame, waits=False, is_for_all=False))
                elif entry.frame and not entry.lanes:  # Of several lanes, only the last returns the frame.
                    frames.append(entry.frame)
            lane.blockers = 0
            lane.entries.clear()
            lane.notices.clear()
            lane.size = 0
            lane.is_full = False
            lane.lost.clear()
        self._busy.clear()
        self._full.clear()
        self.shared = None
        self._returning = None
        self._replaceable.clear()
        self.messages = 0
        self.size = 0
        self._entries = 0
        return frames

    def _take_turn(self) -> None:
        self._served, _, lane = heappop(self._turns)
        if lane.max_age:
            self._expire(lane)
        if lane.entries and not lane.blockers:
            lane.sent += self._send_first(lane)
        lane.has_turn = False
        if lane.entries and not lane.blockers:
            self._schedule(lane)
        self._close_shared_if_done()

    def _send_first(self, lane: Lane) -> int:
        """Send the first entry of a lane, or its next piece, and return the bytes to charge for that."""
        entry = lane.entries[0]
        if entry.frames is not None:
            self._generate(lane, entry.frames)
            return 0
        if entry.on_passed is not None:
            self._pass_over(lane)
            return 0
        if lane is self.shared:
            return self._send_shared(lane, entry)

        # From its first byte on, a newer message can no longer replace it.
        if entry.topic is not None and self._replaceable.get(entry.topic) is entry:
            del self._replaceable[entry.topic]
        ready = [other for other in entry.lanes if other.entries[0] is entry and not other.blockers]
        is_needed_later = len(ready) < len(entry.lanes)
        if entry.is_held:
            self._deliver(entry, ready, stays_held=is_needed_later)
            return OVERHEAD

        # The subscriber holds only what has come in pieces. If it has no room, later lanes send the frame again.
        may_be_held = is_needed_later and self._held + entry.size + OVERHEAD <= MAX_HELD_BYTES
        goes_in_pieces = entry.offset > 0 or may_be_held or entry.size > self._piece_size
        if not goes_in_pieces:
            self._deliver(entry, ready, stays_held=False)
            return entry.size

        charge = self._send_piece(entry)
        is_complete = entry.offset >= len(entry.body)
        if is_complete:
            entry.offset = 0
            self._unfinished -= entry.size + OVERHEAD
            self._held += entry.size + OVERHEAD
            entry.is_held = True
            self._deliver(entry, ready, stays_held=may_be_held)
        return charge

    def _generate(self, lane: Lane, frames: Iterator[Message]) -> None:
        """Put the next frame of a catch-up at the front of its lane."""
        frame = next(frames, None)
        if frame is None:
            lane.catch_ups -= 1
            self._remove_first(lane)
            return
        entry = Entry(frame, is_addressed=True)
        entry.lanes = [lane]
        lane.entries.appendleft(entry)
        lane.count_control(entry, 1)
        lane.size += entry.size
        self.size += entry.size
        self._entries += 1

    def _send_shared(self, lane: Lane, entry: Entry) -> int:
        """Send a frame of the shared lane, or its next part. Unlike pieces, parts are joined before the merging."""
        frame = entry.frame
        if not self._unsent_part and entry.size > self._piece_size:
            self._unsent_part = memoryview(b"".join(encode_individually([frame])))
        if self._unsent_part:
            part = bytes(self._unsent_part[: self._piece_size])
            # An empty slice would keep the whole frame in memory.
            self._unsent_part = self._unsent_part[len(part) :] or memoryview(b"")
            frame = [bytes((Kind.PART,)), part]
        size = message_size(frame)
        is_complete = not self._unsent_part
        self._write(frame, size, entry.messages if is_complete else 0, bypasses=False)
        if is_complete:
            self._remove_first(lane)
        return size

    def _send_piece(self, entry: Entry) -> int:
        if not entry.serial:
            if self._unfinished and self._unfinished + entry.size + OVERHEAD > MAX_UNFINISHED_BYTES:
                # The subscriber has no room until other frames are complete. The charge lets their lanes go first.
                return MAX_PIECE_BYTES
            entry.serial = next(self._serials)
            self._unfinished += entry.size + OVERHEAD
        piece = entry.body[entry.offset : entry.offset + self._piece_size]
        entry.offset += len(piece)
        self._write([WITH_LONG_NUMBER.pack(Kind.PIECE, entry.serial), piece], len(piece), 0)
        return len(piece)

    def _deliver(self, entry: Entry, lanes: list[Lane], *, stays_held: bool) -> None:
        """Have the subscriber process an entry for the lanes in which it is first."""
        if self._connection.merged and len(self._busy) > len(lanes):
            self._announce_overtaking(lanes)

        frame = entry.frame
        if entry.is_held:
            frame = recall(entry.serial, entry.head, stays_held=stays_held)
            if not stays_held:
                self._release(entry)

        numbers = [lane.number for lane in lanes]
        is_for_all = entry.generation == self._generation and len(lanes) == len(entry.lanes)
        # Without an address, a frame also says that no subscription has anything earlier to come.
        overtakes_nothing = is_for_all and len(lanes) == len(self._busy)
        if not entry.is_addressed and not overtakes_nothing:
            frame = address(numbers, frame, waits=entry.waits, is_for_all=is_for_all)

        has_replaced_others = entry.skipped or entry.is_announced
        if has_replaced_others and entry.topic is not None:
            skipped = SKIPPED_HEAD.pack(Kind.SKIPPED, 0, entry.skipped) + entry.topic.encoded
            self.write_control(address(numbers, skipped, waits=False, is_for_all=is_for_all))

        # The messages count for the connection only once, when their last lanes send them.
        is_last = len(lanes) == len(entry.lanes)
        self._write(frame, message_size(frame), entry.messages if is_last else 0)
        for lane in lanes:
            self._remove_first(lane)

    def _announce_overtaking(self, served: list[Lane]) -> None:
        for lane in self._busy:
            is_news = lane.number in self._connection.merged and not lane.is_overtaken
            if is_news and lane not in served:
                self._set_overtaken(lane, is_overtaken=True)

    def _set_overtaken(self, lane: Lane, *, is_overtaken: bool) -> None:
        lane.is_overtaken = is_overtaken
        self.write_control(BEHIND.pack(Kind.BEHIND, lane.number, is_overtaken))

    def _release(self, entry: Entry) -> None:
        if entry.is_held:
            self._held -= entry.size + OVERHEAD
        else:
            self._unfinished -= entry.size + OVERHEAD
        entry.is_held = False
        entry.serial = 0
        entry.offset = 0

    def _pass_over(self, lane: Lane) -> None:
        """Remove the first entry of a lane without delivering it there. The last lane to pass a barrier sends it."""
        entry = lane.entries[0]
        if len(entry.lanes) == 1 and entry.on_passed is not None:
            entry.on_passed()
        is_held_for_others = entry.is_held and len(entry.lanes) != 1
        if entry.serial and not is_held_for_others:
            self.write_control(WITH_LONG_NUMBER.pack(Kind.RELEASE, entry.serial))
            self._release(entry)
        if entry.topic is not None and self._replaceable.get(entry.topic) is entry:
            del self._replaceable[entry.topic]
        self._remove_first(lane)

    def _remove_first(self, lane: Lane) -> None:
        entry = lane.entries.popleft()
        if not entry.messages:
            lane.count_control(entry, -1)
        entry.lanes.remove(lane)
        entry.generation = -1  # Its remaining lanes are no longer all that match.
        lane.size -= entry.size
        lane.passed += entry.size
        if not entry.lanes:
            self.messages -= entry.messages
            self.size -= entry.size
            self._entries -= 1
        if lane.is_full and not self._exceeds(lane, _ROOM_BELOW):
            lane.is_full = False
            del self._full[lane]
            lane.reserve.refill()
            self._report_lost(lane)
            self._on_room()
        if not lane.entries:
            del self._busy[lane]
            if lane.is_overtaken:
                self._set_overtaken(lane, is_overtaken=False)
            self._on_room()

    def _expire(self, lane: Lane) -> None:
        """Replace the first messages of a lane with a report if they would be too old when they arrive."""
        now = self._now()
        expired: dict[Topic, int] = {}
        while lane.entries:
            entry = lane.entries[0]
            topic = entry.topic
            if topic is None:
                break  # Only live messages expire here.
            if entry.offset:
                break  # Some of its pieces have been sent.
            # An estimate must not starve a subscription, so it only applies if a newer message is waiting.
            transit = self._transit_time(entry) if len(lane.entries) > 1 else 0
            if now + transit <= entry.at + lane.max_age:
                break
            expired[topic] = expired.get(topic, 0) + entry.messages + entry.skipped
            self._pass_over(lane)
        for topic, messages in expired.items():
            frame = SKIPPED_HEAD.pack(Kind.EXPIRED, 0, messages) + topic.encoded
            self.write_control(address([lane.number], frame, waits=False, is_for_all=False))

    def _transit_time(self, entry: Entry) -> int:
        """Return a generous estimate of the nanoseconds until an entry would have arrived."""
        windows = 0 if entry.is_held else entry.size * len(self._busy) / self.window.size
        return int(1e9 * self.window.rtt * (1 + 1.5 * windows))

    def _write_barrier(self, frame: Message, shared: Lane | None) -> None:
        """Write a barrier, behind the shared lane if that existed when it was queued. An earlier one precedes it."""
        if shared is not None and shared is self.shared:
            self._connection.send_in_order(frame)
        else:
            self.write_control(frame)

    def write_control(self, frame: Message, messages: int = 0, *, bypasses: bool = True) -> None:
        """Write a frame at once. It may flush the connection, but that starts no turn."""
        was_sending = self._is_sending
        self._is_sending = True
        self._pipe.flushes_immediately = False
        self._write(frame, message_size(frame), messages, bypasses=bypasses)
        self._is_sending = was_sending

    def _write(self, frame: Message, size: int, messages: int, *, bypasses: bool = True) -> None:
        self._written += size
        self._unprobed += size
        if bypasses:
            frame = self._bypassing(frame)
        if not self._is_probe_due():
            self._connection.queue_control(frame, messages)
            return
        # The probe shares the frame's write, because another one would wake the subscriber again.
        at_once = self._pipe.flushes_immediately
        self._pipe.flushes_immediately = False
        self._connection.queue_control(frame, messages)
        # Light traffic says nothing about the link, and must not let the next burst fill its queues.
        self.probe(may_grow=bool(self._busy) or size > self._piece_size)
        if at_once:
            self._pipe.flush()

    def _is_probe_due(self) -> bool:
        probes = _PIECES_PER_WINDOW if self._busy else _IDLE_PROBES_PER_WINDOW
        return self._unprobed >= self.window.size // probes and not self._ignores_window

    def probe(self, *, may_grow: bool = False) -> None:
        """Ask for a receipt. The first one measures the round trip before any data is queued on the path."""
        serial = self._now()
        self.window.add(
            serial, self._unprobed, self._clock(), may_grow=may_grow, is_in_series=bool(self._busy)
        )
        self._unprobed = 0
        self._connection.queue_control(self._bypassing(WITH_LONG_NUMBER.pack(Kind.PROBE, serial)))

    def _bypassing(self, frame: Message) -> Message:
        return frame if self.shared is None else wrap(Kind.BYPASS, b"", frame)


def backlog_of(pipe: Pipe | None) -> int:
    """Return about how many bytes were written to a connection or its lanes, but not acknowledged."""
    if pipe is None or not isinstance(link := pipe.link, StreamLink):
        return 0
    in_lanes = pipe.state.size if isinstance(pipe.state, Lanes) else 0
    return in_lanes + link.unacknowledged + sum(map(message_size, (*link.messages_in_flight, *pipe.outbox)))
