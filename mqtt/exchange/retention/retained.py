"""The messages retained by clients, across all brokers. No I/O."""

import math
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import NamedTuple
from uuid import UUID

from covey.mesh.topics.state.dates import SAME_TIME

from ...protocol.filters import LevelTree
from ...protocol.messages import Batch, text_size
from ..times import NO_DATE, NO_ORIGIN, Date, Deadline, Origin, StatementTime, moved, next_tick
from .predecessors import Predecessors

MAX_RETAINED = 100_000
"""Maximum number of topics with a retained message. Each is a kept value of the broker's node, and a subscription's
`Ledger` tracks as many."""
MAX_RETAINED_BYTES = 256 << 20
"""Memory limit for all retained messages, with their topics, levels and properties. Every broker stores all of them,
and a subscription's queue has the same size."""
_MAX_CLEARED_BYTES = 128 << 20
"""Memory limit for tombstones, which allows for one on each topic that can have a retained message."""
_MESSAGE_OVERHEAD = 1000
_TOPIC_COPIES = 6
"""How many copies of the topic the broker and its node hold."""
_CONTENT_COPIES = 2
"""How many copies of the payload and the properties the broker and its node hold."""
NO_ROOM = "there is no room for the retained messages of another broker"
TOMBSTONE_LIFETIME = 86400.0
"""Seconds for which a cleared topic is remembered, so that a returning broker does not resurrect its message."""


class Dating(NamedTuple):
    """What ranks a retained message among the values of the mesh (`current.py`). Times are by this machine's clock.

    Brokers must agree to the last bit without a common clock, so they compare `RetainedMessage.at`, and correct that
    where it contradicts these dates (`Replication.outrank_older`).
    """

    sent: Date
    silent_since: Date = NO_DATE
    """For a presumed will, when its broker was last heard."""
    is_restored: bool = False
    """Whether the message's owner has it from a file or from another broker."""
    origin: Origin = NO_ORIGIN
    """For a copy of a value from the mesh, the timestamp of the original, which identifies it whatever the clocks."""

    def is_expiry(self, deleted_at: Date) -> bool:
        """Return whether a deletion has the date that `Retention.expire` gives it, as far as brokers agree on dates."""
        return abs(deleted_at - self.sent - SAME_TIME) < SAME_TIME / 2

    def moved(self, seconds: float) -> Dating:
        """Return the same dates by a clock that is some seconds ahead. The results may be before 1970."""
        return self._replace(sent=moved(self.sent, seconds), silent_since=moved(self.silent_since, seconds))


class RetainedMessage(NamedTuple):
    """A message, and when it was retained."""

    batch: Batch
    at: StatementTime
    """The time that orders the topic's changes among brokers; see `RetainedMessages.now`."""
    owner: UUID
    """The broker that keeps the message in the mesh."""
    ends: Deadline
    """When the message expires; infinite for never."""
    dating: Dating
    presumed_dead: UUID | None = None
    """For the will of a client whose broker is unreachable, that broker. The client may still be connected there."""
    displaced: RetainedMessage | None = None
    """The message that such a will has replaced, which is restored if the broker returns."""

    @property
    def memory(self) -> int:
        """Approximate memory usage in bytes, without the levels of its topic."""
        return _memory(self.batch) + (self.displaced.memory if self.displaced else 0)


class RestoredMessage(NamedTuple):
    """What a file holds of a `RetainedMessage` or a tombstone."""

    batch: Batch
    at: StatementTime
    dating: Dating
    presumed_dead: UUID | None


class RetainedMessages:
    """One message for each topic, within limits.

    Args:
        lifetime: seconds after which the messages of this broker's clients are deleted; infinite for never.
        on_evicted: called with a topic whose entry in `deleted` has been evicted.

    Attributes:
        cleared: topics that were cleared, with the time from `now`, oldest first.
        deleted: the cleared topics whose older values are also deleted at keepers and programs, with the Unix time of
            the deletion.
        changed: topics that changed since they were last stored; None without a store.
        predecessors: the values that the messages and deletions have replaced.
    """

    def __init__(
        self, lifetime: float = math.inf, on_evicted: Callable[[str], None] = lambda _topic: None
    ) -> None:
        self._on_evicted = on_evicted
        self.deleted: dict[str, Date] = {}
        self.cleared: OrderedDict[str, StatementTime] = OrderedDict()
        self.changed: set[str] | None = None
        self.predecessors = Predecessors(self._note_change)
        self._lifetime = lifetime
        self._earliest_expiry = math.inf
        """No message expires before this time."""
        self._tree: LevelTree[RetainedMessage] = LevelTree()
        self._by_topic: dict[str, RetainedMessage] = {}
        self._memory = 0
        self._cleared_memory = 0

    def __len__(self) -> int:
        return len(self._by_topic)

    def get(self, topic: str) -> RetainedMessage | None:
        """Return the message of a topic."""
        return self._by_topic.get(topic)

    def all(self) -> Iterable[RetainedMessage]:
        """Return all messages."""
        return self._by_topic.values()

    def sent_of(self, topic: str) -> Date | None:
        """Return the recorded date of a topic's message or deletion; None if it has neither."""
        known = self._by_topic.get(topic)
        return self.deleted.get(topic) if known is None else known.dating.sent

    def known_at(self, topic: str) -> StatementTime:
        """Return when a topic got its message, or was cleared; 0 if nothing is known of it."""
        known = self._by_topic.get(topic)
        return known.at if known is not None else self.cleared.get(topic, StatementTime(0.0))

    def now(self, topic: str) -> StatementTime:
        """Return the Unix time, advanced if necessary past all known changes to a topic.

        This makes all brokers agree on the order of changes, even if their clocks differ.
        """
        return max(StatementTime(time.time()), next_tick(self.known_at(topic)))

    def clear(self, topic: str, at: StatementTime, deleted_at: Date = NO_DATE) -> None:
        """Delete the message of a topic, and leave a tombstone. Without `deleted_at`, only brokers apply it."""
        known = self._by_topic.get(topic)
        if known is not None and known.dating.origin and known.dating.is_expiry(deleted_at):
            # Only the broker's copy of a program's value has expired. If the original stayed on record as replaced,
            # `Ranking` would later date this deletion after it, and keepers would delete the original too.
            self.predecessors.spare(topic, known.dating.origin)
        self._forget_cleared(topic)
        self.cleared[topic] = at
        if deleted_at:
            self.deleted[topic] = deleted_at
        self._cleared_memory += _topic_memory(topic)
        while True:
            oldest, cleared_at = next(iter(self.cleared.items()))
            has_expired = cleared_at < at - TOMBSTONE_LIFETIME
            if self._cleared_memory <= _MAX_CLEARED_BYTES and not has_expired:
                break
            if oldest in self.deleted:
                self._on_evicted(oldest)
            self._forget_cleared(oldest)
        self._note_change(topic)
        self.remove(topic)

    def _forget_cleared(self, topic: str) -> None:
        if topic in self.cleared:
            del self.cleared[topic]
            self.deleted.pop(topic, None)
            self._cleared_memory -= _topic_memory(topic)

    def has_room(self, batch: Batch) -> bool:
        """Whether a message can be retained. One that is no larger than the message it replaces always can."""
        former = self._by_topic.get(batch.topic)
        if former is None and len(self._by_topic) >= MAX_RETAINED:
            return False
        if former is None:
            growth = _memory(batch) + self._tree.growth(batch.topic)
        else:
            growth = _memory(batch) - former.memory
        return growth <= 0 or self._memory + growth <= MAX_RETAINED_BYTES

    def put(
        self,
        batch: Batch,
        at: StatementTime,
        owner: UUID,
        *,
        dating: Dating | None = None,
        is_own: bool = False,
        presumed_dead: UUID | None = None,
    ) -> RetainedMessage:
        """Retain the last message of a batch, regardless of `has_room`, and return its entry.

        Args:
            batch: messages of one topic.
            at: from `now` of the broker whose client published it.
            owner: the broker that keeps it in the mesh.
            dating: by default, it was published at the time `at`.
            is_own: whether the owner is this broker.
            presumed_dead: see `RetainedMessage`.
        """
        topic = batch.topic
        # The configured lifetime applies only at the owner, which tells the other brokers when it clears the topic.
        ends = batch.expires or math.inf
        if is_own:
            age = max(0.0, time.time() - at)
            ends = min(ends, time.monotonic() + self._lifetime - age)
        stored = batch.with_payloads(batch.payloads[-1:])
        # A retained message is delivered again to each later subscription, so neither No Local nor the check for QoS 2
        # duplicates may suppress it.
        stored.sender = None
        stored.uid = 0
        former = self._by_topic.get(topic)
        displaced = None
        if presumed_dead and former:
            # If one presumed will replaces another, the message to restore is still the one from before both.
            displaced = former.displaced if former.presumed_dead else former
        dating = dating or Dating(Date(at))
        message = RetainedMessage(stored, at, owner, Deadline(ends), dating, presumed_dead, displaced)
        self._by_topic[topic] = message
        if former is None:
            self._memory += message.memory + self._tree.growth(topic)
        else:
            self._memory += message.memory - former.memory
        self._tree.add(topic, message)
        self._forget_cleared(topic)
        self._earliest_expiry = min(self._earliest_expiry, ends)
        self._note_change(topic)
        return message

    def redate(self, message: RetainedMessage) -> None:
        """Replace a topic's message with the same one that has other dates."""
        topic = message.batch.topic
        self._by_topic[topic] = message
        self._tree.add(topic, message)
        self._note_change(topic)

    def redate_deletion(self, topic: str, deleted_at: Date) -> None:
        """Change the date of a deletion."""
        self.deleted[topic] = deleted_at
        self._note_change(topic)

    def remove(self, topic: str) -> None:
        """Delete the message of a topic, if there is one."""
        former = self._by_topic.pop(topic, None)
        if former is not None:
            self._memory -= former.memory + self._tree.remove(topic)
            self._note_change(topic)

    def _note_change(self, topic: str) -> None:
        if self.changed is not None:
            self.changed.add(topic)

    def within(self, name: str) -> list[RetainedMessage]:
        """Return the messages of all topics that match a filter."""
        now = time.monotonic()
        return [message for message in self._tree.within(name) if message.ends > now]

    def has_any_within(self, name: str) -> bool:
        """Whether a topic that matches a filter has a message."""
        return any(self._tree.within(name))

    def ended(self) -> list[RetainedMessage]:
        """Return the messages that have expired."""
        now = time.monotonic()
        if now < self._earliest_expiry:
            return []
        expired = []
        self._earliest_expiry = math.inf
        for message in self._by_topic.values():
            if message.ends <= now:
                expired.append(message)
            elif message.ends < self._earliest_expiry:
                self._earliest_expiry = message.ends
        return expired


def _memory(batch: Batch) -> int:
    content = _CONTENT_COPIES * (len(batch.payloads[-1]) + len(batch.properties))
    return _topic_memory(batch.topic) + content


def _topic_memory(topic: str) -> int:
    return _MESSAGE_OVERHEAD + _TOPIC_COPIES * text_size(topic)
