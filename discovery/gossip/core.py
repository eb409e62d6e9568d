"""The sans-I/O gossip engine: a hub for its clients, and a client of its hubs.

Every node is both, as with zgossip. A new tuple is reported, and forwarded to all clients and hubs except the sender.

In zgossip, tuples never expire. Ours can: the owner republishes them periodically with the full TTL, and hubs
forward them with the remaining TTL. That only decreases in transit, and a hub forwards a known tuple only if
its TTL was extended, so tuples cannot circulate forever in a ring of hubs.
"""

from __future__ import annotations

import enum
from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from math import ceil, inf

from covey.bounded import BoundedTable
from covey.errors import ProtocolError
from covey.values import Value

from .wire import ControlMessage, Message, Publish, decode, encode

MAX_BYTES = 8 << 20
"""Maximum total bytes of keys and values. Any program can publish, and every client receives everything."""

_FRAME_CACHE_TIME = 2.5
"""Seconds for which the encoded frame of an expiring tuple is reused."""
_MIN_GAIN = 1 / 6
"""A repeated tuple is forwarded only if it extends the TTL by at least this fraction."""


class TupleChange(enum.Enum):
    """How a received tuple differs from the stored one."""

    NEW = "new"
    """A new key or another value: report and forward it."""
    REFRESHED = "refreshed"
    """The same value with a later expiry: forward it."""
    KNOWN = "known"
    """No change: ignore it."""


@dataclass(slots=True)
class _Tuple:
    value: str
    expires: float
    frame: bytes = b""
    """Encoded once for all clients that get it within a short time."""
    framed_for: float = -1.0
    """The time for which the remaining time in the frame is exact."""


class TupleStore:
    """Stores at most `limit` tuples and 8 MiB, evicting the least recently accepted first."""

    __slots__ = ("_bytes", "_entries", "_limit", "displaced")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._entries: OrderedDict[str, _Tuple] = OrderedDict()
        self._bytes = 0
        self.displaced = 0
        """The number of tuples that were dropped because the store was full."""

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, key: str) -> bool:
        return key in self._entries

    def accept(self, heard: Publish, now: float) -> TupleChange:
        """Handle a received tuple; return how it differs from the stored one."""
        ttl = heard.ttl / 1000
        expires = now + ttl if ttl else inf
        entry = self._entries.get(heard.key)
        if entry is not None and entry.value == heard.value:
            if expires - entry.expires <= ttl * _MIN_GAIN or entry.expires == inf:
                return TupleChange.KNOWN
            entry.expires, entry.framed_for = expires, -1.0
            self._entries.move_to_end(heard.key)
            return TupleChange.REFRESHED
        if entry is not None and expires < entry.expires < inf:
            # Outdated: the owner always publishes a new value with the full time to live.
            return TupleChange.KNOWN
        if entry is not None:
            self._forget(heard.key)
        self._entries[heard.key] = _Tuple(heard.value, expires)
        self._bytes += len(heard.key) + len(heard.value)
        while len(self._entries) > self._limit or self._bytes > MAX_BYTES:
            self._forget(next(iter(self._entries)))
            self.displaced += 1
        return TupleChange.NEW

    def _forget(self, key: str) -> None:
        self._bytes -= len(key) + len(self._entries.pop(key).value)

    def forget_expired(self, now: float) -> None:
        """Drop expired tuples."""
        for key in [key for key, entry in self._entries.items() if entry.expires <= now]:
            self._forget(key)

    def frames(self, now: float) -> Iterator[bytes]:
        """Yield a frame for each tuple, with its remaining time to live or slightly less."""
        soon = ceil(now / _FRAME_CACHE_TIME) * _FRAME_CACHE_TIME
        for key, entry in self._entries.items():
            is_permanent = entry.expires == inf
            moment = 0.0 if is_permanent else soon
            if entry.framed_for != moment:
                entry.framed_for = moment
                left = 0 if is_permanent else int((entry.expires - moment) * 1000)
                entry.frame = encode(Publish(key, entry.value, left)) if left > 0 or is_permanent else b""
            if entry.frame:
                yield entry.frame


_SWEEP = 5.0
"""Seconds between checks for expired tuples."""
_RESYNC_INTERVAL = 10.0
"""Seconds after which a client that repeats HELLO gets all tuples again."""
_REFRESH = 1 / 3
"""Fraction of the TTL after which our own tuples are republished."""
_FIRST_PING = 1.0
_MIN_PING = 0.4
_MAX_PING = 10.0
_PING_BACKOFF = 1.5
_SAFE = 0.6
_HELLO_PAUSE = 0.3


class Remote:
    """Schedules PINGs to a hub. Hubs drop silent clients (czmq after a second) without announcing their timeout.

    Each PONG therefore lengthens the interval, until an INVALID shows that it was too long. Times are in
    seconds.
    """

    __slots__ = ("_ceiling", "_hello_at", "interval", "is_connected", "ping_at")

    def __init__(self) -> None:
        self.is_connected = False
        self.interval = _FIRST_PING
        self._ceiling = _MAX_PING
        self.ping_at = inf
        self._hello_at = -inf

    def connected(self, now: float) -> None:
        """Note that the hub is connected."""
        self.is_connected = True
        self._hello_at = now
        self.ping_at = now + self.interval

    def disconnected(self) -> None:
        """Note that the hub is not connected."""
        self.is_connected = False
        self.ping_at = inf

    def pong(self) -> None:
        """Record that the hub still knew us after this interval."""
        self.interval = min(self.interval * _PING_BACKOFF, self._ceiling)

    def invalid(self, now: float) -> bool:
        """Note that the hub had forgotten us; return whether to send HELLO now."""
        if now - self._hello_at < _HELLO_PAUSE:
            return False
        self._ceiling = max(_MIN_PING, self.interval * _SAFE)
        self.interval = min(self.interval, self._ceiling)
        self.connected(now)
        return True

    def is_ping_due(self, now: float) -> bool:
        """Return whether to send a PING now; if so, it counts as sent."""
        if now < self.ping_at:
            return False
        self.ping_at = now + self.interval
        return True


class Outgoing(Value):
    """A frame to send."""

    to: bytes | int
    """Routing id of a client, or number of a hub."""
    frame: bytes


class GossipCore:
    """One node of a gossip network.

    Args:
        clients: the maximum number of clients; the one with the oldest HELLO is evicted first.

    Attributes:
        store: the known tuples.
        clients: the current clients, by routing ID.
        malformed: the number of frames that could not be decoded.
    """

    def __init__(self, *, tuples: int = 20_000, clients: int = 4096) -> None:
        self.store = TupleStore(tuples)
        self.clients: BoundedTable[bytes, None] = BoundedTable(clients)
        self._informed: BoundedTable[bytes, float] = BoundedTable(clients)
        """When each current or former client last received all tuples."""
        self._remotes: dict[int, Remote] = {}
        self._own: dict[str, tuple[Publish, float]] = {}
        self._outgoing: list[Outgoing] = []
        self._news: deque[tuple[str, str]] = deque()
        self._refreshed: deque[str] = deque(maxlen=tuples)
        self._sweep_at = inf
        self.malformed = 0

    def publish(self, key: str, value: str, now: float, ttl: float = 0.0) -> None:
        """Publish a tuple of our own, and repeat it before it expires.

        Args:
            key: at most 255 bytes.
            value: at most 4096 bytes.
            ttl: in seconds; 0 means forever, as in zgossip.

        Raises:
            ValueError: key or value is too long.
        """
        message = Publish(key, value, int(ttl * 1000))
        encode(message)
        self._own[key] = (message, now + ttl * _REFRESH if ttl else inf)
        self._sweep_at = min(self._sweep_at, now + _SWEEP)
        if self.store.accept(message, now) is not TupleChange.KNOWN:
            self._forward(message, origin=None)

    def withdraw(self, key: str) -> None:
        """Stop repeating a tuple of ours, so that it expires everywhere."""
        self._own.pop(key, None)

    def client_message(self, client: bytes, frame: bytes, now: float) -> None:
        """Handle a frame from a client."""
        message = self._decode(frame)
        if message is ControlMessage.HELLO:
            self._welcome(client, now)
        elif message is ControlMessage.PING and client in self.clients:
            self._outgoing.append(Outgoing(client, encode(ControlMessage.PONG)))
        elif isinstance(message, Publish) and client in self.clients:
            self._accept(message, client, now)
        else:
            self.clients.pop(client, None)
            self._outgoing.append(Outgoing(client, encode(ControlMessage.INVALID)))

    def client_gone(self, client: bytes) -> None:
        """Note that a client has disconnected."""
        self.clients.pop(client, None)

    def remote_connected(self, number: int, now: float) -> None:
        """Note that a hub has connected (again), and send it HELLO and all tuples."""
        remote = self._remotes.setdefault(number, Remote())
        remote.connected(now)
        self._introduce(number, now)

    def remote_disconnected(self, number: int) -> None:
        """Note that a hub has disconnected."""
        if number in self._remotes:
            self._remotes[number].disconnected()

    def remote_removed(self, number: int) -> None:
        """Forget a hub."""
        self._remotes.pop(number, None)

    def remote_message(self, number: int, frame: bytes, now: float) -> None:
        """Handle a frame from a hub."""
        remote = self._remotes.setdefault(number, Remote())
        message = self._decode(frame)
        if isinstance(message, Publish):
            self._accept(message, number, now)
        elif message is ControlMessage.PONG:
            remote.pong()
        elif message is ControlMessage.INVALID and remote.invalid(now):
            self._introduce(number, now)

    def handle_timeout(self, now: float) -> None:
        """Send PINGs, repeat our tuples and drop expired ones, as due."""
        for number, remote in self._remotes.items():
            if remote.is_ping_due(now):
                # czmq answers every PING, but refuses a tuple from a client that it has forgotten.
                self._enqueue(number, islice(self.store.frames(now), 1))
                self._outgoing.append(Outgoing(number, encode(ControlMessage.PING)))
        if now >= self._sweep_at:
            self._sweep_at = now + _SWEEP
            self._refresh(now)
            self.store.forget_expired(now)

    def next_timeout(self) -> float:
        """Return when to call `handle_timeout`; infinite for never."""
        return min([self._sweep_at, *(remote.ping_at for remote in self._remotes.values())])

    def frames_to_send(self) -> list[Outgoing]:
        """Return the queued frames, and clear the queue."""
        outgoing, self._outgoing = self._outgoing, []
        return outgoing

    def next_news(self) -> tuple[str, str] | None:
        """Return key and value of the next new tuple from another node."""
        return self._news.popleft() if self._news else None

    def next_refreshed(self) -> str | None:
        """Return the key of the next known tuple that its owner has published again."""
        return self._refreshed.popleft() if self._refreshed else None

    def _decode(self, frame: bytes) -> Message | None:
        try:
            return decode(frame)
        except ProtocolError:
            self.malformed += 1
            return None

    def _welcome(self, client: bytes, now: float) -> None:
        """Send all tuples to a client, unless it got them a moment ago."""
        self.clients[client] = None
        if now - self._informed.get(client, -_RESYNC_INTERVAL) < _RESYNC_INTERVAL:
            return
        self._informed[client] = now
        self._enqueue(client, self.store.frames(now))

    def _introduce(self, number: int, now: float) -> None:
        """Send HELLO and all tuples to a hub."""
        self._outgoing.append(Outgoing(number, encode(ControlMessage.HELLO)))
        self._enqueue(number, self.store.frames(now))

    def _enqueue(self, to: bytes | int, frames: Iterable[bytes]) -> None:
        self._outgoing.extend(Outgoing(to, frame) for frame in frames)

    def _accept(self, message: Publish, origin: bytes | int, now: float) -> None:
        """Handle a tuple from a client or hub."""
        if message.key in self._own:
            return
        if message.ttl:
            self._sweep_at = min(self._sweep_at, now + _SWEEP)
        news = self.store.accept(message, now)
        if news is TupleChange.NEW:
            self._news.append((message.key, message.value))
        elif news is TupleChange.REFRESHED:
            self._refreshed.append(message.key)
        if news is not TupleChange.KNOWN:
            self._forward(message, origin)

    def _forward(self, message: Publish, origin: bytes | int | None) -> None:
        frame = encode(message)
        recipients: list[bytes | int] = list(self.clients)
        recipients.extend(number for number, remote in self._remotes.items() if remote.is_connected)
        self._outgoing.extend(Outgoing(to, frame) for to in recipients if to != origin)

    def _refresh(self, now: float) -> None:
        """Publish our own tuples again when due."""
        for key, (message, due) in list(self._own.items()):
            if now >= due:
                self.publish(key, message.value, now, message.ttl / 1000)
