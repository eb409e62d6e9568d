"""How much of what was written to a connection has reached the peer's machine."""

from covey.messaging.pipe import Pipe
from covey.transports.stream import StreamLink

_IN_TRANSIT = 4 << 10
"""Up to this many unacknowledged bytes do not count as a backlog. Closing a connection leaves time for so few, and
waiting for them first would add a round trip to the exit of every short program."""


def delivered_by(pipe: Pipe) -> int:
    """Return the bytes of a connection that the peer's machine has acknowledged."""
    return pipe.link.sent - pipe.link.unacknowledged if isinstance(pipe.link, StreamLink) else 0


def has_backlog(pipe: Pipe, tolerance: int = _IN_TRANSIT) -> bool:
    """Return whether frames wait for the kernel, or more than `tolerance` bytes wait for another machine."""
    if pipe.unsent > 0:
        return True
    link = pipe.link
    return isinstance(link, StreamLink) and link.reports_silence and link.unacknowledged > tolerance
