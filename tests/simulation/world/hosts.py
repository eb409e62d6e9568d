"""Machines: their interfaces, routes, ports and processes."""

from collections import Counter
from functools import cache

import covey
from covey.system import interface_record as system
from tests.modes import open_without_secret

from . import tcp, udp
from .firewall import Firewall
from .network import TCP, UDP, WIDE_SUBNET, Packet, subnet_of
from .processes import Process

_EPHEMERAL_PORTS = 32768, 61000


class Interface:
    """A network card and its port on the switch. The attributes may be changed at any time.

    Attributes:
        loss: the probability that a packet is lost, in either direction. At 1, the host is cut off without noticing.
        bandwidth: bytes per second in each direction, or None for no limit.
        queue_size: bytes that the switch queues for this port before it drops packets.
        overflows: how many it has dropped.
    """

    def __init__(self, host, name, link, address, *, wifi=False):
        self.host = host
        self.name = name
        self.link = link
        self.address = address
        self.index = host.new_interface_index()
        self.is_wifi = wifi
        self.is_plugged = True
        self.loss = 0.0
        self.bandwidth = link and link.bandwidth
        self.queue_size = 512 * 1024
        self.overflows = 0
        self.groups = Counter()
        self.forwarded_until = {}
        """When the switch stops forwarding each group that the host has left."""
        self.sending_until = 0.0
        self.queued_until = 0.0
        """When the switch's queue for this port will be empty. Unlike `receiving_until`, it includes no jitter."""
        self.receiving_until = 0.0

    def __repr__(self):
        return f"<Interface {self.name} of {self.host.name}, {self.address}>"

    def unplug(self):
        """Pull the cable. The host notices, and keeps its address."""
        self.is_plugged = False
        self.host.interfaces_changed()

    def plug(self):
        self.is_plugged = True
        self.host.interfaces_changed()

    def leave(self, group):
        self.groups[group] -= 1
        if self.link is not None:
            self.forwarded_until[group] = self.host.loop.now + self.link.leave_latency

    def is_forwarded(self, group):
        return self.groups.get(group) or self.forwarded_until.get(group, 0.0) > self.host.loop.now

    def change_address(self, address=None, link=None):
        """Take another address, by default an unused one, and optionally move to another link."""
        del self.link.interfaces[self.address]
        self.link = link or self.link
        self.address = address or self.link.new_address()
        self.link.interfaces[self.address] = self
        self.host.interfaces_changed()

    def describe(self):
        flags = system.Flag.UP | system.Flag.MULTICAST | system.Flag.RUNNING * self.is_plugged
        if self.link is None:
            flags |= system.Flag.LOOPBACK
            hardware = system.Hardware.LOOPBACK
            prefix_length = 8
        else:
            flags |= system.Flag.BROADCAST
            hardware = system.Hardware.ETHERNET
            prefix_length = 16 if self.link.subnet == WIDE_SUBNET else 24
        return system.Interface(
            self.name,
            self.index,
            flags,
            hardware,
            4,
            self.address,
            prefix_length,
            label=self.name,
            is_wifi=self.is_wifi,
        )


class Host:
    """A machine. Create one with `World.host`.

    Attributes:
        interfaces: all but loopback.
        firewall: see `enable_firewall`; None if there is none.
        clock_offset: seconds by which its wall clock is ahead.
        booted_at: the loop's time from which `time.monotonic_ns` counts, by which a keeper notices a reboot.
        slept: seconds of suspension, which `time.perf_counter_ns` and `time.monotonic_ns` leave out.
        is_root: whether its programs may exceed `max_buffer_size`.
        max_buffer_size: Linux's `rmem_max` and `wmem_max`.
        segment_sizes: TCP cuts large writes into segments of these sizes, chosen at random.
        tcp_buffer_size: the size of TCP buffers that a program does not set.
    """

    is_router = False

    def __init__(self, world, name):
        self.name = name
        self.loop = world.loop
        self.network = world.network
        self.random = world.random
        self.firewall = None
        self.clock_offset = 0.0
        self.booted_at = 0.0
        self.slept = 0.0
        self.is_root = False
        self.max_buffer_size = 212_992
        self.tcp_buffer_size = 1 << 20
        self.segment_sizes = tcp.SEGMENT_SIZES
        self.processes = []
        self.interfaces = []
        self.bound = {TCP: {}, UDP: {}}
        """The sockets that are bound to each port or Unix name."""
        self.connections = {}
        """TCP connections by their local and remote ends."""
        self.interface_watchers = []
        self._last_index = 0
        self._by_address = {}
        self.loopback = Interface(self, "lo", None, "127.0.0.1")
        for name in ("owns", "next_hop", "source_for", "find_interface"):
            lookup = cache(getattr(self, name))
            setattr(self, name, lookup)
            self.network.lookups.append(lookup)

    def __repr__(self):
        return f"<Host {self.name}>"

    # Processes

    def process(self, name=None):
        """Return a new process that runs nothing yet."""
        process = Process(self, name or self.name)
        self.processes.append(process)
        return process

    def start(self, coroutine, name=None):
        """Return a new process that runs a coroutine as its `task`."""
        process = self.process(name)
        process.task = process.run(coroutine)
        return process

    async def start_node(self, name=None, **options):
        """Return a new process whose `node` has been entered. The options are those of `covey.Node`."""
        process = self.process(name)
        options = open_without_secret(options)
        node = process.call(covey.Node, process.name, **{"discover": "beacon", **options})
        process.node = await process.enter(node)
        return process

    def crash(self):
        """Lose all processes and connections without sending anything. Unplug the host too, to keep it off."""
        for connection in list(self.connections.values()):
            connection.discard()
        for process in self.processes:
            process.kill()

    def reset_connections(self):
        """Break all TCP connections at both ends, as a firewall's forged resets do."""
        reset = tcp.Segment(tcp.RESET, 0, 0, 0)
        for ends, connection in list(self.connections.items()):
            self.network.send(self, Packet(TCP, *ends, b"", None, reset))
            connection.receive(reset, b"")

    # Interfaces

    @property
    def interface(self):
        """The first interface."""
        return self.interfaces[0]

    @property
    def address(self):
        return self.interface.address

    def add_interface(self, link, address=None, *, name=None, wifi=False):
        kind = "wlan" if wifi else "eth"
        name = name or f"{kind}{self._last_index - 1}"
        interface = Interface(self, name, link, address or link.new_address(), wifi=wifi)
        link.interfaces[interface.address] = interface
        self.interfaces.append(interface)
        self.network.attach(interface)
        self.interfaces_changed()
        return interface

    def remove_interface(self, interface):
        del interface.link.interfaces[interface.address]
        self.interfaces.remove(interface)
        interface.unplug()

    def unplug(self):
        for interface in self.interfaces:
            interface.unplug()

    def plug(self):
        for interface in self.interfaces:
            interface.plug()

    def enable_firewall(self, open_ports=()):
        """Admit only answers, and packets for these pairs of protocol and port, such as `(UDP, 5670)`."""
        self.firewall = Firewall(self.loop, open_ports)

    def new_interface_index(self):
        self._last_index += 1
        return self._last_index

    def interfaces_changed(self):
        self._by_address = {interface.address: interface for interface in self.interfaces}
        for lookup in self.network.lookups:
            lookup.cache_clear()
        for watcher in self.interface_watchers:
            watcher.notify()

    def find_interface(self, key):
        """Return the interface with this index, name or address, or None."""
        everything = self.loopback, *self.interfaces
        return next((one for one in everything if key in (one.index, one.name, one.address)), None)

    # The kernel

    def owns(self, address):
        return address in self._by_address or address.startswith(("127.", "unix"))

    def interface_at(self, address):
        return self._by_address.get(address, self.loopback)

    def next_hop(self, address):
        """Return the interface that leads to an address, and the neighbour's; each is None if there is none."""
        subnet = subnet_of(address)
        for interface in self.interfaces:
            link = interface.link
            if link.subnet == subnet:
                return interface, link.interfaces.get(address)
            if subnet in link.routes and link.routes[subnet] is not interface:
                return interface, link.routes[subnet]
        for interface in self.interfaces:
            if (router := interface.link.router) is not None and router is not self:
                return interface, router.inside
        # The backbone has no router, but its hosts have a default route all the same.
        return next((one for one in self.interfaces if one.link.is_backbone), None), None

    def source_for(self, address):
        """Return the address from which this host sends to another, or None if there is no route."""
        if self.owns(address):
            return "127.0.0.1" if address.startswith("127.") else address
        interface = self.next_hop(address)[0]
        return interface and interface.address

    def free_port(self, protocol):
        while (port := self.random.randrange(*_EPHEMERAL_PORTS)) in self.bound[protocol]:
            pass
        return port

    def receive(self, packet, interface):
        if packet.protocol is TCP:
            tcp.receive(self, packet)
        else:
            udp.receive(self, packet, interface)
