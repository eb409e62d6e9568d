"""The sans-I/O ZRE state machine (RFC 36): sightings, messages and times go in; actions and events come out.

How two nodes become peers over connections::

    sighting ──► Connect, Send HELLO ──────────────► peer: HELLO from an unknown node
    HELLO from the peer ◄────────────────────────── peer: Connect, Send HELLO
    Entered                                          Entered, as its connection is established

Either side may initiate, or both at once. A node does not enter until we can connect to it. Meanwhile its
messages wait in `PeerRecord.early`, until the connection succeeds or times out.

A second HELLO means that the peer restarted: it exits, and re-enters with a new record. A peer also exits on
a sequence gap (RFC 36); its next sighting brings it back. A peer that announces itself is connected lazily,
when there is something to send (`connect`) or when it sends HELLO, and keeps its record.

Forgery protection: a sighting can add a node or keep one from expiring, but never changes the endpoint of a
live connection. An unauthenticated goodbye counts only if the peer then fails to respond. In a protected
mesh, every sighting carries a key that its backend has authenticated, every routing ID is checked against its
connection's key before any message arrives here (`may_claim`), and a HELLO with a different key is ignored.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import lru_cache
from math import inf
from types import MappingProxyType
from uuid import UUID

from msgspec.structs import replace

from covey.discovery.sighting import Sighting
from covey.errors import ProtocolError
from covey.rate_limits import RateLimits
from covey.security.z85 import encode_z85
from covey.unexpected import note

from ..events import Event, Joined, Left, Shout, Whisper
from ..headers import HEADER_KEY, HEADER_MESH
from ..peer import Peer, Timings
from ..peers.actions import Action, Evidence, Introduce, SendIndirectProbe, SendPing
from ..peers.connection_checks import ConnectionChecks
from ..peers.record import LinkState, OwnGroups, PeerRecord, PeerState
from ..peers.session import FIRST_SEQUENCE, PeerSession
from ..peers.table import PeerTable
from .identity import (
    EXPIRING_BACKENDS,
    IDENTITY_LENGTH,
    IDENTITY_PREFIX,
    MAX_CANDIDATES,
    MAX_PEERS,
    MAX_REMEMBERED,
    TIPC,
    Claims,
    OwnNode,
    Quarantine,
    is_link_local,
)
from .messages import (
    Goodbye,
    Hello,
    IndirectAck,
    IndirectProbe,
    Join,
    Leave,
    Message,
    Ping,
    PingOk,
    ShoutMessage,
    WhisperMessage,
    decode,
)
from .outbound import Outbound

_UNKNOWN_NODE_LIMITS = (25.0, 150.0, 256, (25.0, 300.0))
"""Limits on connections triggered by forgeable beacons: rate and burst per address, the number of addresses
tracked, and the global (rate, burst)."""
_MAX_EARLY, _MAX_EARLY_BYTES = 10_000, 16 << 20
"""Maximum messages and bytes buffered from a node that we have not reached yet. Beyond that, it enters anyway."""
_SCAN_INTERVAL = 0.25
"""Minimum seconds between scans of all connections while none is due. The detector's timers are far more frequent."""
_MAX_DOUBLINGS = 3
"""The connect timeout doubles after each round in which all endpoints fail, up to this many times. A call and a
handshake take five round trips or more, so a fixed timeout would abort every attempt on a slow path."""
_HELLO_GRACE = 3.0
"""Seconds after first contact in which a second HELLO is not a restart; the peer may have missed ours."""


class ZreCore:
    """The protocol for connected peers. The caller handles `next_action` and the table's `events` after each call.

    Args:
        table: the peer table; by default a new one.
    """

    def __init__(
        self,
        own: OwnNode,
        timings: Timings,
        *,
        table: PeerTable | None = None,
        groups: OwnGroups | None = None,
    ) -> None:
        self.post: Callable[[UUID, list[bytes]], None] | None = None
        """Fast path that sends a message immediately; if None, all messages are returned as actions."""
        self.malformed = 0
        """Received messages that were invalid or out of order."""
        self.table = table or PeerTable(own.mesh, timings)
        self._own = own
        self._timings = timings
        self.scan_at, self._scanned_at = inf, -inf
        """When the connections must be checked next, and when they last were."""
        self._claims = Claims(MAX_PEERS + MAX_CANDIDATES)
        self._foreign = Quarantine(MAX_REMEMBERED)
        self._unknown_nodes = RateLimits(*_UNKNOWN_NODE_LIMITS)
        self._outbound = Outbound(own, self.table, timings, groups or OwnGroups())
        self._checks = ConnectionChecks(self.table, self._outbound, timings)

    # -- outputs

    def next_action(self) -> Action | None:
        """Return the next action, or None. Liveness queries to connected peers are converted into messages."""
        actions, records = self.table.actions, self.table.records
        while actions:
            action = actions.popleft()
            if isinstance(action, SendPing):
                record = records.get(action.uuid)
                if record is None:
                    continue
                is_routine = record.is_on_ring and record.pings == 1  # The UDP probe usually suffices.
                if record.is_connected and not record.is_pinged and not is_routine:
                    self._outbound.ping(record)
                if record.interval is None:
                    continue
            elif isinstance(action, SendIndirectProbe):
                member = records.get(action.member)
                if member is None or member.interval is None:
                    if member is not None and member.is_connected:
                        self._outbound.send(member, IndirectProbe(action.uuid))
                    continue
            return action
        return None

    def next_timeout(self) -> float | None:
        """Return when `handle_timeout` is due, monotonic seconds; None without peers.

        The result may be early, because any sign of life extends a deadline.
        """
        wake_at = min(self.scan_at, self.table.detector.wake_at)
        return None if wake_at == inf else wake_at

    # -- connected peers

    def peers(self) -> tuple[Peer, ...]:
        """Return the connected peers."""
        return tuple(self.table.value(record) for record in self._outbound.connected())

    # -- sightings

    def may_claim(self, uuid: UUID, public_key: bytes) -> bool:
        """Whether an authenticated key may use `uuid`, which belongs to the first key that claims it."""
        record = self.table.records.get(uuid)
        if record is not None and record.public_key is not None:
            return record.public_key == public_key
        return self._claims.claim(uuid, public_key)

    def connect(self, uuid: UUID, now: float) -> bool:
        """Connect to a peer; return False if it is not a peer, or already connected."""
        record = self.table.records.get(uuid)
        if record is None or record.is_connected:
            return False
        self._outbound.connect(record, now)
        self._wake_for(record)
        return True

    def sighting(self, sighting: Sighting, now: float) -> None:
        """Handle a sighting of a node that is connected, or needs a connection."""
        uuid, endpoint = sighting.uuid, sighting.endpoint
        if uuid == self._own.uuid:
            return
        record = self.table.records.get(uuid)
        if endpoint is None:
            self._handle_departure(sighting, record, now)
        elif not self._own.can_connect_to(endpoint):
            self.malformed += 1
        elif record is None:
            self._handle_new_node(sighting, endpoint, now)
        elif record.is_connected and (not self._own.secret or sighting.public_key == record.public_key):
            if sighting.via != "beacon" and self._is_hello_unanswered(record, now):
                met_at, record = record.met_at, self._greet_again(record, now)
                record.met_at = met_at  # `Node.unreached` keeps listing it.
            self.table.detector.sighted(record, endpoint, now, sighting.interval)
            self._wake_for(record)

    def _is_hello_unanswered(self, record: PeerRecord, now: float) -> bool:
        """Whether a node got our HELLO so long ago that it must have given up connecting back."""
        is_waiting = not record.is_ready and record.link is LinkState.UP
        return is_waiting and now >= record.link_since + self._timings.expired

    def _greet_again(self, record: PeerRecord, now: float) -> PeerRecord:
        """Start over with a node that is not a peer yet; return its new record."""
        self.table.drop(record)
        return self._outbound.greet(record.uuid, record.endpoint, now, via=record.via, key=record.public_key)

    def _handle_new_node(self, sighting: Sighting, endpoint: str, now: float) -> None:
        uuid, key = sighting.uuid, sighting.public_key
        if self._outbound.left.is_ignored(uuid, now) or self._foreign.is_ignored(uuid, now):
            return
        if self._own.secret:
            if key is None or not self._claims.claim(uuid, key):
                return
        elif sighting.via == "beacon" and not self._unknown_nodes.take(sighting.source or "", now):
            return
        self.table.replace_at(endpoint, unless_up=True)
        authenticated = key if self._own.secret else None
        self._wake_for(self._outbound.greet(uuid, endpoint, now, via=sighting.via, key=authenticated))

    def _handle_departure(self, sighting: Sighting, record: PeerRecord | None, now: float) -> None:
        if sighting.out_of_reach:
            if record is not None and record.endpoint.startswith(TIPC):
                self.table.exit(record, "out of reach")
            return
        if record is not None and record.link is not LinkState.LOST:
            if sighting.via in EXPIRING_BACKENDS and record.link is LinkState.UP:
                return
            # In an open mesh the goodbye may be forged, and a covey node's last messages may still be in flight.
            must_confirm = record.speaks_covey or not self._own.secret
            if record.is_ready and sighting.via == "beacon" and must_confirm:
                self._checks.left(record, now)
                self._wake_for(record)
                return
        elif record is not None and record.is_ready and record.speaks_covey and sighting.via != "tipc":
            self._checks.closed_and_left(record, now)
            self._wake_for(record)
            return
        self._outbound.departed(sighting.uuid, now)
        if record is not None:
            self.table.exit(record, "withdrawn" if sighting.via == "tipc" else "goodbye")

    def moved(self, uuid: UUID, endpoint: str, now: float) -> None:
        """Handle proof that a node has an address other than its connection's; both may work."""
        record = self.table.records.get(uuid)
        if record is not None and record.is_ready and record.is_connected:
            self._checks.moved(record, endpoint, now)
            self._wake_for(record)

    def relocated(self, now: float) -> None:
        """Handle the loss of a local address by checking the connections that may have used it."""
        for record in list(self._outbound.connected()):
            self._checks.relocated(record, now)
            self._wake_for(record)

    # -- messages and connections

    def receive(self, frames: Sequence[bytes], now: float) -> None:
        """Handle a message from the ROUTER: routing id, then the message's frames. Never raises."""
        identity = frames[0] if frames else b""
        if len(identity) != IDENTITY_LENGTH or not identity.startswith(IDENTITY_PREFIX):
            self.malformed += 1
            return
        uuid = _uuid_in(bytes(identity))
        if uuid.int == self._own.uuid.int:
            return
        try:
            message, sequence = decode(frames[1:])
            if isinstance(message, Hello):
                if not self._outbound.has_room_for(uuid, len(frames[1])):
                    raise ProtocolError("ZRE HELLO exceeds the memory budget for large HELLOs")
                if sequence != FIRST_SEQUENCE:
                    raise ProtocolError(f"ZRE HELLO with sequence {sequence}")
                self._handle_hello(uuid, message, now, len(frames[1]))
            else:
                self._handle_traffic(uuid, message, sequence, frames[1], now)
        except ProtocolError:
            self.malformed += 1

    def receive_failed(self, frames: Sequence[bytes]) -> None:
        """Handle an unexpected error in `receive` by dropping the sender, whose sequence now has a gap."""
        if frames and len(frames[0]) == IDENTITY_LENGTH:
            self.abandon(UUID(bytes=bytes(frames[0][1:])))

    def _handle_traffic(self, uuid: UUID, message: Message, sequence: int, first: bytes, now: float) -> None:
        record = self.table.records.get(uuid)
        if record is None:
            return
        if not record.is_connected:
            if not isinstance(message, Goodbye):
                self.connect(uuid, now)  # the peer thinks that we are still connected
            return
        if not (record.is_ready or record.hello_size):
            self._missed_hello(record, now)
            return
        if record.awaits_hello or record.session.is_past(first):
            return  # from an earlier session; our HELLO shows the peer that it was not received
        try:
            self._handle_message(record, message, sequence, now)
        except ProtocolError:
            self.table.exit(record, "messages lost")
            raise

    def _missed_hello(self, record: PeerRecord, now: float) -> None:
        """Resend HELLO to a node whose messages arrive without one, which means that it was lost.

        Waits first, because the previous connection's last messages may arrive while the new one is being set up.
        """
        if now >= record.met_at + self._timings.evasive:
            self._greet_again(record, now)

    def link_up(self, uuid: UUID, now: float) -> None:
        """Handle an established connection to a peer."""
        record = self.table.records.get(uuid)
        if record is not None:
            record.link_changed(LinkState.UP, now)
            self._enter_if_reached(record, now)
            self._wake_for(record)

    def link_lost(self, uuid: UUID, now: float) -> None:
        """Handle a broken connection, which is being re-established."""
        record = self.table.records.get(uuid)
        if record is None or record.link is not LinkState.UP:
            return
        if not record.is_ready:
            # Our HELLO may have been lost with the connection, and later messages depend on it.
            self.table.drop(record)
            return
        record.link_changed(LinkState.LOST, now)
        if not self._checks.confirms_exit(record, now):
            if record.speaks_covey:
                self._outbound.redial(record)
            self.table.detector.link_lost(record, now)
            self._outbound.ping(record)
        if record.is_ready:
            self._wake_for(record)

    def evidence(self, uuid: UUID, found: Evidence, now: float) -> None:
        """Handle the result of a `Probe`."""
        record = self.table.records.get(uuid)
        if found is Evidence.GREETS and record is not None and record.is_connected:
            self._checks.greeted(record, now)
        self.table.detector.evidence(uuid, found, now)

    def abandon(self, uuid: UUID) -> None:
        """Remove a peer that has stopped reading."""
        record = self.table.records.get(uuid)
        if record is not None:
            self.table.exit(record, "not responding")

    def handle_timeout(self, now: float) -> None:
        """Run due timers: ping silent peers, report evasive ones, remove dead ones, and check connections."""
        self.table.detector.handle_timeout(now)
        if now < min(self.scan_at, self._scanned_at + _SCAN_INTERVAL):
            return
        self.scan_at, self._scanned_at = inf, now
        for record in [record for record in self.table.records.values() if record.is_connected]:
            try:
                self._check_connection(record, now)
            except Exception as error:  # an error with one peer must not stop the checks of others
                note("a connection timer", error)
                self.table.exit(record, "not responding")

    def _check_connection(self, record: PeerRecord, now: float) -> None:
        if now >= self._redirect_at(record):
            self._outbound.redirect(record, now)
        if record.is_ready:
            self._checks.handle_timeout(record, now)
        if record.state is not PeerState.GONE:
            self._wake_for(record)

    def _redirect_at(self, record: PeerRecord) -> float:
        """Return when to try the next endpoint for a connection that is not established yet, or infinity."""
        if record.link is not LinkState.CONNECTING or len(record.endpoints) == 1:
            return inf
        return record.link_since + self._timings.retry * (1 << min(record.endpoint_rounds, _MAX_DOUBLINGS))

    def _wake_for(self, record: PeerRecord) -> None:
        due = self._checks.next_timeout(record) if record.is_ready else inf
        self.scan_at = min(self.scan_at, due, self._redirect_at(record))

    # -- HELLO

    def _handle_hello(self, uuid: UUID, hello: Hello, now: float, size: int) -> None:
        """Handle a HELLO of `size` bytes.

        Raises:
            ProtocolError: its endpoint is unusable, or it carries another node's key.
        """
        key, out = self._proven_key(uuid, hello), self._outbound
        if is_link_local(hello.endpoint):
            hello = replace(hello, endpoint=self._own.known_endpoint(uuid) or hello.endpoint)
        if not self._own.can_connect_to(hello.endpoint):
            raise ProtocolError(f"ZRE HELLO with endpoint {hello.endpoint!r}, which cannot be connected to")
        if out.is_stale_hello(uuid, hello.session) or self._is_foreign(uuid, hello, now):
            return
        out.left.pop(uuid, None)
        record = self.table.records.get(uuid)
        if record is not None and not record.is_connected:
            out.connect(record, now, hello.session)
        if record is None or not (record.is_ready or record.hello_size):
            self._handle_first_hello(uuid, hello, key, now, size)
            return
        if hello.session and hello.session == record.session.heard and not record.awaits_hello:
            return  # repeated on a new connection
        if record.awaits_hello or _can_resume(record, hello, now):
            self._resume_session(record, hello, now, size)
        else:
            previous = record.session if record.is_ready else None
            self.table.exit(record, "restarted")
            self._handle_first_hello(uuid, hello, key, now, size, previous=previous)

    def _handle_first_hello(
        self,
        uuid: UUID,
        hello: Hello,
        key: bytes | None,
        now: float,
        size: int,
        previous: PeerSession | None = None,
    ) -> None:
        """Handle the first HELLO of a node; `previous` is its session if it was a peer until it restarted."""
        out, record = self._outbound, self.table.records.get(uuid)
        if record is None:
            if out.is_full:
                return
            self.table.replace_at(hello.endpoint, unless_up=self._own.secret)
            record = out.greet(uuid, hello.endpoint, now, via="hello", key=key, session=hello.session)
        record.add_endpoint(hello.endpoint)
        out.adopt_session(record, hello.session)
        self._store_hello(record, hello, size)
        record.met_at = now
        if previous is None:
            self.table.detector.watch(record, now)
            self._enter_if_reached(record, now)
        else:  # it was reached a moment ago
            self.table.enter(record, now)
            out.retransmit(record, previous)
        self._wake_for(record)

    def _enter_if_reached(self, record: PeerRecord, now: float) -> None:
        """Report a node as a peer once it has sent HELLO, and our connection to it is established."""
        if record.hello_size and record.link is LinkState.UP and not record.is_ready:
            self.table.enter(record, now)

    def _resume_session(self, record: PeerRecord, hello: Hello, now: float, size: int) -> None:
        """Handle a HELLO from an existing peer, and send ours if the peer has not received it.

        Otherwise we send no second HELLO, because the two sides would answer each other forever.
        """
        is_first, before = record.awaits_hello, record.groups
        record.add_endpoint(hello.endpoint)
        self._outbound.adopt_session(record, hello.session)
        if not is_first:
            # The peer has dropped its record of us, and skips our retransmitted offers and PINGs as duplicates.
            if hello.heard:
                self._outbound.send_subscription_flag(record)
            else:
                self._outbound.send_hello(record)
            self.table.actions.append(Introduce(record.uuid))
        self._store_hello(record, hello, size)
        self.table.detector.heard(record, now)
        groups, record.groups = record.groups, before
        self.table.restate(record, groups, record.services)
        self._wake_for(record)

    def _store_hello(self, record: PeerRecord, hello: Hello, size: int) -> None:
        """Store the contents of a HELLO, omitting groups that the peer is not permitted to join."""
        record.awaits_hello = False
        record.name = hello.name
        record.headers = MappingProxyType(dict(hello.headers))
        record.status = hello.status
        record.hello_size = size
        if hello.has_no_subscriptions is not None:
            record.has_no_subscriptions, record.sends_subscription_flag = hello.has_no_subscriptions, True
        elif record.interval is None:  # Older nodes send the flag only in announcements.
            record.subscriptions_unknown_since = record.heard_at
        record.groups = {group for group in hello.groups if self._permits(record, Join, group)}

    def _proven_key(self, uuid: UUID, hello: Hello) -> bytes | None:
        if not self._own.secret:
            return None
        record = self.table.records.get(uuid)
        key = (record.public_key if record is not None else None) or self._claims.get(uuid)
        if key is None or hello.headers.get(HEADER_KEY, "") != encode_z85(key):
            raise ProtocolError("ZRE HELLO lacks the key with which its connection was authenticated")
        if not self._own.admits(key):
            raise ProtocolError("ZRE HELLO with a key that is no longer accepted")
        return key

    def _is_foreign(self, uuid: UUID, hello: Hello, now: float) -> bool:
        mesh = hello.headers.get(HEADER_MESH)
        if mesh is None or mesh == self._own.mesh:
            return False
        self._foreign[uuid] = now + self._timings.foreign
        record = self.table.records.get(uuid)
        if record is not None:
            self.table.exit(record, "restarted")
        return True

    # -- other messages

    def _handle_message(self, record: PeerRecord, message: Message, sequence: int, now: float) -> None:
        """Handle a message from a peer that sent HELLO. Raises ProtocolError if messages are missing before it."""
        is_new = record.session.accept(sequence, may_repeat=record.session.heard > 0)
        record.message_at = now
        self.table.detector.heard(record, now)
        if not (is_new or _is_missing_change(record, message)) or not self._accepts(record, message):
            return
        match message:
            case WhisperMessage() | ShoutMessage() | Join() | Leave():
                self._emit(record, self._event_of(record, message))
            case Ping(has_no_subscriptions=flag):
                if flag is not None:
                    record.has_no_subscriptions = flag
                self._outbound.send(record, PingOk())
            case PingOk():
                _handle_ping_reply(record)
            case IndirectProbe(uuid=uuid):
                if (heard_at := self.table.detector.confirmed_at(uuid, now)) is not None:
                    self._outbound.send(record, IndirectAck(uuid, max(0.0, now - heard_at)))
            case IndirectAck(uuid=uuid, age=age):
                self.table.detector.handle_indirect_ack(uuid, now - age)
            case Goodbye():
                self._outbound.departed(record.uuid, now)
                self.table.exit(record, "goodbye")

    def _emit(self, record: PeerRecord, event: Event | None) -> None:
        if record.is_ready and event is not None:
            self.table.events.append(event)
        elif isinstance(event, Whisper | Shout):  # other changes will be part of `Entered`
            record.early.append(event)
            record.early_bytes += sum(map(len, event.frames))
            if len(record.early) >= _MAX_EARLY or record.early_bytes >= _MAX_EARLY_BYTES:
                self.table.enter(record, record.heard_at)

    def offered(self, uuid: UUID, services: Collection[str]) -> None:
        """Set the services of a peer, and report the changes."""
        record = self.table.records.get(uuid)
        if record is not None and record.is_ready:
            self.table.restate(record, record.groups, services)

    def _accepts(self, record: PeerRecord, message: Message) -> bool:
        """Whether the peer may send this message."""
        if self._permits(record, type(message), getattr(message, "group", "")):
            return True
        if isinstance(message, Join):  # track the status anyway, so that later ones match
            record.join(message.group, message.status)
            record.groups.discard(message.group)
        return False

    def _permits(self, record: PeerRecord, request: type, group: str) -> bool:
        permits = self._own.permits
        return permits is None or permits(request, group, record.endpoint, record.name, record.public_key)

    def _event_of(self, record: PeerRecord, message: Message) -> Event | None:
        match message:
            case WhisperMessage():
                return Whisper(self.table.value(record), message.content)
            case ShoutMessage(group=group, content=content) if group in self._outbound.own_groups.groups:
                return Shout(self.table.value(record), group, content)
            case Join(group=group, status=status) if record.join(group, status):
                return Joined(self.table.value(record), group)
            case Leave(group=group, status=status) if record.leave(group, status):
                return Left(self.table.value(record), group)
        return None

    # -- for the application

    def join(self, group: str) -> bool:
        """Join a group and inform connected nodes; return False if this node is already in it."""
        if not self._outbound.own_groups.join(group):
            return False
        self._outbound.broadcast(Join, group)
        return True

    def leave(self, group: str) -> bool:
        """Leave a group and inform connected nodes; return False if this node is not in it."""
        if not self._outbound.own_groups.leave(group):
            return False
        self._outbound.broadcast(Leave, group)
        return True

    def set_subscribing(self, *, subscribes: bool) -> None:
        """State whether this node subscribes to any topic, so that publishers know whether to wait for it."""
        self._outbound.set_subscribing(subscribes=subscribes)

    def repeat_joins(self) -> None:
        """Send our groups to connected nodes again, as they may accept them now."""
        for group in sorted(self._outbound.own_groups.groups):
            self._outbound.broadcast(Join, group)

    def whisper(self, uuid: UUID, content: Sequence[bytes]) -> bool:
        """Send a message to one peer; return False if it is not a connected peer."""
        record = self.table.records.get(uuid)
        if record is None or not record.is_ready or not record.is_connected:
            return False
        was_confirmed = record.session.is_confirmed
        self._outbound.send(record, WhisperMessage(tuple(content)), self.post)
        if was_confirmed:  # Only the first unconfirmed message brings the check of the connection forward.
            self._wake_for(record)
        return True

    def ping(self, uuid: UUID) -> Callable[[], bool]:
        """Send PING to a connected peer; return a test for whether it has read all earlier messages, or is gone."""
        record = self.table.records.get(uuid)
        if record is None or not record.is_connected:
            return lambda: True
        number = self._outbound.ping(record)
        return lambda: not record.is_ready or record.session.has_answered(number)

    def shout(self, group: str, content: Sequence[bytes], *, to: Collection[UUID]) -> int:
        """Send a message to the members of a group that are in `to`; return their number."""
        message = ShoutMessage(group, tuple(content))
        receivers = [
            record for record in self._outbound.connected() if record.uuid in to and group in record.groups
        ]
        for record in receivers:
            self._outbound.send(record, message, self.post)
            self._wake_for(record)
        return len(receivers)

    def say_goodbye(self) -> None:
        """Send GOODBYE to peers that support it. Plain ZRE nodes that were found by beacons get a beacon instead.

        Nodes whose HELLO has not arrived get it too, because they may already have ours. So do Zyre nodes in
        gossip mode, which receive no beacons; gossip cannot report a departure.
        """
        for record in self.table.records.values():
            if record.is_connected and (record.speaks_covey or not record.is_ready or record.via != "beacon"):
                self._outbound.send(record, Goodbye())


@lru_cache(MAX_PEERS)
def _uuid_in(identity: bytes) -> UUID:
    return UUID(bytes=identity[1:])


def _handle_ping_reply(record: PeerRecord) -> None:
    if record.session.answered() >= record.check_ping:
        record.answer_by, record.had_outage = inf, False


def _is_missing_change(record: PeerRecord, message: Message) -> bool:
    """Whether a duplicate is the next change of groups, which a record that began with a retransmitted HELLO lacks."""
    return isinstance(message, Join | Leave) and message.status == (record.status + 1) % 256


def _can_resume(record: PeerRecord, hello: Hello, now: float) -> bool:
    """Whether an existing peer can start a new session without losing anything.

    This applies when the peer has dropped this node, but is still in our table. It has not restarted, because
    a restarted covey node has a new UUID. Our services are sent as whispers, so only a peer that receives our
    announcements still knows them.
    """
    if not record.speaks_covey:
        return False
    is_up_to_date = record.session.is_confirmed and record.via == "beacon"
    return hello.heard > 0 or is_up_to_date or now < record.met_at + _HELLO_GRACE
