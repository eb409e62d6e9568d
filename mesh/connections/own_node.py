"""Builds this node's ZRE identity."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from uuid import UUID

from covey.endpoint import parse_tcp

from ..config import NodeConfig
from ..headers import HEADER_KEY
from ..medium import ClusterEndpoints
from ..peer import Peer
from ..wifi import wifi_headers
from ..zre.identity import TIPC, OwnNode
from .addresses import OwnAddresses
from .ports import Ports


def own_node(
    config: NodeConfig,
    ports: Ports,
    cluster: ClusterEndpoints | None,
    rank: Callable[[Sequence[str]], list[str]],
    find_peer: Callable[[UUID], Peer | None],
) -> OwnNode:
    """Return the identity that this node presents to its peers.

    Args:
        config: the node's options.
        ports: its ports.
        cluster: its endpoints in a TIPC cluster.
        rank: sorts a peer's endpoints.
        find_peer: looks up a current peer.
    """

    def known_endpoint(uuid: UUID) -> str | None:
        peer = find_peer(uuid)
        return None if peer is None else peer.endpoint

    headers = {**config.discover.announced(config.headers), **wifi_headers()}
    if config.trust is not None:
        headers[HEADER_KEY] = config.trust.keys.public
    return OwnNode(
        config.uuid,
        config.name,
        config.mesh,
        ports.port,
        OwnAddresses(ports.addresses).towards,
        ports.topics_port,
        headers,
        secret=config.trust is not None,
        cluster=cluster,
        known_endpoint=known_endpoint,
        rank=rank,
    )


def source_address(own: OwnNode, endpoint: str) -> str:
    """Return the address of this node from which it reaches a peer's endpoint; empty in a TIPC cluster."""
    if endpoint.startswith(TIPC):
        return ""
    return own.address_towards(parse_tcp(endpoint, for_bind=False).host)
