"""What Linux knows about IP beyond the list of interfaces. Other systems report nothing."""

from __future__ import annotations

import socket
from contextlib import suppress

from covey.errors import ProtocolError

from . import netlink

_ADDRESS_HEAD_SIZE = 8
_IFA_ADDRESS = 1
_IFA_LOCAL = 2
_IFA_BROADCAST = 4
_TEMPORARY = 0x01
_OPTIMISTIC = 0x04
_DEPRECATED = 0x20
_TENTATIVE = 0x40
"""IFA_F_* in linux/if_addr.h."""


def unsettled_addresses() -> tuple[set[str], set[str]]:
    """Return the IPv6 addresses that cannot be used yet, and those that will soon expire, such as privacy addresses."""
    tentative = set()
    temporary = set()
    with suppress(OSError, ProtocolError):
        for body in netlink.dump(netlink.RTM_GETADDR):
            if body[0] == socket.AF_INET6:
                packed = netlink.attributes(body[_ADDRESS_HEAD_SIZE:])[_IFA_ADDRESS]
                address = socket.inet_ntop(socket.AF_INET6, packed)
                flags = body[2]
                if flags & (_TENTATIVE | _OPTIMISTIC) == _TENTATIVE:
                    tentative.add(address)
                if flags & (_TEMPORARY | _DEPRECATED):
                    temporary.add(address)
    return tentative, temporary


def configured_broadcasts() -> dict[str, str]:
    """Return the broadcast address that was configured with each IPv4 address, and that Zyre uses."""
    found = {}
    with suppress(OSError, ProtocolError):
        for body in netlink.dump(netlink.RTM_GETADDR):
            fields = netlink.attributes(body[_ADDRESS_HEAD_SIZE:])
            if body[0] == socket.AF_INET and _IFA_BROADCAST in fields:
                found[socket.inet_ntoa(fields[_IFA_LOCAL])] = socket.inet_ntoa(fields[_IFA_BROADCAST])
    return found


def forwards_packets() -> bool:
    """Whether this machine routes between its networks. This reads a file."""
    with suppress(OSError), open("/proc/sys/net/ipv4/ip_forward", "rb") as setting:
        return setting.read(1) == b"1"
    return False
