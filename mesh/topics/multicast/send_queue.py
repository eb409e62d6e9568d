"""The send queue of a feed: frames that have not been packed into records yet."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from covey.transports.link import message_size
from covey.transports.zmtp.frames import Message, encode_messages


class Entry:
    """One frame of a feed.

    Attributes:
        number: its sequence number in the feed, from 0.
        messages: the number of published messages that it carries.
        queued_at: monotonic seconds.
    """

    __slots__ = ("frame", "messages", "number", "queued_at", "size")

    def __init__(self, number: int, frame: Message, messages: int, now: float) -> None:
        self.number = number
        self.frame = frame
        self.messages = messages
        self.queued_at = now
        self.size = message_size(frame)


class SendQueue:
    """Turns frames into a byte stream, which is consumed in chunks of any size.

    Attributes:
        frames, published: the total number of frames and of messages added.
        taken, completed: the number of frames and of messages that have been consumed completely.
        size: the size in bytes of the remaining frames.
        offset: the bytes of the first one that have been consumed.
        passed: the bytes of all frames that have left the queue.
    """

    def __init__(self) -> None:
        self._entries: deque[Entry] = deque()
        self._buffers: deque[bytes | memoryview] = deque()
        """The remainder of the first entry, if it was partly taken."""
        self.frames = 0
        self.published = 0
        self.taken = 0
        self.completed = 0
        self.size = 0
        self.passed = 0
        self.offset = 0

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[Entry]:
        return iter(self._entries)

    def add(self, frame: Message, messages: int, now: float) -> None:
        """Append a frame that carries `messages` published messages."""
        entry = Entry(self.frames, frame, messages, now)
        self._entries.append(entry)
        self.frames += 1
        self.published += messages
        self.size += entry.size

    def age(self, now: float) -> float:
        """Return the seconds for which the oldest frame has waited."""
        return now - self._entries[0].queued_at if self._entries else 0.0

    def discard(self, end: int) -> None:
        """Drop the frames before number `end`, because they have no recipients left."""
        while self.taken < end:
            self._buffers.clear()
            self._pop()

    def _pop(self) -> Entry:
        entry = self._entries.popleft()
        self.taken += 1
        self.completed += entry.messages
        self.size -= entry.size
        self.passed += entry.size
        self.offset = 0
        return entry

    def take(self, room: int, end: int) -> tuple[list[bytes | memoryview], list[Entry]]:
        """Take up to `room` bytes of the frames before number `end`. Return them and the completed entries."""
        entries = self._entries
        buffers = self._buffers
        parts: list[bytes | memoryview] = []
        completed: list[Entry] = []
        while room and self.taken < end:
            if not buffers:
                buffers += encode_messages((entries[0].frame,))
            part = buffers.popleft()
            if len(part) > room:
                view = memoryview(part)
                buffers.appendleft(view[room:])
                part = view[:room]
            parts.append(part)
            room -= len(part)
            self.offset += len(part)
            if not buffers:
                completed.append(self._pop())
        return parts, completed
