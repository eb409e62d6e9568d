"""What a broker does for the retained messages that it owns.

Each message has an *owner*, the broker that tells the others about it and keeps it in the mesh. A broker that has a
message whose owner is gone adopts it. If several do, the one with the smallest uuid stays its owner. Every broker keeps
the deletions.
"""

import math
import time
from collections.abc import Iterator
from uuid import UUID

from msgspec.structs import replace

from ...protocol.messages import Batch
from ..times import NO_DATE, Date, StatementTime
from .ranking import Ranking
from .retained import Dating, RetainedMessage
from .retention_state import RetentionState
from .statements import LastWill, Retained

_ADOPTION_DELAY = 1.0
"""Seconds for which brokers leave the messages of a departed one to the broker with the smallest uuid, so that they do
not all adopt and announce them."""


class Ownership:
    """Makes this broker the owner of retained messages, or ends that, and tells the other brokers.

    The owner of a message is the one broker that keeps it in the mesh.
    """

    def __init__(self, shared: RetentionState, ranking: Ranking) -> None:
        self._uuid = shared.uuid
        self._brokers = shared.brokers
        self._messages = shared.messages
        self._dates = shared.dates
        self._reversals = shared.reversals
        self._mesh = shared.mesh
        self._wills = shared.wills
        self._ranking = ranking
        self._adoption_due = math.inf

    # -- changes

    def take_over(
        self, batch: Batch, at: StatementTime, dating: Dating, presumed_dead: UUID | None
    ) -> RetainedMessage:
        """Become the owner of a message that was published earlier."""
        dating = dating._replace(is_restored=True)
        message = self._messages.put(
            batch, at, self._uuid, dating=dating, is_own=True, presumed_dead=presumed_dead
        )
        self._ranking.keep(message)
        return message

    def adopt(self, message: RetainedMessage) -> None:
        """Become the owner of a message, and tell the other brokers."""
        adopted = self.take_over(message.batch, message.at, message.dating, message.presumed_dead)
        self._brokers.broadcast(self._repeating(adopted))

    def clear(self, topic: str, at: StatementTime, deleted_at: Date) -> None:
        """Apply a deletion that was published earlier; see `RetainedMessages.clear`."""
        self._messages.clear(topic, at, deleted_at)
        if topic in self._messages.deleted:
            self._ranking.keep_deletion(topic)
        else:
            self._mesh.release(topic)

    def forget(self, topic: str) -> None:
        """Erase this broker's value on a topic from the mesh, and from keepers."""
        self._mesh.forget(topic)
        # `forget` also withdraws the topic's last words, so register a client's will again.
        self._wills.renew(topic)

    # -- statements

    def statements(self) -> Iterator[Retained | LastWill]:
        """Yield what a broker that has just met this one must learn from it."""
        self._dates.follow_clock()
        yield from self._wills.statements()
        for message in self._messages.all():
            if message.owner == self._uuid:
                yield self._repeating(message)
        for topic, at in self._messages.cleared.items():
            yield self._tombstone(topic, at)

    def own_statement(self, topic: str) -> Retained | None:
        """Return the statement for a topic; None if nothing is known, or another broker owns its message."""
        known = self._messages.get(topic)
        if known is not None:
            return self._repeating(known) if known.owner == self._uuid else None
        at = self._messages.known_at(topic)
        return self._tombstone(topic, at) if at else None

    def _repeating(self, message: RetainedMessage) -> Retained:
        dating = self._dates.present_dating(message.batch.topic, message.dating)
        statement = Retained.repeating(message._replace(dating=dating))
        return replace(statement, timestamp=self._mesh.timestamp())

    def _tombstone(self, topic: str, at: StatementTime) -> Retained:
        deleted_at = self._messages.deleted.get(topic, NO_DATE)
        tombstone = Retained.tombstone(topic, at, deleted_at and self._dates.date_of(topic, deleted_at))
        replaced = self._reversals.get(topic)
        if replaced is None or replaced.at != at:
            return tombstone
        return replace(tombstone, yielded_to=replaced.author)

    # -- messages without an owner

    def expect_orphans(self) -> None:
        """Adopt the messages whose owner is gone, or give a broker with a smaller uuid time to do so."""
        if all(self._uuid < other for other in self._brokers):
            self._adopt_orphans()
        else:
            self._adoption_due = min(self._adoption_due, time.monotonic() + _ADOPTION_DELAY)

    def adopt_if_due(self) -> None:
        """Adopt the messages that no other broker has adopted in time."""
        if time.monotonic() >= self._adoption_due:
            self._adoption_due = math.inf
            self._adopt_orphans()

    def _adopt_orphans(self) -> None:
        self._dates.follow_clock()
        orphans = [known for known in self._messages.all() if not self.is_present(known.owner)]
        for message in orphans:
            self.adopt(message)

    def is_present(self, broker: UUID) -> bool:
        """Whether a broker is this one, or one that it works with."""
        return broker == self._uuid or broker in self._brokers
