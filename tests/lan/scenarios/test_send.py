"""`covey send` and `covey receive` on a LAN."""

import json
import signal
import sys

import pytest

from tests.files.trees import MIB, noise, read_tree, write_tree
from tests.waiting import until

pytestmark = pytest.mark.lan
COVEY = (sys.executable, "-m", "covey")
TREE = {"big": noise(8 * MIB), **{f"small/{number}": noise(2000, number) for number in range(300)}}


@pytest.fixture
def source(tmp_path):
    return str(write_tree(tmp_path / "data", TREE))


async def receive(host, tmp_path):
    program = await host.start([*COVEY, "receive", str(tmp_path / host.name), "--name", host.name])
    await until(lambda: "waiting for files" in program.errors())
    return program


@pytest.mark.parametrize("has_multicast", [True, False])
async def test_the_sender_sends_far_less_than_a_copy_for_each_machine(lan, tmp_path, source, has_multicast):
    head, *others = lan(hosts=6).hosts
    head.shell("tc qdisc add dev eth0 root tbf rate 40mbit burst 256k limit 1500k")
    for host in others:
        if not has_multicast:
            host.drop(100, match="udp dport 5668")
        await receive(host, tmp_path)
    bystander = await others[0].start([*COVEY, "sub", "**"])
    done = await head.run([*COVEY, "send", source, "--count", "5", "--json", "-v"])
    assert [json.loads(line)["outcome"] for line in done.output.splitlines()] == ["updated"] * 5
    assert all(read_tree(tmp_path / host.name / "data") == TREE for host in others)
    assert has_multicast or "multicast reaches 5" not in done.errors
    assert json.loads(head.shell("tc -s -j qdisc show dev eth0"))[0]["bytes"] < 3 * 8 * MIB
    await head.run([*COVEY, "pub", "marker", "1"])
    assert "marker" in await bystander.readline()


async def test_a_stopped_machine_fails_and_a_killed_one_continues(lan, tmp_path, source):
    head, stopped, killed = lan(hosts=3).hosts
    head.shell("tc qdisc add dev eth0 root tbf rate 20mbit burst 64k limit 200k")
    programs = [await receive(host, tmp_path) for host in (stopped, killed)]
    sender = await head.start([*COVEY, "send", source, "--count", "2", "--wait", "10"])
    await until(
        lambda: all((tmp_path / host.name / ".covey/data/new").exists() for host in (stopped, killed))
    )
    programs[0].send_signal(signal.SIGSTOP)
    programs[1].kill()
    await receive(killed, tmp_path)
    done = await sender.finish()
    assert [line.split()[:2] for line in done.output.splitlines()] == [
        [stopped.name, "failed"],
        [killed.name, "updated"],
    ]
    assert done.status == 1
    assert read_tree(tmp_path / killed.name / "data") == TREE
    assert not (tmp_path / stopped.name / "data").exists()
