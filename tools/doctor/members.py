"""Asks the mesh for the names of its members and their machines, which DNS often does not know."""

import asyncio
import re
from collections.abc import Sequence

from msgspec.structs import replace

from covey.errors import CoveyError
from covey.mesh.names import dns_label
from covey.tools.nodes import address_of, inspector_of, open_node, stated_machine
from covey.tools.options import MeshOptions
from covey.util import timeouts
from covey.util.values import Value

from .facts import Finding, Verdict

_WAIT = 3.0
"""Seconds to wait for the first peer."""
_ANSWER_TIME = 0.3
"""Seconds for the peers to state their machines, in addition to a round trip."""
_WORD = re.compile(r"[\w.:%-]*\w")


class Member(Value):
    """A node of the mesh."""

    address: str
    name: str
    machine: str
    """The name in its certificate, or else its host name; empty if that is unknown."""


async def list_members(options: MeshOptions) -> list[Member]:
    """Join the mesh for a moment, and return the nodes that have an IP address."""
    try:
        async with open_node(options, explains_itself=True) as node:
            inspector = inspector_of(node)
            inspector.ask_for_programs()
            await inspector.wait_until_found(timeouts.Default(_WAIT))
            await asyncio.sleep(_ANSWER_TIME + inspector.longest_round_trip())
            members = []
            for peer in node.peers():
                certificate = node.certificate_of(peer)
                machine = stated_machine(peer) if certificate is None else certificate.name
                if peer.endpoint.startswith("tcp://"):
                    members.append(Member(address_of(peer), peer.name, machine))
            return members
    except CoveyError:
        return []  # The other checks report why this machine cannot join.


def addresses_of(name: str, members: Sequence[Member]) -> tuple[str, ...]:
    """Return the addresses of the machine with a name, or else of the nodes with that name."""
    label = dns_label(name)
    found = [one for one in members if one.machine and label in _labels(one.machine)]
    found = found or [one for one in members if one.name == name]
    return tuple(dict.fromkeys(one.address for one in found))


def _labels(host: str) -> tuple[str, str]:
    return dns_label(host), dns_label(host.partition(".")[0])


def needs_names(finding: Finding) -> bool:
    """Return whether a finding blames another host, which its user knows by name."""
    return finding.check == "mtu" and finding.verdict is Verdict.FAULT


def with_names(finding: Finding, members: Sequence[Member]) -> Finding:
    """Return a finding that also says which machine each of its addresses is."""
    words = set(_WORD.findall(finding.text))
    names = {one.address: one.name for one in members} | {
        one.address: one.machine for one in members if one.machine
    }
    explained = [f"{address} is {name}" for address, name in sorted(names.items()) if address in words]
    return replace(finding, text="; ".join([finding.text, *explained]))
