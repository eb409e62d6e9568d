"""Tracks which members use Wi-Fi: they fall silent while they roam, and flooded multicast could saturate their link.

A node lists the addresses of its Wi-Fi interfaces in a header. These tell others which of its links are wireless,
so a robot with Wi-Fi to the office may still use multicast on its internal Ethernet.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress

from covey.system.interface_lookup import interface_addresses, is_wireless
from covey.system.interface_record import Hardware, Interface

from ..headers import HEADER_SILENCE, HEADER_WIFI, silence_text
from ..peer import Timings
from ..peers.record import PeerRecord

_MAX_ADDRESSES = 8
"""Wi-Fi addresses in one header. An adapter has only a few, and a peer must not be able to list any number."""
ROAMING_TIME = 10.0
"""Seconds of silence that a member on Wi-Fi announces by default. Moving to another access point takes a few."""
LINK_HEADERS = (HEADER_WIFI, HEADER_SILENCE)


def link_headers(timings: Timings, used: Collection[str]) -> dict[str, str]:
    """Return the headers with the addresses that may be on Wi-Fi, and with this node's silence, if they apply.

    Args:
        used: the names or addresses of the node's interfaces; empty for all.
    """
    # A link of unknown type is listed as Wi-Fi, so that it gets no multicast, but keeps the shorter timeouts of a
    # cable.
    addresses = [interface.address for interface, _ in _possibly_wireless()]
    headers = {}
    if addresses:
        headers[HEADER_WIFI] = " ".join(addresses[:_MAX_ADDRESSES])
    if timings.min_expired:
        headers[HEADER_SILENCE] = silence_text(timings.min_evasive, timings.min_expired)
    elif addresses and is_on_wifi(used):
        headers[HEADER_SILENCE] = silence_text(0.0, ROAMING_TIME)
    return headers


def is_on_wifi(used: Collection[str]) -> bool:
    """Return whether one of a node's interfaces is known to use Wi-Fi. `used` is as for `link_headers`."""
    for interface, is_certain in _possibly_wireless():
        is_used = not used or interface.name in used or interface.address in used
        if is_certain and is_used:
            return True
    return False


def _possibly_wireless() -> list[tuple[Interface, bool]]:
    """Return the running interfaces that may use Wi-Fi, each with whether that is certain."""
    found = []
    with suppress(OSError):  # The process has no free descriptors.
        for interface in interface_addresses():
            is_running_ethernet = interface.hardware == Hardware.ETHERNET and interface.has_carrier
            if is_running_ethernet and (is_wifi := is_wireless(interface)) is not False:
                found.append((interface, bool(is_wifi)))
    # IPv4 comes first, because temporary IPv6 addresses could fill the header.
    return sorted(found, key=lambda pair: pair[0].family)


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
