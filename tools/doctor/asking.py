"""Tests the path to a host where `covey doctor --answer` runs, and to nodes on the LAN."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from ipaddress import ip_address, ip_interface
from typing import Any
from uuid import uuid4

from msgspec.structs import replace

from covey.discovery.beacon.routes import Mode
from covey.discovery.strangers import Stranger
from covey.endpoint import TcpAddress
from covey.errors import CoveyError, ProtocolError
from covey.messaging import Req
from covey.system.interface import Flag, Hardware, Interface
from covey.system.interfaces import zone_of

from .beacon_listener import BeaconListener
from .facts import PathFacts, Series
from .link_layer import known_link_address, link_addresses, ping
from .multicast import examine_multicast
from .probe_host import look_up
from .protocol import (
    MAX_MESSAGE,
    PORT,
    ask_for_echoes,
    connect_both_ways,
    decode,
    encode,
    path_mtu,
    proof,
    try_connect,
    try_tcp,
)
from .routes import drops, leaves_by, way_to

_STEP_TIMEOUT = 3.0
"""Timeout for each step, in seconds."""
_ECHO_TIMEOUT = 2.0
"""Timeout for an echo, in seconds."""
_QUEUED = 0.1
"""A small packet that takes more seconds than this was queued behind large ones."""
_SMALL = 64
_SERIES = 20
_LARGE_SERIES = 5
_BEACONS = 5
_HEADERS = {4: 28, 6: 48}
"""IP and UDP header size in bytes, by IP version."""
_MIN_MTU = 576
_MAX_PROBED = 9000
"""Largest packet probed, in bytes; only loopback accepts more, and such packets are not used."""
_BAD_REPLY = (CoveyError, TimeoutError, ValueError, TypeError, KeyError, OverflowError)
"""The errors that an invalid or missing reply causes."""
_SETTLE = 0.3
"""Seconds to wait for beacons that are still in flight."""


async def examine_path(
    peer: str,
    listener: BeaconListener,
    interfaces: Sequence[Interface],
    key: bytes | None,
    mtus: dict[str, int],
    nodes: Sequence[Stranger] = (),
) -> PathFacts:
    """Test the path to a host.

    Args:
        key: the mesh's key for the purpose `doctor`; None without a secret.
        nodes: nodes found on the LAN; if one is on that host, a connection to it is tested, too.
    """
    addresses = await look_up(peer)
    if not addresses:
        return PathFacts(peer, addresses)
    target = min((_zoned(each, interfaces) for each in addresses), key=lambda each: _rank(each, interfaces))
    near = [one for one in interfaces if _is_on_link(target, one)]
    route = way_to(target)
    way = None if route is None else route.interface
    facts = PathFacts(
        peer,
        addresses,
        target,
        near=tuple(dict.fromkeys(one.name for one in near)),
        networks=(_own_network(near, way, interfaces), ""),
        leaves_by=way,
        gateway="" if route is None else route.gateway,
        is_heard=any(one.address == target.partition("%")[0] for one in nodes),
        tcp=await try_tcp(target, PORT),
    )
    if node_tcp := next(
        (one.port for one in nodes if one.port and one.address == target.partition("%")[0]), 0
    ):
        facts = replace(facts, node_port=node_tcp, node_tcp=await try_tcp(target, node_tcp))
    mtu = mtus.get(facts.leaves_by or "", 1500)
    facts = await _echoes(facts, mtu)
    facts = await asyncio.to_thread(with_usual_size, facts, mtu)
    if ":" not in target and near and near[0].hardware == Hardware.ETHERNET:
        facts = replace(
            facts,
            link_addresses=await asyncio.to_thread(link_addresses, near[0], target),
            known_link_address=known_link_address(target) if facts.leaves_by != "lo" else None,
        )
    if facts.tcp != "connected":
        return replace(facts, is_dropped_here=drops(target))
    try:
        return await _ask(facts, f"tcp://{TcpAddress(target, PORT)}", listener, key)
    except _BAD_REPLY:
        return facts  # no doctor answered: `handshake` stays false


def _zoned(address: str, interfaces: Sequence[Interface]) -> str:
    """Return the address with its zone, if it is link-local."""
    if ":" not in address or "%" in address or not ip_address(address).is_link_local:
        return address
    return f"{address}%{zone_of(interfaces[0].index)}"


def _rank(address: str, interfaces: Sequence[Interface]) -> tuple[bool, bool]:
    return not any(_is_on_link(address, one) for one in interfaces), ":" in address


def _is_on_link(address: str, interface: Interface) -> bool:
    host, _, zone = address.partition("%")
    if zone:
        return zone in (interface.name, str(interface.index))
    return ip_address(host) in ip_interface(f"{interface.address}/{interface.prefix_length}").network


async def _echoes(facts: PathFacts, mtu: int) -> PathFacts:
    """Test small datagrams, then full-size ones, and search for the largest size that passes."""
    where = (facts.target, PORT)
    small = await ask_for_echoes(where, _SMALL, _SERIES, _ECHO_TIMEOUT)
    size = min(mtu, _MAX_PROBED)
    if not small.arrived or size <= _MIN_MTU:
        return replace(facts, udp=small)
    headers = _HEADERS[6 if ":" in facts.target else 4]
    large = await ask_for_echoes(where, size - headers, _LARGE_SERIES, 1.0)
    if not large.arrived:
        again = await ask_for_echoes(where, _SMALL, _SERIES, _ECHO_TIMEOUT)
        # On an overloaded link small packets suffer too, so losing large ones says nothing about the MTU.
        if again.arrived < small.arrived or max(again.trips) > _QUEUED:
            return replace(facts, udp=again)
    reported_mtu = 0 if large.arrived else path_mtu(*where)
    fits, fails = _MIN_MTU, size
    while not large.arrived and reported_mtu >= size and fails - fits > 1:
        middle = (fits + fails) // 2
        if (await ask_for_echoes(where, middle - headers, 2, 0.2)).arrived:
            fits = middle
        else:
            fails = middle
    return replace(
        facts,
        udp=small,
        large=large,
        large_size=size,
        path_mtu=reported_mtu,
        fitting_size=fits if fits > _MIN_MTU else 0,
    )


async def _ask(facts: PathFacts, endpoint: str, listener: BeaconListener, key: bytes | None) -> PathFacts:
    async with Req(linger=0, maxmsgsize=MAX_MESSAGE, ipv6=True) as req:
        await req.connect(endpoint)
        nonce = os.urandom(16).hex()
        asked = time.time()
        hello = await _request(req, {"do": "hello", "nonce": nonce})
        middle = (asked + time.time()) / 2
        shown = str(hello["proof"])
        theirs = next(
            (net for net in map(str, hello["networks"]) if net.partition("/")[0] == facts.target), ""
        )
        facts = replace(
            facts,
            handshake=True,
            clock_offset=float(hello["time"]) - middle,
            peer_has_secret=bool(shown),
            same_secret=None if key is None else shown == proof(key, b"answer", nonce),
            own_links=frozenset(map(str, hello["links"])),
            networks=(facts.networks[0], theirs),
        )
        try:
            facts = await _compare(facts, req, listener, int(hello["door"]))
            return await _with_multicast(facts, req, listener.interfaces)
        except _BAD_REPLY:
            return facts


async def _with_multicast(facts: PathFacts, req: Req, interfaces: Sequence[Interface]) -> PathFacts:
    link = next((one for one in interfaces if _is_on_link(facts.target, one)), None)
    if link is None or facts.leaves_by == "lo" or not link.has(Flag.MULTICAST):
        return facts
    return replace(facts, multicast=await examine_multicast(partial(_request, req), link, facts.target))


async def _compare(facts: PathFacts, req: Req, listener: BeaconListener, free_port: int) -> PathFacts:
    """Add the results of the tests that need both ends."""
    out, back = await connect_both_ways(facts.target, free_port)
    facts = replace(
        facts,
        free_port_out=out,
        free_port_in=back,
        udp_there=await _arrived(req, facts.udp),
        large_there=await _arrived(req, facts.large),
    )
    return replace(facts, beacons=await _beacons(req, listener)) if facts.near else facts


def _own_network(near: Sequence[Interface], way: str | None, interfaces: Sequence[Interface]) -> str:
    """Return our address and prefix length on the peer's link, or else on the interface that leads to it."""
    row = next(iter(near), None) or next((one for one in interfaces if one.name == way), None)
    return f"{row.address}/{row.prefix_length}" if row else ""


async def _arrived(req: Req, series: Series) -> int:
    return int((await _request(req, {"do": "echoed", "series": series.name}))["arrived"])


async def _beacons(req: Req, listener: BeaconListener) -> dict[str, tuple[Series, Series]]:
    """Test beacons in both directions, in the modes that both ends have."""
    out, back = ({mode: uuid4() for mode in Mode} for _ in range(2))
    await _request(req, {"do": "listen", "uuids": [uuid.hex for uuid in out.values()]})
    for uuid in back.values():
        listener.await_uuid(uuid)
    sent = await listener.send(out, _BEACONS)
    request = {
        "do": "send",
        "uuids": {mode.value: uuid.hex for mode, uuid in back.items()},
        "count": _BEACONS,
    }
    sent_there = (await _request(req, request))["sent"]
    await asyncio.sleep(_SETTLE)
    answer = await _request(req, {"do": "heard", "uuids": [uuid.hex for uuid in out.values()]})
    heard = dict(zip(Mode, map(int, answer["heard"]), strict=True))
    return {
        mode.value: (
            _series(sent[mode], heard[mode]),
            _series(sent_there[mode.value], listener.heard[back[mode]]),
        )
        for mode in Mode
        if mode in sent and mode.value in sent_there
    }


def _series(sent: int, heard: int) -> Series:
    """Return the counts; with two interfaces, each beacon may arrive twice."""
    return Series(int(sent), min(heard, int(sent)))


async def _request(req: Req, question: dict[str, Any]) -> dict[str, Any]:
    async with asyncio.timeout(_STEP_TIMEOUT):
        await req.send(encode(question))
        answer = decode(await req.recv())
    if "error" in answer:
        raise ProtocolError(f"doctor: {answer['error']}")
    return answer


_MAX_NEIGHBOURS = 8
"""Maximum neighbours tested; a few are enough to detect a faulty host or LAN."""
_LARGE_COUNT = 3
_USUAL_MTU = 1500
_TAG = 4
"""Bytes that network cards accept beyond their MTU, for a VLAN tag."""
_STEP = 32
"""Step size in bytes for the coarse MTU search."""


async def visit(
    nodes: Iterable[Stranger],
    listener: BeaconListener,
    interfaces: Sequence[Interface],
    mtus: Mapping[str, int],
) -> list[PathFacts]:
    """Test the paths to some nodes; those that leave meanwhile are skipped."""
    own = {one.address for one in interfaces}
    hosts: dict[str, Stranger] = {}
    for each in nodes:
        if each.address in own:
            continue
        if each.address not in hosts or not hosts[each.address].port:
            hosts[each.address] = each
    chosen = [each for _, each in sorted(hosts.items())][:_MAX_NEIGHBOURS]
    zones = {one.name: zone_of(one.index) for one in interfaces}
    found = await asyncio.gather(*(_connect_to(each, zones) for each in chosen))
    staying = [each for each in found if each.node_tcp != "refused" or await listener.hears_again(each.peer)]
    return await asyncio.to_thread(_measure, staying, interfaces, mtus)


async def _connect_to(node: Stranger, zones: Mapping[str, str]) -> PathFacts:
    """Connect to a node's port, or to an unused one if its port is unknown; `zones` maps our interfaces."""
    zone = zones.get(node.interface, node.interface)
    target = f"{node.address}%{zone}" if node.address.startswith("fe80") else node.address
    outcome, agreed = await try_connect(target, node.port or PORT)
    way = leaves_by(target)
    return PathFacts(
        node.address,
        (node.address,),
        target,
        near=(way if way and way in zones else node.interface,),  # several interfaces may receive from it
        leaves_by=way,
        is_heard=node.kind != "silent",
        tcp=outcome,
        fitting_size=agreed,
        node_port=node.port,
        node_tcp=outcome if node.port else "untried",
    )


def _measure(
    found: Sequence[PathFacts], interfaces: Sequence[Interface], mtus: Mapping[str, int]
) -> list[PathFacts]:
    """Add ping results, and ARP replies for silent hosts. Blocks briefly."""
    near = [each.target for each in found if ":" not in each.target]
    small = ping(near, [_SMALL] * _SERIES, _ECHO_TIMEOUT)
    measured = []
    for each in found:
        trips = small.get(each.target, {})
        facts = replace(each, udp=Series(_SERIES if trips else 0, len(trips), trips=tuple(trips.values())))
        if trips:
            facts = _with_large(facts, mtus.get(each.near[0], _USUAL_MTU))
        if ":" not in each.target and each.tcp != "connected":
            facts = _with_link(facts, interfaces)
        measured.append(facts)
    return measured


def _with_large(facts: PathFacts, own: int) -> PathFacts:
    """Test full-size packets and, if they are lost, find the largest size that passes.

    If our interface has an unusually small MTU, the requests are fragmented, so only the replies are tested.
    """
    target, size = facts.target, max(own, _USUAL_MTU)
    large = ping([target], [size] * _LARGE_COUNT, 0.5)[target]
    facts = replace(facts, large=Series(_LARGE_COUNT, len(large)), large_size=size)
    if large or own < size:
        return replace(facts, own_mtu=own)
    again = ping([target], [_SMALL] * _SERIES, _ECHO_TIMEOUT)[target]
    if len(again) < _SERIES or max(again.values()) > _QUEUED:  # the link is overloaded
        return replace(facts, large=Series(), udp=Series(_SERIES, len(again), trips=tuple(again.values())))
    if 0 < facts.fitting_size < size:
        return facts
    coarse = range(_MIN_MTU, size, _STEP)
    fits = max(map(coarse.__getitem__, ping([target], coarse, 0.3)[target]), default=0)
    fine = range(fits, min(fits + _STEP, size))
    fits = max(map(fine.__getitem__, ping([target], fine, 0.3)[target]), default=fits) if fits else 0
    return replace(facts, fitting_size=max(0, fits - _TAG))


def with_usual_size(facts: PathFacts, own: int) -> PathFacts:
    """Test packets of the standard Ethernet size if our interface has a smaller MTU. Blocks briefly."""
    if own >= _USUAL_MTU or not facts.near or ":" in facts.target:
        return facts
    back = ping([facts.target], [_SMALL] + [_USUAL_MTU] * _LARGE_COUNT, 0.5).get(facts.target, {})
    if len(back) != 1 or 0 not in back:
        return facts
    return replace(facts, large=Series(_LARGE_COUNT, 0), large_size=_USUAL_MTU, own_mtu=own)


def _with_link(facts: PathFacts, interfaces: Sequence[Interface]) -> PathFacts:
    link = next((one for one in interfaces if one.name == facts.near[0] and one.family == 4), None)
    if link is None or link.hardware != Hardware.ETHERNET:
        return facts
    return replace(
        facts,
        is_dropped_here=drops(facts.target),
        link_addresses=link_addresses(link, facts.target),
        known_link_address=known_link_address(facts.target),
    )
