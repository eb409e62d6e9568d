"""Unix sockets for connections on the same machine, which move large messages more than twice as fast as TCP.

A listener also has an abstract name, which exists only in its network namespace and disappears with its process. The
protocol is the same as over TCP, so every kind of security works.
"""

import socket

from covey.system.unix_sockets import is_same_user

from .ipc import IpcTransport
from .tcp import TcpTransport
from .transport import StreamOptions


class NearbyTransport(TcpTransport):
    """Connects to a listener by its abstract name if possible, otherwise over TCP.

    Args:
        name: the listener's `ipc://` endpoint.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._ipc = IpcTransport()

    async def dial(self, endpoint: str, options: StreamOptions) -> socket.socket:
        """Connect to the abstract name if a local process holds it."""
        try:
            sock = await self._ipc.dial(self._name, options)
        except OSError:
            return await super().dial(endpoint, options)
        if is_same_user(sock):
            return sock
        sock.close()  # Another user may have taken the name.
        return await super().dial(endpoint, options)

    def peer_address(self, sock: socket.socket) -> str:
        """Return the address of the other end."""
        is_local = sock.family not in (socket.AF_INET, socket.AF_INET6)
        return self._ipc.peer_address(sock) if is_local else super().peer_address(sock)
