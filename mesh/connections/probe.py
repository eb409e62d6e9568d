"""Probes the TCP ports of silent peers to find out whether their processes and machines are alive.

A peer's kernel responds even when the process does not: it refuses connections if the process is dead, and
accepts them if it is stopped. No response at all means that the host is down::

    connect, several times while there is no answer ──► refused: REFUSED      nothing: SILENT
      │
      ▼
    ACCEPTS, and wait for the greeting ──► it comes: GREETS    the machine answers no keepalive: SILENT
      │                                    another protocol, or another node (`port_owner.py`): REFUSED
      ▼
    closed without a greeting: connect again ──► refused: REFUSED    accepted repeatedly: ACCEPTS

A silent connection is kept open. When the stopped process is killed or resumes, the kernel then reports it
immediately, without another probe.
"""

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from typing import Protocol
from uuid import UUID

from covey.discovery.relay.port_owner import has_other_owner
from covey.endpoint import parse_tcp
from covey.errors import EndpointError
from covey.system.readers import socket_watcher, wait_ready
from covey.system.sockets import keep_alive, open_socket, set_user_timeout
from covey.transports.lookup import lookup
from covey.util.timers import wait_event
from covey.util.unexpected import contained

from ..peers.actions import Evidence

_MAX_CONCURRENT = 256
"""Maximum number of probes that run at once. Each takes file descriptors, and a partition makes all peers suspect
together."""
_ATTEMPTS = 5
"""Connection attempts per probe, because the kernel takes a second to retransmit a lost SYN."""
_MAX_REPEATS = 2
"""Further timeouts for which a probe keeps its first attempt open, because a path may have become slow."""
_GREETING_TIMEOUT = 60.0
"""Seconds to wait for a greeting on an accepted connection before the next probe. By default, a stopped peer is kept
that long. Each further connection would stay in its listen backlog, which all members share."""
_RECHECKS = (0.01, 0.05, 0.2, 0.5)
"""Retry delays in seconds for a port that closes connections; a dying process may release its port last."""
_NO_DESCRIPTORS = 1.0
"""Seconds before retrying when this process is out of file descriptors, which says nothing about the peer."""
_GREETING_START = b"\xff"
"""The first byte of ZMTP. A port that also accepts relay messages waits for this byte before it greets."""
_KEEPALIVE = {"idle": 1, "interval": 1, "count": 4}
"""TCP keepalive settings (seconds, seconds, count) that detect a host failing after it accepted the connection."""
_USER_TIMEOUT = 5000
"""Milliseconds after which a failed host is detected while the probe's byte is unacknowledged. No keepalive is sent in
that state."""


async def probe(
    endpoint: str,
    timeout: float,
    accepted: Callable[[], None],
    is_renewed: Callable[[], bool] = lambda: False,
    is_repeated: Callable[[], bool] = lambda: False,
) -> Evidence:
    """Connect to an endpoint and return the final result: REFUSED, SILENT, GREETS or ACCEPTS.

    Args:
        timeout: the connect timeout in seconds.
        accepted: called when there is a connection, before the result is known.
        is_renewed: returns whether to keep a silent connection for another period. New connections would fill the
            listen backlog of a process that is busy for hours.
        is_repeated: called after a timeout; returns whether to go on. A late answer on a slow path then still counts.

    Cancel: closes the connections.
    """
    try:
        address = parse_tcp(endpoint, for_bind=False)
        family, where = (await lookup(address.host, address.port))[0]
    except EndpointError, OSError:
        return Evidence.SILENT
    for pause in (0.0, *_RECHECKS):
        await asyncio.sleep(pause)
        with closing(_Attempts(family, where)) as attempts:
            found = await attempts.make(timeout)
            for _ in range(_MAX_REPEATS):
                if found is not Evidence.SILENT:
                    break
                goes_on = is_repeated()
                if not goes_on:
                    break
                found = await attempts.make(timeout)
            if isinstance(found, Evidence):
                return found
            accepted()
            result = await _wait_for_greeting(found)
            while result is Evidence.ACCEPTS and is_renewed():
                result = await _wait_for_greeting(found)
        # None means that the connection was closed without a greeting, so the port is tried again.
        if result is not None:
            return result
    return Evidence.ACCEPTS


async def _wait_for_greeting(sock: socket.socket) -> Evidence | None:
    """Wait for a greeting on a connection and return the result, or None if it is closed without one."""
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        keep_alive(sock, **_KEEPALIVE)
        set_user_timeout(sock, _USER_TIMEOUT)
        sock.send(_GREETING_START)
    except OSError:
        return None  # The peer has reset the connection.
    try:
        await wait_ready(sock, _GREETING_TIMEOUT)
        result = sock.recv(1)
    except BlockingIOError:
        return Evidence.ACCEPTS
    except ConnectionResetError:
        return None
    except OSError:
        return Evidence.SILENT
    if not result:
        return None
    return Evidence.GREETS if result == _GREETING_START else Evidence.REFUSED


class _Attempts:
    """Staggered connection attempts to one address; the first to succeed wins."""

    def __init__(self, family: int, where: tuple[object, ...]) -> None:
        self._family = family
        self._where = where
        self._open: list[socket.socket] = []
        self._found: Evidence | socket.socket | None = None
        self._finished = asyncio.Event()

    def close(self) -> None:
        while self._open:
            self._close(self._open[-1])

    async def make(self, timeout: float) -> Evidence | socket.socket:
        """Return a connection, or REFUSED or SILENT, within `timeout` seconds."""
        # Of the attempts of an earlier round, only the first stays open, in case the path is slow.
        for sock in self._open[1:]:
            if sock is not self._found:
                self._close(sock)
        for _ in range(_ATTEMPTS):
            self._try()
            await wait_event(self._finished, timeout / _ATTEMPTS)
            # The loop polls sockets before it runs timers, so a stall in this process loses no result.
            if self._found is not None:
                return self._found
        return Evidence.SILENT

    def _try(self) -> None:
        sock = open_socket(self._family, socket.SOCK_STREAM)
        self._open.append(sock)
        try:
            sock.connect(self._where)
        except BlockingIOError:
            socket_watcher(asyncio.get_running_loop()).add_writer(sock.fileno(), self._ready, sock)
        except OSError as error:
            self._ended(sock, error.errno)
        else:
            self._ended(sock, 0)

    def _ready(self, sock: socket.socket) -> None:
        socket_watcher(asyncio.get_running_loop()).remove_writer(sock.fileno())
        self._ended(sock, sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))

    def _ended(self, sock: socket.socket, error: int | None) -> None:
        """Take an attempt's result. Errors other than a refusal are ignored, because the next attempt may succeed."""
        is_connected = error == 0
        if not is_connected:
            self._close(sock)
        is_conclusive = is_connected or error == errno.ECONNREFUSED
        if is_conclusive and self._found is None:
            self._found = sock if is_connected else Evidence.REFUSED
            self._finished.set()

    def _close(self, sock: socket.socket) -> None:
        self._open.remove(sock)
        socket_watcher(asyncio.get_running_loop()).remove_writer(sock.fileno())
        sock.close()


class ProbeDialer(Protocol):
    """The part of `Dialer` that reaches a peer whose port may be closed to this node."""

    async def probe(
        self,
        uuid: UUID,
        probe_port: Callable[[], Awaitable[Evidence]],
        timeout: float,
        interim: Callable[[Evidence], None],
        /,
    ) -> Evidence:
        """Probe a peer by any route, given the function that probes its port."""


class Prober:
    """Probes a limited number of peers concurrently, and queues the rest. It also reports interim results.

    Args:
        dialer: returns None while there is only the direct route.
    """

    def __init__(
        self,
        tasks: asyncio.TaskGroup,
        report: Callable[[UUID, Evidence], None],
        dialer: Callable[[], ProbeDialer | None] = lambda: None,
    ) -> None:
        self._dialer = dialer
        self._tasks = tasks
        self._report = report
        self._running: dict[UUID, asyncio.Task[None]] = {}
        self._accepted: set[UUID] = set()
        """Peers with an open connection on which nothing has arrived yet."""
        self._renewed: set[UUID] = set()
        """The peers for which another probe was requested in the current period."""
        self._slots = asyncio.Semaphore(_MAX_CONCURRENT)

    def probe(self, uuid: UUID, endpoint: str, timeout: float) -> None:
        """Start probing a peer, or repeat the interim result of a running probe. TIPC endpoints are ignored."""
        if not endpoint.startswith("tcp://"):
            return
        if uuid in self._running:
            self._renewed.add(uuid)
            if uuid in self._accepted:
                asyncio.get_running_loop().call_soon(self._repeat_interim, uuid)
        else:
            probing = self._probe(uuid, endpoint, timeout)
            self._running[uuid] = self._tasks.create_task(probing, name=f"probe {endpoint}")

    def close(self) -> None:
        """Stop all probes."""
        for task in self._running.values():
            task.cancel()

    def _handle_interim(self, uuid: UUID, found: Evidence) -> None:
        if found is Evidence.ACCEPTS:
            self._accepted.add(uuid)
        self._report(uuid, found)

    def _repeat_interim(self, uuid: UUID) -> None:
        # Skip the interim result if the final one has arrived meanwhile, which it would overrule.
        if uuid in self._accepted:
            self._report(uuid, Evidence.ACCEPTS)

    def _take_renewal(self, uuid: UUID) -> bool:
        """Return whether another probe of a peer has been requested since the last call, and clear that request."""
        is_renewed = uuid in self._renewed
        self._renewed.discard(uuid)
        return is_renewed

    async def _probe(self, uuid: UUID, endpoint: str, timeout: float) -> None:
        found = Evidence.SILENT
        interim = partial(self._handle_interim, uuid)
        is_reported = False

        def is_repeated() -> bool:
            """Report a timeout; return whether the failure detector has reacted by requesting another probe."""
            nonlocal is_reported
            self._renewed.discard(uuid)
            self._accepted.discard(uuid)
            self._report(uuid, Evidence.SILENT)
            is_renewed = self._take_renewal(uuid)
            is_reported = not is_renewed  # The probe then ends with this result, which must not count twice.
            return is_renewed

        async def probe_port() -> Evidence:
            accepted = partial(interim, Evidence.ACCEPTS)
            result = await probe(endpoint, timeout, accepted, partial(self._take_renewal, uuid), is_repeated)
            if result is not Evidence.GREETS:
                return result
            # Ask who owns the port, because any node sends the same greeting, including one that has taken over the
            # port of a dead peer.
            is_taken = await has_other_owner(endpoint, uuid, 2 * timeout)
            return Evidence.REFUSED if is_taken else result

        with contained("a probe of a peer"):
            while True:
                try:
                    async with self._slots:
                        dialer = self._dialer()
                        if dialer is None:
                            found = await probe_port()
                        else:
                            found = await dialer.probe(uuid, probe_port, timeout, interim)
                    break
                except OSError:
                    await asyncio.sleep(_NO_DESCRIPTORS)
        del self._running[uuid]  # Remove the task first, because the report may start another probe.
        self._accepted.discard(uuid)
        self._renewed.discard(uuid)
        if not is_reported:
            self._report(uuid, found)
