"""The backend that discovers nodes in a TIPC cluster, without IP."""

from collections.abc import Callable
from uuid import UUID

from covey.discovery.medium import Announcement, DiscoverySource, SightingSink
from covey.discovery.tipc.core import ServiceNames
from covey.discovery.tipc.source import TipcSource
from covey.transports.tipc.address import SocketAddress, format_node, parse
from covey.transports.tipc.availability import link_name, node_identity
from covey.transports.tipc.topology import LinkDown, LinkUp, NodeDown, NodeUp, TopologyEvent

from .. import events
from ..medium import ClusterEndpoints, ListeningMedium, MediaCodecs


class TipcCluster(ListeningMedium):
    """The TIPC backend. A node that uses it also listens on TIPC, at services named after the mesh.

    Args:
        report: called when cluster nodes or links go up or down.
    """

    def __init__(
        self, sealing: MediaCodecs | None, mesh: str, report: Callable[[events.ClusterEvent], None]
    ) -> None:
        self._names = ServiceNames.of(mesh) if sealing is None else sealing.tipc_names()
        self._sealing = sealing
        self._mesh = mesh
        self._report = report

    def __call__(self, announcement: Announcement, sink: SightingSink, /) -> DiscoverySource:
        """Return the source; its introductions are open or sealed, like the beacons of the mesh."""
        codec = self._sealing.beacons() if self._sealing is not None else None
        return TipcSource(announcement, sink, names=self._names, codec=codec, watch=self._on_event)

    def renewed(self) -> TipcCluster:
        """Return a backend with the current secret's names. This one keeps running, as its end would be a goodbye."""
        return TipcCluster(self._sealing, self._mesh, lambda _event: None)

    def endpoints(self, uuid: UUID, bound: str = "") -> ClusterEndpoints:
        """Return a node's services; once they are bound, with the address of their TIPC node."""
        address = parse(bound) if bound else None
        node = address.node if isinstance(address, SocketAddress) else 0
        return ClusterEndpoints(self._names.mailbox(uuid, node), self._names.topics(uuid, node))

    def _on_event(self, event: TopologyEvent) -> None:
        if isinstance(event, NodeUp | NodeDown):
            node_event = events.NodeUp if isinstance(event, NodeUp) else events.NodeDown
            self._report(node_event(format_node(event.node), node_identity(event.node)))
        elif isinstance(event, LinkUp | LinkDown):
            link_event = events.LinkUp if isinstance(event, LinkUp) else events.LinkDown
            name = link_name(event.node, event.bearer)
            self._report(link_event(format_node(event.node), node_identity(event.node), name))
