"""Everything works between hosts whose default-deny firewalls have only the rules that the doctor prints."""

import sys
from pathlib import Path

import pytest

from tests.lan.doctor import COVEY, answering, doctor

DENY = """nft add table inet own
nft 'add chain inet own input { type filter hook input priority 0; policy drop; }'
nft add rule inet own input iif lo accept
nft add rule inet own input ct state established,related accept
"""
PROGRAM = """
import asyncio, json, sys, covey
from tests.mesh.topics.multicast.patience import be_patient

async def serve(node):
    async with node.serve("echo", lambda call: call.value), covey.Push() as push:
        await push.bind("mesh://jobs")
        await push.send(b"job")
        while True:
            await node.publish("busy", bytes(500))
            await asyncio.sleep(0.01)
            if node.statistics().multicast_subscribers == 2:
                break
        print(json.dumps({"event": "multicast"}), flush=True)
        await node.forever()

async def use(node):
    await node.wait_for_service("echo")
    assert await node.call("echo", 7) == 7
    async with node.subscribe("busy") as messages, covey.Pull() as pull:
        await pull.connect("mesh://jobs")
        await anext(messages)
        print(json.dumps({"event": "used", "via": node.peers()[0].via}), flush=True)
        async for _ in messages:
            pass

async def main():
    async with covey.Node(multicast=True) as node:
        await globals()[sys.argv[1]](node)

be_patient()
asyncio.run(main())
"""


async def apply_remedies(host, *options):
    host.shell(DENY)
    findings = [row for row in await rows_of(host, *options) if row["check"] == "firewall" and row["remedy"]]
    for finding in findings:
        assert all(" saddr 10.77.0.0/24 " in command for command in finding["remedy"].split("&&"))
        host.shell(finding["remedy"])
    assert [row["verdict"] for row in await rows_of(host, *options) if row["check"] == "firewall"] == ["ok"]
    return " ".join(finding["remedy"] for finding in findings)


async def rows_of(host, *options):
    return (await doctor(host, *options)).findings


@pytest.mark.lan
async def test_topics_calls_sockets_and_multicast_pass_the_rules_of_the_doctor(lan):
    hosts = lan(3).hosts
    rules = await apply_remedies(hosts[0])
    assert "tcp dport 26700-26799" in rules
    for host in hosts[1:]:
        host.shell(DENY + rules.replace(" accept nft", " accept\nnft"))
    server, *users = [
        await host.start([sys.executable, "-c", PROGRAM, role], cwd=Path(__file__).parents[3])
        for host, role in zip(hosts, ("serve", "use", "use"), strict=True)
    ]
    for user in users:
        assert (await user.read_json(event="used"))["via"] == "beacon"
    await server.read_json(event="multicast")


@pytest.mark.lan
async def test_joining_and_the_doctor_pass_the_rules_for_a_chosen_range(lan, tmp_path):
    first, second = lan(2).hosts
    for host in (first, second):
        assert "tcp dport 7100-7103" in await apply_remedies(host, "--ports", "7100-7103")
    homes = [{"XDG_CONFIG_HOME": str(tmp_path / name), "COVEY_PORTS": "7100-7103"} for name in "ab"]
    invite = await first.start([*COVEY, "invite", "--new", "--json"], env=homes[0])
    await second.run([*COVEY, "join", (await invite.read_json())["codes"][0]], env=homes[1])
    await answering(second, "--ports", "7100-7103")
    assert (await doctor(first, second.name, "--ports", "7100-7103")).faults() == set()
