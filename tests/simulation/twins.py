"""Two hosts that tests use in the same way, whether they are in the world or on Linux's own network."""

import asyncio
import signal
import socket

from covey import Exited
from tests.waiting import event_of


class Simulated:
    """Two hosts in the world."""

    def __init__(self, world):
        lan = world.link()
        self.hosts = [world.host(name, lan) for name in "ab"]

    def socket(self, at, kind):
        return self.hosts[at].process().call(socket.socket, socket.AF_INET, kind)

    def silence(self, at):
        self.hosts[at].interface.loss = 1.0

    def slow_down(self, round_trip):
        self.hosts[0].interface.link.latency = round_trip / 2

    async def first_call(self):
        await self._victim.enter(self._victim.node.serve("echo", lambda call: b"b " + call.data))
        await self._watcher.run(self._watcher.node.wait_for_service("echo", timeout=60))
        return (await self._watcher.run(self._watcher.node.call("echo", b"1", timeout=60))).decode()

    async def start_nodes(self):
        watcher, self._victim = [await host.start_node() for host in self.hosts]
        self._watcher = watcher
        self._events = watcher.node.events()
        await watcher.run(watcher.node.wait_for_peers(1))
        await self._victim.run(self._victim.node.wait_for_peers(1))

    def signal(self, number):
        {signal.SIGKILL: self._victim.kill, signal.SIGSTOP: self._victim.stop}[number]()

    async def exit_reason(self):
        return (await event_of(self._events, Exited)).reason


class Real:
    """Two hosts in network namespaces."""

    def __init__(self, lan, remote):
        self.hosts = lan(hosts=2).hosts
        self._remote = remote

    def socket(self, at, kind):
        return self.hosts[at].socket(socket.AF_INET, kind)

    def silence(self, at):
        self.hosts[at].cut()

    def slow_down(self, round_trip):
        self.hosts[1].delay(1000 * round_trip / 2)

    async def first_call(self):
        await self._victim.ask("serve", service="echo")
        await self._watcher.wait_event("Offered")
        return await self._watcher.ask("call", service="echo", data="1", timeout=60)

    async def start_nodes(self):
        self._watcher, self._victim = [
            await self._remote(name, host) for name, host in zip("ab", self.hosts, strict=True)
        ]
        for node in (self._watcher, self._victim):
            await node.wait_event("Entered")

    def signal(self, number):
        self._victim.driver.program.send_signal(number)

    async def exit_reason(self):
        return (await self._watcher.wait_event("Exited"))["reason"]


def opened(network, stack, at, kind=socket.SOCK_STREAM):
    sock = stack.enter_context(network.socket(at, kind))
    sock.setblocking(False)
    return sock


async def connected(network, stack):
    loop = asyncio.get_running_loop()
    listener = opened(network, stack, 1)
    client = opened(network, stack, 0)
    listener.bind(("", 7000))
    listener.listen()
    await loop.sock_connect(client, (network.hosts[1].address, 7000))
    return client, stack.enter_context((await loop.sock_accept(listener))[0])
