"""The recipes of `docs/catalog.md`, with the real programs on several hosts."""

import asyncio
import json
import os
import re
import shlex
import shutil
import signal
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.conftest import missing
from tests.lan.avahi import avahi_browse, start_avahi
from tests.lan.behind_nat import two_sites
from tests.tools.cli import covey_command
from tests.waiting import until

pytestmark = [pytest.mark.lan, pytest.mark.interop, pytest.mark.slow]
PAGE = (Path(__file__).parents[3] / "docs/catalog.md").read_text()
SERVER = f"{sys.executable} {Path(__file__).parents[1] / 'programs/web_server.py'}"
SLOWLY = {"interval": 0.25}
PATIENT = "--check-timeout 60"
"""Keeps a server healthy on a starved machine."""


@pytest.fixture(autouse=True)
def shell(tmp_path, monkeypatch):
    """Let programs run in a folder with the files of the manual, and find `covey` and the daemons."""
    for block in re.findall(r"^```\w+\n(.*?)^```$", PAGE, re.M | re.S):
        if name := re.match(r"(?:#!.*\n)?# (\S+)\n", block):
            (tmp_path / Path(name[1]).name).write_text(block)
    (tmp_path / "covey").write_text(f'#!/bin/sh\nexec {shlex.join(covey_command())} "$@"\n')
    for script in ("covey", "inventory.sh"):
        (tmp_path / script).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}:/usr/sbin")
    monkeypatch.setenv("COVEY_MESH", "lab")
    monkeypatch.chdir(tmp_path)


def with_two_networks(lan):
    """Return three hosts that share one network, and have their default routes in others."""
    hosts = lan(hosts=3).hosts
    for number, host in enumerate(hosts, 1):
        host.add_interface("uplink", f"10.0.{number}.15/24", network=f"br{number}")
        host.shell("ip route replace default dev uplink")
    return hosts


def require(*programs):
    for program in programs:
        if shutil.which(program) is None:
            missing(f"{program} is not installed")


def words_of(line):
    """Split a command line. covey runs without the script in PATH, so that it can be forked."""
    program, *arguments = shlex.split(line)
    return covey_command(*arguments) if program == "covey" else [program, *arguments]


async def start(host, line):
    return await host.start(words_of(line))


async def run(host, line, status=0):
    done = await host.run(words_of(line), check=False, timeout=120)
    assert status in (None, done.status), done.output + done.errors
    return done.output


async def prints(host, line, *patterns):
    """Repeat a command until its output matches; on a starved machine, a new node may miss a peer."""

    async def is_printed():
        output = await run(host, line, None)
        return all(re.search(pattern, output, re.M) for pattern in patterns) and output

    return await until(is_printed, **SLOWLY)


async def dig(host, question):
    lines = (await run(host, f"dig @127.0.0.1 -p 8653 +short +tries=1 {question}", None)).splitlines()
    return sorted(line for line in lines if not line.startswith(";"))


async def resolves(host, question, *expected):
    async def is_expected():
        return await dig(host, question) == sorted(expected)

    await until(is_expected, **SLOWLY)


async def get(host, port, path="/"):
    """Return the status and the body of a request from a host to itself; 0 if that fails."""
    loop, response = asyncio.get_running_loop(), b""
    with host.socket() as sock:
        sock.setblocking(False)
        try:
            await loop.sock_connect(sock, ("127.0.0.1", port))
            await loop.sock_sendall(sock, f"GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n".encode())
            while chunk := await loop.sock_recv(sock, 65536):
                response += chunk
        except OSError:
            return 0, ""
    return int(response[9:12] or 0), response.partition(b"\r\n\r\n")[2].decode()


async def test_a_database_is_found_by_name_through_a_failover(lan, tmp_path):
    require("dig", "dnsmasq", "redis-server", "redis-cli")
    client, first, second = with_two_networks(lan)
    config = tmp_path / "agent.toml"
    config.write_text(config.read_text().replace("# also:", "check_timeout = 60 #"))
    redis = "redis-server --protected-mode no --save ''"
    primary = await start(first, redis)
    await start(second, f"{redis} --replicaof 127.0.0.1 1")
    for host in (first, second):
        await start(host, "covey agent --config agent.toml")
    await start(client, "covey agent --dns 8653")
    await resolves(client, "redis.lab.internal", first.address, second.address)
    await resolves(client, f"-x {second.address} +tcp", "h3.lab.internal.")
    assert await run(client, "covey find redis --tag role=master --wait 60") == f"{first.address}:6379\n"
    assert "lab.internal" not in await run(first, f"dig @{client.address} -p 8653 +short lab.internal SOA", 9)

    client.shell("mkdir -p /run/etc; echo nameserver 127.0.0.1 >/run/etc/resolv.conf")
    client.shell(
        'to=$(readlink -m /etc/resolv.conf); case $to in /run/*) mkdir -p "${to%/*}"; touch "$to";; esac\n'
        'mount --bind /run/etc/resolv.conf "$to"'
    )
    line = (tmp_path / "covey.conf").read_text().splitlines()[-1]
    await prints(client, "covey doctor --wait 0.2", re.escape(line))
    await start(client, "dnsmasq --no-daemon --no-resolv --conf-file=covey.conf")

    async def role_at(name):
        return (await run(client, f"redis-cli -h {name}.redis.lab.internal role", None)).split()[:1]

    await until(lambda: role_at("role-master"), **SLOWLY)
    await prints(
        client, "covey doctor --wait 0.2", "programs on this machine resolve names", "no answer for names"
    )
    assert await until(lambda: role_at("role-slave"), **SLOWLY) == ["slave"]

    primary.kill()
    await resolves(client, "redis.lab.internal", second.address)
    await run(second, "redis-cli replicaof no one")
    await resolves(client, "role-master.redis.lab.internal", second.address)
    assert await until(lambda: role_at("role-master"), **SLOWLY) == ["master"]

    await prints(client, "covey call uptime --all --tag gpu=a100", "^h2.*load average", "^h3.*load average")
    config.write_bytes(b"\xef\xbb\xbf" + b'tags = ["gpu=h100"]\r\n')
    await resolves(client, "gpu-h100.tag.lab.internal", first.address, second.address)
    assert await run(client, "covey call uptime --all --tag gpu=h100 --wait 0", 1) == ""


async def test_haproxy_loses_no_request_while_servers_stop_and_agents_restart(lan):
    require("haproxy")
    balancer, first, second = with_two_networks(lan)
    agents = {balancer: "covey agent --dns 8653", second: "covey agent --offer web=8080"}
    running = {host: await start(host, line) for host, line in agents.items()}
    offer = await start(first, f"covey offer web 8080 --check /health {PATIENT} --drain 6 -- {SERVER}")
    server_pid = int(await offer.readline())
    await start(second, SERVER)
    await start(balancer, "haproxy -db -f haproxy.cfg")
    results = Counter()

    async def send_requests():
        while True:
            results[await get(balancer, 8000)] += 1
            await asyncio.sleep(0.02)

    async def served_by(*names):
        """Wait for more responses from some servers."""
        before = results.copy()
        await until(lambda: all(results[200, name] > before[200, name] + 20 for name in names))

    async def restart(host, number):
        running[host].send_signal(number)
        await running[host].wait()
        running[host] = await start(host, agents[host])
        await running[host].read_until("entered")
        await asyncio.sleep(3)  # HAProxy asks once a second.

    async with asyncio.TaskGroup() as tasks:
        load = tasks.create_task(send_requests())
        await served_by("h2", "h3")
        for result in [outcome for outcome in results if outcome[0] != 200]:
            del results[result]
        await restart(balancer, signal.SIGKILL)
        await served_by("h2", "h3")
        offer.terminate()
        assert await offer.wait() == 0
        await restart(second, signal.SIGTERM)
        await served_by("h3")
        load.cancel()
    assert set(results) == {(200, "h2"), (200, "h3")}
    assert not await asyncio.to_thread(Path(f"/proc/{server_pid}").exists)


@pytest.mark.slow
async def test_haproxy_keeps_its_servers_while_its_agent_is_down(lan):
    require("haproxy")
    balancer, server = lan(hosts=2).hosts
    await start(server, f"covey offer web 8080 -- {SERVER}")
    agent = await start(balancer, "covey agent --dns 8653")
    await start(balancer, "haproxy -db -f haproxy.cfg")

    async def is_served():
        return await get(balancer, 8000) == (200, "h2")

    await until(is_served, interval=0.2)
    agent.terminate()
    await agent.wait()
    await asyncio.sleep(40)  # By default, HAProxy drops its servers after 30 s without a name server.
    assert await is_served()


async def test_maintenance_loses_no_request_and_raises_no_alert(lan, tmp_path):
    require("haproxy", "dig")
    balancer, first, second = lan(hosts=3).hosts
    config = tmp_path / "web.toml"
    usual = '[offer.web]\nport = 8080\nadvertise = "_http._tcp"\n'
    config.write_text(usual)
    server = await start(first, SERVER)
    await start(second, SERVER)
    await start(first, "covey agent --config web.toml")
    await start(second, "covey agent --offer web=8080")
    await start(balancer, "covey agent --dns 8653 --http 8670")
    await resolves(balancer, "web.lab.internal", first.address, second.address)
    await prints(balancer, "covey browse _http._tcp", "web on h2")
    await start(balancer, "haproxy -db -f haproxy.cfg")
    results = []

    async def send_requests():
        while True:
            results.append(await get(balancer, 8000))
            await asyncio.sleep(0.02)

    async with asyncio.TaskGroup() as tasks:
        load = [tasks.create_task(send_requests()) for _ in range(4)]
        await until(lambda: set(results[-100:]) == {(200, "h2"), (200, "h3")})
        results.clear()
        config.write_text(f'maintenance = "new disk"\n{usual}')
        await until(lambda: results[-100:] == [(200, "h3")] * 100)
        server.terminate()
        await server.wait()
        await resolves(balancer, "web.lab.internal", second.address)
        await resolves(balancer, "h2.lab.internal", first.address)
        await prints(balancer, "covey find web --all --format table", "h2\tmaintenance\t\tnew disk")
        await prints(balancer, "covey find --format table", "h2\tup\t\tin maintenance: new disk")
        assert "web on h2" not in await run(balancer, "covey browse _http._tcp", None)
        assert first.address not in (await get(balancer, 8670, "/prometheus/web"))[1]
        _, metrics = await get(balancer, 8670, "/metrics")
        assert re.findall(r'^covey_port_(\w+){machine="h2".* (\d)', metrics, re.M) == [
            ("up", "1"),
            ("maintenance", "1"),
        ]

        await start(first, SERVER)
        config.write_text(usual)
        await until(lambda: results[-100:].count((200, "h2")) > 20)
        await prints(balancer, "covey browse _http._tcp", "web on h2")
        for task in load:
            task.cancel()
    assert set(results) == {(200, "h2"), (200, "h3")}


async def test_unhealthy_and_vanished_servers_leave_dns_but_not_prometheus(lan):
    require("dig", "prometheus")
    monitor, first, second = with_two_networks(lan)
    offers = [
        await start(host, f"covey offer web 8080 --check /health {PATIENT} -- {SERVER}")
        for host in (first, second)
    ]
    pids = [int(await offer.readline()) for offer in offers]
    await start(monitor, "covey agent --dns 8653 --http 8670")
    await start(monitor, "prometheus --config.file=prometheus.yml --storage.tsdb.path=data")
    await resolves(monitor, "web.lab.internal", first.address, second.address)
    follower = await start(monitor, "covey find web --follow -- cat")

    async def followed(*machines):
        while True:
            change = await follower.read_json()
            names = {
                key: [instance["machine"] for instance in instances] for key, instances in change.items()
            }
            if names["instances"] == [*machines]:
                return [names["added"], names["removed"]]

    async def scraped(**expected):
        status, body = await get(monitor, 9090, "/api/v1/targets")
        targets = json.loads(body)["data"]["activeTargets"] if status == 200 else []
        health = {target["labels"].get("machine", "agent"): target["health"] for target in targets}
        return health == {"agent": "up", **expected}

    await followed("h2", "h3")
    os.kill(pids[0], signal.SIGUSR1)
    await resolves(monitor, "_web._tcp.lab.internal SRV", "1 1 8080 10-77-0-3.addr.lab.internal.")
    assert await followed("h3") == [[], ["h2"]]
    os.kill(pids[0], signal.SIGUSR1)
    assert await followed("h2", "h3") == [["h2"], []]
    await until(lambda: scraped(h2="up", h3="up"), **SLOWLY)

    second.cut()
    await resolves(monitor, "web.lab.internal", first.address)
    await followed("h2")
    await until(lambda: scraped(h2="up", h3="down"), **SLOWLY)

    async def is_lost():
        status = json.loads((await get(monitor, 8670, "/status.json"))[1])
        return [offer["state"] for offer in status["offers"]] == ["up", "lost"]

    await until(is_lost, **SLOWLY)
    second.heal()
    await resolves(monitor, "web.lab.internal", first.address, second.address)
    assert "covey_dns_malformed_total 0.0" in (await get(monitor, 8670, "/metrics"))[1]
    assert (await get(monitor, 8670, "/prometheus/Not%20A%20Name"))[0] == 400

    offers[0].send_signal(signal.SIGKILL)
    await resolves(monitor, "web.lab.internal", second.address)

    async def is_stopped():
        return await get(first, 8080) == (0, "")

    await until(is_stopped, **SLOWLY)


async def test_a_crashed_server_stays_a_target_but_a_stopped_one_does_not(lan):
    monitor, first, second = with_two_networks(lan)
    offers = [await start(host, f"covey offer web 8080 --drain 0 -- {SERVER}") for host in (first, second)]
    pids = [int(await offer.readline()) for offer in offers]
    await start(monitor, "covey agent --http 8670")

    async def targets(**expected):
        status, body = await get(monitor, 8670, "/prometheus/web")
        labels = [group["labels"] for group in json.loads(body)] if status == 200 else []
        return {found["machine"]: found["__meta_covey_state"] for found in labels} == expected

    await until(lambda: targets(h2="up", h3="up"), **SLOWLY)
    os.kill(pids[0], signal.SIGKILL)
    offers[1].terminate()
    assert [await offer.wait() for offer in offers] == [137, 0]
    await until(lambda: targets(h2="lost"), **SLOWLY)
    (offer,) = json.loads((await get(monitor, 8670, "/status.json"))[1])["offers"]
    assert offer["reason"].endswith("was ended by SIGKILL")


async def test_a_port_is_down_while_its_machine_has_no_address(lan):
    monitor, server = lan(hosts=2).hosts
    await start(server, "covey offer web 8080 --check none")
    await start(monitor, "covey agent --http 8670")

    async def is_listed(address, state):
        status, body = await get(monitor, 8670, "/status.json")
        offers = json.loads(body)["offers"] if status == 200 else []
        return [(offer["address"], offer["state"]) for offer in offers] == [(address, state)]

    await until(lambda: is_listed(server.address, "up"), **SLOWLY)
    server.shell("ip -4 addr flush dev eth0")  # It stays in the mesh by its link-local address.
    await until(lambda: is_listed(server.address, "down"), **SLOWLY)
    server.change_address("10.77.0.9/24")
    await until(lambda: is_listed("10.77.0.9", "up"), **SLOWLY)


async def test_the_alert_rules_report_a_failing_port_and_a_missing_machine(lan, tmp_path):
    require("promtool")
    (host,) = lan(hosts=1).hosts
    labels = {"machine": "db1", "name": "postgres", "port": "5432"}
    down = {"exp_labels": labels, "exp_annotations": {"summary": "postgres on db1 (port 5432) is down"}}
    away = {"exp_labels": {"machine": "db1"}, "exp_annotations": {"summary": "db1 is missing"}}
    # A brief failure and a brief absence are followed by lasting ones.
    series = {
        "series": 'covey_port_up{machine="db1",name="postgres",port="5432"}',
        "values": "1 0 1 stale 1 0x9 stale",
    }
    # A healthy machine moves its server to another port, which is no reason for an alert.
    moving = [
        {"series": f'covey_port_up{{machine="web1",name="web",port="{port}"}}', "values": values}
        for port, values in ((8080, "1 stale"), (8081, "_ 1x600"))
    ]
    expected = {
        "PortDown": {1: [], 2: [], 7: [down], 16: []},
        "MachineMissing": {3: [], 4: [], 14: [], 18: [away], 600: [away]},
    }
    checks = [
        {"eval_time": f"{minute}m", "alertname": name, "exp_alerts": alerts}
        for name, timeline in expected.items()
        for minute, alerts in timeline.items()
    ]
    test = {"interval": "1m", "input_series": [series, *moving], "alert_rule_test": checks}
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["covey-alerts.yml"], "tests": [test]}))
    await run(host, "promtool check config prometheus.yml")
    await run(host, "promtool test rules test.yml")


async def test_prometheus_discovers_targets_with_the_token_of_the_page(lan, tmp_path):
    require("prometheus")
    server, monitor = lan(hosts=2).hosts
    agent = await start(server, "covey agent --http *:8670 --token-file token --offer web=8670")
    await agent.read_until("started")
    authorization = {"authorization": {"credentials_file": "token"}}
    discovery = {"url": f"http://{server.address}:8670/prometheus/web", "refresh_interval": "1s"}
    job = {"job_name": "web", "scrape_interval": "1s", "http_sd_configs": [discovery | authorization]}
    (tmp_path / "token.yml").write_text(json.dumps({"scrape_configs": [job | authorization]}))
    await start(monitor, "prometheus --config.file=token.yml --storage.tsdb.path=data")

    async def is_scraped():
        status, body = await get(monitor, 9090, "/api/v1/targets")
        targets = json.loads(body)["data"]["activeTargets"] if status == 200 else []
        return [target["health"] for target in targets] == ["up"]

    await until(is_scraped, **SLOWLY)


async def test_avahi_shows_an_advertised_port_while_it_is_up(lan, tmp_path):
    server, phone = lan(hosts=2).hosts
    start_avahi(phone)
    browser = await avahi_browse(phone, "_http._tcp")
    healthy = tmp_path / "healthy"
    healthy.touch()

    def configure(tag, *ports):
        table = (
            f'advertise = "_http._tcp"\ntags = ["{tag}"]\ncheck = ["cat", "healthy"]\ncheck_timeout = 60\n'
        )
        (tmp_path / "web.toml").write_text(
            "".join(f"[[offer.web]]\nport = {port}\n{table}" for port in ports)
        )

    async def lists(*patterns):
        await prints(phone, "avahi-browse --parsable --resolve --terminate _http._tcp", *patterns)

    configure("path=/a", 80)
    agent = await start(server, "covey agent --config web.toml --tag private")
    instance = r"eth0;IPv4;web\032on\032h1;"
    assert (await browser.read_until(f"=;{instance}")).endswith(';80;"path=/a"')
    healthy.unlink()
    await browser.read_until(f"-;{instance}")
    healthy.touch()
    await browser.read_until(f"=;{instance}")
    configure("path=/b", 80)
    await lists(r'h1;.*;80;"path=/b"$')
    configure("path=/b", 80, 81)
    await browser.read_until(f"-;{instance}")
    await lists(r"h1\\032\\04080\\041;.*;80;", r"h1\\032\\04081\\041;.*;81;")
    agent.terminate()
    await browser.read_until(r"-;eth0;IPv4;web\032on\032h1\032\04081")
    assert await agent.wait() == 0


async def test_a_port_is_advertised_only_where_it_is_up(lan):
    server, phone = lan(hosts=2).hosts
    server.shell("ip address add 10.77.0.99/24 dev eth0")
    await start(server, f"{sys.executable} -m http.server --bind 10.77.0.99 8080")
    await start(server, "covey offer web 8080 --advertise _http._tcp")
    found = json.loads(await prints(phone, "covey browse _http._tcp --json", "web on h1"))
    assert found["addresses"] == ["10.77.0.99"]


async def test_nothing_is_denied_while_a_seed_has_never_answered(lan):
    require("dig")
    host, absent = lan(hosts=2).hosts
    await start(host, f"covey agent --dns 8653 --http 8670 --seed {absent.address}")
    await resolves(host, "h1.lab.internal", host.address)
    done = await host.run(covey_command("find", "web", "--seed", absent.address), check=False, timeout=120)
    assert (done.status, "may be missing" in done.errors, "nobody" in done.errors) == (1, True, False)
    assert (await get(host, 8670, "/prometheus/web"))[0] == 503
    await prints(host, "dig @127.0.0.1 -p 8653 web.lab.internal", "SERVFAIL")
    await start(absent, "covey agent --gossip-bind tcp://*:5670")
    await prints(host, "dig @127.0.0.1 -p 8653 web.lab.internal", "NXDOMAIN")


async def test_ansible_gets_machines_by_tag_whatever_their_names(lan, tmp_path):
    require("ansible")
    admin, good, hostile = with_two_networks(lan)
    await start(good, "covey agent --tag gpu=a100")
    await run(hostile, f"{sys.executable} -c \"import socket; socket.sethostname('{{{{6*7}}}}[1:9] $(id)')\"")
    tags = ["gpu=a100", "{{ lookup('pipe', 'touch marker') }}", "$(touch marker)", "a\n[all:vars]"]
    await hostile.start(covey_command("agent", *(f"--tag={tag}" for tag in tags)))
    await run(admin, "covey find --tag gpu=a100 --count 2 --wait 60")
    line = "env LC_ALL=C.UTF-8 ansible -i inventory.sh tag_gpu_a100 -m debug -a var=ansible_host --one-line"
    printed = await prints(admin, line, good.address, hostile.address)
    found = re.findall(r'^(\S+) \| SUCCESS.*"ansible_host": "(.*?)"', printed, re.M)
    assert sorted(found) == [("6-7-1-9-id", hostile.address), ("h2", good.address)]
    follower = await start(admin, "covey find --follow -- cat")
    while len(machines := (await follower.read_json())["instances"]) < 2:
        pass
    assert machines[0]["tags"] == sorted(tags[:3])
    assert not (tmp_path / "marker").exists()


async def test_ipv6_hosts_are_known_by_their_global_address(lan):
    require("dig")
    client, server = lan(hosts=2).hosts
    for number, host in enumerate((client, server), 1):
        host.shell(f"ip -4 addr flush dev eth0; ip addr add fd00::{number}/64 dev eth0 nodad")
    await start(server, "covey offer web 80 --check none")
    await start(client, "covey agent --dns 8653")
    await resolves(client, "web.lab.internal AAAA", "fd00::2")
    await resolves(client, "-x fd00::2", "h2.lab.internal.")


async def test_ports_behind_nat_are_left_out(lan):
    require("dig")
    seed, laptop, robot = two_sites(lan)
    agents = [
        await start(seed, "covey agent --dns 8653 --gossip-bind tcp://*:5670"),
        await start(robot, f"covey agent --dns 8653 --seed {seed.address}"),
    ]
    await start(laptop, f"covey offer web 80 --check none --seed {seed.address}")
    for host, agent in zip((seed, robot), agents, strict=True):
        await agent.read_until("port://web 80 up")
        await resolves(host, "server.lab.internal", seed.address)
        await resolves(host, "web.lab.internal")
        await prints(host, f"covey find web --all --format table --seed {seed.address}", "\thidden\t.*NAT")


async def test_a_port_behind_nat_stays_hidden_when_the_seed_fails(lan):
    server, laptop, robot = two_sites(lan)
    seed = await start(server, "covey agent --gossip-bind tcp://*:5670")
    await start(laptop, f"covey offer web 80 --check none --seed {server.address}")
    script = f"""
import asyncio, covey
async def main():
    async with covey.Node(mesh="lab", seeds=["{server.address}"]) as node:
        async for event in node.events():
            if len(node.peers()) == 2 and any(peer.services and peer.relay for peer in node.peers()):
                print("met", flush=True)
            if isinstance(event, covey.Exited):
                print("found", await node.find("web", count=0), flush=True)
asyncio.run(main())
"""
    observer = await robot.start([sys.executable, "-c", script])
    await observer.read_until("met")
    seed.kill()
    assert "found []" in await observer.read_until("found")
