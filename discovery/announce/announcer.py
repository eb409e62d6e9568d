"""The sans-I/O announcer: discovers nodes, which prove their presence by echoing a token.

::

    newcomer                                          member
      │ broadcast: advert, token N ─────────────────────► │   unknown: ask it
      │ ◄───────── advert, token M, echo N, "answer me"   │
      │   the echo is ours: the member is there           │
      │ advert, token, echo M ──────────────────────────► │   the echo is ours: the newcomer is there

A node counts as present only after it has echoed a recent token. No datagram is accepted twice: sequence
numbers increase, and those of departed nodes are remembered, so a replayed announcement has no effect. The
work spent on unknown nodes is bounded: queries are rate-limited, and so is the number outstanding.

`receive` decodes a datagram and `_handle_notice` dispatches it: `_challenge` queries an unknown node, `_meet`
reports a verified one to the `AnnouncementListener`, and `_handle_known` handles a known one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from uuid import UUID

from msgspec.structs import replace

from covey.bounded import BoundedTable
from covey.errors import ProtocolError

from ..sighting import Place, announces
from .precautions import Asked, DepartedNodes, ProvenNode, Quorum, RttEstimator, TokenBucket, Tokens
from .wire import (
    ASKS,
    BRIEF,
    KIND_ADVERTISEMENT,
    KIND_CALL,
    KIND_DOUBT,
    KIND_REPORT,
    KIND_VOUCH,
    MAX_BODY,
    NO_TOKEN,
    PARTIAL,
    QUESTIONS,
    UUID_AT,
    Advertisement,
    AnnouncementSealing,
    Notice,
    Suspicion,
    Word,
    decode_advertisement,
    decode_call,
    decode_notice,
    decode_report,
    decode_word,
    encode_advertisement,
    encode_call,
    encode_notice,
    encode_report,
    encode_word,
    present_in,
    repetition,
)

_MIN_SCAN_INTERVAL = 0.02
"""Minimum seconds between scans for queries to retry, however many are outstanding."""
_MAX_ASKED = 1024
_MAX_KNOWN = 20_000
_MOVED = 1.0
"""Seconds of silence at a node's address before another of its addresses is considered."""
_FOREIGN = 30.0
"""Seconds for which a node of another open mesh is ignored."""
_HANDSHAKE_TIME = 5.0
"""Seconds after meeting a node in which its challenges may be retries, rather than a sign that it dropped us."""
_REJOIN_LIMIT = (0.1, 1.0)
"""Rate per second and burst of `AnnouncementListener.rejoined`."""


class AnnouncementListener:
    """Receives events about other nodes. Methods run in the event loop's thread, and must not block or raise."""

    def met(self, uuid: UUID, advertisement: Advertisement, place: Place, *, partial: bool) -> bool:
        """Handle a node that proved its presence; return False to reject it.

        `partial` means that its headers and groups did not fit.
        """
        return True

    def moved(self, uuid: UUID, advertisement: Advertisement, place: Place) -> None:
        """Handle the new address of a known node."""

    def relocated(self) -> None:
        """Handle the loss of one of our addresses."""

    def heard(self, uuid: UUID, advertisement: Advertisement | None, *, partial: bool) -> None:
        """Handle a sign of life of a known node, and its advertisement if that changed."""

    def doubted(self, witness: UUID, word: Word) -> None:
        """Handle a known node's indirect probe: have we heard another node?"""

    def vouched(self, witness: UUID, word: Word) -> None:
        """Handle the reply to an indirect probe: when a known node last heard another one."""

    def reported(self, reporter: UUID, uuid: UUID, suspicion: Suspicion) -> None:
        """Handle a known node's report that another one is suspect."""

    def rejoined(self) -> None:
        """Handle that several nodes had dropped this one, so it may have missed reports, and others may lack it."""

    def called(self, caller: UUID, ticket: bytes, target: int) -> None:
        """Handle a request for a reverse connection from a known node that cannot connect to this one."""


class Announcer:
    """Sends one node's announcements, and verifies those of others.

    After each call, send the result of `datagrams_to_send`, and call `handle_timeout` at `next_timeout`.

    Args:
        first_sequence: the wall clock in microseconds.

    Attributes:
        is_open: whether the mesh has no secret, and plain beacons are sent too.
        discarded: the number of datagrams that were damaged, foreign, old or unexpected.
        replayed: an optional callback that receives the source of each replayed datagram.
        on_heal: called with the time when several lost nodes are back, which suggests that a partition has healed.
        on_off_ring: called with the time when a node is met that is not on the ring.
    """

    def __init__(
        self,
        uuid: UUID,
        sealing: AnnouncementSealing,
        listener: AnnouncementListener,
        first_sequence: int,
        random: Callable[[int], bytes],
        *,
        is_open: bool,
    ) -> None:
        self.is_open = is_open
        self.advertisement: Advertisement | None = None
        self.discarded = 0
        self.promptness = RttEstimator()
        self.replayed: Callable[[Place], None] | None = None
        self.on_heal: Callable[[float], None] = lambda _now: None
        self.on_off_ring: Callable[[float], None] = lambda _now: None
        self._returned, self._dropped_by = Quorum(), Quorum()
        self._rejoin_limit = TokenBucket(*_REJOIN_LIMIT)
        self._off_ring: set[UUID] = set()
        self._reports: list[bytes] = []
        self._uuid = uuid
        self._raw = uuid.bytes
        self._sealing = sealing
        self._listener = listener
        self._sequence = first_sequence
        self._tokens = Tokens(random)
        self._query_limit, self._reply_limit = TokenBucket(*QUESTIONS), TokenBucket(*QUESTIONS)
        self._known: dict[UUID, ProvenNode] = {}
        self._raw_known: dict[bytes, ProvenNode] = {}
        self._asked: BoundedTable[UUID, Asked] = BoundedTable(_MAX_ASKED)
        self._departed = DepartedNodes(_MAX_KNOWN)
        self._outgoing: list[tuple[Place, bytes]] = []
        self._content = b""
        self._flags = 0
        self._room = MAX_BODY
        self._due = inf
        self._transmit: Callable[[], None] | None = None
        self._repeat: Callable[[], None] | None = None

    def attach(self, transmit: Callable[[], None], repeat: Callable[[], None]) -> None:
        """Set the callbacks: `transmit` sends queued datagrams, `repeat` announces a changed advertisement."""
        self._transmit, self._repeat = transmit, repeat

    def detach(self) -> None:
        """Remove the callbacks."""
        self._transmit = self._repeat = None

    def transmit(self) -> None:
        """Send the datagrams that `ask`, `doubt` and `vouch` queued."""
        if (self._outgoing or self._reports) and self._transmit is not None:
            self._transmit()

    def repeat(self) -> None:
        """Announce the advertisement to all nodes now, and again shortly after."""
        if self._repeat is not None:
            self._repeat()

    def relocated(self) -> None:
        """Handle the loss of one of our addresses."""
        self._listener.relocated()

    # -- sending

    @property
    def met(self) -> int:
        """The number of nodes that are present."""
        return len(self._known)

    @property
    def is_all_on_ring(self) -> bool:
        """Whether this node and all known ones are on the ring, so that none relies on frequent announcements."""
        return not self._off_ring and self.advertisement is not None and self.advertisement.probe_interval > 0

    def knows(self, uuid: UUID, now: float) -> bool:
        """Whether a node is present, or to be ignored for now."""
        return uuid in self._known or self._departed.rests(uuid, now)

    def has_met(self, uuid: UUID) -> bool:
        """Whether a node was present earlier and has since departed."""
        return self._departed.sequence(uuid) >= 0

    @property
    def is_served(self) -> bool:
        """Whether datagrams can be sent."""
        return self._transmit is not None

    def is_beyond(self, uuid: UUID) -> bool:
        """Whether a known node does not receive our broadcasts."""
        return uuid in self._known and self._known[uuid].is_beyond

    def beyond(self) -> list[Place]:
        """Return the addresses of the nodes that do not receive our broadcasts."""
        return [known.place for known in self._known.values() if known.is_beyond]

    def update(self, advertisement: Advertisement) -> None:
        """Set the advertisement. Parts that do not fit are omitted, and flagged as such."""
        if advertisement == self.advertisement:
            return
        self.advertisement = advertisement
        content = encode_advertisement(advertisement, self._room)
        self._flags = 0 if content is not None else PARTIAL
        if content is None:
            content = encode_advertisement(
                replace(advertisement, headers={}, groups=(), services=()), self._room
            )
        self._content = content or b""

    def announcement(self, now: float) -> bytes:
        """Return the next datagram to broadcast."""
        return self._sealing.seal(self._body(KIND_ADVERTISEMENT, self._flags, NO_TOKEN, self._content, now))

    def ask(self, uuid: UUID, now: float) -> None:
        """Send a liveness query to a known node."""
        known = self._known.get(uuid)
        if known is not None:
            self._send_advertisement(uuid, known.place, ASKS | self._flags, NO_TOKEN, now)

    def doubt(self, witness: UUID, word: Word, now: float) -> None:
        """Send an indirect probe: ask a known node whether it has heard another one."""
        self._send_to_known(witness, KIND_DOUBT, encode_word(word), now)

    def vouch(self, witness: UUID, word: Word, now: float) -> None:
        """Reply to an indirect probe with the time that a node was last heard."""
        self._send_to_known(witness, KIND_VOUCH, encode_word(word), now)

    def report(
        self, uuid: UUID, suspicion: Suspicion, recipients: Iterable[UUID], now: float, *, broadcast: bool
    ) -> None:
        """Report a suspect node to known nodes, and to the whole link if `broadcast` is set."""
        content = encode_report(uuid, suspicion)
        for recipient in recipients:
            self._send_to_known(recipient, KIND_REPORT, content, now)
        if broadcast:
            self._reports.append(content)

    def reports_to_broadcast(self, copies: int, now: float) -> list[list[bytes]]:
        """Return `copies` datagrams for each queued report, and clear the queue. None looks like a replay."""
        reports, self._reports = self._reports, []
        return [[self._seal_report(content, now) for _ in range(copies)] for content in reports]

    def _seal_report(self, content: bytes, now: float) -> bytes:
        return self._sealing.seal(self._body(KIND_REPORT, BRIEF, NO_TOKEN, content, now))

    def returned(self, uuid: UUID, now: float) -> None:
        """Count a node that is back after it was unreachable, or after it had dropped us."""
        if self._returned.is_reached(uuid, now):
            self.on_heal(now)

    def call(self, callee: UUID, ticket: bytes, target: int, now: float) -> bool:
        """Ask a known node to connect to this one; return False if it is unknown."""
        return self._send_to_known(callee, KIND_CALL, encode_call(ticket, target), now)

    def datagrams_to_send(self) -> list[tuple[Place, bytes]]:
        """Return the queued datagrams with their destinations, and clear the queue."""
        outgoing, self._outgoing = self._outgoing, []
        return outgoing

    def next_timeout(self) -> float:
        """Return when to call `handle_timeout`, in monotonic seconds; infinite for never."""
        return self._due

    def handle_timeout(self, now: float) -> None:
        """Retry unanswered queries."""
        for uuid, asked in list(self._asked.items()):
            if now >= asked.due:
                self._ask_again(uuid, asked, now)
        self._due = max(
            min((asked.due for asked in self._asked.values()), default=inf), now + _MIN_SCAN_INTERVAL
        )

    def forget(self, uuid: UUID, until: float) -> None:
        """Treat a node as gone, and ignore it until `until` (monotonic seconds); then it must prove itself again."""
        known = self._known.pop(uuid, None)
        self._raw_known.pop(uuid.bytes, None)
        self._asked.pop(uuid, None)
        self._off_ring.discard(uuid)
        self._departed.add(uuid, known.highest if known is not None else -1, until)

    # -- receiving

    def is_redundant_beacon(self, beacon: bytes) -> bool:
        """Whether a datagram is a known node's plain beacon and not a goodbye, and therefore redundant."""
        return present_in(beacon) in self._raw_known

    def beacon_heard(self, uuid: UUID, place: Place, now: float, key: bytes | None = None) -> bool:
        """Handle a plain beacon or another sighting; return False if we must connect to its sender.

        `key` is the public key that it names, in a protected mesh.
        """
        if not announces(uuid):
            return False
        if self.knows(uuid, now):
            return True
        asked = self._asked.get(uuid)
        if asked is None or (asked.has_failed and self.has_met(uuid)):
            self._ask(uuid, place, NO_TOKEN, now)
            return True
        # A node whose announcements arrive will receive ours sooner or later; connecting does not help.
        return not asked.has_failed or asked.echo != NO_TOKEN

    def receive(self, datagram: bytes, place: Place, now: float) -> None:
        """Handle a datagram that begins with `MAGIC`. Never raises."""
        body = self._sealing.open(datagram)
        if body is None:
            self.discarded += 1
            return
        if self._is_repetition(body, place, now):
            return
        try:
            notice = decode_notice(body)
            if notice.uuid != self._uuid:
                self._handle_notice(notice, place, now)
        except ProtocolError:
            self.discarded += 1

    def _is_repetition(self, body: bytes, place: Place, now: float) -> bool:
        """Fast path for a known node's unchanged announcement; return False for anything else."""
        known = self._raw_known.get(body[UUID_AT])
        sequence = repetition(body, known.content) if known is not None else 0
        if known is None or sequence <= known.highest or place.host != known.place.host:
            return False
        known.said(sequence, now)
        known.seen_at = now
        known.is_beyond = False
        self._listener.heard(known.uuid, None, partial=False)
        return True

    def _handle_notice(self, notice: Notice, place: Place, now: float) -> None:
        uuid = notice.uuid
        known = self._known.get(uuid)
        if known is not None and notice.kind == KIND_REPORT and notice.flags & BRIEF:
            self._handle_broadcast_report(known, notice)
            return
        if notice.sequence <= (known.highest if known else self._departed.sequence(uuid)):
            self.discarded += 1
            # This older datagram was either replayed or reordered in transit.
            is_past = known.is_past(notice.sequence) if known else not self._departed.rests(uuid, now)
            if is_past and self.replayed is not None:
                self.replayed(place)
            return
        is_proven = notice.echo != NO_TOKEN and self._tokens.holds(notice.echo, now)
        if known is not None:
            known.said(notice.sequence, now)
            known.is_beyond = known.is_beyond and not notice.is_for_all
            self._follow(known, notice, place, now, is_proven=is_proven)
            if is_proven and notice.flags & ASKS and now > known.met_at + _HANDSHAKE_TIME:
                self._challenged_again(uuid, now)
            self._handle_known(known, notice, now)
        elif self._departed.rests(uuid, now) or notice.kind != KIND_ADVERTISEMENT:
            self.discarded += 1
        elif is_proven:
            self._meet(notice, place, now)
        else:
            self._challenge(notice, place, now)

    def _handle_broadcast_report(self, known: ProvenNode, notice: Notice) -> None:
        """Accept each report once. They are ordered separately, because the sender's pings often overtake them."""
        if notice.sequence <= known.last_report:
            self.discarded += 1
            return
        known.last_report = notice.sequence
        self._listener.reported(notice.uuid, *decode_report(notice.content))

    def _challenged_again(self, uuid: UUID, now: float) -> None:
        """Handle a challenge from a known node, which shows that it has dropped us."""
        self.returned(uuid, now)
        if self._dropped_by.is_reached(uuid, now) and self._rejoin_limit.take(now):
            self._listener.rejoined()

    def _challenge(self, notice: Notice, place: Place, now: float) -> None:
        """Query an unknown node, unless it was just queried."""
        asked = self._asked.get(notice.uuid)
        if asked is not None and asked.was_just_asked(now, asks=bool(notice.flags & ASKS)):
            return
        if self.is_open and self._is_foreign(notice.uuid, decode_advertisement(notice.content), now):
            return
        has_failed = asked is not None and asked.has_failed
        self._ask(notice.uuid, place, notice.token, now, is_beyond=notice.asks_unheard)
        if has_failed and (asked := self._asked.get(notice.uuid)) is not None:
            asked.has_failed = True

    def _is_foreign(self, uuid: UUID, advertisement: Advertisement, now: float) -> bool:
        """Whether a node belongs to another mesh; if so, it is ignored for a while."""
        if self.advertisement is None or advertisement.mesh == self.advertisement.mesh:
            return False
        self._departed.add(uuid, -1, now + _FOREIGN)
        self.discarded += 1
        return True

    def _meet(self, notice: Notice, place: Place, now: float) -> None:
        advertisement, uuid = decode_advertisement(notice.content), notice.uuid
        if len(self._known) >= _MAX_KNOWN or (self.is_open and self._is_foreign(uuid, advertisement, now)):
            return
        asked = self._asked.pop(uuid, None)
        known = ProvenNode(uuid, place, notice.sequence, notice.content, now)
        if asked is not None:
            known.is_beyond = asked.is_beyond
            self.promptness.answered(asked.asked_at, now)
        self._known[uuid] = self._raw_known[uuid.bytes] = known
        if not advertisement.probe_interval:
            self._off_ring.add(uuid)
            self.on_off_ring(now)
        if not self._listener.met(uuid, advertisement, place, partial=bool(notice.flags & PARTIAL)):
            self.forget(uuid, now)
            return
        if self.has_met(uuid):
            self.returned(uuid, now)
        if notice.flags & ASKS and (asked is None or asked.echo == NO_TOKEN):
            self._send_advertisement(uuid, place, self._flags, notice.token, now)

    def _follow(
        self, known: ProvenNode, notice: Notice, place: Place, now: float, *, is_proven: bool
    ) -> None:
        """Switch to a node's new address, if it has proved that address and gone silent at the old one."""
        if place.host == known.place.host:
            known.seen_at = now
            if is_proven:
                known.place = place
        elif now - known.seen_at > _MOVED and notice.kind == KIND_ADVERTISEMENT:
            if is_proven:
                known.place, known.seen_at = place, now
                self._listener.moved(notice.uuid, decode_advertisement(notice.content), place)
            elif self._query_limit.take(now):
                self._send_advertisement(notice.uuid, place, ASKS | self._flags, notice.token, now)

    def _handle_known(self, known: ProvenNode, notice: Notice, now: float) -> None:
        listener, uuid = self._listener, notice.uuid
        if notice.kind == KIND_ADVERTISEMENT:
            advertisement = None
            if notice.content != known.content:
                advertisement = decode_advertisement(notice.content)
                known.content = notice.content
            listener.heard(uuid, advertisement, partial=bool(notice.flags & PARTIAL))
            if notice.flags & ASKS and self._reply_limit.take(now):
                self._send_advertisement(uuid, known.place, self._flags, notice.token, now)
            return
        if notice.kind == KIND_CALL:
            listener.called(uuid, *decode_call(notice.content))
            return
        if notice.kind == KIND_REPORT:
            listener.heard(uuid, None, partial=False)
            listener.reported(uuid, *decode_report(notice.content))
            return
        word = decode_word(notice.content)
        listener.heard(uuid, None, partial=False)
        if notice.kind == KIND_DOUBT:
            listener.doubted(uuid, word)
        elif notice.kind == KIND_VOUCH:
            listener.vouched(uuid, word)

    # -- queries

    def _ask(self, uuid: UUID, place: Place, echo: bytes, now: float, *, is_beyond: bool = False) -> None:
        if not self._query_limit.take(now):
            return
        is_beyond = is_beyond or not place.interface
        self._asked[uuid] = asked = Asked(place, echo, now, self.promptness.delay(now), is_beyond=is_beyond)
        self._due = min(self._due, asked.due)
        self._send_advertisement(uuid, place, ASKS | self._flags, echo, now)

    def _ask_again(self, uuid: UUID, asked: Asked, now: float) -> None:
        if asked.is_at_end:
            del self._asked[uuid]
        elif asked.again(now, self.promptness.delay(now)) and self._query_limit.take(now):
            self._send_advertisement(uuid, asked.place, ASKS | self._flags, asked.echo, now)

    def _send_to_known(self, uuid: UUID, kind: int, content: bytes, now: float) -> bool:
        known = self._known.get(uuid)
        if known is not None:
            self._post(uuid, known.place, self._body(kind, 0, NO_TOKEN, content, now))
        return known is not None

    def _send_advertisement(self, uuid: UUID, place: Place, flags: int, echo: bytes, now: float) -> None:
        self._post(uuid, place, self._body(KIND_ADVERTISEMENT, flags, echo, self._content, now))

    def _post(self, _uuid: UUID, place: Place, body: bytes) -> None:
        """Queue a datagram for one node."""
        self._outgoing.append((place, self._sealing.seal(body)))

    def _body(self, kind: int, flags: int, echo: bytes, content: bytes, now: float) -> bytes:
        self._sequence += 1
        tokens = (self._tokens.current(now), echo)
        return encode_notice((kind, flags), self._raw, self._sequence, tokens, content)


_REORDER_WINDOW = 256
"""The reordering window: how many of a node's datagrams may still be in flight when a newer one arrives."""


class OpenAnnouncer(Announcer):
    """The announcer of a mesh without a secret, where any node can forge datagrams of any other.

    An attacker that can read the datagrams sent to a node is indistinguishable from it. Any other attacker
    cannot change a known node's record: a datagram from a different address is trusted only if it echoes one
    of our tokens, and otherwise counts at most as a sign of life.
    """

    def _handle_notice(self, notice: Notice, place: Place, now: float) -> None:
        known = self._known.get(notice.uuid)
        if known is not None:
            is_proven = notice.echo != NO_TOKEN and self._tokens.holds(notice.echo, now)
            if known.highest - notice.sequence > _REORDER_WINDOW:
                # Someone may have forged a datagram with a sequence far in the future.
                if is_proven:
                    known.highest = notice.sequence - 1
                else:
                    self._answer(known, notice, place, now)
            elif notice.sequence > known.highest and place.host != known.place.host and not is_proven:
                self._handle_unverified(known, notice, place, now)
                return
        super()._handle_notice(notice, place, now)

    def _answer(self, known: ProvenNode, notice: Notice, place: Place, now: float) -> None:
        """Answer a query that looks stale, because its sender needs the reply to prove that it is not."""
        if notice.flags & ASKS and place.host == known.place.host and self._reply_limit.take(now):
            self._send_advertisement(notice.uuid, known.place, self._flags, notice.token, now)

    def _handle_unverified(self, known: ProvenNode, notice: Notice, place: Place, now: float) -> None:
        """Handle an unverified datagram from a different address, and query the known address about any change."""
        if notice.kind == KIND_ADVERTISEMENT and notice.content != known.content:
            if self._reply_limit.take(now):
                self.ask(notice.uuid, now)
        else:
            self._handle_known(known, notice, now)
        self._follow(known, notice, place, now, is_proven=False)
