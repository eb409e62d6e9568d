"""Fast versions of `send` and `recv` for the most common cases.

pyzmq's classes search libzmq's options on every attribute access, and pass arguments through several layers. At
millions of messages per second, that is most of the work. So each socket has its own functions with direct access to
its queues. They call pyzmq's methods for all other cases. Subclasses with their own `send` or `recv` do not get them.
"""

import sys
from asyncio import Future, get_running_loop
from collections import deque
from collections.abc import Callable, Sequence
from errno import ENOTSOCK
from typing import Any
from weakref import ref

import zmq
from zmq.constants import Flag
from zmq.error import ZMQError

from covey.errors import CoveyError

from .core import Core
from .errors import translated

_SNDMORE = int(Flag.SNDMORE)
_DONTWAIT = int(Flag.DONTWAIT)
_Owner = Callable[[], Any]


def add_shortcuts(sock: Any) -> None:
    """Add fast versions of its class's methods to a socket."""
    kind = type(sock)
    is_async = kind is getattr(sys.modules.get("zmq.asyncio"), "Socket", None)
    owner = _reference(sock, kind if is_async else zmq.Socket)
    if kind.send is zmq.Socket.send:
        sock.__dict__["send"] = _fast_send(sock, owner)
        if kind.send_multipart is zmq.Socket.send_multipart:
            sock.__dict__["send_multipart"] = _fast_send_multipart(sock, owner)
    if is_async:
        sock.__dict__.update(_async_senders(sock, owner))
        sock.__dict__.update(_async_receivers(sock, owner))
    if kind.recv is zmq.Socket.recv:
        sock.__dict__["recv"] = _fast_recv(sock, owner)
        if kind.recv_multipart is zmq.Socket.recv_multipart:
            sock.__dict__["recv_multipart"] = _fast_recv_multipart(sock, owner)


def _reference(sock: Any, shadow_class: Any) -> _Owner:
    """Return a function that returns the socket, but does not keep it from being closed by its last reference.

    A temporary shadow, as in `Socket.shadow(other).recv()`, is gone before its function runs, so a new one replaces it.
    """
    core: Core = sock.core
    original = ref(sock)
    replacement = None

    def owner() -> Any:
        nonlocal replacement
        if (sock := original()) is not None:
            return sock
        if core.is_closed:
            raise ZMQError(ENOTSOCK, "the socket was closed, because it is no longer referenced")
        if replacement is None:
            replacement = shadow_class.shadow(core.number)
        return replacement

    return owner


def _fast_send(sock: Any, owner: _Owner) -> Any:
    core: Core = sock.core
    batch = core.batch
    fallback = type(sock).send
    append = batch.append

    def send(
        data: Any,
        flags: int = 0,
        copy: bool = True,
        track: bool = False,
        routing_id: int | None = None,
        group: str | None = None,
    ) -> Any:
        """Send a frame; see pyzmq's documentation."""
        if type(data) is bytes and not (flags or track or core.parts):
            if len(batch) < batch.limit and len(data) < batch.small:
                append(data)
                if not batch.limit:
                    batch.send()
                return None
            if core.is_lockstep and core.exchange_send(data):
                return None
        has_options = not copy or track or routing_id is not None or group is not None
        if type(data) is not bytes or has_options or core.is_closed:
            return fallback(owner(), data, flags, copy, track, routing_id, group)
        with translated:
            core.send_frame(data, int(flags))
        return None

    return send


def _fast_recv(sock: Any, owner: _Owner) -> Any:
    core: Core = sock.core
    received: deque[Any] = core.received
    unread_frames = core.unread_frames
    fallback = type(sock).recv
    is_lockstep = core.is_lockstep

    def recv(flags: int = 0, copy: bool = True, track: bool = False) -> Any:
        """Receive a frame; see pyzmq's documentation."""
        if is_lockstep and not received and not unread_frames:
            waits_forever = not flags and core.receive_timeout < 0
            if copy and waits_forever and not core.is_closed:
                body = core.exchange_receive()
                if body is not None:
                    return body
        if received and copy and not unread_frames:
            try:
                message = received.popleft()
            except IndexError:  # Another thread took the message.
                return recv(flags, copy, track)
            if type(message) is bytes:
                return message
            unread_frames.extend(message[1:])
            return message[0]
        return fallback(owner(), flags, copy, track)

    return recv


def _fast_send_multipart(sock: Any, owner: _Owner) -> Any:
    core: Core = sock.core
    batch = core.batch
    fallback = type(sock).send_multipart

    def send_multipart(
        msg_parts: Sequence[Any], flags: int = 0, copy: bool = True, track: bool = False, **kwargs: Any
    ) -> Any:
        """Send a message; see pyzmq's documentation."""
        frames = msg_parts if type(msg_parts) is list else list(msg_parts)
        has_options = not copy or track or kwargs
        is_partial = int(flags) & _SNDMORE or core.parts
        if has_options or is_partial or core.is_closed:
            return fallback(owner(), frames, flags, copy, track, **kwargs)
        if batch.limit and batch.add(frames):
            return None
        if {*map(type, frames)} != {bytes}:
            return fallback(owner(), frames, flags, copy, track)
        with translated:
            core.send_frames(frames, int(flags))
        return None

    return send_multipart


def _fast_recv_multipart(sock: Any, owner: _Owner) -> Any:
    core: Core = sock.core
    received = core.received
    fallback = type(sock).recv_multipart

    def recv_multipart(flags: int = 0, copy: bool = True, track: bool = False) -> Any:
        """Receive a message; see pyzmq's documentation."""
        if not copy or core.unread_frames or core.is_closed:
            return fallback(owner(), flags, copy, track)
        if received:
            try:
                message = received.popleft()
            except IndexError:  # Another thread took the message.
                return recv_multipart(flags, copy, track)
            return [message] if type(message) is bytes else message
        with translated:
            return core.receive_frames(int(flags))

    return recv_multipart


def _finished(result: Any) -> Future[Any]:
    future: Future[Any] = Future()
    future.set_result(result)
    return future


def _async_senders(sock: Any, owner: _Owner) -> dict[str, Any]:
    core: Core = sock.core
    batch = core.batch
    kind = type(sock)

    def try_send(frames: list[Any], flags: int) -> bool:
        """Send a message if that needs no wait and causes no error. pyzmq's methods handle those cases."""
        sock = owner()
        # A message must not overtake those that wait in pyzmq's own queue.
        if sock._send_futures or int(flags) & _SNDMORE or core.parts:
            return False
        if batch and batch.add(frames):
            return True
        wakes_receiver = core.is_lockstep and sock._recv_futures
        if wakes_receiver or {*map(type, frames)} != {bytes}:
            return False
        try:
            loop = get_running_loop()
            core.send_frames(frames, _DONTWAIT, is_async=True)
        except CoveyError, ZMQError, RuntimeError:
            return False
        if batch:
            loop.call_soon(core.send_batches)
        return True

    def send(data: Any, flags: int = 0, copy: bool = True, track: bool = False, **kwargs: Any) -> Any:
        """Send a frame; see pyzmq's documentation."""
        has_options = not copy or track or kwargs
        if not has_options and try_send([data], flags):
            return _finished(None)
        return kind.send(owner(), data, flags, copy, track, **kwargs)

    def send_multipart(
        msg_parts: Any, flags: int = 0, copy: bool = True, track: bool = False, **kwargs: Any
    ) -> Any:
        """Send a message; see pyzmq's documentation."""
        has_options = not copy or track or kwargs
        if not has_options and type(msg_parts) in (list, tuple) and try_send(msg_parts, flags):
            return _finished(None)
        return kind.send_multipart(owner(), msg_parts, flags, copy, track, **kwargs)

    return {"send": send, "send_multipart": send_multipart}


def _async_receivers(sock: Any, owner: _Owner) -> dict[str, Any]:
    core: Core = sock.core
    kind = type(sock)

    def is_read_ahead() -> bool:
        """Return whether the next message is at hand. Calls that already wait in pyzmq's own queue come first."""
        return bool(core.received or core.entries) and not owner()._recv_futures

    def recv(flags: int = 0, copy: bool = True, track: bool = False) -> Any:
        """Receive a frame; see pyzmq's documentation."""
        if copy and is_read_ahead():
            return _finished(owner()._shadow_sock.recv(_DONTWAIT))
        return kind.recv(owner(), flags, copy, track)

    def recv_multipart(flags: int = 0, copy: bool = True, track: bool = False) -> Any:
        """Receive a message; see pyzmq's documentation."""
        if copy and is_read_ahead():
            return _finished(owner()._shadow_sock.recv_multipart(_DONTWAIT))
        return kind.recv_multipart(owner(), flags, copy, track)

    return {"recv": recv, "recv_multipart": recv_multipart}
