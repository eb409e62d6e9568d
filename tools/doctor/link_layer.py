"""Tests that need raw sockets: ARP (RFC 826, 5227), ICMP echoes (RFC 792), IGMP queries, cloned MACs and flooding.

::

    ARP    0      2      4     5     6      8            14          18           24
           | link | 0800 | 6   | 4   | kind | sender MAC | sender IP | target MAC | target IP |

    ICMP   0      1      2          4    6     8        16         18
           | type | code | checksum | id | seq | cookie | position | zeros ...
"""

import asyncio
import ctypes
import errno
import os
import select
import socket
import struct
import time
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from covey.system.datagrams import allow_fragments, set_receive_buffer
from covey.system.interface_lookup import list_interfaces
from covey.system.interface_record import Hardware, Interface
from covey.system.readers import socket_watcher
from covey.system.sockets import open_socket

_ARP = 0x0806
_ARP_LAYOUT = struct.Struct("!HHBBH6s4s6s4s")
_ETHERNET = 1
_IPV4 = 0x0800
_ARP_REQUEST = 1
_ARP_REPLY = 2
_BROADCAST_MAC = b"\xff" * 6
_ZERO_MAC = bytes(6)
_ARP_TRIES = 2
_ARP_TIMEOUT = 0.15
"""Seconds to wait for replies to each request."""
_MAX_ARP_REPLIES = 64


def packet_socket(protocol: int = 0) -> socket.socket:
    """Return a socket for the frames of a protocol, without their headers.

    Raises:
        OSError: it is not permitted, or the system is not Linux.
    """
    if not hasattr(socket, "AF_PACKET"):
        raise OSError(errno.EAFNOSUPPORT, os.strerror(errno.EAFNOSUPPORT))
    return open_socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(protocol))


def find_address_conflicts(interfaces: Iterable[Interface]) -> dict[str, tuple[str, ...]]:
    """Return this host's addresses that other hosts also use, with their MACs. Blocks briefly.

    Non-Ethernet interfaces, those that we may not open, and replies from this host's other NICs are skipped.
    """
    found = {}
    own = own_macs()
    for interface in interfaces:
        if interface.family == 4 and interface.hardware == Hardware.ETHERNET:
            macs = resolve_macs(interface, interface.address, is_own=True)
            others = [mac for mac in macs if mac not in own]
            if others:
                found[interface.address] = tuple(others)
    return found


def own_macs() -> frozenset[str]:
    """Return the MACs of the local interfaces that we have permission to open."""
    found = set()
    for name in {interface.name for interface in list_interfaces()}:
        try:
            with packet_socket() as link:
                link.bind((name, _ARP))
                found.add(link.getsockname()[4])
        except OSError:
            continue
    return frozenset(mac.hex(":") for mac in found - {_ZERO_MAC})


def read_columns(path: str) -> list[list[str]]:
    """Split each line of a file into columns, without comments; return an empty list if it cannot be read."""
    try:
        lines = Path(path).read_text(errors="replace").splitlines()
    except OSError:
        return []
    return [line.partition("#")[0].split() for line in lines]


def cached_mac(address: str) -> str | None:
    """Return the MAC that the kernel uses for a neighbour; empty if it has none, None for unknown."""
    rows = read_columns("/proc/net/arp")
    if not rows:
        return None
    return next((row[3] for row in rows[1:] if row[0] == address and row[2] != "0x0"), "")


def resolve_macs(
    interface: Interface, address: str, *, is_own: bool = False, timeout: float = _ARP_TIMEOUT
) -> tuple[str, ...]:
    """Return the MACs of all hosts on a link that claim an IPv4 address. Blocks briefly.

    Args:
        is_own: send an ARP probe (RFC 5227), which does not change the ARP tables of other hosts.
        timeout: seconds to wait for replies to each of two requests.
    """
    try:
        link = packet_socket(_ARP)
    except OSError:
        return ()
    with link:
        try:
            link.bind((interface.name, _ARP))
            return _send_arp_request(link, interface, address, is_own=is_own, timeout=timeout)
        except OSError:
            return ()


def _send_arp_request(
    link: socket.socket, interface: Interface, address: str, *, is_own: bool, timeout: float
) -> tuple[str, ...]:
    own = link.getsockname()[4]
    target = socket.inet_aton(address)
    sender = bytes(4) if is_own else socket.inet_aton(interface.address)
    request = _ARP_LAYOUT.pack(_ETHERNET, _IPV4, 6, 4, _ARP_REQUEST, own, sender, _ZERO_MAC, target)
    found: dict[str, None] = {}
    for _ in range(_ARP_TRIES):
        link.sendto(request, (interface.name, _ARP, 0, 0, _BROADCAST_MAC))
        deadline = time.monotonic() + timeout
        while len(found) < _MAX_ARP_REPLIES and (left := deadline - time.monotonic()) > 0:
            if not select.select([link], [], [], left)[0]:
                break
            mac = _parse_arp_reply(link.recv(2048), target)
            if mac is not None and mac != own:
                found[mac.hex(":")] = None
    return tuple(found)


def _parse_arp_reply(frame: bytes, target: bytes) -> bytes | None:
    """Return the MAC in an ARP reply for an address; None for other frames."""
    if len(frame) < _ARP_LAYOUT.size:
        return None
    _, protocol, _, _, kind, mac, address, _, _ = _ARP_LAYOUT.unpack_from(frame)
    return bytes(mac) if (protocol, kind, address) == (_IPV4, _ARP_REPLY, target) else None


_PING_HEADER_SIZE = 28
"""IP and ICMP header size in bytes."""
_ECHO_LAYOUT = struct.Struct("!BBHHH8sH")
_ECHO_REQUEST = 8
_ECHO_REPLY = 0
_PING_INTERVAL = 0.01
"""Seconds between packets for the same host."""


def ping(targets: Collection[str], sizes: Sequence[int], timeout: float = 1.0) -> dict[str, dict[int, float]]:
    """Ping hosts; return the round-trip time of each reply, by host and position.

    Args:
        sizes: the size of each packet in bytes, including headers; the result is keyed by position in this list.
        timeout: seconds to wait after the last one.

    Returns:
        An empty dict if sending echoes is not permitted.
    """
    found: dict[str, dict[int, float]] = {}
    try:
        icmp = _echo_socket()
    except OSError:
        return found
    found = {target: {} for target in targets}
    cookie = os.urandom(8)
    sent: dict[tuple[str, int], float] = {}
    with icmp:
        for position, size in enumerate(sizes):
            packet = _echo_request(cookie, position, size - _PING_HEADER_SIZE)
            for target in found:
                sent[target, position] = time.monotonic()
                try:
                    icmp.sendto(packet, (target, 0))
                except OSError:
                    continue  # It counts as lost.
            _collect_echoes(icmp, cookie, sent, found, time.monotonic() + _PING_INTERVAL)
        _collect_echoes(icmp, cookie, sent, found, time.monotonic() + timeout)
    return found


def _echo_socket() -> socket.socket:
    """Return an ICMP echo socket: an unprivileged one if the machine allows it, else a raw one."""
    try:
        icmp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM, socket.IPPROTO_ICMP)
    except OSError:
        icmp = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)
    allow_fragments(icmp)  # The other end may have to fragment the echo.
    return icmp


def _echo_request(cookie: bytes, position: int, size: int) -> bytes:
    body = _ECHO_LAYOUT.pack(_ECHO_REQUEST, 0, 0, os.getpid() & 0xFFFF, position, cookie, position)
    body = body.ljust(size + 8, b"\0")
    # The Internet checksum is the complement of the one's complement sum of all 16-bit words.
    total = sum(struct.unpack(f"!{len(body) // 2}H", body[: len(body) & ~1]))
    if len(body) % 2:
        total += body[-1] << 8
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return b"".join((body[:2], (~total & 0xFFFF).to_bytes(2, "big"), body[4:]))


def _collect_echoes(
    icmp: socket.socket,
    cookie: bytes,
    sent: dict[tuple[str, int], float],
    found: dict[str, dict[int, float]],
    deadline: float,
) -> None:
    """Receive echo replies until all have arrived or the deadline passes."""
    while sum(map(len, found.values())) < len(sent) and (left := deadline - time.monotonic()) > 0:
        if not select.select([icmp], [], [], left)[0]:
            return
        try:
            packet, (source, _) = icmp.recvfrom(65535)
        except OSError:
            continue
        if packet and packet[0] >> 4 == 4:  # Some sockets and systems include the IP header.
            packet = packet[(packet[0] & 0x0F) * 4 :]
        if len(packet) < _ECHO_LAYOUT.size:
            continue
        kind, _, _, _, _, echoed_cookie, position = _ECHO_LAYOUT.unpack_from(packet)
        if kind == _ECHO_REPLY and echoed_cookie == cookie and (source, position) in sent:
            found[source].setdefault(position, time.monotonic() - sent[source, position])


_SOURCE = slice(12, 16)
"""Source address in an IPv4 header."""
_ATTACH_FILTER = 26
_INSTRUCTION = struct.Struct("=HBBI")
_LINK_HEADER = 0xFFE00000
"""Offset of the link-layer header (SKF_LL_OFF, linux/filter.h)."""
_LOAD = 0x20
_LOAD_HALF = 0x28
_JUMP_EQUAL = 0x15
_RETURN = 0x06
_MAX_OWN_FRAMES = 64


@contextmanager
def own_mac_frames(interfaces: Iterable[Interface]) -> Iterator[set[tuple[str, str]]]:
    """Listen for frames with this host's own MACs: a cloned machine sends them, or a loop in the LAN.

    Yields the set of their interfaces and IPv4 source addresses, which grows while the context is open.
    """
    seen: set[tuple[str, str]] = set()
    watcher = socket_watcher(asyncio.get_running_loop())
    with ExitStack() as stack:
        for name in {interface.name for interface in interfaces if interface.hardware == Hardware.ETHERNET}:
            try:
                link = stack.enter_context(packet_socket())
                link.bind((name, 0))
                _filter_by_mac(link, link.getsockname()[4])
                link.bind((name, _IPV4))
            except OSError:
                continue
            watcher.add_reader(link, _handle_own_frame, link, name, seen)
            stack.callback(watcher.remove_reader, link)
        yield seen


def _handle_own_frame(link: socket.socket, name: str, seen: set[tuple[str, str]]) -> None:
    try:
        packet = link.recv(64)
    except OSError:
        return
    source = packet[_SOURCE]
    if len(source) == 4 and any(source) and len(seen) < _MAX_OWN_FRAMES:
        # A bridge's own queries come from 0.0.0.0.
        seen.add((name, socket.inet_ntoa(source)))


def _filter_by_mac(link: socket.socket, mac: bytes) -> None:
    """Attach a BPF filter that passes only frames from one MAC, so that a busy link costs nothing."""
    program = [
        (_LOAD, 0, 0, _LINK_HEADER + 6),
        (_JUMP_EQUAL, 0, 3, int.from_bytes(mac[:4], "big")),
        (_LOAD_HALF, 0, 0, _LINK_HEADER + 10),
        (_JUMP_EQUAL, 0, 1, int.from_bytes(mac[4:6], "big")),
        (_RETURN, 0, 0, 64),
        (_RETURN, 0, 0, 0),
    ]
    _attach_filter(link, program)


def _attach_filter(link: socket.socket, program: list[tuple[int, int, int, int]]) -> None:
    code = ctypes.create_string_buffer(b"".join(_INSTRUCTION.pack(*instruction) for instruction in program))
    link.setsockopt(
        socket.SOL_SOCKET, _ATTACH_FILTER, struct.pack("HL", len(program), ctypes.addressof(code))
    )


class _IpLayout(NamedTuple):
    """The EtherType of an IP version, and offsets in its packets."""

    ether_type: int
    protocol: int
    destination: slice
    udp_port: int


_IP_LAYOUTS = {4: _IpLayout(_IPV4, 9, slice(16, 20), 22), 6: _IpLayout(0x86DD, 6, slice(24, 40), 42)}
_LOAD_BYTE = 0x30
_SOL_PACKET = 263
_ADD_MEMBERSHIP = 1
_ALL_MULTICAST = 2
_MULTICAST_FRAME = 2
_MAX_SNIFFED = 2000


@contextmanager
def multicast_sniffer(interface: Interface, port: int) -> Iterator[socket.socket | None]:
    """Capture the multicast traffic to a UDP port that arrives on an interface, without joining any group.

    Yields a socket for `sniffed_groups`, or None if that is not permitted.
    """
    layout = _IP_LAYOUTS[interface.family]
    program = [
        (_LOAD_BYTE, 0, 0, layout.protocol),
        (_JUMP_EQUAL, 0, 3, socket.IPPROTO_UDP),
        (_LOAD_HALF, 0, 0, layout.udp_port),
        (_JUMP_EQUAL, 0, 1, port),
        (_RETURN, 0, 0, 64),
        (_RETURN, 0, 0, 0),
    ]
    with ExitStack() as stack:
        try:
            link = stack.enter_context(packet_socket())
            _attach_filter(link, program)
            set_receive_buffer(link, 4 << 20)
            # A network card drops the frames of other groups unless it is in all-multicast mode.
            membership = struct.pack("iHH8x", interface.index, _ALL_MULTICAST, 0)
            link.setsockopt(_SOL_PACKET, _ADD_MEMBERSHIP, membership)
            link.bind((interface.name, layout.ether_type))
        except OSError:
            yield None
        else:
            yield link


def sniffed_groups(link: socket.socket) -> Counter[str]:
    """Return the number of packets that a sniffer has buffered for each group."""
    groups: Counter[str] = Counter()
    with suppress(OSError):
        for _ in range(_MAX_SNIFFED):
            packet, (_, ether_type, kind, *_) = link.recvfrom(64)
            if kind == _MULTICAST_FRAME:
                version = 4 if ether_type == _IPV4 else 6
                group = ip_address(packet[_IP_LAYOUTS[version].destination])
                groups[str(group)] += 1
    return groups


IGMP_QUERY = 0x11
"""Type of a membership query (RFC 3376, section 4.1)."""


@contextmanager
def igmp_messages() -> Iterator[Counter[int] | None]:
    """Count IGMP messages by type; yields None if that is not permitted."""
    try:
        raw = open_socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_IGMP)
    except OSError:
        yield None
        return
    types: Counter[int] = Counter()
    watcher = socket_watcher(asyncio.get_running_loop())
    with raw:
        watcher.add_reader(raw, _count_igmp, raw, types)
        try:
            yield types
        finally:
            watcher.remove_reader(raw)


def _count_igmp(raw: socket.socket, types: Counter[int]) -> None:
    try:
        packet = raw.recv(2048)
    except OSError:
        return
    header = (packet[0] & 0x0F) * 4 if packet else 0
    types.update(packet[header : header + 1])
