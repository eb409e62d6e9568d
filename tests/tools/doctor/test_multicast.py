import sys

import pytest

from covey.errors import ProtocolError
from covey.mesh.topics.multicast.wire import PORT
from covey.system.interface_lookup import interface_addresses
from covey.tools.doctor.diagnose_multicast import diagnose_multicast
from covey.tools.doctor.facts import MulticastFacts, ProbeResults, Verdict
from covey.tools.doctor.multicast import MulticastResponder, examine_multicast
from tests.lan.doctor import COVEY, Examination, answering, doctor

STREAM = f"""
import socket, time
sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
print(flush=True)
while True:
    sock.sendto(bytes(1000), ("239.254.1.1", {PORT}))
    time.sleep(0.002)
"""
UNPRIVILEGED = ["setpriv", "--bounding-set=-net_raw", "--inh-caps=-net_raw"]


def enable_snooping(network) -> None:
    network.switch.run("ip link set br0 type bridge mcast_query_response_interval 10")
    network.switch.run("ip link set br0 type bridge mcast_snooping 1 mcast_querier 1")


@pytest.mark.lan
@pytest.mark.parametrize("family", [4, 6])
async def test_a_switch_without_snooping_floods(lan, family) -> None:
    here, there = lan(2).hosts
    if family == 6:
        for host in (here, there):
            host.shell("ip -4 addr flush dev eth0")
    await answering(there)
    found = await doctor(here, there.address if family == 4 else there.link_local)
    found.says("topic multicast", "ok", "topics to", "20 of 20")
    found.says("topic multicast", "ok", "topics from", "20 of 20")
    found.says("flooding", "note", "floods multicast", "IGMP snooping", "COVEY_MULTICAST=0")


@pytest.mark.lan
async def test_a_snooping_switch_does_not_flood_and_root_on_one_host_is_enough(lan) -> None:
    network = lan(2)
    here, there = network.hosts
    enable_snooping(network)
    await answering(there)
    done = await here.run(
        [*UNPRIVILEGED, *COVEY, "doctor", "--json", "--wait", "0.3", there.name], check=False
    )
    Examination(done.status, done.output, done.errors).says("flooding", "ok")


@pytest.mark.lan
async def test_a_blocked_port_and_wifi_are_named(lan) -> None:
    here, there = lan(2).hosts
    there.drop(100, match=f"udp dport {PORT}", direction="received")
    there.pretend_wireless()
    await answering(there)
    found = await doctor(here, there.name)
    found.says("topic multicast", "warning", "to h2 does not arrive", f"port {PORT} in the firewall of h2")
    found.says("topic multicast", "ok", "from h2")
    found.says("topic multicast", "note", "Wi-Fi")
    assert found.status == 0


@pytest.mark.lan
@pytest.mark.parametrize("has_joined", [False, True])
async def test_a_host_notices_topics_that_it_did_not_ask_for(lan, has_joined) -> None:
    here, there = lan(2).hosts
    if has_joined:
        here.shell("ip addr add 239.254.1.1/32 dev eth0 autojoin")
    await (await there.start([sys.executable, "-c", STREAM])).readline()
    found = await doctor(here, wait=2)
    verdicts = [finding["verdict"] for finding in found.findings if finding["check"] == "flooding"]
    assert verdicts == ([] if has_joined else ["warning"])


@pytest.mark.parametrize(
    ("facts", "verdict", "words"),
    [
        (MulticastFacts(ProbeResults(20, 20), ProbeResults(20, 20)), Verdict.NOTE, "as root"),
        (
            MulticastFacts(
                ProbeResults(20, 20), ProbeResults(20, 20), is_flooded=False, max_receive_buffer=212_992
            ),
            Verdict.NOTE,
            "net.core.rmem_max",
        ),
        (
            MulticastFacts(ProbeResults(20, 20), ProbeResults(20, 9), is_flooded=False),
            Verdict.WARNING,
            "9 of 20",
        ),
    ],
)
def test_doubtful_results_come_with_advice(facts, verdict, words) -> None:
    (finding,) = (
        finding for finding in diagnose_multicast(facts, "kitchen") if finding.verdict is not Verdict.OK
    )
    assert finding.verdict is verdict
    assert words in finding.text + finding.remedy


async def test_a_test_that_the_other_doctor_breaks_off_has_a_remedy() -> None:
    async def refuse(_request):
        raise ProtocolError("doctor: unknown question")

    facts = await examine_multicast(refuse, interface_addresses("lo")[0], "127.0.0.1")
    (finding,) = diagnose_multicast(facts, "kitchen")
    assert "still runs on kitchen" in finding.remedy


@pytest.mark.parametrize(
    "question",
    [
        {"do": "multicast"},
        {"do": "leave"},
        {"do": "join", "address": "192.0.2.1", "groups": [1, 2, 3]},
        {"do": "join", "address": "127.0.0.1", "groups": [1, 2]},
    ],
)
async def test_invalid_requests_are_refused(question) -> None:
    with pytest.raises((ProtocolError, ValueError)):
        await MulticastResponder(interface_addresses("lo")).reply(question)
