"""The socket that a batch is written to, whatever its type.

A message joins a batch only if sending it alone would neither fail nor wait. So a batch changes no result of a call,
and counts towards the high-water marks. All methods must be called in the socket's event loop.
"""

from collections.abc import Callable, Sequence
from typing import cast

from covey.messaging.addressing import Broadcaster
from covey.messaging.sending import NO_ROOM, Room, Sender, SendsFrames
from covey.messaging.socket import Socket


class BurstTarget:
    """The sending side of a socket.

    Attributes:
        sender: the socket, or None if its type has no bulk write, such as REQ.
        publishes: whether its regular bursts are batched. Requests, replies and jobs must not wait for a prediction.
        send: sends one message without a batch, and without waiting.
    """

    def __init__(self, socket: Socket) -> None:
        self.socket = socket
        self.sender = socket if isinstance(socket, Sender) and socket.writes_in_bulk else None
        self.publishes = isinstance(socket, Broadcaster)
        self.send: Callable[[Sequence[bytes]], None] = (
            self._send_frames if self.sender is None else self.sender.write_one
        )

    def _send_frames(self, frames: Sequence[bytes]) -> None:
        cast("SendsFrames", self.socket).send_multipart_nowait(frames)

    def has_room_for(self, first_frame: bytes) -> bool:
        """Return whether a message that begins with this frame can be sent without waiting."""
        return self.socket.can_send if self.sender is None else self.sender.has_room_for(first_frame)

    def room(self) -> Room:
        """Return what a batch may hold."""
        sender = self.sender
        if sender is None or sender.closed:
            return NO_ROOM
        if isinstance(sender, Broadcaster) and sender.may_overrun():
            return NO_ROOM
        return sender.bulk_room()
