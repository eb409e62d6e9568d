"""Finds the messages that senders still hold for an `inproc://` socket.

In libzmq, such a message is at its receiver when `send` returns, so programs take `EAGAIN` for the end of a finished
thread's messages. Here it may still be in a batch, or wait for room in the kernel's buffer.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from covey.blocking.batch import open_batches
from covey.blocking.loop import Loop

if TYPE_CHECKING:
    from _typeshed import FileDescriptorLike

_blocked_loops: Final[set[SocketLoop]] = set()
"""The loops with a connection whose kernel buffer is full."""


class SocketLoop(Loop):
    """The event loop of one socket.

    Attributes:
        inproc_endpoints: those that the socket has bound or connected, with the number of their context.
    """

    def __init__(self) -> None:
        self.inproc_endpoints: set[str] = set()
        self._blocked: set[FileDescriptorLike] = set()
        super().__init__()

    def add_writer[*Ts](self, fd: FileDescriptorLike, callback: Callable[[*Ts], object], *args: *Ts) -> None:
        """Wait for room in a connection's kernel buffer."""
        super().add_writer(fd, callback, *args)
        self._blocked.add(fd)
        _blocked_loops.add(self)

    def remove_writer(self, fd: FileDescriptorLike) -> bool:
        """Undo `add_writer`."""
        if fd in self._blocked:
            self._blocked.remove(fd)
            # The link writes its next messages after this call. A receiver must find the loop until it has.
            self.call_soon(self._unlist_if_drained)
        return super().remove_writer(fd)

    def _unlist_if_drained(self) -> None:
        if not self._blocked:
            _blocked_loops.discard(self)

    def peers_with_unsent(self) -> list[SocketLoop]:
        """Return the loops of the other sockets that share an endpoint with this one, and hold messages."""
        if not (open_batches or _blocked_loops):
            return []
        # A batch is listed until it is written, so this order misses none that blocks its loop meanwhile.
        loops = {batch.loop for batch in open_batches.copy().values()} | _blocked_loops
        return [
            loop
            for loop in loops - {self}
            if isinstance(loop, SocketLoop) and not loop.inproc_endpoints.isdisjoint(self.inproc_endpoints)
        ]
