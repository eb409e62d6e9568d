"""Words the commands that open a firewall, for the program that manages its rules. Does no I/O.

firewalld and ufw replace the kernel's rules at each reload, and firewalld may forbid others to change them.
"""

from collections.abc import Iterator

from .facts import FirewallFacts
from .rules import BlockingChain
from .ruleset import LEGACY

_GROUPS = {"ip": "224.0.0.0/4", "ip6": "ff00::/8"}
"""The multicast addresses. covey sends to them with a hop limit that keeps packets on the link."""
_LEGACY_OPTIONS = {"saddr": "-s", "daddr": "-d"}
"""The options of iptables for nft's address fields."""
_RELOAD = "firewall-cmd --reload"


def is_lasting(chain: BlockingChain, facts: FirewallFacts) -> bool:
    """Whether the commands for a chain outlast a reboot."""
    return _is_firewalld(chain) or _is_ufw(chain, facts)


def accept_ports(chain: BlockingChain, ports: str, facts: FirewallFacts) -> str:
    """Return the command line that accepts packets to some ports, between this host and its subnets only.

    Args:
        ports: a number, or `FIRST-LAST`.
    """
    protocol = chain.packet.protocol
    if protocol == "arp":
        rule = "accept" if chain.where.startswith("arp ") else "ether type arp accept"
        return _line([f"nft insert rule {chain.where} {rule}"], facts)
    ends = list(_other_ends(chain, ports, facts))
    if _is_firewalld(chain):
        zones: dict[str, list[str]] = {}
        for _, network in ends:
            rule = f"{_rich_source(network)} port port={ports} protocol={protocol}"
            zones.setdefault(facts.zones.get(network, ""), []).append(rule)
        return _line([*(_firewalld(zone, rules) for zone, rules in zones.items()), _RELOAD], facts)

    commands = []
    port_range = ports.replace("-", ":")
    for end, addresses in ends:
        if _is_ufw(chain, facts):
            hosts = f"from {addresses} to any" if end == "saddr" else f"out to {addresses}"
            commands.append(f"{_ufw_allow(chain)} {hosts} port {port_range} proto {protocol}")
        elif legacy := _legacy_command(chain.where):
            match = f"{_LEGACY_OPTIONS[end]} {addresses} -p {protocol} --dport {port_range}"
            commands.append(f"{legacy} {match} -j ACCEPT")
        else:
            match = f"{_family(addresses)} {end} {addresses} {protocol} dport {ports}"
            commands.append(f"nft insert rule {chain.where} {match} accept")
    return _line(commands, facts)


def accept_host(chain: BlockingChain, host: str, facts: FirewallFacts) -> str:
    """Return the command line that accepts packets from or to a host."""
    packet = chain.packet
    end = "saddr" if packet.is_incoming else "daddr"
    if _is_firewalld(chain):
        # A negative priority puts the rule before the one that rejects the host.
        rule = f"priority=-1 {_rich_source(host)}"
        return _line([_firewalld(facts.zones.get(packet.interface, ""), [rule]), _RELOAD], facts)
    if _is_ufw(chain, facts):
        # ufw inserts no rule that differs from an existing one only in its action.
        rule = f"{'from' if packet.is_incoming else 'out to'} {host}"
        return _line([f"ufw delete deny {rule}", f"{_ufw_allow(chain)} {rule}"], facts)
    if legacy := _legacy_command(chain.where):
        return _line([f"{legacy} {_LEGACY_OPTIONS[end]} {host} -j ACCEPT"], facts)
    field = f"arp {end} ip" if packet.family == "arp" else f"{packet.family} {end}"
    return _line([f"nft insert rule {chain.where} {field} {host} accept"], facts)


def _line(commands: list[str], facts: FirewallFacts) -> str:
    prefix = "sudo " if facts.needs_sudo else ""
    return " && ".join(prefix + command for command in commands)


def _other_ends(chain: BlockingChain, ports: str, facts: FirewallFacts) -> Iterator[tuple[str, str]]:
    """Yield the networks that a chain must accept, each after the name of its address field in nft."""
    packet = chain.packet
    chain_family = chain.where.split()[0]
    other_end = packet.source if packet.is_incoming else packet.target
    for network in facts.networks or (other_end,):
        family = _family(network)
        if chain_family in ("ip", "ip6") and chain_family != family:
            continue
        yield "saddr" if packet.is_incoming else "daddr", network
        # Beacons, mDNS and feeds each use a single UDP port, and are sent to groups outside the subnet.
        may_be_multicast = packet.protocol == "udp" and ports.isdecimal()
        if may_be_multicast and not packet.is_incoming:
            yield "daddr", _GROUPS[family]


def _family(addresses: str) -> str:
    return "ip6" if ":" in addresses else "ip"


def _is_firewalld(chain: BlockingChain) -> bool:
    """Whether a zone of firewalld drops the packets. Zones filter only those that arrive."""
    _, table, _ = chain.where.split()
    return table == "firewalld" and chain.packet.is_incoming


def _rich_source(addresses: str) -> str:
    return f"family={'ipv6' if ':' in addresses else 'ipv4'} source address={addresses}"


def _firewalld(zone: str, rules: list[str]) -> str:
    options = [f"--zone={zone}"] if zone else []
    options += [f"--add-rich-rule='rule {rule} accept'" for rule in rules]
    return f"firewall-cmd --permanent {' '.join(options)}"


def _is_ufw(chain: BlockingChain, facts: FirewallFacts) -> bool:
    """Whether ufw manages a chain. It adds its own chains to the table of iptables."""
    family, table, _ = chain.where.split()
    return facts.has_ufw and family in ("ip", "ip6") and table.removeprefix(LEGACY) == "filter"


def _ufw_allow(chain: BlockingChain) -> str:
    """Return the start of ufw's command. It appends a rule by default, which an earlier `deny` would override."""
    return "ufw allow" if chain.is_policy else "ufw prepend allow"


def _legacy_command(where: str) -> str:
    """Return the start of the iptables command for a chain that nft does not know; empty for nft's own."""
    family, table, chain = where.split()
    if not table.startswith(LEGACY):
        return ""
    program = "ip6tables" if family == "ip6" else "iptables"
    return f"{program}-legacy -t {table.removeprefix(LEGACY)} -I {chain}"
