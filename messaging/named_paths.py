"""Applies what a node knows about its peers to the connections of a named socket, at both ends.

| the peer's node | its addresses, or ours | the connection | what happens |
| --- | --- | --- | --- |
| dead | any | any | it is skipped, but stays open, because the outage may end |
| alive | as before | any | it is kept, because TCP resumes after an outage |
| alive | changed | answered | it is kept |
| alive | changed | silent | it is skipped, and the connecting end replaces it |

The bound end closes the old connection when the new one arrives, which it recognizes by the property `DIALER`.

A removal changes the secret, so no peer is permitted until its node has proved the new one. Closing the connections
would lose messages, so they are suspended meanwhile. Those of the removed machine never resume, and are closed.
"""

import asyncio
import sys
from collections.abc import Callable, Sequence
from math import inf

from covey.system.interface_lookup import route_source
from covey.transports.names import NODE_ID_SIZE, MeshView, NodeState
from covey.transports.tracked_link import TrackedLink
from covey.transports.zmtp.constants import DIALER
from covey.util.unexpected import contained

from .connections import Connections
from .pipe import Limits, Pipe

_CHECK_INTERVAL = 0.5
_BROKEN_AFTER = 2.0
"""Seconds for which a connection at a former address must stay silent. Three probes fit into that time."""
_FAILOVER_AFTER = 7.0
"""The same for a change to another network. It lets TCP resume after an outage of up to 6 s, which loses nothing."""
_MAX_SUSPENSION = 10.0
"""Seconds for which a suspended connection waits until its peer has proved the new secret."""
_MAX_RETRANSMISSION_DELAY = 120.0
_UNLIMITED = Limits(sys.maxsize, sys.maxsize)
_MOVED = "an address has changed, and the former path is silent"
_REPLACED = "the peer has reconnected on another path"
_DEAD = "the peer's node is dead, and another peer takes its place"


class _Path:
    """One connection, and the addresses with which it began.

    Attributes:
        nodes: the peer's node; if the peer has not named it, all nodes at its address.
        is_skipped: whether it gets no messages that another peer could take.
        silent_since: when its current silence was first noticed.
        broken_since: when that silence was first noticed at a former address.
        on_recovery: called when it is no longer skipped.
    """

    def __init__(self, link: TrackedLink, mesh: MeshView, nodes: Sequence[bytes], host: str) -> None:
        self.link = link
        self.mesh = mesh
        self.nodes = nodes
        self.ends = link.local_host, link.remote_host
        self.is_dead = False
        self.is_skipped = False
        self.silent_since = inf
        self.broken_since = inf
        self.on_recovery: Callable[[], None] = lambda: None
        self._host = host
        self._destination = host if "%" in host else link.remote_host  # Only `host` has the zone.
        self._source = route_source(self._destination)

    @property
    def is_suspended(self) -> bool:
        """Whether it passes no messages until its peer is permitted again."""
        return self.link.suspended_at is not None

    def state(self) -> NodeState:
        """Return the state of the peer's node, or the best one among the nodes at its address."""
        if not self.nodes:
            self.nodes = self.mesh.nodes_at(self.link.remote_host)
        return min(map(self.mesh.state_of, self.nodes), default=NodeState.UNKNOWN)

    def has_moved(self) -> bool:
        """Return whether a new connection would have another address at either end."""
        return self._has_peer_moved() or self._has_other_source(self._destination)

    def grace_period(self) -> float:
        """Return the seconds after `broken_since` in which the connection may still resume."""
        is_failover = self._has_peer_moved() and self._has_other_source(self.mesh.host_of(self.nodes[0]))
        if not is_failover:
            return _BROKEN_AFTER
        # Both networks may be back. TCP doubles its delays, so it may take as long again to find that out.
        awaits_retransmission = self.link.unacknowledged and route_source(self._destination) == self._source
        outage = self.broken_since - self.silent_since if awaits_retransmission else 0.0
        return max(_FAILOVER_AFTER, min(outage, _MAX_RETRANSMISSION_DELAY) + _BROKEN_AFTER)

    def _has_peer_moved(self) -> bool:
        hosts = {self.mesh.host_of(node) for node in self.nodes}
        return hosts.isdisjoint((self._host, self.ends[1]))

    def _has_other_source(self, destination: str) -> bool:
        """Return whether we would connect from another address. Having no route at all is an outage, not a move."""
        return route_source(destination) not in (self._source, None)


class NamedPaths:
    """Watches one socket's connections to and from names. Implements `PathWatch`.

    Attributes:
        meshes: the mesh of each name that the socket has bound.
    """

    link_type = TrackedLink

    def __init__(self, connections: Connections) -> None:
        self.meshes: dict[str, MeshView] = {}
        self._connections = connections
        self._socket = connections.socket
        self._paths: dict[Pipe, _Path] = {}
        self._by_dialer: dict[tuple[bytes, str], Pipe] = {}
        """The latest accepted connection of each connecting socket, by its `DIALER` and user id."""
        self._skipped: set[Pipe] = set()
        self._on_closed: dict[Callable[[], None], set[Pipe]] = {}
        """The pipes for which each callback of `call_when_closed` still waits."""
        self._timer: asyncio.TimerHandle | None = None

    @classmethod
    def of(cls, connections: Connections) -> NamedPaths:
        """Return the watch of a socket, which is created on first use."""
        if not isinstance(connections.paths, cls):
            connections.paths = cls(connections)
        return connections.paths

    def is_skipped(self, pipe: Pipe) -> bool:
        """Return whether a pipe's peer is dead, or its connection is broken."""
        return pipe in self._paths and self._paths[pipe].is_skipped

    def call_on_recovery(self, pipe: Pipe, callback: Callable[[], None]) -> None:
        """Call `callback` whenever a watched connection is no longer skipped."""
        self._paths[pipe].on_recovery = callback

    def call_when_closed(self, endpoint: str, callback: Callable[[], None]) -> None:
        """Call `callback` once the connections that were accepted at an endpoint so far are closed."""
        accepted = {pipe for pipe in self._paths if pipe.endpoint == endpoint and not pipe.connecting}
        if accepted:
            self._on_closed[callback] = accepted
        else:
            callback()

    # -- connections that begin and end

    def watch(self, pipe: Pipe, mesh: MeshView, nodes: Sequence[bytes], host: str) -> None:
        """Watch a connection whose handshake is complete. The node knew its peer at `host` when it began."""
        link = pipe.link
        assert isinstance(link, TrackedLink)
        self._paths[pipe] = _Path(link, mesh, nodes, host)
        loop = asyncio.get_running_loop()
        loop.call_soon(self._opened, pipe)
        if self._timer is None:
            self._timer = loop.call_later(_CHECK_INTERVAL, self._on_timer)

    def _opened(self, pipe: Pipe) -> None:
        self._update_rotation()
        if pipe.missed and not pipe.full:
            self._socket.pipe_writable(pipe)  # A publisher now reports what the former connection has lost.

    def accept(self, pipe: Pipe) -> None:
        """Watch an accepted connection, and close those whose place it takes."""
        link = pipe.link
        if not isinstance(link, TrackedLink) or pipe.properties is None:
            return
        # The messages of this peer's former connection must arrive first.
        self._resume_permitted()
        mesh = self.meshes[pipe.endpoint]
        node = pipe.properties.metadata.get(DIALER, b"")[:NODE_ID_SIZE]
        if len(node) == NODE_ID_SIZE:
            self.watch(pipe, mesh, [node], mesh.host_of(node) or link.remote_host)
        else:
            self.watch(pipe, mesh, [], link.remote_host)
        if (dialer := _dialer_of(pipe)) is not None:
            if (former := self._by_dialer.get(dialer)) is not None:
                self._replace(former, pipe)
            self._by_dialer[dialer] = pipe
        if self._socket.refusal(pipe):
            self.close_dead(heir=pipe)

    def _replace(self, former: Pipe, pipe: Pipe) -> None:
        path = self._paths[former]
        if path.ends == self._paths[pipe].ends:
            # Its last messages may still arrive. If the peer has forgotten it instead, a probe gets a reset.
            path.link.probe(is_wanted=True)
            return
        self._abort(former, _REPLACED, heir=pipe)
        pipe.missed += former.missed
        self._socket.pipe_replaced(former, pipe)

    def close_dead(self, heir: Pipe | None = None) -> None:
        """Close the connections to dead peers, for a socket that has room for only one peer."""
        for pipe in [pipe for pipe, path in self._paths.items() if path.is_dead]:
            self._abort(pipe, _DEAD, heir)

    def _abort(self, pipe: Pipe, reason: str, heir: Pipe | None = None) -> None:
        """Reset a connection. If it was accepted, its queued messages go to `heir` if the socket type allows that."""
        link = self._paths[pipe].link
        self._socket.give_out()
        if heir is not None and self._socket.sends_in_turn and not pipe.connecting:
            pipe.move_outbox([heir])
        # The peer counts what our kernel has acknowledged as delivered, so a full inbox must take it too.
        pipe.set_limits(_UNLIMITED)
        link.abort(reason)
        pipe.set_limits(self._socket.limits)

    def forget(self, pipe: Pipe) -> None:
        """Stop watching a pipe that is being dropped, and close its link, which then counts its losses."""
        path = self._paths.pop(pipe, None)
        if path is None:
            return
        path.link.close()
        self._skipped.discard(pipe)
        dialer = _dialer_of(pipe)
        if dialer is not None and self._by_dialer.get(dialer) is pipe:
            del self._by_dialer[dialer]
        for callback, pipes in list(self._on_closed.items()):
            pipes.discard(pipe)
            if not pipes:
                del self._on_closed[callback]
                callback()
        if not self._paths and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # -- peers that must prove a new secret

    def suspend(self, pipe: Pipe) -> bool:
        """Stop the messages of a peer that is not permitted now; return False if it is not expected back."""
        path = self._paths.get(pipe)
        if path is None or pipe.link is not path.link or not path.mesh.expects_returns():
            return False
        path.link.suspend()
        assert path.link.suspended_at is not None
        return asyncio.get_running_loop().time() < path.link.suspended_at + _MAX_SUSPENSION

    def _resume_permitted(self) -> None:
        suspended = [(pipe, path.link) for pipe, path in self._paths.items() if path.is_suspended]
        for pipe, link in suspended:
            if pipe.link is link and self._connections.is_permitted(pipe):
                link.resume()
                pipe.flush()

    # -- the periodic check

    def _on_timer(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(_CHECK_INTERVAL, self._on_timer)
        with contained("the connections of a named socket"):
            if any(path.is_suspended for path in self._paths.values()):
                self._connections.recheck()
            else:
                self.check()

    def check(self) -> None:
        """Compare each connection with what the node knows now."""
        self._resume_permitted()
        for pipe, path in list(self._paths.items()):
            if pipe.link is path.link:
                self._check(pipe, path)
            else:
                path.is_dead = False
                path.is_skipped = False
        self._update_rotation()

    def _check(self, pipe: Pipe, path: _Path) -> None:
        link = path.link
        state = path.state()
        is_alive = state is NodeState.ALIVE
        is_silent = link.is_silent
        # The first message after a pause looks unanswered too, so closing counts only a silence that has lasted.
        link.counts_silence = is_silent and self._socket.sends_in_turn
        needs_addresses = pipe.connecting or is_silent  # Looking up the route costs several system calls.
        has_moved = is_alive and needs_addresses and path.has_moved()
        is_broken = has_moved and is_silent
        path.is_dead = state is NodeState.DEAD
        # After an outage, TCP may take as long again to resume.
        was_skipped = path.is_skipped
        is_recovering = was_skipped and is_silent
        path.is_skipped = path.is_dead or is_broken or is_recovering or path.is_suspended
        if was_skipped and not path.is_skipped:
            path.on_recovery()
        if not pipe.connecting:
            return

        # A router's new address shows at neither end, but it makes the peer answer a probe with a reset.
        # Probes stop during an outage, so that the kernel does not give up on the connection.
        if self._socket.tcp_keepalive < 0:
            link.probe(is_wanted=has_moved or (is_alive and link.reports_silence))
        elif has_moved:
            link.probe(is_wanted=True)
        now = asyncio.get_running_loop().time()
        # A program that computes between its messages may look only just after sending, and never see the answers.
        was_answered = not is_silent or link.unanswered_for < now - path.silent_since
        if was_answered:
            path.silent_since = inf
        if is_silent:
            path.silent_since = min(path.silent_since, now)
        # Suspicion does not restart the wait, because a busy node is suspected again and again.
        is_in_place = is_alive and not has_moved
        if was_answered or is_in_place or path.is_dead:
            path.broken_since = inf
        if not is_broken:
            return
        path.broken_since = min(path.broken_since, now)
        if now >= path.broken_since + path.grace_period():
            self._abort(pipe, _MOVED)

    def _update_rotation(self) -> None:
        """Skip the dead peers if another one lives. They then stay skipped until they recover."""
        if not self._socket.sends_in_turn:
            return
        pipes = self._connections.pipes
        skipped = {pipe for pipe, path in self._paths.items() if path.is_skipped and pipe in pipes}
        has_living_peer = any(pipe.link is not None and pipe not in skipped for pipe in pipes)
        if not has_living_peer:
            # An accepted pipe's queue ends with its connection, so senders wait instead of filling a suspended one.
            may_end = {pipe for pipe in skipped if self._paths[pipe].is_suspended and not pipe.connecting}
            skipped &= self._skipped | may_end
        if skipped or self._skipped:
            self._skipped = skipped
            self._socket.skip_pipes(frozenset(skipped))


def _dialer_of(pipe: Pipe) -> tuple[bytes, str] | None:
    """Return what identifies the socket behind an accepted connection; None if it has named at most its node."""
    if pipe.connecting or pipe.properties is None:
        return None
    dialer = pipe.properties.metadata.get(DIALER, b"")
    return (dialer + pipe.listener_id, pipe.properties.user_id) if len(dialer) > NODE_ID_SIZE else None
