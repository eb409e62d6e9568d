"""Tells new nodes about the members that do not answer them, and decodes what others tell this one.

A suspended member cannot tell a new node anything, so that node sends a *prefix query* to members that have heard it
before. The answer has the member's prefixes, and says whether it is evasive, whether it has published, and whether its
path is slow. A *description* adds what the member has announced. No census lists the members that are lost, so a new
node gets their descriptions unasked.
"""

import enum
from collections.abc import Collection, Iterator
from itertools import islice
from struct import Struct, iter_unpack
from typing import NamedTuple
from uuid import UUID

from msgspec.structs import replace

from covey.discovery.announce.census import fingerprint
from covey.discovery.announce.roll_call import Description
from covey.discovery.announce.wire import (
    KIND_PREFIX_ANSWER,
    KIND_SILENT_MEMBER,
    Advertisement,
    Notice,
    decode_reference,
    encode_reference,
)
from covey.discovery.sighting import Place, udp_place
from covey.endpoint import without_port
from covey.errors import ProtocolError
from covey.util import timeouts
from covey.util.rate_limits import TokenBucket

from ..connections.manager import Connections
from ..headers import HEADER_HOLDINGS, HEADER_PREFIXES
from ..peer import Peer
from ..peers.path import Route
from ..peers.record import PeerRecord, is_idle
from . import holdings
from .needs import AbsentMember, State
from .prefixes import shareable_digests
from .table import MEMORY, AbsentTable

MAX_QUERIED = 8
"""Maximum number of members in one query. Each gets an answer of its own, so this bounds what one datagram can
cause."""
_PORT_CHECK_LIMIT = (1.0, 2.0 * MAX_QUERIED)
"""Rate per second and burst of the checks of ports that queries cause. Each stays in the backlog of a busy peer."""
_LOST_LIMIT = (100.0, 200.0)
"""Rate per second and burst of the descriptions of lost members that no query has asked for."""
_WITNESSES = 8
"""About this many members of a larger mesh tell a new node of the lost ones. All of them would flood it."""
_FINGERPRINT = Struct("!H")
_REFERENCE_SIZE = 20
"""Bytes of a UUID and a number, as `encode_reference` writes them."""
_STATE_BITS = 16
"""An answer's number has the `MemberState` in this many low bits, and the milliseconds of a slow round trip above
them."""
_MAX_MILLISECONDS = 8000
"""The longest round trip that an answer can report, so that a wrong one cannot delay a new node without limit."""


class MemberState(enum.IntFlag):
    """The flags of an answer."""

    EVASIVE = 1
    SILENT = 2
    """The member has never published, and so has no values."""
    NO_SUBSCRIPTIONS = 4


class Answer(NamedTuple):
    """The answer to a prefix query about one member.

    Attributes:
        digests: the member's prefixes; empty if they are unknown.
        round_trip: the seconds from the informant to the member and back, if that path is slow.
    """

    uuid: UUID
    digests: str
    state: MemberState
    round_trip: float

    @classmethod
    def decode(cls, content: bytes) -> Answer:
        """Return the answer in a notice. Raises ProtocolError if it is malformed."""
        member, number = decode_reference(content)
        digests = content[_REFERENCE_SIZE:].decode(errors="replace")
        round_trip = min(number >> _STATE_BITS, _MAX_MILLISECONDS) / 1000
        return cls(UUID(bytes=member), digests, MemberState(number & sum(MemberState)), round_trip)


def encode_query(fingerprints: Collection[int]) -> bytes:
    """Return a query about up to `MAX_QUERIED` nodes. With none, it asks about the neighbours that may be keepers."""
    return b"".join(map(_FINGERPRINT.pack, fingerprints))


class Informant:
    """Remembers the peers that this node has lost, and answers prefix queries.

    Attributes:
        has_pins: whether each member chooses its own peers, so that a census may list nodes that will never answer.
    """

    def __init__(self, connections: Connections, absent: AbsentTable) -> None:
        self._connections = connections
        self._absent = absent
        self._table = connections.table
        self._announcer = connections.announcer
        self._trust = connections.config.trust
        self._port_check_limit = TokenBucket(*_PORT_CHECK_LIMIT)
        self._lost_limit = TokenBucket(*_LOST_LIMIT)
        self.has_pins = self._trust is not None and bool(self._trust.members_digest)

    # -- lost members

    def peer_died(self, record: PeerRecord, may_run: bool) -> None:  # noqa: FBT001
        """Put a peer into the table that is about to exit without a goodbye."""
        if not record.speaks_covey:
            return
        member = self._absent.put(self._description_of(record, self._connections.clock()), State.LOST, MEMORY)
        member.may_run = may_run
        member.was_busy = record.silence.has_stalled
        member.location = _host_of(record.endpoint), self._announcer.link_of(record.uuid)

    def peer_entered(self, peer: Peer) -> None:
        """Forget a lost member whose successor has entered, as after a reboot."""
        if peer.uuid in self._table.lost_peers:
            return  # The peer has returned itself, and succeeds nobody.
        for member in self._absent.members(State.LOST):
            address, _ = member.location
            if (member.name, address) == (peer.name, _host_of(peer.endpoint)):
                self._absent.remove(member.uuid)

    def tell_of_lost(self, asker: UUID, place: Place) -> None:
        """Describe the lost members to a node that is about to get a census, those with a keeper first."""
        if not self._absent or asker in self._table.lost_peers:
            return  # A former peer has seen the losses itself, and after a partition all of them ask at once.
        if (asker.int ^ self._table.own.int) % (1 + len(self._table.peers)) >= _WITNESSES:
            return
        now = self._connections.clock()
        lost = sorted(self._lost_for(place), key=lambda member: not member.may_store("", ()))
        for member in lost[:MAX_QUERIED]:
            if self._lost_limit.take(now):
                self._describe_lost(asker, place, member, now)

    def _lost_for(self, place: Place) -> Iterator[AbsentMember]:
        """Yield the former peers that may only be cut off, if a node at a place could have reached and needed them."""
        if self.has_pins:
            return  # With pinned keys, a lost peer may distrust the asker.
        for member in self._absent.members(State.LOST):
            address, link = member.location
            was_in_reach = bool(address) and link in ("", place.interface)
            if member.may_run and was_in_reach and not is_idle(member.advertisement, ""):
                yield member

    def _describe_lost(self, asker: UUID, place: Place, member: AbsentMember, now: float) -> None:
        description = replace(member.description, silence=now - member.heard_at, is_lost=True)
        if content := description.encode(self._announcer.max_content):
            self._announcer.describe_absent(asker, place, content, now)

    # -- queries

    def handle_query(self, notice: Notice, now: float) -> None:
        """Answer a prefix query. Raises ProtocolError if it is malformed."""
        if len(notice.content) % _FINGERPRINT.size or len(notice.content) > MAX_QUERIED * _FINGERPRINT.size:
            raise ProtocolError(f"a prefix query has up to {MAX_QUERIED} fingerprints")
        wanted = {number for (number,) in iter_unpack(_FINGERPRINT.format, notice.content)}
        if not wanted:
            wanted = {
                record.fingerprint for record in islice(self._possible_keepers(notice.uuid), MAX_QUERIED)
            }
        for uuid, record in self._table.peers.items():
            if record.fingerprint not in wanted:
                continue
            # An answer that a member is evasive or dead lets the asker stop waiting for it. Never give one about a
            # member that has announced a change without sending it. The change may be a list that revokes this node, so
            # the asker must hear from that member.
            may_be_spared = not self._announcer.has_untold_change(uuid)
            if may_be_spared:
                # The description goes first, because the answer may end the asker's wait.
                self._describe(notice.uuid, record, now)
            self._answer(notice.uuid, record, now, is_evasive=may_be_spared and record.is_evasive)
            if may_be_spared and self._needs_port_check(record):
                self._answer_if_killed(notice.uuid, record, now)
        if self._absent and (place := self._announcer.direct_place(notice.uuid)) is not None:
            for member in self._lost_for(place):
                if fingerprint(member.uuid) in wanted:
                    self._describe_lost(notice.uuid, place, member, now)

    def _describe(self, asker: UUID, record: PeerRecord, now: float) -> None:
        """Send what a peer has announced, so that the asker can wait for it, or do without it."""
        if record.silence.is_closed or not self._announcer.is_present(record.uuid):
            return
        description = self._description_of(record, now)
        if self.has_pins and not description.advertisement.headers[HEADER_PREFIXES]:
            return  # Describe nothing, because with pinned keys the peer may distrust the asker.
        content = description.encode(self._announcer.max_content)
        if content is None:
            return
        is_monitored = record.is_evasive or record.health.is_neighbour
        if is_monitored:
            self._announcer.send(asker, KIND_SILENT_MEMBER, content, now)
        elif not record.may_be_outdated and (place := self._announcer.direct_place(asker)) is not None:
            self._announcer.describe_absent(asker, place, content, now)

    def _description_of(self, record: PeerRecord, now: float) -> Description:
        latest = self._announcer.advertisement_of(record.uuid)
        announced = latest or Advertisement(record.name, 1, 0)
        headers = {**record.headers, **announced.headers}
        headers[HEADER_PREFIXES] = shareable_digests(record.announced_prefixes, self._trust)
        if latest is None or record.may_be_outdated or self._announcer.has_untold_change(record.uuid):
            headers[HEADER_HOLDINGS] = holdings.UNKNOWN
        current = replace(
            announced,
            headers=headers,
            groups=tuple(sorted(record.groups)),
            services=tuple(sorted(record.services)),
            is_silent=record.is_silent,
            has_no_subscriptions=record.has_no_subscriptions,
        )
        return Description(record.uuid, current, now - record.health.heard_at, record.is_evasive)

    def _possible_keepers(self, asker: UUID) -> Iterator[PeerRecord]:
        """Yield the other peers on a node's link that both publish and subscribe."""
        link = self._announcer.link_of(asker)
        for uuid, record in self._table.peers.items():
            is_neighbour = uuid != asker and not record.is_off_link and self._announcer.link_of(uuid) == link
            if is_neighbour and not (record.is_silent or record.has_no_subscriptions):
                yield record

    def _needs_port_check(self, record: PeerRecord) -> bool:
        """Whether to check if a neighbour was killed unnoticed, because the asker's quarantine lasts until it knows."""
        if self._trust is None or not self._trust.enforces_permissions:
            return False
        if record.is_evasive or record.is_connected:
            return False  # A killed peer's connection breaks at once, which makes it evasive.
        # Check only a port that is known to be open, because otherwise a refusal may come from a firewall.
        return record.path.connections is Route.DIRECT and not record.is_off_link

    def _answer_if_killed(self, asker: UUID, record: PeerRecord, now: float) -> None:
        """Check a peer's port, and tell the asker that the peer is evasive if the port is closed.

        The peer's exit is left to the failure detector, which also pings.
        """

        def checked(failure: OSError | None) -> None:
            if isinstance(failure, ConnectionRefusedError):
                self._answer(asker, record, now, is_evasive=True)
                self._announcer.transmit()

        mailbox = udp_place(record.endpoint)
        if mailbox is not None and self._port_check_limit.take(now):
            self._connections.check_port(mailbox, timeouts.PORT_CHECK.seconds, None, checked)

    def _answer(self, asker: UUID, record: PeerRecord, now: float, *, is_evasive: bool) -> None:
        header = "" if record.may_be_outdated else shareable_digests(record.announced_prefixes, self._trust)
        timing = record.path.timing
        is_late = is_evasive or timing.is_slow
        is_informative = bool(header) or is_late or record.is_silent or self.has_pins
        if not is_informative:
            return

        state = MemberState(0)
        if is_evasive:
            state |= MemberState.EVASIVE
        if record.is_silent:
            state |= MemberState.SILENT
        if record.has_no_subscriptions:
            state |= MemberState.NO_SUBSCRIPTIONS
        milliseconds = min(round(1000 * timing.rtt), _MAX_MILLISECONDS) if timing.is_slow else 0
        number = milliseconds << _STATE_BITS | state.value
        content = encode_reference(record.uuid.bytes, number) + header.encode()
        self._announcer.send(asker, KIND_PREFIX_ANSWER, content, now)


def _host_of(endpoint: str) -> str:
    return without_port(endpoint.removeprefix("tcp://"))
