"""Evaluates firewall rules against sample packets. Does no I/O.

The rules are those of `nft --json list ruleset`. Each chain that the kernel applies is followed, with its jumps. If a
match cannot be decided, both outcomes are followed; a chain is reported only if all of them drop the packet.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from ipaddress import ip_address, ip_network
from typing import Any, Final

from msgspec.structs import replace

from covey.util.values import Value

_Value = str | int | tuple[str | int, ...]
"""The value of an expression for a packet; several for concatenated expressions."""

_COMPARISONS: Final[dict[str, Callable[[Any, Any], bool]]] = {
    "<": lambda value, bound: value < bound,
    ">": lambda value, bound: value > bound,
    "<=": lambda value, bound: value <= bound,
    ">=": lambda value, bound: value >= bound,
}
STATE_MATCHES: Final = ("conntrack", "state")
"""The iptables matches on connection state; nft's JSON has only their names."""
_HEADERS: Final = frozenset({"arp", "ip", "ip6", "udp", "tcp", "icmp", "icmpv6", "sctp", "dccp"})
_BROADCAST_MAC: Final = "ff:ff:ff:ff:ff:ff"


class SamplePacket(Value):
    """The first packet of a new connection or flow, or a reply in an established one."""

    protocol: str
    """udp, tcp or arp."""
    port: int
    source: str
    """Numeric address."""
    target: str
    """Numeric address."""
    interface: str
    """The interface on which it arrives or leaves."""
    is_incoming: bool = True
    kind: str = "host"
    """host, broadcast or multicast."""
    link: str = ""
    """MAC of the other end; empty for unknown."""
    purpose: str = ""
    """What a fixed port other than those of discovery is for."""
    is_reply: bool = False

    @property
    def family(self) -> str:
        """`ip`, `ip6` or `arp`."""
        if self.protocol == "arp":
            return "arp"
        return "ip6" if ":" in self.target else "ip"


def statement_matches(
    statement: Mapping[str, Any], packet: SamplePacket, sets: Mapping[str, Any]
) -> bool | None:
    """Return whether a statement of a rule matches a packet; None if that cannot be decided.

    Args:
        statement: an element of a rule's `expr`.
        sets: elements of the table's named sets.
    """
    if isinstance(xt := statement.get("xt"), dict):
        is_unknown_match = xt.get("type") == "match" and xt.get("name") not in STATE_MATCHES
        return None if is_unknown_match else True
    if isinstance(vmap := statement.get("vmap"), dict):
        if _needs_missing_header(vmap.get("key"), packet):
            return False
        return None if value_of(vmap.get("key"), packet) is None else True
    if "limit" in statement:
        return None
    match = statement.get("match")
    if not isinstance(match, dict):
        return True
    if _needs_missing_header(match.get("left"), packet):
        return False
    value = value_of(match.get("left"), packet)
    if value is None:
        return None
    operator = match.get("op")
    if operator in _COMPARISONS:
        bound = match.get("right")
        return _COMPARISONS[operator](value, bound) if isinstance(value, type(bound)) else None
    found = value_matches(value, match.get("right"), sets)
    if found is not None and operator == "!=":
        return not found
    return found


def _needs_missing_header(left: object, packet: SamplePacket) -> bool:
    """Whether an expression needs a header that the packet lacks, so that not even `!=` matches."""
    if not isinstance(left, dict):
        return False
    parts = left.get("concat") or left.get("&")
    if isinstance(parts, list):
        return any(_needs_missing_header(part, packet) for part in parts)
    payload = left.get("payload")
    others = _HEADERS - {packet.protocol, packet.family}
    return isinstance(payload, dict) and str(payload.get("protocol")) in others


def value_of(left: object, packet: SamplePacket) -> _Value | None:
    """Return the value of an expression (`udp dport`, `meta iifname`) for a packet.

    None if it is unknown, an empty string if the packet has no such field.
    """
    if not isinstance(left, dict):
        return None
    if isinstance(meta := left.get("meta"), dict):
        return _meta(str(meta.get("key")), packet)
    if isinstance(state := left.get("ct"), dict):
        known = {"state": "new", "status": "", "direction": "original", "protocol": packet.protocol}
        if packet.is_reply:
            known |= {"state": "established", "direction": "reply"}
        return known.get(str(state.get("key")))  # A sample packet has no earlier marks or state.
    if isinstance(route := left.get("fib"), dict):
        return _address_type(route, packet)
    if isinstance(parts := left.get("concat"), list):
        found = [value_of(part, packet) for part in parts]
        if None in found:
            return None
        return tuple(item for item in found if isinstance(item, str | int))
    if isinstance(masked := left.get("&"), list) and len(masked) == 2:
        value = value_of(masked[0], packet)
        # The only masked value that is known is the SYN flag of a new TCP connection.
        keeps_syn = value == "syn" and "syn" in str(masked[1])
        return value if keeps_syn else None
    payload = left.get("payload")
    return _payload(payload, packet) if isinstance(payload, dict) else None


def _address_type(route: Mapping[str, Any], packet: SamplePacket) -> str | None:
    """Return the type of an address in the routing table."""
    flags = route.get("flags")
    if route.get("result") != "type" or not isinstance(flags, list):
        return None
    if "saddr" in flags:
        return "unicast" if packet.is_incoming else "local"
    if packet.kind != "host":
        return packet.kind
    return "local" if packet.is_incoming else "unicast"


def _meta(key: str, packet: SamplePacket) -> str | int | None:
    inward = packet.interface if packet.is_incoming else ""
    outward = "" if packet.is_incoming else packet.interface
    known = {
        "l4proto": packet.protocol,
        "nfproto": "ipv6" if packet.family == "ip6" else "ipv4",
        "protocol": packet.family,
        "pkttype": packet.kind if packet.is_incoming else "host",
        "iif": inward,
        "iifname": inward,
        "oif": outward,
        "oifname": outward,
    }
    return known.get(key)


def _payload(payload: Mapping[str, Any], packet: SamplePacket) -> str | int | None:
    protocol = payload.get("protocol")
    name = payload.get("field")
    if protocol in (packet.protocol, "th"):
        if name == "dport":
            return packet.port
        return "syn" if name == "flags" else None
    if protocol == "ether" and name == "saddr" and packet.is_incoming:
        return packet.link or None
    if protocol == "ether" and name == "type":
        return packet.family
    if protocol == "ether" and name == "daddr":
        return _BROADCAST_MAC if packet.kind == "broadcast" and packet.is_incoming else None
    if protocol == packet.family:
        addresses = {"saddr": packet.source, "daddr": packet.target}
        if protocol == "arp":
            addresses = {f"{key} ip": value for key, value in addresses.items()}
        return {**addresses, "protocol": packet.protocol, "nexthdr": packet.protocol}.get(str(name))
    return None


def value_matches(value: _Value, right: object, sets: Mapping[str, Any]) -> bool | None:
    """Return whether a value matches another one, a prefix, a range, or a set of these."""
    if value == "":
        return False
    if isinstance(right, str) and right.startswith("@"):
        return value_matches(value, sets.get(right[1:]), sets)
    if isinstance(right, list):
        return _any(value_matches(value, item, sets) for item in right)
    if isinstance(right, dict):
        return _matches_compound(value, right, sets)
    if isinstance(right, str) and right.endswith("*"):
        return str(value).startswith(right[:-1])
    return None if right is None else right in (value, "*")


def _matches_compound(value: _Value, right: Mapping[str, Any], sets: Mapping[str, Any]) -> bool | None:
    if "set" in right:
        return value_matches(value, right["set"], sets)
    if isinstance(value, tuple):
        parts = right.get("concat")
        if not isinstance(parts, list) or len(parts) != len(value):
            return None
        results = {value_matches(item, part, sets) for item, part in zip(value, parts, strict=True)}
        if False in results:
            return False
        return None if None in results else True
    if isinstance(element := right.get("elem"), dict):
        return value_matches(value, element.get("val"), sets)
    try:
        if isinstance(prefix := right.get("prefix"), dict):
            return ip_address(value) in ip_network(f"{prefix['addr']}/{prefix['len']}", strict=False)
        first, last = right["range"]
        if isinstance(value, int):
            return bool(first <= value <= last)
        return int(ip_address(first)) <= int(ip_address(value)) <= int(ip_address(last))
    except ValueError, TypeError, KeyError:
        return None


def _any(results: Iterable[bool | None]) -> bool | None:
    """Three-valued OR: True if any is true, otherwise None if any is unknown."""
    found = set(results)
    if True in found:
        return True
    return None if None in found else False


_INPUT_HOOKS: Final = ("ingress", "prerouting", "input")
_OUTPUT_HOOKS: Final = ("output", "postrouting", "egress")
_DROP_VERDICTS: Final = frozenset({"drop", "reject"})
_FINAL_VERDICTS: Final = ("drop", "reject", "accept")
_END: Final = "end"
"""Outcome of a packet that reaches the end of a chain without a verdict."""
_MAX_DEPTH: Final = 16
"""Maximum depth of jumps, as in the kernel."""
_Rule = list[dict[str, Any]]


class BlockingChain(Value):
    """A chain that drops a packet."""

    packet: SamplePacket
    where: str
    """Such as `inet filter input`."""
    is_policy: bool
    """Whether the chain's policy drops it, because no rule accepts it."""
    drops_replies: bool = False
    """Whether it also drops such packets when they belong to an established flow."""

    @property
    def what(self) -> tuple[str, str, int, str]:
        """The chain and the kind of packets that it drops; the TCP ports of nodes are one kind."""
        packet = self.packet
        port = packet.port if packet.protocol == "udp" or packet.purpose else 0
        return self.where, packet.protocol, port, packet.kind


class _Table:
    """The chains and sets of one table."""

    def __init__(self) -> None:
        self.base_chains: list[dict[str, Any]] = []
        self.rules: dict[str, list[_Rule]] = {}
        self.sets: dict[str, Any] = {}


def blocking_chains(ruleset: str, packets: Iterable[SamplePacket]) -> list[BlockingChain]:
    """Return the chains that drop these packets; each appears once for TCP, and once per UDP kind and port.

    Args:
        ruleset: nft's JSON; invalid input gives an empty list.
    """
    tables = _read(ruleset)
    found: dict[tuple[str, str, int, str], BlockingChain] = {}
    for packet in packets:
        for (family, name), table in tables.items():
            for chain in table.base_chains:
                if not _applies(chain, family, packet):
                    continue
                where = f"{family} {name} {chain.get('name')}"
                drops = _DROP_VERDICTS | {_END} if chain.get("policy") == "drop" else _DROP_VERDICTS
                outcomes = _follow(table, str(chain.get("name")), packet)
                if outcomes <= drops:
                    for_reply = _follow(table, str(chain.get("name")), replace(packet, is_reply=True))
                    blocker = BlockingChain(packet, where, _END in outcomes, drops_replies=for_reply <= drops)
                    found.setdefault(blocker.what, blocker)
    return list(found.values())


def _read(ruleset: str) -> dict[tuple[str, str], _Table]:
    """Return the tables by family and name."""
    try:
        rows = [row for row in json.loads(ruleset)["nftables"] if isinstance(row, dict)]
    except ValueError, KeyError, TypeError, RecursionError:
        return {}
    tables: dict[tuple[str, str], _Table] = {}
    entries = [item for row in rows for item in row.items()]
    for kind, entry in entries:
        if not isinstance(entry, dict) or kind not in ("chain", "rule", "set", "map"):
            continue
        table = tables.setdefault((str(entry.get("family")), str(entry.get("table"))), _Table())
        if kind == "chain" and "hook" in entry:
            table.base_chains.append(entry)
        elif kind in ("set", "map"):
            table.sets[str(entry.get("name"))] = entry.get("elem", [])
        elif kind == "rule" and isinstance(entry.get("expr"), list):
            statements = [statement for statement in entry["expr"] if isinstance(statement, dict)]
            table.rules.setdefault(str(entry.get("chain")), []).append(statements)
    return tables


def _applies(chain: Mapping[str, Any], family: str, packet: SamplePacket) -> bool:
    """Whether the kernel applies a chain to a packet."""
    hooks = _INPUT_HOOKS if packet.is_incoming else _OUTPUT_HOOKS
    if chain.get("hook") not in hooks or chain.get("type") == "nat":
        return False
    devices = chain.get("dev", packet.interface)  # Older versions do not report the device.
    has_device = packet.interface in (devices if isinstance(devices, list) else [devices])
    families = ("netdev", packet.family) if packet.family == "arp" else ("netdev", "inet", packet.family)
    return has_device and family in families


def _follow(table: _Table, name: str, packet: SamplePacket, depth: int = 0) -> set[str]:
    """Return all possible outcomes of a packet in a chain: a final verdict, or the end of the chain."""
    if depth >= _MAX_DEPTH:
        return {_END}
    outcomes: set[str] = set()
    for statements in table.rules.get(name, ()):
        if not packet.is_reply and _is_presumably_for_established(statements):
            continue
        results = [statement_matches(statement, packet, table.sets) for statement in statements]
        if False in results:
            continue
        leaves_chain = False
        for verdict, target in _verdicts(statements, packet, table.sets):
            found = {verdict}
            if verdict in ("jump", "goto"):
                found = _follow(table, target, packet, depth + 1)
            elif verdict == "return":
                found = {_END}
            may_come_back = verdict == "jump" and _END in found
            if may_come_back:
                found = found - {_END}  # The end of the other chain leads to the next rule of this one.
            outcomes |= found
            leaves_chain = not may_come_back
        surely_matches = None not in results
        if surely_matches and leaves_chain:
            return outcomes
    return outcomes | {_END}


def _is_presumably_for_established(statements: _Rule) -> bool:
    """Whether an iptables rule has a match on connection state, and no destination port.

    nft's JSON omits which states it matches. Rules for new connections usually name a port.
    """
    names = {statement["xt"].get("name") for statement in statements if isinstance(statement.get("xt"), dict)}
    if names.isdisjoint(STATE_MATCHES):
        return False
    return not any("dport" in str(statement) for statement in statements)


def _verdicts(statements: _Rule, packet: SamplePacket, sets: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the verdict of a matching rule, with the chain that it names."""
    for statement in statements:
        if isinstance(xt := statement.get("xt"), dict) and xt.get("name") in ("REJECT", "DROP"):
            yield "reject", ""
        elif isinstance(vmap := statement.get("vmap"), dict):
            yield from _vmap_verdicts(vmap, packet, sets)
        else:
            yield from _explicit_verdict(statement)


def _explicit_verdict(statement: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    for name in (*_FINAL_VERDICTS, "return", "jump", "goto"):
        if name in statement:
            body = statement[name]
            yield name, str(body.get("target")) if isinstance(body, dict) else ""


def _vmap_verdicts(
    vmap: Mapping[str, Any], packet: SamplePacket, sets: Mapping[str, Any]
) -> Iterator[tuple[str, str]]:
    """Yield the verdict that a map has for a packet; all of them if the value is unknown."""
    value = value_of(vmap.get("key"), packet)
    data = vmap.get("data")
    pairs = data.get("set") if isinstance(data, dict) else sets.get(str(data).removeprefix("@"))
    if not isinstance(pairs, list):
        pairs = []
    for pair in pairs:
        if not isinstance(pair, list) or len(pair) != 2 or not isinstance(pair[1], dict):
            continue
        if value is None:
            yield from _explicit_verdict(pair[1])
        elif value_matches(value, pair[0], sets):
            yield from _explicit_verdict(pair[1])
            return
