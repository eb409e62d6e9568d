"""One of covey's sockets with calls that block: what the blocking API and the back end for pyzmq have in common."""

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

from covey.errors import SocketClosed, StateError, WouldBlock
from covey.messaging.pipe import ReceivedMessage
from covey.messaging.reqrep import Rep, Req
from covey.messaging.sending import BalancedSender
from covey.messaging.socket import Socket
from covey.transports.link import Message
from covey.transports.stream import StreamLink

from .helper import TICK
from .loop import Loop
from .native import POLLIN, native, socket_pair

S = TypeVar("S", bound=Socket)
T = TypeVar("T")
CAN_RECEIVE, CAN_SEND = 1, 2
"""Bits of `BlockingSocket.state`; zmq.POLLIN and zmq.POLLOUT."""
SMALL, LARGE, GATHERED = 4096, 128 * 1024, 900
_MAX_BYTES = 4 << 20
"""Bytes of larger messages that are gathered."""
_WITHOUT_PAUSE = 0.0001
"""Seconds between two messages of a stream."""
_LONG_RUN = 1000
"""Messages that are sent one by one: only then is a program likely to go on, and to push on what was gathered."""
_ATTEND_EVERY = 0.001
"""Seconds."""
_LATEST, _CALM = 0.002, 0.05
"""Seconds after which gathered messages are sent anyway, and after which a stream has ended."""


class BlockingSocket(Generic[S]):
    """A socket with calls that block. Any thread may call it.

    Timeouts are seconds: None for as long as it takes, 0 for not at all.

    Attributes:
        socket: covey's.
        loop: where it lives, perhaps with others; call the socket in `with loop:` only.
        interruption: set by `interrupt`.
        received: messages that were taken from the socket and are next.
        takes_turns: whether it sends and receives in turn (REQ, REP).
        can_gather: whether the type may be `is_streaming`.
        is_streaming: whether the program sends without pause: then a message of one frame below `SMALL` bytes may be
            given to `put` instead of `send`, or appended to `gathered` while that has fewer than `GATHERED`. The helper
            may end the stream meanwhile: whoever appends looks again after that, and calls `begin_stream` if it has.
        gathered: messages that are sent together.
    """

    def __init__(self, loop: Loop, kind: Callable[..., S], **options: Any) -> None:
        self.loop = loop
        with loop:
            self.socket = kind(**options)
        self.socket.sends_at_once = True  # type: ignore[misc]  # no loop runs soon that could send several at once
        self.interruption: Callable[[], Exception] | None = None
        self.received: deque[Message] = deque()
        self.gathered: deque[bytes] = deque()
        self.is_streaming = False
        self.can_gather = isinstance(self.socket, BalancedSender) and not isinstance(self.socket, Req)
        self.takes_turns = isinstance(self.socket, (Req, Rep))
        self._link: StreamLink | None = None
        self._direct = -1
        self._poller: Any = None
        self._run = self._large_bytes = 0
        self._last_sent = self._attended = 0.0
        self._waiting: set[asyncio.Task[Any]] = set()
        self._signal: Signal | None = None
        self._seen = 0
        _all.add(self)

    # -- sending ------------------------------------------------------------------------------------------

    def send(self, frames: Sequence[bytes], timeout: float | None = None) -> None:
        """Send a message.

        Raises:
            WouldBlock: there was no room within `timeout` seconds.
            CoveyError: as the socket's own `send_multipart`.
        """
        if self.takes_turns and len(frames) == 1 and self.exchange_send(frames[0]):
            return
        if self.gathered and not self._flush(timeout):
            raise WouldBlock("every peer's queue is full, or there is no peer")
        socket: Any = self.socket
        began = monotonic()
        try:
            with self.loop:
                socket.send_multipart_nowait(frames)
                self._attend(began)
            if self.can_gather:
                self._notice_stream(began)
            return
        except WouldBlock:
            if timeout == 0:
                raise
        try:
            self.run(lambda: socket.send_multipart(frames), timeout)
        except TimeoutError:
            raise WouldBlock("every peer's queue is full, or there is no peer") from None

    def _attend(self, now: float) -> None:
        """Do now and then what the helper does for others: it would be in the way of a program that sends a lot."""
        self.loop.waits += 1
        if now > self._attended + _ATTEND_EVERY:
            self._attended = now
            self.loop.turn()

    def _notice_stream(self, began: float) -> None:
        """Gather messages from now on if the program has sent many without a pause."""
        self._run = self._run + 1 if began - self._last_sent < _WITHOUT_PAUSE else self._run // 2
        self._last_sent = monotonic()
        if self._run > _LONG_RUN and not self.is_streaming and not 0 < self.socket.sndhwm < GATHERED:
            self.begin_stream()

    def begin_stream(self) -> None:
        """Let messages be gathered for a while, and the helper send what nobody pushes on."""
        self.check()
        self.is_streaming = True
        self.loop.tick = _LATEST
        self._last_sent = monotonic()
        with self.loop:
            self.loop.call_later(_LATEST, self._flush_rest)

    def send_gathered(self) -> None:
        """Send what was gathered as far as there is room."""
        with self.loop:
            self._send_gathered()

    def put(self, message: bytes, timeout: float | None = None) -> None:
        """Gather a message; see `is_streaming`.

        Raises:
            WouldBlock: too many wait, and there was no room for them within `timeout` seconds.
        """
        self.gathered.append(message)
        if len(message) >= SMALL:
            self._large_bytes += len(message)
        is_enough = len(self.gathered) >= GATHERED or self._large_bytes >= _MAX_BYTES
        if is_enough and not self._flush(timeout, len(self.gathered) - 1):
            self.gathered.pop()
            raise WouldBlock("every peer's queue is full, or there is no peer")
        if not self.is_streaming:
            self.begin_stream()

    def _flush(self, timeout: float | None, left: int = 0) -> bool:
        """Send what was gathered, but for `left` messages; return whether there was room for it in time."""
        self._last_sent = now = monotonic()
        while True:
            with self.loop:
                self._send_gathered()
                self._attend(now)
            if len(self.gathered) <= left:
                return True
            if timeout == 0 or not self.wait(CAN_SEND, timeout):
                return False

    def _send_gathered(self) -> None:
        gathered, socket = self.gathered, cast("Any", self.socket)
        take = gathered.popleft
        messages = [take() for _ in range(len(gathered))]
        if not messages:
            return
        is_large, self._large_bytes = self._large_bytes > 0, 0
        pipes = socket._writable
        if not is_large and len(pipes) == 1 and pipes[0].room > len(messages):
            pipes[0].write_many(messages)
            return
        pipes = [*pipes] if is_large else ()
        for pipe in pipes:  # one system call for several messages
            pipe._scheduled = True
        sent = socket.send_many_nowait(messages)
        for pipe in pipes:
            pipe.flush()
        gathered.extendleft(reversed(messages[sent:]))

    def _flush_rest(self) -> None:
        """Send the end of a stream, which no further message pushes on."""
        if self.socket.closed:
            return
        if self.gathered:
            self._send_gathered()
            self._last_sent = monotonic()
        elif monotonic() - self._last_sent > _CALM:
            self.is_streaming = False
            if not self.gathered:  # by another thread, which still saw a stream
                self.loop.tick = TICK
                self._run = 0
                return
        self.loop.call_later(_LATEST, self._flush_rest)

    # -- receiving ----------------------------------------------------------------------------------------

    def receive(self, timeout: float | None = None) -> list[bytes]:
        """Return the frames of the next message.

        Raises:
            WouldBlock: none came within `timeout` seconds.
            CoveyError: as the socket's own `recv_multipart`.
        """
        message = self.next_message(timeout)
        return [message] if isinstance(message, bytes) else message

    def next_message(self, timeout: float | None = None) -> Message:
        """Return the next message as `receive` does, but `bytes` if it has one frame."""
        received, socket = self.received, cast("Any", self.socket)
        if self.takes_turns and timeout is None and (body := self.exchange_receive()) is not None:
            return body
        while True:
            try:
                return received.popleft()
            except IndexError:  # there is none, or another thread took it
                pass
            if not socket.can_receive:
                socket.check_may_receive()
                if not self.wait(CAN_RECEIVE, timeout) and not socket.closed:
                    raise WouldBlock("no message came in time")
            if not received:
                try:
                    with self.loop:
                        received.extend(socket.recv_many_nowait())
                except BaseException:  # Ctrl-C
                    if self.takes_turns and received:
                        socket.give_back(received.popleft())
                    raise
            if len(received) > 1 and self.loop.has_waiter:
                self.loop.wake()  # another thread, which sees nothing of what this one has read, and wakes the next

    def put_back(self, message: Message) -> None:
        """Have the next call return a message that was received."""
        if self.takes_turns:
            cast("Any", self.socket).give_back(message)
        else:
            self.received.appendleft(message)

    def settle(self, timeout: float | None = 0) -> None:
        """Let the socket have all messages that were gathered for it or taken from it, for its own methods.

        Raises:
            WouldBlock: there was no room within `timeout` seconds; 0 to hand over only what fits.
        """
        if self.gathered and not self._flush(timeout) and timeout != 0:
            raise WouldBlock("every peer's queue is full, or there is no peer")
        while self.received:
            cast("Any", self.socket)._ready.appendleft(self.received.pop())

    def exchange_send(self, data: bytes) -> bool:
        """Send a question or an answer if it can leave at once; if not, use `send`."""
        if self.interruption is not None:
            return False
        socket: Any = self.socket
        with self.loop.lock:  # nothing in it asks for the running loop
            return socket.exchange_send(data)  # type: ignore[no-any-return]

    def exchange_receive(self, timeout: float | None = None) -> bytes | None:
        """Wait for the only peer's answer, or its next question.

        Returns:
            None if it did not come within `timeout` seconds, or something else has to be done first.

        It does what `next_message` does for the simplest case, in a third of the steps.
        """
        loop = self.loop
        socket: Any = self.socket
        answer: Any = None
        try:
            with loop.lock:
                link: StreamLink | None = socket.exchange_link()
                if (
                    link is None
                    or link is not self._link
                    or self._direct < 0
                    or self.interruption is not None
                ):
                    return None
                uses = loop.uses
                if not loop.poll(self._poller, self._direct, timeout):
                    return None
                if loop.uses != uses and socket.exchange_link() is not link:
                    return None
                answer = socket.exchange_receive(link)
                if type(answer) is bytes:
                    return answer
                rest, answer = answer, None
                with loop:
                    link.deliver(rest)  # something else has arrived, which is received as usual
        except BaseException:  # Ctrl-C
            if answer is not None:
                self.put_back(answer)
            raise
        return None

    def receive_message(self, timeout: float | None = None) -> ReceivedMessage:
        """Return the next message with what is known of its sender, as `receive` does."""
        with self.loop:
            self.loop.turn()
        if not self.wait(CAN_RECEIVE, timeout):
            raise WouldBlock("no message came in time")
        with self.loop:
            return cast("Any", self.socket).recv_message_nowait()  # type: ignore[no-any-return]

    # -- both ---------------------------------------------------------------------------------------------

    @property
    def state(self) -> int:
        """What is possible now: the sum of `CAN_RECEIVE` and `CAN_SEND`."""
        socket = self.socket
        can_receive = bool(self.received) or socket.can_receive
        return CAN_RECEIVE * can_receive + CAN_SEND * socket.can_send

    def look(self) -> int:
        """Read what has arrived, and return the state."""
        if self.gathered:
            self.send_gathered()
        self.loop.waits += 1  # who looks again and again attends to the loop
        if not self._read_all():
            self.loop.turn()
        if self._signal is not None:
            self._signal.clear()
        self._seen = self.state
        return self._seen

    def _read_all(self) -> bool:
        """Read what has arrived from the only peer; return whether the event loop has nothing else to do now."""
        loop, link = self.loop, self.socket.only_link()
        if type(link) is not StreamLink or loop.due <= monotonic():
            return False
        with loop:
            if link.direct_descriptor() != self._direct or link is not self._link:
                self._watch(link)
            if self._direct < 0 or loop.pollers:  # which use the poller
                return False
            if not self._poller.poll(0):
                return True
            link.read()
            return not self._poller.poll(0)

    def wait(self, wanted: int, timeout: float | None = None) -> int:
        """Wait until some of `wanted` is possible; return what is, 0 after `timeout` seconds."""
        if self.gathered and wanted != CAN_SEND:
            self.send_gathered()
        until = None if timeout is None else monotonic() + timeout
        if self.takes_turns and wanted & CAN_RECEIVE and timeout != 0:
            body = self.exchange_receive(timeout)
            if body is not None:
                self.put_back(body)
                return CAN_RECEIVE
        ready = self._wait_for_link(wanted, until) if wanted & CAN_RECEIVE else None
        if ready is None:
            left = None if until is None else max(0.0, until - monotonic())
            if timeout == 0:
                self.loop.turn()
            else:
                self.loop.wait(lambda: self.state & wanted or self.interruption or self.socket.closed, left)
            ready = self.state & wanted
        self.check()
        return ready

    def _wait_for_link(self, wanted: int, until: float | None) -> int | None:
        """Wait for the only peer's connection itself, which takes half the time of an event loop iteration.

        Returns:
            What is possible, 0 when the time is over, None if the event loop has something else to do.
        """
        loop = self.loop
        while True:
            if loop.due == 0.0:
                loop.turn()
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
                    return 0 if until is not None and monotonic() >= until else None
                with loop:
                    link.read()

    def _watch(self, link: StreamLink) -> None:
        """Have `_poller` wait for a connection, and for the event loop, which is ready, too, when the connection is."""
        own = self.loop.fileno()
        self._link, self._direct = link, link.direct_descriptor() if own >= 0 else -1
        if self._direct >= 0:
            self._poller = native("select", "poll")()
            self._poller.register(own, POLLIN)
            self._poller.register(self._direct, POLLIN)

    # -- everything else ----------------------------------------------------------------------------------

    def run(self, function: Callable[[], Coroutine[Any, Any, T]], timeout: float | None = None) -> T:
        """Return what a coroutine function of the socket returns.

        Raises:
            TimeoutError: it took longer than `timeout` seconds.
        """

        async def noted() -> T:
            task = asyncio.current_task()
            assert task is not None
            self._waiting.add(task)
            try:
                return await function()
            finally:
                self._waiting.discard(task)

        try:
            return self.loop.run(noted, timeout)
        except asyncio.CancelledError:
            self.check()
            raise

    def interrupt(self, error: Callable[[], Exception]) -> None:
        """Raise an error, which `error` makes, in all threads that wait for this socket, now and later."""
        self.interruption = error
        self.received.clear()
        with self.loop.lock:
            with self.loop:
                for task in self._waiting:
                    task.cancel()
            if not self.loop.is_closed():
                self.loop.wake()  # whoever waits for the descriptors of several loops sees nothing else

    def abandon(self) -> None:
        """Never use the socket again: it belongs to the process that has forked this one."""
        self.loop.abandon()
        self.is_streaming = False
        self.received.clear()
        self.interruption = self.foreign

    @staticmethod
    def foreign() -> Exception:
        """Return the error of calls in a forked process."""
        return StateError("the object was created in the parent process; create another one here")

    def check(self) -> None:
        """Raise what `interrupt` was given."""
        if self.interruption is not None:
            raise self.interruption()

    # -- for event loops of others ------------------------------------------------------------------------

    def fileno(self) -> int:
        """Return a descriptor that is readable when `look` may find something new."""
        if self._signal is None:
            self._signal = Signal(self.loop.fileno())
            self.loop.observer = self._observe
        return self._signal.fileno()

    def _observe(self) -> None:
        """Tell whoever watches the descriptor what was read meanwhile."""
        state = self.state
        if self._signal is not None and (state & CAN_RECEIVE or state & ~self._seen):
            self._signal.set()

    # -- end ----------------------------------------------------------------------------------------------

    def close(self, linger: int | None = None, ended: Callable[[], None] = lambda: None) -> None:
        """Close the socket without waiting; the helper sends what waits, as long as `linger` allows.

        Args:
            linger: in milliseconds; None for the socket's option.
            ended: called when nothing is left to do; from any thread.
        """
        if self.loop.is_foreign or is_finalizing():  # the helper may have been stopped while it had the lock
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
        return len(self.gathered) + await self.socket.close(limit)

    async def drain(self, limit: int) -> bool:
        """Hand what was gathered to the socket; return whether there was room for it within `limit` milliseconds."""
        self._send_gathered()
        if self.gathered and limit:
            try:
                async with asyncio.timeout(limit / 1000 if limit > 0 else None):
                    while self.gathered:
                        await cast("Any", self.socket).send(self.gathered[0])
                        self.gathered.popleft()
            except (TimeoutError, SocketClosed):
                return False
        return not self.gathered


class Signal:
    """A descriptor that is readable while another one is, or while it is set."""

    def __init__(self, other: int) -> None:
        self._reader, self._writer = socket_pair()
        self._reader.setblocking(False)
        self._selector = native("selectors", "DefaultSelector")()
        self._selector.register(other, selectors.EVENT_READ)
        self._selector.register(self._reader, selectors.EVENT_READ)
        self._looks_again = type(self._selector) is getattr(selectors, "EpollSelector", None)
        """Whether the descriptor is readable only while another one is. A kqueue's stays so until someone asks it."""
        self._is_set = False
        self._lock = native("_thread", "allocate_lock")()

    def fileno(self) -> int:
        """Return the descriptor."""
        return int(self._selector.fileno())

    def set(self) -> None:
        """Make it readable."""
        with self._lock:
            if not self._is_set:
                self._is_set = True
                self._writer.send(b"\0")

    def clear(self) -> None:
        """Leave it to the other one."""
        with self._lock:
            if self._is_set and self._reader.fileno() >= 0:
                self._is_set = False
                self._reader.recv(16)
            if not self._looks_again and self._reader.fileno() >= 0:
                self._selector.select(0)

    def close(self) -> None:
        """Close all descriptors but the other one."""
        with self._lock:
            self._is_set = True  # so that nobody writes any more
            self._selector.close()
            self._reader.close()
            self._writer.close()


_all: WeakSet[BlockingSocket[Any]] = WeakSet()


def _abandon_all() -> None:
    for socket in [*_all]:
        socket.abandon()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_abandon_all)
