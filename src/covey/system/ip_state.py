"""What Linux knows about IP beyond the list of interfaces. Other systems report nothing."""

from __future__ import annotations

from contextlib import suppress


def forwards_packets() -> bool:
    """Whether this machine routes between its networks. This reads a file."""
    with suppress(OSError), open("/proc/sys/net/ipv4/ip_forward", "rb") as setting:
        return setting.read(1) == b"1"
    return False
