import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.tools.doctor.rules import SamplePacket, blocking_chains
from tests.properties import max_examples

BEACON = SamplePacket("udp", 5670, "10.0.0.2", "10.0.0.255", "eth0", kind="broadcast")
SYN = SamplePacket("tcp", 40000, "10.0.0.2", "10.0.0.1", "eth0")
PLACE = {"family": "inet", "table": "t"}
DROP: dict[str, Any] = {"drop": None}
ACCEPT: dict[str, Any] = {"accept": None}
TCP_PORT = {"protocol": "tcp", "field": "dport"}


def ruleset(*rules: list[dict[str, Any]], policy: str = "accept", hook: str = "input") -> str:
    chain = {**PLACE, "name": "c", "hook": hook, "policy": policy}
    return json.dumps(
        {"nftables": [{"chain": chain}, *({"rule": {**PLACE, "chain": "c", "expr": rule}} for rule in rules)]}
    )


def port(protocol: str, number: object) -> dict[str, Any]:
    left = {"payload": {"protocol": protocol, "field": "dport"}}
    return {"match": {"op": "==", "left": left, "right": number}}


def equal(kind: str, key: str | dict[str, str], right: object, op: str = "==") -> dict[str, Any]:
    return {
        "match": {"op": op, "left": {kind: {"key": key} if isinstance(key, str) else key}, "right": right}
    }


def blocked_protocols(text: str, *packets: SamplePacket) -> list[str]:
    """Return the protocols of the packets that are dropped."""
    return [chain.packet.protocol for chain in blocking_chains(text, packets or (BEACON, SYN))]


@pytest.mark.parametrize("number", [5670, {"range": [5000, 6000]}, {"set": [22, 5670]}])
def test_a_rule_that_drops_the_port_is_found(number: object) -> None:
    (found,) = blocking_chains(ruleset([port("udp", number), {"counter": {}}, DROP]), (BEACON, SYN))
    assert (found.packet, found.where, found.is_policy) == (BEACON, "inet t c", False)


def test_a_rule_for_all_of_a_protocol_is_found() -> None:
    of_tcp = equal("payload", {"protocol": "ip", "field": "protocol"}, "tcp")
    assert blocked_protocols(ruleset([of_tcp, {"reject": {"type": "tcp reset"}}])) == ["tcp"]


def test_an_earlier_accept_wins() -> None:
    assert blocked_protocols(ruleset([port("udp", 5670), ACCEPT], [DROP]), BEACON) == []


def test_a_policy_drops_what_no_rule_accepts() -> None:
    known = [equal("ct", "state", ["established", "related"], "in"), ACCEPT]
    by_lo = [equal("meta", "iifname", "lo"), ACCEPT]
    changed = [equal("ct", "status", "dnat", "in"), ACCEPT]
    (found,) = blocking_chains(
        ruleset(known, by_lo, changed, [port("udp", 5670), ACCEPT], policy="drop"), (BEACON, SYN)
    )
    assert (found.packet.protocol, found.is_policy) == ("tcp", True)


def test_unrelated_rules_are_ignored() -> None:
    from_one = equal("payload", {"protocol": "ip", "field": "saddr"}, "1.2.3.4")
    on_device = equal("meta", "iifname", "eth9")
    text = ruleset(
        [from_one, DROP], [on_device, DROP], [port("tcp", 22), DROP], [equal("mark", "x", 1), DROP]
    )
    assert blocked_protocols(text) == []
    assert blocked_protocols(ruleset([DROP], hook="forward")) == []
    assert blocked_protocols(ruleset([DROP], hook="output")) == []


def test_jumps_maps_and_named_sets_are_followed() -> None:
    rows = json.loads(ruleset([port("tcp", 22), ACCEPT], [{"jump": {"target": "own"}}]))["nftables"]
    lan = equal("payload", {"protocol": "ip", "field": "saddr"}, "@lan")
    by_port = {"key": {"payload": {"protocol": "tcp", "field": "dport"}}}
    chosen = {"vmap": {**by_port, "data": {"set": [[22, ACCEPT], [{"range": [32768, 60999]}, DROP]]}}}
    rows += [
        {"chain": {**PLACE, "name": "own"}},
        {"set": {**PLACE, "name": "lan", "elem": [{"prefix": {"addr": "10.0.0.0", "len": 8}}]}},
        {"rule": {**PLACE, "chain": "own", "expr": [lan, chosen]}},
    ]
    assert blocked_protocols(json.dumps({"nftables": rows})) == ["tcp"]


def test_a_match_on_a_missing_header_never_matches() -> None:
    assert blocked_protocols(ruleset([equal("payload", TCP_PORT, 22, "!="), DROP])) == ["tcp"]
    assert (
        blocked_protocols(
            ruleset([equal("payload", {"protocol": "ip6", "field": "saddr"}, "::1", "!="), DROP])
        )
        == []
    )


def test_new_connections_are_matched_by_their_flags() -> None:
    flags = {"payload": {"protocol": "tcp", "field": "flags"}}
    for left, operator in ((flags, "in"), ({"&": [flags, ["syn", "ack"]]}, "==")):
        first = {"match": {"op": operator, "left": left, "right": "syn"}}
        assert blocked_protocols(ruleset([first, DROP])) == ["tcp"]
    assert blocked_protocols(ruleset([{"match": {"op": "!=", "left": flags, "right": "syn"}}, DROP])) == []


@pytest.mark.parametrize(
    "left",
    [{"fib": {"result": "type", "flags": ["daddr"]}}, {"payload": {"protocol": "ether", "field": "daddr"}}],
    ids=["by type of address", "by address on the link"],
)
def test_broadcasts_are_matched(left: dict[str, Any]) -> None:
    right = {"set": ["broadcast", "ff:ff:ff:ff:ff:ff"]}
    assert blocked_protocols(ruleset([{"match": {"op": "==", "left": left, "right": right}}, DROP])) == [
        "udp"
    ]


def test_concatenated_expressions_and_named_maps_are_looked_up() -> None:
    source, to = (
        {"payload": {"protocol": "ip", "field": "saddr"}},
        {"payload": TCP_PORT | {"protocol": "udp"}},
    )
    joined = {
        "match": {
            "op": "==",
            "left": {"concat": [source, to]},
            "right": {"set": [{"concat": ["10.0.0.2", 5670]}]},
        }
    }
    assert blocked_protocols(ruleset([joined, DROP])) == ["udp"]
    rows = json.loads(ruleset([{"vmap": {"key": {"payload": TCP_PORT}, "data": "@m"}}]))["nftables"]
    rows.append({"map": {**PLACE, "name": "m", "elem": [[40000, DROP]]}})
    assert blocked_protocols(json.dumps({"nftables": rows})) == ["tcp"]


def test_a_packet_dropped_on_every_branch_is_reported() -> None:
    """ufw matches on the address type, and returns to a chain with a drop policy."""
    rows = json.loads(ruleset([{"jump": {"target": "own"}}], policy="drop"))["nftables"]
    perhaps = [{"xt": {"type": "match", "name": "addrtype"}}, {"return": None}]
    rows += [{"rule": {**PLACE, "chain": "own", "expr": expr}} for expr in (perhaps, [DROP])]
    assert blocked_protocols(json.dumps({"nftables": rows})) == ["udp", "tcp"]


def test_an_undecidable_rule_is_not_reported() -> None:
    """nft shows only the names of iptables matches, and an unknown match may let the packet through."""
    unknown = [{"xt": {"type": "match", "name": "multiport"}}, ACCEPT]
    old_connections = [{"xt": {"type": "match", "name": "conntrack"}}, ACCEPT]
    reject = [{"xt": {"type": "target", "name": "REJECT"}}]
    assert blocked_protocols(ruleset(unknown, reject)) == []
    assert blocked_protocols(ruleset([unknown[0], DROP])) == []
    assert blocked_protocols(ruleset(old_connections, reject)) == ["udp", "tcp"]


_JSON = st.recursive(
    st.none() | st.integers() | st.sampled_from(["input", "inet", "c", "t", "drop"]),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(
                [
                    "nftables",
                    "chain",
                    "rule",
                    "hook",
                    "family",
                    "expr",
                    "match",
                    "left",
                    "right",
                    "drop",
                    "meta",
                    "vmap",
                    "xt",
                    "jump",
                    "target",
                ]
            ),
            inner,
            max_size=4,
        )
    ),
    max_leaves=20,
)


@pytest.mark.integration
@max_examples(300)
@given(_JSON)
def test_no_ruleset_raises_an_exception(value: object) -> None:
    assert isinstance(blocking_chains(json.dumps({"nftables": value}), (BEACON, SYN)), list)
    assert isinstance(blocking_chains(json.dumps(value), (BEACON, SYN)), list)


@pytest.mark.parametrize(
    ("first_rule", "drops_replies"),
    [
        ([port("udp", 5670), ACCEPT], True),
        ([equal("ct", "state", ["established", "related"], "in"), ACCEPT], False),
        ([{"xt": {"type": "match", "name": "conntrack"}}, ACCEPT], False),
    ],
)
def test_only_a_chain_without_connection_tracking_drops_replies(first_rule, drops_replies):
    announcement = SamplePacket("udp", 26700, "10.0.0.2", "10.0.0.1", "eth0")
    (found,) = blocking_chains(ruleset(first_rule, policy="drop"), [announcement])
    assert found.drops_replies == drops_replies
