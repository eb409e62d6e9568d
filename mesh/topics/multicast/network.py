"""Finds the link that a connection uses, and opens the sockets of a feed on it."""

import socket
from collections.abc import Callable, Iterable, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

from covey.endpoint import without_port
from covey.messaging.pipe import Pipe
from covey.system.interface_record import Flag, Interface
from covey.transports.multicast.endpoint import MulticastEndpoint, group_endpoint
from covey.transports.multicast.group import GroupSender
from covey.transports.multicast.stripes import StripedReceiver
from covey.transports.stream import StreamLink
from covey.transports.transport import StreamOptions

from . import tuning
from .wire import NUMBER, PORT, group_of


def _parse(host: str) -> IPv4Address | IPv6Address | None:
    try:
        address = ip_address(host.strip("[]").partition("%")[0])
    except ValueError:
        return None
    # A dual-stack socket reports an IPv4 address as `::ffff:a.b.c.d`.
    return getattr(address, "ipv4_mapped", None) or address


def peer_host(pipe: Pipe) -> str:
    """Return the numeric address at the other end of a connection, without a zone; empty if it has none."""
    return str(_parse(without_port(pipe.address)) or "")


def _contains(interface: Interface, host: str) -> bool:
    address = _parse(host)
    if address is None:
        return False
    return address in ip_network((interface.address, interface.prefix_length), strict=False)


def shared_link(pipe: Pipe, interfaces: Sequence[Interface]) -> Interface | None:
    """Return the interface of a connection if it supports multicast and the peer is another machine on its link."""
    local = pipe.link.local_host if isinstance(pipe.link, StreamLink) else ""
    own = _parse(local)
    zone = local.partition("%")[2]
    peer = peer_host(pipe)
    is_on_this_machine = any(interface.address == peer for interface in interfaces)
    if own is None or is_on_this_machine:
        return None
    for interface in interfaces:
        is_local = _parse(interface.address) == own and zone in ("", interface.name, str(interface.index))
        can_multicast = interface.has(Flag.MULTICAST) and not interface.has(Flag.LOOPBACK)
        if is_local and can_multicast and _contains(interface, peer):
            return interface
    return None


def is_on_link(address: str, link: Interface, interfaces: Iterable[Interface]) -> bool:
    """Return whether an address is in one of a link's subnets. A link-local one must have the link's zone."""
    zone = address.partition("%")[2]
    if zone not in ("", link.name, str(link.index)):
        return False
    return any(interface.index == link.index and _contains(interface, address) for interface in interfaces)


def _endpoint(interface: Interface, group: int) -> MulticastEndpoint:
    return group_endpoint(interface, group_of(group, interface.family), PORT)


class SendingSockets:
    """The publisher's socket for a feed's group, and those of former groups whose datagrams wait for the link.

    Args:
        interface: where the datagrams leave.
        group: the identifier that selects the group.
        on_drained: called when `current` is no longer blocked.

    Raises:
        ResourceError: here and in `move`, if a socket cannot be opened.
    """

    def __init__(self, interface: Interface, group: int, on_drained: Callable[[], None]) -> None:
        self._interface = interface
        self._on_drained = on_drained
        self._buffer_size = tuning.MIN_SEND_BUFFER
        self._fallback_size: int | None = None
        """The previous size of the send buffer, while a larger one is on trial."""
        self._max_trial_size = tuning.MAX_SEND_BUFFER
        self.current = self._open(group)
        self.group = group
        self._former: list[GroupSender] = []

    def _open(self, group: int) -> GroupSender:
        options = StreamOptions(multicast_loop=False, sndbuf=self._buffer_size)
        # Have the kernel report drops. A datagram that the interface's queue dropped silently would have to be repaired
        # for every receiver.
        sender = GroupSender(_endpoint(self._interface, group), options, self._on_drained, reports_drops=True)
        sender.on_writable = self._adapt_buffer
        return sender

    def _adapt_buffer(self, blocked_for: float) -> None:
        """Give the socket the smallest buffer that keeps the link busy."""
        if blocked_for < tuning.SHORT_BLOCK:
            self._resize(min(2 * self._buffer_size, tuning.MAX_SEND_BUFFER))
        elif not self.current.is_busy:
            # The buffer has run dry, so it may be too small for a program that blocks its event loop.
            self._try_larger_buffer()
        elif blocked_for > tuning.LONG_BLOCK:
            self._resize(max(self._buffer_size // 2, tuning.MIN_SEND_BUFFER))

    def _try_larger_buffer(self) -> None:
        """Double the buffer on trial, because a late event loop says nothing about what the link can queue."""
        size = self._buffer_size
        if size < self._max_trial_size:
            self._resize(2 * size)
            self._fallback_size = size

    def handle_loss(self) -> None:
        """Undo `_try_larger_buffer` after a loss. A buffer beyond the interface's queue never shrinks otherwise."""
        if self._fallback_size is not None:
            self._max_trial_size = self._fallback_size
            self._resize(self._fallback_size)

    def _resize(self, size: int) -> None:
        self._fallback_size = None
        if size != self._buffer_size:
            self._buffer_size = size
            self.current.set_buffer_size(size)

    @property
    def is_busy(self) -> bool:
        """Whether datagrams are waiting for the link."""
        return self.current.is_busy or any(sock.is_busy for sock in self._former)

    def close_drained(self) -> None:
        """Close the sockets of former groups that have sent everything."""
        while self._former and not self._former[0].is_busy:
            self._former.pop(0).close()

    def move(self, group: int) -> None:
        """Send to another group from now on."""
        old = self.current
        self.current = self._open(group)
        self.group = group
        if old.is_blocked:
            # Close a blocked socket, because it would later call `_adapt_buffer` and `on_drained`, which concern
            # `current`. That drops the datagrams that the kernel has not taken, but the receivers get them as repairs.
            old.close()
        elif old.is_busy:
            # Keep the socket open while the kernel has its datagrams, so that `is_busy` still reports the busy link.
            self._former.append(old)
        else:
            old.close()

    def close(self) -> None:
        """Close all sockets."""
        for sock in (*self._former, self.current):
            sock.close()
        self._former.clear()


def open_receiver(
    interface: Interface, group: int, on_readable: Callable[[socket.socket], None]
) -> StripedReceiver:
    """Open a receiver's sockets. Raises ResourceError on failure."""
    return StripedReceiver(_endpoint(interface, group), on_readable, NUMBER)
