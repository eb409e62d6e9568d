"""Lists Linux network interfaces over netlink, or through ioctls in a sandbox that forbids netlink."""

from __future__ import annotations

import array
import fcntl
import socket
import sys
from collections.abc import Iterator
from struct import Struct, calcsize

from covey.errors import ProtocolError

from .interface import Hardware, Interface
from .netlink import RTM_GETADDR, RTM_GETLINK, attributes, dump

assert sys.platform != "win32"

_LINK_HEAD = Struct("=2xHiH6x")
"""Hardware type, interface index and flags (ifinfomsg, rtnetlink(7))."""
_ADDRESS_HEAD = Struct("=BB2xI")
"""Family, prefix length and interface index (ifaddrmsg)."""
_IFLA_NAME, _IFLA_MASTER, _IFLA_LINKINFO, _IFLA_INFO_KIND, _IFLA_INFO_SLAVE_KIND = 3, 10, 18, 1, 4
_IFA_ADDRESS, _IFA_LOCAL, _IFA_LABEL = 1, 2, 3
_PLAIN = 2
"""With at most this many interfaces (one card) there is nothing to choose, so their kinds are not looked up."""

_SIOCGIFCONF, _SIOCGIFFLAGS, _SIOCGIFNETMASK, _SIOCGIFHWADDR = 0x8912, 0x8913, 0x891B, 0x8927
_NAME, _FIRST, _ADDRESS = 16, slice(16, 18), slice(20, 24)
"""Length of the name at the start of a request (`struct ifreq`, netdevice(7)), and the offsets of a number and an IPv4
address in the response.
"""
_REQUEST = calcsize("@16sLLHBBB0L")
"""Size of a request in bytes. The longest response is a `struct ifmap`."""
_LIST = Struct("@iP")
"""Length and address of a list of requests (`struct ifconf`)."""
_MAX_LISTED = 4096
_IPV6_ADDRESSES = "/proc/net/if_inet6"


def list_links() -> list[Interface]:
    """Return every interface of this network namespace, IPv4 addresses first."""
    try:
        return _query_netlink()
    except (OSError, ProtocolError):
        return sorted(_query_ioctls(), key=lambda row: (row.index, row.family))


def _query_netlink() -> list[Interface]:
    addresses: dict[int, list[tuple[int, str, int, str]]] = {}
    for body in dump(RTM_GETADDR):
        family, prefix, index = _ADDRESS_HEAD.unpack_from(body)
        if family in (socket.AF_INET, socket.AF_INET6):
            attrs = attributes(body[_ADDRESS_HEAD.size :])
            address = socket.inet_ntop(family, attrs.get(_IFA_LOCAL) or attrs[_IFA_ADDRESS])
            version = 4 if family == socket.AF_INET else 6
            addresses.setdefault(index, []).append((version, address, prefix, _text(attrs, _IFA_LABEL)))
    links = {}
    for body in dump(RTM_GETLINK):
        hardware, index, flags = _LINK_HEAD.unpack_from(body)
        links[index] = hardware, flags, attributes(body[_LINK_HEAD.size :])
    names = {index: _text(attrs, _IFLA_NAME) for index, (_, _, attrs) in links.items()}
    ports: dict[int, list[str]] = {}
    for index, (_, _, attrs) in links.items():
        ports.setdefault(int.from_bytes(attrs.get(_IFLA_MASTER, b""), sys.byteorder), []).append(names[index])
    rows = []
    for index, (hardware, flags, attrs) in links.items():
        about = attributes(attrs.get(_IFLA_LINKINFO, b"")) if len(links) > _PLAIN else {}
        for version, address, prefix, label in sorted(addresses.get(index, [(4, "", 0, "")]), key=_family):
            rows.append(
                Interface(
                    names[index],
                    index,
                    flags,
                    hardware,
                    version,
                    address,
                    prefix,
                    kind=_text(about, _IFLA_INFO_KIND),
                    part_of=_text(about, _IFLA_INFO_SLAVE_KIND),
                    ports=tuple(ports.get(index, ())),
                    label=label,
                )
            )
    return rows


def _family(row: tuple[int, str, int, str]) -> int:
    return row[0]


def _text(attrs: dict[int, bytes], kind: int) -> str:
    return attrs.get(kind, b"").rstrip(b"\0").decode("ascii", "replace")


def _query_ioctls() -> Iterator[Interface]:
    """Yield the addresses of all interfaces, without their kinds."""
    buffer = array.array("B", bytes(_MAX_LISTED * _REQUEST))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        listed = fcntl.ioctl(sock, _SIOCGIFCONF, _LIST.pack(len(buffer), buffer.buffer_info()[0]))
        for at in range(0, _LIST.unpack(listed)[0], _REQUEST):
            request = buffer[at : at + _REQUEST].tobytes()
            label = request[:_NAME].partition(b"\0")[0].decode("ascii", "replace")
            address = socket.inet_ntoa(request[_ADDRESS])
            mask = int.from_bytes(fcntl.ioctl(sock, _SIOCGIFNETMASK, request)[_ADDRESS])
            yield _interface(sock, label, 4, address, mask.bit_count())
        for line in _ipv6_addresses():
            raw, _, prefix_length, _, _, name = line.split()
            address = socket.inet_ntop(socket.AF_INET6, bytes.fromhex(raw))
            yield _interface(sock, name, 6, address, int(prefix_length, 16))


def _ipv6_addresses() -> list[str]:
    try:
        with open(_IPV6_ADDRESSES, encoding="ascii", errors="replace") as lines:
            return list(lines)
    except OSError:  # Android hides the file, other sandboxes all of /proc
        return []


def _interface(sock: socket.socket, label: str, family: int, address: str, prefix_length: int) -> Interface:
    """Return an interface with the details that ioctls on any socket provide."""
    name = label.partition(":")[0]
    request = name.encode().ljust(_REQUEST, b"\0")
    flags = int.from_bytes(fcntl.ioctl(sock, _SIOCGIFFLAGS, request)[_FIRST], sys.byteorder)
    try:
        hardware = int.from_bytes(fcntl.ioctl(sock, _SIOCGIFHWADDR, request)[_FIRST], sys.byteorder)
    except OSError:  # Android hides this from all programs
        hardware = Hardware.ETHERNET
    index = socket.if_nametoindex(name)
    return Interface(name, index, flags, hardware, family, address, prefix_length, label=label)
