"""Applies the statements of other brokers about retained messages.

The statement with the latest time wins. Where a broker knows that this gives the wrong order, it *outranks* the
statement: it states its own message again, with a still later time.
"""

import math
from uuid import UUID

from covey.mesh.topics.state.dates import future_begins, rank

from ...protocol.messages import Batch
from ...protocol.properties import is_well_formed
from ..times import (
    UNKNOWN_DATE,
    Date,
    Instant,
    is_amendment,
    just_after,
    next_tick,
    time_of_will,
    time_replaced_by,
)
from .deliveries import Deliveries
from .ownership import Ownership
from .predecessors import Predecessor
from .ranking import Ranking
from .retained import NO_ROOM, Dating, RetainedMessage
from .retention_state import RetentionState
from .statements import Retained

_MAX_DATE_ERROR = 10**9
"""Nanoseconds by which a broker may misjudge another's clock. If dates that close counted, two brokers could each take
their own change for the newer one."""


class Replication:
    """Decides between another broker's change and the known state of its topic."""

    def __init__(
        self, shared: RetentionState, deliveries: Deliveries, ranking: Ranking, ownership: Ownership
    ) -> None:
        self._uuid = shared.uuid
        self._brokers = shared.brokers
        self._messages = shared.messages
        self._dates = shared.dates
        self._router = shared.router
        self._mesh = shared.mesh
        self._accounts = shared.accounts
        self._wills = shared.wills
        self._deliveries = deliveries
        self._ranking = ranking
        self._ownership = ownership

    def is_acceptable(self, change: Retained) -> bool:
        """Whether a statement is well-formed, and does not take a broker for dead that is known to be alive."""
        is_false_will = change.presumed_dead == self._uuid or change.presumed_dead in self._brokers
        return not is_false_will and is_well_formed(change.batch())

    def outrank_late_will(self, change: Retained) -> Batch | None:
        """If a statement is the will of a client that has moved here since, return the message to publish again.

        A broker that was stalled or cut off publishes such wills. The repeated message then outranks the will.
        """
        if not change.will_of:
            return None
        location, since = self._wills.location_of(change.will_of)
        known = self._messages.get(change.topic)
        if location != self._uuid:  # The client has not moved here.
            return None
        if known is None or known.owner != self._uuid:  # This broker owns no message on the topic.
            return None
        if known.batch.will_of:  # Two brokers would answer each other's repeated wills forever.
            return None
        if known.at < since:  # The message is from before the client came.
            return None
        if known.at >= change.at:  # The will loses anyway.
            return None
        # With the will's time on record, the repeated message gets a later one even if this clock is behind.
        self._messages.put(known.batch, change.at, self._uuid, dating=known.dating, is_own=True)
        return known.batch.copy()

    def outrank_yield(self, change: Retained) -> bool:
        """Restate a message that a broker has given up before it met this one, if this one knew better.

        The other broker had not seen that the last words to which it yielded were replaced. Keepers have taken the
        message in their place, so the topic would be left with neither. Returns whether the change has lost.
        """
        known = self._messages.get(change.topic)
        if known is None or change.yielded_to is None:
            return False
        is_this_message = is_amendment(change.at, of=known.at)
        was_defended = self._ranking.succeeded_author(change.topic) == change.yielded_to
        if not (is_this_message and was_defended):
            return False
        self._ownership.adopt(known._replace(at=just_after(change.at)))
        return True

    def outrank_older(self, change: Retained, broker: UUID, dating: Dating) -> bool:
        """If a repeated change is older than the known one but has the later `at`, restate the known one after it.

        The times disagree if the two brokers were partitioned, and one's clock is ahead, or if the known one is a
        presumed will, and the broker that presumed it had missed the message that it replaces. Returns whether the
        change has lost.
        """
        self._dates.follow_clock()
        topic = change.topic
        if not change.is_repeated or change.at <= self._messages.known_at(topic):
            return False
        known = self._messages.get(topic)
        if change.presumed_dead is not None:
            return False
        if known is not None and known.presumed_dead is not None:
            # A presumed will must yield to its broker, whatever its date.
            return broker != known.presumed_dead and self._outrank_with_will(known, change, dating)
        sent = self._messages.sent_of(topic)
        if not sent or not dating.sent:  # A tombstone that applies only among brokers has no date to compare.
            return False
        is_older = rank(int(dating.sent * 1e9)) + _MAX_DATE_ERROR < rank(int(sent * 1e9))
        # Overrule the change only if its unconverted date is the later one, which means that the sender's clock is
        # ahead. If the sender's clock was behind, the later `at` shows that the change has replaced the known one.
        seems_newer = (change.dating(shift=0.0).sent - sent) * 1e9 > _MAX_DATE_ERROR
        if dating.sent == UNKNOWN_DATE:
            # Without a date, the later `at` wins, unless only the sender's `at` lies in the future.
            seems_newer = self._messages.known_at(topic) * 1e9 <= future_begins() < change.at * 1e9
        if not (is_older and seems_newer):
            return False
        at = next_tick(change.at)
        if known is None:
            self._ownership.clear(topic, at, sent)
            self._brokers.broadcast(Retained.tombstone(topic, at, sent))
        else:
            self._ownership.adopt(known._replace(at=at))
        return True

    def _outrank_with_will(self, will: RetainedMessage, change: Retained, dating: Dating) -> bool:
        """Let a presumed will replace a change from before its broker fell silent; return whether it does."""
        is_replaced_already = change.at <= time_replaced_by(will.at)
        if is_replaced_already or not dating.sent:
            return False
        # A broker whose clock is behind gives the change that replaces the will the smallest possible `at`, which does
        # not show when it was made. But if this will has replaced another, the message from before both wills has that
        # same `at`. So the will outranks such a change only if `predecessors` knows it as an earlier message.
        has_next_at = change.at <= next_tick(will.at)
        origin = change.origin or change.at
        if has_next_at and not self._messages.predecessors.has_message(change.topic, origin, change.payload):
            return False
        # If the date of the change or of the will is unknown by the present clock, compare the times that were recorded
        # for them instead.
        has_dates = dating.sent != UNKNOWN_DATE and self._dates.rank_of(will) != -math.inf
        changed_at = dating.sent if has_dates else change.at
        will_dating = self._dates.present_dating(change.topic, will.dating) if has_dates else will.dating
        if changed_at >= will_dating.silent_since:
            return False
        self._ownership.adopt(will._replace(at=time_of_will(change.at)))
        return True

    def merge(self, change: Retained, broker: UUID, published: Instant, dating: Dating) -> bool:
        """Apply another broker's change to a retained message; return False if something that outranks it is known.

        Args:
            change: an acceptable statement.
            broker: its sender, which keeps the message in the mesh.
            published: subscriptions older than this get the message through the ingress; minus infinity if none do.
            dating: the dates of the change.
        """
        topic = change.topic
        known = self._messages.get(topic)
        known_at = self._messages.known_at(topic)
        was_presumed = known is not None and known.presumed_dead is not None
        is_presumed = change.presumed_dead is not None

        earliest_at = time_of_will(known_at) if is_presumed else known_at
        if change.at < earliest_at:
            return False
        # Only the broker that was taken for dead can refute its will with the message or tombstone that the will has
        # replaced. Any other broker that repeats that state has it from an outdated file.
        is_replaced_state = known_at == time_of_will(change.at)
        if is_replaced_state and known is not None and known.presumed_dead not in (None, broker):
            return False
        is_same_change = change.at == known_at
        if is_same_change:
            if known is None or known.owner == broker:  # The statement repeats what is known.
                return True
            # If two brokers keep the same message, the one with the smaller uuid wins.
            if known.owner < broker and self._ownership.is_present(known.owner):
                return False
            if dating.sent == UNKNOWN_DATE:
                dating = known.dating

        batch = change.batch()
        # The sender is the owner from now on, so this broker's value must leave the mesh.
        if known is not None and known.owner == self._uuid:
            is_replaced_by_news = bool(change.payload) and not change.is_repeated
            # Erase this broker's value from keepers too. They would otherwise serve it again when the new one expires,
            # or serve a will that has proved false.
            if is_replaced_by_news or (was_presumed and not is_presumed):
                self._ownership.forget(topic)
            else:
                self._mesh.release(topic)
        elif topic in self._messages.deleted:
            self._mesh.release(topic)
        if not change.payload:
            self._ownership.clear(topic, change.at, dating.sent)
        elif self._messages.has_room(batch):
            self._messages.put(batch, change.at, broker, dating=dating, presumed_dead=change.presumed_dead)
        else:
            # The previous message is outdated, so it must not stay in place of the one that does not fit.
            self._messages.remove(topic)
            self._accounts.drop(1, NO_ROOM)
        if not is_presumed and self._messages.sent_of(topic) is not None:
            self.record_change(change, broker, dating.sent)
        if is_same_change:  # Only the owner has changed, which is no news to subscribers.
            return True

        refutes_will = known is not None and _refutes_will(change, broker, known)
        comes_through_ingress = published != -math.inf
        if refutes_will and not comes_through_ingress:
            # Subscribers have received a false will, and nothing else will tell them.
            self._deliveries.correct(batch, change.at)
        elif change.origin and self._router.has_subscribers(topic):
            # The copy may have overtaken its original, which subscribers then get as it is published.
            self._deliveries.offer_copy_later(batch, dating.sent)
        elif change.payload:
            self._deliveries.offer(batch, max(change.at, known_at), published)
        else:
            self._deliveries.offer_missed_deletion(topic, dating.sent)
        return True

    def record_change(self, change: Retained, broker: UUID, sent: Date) -> None:
        """Record a change as a predecessor of the later ones, together with the program's value that it replaces."""
        topic = change.topic
        if not change.is_repeated:  # The date of a repeated change may be wrong.
            self._messages.predecessors.replace_pending(topic, sent)
        entry = Predecessor.of_message(broker, change.timestamp, change.origin or change.at, change.payload)
        self._messages.predecessors.add(topic, entry)


def _refutes_will(change: Retained, broker: UUID, known: RetainedMessage) -> bool:
    """Whether a broker's change ends a presumed will, other than by yielding to a program's value."""
    if known.presumed_dead is None or change.presumed_dead is not None:
        return False
    binds_only_brokers = not change.payload and change.sent == 0.0
    # A tombstone without a date means that the sender has yielded to a program's value, unless
    # `PresumedWills.withdraw_wills` has made it to end a false will. That kind is no later than the change that the
    # will has replaced.
    has_yielded = binds_only_brokers and change.at > time_replaced_by(known.at)
    return broker == known.presumed_dead or not has_yielded
