"""TIPC addresses: `tipc://` endpoints as in libzmq, and the tuples of Python's sockets.

===========================  =====================================================  ===================
endpoint                     meaning                                                legal for
===========================  =====================================================  ===================
`tipc://{type,lower,upper}`  a service range                                        bind, multicast
`tipc://{type,instance}`     a service; `{type,instance}@z.c.n` or                  bind (range of one),
                             `{type,instance@z.c.n}` looks only on that node        connect
`tipc://<z.c.n:port>`        one socket                                             connect
`tipc://<*>`                 a socket address that the kernel chooses               bind
===========================  =====================================================  ===================

Like libzmq, the parser reads the start of the text and ignores the rest: whitespace may precede a number, the closing
bracket may be missing, and a range may have a domain, which has no effect. Numbers that libzmq would silently wrap
around are refused. There are two additions, which libzmq refuses: `@node` after a service limits a bind to clients on
this node, and a connect to services on this node; `@cluster` is the default. A service without a domain is looked up in
the whole cluster; libzmq looks in domain 1.0.0, which finds nothing unless nodes were given such addresses by hand.
"""

import enum
import re

from covey.endpoint import parse_number
from covey.errors import EndpointError
from covey.util.values import Value

SCHEME = "tipc://"
RESERVED_TYPES = 64
"""Service types below this one are reserved for the kernel (linux/tipc.h)."""
UINT32_MAX = 0xFFFFFFFF

# Constants from linux/tipc.h, which Python defines only on Linux.
ADDR_RANGE = 1
ADDR_SERVICE = 2
ADDR_SOCKET = 3
SCOPE_CLUSTER = 2
SCOPE_NODE = 3

SocketTuple = tuple[int, int, int, int, int]
"""(kind, v1, v2, v3, scope), an address for Python's AF_TIPC sockets."""

_NUMBER = r"\s*\+?(\d+)"
_RANGE = re.compile(rf"\{{{_NUMBER},{_NUMBER},{_NUMBER}", re.ASCII)
_SERVICE = re.compile(rf"\{{{_NUMBER},{_NUMBER}", re.ASCII)
_SOCKET = re.compile(rf"<{_NUMBER}\.{_NUMBER}\.{_NUMBER}:{_NUMBER}", re.ASCII)
_DOMAIN = re.compile(rf"@{_NUMBER}\.{_NUMBER}\.{_NUMBER}(\}}?)", re.ASCII)


class Scope(enum.Enum):
    """Which nodes can find a service."""

    CLUSTER = "cluster"
    """Every node of the cluster."""
    NODE = "node"
    """Only this node."""


class ServiceRange(Value):
    """The instances `lower` to `upper` of a service type."""

    type: int
    lower: int
    upper: int
    scope: Scope = Scope.CLUSTER

    def to_tuple(self) -> SocketTuple:
        """Return the address for `bind` or `sendto`."""
        scope = SCOPE_NODE if self.scope is Scope.NODE else SCOPE_CLUSTER
        return (ADDR_RANGE, self.type, self.lower, self.upper, scope)

    def __str__(self) -> str:
        return f"{SCHEME}{{{self.type}, {self.lower}, {self.upper}}}{_scope_suffix(self.scope)}"


class ServiceAddress(Value):
    """One instance of a service type, bound anywhere in the cluster."""

    type: int
    instance: int
    domain: int = 0
    """The 32-bit address of the node to search; 0 for all."""
    scope: Scope = Scope.CLUSTER
    """With NODE, only services on this node are found."""

    def to_tuple(self) -> SocketTuple:
        """Return the address for `connect`, without the domain, which Python cannot express."""
        return (ADDR_SERVICE, self.type, self.instance, 0, 0)

    def as_range(self) -> ServiceRange:
        """Return the range to bind for this address."""
        return ServiceRange(self.type, self.instance, self.instance, self.scope)

    def __str__(self) -> str:
        suffix = f"@{format_node(self.domain)}" if self.domain else _scope_suffix(self.scope)
        return f"{SCHEME}{{{self.type}, {self.instance}}}{suffix}"


class SocketAddress(Value):
    """A specific socket on a specific node."""

    node: int
    """The node's 32-bit address; 0 if it is not in a cluster."""
    port: int

    def to_tuple(self) -> SocketTuple:
        """Return the address for `connect` or `sendto`."""
        return (ADDR_SOCKET, self.node, self.port, 0, 0)

    def __str__(self) -> str:
        return f"{SCHEME}<{format_node(self.node)}:{self.port}>"


class Ephemeral(Value):
    """The address that the kernel gives to every socket."""

    def __str__(self) -> str:
        return f"{SCHEME}<*>"


TipcAddress = ServiceRange | ServiceAddress | SocketAddress | Ephemeral


def format_node(node: int) -> str:
    """Return a node's 32-bit address as zone.cluster.node (8, 12 and 12 bits), the way libzmq prints it."""
    return f"{node >> 24}.{node >> 12 & 0xFFF}.{node & 0xFFF}"


def parse(endpoint: str) -> TipcAddress:
    """Parse a `tipc://` endpoint. Raises EndpointError if it is malformed or a number is out of range."""
    if not endpoint.startswith(SCHEME):
        raise EndpointError(endpoint, f"does not start with {SCHEME}")
    text = endpoint[len(SCHEME) :]
    if text.startswith("<*>"):
        return Ephemeral()
    if match := _SOCKET.match(text):
        zone, cluster, node, port = (_uint32(endpoint, number) for number in match.groups())
        return SocketAddress(_node(endpoint, zone, cluster, node), port)
    return _parse_service(endpoint, text)


def parse_for_bind(endpoint: str) -> ServiceRange | Ephemeral:
    """Parse an endpoint for bind.

    Raises EndpointError if it is malformed, or a socket address, which only the kernel can assign.
    """
    address = parse(endpoint)
    if isinstance(address, SocketAddress):
        raise EndpointError(endpoint, "a socket address cannot be chosen; bind <*> or a service")
    return address.as_range() if isinstance(address, ServiceAddress) else address


def parse_for_connect(endpoint: str) -> ServiceAddress | SocketAddress:
    """Parse an endpoint for connect. Raises EndpointError if it is malformed, `<*>` or a range."""
    address = parse(endpoint)
    if isinstance(address, Ephemeral):
        raise EndpointError(endpoint, "<*> is valid only for bind")
    if isinstance(address, ServiceRange):
        raise EndpointError(
            endpoint, "a range is valid only for bind; connect to one instance: {type,instance}"
        )
    return address


def from_tuple(address: tuple[int, ...]) -> SocketAddress:
    """Return the socket address for a result of `getsockname`, `getpeername` or `recvfrom`."""
    kind, node, port = address[:3]
    if kind != ADDR_SOCKET:
        raise ValueError(f"not a socket address: {address!r}")
    return SocketAddress(node, port)


def _parse_service(endpoint: str, text: str) -> ServiceRange | ServiceAddress:
    domain, scope = _parse_suffix(endpoint, text)
    if match := _RANGE.match(text):
        kind, lower, upper = (_uint32(endpoint, number) for number in match.groups())
        if kind < RESERVED_TYPES:
            raise EndpointError(endpoint, f"service types below {RESERVED_TYPES} are reserved for the kernel")
        if upper < lower:
            raise EndpointError(endpoint, "the upper end of the range is below the lower end")
        return ServiceRange(kind, lower, upper, scope)
    if match := _SERVICE.match(text):
        kind, instance = (_uint32(endpoint, number) for number in match.groups())
        if kind <= RESERVED_TYPES:  # libzmq refuses 64 itself here, though not in a range.
            raise EndpointError(endpoint, f"service types up to {RESERVED_TYPES} cannot be used in this form")
        return ServiceAddress(kind, instance, domain, scope)
    raise EndpointError(
        endpoint,
        "expected {type,lower,upper}, {type,instance}, <zone.cluster.node:port> or <*> after tipc://",
    )


def _parse_suffix(endpoint: str, text: str) -> tuple[int, Scope]:
    """Return domain and scope after the first @."""
    start = text.find("@")
    if start < 0:
        return 0, Scope.CLUSTER
    for scope in Scope:
        if text[start + 1 :].removesuffix("}") == scope.value:
            return 0, scope
    match = _DOMAIN.fullmatch(text, start)
    if match is None:
        raise EndpointError(endpoint, "expected @zone.cluster.node, @node or @cluster after the service")
    if match[4] and "}" in text[:start]:
        raise EndpointError(endpoint, "one closing brace too many")
    zone = _uint32(endpoint, match[1])
    cluster = _uint32(endpoint, match[2])
    node = _uint32(endpoint, match[3])
    return _node(endpoint, zone, cluster, node), Scope.CLUSTER


def _node(endpoint: str, zone: int, cluster: int, node: int) -> int:
    if zone > 0xFF or cluster > 0xFFF or node > 0xFFF:
        raise EndpointError(endpoint, "zone.cluster.node exceeds 255.4095.4095")
    return zone << 24 | cluster << 12 | node


def _uint32(endpoint: str, text: str) -> int:
    number = parse_number(text, UINT32_MAX)
    if number is None:
        raise EndpointError(endpoint, f"{text[:40]} does not fit into 32 bits")
    return number


def _scope_suffix(scope: Scope) -> str:
    return "@node" if scope is Scope.NODE else ""
