"""Frames for a subscriber that must wait for their turn."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator

from covey.errors import MessageTooLarge, ProtocolError
from covey.messaging.pipe import Pipe
from covey.transports.link import Message, message_size

_CHUNK_BYTES = 1 << 20
"""Octets that are given to the connection together."""
_FEW = 100
"""Frames that the connection may still have to send then."""
_MAX_MESSAGES = 10_000
"""Messages that wait behind kept values; the queue of a subscriber has as many."""
_MAX_WAITING = 50_000
"""Frames that may wait for a subscriber, with answers to its requests; it is cut off if it does not read them."""


class Backlog:
    """Sends kept values as fast as a subscriber takes them, and after them what was published meanwhile.

    Kept values may be many. Each is read when it is its turn, so those that wait take no memory. Meanwhile the
    connection counts as full (`Pipe.full`), so that no message overtakes them.

    Attributes:
        is_behind: whether kept values wait, or frames behind them.
        written: number of frames that waited and were given to the connection.
    """

    __slots__ = ("_frames", "_is_feeding", "_messages", "_pipe", "is_behind", "written")

    def __init__(self, pipe: Pipe) -> None:
        self._pipe = pipe
        self._frames: deque[tuple[Message | Iterator[Message], int]] = deque()
        """Frames, each with its number of published messages."""
        self._messages = self.written = 0
        self.is_behind = self._is_feeding = False

    def check_length(self, queued: int = 0) -> None:
        """Check the number of frames that wait, together with `queued` others.

        Raises:
            ProtocolError: they are too many.
        """
        if len(self._frames) + queued > _MAX_WAITING:
            raise ProtocolError("a subscriber does not read what it asks for")

    def present(self, frames: Iterator[Message]) -> None:
        """Send kept values."""
        self.is_behind = self._pipe.full = True
        self._frames.append((frames, 0))
        self.feed()

    def add(self, frame: Message, messages: int = 0, *, always: bool = True) -> bool:
        """Let a frame wait; return False if too many messages do, unless `always`."""
        if self._messages + messages > _MAX_MESSAGES and not always:
            return False
        self._frames.append((frame, messages))
        self._messages += messages
        return True

    @property
    def messages(self) -> int:
        """Number of live messages that are waiting."""
        return self._messages

    def take_all(self) -> list[Message]:
        """Remove and return all frames."""
        entries, self._frames, self._messages, self.is_behind = self._frames, deque(), 0, False
        return [
            frame for entry, _ in entries for frame in (entry if isinstance(entry, Iterator) else (entry,))
        ]

    def feed(self) -> None:
        """Give the next frames to the connection if it has sent almost all others."""
        pipe, size = self._pipe, 0
        if self._is_feeding or len(pipe.outbox) > _FEW:
            return
        self._is_feeding, pipe.at_once = True, False
        while self._frames and size < _CHUNK_BYTES:
            first, messages = self._frames[0]
            frame = next(first, None) if isinstance(first, Iterator) else first
            if frame is None or frame is first:
                self._frames.popleft()
                self._messages -= messages
            if frame is not None:
                size += message_size(frame)
                self._write(frame)
        self._is_feeding, self.is_behind = False, bool(self._frames)
        pipe.full = self.is_behind or pipe.room <= 0
        if self.is_behind and not pipe.unsent:  # else the connection calls when it has sent the frames
            asyncio.get_running_loop().call_soon(pipe.host.pipe_flushed, pipe)

    def _write(self, frame: Message) -> None:
        try:
            self._pipe.write(frame)
            self.written += 1
        except MessageTooLarge as error:
            self._pipe.host.count_dropped(self._pipe, 1, str(error))
