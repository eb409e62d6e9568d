"""Adds documented Windows behaviour of sockets and files that wine lacks. Run this first."""

import builtins
import errno
import io
import socket
from typing import Any

TEXT = "An attempt was made to access a socket in a way forbidden by its access permissions"
MULTICAST_LOOP = {
    (socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP),
    (socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP),
}

open_any = io.open


class WindowsSocket(socket.socket):
    """A Linux socket under wine, with Windows' rules."""

    _hears_this_machine = True

    def bind(self, address: Any) -> None:
        """Bind; a port that another program holds exclusively is forbidden (SO_EXCLUSIVEADDRUSE)."""
        try:
            super().bind(address)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            raise PermissionError(errno.EACCES, TEXT, None, 10013) from None

    def setsockopt(self, level: int, option: int, *value: Any) -> None:
        """Set an option; multicast loopback is controlled by the receiver (IP_MULTICAST_LOOP)."""
        if (level, option) in MULTICAST_LOOP:
            self._hears_this_machine = bool(value[0])
        else:
            super().setsockopt(level, option, *value)

    def recvfrom(self, *arguments: Any) -> tuple[bytes, Any]:
        """Receive, in these tests always from this machine."""
        while True:
            data, where = super().recvfrom(*arguments)
            if self._hears_this_machine:
                return data, where


def open_file(path: Any, *rest: Any, **options: Any) -> Any:
    """Open a file; there is no /proc."""
    if str(path).replace("\\", "/").startswith("/proc"):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", path)
    return open_any(path, *rest, **options)


socket.socket = WindowsSocket  # type: ignore[misc]
io.open = builtins.open = open_file
