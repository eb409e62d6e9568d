"""Gives a process the socket buffers of an unprivileged user, without changing any setting of the machine.

Tests and benchmarks often run as root, which may exceed `net.core.rmem_max`. That limit is not part of a network
namespace, so it is imitated.
"""

import errno
import os
import socket

MAX_BUFFER_SIZE = 212_992
"""The default of `net.core.rmem_max` and `wmem_max` on Ubuntu 24.04, RHEL 8 and SLES."""
_FORCING = (32, 33)
"""SO_SNDBUFFORCE and SO_RCVBUFFORCE."""


def limit_socket_buffers() -> None:
    """Apply the limit to all Python sockets of this process."""
    set_option = socket.socket.setsockopt

    def limited(sock, level, option, value, *length):
        if level == socket.SOL_SOCKET and option in _FORCING:
            raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))
        if level == socket.SOL_SOCKET and option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
            value = min(value, MAX_BUFFER_SIZE)
        set_option(sock, level, option, value, *length)

    socket.socket.setsockopt = limited
