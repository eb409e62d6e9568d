"""Inviting and joining through a seed, for machines in different networks."""

import os
import socket
from collections.abc import Callable

from covey.discovery.relay.framing import CallAnswer
from covey.discovery.relay.sequences import SequenceNumbers
from covey.discovery.relay.sockets import connect, read_exactly, send_request
from covey.discovery.relay.wire import Invite, JoinByCode, encode
from covey.discovery.seeds import seed_endpoint
from covey.endpoint import parse_tcp
from covey.errors import CoveyError
from covey.mesh.trust_mode import Trust
from covey.system.descriptors import closing_on_error
from covey.system.sockets import keep_alive
from covey.transports.lookup import lookup
from covey.util import timers

_ANSWER_TIMEOUT = 5.0
"""Seconds for a seed to answer. That allows for two lost SYNs, and a person waits meanwhile."""
_KEEP_ALIVE = 20
"""TCP keep-alive interval in seconds for an idle connection to a seed, which keeps NAT mappings alive."""


class NumberTaken(CoveyError):
    """The seed already has an invitation with this number."""


class SeedRefused(CoveyError):
    """A seed cannot be reached, or does not relay invitations."""


class SeedRendezvous:
    """A member's registration at a seed, through which new machines reach it."""

    def __init__(self, seed: str, trust: Trust) -> None:
        self.seed = seed
        self._uuid = trust.new_id()
        self._sealing = trust.requests()
        self._sequence = SequenceNumbers()

    async def offer(self, number: int) -> socket.socket:
        """Register an invitation's number with the seed, and return the connection.

        Raises:
            NumberTaken: another invitation has this number; choose a different one.
            SeedRefused: the seed does not accept it.
        """
        sock, answer = await _request(
            self.seed,
            lambda nonce: encode(Invite(self._uuid, self._sequence(), number, nonce), self._sealing),
        )
        if answer == CallAnswer.WAITING:
            return sock
        sock.close()
        if answer == CallAnswer.BUSY:
            raise NumberTaken(f"{self.seed} already has an invitation with the number {number}")
        raise SeedRefused(f"{self.seed} does not relay invitations")

    async def joined(self, waiting: socket.socket) -> None:
        """Wait until the seed connects a new machine. Raises EOFError or OSError if the connection ends."""
        await read_exactly(waiting, 1)


async def join_at(seed: str, number: int) -> socket.socket:
    """Return a connection to the member that registered an invitation's number with a seed.

    Raises:
        SeedRefused: there is no such invitation, or the seed cannot be reached.
    """
    sock, answer = await _request(seed, lambda _nonce: encode(JoinByCode(number)))
    if answer == CallAnswer.JOINED:
        return sock
    sock.close()
    raise SeedRefused(
        f"{seed} has no invitation with a code that begins with {number}, or it was tried too often"
    )


async def _request(seed: str, request: Callable[[bytes], bytes]) -> tuple[socket.socket, int]:
    """Send a request to a seed; return the connection, and the answer."""
    address = parse_tcp(seed_endpoint(seed), for_bind=False)
    error: Exception | None = None
    try:
        async with timers.timeout(_ANSWER_TIMEOUT):
            for target in await lookup(address.host, address.port):
                try:
                    sock = await connect(target)
                except OSError as failed:
                    error = failed
                    continue
                with closing_on_error(sock):
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                    keep_alive(sock, idle=_KEEP_ALIVE, interval=_KEEP_ALIVE)
                    return sock, await send_request(sock, request)
    except (OSError, EOFError, TimeoutError) as failed:
        error = failed
    if isinstance(error, socket.gaierror):
        reason = "its name does not resolve"
    elif isinstance(error, OSError) and error.errno:
        reason = os.strerror(error.errno).lower()
    else:
        reason = "no answer"
    raise SeedRefused(f"{seed} cannot be reached, or does not relay invitations: {reason}") from error
