"""Retains the wills of clients whose broker is gone.

Such a will is only *presumed*, because the broker may be cut off with its clients still connected.
"""

import time
from collections.abc import Iterable
from typing import Any
from uuid import UUID

from covey.mesh.topics.message import TopicMessage
from covey.mesh.topics.state.dates import SAME_TIME

from ...protocol.messages import Batch
from ...protocol.properties import batch_from_mesh
from ..times import Date, StatementTime, just_after, time_of_will
from .deliveries import Deliveries
from .ownership import Ownership
from .predecessors import Predecessor
from .ranking import Ranking
from .retained import NO_ROOM, Dating
from .retention_state import RetentionState
from .statements import Retained


class PresumedWills:
    """Presumes the wills of a lost broker, and withdraws them if it returns."""

    def __init__(
        self, shared: RetentionState, deliveries: Deliveries, ranking: Ranking, ownership: Ownership
    ) -> None:
        self._uuid = shared.uuid
        self._brokers = shared.brokers
        self._messages = shared.messages
        self._dates = shared.dates
        self._reversals = shared.reversals
        self._mesh = shared.mesh
        self._accounts = shared.accounts
        self._wills = shared.wills
        self._deliveries = deliveries
        self._ranking = ranking
        self._ownership = ownership

    def broker_lost(self, broker: UUID, wills: Iterable[Retained], last_seen: Date) -> None:
        """Take over the wills and retained messages of a broker that was last heard from at a Unix time."""
        self._dates.follow_clock()
        for will in wills:
            known = self._messages.get(will.topic)
            if will.will_of:
                # A client that has connected elsewhere is alive, so its will does not count.
                if not self._wills.has_moved_from(will.will_of, broker):
                    self._presume_will(will.batch(), broker, last_seen)
            elif known is None or known.owner == broker:
                self._presume_will(will.batch(), broker, last_seen)
            else:
                # The will has no session tag, so the ingress cannot filter it out. Subscribers get it, and then need
                # the current message again.
                self._deliveries.repeat_after_last_words(will.topic)
        self._ownership.expect_orphans()

    def _presume_will(self, will: Batch, broker: UUID, last_seen: Date, sent: Date | None = None) -> None:
        """Retain the will of a client whose broker is gone. Subscribers get it from the mesh, as last words.

        Among brokers, the will counts as slightly older than the message that it replaces, so that it never outranks
        what the broker retains if it was only cut off. In the mesh it is dated like last words: now, or at the time
        `sent`.
        """
        topic = will.topic
        known = self._messages.get(topic)
        if known is not None:
            is_presumed_already = known.presumed_dead == broker
            # What was retained elsewhere after the broker fell silent is newer than its clients' wills.
            is_newer_elsewhere = known.owner != broker and self._dates.rank_of(known) > last_seen
            if is_presumed_already or is_newer_elsewhere:
                return
        payload = will.payloads[0]  # An empty payload clears the topic, which needs no room.
        if payload and not self._messages.has_room(will):
            self._accounts.drop(1, NO_ROOM)
            return

        replaced_at = self._messages.known_at(topic) or StatementTime(last_seen)
        at = time_of_will(replaced_at)
        self._mesh.release(topic)
        sent = sent or Date(time.time())
        if known is not None:
            last_seen = max(last_seen, Date(self._dates.rank_of(known) + SAME_TIME))
        dating = Dating(sent, min(sent, last_seen))

        self._messages.predecessors.note_pending(topic, Predecessor.of_death(broker), sent)
        self._reversals.note_death(topic, broker)
        self._deliveries.expect_will(will, at)

        if payload:
            self._messages.put(will, at, broker, dating=dating, presumed_dead=broker)
        else:
            self._messages.clear(topic, at)

    def learn_will(self, will: TopicMessage[Any]) -> None:
        """Replace a message from the file with the will that was published when this broker died."""
        known = self._messages.get(will.topic)
        is_restored_here = known is not None and known.owner == self._uuid and known.dating.is_restored
        if not is_restored_here or self._ranking.supersedes(will):
            return
        batch = batch_from_mesh(will, [will.data])
        if not (batch.retain and batch.will_of):
            return
        sent = Date(will.sent)
        self._deliveries.offer(batch, sent)
        self._presume_will(batch, will.publisher.uuid, last_seen=sent, sent=sent)
        if (presumed := self._messages.get(will.topic)) is not None and presumed.presumed_dead:
            self._ownership.adopt(presumed)

    def withdraw_wills(self, broker: UUID) -> None:
        """Restore what the wills of a broker's clients have replaced, because that broker is alive."""
        self._reversals.withdraw_wills(broker)
        false_wills = [known for known in self._messages.all() if known.presumed_dead == broker]
        for will in false_wills:
            topic = will.batch.topic
            if will.owner == self._uuid:
                self._ownership.forget(topic)
            if will.displaced is not None:
                self._ownership.adopt(will.displaced)
                self._deliveries.correct(will.displaced.batch, will.displaced.at)
            else:  # The topic had no message.
                tombstone = Retained.tombstone(topic, just_after(will.at))
                self._messages.clear(topic, tombstone.at)
                self._brokers.broadcast(tombstone)
                self._deliveries.correct(tombstone.batch(), tombstone.at)
