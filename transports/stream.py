"""A ZMTP connection over any stream socket (tcp, ipc, tipc): the asyncio driver for the sans-I/O core.

::

    readable ──► read ──► _feed ──► core.receive_data ──► owner.link_messages     no room there: pause_reading
    outbox ──► transmit ──► core.encode ──► _write ──► the kernel             full: _unsent, until _on_writable

The protocol's own traffic, such as the handshake or a PONG, goes through `_write_control`.

A connection has three stages: until `link_ready`, only the core sends; then messages flow; and one call of
`link_closed` ends it. An exception while reading or writing ends it, too, because a partially read, sealed or sent
message cannot be retried (`_reads`, `_writes`, `fail_soon`).

It reads and writes the socket itself instead of through an asyncio transport: all connections of a thread share one
receive buffer, large bodies go to `sendmsg` uncopied, and messages that the kernel has not accepted can be counted
(`docs/decisions.md`).
"""

from __future__ import annotations

import asyncio
import socket
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from itertools import repeat
from typing import TYPE_CHECKING, Any, TypeVar, cast

from msgspec.structs import replace

from covey.errors import CoveyError, ProtocolError
from covey.forked import close_in_children
from covey.security.mechanism import AuthenticationReply
from covey.system.readers import socket_watcher
from covey.system.sockets import COUNTS_UNACKNOWLEDGED, is_unacknowledged, send_buffers, unacknowledged
from covey.unexpected import note

from .authentication import Spawner, ask, without_port
from .link import LinkOwner, LinkSettings
from .memory import keep_freed_memory
from .zmtp.connection import Connection, ConnectionState
from .zmtp.constants import LONG, MORE
from .zmtp.events import HandshakeDone, PeerProperties
from .zmtp.frames import Message, wire_size
from .zmtp.sealed import Buffers

if TYPE_CHECKING:
    from .raw import RawConnection
    from .shared_memory import MemoryWriter

__all__ = ["Spawner", "StreamLink"]

Method = TypeVar("Method", bound=Callable[..., None])

_RECEIVE_BUFFER = 2048 * 1024  # for large messages: one that is split between two reads is copied twice
_USUAL_READ = 512 * 1024  # bytes per read of small messages; more would not fit in the CPU cache
_BATCH_BYTES = 256 * 1024  # roughly the bytes that are encoded at a time
_SEALED_BATCH_BYTES = 512 * 1024  # likewise when sealed: each flush ends with a partial record
_BATCH_MESSAGES = 2048
_FIRST_BATCH = 64
_MAX_SEND_BUFFER = 4 << 20
_IOV_MAX = 512
_LARGE = 16 * 1024  # message size above which several reads are decoded together
_MIN_REPLY_SIZE = 4  # size of the headers of two short frames
_LAST_READS = 16  # maximum reads from a connection that is closing
_PROMPT_READS = 16  # a handshake takes about six reads; further ones are increasingly delayed
_READ_DELAY_STEP = 0.02  # seconds added to the delay by each further read
_STALL_TIMEOUT = 2.0
"""Seconds without progress after which closing no longer waits for the peer's acknowledgements."""
_SHARED_MEMORY_RETRY = 0.0005
"""Seconds after which to check again for room in shared memory."""
_CONTROL_BACKLOG = 64 * 1024  # bytes of PONGs that a peer may leave unread before the connection is closed

_buffers = threading.local()


def _receive_buffer() -> memoryview:
    """Return this thread's receive buffer. Callers must copy the data that they keep before they return."""
    view: memoryview | None = getattr(_buffers, "view", None)
    if view is None:
        keep_freed_memory()
        view = _buffers.view = memoryview(bytearray(_RECEIVE_BUFFER))
    return view


def _reads(method: Method) -> Method:
    """Close the connection if a method raises: the rest of the received data could no longer be decoded in order."""

    @wraps(method)
    def guarded(self: StreamLink, *args: Any, **kwargs: Any) -> None:
        try:
            method(self, *args, **kwargs)
        except BaseException as error:
            self._fail(error)
            if not isinstance(error, Exception):  # Ctrl-C, if the loop runs in the waiting thread
                raise

    return cast("Method", guarded)


def _writes(method: Method) -> Method:
    """Close the connection soon if a method raises: partially sealed or sent data cannot be retried."""

    @wraps(method)
    def guarded(self: StreamLink, *args: Any, **kwargs: Any) -> None:
        try:
            method(self, *args, **kwargs)
        except BaseException as error:
            self.fail_soon(error)

    return cast("Method", guarded)


class StreamLink:
    """One ZMTP connection on a connected, non-blocking stream socket. Implements `Link`.

    The byte stream cannot skip anything, so any unexpected error, such as running out of memory, closes the link.

    Args:
        sock: connected and non-blocking; the link takes ownership of it.
        settings: the messaging socket's settings.
        owner: receives the link's messages and events.
        spawn: runs an asynchronous authenticator.
        address: the peer's address, for properties, authenticator and events.
    """

    __slots__ = (
        "_batch",
        "_batch_limit",
        "_closed",
        "_control",
        "_core",
        "_due",
        "_has_large",
        "_loop",
        "_owner",
        "_paused",
        "_reads",
        "_ready",
        "_settings",
        "_sock",
        "_spawn",
        "_timer",
        "_unsent",
        "_wants_memory",
        "_watcher",
        "_written",
        "address",
        "memory",
        "received",
        "sent",
    )

    def __init__(
        self, sock: socket.socket, settings: LinkSettings, owner: LinkOwner, spawn: Spawner, address: str
    ) -> None:
        self._sock = sock
        self._settings = settings
        self._owner = owner
        self._spawn = spawn
        self.address = address
        self._loop = asyncio.get_running_loop()
        self._watcher = socket_watcher(self._loop)
        self._core: Connection | RawConnection = _make_core(settings, self._loop.time())
        self._unsent: deque[bytes | bytearray | memoryview] = deque()
        self._control = 0  # how many of those bytes are protocol traffic
        self._batch: list[Message] = []  # messages whose bytes are in _unsent
        self._batch_limit = _FIRST_BATCH
        self._written = 0  # bytes of that batch that the kernel has accepted
        self._paused = self._closed = self._ready = False
        self._reads = 0  # number of reads before it was ready
        self._has_large = False  # whether the last read contained large messages
        self._timer: asyncio.TimerHandle | None = None
        self._due: float | None = None
        self.sent = 0
        self.received = 0
        self.memory: MemoryWriter | None = None
        """Shared memory for large frames, if both ends have it."""
        self._wants_memory = False

    @_writes
    def start(self) -> None:
        """Send the greeting and start reading."""
        close_in_children(self._sock)
        self._watcher.add_reader(self._sock.fileno(), self.read)
        self._write_control()
        self._arm_timer()
        self._follow_handshake()

    @property
    def is_unacknowledged(self) -> bool:
        """Whether the remote host has stopped acknowledging our data."""
        return is_unacknowledged(self._sock)

    @property
    def unacknowledged(self) -> int:
        """Bytes in the kernel that the remote host has not acknowledged; 0 if the system does not count them."""
        return unacknowledged(self._sock) if COUNTS_UNACKNOWLEDGED and not self._closed else 0

    @property
    def messages_in_flight(self) -> list[Message]:
        """The messages that `in_flight` counts."""
        return self._batch

    def enlarge_send_buffer(self) -> None:
        """Let the kernel accept as much as the system allows, so that the last frames get out before closing."""
        with suppress(OSError), socket.socket() as probe:
            # An automatically tuned buffer may already be larger than any that can be requested.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _MAX_SEND_BUFFER)
            option = socket.SOL_SOCKET, socket.SO_SNDBUF
            if probe.getsockopt(*option) > self._sock.getsockopt(*option):
                self._sock.setsockopt(*option, _MAX_SEND_BUFFER)
        if self._unsent and not self._closed:
            self._on_writable()

    @property
    def is_receiving(self) -> bool:
        """Whether a partial message has arrived."""
        return isinstance(self._core, Connection) and self._core.buffered > 0

    # -- reading ------------------------------------------------------------------------------------------

    def direct_descriptor(self) -> int:
        """Return the descriptor to wait for before `read`; -1 while only the event loop may read."""
        return self._sock.fileno() if self._ready and not self._paused and not self._closed else -1

    @property
    def is_plain(self) -> bool:
        """Whether frames are not sealed, no data is pending in either direction, and no timer is set."""
        return (
            self._ready
            and not (self._unsent or self._paused or self._closed)
            and self._timer is None
            and self._core.is_plain
        )

    def send_encoded(self, data: bytes, message: Message) -> None:
        """Send a message whose frames are already encoded; `is_plain` must be true."""
        self._batch = [message]
        self._written = 0
        try:
            self._write([data])
        except BaseException as error:
            self.fail_soon(error)

    def read_answer(self) -> bytes | memoryview | None:
        """Read, and return the body if exactly one message of an empty delimiter and a body has arrived.

        `is_plain` must be true.

        Returns:
            The body as bytes. Otherwise, an argument for `deliver`, which must be called next, in the event loop.
        """
        view = _receive_buffer()
        try:
            count = self._sock.recv_into(view)
        except OSError:
            return None
        if count >= _MIN_REPLY_SIZE and view[0] == MORE and view[1] == 0:
            begin = 4 if view[2] == 0 else 11
            size = view[3] if begin == 4 else int.from_bytes(view[3:11]) if view[2] == LONG else -1
            if size == count - begin:
                self.received += count
                return bytes(view[begin:count])
        return view[:count] if count else None

    @_reads
    def deliver(self, data: memoryview | None) -> None:
        """Process the data from `read_answer` that was not a body."""
        if data is None:
            self.read()  # sees the EOF or the error again
        else:
            self.received += len(data)
            self._feed(data)

    def read(self) -> None:
        """Read and deliver available data. The event loop calls this; a blocked thread may do so earlier."""
        try:
            view = _receive_buffer()
            try:
                count = self._sock.recv_into(view, _USUAL_READ)
            except (BlockingIOError, InterruptedError):
                return
            except OSError as error:
                self._lost(error)
                return
            if count == 0:
                self._lost(None)
                return
            if self._has_large and count >= _LARGE:
                count += self._read_more(view[count:])
            self.received += count
            self._feed(view[:count])
            if not self._ready:
                self._throttle_reading()
        except BaseException as error:  # inlines `_reads` to save a call
            self._fail(error)
            if not isinstance(error, Exception):
                raise

    def _read_more(self, view: memoryview) -> int:
        """Read further data, so that fewer large messages are split, and more are delivered together."""
        count = 0
        try:
            while count < len(view) and (more := self._sock.recv_into(view[count:])):
                count += more
        except OSError:
            pass  # no data is left, or the next read reports the end of the connection
        return count

    def _throttle_reading(self) -> None:
        """Throttle a peer that sends its handshake in many small pieces, so that it cannot tie up the CPU."""
        self._reads += 1
        if self._reads > _PROMPT_READS:
            self.pause_reading()
            self._loop.call_later(_READ_DELAY_STEP * (self._reads - _PROMPT_READS), self.resume_reading)

    def _feed(self, data: bytes | memoryview) -> None:
        """Decode and deliver messages, until none is complete or the owner accepts no more."""
        core, owner = self._core, self._owner
        while True:
            messages = core.receive_data(data, self._loop.time(), owner.link_capacity() if self._ready else 1)
            if not self._ready:
                self._follow_handshake()
            if core.out:  # before the owner can write: data must be sent in the order in which it was sealed
                self._write_control()
            count = len(messages)
            if count and not self._closed:
                owner.link_messages(self, messages)
            self._has_large = len(data) >= _LARGE * count
            if core.missed:
                missed, core.missed = core.missed, 0
                owner.link_missed(missed)
            if core.failure is not None:
                raise core.failure
            if owner.link_capacity() <= 0:
                self.pause_reading()
            if not core.holds_messages or self._paused or self._closed:
                return
            data = b""

    def _follow_handshake(self) -> None:
        while not self._closed and (event := self._core.next_event()) is not None:
            if isinstance(event, HandshakeDone):
                self._ready = True
                self._write_control()
                self._arm_timer()
                self._owner.link_ready(self, _located(event.properties, self.address))
            else:
                ask(self._settings, event.request, self.address, self._spawn, self._authenticated)

    @_reads
    def _authenticated(self, reply: AuthenticationReply) -> None:
        if self._closed:
            return
        self._core.authenticate(reply, self._loop.time())
        self._follow_handshake()
        if not self._closed:
            self._feed(b"")

    def pause_reading(self) -> None:
        """Stop reading and let the kernel buffer incoming data."""
        if not self._paused and not self._closed:
            self._paused = True
            self._watcher.remove_reader(self._sock.fileno())

    def resume_reading(self) -> None:
        """Deliver the messages buffered in the decoder, then resume reading."""
        if self._paused and not self._closed:
            self._continue_reading()

    @_reads
    def _continue_reading(self) -> None:
        self._paused = False
        self._watcher.add_reader(self._sock.fileno(), self.read)
        if self._core.holds_messages:
            self._feed(b"")

    # -- writing ------------------------------------------------------------------------------------------

    @property
    def in_flight(self) -> int:
        """Messages dequeued from the outbox that the kernel has not fully accepted."""
        return len(self._batch)

    def transmit(self, outbox: deque[Message]) -> None:
        """Encode and write batches until `outbox` is empty or the kernel accepts no more."""
        waiting = 0
        try:
            while outbox and not self._unsent and not self._closed:
                waiting = len(outbox)
                if waiting <= self._batch_limit:
                    batch = [*outbox]
                    outbox.clear()
                else:
                    batch = [*map(deque.popleft, repeat(outbox, self._batch_limit))]
                if self.memory is not None and not (batch := self._placed(self.memory, batch, outbox)):
                    return
                buffers = self._core.encode(batch)
                self._batch, self._written = batch, 0
                self._write(buffers)
                if waiting > 1 or self._unsent:  # After blocking, the next batch comes from a long queue.
                    self._adapt_batches(len(batch), sum(map(len, buffers)) or 1)
        except BaseException as error:
            self._batch = [b""] * (waiting - len(outbox))  # dequeued messages count as lost
            self.fail_soon(error)

    def _adapt_batches(self, count: int, size: int) -> None:
        """Size the next batch from the message count and byte count of the last one."""
        max_bytes = _SEALED_BATCH_BYTES if self._core.seals_stream else _BATCH_BYTES
        self._batch_limit = max(1, min(_BATCH_MESSAGES, self._batch_limit * 8, max_bytes * count // size))

    def _placed(self, memory: MemoryWriter, batch: list[Message], outbox: deque[Message]) -> list[Message]:
        """Put large frames into shared memory. If it is full, the rest is requeued in the outbox."""
        placed = memory.place(batch) if not self._wants_memory else []
        if len(placed) < len(batch):
            outbox.extendleft(reversed(batch[len(placed) :]))
            if not self._wants_memory:
                self._wants_memory = True
                self._loop.call_later(_SHARED_MEMORY_RETRY, self._retry_shared_memory)
        return placed

    def _retry_shared_memory(self) -> None:
        self._wants_memory = False
        if not self._closed and not self._unsent:
            self._owner.link_drained(self)

    @_writes
    def send_subscription(self, topic: bytes, *, subscribe: bool) -> None:
        """Send SUBSCRIBE or CANCEL, after all data written before."""
        self._write(self._core.encode_subscription(topic, subscribe=subscribe))

    @_writes
    def send_missed(self, count: int) -> None:
        """Tell the peer how many messages it missed because it was too slow."""
        if buffers := self._core.encode_missed(count):
            self._write(buffers)

    def _write_control(self) -> None:
        out = self._core.data_to_send()
        if not out:
            return
        self._write(out)
        self._arm_timer()
        if self._unsent:
            self._control += sum(map(len, out))
            if self._control > _CONTROL_BACKLOG:
                self._fail(ProtocolError("the peer sends requests but does not read the answers"))

    def _write(self, buffers: Buffers) -> None:
        if self._unsent:
            self._unsent.extend(bytes(one) if type(one) is memoryview else one for one in buffers)
            return
        if len(buffers) == 1:  # by far the most common case
            data = buffers[0]
            try:
                count = self._sock.send(data)
            except (BlockingIOError, InterruptedError):
                count = 0
            except OSError as error:
                self._unsent.append(data)  # so that nothing more is taken from the outbox
                self._loop.call_soon(self._broken, error)
                return
            self.sent += count
            if count == len(data):
                self._batch = []
                return
            self._written += count
            # Copied if it is in the shared buffer, which the next flush overwrites.
            rest = memoryview(data)[count:]
            self._unsent.append(bytes(rest) if type(data) is memoryview else rest)
        else:
            self._unsent.extend(buffers)
            if self._send_unsent():
                return
        self._watcher.add_writer(self._sock.fileno(), self._on_writable)

    def _send_unsent(self) -> bool:
        """Pass queued buffers to the kernel; return whether it has accepted all of them."""
        unsent = self._unsent
        while unsent:
            try:
                if len(unsent) == 1:
                    count = self._sock.send(unsent[0])
                else:
                    count = send_buffers(self._sock, [unsent[at] for at in range(min(len(unsent), _IOV_MAX))])
            except (BlockingIOError, InterruptedError):
                return False
            except OSError as error:
                self._loop.call_soon(self._broken, error)
                return False
            self.sent += count
            self._written += count
            while unsent and count >= len(unsent[0]):
                count -= len(unsent.popleft())
            if count:
                unsent[0] = memoryview(unsent[0])[count:]
        self._batch = []
        self._control = 0
        return True

    @_reads
    def _on_writable(self) -> None:
        if self._send_unsent() and not self._closed:
            self._watcher.remove_writer(self._sock.fileno())
            if self._ready:
                self._owner.link_drained(self)

    def reclaim_unsent(self) -> list[Message]:
        """Return the messages of the last batch that are entirely unwritten."""
        batch, self._batch = self._batch, []
        if self._core.seals_stream:
            return []
        at = 0
        for index, message in enumerate(batch):
            if at >= self._written:
                return batch[index:]
            at += wire_size(message) + self._core.overhead(message)
        return []

    # -- time and end -------------------------------------------------------------------------------------

    def _arm_timer(self) -> None:
        at = self._core.next_timeout()
        if self._timer is not None:
            if self._due == at:
                return
            self._timer.cancel()
            self._timer = None
        if at is not None and not self._closed:
            self._timer, self._due = self._loop.call_at(at, self._on_timer), at

    @_reads
    def _on_timer(self) -> None:
        self._timer = None
        if self._closed:
            return
        if self._paused:
            self._core.reset_idle_timer(self._loop.time())
        self._core.handle_timeout(self._loop.time())
        self._write_control()
        self._arm_timer()

    def fail_soon(self, error: BaseException) -> None:
        """Stop sending, and close once control returns from the owner. Re-raise anything that is not an `Exception`."""
        if not self._closed:
            self._written = sys.maxsize  # no message is requeued
            self._unsent = deque([b""])  # so that nothing more is taken from the outbox
            self._watcher.remove_writer(self._sock.fileno())
        self._loop.call_soon(self._fail, error)
        if not isinstance(error, Exception):
            raise error

    def _fail(self, error: BaseException) -> None:
        """Close. If the peer violated the protocol, or is refused, send the mechanism's last commands first."""
        if not isinstance(error, CoveyError):
            note("a connection, which is closed", error)
            self._lost(CoveyError(f"an unexpected error at this end: {type(error).__name__}"))
            return
        if self._closed:
            return
        self._core.state = ConnectionState.CLOSED
        for buffer in self._core.data_to_send() if not self._unsent else ():
            try:
                self._sock.send(buffer)
            except OSError:
                break
        self._lost(error)

    def _broken(self, error: OSError) -> None:
        """Read what the peer sent before writing failed, then close."""
        for _ in range(_LAST_READS):
            if self._closed or self._paused:
                break
            self.read()
        self._lost(error)

    def _lost(self, error: Exception | None) -> None:
        if self._closed:
            return
        self.close()
        if error is not None:
            # Stack frames of a handshake hold passwords and keys.
            error.__traceback__ = error.__context__ = None
        try:
            self._owner.link_closed(self, error)
        except Exception as failure:
            note("the end of a connection", failure)
            self._owner.link_closed(self, error)  # otherwise the socket would never reconnect

    async def finish(self) -> None:
        """Close once the remote host has acknowledged all data, discarding anything received in the meantime.

        If a connection is closed while data arrives, the kernel resets it and drops the data that it has not sent yet.

        Cancel: closes immediately.
        """
        try:
            if not self._closed and unacknowledged(self._sock):
                await self._wait_acknowledged()
        finally:
            self.close()

    async def _wait_acknowledged(self) -> None:
        self.pause_reading()
        if self._timer is not None:
            self._timer.cancel()
        try:
            self._sock.shutdown(socket.SHUT_WR)
        except OSError:
            return
        pause, lowest, since = 0.001, sys.maxsize, 0.0
        while not self._closed and (left := unacknowledged(self._sock)):
            now = self._loop.time()
            if left < lowest:
                lowest, since = left, now
            if now - since > _STALL_TIMEOUT or not self._empty_kernel_buffer():
                return
            await asyncio.sleep(pause)
            pause = min(2 * pause, 0.05)

    def close(self) -> None:
        """Close the socket immediately."""
        if self._closed:
            return
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        fileno = self._sock.fileno()
        self._watcher.remove_reader(fileno)
        self._watcher.remove_writer(fileno)
        self._empty_kernel_buffer()
        self._sock.close()

    def _empty_kernel_buffer(self) -> bool:
        """Discard unread data, which would cause a reset on closing; return whether the connection still exists."""
        view = _receive_buffer()
        try:
            for _ in range(_LAST_READS):
                if self._sock.recv_into(view) == 0:
                    return COUNTS_UNACKNOWLEDGED  # the peer may still read; without such a count, we cannot wait for it
        except OSError as error:
            return isinstance(error, (BlockingIOError, InterruptedError))
        return True


def _located(peer: PeerProperties, address: str) -> PeerProperties:
    where = {"Peer-Address": without_port(address).encode()}
    return replace(peer, address=address, metadata={**peer.metadata, **where})


def _make_core(settings: LinkSettings, now: float) -> Connection | RawConnection:
    if settings.raw:
        from .raw import RawConnection

        return RawConnection()
    metadata = dict(settings.connection.metadata)
    return Connection(settings.connection, settings.security.new_mechanism(metadata), now)
