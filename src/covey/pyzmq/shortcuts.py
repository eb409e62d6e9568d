"""Fast versions of `send` and `recv` for the most common cases.

pyzmq's classes search libzmq's options on every attribute access, and pass arguments through several layers. At
millions of messages per second, that is most of the work. So each socket has its own functions with direct access to
its queues. They call pyzmq's methods for all other cases. Subclasses with their own `send` or `recv` do not get them.
"""

from __future__ import annotations

import sys
from asyncio import get_running_loop
from collections.abc import Sequence
from errno import ENOTSOCK
from typing import Any
from weakref import ref

import zmq
from zmq.constants import Flag
from zmq.error import ZMQError

from covey.blocking.socket import LARGE, MAX_BATCH, SMALL
from covey.errors import WouldBlock

from .errors import translated

_SNDMORE = int(Flag.SNDMORE)
_BATCH_LIMIT = MAX_BATCH - 1


def add_shortcuts(sock: Any) -> None:
    """Add fast versions of its class's methods to a socket."""
    kind = type(sock)
    if kind.send is zmq.Socket.send:
        sock.__dict__["send"] = _fast_send(sock)
        if kind.send_multipart is zmq.Socket.send_multipart:
            sock.__dict__["send_multipart"] = _fast_send_multipart(sock)
    asynchronous = sys.modules.get("zmq.asyncio")
    if asynchronous is not None and kind is getattr(asynchronous, "Socket", None):
        sock.__dict__["send"] = _async_send(sock)
        sock.__dict__["recv"] = _async_recv(sock)
    if kind.recv is zmq.Socket.recv:
        sock.__dict__["recv"] = _fast_recv(sock)
        if kind.recv_multipart is zmq.Socket.recv_multipart:
            sock.__dict__["recv_multipart"] = _fast_recv_multipart(sock)


def _dereference(owner: ref[Any]) -> Any:
    sock = owner()
    if sock is None:
        raise ZMQError(ENOTSOCK, "the socket was closed, because it is no longer referenced")
    return sock


def _fast_send(sock: Any) -> Any:
    core = sock.core
    batch = sock.core.batch
    fallback = type(sock).send
    owner = ref(sock)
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
        is_single_frame = type(data) is bytes and not flags and not core.parts
        if is_single_frame and core.is_streaming:
            if len(data) < SMALL and len(batch) < _BATCH_LIMIT:
                append(data)
                if not core.is_streaming:
                    core.begin_stream()
                return None
            if len(data) <= LARGE:
                with translated:
                    return core.put(data, core.send_timeout_seconds)
        if core.is_lockstep and is_single_frame and core.exchange_send(data):
            return None
        return fallback(_dereference(owner), data, flags, copy, track, routing_id, group)

    return send


def _fast_recv(sock: Any) -> Any:
    received = sock.core.received
    unread_frames = sock.core.unread_frames
    fallback = type(sock).recv
    owner = ref(sock)
    core = sock.core
    is_lockstep = sock.core.is_lockstep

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
        return fallback(_dereference(owner), flags, copy, track)

    return recv


def _fast_send_multipart(sock: Any) -> Any:
    core = sock.core
    fallback = type(sock).send_multipart
    owner = ref(sock)

    def send_multipart(
        msg_parts: Sequence[Any], flags: int = 0, copy: bool = True, track: bool = False, **kwargs: Any
    ) -> Any:
        """Send a message; see pyzmq's documentation."""
        frames = list(msg_parts)
        has_options = not copy or track or kwargs
        is_partial = flags & _SNDMORE or core.parts
        is_unusual = has_options or is_partial or core.is_closed
        if is_unusual or {*map(type, frames)} != {bytes}:
            return fallback(_dereference(owner), frames, flags, copy, track, **kwargs)
        with translated:
            core.send_frames(frames, flags)
        return None

    return send_multipart


def _fast_recv_multipart(sock: Any) -> Any:
    core = sock.core
    fallback = type(sock).recv_multipart
    owner = ref(sock)

    def recv_multipart(flags: int = 0, copy: bool = True, track: bool = False) -> Any:
        """Receive a message; see pyzmq's documentation."""
        if not copy or core.unread_frames or core.is_closed:
            return fallback(_dereference(owner), flags, copy, track)
        with translated:
            return core.receive_frames(flags)

    return recv_multipart


def _async_send(sock: Any) -> Any:
    core = sock.core
    batch = sock.core.batch
    fallback = type(sock).send
    owner = ref(sock)

    def send(data: Any, flags: int = 0, copy: bool = True, track: bool = False, **kwargs: Any) -> Any:
        """Send a frame; see pyzmq's documentation."""
        is_single_frame = type(data) is bytes and not flags and not core.parts
        if core.is_lockstep and is_single_frame and core.exchange_send(data):
            sent = get_running_loop().create_future()
            sent.set_result(None)
            return sent
        is_simple = is_single_frame and copy and not kwargs
        fits_batch = is_simple and core.can_batch and len(data) < SMALL
        # A message must not overtake those that wait in pyzmq's own queue.
        if fits_batch and core.socket.can_send and not _dereference(owner)._send_futures:
            loop = get_running_loop()
            if not batch:
                loop.call_soon(core.send_batch)
            sent = loop.create_future()
            sent.set_result(None)
            if len(batch) < _BATCH_LIMIT:
                batch.append(data)
                if not core.is_streaming:
                    core.begin_stream()
                return sent
            try:
                core.put(data, 0)
                return sent
            except WouldBlock:
                pass  # pyzmq's method waits for room.
        return fallback(_dereference(owner), data, flags, copy, track, **kwargs)

    return send


def _async_recv(sock: Any) -> Any:
    received = sock.core.received
    unread_frames = sock.core.unread_frames
    fallback = type(sock).recv
    owner = ref(sock)

    def recv(flags: int = 0, copy: bool = True, track: bool = False) -> Any:
        """Receive a frame; see pyzmq's documentation."""
        has_single_frame = len(received) > 0 and not unread_frames and type(received[0]) is bytes
        # Calls that already wait in pyzmq's own queue come first.
        if has_single_frame and copy and not _dereference(owner)._recv_futures:
            message = get_running_loop().create_future()
            message.set_result(received.popleft())
            return message
        return fallback(_dereference(owner), flags, copy, track)

    return recv
