"""PUSH and PULL: distributing and collecting messages (RFC 30)."""

from typing import Any

from .receiving import Receiver
from .sending import BalancedSender
from .shared_options import Conflating


class Push(Conflating, BalancedSender):
    """Sends each message to one of its PULL peers round-robin; waits while all queues are full.

    ::

        async with covey.Push() as work:
            await work.bind("tcp://127.0.0.1:5557")
            await work.send(b"task")
    """

    socket_type = "PUSH"
    peer_types = frozenset(("PULL",))


class Pull(Conflating, Receiver[Any]):
    """Receives from its PUSH peers, with fair queuing.

    ::

        async with covey.Pull() as work:
            await work.connect("tcp://127.0.0.1:5557")
            async for task in work:
                ...
    """

    socket_type = "PULL"
    peer_types = frozenset(("PUSH",))
