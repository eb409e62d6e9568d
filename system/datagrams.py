"""Portable datagram and multicast operations.

Linux can send or receive a *run* of equal-sized datagrams in one system call (UDP GSO and GRO). It also reports ICMP
errors and arrival timestamps. On other systems, these functions handle single datagrams or return "unknown".
"""

import errno
import socket
import struct
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from ipaddress import IPv6Address
from typing import Any, Final

_IS_LINUX: Final = sys.platform == "linux"
SENDS_RUNS: Final = _IS_LINUX
"""Whether the system may have `send_run`; `can_send_runs` asks the kernel."""
BUSY: Final = frozenset((errno.EAGAIN, errno.EWOULDBLOCK, errno.ENOBUFS, errno.ENOMEM, errno.EINTR))
"""Errors after which the same datagram can be sent later."""
BINDS_TO_GROUPS: Final = sys.platform != "win32"
"""Whether a socket can be bound to a group's address, so that it receives nothing else."""
HAS_LOOPBACK_BROADCAST: Final = sys.platform != "darwin"
"""Whether local programs receive broadcasts on the loopback interface."""
SPARE_LOOPBACK: Final = "" if sys.platform == "darwin" else "127.0.0.2"
"""A loopback address that reaches only wildcard-bound sockets. Empty on macOS, which has only 127.0.0.1."""
UNSUPPORTED: Final = frozenset((errno.EINVAL, errno.EIO, errno.ENOPROTOOPT, errno.EMSGSIZE, errno.EOPNOTSUPP))
"""Errors that indicate that the kernel lacks a socket option, or GSO in the case of `send_run`."""

# Linux constants that Python lacks
_SOL_UDP: Final = 17
_UDP_SEGMENT: Final = 103
_UDP_GRO: Final = 104
_SIOCGSTAMPNS: Final = 0x8907
_SO_RCVBUFFORCE: Final = 33
_IP_MULTICAST_ALL: Final = 49
_IPV6_MULTICAST_ALL: Final = 29
_IP_PKTINFO: Final = 8
_IP_RECVERR: Final = 11
_IPV6_RECVERR: Final = 25

_IP_MTU_DISCOVER: Final = 10
_IP_MTU: Final = 14
_IPV6_MTU: Final = 24

_NO_FRAGMENTS: Final = {
    "linux": ((socket.IPPROTO_IPV6, 23, 3), (socket.IPPROTO_IP, _IP_MTU_DISCOVER, 3)),
    "darwin": ((socket.IPPROTO_IPV6, 62, 1), (socket.IPPROTO_IP, 28, 1)),
    "win32": ((socket.IPPROTO_IPV6, 14, 1), (socket.IPPROTO_IP, 14, 1)),
}.get(sys.platform, ())
"""IP_MTU_DISCOVER with IP_PMTUDISC_PROBE, or IP_DONTFRAG: level, option and value."""
_MAX_DATAGRAM_SIZE: Final = 65_535
_SEGMENT: Final = struct.Struct("@H")
_RUN_SIZE: Final = struct.Struct("@i")
_ANCILLARY: Final = 64
"""Size of the ancillary buffer for one integer or address, and its header."""
_IPV4_INFO: Final = struct.Struct("@i4s4s")
"""`struct in_pktinfo`: the interface index, the local address, and the destination in the header."""
_IPV6_INFO: Final = struct.Struct("@16si")
"""`struct in6_pktinfo`: the local address, and the interface index."""
_STAMP: Final = struct.Struct("@ll")
_MAX_AGE: Final = 0.25
"""The most seconds that a datagram counts as having waited. Its timestamp is by the system clock, which may have been
set."""
_MIN_BUFFER_SIZE: Final = 64 * 1024
"""The smallest receive buffer that is requested, which still holds the largest datagram."""


def enable_runs(sock: socket.socket) -> bool:
    """Enable GRO, so that one call can receive several datagrams; return False if the system does not support it."""
    return _IS_LINUX and _try_option(sock, _SOL_UDP, _UDP_GRO, 1)


def receive(sock: socket.socket) -> tuple[bytes, int, Any]:
    """Return (data, segment size or 0 for a single datagram, the sender's socket address).

    Raises:
        OSError: no datagram is waiting, or the socket failed.
    """
    if sys.platform == "win32" or not _IS_LINUX:
        data, where = sock.recvfrom(_MAX_DATAGRAM_SIZE)
        return data, 0, where
    data, ancillary, _, where = sock.recvmsg(_MAX_DATAGRAM_SIZE, _ANCILLARY)
    for level, kind, value in ancillary:
        if level == _SOL_UDP and kind == _UDP_GRO and len(value) >= _RUN_SIZE.size:
            return data, _RUN_SIZE.unpack_from(value)[0], where
    return data, 0, where


def report_destinations(sock: socket.socket) -> None:
    """Have Linux report at which local address each datagram arrives, for `answer_datagram`."""
    if sys.platform == "linux":
        if sock.family == socket.AF_INET6:
            _try_option(sock, socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        else:
            _try_option(sock, socket.IPPROTO_IP, _IP_PKTINFO, 1)


def answer_datagram(sock: socket.socket, respond: Callable[[bytes, str], bytes | None]) -> None:
    """Read a datagram, and send the response from the address that was asked, since clients accept no other.

    Args:
        respond: takes the data and the sender's host, and returns the response, if any.

    Raises:
        OSError: no datagram is waiting, or the socket failed.
    """
    if sys.platform == "win32" or not _IS_LINUX:
        data, where = sock.recvfrom(_MAX_DATAGRAM_SIZE)
        if response := respond(data, where[0]):
            sock.sendto(response, where)
        return
    data, ancillary, _, where = sock.recvmsg(_MAX_DATAGRAM_SIZE, _ANCILLARY)
    if response := respond(data, where[0]):
        source = [(level, kind, _as_source(level, info)) for level, kind, info in ancillary]
        sock.sendmsg([response], source, 0, where)


def _as_source(level: int, info: bytes) -> bytes:
    """Return packet information without its interface, so that the routes choose one. A link-local address needs it."""
    if level == socket.IPPROTO_IP:
        _, local, destination = _IPV4_INFO.unpack(info)
        return _IPV4_INFO.pack(0, local, destination)
    local, index = _IPV6_INFO.unpack(info)
    return _IPV6_INFO.pack(local, index if IPv6Address(local).is_link_local else 0)


def can_send_runs(sock: socket.socket) -> bool:
    """Return whether the kernel has GSO.

    Sending cannot tell: macOS, and Linux before 4.18, ignore the request and send a run as one large datagram.
    """
    try:
        return SENDS_RUNS and sock.getsockopt(_SOL_UDP, _UDP_SEGMENT) >= 0
    except OSError:
        return False


def send_run(sock: socket.socket, data: bytes, size: int) -> None:
    """Send datagrams of `size` bytes each on a connected socket that `can_send_runs`; the last one may be shorter.

    Raises:
        OSError: if its errno is in `UNSUPPORTED`, send the datagrams one by one.
    """
    if sys.platform == "win32":
        raise OSError(errno.EOPNOTSUPP, "this system sends one datagram at a time")
    sock.sendmsg([data], [(_SOL_UDP, _UDP_SEGMENT, _SEGMENT.pack(size))])


def last_datagram_age(sock: socket.socket) -> float:
    """Return the age in seconds of the most recently read datagram, capped at 0.25; 0.0 if unknown.

    The kernel starts recording arrival times at the first call.
    """
    if sys.platform == "win32" or not _IS_LINUX:
        return 0.0
    import fcntl

    try:
        seconds, nanoseconds = _STAMP.unpack(fcntl.ioctl(sock, _SIOCGSTAMPNS, bytes(_STAMP.size)))
    except OSError:
        return 0.0
    age: float = time.time() - seconds - nanoseconds / 1e9
    return min(max(age, 0.0), _MAX_AGE)


def enable_error_queue(sock: socket.socket) -> None:
    """Have the OS queue ICMP errors for datagrams that their destination rejects.

    From then on `receive_refusal` must be called whenever the socket is readable.
    """
    if _IS_LINUX:
        is_ipv6 = sock.family == socket.AF_INET6
        level = socket.IPPROTO_IPV6 if is_ipv6 else socket.IPPROTO_IP
        option = _IPV6_RECVERR if is_ipv6 else _IP_RECVERR
        _try_option(sock, level, option, 1)


def receive_refusal(sock: socket.socket) -> Any:
    """Return the next socket address that rejected a datagram, or None if there are no more."""
    if sys.platform == "win32" or not hasattr(socket, "MSG_ERRQUEUE"):
        return None
    try:
        return sock.recvmsg(0, 0, socket.MSG_ERRQUEUE)[3]
    except OSError:
        return None


def allow_large_datagrams(sock: socket.socket, size: int = _MAX_DATAGRAM_SIZE) -> None:
    """Let a socket send datagrams of up to `size` bytes: macOS' default buffer refuses more than 9216."""
    size = max(size, sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF))
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, size)


def forbid_fragments(sock: socket.socket) -> None:
    """Make the system refuse datagrams that do not fit in a packet; Linux then ignores the cached path MTU."""
    for level, option, value in _NO_FRAGMENTS:
        if sock.family == socket.AF_INET6 or level == socket.IPPROTO_IP:
            _try_option(sock, level, option, value)


def allow_fragments(sock: socket.socket) -> None:
    """Make Linux fragment IPv4 datagrams that do not fit in a packet, as other systems do by default."""
    if _IS_LINUX:
        _try_option(sock, socket.IPPROTO_IP, _IP_MTU_DISCOVER, 0)


def path_mtu(sock: socket.socket) -> int:
    """Return the path MTU of a connected socket, as reported by the system; 0 if unknown."""
    is_ipv6 = sock.family == socket.AF_INET6
    try:
        where = (socket.IPPROTO_IPV6, _IPV6_MTU) if is_ipv6 else (socket.IPPROTO_IP, _IP_MTU)
        return sock.getsockopt(*where) if _IS_LINUX else 0
    except OSError:
        return 0


def share_port(sock: socket.socket) -> None:
    """Allow other sockets with the same options to bind to this socket's port."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if hasattr(socket, "SO_REUSEPORT"):
        # Some sandboxes refuse it, but Linux shares a UDP port without it, too.
        _try_option(sock, socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)


def set_receive_buffer(sock: socket.socket, size: int) -> None:
    """Set the receive buffer to `size` bytes, or to the largest size that the system allows."""
    if _IS_LINUX and _try_option(sock, socket.SOL_SOCKET, _SO_RCVBUFFORCE, size):
        return
    while not _try_option(sock, socket.SOL_SOCKET, socket.SO_RCVBUF, size) and size > _MIN_BUFFER_SIZE:
        size //= 2  # macOS refuses sizes that are too large, other systems clamp them.


def join_group(sock: socket.socket, group: str, interface: str, index: int) -> None:
    """Join a multicast group on one interface, and filter out groups that only other sockets have joined.

    Args:
        sock: a socket of the group's address family.
        group: the group's numeric address.
        interface: an address of the interface; selects it for IPv4 on systems other than Linux.
        index: the interface index; selects it for IPv6, and on Linux also for IPv4.

    Raises:
        OSError: joining the group failed.
    """
    if sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, _ipv6_request(group, index))
    else:
        request = _ipv4_request(group, interface, index)
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
    receive_only_joined(sock)


def receive_only_joined(sock: socket.socket) -> None:
    """Keep a socket from receiving groups that other sockets have joined, which Linux does by default."""
    if _IS_LINUX:
        if sock.family == socket.AF_INET6:
            _try_option(sock, socket.IPPROTO_IPV6, _IPV6_MULTICAST_ALL, 0)
        else:
            _try_option(sock, socket.IPPROTO_IP, _IP_MULTICAST_ALL, 0)


def leave_group(sock: socket.socket, group: str, interface: str, index: int) -> None:
    """Undo `join_group`, unless the membership has vanished with the interface or its address."""
    with suppress(OSError):
        if ":" in group:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_LEAVE_GROUP, _ipv6_request(group, index))
        else:
            request = _ipv4_request(group, interface, index)
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_DROP_MEMBERSHIP, request)


def receive_only_from(sock: socket.socket, interface: str) -> None:
    """Keep a socket from receiving a group on other interfaces, where other sockets have joined it.

    Call it before binding. Only Linux needs it, and allows it without privileges since version 5.7.
    """
    if sys.platform == "linux":
        with suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())


def set_multicast_interface(sock: socket.socket, interface: str, index: int) -> None:
    """Set the outgoing interface for multicast; the arguments are those of `join_group`."""
    if sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, index)
    else:
        request = _ipv4_request("0.0.0.0", interface, index) if _IS_LINUX else socket.inet_aton(interface)
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, request)


def _ipv4_request(group: str, interface: str, index: int) -> bytes:
    """Return a `struct ip_mreqn` for Linux, a `struct ip_mreq` for other systems."""
    request = socket.inet_aton(group) + socket.inet_aton(interface)
    return request + struct.pack("@i", index) if _IS_LINUX else request


def _ipv6_request(group: str, index: int) -> bytes:
    """Return a `struct ipv6_mreq`."""
    return socket.inet_pton(socket.AF_INET6, group) + struct.pack("@i", index)


def _try_option(sock: socket.socket, level: int, option: int, value: int) -> bool:
    try:
        sock.setsockopt(level, option, value)
    except OSError:
        return False
    return True
