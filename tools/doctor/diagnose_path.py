"""Findings about the path to another host: address, route, loss, packet size, beacons. Does no I/O."""

from collections.abc import Iterator, Sequence
from ipaddress import ip_interface

from msgspec.structs import replace

from covey.discovery.link_local import is_automatic

from .diagnose_host import vpn_remedy
from .diagnose_multicast import diagnose_multicast
from .facts import Finding, PathFacts, ProbeResults, Verdict, fault, note, ok, warning
from .protocol import PORT

_MAX_SKEW = 5.0
"""Tolerated clock skew, in seconds. Synchronized clocks differ by far less, so more shows a machine without a time
source."""
_OUTCOME_TEXTS = {"refused": "rejected", "silent": "dropped", "unreachable": "rejected", "barred": "rejected"}
_ETHERNET_MTU = 1500
_MIN_IPV6_MTU = 1280
_BAD_LOSS = 0.2
_SOME_LOSS = 0.02
"""The shares of lost datagrams that are a fault, and that deserve a warning. TCP is noticeably slower at the lower one,
and can stall for seconds at the higher."""
_SLOW = 0.1
_TOO_SLOW = 0.5
"""Round-trip times in seconds that are too slow for a single link, where a few milliseconds are normal."""
_CAUSES = ("address", "arp", "firewall", "route")
"""Host checks whose faults already explain unreachable neighbours, which are then not reported again."""
_MODES = {"broadcast": "broadcast", "multicast4": "multicast", "multicast6": "IPv6 multicast"}


def diagnose_path(facts: PathFacts, others: Sequence[PathFacts] = ()) -> list[Finding]:
    """Return the findings about the path to the host that the user named; `others` lead to neighbours."""
    if not facts.addresses:
        return [_unresolved(facts)]
    findings = [*_reachability(facts), *_tcp(facts)]
    if not any(finding.check in ("address", "path", "route") for finding in findings):
        findings += _node(facts)
    if facts.tcp == "connected" and not facts.handshake:
        findings.append(_no_handshake(facts))
        if facts.udp.arrived:
            findings += _udp(facts)
        return findings
    findings += _udp(facts)
    if facts.handshake:
        findings += [
            *_secret(facts),
            *_node_ports(facts),
            *_mtu(facts, others),
            _clock(facts),
            *_beacons(facts),
        ]
    elif not facts.udp.arrived:  # No doctor answers there, so pings or a node have been tested.
        findings += _mtu(replace(facts, udp=ProbeResults()), others)
    if facts.multicast is not None:
        findings += diagnose_multicast(facts.multicast, facts.peer)
    return findings


def diagnose_neighbour_paths(paths: Sequence[PathFacts], findings: Sequence[Finding] = ()) -> list[Finding]:
    """Return the faults on the paths to neighbours; a fault that several paths share is reported once."""
    if any(finding.verdict is Verdict.FAULT and finding.check in _CAUSES for finding in findings):
        return []
    peers: dict[tuple[str, Verdict, str, str], list[str]] = {}
    for facts in paths:
        for finding in _neighbour_path(facts, [other for other in paths if other is not facts]):
            text = finding.text.replace(facts.peer, "{}")
            remedy = finding.remedy.replace(facts.peer, "{}")
            peers.setdefault((finding.check, finding.verdict, text, remedy), []).append(facts.peer)
    found = [
        Finding(check, verdict, text.replace("{}", ", ".join(hosts)), remedy.replace("{}", hosts[0]))
        for (check, verdict, text, remedy), hosts in peers.items()
    ]
    if paths and not found:
        found.append(ok("path", f"packets to {', '.join(path.peer for path in paths)} arrive"))
    return found


def _neighbour_path(facts: PathFacts, others: Sequence[PathFacts]) -> Iterator[Finding]:
    """Yield the faults on the path to one neighbour, causes before their effects."""
    is_cached = facts.cached_mac and facts.cached_mac in facts.macs
    if is_cached and len(facts.macs) == 1 and not facts.udp.arrived:
        yield from _node(facts)  # The path works; a closed port proves nothing.
        return
    found = list(_reachability(facts))
    if not found and facts.udp.sent:
        loss = _loss(facts)
        if loss.verdict > Verdict.NOTE:
            found.append(loss)
    if not found or found[0].verdict < Verdict.FAULT:
        found += [*_node(facts), *_mtu(facts, others)]
    yield from (finding for finding in found if finding.verdict > Verdict.NOTE)


def _unresolved(facts: PathFacts) -> Finding:
    if facts.addresses is None:
        text = f"{facts.peer} cannot be looked up: the DNS server does not answer"
        remedy = (
            "check the servers in /etc/resolv.conf; until then use the address, or add the name to /etc/hosts"
        )
    else:
        text = f"{facts.peer} is neither an address, nor a name that resolves, nor a running member"
        remedy = "check the name, /etc/hosts and the resolver; try its address"
    return fault("names", text, remedy)


# -- address, link and route


def _reachability(facts: PathFacts) -> Iterator[Finding]:
    """Yield the faults that keep packets from reaching the other host."""
    yield from _duplicates(facts)
    yield from _netmasks(facts)
    target = facts.target
    is_silent = facts.tcp in ("silent", "unreachable", "barred") and not facts.udp.arrived
    if facts.on_link and facts.egress_interface not in (*facts.on_link, "", "lo", None):
        verdict = Verdict.FAULT if is_silent else Verdict.WARNING
        text = f"packets to {target} leave by {facts.egress_interface}, but it is on {' and '.join(facts.on_link)}"
        yield Finding("route", verdict, text, vpn_remedy(facts.on_link[0], target))
    elif is_silent and facts.on_link and facts.gateway:
        link = facts.on_link[0]
        text = f"packets to {target} go to the gateway {facts.gateway}, but it is on {link}"
        yield fault("route", text, f"ip route replace {target} dev {link}")
    elif is_silent:
        yield fault("path", *_explain_silence(facts))


def _duplicates(facts: PathFacts) -> Iterator[Finding]:
    """Report an address that several hosts use, allowing for one host answering ARP from each of its NICs."""
    others = [mac for mac in facts.macs if mac not in facts.peer_macs]
    hosts = len(others) + (1 if facts.peer_macs else 0)
    if hosts > 1:
        text = f"{hosts} hosts have the address {facts.target}: {', '.join(facts.macs)}"
        remedy = (
            "give all but one of them another address; look for a second DHCP server, or a cloned machine"
        )
        yield fault("address", text, remedy)


def _netmasks(facts: PathFacts) -> Iterator[Finding]:
    ours, theirs = facts.networks
    is_reached_directly = not facts.gateway and facts.tcp == "connected"
    if ours and not facts.on_link and is_reached_directly:
        peer = f"{facts.peer} ({theirs or facts.target})"
        text = f"{peer} is on the link of {facts.egress_interface}, but outside {ours}"
        yield fault("netmask", text, "one of the two has a wrong address or netmask; compare `ip addr`")
        return
    if not ours or not theirs:
        return
    is_near = facts.on_link or ip_interface(ours).ip in ip_interface(theirs).network
    if is_near and ours.partition("/")[2] != theirs.partition("/")[2]:
        text = f"the netmasks differ: this host has {ours}, {facts.peer} has {theirs}"
        remedy = "give both the same prefix length: ip addr add ADDRESS/PREFIX, ip addr del the wrong one"
        yield fault("netmask", text, remedy)


def _explain_silence(facts: PathFacts) -> tuple[str, str]:
    """Return the most likely reason for missing answers, and the remedy."""
    target = facts.target
    known = facts.cached_mac
    link = facts.on_link[0] if facts.on_link else ""
    if facts.egress_interface == "" or facts.tcp == "barred":
        return (
            f"packets to {target} cannot be sent: this host has no route for them, or one that rejects them",
            f"`ip route get {target}` and `ip rule` show it; if it is a rule, bypass it: "
            f"ip rule add to {target} lookup main priority 1",
        )
    if facts.is_dropped_locally:
        text = f"this host's own firewall drops packets to {target} before they leave"
        return text, "look for output rules in `nft list ruleset` and `iptables -S OUTPUT`"
    if known and facts.macs and known not in facts.macs:
        text = f"this host sends packets for {target} to {known}, but {facts.macs[0]} has that address"
        return text, f"remove the stale entry: ip neigh del {target} dev {link}"
    if known == "" and facts.macs:
        text = f"{target} answers ARP, but this host's kernel does not receive it: ARP is off on {link}, or filtered"
        return text, f"ip link set {link} arp on; look for ARP in `nft list ruleset` and `arptables -L`"
    if known == "" and facts.is_heard:
        return (
            f"beacons from {target} arrive, but it does not even answer ARP: packets from this host are lost in "
            "transit, or ARP is disabled there",
            "on that host: `ip link show` (NOARP), `sysctl net.ipv4.conf.all.arp_ignore`, `covey doctor`; between "
            "the two: a bad cable or switch port, or client isolation",
        )
    if known == "":
        name = ""
        hint = ""
        if facts.peer != target:
            name = f" ({facts.peer})"
            hint = f"; is {target} the address of {facts.peer}? /etc/hosts or DNS may be wrong"
        remedy = (
            "check that host's power, cable or Wi-Fi, its address, and client isolation on the access point"
        )
        return f"no host answers ARP for {target}{name}", remedy + hint
    if facts.tcp == "unreachable":
        return f"there is no route to {facts.peer} ({target})", "check netmask and routes: `ip route`"
    text = f"{facts.peer} does not answer over TCP or UDP"
    return text, "run `covey doctor --answer` there; if it is already running, a firewall drops both"


# -- connections


def _tcp(facts: PathFacts) -> Iterator[Finding]:
    peer = facts.peer
    if facts.tcp == "connected":
        yield ok("tcp", f"TCP to {peer} connects")
    elif facts.tcp == "silent" and facts.udp.arrived and _loss(facts).verdict is Verdict.FAULT:
        return  # The loss alone explains that connections time out.
    elif facts.udp.arrived:
        text = f"TCP to {peer} is {_OUTCOME_TEXTS.get(facts.tcp, facts.tcp)} in transit, but UDP gets through"
        remedy = (
            f"a firewall on or between the hosts blocks it: accept TCP port {PORT} from the LAN on {peer}"
        )
        yield fault("tcp", text, remedy)
    elif facts.tcp == "refused":
        text = f"{peer} is reachable over TCP, but no doctor answers there"
        yield note("tcp", text, "run `covey doctor --answer` there for the full test")


def _node(facts: PathFacts) -> Iterator[Finding]:
    """Check the connection to a node on the other host."""
    peer = facts.peer
    port = facts.node_port
    if port and facts.node_tcp == "connected":
        yield ok("tcp", f"TCP to the node on {peer} connects (port {port})")
    elif port:
        text = f"a node's beacons arrive from {peer}, but TCP to it (port {port}) is {_OUTCOME_TEXTS[facts.node_tcp]}"
        remedy = _open_node_ports(facts, peer)
        if is_automatic(facts.target) and facts.node_tcp == "silent":
            cause = "if that host has several links with automatic addresses, nodes connect by a dial-back"
            yield warning("tcp", text, f"{cause}; otherwise {remedy}")
        else:
            yield fault("tcp", text, remedy)


def _open_node_ports(facts: PathFacts, host: str) -> str:
    ports = f"ports {facts.ports}" if facts.ports.first else "to the nodes' ports"
    return f"accept TCP {ports} from the LAN in the firewall of {host}; `covey doctor` there prints the rule"


def _node_ports(facts: PathFacts) -> Iterator[Finding]:
    """Check connections to the ports that nodes use."""
    directions = (
        (facts.ephemeral_out, f"to {facts.peer}", facts.peer),
        (facts.ephemeral_in, f"from {facts.peer}", "this host"),
    )
    for outcome, direction, end in directions:
        if outcome == "connected":
            yield ok("tcp", f"TCP {direction} connects to one of the ports that nodes use")
        elif outcome in _OUTCOME_TEXTS:
            text = f"TCP {direction} is {_OUTCOME_TEXTS[outcome]} on the ports where nodes accept connections"
            yield fault("tcp", text, _open_node_ports(facts, end))


def _no_handshake(facts: PathFacts) -> Finding:
    """Return why the other end accepted the connection and did not answer."""
    peer = facts.peer
    if not facts.udp.arrived:
        text = f"{peer} accepts the connection but never answers, over TCP or UDP: its process is suspended or hung"
        remedy = (
            f"there, `ss -tulpn sport = {PORT}` names it; if `ps` shows it as stopped (T): kill -CONT PID"
        )
        return fault("handshake", text, remedy)
    if _loss(facts).verdict is Verdict.FAULT:
        text = f"{peer} accepts the connection but did not answer in time: packet loss or latency is too high"
        return warning("handshake", text, "fix the link first")
    text = f"{peer} accepts the connection but does not answer as a doctor"
    return fault("handshake", text, "another program uses its port; run `covey doctor --answer` there")


def _secret(facts: PathFacts) -> Iterator[Finding]:
    yield ok("handshake", "the handshake succeeds")
    if facts.same_secret:
        yield ok("secret", "both ends have the same mesh and secret")
    elif facts.same_secret is False:
        what = "another mesh or secret" if facts.peer_has_secret else "no secret"
        yield fault("secret", f"{facts.peer} has {what}", "compare --mesh and the secret files of both")
    elif facts.peer_has_secret:
        text = f"{facts.peer} has a secret, but this end has none"
        yield fault("secret", text, "give both the same --secret-file")


def _clock(facts: PathFacts) -> Finding:
    offset = facts.clock_offset
    if abs(offset) <= _MAX_SKEW:
        return ok("clock", f"clocks differ by {abs(offset) * 1000:.0f} ms")
    text = f"the clock of {facts.peer} is {abs(offset):.0f} s {'ahead of' if offset > 0 else 'behind'} this host's"
    return warning("clock", text, "enable NTP on both: timedatectl set-ntp true")


# -- packets


def _udp(facts: PathFacts) -> Iterator[Finding]:
    series = facts.udp
    at_peer = facts.udp_at_peer
    peer = facts.peer
    if series.arrived:
        yield _loss(facts)
    elif series.sent and facts.tcp == "connected":
        if at_peer is None:
            direction = f"to {peer} and back"
        elif at_peer:
            direction = f"from {peer}"
        else:
            direction = f"to {peer}"
        remedy = f"a firewall drops UDP: accept it from the LAN, first on {'this host' if at_peer else peer}"
        yield fault("udp", f"UDP {direction} is dropped, but TCP gets through", remedy)


def _loss(facts: PathFacts) -> Finding:
    """Return the finding about small packets, some of which came back."""
    series = facts.udp
    at_peer = facts.udp_at_peer
    lost = series.sent - series.arrived
    median = sorted(series.round_trips)[len(series.round_trips) // 2] if series.round_trips else 0.0
    text = f"round trip to {facts.peer} {median * 1000:.1f} ms, {lost} of {series.sent} lost"
    if lost and at_peer is not None:
        text += f": {series.sent - at_peer} outbound, {at_peer - series.arrived} inbound"
    verdict = Verdict.OK
    remedy = ""
    if facts.on_link and median > _SLOW:
        verdict = Verdict.FAULT if median > _TOO_SLOW else Verdict.WARNING
        text += ": far too slow for a LAN"
        remedy = (
            "packets are being queued: check `tc qdisc` on both ends, the link's load and the Wi-Fi signal"
        )
    loss_rate = lost / series.sent if series.sent else 0.0
    if loss_rate > _SOME_LOSS:
        verdict = Verdict.FAULT if loss_rate > _BAD_LOSS else max(verdict, Verdict.WARNING)
        remedy = "check the cable, the Wi-Fi signal, the link's load and `tc qdisc` on both ends"
    return Finding("loss", verdict, text, remedy)


def _mtu(facts: PathFacts, others: Sequence[PathFacts] = ()) -> Iterator[Finding]:
    """Yield the finding about full-size packets, if any were sent. The paths to `others` show which end is wrong."""
    series = facts.large
    size = facts.large_size
    peer = facts.peer
    name = facts.egress_interface
    if not series.sent:
        return
    if series.arrived:
        yield ok("mtu", f"packets of {size} bytes pass both ways")
    elif facts.udp.sent and _loss(facts).verdict is Verdict.FAULT:
        return  # The general packet loss already explains it.
    elif 0 < facts.path_mtu < size:
        yield ok("mtu", f"path MTU discovery works: the MTU to {peer} is {facts.path_mtu} bytes")
    elif 0 < facts.own_mtu < size:
        text = f"packets of {size} bytes from {peer} are lost: the MTUs differ, this host's {name} has {facts.own_mtu}"
        yield fault("mtu", text, f"ip link set {name} mtu {size}")
    else:
        if facts.large_at_peer is None:
            direction = f" between this host and {peer}"
        elif facts.large_at_peer == 0:
            direction = f" on the way to {peer}"
        else:
            direction = f" on the way from {peer}"
        why = "the MTUs differ"
        working = facts.max_working_size
        if not facts.on_link:
            why = "a link on the path has a smaller MTU, and its ICMP errors are dropped"
        text = f"packets of {size} bytes are lost{direction}, but small ones pass: {why}"
        if working:
            text += f"; up to {working} bytes pass"
        usual = _ETHERNET_MTU if size > _ETHERNET_MTU else _MIN_IPV6_MTU
        command = f"ip link set {name or 'DEV'} mtu {working or usual}"
        passes = [
            bool(one.large.arrived) for one in others if one.large.sent and one.on_link == facts.on_link
        ]
        if any(passes):
            remedy = f"they reach other hosts, so set the MTU of {peer} and of its switch port to {size}"
        elif passes:
            remedy = (
                f"they reach no other host either, so raise the MTU of this host's switch port, or: {command}"
            )
        elif facts.on_link:
            remedy = f"set the MTU of {peer} and of both switch ports to {size}, or lower it here: {command}"
        else:
            remedy = f"allow ICMP destination unreachable, or set the same MTU on both ends and in between: {command}"
        yield fault("mtu", text, remedy)


# -- beacons between the two ends


def _beacons(facts: PathFacts) -> Iterator[Finding]:
    peer = facts.peer
    beacons = facts.beacons
    if not facts.on_link:
        if facts.egress_interface != "lo":
            text = f"{peer} is on another subnet, and beacons are not routed"
            yield warning("beacon", text, "connect the two with --seed or --etcd")
    elif beacons is None:
        return
    elif not beacons:
        text = f"beacons cannot be compared: {peer} or this host has only IPv6, and the other one only listens there"
        yield note("beacon", text, "covey nodes find each other anyway; Zyre needs IPv4 on both")
    elif all(series.sent and not series.arrived for pair in beacons.values() for series in pair):
        text = f"no beacon passes between {peer} and this host, neither broadcast nor multicast"
        remedy = "accept UDP port 5670 in the firewalls between them; on Wi-Fi, disable client isolation"
        yield fault("beacon", text, remedy)
    else:
        outbound = {kind: series for kind, (series, _) in beacons.items()}
        inbound = {kind: series for kind, (_, series) in beacons.items()}
        yield from _beacons_one_way(f"to {peer}", peer, "this host", outbound)
        yield from _beacons_one_way(f"from {peer}", "this host", peer, inbound)


def _beacons_one_way(
    direction: str, receiver: str, sender: str, kinds: dict[str, ProbeResults]
) -> Iterator[Finding]:
    if not any(kind.sent for kind in kinds.values()):
        text = f"no beacon {direction} can be sent: the kernel of {sender} refuses them"
        remedy = f"check the firewall's output rules (`nft list ruleset`) and the routes of {sender}"
        yield fault("beacon", text, remedy)
        return
    if not any(kind.arrived for kind in kinds.values()):
        text = f"no beacon {direction} arrives, neither broadcast nor multicast"
        remedy = f"accept UDP port 5670 in the firewall of {receiver}, and in any between the two"
        yield fault("beacon", text, remedy)
        return
    for kind, series in kinds.items():
        name = _MODES[kind]
        check = kind.rstrip("46")
        remedy = "IGMP snooping without a querier, or Wi-Fi that filters multicast; use broadcast or --etcd until then"
        if kind == "broadcast":
            remedy = "check that both netmasks are equal, and the firewalls' rules for UDP port 5670"
        if not series.arrived:
            yield fault(check, f"{name} {direction} does not arrive", remedy)
        elif series.arrived * 2 <= series.sent:
            yield warning(check, f"{name} {direction} is lossy ({series.arrived} of {series.sent})", remedy)
        else:
            yield ok(check, f"{name} {direction} arrives ({series.arrived} of {series.sent})")
