"""Runs all checks of the LAN, and of the path to one other host."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence

from msgspec.structs import replace

from covey.discovery.beacon.codec import BeaconCodec
from covey.tools.options import MeshOptions
from covey.values import Value

from .asking import examine_path, visit
from .beacon_listener import BeaconListener
from .facts import Finding, HostFacts, LanFacts
from .judge_lan import judge_lan, judge_neighbours
from .judge_multicast import judge_unwanted
from .judge_path import judge_path, judge_visits
from .link_layer import IGMP_QUERY, igmp_messages, others_with, own_mac_frames
from .membership import judge_membership
from .multicast import unwanted_topics
from .routes import known_answers, silent_hosts, strays


class OwnMesh(Value):
    """Our mesh, and how to recognize its members."""

    mesh: str
    codec: BeaconCodec | None = None
    """Codec of its beacons; None in an open mesh."""
    key: bytes | None = None
    """The mesh's key for the purpose `doctor`; None without a common secret."""
    has_keys: bool = False
    """Whether its members have long-term keys, which can be revoked or unpinned."""
    membership: Sequence[Finding] = ()
    """The findings about this machine's certificate."""


def own_mesh(options: MeshOptions) -> OwnMesh:
    """Return the mesh that the options of a command line select.

    Raises:
        KeyFileError: the secret, keys or membership cannot be read, or other users can read them.
        click.UsageError: the options conflict.
        OptionError: a membership of another mesh.
    """
    choice = options.trust.choice(options.mesh)
    if choice is None:
        return OwnMesh(options.mesh)
    from covey.mesh.trust.choice import trust_of
    from covey.security.secret import Secret

    mesh = options.mesh if options.mesh_is_given else getattr(choice, "mesh", options.mesh)
    trust = trust_of(choice, mesh)
    key = choice.derive("doctor", mesh) if isinstance(choice, Secret) else None
    if trust is None:
        return OwnMesh(mesh)
    return OwnMesh(mesh, trust.beacons(), key, trust.has_long_term_keys, judge_membership(trust, time.time()))


async def examine_network(
    ours: OwnMesh, peer: str | None, wait: float, host: HostFacts, known: Sequence[Finding]
) -> list[Finding]:
    """Return the findings."""
    used = host.used
    async with BeaconListener(used, ours.codec) as listener:
        with unwanted_topics(used) as unwanted:
            facts = await _listen(listener, wait, has_peer=peer is not None)
        findings = judge_lan(facts, {row.interface.address for row in host.candidates})
        is_open = ours.codec is None
        findings += judge_neighbours(facts, host, ours.mesh, is_open=is_open, has_keys=ours.has_keys)
        findings += judge_unwanted(unwanted, suggests_test=peer is None and bool(facts.strangers))
        others = facts.strangers or silent_hosts(used, facts.known_answers)
        if peer is not None:
            path = await examine_path(peer, listener, used, ours.key, dict(host.mtus), others)
            findings += judge_path(path)
            others = tuple(each for each in others if each.address not in (path.addresses or ()))
        return findings + judge_visits(await visit(others, listener, used, host.mtus), [*known, *findings])


async def _listen(listener: BeaconListener, wait: float, *, has_peer: bool) -> LanFacts:
    """Return the observations; if there was no node, also which known hosts answer."""
    used = listener.interfaces
    with igmp_messages() as igmp, own_mac_frames(used) as mirrored:
        facts = await listener.listen(wait)
    duplicate_addresses = await asyncio.to_thread(others_with, used)
    lost = await asyncio.to_thread(strays, facts.places)
    present = await known_answers(used) if not has_peer and not facts.strangers else {}
    return replace(
        facts,
        queries_seen=None if igmp is None else igmp[IGMP_QUERY],
        duplicate_addresses=duplicate_addresses,
        strays=lost,
        own_mac_frames=mirrored,
        known_answers=present,
    )
