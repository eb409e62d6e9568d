"""Routers between a link and its uplink, with an optional firewall or address translation."""

from .firewall import Firewall
from .hosts import Host
from .network import ICMP, UDP


class Router(Host):
    """The gateway of a link. It can be unplugged like a host; `outside.change_address()` changes a NAT's address.

    Args:
        nat: "cone" keeps one public port for each inner port, as home routers do; "symmetric" takes a new one for each
            destination. Both admit only answers, and neither sends packets back inside (no hairpinning).
        firewall: whether to admit only answers, without translating addresses.
    """

    is_router = True

    def __init__(self, world, link, uplink, *, nat=None, firewall=False):
        super().__init__(world, f"router of {link.subnet}")
        self.nat = nat
        self.outside = self.add_interface(uplink)
        self.inside = self.add_interface(link, f"{link.subnet}.1")
        self.flows = Firewall(self.loop) if nat or firewall else None
        self._public_ports = {}
        self._inner_ends = {}
        link.router = self
        if not nat:
            uplink.routes[link.subnet] = self.outside
        self.interfaces_changed()

    def forget(self):
        """Lose all flows and port mappings, as in a restart."""
        if self.flows is not None:
            self.flows.forget()
        self._public_ports.clear()
        self._inner_ends.clear()

    def forward(self, packet, arrived_at):
        """Translate a packet; return whether it may pass."""
        if self.flows is None:
            return not self.owns(packet.destination[0])
        protocol = UDP if packet.protocol is ICMP else packet.protocol
        if arrived_at is self.inside:
            if self.owns(packet.destination[0]):
                return False
            self.flows.note_outgoing(packet)
            if self.nat:
                packet.source = self.outside.address, self._public_port(protocol, packet)
            return True
        if self.nat:
            inner = self._inner_ends.get((protocol, packet.destination[1]))
            if inner is None or packet.destination[0] != self.outside.address:
                return False
            packet.destination = inner
        return self.flows.admits(packet)

    def _public_port(self, protocol, packet):
        key = protocol, packet.source, packet.destination if self.nat == "symmetric" else None
        if key not in self._public_ports:
            port = packet.source[1] if self.nat == "cone" else self.random.randrange(1024, 65536)
            while (protocol, port) in self._inner_ends:
                port = self.random.randrange(1024, 65536)
            self._public_ports[key] = port
            self._inner_ends[protocol, port] = packet.source
        return self._public_ports[key]
