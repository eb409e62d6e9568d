"""Cuts the frames that a feed's cursor has sent into records. It drops nothing that a receiver needs."""

from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from covey.transports.link import message_size
from covey.transports.zmtp.frames import Message, encode_messages


class FeedFrame(NamedTuple):
    """A `Data` frame of a feed.

    Attributes:
        number: counts the frames of the feed, from 0.
        after: the position after which the frame's batch begins.
        queued_at: the monotonic time at which the frame was added.
    """

    number: int
    message: Message
    size: int
    after: int
    queued_at: float


class SendQueue:
    """Makes a byte stream of frames, which is consumed in chunks of any size.

    Attributes:
        added, taken: the number of frames that were added, and of those that have been consumed completely.
        size: the size in bytes of the remaining frames.
        offset: the bytes of the first one that have been consumed.
    """

    def __init__(self) -> None:
        self._frames: deque[FeedFrame] = deque()
        self._buffers: deque[bytes | memoryview] = deque()
        """The remainder of the first frame, if it was partly taken."""
        self.added = 0
        self.taken = 0
        self.size = 0
        self.offset = 0

    def __len__(self) -> int:
        return len(self._frames)

    def __iter__(self) -> Iterator[FeedFrame]:
        return iter(self._frames)

    def add(self, message: Message, after: int, now: float) -> None:
        """Append a frame for all admitted receivers. Its batch begins after the position `after`."""
        frame = FeedFrame(self.added, message, message_size(message), after, now)
        self._frames.append(frame)
        self.added += 1
        self.size += frame.size

    def age(self, now: float) -> float:
        """Return the seconds for which the oldest frame has waited."""
        return now - self._frames[0].queued_at if self._frames else 0.0

    def discard(self, end: int) -> None:
        """Drop the frames before number `end`, because they have no recipients left."""
        while self.taken < end:
            self._buffers.clear()
            self._pop()

    def _pop(self) -> FeedFrame:
        frame = self._frames.popleft()
        self.taken += 1
        self.size -= frame.size
        self.offset = 0
        return frame

    def take(self, room: int, end: int) -> tuple[list[bytes | memoryview], list[FeedFrame]]:
        """Take up to `room` bytes of the frames before number `end`. Return them and the completed frames."""
        buffers = self._buffers
        parts: list[bytes | memoryview] = []
        completed: list[FeedFrame] = []
        while room and self.taken < end:
            if not buffers:
                buffers += encode_messages((self._frames[0].message,))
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
