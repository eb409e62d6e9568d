from __future__ import annotations

from msgspec.structs import replace

from covey.tools.doctor.facts import Finding, PathFacts, Series, Verdict, worst
from covey.tools.doctor.judge_path import judge_path, judge_visits

FINE = Series(5, 5)
LOST = Series(5, 0)
HEALTHY = PathFacts(
    peer="box",
    addresses=("10.0.0.2",),
    target="10.0.0.2",
    near=("eth0",),
    leaves_by="eth0",
    tcp="connected",
    udp=FINE,
    large=FINE,
    large_size=1500,
    handshake=True,
    free_port_out="connected",
    free_port_in="connected",
    beacons={"broadcast": (FINE, FINE), "multicast4": (FINE, FINE)},
)


def faults(**changes: object) -> list[str]:
    found = judge_path(replace(HEALTHY, **changes))
    return [each.check for each in found if each.verdict is Verdict.FAULT and each.remedy]


def test_a_healthy_path_is_well() -> None:
    assert worst(judge_path(HEALTHY)) is Verdict.OK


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
    assert faults(beacons={"broadcast": (Series(), FINE), "multicast4": (Series(), FINE)}) == ["beacon"]
    assert faults(free_port_out="silent") == faults(free_port_in="refused") == ["tcp"]
    assert faults(tcp="refused", handshake=False) == ["tcp"]
    assert faults(networks=("10.0.0.1/24", "10.0.0.2/16")) == ["netmask"]
    assert faults(tcp="silent", udp=LOST, handshake=False, leaves_by="tun0") == ["route"]
    assert faults(same_secret=False) == ["secret"]


def test_each_fault_names_its_direction() -> None:
    def told(**changes: object) -> str:
        return " ".join(each.text for each in judge_path(replace(HEALTHY, **changes)) if each.verdict)

    assert "from box is dropped" in told(free_port_in="silent")
    assert "UDP from box is dropped" in told(udp=LOST, udp_there=5)
    assert "3 on the way there, 0 on the way back" in told(udp=Series(5, 2), udp_there=2)
    assert "on the way to box" in told(large=LOST, large_there=0)
    assert "no beacon from box arrives" in told(beacons={"broadcast": (FINE, LOST)})


def test_the_own_firewall_is_named_before_the_link() -> None:
    found = judge_path(
        replace(
            HEALTHY,
            tcp="silent",
            udp=LOST,
            handshake=False,
            is_dropped_here=True,
            link_addresses=("02:00:00:00:00:02",),
            known_link_address="",
        )
    )
    assert "own firewall drops packets to 10.0.0.2" in next(
        each.text for each in found if each.check == "path"
    )


def test_a_smaller_packet_that_routers_ask_for_is_no_fault() -> None:
    assert faults(large=LOST, path_mtu=1500) == ["mtu"]
    assert faults(large=LOST, path_mtu=1300) == []


def test_all_nics_of_one_host_are_one_host() -> None:
    cards = ("02:00:00:00:00:01", "02:00:00:00:00:02")
    assert faults(link_addresses=cards, own_links=frozenset(cards)) == []
    assert faults(link_addresses=cards, own_links=frozenset(cards[:1])) == ["address"]
    assert faults(link_addresses=cards) == ["address"]


def test_beacons_are_not_missed_beyond_the_link() -> None:
    assert worst(judge_path(replace(HEALTHY, near=(), beacons={}))) is Verdict.WARNING


def test_a_clock_that_is_off_is_a_warning() -> None:
    assert worst(judge_path(replace(HEALTHY, clock_offset=-60.0))) is Verdict.WARNING


def test_a_doctor_that_did_not_answer_over_a_lossy_path_is_not_accused() -> None:
    facts = PathFacts("h2", ("10.0.0.2",), "10.0.0.2", tcp="connected", udp=Series(20, 10))
    found = {finding.check: finding for finding in judge_path(facts)}
    assert found["handshake"].verdict is Verdict.WARNING
    assert "lost" in found["handshake"].text
    assert found["loss"].verdict is Verdict.FAULT


def test_a_fault_shared_by_several_neighbours_is_reported_once() -> None:
    lost = {"tcp": "silent", "node_tcp": "silent", "node_port": 7, "udp": LOST, "leaves_by": ""}
    visits = [
        replace(HEALTHY, peer=each, target=each, is_heard=True, **lost) for each in ("10.0.0.2", "10.0.0.3")
    ]
    (found,) = judge_visits(visits)
    assert (found.check, "packets to 10.0.0.2, 10.0.0.3 cannot be sent" in found.text) == ("path", True)
    assert judge_visits(visits, [Finding("route", Verdict.FAULT, "which says why")]) == []
    assert worst(judge_visits([HEALTHY])) is Verdict.OK


def test_loss_is_not_taken_for_a_firewall_or_an_mtu() -> None:
    thin = replace(HEALTHY, udp=Series(20, 9), large=LOST, node_tcp="silent", node_port=7)
    assert [each.check for each in judge_visits([thin])] == ["loss"]


def test_a_slow_link_is_not_taken_for_a_firewall() -> None:
    assert faults(tcp="silent", handshake=False, udp=Series(5, 5, trips=(1.6,) * 5)) == ["loss"]


def test_a_peer_on_our_link_belongs_into_our_network() -> None:
    apart = {"near": (), "beacons": {}, "networks": ("192.168.5.9/24", "10.0.0.2/24")}
    assert faults(**apart) == ["netmask"]
    assert faults(**apart, gateway="192.168.5.1") == []
