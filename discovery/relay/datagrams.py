"""Forwards announcements between members over their gossip connections to a hub (`docs/internals/wire/relay.md`).

Members that cannot connect directly meet and ping each other this way, so they need a relayed connection only when
they have messages to exchange. The datagrams are sealed end to end. Nothing here does I/O.
"""

from collections.abc import Callable
from uuid import UUID

from msgspec import Struct

from covey.util.bounded import MAX_NODES, BoundedTable
from covey.util.rate_limits import TokenBucket

from .framing import member_digest
from .wire import NOBODY, Forward, encode

_OPT_IN = Forward(NOBODY, 0, b"")
"""Tells a hub that the member accepts datagrams."""
_RELEASE = Forward(NOBODY, 1, b"")
"""Tells a hub that none of the member's peers is reached through a hub any more."""
_FORWARD_LIMIT = (2000.0, 20_000.0)
"""Rate per second and burst of one member's datagrams. A newcomer sends a few to every other member."""
_MAX_MEMBERS = 2 * MAX_NODES
"""The latest recipients, which are remembered in case a hub returns their datagrams."""
_MAX_ATTEMPTS = 8
"""Maximum number of hubs that are tried for one datagram. A datagram to a dead node is returned by each of them, so
this bounds its cost."""
_COPY = 255
"""The attempt of a copy, which is not retried if it is returned, and makes no hub monitor its ends."""
_GOODBYE = 128
"""Added to the attempt of a goodbye, which a hub could not tell from other sealed datagrams."""


class SwitchListener:
    """Receives the events of a hub that this node runs."""

    def forwarded_for(self, member: UUID) -> None:
        """Handle a datagram that the hub has forwarded from or to a member."""

    def released(self, member: UUID) -> None:
        """Handle a member that reaches all of its peers directly again."""

    def hung_up(self, member: UUID) -> None:
        """Handle the end of a member's last connection to the hub."""


class DatagramListener:
    """The node's side of forwarding. This base class opts out."""

    monitor = SwitchListener()
    """Receives the events of the hubs that the node runs."""

    @property
    def accepts_datagrams(self) -> bool:
        """Whether to opt in."""
        return False

    @property
    def mesh_name(self) -> bytes:
        """The name of the node's mesh if that is open; otherwise empty."""
        return b""

    def received(self, hub: UUID, datagram: bytes) -> None:
        """Handle a datagram that a hub has forwarded."""

    def undeliverable(self, member: UUID) -> None:
        """Handle a datagram for a member that no hub forwards to."""

    def is_responsive(self, member: UUID) -> bool:
        """Whether a member or hub reads its gossip connection, as far as this node knows."""
        return True

    def reconnected(self, hub: UUID) -> None:
        """Handle a hub that has started to forward to this node. Earlier datagrams may have been lost."""

    def disconnected(self, hub: UUID) -> None:
        """Handle the end of the last connection to a hub."""

    def confirmed(self, hub: UUID) -> None:
        """Handle a hub that has handled all messages that were sent before `DatagramClient.opt_in`."""


class _Connection(Struct, eq=False):
    routing_id: bytes
    member: UUID
    is_member: Callable[[], bool]
    limit: TokenBucket


class DatagramSwitch:
    """The hub's side. A connection is identified by its `place`, which is `host:port`.

    Args:
        own: the hub's own node, which can be a recipient, too.
        send: sends a frame to a gossip client, and drops it if that fails.
        node: has the listeners of the hub's own node.
    """

    def __init__(self, own: UUID, send: Callable[[bytes, bytes], object], node: DatagramClient) -> None:
        self._own = own
        self._own_digest = member_digest(own)
        self._send = send
        self._listener = node.listener
        self._monitor = node.listener.monitor
        self._connections: dict[str, _Connection] = {}
        self._recipients: dict[bytes, list[_Connection]] = {}
        """The connections that have opted in, by the digest of their member; the newest is last."""

    def register(self, member: UUID, routing_id: bytes, place: str, is_member: Callable[[], bool]) -> None:
        """Record which member has authenticated on a connection; `is_member` returns False once it is revoked."""
        self._remove(place)
        self._connections[place] = _Connection(routing_id, member, is_member, TokenBucket(*_FORWARD_LIMIT))

    def unregister(self, place: str) -> None:
        """Handle the end of a connection."""
        if (member := self._remove(place)) is not None:
            self._monitor.hung_up(member)

    def _remove(self, place: str) -> UUID | None:
        """Remove a connection; return its member if that is no longer a recipient."""
        if (connection := self._connections.pop(place, None)) is None:
            return None
        digest = member_digest(connection.member)
        connections = self._recipients.get(digest, [])
        if connections == [connection]:
            del self._recipients[digest]
            return connection.member
        if connection in connections:
            connections.remove(connection)
        return None

    def serves(self, member: UUID) -> bool:
        """Whether a member accepts datagrams from this hub."""
        return member_digest(member) in self._recipients

    def send(self, member: UUID, datagram: bytes) -> bool:
        """Send a datagram of the hub's own node, even to a stopped member; return False if it is not a recipient."""
        digest = member_digest(member)
        if connections := self._recipients.get(digest):
            self._send(connections[-1].routing_id, encode(Forward(digest, 0, datagram)))
        return bool(connections)

    def handle_forward(self, place: str, message: Forward, now: float) -> None:
        """Forward a client's datagram, or return it if the recipient is unknown."""
        sender = self._connections.get(place)
        if sender is None or message.is_returned:
            return
        if not sender.limit.take(now) or not sender.is_member():
            return
        if message == _RELEASE:
            self._monitor.released(sender.member)
            return
        if message == _OPT_IN:
            connections = self._recipients.setdefault(member_digest(sender.member), [])
            if sender not in connections:
                connections.append(sender)
        if message.recipient == self._own_digest:
            self._listener.received(self._own, message.datagram)
        elif connections := self._recipients.get(message.recipient, []):
            recipient = connections[-1]
            # Datagrams would fill the socket buffer of a stopped process, and then the connection would time out.
            # A goodbye is the exception, because it is never repeated.
            is_goodbye = _GOODBYE <= message.attempt < _COPY
            if is_goodbye or self._listener.is_responsive(recipient.member):
                self._send(recipient.routing_id, encode(message))
            if message.attempt != _COPY:
                self._monitor.forwarded_for(sender.member)
                self._monitor.forwarded_for(recipient.member)
        elif message.attempt != _COPY:
            returned = Forward(message.recipient, message.attempt, message.datagram, is_returned=True)
            self._send(sender.routing_id, encode(returned))


class DatagramClient:
    """The member's side. It tries its hubs in the same order as all other members, so that one hub monitors them.

    Attributes:
        hubs: a function that sends a frame, for each gossip connection to a hub that forwards.
        switches: the hubs that this node runs.
    """

    def __init__(self, listener: DatagramListener | None = None) -> None:
        self.listener = listener or DatagramListener()
        self.hubs: dict[Callable[[bytes], None], UUID] = {}
        self.switches: list[DatagramSwitch] = []
        self._recipients: BoundedTable[bytes, tuple[UUID, UUID | None]] = BoundedTable(_MAX_MEMBERS)
        """The member and its preferred hub for each digest, for datagrams that are returned."""

    def opt_in(self, send: Callable[[bytes], None]) -> None:
        """Ask a hub to forward datagrams to this node. It may be repeated, and the hub confirms it each time."""
        if self.listener.accepts_datagrams:
            send(encode(_OPT_IN))

    def add_hub(self, hub: UUID, send: Callable[[bytes], None]) -> None:
        """Use a hub that has confirmed this node's registration."""
        if self.listener.accepts_datagrams and send not in self.hubs:
            self.hubs[send] = hub
            self.listener.reconnected(hub)

    def remove_hub(self, send: Callable[[bytes], None]) -> None:
        """Stop using a connection that has ended."""
        if (hub := self.hubs.pop(send, None)) is not None and not self.is_hub(hub):
            self.listener.disconnected(hub)

    def release(self) -> None:
        """Tell the hubs that they no longer have to monitor this node."""
        for send in self.hubs:
            send(encode(_RELEASE))

    def is_hub(self, member: UUID) -> bool:
        """Whether a member is one of this node's hubs."""
        return member in self.hubs.values()

    def is_client(self, member: UUID) -> bool:
        """Whether a member accepts datagrams from a hub that this node runs."""
        return any(switch.serves(member) for switch in self.switches)

    def send_to_client(self, member: UUID, datagram: bytes) -> bool:
        """Send a datagram through a hub that this node runs; return False if the member is not its client."""
        return any(switch.send(member, datagram) for switch in self.switches)

    def send(
        self, member: UUID, datagram: bytes, preferred: UUID | None = None, *, is_goodbye: bool = False
    ) -> None:
        """Send a datagram through the first hub that knows its recipient."""
        # A client that was last heard through another hub may have lost its connection to this node.
        is_elsewhere = preferred and self.is_hub(preferred) and self.listener.is_responsive(preferred)
        if is_elsewhere or not self.send_to_client(member, datagram):
            digest = member_digest(member)
            self._recipients[digest] = member, preferred
            self._try_hub(Forward(digest, _GOODBYE if is_goodbye else 0, datagram))

    def send_copies(self, member: UUID, datagram: bytes, but: UUID | None) -> None:
        """Send a datagram through all hubs but one at once. Its recipient discards all copies after the first."""
        if but is None or self.is_hub(but):
            self.send_to_client(member, datagram)
        senders = {hub: send for send, hub in self.hubs.items() if hub != but}
        for hub in sorted(senders)[:_MAX_ATTEMPTS]:
            senders[hub](encode(Forward(member_digest(member), _COPY, datagram)))

    def handle_forward(self, hub: UUID, message: Forward) -> None:
        """Handle a datagram from a hub: one for this node, or one of its own that is returned."""
        if not message.is_returned:
            if message.datagram:  # An empty one is a probe, which the kernel has answered.
                self.listener.received(hub, message.datagram)
        elif message.recipient == NOBODY:
            self.listener.confirmed(hub)
        elif message.recipient in self._recipients and message.attempt != _COPY:
            self._try_hub(Forward(message.recipient, message.attempt + 1, message.datagram))

    def _try_hub(self, message: Forward) -> None:
        member, preferred = self._recipients[message.recipient]
        senders = {hub: send for send, hub in self.hubs.items()}
        is_responsive = self.listener.is_responsive
        order = sorted(senders, key=lambda hub: (not is_responsive(hub), hub != preferred, hub))
        if (attempt := message.attempt % _GOODBYE) < min(len(order), _MAX_ATTEMPTS):
            senders[order[attempt]](encode(message))
        elif not self.send_to_client(member, message.datagram):
            self.listener.undeliverable(member)
