"""Merges the frames of a feed with those of the connection, in the order in which the publisher wrote them.

Each stream says where it must wait for the other: AFTER on the connection waits for a given number of feed frames, and
each FENCE in the feed waits for one GO on the connection.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from covey.errors import ProtocolError
from covey.transports.zmtp.frames import Message

from ...headers import MAX_FRAME_SIZE
from ..wire import Kind
from . import tuning
from .wire import MEMBER

MAX_WAITING: Final = MAX_FRAME_SIZE + 2 * tuning.MAX_MERGING_BYTES
"""Buffered bytes at which a member closes the connection."""
_FRAME_OVERHEAD: Final = 64
_AFTER = int(Kind.AFTER)
_GO = int(Kind.GO)
_FENCE = int(Kind.FENCE)


def _cost(frame: Message) -> int:
    if isinstance(frame, bytes):
        return _FRAME_OVERHEAD + len(frame)
    return _FRAME_OVERHEAD * (len(frame) + 1) + sum(map(len, frame))


class Merger:
    """Holds the frames of whichever stream is ahead.

    Attributes:
        ready: frames in their final order. The owner takes them.
        fed: the number of frames that were added from the feed.
        direct_bytes, fed_bytes: the memory used by the buffered frames of each stream.
    """

    def __init__(self, member: int) -> None:
        self._member = (member,)
        """Its ID in the form in which `MEMBER.iter_unpack` yields those of a FENCE."""
        self.ready: list[Message] = []
        self._direct: deque[Message] = deque()
        self._fed: deque[Message] = deque()
        self.fed = 0
        self.direct_bytes = 0
        self.fed_bytes = 0
        self._permits = 0
        """The GO frames that no FENCE has used yet."""

    @property
    def waiting(self) -> list[Message]:
        """The frames that are waiting for the other stream, excluding AFTER, GO and FENCE."""
        frames = (*self._direct, *self._fed)
        return [frame for frame in frames if isinstance(frame, list) or frame[0] not in (_AFTER, _GO, _FENCE)]

    def add_direct(self, frame: Message) -> None:
        """Add a frame from the connection. Raises ProtocolError if too much is waiting."""
        self._direct.append(frame)
        self.direct_bytes += _cost(frame)
        self._merge()

    def add_fed(self, frames: list[Message]) -> None:
        """Add frames from the feed. Raises ProtocolError if too much is waiting."""
        self.fed += len(frames)
        # Usually nothing is waiting and there is no fence, so the frames need no buffering.
        if not (self._direct or self._fed):
            for frame in frames:
                if frame[0] == _FENCE:
                    break
            else:
                self.ready += frames
                return
        self._fed += frames
        self.fed_bytes += sum(map(_cost, frames))
        self._merge()

    def _merge(self) -> None:
        self._pass_direct()
        while self._pass_fed():
            self._pass_direct()
        if self.direct_bytes + self.fed_bytes > MAX_WAITING:
            raise ProtocolError("too many frames are buffered while merging multicast with the connection")

    def _pass_direct(self) -> None:
        direct = self._direct
        while direct:
            frame = direct[0]
            if isinstance(frame, list) or frame[0] not in (_AFTER, _GO):
                self.ready.append(frame)
            elif frame[0] == _GO:
                self._permits += 1
            else:
                awaited = int.from_bytes(frame[1:9])
                passed = self.fed - len(self._fed)
                if awaited > passed:
                    return  # This AFTER waits for more frames of the feed.
            self.direct_bytes -= _cost(direct.popleft())

    def _pass_fed(self) -> bool:
        """Pass frames of the feed up to a closed fence, and return whether there were any."""
        fed = self._fed
        before = len(self._fed)
        while fed:
            frame = fed[0]
            if isinstance(frame, list) or frame[0] != _FENCE:
                self.ready.append(frame)
            elif self._member in MEMBER.iter_unpack(frame[1:]):
                if not self._permits:
                    break  # This FENCE waits for a GO on the connection.
                self._permits -= 1
            self.fed_bytes -= _cost(fed.popleft())
        return len(fed) < before
