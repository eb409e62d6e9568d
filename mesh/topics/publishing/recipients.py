"""All subscribers of a publisher, and the peers that subscribe to topics but have not connected."""

from collections.abc import Collection, Iterable, Iterator
from operator import attrgetter
from uuid import UUID

from covey.messaging.pipe import Pipe
from covey.messaging.waiting import Pending

from ...members.interface import Members
from ..log.batch import ENCODING
from ..log.cursor import Cursor
from ..log.log import Log
from .batching import CountedTopic
from .recipient import Recipient
from .session import Session
from .summaries import NewestKept, Receivers

_owner_of = attrgetter("owner")


def recipients_of(topic: CountedTopic) -> Iterator[tuple[Recipient, Cursor]]:
    """Yield the cursors of a topic that belong to subscribers, each with its owner."""
    for cursor in topic.cursors:
        if isinstance(cursor.owner, Recipient):
            yield cursor.owner, cursor


class Recipients:
    """Compares what peers announce with the connections and solicitations of a publisher.

    Attributes:
        subscribers: the subscribers that have a connection.
        sessions: the nodes that have cursors or a solicitation, with a connection or without.
        waiting: the nodes whose patterns are known to match nothing here.
    """

    def __init__(self, log: Log[CountedTopic], host: Members) -> None:
        self.subscribers: dict[Pipe, Recipient] = {}
        self.sessions: dict[UUID, Session] = {}
        self.waiting: Collection[UUID] = ()
        self.topics = log.topics
        self.now = log.now
        self.flush = log.flush
        self._log = log
        self._host = host
        self._counted: set[Recipient] = set()
        """The subscribers that `publish` reports."""
        self._expected = self.connecting(())
        """The nodes that `expects_listeners` has last found."""

    def __iter__(self) -> Iterator[Recipient]:
        return iter(dict.fromkeys([*self.subscribers.values(), *self.sessions.values()]))

    def recount(self, topic: CountedTopic) -> None:
        """Update the number of subscribers that `publish` reports for a topic."""
        topic.receivers = len(self._counted.intersection(map(_owner_of, topic.cursors)))
        topic.needs_recount = False

    def invalidate(self, topic: CountedTopic) -> None:
        """Have the next message of a topic count its subscribers again."""
        topic.needs_recount = True

    def invalidate_topics_of(self, recipient: Recipient) -> None:
        """Invalidate the topics of a subscriber whose `is_counted` may have changed."""
        if recipient.is_counted == (recipient in self._counted):
            return
        self._counted ^= {recipient}
        patterns = (pattern for cursor in recipient.cursors.values() for pattern in cursor.patterns)
        for topic in {topic for pattern in patterns for topic in self._log.index.matching(pattern)}:
            self.invalidate(topic)

    def has_connected(self, topic: CountedTopic, count: int) -> bool:
        """Return whether at least this many connections get a topic."""
        if len(self.subscribers) < count:
            return False
        return len({owner for owner, cursor in recipients_of(topic) if cursor.outlet is not None}) >= count

    def nodes_of(self, name: str) -> tuple[set[UUID], set[UUID]]:
        """Return the connected nodes that subscribe to a topic, and those of them that get it by multicast."""
        topic = self.topics.get(name)
        if topic is None:
            return set(), set()
        attached = [(owner, cursor) for owner, cursor in recipients_of(topic) if cursor.outlet is not None]
        by_multicast = {owner.uuid for owner, cursor in attached if _is_fed(owner, cursor)}
        return {owner.uuid for owner, _ in attached}, by_multicast

    # -- traffic reports

    def receivers_of(self, name: str) -> Receivers:
        """Implement `ReportedTable.receivers_of`."""
        topic = self.topics[name]
        attached = [(owner, cursor) for owner, cursor in recipients_of(topic) if cursor.outlet is not None]
        owners = dict.fromkeys(owner for owner, _ in attached)
        nodes = tuple((owner.uuid.bytes, owner.dropped[topic.name]) for owner in owners if not owner.is_plain)
        fed = {owner for owner, cursor in attached if _is_fed(owner, cursor)}
        delay = max((owner.delay_of(cursor) for owner, cursor in attached), default=0)
        return Receivers(nodes, len(owners) - len(nodes), len(fed), delay)

    def newest_kept(self, name: str) -> NewestKept | None:
        """Implement `ReportedTable.newest_kept`."""
        topic = self.topics[name]
        if not topic.kept:
            return None
        row = topic.kept[-1]
        return NewestKept(name, row.time, row.flags & ENCODING, row.data, row.time == topic.last_time)

    # -- peers without a connection

    def solicited(self) -> dict[UUID, Session]:
        """Return the nodes that are solicited, and have not opened their subscriptions yet."""
        return {uuid: session for uuid, session in self.sessions.items() if session.solicited_at}

    def away(self) -> dict[UUID, Session]:
        """Return the nodes whose connection has broken."""
        return {uuid: one for uuid, one in self.sessions.items() if one.patterns and one.pipe is None}

    def peers(self) -> Collection[UUID]:
        """Return the peers that may subscribe. A solicited one may be evasive, or its announcement may be late."""
        return dict.fromkeys([*self._host.subscribing_peers(), *self.solicited()])

    def missing(self, *, includes_away: bool = False) -> list[UUID]:
        """Return those of `peers` that are `unconnected`."""
        return self.unconnected(self.peers(), includes_away=includes_away)

    def expects_listeners(self) -> bool:
        """Return whether a peer, or a node that is about to enter, has yet to connect."""
        # This method is called after each request. To keep that cheap, examine all peers only once those that the last
        # search found have connected.
        if not self._expected.remains():
            self._expected = self.connecting(filter(self._is_expected, self.peers()))
        return bool(self._expected)

    def connecting(self, nodes: Iterable[UUID]) -> Pending[UUID]:
        """Return these nodes as pending until each has connected, needs no connection, or is gone."""
        return Pending(nodes, self._is_expected)

    def _is_expected(self, uuid: UUID) -> bool:
        if not self._is_unconnected(uuid, includes_away=True):
            return False
        session = self.sessions.get(uuid)
        # Require a solicited node to be a peer. One that vanishes before it enters has no exit, and would be awaited
        # for the half minute that it stays solicited.
        is_solicited_peer = session is not None and session.solicited_at > 0 and self._host.is_peer(uuid)
        return is_solicited_peer or self._host.is_subscribing(uuid)

    def evasive(self, topics: Collection[str]) -> list[UUID]:
        """Return the likely subscribers of these topics that became evasive before they could send their patterns."""
        evasive = self._host.evasive_subscribers(topics)
        return self.unconnected(uuid for uuid in evasive if uuid not in self.sessions)

    def unconnected(self, peers: Iterable[UUID], *, includes_away: bool = False) -> list[UUID]:
        """Return those of these peers that have no subscription at this node, unless they are known to need none.

        Args:
            includes_away: whether to include peers whose connection has broken.
        """
        return [uuid for uuid in peers if self._is_unconnected(uuid, includes_away=includes_away)]

    def _is_unconnected(self, uuid: UUID, *, includes_away: bool) -> bool:
        session = self.sessions.get(uuid)
        if session is not None and session.solicited_at:
            return True
        if session is not None and session.patterns:
            is_subscribed = session.pipe is not None and not session.unopened
            if is_subscribed or not includes_away:
                return False
        return uuid not in self.waiting


def _is_fed(owner: Recipient, cursor: Cursor) -> bool:
    """Whether a subscription gets its messages by multicast."""
    return isinstance(owner, Session) and cursor.outlet is not owner.multiplexer
