"""Lists and follows Linux's network interfaces over netlink. In a sandbox that forbids it, ioctls list them."""

import array
import errno
import fcntl
import socket
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from struct import Struct, calcsize

from covey.errors import ProtocolError

from .interface_record import Hardware, Interface
from .linux_devices import Address, Device, decode, describe, is_radio
from .linux_routes import is_default, with_default_route
from .netlink import (
    NLMSG_OVERRUN,
    RECEIVE_SIZE,
    RTM_DELADDR,
    RTM_DELLINK,
    RTM_DELROUTE,
    RTM_GETADDR,
    RTM_GETLINK,
    RTM_NEWROUTE,
    dump_messages,
    messages,
)

assert sys.platform != "win32"

_MESSAGES_PER_STEP = 32
"""Messages that are decoded before the event loop may do other work. Each takes about 30 microseconds."""

_SIOCGIFCONF = 0x8912
_SIOCGIFFLAGS = 0x8913
_SIOCGIFNETMASK = 0x891B
_SIOCGIFMTU = 0x8921
_SIOCGIFHWADDR = 0x8927
_NAME_SIZE = 16
_RESULT = slice(16, 18)
_MTU = slice(16, 20)
_ADDRESS = slice(20, 24)
"""In `struct ifreq`: the name's length, and the positions of a 16-bit result, an MTU and an IPv4 address."""
_IFREQ_SIZE = calcsize("@16sLLHBBB0L")
"""Size of `struct ifreq`, whose largest member is a `struct ifmap`."""
_IFCONF = Struct("@iP")
"""Length and address of a list of requests (`struct ifconf`)."""
_MAX_LISTED = 4096
_IPV6_ADDRESSES = "/proc/net/if_inet6"
_DEVICES = "/proc/net/dev"


def list_links() -> list[Interface]:
    """Return every interface of this network namespace, IPv4 addresses first."""
    contents = _Contents()
    try:
        for _ in contents.load():
            pass
        return contents.rows()
    except OSError, ProtocolError:
        return sorted(_query_ioctls(), key=lambda row: (row.index, row.family))


class _Contents:
    """A copy of the kernel's devices, addresses and routes."""

    def __init__(self) -> None:
        self.is_complete = True
        """False if messages were lost, so that it must be loaded again."""
        self._devices: dict[int, Device] = {}
        self._addresses: dict[object, Address] = {}
        self._routes: dict[int, frozenset[int]] = {}
        """The interfaces with a default route, by family. An outdated entry is removed, and read again on demand."""

    def load(self) -> Iterator[None]:
        """Read the devices and addresses, and yield after each step."""
        for request in (RTM_GETLINK, RTM_GETADDR):
            for count, (kind, body) in enumerate(dump_messages(request), 1):
                self.apply(kind, body)
                if count % _MESSAGES_PER_STEP == 0:
                    yield

    def apply(self, kind: int, body: bytes) -> bool:
        """Apply a message of the kernel, and return whether it may have changed a row."""
        if kind == NLMSG_OVERRUN:
            self.is_complete = False
            return False
        if kind in (RTM_NEWROUTE, RTM_DELROUTE) and is_default(body):
            self._routes.pop(body[0], None)
            return True
        if (subject := decode(kind, body)) is None:
            return False
        if isinstance(subject, Device):
            self._devices[subject.index] = subject
            if kind == RTM_DELLINK:
                del self._devices[subject.index]
        else:
            self._addresses[subject.key] = subject
            if kind == RTM_DELADDR:
                del self._addresses[subject.key]
        self._doubt_routes(subject.index)
        return True

    def _doubt_routes(self, index: int) -> None:
        """Forget the routes that involve a changed device, because the kernel removes them without a notification."""
        for family, routed in list(self._routes.items()):
            if index in routed:
                del self._routes[family]

    def routes(self, family: int) -> frozenset[int]:
        if family not in self._routes:
            self._routes[family] = with_default_route(family)
        return self._routes[family]

    def rows(self) -> list[Interface]:
        ipv4 = self.routes(socket.AF_INET)
        ipv6 = self.routes(socket.AF_INET6)
        return describe(self._devices, self._addresses.values(), ipv4 | ipv6)


class LinkTable:
    """Implements `InterfaceTable` by applying the kernel's notifications, so a change needs no new list of all devices.

    Args:
        notifications: the result of `netlink.subscribe`.
    """

    def __init__(self, notifications: socket.socket) -> None:
        self.version = 0
        self._socket = notifications
        self._contents = _Contents()
        self._contents.is_complete = False
        self._loading: Iterator[None] | None = None
        self._loads = 0
        """How often the contents were loaded, since the start or since a load failed."""
        self.latest: tuple[Interface, ...] | None = None
        self._latest_version = 0

    def rows(self, *, may_lag: bool) -> tuple[Interface, ...]:
        """Return the current rows. Raises OSError if they cannot be read."""
        loads = self._loads
        try:
            if may_lag and loads:
                self._receive()
            else:
                # While devices come and go, no load may ever be complete, so one has to do.
                while self._advance() and self._loads == loads:
                    pass
            return self._current_rows()
        except OSError, ProtocolError:  # A sandbox may permit notifications, but no requests.
            self.latest = None
            return tuple(list_links())

    def _current_rows(self) -> tuple[Interface, ...]:
        if self.latest is None or self._latest_version != self.version:
            self.latest = tuple(self._contents.rows())
            self._latest_version = self.version
        return self.latest

    def step(self, *, may_ask: bool) -> bool:
        """Do about a millisecond of work towards the current state, and return whether more may remain."""
        if self._contents.is_complete:
            return self._receive()
        with suppress(OSError, ProtocolError):
            if may_ask:
                return self._advance()
        # The subscribers will call `rows`, which then must not rely on the old contents.
        self.latest = None
        self._loads = 0
        self._loading = None
        self._discard_notifications()
        self.version += 1
        return False

    def prepare(self) -> Iterator[None]:
        """Read the routes and build the rows, in separate steps. Errors are left to `rows`."""
        try:
            for family in (socket.AF_INET, socket.AF_INET6):
                self._contents.routes(family)
                yield
            if self._loads:
                self._current_rows()
            yield
        except OSError, ProtocolError:
            self.latest = None

    def _advance(self) -> bool:
        if self._contents.is_complete:
            return self._receive()
        loading = self._loading or self._load()
        self._loading = None
        with suppress(StopIteration):
            next(loading)
            self._loading = loading
        return True

    def _load(self) -> Iterator[None]:
        """Replace the contents. Notifications wait meanwhile, and are then applied in their order."""
        self._discard_notifications()
        contents = _Contents()
        yield from contents.load()
        self._contents = contents
        if self._loads:
            self.version += 1
        self._loads += 1

    def _discard_notifications(self) -> None:
        while self._next_notification() is not None:
            self.version += 1

    def _receive(self) -> bool:
        for _ in range(_MESSAGES_PER_STEP):
            if not self._contents.is_complete:
                break
            if (datagram := self._next_notification()) is None:
                return not self._contents.is_complete
            try:
                for kind, body in messages(datagram):
                    if self._contents.apply(kind, body):
                        self.version += 1
            except ProtocolError:
                self._contents.is_complete = False
        return True

    def _next_notification(self) -> bytes | None:
        try:
            return self._socket.recv(RECEIVE_SIZE)
        except BlockingIOError:
            return None
        except OSError as error:
            self._contents.is_complete = False
            return b"" if error.errno == errno.ENOBUFS else None


def read_mtus(names: Iterable[str]) -> dict[str, int]:
    """Return the MTUs of interfaces. /sys would not do, because it may be hidden, or show another network namespace."""
    mtus = {}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        for name in names:
            with suppress(OSError):  # It has just been removed.
                answer = fcntl.ioctl(sock, _SIOCGIFMTU, name.encode().ljust(_IFREQ_SIZE, b"\0"))
                mtus[name] = int.from_bytes(answer[_MTU], sys.byteorder)
    return mtus


def _query_ioctls() -> Iterator[Interface]:
    """Yield the rows of all interfaces, without their kinds."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        rows = list(_query_addresses(sock))
        yield from rows
        names = {line.rpartition(":")[0].strip() for line in _read_lines(_DEVICES) if ":" in line}
        for name in names - {row.name for row in rows}:
            with suppress(OSError):  # It has just been removed.
                yield _interface(sock, name, 4, "", 0)


def _query_addresses(sock: socket.socket) -> Iterator[Interface]:
    buffer = array.array("B", bytes(_MAX_LISTED * _IFREQ_SIZE))
    listed = fcntl.ioctl(sock, _SIOCGIFCONF, _IFCONF.pack(len(buffer), buffer.buffer_info()[0]))
    for at in range(0, _IFCONF.unpack(listed)[0], _IFREQ_SIZE):
        request = buffer[at : at + _IFREQ_SIZE].tobytes()
        label = request[:_NAME_SIZE].partition(b"\0")[0].decode("ascii", "replace")
        address = socket.inet_ntoa(request[_ADDRESS])
        mask = int.from_bytes(fcntl.ioctl(sock, _SIOCGIFNETMASK, request)[_ADDRESS])
        yield _interface(sock, label, 4, address, mask.bit_count())
    for line in _read_lines(_IPV6_ADDRESSES):
        raw, _, prefix_length, _, _, name = line.split()
        address = socket.inet_ntop(socket.AF_INET6, bytes.fromhex(raw))
        yield _interface(sock, name, 6, address, int(prefix_length, 16))


def _read_lines(path: str) -> list[str]:
    try:
        with open(path, encoding="ascii", errors="replace") as lines:
            return list(lines)
    except OSError:  # Android hides the file, other sandboxes all of /proc
        return []


def _interface(sock: socket.socket, label: str, family: int, address: str, prefix_length: int) -> Interface:
    """Return an interface with the details that ioctls on any socket provide."""
    name = label.partition(":")[0]
    request = name.encode().ljust(_IFREQ_SIZE, b"\0")
    flags = int.from_bytes(fcntl.ioctl(sock, _SIOCGIFFLAGS, request)[_RESULT], sys.byteorder)
    try:
        hardware = int.from_bytes(fcntl.ioctl(sock, _SIOCGIFHWADDR, request)[_RESULT], sys.byteorder)
    except OSError:  # Android hides this from all programs
        hardware = Hardware.ETHERNET
    index = socket.if_nametoindex(name)
    return Interface(
        name,
        index,
        flags,
        hardware,
        family,
        address,
        prefix_length,
        label=label,
        is_wifi=is_radio(name, index),
    )
