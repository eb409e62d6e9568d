"""Encodes an offered port as a service name, and the details that go with it (`docs/internals/wire/services.md`).

::

    port://NAME [ADDRESS:]PORT up|down [TAG ...]        port://postgres 5432 up role=primary
"""

import re
from ipaddress import ip_address, ip_interface
from urllib.parse import quote, unquote

import msgspec
from msgspec.structs import replace

from covey.errors import OptionError
from covey.util.values import Value

from ..headers import MAX_DETAILS, MAX_STRING

PREFIX = "port://"
RESERVED_NAMES = ("addr", "tag")
"""DNS uses these labels for addresses and for machines by tag."""
MAX_ADDRESSES = 16
"""Maximum number of addresses that a node states."""
MAX_REASON = 200
"""Maximum characters in the reason why a port is down."""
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
    """The IP address that the user has given; empty if the port is at the node's own addresses."""


class PortDetails(Value, omit_defaults=True):
    """The facts about an offered port that the name of its service does not include."""

    at: int = 0
    """The addresses at which the check passes, or last passed: bit N stands for `Details.hosts[N]`. 0 means the address
    in the service's name, or else all addresses."""
    why: str = ""
    """Why the port is down."""
    failed: bool = False
    """Whether the node is about to leave because the port's program has failed."""
    maintenance: bool = False
    """Whether the port is announced as down because its node is in maintenance."""
    timed_out: bool = False
    """Whether the port has been up, and is down only because its checks take too long."""


class Details(Value, omit_defaults=True):
    """What a node states about its machine and its ports. It changes in one step with the node's services."""

    host: str
    id: str
    """An id that is the same for all nodes of a machine or container."""
    addresses: tuple[str, ...] = ()
    """The machine's addresses as `ADDRESS/PREFIX`, the best first."""
    inner: tuple[str, ...] = ()
    """The machine's addresses on bridges for containers and virtual machines, which other machines may have too."""
    direct: bool = False
    """Whether all seeds see the node at one of these addresses, and so without NAT."""
    ports: dict[str, PortDetails] = msgspec.field(default_factory=dict)
    """The details of the node's ports, by `port_key`."""
    maintenance: str = ""
    """Why the node is in maintenance; empty if it is not."""
    link_local: tuple[str, ...] = ()
    """An agent's link-local IPv6 addresses, by which callers recognize the providers on its machine."""

    @property
    def hosts(self) -> tuple[str, ...]:
        """All addresses, without their prefixes."""
        return tuple(entry.partition("/")[0] for entry in (*self.addresses, *self.inner))


def encode(offered: OfferedPort) -> str:
    """Return the name of the service. Raises OptionError if it is too long."""
    endpoint = f"{offered.address}:{offered.port}" if offered.address else str(offered.port)
    head = f"{PREFIX}{offered.name} {endpoint}"
    tags = [quote(tag, safe="=/:,@+") for tag in offered.tags]
    # Measure with "down", the longer state, so that a change of state never exceeds the limit.
    excess = len(" ".join((head, "down", *tags))) - MAX_STRING
    if excess > 0:
        raise OptionError(
            "tags",
            f"an offer's name, port and tags share {MAX_STRING} bytes; these are {excess} too many. "
            "Give further tags to its node, with node.join(TAG) or an agent's --tag",
        )
    return " ".join((head, "up" if offered.is_up else "down", *tags))


def decode(service: str) -> OfferedPort | None:
    """Return the port that the name of a service describes; None for any other name, or an invalid one."""
    if (match := _SERVICE.fullmatch(service)) is None:
        return None
    name, address, port, state, rest = match.groups("")
    tags = tuple(map(unquote, rest.split(" ")[1:]))
    if name in RESERVED_NAMES:
        return None
    if not 0 < int(port) < 65536:
        return None
    if not all(map(str.isprintable, tags)):
        return None
    if address:
        address = host_address(address)
        if not address:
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
    if address.is_unspecified or address.is_multicast:
        return ""  # Such an address does not name one host.
    if address.version == 6:
        needs_zone = address.is_link_local or "%" in text
        if needs_zone:
            return ""  # A zone names an interface, and so means nothing on another machine.
    return str(address)


def port_key(service: str) -> str:
    """Return the `NAME [ADDRESS:]PORT` of a service, under which `Details` lists it."""
    return " ".join(service.removeprefix(PREFIX).split(" ", 2)[:2])


def maintenance_text(reason: str) -> str:
    """Return the reason for maintenance as it is shown next to another state; empty without one."""
    return reason and f"in maintenance: {reason}"


def printable_reason(text: str) -> str:
    """Return a reason as one short line that is safe to show."""
    line = "".join(character if character.isprintable() else " " for character in text[: MAX_REASON + 1])
    return line if len(line) <= MAX_REASON else f"{line[: MAX_REASON - 1]}…"


def encode_details(details: Details) -> str:
    """Return the details as JSON, without the reasons if they would make it too long."""
    encoded = msgspec.json.encode(details)
    if len(encoded) > MAX_DETAILS:
        ports = {key: replace(port, why="") for key, port in details.ports.items()}
        encoded = msgspec.json.encode(replace(details, ports=ports))
    return encoded.decode()


def decode_details(text: str) -> Details | None:
    """Return the details of a peer; None if it sent none, or invalid ones."""
    try:
        details = msgspec.json.decode(text, type=Details)
        stated = (*details.addresses, *details.inner)
        if not 0 < len(stated) <= MAX_ADDRESSES:
            return None
        for entry in stated:
            is_canonical = host_address(str(ip_interface(entry).ip)) == entry.partition("/")[0]
            if not is_canonical:
                return None
    except msgspec.DecodeError, ValueError, RecursionError:
        return None
    return details


def is_loopback(address: str) -> bool:
    """Whether an address in canonical form leads each client to its own machine."""
    return address.startswith("127.") or address == "::1"
