"""Tells what kind of link leads to a host, so that traffic can take the best one."""

import enum
from contextlib import suppress

from covey.system.interface_lookup import is_wireless, route_source

from .interfaces import current_candidates
from .topology import Role


class LinkKind(enum.IntEnum):
    """The kinds of links, from the best to the worst."""

    LOCAL = 0
    CABLE = 1
    """Also a bridge for containers, and a link of which the system does not say whether it is Wi-Fi."""
    WIFI = 2
    TUNNEL = 3


def link_kind_towards(host: str) -> LinkKind | None:
    """Return the kind of link through which the system routes to a numeric address; None if there is no route."""
    if (source := route_source(host)) is None:
        return None
    address = source.partition("%")[0]
    with suppress(OSError):  # The process has no free descriptors.
        for candidate in current_candidates():
            if candidate.interface.address != address or candidate.interface.scoped != source:
                continue
            if candidate.role is Role.LOOPBACK:
                return LinkKind.LOCAL
            if candidate.role is Role.TUNNEL:
                return LinkKind.TUNNEL
            return LinkKind.WIFI if is_wireless(candidate.interface) else LinkKind.CABLE
    return None
