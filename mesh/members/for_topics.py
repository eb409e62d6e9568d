"""The methods of `Members` that serve topics, and the listener that passes their datagrams to them."""

import time
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import islice
from math import inf
from typing import TYPE_CHECKING
from uuid import UUID

from covey.discovery.announce.topics_listener import TopicsListener
from covey.discovery.relay.framing import Target
from covey.util.unexpected import contained

from ..completeness.holdings import Holdings
from ..completeness.needs import Need, anybody, may_hold, nobody
from ..completeness.prefixes import announces_match, digests_of, header_text, may_match, with_prefix
from ..completeness.tracker import Completeness, describe_silent
from ..config import SMALL_MESH
from ..connections.manager import Connections
from ..connections.wifi import wifi_addresses
from ..headers import HEADER_HOLDINGS, HEADER_PREFIXES, HEADER_TOPICS, TOPICS_PREFIX
from ..peer import Peer

if TYPE_CHECKING:
    from covey.messaging.events import SocketEvent
    from covey.security.mechanism import Security
    from covey.transports.transport import StreamTransport

    from ..connections.topics import NodeTopics
    from .last_look import LastLook


class MembersForTopics:
    """The part of `Members` that topics use. Unlike the rest of `Members`, it counts quarantined nodes as peers.

    Attributes:
        uuid: identifies the node to publishers and subscribers.
        multicast: the node's `multicast` option.
        is_protected: whether the node's traffic must be encrypted.
    """

    def __init__(
        self,
        connections: Connections,
        discovery: Completeness,
        *,
        look: LastLook,
        entered_at: Callable[[], float],
        on_tampering: Callable[[str, str], None],
    ) -> None:
        self.config = connections.config
        self.uuid = connections.config.uuid
        self._connections = connections
        self._table = connections.table
        self._entered_at = entered_at
        self._prefixes = ""
        self._is_publishing = False
        self._holdings = Holdings()
        self.discovery = discovery
        self._absent = discovery.absent
        self._look = look
        self._on_tampering = on_tampering
        """Called with the source and a description of forged traffic."""
        self.multicast = connections.config.multicast
        self.is_protected = connections.config.trust is not None

    def as_peer(self) -> Peer:
        """Return this node as the sender of its own messages."""
        config = self.config
        groups = frozenset(self._connections.groups)
        endpoint = f"tcp://127.0.0.1:{self._connections.ports.port}"
        return Peer(self.uuid, config.name, endpoint, config.headers, groups, "self", time.time())

    def entered_at(self) -> float:
        """Return the monotonic time at which the node entered the mesh."""
        return self._entered_at()

    async def wait_for_discovery(self, topics: Collection[str] | None = None) -> None:
        """Wait until a new node has had time to find its peers, or only the subscribers of some topics."""
        absent = self._absent
        await self.discovery.wait_for_anybody(anybody if topics is None else _subscribing(topics))
        await absent.wait(nobody)
        # A node without topics of its own is looking for keepers, so any subscriber may matter.
        subscribes = _subscribing(topics or self.discovery.own_topics() or None)
        await absent.wait(
            lambda one: subscribes(one) and absent.is_listed(one), until=self.discovery.members_due
        )

    # -- absent subscribers

    def busy_subscribers(self, topics: Collection[str]) -> list[UUID]:
        """Return the members that may want one of these topics, but have been too busy to meet this node."""
        return [member.uuid for member in self._absent.busy(_subscribing(topics))]

    async def wait_for_absent_subscribers(self) -> None:
        """Wait until the members that may want a published topic have entered, or count as dead."""
        await self._absent.wait(self.discovery.is_subscriber)

    def name_absent_subscribers(self, since: float) -> None:
        """Log, once for each, the absent members that miss messages, for a wait that began at a loop time."""
        self.discovery.name_absent(self.discovery.is_subscriber, since=since)

    async def look_for_subscribers(self, topic: str) -> None:
        """Give a topic's subscribers a few seconds to meet this node if it is new, and log those that are absent."""
        await self._look.search()
        await self.discovery.wait_briefly(_subscribing([topic]))
        self.discovery.name_absent(_subscribing([topic]))

    # -- absent holders

    async def wait_for_holders(self, pattern: str, knows_holders: Callable[[], bool]) -> None:
        """Like `wait_for_discovery`, for a read. It skips the evasive members once it knows who holds its values."""
        await self.discovery.find_holders(_holding(pattern), knows_holders)

    def absent_holders(self, pattern: str) -> str:
        """Return which members this node has yet to meet, although they may hold matching values; empty for none."""
        need = _holding(pattern)
        absence = self.discovery.absence(need)
        if self._absent.list(need) or not self._table.peers:
            return "; ".join(absence.reasons)
        members = max(self._absent.count_listed(need), absence.members if absence.reasons else 0)
        return describe_silent(members) if members else ""

    def has_absent_holders(self, pattern: str) -> bool:
        """Return whether `absent_holders` are known to exist. Those behind a server that has not answered are not."""
        need = _holding(pattern)
        return bool(self._absent.list(need) or self._absent.count_listed(need))

    def lost_keepers(self, pattern: str, answered: Collection[str], *, since: float = inf) -> list[str]:
        """Return the names of the keepers of a pattern that may only be cut off, or have died since a loop time.

        Args:
            answered: the patterns of the keepers that have answered, and so replace a lost one.
        """
        lost = self._absent.list(lambda one: one.is_lost and one.may_store(pattern, answered), since=since)
        return [member.name for member in lost]

    def warn_of_absent_holders(self, pattern: str) -> None:
        """Log, once for each, the members and servers whose values a read has done without."""
        self.discovery.warn_of_absent(_holding(pattern))

    def name_lost_holders(self, pattern: str, answered: Collection[UUID], since: float) -> None:
        """Log, once for each, the lost members that have not `answered` a read that began at a loop time."""
        self.discovery.name_absent(
            lambda one: one.is_lost and one.uuid not in answered and one.may_hold(pattern), since=since
        )

    def may_be_absent(self, uuid: UUID) -> bool:
        """Return whether a node may be one of the `absent_holders`. Any other unknown node is out of reach."""
        return self._absent.may_include(uuid) or self.discovery.is_searching()

    def may_hold(self, uuid: UUID, pattern: str) -> bool:
        """Return whether a publisher may have a value that matches a pattern, judged by what it has announced."""
        record = self._table.peers.get(uuid)
        if record is None:
            member = self._absent.get(uuid)
            return member is None or may_hold(member.advertisement, pattern)
        announcer = self._connections.announcer
        advertisement = announcer.advertisement_of(uuid)
        if advertisement is None or record.may_be_outdated or announcer.has_untold_change(uuid):
            return True
        return not record.announces_silence and may_hold(advertisement, pattern)

    # -- peers

    async def wait_for_announced(self) -> None:
        """Wait for the answers of seeds, and for the nodes that are announced but not reached yet."""
        await self._connections.arrivals.wait()

    def is_subscribing(self, uuid: UUID) -> bool:
        """Return whether a node is among the `subscribing_peers`."""
        table = self._table
        record = table.peers.get(uuid)
        if record is not None and table.subscribes(record):
            return True
        return uuid in self._connections.arrivals and self._may_want_own_topics(uuid)

    def subscribing_peers(self) -> Collection[UUID]:
        """Return the peers that announce at least one subscription."""
        peers = self._table.subscribers()
        # Nodes that are not reached yet may subscribe, too.
        return [*peers, *filter(self._may_want_own_topics, self._connections.arrivals.expected())]

    def _may_want_own_topics(self, uuid: UUID) -> bool:
        """Return False if other members have described a node, and it wants none of this node's topics."""
        return not self.discovery.can_do_without(
            uuid, lambda member: member.may_subscribe(self.discovery.own_topics() or None)
        )

    def announces_match(self, uuid: UUID, topics: Collection[str]) -> bool:
        """Return whether a peer has announced prefixes that may match one of these topics."""
        peers = self._table.peers
        return self.may_subscribe(uuid) and announces_match(peers[uuid].announced_prefixes, topics)

    def evasive_subscribers(self, topics: Collection[str]) -> Collection[UUID]:
        """Return the evasive peers whose announced prefixes may match one of these topics."""
        peers = self._table.peers
        return [
            uuid for uuid, record in peers.items() if record.is_evasive and self.announces_match(uuid, topics)
        ]

    def may_want(self, uuid: UUID, topic: str) -> bool:
        """Return whether a node may subscribe to a topic, judged by the prefixes that it has announced."""
        record = self._table.records.get(uuid)
        # Assume interest if the peer is unknown, or is beyond the link, where its advertisement may be outdated.
        if record is None or record.is_off_link:
            return True
        return may_match(digests_of(record.announced_prefixes), [topic])

    def connection_failed(self, uuid: UUID, *, has_stalled: bool) -> None:
        """Report that a connection to a node has broken, or was closed because its data stayed unacknowledged."""
        self._connections.connection_failed(uuid, has_stalled=has_stalled)

    def may_subscribe(self, uuid: UUID) -> bool:
        """Whether a node is a peer, even an evasive one, that has not ended its subscriptions."""
        record = self._table.peers.get(uuid)
        return record is not None and not record.has_no_subscriptions

    def lost_peers(self) -> Collection[UUID]:
        """Return the nodes that may still have been running at their last exit. Some have entered again since."""
        return self._table.lost_peers

    def mesh_identity(self) -> bytes | None:
        """Return what distinguishes the node's mesh from the account's other meshes; None in a test network."""
        config = self.config
        if config.test_port:
            return None
        credentials = b"open" if config.trust is None else config.trust.mesh_identity()
        return config.mesh.encode() + b"\0" + credentials

    def is_peer(self, uuid: UUID) -> bool:
        """Return whether a node has entered."""
        return uuid in self._table.peers

    def name_of(self, uuid: UUID) -> str:
        """Return what to call a node in a warning."""
        record = self._table.records.get(uuid)
        if record is not None and record.name:
            return record.name
        member = self._absent.get(uuid)
        return uuid.hex if member is None else member.name

    def knows(self, uuid: UUID) -> bool:
        """Return whether a node is a peer, or is about to become one."""
        return uuid in self._table.records

    def is_responsive(self, uuid: UUID) -> bool:
        """Return whether a node is known and not evasive."""
        record = self._table.records.get(uuid)
        return record is not None and not record.is_evasive

    def may_be_distant(self, uuid: UUID) -> bool:
        """Return whether a node's only measured round trip was slow. Its timeouts are still those for a LAN."""
        record = self._table.records.get(uuid)
        return record is not None and record.path.timing.may_be_slow

    def may_be_leaving(self, uuid: UUID) -> bool:
        """Return whether a peer's goodbye has arrived, and is still being verified."""
        record = self._table.records.get(uuid)
        return record is not None and record.leaving.is_verifying

    def public_key_of(self, uuid: UUID) -> bytes | None:
        """Return the key that a known node has proved; None in an open mesh."""
        record = self._table.records.get(uuid)
        return None if record is None else record.public_key

    # -- the size of the mesh

    def is_mesh_large(self) -> bool:
        """Return whether the mesh has too many publishers for connecting to all of them."""
        connections = self._connections
        limit = connections.config.small_mesh
        if connections.membership.size > limit and self._has_more_publishers_than(limit):
            return True
        # Trust a member's report too, or a new node would connect to the first publishers that it meets, only because
        # it has not met the others. The report shows only that `SMALL_MESH` is exceeded, so it says nothing about a
        # higher limit.
        return limit <= SMALL_MESH and connections.announcer.is_mesh_reported_large(connections.clock())

    def _has_more_publishers_than(self, limit: int) -> bool:
        # This node counts itself too, so that all members arrive at the same number of publishers.
        peers = self._table.peers.values()
        others = (
            record for record in peers if not record.announces_silence and HEADER_TOPICS in record.headers
        )
        return self._is_publishing + len([*islice(others, limit + 1)]) > limit or not limit

    def is_silent_among_many(self, uuid: UUID) -> bool:
        """Return whether a peer has never published, in a mesh with too many nodes for connecting to all of them."""
        connections = self._connections
        record = connections.table.records.get(uuid)
        is_silent = record is not None and record.announces_silence
        return is_silent and connections.membership.size > connections.config.small_mesh

    # -- datagrams and whispers

    def answers_interests(self, uuid: UUID) -> bool:
        """Return whether a peer exchanges datagrams with this node, and so can solicit it."""
        return self._connections.announcer.is_present(uuid)

    def max_datagram_frame(self) -> int:
        """Return the size of the largest frame for `send_datagram`."""
        return self._connections.announcer.max_content

    def reply_time(self, uuid: UUID) -> float:
        """Return the seconds that a slow path or an overload may add to a node's reply."""
        connections = self._connections
        return 2 * connections.table.round_trip(uuid) + connections.announcer.rtt.delay(connections.clock())

    def send_datagram(self, uuid: UUID, frame: bytes) -> None:
        """Send a frame of `interest.py` to a node in a datagram, which may get lost."""
        announcer = self._connections.announcer
        announcer.send_topics_frame(uuid, frame, self._connections.clock())
        announcer.transmit()

    def whisper(self, uuid: UUID, frame: bytes, *, may_connect: bool) -> None:
        """Send a frame to a peer's mailbox, if a connection to it exists or `may_connect` is set."""
        connections = self._connections
        if uuid not in connections.table:
            return
        if may_connect or connections.is_connected(uuid):
            connections.send(uuid, (TOPICS_PREFIX, frame))

    # -- announcements

    def mark_leaving(self, uuid: UUID) -> None:
        """Note that a publisher has sent its final frame."""
        self._table.departures.topics_ended(uuid)

    def mark_publishing(self, uuid: UUID) -> None:
        """Note that a peer publishes, although that announcement may not have arrived."""
        self._connections.publishers.mark_publishing(uuid)

    def announce_publishing(self) -> None:
        """Announce that this node publishes, so that subscribers connect to it."""
        self._is_publishing = True
        self._announce_holdings()

    def announce_kept(self, topic: str) -> None:
        """Announce that this node keeps a value of a topic, so that reads wait for it while it is silent."""
        self._update_holdings(self._holdings.with_kept(topic))

    def announce_stored(self, pattern: str) -> None:
        """Like `announce_kept`, for the pattern of a keeper."""
        self._update_holdings(self._holdings.with_stored(pattern))

    def _update_holdings(self, holdings: Holdings) -> None:
        if holdings != self._holdings:
            self._holdings = holdings
            self._announce_holdings()

    def _announce_holdings(self) -> None:
        """Announce that this node publishes, and of which topics it has values."""
        if (advertisement := self._connections.announcer.advertisement) is None:
            return
        digests = self._holdings.encode()
        text = header_text(digests, self.config.trust) if digests else ""
        self._connections.announce(is_silent=False, headers={**advertisement.headers, HEADER_HOLDINGS: text})

    def announce_subscribing(self, *, subscribes: bool) -> None:
        """Announce whether this node has subscriptions, so that leaving publishers know to wait for it."""
        self._connections.announce_subscribing(subscribes=subscribes)
        if self._prefixes:
            # Clear the announced prefixes. Publishers would otherwise apply them to the next subscription, whose own
            # prefix can arrive later than a call.
            self._prefixes = ""
            self.announce_prefixes()

    def announce_prefix(self, prefix: bytes, suffix: bytes) -> None:
        """Announce a subscription to topics that begin and end like this, until the last subscription ends."""
        prefixes = with_prefix(self._prefixes, prefix, suffix)
        if prefixes != self._prefixes:
            self._prefixes = prefixes
            self.announce_prefixes()

    def announce_prefixes(self) -> None:
        """Announce the subscribed prefixes. Their header also depends on the keys that this node accepts."""
        advertisement = self._connections.announcer.advertisement
        is_announced = advertisement is not None and HEADER_PREFIXES in advertisement.headers
        if self._prefixes or is_announced:
            text = header_text(self._prefixes, self.config.trust)
            self._connections.set_header(HEADER_PREFIXES, text)

    # -- connections

    def watch_silent_peers(self, *, enabled: bool) -> None:
        """Start or stop connecting to peers that publish nothing. Each start needs its own stop."""
        self._connections.publishers.watch_all(enabled=enabled)

    def client_security(self, public_key: bytes | None) -> Security | None:
        """Return the security settings for a connection to the owner of a key."""
        return self.config.client_security(public_key)

    def local_address(self, endpoint: str) -> str:
        """Return the source address that this node uses to reach an endpoint."""
        return self._connections.core.outbound.own.source_address(endpoint)

    def transport_to(self, peer: UUID, direct: StreamTransport) -> StreamTransport:
        """Return the transport that reaches a peer, which may fall back to a relay."""
        return self._connections.dialer.transport(peer, Target.TOPICS, direct)

    def on_connection_event(self, event: SocketEvent) -> None:
        """Handle an event of a connection to a publisher."""
        if (on_event := self._connections.outgoing.on_event) is not None:
            on_event(event)

    def peer_name(self, uuid: bytes) -> str:
        """Return the name of a peer for the log."""
        record = self._table.records.get(UUID(bytes=uuid)) if len(uuid) == 16 else None
        return uuid.hex() if record is None else record.name

    def wifi_members(self) -> Iterable[tuple[str, str]]:
        """Return the name and address of each peer interface that uses Wi-Fi."""
        return wifi_addresses(self._table.peers.values())

    def on_forged_datagram(self, source: str) -> None:
        """Report a multicast datagram that was not sent by the feed's publisher."""
        self._on_tampering(source, "a forged datagram in a multicast topic")

    def sent_counters(self) -> dict[bytes, tuple[int, int]]:
        """Return the number of whispers, shouts and calls to each peer, by UUID, and their bytes."""
        return self._connections.outgoing.sent()


def _subscribing(topics: Collection[str] | None) -> Need:
    """Return the need of messages on some topics. None stands for any topic."""
    return lambda member: member.may_subscribe(topics)


def _holding(pattern: str) -> Need:
    """Return the need of a read for the members that are alive."""
    return lambda member: not member.is_lost and member.may_hold(pattern)


class TopicDatagrams(TopicsListener):
    """Passes frames between the announcer and the topics; the base class documents the methods."""

    # ruff: noqa: D102

    def __init__(self, topics: NodeTopics) -> None:
        self._topics = topics

    def offer(self, uuid: UUID, room: int) -> bytes | None:
        return self._topics.offer_interest(uuid, room)

    def repeat(self, uuid: UUID, room: int) -> bytes | None:
        return self._topics.unanswered_interest(uuid, room)

    def met(self, uuid: UUID, frames: Sequence[bytes], *, is_silent: bool) -> bytes:
        with contained("an interest or a solicitation"):
            return self._topics.handle_meeting(uuid, frames, is_silent=is_silent)
        return b""

    def received(self, uuid: UUID, frame: bytes) -> None:
        with contained("an interest or a solicitation"):
            self._topics.handle_datagram(uuid, frame)
