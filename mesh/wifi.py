"""Tracks which members use Wi-Fi, because multicast topics that a switch floods could saturate it.

A node lists the addresses of its Wi-Fi interfaces in a header. These tell others which of its links are wireless,
so a robot with Wi-Fi to the office may still use multicast on its internal Ethernet.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

from covey.system.interface import Flag, Hardware
from covey.system.interfaces import interface_addresses, is_wireless

from .headers import HEADER_WIFI
from .peers.record import PeerRecord

_MAX_ADDRESSES = 8


def wifi_headers() -> dict[str, str]:
    """Return the header that lists this machine's addresses on Wi-Fi or on links of unknown type, if it has any."""
    addresses, answers = [], dict[int, bool | None]()
    with suppress(OSError):  # The process has no free descriptors.
        # IPv4 comes first, because temporary IPv6 addresses could fill the header.
        for interface in sorted(interface_addresses(), key=lambda interface: interface.family):
            if interface.hardware == Hardware.ETHERNET and interface.has(Flag.RUNNING):
                if interface.index not in answers:
                    answers[interface.index] = is_wireless(interface)
                if answers[interface.index] is not False:
                    addresses.append(interface.address)
    return {HEADER_WIFI: " ".join(addresses[:_MAX_ADDRESSES])} if addresses else {}


def wifi_addresses(peers: Iterable[PeerRecord]) -> Iterator[tuple[str, str]]:
    """Yield each Wi-Fi address with its peer's name. A link-local one needs the zone from the peer's endpoint."""
    for record in peers:
        if (listed := record.announced_wifi) is None:
            listed = record.headers.get(HEADER_WIFI, "")
        for address in listed.split(maxsplit=_MAX_ADDRESSES)[:_MAX_ADDRESSES]:
            if not address.startswith("fe80:"):
                yield record.name, address
            elif record.endpoint.startswith(f"tcp://[{address}%"):
                yield record.name, record.endpoint.removeprefix("tcp://[").partition("]")[0]
