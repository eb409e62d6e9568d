"""Encodes an offered port as a service name (`docs/wire/services.md`).

::

    port://NAME [ADDRESS:]PORT up|down [TAG ...]        port://postgres 5432 up role=primary
"""

from __future__ import annotations

import re
from ipaddress import ip_address
from urllib.parse import quote, unquote

from covey.errors import OptionError
from covey.values import Value

from ..headers import MAX_STRING

PREFIX = "port://"
RESERVED_NAMES = ("addr", "tag")
"""DNS uses these labels for addresses and for machines by tag."""
_NAME = r"[a-z0-9](?:[a-z0-9-]{0,60}[a-z0-9])?"
"""A DNS label that leaves room for the underscore of SRV names."""
_SERVICE = re.compile(rf"{PREFIX}({_NAME}) (?:([0-9a-f.:]+):)?([0-9]{{1,5}}) (up|down)((?: [^ ]+)*)")


class OfferedPort(Value):
    """What a node announces about one port."""

    name: str
    port: int
    is_up: bool
    tags: tuple[str, ...] = ()
    address: str = ""
    """Empty if the port is at the node's own address."""


def encode(offered: OfferedPort) -> str:
    """Return the name of the service. Raises OptionError if it is too long."""
    endpoint = f"{offered.address}:{offered.port}" if offered.address else str(offered.port)
    head, tags = f"{PREFIX}{offered.name} {endpoint}", [quote(tag, safe="=/:,@+") for tag in offered.tags]
    # Measure with "down", the longer state, so that a change of state never exceeds the limit.
    if (excess := len(" ".join((head, "down", *tags))) - MAX_STRING) > 0:
        raise OptionError(
            "tags", f"an offer's name, port and tags share {MAX_STRING} bytes; these are {excess} too many"
        )
    return " ".join((head, "up" if offered.is_up else "down", *tags))


def decode(service: str) -> OfferedPort | None:
    """Return the port that the name of a service describes; None for any other name, or an invalid one."""
    if (match := _SERVICE.fullmatch(service)) is None:
        return None
    name, address, port, state, rest = match.groups("")
    tags = tuple(map(unquote, rest.split(" ")[1:]))
    if name in RESERVED_NAMES or not 0 < int(port) < 65536 or not all(map(str.isprintable, tags)):
        return None
    if address and not (address := host_address(address)):
        return None
    return OfferedPort(name, int(port), state == "up", tags, address)


def checked_name(name: str) -> str:
    """Validate and return the name of an offer. Raises OptionError unless it is usable as a DNS label."""
    if not re.fullmatch(_NAME, name):
        raise OptionError(
            "name", f"an offer's name has up to 62 lowercase letters, digits and hyphens; got {name!r:.80}"
        )
    if name in RESERVED_NAMES:
        raise OptionError("name", f"{name!r} is reserved for DNS; choose another name")
    return name


def host_address(text: str) -> str:
    """Return an IP address in canonical form; empty unless other programs can connect to it as is."""
    try:
        address = ip_address(text)
    except ValueError:
        return ""
    address = getattr(address, "ipv4_mapped", None) or address
    needs_zone = address.version == 6 and (address.is_link_local or "%" in text)
    return "" if address.is_unspecified or address.is_multicast or needs_zone else str(address)
