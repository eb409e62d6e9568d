"""Decides which subscribers still need a topic's value.

A value can reach a broker as a live message, as a kept value, from a keeper and in a statement, in any order. Each
subscriber should get it once, and the current value last.
"""

import asyncio
import math
import time
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple
from uuid import UUID

from msgspec.structs import replace

from covey.mesh.topics.message import TopicMessage, all_properties
from covey.mesh.topics.properties import encode_properties
from covey.mesh.topics.state.current import current_of, is_deletable
from covey.mesh.topics.state.marks import LAST_WORDS, author_of, is_last_words
from covey.util.bounded import BoundedTable

from ...protocol.messages import Batch
from ...sessions.session import ClientRoute, Subscription
from ..times import Date, Instant, StatementTime
from .retained_dates import as_rank
from .retention_state import RetentionState

_MAX_SEEN = 200_000
"""Maximum number of topics whose last delivered retained value is tracked. Beyond that, a value may be sent twice."""
_MAX_LAST_WORDS = 100_000
"""The topics whose last words are remembered, as many as can have a retained message."""
_MAX_RECORDED_TOPIC = 256
"""The length of the topics whose delivered values are recorded for a restart. Others may be sent again then."""
_LAST_WORDS_DELAY = 0.2
"""Seconds within which subscribers get the last words of a broker that was lost. A value that must follow them is
routed again after that."""
_CORRECTION_DELAY = 1.0
"""Seconds within which another broker's statement about a retained message follows the message. The two may travel
separately, so an earlier correction could miss one of them."""
_ChangeTime = Date | StatementTime
"""When a topic has got a value. A statement time stands in for the date of a change that a broker has made."""
_BEFORE_ALL = Instant(-math.inf)


class _Seen(NamedTuple):
    """A topic's retained value, which all subscriptions made before `until` have received."""

    payload_hash: int
    changed_at: _ChangeTime
    until: Instant
    is_deletable: bool = True
    """False for the value of a running program, which a deletion spares."""
    older_hash: int | None = None
    older_until: Instant = _BEFORE_ALL
    """The subscriptions made from `until` to this time have received an older value, which arrived after this one."""
    source: tuple[str, int] | None = None
    """For a value from the mesh, its topic and its publisher's timestamp, which identify it after a restart."""


class Deliveries:
    """Remembers what subscribers have last got on each topic."""

    def __init__(self, shared: RetentionState) -> None:
        self._messages = shared.messages
        self._dates = shared.dates
        self._reversals = shared.reversals
        self._router = shared.router
        self._wills = shared.wills
        self._write = shared.write
        self._seen: BoundedTable[int, _Seen] = BoundedTable(_MAX_SEEN)
        """The last value that was delivered on each topic. The key is the topic's hash, so that long names take no
        memory."""
        self._last_words: BoundedTable[int, TopicMessage[Any]] = BoundedTable(_MAX_LAST_WORDS)
        """By the hash of a topic, the last words that its subscribers have got last, without their content."""
        self._overtaken: set[str] = set()
        """Topics whose subscribers may have received retained messages out of order."""
        self._received_before: dict[str, int] = {}
        """The result of `received` in the broker's previous run, for the topics that have had no value since."""
        self._restored_at = _BEFORE_ALL
        self._downtime = math.inf, math.inf
        """The Unix times of the previous run's last write, and of this run's start."""

    # -- restarts

    def received(self) -> dict[str, int]:
        """Return, by topic, the timestamp of the value from the mesh that all subscriptions have received."""
        known = [(*source, self._restored_at) for source in self._received_before.items()]
        known += [(*seen.source, seen.until) for seen in self._seen.values() if seen.source]
        received = {}
        for topic, published, until in known[-_MAX_SEEN:]:
            made_at = [one.since for one in self._router.matching(topic) if one.wants_retained]
            if made_at and max(made_at) <= until:
                received[topic] = published
        return received

    def restore(self, received: Mapping[str, int], written_at: float) -> None:
        """Record that the present subscriptions come from a file of this Unix time, and have received these values."""
        self._downtime = written_at, time.time()
        self._received_before = dict(received)
        self._restored_at = Instant(time.perf_counter())

    def offer_missed_deletion(self, topic: str, sent: Date) -> None:
        """Deliver a deletion from the broker's downtime to the restored subscriptions, unless they have later news."""
        began, ended = self._downtime
        if not began < sent <= ended or hash(topic) in self._seen:
            return
        batch = Batch(topic, [b""], 1, retain=True)
        deliveries = [*self._router.restored_deliveries(batch)]
        for part, recipient in deliveries:
            recipient.session.deliver(part, recipient)
        if deliveries:
            self._mark_seen(batch, sent)

    def follow_step(self, step: float) -> None:
        """Move the recorded dates, because the clock was set forward by some seconds."""
        for key, seen in [*self._seen.items()]:
            self._seen[key] = seen._replace(changed_at=Date(seen.changed_at + step))

    # -- sending values

    def replay(self, subscription: Subscription, is_followed: Callable[[str], bool]) -> None:
        """Send the matching retained messages to a new subscription, except where it has a newer value already.

        Args:
            subscription: the new subscription of a client.
            is_followed: returns whether the node may subscribe to a topic. The messages of other topics are skipped,
                because the broker would not learn of their changes.
        """
        route = ClientRoute.of([subscription])
        for message in self._messages.within(subscription.filter):
            if not is_followed(message.batch.topic):
                continue
            seen = self._seen.get(hash(message.batch.topic))
            if seen is not None:
                was_subscribed = seen.until > subscription.since
                ours = min(message.at, self._dates.rank_of(message))
                if was_subscribed and seen.changed_at >= ours:
                    continue
            subscription.session.deliver(message.batch, route, is_replay=True)
            message.batch.clear_cache()

    def offer(self, batch: Batch, changed_at: _ChangeTime, made_after: Instant = _BEFORE_ALL) -> None:
        """Deliver a value from another member to the subscriptions that have not received it yet.

        The same value can arrive several times and by several paths.

        Args:
            batch: one message.
            changed_at: when it was published.
            made_after: subscriptions that are older get it as a new message instead.
        """
        seen = self._seen.get(hash(batch.topic))
        if batch.origin is not None and batch.origin[1] == self._received_before.get(batch.topic):
            made_after = max(made_after, self._restored_at)
        elif seen is not None and seen.payload_hash == hash(batch.payloads[0]):
            made_after = max(made_after, seen.until)
        elif seen is not None and changed_at < as_rank(seen.changed_at):
            self._offer_older(batch, seen, made_after)
            return
        has_subscribers = self._router.replay(batch, made_after)
        if has_subscribers:
            self._mark_seen(batch, changed_at)

    def _offer_older(self, batch: Batch, seen: _Seen, made_after: Instant) -> None:
        """Deliver a value to the subscriptions that lack the newer one, whose publisher may be gone.

        The newer value stays in `_seen`, or it would count as news for all subscribers when it arrives again.
        """
        payload_hash = hash(batch.payloads[0])
        until = seen.older_until if payload_hash == seen.older_hash else seen.until
        self._router.replay(batch, max(made_after, until))
        now = Instant(time.perf_counter())
        self._seen[hash(batch.topic)] = seen._replace(older_hash=payload_hash, older_until=now)

    def offer_kept(self, batch: Batch, value: TopicMessage[Any], is_peer: Callable[[UUID], bool]) -> None:
        """Deliver the current value of a topic, which `batch` has in MQTT's form, to those who need it."""
        key = hash(value.topic)
        will = self._last_words.get(key)
        sent = as_rank(Date(value.sent))
        if not value.data:
            # MQTT cannot retain an empty value. Only record it, so that older messages are not sent.
            self._mark_seen(batch, sent)
        elif is_last_words(value):
            # Last words can outrank others that have a slightly later date.
            if will is not None and current_of([will, value]) is value:
                sent = max(sent, Date(will.sent))
            self.offer(batch, sent)
            self._remember_last_words(value)
        elif will is not None and _refutes(value, will, is_peer):
            del self._last_words[key]
            seen = self._seen.get(key)
            self._router.correct(batch, math.inf if seen is None else seen.until)
            self._mark_seen(batch, sent)
        else:
            self.offer(batch, sent)
        if key in self._seen and not is_deletable(value):
            self._seen[key] = self._seen[key]._replace(is_deletable=False)

    def offer_redated(self, batch: Batch, sent: Date) -> None:
        """Deliver a message that has got a later date, if subscribers have got another value."""
        seen = self._seen.get(hash(batch.topic))
        if seen is not None and seen.payload_hash != hash(batch.payloads[0]):
            self.offer(batch, sent)

    def offer_copy_later(self, batch: Batch, sent: Date) -> None:
        """Deliver another broker's copy of a value, unless subscribers soon get the original or a later value."""
        asyncio.get_running_loop().call_later(_CORRECTION_DELAY, self._offer_copy, batch, sent)

    def _offer_copy(self, batch: Batch, sent: Date) -> None:
        seen = self._seen.get(hash(batch.topic))
        if seen is None or seen.changed_at < sent:
            self.offer(batch, sent)
            self._write()

    def offer_deletion(self, topic: str, sent: Date) -> None:
        """Deliver a deletion to the subscribers that have got a value which it ends."""
        seen = self._seen.get(hash(topic))
        if seen is None:
            return
        has_deleted_value = seen.is_deletable and seen.changed_at < sent
        if not has_deleted_value or seen.payload_hash == hash(b""):
            return
        batch = Batch(topic, [b""], 1, retain=True)
        for part, recipient in self._router.deliveries(batch):
            if not recipient.session.awaits_replay:  # A new subscriber has not got the value.
                recipient.session.deliver(part, recipient)
        self._mark_seen(batch, sent)

    def correct(self, batch: Batch, changed_at: _ChangeTime) -> None:
        """Send the true state of a topic to all subscribers, because they have received a wrong one."""
        self._router.route(batch.copy())
        self._mark_seen(batch, changed_at)

    # -- what subscribers have got

    def note_retained(self, batch: Batch, changed_at: _ChangeTime) -> None:
        """Record that all current subscribers get a message with the retain flag."""
        self._mark_seen(batch, changed_at)
        self._last_words.pop(hash(batch.topic), None)

    def note_published(self, batch: Batch, publisher: UUID, sent: Date) -> None:
        """Record that a message with the retain flag has come from the mesh, and was routed."""
        topic = batch.topic
        self.note_retained(batch, sent)
        known = self._messages.get(topic)
        is_from_owner = known is not None and known.owner == publisher
        # The owner's messages arrive in order, but the ingress drops the will of a client that seems to have moved.
        is_known_dropped = known is not None and self._wills.has_moved_from(known.batch.will_of, publisher)
        if (is_from_owner and not is_known_dropped) or self._messages.known_at(topic) <= sent:
            return
        # The message has arrived after a newer one, as happens after a partition. Subscribers would be left with the
        # older one, so schedule a correction.
        if not self._overtaken:
            asyncio.get_running_loop().call_later(_CORRECTION_DELAY, self._correct_order)
        self._overtaken.add(topic)

    def _correct_order(self) -> None:
        """Repeat the newest retained messages where subscribers would otherwise be left with older ones."""
        overtaken = self._overtaken
        self._overtaken = set()
        for topic in overtaken:
            known = self._messages.get(topic)
            at = self._messages.known_at(topic)
            batch = known.batch if known else Batch(topic, [b""], 1, retain=True)
            seen = self._seen.get(hash(topic))
            has_yielded_to_program = known is None and self._reversals.get(topic) is not None
            if seen is None or seen.changed_at >= at or has_yielded_to_program:
                continue  # Nothing shows that subscribers were left with an older message.
            if seen.payload_hash != hash(batch.payloads[0]):
                self.correct(batch, at)
        self._write()

    def _mark_seen(self, batch: Batch, changed_at: _ChangeTime) -> None:
        """Record that all current subscribers have received a retained value."""
        now = Instant(time.perf_counter())
        source = None
        if batch.origin is not None and len(batch.topic) <= _MAX_RECORDED_TOPIC:
            _, published = batch.origin
            source = batch.topic, published
        self._seen[hash(batch.topic)] = _Seen(hash(batch.payloads[-1]), changed_at, now, source=source)
        self._received_before.pop(batch.topic, None)

    # -- last words and wills

    def note_last_words(self, batch: Batch, will: TopicMessage[Any]) -> None:
        """Record that the last words of a program were routed."""
        self._mark_seen(batch, Date(will.sent))
        self._remember_last_words(will)

    def _remember_last_words(self, will: TopicMessage[Any]) -> None:
        mark = encode_properties({LAST_WORDS: all_properties(will)[LAST_WORDS][:64]})
        self._last_words[hash(will.topic)] = replace(will, topic="", data=b"", _properties=mark)

    def has_routed_last_words(self, topic: str) -> bool:
        """Whether subscribers have got last words on a topic, and no value since."""
        return hash(topic) in self._last_words

    def withdraw_last_words(self, topic: str, is_peer: Callable[[UUID], bool]) -> None:
        """Repeat the deletion of a topic whose subscribers are left with the last words of a node that has returned."""
        will = self._last_words.get(hash(topic))
        if will is None or not is_peer(will.publisher.uuid):
            return
        deleted_at = self._messages.deleted.get(topic)
        if deleted_at is not None and self._messages.get(topic) is None:
            del self._last_words[hash(topic)]
            self.correct(Batch(topic, [b""], 1, retain=True), deleted_at)

    def repeat_will(self, will: TopicMessage[Any]) -> None:
        """Repeat a retained will that is current, if subscribers have got the last words of another node after it."""
        known = self._messages.get(will.topic)
        seen = self._seen.get(hash(will.topic))
        if known is None or known.presumed_dead is None or seen is None:
            return
        is_retained = known.presumed_dead.hex == author_of(will)
        if is_retained and seen.changed_at < will.sent and seen.payload_hash != hash(known.batch.payloads[0]):
            self._router.correct(known.batch.copy(), seen.until)
            self._mark_seen(known.batch, Date(will.sent))

    def expect_will(self, will: Batch, at: StatementTime) -> None:
        """Make sure that subscribers get a presumed will, which usually reaches them as last words."""
        topic = will.topic
        seen = self._seen.get(hash(topic))
        was_routed = seen is not None and seen.payload_hash == hash(will.payloads[0])
        self._mark_seen(will, at)
        if not was_routed and self._router.has_subscribers(topic):
            # The will may still arrive from the mesh, as last words. Wait, and send this copy only if it has not.
            loop = asyncio.get_running_loop()
            loop.call_later(_CORRECTION_DELAY, self._route_missed_will, will, self._seen[hash(topic)])

    def _route_missed_will(self, will: Batch, presumed: _Seen) -> None:
        """Send a will whose last words have not come, because a new subscription had not reached its broker yet."""
        is_current = self._messages.known_at(will.topic) == presumed.changed_at
        # Routing the last words would have replaced the entry.
        if is_current and self._seen.get(hash(will.topic)) is presumed:
            self.correct(will, presumed.changed_at)
            self._write()

    def repeat_after_last_words(self, topic: str) -> None:
        """Route a topic's message again, once subscribers have got the last words of a lost broker."""
        asyncio.get_running_loop().call_later(_LAST_WORDS_DELAY, self._route_again, topic)

    def _route_again(self, topic: str) -> None:
        known = self._messages.get(topic)
        if known is not None:
            self._router.route(known.batch.copy())
            self._write()


def _refutes(value: TopicMessage[Any], will: TopicMessage[Any], is_peer: Callable[[UUID], bool]) -> bool:
    """Whether `value` proves the last words `will` false, so that subscribers need it although it is older."""
    if as_rank(Date(value.sent)) > will.sent:
        return False
    running = () if value.stored else (value.sender.uuid,)
    return is_peer(will.publisher.uuid) or current_of([will, value], running) is value
