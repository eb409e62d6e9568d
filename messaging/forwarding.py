"""The core of all proxies: moves batches of messages between sockets, counts them, and obeys commands.

It never waits. `covey.proxy` drives it from tasks, and the pyzmq backend from a thread that polls several event loops.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from struct import Struct
from typing import Any, cast

from covey.errors import CoveyError, SocketClosed, UsageError, WouldBlock
from covey.transports.link import Message

from .dealer_router import Router
from .pipe import LARGE, Pipe, any_large
from .pubsub import Publisher
from .receiving import Receiver
from .reqrep import Rep, Req
from .sending import AddressedSender, BalancedSender, Sender, SendsFrames
from .socket import Socket

_MAX_BATCH = 1000
"""Messages that one direction forwards before the other direction and the control socket get their turn."""
_PEERS_PER_MESSAGE = 4
"""A batch is written in one piece for each peer, unless the socket has more than this many peers for each message.
Visiting all of them would then cost more than it saves."""
_MIN_BULK = 8
"""Fewer messages are queued singly, which costs less than asking the socket for its room."""
_COUNTER = Struct("=Q")


class End:
    """One of a proxy's sockets.

    Args:
        socket: the socket.
        loop: must be entered to use the socket; None if the proxy runs in the socket's event loop.
    """

    def __init__(self, socket: Socket, loop: AbstractContextManager[None] | None = None) -> None:
        self.socket = socket
        self.loop = loop or nullcontext()
        self.receives = isinstance(socket, Receiver)
        self.sends = hasattr(socket, "send_multipart")
        self.is_lockstep = isinstance(socket, (Req, Rep))
        self.receiver = cast("Receiver[Any]", socket)
        """The socket, for use if it `receives`."""
        # Asking a socket whether it accepts each message would cost as much as sending them singly.
        takes_lists = isinstance(socket, Sender) and socket.writes_in_bulk and socket.takes_any_frames
        self._bulk_sender = cast("Sender", socket) if takes_lists else None
        self._write_one: Callable[[Sequence[bytes]], None]
        if isinstance(socket, Publisher):
            self._write_one = socket.write_one
        elif self.sends:
            self._write_one = cast("SendsFrames", socket).send_multipart_nowait
        self._is_router = isinstance(socket, Router)
        self._pipes = socket.pipes
        self._full_pipes: list[Pipe] = []
        """The peers that were full when the socket last refused a message. `can_send` does not cover a socket that
        waits for a particular peer."""

    @property
    def has_room(self) -> bool:
        """Whether the socket may accept a message now."""
        if self._full_pipes and all(pipe.full and pipe in self._pipes for pipe in self._full_pipes):
            return False
        return self.socket.can_send

    def take(self, limit: int) -> tuple[list[Any], list[Message]]:
        """Receive up to `limit` messages; return their entries for `give_back`, and the messages."""
        socket = self.receiver
        if self.is_lockstep:
            messages = [*socket.recv_many_nowait()]
            return messages, messages.copy()
        entries = socket.take_entries(limit)
        if not socket.wraps_entries():
            return entries, entries.copy()
        return entries, [frames[0] if len(frames) == 1 else frames for frames in map(socket.unwrap, entries)]

    def give_back(self, entries: list[Any]) -> None:
        """Undo `take`, so that the socket's next calls receive these messages."""
        if isinstance(self.socket, (Req, Rep)):
            self.socket.give_back(entries[0])
        else:
            self.receiver.put_back_entries(entries)

    def send(self, messages: list[Message]) -> tuple[int, CoveyError | None]:
        """Send messages while there is room; return how many, and the error that the next one has raised."""
        pipes = self._pipes
        has_few_peers = len(pipes) <= _PEERS_PER_MESSAGE * len(messages)
        corked = [*filter(Pipe.cork, pipes)] if has_few_peers else []
        try:
            count = self._write_in_bulk(messages) if has_few_peers and len(messages) >= _MIN_BULK else 0
            count, error = self._write_singly(messages, count)
        finally:
            for pipe in corked:
                pipe.flush()
        self._full_pipes = []
        if not isinstance(error, WouldBlock):
            return count, error
        if isinstance(self.socket, AddressedSender):
            self._full_pipes = [pipe for pipe in pipes if pipe.full]
        return count, None

    def _write_in_bulk(self, messages: list[Message]) -> int:
        """Queue the first messages, as far as none of them can wait or fail; return how many."""
        sender = self._bulk_sender
        if sender is None or sender.closed or any_large(messages):
            return 0
        count = 0
        while count < len(messages):
            room = sender.bulk_room()
            # A bulk write would not tell which message is too large.
            if room.messages <= 0 or room.max_size < LARGE:
                break
            count += sender.write_many(messages[count : count + room.messages])
        return count

    def _write_singly(self, messages: list[Message], count: int) -> tuple[int, CoveyError | None]:
        """Queue the messages after the first `count`; return the new count, and the error that stopped it."""
        write = self._write_one
        try:
            for message in messages[count:]:
                if not isinstance(message, bytes):
                    write(message)
                elif self._is_router:  # Raising would let any peer end the proxy with one stray frame.
                    self.socket.count_unrouted("the message has no routing id")
                else:
                    write([message])
                count += 1
        except CoveyError as error:
            return count, error
        return count, None


class Direction:
    """One direction of a proxy. It takes a batch from its source only while its target has room.

    Attributes:
        is_usable: whether the socket types allow this direction.
        is_rep_echo: whether one REP is both ends. It gets room for a message only by receiving it.
        frame_count, byte_count: what it has forwarded.
        lost: the number of messages that a socket has rejected with an error.
    """

    def __init__(self, source: End, target: End, capture: End | None) -> None:
        self.source = source
        self.target = target
        self.capture = capture
        self.is_usable = source.receives and target.sends
        self.is_rep_echo = isinstance(source.socket, Rep) and source.socket is target.socket
        self.frame_count = 0
        self.byte_count = 0
        self.lost = 0
        self._entries: list[Any] = []
        """The rest of the batch, as the source has stored it."""
        self._messages: list[Message] = []
        """The same, as the target gets it."""
        self._copied = 0
        """How many of them `capture` has already got."""

    @property
    def has_messages(self) -> bool:
        """Whether a message is waiting to be forwarded."""
        return bool(self._messages) or self.source.socket.can_receive

    def full_end(self) -> End | None:
        """Return the end that has no room for the next message, if any."""
        if not (self.target.has_room or self.is_rep_echo):
            return self.target
        if self.capture is None or self._copied or self.capture.has_room:
            return None
        return self.capture

    def forward(self) -> None:
        """Forward one batch, or as much of it as fits.

        Each step updates the batch before it leaves its loop, because Ctrl-C is deferred only until then.

        Raises:
            CoveyError: a socket is closed, or has rejected a message. That message is dropped and counted.
        """
        if not self._messages:
            limit = self._batch_size()
            with self.source.loop:
                self._entries, messages = self.source.take(limit)
                self._messages = self.readdress(messages)
        if self.capture is None:
            self._send(self._messages)
            return
        try:
            self._copy(self.capture)
        finally:
            self._send(self._messages[: self._copied])

    def _batch_size(self) -> int:
        target = self.target.socket
        # A receiver in the same event loop must get its turn before a target that drops has filled its queue.
        size = min(target.sndhwm or _MAX_BATCH, _MAX_BATCH)
        if self.capture is not None and isinstance(target, BalancedSender):
            # A message that was copied but not forwarded would be copied again by the next proxy.
            with self.target.loop:
                room = target.bulk_room().messages
            size = max(1, min(size, room))
        return size

    def readdress(self, messages: list[Message]) -> list[Message]:
        """Return received messages as the target gets them; by default, unchanged."""
        return messages

    def label(self, messages: list[Message]) -> list[Message]:
        """Return the target's messages as `capture` gets them; by default, unchanged."""
        return messages

    def _copy(self, capture: End) -> None:
        with capture.loop:
            count, error = capture.send(self.label(self._messages[self._copied :]))
            self._copied += count
            if error is not None:
                self._reject(self._copied, error)

    def _send(self, messages: list[Message]) -> None:
        with self.target.loop:
            count, error = self.target.send(messages)
            self._count(messages[:count])
            del self._entries[:count]
            del self._messages[:count]
            self._copied = max(0, self._copied - count)
            if error is not None:
                self._reject(0, error)

    def _reject(self, index: int, error: CoveyError) -> None:
        """Drop the message that has caused an error, so that a restarted proxy gets past it, and raise the error."""
        if not isinstance(error, SocketClosed):
            del self._entries[index]
            del self._messages[index]
            if index < self._copied:
                self._copied -= 1
            self.lost += 1
        raise error

    def _count(self, messages: list[Message]) -> None:
        frames: list[bytes] = []
        for message in messages:
            if isinstance(message, bytes):
                frames.append(message)
            else:
                frames += message
        self.frame_count += len(frames)
        self.byte_count += sum(map(len, frames))

    def give_back(self) -> None:
        """Return the rest of the batch to the source, because the proxy is ending."""
        if not self._entries:
            return
        with self.source.loop:
            self.source.give_back(self._entries)
            self._entries = []
            self._messages = []
            self._copied = 0


class Forwarder:
    """Both directions of a proxy, and the state that its commands change.

    Attributes:
        directions: those in which messages can flow.
    """

    def __init__(self, inbound: Direction, outbound: Direction) -> None:
        self.inbound = inbound
        self.outbound = outbound
        has_one_socket = inbound.source.socket is inbound.target.socket
        candidates = [inbound] if has_one_socket else [inbound, outbound]
        self.directions = [direction for direction in candidates if direction.is_usable]
        self.is_paused = False
        self.is_stopped = False

    def check_capture(self) -> None:
        """Raise UsageError if the capture socket cannot send."""
        capture = self.inbound.capture
        if capture is not None and not capture.sends:
            raise UsageError(f"a {capture.socket.socket_type} socket cannot send the proxy's copies")

    def obey(self, control: Socket, commands: list[bytes]) -> list[bytes]:
        """Carry out the frames of a message from `control`, and return the frames of the reply, if there is one."""
        reply = [b""] if isinstance(control, Rep) else []
        for command in commands:
            if command == b"PAUSE":
                self.is_paused = True
            elif command == b"RESUME":
                self.is_paused = False
            elif command == b"TERMINATE":
                self.is_stopped = True
            elif command == b"STATISTICS" and hasattr(control, "send_multipart"):
                reply = [_COUNTER.pack(number) for pair in self.counters() for number in pair]
        return reply

    def counters(self) -> list[tuple[int, int]]:
        """Return the frames and bytes that the frontend has received and sent, and then those of the backend."""
        inbound = self.inbound.frame_count, self.inbound.byte_count
        outbound = self.outbound.frame_count, self.outbound.byte_count
        return [inbound, outbound, outbound, inbound]

    def give_back(self) -> None:
        """Return all messages that were not forwarded to their sockets."""
        for direction in self.directions:
            direction.give_back()


def frames_of(message: Message) -> list[bytes]:
    """Return the frames of a message."""
    return [message] if isinstance(message, bytes) else message
