"""The base class of pyzmq's `Socket`."""

import errno
from typing import Any

import zmq
from zmq.constants import Event
from zmq.error import ZMQError

from .context import Context
from .core import Core
from .errors import translated
from .frame import Frame, memory_of
from .integers import as_c_int
from .library import IPC_PATH_MAX_LEN
from .monitor import Monitor
from .options import get_option, set_option
from .shortcuts import add_shortcuts


class Socket:
    """A new socket, or a shadow of an existing one."""

    context: Context | None = None
    copy_threshold: int = 0
    core: Core
    _closed: bool = True
    _shadow: bool = False

    def __init__(
        self,
        context: Context | None = None,
        socket_type: int = -1,
        shadow: int = 0,
        copy_threshold: int | None = None,
    ) -> None:
        self.copy_threshold = zmq.COPY_THRESHOLD if copy_threshold is None else copy_threshold
        self.context = context
        self._shadow = bool(shadow)
        if shadow:
            if shadow not in Core.all:
                raise ZMQError(errno.ENOTSOCK)
            self.core = Core.all[shadow]
        else:
            if context is None:
                raise TypeError("context must be specified")
            if socket_type < 0:
                raise TypeError("socket_type must be specified")
            if context.context_state is None or context.closed or context.context_state.is_terminated:
                raise ZMQError(errno.EFAULT)
            with translated:
                self.core = Core(context.context_state, int(socket_type))
        self._closed = False
        add_shortcuts(self)

    @property
    def underlying(self) -> int:
        """The socket's handle, for `Socket.shadow`."""
        return self.core.number

    @property
    def closed(self) -> bool:
        """Whether the socket is closed."""
        return self._closed or self.core.is_closed

    def _open(self) -> Core:
        if self._closed or self.core.is_closed:
            raise ZMQError(errno.ENOTSOCK)
        return self.core

    def close(self, linger: int | None = None) -> None:
        """Close the socket; queued messages are still sent for up to `linger` milliseconds."""
        if linger is not None:
            linger = as_c_int(linger)
        if not self._closed:
            self._closed = True
            Monitor.stop(self.core)
            self.core.close_core(linger)

    def set(self, option: int, optval: int | bytes) -> None:
        """Set an option."""
        core = self._open()
        with translated:
            core.send_batches()  # The option must not apply to earlier messages.
            set_option(core, option, optval)

    def get(self, option: int) -> int | bytes:
        """Return an option."""
        with translated:
            return get_option(self._open(), option)  # type: ignore[no-any-return]

    # -- endpoints ----------------------------------------------------------------------------------------

    def bind(self, addr: str | bytes) -> None:
        """Listen on an endpoint."""
        endpoint = _text(addr)
        path = endpoint.removeprefix("ipc://")
        if path != endpoint and len(path.encode()) > IPC_PATH_MAX_LEN:
            reason = f'ipc path "{path}" is longer than {IPC_PATH_MAX_LEN} characters (sizeof(sockaddr_un.sun_path)).'
            raise ZMQError(errno.ENAMETOOLONG, reason)
        with translated:
            self._open().bind(endpoint)

    def connect(self, addr: str | bytes) -> None:
        """Connect to an endpoint."""
        with translated:
            self._open().connect(_text(addr))

    def unbind(self, addr: str | bytes) -> None:
        """Stop listening on an endpoint."""
        with translated:
            self._open().unbind(_text(addr))

    def disconnect(self, addr: str | bytes) -> None:
        """Disconnect from an endpoint."""
        with translated:
            self._open().disconnect(_text(addr))

    def monitor(self, addr: str | bytes | None, events: int = Event.ALL) -> None:
        """Send the socket's events to a PAIR at `addr`, an `inproc://` endpoint; None to stop."""
        core = self._open()
        Monitor.stop(core)
        if addr is not None:
            with translated:
                Monitor(core, _text(addr), events)

    def join(self, group: str) -> None:
        """Raise an error: only DISH sockets join groups, and they are part of libzmq's draft API."""
        raise RuntimeError("libzmq and pyzmq must be built with draft support")

    leave = join

    # -- messages -----------------------------------------------------------------------------------------

    def send(self, data: Any, flags: int = 0, copy: bool = True, track: bool = False) -> Any:
        """Send a frame; with `track`, return a tracker that reports when it was sent."""
        core = self._open()
        if isinstance(data, str):
            raise TypeError("unicode not allowed, use send_string")
        tracker = None
        if isinstance(data, Frame):
            if track and not data.tracker:
                raise ValueError("Not a tracked message")
            tracker = data.tracker
            data = data.bytes
        elif not copy:
            tracker = zmq._FINISHED_TRACKER
        frame = data if type(data) is bytes else bytes(memory_of(data))
        with translated:
            core.send_frame(frame, flags)
            if track and tracker is zmq._FINISHED_TRACKER and len(frame) >= self.copy_threshold:
                tracker = zmq.MessageTracker(core.track())
        return tracker

    def recv(self, flags: int = 0, copy: bool = True, track: bool = False) -> Any:
        """Return the next frame, as bytes or, without `copy`, as a `Frame`."""
        core = self._open()
        with translated:
            data = core.receive_frame(flags)
        if copy:
            return data
        frame = zmq.Frame(data, track=track)
        frame.more = bool(core.unread_frames)
        frame.properties = core.peer
        return frame

    def recv_into(self, buffer: Any, /, *, nbytes: int = 0, flags: int = 0) -> int:
        """Receive a frame into a buffer, truncated to its size; return the full size of the frame."""
        view = memoryview(buffer)
        if not view.contiguous:
            raise BufferError("Can only recv_into contiguous buffers")
        if view.readonly:
            raise BufferError("Cannot recv_into readonly buffer")
        if nbytes < 0:
            raise ValueError(f"{nbytes=} must be non-negative")
        if nbytes > view.nbytes:
            raise ValueError(f"{nbytes=} too big for memoryview of {view.nbytes}B")
        data = Socket.recv(self, flags)
        size = min(nbytes or view.nbytes, len(data))
        view.cast("B")[:size] = data[:size]
        return len(data)


def _text(endpoint: Any) -> str:
    if isinstance(endpoint, bytes):
        endpoint = endpoint.decode()
    if not isinstance(endpoint, str):
        raise TypeError(f"Expected addr to be str, got addr={endpoint!r}")
    return endpoint
