"""A blocking wrapper for covey's sockets, shared by the blocking API and the pyzmq backend."""

from __future__ import annotations

import asyncio
import os
import selectors
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from sys import is_finalizing
from time import monotonic
from typing import Any, Generic, TypeVar, cast
from weakref import WeakSet

from covey import timers
from covey.errors import SocketClosed, StateError, WouldBlock
from covey.internals import socket_pair
from covey.messaging.pipe import ReceivedMessage
from covey.messaging.reqrep import Rep, Req
from covey.messaging.sending import BalancedSender
from covey.messaging.socket import Socket
from covey.native import POLLIN, native
from covey.transports.link import Message
from covey.transports.stream import StreamLink

from .helper import TICK
from .loop import Loop

S = TypeVar("S", bound=Socket)
T = TypeVar("T")
CAN_RECEIVE = 1
CAN_SEND = 2
"""Bits of `BlockingSocket.state`; zmq.POLLIN and zmq.POLLOUT."""
SMALL = 4096
"""Smaller frames join a batch without their bytes being counted, because `MAX_BATCH` of them stay below
`_MAX_BYTES`."""
LARGE = 128 * 1024
"""Larger frames are not batched, because copying them costs far more than the call that a batch would save."""
MAX_BATCH = 900
"""The messages in a batch. It is below the default high-water mark of 1000, so an empty queue takes a whole batch."""
_MAX_BYTES = 4 << 20
"""Maximum total size of the larger messages in a batch. A batch waits outside the socket's queue, whose limits do not
count it."""
_MAX_BURST_GAP = 0.0001
"""Longest gap between the messages of a burst, in seconds. A program that takes longer for each message gains little
from a batch, which would only delay it."""
_MIN_BURST_LENGTH = 1000
"""Burst length from which messages are batched. Only then are further sends likely to flush the batch."""
_LOOP_INTERVAL = 0.001
"""Seconds between runs of the event loop during a burst. The sending thread never waits then, so nothing else would
handle new peers and heartbeats."""
_BATCH_DELAY = 0.002
"""Seconds after which a partial batch is sent. The last messages of a burst are this late, and a shorter delay would
cut batches before they are full."""
_STREAM_IDLE_TIME = 0.05
"""Seconds after which an idle stream ends. Until then, single messages wait for `_BATCH_DELAY`. With less, each short
pause would cost `_MIN_BURST_LENGTH` unbatched messages."""


class BlockingSocket(Generic[S]):
    """A thread-safe socket with blocking calls.

    Timeouts are in seconds; None means no limit, and 0 means non-blocking.

    Attributes:
        socket: the asynchronous socket.
        loop: its event loop, which may be shared. Use `socket` only inside `with loop:`.
        interruption: set by `interrupt`.
        received: messages that were read ahead from the socket.
        is_lockstep: whether it alternates between sending and receiving (REQ, REP).
        can_batch: whether this socket type supports batching.
        is_streaming: whether the program is sending a burst. A single frame below `SMALL` bytes may then be passed to
            `put` instead of `send`, or appended to `batch` while that has fewer than `MAX_BATCH`. The helper may end
            the stream concurrently, so recheck the flag after appending, and call `begin_stream` if it is clear.
        batch: messages that are waiting to be sent together.
    """

    def __init__(self, loop: Loop, kind: Callable[..., S], **options: Any) -> None:
        self.loop = loop
        with loop:
            self.socket = kind(**options)
        self.socket.sends_at_once = True  # type: ignore[misc]  # No loop iteration follows to coalesce writes.
        self.interruption: Callable[[], Exception] | None = None
        self.received: deque[Message] = deque()
        self.batch: deque[bytes] = deque()
        self.is_streaming = False
        self.can_batch = isinstance(self.socket, BalancedSender) and not isinstance(self.socket, Req)
        self.is_lockstep = isinstance(self.socket, (Req, Rep))
        self._link: StreamLink | None = None
        self._direct = -1
        self._poller: Any = None
        self._burst_length = 0
        self._large_bytes = 0
        self._last_sent = 0.0
        self._loop_ran_at = 0.0
        self._waiting: set[asyncio.Task[Any]] = set()
        self._signal: Signal | None = None
        self._seen = 0
        _all_sockets.add(self)

    # -- sending ------------------------------------------------------------------------------------------

    def send(self, frames: Sequence[bytes], timeout: float | None = None) -> None:
        """Send a message.

        Raises:
            WouldBlock: there was no room within `timeout` seconds.
            CoveyError: as the socket's own `send_multipart`.
        """
        if self.is_lockstep and len(frames) == 1 and self.exchange_send(frames[0]):
            return
        if self.batch and not self._flush(timeout):
            raise WouldBlock("every peer's queue is full, or there is no peer")
        socket: Any = self.socket
        began = monotonic()
        try:
            with self.loop:
                socket.send_multipart_nowait(frames)
                self._run_loop_if_due(began)
            if self.can_batch:
                self._detect_stream(began)
            return
        except WouldBlock:
            if timeout == 0:
                raise
        try:
            self.run(lambda: socket.send_multipart(frames), timeout)
        except TimeoutError:
            raise WouldBlock("every peer's queue is full, or there is no peer") from None

    def _run_loop_if_due(self, now: float) -> None:
        """Run the event loop periodically, because the helper thread would slow down a busy sender."""
        self.loop.waits += 1
        if now > self._loop_ran_at + _LOOP_INTERVAL:
            self._loop_ran_at = now
            self.loop.run_pending()

    def _detect_stream(self, began: float) -> None:
        """Start batching if the program is sending a long burst."""
        if began - self._last_sent < _MAX_BURST_GAP:
            self._burst_length += 1
        else:
            self._burst_length //= 2
        self._last_sent = monotonic()
        is_burst = self._burst_length > _MIN_BURST_LENGTH
        if is_burst and not self.is_streaming and not 0 < self.socket.sndhwm < MAX_BATCH:
            self.begin_stream()

    def begin_stream(self) -> None:
        """Start batching, with a timer that flushes partial batches."""
        self.check()
        self.is_streaming = True
        self.loop.tick = _BATCH_DELAY
        self._last_sent = monotonic()
        with self.loop:
            self.loop.call_later(_BATCH_DELAY, self._flush_rest)

    def send_batch(self) -> None:
        """Send as much of the batch as the queues accept."""
        with self.loop:
            self._send_batch()

    def put(self, message: bytes, timeout: float | None = None) -> None:
        """Add a message to the batch; see `is_streaming`.

        Raises:
            WouldBlock: the batch is full, and could not be sent within `timeout` seconds.
        """
        self.batch.append(message)
        if len(message) >= SMALL:
            self._large_bytes += len(message)
        is_full = len(self.batch) >= MAX_BATCH or self._large_bytes >= _MAX_BYTES
        if is_full and not self._flush(timeout, len(self.batch) - 1):
            self.batch.pop()
            raise WouldBlock("every peer's queue is full, or there is no peer")
        if not self.is_streaming:
            self.begin_stream()

    def _flush(self, timeout: float | None, left: int = 0) -> bool:
        """Send the batch until at most `left` messages remain; return False after a timeout."""
        now = monotonic()
        self._last_sent = now
        while True:
            with self.loop:
                self._send_batch()
                self._run_loop_if_due(now)
            if len(self.batch) <= left:
                return True
            if timeout == 0 or not self.wait(CAN_SEND, timeout):
                return False

    def _send_batch(self) -> None:
        batch = self.batch
        socket = cast("Any", self.socket)
        take = batch.popleft
        messages = [take() for _ in range(len(batch))]
        if not messages:
            return
        is_large = self._large_bytes > 0
        self._large_bytes = 0
        pipes = socket._writable
        if not is_large and len(pipes) == 1 and pipes[0].room > len(messages):
            pipes[0].write_many(messages)
            return
        pipes = [*pipes] if is_large else ()
        for pipe in pipes:  # Several messages share one system call.
            pipe._scheduled = True
        sent = socket.send_many_nowait(messages)
        for pipe in pipes:
            pipe.flush()
        batch.extendleft(reversed(messages[sent:]))

    def _flush_rest(self) -> None:
        """Flush a partial batch, and end the stream if it is idle."""
        if self.socket.closed:
            return
        if self.batch:
            self._send_batch()
            self._last_sent = monotonic()
        elif monotonic() - self._last_sent > _STREAM_IDLE_TIME:
            self.is_streaming = False
            if not self.batch:  # Another thread may have appended meanwhile.
                self.loop.tick = TICK
                self._burst_length = 0
                return
        self.loop.call_later(_BATCH_DELAY, self._flush_rest)

    # -- receiving ----------------------------------------------------------------------------------------

    def receive(self, timeout: float | None = None) -> list[bytes]:
        """Return the frames of the next message.

        Raises:
            WouldBlock: no message arrived within `timeout` seconds.
            CoveyError: as the socket's own `recv_multipart`.
        """
        message = self.next_message(timeout)
        return [message] if isinstance(message, bytes) else message

    def next_message(self, timeout: float | None = None) -> Message:
        """Return the next message as `receive` does, but `bytes` if it has one frame."""
        received = self.received
        socket = cast("Any", self.socket)
        if self.is_lockstep and timeout is None:
            body = self.exchange_receive()
            if body is not None:
                return body
        while True:
            try:
                return received.popleft()
            except IndexError:  # There is none, or another thread took it.
                pass
            if not socket.can_receive:
                socket.check_may_receive()
                if not self.wait(CAN_RECEIVE, timeout) and not socket.closed:
                    raise WouldBlock("no message arrived in time")
            if not received:
                try:
                    with self.loop:
                        received.extend(socket.recv_many_nowait())
                except BaseException:  # Ctrl-C
                    if self.is_lockstep and received:
                        socket.give_back(received.popleft())
                    raise
            if len(received) > 1 and self.loop.has_waiter:
                self.loop.wake()  # A waiting thread cannot see what this one has read ahead.

    def put_back(self, message: Message) -> None:
        """Put a received message back, so that the next call returns it."""
        if self.is_lockstep:
            cast("Any", self.socket).give_back(message)
        else:
            self.received.appendleft(message)

    def settle(self, timeout: float | None = 0) -> None:
        """Hand all batched and read-ahead messages to the socket, before its own methods are called.

        Raises:
            WouldBlock: there was no room within `timeout` seconds; 0 to hand over only what fits.
        """
        if self.batch and not self._flush(timeout) and timeout != 0:
            raise WouldBlock("every peer's queue is full, or there is no peer")
        while self.received:
            cast("Any", self.socket)._ready.appendleft(self.received.pop())

    def exchange_send(self, data: bytes) -> bool:
        """Send a request or reply if that is possible immediately; return False if `send` must be used."""
        if self.interruption is not None:
            return False
        socket: Any = self.socket
        with self.loop.lock:  # This path needs no running loop.
            return socket.exchange_send(data)  # type: ignore[no-any-return]

    def exchange_receive(self, timeout: float | None = None) -> bytes | None:
        """Wait for the only peer's reply, or its next request.

        Returns:
            None after a timeout, or if the event loop must run first.

        This is a fast path for the simplest case of `next_message`.
        """
        loop = self.loop
        socket: Any = self.socket
        answer: Any = None
        try:
            with loop.lock:
                link: StreamLink | None = socket.exchange_link()
                if link is None or link is not self._link:
                    return None
                if self._direct < 0 or self.interruption is not None:
                    return None
                uses = loop.uses
                if not loop.poll(self._poller, self._direct, timeout):
                    return None
                if loop.uses != uses and socket.exchange_link() is not link:
                    return None
                answer = socket.exchange_receive(link)
                if type(answer) is bytes:
                    return answer
                rest = answer
                answer = None
                with loop:
                    link.deliver(rest)  # Something else has arrived, which is received as usual.
        except BaseException:  # Ctrl-C
            if answer is not None:
                self.put_back(answer)
            raise
        return None

    def receive_message(self, timeout: float | None = None) -> ReceivedMessage:
        """Return the next message with its sender's properties; see `receive`."""
        with self.loop:
            self.loop.run_pending()
        if not self.wait(CAN_RECEIVE, timeout):
            raise WouldBlock("no message arrived in time")
        with self.loop:
            return cast("Any", self.socket).recv_message_nowait()  # type: ignore[no-any-return]

    # -- both ---------------------------------------------------------------------------------------------

    @property
    def state(self) -> int:
        """The socket's readiness, as a mask of `CAN_RECEIVE` and `CAN_SEND`."""
        socket = self.socket
        state = 0
        if self.received or socket.can_receive:
            state |= CAN_RECEIVE
        if socket.can_send:
            state |= CAN_SEND
        return state

    def poll_events(self) -> int:
        """Read what has arrived, and return the state."""
        if self.batch:
            self.send_batch()
        self.loop.waits += 1  # A thread that keeps polling runs the loop, so the helper need not.
        if not self._read_all():
            self.loop.run_pending()
        if self._signal is not None:
            self._signal.clear()
        self._seen = self.state
        return self._seen

    def _read_all(self) -> bool:
        """Read what has arrived from the only peer; return whether the event loop has nothing else to do now."""
        loop = self.loop
        link = self.socket.only_link()
        if type(link) is not StreamLink or loop.due <= monotonic():
            return False
        with loop:
            if link.direct_descriptor() != self._direct or link is not self._link:
                self._watch(link)
            if self._direct < 0 or loop.pollers:  # Those threads are using the poller.
                return False
            if not self._poller.poll(0):
                return True
            link.read()
            return not self._poller.poll(0)

    def wait(self, wanted: int, timeout: float | None = None) -> int:
        """Wait until a bit of `wanted` is set in `state`; return the set bits, or 0 after a timeout."""
        if self.batch and wanted != CAN_SEND:
            self.send_batch()
        until = None if timeout is None else monotonic() + timeout
        if self.is_lockstep and wanted & CAN_RECEIVE and timeout != 0:
            body = self.exchange_receive(timeout)
            if body is not None:
                self.put_back(body)
                return CAN_RECEIVE
        ready = self._wait_for_link(wanted, until) if wanted & CAN_RECEIVE else None
        if ready is None:
            left = None if until is None else max(0.0, until - monotonic())
            if timeout == 0:
                self.loop.run_pending()
            else:
                self.loop.wait(lambda: self.state & wanted or self.interruption or self.socket.closed, left)
            ready = self.state & wanted
        self.check()
        return ready

    def _wait_for_link(self, wanted: int, until: float | None) -> int | None:
        """Poll the only peer's connection directly, which takes half the time of an event loop iteration.

        Returns:
            The ready bits; 0 after a timeout; None if the event loop must run first.
        """
        loop = self.loop
        while True:
            if loop.due == 0.0:
                loop.run_pending()
            with loop.lock:
                if ready := self.state & wanted:
                    return ready
                link = self.socket.only_link()
                if type(link) is not StreamLink or self.interruption is not None:
                    return None
                if link.direct_descriptor() != self._direct or link is not self._link:
                    self._watch(link)
                if self._direct < 0:
                    return None
                left = None if until is None else until - monotonic()
                if not loop.poll(self._poller, self._direct, left):
                    has_timed_out = until is not None and monotonic() >= until
                    return 0 if has_timed_out else None
                with loop:
                    link.read()

    def _watch(self, link: StreamLink) -> None:
        """Register a connection and the event loop with `_poller`. The loop is readable whenever the connection is."""
        own = self.loop.descriptor
        self._direct = link.direct_descriptor() if own >= 0 else -1
        self._link = link
        if self._direct >= 0:
            self._poller = native("select", "poll")()
            self._poller.register(own, POLLIN)
            self._poller.register(self._direct, POLLIN)

    # -- everything else ----------------------------------------------------------------------------------

    def run(self, function: Callable[[], Coroutine[Any, Any, T]], timeout: float | None = None) -> T:
        """Run a coroutine function of the socket, and return its result.

        Raises:
            TimeoutError: it took longer than `timeout` seconds.
        """

        async def tracked() -> T:
            task = asyncio.current_task()
            assert task is not None
            self._waiting.add(task)
            try:
                return await function()
            finally:
                self._waiting.discard(task)

        try:
            return self.loop.run(tracked, timeout)
        except asyncio.CancelledError:
            self.check()
            raise

    def interrupt(self, error: Callable[[], Exception]) -> None:
        """Raise `error()` in all threads that wait for this socket, now and later."""
        self.interruption = error
        self.received.clear()
        with self.loop.lock:
            with self.loop:
                for task in self._waiting:
                    task.cancel()
            if not self.loop.is_closed():
                self.loop.wake()  # A thread that polls several loops watches only their descriptors.

    def abandon(self) -> None:
        """Disable the socket in a forked child, because it belongs to the parent."""
        self.loop.abandon()
        self.is_streaming = False
        self.received.clear()
        self.interruption = self.foreign

    @staticmethod
    def foreign() -> Exception:
        """Return the error that calls raise in a forked process."""
        return StateError("the object was created in the parent process; create another one here")

    def check(self) -> None:
        """Raise the error that was passed to `interrupt`, if any."""
        if self.interruption is not None:
            raise self.interruption()

    # -- external event loops ------------------------------------------------------------------------

    def fileno(self) -> int:
        """Return a descriptor that is readable when `poll_events` may find something new."""
        if self._signal is None:
            self._signal = Signal(self.loop.descriptor)
            self.loop.observer = self._observe
        return self._signal.fileno()

    def _observe(self) -> None:
        """Make the descriptor readable if the socket has become ready."""
        state = self.state
        has_news = state & CAN_RECEIVE or state & ~self._seen
        if has_news and self._signal is not None:
            self._signal.set()

    # -- closing ----------------------------------------------------------------------------------------------

    def close(self, linger: int | None = None, ended: Callable[[], None] = lambda: None) -> None:
        """Close the socket without waiting; the helper sends queued messages for up to `linger`.

        Args:
            linger: in milliseconds; None for the socket's option.
            ended: called, in any thread, when the socket has closed.
        """
        # The helper may have been stopped while it had the lock.
        if self.loop.is_inherited or is_finalizing():
            ended()
            return

        def finish(_: object) -> None:
            self.loop.end()
            self.loop.observer = None
            if self._signal is not None:
                self._signal.close()
            ended()

        with self.loop:
            self.loop.create_task(self.close_now(linger)).add_done_callback(finish)

    async def close_now(self, linger: int | None = None) -> int:
        """Close the socket as `Socket.close` does."""
        limit = self.socket.linger if linger is None else linger
        if not await self.drain(limit):
            limit = 0
        return len(self.batch) + await self.socket.close(limit)

    async def drain(self, limit: int) -> bool:
        """Hand the batch to the socket; return whether it was accepted within `limit` milliseconds."""
        if self.socket.closed:  # A `with` block has ended before the batch was sent.
            return not self.batch
        self._send_batch()
        if self.batch and limit:
            try:
                async with timers.timeout(limit / 1000 if limit > 0 else None):
                    while self.batch:
                        await cast("Any", self.socket).send(self.batch[0])
                        self.batch.popleft()
            except (TimeoutError, SocketClosed):
                return False
        return not self.batch


class Signal:
    """A descriptor that is readable while another one is, or while it is set."""

    def __init__(self, other: int) -> None:
        self._reader, self._writer = socket_pair()
        self._reader.setblocking(False)
        self._selector = native("selectors", "DefaultSelector")()
        self._selector.register(other, selectors.EVENT_READ)
        self._selector.register(self._reader, selectors.EVENT_READ)
        self._clears_itself = type(self._selector) is getattr(selectors, "EpollSelector", None)
        """Whether the descriptor is readable only while another one is. A kqueue stays readable until it is polled."""
        self._is_set = False
        self._lock = native("_thread", "allocate_lock")()

    def fileno(self) -> int:
        """Return the descriptor to poll."""
        return int(self._selector.fileno())

    def set(self) -> None:
        """Make the descriptor readable until `clear` is called."""
        with self._lock:
            if not self._is_set:
                self._is_set = True
                self._writer.send(b"\0")

    def clear(self) -> None:
        """Undo `set`, so that it is readable only while the other descriptor is."""
        with self._lock:
            if self._is_set and self._reader.fileno() >= 0:
                self._is_set = False
                self._reader.recv(16)
            if not self._clears_itself and self._reader.fileno() >= 0:
                self._selector.select(0)

    def close(self) -> None:
        """Close our own descriptors; the watched one stays open."""
        with self._lock:
            self._is_set = True  # This prevents further writes.
            self._selector.close()
            self._reader.close()
            self._writer.close()


_all_sockets: WeakSet[BlockingSocket[Any]] = WeakSet()


def _abandon_all() -> None:
    for socket in [*_all_sockets]:
        socket.abandon()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_abandon_all)
