"""The base class of all socket types, with the calls to bind, connect, monitor and close a socket.

`Socket` delegates most of the work to its `Endpoints` and `Connections`. Pipes call the socket itself (`PipeHost`), so
that a message reaches the socket type directly; the socket passes the state of their links on to `Connections`.

A socket type inherits from `Socket`, usually through a base class for sending (`sending.py`) or receiving
(`receiving.py`). It overrides what `SocketType` declares: its name on the wire, and hooks such as `pipe_opened` and
`pipe_received`. Each of these modules of `messaging/` imports only those below it:

- `socket.py`: `Socket`: the public calls; it has one `Endpoints` and one `Connections`.
- `endpoints.py`: finds the transport for an endpoint, and holds the listeners.
- `named_peers.py`: keeps a connection to each socket that is bound to a `mesh://` name.
- `named_paths.py`: replaces those connections after a move, and skips the peers that the node has found dead.
- `connections.py`: holds the pipes from the first attempt to connect until they are closed, and keeps their statistics.
- `socket_type.py`: the options and hooks, which is all that the four above know of their socket.
- `pipe.py`: the two queues of one peer.
- `batching.py`: flushes the pipes in the event loop's next iteration, or at once after a pause.

Messages bypass `Endpoints` and `Connections`, because a pipe calls its socket directly:

::

    connect      Socket.connect → Endpoints.connect → Connections.dial → the transport's dialer → a link
    a new peer   link → Pipe.link_ready → Socket.pipe_ready → Connections.ready → the type's pipe_opened
    send         the type's send → Pipe.write → link
    receive      link → Pipe.link_messages → the type's pipe_received → the pipe's inbox → recv
"""

import asyncio
import socket as system
from collections.abc import Callable, Collection
from types import TracebackType
from typing import Self, Unpack

from covey.errors import MessageTooLarge, SocketClosed, StateError
from covey.security.mechanism import Security
from covey.system.loops import check_loop_to_close, warn_from_finalizer
from covey.transports.link import Link, Message
from covey.transports.transport import GroupDialer
from covey.transports.zmtp.events import PeerProperties
from covey.util.durations import check_duration
from covey.util.logs import get_logger
from covey.util.marks import asynchronous, role

from . import events as socket_events
from .connections import Connections
from .endpoints import Endpoints, checked_security
from .events import EventStream, SocketEvent, SocketStatistics
from .option_types import Options
from .pipe import Pipe
from .socket_type import SocketType
from .waiting import WaitQueue

_log = get_logger(__name__)
_PUBLIC_NAMES = frozenset(
    """
    bind close closed connect connect_peer disconnect events groups join leave recv recv_from recv_from_nowait recv_many
    recv_message recv_multipart recv_multipart_nowait recv_nowait recv_with_group send send_many send_multipart
    send_multipart_nowait send_nowait send_to statistics subscribe topics_count unbind unsubscribe wait_connected
    wait_joined wait_subscribed
    """.split()  # noqa: SIM905 - a literal would need one line per name
)
"""The public methods and attributes. Tab completion shows these and the options."""
_CANCELLED_LINGER = 1000  # maximum linger after a cancellation, in milliseconds


@asynchronous
class Socket(SocketType):
    """Base class of all socket types. Use sockets in `async with`, or call `await close()`.

    `inproc://` connects only the sockets of one event loop; use `ipc://` between loops. A forked child inherits no
    sockets. Sockets work on uvloop too, and another thread can use one through `asyncio.run_coroutine_threadsafe`.

    A server without an authenticator consults the ZAP handler at `inproc://zeromq.zap.01`. Both ends log a refusal, at
    most once a minute for each address and reason.

    Args:
        security: `CurveServer(...)`, `CurveClient(...)`, ...; None for NULL, which is unencrypted.
        node: the `covey.Node` whose mesh resolves `mesh://` endpoints; None for the mesh configured in the environment.
        options: see the table in docs/sockets/options.md.

    Raises:
        OptionError: an option does not exist, or its value is invalid.
    """

    warns_of_unsent = True
    """Whether `close` logs the number of unsent messages."""
    warns_after = 5.0
    """Seconds after which `close` logs a warning if it is still waiting for unsent messages."""

    _loop: asyncio.AbstractEventLoop | None = None
    _failure: BaseException | None = None
    _is_finalized = False
    """Whether `close` has closed all connections."""
    _dropped_before = 0
    """Messages dropped before `close` was called."""

    def __init__(
        self, *, security: Security | None = None, node: object = None, **options: Unpack[Options]
    ) -> None:
        super().__init__(**options)
        self._connections = Connections(self, self, checked_security(security))
        self._endpoints = Endpoints(self._connections, node)
        self._pipes = self._connections.pipes
        self._flusher = self._connections.flusher

    def __dir__(self) -> list[str]:
        offered = _PUBLIC_NAMES | {option.name for option in self.declared_options()}
        return [name for name in super().__dir__() if name.startswith("_") or name in offered]

    # -- endpoints ----------------------------------------------------------------------------------------

    async def bind(self, endpoint: str) -> str:
        """Listen on `endpoint` and return its resolved form, such as the actual port for `tcp://127.0.0.1:*`.

        Raises:
            EndpointError: the endpoint is invalid.
            ResourceError: the port is in use, permission is denied, or the address does not exist.
        """
        self._enter_loop()
        return await self._endpoints.bind(endpoint)

    async def connect(self, endpoint: str, *, security: Security | None = None) -> None:
        """Connect to `endpoint` in the background, and keep reconnecting until `disconnect` or `close`.

        Args:
            endpoint: the address of the peer.
            security: overrides the socket's security for this connection, for example `CurveClient(keys, server_key)`
                with this server's key.

        Raises:
            EndpointError: the endpoint is invalid.
            ResourceError: a multicast socket cannot be opened.
        """
        self._enter_loop()
        await self._endpoints.connect(endpoint, security)

    async def unbind(self, endpoint: str) -> None:
        """Stop listening on an endpoint, as passed to `bind` or as returned by it, and close its connections.

        Queued messages are still sent, within `linger`. Existing `inproc://` connections stay open.

        Raises:
            EndpointError: the socket does not listen on it.
        """
        check_loop_to_close(self._loop)
        await self._endpoints.unbind(endpoint)

    async def disconnect(self, endpoint: str) -> None:
        """Disconnect from an endpoint. Queued messages are still sent, within `linger`; received messages are kept.

        Raises:
            EndpointError: the socket is not connected to it.
        """
        check_loop_to_close(self._loop)
        await self._endpoints.disconnect(endpoint)

    def use_security(self, security: Security) -> None:
        """Replace the socket's security for the endpoints that are bound or connected from now on."""
        self._connections.security = security

    def adopt(self, sock: system.socket, address: str) -> None:
        """Adopt a connected socket as if it had been accepted on an endpoint; `address` is the peer's address."""
        from covey.transports.tcp import AdoptedTransport

        self._connections.acceptor(AdoptedTransport(address), f"tcp://{address}")(sock)

    def refuse_peers(self, is_meant: Callable[[PeerProperties], bool], reason: str) -> int:
        """Disconnect the peers that `is_meant` selects and drop their queued messages; return the peer count."""
        return self._connections.refuse_peers(is_meant, reason)

    # -- PipeHost -----------------------------------------------------------------------------------------

    def pipe_ready(self, pipe: Pipe) -> None:
        """Add a peer whose handshake is complete."""
        self._connections.ready(pipe)

    def pipe_lost(self, pipe: Pipe, error: Exception | None, lost: int) -> None:
        """Report a lost connection, and reconnect if it was outgoing."""
        self._connections.lost(pipe, error, lost)

    def pipe_flushed(self, pipe: Pipe) -> None:
        """Finish disconnecting from a peer after its last message was sent."""
        if pipe.leaving:
            pipe.wake_sent_waiter()

    def pipe_missed(self, pipe: Pipe, count: int) -> None:
        """Count and report messages that a publisher dropped because this socket was too slow."""
        self._connections.missed += count
        self._connections.monitor.emit(socket_events.Missed(pipe.endpoint, count))

    def count_dropped(self, pipe: Pipe, count: int, reason: str) -> None:
        """Count and report messages that will never arrive."""
        self._connections.count_dropped(pipe, count, reason)

    def redial(self, endpoint: str) -> list[Pipe]:
        """Retry the connections to a stream endpoint without waiting for `reconnect_ivl`, and return their pipes."""
        return self._connections.redial(endpoint)

    # -- for socket types ---------------------------------------------------------------------------------

    def offer(self, pipe: Pipe, message: Message) -> None:
        """Write a message to one of several receivers; drop it if the queue is full or the message is too large."""
        if pipe.full:
            self._connections.count_overflow(pipe, 1)
            return
        try:
            pipe.write(message)
        except MessageTooLarge as error:
            self._connections.count_dropped(pipe, 1, str(error))

    def tell_missed(self, pipe: Pipe) -> None:
        """Report the number of missed messages to a subscriber whose queue has drained. libzmq ignores the report."""
        link = pipe.link
        if pipe.missed and link is not None and hasattr(link, "send_missed"):
            link.send_missed(pipe.missed)
            pipe.missed = 0

    def count_unrouted(self, reason: str) -> None:
        """Count and report a message that had no receiver."""
        self._connections.dropped += 1
        self._connections.monitor.emit(socket_events.Dropped("", 1, reason))

    def pipe_refused(self, pipe: Pipe, reason: str) -> None:
        """Close the connection to a peer that this socket type cannot accept, and report the reason."""
        self._connections.refuse(pipe, reason)

    # -- waiting and state --------------------------------------------------------------------------------

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._connections.closed

    def _check_open(self) -> None:
        if self._connections.closed:
            raise SocketClosed(f"the {self.socket_type} socket is closed")

    def _enter_loop(self) -> None:
        """Attach the socket to the running event loop, at its first `bind` or `connect`.

        Raises:
            SocketClosed: the socket was closed.
            StateError: the socket has connections in another loop.
        """
        self._check_open()
        if not self._connections.dialers and not self._endpoints.bindings and not self._pipes:
            self._loop = asyncio.get_running_loop()
            self._connections.monitor.loop = self._loop
        self._check_loop()

    def _check_loop(self) -> None:
        if self._loop is not None and self._loop is not asyncio.get_running_loop():
            raise StateError(
                f"this {self.socket_type} socket belongs to the event loop in which it was bound or connected; "
                "create sockets in the coroutine that asyncio.run() runs, one for each loop"
            )

    async def _wait(self, queue: WaitQueue) -> None:
        """Wait in one of the socket's queues.

        Raises:
            SocketClosed: the socket was closed.
            StateError: the socket belongs to another event loop, which could not wake this task.
        """
        self._check_open()
        self._check_loop()
        await queue.wait()

    @property
    def can_receive(self) -> bool:
        """Whether receiving returns or raises immediately, without waiting."""
        return False

    @property
    def can_send(self) -> bool:
        """Whether a message can be sent without waiting."""
        return False

    @property
    def pipes(self) -> Collection[Pipe]:
        """The queues of the socket's peers."""
        return self._pipes

    async def wait_closed(self) -> None:
        """Raise SocketClosed once the socket is closed."""
        while True:
            await self._wait(self._connections.changed)

    def only_link(self) -> Link | None:
        """Return the connection to the only peer; None if there are several peers or no connection is ready."""
        if len(self._pipes) != 1:
            return None
        return next(iter(self._pipes)).link

    def connected_count(self) -> int:
        """Return the number of connected peers."""
        return sum(pipe.link is not None for pipe in self._pipes)

    def unsent_count(self) -> int:
        """Return the number of messages that the kernel has not fully accepted."""
        return sum(pipe.unsent for pipe in [*self._pipes, *self._connections.leaving])

    async def wait_connected(self, count: int = 1) -> None:
        """Wait until `count` peers have finished their handshake. Use `asyncio.timeout` to limit the wait."""
        while self.connected_count() < count:
            await self._wait(self._connections.changed)

    def events(self) -> EventStream:
        """Return an async iterator over the socket's future events; it ends with `Closed`."""
        return self._connections.monitor.open()

    def report_to(self, callback: Callable[[SocketEvent], None]) -> None:
        """Call `callback` with every event from now on."""
        self._connections.monitor.call(callback)

    def statistics(self) -> SocketStatistics:
        """Return a snapshot of the counters."""
        self.give_out()
        return self._connections.statistics()

    # -- closing ------------------------------------------------------------------------------------------

    @role("closes")
    async def close(self, linger: int | None = None) -> int:
        """Close the socket, after sending queued messages for at most `linger` milliseconds.

        `linger` defaults to the socket's option. If several tasks close the socket, the shortest `linger` applies.

        Returns:
            The number of messages that were not sent; 0 if another call closed the socket.

        Cancel: the socket closes immediately and drops its queued messages.
        """
        check_duration("linger", linger, unit="milliseconds")
        if self._is_finalized:
            return 0
        check_loop_to_close(self._loop)
        self.give_out()
        if not self._connections.closed:
            self._connections.closed = True
            self._dropped_before = self._connections.dropped
        limit = self.linger if linger is None else linger
        if self._loop is not asyncio.get_running_loop():
            limit = 0  # Nothing can be sent in an event loop that is not running.
        try:
            await self._endpoints.stop_listening()
            if limit != 0 or self._connections.owes_own_process:
                await self._linger(limit)
        finally:
            abandoned = self._close_now()
            await self._connections.tasks.close()
        return abandoned

    async def _linger(self, limit: int) -> None:
        warning = asyncio.get_running_loop().call_later(self.warns_after, self._warn_about_linger)
        try:
            await self._connections.close_all_gracefully(limit)
        finally:
            warning.cancel()

    def _warn_about_linger(self) -> None:
        leaving = self._connections.leaving
        is_repairing = all(
            isinstance(dialer, GroupDialer) and not pipe.unsent for pipe, dialer in leaving.items()
        )
        unsent = {pipe.endpoint: pipe.unsent for pipe in leaving}
        _log.warning(
            "closing a %s socket waits for %s (the option linger can limit that): %s",
            self.socket_type,
            "a subscriber that is behind" if is_repairing else "messages to be sent",
            ", ".join(unsent) if is_repairing else unsent,
            exc_info=self._failure,
        )

    def _close_now(self) -> int:
        if self._is_finalized:
            return 0
        self._is_finalized = True
        self._endpoints.bindings.clear()
        self._connections.close_all()
        abandoned = self._connections.dropped - self._dropped_before
        if abandoned and self.warns_of_unsent:
            _log.warning("a %s socket was closed with messages unsent: %d", self.socket_type, abandoned)
        error = SocketClosed(f"the {self.socket_type} socket is closed")
        self._connections.changed.fail(error)
        self.socket_closed(error)
        self._connections.monitor.emit(socket_events.Closed("", abandoned))
        return abandoned

    async def __aenter__(self) -> Self:
        self._check_open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close the socket; after a cancellation, wait for at most one second, whatever `linger` is."""
        if kind is None or issubclass(kind, Exception):
            self._failure = error  # Waiting indefinitely would hide the error.
            try:
                await self.close()
            finally:
                self._failure = None
        else:
            await self.close(self.linger if 0 <= self.linger < _CANCELLED_LINGER else _CANCELLED_LINGER)

    def __del__(self, warn: Callable[..., None] = warn_from_finalizer) -> None:
        # `warn` is bound early, as in asyncio, because the module's names may be gone when the interpreter exits.
        if not hasattr(self, "_endpoints"):
            return  # The constructor has failed.
        if self._endpoints.bindings or self._connections.dialers:
            warn(f"{self!r} was not closed; its unsent messages are lost", ResourceWarning, source=self)

    def option_changed(self, name: str) -> None:
        """Apply options that may change while the socket is connected."""
        if name in ("sndhwm", "rcvhwm", "sndhwm_bytes", "rcvhwm_bytes"):
            for pipe in self._pipes:
                pipe.set_limits(self.limits)

    def __repr__(self) -> str:
        state = "closed" if self._is_finalized else f"{self.connected_count()} connected"
        return f"<covey.{type(self).__name__} {state}>"
