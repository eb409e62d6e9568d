"""The doctor's remedies use the program that manages the firewall."""

import pytest

from covey.tools.doctor.facts import FirewallFacts
from covey.tools.doctor.firewall import diagnose_firewall
from covey.tools.doctor.rules import BlockingChain, SamplePacket

SYN = SamplePacket("tcp", 26700, "10.0.0.2", "10.0.0.1", "eth0")
FIREWALLD = BlockingChain(SYN, "inet firewalld filter_INPUT", is_policy=False)
UFW = BlockingChain(SYN, "ip filter INPUT", is_policy=True)
UFW_DENY = BlockingChain(SYN, "ip legacy:filter INPUT", is_policy=False)
RICH_RULE = "'rule family=ipv4 source address=10.0.0.0/24 port port=26700-26799 protocol=tcp accept'"
UFW_RULE = "allow from 10.0.0.0/24 to any port 26700:26799 proto tcp"


def findings(**facts):
    return diagnose_firewall(FirewallFacts(is_readable=True, networks=("10.0.0.0/24",), **facts), 5670)


@pytest.mark.parametrize(
    ("chain", "facts", "command"),
    [
        (FIREWALLD, {}, f"firewall-cmd --permanent --add-rich-rule={RICH_RULE} && firewall-cmd --reload"),
        (
            FIREWALLD,
            {"zones": {"10.0.0.0/24": "home"}, "needs_sudo": True},
            f"sudo firewall-cmd --permanent --zone=home --add-rich-rule={RICH_RULE} && sudo firewall-cmd --reload",
        ),
        (UFW, {"has_ufw": True}, f"ufw {UFW_RULE}"),
        (UFW_DENY, {"has_ufw": True}, f"ufw prepend {UFW_RULE}"),
    ],
)
def test_ports_are_opened_by_a_command_that_lasts(chain, facts, command):
    (finding,) = findings(blocking_chains=(chain,), **facts)
    assert finding.remedy == command


@pytest.mark.parametrize(
    ("chain", "part"),
    [
        (FIREWALLD, "'rule priority=-1 family=ipv4 source address=10.0.0.2 accept'"),
        (UFW_DENY, "ufw prepend allow from 10.0.0.2"),
    ],
)
def test_a_host_is_accepted_before_the_rule_that_drops_it(chain, part):
    (finding,) = findings(blocked_hosts={"10.0.0.2": (chain,)}, has_ufw=True)
    assert part in finding.remedy


def test_a_rule_that_does_not_last_comes_with_a_note():
    rule, note = findings(blocking_chains=(UFW,))
    assert rule.remedy.startswith("nft insert rule")
    assert "until the next boot" in note.text


def test_without_root_the_ports_are_named():
    (finding,) = diagnose_firewall(FirewallFacts(), 5670)
    assert all(port in finding.remedy for port in ("5670", "5353", "26700-26799"))
