from msgspec.structs import replace

from covey.tools.doctor.diagnose_path import diagnose_neighbour_paths, diagnose_path
from covey.tools.doctor.facts import Finding, PathFacts, ProbeResults, Verdict, worst

FINE = ProbeResults(5, 5)
LOST = ProbeResults(5, 0)
HEALTHY = PathFacts(
    peer="box",
    addresses=("10.0.0.2",),
    target="10.0.0.2",
    on_link=("eth0",),
    egress_interface="eth0",
    tcp="connected",
    udp=FINE,
    large=FINE,
    large_size=1500,
    handshake=True,
    ephemeral_out="connected",
    ephemeral_in="connected",
    beacons={"broadcast": (FINE, FINE), "multicast4": (FINE, FINE)},
)


def faults(**changes: object) -> list[str]:
    found = diagnose_path(replace(HEALTHY, **changes))
    return [finding.check for finding in found if finding.verdict is Verdict.FAULT and finding.remedy]


def test_a_healthy_path_has_no_findings() -> None:
    assert worst(diagnose_path(HEALTHY)) is Verdict.OK


def test_each_fact_has_its_fault() -> None:
    assert faults(addresses=()) == ["names"]
    assert faults(handshake=False) == ["handshake"]
    assert faults(udp=LOST) == ["udp"]
    assert faults(udp=LOST, handshake=False) == ["handshake"]
    assert faults(tcp="unreachable", udp=LOST, handshake=False) == ["path"]
    assert faults(tcp="silent", udp=LOST, handshake=False) == ["path"]
    assert faults(tcp="silent", handshake=False) == ["tcp"]
    assert faults(beacons={"broadcast": (FINE, LOST), "multicast4": (FINE, FINE)}) == ["broadcast"]
    assert faults(beacons={"broadcast": (FINE, FINE), "multicast4": (LOST, LOST)}) == ["multicast"] * 2
    assert faults(beacons={"broadcast": (ProbeResults(), FINE), "multicast4": (ProbeResults(), FINE)}) == [
        "beacon"
    ]
    assert faults(ephemeral_out="silent") == faults(ephemeral_in="refused") == ["tcp"]
    assert faults(tcp="refused", handshake=False) == ["tcp"]
    assert faults(networks=("10.0.0.1/24", "10.0.0.2/16")) == ["netmask"]
    assert faults(tcp="silent", udp=LOST, handshake=False, egress_interface="tun0") == ["route"]
    assert faults(same_secret=False) == ["secret"]


def test_each_fault_names_its_direction() -> None:
    def text(**changes: object) -> str:
        return " ".join(
            finding.text for finding in diagnose_path(replace(HEALTHY, **changes)) if finding.verdict
        )

    assert "from box is dropped" in text(ephemeral_in="silent")
    assert "UDP from box is dropped" in text(udp=LOST, udp_at_peer=5)
    assert "3 outbound, 0 inbound" in text(udp=ProbeResults(5, 2), udp_at_peer=2)
    assert "on the way to box" in text(large=LOST, large_at_peer=0)
    assert "no beacon from box arrives" in text(beacons={"broadcast": (FINE, LOST)})


def test_the_local_firewall_is_reported_before_the_link() -> None:
    found = diagnose_path(
        replace(
            HEALTHY,
            tcp="silent",
            udp=LOST,
            handshake=False,
            is_dropped_locally=True,
            macs=("02:00:00:00:00:02",),
            cached_mac="",
        )
    )
    assert "own firewall drops packets to 10.0.0.2" in next(
        finding.text for finding in found if finding.check == "path"
    )


def test_a_smaller_path_mtu_is_not_a_fault() -> None:
    assert faults(large=LOST, path_mtu=1500) == ["mtu"]
    assert faults(large=LOST, path_mtu=1300) == []


def test_all_nics_of_one_host_are_one_host() -> None:
    cards = ("02:00:00:00:00:01", "02:00:00:00:00:02")
    assert faults(macs=cards, peer_macs=frozenset(cards)) == []
    assert faults(macs=cards, peer_macs=frozenset(cards[:1])) == ["address"]
    assert faults(macs=cards) == ["address"]


def test_beacons_are_not_expected_across_routers() -> None:
    assert worst(diagnose_path(replace(HEALTHY, on_link=(), beacons={}))) is Verdict.WARNING


def test_a_clock_that_is_off_is_a_warning() -> None:
    assert worst(diagnose_path(replace(HEALTHY, clock_offset=-60.0))) is Verdict.WARNING


def test_a_handshake_timeout_on_a_lossy_path_is_blamed_on_loss() -> None:
    facts = PathFacts("h2", ("10.0.0.2",), "10.0.0.2", tcp="connected", udp=ProbeResults(20, 10))
    found = {finding.check: finding for finding in diagnose_path(facts)}
    assert found["handshake"].verdict is Verdict.WARNING
    assert "packet loss" in found["handshake"].text
    assert found["loss"].verdict is Verdict.FAULT


def test_a_fault_shared_by_several_neighbours_is_reported_once() -> None:
    lost = {"tcp": "silent", "node_tcp": "silent", "node_port": 7, "udp": LOST, "egress_interface": ""}
    paths = [
        replace(HEALTHY, peer=address, target=address, is_heard=True, **lost)
        for address in ("10.0.0.2", "10.0.0.3")
    ]
    (found,) = diagnose_neighbour_paths(paths)
    assert (found.check, "packets to 10.0.0.2, 10.0.0.3 cannot be sent" in found.text) == ("path", True)
    assert diagnose_neighbour_paths(paths, [Finding("route", Verdict.FAULT, "which says why")]) == []
    assert worst(diagnose_neighbour_paths([HEALTHY])) is Verdict.OK


def test_loss_is_not_mistaken_for_a_firewall_or_an_mtu() -> None:
    thin = replace(HEALTHY, udp=ProbeResults(20, 9), large=LOST, node_tcp="silent", node_port=7)
    assert [finding.check for finding in diagnose_neighbour_paths([thin])] == ["loss"]


def test_a_slow_link_is_not_mistaken_for_a_firewall() -> None:
    assert faults(tcp="silent", handshake=False, udp=ProbeResults(5, 5, round_trips=(1.6,) * 5)) == ["loss"]


def test_an_on_link_peer_must_be_on_our_subnet() -> None:
    apart = {"on_link": (), "beacons": {}, "networks": ("192.168.5.9/24", "10.0.0.2/24")}
    assert faults(**apart) == ["netmask"]
    assert faults(**apart, gateway="192.168.5.1") == []
