"""`ipc://`: unix sockets, at a path, in the abstract namespace (`ipc://@name`), or in a temporary directory (`ipc://*`).

A peer's address contains its user, group and process ids, `localhost:UID:GID:PID`, which is also what libzmq
passes to an authenticator.
"""

import asyncio
import errno
import os
import socket
import time
from collections.abc import Callable

from covey.endpoint import split_endpoint
from covey.errors import EndpointError, ResourceError
from covey.system.descriptors import closing_on_error
from covey.system.threads import to_thread
from covey.system.unix_sockets import (
    DETECTS_BUSY_LISTENERS,
    HAS_ABSTRACT_NAMES,
    HAS_UNIX_SOCKETS,
    MAX_PATH_LENGTH,
    open_unix_socket,
    peer_process,
)
from covey.util import timers

from .adoption import adopt
from .transport import ListeningSocket, StreamOptions

_BIND_ERRORS = {
    errno.EADDRINUSE: ("another program listens there, or the file is not a socket", ""),
    errno.ENOENT: ("the directory does not exist", ""),
    errno.EACCES: ("no permission to create a socket there", ""),
}
"""The reason and hint to report for each errno that bind can fail with."""
_FAMILIES = (socket.AF_UNIX,) if hasattr(socket, "AF_UNIX") else ()
_PROBE_DELAYS = (0.0,) if DETECTS_BUSY_LISTENERS else (0.0, *[0.05] * 10)
"""Delays in seconds before each probe for a listener, since a busy one may have refused the previous probe."""
_SEND_BUFFER = 1 << 20
"""Send buffer size in bytes. Linux's default holds only three 64 KiB messages."""


class IpcTransport:
    """Implements `StreamTransport` for `ipc://`."""

    def check(self, endpoint: str, *, for_bind: bool) -> str:
        """Return the endpoint unchanged. Raises EndpointError if it is not a valid unix socket address."""
        if not HAS_UNIX_SOCKETS:
            raise EndpointError(endpoint, "Python has no ipc:// on Windows; use tcp://127.0.0.1:PORT")
        _, path = split_endpoint(endpoint)
        if path == "*" and not for_bind:
            raise EndpointError(endpoint, "* is valid only for bind; use a path to connect")
        if len(os.fsencode(path)) > MAX_PATH_LENGTH:
            raise EndpointError(endpoint, f"a unix socket's path must have at most {MAX_PATH_LENGTH} bytes")
        if "\0" in path or path == "@":
            raise EndpointError(endpoint, "not a path or an abstract name")
        if path.startswith("@") and not HAS_ABSTRACT_NAMES:
            raise EndpointError(endpoint, "only Linux has abstract names (@...); use a path")
        return endpoint

    async def listen(self, endpoint: str, options: StreamOptions) -> list[ListeningSocket]:
        """Bind and listen. A stale socket file is replaced, and ours is removed on close."""
        _, path = split_endpoint(self.check(endpoint, for_bind=True))
        if options.use_fd >= 0:
            return [_adopt(endpoint, options)]
        if path.startswith("@"):
            return [_listen(endpoint, path, options)]
        return [await to_thread(_listen, endpoint, path, options)]  # Files may be on a slow disk.

    async def dial(self, endpoint: str, options: StreamOptions) -> socket.socket:
        """Connect to the path."""
        _, path = split_endpoint(endpoint)
        sock = open_unix_socket(socket.SOCK_STREAM)
        with closing_on_error(sock):
            _set_buffers(sock, options)
            async with timers.timeout(options.connect_timeout or None):
                await asyncio.get_running_loop().sock_connect(sock, _address(path))
            sock.getpeername()  # This fails if the backlog was full, which connect does not report.
        return sock

    def prepare(self, sock: socket.socket, options: StreamOptions) -> None:
        """Set the socket's buffer sizes."""
        _set_buffers(sock, options)

    def peer_address(self, sock: socket.socket) -> str:
        """Return `localhost:UID:GID:PID` of the other end's process."""
        process = peer_process(sock)
        return "localhost" if process is None else "localhost:{}:{}:{}".format(*process)


def _address(path: str) -> str:
    return "\0" + path[1:] if path.startswith("@") else path


def _set_buffers(sock: socket.socket, options: StreamOptions) -> None:
    sndbuf = options.sndbuf if options.sndbuf >= 0 else _SEND_BUFFER
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, sndbuf)
    if options.rcvbuf >= 0:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, options.rcvbuf)


def _listen(endpoint: str, path: str, options: StreamOptions) -> ListeningSocket:
    directory = None
    if path == "*":
        import tempfile  # It is slow to import.

        directory = tempfile.mkdtemp(prefix="covey-")
        path = os.path.join(directory, "socket")
    sock = open_unix_socket(socket.SOCK_STREAM)
    try:
        _set_buffers(sock, options)
        _bind(sock, path)
        sock.listen(options.backlog)
        cleanup = None if path.startswith("@") else _make_cleanup(path, directory)
    except OSError as error:
        sock.close()
        raise ResourceError.of(endpoint, error, _BIND_ERRORS) from error
    return ListeningSocket(sock, f"ipc://{path}", cleanup)


def _adopt(endpoint: str, options: StreamOptions) -> ListeningSocket:
    """Listen on the descriptor `options.use_fd`; its file is not removed."""
    sock = adopt(endpoint, options, _FAMILIES, "unix")
    name = os.fsdecode(sock.getsockname())
    return ListeningSocket(sock, f"ipc://@{name[1:]}" if name.startswith("\0") else f"ipc://{name}")


def _bind(sock: socket.socket, path: str) -> None:
    try:
        sock.bind(_address(path))
    except OSError as error:
        if error.errno != errno.EADDRINUSE or path.startswith("@") or not _is_stale(path):
            raise
        os.unlink(path)
        sock.bind(path)


def _is_stale(path: str) -> bool:
    """Return whether `path` is a socket without a listener."""
    for delay in _PROBE_DELAYS:
        time.sleep(delay)
        with open_unix_socket(socket.SOCK_STREAM) as probe:
            try:
                probe.connect(path)
            except ConnectionRefusedError:
                continue
            except OSError:
                return False
        return False
    return os.path.exists(path) and not os.path.isfile(path)


def _make_cleanup(path: str, directory: str | None) -> Callable[[], None]:
    """Return a function that removes the socket file, unless another program has replaced it."""
    inode = os.stat(path).st_ino

    def remove() -> None:
        try:
            if os.stat(path).st_ino == inode:
                os.unlink(path)
            if directory is not None:
                os.rmdir(directory)
        except OSError:
            return  # It is already gone, or no longer ours to remove.

    return remove
