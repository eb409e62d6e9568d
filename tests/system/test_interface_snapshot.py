"""All threads and loops of a process share one snapshot, which always equals what the kernel would list."""

import asyncio
import os
import random
import sys
import threading
from contextlib import ExitStack, contextmanager

import pytest

import covey
from covey.system import interface_snapshot
from covey.system.interface_lookup import list_interfaces
from covey.system.interface_snapshot import read_interfaces
from covey.system.interface_watch import InterfaceWatch
from tests.waiting import until

pytestmark = pytest.mark.lan


@contextmanager
def watching(host, on_change=lambda: None):
    watch = InterfaceWatch(on_change)
    with host.inside():
        watch.start()
        list_interfaces()
    try:
        yield
    finally:
        watch.stop()


def addresses(host):
    with host.inside():
        return {row.address for row in list_interfaces()}


def differences(host):
    with host.inside():
        return set(map(repr, list_interfaces())) ^ set(map(repr, read_interfaces()))


@pytest.fixture
def subscriptions(monkeypatch):
    """The netlink sockets that have been opened for notifications."""
    opened = []
    subscribe = interface_snapshot.subscribe
    monkeypatch.setattr(interface_snapshot, "subscribe", lambda: opened.append(subscribe()) or opened[-1])
    return opened


async def test_nodes_share_one_socket_and_one_list(subscriptions, loopback) -> None:
    async with covey.Node(interface=loopback), covey.Node(interface=loopback):
        assert list_interfaces() is list_interfaces()
        assert len(subscriptions) == 1
    assert subscriptions[0].fileno() == -1


async def test_each_namespace_has_its_own_snapshot(lan) -> None:
    first, second = lan(2).hosts
    with watching(first), watching(second):
        assert first.address in addresses(first) - addresses(second)
        assert second.address in addresses(second) - addresses(first)
        assert first.address not in {row.address for row in list_interfaces()}


async def test_a_change_is_visible_before_the_loop_runs_and_is_still_reported(lan) -> None:
    (host,) = lan(1).hosts
    changed = asyncio.Event()
    with watching(host, changed.set):
        host.change_address("10.77.0.99/24")
        assert "10.77.0.99" in addresses(host)
        await until(changed.is_set)


async def test_a_blocked_loop_delays_no_other_and_learns_of_the_change_later(lan, subscriptions) -> None:
    (host,) = lan(1).hosts
    here, there = asyncio.Event(), asyncio.Event()
    is_watching, may_continue = threading.Event(), threading.Event()

    async def block():
        with watching(host, there.set):
            is_watching.set()
            may_continue.wait(60)
            await until(there.is_set)

    other = asyncio.create_task(asyncio.to_thread(asyncio.run, block()))
    await until(is_watching.is_set)
    with watching(host, here.set):
        host.change_address("10.77.0.99/24")
        await until(here.is_set)
    may_continue.set()
    await other
    assert [sock.fileno() for sock in subscriptions] == [-1]


FORK = """
import asyncio, os, subprocess
from covey.system.interface_watch import InterfaceWatch
from covey.system.interface_lookup import list_interfaces

def has(address):
    return any(row.address == address for row in list_interfaces())

async def follow(address):
    changed = asyncio.Event()
    async with InterfaceWatch(changed.set):
        assert not has(address)
        subprocess.run(["ip", "addr", "add", address, "dev", "eth0"], check=True)
        await changed.wait()
        assert has(address)

async def main():
    watch = InterfaceWatch(lambda: None)
    watch.start()
    list_interfaces()
    if not (child := os.fork()):
        watch.stop()
        asyncio.run(follow("10.1.0.1"))
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    assert has("10.1.0.1")
    await asyncio.sleep(0.3)
    await follow("10.2.0.1")
    watch.stop()

asyncio.run(main())
"""


async def test_a_child_takes_no_notifications_from_its_parent(lan) -> None:
    (host,) = lan(1).hosts
    await host.run([sys.executable, "-B", "-c", FORK])


def random_command(chance):
    name, other = chance.sample(["a", "b", "c", "d"], 2)
    number = chance.randrange(1, 4)
    return chance.choice(
        [
            f"link add name {name}0 up type bridge",
            f"link add name {name}0 up type veth peer name {other}0",
            f"link del dev {name}0",
            f"link set dev {name}0 {chance.choice(['up', 'up', 'down', 'nomaster'])}",
            f"link set dev {name}0 master {other}0",
            f"link set dev {name}0 name {other}0",
            f"addr add 10.{number}.0.{chance.randrange(1, 3)}/24 dev {name}0",
            f"addr add fd00::{number}/64 dev {name}0 nodad",
            f"addr flush dev {name}0",
            f"route replace default dev {name}0 metric {number}",
            f"-6 route replace default dev {name}0 metric {number}",
            f"route replace 10.9.0.{number} dev {name}0",
            f"route del default metric {number}",
        ]
    )


@pytest.mark.parametrize("seed", range(int(os.environ.get("INTERFACE_SEEDS", "2"))))
async def test_notifications_lead_to_the_same_rows_as_a_new_list(lan, seed) -> None:
    (host,) = lan(1).hosts
    chance = random.Random(seed)
    with watching(host):
        for _ in range(30):
            commands = [random_command(chance) for _ in range(4)]
            host.shell("".join(f"ip {command} 2>/dev/null || true\n" for command in commands))
            # The kernel sets a carrier later, so a second comparison could catch that change between its two lists.
            try:
                await until(lambda: not differences(host), timeout=3)
            except TimeoutError:
                pytest.fail(f"after {commands}, these rows differ: {differences(host)}")


async def test_readers_share_the_last_rows_during_a_large_burst_and_then_get_the_new_ones(
    lan, monkeypatch
) -> None:
    monkeypatch.setattr(interface_snapshot, "_BURST_TIME", 3600.0)
    (host,) = lan(1).hosts
    commands = "".join(f"addr add 10.99.{number}.1/24 dev eth0\n" for number in range(50))

    async def burst():
        reported = set()
        with watching(host, lambda: reported.update(addresses(host))):
            host.shell(f"ip -batch - <<END\n{commands}END")
            await until(lambda: "10.99.49.1" in reported)
            rows = list_interfaces()
            host.shell("ip addr add 10.98.0.1/24 dev eth0")
            assert list_interfaces() is rows
            await until(lambda: "10.98.0.1" in reported)

    def run():
        with host.inside():
            asyncio.run(burst())

    await asyncio.to_thread(run)


@pytest.mark.parametrize("stays_inside", [False, True])
async def test_lost_notifications_are_made_up_for(lan, stays_inside) -> None:
    (host,) = lan(1).hosts
    commands = "".join(f"link add a{number} type veth peer name b{number}\n" for number in range(200))

    async def flood():
        changed = asyncio.Event()
        with watching(host, changed.set):
            host.shell(f"ip -batch - <<END\n{commands}END")
            await until(changed.is_set)
            assert not differences(host)

    def run():
        with ExitStack() as stack:
            if stays_inside:
                stack.enter_context(host.inside())
            asyncio.run(flood())

    await asyncio.to_thread(run)
