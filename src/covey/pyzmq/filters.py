"""libzmq's filters for incoming connections: by address for `tcp://`, and by process for `ipc://`."""

import socket
import sys
from ipaddress import IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Any, Final, Self

from msgspec.structs import replace
from zmq.constants import SocketOption

from covey.system.unix_sockets import REPORTS_PEER_PROCESS, peer_process
from covey.util.values import Value

FILTER_OPTIONS: Final = frozenset(
    (
        SocketOption.TCP_ACCEPT_FILTER,
        SocketOption.IPC_FILTER_UID,
        SocketOption.IPC_FILTER_GID,
        SocketOption.IPC_FILTER_PID,
    )
)


class AcceptFilters(Value):
    """The peers that a socket accepts. A peer must match one filter of its transport, if that has any."""

    networks: tuple[IPv4Network | IPv6Network, ...] = ()
    users: tuple[int, ...] = ()
    groups: tuple[int, ...] = ()
    processes: tuple[int, ...] = ()

    def extended(self, option: int, value: Any) -> Self:
        """Return a copy with one more filter.

        Raises:
            ValueError: the value is invalid, or this system cannot enforce the filter.
        """
        if option == SocketOption.TCP_ACCEPT_FILTER:
            text = value.rstrip(b"\0").decode().replace("[", "").replace("]", "")
            return replace(self, networks=(*self.networks, ip_network(text, strict=False)))
        if not REPORTS_PEER_PROCESS:
            raise ValueError("this system does not report who connects to ipc://; use the file's permissions")
        if option == SocketOption.IPC_FILTER_UID:
            return replace(self, users=(*self.users, value))
        if option == SocketOption.IPC_FILTER_GID:
            return replace(self, groups=(*self.groups, value))
        return replace(self, processes=(*self.processes, value))

    def accepts(self, sock: socket.socket) -> bool:
        """Return whether an incoming connection may begin its handshake."""
        if self.networks and sock.family in (socket.AF_INET, socket.AF_INET6):
            return self._accepts_address(sock)
        has_ipc_filter = self.users or self.groups or self.processes
        if sys.platform != "win32" and has_ipc_filter and sock.family == socket.AF_UNIX:
            return self._accepts_process(sock)
        return True

    def _accepts_address(self, sock: socket.socket) -> bool:
        try:
            address = ip_address(sock.getpeername()[0])
        except OSError:  # The peer has already left.
            return False
        forms = [address]
        if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
            forms.append(address.ipv4_mapped)
        return any(form in network for form in forms for network in self.networks)

    def _accepts_process(self, sock: socket.socket) -> bool:
        peer = peer_process(sock)
        if peer is None:
            return False
        user, group, process = peer
        if user in self.users or group in self.groups or process in self.processes:
            return True
        return any(_is_member(user, wanted) for wanted in self.groups)


def _is_member(user: int, group: int) -> bool:
    """Return whether the group database lists a user in a group."""
    if sys.platform == "win32":
        return False
    import grp
    import pwd

    try:
        return pwd.getpwuid(user).pw_name in grp.getgrgid(group).gr_mem
    except KeyError, OverflowError:
        return False
