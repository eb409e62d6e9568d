"""Unix sockets: Python on Windows has none, and only Linux has abstract names."""

import errno
import os
import socket
import struct
import sys
import threading
from contextlib import suppress
from typing import Final

from .sockets import open_socket

HAS_UNIX_SOCKETS: Final = hasattr(socket, "AF_UNIX")
HAS_ABSTRACT_NAMES: Final = sys.platform == "linux"
"""Whether a name may begin with NUL. Such a name has no file and disappears with its socket."""
DETECTS_BUSY_LISTENERS: Final = sys.platform == "linux"
"""Whether a listener with a full backlog is distinguishable from a missing one. Other systems refuse in both cases."""
REPORTS_PEER_PROCESS: Final = sys.platform in ("linux", "darwin")
"""Whether `peer_process` works."""
MAX_PATH_LENGTH: Final = 107 if sys.platform == "linux" else 103
"""Maximum length of a name in bytes; `sun_path` has one more."""

_CREDENTIALS: Final = struct.Struct("@3i")
"""Linux's `struct ucred`: process, user, group."""
_MACOS_CREDENTIALS: Final = struct.Struct("@IIhxxI60x")
"""macOS' `struct xucred`: version, user, number of groups, groups."""
_SOL_LOCAL: Final = 0
_LOCAL_PEERCRED: Final = 1
_LOCAL_PEERPID: Final = 2


def open_unix_socket(kind: int) -> socket.socket:
    """Return a new non-blocking Unix socket.

    Raises:
        OSError: this system has no Unix sockets.
    """
    if not hasattr(socket, "AF_UNIX"):
        raise OSError(errno.EAFNOSUPPORT, "Python has no Unix sockets on this system")
    return open_socket(socket.AF_UNIX, kind)


def private_name(name: str) -> str | bytes:
    """Return the address for a socket that is only meant for other covey programs on this machine."""
    if HAS_ABSTRACT_NAMES:
        return b"\0" + name.encode()
    import tempfile  # It is slow to import.

    return os.path.join(tempfile.gettempdir(), name)


def close_private(sock: socket.socket) -> None:
    """Close a socket that was bound to a `private_name`, and remove its file if it has one."""
    name = sock.getsockname()
    sock.close()
    if name and not HAS_ABSTRACT_NAMES:
        threading.Thread(target=_remove, args=(name,), name="covey socket cleanup").start()


def _remove(name: str) -> None:
    """Unlink a socket file. This runs in a thread, because it can block."""
    with suppress(OSError):
        os.unlink(name)


def is_same_user(sock: socket.socket) -> bool:
    """Return whether the program at the other end certainly runs as this user or as root."""
    process = peer_process(sock)
    return process is not None and is_trusted_user(process[0])


def is_trusted_user(user: int) -> bool:
    """Return whether a user id is that of this process or of root."""
    return sys.platform != "win32" and user in (os.getuid(), 0)


def report_senders(sock: socket.socket) -> None:
    """Prepare a datagram socket for `receive_with_user`."""
    if sys.platform == "linux":
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)


def receive_with_user(sock: socket.socket, size: int) -> tuple[bytes, int | None]:
    """Return a datagram and its sender's user id. Only Linux reports that; elsewhere, the file limits who may send."""
    if sys.platform != "linux":
        return sock.recv(size), None
    # The credentials come first and fill this space, so the kernel discards any descriptors that were attached.
    data, ancillary, _, _ = sock.recvmsg(size, socket.CMSG_LEN(_CREDENTIALS.size))
    users = (_CREDENTIALS.unpack(raw)[1] for _, kind, raw in ancillary if kind == socket.SCM_CREDENTIALS)
    return data, next(users, None)


def peer_process(sock: socket.socket) -> tuple[int, int, int] | None:
    """Return the peer's (uid, gid, pid); None if the system does not report them."""
    try:
        if sys.platform == "darwin":
            raw = sock.getsockopt(_SOL_LOCAL, _LOCAL_PEERCRED, _MACOS_CREDENTIALS.size)
            _, user, _, group = _MACOS_CREDENTIALS.unpack(raw)
            return user, group, sock.getsockopt(_SOL_LOCAL, _LOCAL_PEERPID)
        if sys.platform == "linux":
            raw = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
            process, user, group = _CREDENTIALS.unpack(raw)
            return user, group, process
    except OSError, struct.error:
        return None
    return None
