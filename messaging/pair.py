"""PAIR: two sockets that are connected only to each other (RFC 31)."""

from typing import Any

from .pipe import Pipe
from .receiving import Receiver
from .sending import BalancedSender


class Pair(BalancedSender, Receiver[Any]):
    """Exchanges messages with exactly one other PAIR; other peers are refused while it is connected.

    If you connect it to several endpoints, it uses the first one and moves on to the next after `disconnect`.

    ::

        async with covey.Pair() as pair:
            await pair.bind("tcp://127.0.0.1:5560")
            await pair.send(b"ping")
    """

    socket_type = "PAIR"
    peer_types = frozenset(("PAIR",))

    def refusal(self, pipe: Pipe) -> str:
        """Refuse a second peer."""
        return "this PAIR already has a peer" if self._pipes.keys() - {pipe} else ""

    def pipe_detached(self, pipe: Pipe) -> None:
        """Connect to the next endpoint, if there is one."""
        super().pipe_detached(pipe)
        if self._connections.dialers and not self.closed and not self.immediate:
            waiting, dialer = next(iter(self._connections.dialers.items()))
            self._connections.attach(waiting)
            dialer.start()
