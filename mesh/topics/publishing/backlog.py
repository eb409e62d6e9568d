"""Queues a subscriber's catch-up, and the frames that must not overtake it."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator

from covey.errors import MessageTooLarge, ProtocolError
from covey.messaging.pipe import Pipe
from covey.transports.link import Message, message_size

_CHUNK_BYTES = 1 << 20
"""Maximum bytes passed to the connection in one step."""
_LOW_WATER_FRAMES = 100
"""The next step begins when the connection has no more than this many frames left to send."""
_MAX_MESSAGES = 10_000
"""Maximum live messages queued behind a catch-up. This equals the length of a subscriber's queue."""
_MAX_WAITING = 50_000
"""Maximum frames queued for a subscriber, including replies. A subscriber that sends requests without reading is
disconnected."""


class Backlog:
    """Sends catch-ups as fast as a subscriber reads them, followed by what was published in the meantime.

    A catch-up may be long, so its frames are generated lazily. Until it is done, the connection counts as full
    (`Pipe.full`), which diverts live messages here.

    Attributes:
        is_behind: whether anything is waiting.
        messages: number of live messages that are waiting.
        written: number of frames that have passed through to the connection.
    """

    __slots__ = ("_frames", "_is_feeding", "_pipe", "is_behind", "messages", "written")

    def __init__(self, pipe: Pipe) -> None:
        self._pipe = pipe
        self._frames: deque[tuple[Message | Iterator[Message], int]] = deque()
        """Frames and catch-ups, each with the number of live messages in it."""
        self.messages = 0
        self.written = 0
        self.is_behind = False
        self._is_feeding = False

    def check_length(self, queued: int = 0) -> None:
        """Check the number of waiting frames plus `queued` others.

        Raises:
            ProtocolError: there are too many.
        """
        if len(self._frames) + queued > _MAX_WAITING:
            raise ProtocolError("a subscriber sends requests without reading the replies")

    def add_catch_up(self, frames: Iterator[Message]) -> None:
        """Queue a catch-up, and start sending."""
        self.is_behind = True
        self._pipe.full = True
        self._frames.append((frames, 0))
        self.feed()

    def accepts(self, messages: int) -> bool:
        """Whether a catch-up is in progress, and this many live messages still fit behind it."""
        return self.is_behind and self.messages + messages <= _MAX_MESSAGES

    def add(self, frame: Message, messages: int = 0) -> None:
        """Queue a frame that has this many live messages, regardless of the limit."""
        self._frames.append((frame, messages))
        self.messages += messages

    def take_entries(self) -> list[Message | Iterator[Message]]:
        """Remove and return all frames and catch-ups."""
        entries = [entry for entry, _ in self._frames]
        self._frames.clear()
        self.messages = 0
        self.is_behind = False
        return entries

    def take_all(self) -> list[Message]:
        """Remove and return all frames."""
        frames: list[Message] = []
        for entry in self.take_entries():
            if isinstance(entry, Iterator):
                frames += entry
            else:
                frames.append(entry)
        return frames

    def feed(self) -> None:
        """Pass the next frames to the connection once it has sent nearly all earlier ones."""
        pipe = self._pipe
        size = 0
        if self._is_feeding or len(pipe.outbox) > _LOW_WATER_FRAMES:
            return
        self._is_feeding = True
        pipe.flushes_immediately = False
        while self._frames and size < _CHUNK_BYTES:
            first, messages = self._frames[0]
            frame = next(first, None) if isinstance(first, Iterator) else first
            is_used_up = frame is None or not isinstance(first, Iterator)
            if is_used_up:
                self._frames.popleft()
                self.messages -= messages
            if frame is not None:
                size += message_size(frame)
                self._write(frame)
        self._is_feeding = False
        self.is_behind = bool(self._frames)
        pipe.full = self.is_behind or pipe.room <= 0
        if self.is_behind and not pipe.unsent:  # Otherwise the connection calls back when it has sent them.
            asyncio.get_running_loop().call_soon(pipe.host.pipe_flushed, pipe)

    def _write(self, frame: Message) -> None:
        try:
            self._pipe.write(frame)
            self.written += 1
        except MessageTooLarge as error:
            self._pipe.host.count_dropped(self._pipe, 1, str(error))
