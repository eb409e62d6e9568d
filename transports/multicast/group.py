"""The sender and the receiver for a multicast group. Both track changes to their interface (see `tracker`)."""

import socket
from collections.abc import Callable
from contextlib import ExitStack
from typing import Final

from covey.system.datagrams import enable_error_queue, join_group, leave_group, path_mtu
from covey.system.interface_record import Interface
from covey.transports.transport import StreamOptions

from .datagram_io import DatagramReceiver, DatagramSender
from .endpoint import MulticastEndpoint
from .sockets import open_group_socket, open_sending_socket, set_multicast
from .tracker import InterfaceTracker

OnMove = Callable[[Interface], None]
"""Reopens the caller's other sockets on the interface. It may raise ResourceError, and is then called again later."""

_ETHERNET_MTU: Final = 1500
_HEADER_SIZES: Final = {4: 28, 6: 48}
"""Size of the IP and UDP headers, by IP version."""
_DATAGRAM_COST: Final = 2304
"""Bytes of a socket's buffer that Linux charges for a full Ethernet frame."""


class GroupSender(DatagramSender):
    """Sends to an endpoint's group. Datagrams are refused while the interface is down.

    Args:
        endpoint: the group, the port and the interface.
        options: hop limit, loopback, buffer size and traffic class.
        on_drained: called when `send` may be called again after it returned False.
        batches: whether to try segmentation offload.
        reports_drops: whether a full interface queue blocks the sender instead of dropping datagrams silently.
        on_move: called before the sender switches to a new socket.

    Raises:
        ResourceError: a system call fails.
    """

    def __init__(
        self,
        endpoint: MulticastEndpoint,
        options: StreamOptions,
        on_drained: Callable[[], None],
        *,
        batches: bool = True,
        reports_drops: bool = False,
        on_move: OnMove | None = None,
    ) -> None:
        self._endpoint = endpoint
        self._options = options
        self._reports_drops = reports_drops
        self._on_move = on_move
        with ExitStack() as undo:
            sock = undo.enter_context(self._open(endpoint.interface))
            self._tracker = InterfaceTracker(endpoint, self._move)
            undo.pop_all()
        super().__init__(sock, on_drained, batches=batches and not endpoint.raw)

    @property
    def interface(self) -> Interface:
        """The interface currently in use."""
        return self._tracker.interface

    @property
    def max_datagram_size(self) -> int:
        """The largest UDP payload that is not fragmented. Jumbo frames are not used: receivers may not support them."""
        mtu = min(path_mtu(self._sock) or _ETHERNET_MTU, _ETHERNET_MTU)
        return mtu - _HEADER_SIZES[self.interface.family]

    def close(self) -> None:
        """Close the socket, and stop tracking the interface."""
        self._tracker.close()
        super().close()

    def _open(self, interface: Interface) -> socket.socket:
        endpoint = self._endpoint
        address = self._endpoint.address
        sock = open_sending_socket(
            endpoint.text, interface, address.send_group, address.port, self._options, raw=endpoint.raw
        )
        if self._reports_drops:
            enable_error_queue(sock)
        return sock

    def _move(self, interface: Interface) -> None:
        with ExitStack() as undo:
            sock = undo.enter_context(self._open(interface))
            if self._on_move is not None:
                self._on_move(interface)
            undo.pop_all()
        self._replace(sock)


class GroupReceiver(DatagramReceiver):
    """Receives an endpoint's groups on its interface only, with one socket for each group.

    Args:
        endpoint: the groups, the port and the interface.
        options: buffer size and loopback.
        on_readable: called with each socket that becomes readable.
        on_move: called before the receiver switches to a new interface or address.
        prepare: called with each new socket, to set further options.

    Raises:
        ResourceError: a system call fails.
    """

    def __init__(
        self,
        endpoint: MulticastEndpoint,
        options: StreamOptions,
        on_readable: Callable[[socket.socket], None],
        *,
        on_move: OnMove | None = None,
        prepare: Callable[[socket.socket], None] | None = None,
    ) -> None:
        self._endpoint = endpoint
        self._options = options
        self._on_move = on_move
        self._prepare = prepare
        self.groups = tuple(dict.fromkeys(endpoint.address.groups))
        """The group that each socket in `sockets` receives."""
        with ExitStack() as undo:
            sockets = self._open(endpoint.interface, undo)
            self._tracker = InterfaceTracker(endpoint, self._move)
            undo.pop_all()
        super().__init__(sockets, on_readable)

    @property
    def buffer_size(self) -> int:
        """Size of a socket's receive buffer in bytes."""
        return self.sockets[0].getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)

    @property
    def capacity(self) -> int:
        """The number of full-sized datagrams that a socket's buffer holds."""
        return self.buffer_size // _DATAGRAM_COST

    def close(self) -> None:
        """Leave the groups, and stop tracking the interface."""
        self._tracker.close()
        super().close()

    def _open(self, interface: Interface, undo: ExitStack) -> list[socket.socket]:
        return [self._open_socket(interface, group, undo) for group in self.groups]

    def _open_socket(self, interface: Interface, group: str, undo: ExitStack) -> socket.socket:
        endpoint = self._endpoint
        sock = open_group_socket(
            endpoint.text, interface, group, endpoint.address.port, self._options, raw=endpoint.raw
        )
        undo.enter_context(sock)
        if self._prepare is not None:
            self._prepare(sock)
        return sock

    def _move(self, interface: Interface) -> None:
        if self._on_move is not None:
            self._on_move(interface)
        if interface.index == self._tracker.interface.index:
            self._rejoin(interface)
            return
        with ExitStack() as undo:
            sockets = self._open(interface, undo)
            undo.pop_all()
        self._replace(sockets)

    def _rejoin(self, interface: Interface) -> None:
        """Keep the sockets and their unread datagrams. The new membership report updates snooping switches."""
        old = self._tracker.interface
        for sock, group in zip(self.sockets, self.groups, strict=True):
            leave_group(sock, group, old.address, old.index)
            set_multicast(sock, interface, self._options)
            join_group(sock, group, interface.address, interface.index)
