"""The core of all proxies: moves batches of messages between sockets, counts them, and obeys commands.

It never waits. `covey.proxy` drives it from tasks, and the pyzmq backend from a thread that polls several event loops.
"""

from __future__ import annotations

from collections import deque
from contextlib import AbstractContextManager, nullcontext
from itertools import islice, repeat
from struct import Struct
from typing import Any

from covey.errors import CoveyError, SocketClosed, UsageError, WouldBlock
from covey.transports.link import Message

from .dealer_router import Router
from .pipe import Pipe
from .pubsub import Publisher
from .reqrep import Rep, Req
from .sending import AddressedSender, BalancedSender
from .single_frame import SingleFrameSender
from .socket import Socket

_MAX_BATCH = 1000
"""Messages that one direction forwards before the other direction and the control socket get their turn."""
_PEERS_PER_MESSAGE = 4
"""A batch is written in one piece for each peer, unless the socket has more than this many peers for each message.
Visiting all of them would then cost more than it saves."""
_MIN_RUN = 16
"""A shorter batch bypasses a publisher's run (`fan_out.py`), which would cost an iteration of the event loop."""
_COUNTER = Struct("=Q")


class End:
    """One of a proxy's sockets.

    Args:
        socket: the socket.
        loop: must be entered to use the socket; None if the proxy runs in the socket's event loop.
    """

    def __init__(self, socket: Socket, loop: AbstractContextManager[None] | None = None) -> None:
        self.socket: Any = socket
        self.loop = loop or nullcontext()
        self.receives = hasattr(socket, "recv_multipart")
        self.sends = hasattr(socket, "send_multipart")
        self.is_lockstep = isinstance(socket, (Req, Rep))
        self._is_publisher = isinstance(socket, Publisher)
        self._is_router = isinstance(socket, Router)
        restricts_messages = isinstance(socket, (Req, SingleFrameSender))
        self._takes_lists = isinstance(socket, BalancedSender) and not restricts_messages
        self._full_pipes: list[Pipe] = []
        """The peers that were full when the socket last refused a message. `can_send` does not cover a socket that
        waits for a particular peer."""

    @property
    def has_room(self) -> bool:
        """Whether the socket may accept a message now."""
        if self._full_pipes and all(pipe.full and pipe in self.socket._pipes for pipe in self._full_pipes):
            return False
        return bool(self.socket.can_send)

    def take(self, limit: int) -> tuple[list[Any], list[Message]]:
        """Receive up to `limit` messages; return their entries for `give_back`, and the messages."""
        socket = self.socket
        if self.is_lockstep:
            messages = socket.recv_many_nowait()
            return messages, messages.copy()
        if not socket._ready:
            socket._refill()
        ready = socket._ready
        if len(ready) <= limit:
            entries = [*ready]
            ready.clear()
        else:
            entries = [*map(deque.popleft, repeat(ready, limit))]
        if not socket.wraps_entries():
            return entries, entries.copy()
        return entries, [frames[0] if len(frames) == 1 else frames for frames in map(socket._unwrap, entries)]

    def give_back(self, entries: list[Any]) -> None:
        """Undo `take`, so that the socket's next calls receive these messages."""
        if self.is_lockstep:
            self.socket.give_back(entries[0])
        else:
            self.socket._ready.extendleft(reversed(entries))
        self.socket._readers.wake_all()

    def send(self, messages: list[Message]) -> tuple[int, CoveyError | None]:
        """Send messages while there is room; return how many, and the error that the next one has raised."""
        pipes = self.socket._pipes
        corked: list[Pipe] = []
        if len(pipes) <= _PEERS_PER_MESSAGE * len(messages):
            for pipe in pipes:
                if not pipe._scheduled:
                    pipe._scheduled = True  # The pipe then leaves the flush to this method.
                    corked.append(pipe)
        try:
            count, error = self._queue(messages)
            self.socket.give_out()
        finally:
            for pipe in corked:
                pipe.flush()
        self._full_pipes = []
        if not isinstance(error, WouldBlock):
            return count, error
        if isinstance(self.socket, AddressedSender):
            self._full_pipes = [pipe for pipe in pipes if pipe.full]
        return count, None

    def _queue(self, messages: list[Message]) -> tuple[int, CoveyError | None]:
        socket = self.socket
        count = 0
        try:
            if self._takes_lists and len(messages) > 1 and not self._has_size_limit():
                return socket._push_many(messages), None
            bypasses_run = self._is_publisher and len(messages) < _MIN_RUN
            for message in messages:
                if bypasses_run:
                    socket._distribute_without_run(message)
                elif not isinstance(message, bytes):
                    socket.send_multipart_nowait(message)
                elif self._is_router:  # Raising would let any peer end the proxy with one stray frame.
                    socket.count_unrouted("the message has no routing id")
                else:
                    socket.send_multipart_nowait([message])
                count += 1
        except CoveyError as error:
            return count, error
        return count, None

    def _has_size_limit(self) -> bool:
        """Return whether a peer may refuse a message. Sending a list would not tell which one."""
        return any(pipe.peer_max_frame_size for pipe in self.socket._writable)


class Route:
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
        size: int = min(target.sndhwm or _MAX_BATCH, _MAX_BATCH)
        if self.capture is not None and isinstance(target, BalancedSender):
            # A message that was copied but not forwarded would be copied again by the next proxy.
            with self.target.loop:
                room = sum(pipe.room for pipe in islice(target._writable, size))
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
        routes: the directions in which messages can flow.
    """

    def __init__(self, inbound: Route, outbound: Route) -> None:
        self.inbound = inbound
        self.outbound = outbound
        has_one_socket = inbound.source.socket is inbound.target.socket
        directions = [inbound] if has_one_socket else [inbound, outbound]
        self.routes = [route for route in directions if route.is_usable]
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
        for route in self.routes:
            route.give_back()


def frames_of(message: Message) -> list[bytes]:
    """Return the frames of a message."""
    return [message] if isinstance(message, bytes) else message
