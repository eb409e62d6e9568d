"""Sightings: a discovery backend's report that a node is at an endpoint, or has said goodbye."""

from collections.abc import Callable, Mapping
from uuid import UUID

from msgspec import field

from covey.errors import EndpointError
from covey.system.interface_lookup import zone_number, zone_of
from covey.util.values import Value

UUID_VERSION = 8
"""UUID version of nodes that announce (RFC 9562, section 5.8): a node that receives their plain beacon waits for the
announcement."""
_VERSION_SHIFT = 76
_VARIANT_SHIFT = 62
_VARIANT = 0b10
"""UUID variant of RFC 9562, section 4.1."""


class Place:
    """The source of a datagram. One is created per datagram, so it must be cheap.

    Attributes:
        host: numeric address, without zone.
        port: UDP port.
        interface: name of the interface through which it is reached; empty if the kernel selects it.
        index: the interface index; 0 if it is unknown.
        relay: the hub that forwarded it, in which case it has no address; None for a UDP datagram.
        is_remote: whether it is known to be another machine, which saves asking the kernel.
    """

    __slots__ = ("host", "index", "interface", "is_remote", "port", "relay")

    def __init__(self, host: str, port: int, interface: str, index: int, relay: UUID | None = None) -> None:
        self.relay = relay
        self.host = host
        self.port = port
        self.interface = interface
        self.index = index
        self.is_remote = False

    @classmethod
    def through(cls, hub: UUID) -> Place:
        """Return the place of a node whose datagrams a hub forwards."""
        return cls("", 0, "", 0, hub)

    def endpoint(self, port: int) -> str:
        """Return the TCP endpoint of a port on that host; a link-local address includes its interface."""
        if ":" in self.host:
            zone = ""
            if self.host.startswith("fe80:"):
                zone = f"%{zone_of(self.index) if self.index else self.interface}"
            return f"tcp://[{self.host}{zone}]:{port}"
        return f"tcp://{self.host}:{port}"


class Sighting(Value):
    """One report about one node from one backend."""

    uuid: UUID
    via: str
    """The backend: beacon, mdns, gossip, tipc, etcd, seed, manual."""
    endpoint: str | None
    """Where it can be reached, such as `tcp://10.0.0.1:49152`; None if it said goodbye."""
    public_key: bytes | None = None
    """The public key if the backend's seal proves it, else None."""
    claimed_key: bytes | None = None
    """The public key in an unsealed report (a ZRE beacon of version 3), which can be forged."""
    interface: str | None = None
    """Name of the interface on which the report arrived."""
    source: str | None = None
    """Numeric address of the report's sender; also set for a goodbye."""
    headers: Mapping[str, str] = field(default_factory=dict)
    out_of_reach: bool = False
    """For a departure: the backend lost contact, so the node may still be alive."""
    interval: float | None = None
    """Seconds between announcements, as the node reports them."""

    @property
    def is_departure(self) -> bool:
        """Whether the node said goodbye."""
        return self.endpoint is None


def udp_place(endpoint: str | None, *, link_local: bool = False) -> Place | None:
    """Return the UDP address of a mailbox endpoint; None for a name, and for a zone unless `link_local` is set."""
    from covey.endpoint import parse_tcp  # A node that finds its peers on the link never needs it.

    if endpoint is None or not endpoint.startswith("tcp://"):
        return None
    try:
        address = parse_tcp(endpoint, for_bind=False)
        host, _, zone = address.host.partition("%")
        if zone and link_local:
            return Place(host, address.port, "", zone_number(zone))
    except EndpointError, OSError:
        return None
    is_routable = address.is_numeric and not zone
    return Place(host, address.port, "", 0) if is_routable else None


def new_uuid(random: Callable[[int], bytes]) -> UUID:
    """Return a uuid for a node that announces itself: random except for six bits (RFC 9562, section 5.8)."""
    number = int.from_bytes(random(16), "big")
    number &= ~(0xF << _VERSION_SHIFT)
    number |= UUID_VERSION << _VERSION_SHIFT
    number &= ~(0x3 << _VARIANT_SHIFT)
    number |= _VARIANT << _VARIANT_SHIFT
    return UUID(int=number)


def announces(uuid: UUID) -> bool:
    """Whether a node with this uuid announces itself, so that no connection is needed to learn about it."""
    return uuid.int >> _VERSION_SHIFT & 0xF == UUID_VERSION
