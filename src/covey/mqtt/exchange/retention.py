"""Applies every change to a broker's retained messages.

A topic's value reaches a broker from its own clients, as a statement of another broker, and as a kept value or last
words from the mesh, in any order. `current.py` of the mesh decides which is current, and `Retention` which subscribers
still need it.

Each retained message has an *owner*, the broker that tells the others about it and keeps it in the mesh. A broker that
holds a message whose owner is gone adopts it. If several do, the one with the smallest uuid stays its owner. Every
broker keeps the deletions.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple, Protocol
from uuid import UUID

from msgspec.structs import replace

from covey.bounded import BoundedTable
from covey.logs import get_logger
from covey.mesh.peer import Peer
from covey.mesh.topics import current
from covey.mesh.topics.message import TopicMessage, all_properties
from covey.mesh.topics.properties import RETAINED, encode_properties
from covey.mesh.values.json_values import to_payload

from ..protocol.messages import Batch
from ..protocol.packets import QUOTA, PacketRefused
from ..protocol.properties import batch_from_mesh, is_well_formed
from ..sessions.accounting import Accounts
from ..sessions.router import Router
from ..sessions.session import ClientRoute, Subscription
from .mesh import MeshLink
from .predecessors import Predecessor
from .retained import (
    HALF_TICK,
    MAX_RETAINED,
    UNKNOWN_DATE,
    Dating,
    RestoredMessage,
    RetainedMessage,
    RetainedMessages,
)
from .retained_dates import RetainedDates, margin_for, rank
from .statements import LastWill, Retained
from .wills import ClientWills

_log = get_logger(__name__)
_MAX_SEEN = 200_000
"""Maximum number of topics whose last delivered retained value is tracked. Beyond that, a value may be sent twice."""
_MAX_LAST_WORDS = 100_000
"""The topics whose last words are remembered, as many as can have a retained message."""
_MAX_REPLACED = 1000
"""The replaced messages that are held in case their topics are forgotten. They do not count for the memory limit."""
_MAX_DEATHS = 10_000
"""The last words and wills whose authors are expected to return. They are checked every second."""
_ADOPTION_DELAY = 1.0
"""Seconds for which brokers leave the messages of a departed one to the broker with the smallest uuid, so that they do
not all adopt and announce them."""
_LAST_WORDS_DELAY = 0.2
"""Seconds within which subscribers get the last words of a broker that was lost. A value that must follow them is
routed again after that."""
_CORRECTION_DELAY = 1.0
"""Seconds within which another broker's statement about a retained message follows the message. The two may travel
separately, so an earlier correction could miss one of them."""
_MAX_DATE_ERROR = 10**9
"""Nanoseconds by which a broker may misjudge another's clock. If dates that close counted, two brokers could each take
their own change for the newer one."""
_REVISION_STEP = 0.001
"""Seconds by which a message is dated later when only its marks change, so that keepers take it for a new one."""
_ANY_BROKER = Peer(UUID(int=0), "", "")
_NO_ROOM = "there is no room for the retained messages of another broker"


class Brokers(Protocol):
    """The uuids of the other brokers that share their retained messages with this one."""

    def __contains__(self, uuid: object) -> bool: ...

    def __iter__(self) -> Iterator[UUID]: ...

    def broadcast(self, statement: Retained | LastWill) -> None:
        """Tell all of them about a change."""

    def groups_changed(self) -> None:
        """Tell all of them that shared subscriptions have changed, or that their members have come or gone."""

    def clock_changed(self) -> None:
        """Compare clocks with all of them again."""


class _Replaced(NamedTuple):
    """A retained message that a program's value or last words have replaced. It returns if they are withdrawn."""

    message: RetainedMessage
    author: UUID
    at: float
    """That of the change. After any further one, the message cannot return."""
    predecessors: bytes
    """The topic's record from before the change. Later entries may be newer than the message."""


class _Succession(NamedTuple):
    """The dead node whose last words on a topic others still hold, although they were replaced here."""

    author: UUID | None = None
    until: float = 0.0
    """A Unix time just after its last sign of life, as those last words have it."""
    revision: int = 0
    """How often that has changed."""
    inference: str = ""
    """The `INFERRED` mark of those last words, if they have one."""


class _Seen(NamedTuple):
    """A topic's retained value, which all subscriptions made before `until` have received."""

    payload_hash: int
    sent: float
    """Unix time of its publication."""
    until: float
    """A `time.perf_counter` value."""
    is_deletable: bool = True
    """False for the value of a running program, which a deletion spares."""


class Retention:
    """Applies every change to retained messages, including the wills of brokers that have died.

    Args:
        uuid: that of this broker's node.
        brokers: the other brokers.
        router: delivers messages to the clients.
        mesh: keeps values and last words in the mesh.
        accounts: the broker's counters.
        lifetime: seconds after which retained messages are deleted.
        write: flushes the pending packets.

    Attributes:
        messages: the retained messages. Other classes only read them.
        wills: those of this broker's clients.
        clock_steps: how often the clock was set.
    """

    def __init__(
        self,
        uuid: UUID,
        brokers: Brokers,
        router: Router,
        mesh: MeshLink,
        accounts: Accounts,
        *,
        lifetime: float,
        write: Callable[[], None],
    ) -> None:
        self.messages = RetainedMessages(lifetime, on_evicted=mesh.release)
        self.wills = ClientWills(mesh, brokers.broadcast)
        self.clock_steps = 0
        self._uuid = uuid
        self._brokers = brokers
        self._router = router
        self._mesh = mesh
        self._accounts = accounts
        self._write = write
        self._seen: BoundedTable[int, _Seen] = BoundedTable(_MAX_SEEN)
        """Keyed by the hash of the topic, so that long names take no memory."""
        self._last_words: BoundedTable[int, TopicMessage[Any]] = BoundedTable(_MAX_LAST_WORDS)
        """By the hash of a topic, the last words that its subscribers have got last, without their content."""
        self._overtaken: set[str] = set()
        """Topics whose subscribers may have received retained messages out of order."""
        self._adoption_due = math.inf
        self._dates = RetainedDates(self.messages)
        self._reranked: BoundedTable[str, None] = BoundedTable(MAX_RETAINED)
        """The topics whose date or marks have changed since running subscriptions got their message or deletion."""
        self._succeeded: BoundedTable[str, _Succession] = BoundedTable(_MAX_DEATHS)
        self._replaced: BoundedTable[str, _Replaced] = BoundedTable(_MAX_REPLACED)
        self._presumed_dead: BoundedTable[tuple[str, UUID], None] = BoundedTable(_MAX_DEATHS)
        """The topics that have got last words or wills, with their authors, which may only have been cut off."""

    # -- this broker's own messages

    def retain(self, batch: Batch) -> None:
        """Retain a client's message, or clear its topic if it is empty. The caller then publishes it.

        Raises:
            PacketRefused: there is no room.
        """
        self._follow_clock()
        topic = batch.topic
        at = self.messages.now(topic)
        sent = time.time()
        if not batch.payloads[-1]:
            self.messages.clear(topic, at, sent)
        elif self.messages.has_room(batch):
            self.messages.put(batch, at, self._uuid, dating=Dating(sent), is_own=True)
        else:
            raise PacketRefused(QUOTA, "there is no room for more retained messages")
        self._mark_seen(batch, at)
        self._last_words.pop(hash(topic), None)
        statement = replace(Retained.of(batch, at, sent), timestamp=self._mesh.timestamp())
        self._record_change(statement, self._uuid, sent)
        self._brokers.broadcast(statement)

    def _record_change(self, change: Retained, broker: UUID, sent: float) -> None:
        """Record a change as a predecessor of the later ones, together with the program's value that it replaces."""
        topic = change.topic
        if not change.is_repeated:  # The date of a repeated change may be wrong.
            self.messages.predecessors.replace_pending(topic, sent)
        entry = Predecessor.of_message(broker, change.timestamp, change.origin or change.at, change.payload)
        self.messages.predecessors.add(topic, entry)

    def restore(self, stored: Iterable[RestoredMessage]) -> None:
        """Retain the messages from a file, without keeping them in the mesh. The limits apply only to later ones."""
        # The oldest tombstone must come first, because they are evicted in that order.
        for batch, at, dating, presumed_dead in sorted(stored, key=lambda message: message.at):
            if not is_well_formed(batch):
                _log.warning(
                    "the stored message on %r is not valid in MQTT, and is left out", batch.topic[:80]
                )
                continue
            self._dates.note_recorded(batch.topic, dating.sent)
            if not self.messages.predecessors.encode(batch.topic):  # Version 2 of the file has none.
                own = Predecessor.of_message(self._uuid, 0, at, batch.payloads[0])
                self.messages.predecessors.add(batch.topic, own)
            for author in self.messages.predecessors.dead_authors(batch.topic):
                self._presumed_dead[batch.topic, author] = None
            if batch.payloads[0]:
                self.messages.put(
                    batch, at, self._uuid, dating=dating, is_own=True, presumed_dead=presumed_dead
                )
            else:
                self.messages.clear(batch.topic, at, dating.sent)

    def keep_restored(self) -> None:
        """Keep the restored messages and the deletions in the mesh, with the dates that they have now."""
        for message in self.messages.all():
            if message.owner == self._uuid and message.dating.is_restored:
                self._keep_in_mesh(message)
        for topic in self.messages.deleted:
            self._keep_deletion(topic)

    def _keep(self, batch: Batch, at: float, dating: Dating, presumed_dead: UUID | None) -> RetainedMessage:
        """Become the owner of a message that was published earlier."""
        dating = dating._replace(is_restored=True)
        message = self.messages.put(
            batch, at, self._uuid, dating=dating, is_own=True, presumed_dead=presumed_dead
        )
        self._keep_in_mesh(message)
        return message

    def _keep_in_mesh(self, message: RetainedMessage) -> None:
        sent, marks = self._date_in_mesh(message.batch.topic, message.dating.sent)
        self._mesh.keep(message.batch, sent, {**marks, **_marks_of(message)})

    def _keep_deletion(self, topic: str) -> None:
        self._mesh.keep_deletion(topic, *self._date_in_mesh(topic, self.messages.deleted[topic]))

    def _date_in_mesh(self, topic: str, sent: float) -> tuple[float, dict[str, str]]:
        """Return the date with which to keep a message or deletion, and the marks that qualify that date."""
        date = self._dates.date_of(topic, sent)
        timestamp = self._timestamp_of(topic, sent)
        marks = self._succession_mark(topic, date)
        lead = self._succeeded.get(topic, _Succession()).revision * _REVISION_STEP
        if date == UNKNOWN_DATE:
            # Readers take a corrected date only if it is later, and in 1970 that one may be negative.
            return self._mesh.earliest_date() + lead, marks | current.age_unknown_mark(timestamp)
        if abs(timestamp - date) >= current.SAME_TIME:
            marks |= current.origin_mark(timestamp)
        return date + lead, marks

    def _succession_mark(self, topic: str, date: float) -> dict[str, str]:
        author, until, *_ = self._succeeded.get(topic, _Succession())
        if author is None or author not in self.messages.predecessors.dead_authors(topic):
            return {}
        return current.succession_mark(author, 0.0 if date == UNKNOWN_DATE else until - date)

    def _timestamp_of(self, topic: str, sent: float) -> float:
        """Return what identifies a topic's message or deletion, and ranks it among other values of unknown age.

        Each broker has recorded a message's date by its own clock, whereas `at` is the same at all of them.
        """
        known = self.messages.get(topic)
        return sent if known is None or known.presumed_dead is not None else known.at

    def _repeating(self, message: RetainedMessage) -> Retained:
        dating = self._present_dating(message.batch.topic, message.dating)
        statement = Retained.repeating(message._replace(dating=dating))
        return replace(statement, timestamp=self._mesh.timestamp())

    def _tombstone(self, topic: str, at: float) -> Retained:
        deleted_at = self.messages.deleted.get(topic, 0.0)
        tombstone = Retained.tombstone(topic, at, deleted_at and self._dates.date_of(topic, deleted_at))
        replaced = self._replaced.get(topic)
        if replaced is None or replaced.at != at:
            return tombstone
        return replace(tombstone, yielded_to=replaced.author)

    def _present_dating(self, topic: str, dating: Dating) -> Dating:
        date = self._dates.date_of(topic, dating.sent)
        return dating.moved(date - dating.sent)._replace(sent=date)

    def _correct_rank(self, value: TopicMessage[Any]) -> None:
        """Correct the date or the marks of a topic's message or deletion by another value, and tell the mesh."""
        topic = value.topic
        if self.messages.sent_of(topic) is None:
            return
        known = self.messages.get(topic)
        payload = b"" if known is None else known.batch.payloads[0]
        is_copy = payload == to_payload(value.encoding, value.data)
        # Brokers settle their messages and the wills of their clients among themselves.
        is_will = known is not None and known.presumed_dead is not None
        is_comparable = not is_will and not _is_kept_by_broker(value)
        is_corrected = False
        if current.is_presumed(value):
            is_corrected = is_comparable and self._preserve_succession(value)
        elif value.sent:
            is_corrected = self._dates.estimate(value)
            is_corrected |= is_comparable and self._dates.preserve_order(value, is_copy=is_copy)
        if not self._is_kept_here(topic):
            return

        if is_corrected:
            self._reranked[topic] = None
            self._keep_again(topic)
        # Running subscriptions have ranked the two wrongly.
        if topic in self._reranked and not is_copy and self.supersedes(value):
            del self._reranked[topic]
            self._mesh.repeat(topic)

    def _preserve_succession(self, will: TopicMessage[Any]) -> bool:
        """Let a topic's state outrank a dead node's last words if it has replaced them; return whether that is new.

        A keeper that was off dates them when it restarts, so a date after theirs would make an old message seem fresh.
        """
        silent_since = current.silent_since(will)
        if silent_since is None or will not in self.messages.predecessors or self.supersedes(will):
            return False
        author = UUID(bytes=Predecessor.of_value(will).publisher)
        inference = all_properties(will).get(current.INFERRED, "")[:32]
        # A keeper that has seen the node alive again answers with a later sign of life, which must then win. The guess
        # of another keeper is no such answer.
        earlier = self._succeeded.get(will.topic, _Succession())
        if earlier.author == author and inference in ("", earlier.inference):
            return False
        self._set_succeeded(will.topic, author, silent_since / 1e9 + current.COPY_LAG, inference)
        return True

    def _set_succeeded(
        self, topic: str, author: UUID | None, until: float = 0.0, inference: str = ""
    ) -> None:
        revision = self._succeeded.get(topic, _Succession()).revision
        self._succeeded[topic] = _Succession(author, until, revision + 1, inference)

    def _is_kept_here(self, topic: str) -> bool:
        known = self.messages.get(topic)
        return topic in self.messages.deleted if known is None else known.owner == self._uuid

    def _keep_again(self, topic: str) -> None:
        known = self.messages.get(topic)
        if known is None:
            self._keep_deletion(topic)
        else:
            self._keep_in_mesh(known)

    def _follow_owner(self, value: TopicMessage[Any]) -> None:
        """Take over the date with which another broker keeps a message, if that broker has corrected it."""
        known = self.messages.get(value.topic)
        if known is None or known.owner != value.sender.uuid or known.batch.payloads[0] != value.data:
            return
        if not value.sent or value.sent <= self._dates.rank_of(known) + current.SAME_TIME:
            return
        self._dates.postpone(value.topic, value.sent)
        seen = self._seen.get(hash(value.topic))
        if seen is not None and seen.payload_hash != hash(value.data):
            self._offer(known.batch, value.sent)

    def topics_from_file(self) -> list[str]:
        """Return the topics that have not changed since the start. Their dates depend on an earlier clock."""
        return self._dates.topics_from_file()

    def _follow_clock(self) -> None:
        """Move the dates if the clock was set. That must happen before any date is given, compared or told."""
        step = self._dates.follow_clock()
        if not step:
            return
        for key, seen in [*self._seen.items()]:
            self._seen[key] = seen._replace(sent=seen.sent + step)
        for topic, replaced in [*self._replaced.items()]:
            self._replaced[topic] = replaced._replace(message=self._dates.after_step(replaced.message, step))
        for topic, succession in [*self._succeeded.items()]:
            self._succeeded[topic] = succession._replace(until=succession.until + step)
        self.clock_steps += 1
        self._reranked.update(dict.fromkeys(self.topics_from_file()))
        self.keep_restored()
        self._brokers.clock_changed()

    def _clear(self, topic: str, at: float, deleted_at: float) -> None:
        """Apply a deletion that was published earlier; see `RetainedMessages.clear`."""
        self.messages.clear(topic, at, deleted_at)
        if topic in self.messages.deleted:
            self._keep_deletion(topic)
        else:
            self._mesh.release(topic)

    def expire(self) -> None:
        """Delete expired retained messages, and notice a step of the clock and the return of programs."""
        self._follow_clock()
        if self._presumed_dead:
            peers = self._mesh.peers()
            for topic, author in [*self._presumed_dead]:
                if author in peers:
                    self.withdraw(topic, author)
        for message in self.messages.ended():
            topic = message.batch.topic
            # Only the owner has the value in the mesh, so it alone withdraws it and announces a tombstone.
            if message.owner != self._uuid:
                self.messages.remove(topic)
                continue
            at = self.messages.now(topic)
            # Keepers may also have it from an earlier run. This date ends those copies, and no newer value.
            deleted_at = message.dating.sent + current.SAME_TIME
            self._forget(topic)
            self._clear(topic, at, deleted_at)
            self._brokers.broadcast(Retained.tombstone(topic, at, deleted_at))

    def statements(self) -> Iterator[Retained | LastWill]:
        """Yield what a broker that has just met this one must learn from it."""
        self._follow_clock()
        yield from self.wills.statements()
        for message in self.messages.all():
            if message.owner == self._uuid:
                yield self._repeating(message)
        for topic, at in self.messages.cleared.items():
            yield self._tombstone(topic, at)

    def _forget(self, topic: str) -> None:
        self._mesh.forget(topic)
        self.wills.renew(topic)  # The mesh forgets last words together with the kept value.

    # -- statements of other brokers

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
        location, since = self.wills.location_of(change.will_of)
        known = self.messages.get(change.topic)
        if location != self._uuid:  # The client has not moved here.
            return None
        if known is None or known.owner != self._uuid:  # This broker has no message to defend.
            return None
        if known.at < since:  # The message is from before the client came.
            return None
        if known.at >= change.at:  # The will loses anyway.
            return None
        # With the will's time on record, the repeated message gets a later one even if this clock is behind.
        self.messages.put(known.batch, change.at, self._uuid, dating=known.dating, is_own=True)
        return known.batch.copy()

    def outrank_yield(self, change: Retained) -> bool:
        """Restate a message that a broker has given up before it met this one, if this one knew better.

        The other broker had not seen that the last words to which it yielded were replaced. Keepers have taken the
        message in their place, so the topic would be left with neither. Returns whether the change has lost.
        """
        known = self.messages.get(change.topic)
        if known is None or change.yielded_to is None:
            return False
        is_this_message = known.at < change.at <= known.at + HALF_TICK
        was_defended = self._succeeded.get(change.topic, _Succession()).author == change.yielded_to
        if not (is_this_message and was_defended):
            return False
        self._adopt(known._replace(at=math.nextafter(change.at, math.inf)))
        return True

    def outrank_older(self, change: Retained, broker: UUID, dating: Dating) -> bool:
        """If a repeated change is older than the known one but has the later `at`, restate the known one after it.

        That happens if their brokers were apart, and one's clock is ahead, or if the known one is a presumed will whose
        holder had missed the message that it replaces. Returns whether the change has lost.
        """
        self._follow_clock()
        topic = change.topic
        if not change.is_repeated or change.at <= self.messages.known_at(topic):
            return False
        known = self.messages.get(topic)
        if change.presumed_dead is not None:
            return False
        if known is not None and known.presumed_dead is not None:
            # A presumed will must yield to its broker, whatever its date.
            return broker != known.presumed_dead and self._outrank_with_will(known, change, dating)
        sent = self.messages.sent_of(topic)
        if not sent or not dating.sent:  # A tombstone that binds only brokers has no date.
            return False
        is_older = current.rank(int(dating.sent * 1e9)) + _MAX_DATE_ERROR < current.rank(int(sent * 1e9))
        # Otherwise the sender's clock was behind, and `at` shows that the change was made to replace the known one.
        seems_newer = (change.dating(shift=0.0).sent - sent) * 1e9 > _MAX_DATE_ERROR
        if dating.sent == UNKNOWN_DATE:  # Then `at` decides, unless only the sender's is from the future.
            seems_newer = self.messages.known_at(topic) * 1e9 <= current.future_begins() < change.at * 1e9
        if not (is_older and seems_newer):
            return False
        at = change.at + 2 * HALF_TICK
        if known is None:
            self._clear(topic, at, sent)
            self._brokers.broadcast(Retained.tombstone(topic, at, sent))
        else:
            self._adopt(known._replace(at=at))
        return True

    def _outrank_with_will(self, will: RetainedMessage, change: Retained, dating: Dating) -> bool:
        """Let a presumed will replace a change from before its broker fell silent; return whether it does."""
        is_replaced_already = change.at <= will.at + HALF_TICK
        if is_replaced_already or not dating.sent:
            return False
        # A broker whose clock is behind replaces the will with the next possible `at`, which is no date. If the will
        # has replaced another, the message from before both has that `at` too.
        has_next_at = change.at <= will.at + 2 * HALF_TICK
        origin = change.origin or change.at
        if has_next_at and not self.messages.predecessors.has_message(change.topic, origin, change.payload):
            return False
        # Without present dates, the recorded ones are still comparable.
        has_dates = dating.sent != UNKNOWN_DATE and self._dates.rank_of(will) != -math.inf
        changed_at = dating.sent if has_dates else change.at
        will_dating = self._present_dating(change.topic, will.dating) if has_dates else will.dating
        if changed_at >= will_dating.silent_since:
            return False
        self._adopt(will._replace(at=change.at - HALF_TICK))
        return True

    def merge(self, change: Retained, broker: UUID, published: float, dating: Dating) -> bool:
        """Apply another broker's change to a retained message; return False if something that outranks it is known.

        Args:
            change: an acceptable statement.
            broker: its sender, which keeps the message in the mesh.
            published: subscriptions older than this, by `time.perf_counter`, get the message through the ingress. It is
                minus infinity if none do.
            dating: the dates of the change.
        """
        topic = change.topic
        known = self.messages.get(topic)
        known_at = self.messages.known_at(topic)
        was_presumed = known is not None and known.presumed_dead is not None
        is_presumed = change.presumed_dead is not None

        # A presumed will is slightly older than the state that it replaces; see `_presume_will`.
        head_start = HALF_TICK if is_presumed else 0.0
        if change.at < known_at - head_start:
            return False
        # Only the broker that was taken for dead can refute its will with the message or tombstone that the will has
        # replaced. Any other has that from a file.
        is_replaced_state = known_at == change.at - HALF_TICK
        if is_replaced_state and known is not None and known.presumed_dead not in (None, broker):
            return False
        is_same_change = change.at == known_at
        if is_same_change:
            if known is None or known.owner == broker:  # The statement repeats what is known.
                return True
            # If two brokers keep the same message, the one with the smaller uuid wins.
            if known.owner < broker and self._is_present(known.owner):
                return False
            if dating.sent == UNKNOWN_DATE:
                dating = known.dating

        batch = change.batch()
        # The sender is the owner from now on, so this broker's value must leave the mesh.
        if known is not None and known.owner == self._uuid:
            is_replaced_by_news = bool(change.payload) and not change.is_repeated
            # Keepers must not fall back on this value when the new one expires, or on a will that has proved false.
            if is_replaced_by_news or (was_presumed and not is_presumed):
                self._forget(topic)
            else:
                self._mesh.release(topic)
        elif topic in self.messages.deleted:
            self._mesh.release(topic)
        if not change.payload:
            self._clear(topic, change.at, dating.sent)
        elif self.messages.has_room(batch):
            self.messages.put(batch, change.at, broker, dating=dating, presumed_dead=change.presumed_dead)
        else:
            # The previous message is outdated, so it must not stay in place of the one that does not fit.
            self.messages.remove(topic)
            self._accounts.drop(1, _NO_ROOM)
        if not is_presumed and self.messages.sent_of(topic) is not None:
            self._record_change(change, broker, dating.sent)
        if is_same_change:  # Only the owner has changed, which is no news to subscribers.
            return True

        refutes_will = known is not None and _refutes_will(change, broker, known)
        comes_through_ingress = published != -math.inf
        if refutes_will and not comes_through_ingress:
            # Subscribers have received a false will, and nothing else will tell them.
            self._correct(batch, change.at)
        elif change.origin and self._router.has_subscribers(topic):
            # The copy may have overtaken its original, which subscribers then get as it is published.
            asyncio.get_running_loop().call_later(_CORRECTION_DELAY, self._offer_copy, batch, dating.sent)
        elif change.payload:
            self._offer(batch, max(change.at, known_at), published)
        return True

    def _offer_copy(self, batch: Batch, sent: float) -> None:
        """Deliver another broker's copy of a value, unless subscribers have got the original or a later value."""
        seen = self._seen.get(hash(batch.topic))
        if seen is None or seen.sent < sent:
            self._offer(batch, sent)
            self._write()

    def own_statement(self, topic: str) -> Retained | None:
        """Return the state of a topic, unless it is for another broker to tell."""
        known = self.messages.get(topic)
        if known is not None:
            return self._repeating(known) if known.owner == self._uuid else None
        at = self.messages.known_at(topic)
        return self._tombstone(topic, at) if at else None

    # -- brokers that leave and return

    def broker_lost(self, broker: UUID, wills: Iterable[Retained], last_seen: float) -> None:
        """Take over the wills and retained messages of a broker that was last heard from at a Unix time."""
        self._follow_clock()
        for will in wills:
            known = self.messages.get(will.topic)
            if will.will_of:
                # A client that has connected elsewhere is alive, so its will does not count.
                if not self.wills.has_moved_from(will.will_of, broker):
                    self._presume_will(will.batch(), broker, last_seen)
            elif known is None or known.owner == broker:
                self._presume_will(will.batch(), broker, last_seen)
            else:  # Without a tag, the ingress cannot hold the last words back.
                asyncio.get_running_loop().call_later(_LAST_WORDS_DELAY, self._route_again, will.topic)
        self.expect_orphans()

    def _presume_will(self, will: Batch, broker: UUID, last_seen: float, sent: float | None = None) -> None:
        """Retain the will of a client whose broker is gone. Subscribers get it from the mesh, as last words.

        Among brokers it counts as slightly older than the message that it replaces, so that it never outranks what the
        broker retains if it was only cut off. In the mesh it is dated like last words: now, or at the time `sent`.
        """
        topic = will.topic
        known = self.messages.get(topic)
        if known is not None:
            is_presumed_already = known.presumed_dead == broker
            # What was retained elsewhere after the broker fell silent is newer than its clients' wills.
            is_newer_elsewhere = known.owner != broker and self._dates.rank_of(known) > last_seen
            if is_presumed_already or is_newer_elsewhere:
                return
        payload = will.payloads[0]  # An empty one clears the topic, which needs no room.
        if payload and not self.messages.has_room(will):
            self._accounts.drop(1, _NO_ROOM)
            return

        replaced_at = self.messages.known_at(topic) or last_seen
        at = replaced_at - HALF_TICK
        self._mesh.release(topic)
        sent = sent or time.time()
        if known is not None:
            last_seen = max(last_seen, self._dates.rank_of(known) + current.SAME_TIME)
        dating = Dating(sent, min(sent, last_seen))

        self.messages.predecessors.note_pending(topic, Predecessor.of_death(broker), sent)
        self._presumed_dead[topic, broker] = None

        seen = self._seen.get(hash(topic))
        was_routed = seen is not None and seen.payload_hash == hash(payload)
        self._mark_seen(will, at)
        if not was_routed and self._router.has_subscribers(topic):
            # The last words may still arrive, so subscribers get this copy only if they have not after a delay.
            loop = asyncio.get_running_loop()
            loop.call_later(_CORRECTION_DELAY, self._route_missed_will, will, self._seen[hash(topic)])

        if payload:
            self.messages.put(will, at, broker, dating=dating, presumed_dead=broker)
        else:
            self.messages.clear(topic, at)

    def _route_missed_will(self, will: Batch, presumed: _Seen) -> None:
        """Send a will whose last words have not come, because a new subscription had not reached its broker yet."""
        is_current = self.messages.known_at(will.topic) == presumed.sent
        # Routing the last words would have replaced the entry.
        if is_current and self._seen.get(hash(will.topic)) is presumed:
            self._correct(will, presumed.sent)
            self._write()

    def _route_again(self, topic: str) -> None:
        known = self.messages.get(topic)
        if known is not None:
            self._router.route(known.batch.copy())
            self._write()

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
        self._follow_clock()
        orphans = [known for known in self.messages.all() if not self._is_present(known.owner)]
        for message in orphans:
            self._adopt(message)

    def _is_present(self, broker: UUID) -> bool:
        return broker == self._uuid or broker in self._brokers

    def _adopt(self, message: RetainedMessage) -> None:
        adopted = self._keep(message.batch, message.at, message.dating, message.presumed_dead)
        self._brokers.broadcast(self._repeating(adopted))

    def withdraw_wills(self, broker: UUID) -> None:
        """Restore what the wills of a broker's clients have replaced, because that broker is alive."""
        for topic, replaced in [*self._replaced.items()]:
            if replaced.message.presumed_dead != broker:
                continue
            if replaced.message.displaced is None:
                del self._replaced[topic]
            else:
                self._replaced[topic] = replaced._replace(message=replaced.message.displaced)
        false_wills = [known for known in self.messages.all() if known.presumed_dead == broker]
        for will in false_wills:
            topic = will.batch.topic
            if will.owner == self._uuid:
                self._forget(topic)
            if will.displaced is not None:
                self._adopt(will.displaced)
                self._correct(will.displaced.batch, will.displaced.at)
            else:
                # The topic had no message. The earliest time that outranks the will leaves every real change newer.
                tombstone = Retained.tombstone(topic, math.nextafter(will.at, math.inf))
                self.messages.clear(topic, tombstone.at)
                self._brokers.broadcast(tombstone)
                self._correct(tombstone.batch(), tombstone.at)

    # -- kept values and last words from the mesh

    def note_published(self, batch: Batch, publisher: UUID, sent: float) -> None:
        """Record that a message with the retain flag has come from the mesh, and was routed."""
        topic = batch.topic
        self._mark_seen(batch, sent)
        self._last_words.pop(hash(topic), None)
        known = self.messages.get(topic)
        is_from_owner = known is not None and known.owner == publisher
        if is_from_owner or self.messages.known_at(topic) <= sent:
            return
        # It has arrived after a newer one from elsewhere, as happens after a partition.
        if not self._overtaken:
            asyncio.get_running_loop().call_later(_CORRECTION_DELAY, self._correct_order)
        self._overtaken.add(topic)

    def _correct_order(self) -> None:
        """Repeat the newest retained messages where subscribers would otherwise be left with older ones."""
        overtaken = self._overtaken
        self._overtaken = set()
        for topic in overtaken:
            known = self.messages.get(topic)
            at = self.messages.known_at(topic)
            batch = known.batch if known else Batch(topic, [b""], 1, retain=True)
            seen = self._seen.get(hash(topic))
            has_yielded_to_program = known is None and topic in self._replaced
            if seen is None or seen.sent >= at or has_yielded_to_program:
                continue  # Nothing shows that subscribers were left with an older message.
            if seen.payload_hash != hash(batch.payloads[0]):
                self._correct(batch, at)
        self._write()

    def note_last_words(self, batch: Batch, will: TopicMessage[Any]) -> None:
        """Record that the last words of a program were routed."""
        self._mark_seen(batch, will.sent)
        self._remember_last_words(will)

    def _remember_last_words(self, will: TopicMessage[Any]) -> None:
        mark = encode_properties({current.LAST_WORDS: all_properties(will)[current.LAST_WORDS][:64]})
        self._last_words[hash(will.topic)] = replace(will, topic="", data=b"", _properties=mark)

    def repeat_will(self, will: TopicMessage[Any]) -> None:
        """Repeat a retained will that is current, if subscribers have got the last words of another node after it."""
        known = self.messages.get(will.topic)
        seen = self._seen.get(hash(will.topic))
        if known is None or known.presumed_dead is None or seen is None:
            return
        is_retained = known.presumed_dead.hex == current.author_of(will)
        if is_retained and seen.sent < will.sent and seen.payload_hash != hash(known.batch.payloads[0]):
            self._router.correct(known.batch.copy(), seen.until)
            self._mark_seen(known.batch, will.sent)

    def has_routed_last_words(self, topic: str) -> bool:
        """Whether subscribers have got last words on a topic, and no value since."""
        return hash(topic) in self._last_words

    def learn(self, value: TopicMessage[Any]) -> None:
        """Apply a deletion or a will from the mesh that other brokers do not tell, so that it outlasts its holder."""
        self._follow_clock()
        if value.sender.uuid in self._brokers and not value.stored:
            self._follow_owner(value)
            return
        self._correct_rank(value)
        if not value.sent and _is_kept_by_broker(value):
            return  # Only the statements of its broker can order it.
        if current.is_deletion(value):
            self._learn_deletion(value)
        elif value.stored and current.is_last_words(value):
            self._learn_will(value)

    def yield_to(self, value: TopicMessage[Any]) -> None:
        """Let the current value of a topic in the mesh replace an older retained message.

        The value is retained instead if it is meant to outlast its publisher. Any other vanishes with its publisher.
        """
        topic = value.topic
        if _is_kept_by_broker(value):
            return  # Its broker tells this one, even if they have not met yet.
        self.messages.predecessors.note_pending(topic, Predecessor.of_value(value), value.sent)
        if current.is_presumed(value):
            self._presumed_dead[topic, value.publisher.uuid] = None
        if self.messages.get(topic) is None or current.is_deletion(value):
            return
        self._follow_clock()
        known = self.messages.get(topic)
        assert known is not None
        batch = batch_from_mesh(value, [to_payload(value.encoding, value.data)])
        is_copy = batch.payloads[0] == known.batch.payloads[0]
        is_from_retain = RETAINED in all_properties(value)
        # A program may correct a client's message at once. A broker's copy is dated early, and needs the margin.
        is_correction = is_from_retain and not is_copy and not known.dating.origin
        margin = 0.0 if is_correction else margin_for(is_copy=is_copy)
        ours = self._as_value(topic, known.dating, _marks_of(known))
        is_later = current.sent_of(value) > current.rank(current.sent_of(ours)) + margin * 1e9
        # A will is dated when the death was noticed, so an earlier value can be its successor.
        may_be_successor = known.presumed_dead is not None and not current.is_last_words(value)
        # Brokers settle the wills of their clients among themselves.
        is_client_will = current.is_last_words(value) and current.MQTT_RETAIN in all_properties(value)
        # The owner of the message may know the date that this broker lacks.
        is_for_owner = value.kept and known.owner != self._uuid and known.dating.sent == UNKNOWN_DATE
        is_left_to_others = is_client_will or is_for_owner
        may_outrank = is_later or may_be_successor
        if not may_outrank or is_left_to_others or self.supersedes(value):
            return

        outlasts = (value.stored or is_from_retain) and not current.is_presumed(value)
        has_content = bool(batch.payloads[0] and value.sent) and not batch.has_expired()
        at = math.nextafter(known.at, math.inf)  # Every change by a client is later.
        predecessors = self.messages.predecessors.encode(topic)
        if known.presumed_dead is not None:
            # The value also replaces the message before the will, which a file may still have.
            at += HALF_TICK
            if known.owner == self._uuid:  # Keepers must not fall back on a will that may yet prove false.
                self._forget(topic)
        if outlasts and has_content and self.messages.has_room(batch):
            batch.retain = True
            sent = min(value.sent, time.time()) - current.COPY_LAG
            at = max(at, sent)
            original = Predecessor.of_value(value)
            dating = Dating(sent, origin=original.origin / 1e9)
            self._brokers.broadcast(Retained.repeating(self._keep(batch, at, dating, None)))
            self.messages.predecessors.add(topic, original)
        else:
            self._clear(topic, at, 0.0)
            self._brokers.broadcast(Retained.tombstone(topic, at))
        self._remember_replaced(topic, _Replaced(known, value.publisher.uuid, at, predecessors))

    def _remember_replaced(self, topic: str, replaced: _Replaced) -> None:
        """Hold the message that a program's value has replaced, so that `withdraw` can restore it."""
        earlier = self._replaced.get(topic)
        # A copy of the same program's previous value would be withdrawn too.
        if earlier is not None and (earlier.author, earlier.at) == (replaced.author, replaced.message.at):
            replaced = earlier._replace(at=replaced.at)
        self._replaced[topic] = replaced

    def withdraw(self, topic: str, author: UUID) -> None:
        """Bring back the message that a program has replaced, because it has forgotten the topic or is not dead."""
        self._presumed_dead.pop((topic, author), None)
        self.messages.predecessors.withdraw_death(topic, author)
        if self._succeeded.get(topic, _Succession()).author == author:  # Its next death must count.
            self._set_succeeded(topic, None)
            if self._is_kept_here(topic):
                self._keep_again(topic)
                self._mesh.repeat(topic)
        replaced = self._replaced.get(topic)
        if replaced is None or replaced.author != author:
            return
        del self._replaced[topic]
        message = replaced.message
        is_unchanged = self.messages.known_at(topic) == replaced.at
        if not is_unchanged or message.ends <= time.monotonic() or not self.messages.has_room(message.batch):
            return
        at = math.nextafter(replaced.at, math.inf)
        self.messages.remove(topic)
        self.messages.predecessors.restore(topic, replaced.predecessors)
        displaced = message.displaced
        if displaced is not None:  # The will must displace it again, in case its broker returns.
            self.messages.put(displaced.batch, at + HALF_TICK, displaced.owner, dating=displaced.dating)
        self._adopt(message._replace(at=at))

    def _learn_deletion(self, deletion: TopicMessage[Any]) -> None:
        topic = deletion.topic
        is_known = deletion.sent < self.messages.deleted.get(topic, -math.inf) + current.SAME_TIME
        if is_known or self.supersedes(deletion):
            return
        sent = min(deletion.sent, time.time()) or UNKNOWN_DATE
        at = max(sent, self.messages.known_at(topic) + 2 * HALF_TICK)
        self._clear(topic, at, sent)
        self._brokers.broadcast(Retained.tombstone(topic, at, sent))
        self.messages.predecessors.replace_pending(topic, sent)
        self.messages.predecessors.add(topic, Predecessor.of_value(deletion))
        seen = self._seen.get(hash(topic))
        if seen is None or not deletion.stored:
            return  # Subscribers have nothing to delete, or get the deletion as it is published.
        has_deleted_value = seen.is_deletable and seen.sent < sent
        if not has_deleted_value or seen.payload_hash == hash(b""):
            return
        batch = Batch(topic, [b""], 1, retain=True)
        for part, recipient in self._router.deliveries(batch):
            if not recipient.session.awaits_replay:  # A new subscriber has not got the value.
                recipient.session.deliver(part, recipient)
        self._mark_seen(batch, sent)

    def _learn_will(self, will: TopicMessage[Any]) -> None:
        """Replace a message from the file with the will that was published when this broker died."""
        known = self.messages.get(will.topic)
        is_restored_here = known is not None and known.owner == self._uuid and known.dating.is_restored
        if not is_restored_here or self.supersedes(will):
            return
        batch = batch_from_mesh(will, [will.data])
        if not (batch.retain and batch.will_of):
            return
        self._offer(batch, will.sent)
        self._presume_will(batch, will.publisher.uuid, last_seen=will.sent, sent=will.sent)
        if (presumed := self.messages.get(will.topic)) is not None and presumed.presumed_dead:
            self._adopt(presumed)

    def supersedes(self, value: TopicMessage[Any]) -> bool:
        """Whether the retained messages make a value from the mesh unnecessary."""
        topic = value.topic
        sender = value.sender.uuid
        is_from_broker = sender in self._brokers and not value.stored
        ours = self.messages.get(topic)
        if ours is not None:
            if is_from_broker and ours.owner == sender:  # The owner's changes also arrive as statements.
                return True
            is_copy = (is_from_broker or value.stored) and ours.batch.payloads[0] == value.data
            if is_copy and self._dates.rank_of(ours) != -math.inf:  # Otherwise only the copy may have a date.
                return True
            held = self._as_value(topic, ours.dating, _marks_of(ours))
        elif is_from_broker and self.messages.known_at(topic) >= value.sent:
            return True
        elif topic in self.messages.deleted:
            held = self._as_value(topic, Dating(self.messages.deleted[topic]), {current.DELETED: "1"})
        else:
            return False
        running = () if value.stored else (sender,)
        return current.current_of([value, held], running) is held

    def _as_value(self, topic: str, dating: Dating, marks: dict[str, str]) -> TopicMessage[Any]:
        """Return a retained message or a deletion as a kept value without content, to compare it with others."""
        if dating.is_restored:
            marks = {**marks, current.RESTORED: "0"}
        date = self._dates.date_of(topic, dating.sent)
        marks = {**marks, **self._succession_mark(topic, date), current.MQTT_RETAIN: "1"}
        properties = encode_properties(marks)
        timestamp = int(1e9 * (self._timestamp_of(topic, dating.sent) if date == UNKNOWN_DATE else date))
        value = TopicMessage[Any]("", b"", _ANY_BROKER, timestamp, keep=True, _properties=properties)
        return current.as_undated(value) if date == UNKNOWN_DATE else value

    def offer_kept(self, batch: Batch, value: TopicMessage[Any], is_peer: Callable[[UUID], bool]) -> None:
        """Deliver the current value of a topic, which `batch` holds in MQTT's form, to those who need it."""
        key = hash(value.topic)
        will = self._last_words.get(key)
        sent = rank(value.sent)
        if not value.data:  # MQTT cannot retain it, but it still hides older messages.
            self._mark_seen(batch, sent)
        elif current.is_last_words(value):
            # Last words can outrank others that have a slightly later date.
            if will is not None and current.current_of([will, value]) is value:
                sent = max(sent, will.sent)
            self._offer(batch, sent)
            self._remember_last_words(value)
        elif will is not None and _refutes(value, will, is_peer):
            del self._last_words[key]
            seen = self._seen.get(key)
            self._router.correct(batch, math.inf if seen is None else seen.until)
            self._mark_seen(batch, sent)
        else:
            self._offer(batch, sent)
        if key in self._seen and not current.is_deletable(value):
            self._seen[key] = self._seen[key]._replace(is_deletable=False)

    # -- what subscribers have received

    def replay(self, subscription: Subscription) -> None:
        """Send the matching retained messages to a new subscription, except where it has a newer value already."""
        route = ClientRoute.of([subscription])
        for message in self.messages.within(subscription.filter):
            seen = self._seen.get(hash(message.batch.topic))
            if seen is not None:
                was_subscribed = seen.until > subscription.since
                ours = min(message.at, self._dates.rank_of(message))
                if was_subscribed and seen.sent >= ours:
                    continue
            subscription.session.deliver(message.batch, route, is_replay=True)
            message.batch.clear_cache()

    def _offer(self, batch: Batch, sent: float, made_after: float = -math.inf) -> None:
        """Deliver a value from another member to the subscriptions that have not received it yet.

        The same value can arrive several times and by several paths.

        Args:
            batch: one message.
            sent: Unix time of its publication.
            made_after: subscriptions that are older, by `time.perf_counter`, get it as a new message instead.
        """
        seen = self._seen.get(hash(batch.topic))
        if seen is not None:
            is_repeated = seen.payload_hash == hash(batch.payloads[0])
            # The subscriptions from before `seen.until` have this value or a newer one.
            if is_repeated or sent < rank(seen.sent):
                made_after = max(made_after, seen.until)
        has_subscribers = self._router.replay(batch, made_after)
        if has_subscribers:
            self._mark_seen(batch, sent)

    def _correct(self, batch: Batch, at: float) -> None:
        """Send the true state of a topic to all subscribers, because they have received a wrong one."""
        self._router.route(batch.copy())
        self._mark_seen(batch, at)

    def _mark_seen(self, batch: Batch, sent: float) -> None:
        """Record that all current subscribers have received a retained value."""
        self._seen[hash(batch.topic)] = _Seen(hash(batch.payloads[-1]), sent, time.perf_counter())


def _is_kept_by_broker(value: TopicMessage[Any]) -> bool:
    return current.MQTT_RETAIN in all_properties(value) and not value.stored


def _marks_of(message: RetainedMessage) -> dict[str, str]:
    """Return the marks that identify a copy, or that make a presumed will last words in the mesh."""
    sent, silent_since, _, origin = message.dating
    if origin:
        return current.origin_mark(origin)
    if message.presumed_dead is None or not silent_since:
        return {}
    return current.presumed_marks(message.presumed_dead, sent - silent_since)


def _refutes_will(change: Retained, broker: UUID, known: RetainedMessage) -> bool:
    """Whether a broker's change ends a presumed will, other than by yielding to a program; see `Retention.yield_to`."""
    if known.presumed_dead is None or change.presumed_dead is not None:
        return False
    binds_only_brokers = not change.payload and change.sent == 0
    # The tombstone with which `Retention.withdraw_wills` ends a false will is earlier.
    has_yielded = binds_only_brokers and change.at > known.at + HALF_TICK
    return broker == known.presumed_dead or not has_yielded


def _refutes(value: TopicMessage[Any], will: TopicMessage[Any], is_peer: Callable[[UUID], bool]) -> bool:
    """Whether those who got last words need a value although it is older, because they have proved false."""
    if rank(value.sent) > will.sent:
        return False
    running = () if value.stored else (value.sender.uuid,)
    return is_peer(will.publisher.uuid) or current.current_of([will, value], running) is value
