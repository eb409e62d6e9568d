"""Checks what this host's firewall does to covey's packets. Reading the rules blocks briefly."""

import itertools
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from ipaddress import ip_address, ip_interface
from pathlib import Path

from msgspec.structs import replace

from covey.discovery.beacon.codec import MULTICAST_V4, MULTICAST_V6
from covey.mesh.port_range import PortRange
from covey.mesh.topics.multicast.wire import PORT as FEED_PORT
from covey.mesh.topics.multicast.wire import group_of
from covey.system.accounts import direct_invoking_uid
from covey.system.advice import NETWORK_ACCESS
from covey.system.interface_record import Hardware, Interface

from .facts import MDNS_PORT, Finding, FirewallFacts, PortNeeds, Verdict, fault, note, ok
from .firewall_commands import accept_host, accept_ports, is_lasting
from .link_layer import resolve_macs
from .protocol import PORT as DOCTOR_PORT
from .routes import known_hosts, neighbour
from .rules import BlockingChain, SamplePacket, blocking_chains
from .ruleset import read_ruleset, run

_MDNS = {4: "224.0.0.251", 6: "ff02::fb"}
"""The mDNS multicast groups (RFC 6762, section 3)."""
_DOCTOR = "`covey doctor --answer`"
_KERNEL = Path("/proc/sys/net")
_ADDRESS = re.compile(r'"([0-9a-f:.]*[:.][0-9a-f:.]+)"')
"""Matches addresses in nft's JSON, and possibly other strings with dots."""
_MAC = re.compile(r'"[0-9a-f]{2}(:[0-9a-f]{2}){5}"')
_MAX_NEIGHBOURS = 64
"""Maximum number of neighbours named in rules that are checked."""


def inspect_firewall(interfaces: Sequence[Interface], port: int, needs: PortNeeds) -> FirewallFacts:
    """Return what the rules do to beacons and to messages between nodes."""
    count = _read_sysctl("netfilter/nf_conntrack_count", 0)[0]
    capacity = _read_sysctl("netfilter/nf_conntrack_max", 0)[0]
    connections = (count, capacity)
    ruleset, is_partial = read_ruleset()
    if ruleset is None:
        return FirewallFacts(connections=connections, needs=needs)
    named = {*_ADDRESS.findall(ruleset), *(interface.address for interface in interfaces)}

    def sample(*, is_last: bool) -> list[SamplePacket]:
        packets = []
        for interface in interfaces:
            other = neighbour(interface, named, is_last=is_last)
            packets += _sample_packets(interface, port, other, needs)
        return packets

    for_first_host = blocking_chains(ruleset, sample(is_last=False))
    for_last_host = {chain.what for chain in blocking_chains(ruleset, sample(is_last=True))}
    # A rule that blocks only one of the two affects only part of the network.
    found = [chain for chain in for_first_host if chain.what in for_last_host]
    known = {chain.what for chain in found}

    # Rules may also single out a neighbour, by its IP address or its MAC.
    blocked_hosts = {}
    hosts = known_hosts(interfaces)
    macs = _resolve_all(hosts) if _MAC.search(ruleset) else {}
    neighbours = list(_named_neighbours(interfaces, {*named, *hosts}))
    for interface, host in neighbours[:_MAX_NEIGHBOURS]:
        mac = macs.get(host, "")
        packets = [replace(packet, link=mac) for packet in _sample_packets(interface, port, host, needs)]
        for_this_host = []
        for chain in blocking_chains(ruleset, packets):
            if chain.what in known:
                continue  # It is reported for all hosts.
            if chain.packet.purpose == _DOCTOR:
                continue  # Nodes do not need that port.
            for_this_host.append(chain)
        if for_this_host:
            blocked_hosts[host] = tuple(for_this_host)

    networks = {
        str(ip_interface(f"{row.address}/{row.prefix_length}").network): row.name for row in interfaces
    }
    return FirewallFacts(
        is_readable=not is_partial,
        blocking_chains=tuple(found),
        blocked_hosts=blocked_hosts,
        connections=connections,
        networks=tuple(networks),
        needs=needs,
        has_ufw='"ufw-user-input"' in ruleset,
        zones=_firewalld_zones(networks) if '"firewalld"' in ruleset else {},
        needs_sudo=direct_invoking_uid() is not None,
    )


def _firewalld_zones(networks: Mapping[str, str]) -> dict[str, str]:
    """Return the zone of each network and interface, given the interface of each network; empty for the default."""
    zones = {}
    for network, interface in networks.items():
        zones[interface] = (run("firewall-cmd", f"--get-zone-of-interface={interface}") or "").strip()
        zones[network] = zones[interface]
    return zones


def _named_neighbours(
    interfaces: Sequence[Interface], named: Collection[str]
) -> Iterator[tuple[Interface, str]]:
    """Yield the addresses in `named` that are on-link, each with the interface that reaches it."""
    own = {interface.address for interface in interfaces}
    for interface in interfaces:
        network = ip_interface(f"{interface.address}/{interface.prefix_length}").network
        hosts = set(named) - own
        if interface.family == 4:
            hosts -= {str(network.network_address), str(network.broadcast_address)}
        for host in sorted(hosts):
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


def _sample_packets(interface: Interface, port: int, other: str, needs: PortNeeds) -> list[SamplePacket]:
    """Return the packets that nodes exchange with another host: beacons, and those to their own ports."""
    packets = []
    group = MULTICAST_V4 if interface.family == 4 else MULTICAST_V6
    for is_incoming in (True, False):
        source = other if is_incoming else interface.address
        target = interface.address if is_incoming else other
        make = partial(SamplePacket, source=source, interface=interface.name, is_incoming=is_incoming)
        if interface.broadcast:
            packets.append(make("udp", port, target=interface.broadcast, kind="broadcast"))
        packets.append(make("udp", port, target=group, kind="multicast"))
        packets.append(make("udp", MDNS_PORT, target=_MDNS[interface.family], kind="multicast"))
        if interface.family == 4 and interface.hardware == Hardware.ETHERNET:
            packets.append(make("arp", 0, target=target))
        first, last = _bounds(needs.ports)
        for number in (first, (first + last) // 2, last):
            packets += [make(protocol, number, target=target) for protocol in ("tcp", "udp")]
        if needs.uses_multicast:
            feeds = group_of(0, interface.family)
            packets.append(
                make("udp", FEED_PORT, target=feeds, kind="multicast", purpose="multicast of topics")
            )
        if is_incoming:
            packets += [
                make(protocol, DOCTOR_PORT, target=target, purpose=_DOCTOR) for protocol in ("tcp", "udp")
            ]
        if is_incoming and needs.seed_port:
            packets.append(make("tcp", needs.seed_port, target=target, purpose="this host's seed"))
    return packets


def _bounds(ports: PortRange) -> tuple[int, ...]:
    """Return the first and the last port that nodes may take."""
    if ports.first:
        return ports.first, ports.last
    return _read_sysctl("ipv4/ip_local_port_range", 32768, 60999)


def _read_sysctl(name: str, *defaults: int) -> tuple[int, ...]:
    """Return the numbers in a sysctl setting."""
    try:
        return tuple(map(int, (_KERNEL / name).read_text().split()))
    except OSError, ValueError:
        return defaults


def diagnose_firewall(facts: FirewallFacts, port: int) -> list[Finding]:
    """Return findings about chains that drop covey's packets, and about a full conntrack table."""
    if NETWORK_ACCESS is not None:
        return [note("firewall", *NETWORK_ACCESS)]
    findings = [*_chain_findings(facts, port), *_blocked_hosts(facts)]
    chains = itertools.chain(facts.blocking_chains, *facts.blocked_hosts.values())
    if findings and not all(is_lasting(chain, facts) for chain in chains):
        text = "rules from nft and iptables last until the next boot, so add them to the firewall's configuration too"
        findings.append(note("firewall", text))
    if not facts.is_readable:
        remedy = (
            f"a firewall must accept UDP ports {port}, {MDNS_PORT} and {FEED_PORT}, and TCP and UDP ports "
            f"{_node_ports(facts)}, from the LAN; for the commands, run the doctor as root with `nft` installed "
            "(and `iptables-legacy-save`, if in use)"
        )
        findings.append(note("firewall", "firewall: not all rules can be read", remedy))
    elif not findings:
        findings.append(ok("firewall", "firewall: no rule on this host drops covey's packets"))
    count, capacity = facts.connections
    if capacity and count >= capacity:
        text = f"the firewall's conntrack table is full ({count}), so new connections are dropped"
        remedy = f"sysctl -w net.netfilter.nf_conntrack_max={4 * capacity}"
        findings.append(fault("firewall", text, remedy))
    return findings


def _node_ports(facts: FirewallFacts) -> str:
    first, last = _bounds(facts.needs.ports)
    return str(first) if first == last else f"{first}-{last}"


def _chain_findings(facts: FirewallFacts, beacons: int) -> Iterator[Finding]:
    """Report what each chain drops from all hosts."""
    chains: dict[tuple[str, str, int], list[BlockingChain]] = {}
    for chain in facts.blocking_chains:
        where, protocol, port, _ = chain.what
        is_fixed = chain.packet.purpose or port in (MDNS_PORT, beacons)
        if not is_fixed:
            port = 0  # The samples from the nodes' port range share one finding.
        chains.setdefault((where, protocol, port), []).append(chain)
    blocking_nodes = {where for where, _, port in chains if port in (0, beacons)}
    node_ports = _node_ports(facts)

    for (where, protocol, port), found in chains.items():
        packet = found[0].packet
        verdict = Verdict.WARNING
        if packet.purpose == _DOCTOR:
            if where not in blocking_nodes:
                continue  # Nodes work, so the host's owner has opened what they need.
            what = f"{protocol.upper()} port {port}, which only {_DOCTOR} needs"
            verdict = Verdict.NOTE
        elif packet.purpose:
            what = f"{protocol.upper()} port {port}, which {packet.purpose} needs"
        elif port == MDNS_PORT:
            what = "mDNS (UDP port 5353), which is the fallback for beacons"
        elif port == beacons:
            what = f"UDP port {port}"
            if len(found) == 1:
                what = f"{packet.kind} to {what}"
            verdict = Verdict.FAULT
        elif protocol == "arp":
            what = "ARP"
            verdict = Verdict.FAULT
        elif protocol == "udp":
            what = f"UDP to ports {node_ports}, where nodes exchange announcements"
            if any(chain.drops_replies for chain in found):
                verdict = Verdict.FAULT  # Otherwise nodes still meet those that they have asked themselves.
        else:
            what = f"TCP to ports {node_ports}, where nodes accept connections"
            verdict = Verdict.FAULT
        how = "has a drop policy and no rule that accepts" if found[0].is_policy else "drops"
        # ufw drops broadcasts by a rule of its own, which only stands for the policy.
        blocker = next((chain for chain in found if chain.is_policy), found[0])
        remedy = accept_ports(blocker, str(port or node_ports), facts)
        yield Finding("firewall", verdict, f"the firewall's chain {where} {how} {what}", remedy)


def _blocked_hosts(facts: FirewallFacts) -> Iterator[Finding]:
    """Report chains that drop packets to or from individual neighbours."""
    for host, host_chains in facts.blocked_hosts.items():
        chains: dict[str, list[BlockingChain]] = {}
        for chain in host_chains:
            chains.setdefault(chain.where, []).append(chain)
        for where, found in chains.items():
            protocols = " and ".join(sorted({chain.packet.protocol.upper() for chain in found}))
            direction = "from" if found[0].packet.is_incoming else "to"
            yield fault(
                "firewall",
                f"the firewall's chain {where} drops {protocols} {direction} {host} on the LAN",
                accept_host(found[0], host, facts),
            )
