"""Evaluating the output of `iptables-save` against packets."""

import json

import pytest

from covey.tools.doctor.facts import FirewallFacts
from covey.tools.doctor.firewall import diagnose_firewall
from covey.tools.doctor.rules import SamplePacket, blocking_chains
from covey.tools.doctor.ruleset import LEGACY, as_nft
from tests.marks import linux_only

BEACON = SamplePacket("udp", 5670, "10.0.0.2", "10.0.0.255", "eth0", kind="broadcast")
SYN = SamplePacket("tcp", 40000, "10.0.0.2", "10.0.0.1", "eth0", link="02:00:00:00:00:aa")


def blocked_protocols(*rules: str, policy: str = "ACCEPT") -> list[str]:
    saved = "\n".join(("# Generated", "*filter", f":INPUT {policy} [0:0]", ":own - [0:0]", *rules, "COMMIT"))
    ruleset = json.dumps({"nftables": as_nft(saved, "ip")})
    return [chain.packet.protocol for chain in blocking_chains(ruleset, (BEACON, SYN))]


@pytest.mark.parametrize(
    ("rule", "lost"),
    [
        ("-p udp -m udp --dport 5670 -j DROP", ["udp"]),
        ("-p udp -m multiport --dports 53,5000:6000 -j DROP", ["udp"]),
        ("-p tcp -m tcp --dport 1024: -j REJECT --reject-with tcp-reset", ["tcp"]),
        ("-p tcp -m tcp --tcp-flags FIN,SYN,RST,ACK SYN -j DROP", ["tcp"]),
        ("-p tcp -m tcp --tcp-flags ACK ACK -j DROP", []),
        ("-m pkttype --pkt-type broadcast -j DROP", ["udp"]),
        ("-m addrtype --dst-type BROADCAST,MULTICAST -j DROP", ["udp"]),
        ("-m conntrack --ctstate NEW -j DROP", ["udp", "tcp"]),
        ("-m conntrack --ctstate INVALID -j DROP", []),
        ("! -s 10.0.0.0/24 -j DROP", []),
        ("-s 10.0.0.2/32 -i eth+ -j DROP", ["udp", "tcp"]),
        ("-i eth1 -j DROP", []),
        ("-m iprange --src-range 10.0.0.2-10.0.0.9 -j DROP", ["udp", "tcp"]),
        ("-m mac --mac-source 02:00:00:00:00:AA -j DROP", ["tcp"]),
        ("-m ttl --ttl-lt 2 -j DROP", []),
        ('-m comment --comment "no -j ACCEPT here" -j DROP', ["udp", "tcp"]),
        ("-j LOG --log-prefix x", []),
    ],
)
def test_a_rule_is_evaluated_as_in_iptables(rule: str, lost: list[str]) -> None:
    assert blocked_protocols(f"-A INPUT {rule}") == lost


def test_chains_are_followed_to_the_policy() -> None:
    assert blocked_protocols(policy="DROP") == ["udp", "tcp"]
    assert blocked_protocols("-A INPUT -g own", "-A own -p udp -j ACCEPT", policy="DROP") == ["tcp"]
    assert blocked_protocols("-A INPUT -j own", "-A own -j RETURN", "-A INPUT -j ACCEPT", policy="DROP") == []


@linux_only("it expects the findings and remedies for Linux")
def test_the_remedy_uses_the_tool_that_made_the_rules() -> None:
    saved = "*filter\n:INPUT DROP [0:0]\nCOMMIT\n"
    rows = as_nft(saved, "ip", LEGACY)
    found = tuple(blocking_chains(json.dumps({"nftables": rows}), (BEACON, SYN)))
    assert [
        finding.remedy
        for finding in diagnose_firewall(FirewallFacts(True, found, networks=("10.0.0.0/24",)), 5670)
        if finding.remedy
    ] == [
        "iptables-legacy -t filter -I INPUT -s 10.0.0.0/24 -p udp --dport 5670 -j ACCEPT",
        "iptables-legacy -t filter -I INPUT -s 10.0.0.0/24 -p tcp --dport 26700:26799 -j ACCEPT",
    ]
