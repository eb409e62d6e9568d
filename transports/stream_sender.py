"""The sending half of a `StreamLink`: batches messages, and buffers what the kernel does not accept.

::

    outbox ──► transmit ──► core.encode ──► _write ──► the kernel        if it is full: _unsent, until _on_writable

The protocol's own traffic, such as the handshake or a PONG, goes through `_write_control`.
"""

import asyncio
import socket
import sys
from abc import abstractmethod
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from itertools import accumulate, islice, repeat, takewhile
from typing import TYPE_CHECKING, Any, cast

from covey.errors import ProtocolError
from covey.system.readers import socket_watcher
from covey.system.sockets import (
    COUNTS_UNACKNOWLEDGED,
    is_retransmitting,
    is_unacknowledged,
    largest_send_buffer,
    limit_unsent,
    send_buffer_size,
    send_buffers,
    set_user_timeout,
    unacknowledged,
    unanswered_for,
)

from .link import message_size
from .zmtp.connection import Connection
from .zmtp.frames import Message, wire_size
from .zmtp.sealed import Buffers

if TYPE_CHECKING:
    from .raw import RawConnection
    from .shared_memory import MemoryWriter


_BATCH_BYTES = 256 * 1024  # approximate number of bytes encoded at a time
_SEALED_BATCH_BYTES = 512 * 1024  # likewise when sealed: each flush ends with a partial record
_BATCH_MESSAGES = 2048
_FIRST_BATCH = 64
_MAX_SEND_BUFFER = 4 << 20
_IOV_MAX = 512
_SHARED_MEMORY_RETRY = 0.0005
"""Polling interval in seconds while the shared memory is full."""
_CONTROL_BACKLOG = 64 * 1024  # bytes of PONGs that a peer may leave unread before the connection is closed


def closes_on_error[Method: Callable[..., None]](method: Method) -> Method:
    """Close the connection if a method raises: the rest of the received data could no longer be decoded in order."""

    @wraps(method)
    def guarded(self: StreamSender, *args: Any, **kwargs: Any) -> None:
        try:
            method(self, *args, **kwargs)
        except BaseException as error:
            self._fail(error)
            if not isinstance(error, Exception):  # Ctrl-C, if the loop runs in the waiting thread
                raise

    return cast("Method", guarded)


def closes_soon_on_error[Method: Callable[..., None]](method: Method) -> Method:
    """Close the connection soon if a method raises: partially sealed or sent data cannot be retried."""

    @wraps(method)
    def guarded(self: StreamSender, *args: Any, **kwargs: Any) -> None:
        try:
            method(self, *args, **kwargs)
        except BaseException as error:
            self.fail_soon(error)

    return cast("Method", guarded)


class StreamSender:
    """Writes to a connected, non-blocking socket.

    `StreamLink` inherits from this class because delegation would add a call to every message.

    Attributes:
        sent: the number of bytes that the kernel has accepted.
        max_batch_bytes: approximate limit on the size of one write; see `reserve_send_buffer`.
        memory: shared memory for large frames, if both ends have it.
    """

    __slots__ = (
        "_awaits_memory",
        "_batch",
        "_batch_limit",
        "_closed",
        "_control",
        "_core",
        "_loop",
        "_sock",
        "_unsent",
        "_watcher",
        "_written",
        "max_batch_bytes",
        "memory",
        "sent",
    )

    def __init__(self, sock: socket.socket, core: Connection | RawConnection) -> None:
        self._sock = sock
        self._core = core
        self._loop = asyncio.get_running_loop()
        self._watcher = socket_watcher(self._loop)
        self._closed = False
        self._unsent: deque[bytes | bytearray | memoryview] = deque()
        self._control = 0  # how many of those bytes are protocol traffic
        self._batch: list[Message] = []  # messages whose bytes are in _unsent
        self._batch_limit = _FIRST_BATCH
        self.max_batch_bytes = sys.maxsize
        self._written = 0  # bytes of that batch that the kernel has accepted
        self._awaits_memory = False
        self.sent = 0
        self.memory: MemoryWriter | None = None

    @abstractmethod
    def _notify_drained(self) -> None:
        """Tell the owner that it may send again."""

    @abstractmethod
    def _arm_timer(self) -> None:
        """Schedule the core's next timeout."""

    @abstractmethod
    def _on_write_error(self, error: OSError) -> None:
        """Close the connection after the kernel has refused a write."""

    @abstractmethod
    def _fail(self, error: BaseException) -> None:
        """Close the connection after any other error."""

    @property
    def reports_silence(self) -> bool:
        """Whether the system can tell that the remote host has stopped acknowledging our data."""
        return unanswered_for(self._sock) is not None

    @property
    def is_unacknowledged(self) -> bool:
        """Whether the remote host has stopped acknowledging our data."""
        return is_unacknowledged(self._sock)

    @property
    def unanswered_for(self) -> float:
        """Seconds since the last acknowledgement if one is outstanding; 0 otherwise, or if unknown."""
        return unanswered_for(self._sock) or 0.0

    def set_user_timeout(self, milliseconds: int) -> None:
        """Change `tcp_maxrt` for this connection."""
        with suppress(OSError):  # It has just been closed.
            set_user_timeout(self._sock, milliseconds)

    @property
    def is_retransmitting(self) -> bool:
        """Whether the kernel has had to retransmit data and the remote host is still silent."""
        return is_retransmitting(self._sock)

    @property
    def unacknowledged(self) -> int:
        """Bytes in the kernel that the remote host has not acknowledged; 0 if the system does not count them."""
        return unacknowledged(self._sock) if COUNTS_UNACKNOWLEDGED and not self._closed else 0

    @property
    def messages_in_flight(self) -> list[Message]:
        """The messages that `in_flight` counts."""
        return self._batch

    def reserve_send_buffer(self) -> None:
        """Keep part of the kernel's buffer free, so that the last frames fit even if the peer has stopped reading.

        Call this again from time to time, because the kernel enlarges the buffer of a busy connection.
        """
        with suppress(OSError):
            size = max(send_buffer_size(self._sock), largest_send_buffer(_MAX_SEND_BUFFER))
            self.max_batch_bytes = size // 4  # A partially sent batch must be completed first.
            limit_unsent(self._sock, size // 2)

    def widen_send_buffer(self) -> None:
        """Let the kernel take more at once, for a program that seldom runs its event loop.

        The kernel sizes the buffer for a writer that refills it promptly. A fixed size ends that tuning, so it is set
        only if the system grants as much as tuning could reach.
        """
        with suppress(OSError):
            if largest_send_buffer(_MAX_SEND_BUFFER) >= max(_MAX_SEND_BUFFER, send_buffer_size(self._sock)):
                self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _MAX_SEND_BUFFER)

    def release_send_buffer(self) -> None:
        """Let the kernel accept as much as the system allows, so that the last frames get out before closing."""
        with suppress(OSError):
            # An automatically tuned buffer may already be larger than any that can be requested.
            if largest_send_buffer(_MAX_SEND_BUFFER) > send_buffer_size(self._sock):
                self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _MAX_SEND_BUFFER)
            limit_unsent(self._sock, 0)
        if self._unsent and not self._closed:
            self._on_writable()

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
                limit = self._batch_limit
                if waiting > 1 and self.memory is None and self.max_batch_bytes < sys.maxsize:
                    # Any of the messages may be larger than the last ones.
                    ends = accumulate(map(message_size, islice(outbox, limit)))
                    limit = len([*takewhile(self.max_batch_bytes.__ge__, ends)]) or 1
                if waiting <= limit:
                    batch = [*outbox]
                    outbox.clear()
                else:
                    batch = [*map(deque.popleft, repeat(outbox, limit))]
                if self.memory is not None:
                    batch = self._move_to_shared_memory(self.memory, batch, outbox)
                    if not batch:
                        return
                buffers = self._core.encode(batch)
                self._batch = batch
                self._written = 0
                self._write(buffers)
                if waiting > 1 or self._unsent:  # After blocking, the next batch comes from a long queue.
                    self._adapt_batches(len(batch), sum(map(len, buffers)) or 1)
        except BaseException as error:
            self._batch = [b""] * (waiting - len(outbox))  # Dequeued messages count as lost.
            self.fail_soon(error)

    def send_encoded(self, data: bytes, message: Message) -> None:
        """Send a message whose frames are already encoded; `is_plain` must be true."""
        self._batch = [message]
        self._written = 0
        try:
            self._write([data])
        except BaseException as error:
            self.fail_soon(error)

    def _adapt_batches(self, count: int, size: int) -> None:
        """Size the next batch from the message count and byte count of the last one."""
        preferred = _SEALED_BATCH_BYTES if self._core.seals_stream else _BATCH_BYTES
        max_bytes = min(self.max_batch_bytes, preferred)
        self._batch_limit = max(1, min(_BATCH_MESSAGES, self._batch_limit * 8, max_bytes * count // size))

    def _move_to_shared_memory(
        self, memory: MemoryWriter, batch: list[Message], outbox: deque[Message]
    ) -> list[Message]:
        """Put large frames into shared memory. If it is full, the rest is requeued in the outbox."""
        placed = memory.place(batch) if not self._awaits_memory else []
        if len(placed) < len(batch):
            outbox.extendleft(reversed(batch[len(placed) :]))
            if not self._awaits_memory:
                self._awaits_memory = True
                self._loop.call_later(_SHARED_MEMORY_RETRY, self._retry_shared_memory)
        return placed

    def _retry_shared_memory(self) -> None:
        self._awaits_memory = False
        if not self._closed and not self._unsent:
            self._notify_drained()

    @closes_soon_on_error
    def send_subscription(self, topic: bytes, *, subscribe: bool) -> None:
        """Send SUBSCRIBE or CANCEL, after all data written before."""
        self._write(self._core.encode_subscription(topic, subscribe=subscribe))

    @closes_soon_on_error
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
                self._fail(ProtocolError("the peer sends commands but does not read the replies"))

    def _discard_commands(self) -> None:
        """Forget the commands that a closed peer has refused. The next message fails too, and ends the connection."""
        self._unsent.clear()
        self._control = 0
        self._watcher.remove_writer(self._sock.fileno())
        self._notify_drained()

    def _write(self, buffers: Buffers) -> None:
        if self._unsent:
            self._unsent.extend(bytes(buffer) if type(buffer) is memoryview else buffer for buffer in buffers)
            return
        if len(buffers) == 1:  # This is by far the most common case.
            data = buffers[0]
            try:
                count = self._sock.send(data)
            except BlockingIOError, InterruptedError:
                count = 0
            except OSError as error:
                self._unsent.append(data)  # Now nothing more is taken from the outbox.
                self._loop.call_soon(self._on_write_error, error)
                return
            self.sent += count
            if count == len(data):
                self._batch = []
                return
            self._written += count
            # Copy the rest if it is in the shared buffer, which the next flush overwrites.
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
            except BlockingIOError, InterruptedError:
                return False
            except OSError as error:
                self._loop.call_soon(self._on_write_error, error)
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

    @closes_on_error
    def _on_writable(self) -> None:
        if self._send_unsent() and not self._closed:
            self._watcher.remove_writer(self._sock.fileno())
            self._notify_drained()

    def reclaim_unsent(self) -> list[Message]:
        """Return the messages of the last batch that are entirely unwritten."""
        batch = self._batch
        self._batch = []
        if self._core.seals_stream:
            return []
        at = 0
        for index, message in enumerate(batch):
            if at >= self._written:
                return batch[index:]
            at += wire_size(message) + self._core.overhead(message)
        return []

    def fail_soon(self, error: BaseException) -> None:
        """Stop sending, and close once control returns from the owner. Re-raise anything that is not an `Exception`."""
        if not self._closed:
            self._written = sys.maxsize  # No message is requeued.
            self._unsent = deque([b""])  # Now nothing more is taken from the outbox.
            self._watcher.remove_writer(self._sock.fileno())
        self._loop.call_soon(self._fail, error)
        if not isinstance(error, Exception):
            raise error
