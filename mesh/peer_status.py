"""What covey's higher layers can learn about the peers of a running node. Not for applications."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .node import Node
    from .peer import Peer


def agents_in_maintenance(node: Node) -> list[tuple[Peer, str]]:
    """Return the agents that are in maintenance, even while they restart, each with the reason."""
    return node._running.start_services().agents.in_maintenance()


def watch_delivery(node: Node, peer: Peer) -> Callable[[], bool]:
    """Return a test of whether a peer has read all that was sent until now, or a further piece of a large message."""
    if not node._running.members.is_up(peer.uuid):
        return lambda: True  # Nothing is on its way without a connection.
    sender = node._running.start_services()._sender
    delivered = sender.delivered(peer.uuid)
    has_read = node._running.members.ping([peer.uuid])
    return lambda: has_read() or sender.delivered(peer.uuid) > delivered
