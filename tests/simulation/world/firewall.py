"""Connection tracking, for hosts and routers."""

from math import inf

from .network import ICMP, TCP, UDP


class Firewall:
    """Admits only answers to what was sent, and packets for open ports.

    Attributes:
        open_ports: pairs of protocol and port.
        timeouts: seconds of silence after which a flow is forgotten, by protocol.
    """

    def __init__(self, loop, open_ports=()):
        self.open_ports = set(open_ports)
        self.timeouts = {UDP: 30.0, TCP: 5 * 86400.0}
        self._loop = loop
        self._expiry = {}

    def forget(self):
        self._expiry.clear()

    def note_outgoing(self, packet):
        if packet.protocol is not ICMP:
            flow = packet.protocol, packet.source, packet.destination
            self._expiry[flow] = self._loop.now + self.timeouts[packet.protocol]

    def is_tracked(self, protocol, inside, outside):
        return self._expiry.get((protocol, inside, outside), -inf) > self._loop.now

    def admits(self, packet):
        protocol = packet.protocol
        if protocol is ICMP:
            return self.is_tracked(UDP, packet.destination, packet.source)
        if self.is_tracked(protocol, packet.destination, packet.source):
            self._expiry[protocol, packet.destination, packet.source] = (
                self._loop.now + self.timeouts[protocol]
            )
            return True
        return (protocol, packet.destination[1]) in self.open_ports
