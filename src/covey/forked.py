"""Closes a process's sockets in its forked children.

The kernel keeps a connection open as long as any process has its socket. Without this module, peers would not notice
that a process was killed while one of its forked children is still running.
"""

from __future__ import annotations

import os
import socket
from weakref import WeakSet

_sockets: WeakSet[socket.socket] = WeakSet()


def close_in_children(sock: socket.socket) -> None:
    """Close `sock` in every child that this process forks from now on."""
    _sockets.add(sock)


def _close_all() -> None:
    for sock in list(_sockets):
        sock.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_all)
