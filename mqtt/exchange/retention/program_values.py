"""Lets the values, deletions and last words of programs change retained messages.

Such values come from the programs themselves or from keepers. Other brokers send no statement about one until they have
applied it in this way.
"""

import math
import time
from typing import Any
from uuid import UUID

from covey.mesh.topics.message import TopicMessage, all_properties
from covey.mesh.topics.properties import RETAINED
from covey.mesh.topics.state.dates import COPY_LAG, SAME_TIME, rank, sent_of
from covey.mesh.topics.state.marks import (
    MQTT_RETAIN,
    is_deletion,
    is_kept_by_broker,
    is_last_words,
    is_presumed,
)

from ...protocol.properties import batches_from_mesh
from ..times import (
    NO_DATE,
    UNKNOWN_DATE,
    Date,
    Origin,
    StatementTime,
    just_after,
    next_tick,
    time_replaced_by,
)
from .deliveries import Deliveries
from .ownership import Ownership
from .predecessors import Predecessor
from .presumed_wills import PresumedWills
from .ranking import Ranking
from .retained import Dating
from .retained_dates import margin_for
from .retention_state import RetentionState
from .reversals import Replaced
from .statements import Retained


class ProgramValues:
    """Replaces retained messages by newer values from the mesh, and restores them if those are withdrawn."""

    def __init__(
        self,
        shared: RetentionState,
        deliveries: Deliveries,
        ranking: Ranking,
        ownership: Ownership,
        presumed_wills: PresumedWills,
    ) -> None:
        self._uuid = shared.uuid
        self._brokers = shared.brokers
        self._messages = shared.messages
        self._dates = shared.dates
        self._reversals = shared.reversals
        self._mesh = shared.mesh
        self._deliveries = deliveries
        self._ranking = ranking
        self._ownership = ownership
        self._presumed_wills = presumed_wills

    def learn(self, value: TopicMessage[Any]) -> None:
        """Apply a deletion or a will that comes from the mesh and not from a broker, so that it outlasts its sender."""
        self._dates.follow_clock()
        if value.sender.uuid in self._brokers and not value.stored:
            self._follow_owner(value)
            return
        self._ranking.correct_rank(value)
        if not value.sent and is_kept_by_broker(value):
            return  # A retained message without a date can be ordered only by its broker's statements.
        if is_deletion(value):
            self._learn_deletion(value)
        elif value.stored and is_last_words(value):
            self._presumed_wills.learn_will(value)

    def _follow_owner(self, value: TopicMessage[Any]) -> None:
        """Take over the date with which another broker keeps a message, if that broker has corrected it."""
        known = self._messages.get(value.topic)
        if known is None or known.owner != value.sender.uuid or known.batch.payloads[0] != value.data:
            return
        sent = Date(value.sent)
        if not sent or sent <= self._dates.rank_of(known) + SAME_TIME:
            return
        self._dates.postpone(value.topic, sent)
        self._deliveries.offer_redated(known.batch, sent)

    def _learn_deletion(self, deletion: TopicMessage[Any]) -> None:
        topic = deletion.topic
        is_known = deletion.sent < self._messages.deleted.get(topic, -math.inf) + SAME_TIME
        if is_known or self._ranking.supersedes(deletion):
            return
        sent = Date(min(deletion.sent, time.time())) or UNKNOWN_DATE
        at = max(StatementTime(sent), next_tick(self._messages.known_at(topic)))
        self._ownership.clear(topic, at, sent)
        self._brokers.broadcast(Retained.tombstone(topic, at, sent))
        self._messages.predecessors.replace_pending(topic, sent)
        self._messages.predecessors.add(topic, Predecessor.of_value(deletion))
        self._deliveries.offer_missed_deletion(topic, sent)
        if deletion.stored:  # A deletion that is not from a keeper reaches subscribers as a live message.
            self._deliveries.offer_deletion(topic, sent)

    def yield_to(self, value: TopicMessage[Any]) -> None:
        """Let the current value of a topic in the mesh replace an older retained message.

        The value is retained instead if it is meant to outlast its publisher. Any other vanishes with its publisher.
        """
        topic = value.topic
        if is_kept_by_broker(value):
            # The value is another broker's retained message, which will arrive as a statement once the brokers have
            # met.
            return
        self._messages.predecessors.note_pending(topic, Predecessor.of_value(value), Date(value.sent))
        if is_presumed(value):
            self._reversals.note_death(topic, value.publisher.uuid)
        if self._messages.get(topic) is None or is_deletion(value):
            return
        self._dates.follow_clock()
        known = self._messages.get(topic)
        assert known is not None
        (batch,) = batches_from_mesh([value])
        is_copy = batch.payloads[0] == known.batch.payloads[0]
        is_from_retain = RETAINED in all_properties(value)
        # A program's `retain` may correct a client's message at once, so it needs no margin. A broker's copy of a value
        # is dated slightly before the original, so a comparison with a copy does.
        is_correction = is_from_retain and not is_copy and not known.dating.origin
        margin = 0.0 if is_correction else margin_for(is_copy=is_copy)
        ours = self._ranking.as_value(known)
        is_later = sent_of(value) > rank(sent_of(ours)) + margin * 1e9
        # A presumed will is dated when the death was noticed. A value with an earlier date may still have been
        # published after the death, and then replaces the will.
        may_be_successor = known.presumed_dead is not None and not is_last_words(value)
        # Brokers settle the wills of their clients among themselves.
        is_client_will = is_last_words(value) and MQTT_RETAIN in all_properties(value)
        # The owner of the message may know the date that this broker lacks.
        is_for_owner = value.kept and known.owner != self._uuid and known.dating.sent == UNKNOWN_DATE
        is_left_to_others = is_client_will or is_for_owner
        may_outrank = is_later or may_be_successor
        if not may_outrank or is_left_to_others or self._ranking.supersedes(value):
            return

        outlasts = (value.stored or is_from_retain) and not is_presumed(value)
        has_content = bool(batch.payloads[0] and value.sent) and not batch.has_expired()
        at = just_after(known.at)
        predecessors = self._messages.predecessors.encode(topic)
        if known.presumed_dead is not None:
            # The value also replaces the message before the will, which a file may still have.
            at = time_replaced_by(at)
            if known.owner == self._uuid:
                # Erase the presumed will from keepers too. It may yet prove false, and must not become their value
                # again.
                self._ownership.forget(topic)
        if outlasts and has_content and self._messages.has_room(batch):
            batch.retain = True
            sent = Date(min(value.sent, time.time()) - COPY_LAG)
            at = max(at, StatementTime(sent))
            original = Predecessor.of_value(value)
            dating = Dating(sent, origin=Origin(original.origin / 1e9))
            self._brokers.broadcast(Retained.repeating(self._ownership.take_over(batch, at, dating, None)))
            self._messages.predecessors.add(topic, original)
        else:
            self._ownership.clear(topic, at, NO_DATE)
            self._brokers.broadcast(Retained.tombstone(topic, at))
        self._reversals.remember(topic, Replaced(known, value.publisher.uuid, at, predecessors))

    def withdraw(self, topic: str, author: UUID) -> None:
        """Bring back the message that a program has replaced, because it has forgotten the topic or is not dead."""
        self._reversals.withdraw_death(topic, author)
        self._messages.predecessors.withdraw_death(topic, author)
        self._ranking.withdraw_succession(topic, author)
        replaced = self._reversals.take(topic, author)
        if replaced is None:
            return
        message = replaced.message
        is_unchanged = self._messages.known_at(topic) == replaced.at
        if not is_unchanged or message.ends <= time.monotonic() or not self._messages.has_room(message.batch):
            return
        at = just_after(replaced.at)
        self._messages.remove(topic)
        self._messages.predecessors.restore(topic, replaced.predecessors)
        displaced = message.displaced
        if displaced is not None:
            # Put the message from before the will back first, so that the will records it as `displaced` again, in case
            # the will's broker returns.
            self._messages.put(
                displaced.batch, time_replaced_by(at), displaced.owner, dating=displaced.dating
            )
        self._ownership.adopt(message._replace(at=at))

    def withdraw_false_deaths(self) -> None:
        """Undo the last words and wills whose authors have returned."""
        deaths = self._reversals.deaths()
        if not deaths:
            return
        peers = self._mesh.peers()
        for topic, author in deaths:
            if author in peers:
                self.withdraw(topic, author)
