"""How much of what was written to a connection has reached the subscriber's machine."""

from covey.endpoint import without_port
from covey.messaging.pipe import Pipe
from covey.transports.stream import StreamLink


def has_unsent(pipe: Pipe) -> bool:
    """Return whether a connection has bytes that the subscriber's machine has not acknowledged."""
    if pipe.unsent > 0:
        return True
    return isinstance(pipe.link, StreamLink) and pipe.link.unacknowledged > 0


def is_direct(pipe: Pipe) -> bool:
    """Return whether a connection ends on the subscriber's machine, and not at a relay."""
    if pipe.endpoint.startswith("ipc:"):
        return True
    host, _, _zone = without_port(pipe.address).partition("%")
    return isinstance(pipe.link, StreamLink) and pipe.link.remote_host == host
