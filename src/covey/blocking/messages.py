"""Fast paths for the methods that programs call most often.

Each has the arguments, results and errors of the asynchronous method that it replaces.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from time import monotonic
from typing import Any, TypeVar

from covey.durations import check_duration
from covey.errors import MultipartMessage, SocketClosed, WouldBlock
from covey.marks import FastPath
from covey.messaging.sending import as_payload
from covey.transports.link import Message

from .bursts import MAX_GAP
from .socket import LARGE, MAX_BATCH, SMALL, BlockingSocket

T = TypeVar("T")
_BATCH_LIMIT = MAX_BATCH - 1
"""The message that fills a batch must take the slow path, which flushes it."""


def _make_send() -> Callable[..., None]:
    def send(self: Any, data: Any, *, timeout: float | None = None) -> None:
        fast = self._fast
        may_batch = fast.is_streaming and type(data) is bytes and len(data) < SMALL
        if may_batch and len(fast.batch) < _BATCH_LIMIT:
            fast.batch.append(data)
            if not fast.is_streaming:
                fast.begin_stream()
            return
        if fast.is_lockstep and type(data) is bytes and fast.exchange_send(data):
            return
        data = as_payload(data)
        if fast.is_streaming and len(data) <= LARGE:
            _call_socket(self, lambda: fast.put(data, timeout), timeout)
        else:
            _call_socket(self, lambda: fast.send([data], timeout), timeout)

    return send


def _make_recv() -> Callable[..., bytes]:
    def recv(self: Any, *, timeout: float | None = None) -> bytes:
        fast = self._fast
        if fast.is_lockstep and timeout is None:
            body: bytes | None = fast.exchange_receive()
            if body is not None:
                return body
        try:
            message = self._received.popleft()
        except IndexError:  # There is none, or another thread took it.
            message = None
        if message is None:
            if self._inner.wraps_entries():
                return self._wait("recv", "receives", (), {}, timeout)  # type: ignore[no-any-return]
            message = _next_message(self, timeout)
        if type(message) is bytes:
            return message
        fast.put_back(message)
        raise MultipartMessage(len(message))

    return recv


def _make_recv_multipart() -> Callable[..., list[bytes]]:
    def recv_multipart(self: Any, *, timeout: float | None = None) -> list[bytes]:
        if not self._received and self._inner.wraps_entries():
            return self._wait("recv_multipart", "receives", (), {}, timeout)  # type: ignore[no-any-return]
        message = _next_message(self, timeout)
        return [message] if isinstance(message, bytes) else message

    return recv_multipart


def next_item(self: Any, *, timeout: float | None = None) -> Message:
    """Return the next message like `next(...)`, but wait for at most `timeout` seconds.

    Raises:
        TimeoutError: no message arrived in time.
        StopIteration: the socket was closed.
    """
    message: Message | None
    try:
        message = self._received.popleft()
    except IndexError:
        message = None
    if message is None:
        try:
            message = _next_message(self, timeout)
        except SocketClosed:
            raise StopIteration from None
    return [message] if isinstance(message, bytes) and self._inner.iterates_multipart else message


def _next_message(self: Any, timeout: float | None) -> Message:
    fast: BlockingSocket[Any] = self._fast
    return _call_socket(self, lambda: fast.next_message(timeout), timeout)


def _call_socket(self: Any, function: Callable[[], T], timeout: float | None) -> T:
    """Call a function of the socket, and convert its errors."""
    check_duration("timeout", timeout)
    self._program.check()
    try:
        return function()
    except WouldBlock:
        raise TimeoutError(f"the call took longer than {timeout:g} seconds") from None
    finally:
        self._program.check()


def as_dict(properties: Any) -> Any:
    """Copy a mapping, whose methods may be the application's. Other values are left for the method to refuse."""
    return dict(properties) if isinstance(properties, Mapping) else properties


def _make_publish() -> Callable[..., int]:
    # Programs with only sockets do not import this.
    from covey.mesh.values.codec import Encoding, encode_value
    from covey.mesh.values.models import PLAIN_TYPES

    bytes_kind = Encoding.BYTES.value
    names = {kind.value: kind.name.lower() for kind in Encoding}

    def publish(
        self: Any,
        topic: str,
        data: object,
        keep: bool | int = False,  # noqa: FBT001, FBT002 - as in `Node.publish`
        wait: bool = False,  # noqa: FBT001, FBT002
        encoding: str | None = None,
        properties: Mapping[str, str] | None = None,
        *,
        timeout: float | None = None,
    ) -> int:
        node = self._inner
        program = self._program
        if timeout is not None:
            check_duration("timeout", timeout)
        can_wait = program.bursts.note_call(monotonic())
        is_plain_call = not (wait or encoding or properties)
        if is_plain_call and program.is_usable:
            kind, content = (bytes_kind, data) if type(data) is bytes else encode_value(data)
            keep = int(keep) if keep else 0
            count: int | None = None
            if can_wait and (table := node._table or node._permitted_table(topic)):
                program.waits += 1  # The helper leaves the batch open while this changes.
                count = program.lock.call_in_burst(table.collect, topic, content, kind, keep)
                if table.must_yield:
                    program.run_one_iteration()
            elif len(content) < SMALL:  # After a large message, the loop must run to read the answers.
                with program:
                    if table := node._table or node._permitted_table(topic):
                        count = table.publish(topic, content, kind, keep, is_alone=True)
                program.bursts.continues_until = monotonic() + MAX_GAP
            if count is not None:
                return count
            data = content  # It is not encoded a second time.
            encoding = names[kind]
        elif not encoding and type(data) not in PLAIN_TYPES:
            kind, data = encode_value(data)  # This may call the application, so it happens outside the lock.
            encoding = names[kind]
        if properties is not None:
            properties = as_dict(properties)
        call = partial(node.publish, topic, data, keep, wait, encoding, properties)
        return program.call_quickly(call, timeout, can_wait=can_wait)  # type: ignore[no-any-return]

    return publish


FAST_PATHS: dict[FastPath, Callable[[], Callable[..., Any]]] = {
    "next": lambda: next_item,
    "publish": _make_publish,
    "recv": _make_recv,
    "recv_multipart": _make_recv_multipart,
    "send": _make_send,
}
"""Factories for the fast paths, keyed by the mark of the asynchronous method."""
