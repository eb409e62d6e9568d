"""Findings about the LAN and the nodes there. Does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from covey.discovery.strangers import count, foreign_nodes, where
from covey.system.advice import NETWORK_ACCESS

from .facts import Finding, HostFacts, LanFacts, Verdict, fault, note, ok, warning
from .judge_host import around_vpn

_SKEW = 5.0
"""Tolerated clock skew, in seconds."""
_ENOUGH = 2
"""Datagrams that must arrive in one mode before the other is reported as missing."""
_TURNS = 2.2
"""Seconds within which every node of a small mesh has used both modes."""
_PERIOD_OF_QUERIES = 125.0
"""Seconds between a querier's general queries (RFC 2236, section 8.2)."""


def judge_lan(facts: LanFacts, own: Collection[str] = ()) -> list[Finding]:
    """Return the findings about our own beacons and addresses, and about IGMP."""
    return [*_echo(facts), *_duplicates(facts, own), _querier(facts)]


def judge_neighbours(
    facts: LanFacts, host: HostFacts, mesh: str, *, is_open: bool, has_keys: bool = False
) -> list[Finding]:
    """Return the findings about other nodes."""
    return [
        *_nodes(facts, mesh, is_open=is_open, has_keys=has_keys),
        *_one_mode(facts),
        *_netmask(facts, host),
        *_strays(facts, host),
        *_skew(facts),
    ]


def _echo(facts: LanFacts) -> Iterator[Finding]:
    for (name, mode), reason in facts.refused.items():
        remedy = "check routes (`ip route`) and the firewall's output rules (`nft list ruleset`)"
        if NETWORK_ACCESS is not None:
            remedy = NETWORK_ACCESS[1]
        yield fault("beacon", f"no {mode} beacon can be sent on {name}: {reason}", remedy)
    for (name, mode), sent in facts.sent.items():
        if heard := facts.echoed.get((name, mode), 0):
            yield ok("beacon", f"own {mode} beacons on {name} are heard back ({heard} of {sent})")
        else:
            text = f"own {mode} beacons on {name} are not heard back, although no other host is involved"
            yield fault(
                "beacon", text, "the firewall of this host drops them (input rules, UDP), or the driver does"
            )


def _duplicates(facts: LanFacts, own: Collection[str]) -> Iterator[Finding]:
    """Report addresses and MACs that other hosts have too."""
    for address, macs in facts.duplicate_addresses.items():
        text = f"another host ({', '.join(macs)}) also has this host's address {address}: packets reach one of the two"
        remedy = "give one of the two another address; look for a second DHCP server, or a cloned machine"
        yield fault("address", text, remedy)
    for name, source in sorted(facts.own_mac_frames):
        if source in own:
            text = f"packets that {name} sends come back to it: the LAN has a loop"
            remedy = "look for a cable that joins two ports of one switch; switch on its spanning tree"
            yield warning("interface", text, remedy)
        else:
            text = f"{source} has the same MAC as {name}: the switch sends packets to one or the other"
            remedy = f"is it a cloned machine? Give one of them a new MAC: ip link set {name} address 02:XX:XX:XX:XX:XX"
            yield fault("address", text, remedy)


def _querier(facts: LanFacts) -> Finding:
    if facts.queries_seen is None:
        return note("igmp", "only root can listen for IGMP queries", "run this as root to have them checked")
    if facts.queries_seen:
        return ok("igmp", "there is an IGMP querier, so switches that snoop keep passing multicast")
    if facts.listened >= _PERIOD_OF_QUERIES:
        text = f"no IGMP querier in {facts.listened:.0f} s: switches that snoop stop passing multicast after minutes"
        return warning(
            "igmp", text, "switch on a querier on the router or switch, or switch IGMP snooping off"
        )
    text = f"no IGMP query in {facts.listened:.1f} s, which is too short to be sure"
    return note("igmp", text, "`covey doctor --wait 130` listens long enough")


def _nodes(facts: LanFacts, mesh: str, *, is_open: bool, has_keys: bool) -> Iterator[Finding]:
    strangers = facts.strangers
    ours = [each for each in strangers if each.kind == "ours" or (is_open and each.mesh == mesh)]
    unnamed = [each for each in strangers if is_open and each.kind == "open" and not each.mesh]
    if ours:
        yield ok("neighbours", f"{count(ours)} of this mesh nearby{where(ours)}")
    if unnamed:
        yield ok("neighbours", f"{count(unnamed)} nearby without a mesh name, like Zyre's{where(unnamed)}")
    for kind in ("open", "sealed"):
        verdict = Verdict.NOTE if kind == "open" and not is_open else Verdict.WARNING
        same = (each for each in strangers if each.kind == kind)
        for text, remedy in foreign_nodes(same, mesh, is_open=is_open, has_keys=has_keys):
            yield Finding("neighbours", verdict, text, f"if they should be in this mesh, {remedy}")
    if not strangers and facts.known_answers and not any(facts.known_answers.values()):
        text = "no node was heard, and none of the known hosts on this LAN answers, not even to ARP: "
        remedy = "check the cable, the VLAN of the switch port, and client isolation on the access point"
        yield fault("neighbours", text + ", ".join(facts.known_answers), remedy)
    elif not strangers:
        remedy = (
            "if there should be one, run `covey doctor --answer` on its host and `covey doctor HOST` here"
        )
        yield note("neighbours", f"no other node was heard in {facts.listened:.1f} s", remedy)


def _one_mode(facts: LanFacts) -> Iterator[Finding]:
    """Report a mode in which nothing arrives, although all neighbours alternate between both."""
    broadcast, multicast = facts.modes.get("broadcast", 0), facts.modes.get("multicast4", 0)
    if min(broadcast, multicast) > 0 or max(broadcast, multicast) < _ENOUGH or facts.listened < _TURNS:
        return
    if broadcast:
        text = "beacons of other nodes arrive by broadcast alone: something on the way filters multicast"
        remedy = "probably a switch with IGMP snooping but no querier, or Wi-Fi: add a querier, or switch snooping off"
        yield warning("multicast", text, remedy)
    else:
        text = "beacons of other nodes arrive by multicast alone: broadcasts are filtered, or netmasks differ"
        yield warning(
            "broadcast", text, "compare `ip addr` of the hosts; Zyre nodes cannot be found like this"
        )


def _netmask(facts: LanFacts, host: HostFacts) -> Iterator[Finding]:
    used = [one.interface for one in host.candidates if one.is_used and one.interface.family == 4]
    for address, name in sorted(facts.places):
        rows = [row for row in used if row.name == name]
        if ":" not in address and rows and not any(row.reaches(address) for row in rows):
            networks = ", ".join(f"{row.address}/{row.prefix_length}" for row in rows)
            text = f"{address} is heard on {name} but lies outside of {networks}"
            remedy = "one of the two has a wrong address or netmask, or two networks share a wire; compare `ip addr`"
            yield fault("netmask", text, remedy)


def _strays(facts: LanFacts, host: HostFacts) -> Iterator[Finding]:
    for address, (heard_on, way) in facts.strays.items():
        if heard_on not in {each.interface for each in host.detours}:  # reported already
            text = f"{address} is heard on {heard_on}, but packets to it leave by {way}"
            yield fault("route", text, around_vpn(heard_on, address))


def _skew(facts: LanFacts) -> Iterator[Finding]:
    ahead = {each.address: each.clock_ahead for each in facts.strangers if each.clock_ahead > _SKEW}
    for address, seconds in ahead.items():
        text = f"the clock of {address} is at least {seconds:.0f} s ahead of this host's"
        yield warning("clock", text, "let NTP set both: timedatectl set-ntp true")
