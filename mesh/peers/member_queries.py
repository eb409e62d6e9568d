"""Finds the members that no seed reports, because they or this node cannot reach one.

`docs/internals/wire/announcement.md` specifies the exchange.
A query has a Bloom filter of the nodes that its sender knows. The receiver sends it a member hint for each other peer,
and tells those about the sender, because NAT may let only one side make contact. A hint is treated like a gossip tuple.
"""

from ipaddress import IPv6Address, ip_address
from itertools import count, islice
from uuid import UUID

from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.wire import KIND_MEMBER_HINT, KIND_MEMBER_QUERY, Notice, checked_key
from covey.discovery.medium import SightingSink
from covey.discovery.reach import is_reachable
from covey.discovery.sighting import Sighting, udp_place
from covey.util.fields import Fields
from covey.util.logs import get_logger
from covey.util.rate_limits import TokenBucket

from .record import PeerRecord
from .suspicion import Stage
from .table import PeerTable

_log = get_logger(__name__)
_BITS_PER_NODE = 32
"""Bits of the filter for each known node. A node sets one of them, so a query overlooks about 3% of the missing nodes,
or more once the filter has reached `_MAX_BITS`."""
_MAX_BITS = 3800
"""Maximum size of the filter in bits, which fits into a datagram next to the largest certificate."""
_EXTRA_BITS = 128
"""Bits by which the filter's size varies, so that successive queries overlook different nodes."""
_REPEAT_AFTER = 30.0
"""Seconds before a reported node that has not become a peer is asked for again. Until then it is still being tried, and
hints for unreachable nodes would crowd out the useful ones."""
_MAX_HINTED = 16
"""Maximum number of nodes that are hinted at for one query. Each costs two datagrams, and the next query brings further
ones."""
_HINT_LIMIT = (8.0, 64.0)
"""Rate per second and burst of the pairs of hints that are sent, and of the hints that are accepted. A hint makes its
receiver contact an address, so no member may cause any number of them. The burst serves four full queries."""
_LOST_PERIOD = 17
"""Only one in this many queries asks for lost nodes behind NAT, most of which this node could not reach anyway. It is a
prime, so that the rotation seldom brings that query to the same few peers."""


class MemberQueries:
    """Sends and answers member queries, and passes member hints to `sink`."""

    def __init__(self, table: PeerTable, announcer: Announcer, sink: SightingSink) -> None:
        self._table = table
        self._announcer = announcer
        self._sink = sink
        # Start counting at this node's UUID, so that members that ask at the same time choose different peers.
        self._query_numbers = count(table.own.int)
        self._send_limit = TokenBucket(*_HINT_LIMIT)
        self._receive_limit = TokenBucket(*_HINT_LIMIT)

    def handle_notice(self, notice: Notice, now: float) -> None:
        """Handle a query or a hint. Raises ProtocolError if it is malformed."""
        if notice.kind == KIND_MEMBER_QUERY:
            self._handle_query(notice, now)
        else:
            self._handle_hint(notice, now)

    def ask(self, now: float) -> None:
        """Ask the next peer for the members that this node lacks."""
        number = next(self._query_numbers)
        # Every other query goes to a publicly reachable peer. Both kinds of query rotate through their candidates.
        peers = self._candidates(is_selective=number % 2 == 0)
        if not peers:
            return
        known = self._known(now, includes_lost=number % _LOST_PERIOD != 0)
        size = min(_BITS_PER_NODE * len(known), _MAX_BITS) + number % _EXTRA_BITS
        bits = 0
        for uuid in known:
            bits |= _bit_of(uuid, size)
        content = size.to_bytes(2) + bits.to_bytes((size + 7) // 8)
        peer = peers[number // 2 % len(peers)]
        self._announcer.send(peer.uuid, KIND_MEMBER_QUERY, content, now)
        self._announcer.transmit()

    def _known(self, now: float, *, includes_lost: bool) -> set[UUID]:
        """Return the nodes for which this node needs no hint."""
        table = self._table
        known = {table.own, *table.peers}
        for uuid, path in table.paths.items():
            is_being_tried = now < path.reported_at + _REPEAT_AFTER
            is_lost_behind_nat = path.is_indirect and uuid in table.retries.find
            if is_being_tried:
                known.add(uuid)
            if is_lost_behind_nat and includes_lost:
                known.add(uuid)
        moved = {uuid for uuid, peer in table.peers.items() if _may_have_moved(peer)}
        return known - moved

    def _candidates(self, *, is_selective: bool) -> list[PeerRecord]:
        """Return the peers to ask. Hubs are skipped, as they gossip all that they know; public peers know the most."""
        hubs = self._table.detector.hubs()
        is_present = self._announcer.is_present
        peers = [one for one in self._table.peers.values() if is_present(one.uuid) and not one.is_suspect]
        if hubs is not None:
            peers = [one for one in peers if not hubs.is_hub(one.uuid)]
        public = [one for one in peers if one.is_off_link and one.path.is_direct]
        if is_selective and public:
            return public
        return peers

    def _handle_query(self, notice: Notice, now: float) -> None:
        fields = Fields(notice.content, "a member query")
        size = fields.number(2)
        bits = fields.number((size + 7) // 8)
        asker = self._table.peers.get(notice.uuid)
        if asker is None or size == 0:
            return
        missing = [one for one in reversed(self._table.peers.values()) if not bits & _bit_of(one.uuid, size)]
        if asker.path.is_indirect:
            # The asker is behind NAT or a firewall. It seldom reaches other nodes that are too, so those come last.
            missing.sort(key=lambda one: one.path.is_indirect)
        usable = (one for one in missing if not one.is_suspect and _is_routable(one.endpoint))
        for record in islice(usable, _MAX_HINTED):
            if self._send_limit.take(now):
                self._send_hint(record, asker, now)
                self._send_hint(asker, record, now)

    def _send_hint(self, record: PeerRecord, to: PeerRecord, now: float) -> None:
        endpoint = record.endpoint.encode()
        content = record.uuid.bytes + len(endpoint).to_bytes(1) + endpoint
        if not self._announcer.is_open and record.public_key is not None:
            content += record.public_key
        self._announcer.send(to.uuid, KIND_MEMBER_HINT, content, now)

    def _handle_hint(self, notice: Notice, now: float) -> None:
        fields = Fields(notice.content, "a member hint")
        uuid = UUID(bytes=fields.take(16))
        endpoint = fields.text()
        key = None if self._announcer.is_open else checked_key(fields.take(32))
        if notice.uuid not in self._table:
            return  # Hints from unknown nodes are not trusted.
        if uuid == self._table.own:
            return
        peer = self._table.peers.get(uuid)
        if peer is not None and not _may_have_moved(peer):
            return
        if not _is_routable(endpoint):
            return
        if not self._receive_limit.take(now):
            return
        _log.debug("%s: member hint from %s at %s", uuid, notice.uuid, endpoint)
        if peer is None:
            # Plan retries, because gossip will not report the node again if this attempt fails.
            self._table.retries.find.add(uuid, now)
            self._sink(Sighting(uuid, "gossip", endpoint, key))
        elif place := udp_place(endpoint):
            # Query the peer there, because only its own reply may change its address.
            self._announcer.query(uuid, place, now)


def _bit_of(uuid: UUID, size: int) -> int:
    """Return the mask of a node's bit in a filter of `size` bits."""
    return 1 << (uuid.int % size)


def _may_have_moved(peer: PeerRecord) -> bool:
    return peer.silence.stage is Stage.SILENT and not peer.path.is_indirect


def _is_routable(endpoint: str) -> bool:
    """Whether an endpoint has a numeric address that means the same on every machine."""
    place = udp_place(endpoint)
    if place is None or not is_reachable(endpoint):
        return False
    address = ip_address(place.host)
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    return not (address.is_loopback or address.is_link_local)
