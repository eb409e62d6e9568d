"""Every kind of multicast socket follows its machine's interfaces."""

import asyncio
import itertools
import socket
import threading
from collections import defaultdict
from contextlib import AsyncExitStack, closing, contextmanager, suppress

import pytest

import covey
from covey.system.datagrams import receive
from covey.system.interface_lookup import interface_addresses
from covey.transports.multicast.endpoint import group_endpoint
from covey.transports.multicast.group import GroupReceiver, GroupSender
from covey.transports.transport import StreamOptions
from tests.messaging.test_sealed_multicast import make_members
from tests.waiting import blocking_until, until

pytestmark = pytest.mark.lan

ENDPOINTS = {
    "epgm": "epgm://{interface};239.192.1.1:5551",
    "epgm, IPv6": "epgm://{interface};[ff08::1]:5552",
    "epgm, sealed": "epgm://{interface};239.192.1.3:5553",
    "pgm": "pgm://{interface};239.192.1.4:5554",
    "udp": "udp://{interface};239.192.1.5:5555",
    "udp, IPv6": "udp://{interface};[ff08::6]:5556",
    "udp, sealed": "udp://{interface};239.192.1.7:5557",
}


@contextmanager
def running(host, program):
    """Run `program(stack)` in a thread that stays on the host, and keep what it opens until the block ends."""
    ready, stop = threading.Event(), threading.Event()

    async def main():
        async with AsyncExitStack() as stack, asyncio.TaskGroup() as group:
            tasks = [group.create_task(coroutine) for coroutine in await program(stack)]
            ready.set()
            await until(stop.is_set, timeout=600)
            for task in tasks:
                task.cancel()

    def run():
        with host.inside():
            asyncio.run(main())

    thread = threading.Thread(target=run)
    thread.start()
    try:
        blocking_until(lambda: ready.is_set() or not thread.is_alive())
        yield
    finally:
        stop.set()
        thread.join()


class Streams:
    """One numbered stream on each endpoint."""

    def __init__(self, endpoints, interface="eth0", first=0):
        self.endpoints = {kind: text.format(interface=interface) for kind, text in endpoints.items()}
        self.keys = {kind: make_members() if "sealed" in kind else (None, None) for kind in endpoints}
        self.sent = first
        self.received = defaultdict(list)

    async def send(self, stack, interface="eth0"):
        radios = []
        for kind, endpoint in self.endpoints.items():
            radios.append(await stack.enter_async_context(covey.Radio(security=self.keys[kind][0], linger=0)))
            await radios[-1].connect(endpoint.replace("eth1", interface))

        async def count():
            for self.sent in itertools.count(self.sent):  # noqa: B020
                for radio in radios:
                    await radio.send(b"%d" % self.sent, group="numbers")
                await asyncio.sleep(0.05)

        return [count()]

    async def receive(self, stack):
        async def read(kind, dish):
            async for message in dish:
                self.received[kind].append(int(message))

        readers = []
        for kind, endpoint in self.endpoints.items():
            dish = await stack.enter_async_context(covey.Dish(security=self.keys[kind][1]))
            dish.join("numbers")
            await dish.bind(endpoint)
            readers.append(read(kind, dish))
        return readers

    def wait_for_new_messages(self):
        wanted = self.sent + 10

        def silent():
            return [kind for kind in self.endpoints if max(self.received[kind], default=0) < wanted]

        with suppress(TimeoutError):
            blocking_until(lambda: not silent())
        assert silent() == []


def replug(host):
    host.replug()


def renumber(host):
    host.shell("ip -6 addr flush dev eth0\nip addr add fe80::99/64 dev eth0")
    host.change_address("10.77.0.99/24")


@pytest.mark.parametrize("side", ["sender", "receiver"])
@pytest.mark.parametrize("change", [replug, renumber])
def test_streams_continue_after_a_change_and_pgm_repairs_the_gap(lan, change, side) -> None:
    network, streams = lan(["sender", "receiver"]), Streams(ENDPOINTS)
    with running(network["receiver"], streams.receive), running(network["sender"], streams.send):
        streams.wait_for_new_messages()
        change(network[side])
        network["receiver"].drop_every(4, match="udp dport 5551", direction="received")
        streams.wait_for_new_messages()
    for kind, numbers in streams.received.items():
        if "pgm" in kind:
            assert numbers == list(range(numbers[0], numbers[-1] + 1)), kind


@pytest.mark.parametrize("interface", ["", "10.77.0.2;", "10.77.0.0/24;"])
def test_an_interface_is_followed_however_it_was_chosen(lan, interface) -> None:
    network = lan(["sender", "receiver"])
    sent, received = (Streams({"udp": f"udp://{scope}239.192.1.1:5555"}) for scope in ("eth0;", interface))
    sent.received = received.received
    with running(network["receiver"], received.receive), running(network["sender"], sent.send):
        replug(network["receiver"])
        renumber(network["receiver"])
        sent.wait_for_new_messages()


def test_unicast_udp_follows_both_addresses(lan) -> None:
    network = lan(["sender", "receiver"])
    sent, received = Streams({"udp": "udp://10.77.0.50:5555"}), Streams({"udp": "udp://eth0:5555"})
    sent.received = received.received
    with running(network["receiver"], received.receive), running(network["sender"], sent.send):
        renumber(network["sender"])
        network["receiver"].change_address("10.77.0.50/24")
        sent.wait_for_new_messages()


def test_a_machine_on_two_networks_hears_each_on_its_own_interface(lan) -> None:
    gateway, left, right = lan(3).hosts
    gateway.add_interface("eth1", "10.78.0.1/24", network="br1")
    right.remove_interface("eth0")
    right.add_interface("eth0", "10.78.0.2/24", network="br1")
    low, high = Streams(ENDPOINTS), Streams(ENDPOINTS, "eth1", first=1_000_000)
    with (
        running(gateway, low.receive),
        running(gateway, high.receive),
        running(left, low.send),
        running(right, high.send),
    ):
        low.wait_for_new_messages()
        high.wait_for_new_messages()
    assert all(max(numbers) < 1_000_000 for numbers in low.received.values())
    assert all(min(numbers) >= 1_000_000 for numbers in high.received.values())


@pytest.mark.parametrize(("group", "loopback"), [("239.192.1.1", "127.0.0.1"), ("[ff08::1]", "[::1]")])
async def test_a_dgram_socket_on_a_group_also_reaches_hosts_behind_other_interfaces(
    lan, group, loopback
) -> None:
    async def exchange():
        async with asyncio.timeout(60), covey.Dgram() as member, covey.Dgram() as local:
            await member.bind(f"udp://eth0;{group}:5555")
            await local.bind(f"udp://{loopback}:5556")
            await member.send_to(f"{loopback}:5556", b"unicast")
            await member.send_to(f"{group}:5555", b"multicast")
            return await local.recv_multipart(), (await member.recv_multipart())[1]

    def run():
        with host.inside():
            return asyncio.run(exchange())

    (host,) = lan(1).hosts
    assert await asyncio.to_thread(run) == ([f"{loopback}:5555".encode(), b"unicast"], b"multicast")


async def test_a_full_interface_queue_delays_datagrams_instead_of_dropping_them(lan) -> None:
    here, there = lan(2).hosts
    here.shell("tc qdisc add dev eth0 root tbf rate 2mbit burst 3000 limit 6000")
    received, drained = [], asyncio.Event()

    def read(sock: socket.socket) -> None:
        received.append(receive(sock)[0])

    def endpoint():
        return group_endpoint(interface_addresses("eth0")[0], "239.192.1.1", 5555)

    with there.inside():
        receiver = GroupReceiver(endpoint(), StreamOptions(), read)
    with here.inside():
        sender = GroupSender(endpoint(), StreamOptions(), drained.set, batches=False, reports_drops=True)
    with closing(receiver), closing(sender):
        assert sender.max_datagram_size == 1472
        datagrams = [bytes([number]) * 1472 for number in range(40)]
        assert receiver.capacity >= len(datagrams)
        if not sender.send(b"".join(datagrams), 1472):
            await until(drained.is_set)
        await until(lambda: len(received) == len(datagrams))
    assert sorted(received) == datagrams


@pytest.mark.parametrize("late", ["sender", "receiver"])
@pytest.mark.parametrize("before", ["ip addr flush dev eth0", "ip link set eth0 down"])
def test_pgm_sockets_wait_for_their_interface(lan, late, before) -> None:
    sender, receiver = lan(2).hosts
    host = sender if late == "sender" else receiver
    host.shell(before)
    streams = Streams({kind: endpoint for kind, endpoint in ENDPOINTS.items() if "pgm" in kind})
    with running(receiver, streams.receive), running(sender, streams.send):
        blocking_until(lambda: streams.sent > 3)
        assert not any(streams.received.values())
        host.shell("ip link set eth0 down; ip link set eth0 up")
        host.change_address("10.77.0.99/24")
        host.shell("ip addr add fe80::99/64 dev eth0")
        streams.wait_for_new_messages()


async def test_a_waiting_socket_checks_its_options_and_can_be_closed(lan) -> None:
    async def attempt():
        async with asyncio.timeout(60), covey.Pub(linger=0) as pub, covey.Sub() as sub:
            await pub.bind(endpoint)
            await pub.send(b"lost")
            await sub.connect(endpoint)
            assert pub.statistics() is not None
        async with covey.Pub(multicast_maxtpdu=68) as pub:
            with pytest.raises(covey.OptionError):
                await pub.bind(endpoint)

    def run():
        with host.inside():
            asyncio.run(attempt())

    (host,) = lan(1).hosts
    host.shell("ip addr flush dev eth0")
    endpoint = "epgm://eth0;239.192.1.1:5555"
    await asyncio.to_thread(run)
