"""Tests the path to a host where `covey doctor --answer` runs, and to nodes on the LAN."""

import asyncio
import os
import time
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from ipaddress import ip_address, ip_interface
from typing import Any
from uuid import UUID, uuid4

from msgspec.structs import replace

from covey.discovery.beacon.routes import Mode
from covey.discovery.nearby import NearbyNode
from covey.discovery.relay.port_owner import loses_full_packets
from covey.discovery.sighting import announces
from covey.endpoint import TcpAddress
from covey.errors import CoveyError, ProtocolError
from covey.mesh.port_range import DEFAULT_PORTS, PortRange
from covey.messaging import Req
from covey.system.interface_lookup import is_local_address, zone_of
from covey.system.interface_record import Flag, Hardware, Interface
from covey.util import timers

from .beacon_listener import BeaconListener
from .connections import connect_both_ways, try_connect, try_tcp
from .echo import path_mtu, send_echo_requests
from .facts import PathFacts, ProbeResults
from .link_layer import cached_mac, ping, resolve_macs
from .multicast import examine_multicast
from .protocol import MAX_MESSAGE, PORT, decode, encode, proof
from .routes import egress_interface, is_dropped_locally, route_to

_STEP_TIMEOUT = 3.0
"""Timeout for each step, in seconds."""
_ECHO_TIMEOUT = 2.0
"""Timeout for an echo, in seconds."""
_QUERY_TIMEOUT = 1.25
"""Timeout for a query to a node, in seconds. A lost one is awaited twice, and must be given up well before the node
closes its silent connection after 4 s, because that looks like an answer."""
_QUEUEING_DELAY = 0.1
"""A small packet with a longer round trip, in seconds, was queued behind large ones."""
_SMALL_SIZE = 64
_SMALL_COUNT = 20
_LARGE_ECHO_COUNT = 5
_BEACON_COUNT = 5
_HEADER_SIZES = {4: 28, 6: 48}
"""IP and UDP header size in bytes, by IP version."""
_MIN_MTU = 576
_MAX_PROBE_SIZE = 9000
"""Largest packet probed, in bytes; only loopback has a larger MTU."""
_BAD_REPLY = (CoveyError, TimeoutError, ValueError, TypeError, KeyError, OverflowError)
"""The errors that an invalid or missing reply causes."""
_GRACE_PERIOD = 0.3
"""Seconds to wait for beacons that are still in flight."""
_MAX_NEIGHBOURS = 8
"""Maximum neighbours tested; a few are enough to detect a faulty host or LAN."""
_LARGE_PING_COUNT = 3
_ETHERNET_MTU = 1500
_VLAN_TAG_SIZE = 4
"""Bytes that network cards accept beyond their MTU, for a VLAN tag."""
_SEARCH_STEP = 32
"""Step size in bytes for the coarse MTU search."""


async def examine_path(
    peer: str,
    addresses: tuple[str, ...] | None,
    listener: BeaconListener,
    interfaces: Sequence[Interface],
    key: bytes | None,
    mtus: dict[str, int],
    nodes: Sequence[NearbyNode] = (),
    *,
    ports: PortRange = DEFAULT_PORTS,
    pins: Sequence[str] = (),
) -> PathFacts:
    """Test the path to a host.

    Args:
        addresses: those of the host; None if the resolver did not answer.
        key: the mesh's key for the purpose `doctor`; None without a secret.
        nodes: nodes found on the LAN; if one is on that host, a connection to it is tested, too.
        pins: the interfaces on which to accept the connection back; empty for all.
    """
    if not addresses:
        return PathFacts(peer, addresses)
    target = min(
        (_with_zone(address, interfaces) for address in addresses),
        key=lambda address: _rank(address, interfaces),
    )
    on_link = [interface for interface in interfaces if _is_on_link(target, interface)]
    host = target.partition("%")[0]
    route = route_to(target)
    egress = None if route is None else route.interface
    facts = PathFacts(
        peer,
        addresses,
        target,
        on_link=tuple(dict.fromkeys(interface.name for interface in on_link)),
        networks=(_own_network(on_link, egress, interfaces), ""),
        egress_interface=egress,
        gateway="" if route is None else route.gateway,
        is_heard=any(node.address == host for node in nodes),
        tcp=await try_tcp(target, PORT),
        ports=ports,
        pins=tuple(pins),
    )
    node_port = next((node.port for node in nodes if node.port and node.address == host), 0)
    if node_port:
        facts = replace(facts, node_port=node_port, node_tcp=await try_tcp(target, node_port))
    mtu = mtus.get(facts.egress_interface or "", _ETHERNET_MTU)
    facts = await _probe_udp(facts, mtu)
    facts = await asyncio.to_thread(probe_standard_mtu, facts, mtu)
    if ":" not in target and on_link and on_link[0].hardware == Hardware.ETHERNET:
        facts = replace(
            facts,
            macs=await asyncio.to_thread(resolve_macs, on_link[0], target),
            cached_mac=cached_mac(target) if facts.egress_interface != "lo" else None,
        )
    if facts.tcp != "connected":
        facts = await _probe_mtu_alone(facts, mtu, nodes)
        return replace(facts, is_dropped_locally=is_dropped_locally(target))
    try:
        return await _query_responder(facts, f"tcp://{TcpAddress(target, PORT)}", listener, key)
    except _BAD_REPLY:
        return facts  # No doctor answered: `handshake` stays false.


async def _probe_mtu_alone(facts: PathFacts, mtu: int, nodes: Sequence[NearbyNode]) -> PathFacts:
    """Test full packets to a neighbour on which no doctor answers."""
    if not facts.on_link or facts.egress_interface == "lo":
        return facts
    [pinged] = await asyncio.to_thread(
        _ping_all, [replace(facts, tcp="connected")], (), {facts.on_link[0]: mtu}
    )
    pinged = await _probe_node_mtu(pinged, mtu, nodes)
    if pinged.udp.arrived < pinged.udp.sent and not pinged.large.arrived:
        return facts  # Small packets are lost too.
    return replace(pinged, tcp=facts.tcp, udp=facts.udp)


async def _probe_node_mtu(facts: PathFacts, mtu: int, nodes: Iterable[NearbyNode]) -> PathFacts:
    """Send a full packet to a node's port if pings are impossible, as they are without privileges or over IPv6."""
    if facts.udp.sent or facts.node_tcp != "connected":
        return facts
    host = facts.target.partition("%")[0]
    at_port = (node for node in nodes if (node.address, node.port) == (host, facts.node_port))
    if not any(map(_understands_queries, at_port)):
        return facts
    endpoint = f"tcp://{TcpAddress(facts.target, facts.node_port)}"
    if not await loses_full_packets(endpoint, uuid4(), _QUERY_TIMEOUT):
        return facts
    return replace(facts, large=ProbeResults(1, 0), large_size=mtu, max_working_size=0)


def _understands_queries(node: NearbyNode) -> bool:
    """Whether a node is covey's, and not one of Zyre."""
    try:
        return announces(UUID(node.uuid or node.key))
    except ValueError:
        return False


async def answering_neighbours(nodes: Iterable[NearbyNode]) -> frozenset[str]:
    """Return those of a few IPv4 neighbours that accept a connection or answer a ping."""
    ports = {
        node.address: node.port
        for node in nodes
        if ":" not in node.address and not is_local_address(node.address)
    }
    hosts = sorted(ports)[:_MAX_NEIGHBOURS]
    replies = await asyncio.to_thread(ping, hosts, [_SMALL_SIZE] * _LARGE_PING_COUNT)
    untested = [host for host in hosts if ports[host] and not replies.get(host)]
    outcomes = await asyncio.gather(*(try_tcp(host, ports[host]) for host in untested))
    connected = {host for host, outcome in zip(untested, outcomes, strict=True) if outcome == "connected"}
    return frozenset(connected | {host for host in hosts if replies.get(host)})


def _with_zone(address: str, interfaces: Sequence[Interface]) -> str:
    """Return the address with its zone, if it is link-local."""
    if ":" not in address or "%" in address or not ip_address(address).is_link_local:
        return address
    return f"{address}%{zone_of(interfaces[0].index)}"


def _rank(address: str, interfaces: Sequence[Interface]) -> tuple[bool, bool]:
    """Return a sort key that prefers addresses on our own link, and then IPv4."""
    return not any(_is_on_link(address, interface) for interface in interfaces), ":" in address


def _is_on_link(address: str, interface: Interface) -> bool:
    host, _, zone = address.partition("%")
    if zone:
        return zone in (interface.name, str(interface.index))
    return ip_address(host) in ip_interface(f"{interface.address}/{interface.prefix_length}").network


async def _probe_udp(facts: PathFacts, mtu: int) -> PathFacts:
    """Test small datagrams, then full-size ones, and search for the largest size that passes."""
    where = (facts.target, PORT)
    small = await send_echo_requests(where, _SMALL_SIZE, _SMALL_COUNT, _ECHO_TIMEOUT)
    size = min(mtu, _MAX_PROBE_SIZE)
    if not small.arrived or size <= _MIN_MTU:
        return replace(facts, udp=small)
    headers = _HEADER_SIZES[6 if ":" in facts.target else 4]
    large = await send_echo_requests(where, size - headers, _LARGE_ECHO_COUNT, 1.0)
    if not large.arrived:
        recheck = await send_echo_requests(where, _SMALL_SIZE, _SMALL_COUNT, _ECHO_TIMEOUT)
        # On an overloaded link small packets suffer too, so losing large ones says nothing about the MTU.
        if recheck.arrived < small.arrived or max(recheck.round_trips) > _QUEUEING_DELAY:
            return replace(facts, udp=recheck)
    reported_mtu = 0 if large.arrived else path_mtu(*where)
    drops_silently = not large.arrived and reported_mtu >= size
    fits = _MIN_MTU
    fails = size
    while drops_silently and fails - fits > 1:
        middle = (fits + fails) // 2
        if (await send_echo_requests(where, middle - headers, 2, 0.2)).arrived:
            fits = middle
        else:
            fails = middle
    return replace(
        facts,
        udp=small,
        large=large,
        large_size=size,
        path_mtu=reported_mtu,
        max_working_size=fits if fits > _MIN_MTU else 0,
    )


async def _query_responder(
    facts: PathFacts, endpoint: str, listener: BeaconListener, key: bytes | None
) -> PathFacts:
    async with Req(linger=0, maxmsgsize=MAX_MESSAGE, ipv6=True) as req:
        await req.connect(endpoint)
        nonce = os.urandom(16).hex()
        sent_at = time.time()
        hello = await _request(req, {"do": "hello", "nonce": nonce})
        middle = (sent_at + time.time()) / 2
        peer_proof = str(hello["proof"])
        peer_network = next(
            (net for net in map(str, hello["networks"]) if net.partition("/")[0] == facts.target), ""
        )
        facts = replace(
            facts,
            handshake=True,
            clock_offset=float(hello["time"]) - middle,
            peer_has_secret=bool(peer_proof),
            same_secret=None if key is None else peer_proof == proof(key, b"answer", nonce),
            peer_macs=frozenset(map(str, hello["links"])),
            networks=(facts.networks[0], peer_network),
        )
        try:
            facts = await _run_paired_tests(facts, req, listener, int(hello["door"]))
            return await _with_multicast(facts, req, listener.interfaces)
        except _BAD_REPLY:
            return facts


async def _with_multicast(facts: PathFacts, req: Req, interfaces: Sequence[Interface]) -> PathFacts:
    link = next((interface for interface in interfaces if _is_on_link(facts.target, interface)), None)
    if link is None or facts.egress_interface == "lo" or not link.has(Flag.MULTICAST):
        return facts
    return replace(facts, multicast=await examine_multicast(partial(_request, req), link, facts.target))


async def _run_paired_tests(facts: PathFacts, req: Req, listener: BeaconListener, door: int) -> PathFacts:
    """Add the results of the tests that need both ends."""
    out, back = await connect_both_ways(facts.target, door, facts.ports, facts.pins)
    facts = replace(
        facts,
        ephemeral_out=out,
        ephemeral_in=back,
        udp_at_peer=await _count_at_peer(req, facts.udp),
        large_at_peer=await _count_at_peer(req, facts.large),
    )
    return replace(facts, beacons=await _probe_beacons(req, listener)) if facts.on_link else facts


def _own_network(on_link: Sequence[Interface], egress: str | None, interfaces: Sequence[Interface]) -> str:
    """Return our address and prefix length on the peer's link, or else on the interface that leads to it."""
    candidates = on_link or [interface for interface in interfaces if interface.name == egress]
    if not candidates:
        return ""
    return f"{candidates[0].address}/{candidates[0].prefix_length}"


async def _count_at_peer(req: Req, series: ProbeResults) -> int:
    return int((await _request(req, {"do": "echoed", "series": series.name}))["arrived"])


async def _probe_beacons(req: Req, listener: BeaconListener) -> dict[str, tuple[ProbeResults, ProbeResults]]:
    """Test beacons in both directions, in the modes that both ends have."""
    out = {mode: uuid4() for mode in Mode}
    back = {mode: uuid4() for mode in Mode}
    await _request(req, {"do": "listen", "uuids": [uuid.hex for uuid in out.values()]})
    for uuid in back.values():
        listener.track_uuid(uuid)
    sent = await listener.send(out, _BEACON_COUNT)
    request = {
        "do": "send",
        "uuids": {mode.value: uuid.hex for mode, uuid in back.items()},
        "count": _BEACON_COUNT,
    }
    sent_by_peer = (await _request(req, request))["sent"]
    await asyncio.sleep(_GRACE_PERIOD)
    answer = await _request(req, {"do": "heard", "uuids": [uuid.hex for uuid in out.values()]})
    heard = dict(zip(Mode, map(int, answer["heard"]), strict=True))
    return {
        mode.value: (
            _beacon_results(sent[mode], heard[mode]),
            _beacon_results(sent_by_peer[mode.value], listener.heard[back[mode]]),
        )
        for mode in Mode
        if mode in sent and mode.value in sent_by_peer
    }


def _beacon_results(sent: int, heard: int) -> ProbeResults:
    """Return the counts; with two interfaces, each beacon may arrive twice."""
    return ProbeResults(int(sent), min(heard, int(sent)))


async def _request(req: Req, request: dict[str, Any]) -> dict[str, Any]:
    async with timers.timeout(_STEP_TIMEOUT):
        await req.send(encode(request))
        answer = decode(await req.recv())
    if "error" in answer:
        raise ProtocolError(f"doctor: {answer['error']}")
    return answer


async def probe_neighbours(
    nodes: Iterable[NearbyNode],
    listener: BeaconListener,
    interfaces: Sequence[Interface],
    mtus: Mapping[str, int],
) -> list[PathFacts]:
    """Test the paths to some nodes; those that leave meanwhile are skipped."""
    own = {interface.address for interface in interfaces}
    hosts: dict[str, NearbyNode] = {}
    for node in nodes:
        if node.address in own:
            continue
        if node.address not in hosts or not hosts[node.address].port:
            hosts[node.address] = node
    chosen = [node for _, node in sorted(hosts.items())][:_MAX_NEIGHBOURS]
    zones = {interface.name: zone_of(interface.index) for interface in interfaces}
    found = await asyncio.gather(*(_connect_to(node, zones) for node in chosen))
    alive = [
        path for path in found if path.node_tcp != "refused" or await listener.is_still_sending(path.peer)
    ]
    pinged = await asyncio.to_thread(_ping_all, alive, interfaces, mtus)
    return await asyncio.gather(
        *(_probe_node_mtu(path, mtus.get(path.on_link[0], _ETHERNET_MTU), chosen) for path in pinged)
    )


async def _connect_to(node: NearbyNode, zones: Mapping[str, str]) -> PathFacts:
    """Connect to a node's port, or to an unused one if its port is unknown; `zones` gives each interface's zone."""
    zone = zones.get(node.interface, node.interface)
    target = f"{node.address}%{zone}" if node.address.startswith("fe80") else node.address
    outcome, negotiated = await try_connect(target, node.port or PORT)
    egress = egress_interface(target)
    # Several interfaces may receive from it.
    link = egress if egress and egress in zones else node.interface
    return PathFacts(
        node.address,
        (node.address,),
        target,
        on_link=(link,),
        egress_interface=egress,
        is_heard=node.kind != "silent",
        tcp=outcome,
        max_working_size=negotiated,
        node_port=node.port,
        node_tcp=outcome if node.port else "untried",
    )


def _ping_all(
    found: Sequence[PathFacts], interfaces: Sequence[Interface], mtus: Mapping[str, int]
) -> list[PathFacts]:
    """Add ping results, and ARP replies for silent hosts. Blocks briefly."""
    on_link = [path.target for path in found if ":" not in path.target]
    small = ping(on_link, [_SMALL_SIZE] * _SMALL_COUNT, _ECHO_TIMEOUT)
    measured = []
    for path in found:
        round_trips = small.get(path.target, {})
        sent = _SMALL_COUNT if round_trips else 0
        results = ProbeResults(sent, len(round_trips), round_trips=tuple(round_trips.values()))
        facts = replace(path, udp=results)
        if round_trips:
            facts = _probe_mtu(facts, mtus.get(path.on_link[0], _ETHERNET_MTU))
        if ":" not in path.target and path.tcp != "connected":
            facts = _probe_arp(facts, interfaces)
        measured.append(facts)
    return measured


def _probe_mtu(facts: PathFacts, own: int) -> PathFacts:
    """Test full-size packets and, if they are lost, find the largest size that passes.

    If our interface has an unusually small MTU, the requests are fragmented, so only the replies are tested.
    """
    target = facts.target
    size = max(own, _ETHERNET_MTU)
    large = ping([target], [size] * _LARGE_PING_COUNT, 0.5)[target]
    facts = replace(facts, large=ProbeResults(_LARGE_PING_COUNT, len(large)), large_size=size)
    if large or own < size:
        return replace(facts, own_mtu=own)
    recheck = ping([target], [_SMALL_SIZE] * _SMALL_COUNT, _ECHO_TIMEOUT)[target]
    if len(recheck) < _SMALL_COUNT or max(recheck.values()) > _QUEUEING_DELAY:  # The link is overloaded.
        return replace(
            facts,
            large=ProbeResults(),
            udp=ProbeResults(_SMALL_COUNT, len(recheck), round_trips=tuple(recheck.values())),
        )
    if 0 < facts.max_working_size < size:
        return facts
    fits = _largest_answered(target, range(_MIN_MTU, size, _SEARCH_STEP))
    if fits:
        fine_sizes = range(fits, min(fits + _SEARCH_STEP, size))
        fits = max(fits, _largest_answered(target, fine_sizes))
    return replace(facts, max_working_size=max(0, fits - _VLAN_TAG_SIZE))


def _largest_answered(target: str, sizes: Sequence[int]) -> int:
    """Send a ping of each size, and return the largest size that was answered, or 0."""
    replies = ping([target], sizes, 0.3)[target]
    return max((sizes[position] for position in replies), default=0)


def probe_standard_mtu(facts: PathFacts, own: int) -> PathFacts:
    """Test packets of the standard Ethernet size if our interface has a smaller MTU. Blocks briefly."""
    if own >= _ETHERNET_MTU or not facts.on_link or ":" in facts.target:
        return facts
    sizes = [_SMALL_SIZE] + [_ETHERNET_MTU] * _LARGE_PING_COUNT
    replies = ping([facts.target], sizes, 0.5).get(facts.target, {})
    only_small_passed = list(replies) == [0]
    if not only_small_passed:
        return facts
    return replace(facts, large=ProbeResults(_LARGE_PING_COUNT, 0), large_size=_ETHERNET_MTU, own_mtu=own)


def _probe_arp(facts: PathFacts, interfaces: Sequence[Interface]) -> PathFacts:
    link = next((row for row in interfaces if row.name == facts.on_link[0] and row.family == 4), None)
    if link is None or link.hardware != Hardware.ETHERNET:
        return facts
    return replace(
        facts,
        is_dropped_locally=is_dropped_locally(facts.target),
        macs=resolve_macs(link, facts.target),
        cached_mac=cached_mac(facts.target),
    )
