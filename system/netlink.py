"""Linux netlink messages, which the kernel uses to describe interfaces, routes and TIPC.

::

    message                                   attribute, padded to 4 bytes
    0  length (with this header)   u32        0  length (with this header)  u16
    4  family, or 2 error, 3 done  u16        2  type, 0x8000 nested        u16
    6  flags                       u16        4  value
    8  sequence number             u32
    12 sender                      u32

All integers are in host byte order. Source: linux/netlink.h.
"""

import os
import socket
import sys
from collections.abc import Iterator
from struct import Struct

from covey.errors import ProtocolError

from .descriptors import closing_on_error
from .sockets import open_socket

HEADER = Struct("=IHHII")
ATTRIBUTE = Struct("=HH")
_TYPE_MASK = 0x3FFF

RTM_NEWLINK = 16
RTM_DELLINK = 17
RTM_GETLINK = 18
RTM_NEWADDR = 20
RTM_DELADDR = 21
RTM_GETADDR = 22
RTM_NEWROUTE = 24
RTM_DELROUTE = 25
RTM_GETROUTE = 26
NLMSG_ERROR = 2
NLMSG_DONE = 3
NLMSG_OVERRUN = 4
NLM_F_REQUEST = 0x1
NLM_F_DUMP = 0x300
_NLM_F_DUMP_INTR = 0x10
RTA_DST = 1
RTA_SRC = 2
RTA_OIF = 4
RTA_GATEWAY = 5
_GROUPS = 0x1 | 0x10 | 0x40 | 0x100 | 0x400
"""RTMGRP_LINK, RTMGRP_IPV4_IFADDR, RTMGRP_IPV4_ROUTE, RTMGRP_IPV6_IFADDR, RTMGRP_IPV6_ROUTE."""
RECEIVE_SIZE = 65_536
"""Receive buffer size in bytes; the kernel's datagrams are shorter."""
_NETLINK_ROUTE = 0
_NETLINK_GENERIC = 16
_FAMILY_GROUP = 1 << 15
"""The mask of group 16, GENL_ID_CTRL."""


def attributes(data: bytes) -> dict[int, bytes]:
    """Parse netlink attributes into a dict by type; the last one wins.

    Raises:
        ProtocolError: a length is invalid.
    """
    found: dict[int, bytes] = {}
    # A host with many containers has tens of thousands of attributes, so this loop avoids lookups and calls.
    unpack = ATTRIBUTE.unpack_from
    head = ATTRIBUTE.size
    size = len(data)
    offset = 0
    while offset + head <= size:
        length, kind = unpack(data, offset)
        end = offset + length
        if length < head or end > size:
            raise ProtocolError(f"invalid netlink attribute length {length} at offset {offset} of {size}")
        found[kind & _TYPE_MASK] = data[offset + head : end]
        offset = (end + 3) & ~3
    return found


def messages(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield type and body of each message in a datagram. Raises ProtocolError if a length is invalid."""
    offset = 0
    while offset + HEADER.size <= len(data):
        length, kind, *_ = HEADER.unpack_from(data, offset)
        if length < HEADER.size or offset + length > len(data):
            raise ProtocolError(f"invalid netlink message length {length} at offset {offset} of {len(data)}")
        yield kind, data[offset + HEADER.size : offset + length]
        offset += _padded(length)


def _padded(length: int) -> int:
    """Round a length up to a multiple of 4 bytes."""
    return (length + 3) & ~3


def integer(fields: dict[int, bytes], kind: int) -> int:
    """Return an attribute as an unsigned number; 0 if it is missing."""
    return int.from_bytes(fields.get(kind, b""), sys.byteorder)


def subscribe() -> socket.socket:
    """Return a socket that receives notifications. Raises OSError if the system does not support or permit it."""
    return _subscribe(_NETLINK_ROUTE, _GROUPS)


def subscribe_to_families() -> socket.socket:
    """Return a socket that is notified when a module registers a generic netlink family. Raises as `subscribe` does."""
    return _subscribe(_NETLINK_GENERIC, _FAMILY_GROUP)


def _subscribe(protocol: int, groups: int) -> socket.socket:
    kernel = _open(protocol)
    with closing_on_error(kernel):
        kernel.bind((0, groups))
    return kernel


def dump(request_type: int, request: bytes = bytes(16), protocol: int = _NETLINK_ROUTE) -> list[bytes]:
    """Return the links, addresses or sockets of this network namespace, as raw message bodies.

    Args:
        request_type: such as `RTM_GETLINK` or `RTM_GETADDR`.
        request: the body of the request; the default selects everything.
        protocol: the netlink family.

    Raises:
        OSError: the request failed.
        ProtocolError: the response is malformed.
    """
    return [body for kind, body in dump_messages(request_type, request, protocol) if kind != NLMSG_OVERRUN]


def dump_messages(
    request_type: int, request: bytes = bytes(16), protocol: int = _NETLINK_ROUTE
) -> Iterator[tuple[int, bytes]]:
    """Yield type and body of each message of a `dump` as it is read.

    An empty `NLMSG_OVERRUN` says that the kernel's list changed meanwhile, so that entries may be missing.
    """
    with _open(protocol) as kernel:
        header = HEADER.pack(HEADER.size + len(request), request_type, NLM_F_REQUEST | NLM_F_DUMP, 1, 0)
        kernel.sendto(header + request, (0, 0))
        while True:
            datagram = kernel.recv(RECEIVE_SIZE)
            _, _, flags, _, _ = HEADER.unpack_from(datagram)
            if flags & _NLM_F_DUMP_INTR:
                yield NLMSG_OVERRUN, b""
            for kind, body in messages(datagram):
                if kind == NLMSG_ERROR:
                    number = -int.from_bytes(body[:4], sys.byteorder, signed=True)
                    raise OSError(number, os.strerror(number))
                if kind == NLMSG_DONE:
                    return
                yield kind, body


def _open(protocol: int) -> socket.socket:
    if sys.platform != "linux":
        raise OSError("netlink is available only on Linux")
    return open_socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol)
