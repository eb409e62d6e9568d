"""Socket options and calls that differ between systems or are missing on some."""

import asyncio
import errno
import os
import socket
import struct
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any, Final

from .descriptors import create_socket

if TYPE_CHECKING:
    Buffer = bytes | bytearray | memoryview

_EXCLUSIVE: Final[int] = getattr(socket, "SO_EXCLUSIVEADDRUSE", socket.SO_REUSEADDR)
_KEEPIDLE: Final = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"  # macOS
_TCP_NOTSENT_LOWAT: Final = 25
"""Linux. A Python that was built with old headers, such as conda-forge's, lacks this constant."""
_SO_NWRITE: Final = 0x1024
"""macOS: number of bytes in the send buffer."""
_USER_TIMEOUT_OPTIONS: Final = {"darwin": (0x80, 1000), "win32": (5, 1000)}
"""TCP_RXT_CONNDROPTIME and TCP_MAXRT, with their unit in milliseconds."""
_IP_BOUND_IF: Final = {socket.AF_INET: (socket.IPPROTO_IP, 25), socket.AF_INET6: (socket.IPPROTO_IPV6, 125)}
"""macOS: the option that binds a socket to an interface by index."""
_INFO: Final = struct.Struct("=3xB20xI28xI")
"""Fields of Linux's `tcp_info`: zero-window probes, unacknowledged segments, and milliseconds since the last
acknowledgement.
"""
_RETRANSMITS_AT: Final = 2
"""The offset of the number of consecutive retransmission timeouts in `tcp_info`."""
_ROUND_TRIP: Final = struct.Struct("=68xI")
"""The smoothed round-trip time in `tcp_info`, in microseconds."""
_NO_LINGER: Final = struct.pack("@ii", 1, 0)
"""The value of SO_LINGER that turns it on with a time of zero."""
_FIRST_UNPRIVILEGED_PORT: Final = 1024
_PROTOCOLS: Final = "/proc/net/protocols"
ACK_TIMEOUT: Final = 1.0
"""Seconds without an acknowledgement after which data counts as unanswered. TCP may delay one by up to half a second
(RFC 1122, section 4.2.3.2)."""
_SECOND_PROBE_WITHIN: Final = 2.0
"""Linux ignores a zero-window probe that follows another within 0.5 s. The next one comes within this many seconds."""
_MAX_JOINED_BYTES: Final = 256 * 1024
"""The bytes that are joined for one `send`. The kernel may take only a part, and the rest is then copied again."""


def _count_unacknowledged(sock: socket.socket) -> int:
    """Ask the kernel for the bytes that it holds for sending. Raises OSError if it cannot tell."""
    if sys.platform == "win32":
        raise OSError(errno.ENOPROTOOPT, "Windows does not count unacknowledged bytes")
    if sys.platform == "darwin":
        return sock.getsockopt(socket.SOL_SOCKET, _SO_NWRITE)
    import fcntl
    import termios

    return int.from_bytes(fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4)), sys.byteorder)


def _probe_unacknowledged() -> bool:
    """Return whether the kernel counts unacknowledged bytes. gVisor and WSL 1 call themselves Linux, but may not."""
    try:
        probe = socket.socket()
    except OSError:  # The process is out of descriptors, which says nothing about the kernel.
        return sys.platform != "win32"
    with probe:
        try:
            _count_unacknowledged(probe)
        except OSError:
            return False
    return True


COUNTS_UNACKNOWLEDGED: Final = _probe_unacknowledged()
"""Whether `unacknowledged` returns the real number."""
CONNECTS_UNNOTICED: Final = sys.platform == "linux"
"""Whether `connect_unnoticed` has an effect."""


def knows_tipc() -> bool:
    """Whether the kernel's TIPC module is loaded. Does not load it, and never waits for a disk."""
    if sys.platform != "linux":
        return False
    try:
        descriptor = os.open(_PROTOCOLS, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            content = b"".join(iter(lambda: os.read(descriptor, 1 << 16), b""))
        finally:
            os.close(descriptor)
    except OSError:
        return False
    return content.startswith(b"TIPC ") or b"\nTIPC " in content


def open_socket(family: int, kind: int, protocol: int = 0) -> socket.socket:
    """Return a new non-blocking socket."""
    sock = create_socket(family, kind, protocol)
    sock.setblocking(False)  # gevent's sockets ignore SOCK_NONBLOCK.
    return sock


async def connect_socket(sock: socket.socket, address: tuple[Any, ...]) -> None:
    """Connect a non-blocking TCP socket. Raises OSError if that fails."""
    # A socket of a test network must see the address, but asyncio's default loop on Windows does not call `connect`.
    if hasattr(sock, "prepare_connect"):
        sock.prepare_connect(address)
    await asyncio.get_running_loop().sock_connect(sock, address)


def connect_unnoticed(sock: socket.socket) -> None:
    """Prepare a TCP socket for testing a port, so that the program that listens there gets no connection.

    Linux then delays the last packet of the handshake by 200 ms, and closing the socket sends a reset instead. Servers
    log empty connections, and MySQL blocks a host after a hundred of them.
    """
    if sys.platform == "linux":
        with suppress(OSError):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 1)
            reset_on_close(sock)


def reset_on_close(sock: socket.socket) -> None:
    """Make closing a socket reset its connection, and discard the data that the kernel has not delivered yet."""
    with suppress(OSError):  # The connection may have ended already.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)


def acknowledge_now(sock: socket.socket) -> None:
    """Send the acknowledgement that Linux delays for 40 ms in case an answer follows. Other systems cannot."""
    if sys.platform == "linux":
        with suppress(OSError):  # It is no TCP socket, or the connection has ended.
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)


def reserve_address(sock: socket.socket) -> None:
    """Let a stream socket bind to an address in TIME_WAIT, but not to one that is in use.

    Windows does this by default; there, SO_REUSEADDR would let two programs listen on one port.
    """
    sock.setsockopt(socket.SOL_SOCKET, _EXCLUSIVE, 1)


def bind_listener(sock: socket.socket, address: tuple[Any, ...], *, may_reuse: bool = True) -> None:
    """Bind a stream socket that will listen. Unless `may_reuse` is set, a port in TIME_WAIT counts as in use.

    Raises:
        OSError: as for `bind_port`.
    """
    if may_reuse or sys.platform == "win32":
        reserve_address(sock)
        bind_port(sock, address)
    else:
        bind_port(sock, address)
        # Its connections inherit this, without which their TIME_WAIT would block the port.
        reserve_address(sock)


def bind_port(sock: socket.socket, address: tuple[Any, ...]) -> None:
    """Bind a socket to an address and port.

    Raises:
        OSError: the port is in use (errno EADDRINUSE, with a readable reason). Windows reports many such ports as
            forbidden, like those that it reserves. Elsewhere, only ports below 1024 are privileged.
    """
    try:
        sock.bind(address)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            reason = "in use by another program"
        elif error.errno == errno.EACCES and (
            sys.platform == "win32" or address[1] >= _FIRST_UNPRIVILEGED_PORT
        ):
            reason = "in use by another program, or reserved by the system"
        else:
            raise
        raise OSError(errno.EADDRINUSE, reason) from error


def set_traffic_class(sock: socket.socket, value: int) -> None:
    """Set the type of service of IPv4, or the traffic class of IPv6."""
    if sock.family == socket.AF_INET6:
        if sys.platform != "win32":  # Windows refuses this option.
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_TCLASS, value)
        with suppress(OSError):  # A dual-stack socket also carries IPv4, but macOS refuses this option on it.
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, value)
    else:
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, value)


def keep_alive(sock: socket.socket, *, count: int = -1, idle: int = -1, interval: int = -1) -> None:
    """Set the number of keep-alive probes and the seconds before and between them; -1 keeps the default."""
    if sys.platform == "win32" and not hasattr(socket, _KEEPIDLE):  # Windows 10 has it since version 1709.
        if idle > 0 or interval > 0:
            pause = 1000 * (idle if idle > 0 else 7200)
            repeat = 1000 * (interval if interval > 0 else 1)
            with sock.dup() as duplicate:  # The sockets of asyncio's transports have no `ioctl`.
                duplicate.ioctl(socket.SIO_KEEPALIVE_VALS, (1, pause, repeat))
        return
    for name, value in (("TCP_KEEPCNT", count), (_KEEPIDLE, idle), ("TCP_KEEPINTVL", interval)):
        if value >= 0 and hasattr(socket, name):
            _tune_tcp(sock, getattr(socket, name), value)


def set_user_timeout(sock: socket.socket, milliseconds: int) -> None:
    """Make the system close a TCP connection if sent data stays unacknowledged for this long.

    Where it cannot, as in WSL 1, heartbeats and the failure detector still end the connection.
    """
    if sys.platform in _USER_TIMEOUT_OPTIONS:
        option, unit = _USER_TIMEOUT_OPTIONS[sys.platform]
        rounded_up = (milliseconds + unit - 1) // unit
        _tune_tcp(sock, option, rounded_up)
    elif hasattr(socket, "TCP_USER_TIMEOUT"):
        _tune_tcp(sock, socket.TCP_USER_TIMEOUT, milliseconds)


_missing_tcp_options: set[int] = set()


def _tune_tcp(sock: socket.socket, option: int, value: int) -> None:
    """Set a TCP option that connections can do without, unless the kernel lacks it.

    Raises:
        OSError: the value is invalid, or the connection has ended.
    """
    if option in _missing_tcp_options:
        return
    try:
        sock.setsockopt(socket.IPPROTO_TCP, option, value)
    except OSError:
        if _has_tcp_option(sock.family, option):
            raise
        _missing_tcp_options.add(option)


def _has_tcp_option(family: int, option: int) -> bool:
    """Try an option on a new socket. The error alone does not tell, because some kernels report it as EINVAL."""
    with create_socket(family, socket.SOCK_STREAM, 0) as probe:
        try:
            probe.setsockopt(socket.IPPROTO_TCP, option, 1)
        except OSError:
            return False
    return True


def use_interface(sock: socket.socket, name: str) -> None:
    """Make a socket send and receive only through one interface.

    Raises:
        OSError: the interface does not exist, or the system does not support this.
    """
    if sys.platform == "darwin":
        sock.setsockopt(*_IP_BOUND_IF[sock.family], socket.if_nametoindex(name))
    else:
        set_option(sock, socket.SOL_SOCKET, "SO_BINDTODEVICE", name.encode() + b"\0")


def set_option(sock: socket.socket, level: int, name: str, value: int | bytes) -> None:
    """Set an option that some systems lack.

    Raises:
        OSError: this system lacks it, or refuses the value.
    """
    option = getattr(socket, name, None)
    if option is None:
        raise OSError(errno.ENOPROTOOPT, f"this system has no socket option {name}")
    sock.setsockopt(level, option, value)


def _send_joined(sock: socket.socket, buffers: Sequence[Buffer]) -> int:
    """Emulate `sendmsg` by copying up to `_MAX_JOINED_BYTES` into one buffer."""
    joined = bytearray()
    for buffer in buffers:
        joined += memoryview(buffer)[: _MAX_JOINED_BYTES - len(joined)]
        if len(joined) == _MAX_JOINED_BYTES:
            break
    return sock.send(joined)


def _send_gathered(sock: Any, buffers: Sequence[Any]) -> int:
    count: int = sock.sendmsg(buffers)  # gevent may have replaced the class since this module was imported.
    return count


send_buffers: Callable[[socket.socket, Sequence[Any]], int] = (
    _send_gathered if hasattr(socket.socket, "sendmsg") else _send_joined
)
"""Send several buffers, and return the number of bytes that the system accepted."""


def send_buffer_size(sock: socket.socket) -> int:
    """Return the current size of a socket's send buffer in bytes."""
    return sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)


@cache
def largest_send_buffer(wanted: int) -> int:
    """Return the size of the send buffer that the system grants to a socket that asks for `wanted` bytes."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, wanted)
        return send_buffer_size(probe)


def limit_unsent(sock: socket.socket, size: int) -> None:
    """Limit the unsent bytes that the kernel queues for a stream socket. Only Linux supports this.

    For TCP, 0 removes the limit. For a Unix socket, the send buffer is reduced instead.
    """
    if sys.platform != "linux":
        return
    if sock.family in (socket.AF_INET, socket.AF_INET6):
        _tune_tcp(sock, _TCP_NOTSENT_LOWAT, size)
    elif sock.family == socket.AF_UNIX and 0 < size < send_buffer_size(sock):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, size // 2)  # Linux doubles the value.


def unacknowledged(sock: socket.socket) -> int:
    """Return the number of bytes that the remote host has not acknowledged; 1 if the system does not count them."""
    if sock.family not in (socket.AF_INET, socket.AF_INET6):
        return 0  # A Unix socket delivers to the peer immediately.
    if not COUNTS_UNACKNOWLEDGED:
        return 1
    try:
        return _count_unacknowledged(sock)
    except OSError:  # The connection has ended.
        return 0


def unanswered_for(sock: socket.socket) -> float | None:
    """Return the seconds since the last acknowledgement if one is outstanding, otherwise 0; None if unknown."""
    # A kernel that does not count unacknowledged bytes also leaves these fields empty, which would mean "all is well".
    if not (COUNTS_UNACKNOWLEDGED and hasattr(socket, "TCP_INFO")):
        return None
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
        probes, segments, silence = _INFO.unpack(info)
    except OSError, struct.error:
        return None
    seconds: float = silence / 1000
    may_be_ignored = probes == 1 and seconds < _SECOND_PROBE_WITHIN
    has_unanswered_probe = probes > 0 and not may_be_ignored
    return seconds if segments or has_unanswered_probe else 0.0


def kernel_round_trip(sock: socket.socket) -> float:
    """Return the seconds of a TCP connection's round trip, which no busy process prolongs; 0 if unknown."""
    if sys.platform != "linux":
        return 0.0
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _ROUND_TRIP.size)
        microseconds: int = _ROUND_TRIP.unpack(info)[0]
    except OSError, struct.error:
        return 0.0
    return microseconds / 1e6


def is_unacknowledged(sock: socket.socket) -> bool:
    """Return whether sent data has been unacknowledged for a second without any answer; True if unknown."""
    silence = unanswered_for(sock)
    return silence is None or silence >= ACK_TIMEOUT


def is_retransmitting(sock: socket.socket) -> bool:
    """Return whether a retransmission after a timeout is still unanswered; False if unknown."""
    if sys.platform != "linux":
        return False
    try:
        return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 4)[_RETRANSMITS_AT] > 0
    except OSError:
        return False
