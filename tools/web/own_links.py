"""Notices that this machine has lost its own link, so that the status page does not blame the other machines."""

import time
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network

from covey.discovery.interfaces import current_candidates
from covey.system.interface_record import Flag

_RETURN_TIME = 5.0
"""Seconds after a link's return in which the nodes behind it are not expected back yet."""


class OwnLinks:
    """The interfaces that this node uses, or has used. A system may remove an address along with its link.

    Args:
        pins: the interfaces that the user chose; empty for every usable one.
    """

    def __init__(self, pins: Sequence[str]) -> None:
        self._pins = pins
        self._networks: dict[str, set[IPv4Network | IPv6Network]] = {}
        """The networks of each interface, as of when it was last used."""
        self._down_at: dict[str, float] = {}
        """When each interface was last found without a link."""
        self._working: set[str] = set()

    def refresh(self) -> None:
        """Look at the interfaces again."""
        with suppress(OSError):  # The process has no free descriptors.
            used = [one.interface for one in current_candidates(self._pins) if one.is_used]
            rows = [row for row in used if not row.has(Flag.LOOPBACK)]
            self._networks |= {row.name: set() for row in rows}
            for row in rows:
                self._networks[row.name].add(ip_network((row.address, row.prefix_length), strict=False))
            self._working = {row.name for row in rows if row.has_carrier}
            self._down_at |= dict.fromkeys(self._networks.keys() - self._working, time.monotonic())

    @property
    def all_down(self) -> str:
        """The names of the interfaces if none has a link; otherwise empty."""
        return "" if self._working else ", ".join(sorted(self._networks))

    def down_towards(self, host: str) -> str:
        """Return the names of the interfaces whose lost link explains that a host does not answer; else empty."""
        since = time.monotonic() - _RETURN_TIME
        down = {name for name, at in self._down_at.items() if at > since}
        if down == self._networks.keys():
            return ", ".join(sorted(down))
        try:
            address = ip_address(host)
        except ValueError:  # Only TIPC reaches the host.
            return ""
        towards = {
            name for name, networks in self._networks.items() if any(address in one for one in networks)
        }
        return ", ".join(sorted(towards)) if towards <= down else ""
