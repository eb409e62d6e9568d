"""Checks what this host's firewall does to covey's packets. Reading the rules blocks briefly."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from ipaddress import ip_address, ip_interface
from pathlib import Path

from msgspec.structs import replace

from covey.discovery.beacon.codec import MULTICAST_V4, MULTICAST_V6
from covey.system.advice import NETWORK_ACCESS
from covey.system.interface import Hardware, Interface

from .facts import MDNS_PORT, Finding, FirewallFacts, Verdict, fault, note, ok
from .link_layer import resolve_macs
from .routes import known_hosts, neighbour
from .rules import BlockingChain, SamplePacket, blocking_chains
from .ruleset import LEGACY, read_ruleset

_MDNS = {4: "224.0.0.251", 6: "ff02::fb"}
"""The mDNS multicast groups (RFC 6762, section 3)."""
_KERNEL = Path("/proc/sys/net")
_ADDRESS = re.compile(r'"([0-9a-f:.]*[:.][0-9a-f:.]+)"')
"""Matches addresses in nft's JSON, and possibly other strings with dots."""
_MAC = re.compile(r'"[0-9a-f]{2}(:[0-9a-f]{2}){5}"')
_MAX_NEIGHBOURS = 64
"""Maximum number of neighbours named in rules that are checked."""


def inspect_firewall(interfaces: Sequence[Interface], port: int) -> FirewallFacts:
    """Return what the rules do to beacons and to messages between nodes."""
    count, capacity = (_read_sysctl(f"netfilter/nf_conntrack_{name}", 0)[0] for name in ("count", "max"))
    connections = (count, capacity)
    ruleset, is_partial = read_ruleset()
    if ruleset is None:
        return FirewallFacts(connections=connections)
    named = {*_ADDRESS.findall(ruleset), *(interface.address for interface in interfaces)}
    samples = (
        [
            packet
            for interface in interfaces
            for packet in _sample_packets(interface, port, neighbour(interface, named, is_last=is_last))
        ]
        for is_last in (False, True)
    )
    found, last = (blocking_chains(ruleset, sample) for sample in samples)
    everywhere = {chain.what for chain in last}
    # Other rules affect only part of the network.
    found = [chain for chain in found if chain.what in everywhere]
    known = {chain.what for chain in found}
    blocked_hosts = {}
    hosts = known_hosts(interfaces)
    macs = _resolve_all(hosts) if _MAC.search(ruleset) else {}
    for link, host in list(_named_neighbours(interfaces, {*named, *hosts}))[:_MAX_NEIGHBOURS]:
        packets = [replace(packet, link=macs.get(host, "")) for packet in _sample_packets(link, port, host)]
        own = [chain for chain in blocking_chains(ruleset, packets) if chain.what not in known]
        if own:
            blocked_hosts[host] = tuple(own)
    return FirewallFacts(not is_partial, tuple(found), blocked_hosts, connections)


def _named_neighbours(
    interfaces: Sequence[Interface], named: Collection[str]
) -> Iterator[tuple[Interface, str]]:
    """Yield the addresses in `named` that are on-link, each with the interface that reaches it."""
    own = {interface.address for interface in interfaces}
    for interface in interfaces:
        network = ip_interface(f"{interface.address}/{interface.prefix_length}").network
        ends = (
            {str(network.network_address), str(network.broadcast_address)} if interface.family == 4 else set()
        )
        for host in sorted(set(named) - own - ends):
            try:
                if ip_address(host) in network:
                    yield interface, host
            except ValueError:
                continue


def _resolve_all(hosts: Mapping[str, Interface]) -> dict[str, str]:
    """Resolve the MACs of all hosts concurrently."""
    with ThreadPoolExecutor(len(hosts) or 1) as threads:
        answers = threads.map(resolve_macs, hosts.values(), hosts)
    return {host: macs[0] for host, macs in zip(hosts, answers, strict=True) if macs}


def _sample_packets(interface: Interface, port: int, other: str) -> list[SamplePacket]:
    """Return the packets that nodes exchange with another host: beacons, and those to ephemeral ports."""
    packets = []
    group = MULTICAST_V4 if interface.family == 4 else MULTICAST_V6
    for is_incoming in (True, False):
        ends = (other, interface.address) if is_incoming else (interface.address, other)
        make = partial(SamplePacket, source=ends[0], interface=interface.name, is_incoming=is_incoming)
        if interface.broadcast:
            packets.append(make("udp", port, target=interface.broadcast, kind="broadcast"))
        packets.append(make("udp", port, target=group, kind="multicast"))
        packets.append(make("udp", MDNS_PORT, target=_MDNS[interface.family], kind="multicast"))
        if interface.family == 4 and interface.hardware == Hardware.ETHERNET:
            packets.append(make("arp", 0, target=ends[1]))
        # Nodes use ephemeral ports from this range.
        first, last = _read_sysctl("ipv4/ip_local_port_range", 32768, 60999)
        ephemeral = (first, (first + last) // 2, last)
        packets += [make("tcp", number, target=ends[1]) for number in ephemeral]
        packets.append(make("udp", ephemeral[1], target=ends[1]))
    return packets


def _read_sysctl(name: str, *defaults: int) -> tuple[int, ...]:
    """Return the numbers in a sysctl setting."""
    try:
        return tuple(map(int, (_KERNEL / name).read_text().split()))
    except (OSError, ValueError):
        return defaults


def diagnose_firewall(facts: FirewallFacts, port: int) -> list[Finding]:
    """Return findings about chains that drop covey's packets, and about a full conntrack table."""
    if NETWORK_ACCESS is not None:
        return [note("firewall", *NETWORK_ACCESS)]
    findings = [*_chain_findings(facts.blocking_chains, port), *_blocked_hosts(facts)]
    if not facts.is_readable:
        remedy = "to check them, run as root with `nft` installed (and `iptables-legacy-save`, if in use)"
        findings.append(note("firewall", "firewall: not all rules can be read", remedy))
    elif not findings:
        findings.append(ok("firewall", "firewall: no rule on this host drops covey's packets"))
    count, capacity = facts.connections
    if capacity and count >= capacity:
        text = f"the firewall's conntrack table is full ({count}), so new connections are dropped"
        remedy = f"sysctl -w net.netfilter.nf_conntrack_max={4 * capacity}"
        findings.append(fault("firewall", text, remedy))
    return findings


def _chain_findings(blocking_chains: Sequence[BlockingChain], beacons: int) -> Iterator[Finding]:
    """Report what each chain drops from all hosts."""
    chains: dict[tuple[str, str, int], list[BlockingChain]] = {}
    for chain in blocking_chains:
        chains.setdefault(chain.what[:3], []).append(chain)
    for (where, protocol, port), found in chains.items():
        if port == MDNS_PORT:
            what = "mDNS (UDP port 5353), the fallback for beacons"
        elif port == beacons:
            what = f"{f'{found[0].packet.kind} to ' if len(found) == 1 else ''}UDP port {port}"
        elif protocol == "arp":
            what = "ARP"
        elif port:
            what = "UDP to ephemeral ports, where nodes exchange announcements"
        else:
            what = "TCP to ephemeral ports, where nodes accept connections"
        how = "has a drop policy and no rule that accepts" if found[0].is_policy else "drops"
        ports = port if port in (MDNS_PORT, beacons) else "1024-65535"
        yield Finding(
            "firewall",
            Verdict.FAULT if protocol in ("arp", "tcp") or port == beacons else Verdict.WARNING,
            f"the firewall's chain {where} {how} {what}",
            _accept_ports_command(where, protocol, str(ports)),
        )


def _blocked_hosts(facts: FirewallFacts) -> Iterator[Finding]:
    """Report chains that drop packets to or from individual neighbours."""
    for host, host_chains in facts.blocked_hosts.items():
        chains: dict[str, list[BlockingChain]] = {}
        for chain in host_chains:
            chains.setdefault(chain.where, []).append(chain)
        for where, found in chains.items():
            protocols = " and ".join(sorted({chain.packet.protocol.upper() for chain in found}))
            direction, end = ("from", "saddr") if found[0].packet.is_incoming else ("to", "daddr")
            yield fault(
                "firewall",
                f"the firewall's chain {where} drops {protocols} {direction} {host} on the LAN",
                _accept_host_command(where, found[0].packet.family, end, host),
            )


def _accept_ports_command(where: str, protocol: str, ports: str) -> str:
    """Return the command that accepts packets to ports in a chain."""
    if legacy := _legacy_command(where):
        return f"{legacy} -p {protocol} --dport {ports.replace('-', ':')} -j ACCEPT"
    if protocol == "arp":
        return f"nft insert rule {where} {'' if where.startswith('arp') else 'ether type arp '}accept"
    return f"nft insert rule {where} {protocol} dport {ports} accept"


def _accept_host_command(where: str, family: str, end: str, host: str) -> str:
    """Return the command that accepts packets from or to a host in a chain."""
    if legacy := _legacy_command(where):
        return f"{legacy} {'-s' if end == 'saddr' else '-d'} {host} -j ACCEPT"
    return (
        f"nft insert rule {where} {f'arp {end} ip' if family == 'arp' else f'{family} {end}'} {host} accept"
    )


def _legacy_command(where: str) -> str:
    """Return the start of the iptables command for a chain that nft does not know; empty for nft's own."""
    family, table, chain = where.split()
    if not table.startswith(LEGACY):
        return ""
    program = "ip6tables" if family == "ip6" else "iptables"
    return f"{program}-legacy -t {table.removeprefix(LEGACY)} -I {chain}"
