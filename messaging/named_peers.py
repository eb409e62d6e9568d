"""Connects to a name: one connection to each socket that is bound to it, updated as those sockets come and go.

`connect` creates the first pipe, so that a program may send before any socket is bound. Pipes for further sockets are
added when their connection is ready. When a socket disappears, its pipe connects to a new one. If there is none, its
unsent messages go to one of the sockets that are still connected.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from covey.logs import get_logger
from covey.security.mechanism import Security
from covey.transports.connector import Connector
from covey.transports.names import BoundSocket, NameService

from .connections import Connections
from .pipe import Pipe

_INITIAL_RETRY_DELAY = 0.1
_MAX_RETRY_DELAY = 10.0
"""Bounds of the retry delay, in seconds, for an announced socket that does not answer while others do."""
_SOCKET_GONE = "the bound socket is gone"

_log = get_logger(__name__)


def warn_of_ignored_authenticator(connections: Connections, endpoint: str, security: Security | None) -> None:
    """Warn if `security`, which a protected mesh replaces with its own, would have refused some peers."""
    pipe = connections.new_pipe(endpoint, connecting=False)
    pipe.security = security
    if connections.link_settings(pipe).security.authenticator is not None:
        _log.warning(
            "%s ignores the socket's authenticator, because the mesh is protected and decides who may connect; "
            "limit the members' certificates, or use a tcp:// endpoint",
            endpoint,
        )


class NamedPeers:
    """The connections of one socket to one name.

    Args:
        connections: the connecting socket's connections, to which new pipes are added.
        endpoint: the name, as an endpoint.
        security: that of the connections, unless the mesh has its own.
    """

    def __init__(self, connections: Connections, endpoint: str, security: Security | None) -> None:
        self.endpoint = endpoint
        self.security = security
        self.connections = connections
        self.dialers: dict[Pipe, NamedDialer] = {}
        self._loop = asyncio.get_running_loop()
        self._bound: dict[str, BoundSocket] = {}
        self._backing_off: dict[str, asyncio.TimerHandle] = {}
        self._retry_delays: dict[str, float] = {}
        self._stop_following: Callable[[], None] = lambda: None
        self._is_scheduled = False
        self._has_checked_security = False

    async def follow(self, service: NameService, node: object) -> None:
        """Start watching for bound sockets.

        Raises:
            CoveyError: discovery cannot start.
        """
        self.connections.guards[self.endpoint, True] = lambda pipe, _peer: self._is_permitted(pipe)
        self._stop_following = await service.follow(self.endpoint, node, self._found)

    def dialer(self, pipe: Pipe) -> NamedDialer:
        """Return a new dialer for a pipe."""
        dialer = NamedDialer(self, pipe)
        self.dialers[pipe] = dialer
        return dialer

    def _found(self, bound: Sequence[BoundSocket]) -> None:
        """Replace the list of bound sockets, skipping those of incompatible types."""
        types = self.connections.socket.peer_types
        self._bound = {target.key: target for target in bound if target.socket_type in types}
        if not self._has_checked_security and any(target.security for target in self._bound.values()):
            self._has_checked_security = True
            warn_of_ignored_authenticator(self.connections, self.endpoint, self.security)
        self.connections.recheck()
        self.schedule_assignment()

    def _is_permitted(self, pipe: Pipe) -> bool:
        dialer = self.dialers.get(pipe)
        return dialer is None or dialer.target is None or dialer.target.is_permitted()

    def schedule_assignment(self) -> None:
        """Assign sockets to pipes in the next event loop iteration."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._assign)

    def _assign(self) -> None:
        self._is_scheduled = False
        if not self.dialers:
            return
        known = {key: target for key, target in self._bound.items() if key not in self._backing_off}
        for dialer in self.dialers.values():
            if dialer.target is not None and dialer.target.key not in known and not dialer.is_busy:
                dialer.switch_to(None)
        taken = {
            dialer.target.key for dialer in self.dialers.values() if dialer.target and not dialer.pipe.leaving
        }
        free = [target for key, target in known.items() if key not in taken]
        connected = [
            dialer.target
            for dialer in self.dialers.values()
            if dialer.target and dialer.pipe.link is not None
        ]
        for dialer in [other for other in self.dialers.values() if other.target is None]:
            if free:
                dialer.switch_to(free.pop(0))
            elif connected:
                self._retire(dialer, connected[0])
        if not self.connections.closed:
            for bound in free:
                self._add(bound)

    def _add(self, bound: BoundSocket) -> None:
        """Connect to one more socket."""
        connections = self.connections
        socket = self.connections.socket
        pipe = connections.new_pipe(self.endpoint, connecting=True)
        if not socket.refusal(pipe):
            socket.pipe_dialling(pipe)
            dialer = self.dialer(pipe)
            connections.dialers[pipe] = dialer
            dialer.switch_to(bound)

    def _retire(self, dialer: NamedDialer, other: BoundSocket) -> None:
        """Remove a pipe that has no target; `other` gets its unsent messages if the socket type allows any receiver."""
        pipe = dialer.pipe
        socket = self.connections.socket
        if not pipe.unsent or not socket.sends_in_turn:
            self.connections.forget(pipe, _SOCKET_GONE)
            return
        dialer.switch_to(other)
        if not pipe.leaving and not socket.awaits(pipe):
            self.connections.close_gracefully(pipe, _SOCKET_GONE, -1)

    # -- connection events

    def succeeded(self, bound: BoundSocket) -> None:
        """Reset the retry delay of a socket that answered, and reassign pipes."""
        self._retry_delays.pop(bound.key, None)
        self.schedule_assignment()

    def may_retry(self, dialer: NamedDialer, error: Exception, delay: float) -> bool:
        """Return whether to retry the same socket; if not, the pipe is assigned to another one."""
        target = dialer.target
        assert target is not None
        other_links = (pipe.link for pipe in self.dialers if pipe is not dialer.pipe)
        if target.key in self._bound and all(link is None for link in other_links):
            return self.connections.retry(dialer.pipe, error, delay)
        if target.key in self._bound and target.key not in self._backing_off:
            backoff = self._retry_delays.get(target.key, _INITIAL_RETRY_DELAY)
            self._retry_delays[target.key] = min(2 * backoff, _MAX_RETRY_DELAY)
            self._backing_off[target.key] = self._loop.call_later(backoff, self._retry, target.key)
        dialer.switch_to(None)
        self.schedule_assignment()
        return False

    def _retry(self, key: str) -> None:
        del self._backing_off[key]
        self._assign()

    def stopped(self, dialer: NamedDialer) -> None:
        """Forget a pipe; after the last one, stop watching."""
        self.dialers.pop(dialer.pipe, None)
        if not self.dialers:
            self._stop_following()
            for timer in self._backing_off.values():
                timer.cancel()
            self._backing_off.clear()


class NamedDialer:
    """Connects one pipe to one of the sockets that are bound to a name. Implements `Dialer`.

    Attributes:
        target: the socket to connect to; None while there is none.
    """

    def __init__(self, peers: NamedPeers, pipe: Pipe) -> None:
        self.pipe = pipe
        self.target: BoundSocket | None = None
        self._peers = peers
        self._connector: Connector | None = None

    @property
    def endpoint(self) -> str:
        """The name, as an endpoint."""
        return self._peers.endpoint

    @property
    def is_busy(self) -> bool:
        """Whether the pipe is connected or in a handshake."""
        return self.pipe.link is not None or self.pipe in self._peers.connections.handshakes.waiting

    def start(self) -> None:
        """Connect as soon as a socket is found."""
        self._peers.schedule_assignment()

    def switch_to(self, target: BoundSocket | None) -> None:
        """Stop the current connection attempt, and connect to `target` unless it is None."""
        if self._connector is not None:
            self._connector.stop()
            self._connector = None
        self.target = target
        if target is not None:
            self.pipe.security = target.security or self._peers.security
            self.pipe.listener_id = target.listener_id
            self._connector = self._peers.connections.connector(
                target.endpoint, self.pipe, lambda error, delay: self._peers.may_retry(self, error, delay)
            )
            self._connector.start()

    def succeeded(self) -> None:
        """Record that the handshake succeeded."""
        if self._connector is not None and self.target is not None:
            self._connector.succeeded()
            self._peers.succeeded(self.target)

    def lost(self, error: Exception) -> None:
        """Reconnect, to the same socket or another one."""
        if self._connector is not None:
            self._connector.lost(error)

    def stop(self) -> None:
        """Stop connecting."""
        self.switch_to(None)
        self._peers.stopped(self)
