"""Keep this process on the loopback interface, also where it has no network namespace.

The guard wraps the socket calls that can put a packet on a wire. A call that would leave the machine is recorded as a
violation, and fails before it reaches the system. Child processes are beyond its reach, so without a namespace none may
be started.
"""

import asyncio
import errno
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache, wraps
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any
from weakref import WeakSet

import pytest

from covey.system import interface_lookup, interface_snapshot
from covey.system.interface_lookup import list_interfaces
from covey.system.interface_record import Flag

NO_SUBPROCESSES = "starts a process, which is only safe in a network namespace"

_SPAWN_EVENTS = frozenset({"subprocess.Popen", "os.exec", "os.posix_spawn", "os.spawn", "os.system"})
_LDCONFIG = "/sbin/ldconfig"
"""`ctypes.util.find_library` runs this when zeroconf is imported."""
_LOCAL_FAMILIES = frozenset(getattr(socket, name, None) for name in ("AF_UNIX", "AF_NETLINK"))
_LOCALHOST = {socket.AF_INET: "127.0.0.1", socket.AF_INET6: "::1"}
_IP_PKTINFO, _IPV6_PKTINFO = 8, 50  # These are Linux's numbers; covey uses the options only there.
_JOIN_OPTIONS = frozenset(
    {(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP), (socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP)}
)
_MULTICAST_INTERFACE_OPTIONS = frozenset(
    {(socket.IPPROTO_IP, socket.IP_MULTICAST_IF), (socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF)}
)


class NetworkGuard:
    """Refuses traffic that is not for the loopback interface while `is_active`, and lists it in `violations`."""

    def __init__(self) -> None:
        self.is_active = True
        self.refused_process = False
        self.violations: list[str] = []
        self._loopback_indexes = {row.index for row in list_interfaces() if row.has(Flag.LOOPBACK)}
        self._multicast_on_loopback: WeakSet[socket.socket] = WeakSet()

    def install(self) -> None:
        """Wrap the socket calls for the rest of this process's life."""
        self._check_before(socket.socket, "bind", self._check_bind)
        self._check_before(socket.socket, "connect", self._check_connect)
        self._check_before(socket.socket, "connect_ex", self._check_connect)
        self._check_before(socket.socket, "sendto", self._check_sendto)
        self._check_before(socket.socket, "setsockopt", self._check_option)
        if hasattr(socket.socket, "sendmsg"):
            self._check_before(socket.socket, "sendmsg", self._check_sendmsg)
        for name in ("gethostbyname", "gethostbyname_ex"):
            self._check_before(socket, name, _require_local_name)
        for name in ("gethostbyaddr", "getnameinfo"):
            self._check_before(socket, name, _refuse_reverse_lookup)
        self._resolve_only_localhost()
        if sys.platform == "win32":  # The proactor event loop bypasses the methods of sockets.
            from asyncio.windows_events import IocpProactor

            self._check_before(IocpProactor, "connect", lambda _, *call: self._check_connect(*call))
            self._check_before(IocpProactor, "sendto", self._check_proactor_sendto)

    def replace_namespace(self) -> None:
        """Do what a namespace would: show covey only the loopback interface. Also forbid child processes."""
        list_all = interface_snapshot.current_rows
        interface_lookup.current_rows = lambda: tuple(row for row in list_all() if row.has(Flag.LOOPBACK))
        sys.addaudithook(self._audit)

    def _audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in _SPAWN_EVENTS and self.is_active and arguments[0] != _LDCONFIG:
            self.refused_process = True
            _cancel_test()
            pytest.skip(NO_SUBPROCESSES)

    def _check_before(self, owner: object, name: str, check: Callable[..., None]) -> None:
        original = getattr(owner, name)

        @wraps(original)
        def checked(*arguments: Any, **options: Any) -> Any:
            if self.is_active:
                check(*arguments, **options)
            return original(*arguments, **options)

        setattr(owner, name, checked)

    def _resolve_only_localhost(self) -> None:
        """Answer lookups without a name server: every name but `localhost` is unknown."""
        original = socket.getaddrinfo

        @wraps(original)
        def getaddrinfo(
            host: Any, port: Any, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0
        ) -> Any:
            if self.is_active:
                flags |= socket.AI_NUMERICHOST
                if host in ("localhost", b"localhost"):
                    host = _LOCALHOST.get(family, "127.0.0.1")
            return original(host, port, family, type, proto, flags)

        socket.getaddrinfo = getaddrinfo

    def _check_bind(self, sock: socket.socket, address: Any) -> None:
        if sock.family in _LOCALHOST and address[0] not in ("", "<broadcast>"):
            _require_local_name(address[0])  # The socket would look the name up by itself.

    def _check_connect(self, sock: socket.socket, address: Any) -> None:
        try:
            self._check_destination(sock, address)
        except OSError:
            if sock.type == socket.SOCK_DGRAM:  # This only looks up a route, and there is none.
                self.violations.pop()
            raise

    def _check_sendto(self, sock: socket.socket, *arguments: Any) -> None:
        self._check_destination(sock, arguments[-1])

    def _check_proactor_sendto(
        self, _: object, sock: Any, _data: Any, _flags: int = 0, addr: Any = None
    ) -> None:
        self._check_destination(sock, addr)

    def _check_sendmsg(
        self,
        sock: socket.socket,
        _buffers: Any,
        ancillary: Sequence[Any] = (),
        _flags: int = 0,
        address: Any = None,
    ) -> None:
        index = 0
        for level, kind, data in ancillary:
            if (level, kind) == (socket.IPPROTO_IP, _IP_PKTINFO):
                index = int.from_bytes(data[:4], sys.byteorder)
            elif (level, kind) == (socket.IPPROTO_IPV6, _IPV6_PKTINFO):
                index = int.from_bytes(data[16:20], sys.byteorder)
        self._check_destination(sock, address, index)

    def _check_destination(self, sock: socket.socket, address: Any, index: int = 0) -> None:
        """Check where a packet goes; `index` is the interface that the call itself selects, or 0."""
        if address is None or sock.family in _LOCAL_FAMILIES:
            return
        if sock.family not in _LOCALHOST:
            self._refuse(f"a packet to {address!r}")
        host = _parse(address[0] or _LOCALHOST[sock.family])
        if index := index or (address[3] if len(address) == 4 else 0):
            is_local = host is not None and index in self._loopback_indexes
        elif host is None:
            is_local = address[0] == "localhost"
        elif host.is_multicast:
            is_local = sock in self._multicast_on_loopback and "%" not in address[0]
        else:
            is_local = host.is_loopback or host.is_unspecified
        if not is_local:
            self._refuse(f"a packet to {address[0]}")

    def _check_option(self, sock: socket.socket, level: int, option: int, value: Any, *_length: int) -> None:
        if (level, option) in _JOIN_OPTIONS:  # The system announces a join by IGMP or MLD.
            group_size = 4 if level == socket.IPPROTO_IP else 16
            if not self._selects_loopback(level, value[group_size:]):
                self._refuse(f"a join of the group {ip_address(bytes(value[:group_size]))}")
        elif (level, option) in _MULTICAST_INTERFACE_OPTIONS:
            if isinstance(value, int):
                value = value.to_bytes(4, sys.byteorder)
            if self._selects_loopback(level, value[4:] or value):
                self._multicast_on_loopback.add(sock)
            else:
                self._multicast_on_loopback.discard(sock)

    def _selects_loopback(self, level: int, interface: bytes) -> bool:
        """Check the end of an `ipv6_mreq` (an index) or of an `ip_mreqn` (an address and an optional index)."""
        if level == socket.IPPROTO_IPV6:
            return int.from_bytes(interface, sys.byteorder) in self._loopback_indexes
        if index := int.from_bytes(interface[4:], sys.byteorder):
            return index in self._loopback_indexes
        return IPv4Address(bytes(interface[:4])).is_loopback

    def _refuse(self, what: str) -> None:
        self.violations.append(what)
        raise OSError(errno.ENETUNREACH, f"the tests' network guard refused {what}")


def _cancel_test() -> None:
    """End an async test, which would otherwise wait for a process that another task could not start."""
    with suppress(RuntimeError):  # No event loop is running.
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            if getattr(task.get_coro(), "__name__", "").startswith("test_"):
                task.cancel()


@lru_cache(maxsize=1024)
def _parse(host: str) -> IPv4Address | IPv6Address | None:
    """Return a numeric address, or None for a name."""
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def _require_local_name(host: str) -> None:
    if host != "localhost" and _parse(host) is None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")


def _refuse_reverse_lookup(*_arguments: Any) -> None:
    raise socket.herror(1, "Unknown host")
