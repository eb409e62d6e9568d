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
    assert sorted(line.split()[:2] for line in done.output.splitlines()) == [
        [stopped.name, "failed"],
        [killed.name, "updated"],
    ]
    assert done.status == 1
    assert read_tree(tmp_path / killed.name / "data") == TREE
    assert not (tmp_path / stopped.name / "data").exists()


@pytest.mark.parametrize("tree", [{"big": TREE["big"]}, TREE], ids=["blocks", "manifest"])
async def test_a_machine_that_gets_no_large_packets_fails_and_another_is_shown_first(lan, tmp_path, tree):
    head, narrow, good = lan(hosts=3).hosts
    narrow.drop(100, match="meta length > 1400")
    for host in (narrow, good):
        await receive(host, tmp_path)
    source = str(write_tree(tmp_path / "data", tree))
    sender = await head.start([*COVEY, "send", source, "--count", "2", "--wait", "8"])
    assert (await sender.readline()).split()[:2] == [good.name, "updated"]
    assert "gets no data" in await sender.readline()
    assert (await sender.finish()).status == 1


async def test_keep_serves_later_machines_and_an_interrupted_send_says_how_to_go_on(lan, tmp_path, source):
    head, first, second = lan(hosts=3).hosts
    await receive(first, tmp_path)
    slow = await head.start([*COVEY, "send", source, "--bwlimit", "100kB"])
    await until((tmp_path / first.name / ".covey/data/new").exists)
    slow.send_signal(signal.SIGINT)
    assert "repeat the command to continue" in (await slow.finish()).errors

    sender = await head.start([*COVEY, "send", source, "--keep", "--json"])
    assert json.loads(await sender.readline())["machine"] == first.name
    await receive(second, tmp_path)
    assert json.loads(await sender.readline())["machine"] == second.name
    assert read_tree(tmp_path / second.name / "data") == TREE
    sender.send_signal(signal.SIGINT)
    assert (await sender.finish()).status == 0
