"""This node's identity, and validation of other nodes' identities and endpoints.

Every process has a new UUID and, in a secret mesh, a new key. The first authenticated pair is accepted; a
member that presents the same UUID with a different key is an impostor.
"""

from collections.abc import Callable, Sequence
from uuid import UUID

from msgspec import field

from covey.endpoint import TcpAddress, parse_tcp
from covey.errors import EndpointError
from covey.util.bounded import BoundedTable
from covey.util.values import Value

from ..headers import HEADER_MESH, HEADER_PROGRAM, HEADER_TOPICS, IDENTITY_PREFIX
from ..medium import ClusterEndpoints

SMALL_HELLO = 4096
"""HELLOs of up to this many bytes are always accepted. Ordinary nodes thus still enter when others have used up
`HELLO_BUDGET`."""
HELLO_BUDGET = 64 << 20
"""Bytes that all larger HELLOs share. Each may have 1 MiB and is kept for as long as its peer, so a limit for each
would not bound the memory."""

MAX_PEERS = 4096
"""Maximum number of peers with a connection. Each takes file descriptors, and in an open mesh anybody can pose as new
ones."""

TIPC = "tipc://"
"""The prefix of TIPC endpoints."""


class OwnNode(Value):
    """This node as it presents itself to peers, and the callbacks that validate them."""

    uuid: UUID
    name: str
    mesh: str
    port: int
    """The port of the mailbox (ROUTER)."""
    address_towards: Callable[[str], str]
    """Takes a peer's numeric address, and returns the address of this node that the peer can reach."""
    topics_port: int | None = None
    """The port of the publisher (XPUB)."""
    headers: dict[str, str] = field(default_factory=dict)
    """The headers of this node's HELLO. A protected node adds some while it runs."""
    program: str = ""
    """The value of `HEADER_PROGRAM`, which only covey nodes get."""
    secret: bool = False
    cluster: ClusterEndpoints | None = None
    """The endpoints for peers in the same TIPC cluster; None outside of one."""

    admits: Callable[[bytes], bool] = lambda _key: True
    """Whether an authenticated key is currently accepted."""
    permits: Callable[[type, str, str, str, bytes | None], bool] | None = None
    """Returns whether to accept a message, given its type and group and the peer's endpoint, name and key.
    None accepts everything."""
    rank: Callable[[Sequence[str]], list[str]] = list
    """Sorts a peer's endpoints, most likely to be reachable first."""

    @property
    def routing_id(self) -> bytes:
        """The routing id of our connections to peers, 17 bytes."""
        return IDENTITY_PREFIX + self.uuid.bytes

    def can_connect_to(self, endpoint: str) -> bool:
        """Whether this node can connect to `endpoint`: to TIPC only if it is in a cluster."""
        if endpoint.startswith(TIPC) and self.cluster is None:
            return False
        return is_valid_endpoint(endpoint)

    def endpoint_towards(self, endpoint: str) -> str:
        """Return the endpoint of our mailbox for the peer at `endpoint`."""
        if self.cluster is not None and endpoint.startswith(TIPC):
            return self.cluster.mailbox
        return self._at(endpoint, self.port)

    def headers_towards(self, endpoint: str, *, runs_covey: bool = False) -> dict[str, str]:
        """Return our HELLO headers for the peer at `endpoint`."""
        headers = {**self.headers, HEADER_MESH: self.mesh}
        if runs_covey and self.program:
            headers[HEADER_PROGRAM] = self.program
        if self.cluster is not None and endpoint.startswith(TIPC):
            headers[HEADER_TOPICS] = self.cluster.topics
        elif self.topics_port is not None:
            headers[HEADER_TOPICS] = self._at(endpoint, self.topics_port)
        return headers

    def source_address(self, endpoint: str) -> str:
        """Return the address of this node from which it reaches a peer's endpoint; empty in a TIPC cluster."""
        if endpoint.startswith(TIPC):
            return ""
        return self.address_towards(parse_tcp(endpoint, for_bind=False).host)

    def _at(self, endpoint: str, port: int) -> str:
        return f"tcp://{TcpAddress(self.source_address(endpoint), port)}"


class Claims(BoundedTable[UUID, bytes]):
    """Recently seen (UUID, key) pairs."""

    def claim(self, uuid: UUID, key: bytes) -> bool:
        """Return whether `uuid` belongs to `key`; the first key that claims it gets it."""
        owner = self.get(uuid, key)
        self[uuid] = owner
        return owner == key


def is_link_local(endpoint: str) -> bool:
    """Whether an endpoint has a link-local address, whose zone (`%eth0`) is only valid on one machine."""
    return endpoint.lower().startswith("tcp://[fe80:")


def is_valid_endpoint(endpoint: str) -> bool:
    """Whether `endpoint` is TIPC, or `tcp://host:port` without a source address, which a peer must not choose."""
    if not endpoint.startswith(("tcp://", "tipc://")):
        return False
    try:
        if endpoint.startswith("tipc://"):
            from covey.transports.tipc.address import parse_for_connect

            parse_for_connect(endpoint)
            return True
        return parse_tcp(endpoint, for_bind=False).source is None
    except EndpointError:
        return False
