"""Answers the interests of unconnected subscribers, and invites each as soon as this node has something for it.

A node that has ever stated an interest is in one of these states until it says goodbye:

| state | this node has | and sends |
| --- | --- | --- |
| waiting | its patterns | nothing |
| invited | its patterns and an `Invitation` | the invitation, until the node has connected |
| connected | a `TopicSubscriber` | its messages |
| forgotten, after an exit or a closed connection | only the version | a request for its patterns, while it is a peer |
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

from covey.bounded import BoundedTable
from covey.errors import OptionError, ProtocolError

from ..host import AccessPolicy, TopicHost
from ..interest import Answer, Interest, RetryTimers, Use, digest_of
from ..pattern import PatternIndex, TopicPattern
from ..tombstones import TombstoneLog
from .catch_up import evicted_since
from .invitation import Invitation
from .replay_buffer import ReplayEntry, topic_of
from .subscriber import TopicSubscriber
from .table import TopicTable
from .topic import Topic

if TYPE_CHECKING:
    from covey.security.trust.patterns import Patterns

_FIRST_RETRY = 0.1
"""Seconds until an invitation is first repeated."""
_RETRIES_WITHOUT_MAILBOX = 4
"""After this many retries, datagrams probably do not arrive, and an invitation is worth a connection to the mailbox."""
_MAX_VERSIONS = 20_000
_MIN_PRUNED = 1000
"""Up to this many prospects, those of unknown nodes are not searched for and removed."""


class _Prospect(NamedTuple):
    """A subscriber without a connection: its patterns, and the topics that it may receive; None for all."""

    patterns: list[TopicPattern]
    permitted: Patterns | None

    def may_receive(self, topic: bytes) -> bool:
        return self.permitted is None or self.permitted.allows(topic)


class Invitations:
    """The unconnected subscribers of one publisher.

    Args:
        table: holds the topics and the connected subscribers.
        host: carries the frames.
        access: an answer must not reveal a topic that the subscriber may not receive.
        tombstones: those of other nodes, which keepers need.
        may_be_stored: returns whether a keeper of this node may have messages for a pattern, now or later.
        wills: returns the topics of this node's last words.
        count_dropped: called with a topic and the number of its messages that an invited subscriber misses.

    Attributes:
        pending: the invitations, by subscriber.
    """

    def __init__(
        self,
        table: TopicTable,
        host: TopicHost,
        access: AccessPolicy,
        tombstones: TombstoneLog,
        *,
        may_be_stored: Callable[[TopicPattern], bool],
        wills: Callable[[], Iterable[str]],
        count_dropped: Callable[[Topic, int], None],
    ) -> None:
        self.pending: dict[UUID, Invitation] = {}
        self._table = table
        self._host = host
        self._access = access
        self._tombstones = tombstones
        self._may_be_stored = may_be_stored
        self._wills = wills
        self._count_dropped = count_dropped
        self._prospects: dict[UUID, _Prospect] = {}
        self._index: PatternIndex[tuple[UUID, int]] = PatternIndex()
        self._versions: BoundedTable[UUID, int] = BoundedTable(_MAX_VERSIONS)
        self._early_interests: dict[UUID, dict[TopicSubscriber, Interest]] = {}
        """The interests that came on connections while their node was unknown, and so could not be invited."""
        self._prune_at = _MIN_PRUNED
        self._retries = RetryTimers(host, _FIRST_RETRY, self._retry)
        table.on_new_topic = self._handle_new_topic

    def is_waiting(self, uuid: UUID) -> bool:
        """Return whether a node is known to need nothing from this one."""
        return uuid in self._prospects and uuid not in self.pending

    def invitation_of(self, subscriber: TopicSubscriber) -> Invitation | None:
        """Return the invitation that a new connection follows, if any."""
        return self.pending.get(subscriber.uuid) if self.pending else None

    # -- interests

    def answer(self, uuid: UUID, interest: Interest) -> Answer | None:
        """Return the answer to an interest that came without a connection; None if it is outdated.

        Raises:
            ProtocolError: a pattern is invalid.
        """
        if interest.version < self._versions.get(uuid, 0):
            return None
        if not self._host.knows(uuid):
            return None  # An invitation could not reach it later.
        self._versions[uuid] = interest.version
        if interest.patterns and self._is_connected(uuid):
            # Its messages still go to a connection that it may have given up. The invitation makes it open another,
            # which replaces that one.
            return Answer(interest.version, self._table.now(), is_invitation=True)

        prospect = self._prospect_for(uuid, interest)
        topics = set(self._matching(prospect.patterns, prospect))
        has_match = bool(topics) or self._has_other_reason(interest, prospect)
        self._wait(uuid, prospect)
        invitation = self.pending.get(uuid)
        # A node that was invited to hold tombstones stays invited for as long as it subscribes to anything.
        has_tombstones = invitation is not None and bool(invitation.tombstones)
        is_replica = has_tombstones and bool(prospect.patterns)

        if not (has_match or is_replica):
            # The node lacks nothing, so it must count neither as invited nor as an absent subscriber.
            self._withdraw(uuid)
            self._table.forget_sessions(uuid)
            return Answer(interest.version, self._table.now(), is_invitation=False)

        if not prospect.patterns:
            # Only snapshots match. They need no later messages, so nothing is held while the node connects.
            self._withdraw(uuid)
            return Answer(interest.version, self._table.now(), is_invitation=True)

        if invitation is None:
            self._retries.stop(uuid)  # This node may have been asking for the patterns that have now arrived.
        else:
            invitation.keep_only(topics)  # It may have closed subscriptions since it was invited.
        self._invitation_for(uuid, topics)
        return Answer(interest.version, self._table.now(), is_invitation=True)

    def dismiss(self, subscriber: TopicSubscriber, interest: Interest) -> Answer | None:
        """Return the answer that ends a connection; None if its subscriber needs it.

        Raises:
            ProtocolError: a pattern is invalid.
        """
        uuid = subscriber.uuid
        if not self._host.knows(uuid):
            self._early_interests.setdefault(uuid, {})[subscriber] = interest
            return None
        self.discard_early_interest(subscriber)
        if interest.version < self._versions.get(uuid, 0):
            return None
        if self._table.has_evicted and subscriber.had_topics:
            # Its queue may still hold messages of evicted topics, which the checks below can miss.
            return None
        prospect = self._prospect_for(uuid, interest)
        if any(self._matching(prospect.patterns, prospect)) or self._has_other_reason(interest, prospect):
            return None
        self._versions[uuid] = interest.version
        self._withdraw(uuid)
        self._wait(uuid, prospect)
        self._table.forget_sessions(uuid)
        return Answer(interest.version, self._table.now(), is_invitation=False)

    def take_early_interests(self, uuid: UUID) -> dict[TopicSubscriber, Interest]:
        """Remove and return the interests that `dismiss` could not answer before a node had entered."""
        return self._early_interests.pop(uuid, {})

    def discard_early_interest(self, subscriber: TopicSubscriber) -> None:
        """Forget the unanswered interest of a connection, if it has one."""
        interests = self._early_interests.get(subscriber.uuid)
        if interests is None:
            return
        interests.pop(subscriber, None)
        if not interests:
            del self._early_interests[subscriber.uuid]

    def _prospect_for(self, uuid: UUID, interest: Interest) -> _Prospect:
        lasting = [_pattern(text, use) for text, use in interest.patterns if not use & Use.SNAPSHOT]
        return _Prospect(lasting, self._access.topics_permitted_to_key(self._host.public_key_of(uuid)))

    def _has_other_reason(self, interest: Interest, prospect: _Prospect) -> bool:
        """Return whether a connection would deliver anything besides the topics of the prospect's patterns."""
        snapshots = [_pattern(text, use) for text, use in interest.patterns if use & Use.SNAPSHOT]
        if snapshots and any(self._matching(snapshots, prospect)):
            return True
        if any(map(self._may_be_stored, [*prospect.patterns, *snapshots])):
            return True
        if self._table.has_evicted and self._wants_evicted(prospect):
            return True
        # A keeper may have stored what was forgotten while it was away.
        stored = [_pattern(text, use) for text, use in interest.patterns if use & Use.KEEPER]
        for pattern in stored:
            for tombstone in self._tombstones.entries():
                if pattern.matches(tombstone.topic) and prospect.may_receive(tombstone.topic):
                    return True
        return False

    def _wants_evicted(self, prospect: _Prospect) -> bool:
        """Return whether recent messages or last words match, which can outlive the entries of their topics."""
        topics = [topic.encoded for topic in evicted_since(self._table, 0)]
        topics += map(str.encode, self._wills())
        for pattern in prospect.patterns:
            for topic in topics:
                if pattern.matches(topic) and prospect.may_receive(topic):
                    return True
        return False

    def _matching(self, patterns: Iterable[TopicPattern], prospect: _Prospect) -> Iterator[Topic]:
        for pattern in patterns:
            for topic in self._table.index.matching(pattern):
                if prospect.may_receive(topic.encoded):
                    yield topic

    def _is_connected(self, uuid: UUID) -> bool:
        """Return whether a node has a connection with subscriptions."""
        node = uuid.bytes
        return any(one.node == node and one.patterns for one in self._table.subscribers.values())

    def _wait(self, uuid: UUID, prospect: _Prospect) -> None:
        """Replace a node's patterns, so that it is invited when something comes to match them."""
        self._remove_patterns(uuid)
        self._prospects[uuid] = prospect
        for position, pattern in enumerate(prospect.patterns):
            self._index.add((uuid, position), pattern)
        if len(self._prospects) > self._prune_at:
            # A node that was never reached has no exit, so nothing else would remove its patterns.
            for other in [other for other in self._prospects if not self._host.knows(other)]:
                self._forget(other)
            self._prune_at = max(_MIN_PRUNED, 2 * len(self._prospects))

    def _remove_patterns(self, uuid: UUID) -> None:
        if (prospect := self._prospects.pop(uuid, None)) is not None:
            for position in range(len(prospect.patterns)):
                self._index.remove((uuid, position))

    # -- reasons to invite

    def _handle_new_topic(self, topic: Topic) -> None:
        if not self._prospects:
            return
        for uuid in dict.fromkeys(uuid for uuid, _ in self._index.find(topic.encoded)):
            if self._prospects[uuid].may_receive(topic.encoded):
                self._invite(uuid, [topic])

    def handle_keeper(self) -> None:
        """Invite the subscribers for which a keeper that has started may have messages."""
        for uuid, prospect in list(self._prospects.items()):
            if any(map(self._may_be_stored, prospect.patterns)):
                self._invite(uuid, [])

    def replicate(self, tombstone: bytes, topic: bytes, count: int) -> None:
        """Invite up to `count` subscribers to hold a tombstone, preferring those that are about to connect anyway."""
        replicas: list[UUID] = []
        for uuid in dict.fromkeys([*self.pending, *self._prospects]):
            if len(replicas) >= count:
                break
            prospect = self._prospects[uuid]
            if not prospect.patterns:
                continue  # It has no lasting subscription to connect for.
            if not prospect.may_receive(topic):
                continue  # The tombstone would reveal the topic.
            if self._host.is_responsive(uuid):
                replicas.append(uuid)
        for uuid in replicas:
            self._invite(uuid, []).tombstones.append(tombstone)

    def apply_permissions(self) -> None:
        """Invite the subscribers of topics that have become permitted, and release those that no longer are."""
        for uuid, former in list(self._prospects.items()):
            permitted = self._access.topics_permitted_to_key(self._host.public_key_of(uuid))
            if permitted == former.permitted:
                continue
            prospect = former._replace(permitted=permitted)
            self._prospects[uuid] = prospect
            topics = set(self._matching(prospect.patterns, prospect))
            if uuid in self.pending:
                self.pending[uuid].keep_only(topics)
            if added := [topic for topic in topics if not former.may_receive(topic.encoded)]:
                invitation = self._invite(uuid, added)
                # The subscriber must not count the messages that it had no permission for as lost.
                invitation.forbidden_until |= {topic: topic.messages for topic in added}

    # -- invitations

    def _invite(self, uuid: UUID, topics: Iterable[Topic]) -> Invitation:
        """Invite a node unasked, or add topics to the invitation that it has."""
        is_new = uuid not in self.pending
        invitation = self._invitation_for(uuid, topics)
        if is_new:
            invitation.was_waiting = True
            self._host.send_datagram(uuid, self._frame_for(uuid))
        return invitation

    def _invitation_for(self, uuid: UUID, topics: Iterable[Topic]) -> Invitation:
        """Add topics to a node's invitation. A new one is repeated, but the caller must send it the first time."""
        if (invitation := self.pending.get(uuid)) is None:
            invitation = Invitation(self._count_dropped)
            self.pending[uuid] = invitation
            self._table.recent.on_evict = self._hold
            self._retries.start(uuid)
        for topic in topics:
            invitation.add(topic)
        return invitation

    def _frame_for(self, uuid: UUID) -> bytes:
        if uuid in self._prospects:
            version = self._versions.get(uuid, 0)
        else:
            version = 0  # This asks the node to send its interest again, because its patterns were forgotten.
        return Answer(version, self._table.now(), is_invitation=True, owed=self._owed_to(uuid)).encode()

    def _owed_to(self, uuid: UUID) -> tuple[int, ...]:
        """Return the digests of a node's patterns that have had a message since it was invited."""
        if uuid not in self.pending or uuid not in self._prospects:
            return ()
        numbers = self.pending[uuid].topics
        owed = []
        for pattern in self._prospects[uuid].patterns:
            matching = self._table.index.matching(pattern)
            if any(topic.messages > numbers.get(topic, topic.messages) for topic in matching):
                owed.append(digest_of(pattern.text, is_exact=pattern.is_exact))
        return tuple(owed)

    def _retry(self, uuid: UUID, number: int) -> None:
        """Repeat an invitation, or the request for the patterns of a node that was forgotten."""
        invitation = self.pending.get(uuid)
        has_sent_patterns = invitation is None and self._is_connected(uuid)
        if has_sent_patterns or not self._host.knows(uuid):
            self._forget(uuid)
            return
        is_responsive = self._host.is_responsive(uuid)
        if invitation is not None:
            invitation.note_retry(is_responsive=is_responsive)
        frame = self._frame_for(uuid)
        self._host.send_datagram(uuid, frame)
        self._host.whisper(uuid, frame, may_connect=is_responsive and number > _RETRIES_WITHOUT_MAILBOX)

    def _hold(self, entry: ReplayEntry) -> None:
        """Pass a frame that leaves the replay buffer to the invitations that need it."""
        topic = topic_of(entry)
        if not topic.invited:
            return
        for invitation in self.pending.values():
            if topic in invitation.topics:
                invitation.hold(entry)

    def is_congested(self, topic: Topic) -> bool:
        """Return whether a message with `wait=True` must wait for an invited subscriber."""
        return any(topic in one.topics and one.is_congested for one in self.pending.values())

    def _withdraw(self, uuid: UUID) -> None:
        self._retries.stop(uuid)
        if (invitation := self.pending.pop(uuid, None)) is not None:
            invitation.expire()
        if not self.pending:
            self._table.recent.on_evict = None

    def _forget(self, uuid: UUID) -> None:
        self._withdraw(uuid)
        self._remove_patterns(uuid)

    # -- connections and peers

    def handle_subscribed(self, subscriber: TopicSubscriber) -> None:
        """Leave a node to its new connection, on which it has sent all its subscriptions."""
        if (invitation := self.invitation_of(subscriber)) is not None:
            for tombstone in invitation.tombstones:
                subscriber.send_control(tombstone)
        self._forget(subscriber.uuid)

    def handle_disconnected(self, subscriber: TopicSubscriber) -> None:
        """Handle the end of a connection, which may have been a late one that its node had long given up."""
        self.discard_early_interest(subscriber)
        self.handle_entered(subscriber.uuid)

    def handle_entered(self, uuid: UUID) -> None:
        """Ask a node for its patterns if they were forgotten, because it may still be waiting for an invitation."""
        if uuid in self._versions and uuid not in self._prospects:
            self._retries.start(uuid)

    def handle_exited(self, uuid: UUID, *, has_died: bool) -> None:
        """Release what is held for a node. One that returns gets what the replay buffer still has."""
        if uuid in self.pending:
            # Without its invitation, only the replay buffer holds its messages until it returns.
            self._table.recent.expand()
        self._forget(uuid)
        # A node that was wrongly declared dead still waits for an invitation. Its version lets `handle_entered` ask it.
        if not has_died:
            self._versions.pop(uuid, None)

    def close(self) -> None:
        """Release everything, and stop inviting."""
        for uuid in list(self._prospects):
            self._forget(uuid)
        self._versions.clear()
        self._retries.close()


@lru_cache(1024)  # Most interests repeat the patterns of earlier ones.
def _pattern(text: str, use: int) -> TopicPattern:
    try:
        return TopicPattern(text, exact=bool(use & Use.EXACT))
    except OptionError as cause:
        raise ProtocolError(f"an invalid interest: {cause}") from cause
