"""RADIO and DISH: messages to named groups, received by every DISH that joined the group (RFC 48).

On a connection, a message is two frames, group and body, and a DISH sends JOIN and LEAVE commands. Over multicast, a
message is one datagram, or two frames in a PGM stream, and every DISH does its own filtering.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import Any, Unpack

from covey.errors import MessageTooLarge, OptionError, ProtocolError, SocketClosed, StateError, WouldBlock
from covey.options import Option
from covey.transports.link import Message
from covey.util.marks import fast_path, role

from .addressing import Broadcaster
from .option_types import Arguments
from .pipe import Pipe
from .receiving import Receiver
from .sending import EAGER_COLLECTIONS, Payload, as_payload
from .waiting import WaitQueue

MAX_GROUP = 255


def group_bytes(group: str | bytes) -> bytes:
    """Return a group's name in its wire encoding.

    Raises:
        OptionError: it is longer than 255 bytes, or is neither str nor bytes.
    """
    if not isinstance(group, (str, bytes)):
        raise OptionError("group", f"must be a str or bytes; got {type(group).__name__}")
    encoded = group.encode(errors="surrogateescape") if isinstance(group, str) else group
    if len(encoded) > MAX_GROUP:
        raise OptionError("group", f"must have at most {MAX_GROUP} bytes; got {len(encoded)}")
    return encoded


def group_as_text(encoded: bytes) -> str:
    """Return a group's name as text; `group_bytes` restores the bytes even if they are not UTF-8."""
    return encoded.decode(errors="surrogateescape")


class GroupTable[P]:
    """The members of each group, and the peers that are in all groups."""

    def __init__(self) -> None:
        self._peers: dict[bytes, dict[P, None]] = {}
        self._groups: dict[P, set[bytes]] = {}
        self._in_all_groups: dict[P, None] = {}
        self._cache: dict[bytes, tuple[P, ...]] = {}

    def join(self, group: bytes, peer: P) -> None:
        """Add a peer to a group; no effect if it is already a member."""
        self._cache.clear()
        self._peers.setdefault(group, {})[peer] = None
        self._groups.setdefault(peer, set()).add(group)

    def leave(self, group: bytes, peer: P) -> None:
        """Remove a peer from a group, if it is a member."""
        groups = self._groups.get(peer, set())
        if group not in groups:
            return
        self._cache.clear()
        groups.discard(group)
        peers = self._peers[group]
        del peers[peer]
        if not peers:
            del self._peers[group]

    def join_all(self, peer: P) -> None:
        """Add a peer to every group."""
        self._cache.clear()
        self._in_all_groups[peer] = None

    def forget(self, peer: P) -> None:
        """Remove a peer from every group."""
        for group in list(self._groups.get(peer, ())):
            self.leave(group, peer)
        self._groups.pop(peer, None)
        if peer in self._in_all_groups:
            del self._in_all_groups[peer]
            self._cache.clear()

    def groups_of(self, peer: P) -> int:
        """Return how many groups a peer has joined."""
        return len(self._groups.get(peer, ()))

    def members(self, group: bytes) -> Collection[P]:
        """Return the peers that receive the group's messages."""
        found = self._cache.get(group)
        if found is None:
            found = tuple({**self._in_all_groups, **self._peers.get(group, {})})
            if group in self._peers:
                # This keeps the cache no larger than the number of joined groups.
                self._cache[group] = found
        return found


_MAX_GROUPS_PER_PEER = 100_000


class Radio(Broadcaster):
    """Sends messages to the DISH peers that joined their group.

    ::

        async with covey.Radio() as radio:
            await radio.connect("udp://239.192.1.1:5556")
            await radio.send(b"sunny", group="weather")
    """

    socket_type = "RADIO"
    peer_types = frozenset(("DISH",))
    takes_subscriptions = True
    by_group = True

    xpub_nodrop = Option(
        False, "Wait for a receiver whose queue is full instead of dropping its messages.", number=69
    )

    def __init__(self, **options: Unpack[Arguments]) -> None:
        super().__init__(**options)
        self._table: GroupTable[Pipe] = GroupTable()
        self._joined = WaitQueue()
        self._max_size = 0

    @fast_path("send_to_group")
    async def send(self, data: Payload, group: str | bytes = "") -> None:
        """Send a message to every DISH in `group`.

        If a DISH's queue is full, its copy is dropped and reported (`Dropped`). With `xpub_nodrop`, and always
        for members of a TIPC communication group, the call waits instead.

        Cancel: the message was not sent.

        Raises:
            OptionError: the group's name is too long.
            MessageTooLarge: the message does not fit in a datagram (udp://, tipc://).
            SocketClosed: the socket was closed.
        """
        message = self._as_message(data, group)
        if next(self._yield_points) or self._flusher.must_yield:
            await self._yield_and_queue(partial(self._distribute, message))
            return
        while not self._distribute(message):
            await self._wait(self._writers)

    @fast_path("send_to_group")
    def send_nowait(self, data: Payload, group: str | bytes = "") -> None:
        """Send a message to every DISH in `group` without waiting.

        Raises:
            WouldBlock: `send` would wait for a full queue; nothing was sent.
            OptionError, MessageTooLarge, SocketClosed: see `send`.
        """
        message = self._as_message(data, group)
        if self._flusher.yielding is not None:
            self._flusher.queue_yielding()
        if not self._distribute(message):
            raise WouldBlock("a receiver's queue is full")

    @role("sends")
    async def send_many(self, messages: Iterable[Payload], group: str | bytes = "") -> int:
        """Send many messages to one group and return how many were sent.

        Cancel: the messages up to some point were sent, in order.
        """
        if type(messages) in EAGER_COLLECTIONS:
            return await self._send_collection(
                messages, lambda data: self._distribute(self._as_message(data, group))
            )
        count = 0
        for data in messages:
            await self.send(data, group)
            count += 1
        return count

    async def wait_joined(self, group: str | bytes = "", count: int = 1) -> None:
        """Wait until `count` connected peers are in `group`. Use `asyncio.timeout` to limit the wait.

        A multicast address always counts as one peer, as its listeners are unknown.
        """
        wanted = group_bytes(group)
        while sum(pipe.link is not None for pipe in self._table.members(wanted)) < count:
            await self._wait(self._joined)

    def _as_message(self, data: Payload, group: str | bytes) -> list[bytes]:
        name = group_bytes(group)
        body = as_payload(data)
        if self._max_size and len(name) + len(body) > self._max_size:
            raise MessageTooLarge(len(name) + len(body), self._max_size)
        return [name, body]

    def _distribute(self, message: list[bytes]) -> bool:
        """Send to the group; return False, with nothing sent, if a full queue requires waiting."""
        self._check_open()
        pipes = self._table.members(message[0])
        if any(pipe.full and self._waits_for(pipe) for pipe in pipes):
            return False
        for pipe in pipes:
            self.offer(pipe, message)
        self._flusher.queued(len(pipes))
        return True

    def write_one(self, frames: Sequence[bytes]) -> None:
        """Send `[group, body]` without waiting."""
        group, body = frames
        self.send_nowait(body, group)

    def _matcher(self) -> Callable[[bytes], Collection[Pipe]]:
        return self._table.members

    def _waits_for(self, pipe: Pipe) -> bool:
        if self.xpub_nodrop:
            return True
        return pipe.properties is not None and pipe.properties.waits

    # -- members of groups --------------------------------------------------------------------------------

    def pipe_opened(self, pipe: Pipe) -> None:
        """Add a multicast address to every group, and limit the message size to what it can carry."""
        super().pipe_opened(pipe)
        if pipe.properties is not None and pipe.properties.everybody:
            self._table.join_all(pipe)
            self._update_max_size()
            self._joined.wake_all()

    def pipe_received(self, pipe: Pipe, messages: list[Message]) -> list[Any]:
        """Apply JOIN and LEAVE, and drop other messages: a RADIO does not receive."""
        for message in messages:
            if type(message) is not bytes:
                continue
            if message[:1] == b"\x01":
                self._join(pipe, message[1:])
            elif message[:1] == b"\x00":
                self._table.leave(message[1:], pipe)
        self._joined.wake_all()
        return []

    def _join(self, pipe: Pipe, group: bytes) -> None:
        if len(group) > MAX_GROUP:
            raise ProtocolError(f"a group name of {len(group)} bytes exceeds the limit of {MAX_GROUP}")
        if self._table.groups_of(pipe) >= _MAX_GROUPS_PER_PEER:
            raise ProtocolError(f"one peer joined more than {_MAX_GROUPS_PER_PEER} groups")
        self._table.join(group, pipe)

    def pipe_detached(self, pipe: Pipe) -> None:
        """Remove a peer from its groups."""
        super().pipe_detached(pipe)
        self._table.forget(pipe)
        self._update_max_size()

    def _update_max_size(self) -> None:
        limits = [pipe.properties.largest for pipe in self._pipes if pipe.properties is not None]
        self._max_size = min(filter(None, limits), default=0)

    def pipe_writable(self, pipe: Pipe) -> None:
        """Report the number of missed messages to the receiver."""
        self.tell_missed(pipe)
        super().pipe_writable(pipe)

    def socket_closed(self, error: SocketClosed) -> None:
        """Raise `error` in all waiting calls."""
        super().socket_closed(error)
        self._joined.fail(error)


class Dish(Receiver[bytes]):
    """Receives messages sent to the groups that it has joined; names must match exactly.

    ::

        async with covey.Dish() as dish:
            dish.join("weather")
            await dish.bind("udp://239.192.1.1:5556")
            print(await dish.recv())
    """

    socket_type = "DISH"
    peer_types = frozenset(("RADIO",))
    by_group = True

    def __init__(self, **options: Unpack[Arguments]) -> None:
        if "linger" not in options:
            options["linger"] = 0  # Closing need not wait until JOIN and LEAVE are sent.
        super().__init__(**options)
        self._groups: dict[bytes, None] = {}

    @property
    def groups(self) -> tuple[str, ...]:
        """The joined groups, in the order in which they were joined."""
        return tuple(map(group_as_text, self._groups))

    def join(self, group: str | bytes) -> None:
        """Start receiving messages sent to `group`.

        Raises:
            OptionError: the name has more than 255 bytes.
            StateError: the group is already joined.
        """
        name = group_bytes(group)
        self._check_open()
        if name in self._groups:
            raise StateError(f"group {group_as_text(name)!r} is already joined")
        self._groups[name] = None
        self._send_membership(name, join=True)

    def leave(self, group: str | bytes) -> None:
        """Stop receiving messages sent to `group`, including those that have already arrived.

        Raises:
            StateError: the group is not joined.
        """
        name = group_bytes(group)
        self._check_open()
        if name not in self._groups:
            raise StateError(f"group {group_as_text(name)!r} is not joined")
        del self._groups[name]
        self.recheck()
        self._send_membership(name, join=False)

    @role("receives")
    @fast_path("recv_with_group")
    async def recv_with_group(self) -> tuple[str, bytes]:
        """Return (group, message) of the next message.

        Cancel: no message is lost; the next call returns it.

        Raises:
            SocketClosed: the socket is closed and has no more messages.
        """
        while not self._ready:
            self._refill()
            if not self._ready:
                await self.wait_readable()
        entry = self._ready.popleft()
        group, body = getattr(entry, "entry", entry)
        return group_as_text(group), body

    def _send_membership(self, group: bytes, *, join: bool) -> None:
        for pipe in self._pipes:
            if pipe.link is not None:
                pipe.link.send_subscription(group, subscribe=join)

    def pipe_opened(self, pipe: Pipe) -> None:
        """Send the joined groups to a RADIO that has connected."""
        super().pipe_opened(pipe)
        for group in self._groups:
            if pipe.link is None:
                break
            pipe.link.send_subscription(group, subscribe=True)

    def pipe_received(self, pipe: Pipe, messages: list[Message]) -> list[Any]:
        """Keep messages for joined groups; drop and count messages without a group."""
        groups = self._groups
        valid = [message for message in messages if type(message) is list and len(message) == 2]
        if invalid := len(messages) - len(valid):
            self.count_dropped(pipe, invalid, "the message does not consist of a group and a body")
        return [message for message in valid if message[0] in groups]

    def is_wanted(self, message: Any) -> bool:
        """Return whether the message's group is still joined."""
        return message[0] in self._groups

    def wraps_entries(self) -> bool:
        """Return True: an entry is group and body, and `recv` returns only the body."""
        return True

    def _deliver(self, message: Any) -> list[bytes]:
        return [message[1]]
