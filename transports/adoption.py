"""Adopts a listening socket that another program created, such as a service manager (the option `use_fd`)."""

import socket
from collections.abc import Container

from covey.errors import ResourceError
from covey.system.descriptors import socket_class

from .transport import StreamOptions


def adopt(endpoint: str, options: StreamOptions, families: Container[int], kind: str) -> socket.socket:
    """Return the socket with the descriptor `options.use_fd`, listening and non-blocking.

    Args:
        endpoint: the endpoint to name in an error.
        options: the descriptor and the backlog.
        families: the address families that the transport accepts.
        kind: what to call such a socket in an error.

    Raises:
        ResourceError: the descriptor is not such a socket.
    """
    sock = None
    try:
        sock = (socket_class.get() or socket.socket)(fileno=options.use_fd)
        if sock.family not in families:
            raise ValueError("it has another address family")
        sock.listen(options.backlog)  # It may be listening already, but macOS does not reveal that.
        sock.setblocking(False)
    except (OSError, ValueError) as error:
        if sock is not None:
            sock.detach()  # A refused descriptor still belongs to the caller.
        reason = f"descriptor {options.use_fd} is not a {kind} socket: {error}"
        raise ResourceError(endpoint, reason) from error
    return sock
