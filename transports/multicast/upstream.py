"""The sockets that carry a receiver's feedback to senders, even while ARP resolution is pending.

The kernel holds a datagram until it has the target's link-layer address, which it requests once per second. If the
network loses that request, NAKs and reports arrive a second late, and the stream stalls or runs too far ahead. So until
the first datagram has left, each also goes to all hosts on the link, where covey's senders listen.
"""

import socket
from collections.abc import Iterable
from typing import Final

from covey.errors import ResourceError
from covey.system.sockets import COUNTS_UNACKNOWLEDGED, unacknowledged
from covey.transports.pgm.upstream import Upstream

from .endpoint import MulticastEndpoint
from .sockets import all_hosts, open_upstream_socket, socket_address

_ROUTES: Final = 8
"""Maximum number of source ports for requests (see `Upstream.route`)."""
_MAX_PENDING_HOSTS: Final = 1024


class UpstreamSockets:
    """The sockets that send one receiver's packets. Raises ResourceError if the first socket cannot be opened."""

    def __init__(self, endpoint: MulticastEndpoint) -> None:
        self._endpoint = endpoint
        self._port = 0 if endpoint.raw else endpoint.address.port
        self._sockets = [open_upstream_socket(endpoint.text, endpoint.interface, raw=endpoint.raw)]
        self._max_routes = _ROUTES
        self._attempted: set[str] = set()
        """Hosts for which datagrams were handed to the kernel."""
        self._reached: set[str] = set()
        """The subset of those hosts to which a datagram has actually been sent."""

    def send(self, packets: Iterable[Upstream]) -> None:
        """Send packets. A failed send is treated like loss on the network, and the core retransmits."""
        for packet in packets:
            sock = self._route(packet.route)
            host = packet.destination
            if host is None:
                self._send(sock, packet.data, self._endpoint.address.send_group)
                continue
            if host not in self._reached and not self._reaches(host):
                self._send(sock, packet.data, all_hosts(self._endpoint.interface))
            self._send(sock, packet.data, host)

    def _send(self, sock: socket.socket, data: bytes, host: str) -> None:
        try:
            sock.sendto(data, socket_address(self._endpoint.interface, host, self._port))
        except OSError:
            return

    def _reaches(self, host: str) -> bool:
        """Whether the kernel has sent the earlier datagrams to `host`."""
        if len(self._attempted) >= _MAX_PENDING_HOSTS:
            self._attempted.clear()
            self._reached.clear()
        if host not in self._attempted:
            self._attempted.add(host)
            return False
        if COUNTS_UNACKNOWLEDGED and any(map(unacknowledged, self._sockets)):
            return False  # While the address is unknown, the kernel holds the datagrams.
        self._reached.add(host)
        return True

    def _route(self, number: int) -> socket.socket:
        """Return the socket for a route. Further sockets are opened when they are first needed, if possible."""
        index = number % self._max_routes
        known = self._sockets
        if index >= len(known):
            endpoint = self._endpoint
            try:
                known.append(open_upstream_socket(endpoint.text, endpoint.interface, raw=endpoint.raw))
            except ResourceError:
                # Reusing a route is better than not sending the request.
                self._max_routes = len(known)
            index = len(known) - 1
        return known[index]

    def close(self) -> None:
        """Close all sockets."""
        for sock in self._sockets:
            sock.close()
