"""Opens, binds and connects TIPC sockets without blocking the loop.

Connecting succeeds only when the peer *accepts*: a slow listener delays its clients. The kernel reports the end of a
connection: immediately if the peer's process or socket is gone, within the link tolerance (by default 1.5 s) if its
node is. After all data has been read, reading fails with a reset instead of an end of file.
"""

import ctypes
import errno
import os
import select
import socket
import sys
import threading
from struct import Struct
from typing import Any

from covey.errors import ResourceError
from covey.system.descriptors import closing_on_error
from covey.system.readers import wait_ready

from .address import ADDR_SERVICE, Ephemeral, Scope, ServiceAddress, ServiceRange, SocketAddress, from_tuple

_UNSUPPORTED_SYSTEM = "only Linux has TIPC; all other transports work here"
ABSENT_MESSAGE = (
    "this kernel has no TIPC: load its module with `modprobe tipc` (as root); "
    "all other transports work without it"
    if sys.platform == "linux"
    else _UNSUPPORTED_SYSTEM
)

_MODULE_LISTS = ("modules.dep", "modules.builtin")
_LOADED = "/sys/module/tipc"
_MODULES = "/lib/modules"


def module_installed() -> bool:
    """Whether the running kernel has the module loaded, on disk or built in. Never loads it."""
    if sys.platform != "linux":
        return False
    if os.path.exists(_LOADED):
        return True
    folder = os.path.join(_MODULES, os.uname().release)
    return any(b"/tipc.ko" in _read_file(os.path.join(folder, name)) for name in _MODULE_LISTS)


def _read_file(path: str) -> bytes:
    """Return the contents of a file, or empty bytes if there is none."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError:
        return b""


# sockaddr_tipc of linux/tipc.h for a service address: family, kind, scope, type, instance, domain
_SERVICE_SOCKADDR = Struct("=HBbIII")


class TipcSocket(socket.socket):
    """A socket whose `close` never blocks.

    Closing a congested connection blocks in the kernel for up to eight seconds, until the peer reads.
    """

    def accept(self) -> tuple[TipcSocket, Any]:
        """Return the new connection, as a blocking `TipcSocket`, and the peer's address."""
        plain, address = super().accept()
        return TipcSocket(self.family, self.type, self.proto, fileno=plain.detach()), address

    def close(self) -> None:
        """Close the socket, in a background thread if closing might block."""
        if self._is_congested():
            threading.Thread(target=os.close, args=(self.detach(),), name="close tipc", daemon=True).start()
        else:
            super().close()

    def _is_congested(self) -> bool:
        if sys.platform != "linux" or self.fileno() < 0:
            return False
        try:
            self.getpeername()
        except OSError:
            return False
        poll = select.poll()
        poll.register(self, select.POLLOUT)
        return not poll.poll(0)


def open_socket(kind: int = socket.SOCK_STREAM) -> TipcSocket:
    """Return a non-blocking TIPC socket. Raises ResourceError if the kernel has no TIPC, or is out of sockets."""
    family = getattr(socket, "AF_TIPC", None)
    if family is None:
        raise ResourceError("TIPC", _UNSUPPORTED_SYSTEM, errno.EAFNOSUPPORT)
    try:
        sock = TipcSocket(family, kind)
        sock.setblocking(False)
        return sock
    except OSError as error:
        reason = ABSENT_MESSAGE if error.errno == errno.EAFNOSUPPORT else os.strerror(error.errno or 0)
        raise ResourceError("TIPC", reason, error.errno) from error


def own_node(sock: socket.socket) -> int:
    """Return the 32-bit address of a socket's node; 0 if it is not in a cluster."""
    return from_tuple(sock.getsockname()).node


def listen(address: ServiceRange | Ephemeral, backlog: int) -> tuple[TipcSocket, SocketAddress]:
    """Return a listening stream socket and its address. Raises ResourceError if that fails."""
    sock = open_socket()
    try:
        if isinstance(address, ServiceRange):
            sock.bind(address.to_tuple())
        sock.listen(backlog)
        return sock, from_tuple(sock.getsockname())
    except OSError as error:
        sock.close()
        raise ResourceError(str(address), os.strerror(error.errno or 0), error.errno) from error


async def connect(address: ServiceAddress | SocketAddress, kind: int = socket.SOCK_STREAM) -> TipcSocket:
    """Return a connected socket once the other side has accepted.

    Cancel: ends the attempt and closes its socket.

    Raises:
        ResourceError: the kernel has no TIPC.
        OSError: no socket is bound to the service (EHOSTUNREACH), or none listens there (ECONNREFUSED).
    """
    sock = open_socket(kind)
    with closing_on_error(sock):
        error = _start_connecting(sock, address)
        if error == errno.EINPROGRESS:
            await wait_ready(sock, to_write=True)
            error = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if error:
            raise OSError(error, os.strerror(error), str(address))
        return sock


def _start_connecting(sock: socket.socket, address: ServiceAddress | SocketAddress) -> int:
    """Start connecting without blocking; return the errno."""
    if not isinstance(address, ServiceAddress):
        return sock.connect_ex(address.to_tuple())
    domain = own_node(sock) if address.scope is Scope.NODE else address.domain
    if domain == 0:
        return sock.connect_ex(address.to_tuple())
    raw = _SERVICE_SOCKADDR.pack(sock.family, ADDR_SERVICE, 0, address.type, address.instance, domain)
    libc = ctypes.CDLL(None, use_errno=True)
    return ctypes.get_errno() if libc.connect(sock.fileno(), raw, len(raw)) else 0
