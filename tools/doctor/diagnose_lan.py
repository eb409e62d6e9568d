"""Findings about the LAN and the nodes on it. Does no I/O."""

from collections.abc import Collection, Iterator

from covey.discovery.beacon.codec import PORT
from covey.discovery.link_local import is_automatic
from covey.discovery.nearby import foreign_nodes, format_addresses, format_count
from covey.system.advice import NETWORK_ACCESS

from .diagnose_host import vpn_remedy
from .facts import Finding, HostFacts, LanFacts, Verdict, fault, note, ok, warning

_MAX_SKEW = 5.0
"""Tolerated clock skew, in seconds. Synchronized clocks differ by far less, so more shows a machine without a time
source."""
_MIN_DATAGRAMS = 2
"""Datagrams that must arrive in one mode before the other is reported as missing. After a single one, the other may
simply have been lost."""
_MODE_CYCLE = 2.2
"""Seconds within which every node of a small mesh has used both modes."""
_QUERY_INTERVAL = 125.0
"""Seconds between a querier's general queries (RFC 2236, section 8.2)."""


def diagnose_lan(facts: LanFacts, own: Collection[str] = ()) -> list[Finding]:
    """Return the findings about our own beacons and addresses, and about IGMP."""
    return [*_own_beacons(facts), *_duplicates(facts, own), _querier(facts)]


def diagnose_neighbours(
    facts: LanFacts, host: HostFacts, mesh: str, *, is_open: bool, has_keys: bool = False, pairing: str = ""
) -> list[Finding]:
    """Return the findings about other nodes."""
    return [
        *_nodes(facts, mesh, is_open=is_open, has_keys=has_keys, pairing=pairing),
        *_missing_mode(facts),
        *_netmask(facts, host),
        *_asymmetric_routes(facts, host),
        *_clock_skew(facts),
    ]


def _own_beacons(facts: LanFacts) -> Iterator[Finding]:
    for (name, mode), reason in facts.refused.items():
        remedy = "check routes (`ip route`) and the firewall's output rules (`nft list ruleset`)"
        if NETWORK_ACCESS is not None:
            remedy = NETWORK_ACCESS[1]
        yield fault("beacon", f"no {mode} beacon can be sent on {name}: {reason}", remedy)
    for (name, mode), sent in facts.sent.items():
        if heard := facts.echoed.get((name, mode), 0):
            yield ok("beacon", f"this host receives its own {mode} beacons on {name} ({heard} of {sent})")
        else:
            text = f"this host does not receive its own {mode} beacons on {name}"
            remedy = (
                f"accept UDP port {PORT} from the LAN in the firewall; without one, check the network driver"
            )
            yield fault("beacon", text, remedy)


def _duplicates(facts: LanFacts, own: Collection[str]) -> Iterator[Finding]:
    """Report addresses and MACs that other hosts also use."""
    for address, macs in facts.duplicate_addresses.items():
        text = f"another host ({', '.join(macs)}) also uses this host's address {address}"
        remedy = "give one of the two another address; look for a second DHCP server, or a cloned machine"
        yield fault("address", text, remedy)
    for name, source in sorted(facts.own_mac_frames):
        if source in own:
            text = f"{name} receives its own packets: the LAN has a loop"
            remedy = "look for a cable between two ports of one switch, and enable spanning tree"
            yield warning("interface", text, remedy)
        else:
            text = f"{source} has the same MAC as {name}: the switch sends packets to one or the other"
            remedy = f"probably a clone; give one a new MAC: ip link set {name} address 02:XX:XX:XX:XX:XX"
            yield fault("address", text, remedy)


def _querier(facts: LanFacts) -> Finding:
    if facts.igmp_queries is None:
        return note("igmp", "only root can listen for IGMP queries", "run as root to check them")
    if facts.igmp_queries:
        return ok("igmp", "there is an IGMP querier, so snooping switches keep forwarding multicast")
    if facts.listened >= _QUERY_INTERVAL:
        text = f"no IGMP querier in {facts.listened:.0f} s: snooping switches soon stop forwarding multicast"
        return warning("igmp", text, "enable a querier on the router or switch, or disable IGMP snooping")
    text = f"no IGMP query in {facts.listened:.1f} s, which is too short to be sure"
    return note("igmp", text, "`covey doctor --wait 130` listens long enough")


def _nodes(facts: LanFacts, mesh: str, *, is_open: bool, has_keys: bool, pairing: str) -> Iterator[Finding]:
    nodes = facts.nodes
    ours = [node for node in nodes if node.kind == "ours" or (is_open and node.mesh == mesh)]
    unnamed = [node for node in nodes if is_open and node.kind == "open" and not node.mesh]
    if ours:
        yield ok("neighbours", f"{format_count(ours)} of this mesh nearby{format_addresses(ours)}")
    if unnamed:
        yield ok(
            "neighbours",
            f"{format_count(unnamed)} nearby without a mesh name, like Zyre's{format_addresses(unnamed)}",
        )
    for kind in ("open", "sealed"):
        verdict = Verdict.NOTE if kind == "open" and not is_open else Verdict.WARNING
        same = (node for node in nodes if node.kind == kind)
        for text, remedy in foreign_nodes(same, mesh, is_open=is_open, has_keys=has_keys, pairing=pairing):
            yield Finding("neighbours", verdict, text, f"in case they belong to this mesh: {remedy}")
    if not nodes and facts.arp_replies and not any(facts.arp_replies.values()):
        text = "no node was heard, and none of the known hosts on this LAN answers ARP: "
        remedy = "check the cable, the VLAN of the switch port, and client isolation on the access point"
        yield fault("neighbours", text + ", ".join(facts.arp_replies), remedy)
    elif not nodes:
        remedy = (
            "if there should be one, run `covey doctor --answer` on its host and `covey doctor HOST` here"
        )
        yield note("neighbours", f"no other node was heard in {facts.listened:.1f} s", remedy)


def _missing_mode(facts: LanFacts) -> Iterator[Finding]:
    """Report a mode in which nothing arrives, although all neighbours alternate between both."""
    broadcast = facts.modes.get("broadcast", 0)
    multicast = facts.modes.get("multicast4", 0)
    if min(broadcast, multicast) > 0:
        return
    if max(broadcast, multicast) < _MIN_DATAGRAMS or facts.listened < _MODE_CYCLE:
        return  # There is too little evidence.
    if broadcast:
        text = "other nodes' beacons arrive only by broadcast: the network filters multicast"
        remedy = "probably a switch with IGMP snooping but no querier, or Wi-Fi: add a querier, or disable snooping"
        yield warning("multicast", text, remedy)
    else:
        text = "other nodes' beacons arrive only by multicast: broadcasts are filtered, or netmasks differ"
        yield warning("broadcast", text, "compare `ip addr` on the hosts; Zyre nodes need broadcast")


def _netmask(facts: LanFacts, host: HostFacts) -> Iterator[Finding]:
    used = [interface for interface in host.used if interface.family == 4]
    for address, name in sorted(facts.senders):
        rows = [row for row in used if row.name == name]
        if ":" not in address and rows and not any(row.reaches(address) for row in rows):
            networks = ", ".join(f"{row.address}/{row.prefix_length}" for row in rows)
            text = f"{address} is heard on {name} but is outside {networks}"
            remedy = "one of the two has a wrong address or netmask, or two subnets share a segment; compare `ip addr`"
            yield fault("netmask", text, remedy)


def _asymmetric_routes(facts: LanFacts, host: HostFacts) -> Iterator[Finding]:
    for address, (heard_on, egress) in facts.asymmetric_routes.items():
        if is_automatic(address):
            continue  # Nodes bind their connections to its link.
        if address in host.answering:
            continue  # The route works.
        # A wrong route has been reported already.
        if heard_on not in {misroute.interface for misroute in host.misroutes}:
            text = f"{address} is heard on {heard_on}, but packets to it leave by {egress}"
            yield fault("route", text, vpn_remedy(heard_on, address))


def _clock_skew(facts: LanFacts) -> Iterator[Finding]:
    ahead = {node.address: node.clock_ahead for node in facts.nodes if node.clock_ahead > _MAX_SKEW}
    for address, seconds in ahead.items():
        text = f"the clock of {address} is at least {seconds:.0f} s ahead of this host's"
        yield warning("clock", text, "enable NTP on both: timedatectl set-ntp true")
