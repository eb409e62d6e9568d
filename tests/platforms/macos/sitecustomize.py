"""Emulates macOS' standard library and sockets, for covey's modules only.

Python imports this module automatically when its folder is on PYTHONPATH, including in subprocesses.
"""

import builtins
import ctypes.util
import errno
import fcntl
import os
import re
import resource
import socket
import struct
import sys
import termios
import time
from collections.abc import Sequence
from types import ModuleType, SimpleNamespace
from typing import Any

LACKS = {
    "socket": r"""
        (ALG|BDADDR|CAN|HCI|IOCTL|J1939|NETLINK|PACKET|RDS|TIPC|UDPLITE|VMADDR|VM_SOCKETS)_.*
        |AF_(ALG|ASH|ATM.*|AX25|BLUETOOTH|BRIDGE|CAN|ECONET|IRDA|KEY|LLC|NETBEUI|NETLINK|NETROM|PACKET|PPPOX|QIPCRTR
            |RDS|ROSE|SECURITY|TIPC|VSOCK|WANPIPE|X25)
        |IPPROTO_(MPTCP|UDPLITE)|IP_(BIND_ADDRESS_NO_PORT|TRANSPARENT)
        |MSG_(CMSG_CLOEXEC|CONFIRM|ERRQUEUE|FASTOPEN|MORE)|SCM_CREDENTIALS|SOCK_(CLOEXEC|NONBLOCK)
        |SO_(BINDTO.*|DOMAIN|INCOMING_CPU|MARK|PASS.*|PEERCRED|PEERSEC|PRIORITY|PROTOCOL)
        |TCP_(CC_INFO|CONGESTION|CORK|DEFER_ACCEPT|INFO|KEEPIDLE|LINGER2|QUICKACK|SYNCNT|USER_TIMEOUT|WINDOW_CLAMP)
        """,
    "os": r"""
        (CLONE|EFD|MFD|PIDFD|POSIX_FADV|RWF|SPLICE|TFD)_.*|O_(DIRECT|LARGEFILE|NOATIME|PATH|RSYNC|TMPFILE)
        |(eventfd|pidfd|posix_fa|timerfd|sched_(get|set|rr)).*|(get|list|remove|set)xattr|[gs]etres[ug]id
        |copy_file_range|fdatasync|getrandom|memfd_create|pipe2|setns|splice|unshare
        """,
    "time": r"CLOCK_(BOOTTIME|TAI)",
    "signal": r"SIG(CLD|POLL|PWR|RTMAX|RTMIN|STKFLT)|pidfd_send_signal|sigtimedwait|sigwaitinfo",
    "select": r"epoll|EPOLL.*|POLL(MSG|RDHUP)",
}
"""The names that macOS lacks."""

LINUX_ONLY = {
    (socket.SOL_SOCKET, 33),  # SO_RCVBUFFORCE
    (socket.IPPROTO_IP, 11),  # IP_RECVERR
    (socket.IPPROTO_IP, 49),  # IP_MULTICAST_ALL
    (socket.IPPROTO_IPV6, 29),  # IPV6_MULTICAST_ALL
    (socket.IPPROTO_UDP, 103),  # UDP_SEGMENT
    (socket.IPPROTO_UDP, 104),  # UDP_GRO
}
IP_MULTICAST_ALL = 49
IP_BOUND_IF, IPV6_BOUND_IF = (socket.IPPROTO_IP, 25), (socket.IPPROTO_IPV6, 125)
TCP_RXT_CONNDROPTIME = (socket.IPPROTO_TCP, 0x80)
SO_NWRITE = (socket.SOL_SOCKET, 0x1024)
SO_ACCEPTCONN, SO_SNDBUF = (socket.SOL_SOCKET, socket.SO_ACCEPTCONN), (socket.SOL_SOCKET, socket.SO_SNDBUF)
LOCAL_PEERCRED, LOCAL_PEERPID = (0, 1), (0, 2)
MAX_DATAGRAM_SIZE = {socket.AF_INET: 9216, socket.AF_INET6: 9216, socket.AF_UNIX: 2048}
"""Default sizes of the send buffer, which limits datagrams (net.inet.udp.maxdgram, net.local.dgram.maxdgram)."""
LOOPBACK_BROADCAST = "127.255.255.255"
CLOSED = 7  # a state of `struct tcp_info`
F_FULLFSYNC = 51
OPEN_FILES = 256
"""The default soft limit on open files."""


def refuse(number: int) -> None:
    """Raise the error that the system would."""
    raise OSError(number, os.strerror(number))


class MacSocket(socket.socket):
    """A Linux socket that accepts macOS' options."""

    def __init__(
        self, family: int = -1, kind: int = -1, protocol: int = -1, fileno: int | None = None
    ) -> None:
        if kind > 0 and kind & ~0xF:
            refuse(errno.EPROTONOSUPPORT)  # flags such as SOCK_NONBLOCK
        super().__init__(family, kind, protocol, fileno)
        self._largest = MAX_DATAGRAM_SIZE.get(self.family, 0)
        self._had_peer = fileno is not None

    def accept(self) -> tuple[socket.socket, Any]:
        """Return a socket of this kind."""
        descriptor, address = self._accept()
        return MacSocket(self.family, self.type, self.proto, fileno=descriptor), address

    def bind(self, address: Any) -> None:
        """Bind; the loopback has only one address, and there are no abstract names."""
        if self.family == socket.AF_UNIX:
            self._check_path(address)
        elif str(address[0]).startswith("127.") and address[0] != "127.0.0.1":
            refuse(errno.EADDRNOTAVAIL)
        super().bind(address)

    def connect(self, address: Any) -> None:
        """Connect; there are no abstract names."""
        self._had_peer = True
        if self.family != socket.AF_UNIX:
            super().connect(address)
            return
        self._check_path(address)
        try:
            super().connect(address)
        except BlockingIOError:
            refuse(errno.ECONNREFUSED)  # the listener's queue is full

    @staticmethod
    def _check_path(address: str | bytes) -> None:
        encoded = os.fsencode(address)
        if encoded.startswith(b"\0") or len(encoded) > 103:
            refuse(errno.ENOENT if len(encoded) < 104 else errno.ENAMETOOLONG)

    def setsockopt(self, level: int, option: int, value: Any, *length: int) -> None:
        """Set an option by macOS' number."""
        where = (level, option)
        if self.family == socket.AF_INET6 and level == socket.IPPROTO_IP:
            refuse(errno.EINVAL)
        if self._had_peer and self.type == socket.SOCK_STREAM and self._is_closed():
            refuse(errno.EINVAL)
        if where == SO_SNDBUF:
            self._largest = value
        if where in LINUX_ONLY:
            refuse(errno.ENOPROTOOPT)
        elif where in (IP_BOUND_IF, IPV6_BOUND_IF):
            super().setsockopt(
                socket.SOL_SOCKET, socket.SO_BINDTODEVICE, socket.if_indextoname(value).encode()
            )
        elif where == TCP_RXT_CONNDROPTIME:
            super().setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, value * 1000)
        elif where == (socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP):
            super().setsockopt(level, option, value[:8])  # it reads no more
            super().setsockopt(socket.IPPROTO_IP, IP_MULTICAST_ALL, 0)
        else:
            super().setsockopt(level, option, value, *length)

    def getsockopt(self, level: int, option: int, *length: int) -> Any:
        """Return an option by macOS' number."""
        where = (level, option)
        if where == SO_ACCEPTCONN or where in LINUX_ONLY:
            refuse(errno.ENOPROTOOPT)
        if where == SO_SNDBUF and self.type == socket.SOCK_DGRAM:
            return self._largest
        if where == SO_NWRITE:
            return int.from_bytes(fcntl.ioctl(self, termios.TIOCOUTQ, bytes(4)), sys.byteorder)
        if where in (LOCAL_PEERCRED, LOCAL_PEERPID):
            raw = super().getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
            process, user, group = struct.unpack("@3i", raw)
            return (
                process if where == LOCAL_PEERPID else struct.pack("@IIh2x16I", 0, user, 1, group, *[0] * 15)
            )
        return super().getsockopt(level, option, *length)

    def sendmsg(self, buffers: Any, ancillary: Sequence[Any] = (), *rest: Any) -> int:
        """Send; ancillary data uses Linux's numbers. UDP ignores it, as XNU does, and other protocols refuse it."""
        if ancillary and (self.type != socket.SOCK_DGRAM or self.family == socket.AF_UNIX):
            refuse(errno.EINVAL)
        self._check_size(sum(map(len, buffers)))
        return super().sendmsg(buffers, (), *rest)

    def send(self, data: Any, *flags: int) -> int:
        """Send, unless it is too large."""
        self._check_size(len(data))
        return super().send(data, *flags)

    def sendto(self, data: Any, *rest: Any) -> int:
        """Send, unless it is too large; broadcasts on the loopback are not delivered."""
        self._check_size(len(data))
        return len(data) if rest[-1][0] == LOOPBACK_BROADCAST else super().sendto(data, *rest)

    def _check_size(self, size: int) -> None:
        if self.type == socket.SOCK_DGRAM and size > self._largest:
            refuse(errno.EMSGSIZE)

    def _is_closed(self) -> bool:
        """Whether the other end has closed or reset the connection."""
        if self.family == socket.AF_UNIX:
            return False
        return super().getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] == CLOSED


def no_ioctl(*_: Any) -> None:
    """Reject Linux's request numbers."""
    refuse(errno.ENOTTY)


def control_file(file: Any, command: int, *arguments: Any) -> Any:
    """Control a file, or flush its disk."""
    return os.fsync(file) if command == F_FULLFSYNC else fcntl.fcntl(file, command, *arguments)


def opener(open_any: Any) -> Any:
    """Return a function that opens files like `open_any`; there is no /proc and no /sys."""

    def open_file(path: Any, *rest: Any, **options: Any) -> Any:
        if str(path).startswith(("/proc", "/sys")):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        return open_any(path, *rest, **options)

    return open_file


def limit_of(what: int) -> tuple[int, int]:
    """Return a limit; there is no hard one."""
    return resource.getrlimit(what)[0], resource.RLIM_INFINITY


def set_limit(what: int, limits: tuple[int, int]) -> None:
    """Set a limit, which must not be infinite."""
    if limits[0] in (resource.RLIM_INFINITY, resource.getrlimit(what)[1]):
        raise ValueError("not allowed to raise maximum limit")
    resource.setrlimit(what, (limits[0], resource.getrlimit(what)[1]))


def usage_of(_who: int) -> SimpleNamespace:
    """Return this program's peak memory use in bytes. Linux's `getrusage` would report its parent's, if higher."""
    with open("/proc/self/status") as file:
        return SimpleNamespace(ru_maxrss=int(re.findall(r"VmHWM:\s*(\d+)", file.read())[0]) * 1024)


HAS: dict[str, dict[str, Any]] = {
    "sys": {"platform": "darwin"},
    "time": {"CLOCK_UPTIME_RAW": time.CLOCK_MONOTONIC},
    "socket": {"socket": MacSocket, "TCP_KEEPALIVE": socket.TCP_KEEPIDLE},
    "os": {"open": opener(os.open)},
    "resource": {"getrlimit": limit_of, "setrlimit": set_limit, "getrusage": usage_of},
    "fcntl": {"ioctl": no_ioctl, "fcntl": control_file, "F_FULLFSYNC": F_FULLFSYNC},
}
"""The attributes that differ on macOS."""


class Shown(ModuleType):
    """The macOS version of a module."""

    def __init__(self, real: ModuleType) -> None:
        super().__init__(real.__name__)
        lacks = re.compile(LACKS.get(real.__name__, "$."), re.VERBOSE)
        vars(self).update(_real=real, _lacks=lacks, **HAS.get(real.__name__, {}))

    def __getattr__(self, name: str) -> Any:
        if self._lacks.fullmatch(name):
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r} on macOS")
        return getattr(self._real, name)

    def __setattr__(self, name: str, value: Any) -> None:
        if name in vars(self):
            vars(self)[name] = value
        else:
            setattr(self._real, name, value)


shown: dict[str, Shown] = {}
import_module = builtins.__import__
open_text = opener(open)
resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))


def import_shown(name: str, globals: Any = None, *rest: Any, **options: Any) -> ModuleType:
    """Import as usual, but give covey the macOS versions of modules."""
    found = import_module(name, globals, *rest, **options)
    if globals is None or globals.get("__name__", "").partition(".")[0] != "covey":
        return found
    globals.setdefault("open", open_text)
    if found.__name__ not in LACKS | HAS:
        return found
    return shown.setdefault(name, Shown(found))


builtins.__import__ = import_shown
ctypes.util.find_library = {"c": "libc.so.6"}.get  # Linux starts programs to find out
