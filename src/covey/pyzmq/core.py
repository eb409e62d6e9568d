"""The state of a socket, shared by all pyzmq objects that shadow it."""

import asyncio
import atexit
import errno
import itertools
import sys
from collections import deque
from functools import partial
from threading import Event, get_ident
from time import monotonic, sleep
from typing import Any, ClassVar

from zmq.constants import Flag, SocketType
from zmq.error import ContextTerminated, ZMQError

import covey
from covey.blocking.socket import CAN_RECEIVE, CAN_SEND, BlockingSocket
from covey.errors import WouldBlock
from covey.messaging.dealer_router import Router
from covey.messaging.pipe import Pipe
from covey.messaging.socket import Socket
from covey.security.null import Null
from covey.transports import socket_pairs
from covey.transports.zmtp.events import PeerProperties

from .context import ContextState
from .filters import AcceptFilters
from .inproc import SocketLoop
from .security import Credentials

_CLASSES = {
    SocketType.PAIR: covey.Pair,
    SocketType.PUB: covey.Pub,
    SocketType.SUB: covey.Sub,
    SocketType.REQ: covey.Req,
    SocketType.REP: covey.Rep,
    SocketType.DEALER: covey.Dealer,
    SocketType.ROUTER: covey.Router,
    SocketType.PULL: covey.Pull,
    SocketType.PUSH: covey.Push,
    SocketType.XPUB: covey.XPub,
    SocketType.XSUB: covey.XSub,
    SocketType.STREAM: covey.Stream,
}
# Operations on enums take ten times as long.
_DONTWAIT = int(Flag.DONTWAIT)
_SNDMORE = int(Flag.SNDMORE)
_INPROC = "inproc://"
_PUBLISHERS = (SocketType.PUB, SocketType.XPUB)
_INPROC_CONNECT_TIMEOUT = 0.5
"""Timeout in seconds for connecting to `inproc://`, which is instantaneous in libzmq."""
_HANDSHAKE_POLL_INTERVAL = 0.001
_LIBZMQ_RATE = 100
"""libzmq's default for `ZMQ_RATE`, in kbit/s. Programs may rely on that pacing."""
_TRACKER_POLL_INTERVAL = 0.01
"""Polling interval in seconds for whether tracked messages have been sent."""
_EXIT_TIMEOUT = 1.0
"""Seconds to wait at program exit for peers that are not reading."""
_numbers = itertools.count(0x10000)


class Core(BlockingSocket[Socket]):
    """One socket, with the frames of partially sent or received messages.

    Attributes:
        number: identifies the socket, as an address does in C.
        kind: its `SocketType`.
        credentials: its options for CURVE and PLAIN.
        filters: its options that limit who may connect.
        parts: for each thread, the frames of its incomplete message to send.
        unread_frames: frames of the last received message that the program has not read yet.
        ignored_options: values of options that covey does not use.
        last_endpoint: the last endpoint that was bound or connected.
        receive_timeout, send_timeout: in milliseconds; -1 for no limit.
    """

    all: ClassVar[dict[int, Core]] = {}
    loop: SocketLoop

    def __init__(self, context_state: ContextState, kind: int) -> None:
        if kind not in _CLASSES:
            raise ZMQError(errno.EINVAL)
        context_state.add(self)
        try:
            node = sys.modules[__package__].mesh_node
            options = context_state.socket_defaults()
            super().__init__(
                SocketLoop(),
                _CLASSES[SocketType(kind)],
                reconnect_ivl_max=0,
                rate=_LIBZMQ_RATE,
                node=node,
                **options,
            )
        except OSError as error:
            context_state.remove(self)
            raise ZMQError(error.errno) from None
        self.socket.warns_of_unsent = False  # libzmq does not warn either.
        self.socket.warns_of_refusals = False
        self.context_state = context_state
        self.kind = kind
        self._router = self.socket if isinstance(self.socket, Router) else None
        self.number = next(_numbers)
        self.credentials = Credentials(context_state)
        self.filters = AcceptFilters()
        self.unread_frames: deque[bytes] = deque()
        self.ignored_options: dict[int, Any] = {}
        self.last_endpoint = ""
        self.receive_timeout = -1
        self.send_timeout = -1
        self.is_closed = False
        self._tagged_sender: PeerProperties | None = None
        self._described: tuple[PeerProperties | None, dict[str, str]] = None, {}
        self.parts: dict[int, list[bytes]] = {}
        self._resolved: dict[str, str] = {}
        self.all[self.number] = self

    # -- messages -----------------------------------------------------------------------------------------

    def send_frame(self, frame: bytes, flags: int) -> None:
        """Add a frame to the message; the last frame sends it."""
        self.check()
        thread = get_ident()  # Each thread has its own message.
        parts = self.parts.get(thread)
        if flags & _SNDMORE:
            if parts is None:
                self._admit(frame, flags)
                self.parts[thread] = [frame]
            else:
                parts.append(frame)
            return
        frames = [*self.parts.pop(thread, ()), frame]
        if self.batch.add(frames):
            return
        try:
            self.send_frames(frames, flags)
        except WouldBlock:
            if parts is None or self._target.sender is None:
                raise
            # The room has vanished since the first frame. The program would repeat only the last one.
            with self.loop:
                self.batch.force(frames)

    def _admit(self, first_frame: bytes, flags: int) -> None:
        """Raise WouldBlock unless a message finds room in time. As in libzmq, only its first frame may be refused."""
        timeout = _seconds(0 if flags & _DONTWAIT else self.send_timeout)
        if timeout is None or (timeout and self._target.sender is None):
            return  # The last frame waits, or raises the error of a socket that may not send.
        if self.loop.inproc_endpoints and not self.batch.limit:
            self._read_arrived()  # A disconnection must take effect immediately.
            self._observe()

        def has_room() -> bool:
            return self._target.has_room_for(first_frame)

        with self.loop.lock:
            if has_room():
                return
        self.send_batches(will_wait=timeout > 0)
        self.loop.wait(lambda: has_room() or self.interruption, timeout)
        self.check()
        with self.loop.lock:
            if not has_room():
                raise WouldBlock("no peer has room")

    def send_frames(self, frames: list[bytes], flags: int, *, is_async: bool = False) -> None:
        """Send a whole message; see `send` for `is_async`."""
        self.check()
        if len(frames) == 1 and self._router is not None:
            if self._router.router_mandatory:
                raise ZMQError(errno.EHOSTUNREACH)
            return  # libzmq drops it too, because it finds no peer of that name.
        # With `inproc://`, disconnections and subscriptions must take effect immediately.
        polls = bool(self.loop.inproc_endpoints) and (bool(flags & _DONTWAIT) or self.kind in _PUBLISHERS)
        timeout = _seconds(0 if flags & _DONTWAIT else self.send_timeout)
        self.send(frames, timeout, polls=polls, is_async=is_async)

    def receive_frame(self, flags: int) -> bytes:
        """Return the next frame, which may be part of a multipart message."""
        if self.unread_frames:
            return self.unread_frames.popleft()
        frames = self.receive_frames(flags)
        self.unread_frames.extend(frames[1:])
        return frames[0]

    def receive_frames(self, flags: int) -> list[bytes]:
        """Return the frames of the next message."""
        self.check()
        if not hasattr(self.socket, "recv_multipart"):
            raise ZMQError(errno.ENOTSUP)
        timeout = _seconds(0 if flags & _DONTWAIT else self.receive_timeout)
        if not self.socket.peer_info:
            return self.receive(timeout)
        message = self.receive_message(timeout)
        self._tagged_sender = message.peer
        return message.frames

    @property
    def peer(self) -> dict[str, str]:
        """The properties of the last message's sender."""
        has_authenticator = self.socket.peer_info
        sender = self._tagged_sender if has_authenticator else self._receiver.last_sender(len(self.received))
        if sender is not self._described[0]:
            self._described = sender, _properties(sender, has_authenticator)
        return self._described[1]

    def track(self) -> Event:
        """Return an event that is set when the kernel has accepted all messages sent so far."""
        event = Event()

        async def wait() -> None:
            while self.unsent:  # noqa: ASYNC110 (sockets have no event for this)
                await asyncio.sleep(_TRACKER_POLL_INTERVAL)
            event.set()

        with self.loop:
            self.loop.create_task(wait())
        return event

    @property
    def unsent(self) -> int:
        """Number of messages queued but not yet fully accepted by the kernel."""
        queued = self.socket.unsent_count()
        return len(self.batch) + queued

    @property
    def state(self) -> int:
        """Whether the socket is ready to send or receive, as flags of `zmq.EVENTS`."""
        state = super().state | bool(self.unread_frames)
        if self._router is not None and self._router.router_mandatory:
            with self.loop.lock:
                if not self._router.has_peer_with_room:
                    state &= ~CAN_SEND
        return state

    def events(self) -> int:
        """Return the option `zmq.EVENTS`."""
        self.collect()
        return self.poll_events()

    def collect(self) -> None:
        """Make `inproc://` peers write what they hold, until a message has arrived or nothing more does."""
        if not self.loop.inproc_endpoints:
            return
        while (peers := self.loop.peers_with_unsent()) and not self.state & CAN_RECEIVE:
            before = self._received_bytes()
            for peer in peers:
                with peer:
                    peer.write_batches()
                peer.run_pending()
            self._read_arrived()
            if self._received_bytes() == before:
                return

    def _received_bytes(self) -> int:
        with self.loop.lock:
            return sum(pipe.link.received for pipe in self.socket.pipes if pipe.link is not None)

    # -- endpoints ----------------------------------------------------------------------------------------

    def local(self, endpoint: str) -> str:
        """Translate an endpoint from the program into the one that covey uses.

        `inproc://` becomes a pair of sockets in the kernel, as the sockets may belong to different event loops.
        """
        if not endpoint.startswith(_INPROC):
            return endpoint
        name = endpoint.removeprefix(_INPROC)
        translated = f"{socket_pairs.SCHEME}{self.context_state.number}/{name}"
        self.loop.inproc_endpoints.add(translated)
        return translated

    def bind(self, endpoint: str) -> None:
        """Listen on an endpoint."""
        self._prepare(endpoint)
        if endpoint.startswith(_INPROC) and endpoint in self.context_state.bound:
            raise ZMQError(errno.EADDRINUSE)
        found = self.run(lambda: self.socket.bind(self.local(endpoint)))
        if endpoint.startswith(_INPROC):
            self.context_state.bound[endpoint] = self
            self._resolved[endpoint] = found
            self._connect_waiting(found)
            found = endpoint
        else:
            self._resolved[endpoint] = found
            self._resolved[found] = found
        self.last_endpoint = found

    def _connect_waiting(self, local: str) -> None:
        """Connect the sockets that wait for an `inproc://` endpoint. In libzmq, that is done when `bind` returns."""
        # The context also lists sockets that other threads are still creating.
        others = [core for core in [*self.all.values()] if local in core.loop.inproc_endpoints]
        waiting = [(core, pipe) for core in others for pipe in core._redial(local)]
        deadline = monotonic() + _INPROC_CONNECT_TIMEOUT
        while waiting and monotonic() < deadline:
            for core in dict.fromkeys(core for core, _ in waiting):
                core.loop.run_pending()
                self.loop.run_pending()
            waiting = [(core, pipe) for core, pipe in waiting if core._is_connecting(pipe)]
            if waiting:
                sleep(_HANDSHAKE_POLL_INTERVAL)
        self.loop.run_pending()

    def _redial(self, local: str) -> list[Pipe]:
        """Make the pipes that wait for an endpoint try again now, and return them."""
        with self.loop:  # Another thread may be closing the socket.
            return [] if self.is_closed or self.loop.is_closed() else self.socket.redial(local)

    def _is_connecting(self, pipe: Pipe) -> bool:
        """Return whether a pipe has yet to complete its handshake, after which it sends its subscriptions at once."""
        with self.loop.lock:
            return pipe.link is None and not self.is_closed

    def connect(self, endpoint: str) -> None:
        """Connect to an endpoint."""
        self._prepare(endpoint)
        before = self.socket.connected_count()
        self.run(lambda: self.socket.connect(self.local(endpoint)))
        if endpoint in self.context_state.bound:
            self.loop.wait(lambda: self.socket.connected_count() > before, _INPROC_CONNECT_TIMEOUT)
        self.last_endpoint = endpoint

    def unbind(self, endpoint: str) -> None:
        """Stop listening on an endpoint."""
        self._release_inproc(endpoint)
        self.run(lambda: self.socket.unbind(self._resolved.pop(endpoint, self.local(endpoint))))

    def disconnect(self, endpoint: str) -> None:
        """Disconnect from an endpoint."""
        self.run(lambda: self.socket.disconnect(self.local(endpoint)))

    def _release_inproc(self, endpoint: str) -> None:
        if self.context_state.bound.get(endpoint) is self:
            del self.context_state.bound[endpoint]

    def _prepare(self, endpoint: str) -> None:
        self.check()
        is_inproc = endpoint.startswith(_INPROC)  # libzmq ignores security options there.
        security = Null() if is_inproc else self.credentials.security(self.socket)
        self.socket.use_security(security)
        self.socket.accept_filter = None if is_inproc else self.filters.accepts
        if security.authenticator is not None:
            self.socket.peer_info = True

    # -- closing ------------------------------------------------------------------------------------------

    @staticmethod
    def foreign() -> Exception:
        """Return the error raised by calls in a forked process."""
        return ZMQError(
            errno.ENOTSOCK, "this socket belongs to the parent of this forked process; create a new one"
        )

    def interrupt_for_termination(self) -> None:
        """Interrupt all blocked calls, because the context is terminating."""
        if not self.is_closed:
            self.interrupt(ContextTerminated)

    def close_core(self, linger: int | None) -> None:
        """Close the socket; the helper thread sends its queued messages."""
        if self.is_closed:
            return
        self.is_closed = True
        if self.interruption is None:
            # Wake other threads that are blocked on the socket.
            self.interruption = partial(ZMQError, errno.ENOTSOCK)
        self.received.clear()
        for endpoint in [*self.context_state.bound]:
            self._release_inproc(endpoint)
        self.all.pop(self.number, None)
        self.close(linger, lambda: self.context_state.remove(self))


def _properties(peer: PeerProperties | None, has_authenticator: bool) -> dict[str, str]:
    """Return the peer's properties that libzmq provides. It has none for `inproc://` and multicast."""
    if peer is None or not peer.address or peer.everybody:
        return {}
    properties = {name: value.decode("latin-1") for name, value in peer.metadata.items()}
    properties["Socket-Type"] = peer.socket_type
    properties["Identity"] = peer.identity.decode("latin-1")
    properties.pop("User-Id", None)  # The peer may have sent one itself.
    if has_authenticator:
        properties["User-Id"] = peer.user_id
    return properties


def _seconds(milliseconds: int) -> float | None:
    return None if milliseconds < 0 else milliseconds / 1000


def _flush_at_exit() -> None:
    """At program exit, flush everything that may linger, since the program may not have closed its sockets."""
    sockets = [
        socket for context_state in [*ContextState.all.values()] for socket in [*context_state.sockets]
    ]
    cores = [
        sock
        for sock in sockets
        if isinstance(sock, Core) and sock.socket.linger and not sock.loop.is_inherited
    ]
    lowest = sys.maxsize
    until = 0.0
    while unsent := sum(core.unsent for core in cores):
        if unsent < lowest:
            lowest = unsent
            until = monotonic() + _EXIT_TIMEOUT
        elif monotonic() > until:
            return
        sleep(_TRACKER_POLL_INTERVAL)


atexit.register(_flush_at_exit)
