"""Checks that a node on this host meets the members that it hears. Unlike reading the firewall, that needs no root."""

from contextlib import suppress

from covey.endpoint import parse_tcp
from covey.mesh.node import Node
from covey.tools.nodes import inspector_of, open_node
from covey.tools.options import MeshOptions
from covey.util import timers

from .beacon_listener import BeaconListener
from .facts import Finding, HostFacts, LanFacts, fault
from .network import OwnMesh

_TIMEOUT = 10.0
"""Seconds to wait for a peer. A host that accepts no connections needs about half of that."""


async def check_meeting(
    options: MeshOptions, ours: OwnMesh, host: HostFacts, heard: LanFacts
) -> list[Finding]:
    """Join the mesh if members were heard on other hosts, and report a fault if no such host can be met."""
    own = {candidate.interface.address for candidate in host.candidates}

    def members_in(facts: LanFacts) -> set[tuple[str, str]]:
        is_open = ours.codec is None
        members = (
            node for node in facts.nodes if node.kind == "ours" or (is_open and node.mesh == ours.mesh)
        )
        return {(node.address, node.key) for node in members if node.address.partition("%")[0] not in own}

    if not members_in(heard):
        return []
    async with open_node(options, explains_itself=True) as node:
        with suppress(TimeoutError):
            async with timers.timeout(_TIMEOUT):
                await _wait_for_other_host(node, own)
                return []
        if inspector_of(node).absent.busy(lambda _member: True):
            return []  # A program that computes has answered the roll call, so the hosts reach each other.
    # Those members may have been short programs that have ended.
    async with BeaconListener(host.used, ours.codec, ours.sealing) as listener:
        running = members_in(heard) & members_in(await listener.listen(heard.listened))
    if not running:
        return []
    address, _ = min(running)
    text = (
        f"nodes of this mesh are heard, as at {address}, but a node on this host met none in {_TIMEOUT:g} s"
    )
    remedy = (
        "both hosts must accept TCP and UDP on the ports of nodes (--ports); "
        "to check their firewalls, run the doctor as root on each"
    )
    return [fault("neighbours", text, remedy)]


async def _wait_for_other_host(node: Node, own: set[str]) -> None:
    events = node.events()
    while all(_is_local(peer.endpoint, own) for peer in node.peers()):
        await anext(events)


def _is_local(endpoint: str, own: set[str]) -> bool:
    return endpoint.startswith("tcp://") and parse_tcp(endpoint, for_bind=False).host.partition("%")[0] in own
