"""`inproc://`: connects sockets in the same event loop without framing, copying or system calls.

The receiver gets the same object that was sent. A socket may connect before the other one binds, and reconnects when
the name is bound again. Names belong to an event loop: each loop has its own namespace. A socket that
waits for a name of another loop causes a warning.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from weakref import WeakKeyDictionary

from covey.endpoint import split_endpoint
from covey.errors import CoveyError, EndpointError, HandshakeFailed, ResourceError
from covey.util.logs import get_logger

from .link import LinkOwner, LinkSettings, Message, message_size
from .transport import StreamOptions
from .zmtp.events import PeerProperties

_log = get_logger(__name__)
_NAME_MAX = 256
_RECONNECT_DELAY = 0.1  # seconds, libzmq's RECONNECT_IVL
_WARNING_DELAY = 0.5
"""Seconds in which a socket's own loop may still bind the name; each thread may use the same one for itself."""


class _Names:
    """The bound sockets of one event loop, and those waiting for a name to be bound."""

    def __init__(self) -> None:
        self.bound: dict[str, InprocBinding] = {}
        self.waiting: dict[str, dict[InprocDialer, None]] = {}


_names: WeakKeyDictionary[asyncio.AbstractEventLoop, _Names] = WeakKeyDictionary()
_lock = threading.Lock()  # guards `_names`; each entry belongs to its loop's thread


def _names_of_this_loop() -> _Names:
    loop = asyncio.get_running_loop()
    with _lock:
        return _names.setdefault(loop, _Names())


def loop_of(endpoint: str) -> asyncio.AbstractEventLoop | None:
    """Return the event loop in which an endpoint is bound, preferring the current one; None if it is unbound."""
    if endpoint in _names_of_this_loop().bound:
        return asyncio.get_running_loop()
    with _lock:
        others = [loop for loop, names in _names.items() if endpoint in names.bound]
    return next((loop for loop in others if loop.is_running()), None)


def _stranded_dialers(endpoint: str) -> list[InprocDialer]:
    """Return the dialers that wait for an endpoint of another event loop, and are not reported yet."""
    with _lock:
        namespaces = [names for loop, names in _names.items() if not loop.is_closed()]
    if not any(endpoint in names.bound for names in namespaces):
        return []
    return [
        dialer for names in namespaces for dialer in [*names.waiting.get(endpoint, ())] if dialer.may_warn
    ]


def _watch_for_stranded(endpoint: str) -> None:
    """Warn soon of stranded dialers. The loop of the socket that comes second does so, as the other may be blocked."""
    if dialers := _stranded_dialers(endpoint):
        asyncio.get_running_loop().call_later(_WARNING_DELAY, _warn_if_stranded, endpoint, dialers)


def _warn_if_stranded(endpoint: str, suspects: list[InprocDialer]) -> None:
    dialers = [dialer for dialer in _stranded_dialers(endpoint) if dialer in suspects]
    for dialer in dialers:
        dialer.may_warn = False
    if dialers:
        _log.warning(
            "%s is bound in another event loop, and inproc:// connects only sockets of the same one; "
            "use ipc:// between event loops",
            endpoint,
        )


class InprocTransport:
    """Implements `LinkTransport` for `inproc://`."""

    def check(self, endpoint: str, *, for_bind: bool) -> str:
        """Return the endpoint unchanged. Raises EndpointError if its name is too long."""
        _, name = split_endpoint(endpoint)
        if len(name.encode()) > _NAME_MAX:
            raise EndpointError(endpoint, f"a name must have at most {_NAME_MAX} bytes")
        return endpoint

    async def bind(
        self,
        endpoint: str,
        settings: LinkSettings,
        options: StreamOptions,
        new_owner: Callable[[], LinkOwner],
    ) -> InprocBinding:
        """Bind the name, and connect all sockets that are waiting for it."""
        names = _names_of_this_loop()
        if self.check(endpoint, for_bind=True) in names.bound:
            raise ResourceError(endpoint, "another socket of this event loop is bound to that name")
        binding = InprocBinding(endpoint, settings, new_owner, names)
        names.bound[endpoint] = binding
        for dialer in list(names.waiting.pop(endpoint, ())):
            dialer.join(binding)
        _watch_for_stranded(endpoint)
        return binding

    def dialer(
        self, endpoint: str, settings: LinkSettings, options: StreamOptions, owner: LinkOwner
    ) -> InprocDialer:
        """Return a dialer that connects `owner`."""
        return InprocDialer(endpoint, settings, owner, _names_of_this_loop())


class InprocBinding:
    """A bound name. Implements `Binding`."""

    def __init__(
        self, endpoint: str, settings: LinkSettings, new_owner: Callable[[], LinkOwner], names: _Names
    ) -> None:
        self.endpoint = endpoint
        self.settings = settings
        self.new_owner = new_owner
        self._names = names

    async def close(self) -> None:
        """Release the name."""
        if self._names.bound.get(self.endpoint) is self:
            del self._names.bound[self.endpoint]


class InprocDialer:
    """Connects its owner to the socket that is bound to the name, now or later. Implements `Dialer`."""

    def __init__(self, endpoint: str, settings: LinkSettings, owner: LinkOwner, names: _Names) -> None:
        self.endpoint = endpoint
        self._settings = settings
        self._owner = owner
        self._names = names
        self._stopped = False
        self._connected_to: InprocBinding | None = None
        self._timer: asyncio.TimerHandle | None = None
        self.may_warn = True
        """Whether it has neither been connected nor caused the warning about another event loop."""

    def start(self) -> None:
        """Connect, or wait for the name to be bound."""
        if self._stopped:
            return
        binding = self._names.bound.get(self.endpoint)
        if binding is not None:
            self.join(binding)
        else:
            self._names.waiting.setdefault(self.endpoint, {})[self] = None
            _watch_for_stranded(self.endpoint)

    def join(self, binding: InprocBinding) -> None:
        """Create the two links, if the two socket types are compatible."""
        self._connected_to = binding
        self.may_warn = False
        mine = self._settings.connection
        theirs = binding.settings.connection
        local = InprocLink(self._owner, takes_subscriptions=mine.takes_subscriptions)
        if theirs.socket_type not in mine.peer_types or mine.socket_type not in theirs.peer_types:
            reason = f"a {mine.socket_type} socket cannot talk to a {theirs.socket_type} socket"
            self._owner.link_closed(local, HandshakeFailed(reason))
            return
        remote = InprocLink(binding.new_owner(), takes_subscriptions=theirs.takes_subscriptions)
        local.peer = remote
        remote.peer = local
        remote.owner.link_ready(remote, _properties(self._settings))
        if not local.closed and not remote.closed:
            local.owner.link_ready(local, _properties(binding.settings))

    def succeeded(self) -> None:
        """Do nothing: there are no delays to reset."""

    def lost(self, error: Exception) -> None:
        """Reconnect as soon as the name is bound, unless the socket types are incompatible.

        If the same socket is still bound, wait 0.1 s first.
        """
        if isinstance(error, HandshakeFailed):
            return
        loop = asyncio.get_running_loop()
        if self._names.bound.get(self.endpoint) is self._connected_to:
            self._timer = loop.call_later(_RECONNECT_DELAY, self.start)
        else:
            loop.call_soon(self.start)

    def stop(self) -> None:
        """Stop connecting."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        waiting = self._names.waiting.get(self.endpoint)
        if waiting is not None:
            _warn_if_stranded(self.endpoint, [self])  # It may give up before the delay has passed.
            waiting.pop(self, None)
            if not waiting:
                del self._names.waiting[self.endpoint]


def _properties(settings: LinkSettings) -> PeerProperties:
    metadata = settings.connection.metadata
    return PeerProperties(
        socket_type=settings.connection.socket_type,
        identity=metadata.get("Identity", b""),
        mechanism="NULL",
        user_id="",
        minor=1,
        metadata=dict(metadata),
        address="inproc",
    )


class InprocLink:
    """One end of a connected pair. Implements `Link`.

    Messages go directly into the receiver's inbox. If it is full, they stay in the sender's outbox, so that
    the two high-water marks add up.
    """

    __slots__ = ("_accepts_subscriptions", "_blocked", "_paused", "closed", "owner", "peer", "received")

    def __init__(self, owner: LinkOwner, *, takes_subscriptions: bool) -> None:
        self.owner = owner
        self.peer: InprocLink = self
        self.closed = False
        self._accepts_subscriptions = takes_subscriptions
        self._paused = False
        self._blocked = False
        self.received = 0

    @property
    def in_flight(self) -> int:
        """Always 0: messages move immediately."""
        return 0

    def transmit(self, outbox: deque[Message]) -> None:
        """Move messages into the other end's inbox until it is full."""
        peer = self.peer
        while outbox and not peer._paused and not self.closed:
            room = peer.owner.link_capacity()
            if room <= 0:
                peer.pause_reading()
                break
            count = min(room, len(outbox))
            if count == len(outbox):
                batch = list(outbox)
                outbox.clear()
            else:
                batch = [outbox.popleft() for _ in range(count)]
            if set(map(type, batch)) == {bytes}:
                peer.received += sum(map(len, batch))
            else:
                # Several subscribers may get this list, so each gets a copy that it may change.
                batch = [message if isinstance(message, bytes) else list(message) for message in batch]
                peer.received += sum(map(message_size, batch))
            peer.deliver(batch)
        self._blocked = bool(outbox)

    def deliver(self, messages: list[Message]) -> None:
        """Pass messages to the owner of this end."""
        try:
            self.owner.link_messages(self, messages)
        except CoveyError as error:  # The message violates the pattern's rules.
            self.close()
            self.owner.link_closed(self, error)

    def send_subscription(self, topic: bytes, *, subscribe: bool) -> None:
        """Send the subscription, if the other end is a publisher."""
        if self.peer._accepts_subscriptions and not self.closed:
            self.peer.deliver([(b"\x01" if subscribe else b"\x00") + topic])

    def send_missed(self, count: int) -> None:
        """Tell the other end how many messages it missed because it was too slow."""
        self.peer.owner.link_missed(count)

    def pause_reading(self) -> None:
        """Accept no more messages."""
        self._paused = True

    def resume_reading(self) -> None:
        """Accept messages again, starting with those queued at the other end."""
        if self._paused and not self.closed:
            self._paused = False
            if self.peer._blocked:
                self.peer._blocked = False
                self.peer.owner.link_drained(self.peer)

    async def finish(self) -> None:
        """Close at once, because no messages are ever in flight."""
        self.close()

    def close(self) -> None:
        """Close both ends; the other owner is notified in the next event loop iteration."""
        if self.closed:
            return
        self.closed = True
        asyncio.get_running_loop().call_soon(self.peer.peer_closed)

    def peer_closed(self) -> None:
        """Close, because the other end has closed."""
        if not self.closed:
            self.closed = True
            self.owner.link_closed(self, None)

    def reclaim_unsent(self) -> list[Message]:
        """Return nothing: no messages are in flight."""
        return []
