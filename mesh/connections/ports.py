"""A node's listening ports: bound at startup so that they can be announced, and served from the first connection."""

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from covey.discovery.interfaces import check_pins
from covey.discovery.listening import LOOPBACK, AddressFollower, Stop, node_addresses
from covey.endpoint import TcpAddress
from covey.errors import ResourceError
from covey.system.acceptor import Acceptor
from covey.system.descriptors import closing_on_error
from covey.system.interface_lookup import interface_addresses, zone_number
from covey.system.readers import socket_watcher
from covey.system.sockets import bind_listener, bind_port, open_socket, use_interface
from covey.util.forked import close_in_children
from covey.util.logs import get_logger

from ..port_range import ANY_PORT, PortRange, read_ports

_log = get_logger(__name__)
BACKLOG = 4096
"""The length of the listen backlog. Every member may probe a stopped process."""
_HANDOVER_DELAY = 1.0
"""Seconds before a connection that sends nothing is handed to the listener anyway, because its client may be waiting
for this node's greeting. Most such connections are port checks by a busy node, which must not make this node load its
connection code."""
_MAX_PENDING = 64
"""Silent connections beyond this number are handed over at once, to the listener's own admission limits."""
_REASONS = dict.fromkeys((errno.EACCES, errno.EPERM), ("no permission", ""))
_REASONS[errno.EADDRNOTAVAIL] = "no interface of this machine has that address", ""


class Ports:
    """Listening TCP sockets for mailbox and topics, on the same addresses. Close it unless `PeerListener` took them.

    Attributes:
        addresses: the current addresses; empty for all.
        range: where the node takes its ports from.
        port: the mailbox's port.
    """

    def __init__(self, addresses: Sequence[str], ports: PortRange | None = None) -> None:
        """Listen on two free ports of these addresses, or of all if the list is empty.

        Raises:
            ResourceError: no permission, or no free port.
        """
        self.addresses = list(addresses)
        self.range = read_ports(ports)
        self.mailbox: list[socket.socket] = []
        self.topics: list[socket.socket] = []
        self._pending: dict[socket.socket, asyncio.TimerHandle] = {}
        """Accepted connections that have sent nothing yet, each with its timer."""
        self._acceptors: list[Acceptor] = []
        try:
            self.mailbox = self.range.bind(partial(_listen_for_mailbox, addresses), parity=0)
            # The mailbox gets a port outside the range only if none is free there, so a second search is pointless.
            is_full = _port_of(self.mailbox[0]) not in self.range
            topics_range = ANY_PORT if is_full else self.range
            self.topics = topics_range.bind(partial(_listen_together, addresses))
        except OSError as error:
            self.close()
            raise _resource_error(addresses, error) from error
        self.port = _port_of(self.mailbox[0])
        self.topics_port = _port_of(self.topics[0])

    @property
    def endpoint(self) -> str:
        """The endpoint of the mailbox, with the preferred address."""
        from covey.discovery.reach import own_address

        host = self.addresses[0] if self.addresses else own_address()
        return f"tcp://{TcpAddress(host, self.port)}"

    @property
    def sockets(self) -> list[socket.socket]:
        """All sockets."""
        return self.mailbox + self.topics

    def listen_for_socket(self) -> list[socket.socket]:
        """Return sockets that listen on a further port. Raises ResourceError if none is free or permitted."""
        try:
            return self.range.bind(partial(_listen_together, self.addresses))
        except OSError as error:
            raise _resource_error(self.addresses, error) from error

    @staticmethod
    def listen_at(address: str, port: int) -> socket.socket:
        """Return a socket that listens on one of the node's ports at a new address. Raises ResourceError."""
        try:
            return _listen_at(address, port)
        except OSError as error:
            raise _resource_error([address], error) from error

    def listen_on(self, interface: str) -> socket.socket:
        """Return a socket that listens on a further IPv4 port, and answers through one interface. Raises OSError."""
        address = ""
        if self.addresses:
            own = (row.address for row in interface_addresses(interface) if row.family == 4)
            address = next((one for one in own if one in self.addresses), "")
            if not address:
                raise OSError(errno.EADDRNOTAVAIL, f"{interface} has no address that this node may use")
        return self.range.bind(
            lambda port, may_reuse: _listen_at(address, port, may_reuse=may_reuse, interface=interface)
        )

    def start_accepting(self, adopt: Callable[[socket.socket, bool, str], None]) -> None:
        """Accept connections until `stop_accepting`: pass each to `adopt`.

        The callback also receives whether the connection is for topics, and the peer's address.
        Connections that are closed immediately are skipped; they are other nodes' reachability checks.
        """
        self.stop_accepting()
        self._acceptors = [Acceptor(sock, partial(self._accept, adopt, sock)) for sock in self.sockets]

    def _accept(
        self,
        adopt: Callable[[socket.socket, bool, str], None],
        listening: socket.socket,
        sock: socket.socket,
        where: tuple[Any, ...],
    ) -> bool:
        """Hand a new connection over once it sends something or has been silent for a moment."""
        loop = asyncio.get_running_loop()
        is_for_topics = listening in self.topics

        def hand_over() -> None:
            self._pending.pop(sock).cancel()
            socket_watcher(loop).remove_reader(sock.fileno())
            if _is_closed(sock):
                sock.close()
            else:
                host, port = where[:2]
                adopt(sock, is_for_topics, str(TcpAddress(host, port)))

        delay = _HANDOVER_DELAY if len(self._pending) < _MAX_PENDING else 0.0
        self._pending[sock] = loop.call_later(delay, hand_over)
        socket_watcher(loop).add_reader(sock.fileno(), hand_over)
        return True

    def stop_accepting(self) -> None:
        """Stop accepting connections."""
        while self._acceptors:
            self._acceptors.pop().stop()

    def close_pending(self) -> None:
        """Close the connections that were accepted but not handed over."""
        watcher = socket_watcher(asyncio.get_running_loop())
        for sock, timer in self._pending.items():
            timer.cancel()
            watcher.remove_reader(sock.fileno())
            sock.close()
        self._pending.clear()

    def follower(
        self,
        interfaces: Sequence[str],
        on_changed: Callable[[], None],
        unbind: Callable[[str, Ports], Awaitable[None]],
    ) -> AddressFollower:
        """Return what keeps the same ports open at the current addresses of named interfaces.

        Call it before `PeerListener` takes the sockets.

        Args:
            on_changed: called when `sockets` has changed.
            unbind: closes the ports at an address, if `PeerListener` has taken their sockets.
        """

        def find(pins: Sequence[str]) -> list[str]:
            # Keep the former addresses if none is found, because they may be back in a moment.
            if found := node_addresses(pins):
                self.addresses[:] = found  # Change the list in place, because `OwnAddresses` shares it.
            return found

        async def listen(address: str) -> Stop:
            mailbox = self.listen_at(address, self.port)
            # A mailbox socket that is left open would make every later attempt fail.
            with closing_on_error(mailbox):
                topics = self.listen_at(address, self.topics_port)
            self.mailbox.append(mailbox)
            self.topics.append(topics)
            on_changed()
            return partial(stop, address, mailbox, topics)

        async def stop(address: str, mailbox: socket.socket, topics: socket.socket) -> None:
            if mailbox not in self.mailbox:
                await unbind(address, self)
                return
            self.stop_accepting()
            self.mailbox.remove(mailbox)
            self.topics.remove(topics)
            mailbox.close()
            topics.close()
            on_changed()

        served = {
            address: partial(stop, address, mailbox, topics)
            for address, mailbox, topics in zip(self.addresses, self.mailbox, self.topics, strict=True)
        }
        return AddressFollower(interfaces, find, listen, served)

    def close(self) -> None:
        """Close the remaining sockets."""
        self.stop_accepting()
        for sock in self.sockets:
            sock.close()
        self.mailbox = []
        self.topics = []


def _port_of(sock: socket.socket) -> int:
    port: int = sock.getsockname()[1]
    return port


def _is_closed(sock: socket.socket) -> bool:
    try:
        return not sock.recv(1, socket.MSG_PEEK)
    except BlockingIOError:
        return False
    except OSError:
        return True


def initial_addresses(interfaces: Sequence[str]) -> list[str]:
    """Return the addresses of named interfaces, or the loopback's while they have none; empty if none is named.

    Raises:
        InterfaceError: a name is unknown, or its interface can never be used.
    """
    if not interfaces:
        return []
    unavailable = check_pins(interfaces)
    addresses = node_addresses(interfaces)
    if not addresses:
        return [LOOPBACK]
    for problem in unavailable:
        _log.warning("%s; using the other interfaces meanwhile", problem)
    return addresses


def _listen_for_mailbox(addresses: Sequence[str], port: int, may_reuse: bool) -> list[socket.socket]:  # noqa: FBT001
    """Listen on a port whose number is also free for UDP, because other nodes send their queries there."""
    if port:
        with open_socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
            bind_port(udp, ("", port))
    return _listen_together(addresses, port, may_reuse)


def _listen_together(addresses: Sequence[str], port: int, may_reuse: bool) -> list[socket.socket]:  # noqa: FBT001
    """Listen on one port of these addresses; without any, on all, including IPv6 if the machine has it."""
    bound: list[socket.socket] = []
    for address in addresses or ["", "::"]:
        is_optional = address == "::"
        try:
            sock = _listen_at(address, port, may_reuse=may_reuse or is_optional)
            bound.append(sock)
            # If the system has chosen the port, the other addresses must use the same one.
            port = _port_of(sock)
        except OSError as error:
            if is_optional and error.errno != errno.EADDRINUSE:
                continue  # This machine has no IPv6.
            for sock in bound:
                sock.close()
            raise
    return bound


def _listen_at(address: str, port: int, *, may_reuse: bool = True, interface: str = "") -> socket.socket:
    sock = open_socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM)
    with closing_on_error(sock):
        close_in_children(sock)
        if sock.family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        if interface:
            use_interface(sock, interface)
        host, _, zone = address.partition("%")
        where = (host, port, 0, zone_number(zone)) if zone else (host, port)
        bind_listener(sock, where, may_reuse=may_reuse)
        sock.listen(BACKLOG)
    return sock


def _resource_error(addresses: Sequence[str], error: OSError) -> ResourceError:
    where = ", ".join(addresses) or "every address"
    return ResourceError.of(f"a TCP port on {where}", error, _REASONS)
