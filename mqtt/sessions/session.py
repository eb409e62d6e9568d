"""The session of an MQTT client: its subscriptions, and its outgoing messages. No I/O.

Every message to a client enters through `ClientSession.deliver`, which checks the permission, and needs a
`ClientRoute`, which is made from the subscriptions that match the topic.
"""

import hashlib
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple, Protocol

from covey.util.values import Value

from ..protocol.aliases import TopicAliases
from ..protocol.filters import RESERVED
from ..protocol.messages import DUPLICATE, RETAIN, SERVICE, Batch
from ..protocol.packets import (
    FIRST_FAILURE,
    NEVER,
    PROTOCOL_ERROR,
    PUBACK,
    PUBCOMP,
    PUBLISH,
    PUBREC,
    PUBREL,
    PacketRefused,
    encode_ack,
)
from ..protocol.properties import is_well_formed
from ..protocol.requests import WINDOW, Options, Will
from .access import Guest
from .accounting import Accounts
from .journal import Journal

MAX_QUEUED = 10_000
"""Maximum number of live messages queued for one client; beyond that, the oldest are dropped and counted. One slow
client must not delay the publishers of all others."""
MAX_QUEUED_BYTES = 64 << 20
"""Memory limit for one client's queued and unacknowledged messages. That is four packets of the default maximum
size."""
_MAX_UNACKNOWLEDGED_BYTES = MAX_QUEUED_BYTES // 2
"""Sending pauses at this much unacknowledged memory. Unacknowledged messages cannot be dropped, so they must leave room
for the queue."""
_MAX_REPLAY_BYTES = 256 << 20
"""Memory limit for the retained messages queued for one client; enough for all that a broker can retain."""
_DELIVERY_OVERHEAD = 100
_IDENTIFIER_OVERHEAD = 100
_MAX_SUBSCRIPTION_IDS = 100
"""The copies of one message that a client gets, and the identifiers in each. A client could otherwise multiply every
message by overlapping filters."""
_MAX_IDENTIFIER = 0xFFFF
"""Packet identifiers run from 1 to this."""
_WRONG_ACKNOWLEDGEMENT = "an acknowledgement does not match the QoS of its message"


class Outlet(Protocol):
    """The part of a connection that a session uses."""

    address: str
    max_packet: int
    """The client's maximum packet size; 0 for no limit."""
    aliases: TopicAliases | None
    """None unless the client accepts topic aliases."""

    def has_room(self, size: int) -> bool:
        """Whether the connection accepts `size` bytes of payload. If not, it calls `ClientSession.flush` later."""

    def send(self, data: bytes) -> None:
        """Send packets."""

    def unwritten(self) -> int:
        """Return the number of bytes that are waiting for the client to read them."""

    def close(self, reason: int = 0) -> None:
        """End the connection."""


class Subscription:
    """A session's subscription to one filter.

    Attributes:
        filter: the topic filter, without the prefix of a shared subscription.
        wants_retained: whether the client gets retained messages for it.
        since: when it was made, by `time.perf_counter`.
        memory: the bytes charged for it, without the levels of its filter.
        is_restored: whether it had QoS 1 or 2 before the broker's restart, and thus gets the downtime's messages.
    """

    __slots__ = ("filter", "is_restored", "memory", "options", "session", "since", "wants_retained")

    def __init__(self, session: ClientSession, name: str, options: Options, *, wants_retained: bool) -> None:
        self.session = session
        self.filter = name
        self.options = options
        self.wants_retained = wants_retained
        self.since = time.perf_counter()
        self.is_restored = False
        self.memory = 0


class ClientRoute(NamedTuple):
    """The combined options of a session's matching subscriptions, which share one copy of a message."""

    session: ClientSession
    qos: int
    no_local: bool
    as_published: bool
    ids: tuple[int, ...]

    @classmethod
    def copies(cls, matching: Sequence[Subscription]) -> list[ClientRoute]:
        """Return a route for each subscription identifier among the subscriptions of one session.

        The standard also permits one copy with all identifiers, but Node-RED discards that.
        """
        if len(matching) == 1:
            return [cls.of(matching)]
        by_identifier: dict[int, list[Subscription]] = {}
        for subscription in matching:
            identifier = subscription.options.identifier
            if identifier not in by_identifier and len(by_identifier) >= _MAX_SUBSCRIPTION_IDS:
                identifier = next(reversed(by_identifier))
            by_identifier.setdefault(identifier, []).append(subscription)
        return [cls.of(sharing) for sharing in by_identifier.values()]

    @classmethod
    def of(cls, matching: Sequence[Subscription]) -> ClientRoute:
        """Combine subscriptions of one session."""
        # One copy of a message serves all these subscriptions. It gets their highest QoS, and is withheld from its own
        # publisher only if all of them have No Local.
        qos = 0
        no_local = True
        as_published = False
        ids: list[int] = []
        for subscription in matching:
            options = subscription.options
            qos = max(qos, options.qos)
            no_local &= options.no_local
            as_published |= options.as_published
            if options.identifier and options.identifier not in ids and len(ids) < _MAX_SUBSCRIPTION_IDS:
                ids.append(options.identifier)
        return cls(matching[0].session, qos, no_local, as_published, tuple(ids))


class Pending(NamedTuple):
    """A message that a client has not acknowledged or not received yet, in a form that can move between brokers."""

    batch: Batch
    """A batch with a single payload."""
    first: int
    """The first byte of its packet."""
    ids: tuple[int, ...]

    @property
    def qos(self) -> int:
        """The QoS of the delivery, which may be lower than that of the publication."""
        return _qos_of(self.first)


class Delivery:
    """The messages of a batch that are pending for one client.

    Attributes:
        first: the first byte of their packets.
        next: index of the first message that is still queued.
        unacknowledged: number of messages that were sent and await their acknowledgement.
        is_replay: whether it is a retained message from before the subscription.
        serial: its number in the journal; 0 if it is not stored.
        session: the serial number of its session, if it is stored.
    """

    __slots__ = (
        "batch",
        "first",
        "ids",
        "is_replay",
        "memory",
        "next",
        "qos",
        "serial",
        "session",
        "unacknowledged",
    )

    def __init__(self, batch: Batch, first: int, ids: tuple[int, ...], *, is_replay: bool = False) -> None:
        self.batch = batch
        self.first = first
        self.qos = _qos_of(first)
        self.ids = ids
        self.memory = batch.memory
        self.next = 0
        self.unacknowledged = 0
        self.is_replay = is_replay
        self.serial = 0
        self.session = 0

    @property
    def remaining(self) -> int:
        """Number of messages that are still queued."""
        return len(self.batch.payloads) - self.next

    def pending(self, index: int) -> Pending:
        """Return one of the messages."""
        return Pending(self.batch.with_payloads([self.batch.payloads[index]]), self.first, self.ids)


class Progress(Value):
    """The part of a stored session that changes with its messages. Deliveries are named by their serial numbers."""

    ends: float | None
    """The Unix time at which the session expires; None while its client is connected, or if it never does."""
    received: list[int]
    sent: dict[int, tuple[int, int] | None]
    """By packet identifier, the delivery and index of each unacknowledged message; None once PUBREL has been sent."""
    next: dict[int, int]
    """`Delivery.next`, where it is not 0."""


class _Queue:
    """Deliveries, with their total message count and memory usage."""

    __slots__ = ("count", "deliveries", "memory")

    def __init__(self) -> None:
        self.deliveries: deque[Delivery] = deque()
        self.count = 0
        self.memory = 0


class ClientSession:
    """A client's state at the broker, which may outlive its connection.

    Args:
        client: the client identifier.
        guest: the owner. Another guest with the same client identifier gets a separate session.
        accounts: the broker's counters.

    Attributes:
        key: identifies the session at all brokers.
        version: the MQTT version.
        expiry: seconds for which the session outlives the connection.
        connected_at: Unix time of the latest CONNECT.
        ends_at: the monotonic time at which the session expires; None while it does not.
        outlet: the connection; None while there is none.
        will: published if the connection ends without a normal DISCONNECT.
        subscriptions: keyed by the filter as the client sent it.
        memory: bytes charged for its subscriptions.
        window: maximum QoS 1 and 2 messages in flight to the client.
        received: identifiers of QoS 2 messages that the client has not released yet.
        awaits_replay: whether live messages wait, because retained ones must precede them. Call `flush` afterwards.
    """

    def __init__(self, client: str, guest: Guest, accounts: Accounts) -> None:
        self.client = client
        self.guest = guest
        self.key = session_key(guest, client)
        self.version = 4
        self.expiry = 0.0
        self.connected_at = 0.0
        self.ends_at: float | None = None
        self.outlet: Outlet | None = None
        self.will: Will | None = None
        self.subscriptions: dict[str, Subscription] = {}
        self.memory = 0
        self.window = WINDOW
        self.received: set[int] = set()
        self.awaits_replay = False
        self._accounts = accounts
        self._replay = _Queue()
        """The queue of retained messages, which are sent first, as fast as the client reads."""
        self._live = _Queue()
        self._queued_qos0 = 0
        """Number of queued deliveries with QoS 0, which later ones must not overtake."""
        self._sent: dict[int, tuple[Delivery, int] | None] = {}
        """Unacknowledged messages by packet identifier; None once PUBREL has been sent."""
        self._sent_memory = 0
        """Memory of the deliveries that have left their queue and await acknowledgements."""
        self._identifier = 0
        self._inherited: frozenset[int] = frozenset()
        """The uids of QoS 2 messages that came with the session from another broker, and may arrive here too."""
        self._journal: SessionJournal | None = None
        """None unless the session is stored."""
        self._serial = 0

    @property
    def is_persistent(self) -> bool:
        """Whether the session outlives its connection."""
        return self.expiry > 0

    @property
    def never_ends(self) -> bool:
        """Whether the session has no expiry."""
        return self.expiry >= NEVER

    @property
    def waiting(self) -> int:
        """Number of messages that the client has not received or not acknowledged yet."""
        return self._replay.count + self._live.count + len(self._sent)

    @property
    def is_sending(self) -> bool:
        """Whether messages are on their way to a connected client."""
        if self.outlet is None:
            return False
        return self.waiting > 0 or self.outlet.unwritten() > 0

    @property
    def waiting_memory(self) -> int:
        """Memory used by the queued and unacknowledged messages, in bytes."""
        return self._replay.memory + self._live.memory + self._sent_memory

    @property
    def identifier_memory(self) -> int:
        """Memory used by outstanding packet identifiers, which remain even if all messages are discarded."""
        return _IDENTIFIER_OVERHEAD * (len(self.received) + len(self._sent) + len(self._inherited))

    # -- the gate

    def deliver(self, batch: Batch, route: ClientRoute, *, is_replay: bool = False) -> None:
        """Send messages if the client may read them, or queue them until it can take them.

        Args:
            batch: the messages.
            route: from the subscriptions that match their topic.
            is_replay: whether it is a retained message from before the subscription.
        """
        if not self.accepts(batch.topic):
            return
        if batch.uid in self._inherited:  # The session has brought this message from its previous broker.
            return
        qos = min(route.qos, batch.qos)
        outlet = self.outlet
        if not qos and outlet is None:
            return  # Only QoS 1 and 2 are queued for offline clients.
        # The flag tells the client that a message is old. New ones keep it only with Retain As Published.
        has_retain_flag = is_replay or (batch.retain and route.as_published)
        first = PUBLISH << 4 | qos << 1 | (RETAIN if has_retain_flag else 0)
        if not qos and outlet is not None:
            # QoS 0 may pass queued messages with QoS 1 or 2, so that it does not wait for acknowledgements.
            would_overtake = self._queued_qos0 or self._replay.count or self.awaits_replay
            if not would_overtake and outlet.has_room(batch.payload_size):
                self._send_qos0(outlet, batch, first, route.ids)
                return
        if is_replay:
            has_room = self._replay.memory + batch.memory <= _MAX_REPLAY_BYTES
        else:  # Messages with QoS 0 do not evict others.
            has_room = bool(qos) or not self._is_over_limit(len(batch.payloads), batch.memory)
        if not has_room:
            self._count_overflow(len(batch.payloads))
            return
        delivery = self._reference(Delivery(batch, first, route.ids, is_replay=is_replay))
        self._enqueue(delivery)
        if self._journal is not None:
            self._record(self._journal, delivery)
        # Sending comes first, so that only what really has to wait can be dropped.
        self.flush()
        self._trim()

    def accepts(self, topic: str) -> bool:
        """Whether the client may read a topic, and MQTT can name it."""
        return self.guest.may_read(topic) and "+" not in topic and "#" not in topic

    # -- queues

    def _reference(self, delivery: Delivery) -> Delivery:
        batch = delivery.batch
        # All clients share the batch, so only the first reference adds its memory, and only the last one frees it.
        self._accounts.queue_bytes += _DELIVERY_OVERHEAD + (0 if batch.references else delivery.memory)
        batch.references += 1
        return delivery

    def _release(self, delivery: Delivery) -> None:
        delivery.batch.references -= 1
        self._accounts.queue_bytes -= _DELIVERY_OVERHEAD + (
            0 if delivery.batch.references else delivery.memory
        )
        if delivery.serial and self._journal is not None:
            self._journal.changes.remove(delivery.serial)

    def _enqueue(self, delivery: Delivery) -> None:
        queue = self._replay if delivery.is_replay else self._live
        queue.deliveries.append(delivery)
        queue.count += delivery.remaining
        queue.memory += delivery.memory
        if delivery.qos == 0:
            self._queued_qos0 += 1

    def _advance(self, queue: _Queue, count: int) -> None:
        """Remove messages of the first delivery from a queue, because they were sent or dropped."""
        delivery = queue.deliveries[0]
        delivery.next += count
        queue.count -= count
        if not delivery.remaining:
            queue.deliveries.popleft()
            queue.memory -= delivery.memory
            if delivery.qos == 0:
                self._queued_qos0 -= 1
            if delivery.unacknowledged:
                self._sent_memory += delivery.memory
            else:
                self._release(delivery)

    def _settle(self, delivery: Delivery) -> None:
        """Release a delivery without unacknowledged messages, unless some are still queued."""
        if not delivery.remaining:
            self._sent_memory -= delivery.memory
            self._release(delivery)

    def _is_over_limit(self, count: int = 0, memory: int = 0) -> bool:
        live = self._live
        return live.count + count > MAX_QUEUED or live.memory + self._sent_memory + memory > MAX_QUEUED_BYTES

    def _trim(self) -> None:
        """Drop the oldest queued messages until the queue is within its limits."""
        live = self._live
        while live.count and self._is_over_limit():
            count = live.deliveries[0].remaining
            if live.count > MAX_QUEUED:
                count = min(count, live.count - MAX_QUEUED)
            self._advance(live, count)
            self._count_overflow(count)

    def _count_overflow(self, count: int) -> None:
        self._accounts.drop(count, "a client reads too slowly, or is away", repr(self.client[:80]))

    def discard(self) -> int:
        """Drop all queued messages, and the unacknowledged ones of an offline client; return how many."""
        self.note_change()
        count = self._replay.count + self._live.count
        for queue in (self._replay, self._live):
            while queue.count:
                self._advance(queue, queue.deliveries[0].remaining)
        # A connected client may still acknowledge its messages, so their identifiers must not be reused.
        if self.outlet is None:
            for identifier, sent in list(self._sent.items()):
                if sent is not None:
                    self._forget(identifier)
                    count += 1
        return count

    def withdraw(self, is_obsolete: Callable[[Batch], bool]) -> bool:
        """Take back some queued messages, and those that an offline client would get again when it returns.

        Returns:
            Whether any of them was still queued.
        """
        was_queued = False
        for queue in (self._replay, self._live):
            for delivery in [queued for queued in queue.deliveries if is_obsolete(queued.batch)]:
                # `_advance` does the accounting, but only for the head of a queue.
                queue.deliveries.remove(delivery)
                queue.deliveries.appendleft(delivery)
                self._advance(queue, delivery.remaining)
                was_queued = True
        if self.outlet is None:
            for identifier, sent in list(self._sent.items()):
                if sent is None:  # The client has the message, and only its PUBCOMP is missing.
                    continue
                delivery, _ = sent
                if is_obsolete(delivery.batch):
                    self._forget(identifier)
        return was_queued

    # -- sending

    def flush(self) -> None:
        """Send as many queued messages as the client accepts."""
        # `flush` follows every new message and acknowledgement, so the journal misses no change.
        self.note_change()
        outlet = self.outlet
        while outlet is not None:
            # Live messages wait for the retained ones, which are older and would otherwise replace them at the client.
            queue = self._replay if self._replay.count or self.awaits_replay else self._live
            if not queue.count:
                return
            delivery = queue.deliveries[0]
            batch = delivery.batch
            count = delivery.remaining
            if not outlet.has_room(batch.payload_size):
                return
            if batch.has_expired():
                self._accounts.dropped += count
            elif not delivery.qos:
                rest = batch.with_payloads(batch.payloads[delivery.next :]) if delivery.next else batch
                self._send_qos0(outlet, rest, delivery.first, delivery.ids)
            else:
                count = min(count, self.window - len(self._sent))
                if count <= 0 or self._sent_memory >= _MAX_UNACKNOWLEDGED_BYTES:
                    return  # The next acknowledgement flushes again.
                self._send_acknowledged(outlet, delivery, count)
            batch.clear_cache()
            self._advance(queue, count)

    def _send_qos0(self, outlet: Outlet, batch: Batch, first: int, ids: tuple[int, ...]) -> None:
        if outlet.aliases is None:
            data = batch.encoded(self.version, first, ids)
            if not 0 < outlet.max_packet < len(data):
                outlet.send(data)
                self._accounts.sent += len(batch.payloads)
                return
        # Aliases and the size limit apply to each packet, so the messages cannot be sent as one block.
        for index in range(len(batch.payloads)):
            self._send_one(outlet, batch, index, first, ids, 0)

    def _send_acknowledged(self, outlet: Outlet, delivery: Delivery, count: int) -> None:
        """Send the next messages of a delivery with QoS 1 or 2 under new packet identifiers."""
        batch = delivery.batch
        sent = self._sent
        identifier = self._identifier
        identifiers = []
        for index in range(delivery.next, delivery.next + count):
            identifier = identifier % _MAX_IDENTIFIER + 1
            # The window never exceeds the number of identifiers, so a free one exists.
            while identifier in sent:
                identifier = identifier % _MAX_IDENTIFIER + 1
            sent[identifier] = delivery, index
            identifiers.append(identifier)
        self._identifier = identifier
        delivery.unacknowledged += count
        if outlet.aliases is None:
            data = batch.encoded_range(delivery.next, identifiers, self.version, delivery.first, delivery.ids)
            if not 0 < outlet.max_packet < len(data):
                outlet.send(data)
                self._accounts.sent += count
                return
        for index, identifier in enumerate(identifiers, delivery.next):
            was_sent = self._send_one(outlet, batch, index, delivery.first, delivery.ids, identifier)
            if not was_sent:  # No acknowledgement will come.
                self._forget(identifier)

    def _send_one(
        self, outlet: Outlet, batch: Batch, index: int, first: int, ids: tuple[int, ...], identifier: int
    ) -> bool:
        """Send a message, with a topic alias if possible; return False if it is too large (3.1.2.11.4)."""
        payload = batch.payloads[index]
        aliases = outlet.aliases
        single = batch.with_payloads([payload]) if aliases is None else aliases.shorten(batch, payload)
        if identifier:
            data = single.encoded_range(0, [identifier], self.version, first, ids)
        else:
            data = single.encoded(self.version, first, ids)
        if 0 < outlet.max_packet < len(data):
            self._accounts.drop(1, "a message is larger than a client accepts", repr(self.client[:80]))
            return False
        if aliases is not None:
            aliases.mark_sent()
        outlet.send(data)
        self._accounts.sent += 1
        return True

    def resume(self) -> None:
        """Retransmit unacknowledged messages after a reconnect, then send the queued ones."""
        outlet = self.outlet
        assert outlet is not None
        for identifier, sent in list(self._sent.items()):
            if sent is None:
                outlet.send(encode_ack(PUBREL, identifier, self.version))
                continue
            delivery, index = sent
            first = delivery.first | DUPLICATE
            was_sent = self._send_one(outlet, delivery.batch, index, first, delivery.ids, identifier)
            if not was_sent:  # The message is too large for the new connection.
                self._forget(identifier)
        self.flush()

    # -- acknowledgements

    def _forget(self, identifier: int) -> None:
        sent = self._sent.pop(identifier, None)
        if sent is None:
            return
        delivery, _ = sent
        delivery.unacknowledged -= 1
        if not delivery.unacknowledged:
            self._settle(delivery)

    def handle_pubacks(self, identifiers: list[int]) -> None:
        """Handle consecutive PUBACKs. Unknown identifiers are ignored, as clients may repeat one.

        Raises:
            PacketRefused: a message has a different QoS.
        """
        unacknowledged = self._sent
        for identifier in identifiers:
            if identifier not in unacknowledged:
                continue
            sent = unacknowledged[identifier]
            delivery = None if sent is None else sent[0]
            if delivery is None or delivery.qos != 1:
                raise PacketRefused(PROTOCOL_ERROR, _WRONG_ACKNOWLEDGEMENT)
            del unacknowledged[identifier]  # `_forget` is inlined here, to save a call per message.
            delivery.unacknowledged -= 1
            if not delivery.unacknowledged:
                self._settle(delivery)
        self.flush()

    def handle_ack(self, kind: int, identifier: int, reason: int = 0) -> None:
        """Handle PUBACK, PUBREC or PUBCOMP.

        Raises:
            PacketRefused: the message has a different QoS.
        """
        is_known = identifier in self._sent
        if is_known:
            sent = self._sent[identifier]
            expected: tuple[int, ...]
            if sent is None:  # PUBREL has been sent, but the client may repeat its PUBREC.
                expected = (PUBREC, PUBCOMP)
            else:
                delivery, _ = sent
                expected = (PUBACK,) if delivery.qos == 1 else (PUBREC,)
            if kind not in expected:
                raise PacketRefused(PROTOCOL_ERROR, _WRONG_ACKNOWLEDGEMENT)
        self._forget(identifier)
        # The message is no longer needed, but its identifier stays in use until PUBCOMP. A PUBREC that reports a
        # failure ends the exchange.
        if kind == PUBREC and reason < FIRST_FAILURE and is_known:
            self._sent[identifier] = None
        self.flush()

    # -- moving between brokers

    def unacknowledged(self) -> dict[int, Pending | None]:
        """Return the messages in flight by packet identifier; None where PUBREL was sent."""
        messages: dict[int, Pending | None] = dict.fromkeys(self._sent)
        for identifier, sent in self._sent.items():
            if sent is not None:
                delivery, index = sent
                messages[identifier] = delivery.pending(index)
        return messages

    def queued(self) -> Iterator[Pending]:
        """Yield the queued messages in order."""
        for delivery in (*self._replay.deliveries, *self._live.deliveries):
            for index in range(delivery.next, len(delivery.batch.payloads)):
                yield delivery.pending(index)

    def inherit(self, unacknowledged: dict[int, Pending | None], queued: Iterable[Pending]) -> int:
        """Queue the messages from another broker ahead of those that have arrived here in the meantime.

        Returns:
            How many of them the client may read.
        """
        arrived = list(self.queued())
        self.discard()
        inherited = [message for message in queued if self.accepts(message.batch.topic)]
        for identifier, entry in unacknowledged.items():
            if entry is None:
                self._sent[identifier] = None
            elif self.accepts(entry.batch.topic):
                delivery = self._reference(Delivery(*entry))
                # The previous broker has sent the message, so it is in no queue; `resume` retransmits it.
                delivery.next = 1
                delivery.unacknowledged = 1
                self._sent[identifier] = delivery, 0
                self._sent_memory += delivery.memory
        # While the session moved, both brokers queued the same messages. Those with QoS 2 must not arrive twice.
        everything = (*inherited, *filter(None, unacknowledged.values()))
        self._inherited = frozenset(message.batch.uid for message in everything if message.batch.uid)
        new = [message for message in arrived if message.batch.uid not in self._inherited]
        for message in inherited + new:
            self._enqueue(self._reference(Delivery(*message)))
        self._trim()
        return len(inherited) + sum(entry is not None for entry in self._sent.values())

    # -- the broker's file

    def start_journal(self, journal: SessionJournal) -> None:
        """Begin to record the session for the broker's file, including the messages that it already has."""
        if self._journal is None:
            self._journal = journal
            self._serial = journal.next_serial()
            for delivery in self._deliveries():
                self._record(journal, delivery)
        self.note_change()

    def end_journal(self) -> None:
        """Have the session deleted from the file."""
        journal = self._journal
        if journal is None:
            return
        self._journal = None
        journal.changes.end(self._serial)
        for delivery in self._deliveries():
            if delivery.serial:
                journal.changes.remove(delivery.serial)

    def note_change(self) -> None:
        """Have the next write compare the session with its stored state."""
        if self._journal is not None:
            self._journal.changes.sessions[self._serial] = self

    def _record(self, journal: SessionJournal, delivery: Delivery) -> None:
        if outlives_broker(delivery.batch, delivery.qos):
            delivery.serial = journal.next_serial()
            delivery.session = self._serial
            journal.changes.added[delivery.serial] = delivery

    def _deliveries(self) -> Iterable[Delivery]:
        unacknowledged = [sent[0] for sent in self._sent.values() if sent is not None]
        return dict.fromkeys((*unacknowledged, *self._replay.deliveries, *self._live.deliveries))

    def progress(self) -> Progress:
        """Return how far the stored messages have got."""
        begun = [queue.deliveries[0] for queue in (self._replay, self._live) if queue.count]
        sent: dict[int, tuple[int, int] | None] = {}
        for identifier, entry in self._sent.items():
            if entry is None:
                sent[identifier] = None
                continue
            delivery, index = entry
            if delivery.serial:
                sent[identifier] = delivery.serial, index
                begun.append(delivery)
        positions = {
            delivery.serial: delivery.next for delivery in begun if delivery.serial and delivery.next
        }
        # Without rounding, each conversion would give another time, which would have to be written.
        ends = None if self.ends_at is None else round(self.ends_at - time.monotonic() + time.time(), 1)
        # A connected client soon reuses its identifiers. After a crash, its new messages would pass for duplicates.
        received = sorted(self.received) if self.outlet is None else []
        return Progress(ends, received, sent, positions)

    def restore(
        self, journal: SessionJournal, serial: int, progress: Progress, deliveries: Iterable[Delivery]
    ) -> None:
        """Continue a session from the file, without the messages that its client may no longer read."""
        self._journal = journal
        self._serial = serial
        self.received = set(progress.received)
        by_serial = {delivery.serial: delivery for delivery in deliveries}
        for delivery in by_serial.values():
            delivery.next = progress.next.get(delivery.serial, 0)
            self._reference(delivery)
            if delivery.remaining:
                self._enqueue(delivery)
            else:
                self._sent_memory += delivery.memory
        for identifier, entry in progress.sent.items():
            if entry is None:
                self._sent[identifier] = None
                continue
            number, index = entry
            self._sent[identifier] = by_serial[number], index
            by_serial[number].unacknowledged += 1
        waiting = self.waiting
        self.withdraw(lambda batch: not (self.accepts(batch.topic) and is_well_formed(batch)))
        self._accounts.drop(
            waiting - self.waiting, "a client may no longer read them", repr(self.client[:80])
        )


SessionJournal = Journal[ClientSession, Delivery]


def outlives_broker(batch: Batch, qos: int) -> bool:
    """Return whether messages that are delivered with a QoS are stored, and move with their session."""
    # Calls end with their broker, and another one may not be permitted to use their service.
    return qos > 0 and batch.sender != SERVICE and not batch.topic.startswith(RESERVED)


def _qos_of(first: int) -> int:
    """Return the QoS in the first byte of a PUBLISH packet."""
    return first >> 1 & 3


def session_key(guest: Guest, client: str) -> str:
    """Return a session's key: the client identifier, scoped to its owner's identity.

    Client identifiers cannot contain NUL, so no client can choose another one's key.
    """
    identity = guest.identity
    return f"{hashlib.sha256(identity).hexdigest()}\0{client}" if identity else client


def session_tag(key: str) -> str:
    """Return a short name for a session that does not reveal its client identifier."""
    return hashlib.sha256(key.encode()).hexdigest()[:24]
