"""Broken LANs: the doctor names what is wrong with each."""

import os
import signal
import sys
from pathlib import Path

import pytest

from covey.security.secret import Secret
from covey.security.trust.authority import REVOCATIONS_FILE
from covey.security.trust.certificate import REVOCATIONS_TITLE
from covey.security.trust.signing import enarmor
from tests.conftest import LanFactory
from tests.lan.doctor import COVEY, Examination, answering, doctor
from tests.mesh.key_helpers import CertificateAuthority

pytestmark = pytest.mark.lan


async def test_a_healthy_lan_has_no_fault(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    await answering(second)
    found = await doctor(first, second.name)
    assert (found.status, found.faults()) == (0, set()), found
    for check in (
        "beacon",
        "port",
        "multicast route",
        "tcp",
        "handshake",
        "mtu",
        "clock",
        "broadcast",
        "loss",
    ):
        found.says(check, "ok")


async def test_a_revoked_machine_is_reported_although_its_certificate_looks_valid(
    lan: LanFactory, tmp_path: Path
) -> None:
    ca = CertificateAuthority(tmp_path)
    good, bad = ca.member("good"), ca.member("bad")
    revocations = enarmor(REVOCATIONS_TITLE, ca.revoke(bad))
    (Path(good.directory) / REVOCATIONS_FILE).write_text(revocations)
    first, second = lan(2).hosts
    agent = await first.start([*COVEY, "agent", "--json", "--mesh", "lab", "--authority", good.directory])
    await agent.read_json(event="started")
    options = ("--mesh", "lab", "--authority")
    (await doctor(second, *options, bad.directory, wait=2.5)).says("certificate", "fault", "revoked")
    (await doctor(first, *options, good.directory, wait=2.5)).says("certificate", "ok", "'good'")


_CROWD = """
import asyncio, contextlib, covey

async def main():
    async with contextlib.AsyncExitStack() as stack:
        for number in range(10):
            await stack.enter_async_context(covey.Node(f"node{number}", mesh="lab"))
        print("ready", flush=True)
        await asyncio.Event().wait()

asyncio.run(main())
"""


async def test_a_mesh_that_nears_the_limit_of_open_files(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    crowd = await first.start([sys.executable, "-c", _CROWD])
    await crowd.readline()
    limited = ["sh", "-c", 'ulimit -n 48 && exec "$@"', "sh"]
    done = await second.run([*limited, *COVEY, "doctor", "--json", "--mesh", "lab"], check=False)
    Examination(done.status, done.output, done.errors).says("open files", "warning", "all 10 nodes")


async def test_an_interface_that_is_down(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    host.shell("ip link set eth0 down")
    found = await doctor(host)
    assert found.status == 1
    found.says("interfaces", "fault", "no network interface", "ip link set eth0 up")
    found.says("interface", "note", "eth0", "is down")


async def test_a_firewall_on_the_host(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    host.shell(
        "nft add table inet own\n"
        "nft 'add chain inet own input { type filter hook input priority 0; }'\n"
        "nft add rule inet own input udp dport 5000-6000 drop"
    )
    found = await doctor(host)
    found.says("firewall", "fault", "inet own input", "drops UDP port 5670", "udp dport 5670 accept")
    found.says("beacon", "fault", "does not receive its own")


async def test_a_firewall_that_blocks_one_neighbour(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    first.shell(
        "nft add table inet own\n"
        "nft 'add chain inet own input { type filter hook input priority 0; }'\n"
        f"nft add rule inet own input ip saddr {second.address} drop"
    )
    remedy = (await doctor(first)).says("firewall", "fault", f"drops TCP and UDP from {second.address}")[
        "remedy"
    ]
    first.shell(remedy)
    assert (await doctor(first)).faults() == set()


async def test_a_firewall_that_blocks_all_output(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    first.shell(
        "nft add table inet own\n"
        "nft 'add chain inet own output { type filter hook output priority 0; policy drop; }'\n"
        "nft add rule inet own output oifname lo accept"
    )
    found = await doctor(first, second.address)
    found.says("path", "fault", f"own firewall drops packets to {second.address}", "output rules")


ARP_FILTER = (
    "nft add table arp own\n"
    "nft 'add chain arp own input { type filter hook input priority 0; }'\n"
    "nft add rule arp own input drop\nip neigh flush all"
)


@pytest.mark.parametrize(
    ("sabotage", "check", "words"),
    [
        ("ip link set eth0 arp off\nip neigh flush all", "arp", "ARP is disabled on eth0"),
        ("echo 8 > /proc/sys/net/ipv4/conf/all/arp_ignore", "arp", "does not answer ARP"),
        (ARP_FILTER, "firewall", "arp own input drops ARP"),
        (
            "ip neigh replace 10.77.0.2 lladdr 02:0:0:0:0:99 dev eth0",
            "path",
            "sends packets for 10.77.0.2 to",
        ),
        ("ip route add blackhole 10.77.0.2", "route", "packets to 10.77.0.2 cannot be sent"),
        ("ip route replace blackhole 10.77.0.0/24", "route", "hosts on the subnet of eth0 cannot be sent"),
        ("ip rule add to 10.77.0.2 prohibit priority 9", "route", "a rule on this host rejects them"),
        ("ip route add 10.77.0.0/25 via 10.77.0.254", "route", "10.77.0.0/25 go to the gateway"),
        ("ip addr del 127.0.0.1/8 dev lo", "interface", "no address 127.0.0.1"),
        ("ip link set eth0 mtu 1000", "mtu", "packets of 1500 bytes from 10.77.0.2 are lost"),
        (
            "ip link add br9 type bridge\nip link set eth0 master br9\nip link set br9 up",
            "interface",
            "part of br9",
        ),
    ],
    ids=[
        "no ARP",
        "no answer",
        "ARP filter",
        "neighbour",
        "route",
        "network",
        "rule",
        "gateway",
        "loopback",
        "MTU",
        "bridge",
    ],
)
async def test_faults_that_block_a_node_whose_beacons_arrive(
    lan: LanFactory, sabotage: str, check: str, words: str
) -> None:
    """Also checks that the suggested remedy works."""
    first, second = lan(2).hosts
    node = await second.start([*COVEY, "agent", "--json"])
    await node.read_json(event="started")
    first.shell(sabotage)
    remedy = (await doctor(first, wait=1.5)).says(check, "fault", words)["remedy"]
    first.shell(remedy.removeprefix("remove the stale entry: "))
    assert (await doctor(first, wait=1.5)).faults() == set()


async def test_hosts_without_a_node_are_probed_too(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    second.shell("ip link set eth0 mtu 1400")
    found = await doctor(first)
    assert found.faults() == {"mtu"}
    found.says("mtu", "fault", "1500 bytes are lost", "ip link set eth0 mtu 1400")


async def test_a_link_that_loses_and_delays(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    node = await second.start([*COVEY, "agent", "--json"])
    await node.read_json(event="started")
    first.drop_every(3, match="icmp type echo-request")
    lossy = await doctor(first, wait=1.5)
    assert lossy.faults() == {"loss"}
    lossy.says("loss", "fault", f"round trip to {second.address}", "of 20 lost")
    first.heal()
    first.delay(300)
    (await doctor(first, wait=1.5)).says("loss", "fault", "far too slow for a LAN")


async def test_a_machine_with_the_same_mac(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    node = await second.start([*COVEY, "agent", "--json"])
    await node.read_json(event="started")
    first.shell("ip link set eth0 address 02:00:00:00:00:02")
    (await doctor(first, wait=1.5)).says("address", "fault", f"{second.address} has the same MAC as eth0")


async def test_a_cable_that_leads_nowhere(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    first.cut()
    (await doctor(first)).says("neighbours", "fault", "answers ARP", second.address)


async def test_names_that_resolve_wrongly(lan: LanFactory) -> None:
    first, _ = lan(2).hosts
    first.shell("printf '10.9.9.9 localhost\\n10.9.9.8 h1\\n' > /etc/hosts")
    found = await doctor(first)
    found.says("names", "fault", "localhost resolves to 10.9.9.9", "127.0.0.1")
    found.says("names", "warning", "h1, resolves to 10.9.9.8")


async def test_docker_a_vpn_and_several_nics_are_not_faults(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    node = await second.start([*COVEY, "agent", "--json"])
    await node.read_json(event="started")
    first.shell(
        "ip link add docker0 type bridge\nip addr add 172.17.0.1/16 broadcast + dev docker0\n"
        "ip link set docker0 up\nnft add table ip filter\n"
        "nft 'add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }'\n"
        "ip tuntap add tun0 mode tun\nip addr add 10.8.0.2/24 dev tun0\nip link set tun0 up\n"
        "ip route add 0.0.0.0/1 dev tun0\nip route add 10.0.0.0/8 dev tun0\n"
        "ip addr add 192.168.3.1/24 broadcast + dev eth0"
    )
    first.add_interface("eth1", "10.78.0.1/24", network="br1")
    found = await doctor(first, wait=1.5)
    assert (found.status, found.faults()) == (0, set()), found


async def test_udp_5670_that_is_lost_in_transit(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    await answering(second)
    second.drop(100, match="udp dport 5670")
    found = await doctor(first, second.name)
    assert found.faults() == {"beacon"}
    found.says("beacon", "fault", "neither broadcast nor multicast", "UDP port 5670")


async def test_tcp_that_is_lost_in_transit(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    await answering(second)
    second.drop(100, match="ip protocol tcp")
    found = await doctor(first, second.name)
    assert found.faults() == {"tcp"}
    found.says("tcp", "fault", "dropped in transit, but UDP gets through")


async def test_multicast_that_is_filtered(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    await answering(second)
    second.drop(100, match="ip daddr 239.255.56.70")
    found = await doctor(first, second.name)
    assert found.faults() == {"multicast"}
    found.says("broadcast", "ok")
    found.says("multicast", "fault", "IGMP snooping")


async def test_multicast_of_neighbours_that_is_filtered(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    node = await second.start([*COVEY, "agent", "--json"])
    await node.read_json(event="started")
    first.drop(100, match="ip daddr 239.255.56.70", direction="received")
    (await doctor(first, wait=3.0)).says("multicast", "warning", "only by broadcast", "IGMP snooping")


async def test_broadcast_that_is_filtered(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    await answering(second)
    second.drop(100, match="ether daddr ff:ff:ff:ff:ff:ff udp dport 5670")
    found = await doctor(first, second.name)
    assert found.faults() == {"broadcast"}
    found.says("multicast", "ok")


async def test_beacons_that_arrive_one_way_only(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    await answering(second)
    first.drop(100, match="udp dport 5670", direction="received")
    found = await doctor(first, second.name)
    assert found.faults() == {"beacon"}
    found.says("beacon", "fault", f"no beacon from {second.name} arrives", "firewall of this host")


async def test_a_firewall_that_blocks_incoming_tcp(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    host.shell(
        "nft add table inet own\n"
        "nft 'add chain inet own input { type filter hook input priority 0; policy drop; }'\n"
        "nft add rule inet own input udp dport 5670 accept"
    )
    found = await doctor(host)
    remedy = found.says("firewall", "fault", "inet own input", "no rule that accepts TCP")["remedy"]
    host.shell(remedy)
    found = await doctor(host)
    host.shell(found.says("firewall", "fault", "where nodes exchange announcements")["remedy"])
    assert (await doctor(host)).faults() == set()


async def test_a_host_that_hears_members_but_meets_none(lan):
    first, second = lan(2).hosts
    agent = await second.start([*COVEY, "agent", "--json", "--trust", "open"])
    await agent.read_json(event="started")
    assert (await doctor(first, "--trust", "open", wait=2.5)).faults() == set()
    # The rule is on the other host, so that the doctor cannot read it.
    second.drop(100, match="udp dport != 5670")
    found = await doctor(first, "--trust", "open", wait=2.5)
    found.says("neighbours", "fault", second.address, "met none")
    assert found.status == 1


async def test_an_address_that_another_host_has_too(lan: LanFactory) -> None:
    first, second, third = lan(3).hosts
    third.change_address("10.77.0.1/24")
    (await doctor(first)).says("address", "fault", "02:00:00:00:00:03", first.address)
    (await doctor(second, first.name)).says("address", "fault", f"2 hosts have the address {first.address}")


async def test_an_unplugged_cable(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    host.cut(carrier=True)
    (await doctor(host)).says("interface", "fault", "eth0 has no link")


async def test_groups_that_cannot_be_joined(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    host.shell("echo 0 > /proc/sys/net/ipv4/igmp_max_memberships")
    found = await doctor(host)
    found.says("multicast", "fault", "cannot be joined on eth0", "igmp_max_memberships")
    host.shell("ip link set eth0 multicast off")
    (await doctor(host)).says("multicast", "fault", "is disabled", "ip link set eth0 multicast on")


async def test_a_bridge_that_snoops_without_querier(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    host.shell("ip link add br9 type bridge mcast_snooping 1\nip link set br9 up")
    (await doctor(host)).says("igmp", "warning", "br9", "multicast_querier")


async def test_no_route_for_multicast(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    host.shell("ip route del default")
    found = await doctor(host)
    found.says("multicast route", "warning", "ip route replace 224.0.0.0/4 dev eth0")


async def test_a_port_that_another_program_holds(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    code = "import socket; s = socket.socket(2, 2); s.bind(('', 5670)); print('held', flush=True); input()"
    owner = await host.start(["python3", "-c", code])
    await owner.readline()
    found = await doctor(host)
    found.says("port", "fault", "UDP port 5670", f"python3 ({owner.pid})")


async def test_nodes_of_another_secret(lan: LanFactory, tmp_path: Path) -> None:
    first, second = lan(2).hosts
    files = [str(tmp_path / name) for name in ("ours", "theirs")]
    for file in files:
        Secret.generate().save(file)
    program = await second.start([*COVEY, "agent", "--json", "--secret-file", files[1]])
    await program.read_json(event="started")
    found = await doctor(first, "--secret-file", files[0], wait=1.5)
    found.says("neighbours", "warning", "1 node nearby uses another secret", second.address)
    with_theirs = await doctor(first, "--secret-file", files[1], wait=1.5)
    with_theirs.says("neighbours", "ok", "1 node of this mesh", second.address)
    await answering(second, "--secret-file", files[1])
    (await doctor(first, second.name, "--secret-file", files[0])).says("secret", "fault", "compare")
    (await doctor(first, second.name, "--secret-file", files[1])).says("secret", "ok")
    (await doctor(first, second.name)).says("secret", "fault", "this end has none")


async def test_mtus_that_differ(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    second.shell("ip link set eth0 mtu 1400")
    await answering(second)
    found = await doctor(first, second.name)
    while not found.faults():  # echoes were so slow that it gives no verdict
        found = await doctor(first, second.name)
    assert found.faults() == {"mtu"}
    found.says("mtu", "fault", "1500 bytes are lost", "up to 1400 bytes pass", "ip link set eth0 mtu 1400")


async def test_only_a_point_to_point_link(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    host.shell("ip -4 addr flush dev eth0\nip -6 addr flush dev eth0\nip addr add 10.77.0.1/31 dev eth0")
    (await doctor(host)).says("interface", "ok", "10.77.0.1/31", "can multicast")
    host.shell("ip link set eth0 multicast off")
    found = await doctor(host)
    assert found.status == 1
    found.says("interfaces", "fault", "no broadcast", "--etcd")


async def test_a_wrong_netmask(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    second.change_address("10.77.5.2/16")
    program = await second.start([*COVEY, "agent", "--json"])
    await program.read_json(event="started")
    found = await doctor(first, wait=2.5)
    found.says("netmask", "fault", "10.77.5.2", "outside 10.77.0.1/24")


async def test_a_peer_whose_cable_is_cut(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    second.cut()
    found = await doctor(first, second.name)
    assert found.faults() == {"path"}
    found.says("path", "fault", "answers ARP")


async def test_a_lossy_link(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    await answering(second)
    second.drop_every(4, match="udp dport 5669", direction="received")
    (await doctor(first, second.name)).says("loss", "fault", "5 of 20 lost")


async def test_an_unknown_name_and_an_unreachable_etcd(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    found = await doctor(host, "nowhere.invalid", "--etcd", f"{host.address}:2379")
    found.says("names", "fault", "nowhere.invalid")
    found.says("etcd", "fault", "nothing is listening")


async def test_working_and_missing_seeds(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    node = await second.start([*COVEY, "agent", "--json", "--gossip-bind", "tcp://*:5670"])
    await node.read_json(event="started")
    found = await doctor(first, "--seed", second.name, "--gossip-connect", f"{second.name}:5999")
    found.says("seed", "ok", f"{second.name}:5670 answers")
    found.says("seed", "fault", f"there is no seed or hub at {second.name}:5999", "--gossip-bind")


async def test_the_firewall_of_a_running_seed(lan: LanFactory, tmp_path: Path) -> None:
    (host,) = lan(1).hosts
    member = CertificateAuthority(tmp_path).member("seed")
    options = ("--gossip-bind", "tcp://*:5670", "--mesh", "lab", "--authority", member.directory)
    seed = await host.start([*COVEY, "agent", "--json", *options])
    await seed.read_json(event="started")
    host.shell(
        "nft add table inet own\n"
        "nft 'add chain inet own input { type filter hook input priority 0; }'\n"
        "nft add rule inet own input tcp dport 5670 drop"
    )
    (await doctor(host, *options)).says("firewall", "warning", "tcp dport 5670 accept")


async def test_a_seed_that_is_not_a_member(lan: LanFactory, tmp_path: Path) -> None:
    first, second = lan(2).hosts
    node = await second.start([*COVEY, "agent", "--json", "--gossip-bind", "tcp://*:5670"])
    await node.read_json(event="started")
    Secret.generate().save(tmp_path / "secret")
    found = await doctor(first, "--seed", second.name, "--secret-file", str(tmp_path / "secret"))
    found.says("seed", "warning", "no seed relays", "shows which of the two machines needs")


async def test_a_missing_seed_is_not_said_to_be_in_another_mesh(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    found = await doctor(first, "--seed", second.name)
    found.says("seed", "fault", "there is no seed or hub")
    assert "another mesh" not in str(found.findings)


async def test_ports_of_nodes_that_a_firewall_drops(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    await answering(second)
    second.drop(100, match="tcp dport 26700-26799 tcp flags syn", direction="received")
    found = await doctor(first, second.name)
    assert found.faults() == {"tcp"}
    found.says("tcp", "ok", f"TCP to {second.name} connects")
    found.says(
        "tcp",
        "fault",
        f"TCP to {second.name} is dropped on the ports where nodes",
        f"firewall of {second.name}",
    )


async def test_a_program_that_is_stopped(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    program = await second.start([*COVEY, "doctor", "--answer"])
    await program.readline()
    os.kill(program.pid, signal.SIGSTOP)
    found = await doctor(first, second.name)
    assert found.faults() == {"handshake"}
    found.says("handshake", "fault", "is suspended", "kill -CONT")


async def test_a_vpn_that_captures_the_lan(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    host.shell(
        "ip link add vpn0 type veth peer name vpn1\nip addr add 10.99.0.2/24 dev vpn0\n"
        "ip link set vpn0 up\nip link set vpn1 up\n"
        "ip route add default dev vpn0 table 99\nip rule add table 99 priority 100"
    )
    remedy = (await doctor(host)).says("route", "fault", "leave by vpn0")["remedy"]
    host.shell(remedy.partition("bypass it: ")[2])
    assert (await doctor(host)).faults() == set()


async def test_ipv6_only_hosts(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    for host in (first, second):
        host.shell("ip -4 addr flush dev eth0")
    await answering(second)
    found = await doctor(first, second.link_local)
    assert (found.status, found.faults()) == (0, set()), found
    found.says("multicast", "ok", "IPv6 multicast from")
    found.says("loss", "ok", "0 of 20 lost")


async def test_two_nics_on_one_subnet_are_one_host(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    for number, host in enumerate((first, second), 11):
        host.add_interface("eth1", f"10.77.0.{number}/24")
    await answering(second)
    found = await doctor(first, second.name)
    assert found.faults() == set(), found
    found.says("interface", "note", "eth0 and eth1 are on the same subnet")


async def test_a_host_with_a_node_and_no_doctor(lan: LanFactory) -> None:
    first, second = lan(2).hosts
    node = await second.start([*COVEY, "agent", "--json"])
    await node.read_json(event="started")
    found = await doctor(first, second.address, wait=1.5)
    assert found.status == 0, found
    found.says("tcp", "note", "covey doctor --answer")
    found.says("tcp", "ok", f"node on {second.address} connects")
    second.drop(100, match="tcp dport 26700-26799 tcp flags syn", direction="received")
    found = await doctor(first, second.address, wait=1.5)
    found.says("tcp", "fault", f"a node's beacons arrive from {second.address}", "is dropped")


@pytest.mark.parametrize("has_ping", [True, False])
@pytest.mark.parametrize("names_host", [True, False])
async def test_a_switch_without_jumbo_frames(lan: LanFactory, has_ping: bool, names_host: bool) -> None:
    first, second = lan(2).hosts
    for host in (first, second):
        host.shell("ip link set eth0 mtu 9000 gso_max_segs 1")
    second.shell(f"echo {int(not has_ping)} > /proc/sys/net/ipv4/icmp_echo_ignore_all")
    node = await second.start([*COVEY, "agent", "--json"])
    await node.read_json(event="started")
    found = await doctor(first, *([second.address] if names_host else []), wait=1.5)
    found.says("mtu", "fault", "9000 bytes are lost", "ip link set eth0 mtu 1500")


@pytest.mark.parametrize(
    "rule", ["from 10.77.0.1", "to 10.77.0.0/24"], ids=["source routing", "subnet router"]
)
async def test_a_detour_that_works_is_no_fault(lan: LanFactory, rule: str) -> None:
    first, second = lan(2).hosts
    first.add_interface("eth1", "10.88.0.1/24", network="br1")
    second.add_interface("eth1", "10.88.0.2/24", network="br1")
    for host in (first, second):
        host.shell("for file in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 > $file; done")
    first.shell(f"ip route add default via 10.88.0.2 table 52; ip rule add {rule} table 52 priority 100")
    node = await second.start([*COVEY, "agent", "--json", "--interface", "eth0"])
    await node.read_json(event="started")
    found = await doctor(first, wait=1.5)
    found.says("route", "note", "leave by eth1, but arrive")
    assert found.faults() == set()


async def test_a_member_is_found_by_its_name_and_named_for_its_mtu(lan: LanFactory) -> None:
    first, second, third = lan(3).hosts
    second.shell("hostname gpu2; ip link set eth0 mtu 1400")
    for host in (second, third):
        await host.start([*COVEY, "sub", "t"])
    for arguments in (["gpu2"], []):
        found = await doctor(first, *arguments, wait=2.5)
        found.says("mtu", "fault", "gpu2", "they reach other hosts, so set the MTU of")
    (await doctor(second, wait=2.5)).says("mtu", "fault", "this host's eth0 has 1400")
