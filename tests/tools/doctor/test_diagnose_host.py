import pytest
from msgspec.structs import replace

from covey.discovery.interfaces import Candidate
from covey.discovery.nearby import NearbyNode
from covey.system.interface_record import Flag, Hardware, Interface
from covey.system.neighbours import NeighbourTable
from covey.tools.doctor import diagnose_lan as diagnose_lan_module
from covey.tools.doctor import facts, firewall
from covey.tools.doctor.diagnose_host import diagnose_host
from covey.tools.doctor.diagnose_lan import diagnose_lan, diagnose_neighbours
from covey.tools.doctor.facts import (
    Finding,
    FirewallFacts,
    HostFacts,
    LanFacts,
    Misroute,
    Queue,
    Verdict,
    fault,
    note,
    portable,
    worst,
)
from covey.tools.doctor.rules import BlockingChain, SamplePacket
from tests.marks import linux_only

FLAGS = Flag.UP | Flag.BROADCAST | Flag.MULTICAST
ETHERNET = Candidate(
    Interface("eth0", 2, FLAGS, Hardware.ETHERNET, 4, "10.0.0.7", 24), is_used=True, reason="is up"
)
HEALTHY = HostFacts(
    candidates=(ETHERNET,),
    mtus={"eth0": 1500},
    firewall=FirewallFacts(is_readable=True),
    host_name="box",
    host_addresses=("10.0.0.7",),
    now=1.8e9,
    tipc="works",
    tipc_available=True,
)
SENT = {("eth0", "broadcast"): 3}


def of(check: str, findings: list[Finding]) -> Finding:
    (found,) = (finding for finding in findings if finding.check == check)
    return found


@linux_only("it expects the findings and remedies for Linux")
def test_a_healthy_host_has_no_findings() -> None:
    assert worst(diagnose_host(HEALTHY)) is Verdict.OK


def test_each_fact_has_its_finding() -> None:
    ill = replace(
        HEALTHY,
        mtus={"eth0": 576},
        has_multicast_route=False,
        host_addresses=(),
        snooping_bridges=("br0",),
        now=0.5,
        file_limit=1024,
    )
    findings = diagnose_host(ill)
    for check in ("mtu", "multicast route", "names", "igmp", "open files"):
        found = of(check, findings)
        assert (found.verdict, bool(found.remedy)) == (Verdict.WARNING, True), check
    assert of("clock", findings).verdict is Verdict.FAULT


def test_a_program_that_shares_the_port_is_not_a_fault() -> None:
    found = of("port", diagnose_host(replace(HEALTHY, port_owners=("zyre (7)",))))
    assert (found.verdict, "shared with zyre (7)" in found.text) == (Verdict.OK, True)


def test_an_address_without_dhcp_is_reported() -> None:
    own = Candidate(replace(ETHERNET.interface, address="169.254.3.4"), is_used=True, reason="is up")
    assert worst(diagnose_host(replace(HEALTHY, candidates=(own,)))) is Verdict.WARNING


@linux_only("it expects the findings and remedies for Linux")
def test_a_blocking_chain_is_a_fault_with_the_command_that_removes_it() -> None:
    packet = SamplePacket("tcp", 40000, "10.0.0.8", "10.0.0.7", "eth0")
    blocked = replace(
        HEALTHY,
        firewall=FirewallFacts(
            True,
            (BlockingChain(packet, "ip filter INPUT", is_policy=True),),
            networks=("10.0.0.0/24", "fe80::/64"),
        ),
    )
    found, _ = (finding for finding in diagnose_host(blocked) if finding.check == "firewall")
    assert (found.verdict, found.remedy) == (
        Verdict.FAULT,
        "nft insert rule ip filter INPUT ip saddr 10.0.0.0/24 tcp dport 26700-26799 accept",
    )


def test_a_loopback_that_is_down_and_a_misroute_are_faults() -> None:
    found = diagnose_host(
        replace(HEALTHY, has_loopback=False, misroutes=(Misroute("eth0", "10.0.0.7", "10.0.0.0/24", "tun0"),))
    )
    faults = [finding for finding in found if finding.verdict is Verdict.FAULT]
    assert [fault.check for fault in faults] == ["interface", "route"]
    assert "leave by tun0" in faults[1].text


def neighbours(*nodes: NearbyNode, is_open: bool = False) -> dict[Verdict, str]:
    found = diagnose_neighbours(LanFacts(nodes=nodes), HEALTHY, "lab", is_open=is_open)
    return {finding.verdict: finding.text for finding in found}


def test_nodes_are_counted_not_hosts() -> None:
    sealed = [NearbyNode(f"10.0.0.2 {port}", "10.0.0.2", "sealed", "eth0") for port in (7, 8, 9)]
    assert (
        "3 nodes nearby use another secret, other keys or another mesh name (10.0.0.2)"
        in neighbours(*sealed)[Verdict.WARNING]
    )


def test_a_member_that_is_heard_from_two_of_its_addresses_is_one_node() -> None:
    cards = (
        NearbyNode(f"{address} 7", address, "ours", interface, uuid="a" * 32)
        for address, interface in (("10.0.0.2", "eth0"), ("fe80::2", "eth1"))
    )
    assert "1 node of this mesh nearby (10.0.0.2, fe80::2)" in neighbours(*cards)[Verdict.OK]


def test_an_open_node_with_another_mesh_name_is_foreign() -> None:
    ours, theirs = (NearbyNode(mesh, "10.0.0.2", "open", "eth0", mesh) for mesh in ("lab", "den"))
    text = neighbours(ours, theirs, is_open=True)
    assert "1 node of this mesh" in text[Verdict.OK]
    assert "1 node nearby is in another mesh: 'den'" in text[Verdict.WARNING]


def test_a_mode_in_which_nothing_arrives_is_reported() -> None:
    def text(listened: float, **modes: int) -> list[str]:
        facts = LanFacts(modes=modes, listened=listened)
        return [
            finding.check
            for finding in diagnose_neighbours(facts, HEALTHY, "lab", is_open=True)
            if finding.verdict > 1
        ]

    assert text(2.5, broadcast=4) == ["multicast"]
    assert text(2.5, multicast4=4) == ["broadcast"]
    assert text(2.5, broadcast=4, multicast4=1) == text(2.5, broadcast=1) == text(0.5, broadcast=4) == []


def test_a_clock_that_runs_ahead_is_reported() -> None:
    ahead = NearbyNode("10.0.0.1 7", "10.0.0.1", "ours", "eth0", clock_ahead=90.0)
    assert "90 s ahead" in neighbours(ahead)[Verdict.WARNING]


def test_a_beacon_that_the_kernel_rejects_is_a_fault() -> None:
    refused = {("eth0", "broadcast"): "no"}
    assert of("beacon", diagnose_lan(LanFacts(refused=refused))).verdict is Verdict.FAULT


def test_the_querier_verdict_depends_on_the_listening_time() -> None:
    def verdict(seen: int | None, listened: float) -> Verdict:
        return of("igmp", diagnose_lan(LanFacts(listened=listened, igmp_queries=seen))).verdict

    assert verdict(1, 2.0) is Verdict.OK
    assert verdict(0, 2.0) is verdict(None, 200.0) is Verdict.NOTE
    assert verdict(0, 130.0) is Verdict.WARNING


@linux_only("it expects the findings and remedies for Linux")
def test_interface_settings_are_checked() -> None:
    def verdicts(**changes: object) -> list[tuple[str, Verdict]]:
        found = diagnose_host(replace(HEALTHY, **changes))
        return [(finding.check, finding.verdict) for finding in found if finding.verdict and finding.remedy]

    row = ETHERNET.interface
    mute = Candidate(replace(row, flags=FLAGS | Flag.NO_ARP), is_used=True, reason="is up")
    bridge = Candidate(replace(row, name="br0", address="", ports=("eth0",)), is_used=False, reason="")
    assert verdicts(candidates=(mute,)) == [("arp", Verdict.FAULT)]
    assert verdicts(candidates=(ETHERNET, bridge)) == [("interface", Verdict.FAULT)]
    assert verdicts(arp_ignore={"eth0": 8}) == [("arp", Verdict.FAULT)]
    assert verdicts(arp_ignore={"eth0": 1}) == []
    assert verdicts(candidates=with_broadcast("10.0.0.127")) == [("netmask", Verdict.WARNING)]
    assert verdicts(candidates=with_broadcast("10.0.0.7")) == []  # none was configured
    assert verdicts(multicast_interface="lo") == [("multicast route", Verdict.WARNING)]
    assert verdicts(multicast_interface="tun0") == [("multicast route", Verdict.NOTE)]
    assert verdicts(queues=(Queue("eth0", "netem", loss=0.3),)) == [("queue", Verdict.FAULT)]
    assert verdicts(queues=(Queue("eth0", "tbf", rate=1e7),)) == [("queue", Verdict.NOTE)]
    assert verdicts(localhost_addresses=("::1", "10.9.9.9")) == [("names", Verdict.FAULT)]
    assert verdicts(host_addresses=("10.9.9.9",)) == [("names", Verdict.WARNING)]


def test_containers_on_our_lan_may_have_their_own_route() -> None:
    def verdict(kind: str) -> Verdict:
        row = replace(ETHERNET.interface, name="shim", address="10.0.0.99", prefix_length=32, kind=kind)
        shim = Candidate(row, is_used=False, reason="")
        way = Misroute("eth0", "10.0.0.7", "10.0.0.96/27", "shim")
        return of(
            "route", diagnose_host(replace(HEALTHY, candidates=(ETHERNET, shim), misroutes=(way,)))
        ).verdict

    assert (verdict("macvlan"), verdict("bridge")) == (Verdict.NOTE, Verdict.FAULT)


def test_a_frame_with_our_mac_means_a_loop_or_a_clone() -> None:
    found = diagnose_lan(LanFacts(own_mac_frames={("eth0", "10.0.0.7"), ("eth0", "10.0.0.8")}), ["10.0.0.7"])
    assert [(finding.check, finding.verdict) for finding in found[:2]] == [
        ("interface", Verdict.WARNING),
        ("address", Verdict.FAULT),
    ]


@linux_only("it expects the findings and remedies for Linux")
def test_linux_commands_are_suggested_only_on_linux(monkeypatch: pytest.MonkeyPatch) -> None:
    command = fault("route", "packets go nowhere", "ip route del 10.0.0.0/24")
    words = note("neighbours", "nobody was heard", "choose an IP address, or use --interface lo")
    assert portable(command) == command
    monkeypatch.setattr(facts, "HAS_LINUX_COMMANDS", False)
    assert portable(command) == replace(command, remedy="")
    assert portable(words) == words


def test_os_network_permissions_replace_firewall_advice(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (firewall, diagnose_lan_module):
        monkeypatch.setattr(module, "NETWORK_ACCESS", ("macOS asks you", "allow it"))
    assert of("firewall", diagnose_host(HEALTHY)) == note("firewall", "macOS asks you", "allow it")
    refused = LanFacts(refused={("en0", "broadcast"): "No route to host"}, listened=3.0)
    assert of("beacon", diagnose_lan(refused)).remedy == "allow it"


@pytest.mark.parametrize(
    ("entries", "limit", "overflows", "verdict"),
    [
        (10, 1024, 0, Verdict.OK),
        (10, 8192, 5, Verdict.OK),
        (10, 1024, 5, Verdict.WARNING),
        (900, 1024, 0, Verdict.WARNING),
        (10, 128, 0, Verdict.WARNING),
    ],
)
def test_the_neighbour_table_must_have_room(entries, limit, overflows, verdict):
    facts = HostFacts((), neighbour_tables=(NeighbourTable("ipv4", entries, limit, overflows),))
    found = of("neighbour table", diagnose_host(facts))
    assert (found.verdict, "gc_thresh3=" in found.remedy) == (verdict, verdict is Verdict.WARNING)


def with_broadcast(address):
    row = Interface("eth0", 2, FLAGS, Hardware.ETHERNET, 4, "10.0.0.7", 24, configured_broadcast=address)
    return (Candidate(row, is_used=True, reason="is up"),)


def test_a_card_in_a_vrf_keeps_its_address() -> None:
    card = replace(ETHERNET, interface=replace(ETHERNET.interface, part_of="vrf"))
    master = replace(ETHERNET.interface, name="blue", address="", kind="vrf", ports=("eth0",))
    found = diagnose_host(replace(HEALTHY, candidates=(card, Candidate(master, is_used=False, reason=""))))
    assert not [finding for finding in found if finding.verdict is Verdict.FAULT]
    assert any("ip vrf exec blue" in finding.remedy for finding in found)


def test_a_tipc_cluster_needs_no_ip():
    without_ip = replace(HEALTHY, candidates=())
    assert of("interfaces", diagnose_host(without_ip)).verdict is Verdict.FAULT
    in_cluster = replace(without_ip, has_tipc_bearer=True)
    assert of("interfaces", diagnose_host(in_cluster)).verdict is Verdict.NOTE
