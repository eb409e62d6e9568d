"""Round-robin sending: peers with a full queue are skipped, and sending waits if all queues are full."""

import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from time import perf_counter
from typing import Any, Final, NamedTuple, Protocol, Unpack, cast

from covey.errors import NotSupportedByType, SocketClosed, WouldBlock
from covey.transports.link import Message
from covey.util.marks import fast_path, role

from .option_types import Arguments
from .pipe import LARGE, Pipe, any_large
from .socket import Socket
from .waiting import WaitQueue, yield_points

_CHUNK = 1000
"""Messages of a collection that `send_many` queues at a time. Other tasks may run between two chunks."""
_ADDRESSED_CHUNK = 256
"""The same for a socket that may drop messages, whose receivers in the same event loop must get their turn sooner."""
_INVALID_MESSAGE = (TypeError, ValueError, NotSupportedByType)
"""The errors that converting a message may raise."""
EAGER_COLLECTIONS = frozenset({list, tuple, deque, set, frozenset, type({}.values())})
"""All messages in these exist already, so they may be read in bulk. Any other iterable may reuse one buffer."""

_MAX_BULK_PEERS = 64
"""The peers whose room is added up for a bulk write. Examining more would cost more than a short one saves."""
UNLIMITED: Final = sys.maxsize

Payload = bytes | bytearray | memoryview


class Room(NamedTuple):
    """What a socket takes in one bulk write."""

    messages: int
    total_size: int
    """Bytes of all its large messages."""
    max_size: int
    """Bytes of each message."""


NO_ROOM: Final = Room(0, 0, 0)


class SendsFrames(Protocol):
    """A socket whose messages may have several frames."""

    def send_multipart_nowait(self, frames: Sequence[Payload]) -> None:
        """Send a message, or raise WouldBlock."""
        ...


def free_bytes_of(pipes: Iterable[Pipe]) -> int:
    """Return how many bytes each of the pipes accepts before it reaches its high-water mark."""
    return min((pipe.free_bytes for pipe in pipes), default=UNLIMITED)


def as_payload(data: Payload) -> bytes:
    """Return `data` as bytes. Mutable data is copied, so that the caller may change it afterwards.

    Raises:
        TypeError: the data is not bytes-like; a str must be encoded first.
    """
    if type(data) is bytes:
        return data
    if isinstance(data, (bytes, bytearray, memoryview)):
        return bytes(data)
    raise TypeError(f"a message must be bytes-like, not {type(data).__name__}")


def as_message(frames: Sequence[Payload]) -> Message:
    """Return frames as a message: bytes for one, a list for several.

    Raises:
        TypeError: a frame is not bytes-like.
        ValueError: there are no frames.
    """
    if type(frames) is list and len(frames) > 1:
        for frame in frames:  # For a few frames, a plain loop is twice as fast as `all` or `map`.
            if type(frame) is not bytes:
                break
        else:
            return frames.copy()
    if isinstance(frames, (bytes, bytearray, memoryview, str)):
        raise TypeError("send_multipart takes a sequence of frames; send() takes one")
    if type(frames) is not list and not isinstance(frames, Sequence):
        raise TypeError(f"a message must be bytes-like or a sequence of frames, not {type(frames).__name__}")
    if not frames:
        raise ValueError("a message must have at least one frame")
    if len(frames) == 1:
        return as_payload(frames[0])
    return [as_payload(frame) for frame in frames]


class Sender(Socket):
    """A socket whose sends may have to wait for room.

    Proxies and the batches of `covey.blocking` send through `bulk_room`, `accepts`, `write_many` and `write_one`. There
    a group or routing id is a message's first frame.
    """

    writes_in_bulk = True
    """Whether the type has `write_many`."""
    takes_single_frames = True
    """Whether a bulk write takes any single frame, so that `accepts` need not be asked."""
    takes_any_frames = True
    """The same for several frames."""

    def __init__(self, **options: Unpack[Arguments]) -> None:
        super().__init__(**options)
        self._writers = WaitQueue()

    def has_room_for(self, first_frame: bytes) -> bool:
        """Return whether a message that begins with this frame can be sent without waiting."""
        return self.can_send

    def bulk_room(self) -> Room:
        """Return what `write_many` takes now. Sent singly, none of those messages would wait or fail."""
        raise NotImplementedError

    def accepts(self, frames: Sequence[bytes], size: int, ahead: int) -> bool:
        """Return whether a message of `size` bytes may follow `ahead` others in a bulk write. Any thread may ask."""
        return True

    def write_many(self, messages: list[Any], *, has_large: bool = False) -> int:
        """Queue accepted messages with one write for each peer; return how many, which is all if there is room.

        Args:
            messages: at least one, each `bytes` or a list of several frames.
            has_large: whether one of them may have `LARGE` bytes or more.
        """
        raise NotImplementedError

    def write_one(self, frames: Sequence[bytes]) -> None:
        """Queue a message in its pipes, with the errors of `send_multipart_nowait`."""
        cast("SendsFrames", self).send_multipart_nowait(frames)

    async def wait_writable(self) -> None:
        """Wait until there may be more room."""
        await self._wait(self._writers)

    async def _yield_and_queue(self, queue: Callable[[], bool]) -> None:
        """Let other tasks run without being overtaken by them, and call `queue` until it has found room."""
        if await self._flusher.let_loop_run(queue):
            return
        while not queue():
            await self.wait_writable()

    async def _send_in_chunks[T](
        self, messages: Iterable[T], queue_chunk: Callable[[list[T]], bool], length: int
    ) -> int:
        """Send the messages of a collection, and return how many there were.

        Args:
            messages: the collection.
            queue_chunk: queues messages while there is room, removes them from its list, and returns whether all fit.
            length: the number of messages in a chunk.
        """
        upcoming = iter(messages)
        count = 0
        while chunk := [*islice(upcoming, length)]:
            count += len(chunk)
            if self._flusher.must_yield:
                await self._yield_and_queue(partial(queue_chunk, chunk))
                continue
            while not queue_chunk(chunk):
                await self.wait_writable()
        return count

    def socket_closed(self, error: SocketClosed) -> None:
        """Raise `error` in all calls waiting for room."""
        super().socket_closed(error)
        self._writers.fail(error)


class AddressedSender(Sender):
    """A socket whose messages go to specific peers, so that sending may have to wait for one of them."""

    def __init__(self, **options: Unpack[Arguments]) -> None:
        super().__init__(**options)
        self._yield_points = yield_points()

    @property
    def can_send(self) -> bool:
        """Always True, because whether sending has to wait depends on the recipient."""
        return True

    def pipe_writable(self, pipe: Pipe) -> None:
        """Wake the tasks waiting for room."""
        self._writers.wake_all()

    def pipe_detached(self, pipe: Pipe) -> None:
        """Wake the tasks waiting for room, as the peer is gone."""
        super().pipe_detached(pipe)
        self._writers.wake_all()

    async def _send_collection[T](self, messages: Iterable[T], queue: Callable[[T], bool]) -> int:
        """Send each message of a collection with `queue`, which returns False if it must wait; return how many."""

        def queue_chunk(chunk: list[T]) -> bool:
            count = 0
            try:
                for message in chunk:
                    if not queue(message):
                        return False
                    count += 1
                    if next(self._yield_points):
                        self._flusher.must_yield = True
            finally:
                del chunk[:count]
            return True

        return await self._send_in_chunks(messages, queue_chunk, _ADDRESSED_CHUNK)


class BalancedSender(Sender):
    """A socket that sends to one peer at a time: `send`, `send_multipart`, `send_many`."""

    sends_in_turn = True
    _may_bypass_push = True
    """Whether fast paths may write to a pipe directly. A type that overrides `_push` must clear this."""

    def __init__(self, **options: Unpack[Arguments]) -> None:
        super().__init__(**options)
        self._writable: deque[Pipe] = deque()  # pipes with room, the next one first
        self._skipped: frozenset[Pipe] = frozenset()  # pipes whose peers a mesh has found dead
        self._only: Pipe | None = None  # the only pipe with room, as of the last write

    @role("sends")
    @fast_path("send")
    async def send(self, data: Payload) -> None:
        """Queue a single-frame message for the next peer; wait while there is no peer or every peer's queue is full.

        Cancel: the message was not queued.

        Raises:
            SocketClosed: the socket was closed.
        """
        pipe = self._only
        # A small message joins a flush that is already scheduled. This runs for each message, so it is one
        # expression: naming a part makes it about a tenth slower, and a helper would add a call.
        if (
            pipe is not None
            and len(pipe.outbox) < pipe.open_until
            and type(data) is bytes
            and len(data) < LARGE
            and perf_counter() < self._flusher.due
        ):
            pipe.outbox.append(data)
            return
        message = as_payload(data)
        if self._flusher.must_yield:
            await self._yield_and_queue(partial(self._queue, message))
            return
        while not self._push(message):
            await self.wait_writable()
        self._flusher.queued()

    @role("sends")
    @fast_path("send_multipart")
    async def send_multipart(self, frames: Sequence[Payload]) -> None:
        """Queue a multipart message, whose frames arrive together or not at all.

        Cancel: the message was not queued.
        """
        message = self._as_message(frames)
        if _append_pair(self._only, message, self._flusher.due):
            return
        if self._flusher.must_yield:
            await self._yield_and_queue(partial(self._queue, message))
            return
        while not self._push(message):
            await self.wait_writable()
        self._flusher.queued()

    @fast_path("send")
    def send_nowait(self, data: Payload) -> None:
        """Queue a single-frame message without waiting.

        Raises:
            WouldBlock: every peer's queue is full, or there is no peer.
        """
        if self._flusher.yielding is not None:
            self._flusher.queue_yielding()
        if not self._push(as_payload(data)):
            self._check_open()
            raise WouldBlock("every peer's queue is full, or there is no peer")
        self._flusher.queued()

    @fast_path("send_multipart")
    def send_multipart_nowait(self, frames: Sequence[Payload]) -> None:
        """Queue a multipart message without waiting.

        Raises:
            WouldBlock: every peer's queue is full, or there is no peer.
        """
        if self._flusher.yielding is not None:
            self._flusher.queue_yielding()
        if not self._push(self._as_message(frames)):
            self._check_open()
            raise WouldBlock("every peer's queue is full, or there is no peer")
        self._flusher.queued()

    @role("sends")
    async def send_many(self, messages: Iterable[Payload | Sequence[Payload]]) -> int:
        """Queue many messages, each bytes-like or a sequence of frames; return how many were queued.

        If a message is invalid or an iterator raises an error, the earlier messages stay queued. A generator's messages
        are queued one by one, so pass a list where speed matters.

        Cancel: the last message taken from `messages` was not queued; all earlier ones were.
        """
        if type(messages) is list and messages and type(messages[0]) is list:
            # Converting in bulk is faster, but does not tell which message is invalid.
            try:
                batch = self._as_batch(messages)
            except _INVALID_MESSAGE:
                pass  # The code below stops at the invalid message.
            else:
                return await self._send_in_chunks(batch, self._queue_converted, _CHUNK)
        if type(messages) in EAGER_COLLECTIONS:
            backlog = [*messages]
            count = len(backlog)
            is_one_step = count <= _CHUNK and not self._flusher.must_yield
            if not (is_one_step and self._queue_chunk(backlog)):
                await self._send_in_chunks(backlog, self._queue_chunk, _CHUNK)
            return count
        count = 0
        for data in messages:  # An iterator may pause between its messages.
            count += 1
            pipe = self._only
            # This is the fast path of `send`.
            if (
                pipe is not None
                and len(pipe.outbox) < pipe.open_until
                and type(data) is bytes
                and len(data) < LARGE
                and perf_counter() < self._flusher.due
            ):
                pipe.outbox.append(data)
                continue
            message = data if type(data) is bytes else self._any_message(data)
            if self._flusher.must_yield:
                await self._yield_and_queue(partial(self._queue, message))
                continue
            while not self._push(message):
                await self.wait_writable()
            self._flusher.queued()
        return count

    def _queue_chunk(self, chunk: list[Payload | Sequence[Payload]]) -> bool:
        """Convert and queue messages one by one; see `_send_in_chunks`."""
        count = 0
        try:
            for data in chunk:
                pipe = self._only
                # This is the fast path of `send`.
                if (
                    pipe is not None
                    and len(pipe.outbox) < pipe.open_until
                    and type(data) is bytes
                    and len(data) < LARGE
                ):
                    pipe.outbox.append(data)
                elif not self._push(data if type(data) is bytes else self._any_message(data)):
                    return False
                count += 1
        finally:
            del chunk[:count]
        self._flusher.queued()
        return True

    def _queue_converted(self, chunk: list[Message]) -> bool:
        """Queue messages in bulk, most of which have several frames; see `_send_in_chunks`."""
        while chunk:
            sent = self._push_many(chunk)
            if not sent:
                return False
            del chunk[:sent]
        self._flusher.must_yield = True
        self._flusher.queued()
        return True

    @role("takes messages")
    def send_many_nowait(self, messages: Iterable[Payload | Sequence[Payload]]) -> int:
        """Queue messages as long as there is room, and return how many were queued.

        An invalid message in a built-in collection, such as a list, raises an error only if none was queued. Otherwise
        the call returns, and the next call with the remaining messages raises it.

        Any other iterable is read only while `can_send` holds, so an iterator keeps the remaining messages. If it fails
        or yields an invalid message, the error is raised at once, and the earlier messages stay queued.

        Args:
            messages: each bytes-like or a sequence of frames.

        Raises:
            WouldBlock: the last peer left while an iterator produced a message. Only that message was not queued.
        """
        self._flusher.queue_yielding()
        if type(messages) not in EAGER_COLLECTIONS:
            return self._send_singly(iter(messages))
        upcoming = iter(messages)
        count = 0
        while True:
            # Only what fits is converted, as a caller may offer the rest of a long backlog again and again.
            room = min(sum(pipe.room for pipe in self._writable), sys.maxsize)
            # Even without room one message is tried, so that a socket that may not send now says so.
            items = list(islice(upcoming, max(1, room)))
            try:
                batch = self._as_batch(items)
            except _INVALID_MESSAGE:
                if count:
                    return count  # Raising would hide how many messages were queued.
                raise
            sent = self._push_many(batch)
            self._flusher.queued()
            count += sent
            # A pipe is flushed when it fills, so there may be room again.
            is_full = sent < len(batch) or not self._writable
            if is_full or not batch:
                return count

    def _send_singly(self, messages: Iterator[Payload | Sequence[Payload]]) -> int:
        """Queue each message before reading the next, as an iterator may reuse its buffer and can take nothing back."""
        self._check_open()
        if not self.can_send:
            return 0
        count = 0
        for data in messages:
            self._push_taken(data)
            self._flusher.queued()
            count += 1
            if not self.can_send:
                break
        return count

    def _push_taken(self, data: Payload | Sequence[Payload]) -> None:
        """Queue a message that was taken from an iterator while there was room."""
        message = data if type(data) is bytes else self._any_message(data)
        if self._push(message):
            return
        self._check_open()
        if not self._pipes or not self._may_bypass_push:
            raise WouldBlock("no peer can take the message that the iterator has just produced")
        # Another thread has used the room. One message beyond the high-water mark is better than a lost one.
        pipe = max(self._pipes, key=lambda pipe: (pipe not in self._skipped, pipe.room))
        pipe.write(message)
        if not pipe.full:  # The write has flushed it.
            self.pipe_writable(pipe)

    def bulk_room(self) -> Room:
        """Return the room of all peers together."""
        pipes = [*islice(self._writable, _MAX_BULK_PEERS)]
        has_more = len(self._writable) > _MAX_BULK_PEERS
        count = _MAX_BULK_PEERS if has_more else sum(pipe.room for pipe in pipes)
        max_size = min((pipe.peer_max_frame_size or UNLIMITED for pipe in pipes), default=0)
        return Room(count, free_bytes_of(pipes), max_size)

    def write_one(self, frames: Sequence[bytes]) -> None:
        """Queue a message for the next peer."""
        self.send_multipart_nowait(frames)

    def write_many(self, messages: list[Any], *, has_large: bool = False) -> int:
        """Deal messages out round-robin, as long as a peer has room."""
        writable = self._writable
        self._only = None
        if len(writable) == 1 and len(messages) < writable[0].room and not has_large:
            writable[0].write_many(messages)  # The usual case needs no dealing, and cannot fill the queue.
            return len(messages)
        sent = 0
        while writable and sent < len(messages):
            pipes = [*islice(writable, len(messages) - sent)]
            rounds = max(1, min(pipe.room for pipe in pipes))
            part = messages[sent : sent + rounds * len(pipes)]
            sent += len(part)
            writable.rotate(-len(part))
            for turn, pipe in enumerate(pipes):
                pipe.write_many(part[turn :: len(pipes)], has_large=has_large)
                if pipe.full and pipe in writable:
                    writable.remove(pipe)
        return sent

    def _push_many(self, messages: list[Message]) -> int:
        """Write messages to the peers with room, and return how many were written."""
        self._check_open()
        has_one_peer = self._may_bypass_push and len(self._writable) == 1
        if has_one_peer and not any_large(messages):
            return self.write_many(messages)
        for count, message in enumerate(messages):
            if not self._push(message):
                return count
        return len(messages)

    @property
    def can_send(self) -> bool:
        """Whether a peer's queue has room."""
        return bool(self._writable)

    # A socket type that restricts its messages overrides these three conversions.

    def _as_message(self, frames: Sequence[Payload]) -> Message:
        return as_message(frames)

    def _any_message(self, data: Payload | Sequence[Payload]) -> Message:
        return any_message(data)

    def _as_batch(self, items: list[Payload | Sequence[Payload]]) -> list[Message]:
        return as_messages(items)

    def _push(self, message: Message) -> bool:
        """Write to the next peer with room; return False if there is none."""
        pipes = self._writable
        if not pipes:
            return False
        pipe = pipes[0]
        if len(pipes) > 1:
            pipes.rotate(-1)
        elif self._only is not pipe and self._may_bypass_push:
            self._only = pipe
        if pipe.write(message):
            self._flusher.must_yield = True
            if pipe.full:
                pipes.remove(pipe)
        return True

    def _queue(self, message: Message) -> bool:
        """Do what `_push` does, and flush if that is due."""
        if not self._push(message):
            return False
        self._flusher.queued()
        return True

    def pipe_attached(self, pipe: Pipe) -> None:
        """Add the peer to the rotation."""
        super().pipe_attached(pipe)
        if not pipe.full:
            self.pipe_writable(pipe)

    def pipe_detached(self, pipe: Pipe) -> None:
        """Remove the peer from the rotation."""
        super().pipe_detached(pipe)
        self._only = None
        if pipe in self._writable:
            self._writable.remove(pipe)

    def pipe_writable(self, pipe: Pipe) -> None:
        """Put the pipe back into the rotation and wake a waiting task."""
        self._only = None
        is_usable = pipe in self._pipes and pipe not in self._skipped
        if is_usable and pipe not in self._writable:
            self._writable.append(pipe)
        self._writers.wake_all()

    def skip_pipes(self, skipped: frozenset[Pipe]) -> None:
        """Take exactly these pipes out of the rotation, and give their queued messages to the connected others."""
        self.give_out()
        returning = self._skipped - skipped
        self._skipped = skipped
        self._only = None
        heirs = [pipe for pipe in self._pipes if pipe.link is not None and pipe not in skipped]
        # A request's reply must come from its pipe, and a conflated message is older than the others' are.
        may_move = self._may_bypass_push and not self.conflates()
        backlogs = [pipe for pipe in self._pipes if pipe in skipped and pipe.outbox]
        if heirs and backlogs and may_move:
            for pipe in backlogs:
                pipe.move_outbox(heirs)
            for pipe in heirs:
                pipe.flush()
        for pipe in [pipe for pipe in self._writable if pipe.full or pipe in skipped]:
            self._writable.remove(pipe)
        for pipe in [pipe for pipe in self._pipes if pipe in returning and not pipe.full]:
            self.pipe_writable(pipe)


def as_messages(batch: list[Payload | Sequence[Payload]]) -> list[Message]:
    """Convert each item with `as_message` or `as_payload`; return the list itself if all items are bytes."""
    kinds = set(map(type, batch))
    if kinds == {bytes}:
        return cast("list[Message]", batch)
    if kinds == {list}:
        lists = cast("list[list[bytes]]", batch)
        if min(map(len, lists)) > 1 and set(map(type, chain.from_iterable(lists))) == {bytes}:
            return [*map(list.copy, lists)]
    return [any_message(item) for item in batch]


def _append_pair(pipe: Pipe | None, message: Message, due: float) -> bool:
    """Queue a message of two small frames if a flush is scheduled and not yet due; return whether it was queued."""
    if pipe is None or len(pipe.outbox) >= pipe.open_until or perf_counter() >= due:
        return False
    if len(message) != 2 or type(message) is bytes:
        return False
    if len(message[0]) + len(message[1]) >= LARGE:  # type: ignore[arg-type]
        return False
    pipe.outbox.append(message)
    return True


def any_message(data: Payload | Sequence[Payload]) -> Message:
    """Convert one frame with `as_payload`, or a sequence of frames with `as_message`."""
    if type(data) is list:  # This is the usual case, and a cheaper test than the next.
        return as_message(data)
    if isinstance(data, (bytes, bytearray, memoryview, str)):
        return as_payload(data)  # This raises a clear error for a str.
    return as_message(data)
