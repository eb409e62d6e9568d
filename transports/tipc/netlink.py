"""Reads TIPC's configuration (bearers, links and this node) over generic netlink.

A message has a header, see `covey.system.netlink`, and then::

    16 command u8, version u8, reserved u16
    20 attributes

Source: linux/genetlink.h, linux/tipc_netlink.h.
"""

import errno
import os
import socket
import sys
from collections.abc import Iterator
from struct import Struct

from covey.system.netlink import ATTRIBUTE, HEADER, attributes, messages

NETLINK_GENERIC = 16
GENL_CONTROL = 16
GET_FAMILY = 3
FAMILY_ID = 1
FAMILY_NAME = 2
TIPC_FAMILY = b"TIPCv2\0"
TYPE_ERROR = 2
TYPE_DONE = 3
FLAG_REQUEST = 0x001
FLAG_DUMP = 0x300
RECEIVE_SIZE = 65536
MAX_MESSAGES = 65536
TIMEOUT_SECONDS = 2.0

_COMMAND = Struct("=BBH")
_INT32 = Struct("=i")


def dump(command: int) -> list[dict[int, bytes]]:
    """Return the top-level attributes of every object that a TIPC get command lists.

    Raises:
        OSError: no netlink, or the kernel has no TIPC (ENOENT).
        ProtocolError: an answer is malformed.
    """
    if sys.platform != "linux":
        raise OSError(errno.EAFNOSUPPORT, "only Linux has netlink")
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_GENERIC) as sock:
        sock.settimeout(TIMEOUT_SECONDS)
        name = ATTRIBUTE.pack(ATTRIBUTE.size + len(TIPC_FAMILY), FAMILY_NAME) + _padded(TIPC_FAMILY)
        sock.send(_request(GENL_CONTROL, FLAG_REQUEST, GET_FAMILY, name))
        family = int.from_bytes(next(_replies(sock)).get(FAMILY_ID, b""), sys.byteorder)
        sock.send(_request(family, FLAG_REQUEST | FLAG_DUMP, command, b""))
        return list(_replies(sock, many=True))


def _replies(sock: socket.socket, *, many: bool = False) -> Iterator[dict[int, bytes]]:
    received = 0
    while received < MAX_MESSAGES:
        for kind, body in messages(sock.recv(RECEIVE_SIZE)):
            received += 1
            if kind == TYPE_DONE:
                return
            if kind == TYPE_ERROR:
                code = -_INT32.unpack_from(body)[0] if len(body) >= _INT32.size else errno.EPROTO
                raise OSError(code, os.strerror(code), "TIPC's netlink")
            yield attributes(body[_COMMAND.size :])
            if not many:
                return


def _request(family: int, flags: int, command: int, body: bytes) -> bytes:
    payload = _COMMAND.pack(command, 1, 0) + body
    return HEADER.pack(HEADER.size + len(payload), family, flags, 1, 0) + payload


def _padded(data: bytes) -> bytes:
    return data + bytes(-len(data) % 4)
