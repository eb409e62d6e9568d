"""Finds the peers that subscribe to topics, but have not connected to this node."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import islice
from uuid import UUID

from ..host import TopicHost
from .publisher import TopicPublisher


class Audience:
    """Compares what peers announce with the connections and invitations of a publisher."""

    def __init__(self, publisher: TopicPublisher, host: TopicHost) -> None:
        self._publisher = publisher
        self._host = host

    def peers(self) -> Collection[UUID]:
        """Return the peers that may subscribe, whether they are connected or not."""
        return self._possible_subscribers(self._publisher.invitations.pending)

    def _possible_subscribers(self, invited: Iterable[UUID]) -> Collection[UUID]:
        """Return the peers that announce subscriptions, followed by the invited ones."""
        # An invited peer may be evasive, or its announcement may be late.
        return dict.fromkeys([*self._host.subscribing_peers(), *invited])

    def missing(self, *, includes_away: bool = False) -> list[UUID]:
        """Return those of `peers` that are `unconnected`."""
        return self.unconnected(self.peers(), includes_away=includes_away)

    def expects_listeners(self) -> bool:
        """Return whether a peer, or a node that is about to enter, has yet to connect."""
        # A node that vanishes before it enters has no exit, and stays invited for half a minute.
        invited = filter(self._host.is_peer, self._publisher.invitations.pending)
        return bool(self.unconnected(self._possible_subscribers(invited), includes_away=True))

    def unheard(self, topics: Collection[str]) -> list[UUID]:
        """Return the likely subscribers of these topics that became evasive before they could send their patterns."""
        evasive = self._host.evasive_subscribers(topics)
        return self.unconnected(uuid for uuid in evasive if uuid not in self._publisher.invitations.pending)

    def unconnected(self, peers: Iterable[UUID], *, includes_away: bool = False) -> list[UUID]:
        """Return those of these peers that have no subscription at this node, unless they are known to need none.

        Args:
            includes_away: whether to include peers whose connection has broken.
        """
        table = self._publisher.table
        subscribed = [one.node for one in table.subscribers.values() if one.patterns and one.node]
        known = set(subscribed)
        if not includes_away:
            known.update(absence.uuid.bytes for absence in table.away.values())
        invitations = self._publisher.invitations
        known.difference_update(uuid.bytes for uuid in invitations.pending)
        missing = [uuid for uuid in peers if uuid.bytes not in known and not invitations.is_waiting(uuid)]
        # Older nodes do not say who they are, so each anonymous connection stands for any one of them.
        anonymous = self._publisher.listeners() - len(subscribed)
        older = (uuid for uuid in missing if not self._host.answers_interests(uuid))
        matched = set(islice(older, max(0, anonymous))).difference(invitations.pending)
        return [uuid for uuid in missing if uuid not in matched]
