"""Keeps a process from running out of file descriptors, and reports it when that happens.

A large mesh needs more than the usual soft limit of 1024. That limit exists for programs that use select(), which
cannot handle higher numbers, and child processes inherit it. So covey raises it only when it is nearly reached, and
then moves its own sockets above 1024, which leaves the remaining low numbers to the application.
"""

import asyncio
import errno
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Final, Protocol

from covey.util.internals import socket_pair, uses_select
from covey.util.logs import get_logger

from .limits import FILE_LIMIT_REMEDY, file_limit, raise_file_limit

if sys.platform != "win32":
    import fcntl  # A later import could fail for lack of a descriptor.


OUT_OF_RESOURCES: Final = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM))
"""Errors of accept() that leave the listening socket readable."""
ACCEPT_PAUSE: Final = 0.5
"""Seconds to stop accepting after such an error, because the event loop would otherwise spin."""

socket_class: Final[ContextVar[type[socket.socket] | None]] = ContextVar("socket_class", default=None)
"""The class of new sockets for a node in a test network (`transports/cuts`); None elsewhere.

A task that opens sockets for a node must set this first. The task may have inherited the context of the program or of
another node, and its connections would then pass through a cut."""

_FD_SETSIZE: Final = 1024
_HIGH_WATER: Final = 0.75
"""The fraction of a limit that covey's sockets may use before covey raises the limit or moves them up. The rest is left
to the program, whose own files would otherwise fail to open."""

_log = get_logger(__name__)
_reported: set[int | None] = set()


class _Closable(Protocol):
    def close(self) -> object: ...


@contextmanager
def closing_on_error(resource: _Closable) -> Iterator[None]:
    """Close a resource if its setup fails or is cancelled."""
    try:
        yield
    except BaseException:
        resource.close()
        raise


def create_socket(family: int, kind: int, protocol: int = 0) -> socket.socket:
    """Return a new socket, raising the open-file limit if necessary."""
    return _make_room(_allocate(lambda: (socket_class.get() or socket.socket)(family, kind, protocol)))


def create_socket_pair() -> tuple[socket.socket, socket.socket]:
    """Return two connected, non-blocking sockets, raising the open-file limit if necessary."""
    one, other = (_make_room(socket.socket(fileno=end.detach())) for end in _allocate(socket_pair))
    one.setblocking(False)
    other.setblocking(False)
    return one, other


def accept_socket(listening: socket.socket) -> tuple[socket.socket, Any]:
    """Return an incoming connection and its address, raising the open-file limit if necessary."""
    sock, address = _allocate(listening.accept)
    return _make_room(sock), address


def _allocate[T](call: Callable[[], T]) -> T:
    """Call a function that allocates a descriptor; on EMFILE, raise the limit and retry."""
    try:
        return call()
    except OSError as error:
        if error.errno != errno.EMFILE or not _raise_limit():
            _report(error)
            raise
    return _allocate(call)


def _make_room(sock: socket.socket) -> socket.socket:
    """Raise the limit, or move the socket above FD_SETSIZE, before the application runs out of descriptors.

    Descriptors are assigned lowest first, so the socket's number tells how many are in use.
    """
    limit = file_limit()
    if limit is not None and sock.fileno() >= _HIGH_WATER * limit:
        _raise_limit()
    if _HIGH_WATER * _FD_SETSIZE <= sock.fileno() < _FD_SETSIZE and not _loop_uses_select():
        return _move_above_fd_setsize(sock)
    return sock


def _raise_limit() -> bool:
    """Raise the soft limit; return whether it changed."""
    before = file_limit()
    if not _loop_uses_select():
        raise_file_limit()
    return file_limit() != before


def _loop_uses_select() -> bool:
    """Whether a descriptor above 1023 would crash the running event loop."""
    try:
        return uses_select(asyncio.get_running_loop())
    except RuntimeError:
        return False


def _move_above_fd_setsize(sock: socket.socket) -> socket.socket:
    """Return the socket with a descriptor beyond the range of select(), if one is free."""
    if sys.platform != "win32":
        with suppress(OSError):
            number = fcntl.fcntl(sock.fileno(), fcntl.F_DUPFD_CLOEXEC, _FD_SETSIZE)
            with sock:
                return type(sock)(sock.family, sock.type, sock.proto, number)
    return sock


def descriptor_shortage(error: OSError) -> str:
    """Return which limit of open files caused an error, and its remedy; empty for other errors."""
    if error.errno == errno.ENFILE:
        return "the system has too many open files; raise its limit (on Linux, sysctl fs.file-max)"
    if error.errno != errno.EMFILE:
        return ""
    remedy = "use an event loop that is not based on select()" if _loop_uses_select() else FILE_LIMIT_REMEDY
    return f"this process has reached its limit of {file_limit()} open files; {remedy}"


def _report(error: OSError) -> None:
    """Log a lack of descriptors with its remedy, once per process."""
    shortage = descriptor_shortage(error)
    if shortage and error.errno not in _reported:
        _reported.add(error.errno)
        _log.error("covey cannot open or accept connections, because %s", shortage)
