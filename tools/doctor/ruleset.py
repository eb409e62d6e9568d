"""Reads this host's firewall rules as nft's JSON, whichever program created them. Blocks briefly.

The output of `iptables-save` is converted, because nft does not show iptables-legacy rules at all, and shows
only the names of some iptables-nft matches.
"""

import json
import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

LEGACY = "legacy:"
"""Prefix for the names of tables that nft does not show."""
_HOOKS = ("PREROUTING", "INPUT", "OUTPUT", "POSTROUTING")
_VERDICTS = ("ACCEPT", "DROP", "REJECT", "RETURN")
_IGNORED_OPTIONS = ("--comment",)
"""Options that do not narrow a rule."""
_Statement = dict[str, Any]


def as_nft(saved: str, family: str, prefix: str = "") -> list[dict[str, Any]]:
    """Return chains and rules as rows of nft's JSON.

    Args:
        saved: the output of `iptables-save`.
        prefix: for the names of tables, to distinguish them from nft's own.
    """
    rows: list[dict[str, Any]] = []
    table = ""
    chains: set[str] = set()
    for line in saved.splitlines():
        if line.startswith("*"):
            table = prefix + line[1:].strip()
            chains = set()
        elif line.startswith(":"):
            name, policy = line[1:].split()[:2]
            chains.add(name)
            chain = {"family": family, "table": table, "name": name}
            if name in _HOOKS:
                kind = "nat" if table.endswith("nat") else "filter"
                chain |= {"hook": name.lower(), "type": kind, "policy": policy.lower()}
            rows.append({"chain": chain})
        elif line.startswith("-A "):
            words = shlex.split(line)[1:]
            expression = list(_statements(words[1:], family, chains))
            rows.append({"rule": {"family": family, "table": table, "chain": words[0], "expr": expression}})
    return rows


def _statements(words: list[str], family: str, chains: set[str]) -> Iterator[_Statement]:
    """Yield the matches of a rule and its verdict."""
    while words:
        is_negated = words[0] == "!"
        if is_negated:
            words = words[1:]
        option, *words = words
        values = []
        while words and not words[0].startswith("-") and words[0] != "!":
            values.append(words.pop(0))
        value = values[0] if values else ""
        if option in ("-j", "-g"):
            yield from _verdict(option, value, chains)
            return
        if option in ("-m", *_IGNORED_OPTIONS):
            continue
        left, right = _match(option, values, family)
        if left is None:
            # This match cannot be evaluated, so the doctor follows both outcomes.
            yield {"xt": {"type": "match", "name": option}}
        else:
            yield {"match": {"op": "!=" if is_negated else "==", "left": left, "right": right}}


def _verdict(option: str, name: str, chains: set[str]) -> Iterator[_Statement]:
    if name in _VERDICTS:
        yield {name.lower(): None}
    elif name in chains:
        yield {"goto" if option == "-g" else "jump": {"target": name}}


def _match(option: str, values: list[str], family: str) -> tuple[_Statement | None, Any]:
    """Return the expression and the value that an option compares; None for an unknown option."""
    if option == "--tcp-flags" and len(values) == 2:
        mask = set(values[0].split(","))
        required = set(values[1].split(",")) - {"NONE"}
        is_syn = (mask & {"SYN"}) == required
        return {"payload": {"protocol": "tcp", "field": "flags"}}, "syn" if is_syn else "other"
    known = _OPTIONS.get(option)
    if known is None or len(values) != 1:
        return None, None
    left, read = known
    if "payload" in left and left["payload"]["protocol"] == "ip":
        left = {"payload": {**left["payload"], "protocol": family}}
    return left, read(values[0])


def _words(value: str) -> dict[str, Any]:
    return {"set": value.lower().split(",")}


def _name(value: str) -> str:
    return value.replace("+", "*")


def _network(value: str) -> dict[str, Any]:
    address, _, length = value.partition("/")
    full_length = 128 if ":" in address else 32
    return {"prefix": {"addr": address, "len": length or full_length}}


def _range(value: str) -> dict[str, Any]:
    first, _, last = value.partition("-")
    return {"range": [first, last or first]}


def _ports(value: str) -> dict[str, Any]:
    ranges = []
    for part in value.split(","):
        first, colon, last = part.partition(":")
        default_last = 65535 if colon else first
        ranges.append({"range": [int(first or 0), int(last or default_last)]})
    return {"set": ranges}


_OPTIONS: dict[str, tuple[_Statement, Callable[[str], Any]]] = {
    "-p": ({"meta": {"key": "l4proto"}}, str),
    "-i": ({"meta": {"key": "iifname"}}, _name),
    "-o": ({"meta": {"key": "oifname"}}, _name),
    "-s": ({"payload": {"protocol": "ip", "field": "saddr"}}, _network),
    "-d": ({"payload": {"protocol": "ip", "field": "daddr"}}, _network),
    "--src-range": ({"payload": {"protocol": "ip", "field": "saddr"}}, _range),
    "--dst-range": ({"payload": {"protocol": "ip", "field": "daddr"}}, _range),
    "--mac-source": ({"payload": {"protocol": "ether", "field": "saddr"}}, str.lower),
    "--dport": ({"payload": {"protocol": "th", "field": "dport"}}, _ports),
    "--dports": ({"payload": {"protocol": "th", "field": "dport"}}, _ports),
    "--state": ({"ct": {"key": "state"}}, _words),
    "--ctstate": ({"ct": {"key": "state"}}, _words),
    "--pkt-type": ({"meta": {"key": "pkttype"}}, str),
    "--dst-type": ({"fib": {"result": "type", "flags": ["daddr"]}}, _words),
    "--src-type": ({"fib": {"result": "type", "flags": ["saddr"]}}, _words),
}
"""The expression that each option compares, and the function that parses its value."""


_TIMEOUT = 5.0
"""Timeout for an external program, in seconds."""
_SEARCH_PATH = "/usr/local/sbin:/usr/sbin:/sbin:/usr/local/bin:/usr/bin:/bin"
_LEGACY_TOOLS = {
    "ip": ("iptables", Path("/proc/net/ip_tables_names")),
    "ip6": ("ip6tables", Path("/proc/net/ip6_tables_names")),
}
"""For each family, the program and the file in which the kernel lists its active tables."""
_Row = dict[str, Any]


def read_ruleset() -> tuple[str | None, bool]:
    """Return the rules as nft's JSON, and whether there are more that no installed program can read.

    The rules are None if reading them is not permitted, or no program for it is installed.
    """
    output = run("nft", "--json", "list", "ruleset")
    rows: list[_Row] = json.loads(output)["nftables"] if output else []
    is_partial = False
    for family, (program, names) in _LEGACY_TOOLS.items():
        if _has_opaque_matches(rows, family):
            saved = run(f"{program}-nft-save") or run(f"{program}-save")
            if saved:
                rows = _replace_tables(rows, as_nft(saved, family))
        if _has_text(names):
            legacy = run(f"{program}-legacy-save") or run(f"{program}-save")
            is_partial |= legacy is None
            rows += as_nft(legacy or "", family, LEGACY)
    if not output and not rows:
        return None, is_partial
    return json.dumps({"nftables": rows}), is_partial


def _has_opaque_matches(rows: list[_Row], family: str) -> bool:
    """Whether nft shows only the names of some matches."""
    rules = (row["rule"] for row in rows if isinstance(row.get("rule"), dict))
    return any(
        rule.get("family") == family and any("xt" in statement for statement in rule.get("expr", ()))
        for rule in rules
    )


def _replace_tables(rows: list[_Row], converted: list[_Row]) -> list[_Row]:
    """Return the rows, with each table that also appears in `converted` replaced by that version."""
    tables = {_table_key(row) for row in converted}
    return [row for row in rows if _table_key(row) not in tables] + converted


def _table_key(row: _Row) -> tuple[str, str]:
    """Return family and table of a chain or rule; empty for other rows, which are kept."""
    entry = row.get("chain") or row.get("rule") or {}
    return str(entry.get("family", "")), str(entry.get("table", ""))


def _has_text(path: Path) -> bool:
    try:
        return bool(path.read_text().strip())
    except OSError:
        return False


def run(program: str, *words: str) -> str | None:
    """Return the output of a program; None if it is not installed or fails."""
    path = shutil.which(program, path=_SEARCH_PATH)
    if path is None:
        return None
    try:
        done = subprocess.run([path, *words], capture_output=True, text=True, timeout=_TIMEOUT)
    except OSError, subprocess.TimeoutExpired:
        return None
    return done.stdout if done.returncode == 0 else None
