"""Contexts: the state shared by a program's sockets, and the means to terminate them all."""

import errno
import itertools
import os
import threading
from typing import ClassVar, Protocol

from zmq.constants import ContextOption
from zmq.error import ContextTerminated, ZMQError

_numbers = itertools.count(0x1000)
_SOCKET_LIMIT = 65_535
_READ_ONLY = (ContextOption.SOCKET_LIMIT, ContextOption.MSG_T_SIZE)
_IPV6 = 42
_BLOCKY = 70
"""Socket options that libzmq also has for contexts."""


class ContextSocket(Protocol):
    """The interface through which a context sees its sockets."""

    def interrupt_for_termination(self) -> None:
        """Interrupt all blocked calls, because the context is terminating."""

    def local(self, endpoint: str) -> str:
        """Translate an endpoint from the program into the one that covey uses."""


class ContextState:
    """The state of a context, shared by all `Context` objects that shadow it.

    Attributes:
        number: identifies the context, as an address does in C.
        is_terminating: whether `term` was called.
        is_terminated: whether `term` has returned.
        sockets: the sockets that are open or still have messages to send.
        bound: the sockets that are bound to `inproc://` endpoints of this context.
    """

    all: ClassVar[dict[int, ContextState]] = {}

    def __init__(self, io_threads: int) -> None:
        self.number = next(_numbers)
        self.process = os.getpid()
        self.options = {
            ContextOption.IO_THREADS: io_threads,
            ContextOption.MAX_SOCKETS: 1023,
            ContextOption.SOCKET_LIMIT: _SOCKET_LIMIT,
            ContextOption.MAX_MSGSZ: 2**31 - 1,
            ContextOption.MSG_T_SIZE: 64,
            _IPV6: 0,
            _BLOCKY: 1,
        }
        self.is_terminating = False
        self.is_terminated = False
        self.sockets: set[ContextSocket] = set()
        self.bound: dict[str, ContextSocket] = {}
        self._changed = threading.Condition()
        self.all[self.number] = self

    def socket_defaults(self) -> dict[str, int]:
        """Return the options of covey's sockets that follow from those of the context."""
        defaults: dict[str, int] = {"ipv6": bool(self.options[_IPV6])}
        if not self.options[_BLOCKY]:
            defaults["linger"] = 0
        return defaults

    def add(self, socket: ContextSocket) -> None:
        """Add a socket.

        Raises:
            ZMQError: the context has too many sockets.
        """
        if self.is_terminating:
            raise ContextTerminated
        if len(self.sockets) >= self.options[ContextOption.MAX_SOCKETS]:
            raise ZMQError(errno.EMFILE)
        self.sockets.add(socket)

    def remove(self, socket: ContextSocket) -> None:
        """Remove a socket that is closed and has sent its messages."""
        with self._changed:
            self.sockets.discard(socket)
            self._changed.notify_all()

    def terminate(self) -> None:
        """Interrupt all blocked calls, and wait until all sockets are closed."""
        self.is_terminating = True
        for socket in [*self.sockets]:
            socket.interrupt_for_termination()
        with self._changed:
            while self.sockets:
                self._changed.wait()
        self.is_terminated = True
        self.all.pop(self.number, None)


class Context:
    """The base class of pyzmq's `Context`."""

    closed: bool = True
    context_state: ContextState | None = None
    _shadow: bool = False

    def __init__(self, io_threads: int = 1, shadow: int = 0) -> None:
        if io_threads < 0:
            raise ZMQError(errno.EINVAL)
        if shadow and shadow not in ContextState.all:
            raise ZMQError(errno.EFAULT)
        self._shadow = bool(shadow)
        self.context_state = ContextState.all[shadow] if shadow else ContextState(io_threads)
        self.closed = False

    @property
    def underlying(self) -> int:
        """The context's handle, for `Context.shadow`."""
        return self.context_state.number if self.context_state is not None else 0

    def term(self) -> None:
        """Interrupt all sockets, wait until they are closed, and close the context."""
        if self.context_state is not None and not self.closed and self.context_state.process == os.getpid():
            self.context_state.terminate()
        self.closed = True

    def set(self, option: int, optval: int) -> None:
        """Set an option."""
        context_state = self._open()
        if not isinstance(optval, int):
            raise TypeError(f"expected int, got: {optval!r}")
        if option not in context_state.options or option in _READ_ONLY or optval < 0:
            raise ZMQError(errno.EINVAL)
        context_state.options[option] = optval

    def get(self, option: int) -> int:
        """Return an option."""
        context_state = self._open()
        if option not in context_state.options:
            raise ZMQError(errno.EINVAL)
        return context_state.options[option]

    def _open(self) -> ContextState:
        if self.closed or self.context_state is None:
            raise RuntimeError("Context has been destroyed")
        return self.context_state
