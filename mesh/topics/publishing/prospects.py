"""Answers the interests of unconnected subscribers, and solicits each as soon as this node has something for it.

A node that has ever stated an interest is in one of these states until it says goodbye:

| state | this node has | and sends |
| --- | --- | --- |
| waiting | its patterns | nothing |
| solicited | its patterns, and a cursor for each | the solicitation, until the node has connected |
| connected | a cursor for each subscription | its messages |
| discarded, after an exit or a closed connection | only the version | a request for its patterns, while it is a peer |
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import TYPE_CHECKING
from uuid import UUID

from msgspec.structs import replace

from covey.errors import OptionError, ProtocolError
from covey.util.bounded import MAX_NODES, BoundedTable, NodeTable
from covey.util.values import Value

from ..interest import Interest, InterestAnswer, RetryTimers, Use, digest_of
from ..pattern import PatternIndex, TopicPattern
from .batching import CountedTopic
from .content import Content
from .recipients import Recipients
from .session import Session

if TYPE_CHECKING:
    from covey.security.trust.patterns import Patterns

    from ...members.interface import Members

_FIRST_RETRY = 0.1
"""Seconds until a solicitation is first repeated. It is a datagram, and messages wait until it has arrived."""
_RETRIES_WITHOUT_MAILBOX = 4
"""After this many retries, datagrams probably do not arrive, and a solicitation is worth a connection to the
mailbox."""
_MAX_VERSIONS = 20_000
"""The maximum number of nodes whose version is remembered. That is far more than a mesh has, and only bounds the
memory."""
_MIN_PRUNED = 1000
"""The prospects of unknown nodes are removed only once there are more prospects than this. The search visits all of
them, and so few take little memory."""


class _Prospect(Value):
    """A subscriber without a connection. `patterns` excludes those of reads, and `permitted` is None for all topics."""

    patterns: list[TopicPattern]
    stored: list[TopicPattern]
    """The patterns of the subscriber's keepers."""
    permitted: Patterns | None

    def may_receive(self, topic: bytes) -> bool:
        return self.permitted is None or self.permitted.allows(topic)


class Prospects:
    """The unconnected subscribers of one publisher. No answer reveals a topic that a subscriber may not receive.

    Args:
        session_of: returns the session of a node, creating it if necessary.
        release: removes a session if it has neither a connection, nor subscriptions, nor a solicitation.

    Attributes:
        keepers: the patterns of the keepers in each node's last interest. Some of these nodes may have exited.
    """

    def __init__(
        self,
        content: Content,
        recipients: Recipients,
        host: Members,
        *,
        session_of: Callable[[UUID], Session],
        release: Callable[[Session], None],
    ) -> None:
        self._content = content
        self._log = content.log
        self._sessions = recipients.sessions
        self._invalidate_topics_of = recipients.invalidate_topics_of
        self._host = host
        self._session_of = session_of
        self._release = release
        self.keepers: BoundedTable[UUID, list[TopicPattern]] = BoundedTable(MAX_NODES)
        self._prospects: dict[UUID, _Prospect] = {}
        self._index: PatternIndex[tuple[UUID, int]] = PatternIndex()
        self._versions: NodeTable[UUID, int] = NodeTable(
            _MAX_VERSIONS, lambda uuid, _: uuid in self._prospects or uuid in self._sessions
        )
        self._early_interests: dict[UUID, Interest] = {}
        """The interests that came on connections while their node was unknown, and so could not be solicited."""
        self._prune_at = _MIN_PRUNED
        self._retries = RetryTimers(host, _FIRST_RETRY, self._retry)
        recipients.waiting = self._prospects
        content.stored.on_keeper = self._handle_keeper

    # -- interests

    def answer(self, uuid: UUID, interest: Interest) -> InterestAnswer | None:
        """Return the answer to an interest that came without a connection; None if it is outdated.

        Raises:
            ProtocolError: a pattern is invalid.
        """
        if interest.version < self._versions.get(uuid, 0):
            return None  # Datagrams can be reordered, and old patterns must not replace newer ones.
        if not self._host.knows(uuid):
            return None  # A later solicitation could not reach an unknown node.
        self._versions[uuid] = interest.version
        if interest.patterns and self._is_connected(uuid):
            # The node's messages still go to a connection that it may have given up. Solicit it, so that it opens
            # another.
            return InterestAnswer(interest.version, self._log.now(), is_solicitation=True)

        prospect = self._prospect_for(uuid, interest)
        if prospect.patterns:
            for tombstone in self._content.tombstones.for_late_replica(uuid, prospect.may_receive):
                self._session_of(uuid).queue_tombstone(tombstone)
        session = self._sessions.get(uuid)
        # A node that was asked to hold tombstones stays solicited for as long as it subscribes to anything.
        is_replica = session is not None and bool(session.tombstones and prospect.patterns)
        is_needed = is_replica or self._needs_connection(uuid, interest, prospect)
        self._wait(uuid, prospect)
        if is_needed and prospect.patterns:
            if not self._is_solicited(uuid):
                # Restart the retries, which may have been asking for the patterns that have now arrived.
                self._retries.stop(uuid)
            self._start_solicitation(uuid)
            return self._solicitation_for(uuid)
        # A read needs no later messages, so no cursor is created for it.
        if session is not None and session.pipe is None and not is_needed:
            session.close_all()
        self._withdraw(uuid)
        return InterestAnswer(interest.version, self._log.now(), is_solicitation=is_needed)

    def dismiss_if_needless(self, session: Session, interest: Interest) -> None:
        """Answer an interest that came on a connection, if the subscriber does not need that connection.

        Raises:
            ProtocolError: a pattern is invalid.
        """
        uuid = session.uuid
        self._early_interests.pop(uuid, None)
        if not self._host.knows(uuid):
            self._early_interests[uuid] = interest
            return
        prospect = self._prospect_for(uuid, interest)
        if interest.version < self._versions.get(uuid, 0) or self._needs_connection(uuid, interest, prospect):
            return
        self._versions[uuid] = interest.version
        session.is_dismissed = True
        session.close_all()
        self._withdraw(uuid)
        self._wait(uuid, prospect)
        session.send_control(
            InterestAnswer(interest.version, self._log.now(), is_solicitation=False).encode()
        )

    def _prospect_for(self, uuid: UUID, interest: Interest) -> _Prospect:
        lasting = [_pattern(text, use) for text, use in interest.patterns if not use & Use.SNAPSHOT]
        stored = [_pattern(text, use) for text, use in interest.patterns if use & Use.KEEPER]
        return _Prospect(lasting, stored, self._permitted_to(uuid))

    def _permitted_to(self, uuid: UUID) -> Patterns | None:
        return self._content.access.topics_permitted_to_key(self._host.public_key_of(uuid))

    def _needs_connection(self, uuid: UUID, interest: Interest, prospect: _Prospect) -> bool:
        """Return whether a connection would deliver anything."""
        content = self._content
        patterns = [_pattern(text, use) for text, use in interest.patterns]
        if any(self._matching(patterns, prospect)) or any(map(content.stored.may_hold, patterns)):
            return True
        names: list[bytes] = []
        if self._log.has_evicted:  # Messages and last words can outlive their topics.
            session = self._sessions.get(uuid)
            cursors = () if session is None else session.cursors.values()
            if any(cursor.messages_until > cursor.acknowledged for cursor in cursors):
                return True
            names = [*map(str.encode, (*self._log.recent.names(), *content.wills))]
        if _matches_any(prospect.patterns, names, prospect):
            return True
        # A keeper needs a connection for matching tombstones, because it may have stored what was forgotten while it
        # was away.
        return bool(prospect.stored) and _matches_any(
            prospect.stored, [one.topic for one in content.tombstones.entries()], prospect
        )

    def _matching(self, patterns: Iterable[TopicPattern], prospect: _Prospect) -> Iterable[CountedTopic]:
        found = (topic for pattern in patterns for topic in self._log.index.matching(pattern))
        return (topic for topic in found if prospect.may_receive(topic.encoded))

    def _is_connected(self, uuid: UUID) -> bool:
        session = self._sessions.get(uuid)
        return session is not None and session.pipe is not None and bool(session.patterns)

    def _is_solicited(self, uuid: UUID) -> bool:
        return uuid in self._sessions and self._sessions[uuid].solicited_at > 0

    def _wait(self, uuid: UUID, prospect: _Prospect) -> None:
        """Replace a node's patterns, so that it is solicited when something comes to match them."""
        self._remove_patterns(uuid)
        self._prospects[uuid] = prospect
        self.keepers.pop(uuid, None)
        if prospect.stored:
            self.keepers[uuid] = prospect.stored
        for index, pattern in enumerate(prospect.patterns):
            self._index.add((uuid, index), pattern)
        if len(self._prospects) > self._prune_at:
            # Remove the prospects of unknown nodes. A node that was never reached has no exit that would remove them.
            for other in [other for other in self._prospects if not self._host.knows(other)]:
                self._discard(other)
            self._prune_at = max(_MIN_PRUNED, 2 * len(self._prospects))

    def _remove_patterns(self, uuid: UUID) -> None:
        if (prospect := self._prospects.pop(uuid, None)) is not None:
            for index in range(len(prospect.patterns)):
                self._index.remove((uuid, index))

    # -- reasons to solicit

    def handle_new_topic(self, topic: CountedTopic) -> None:
        """Solicit the subscribers whose patterns match a topic."""
        if not self._prospects:
            return
        found = self._index.find(topic.encoded)
        if topic.is_exact_only:
            found = ((uuid, index) for uuid, index in found if self._prospects[uuid].patterns[index].is_exact)
        for uuid in dict.fromkeys(uuid for uuid, _ in found):
            if self._prospects[uuid].may_receive(topic.encoded):
                self._solicit(uuid)

    def _handle_keeper(self) -> None:
        """Solicit the subscribers for which a keeper that has started may have messages."""
        for uuid, prospect in list(self._prospects.items()):
            if any(map(self._content.stored.may_hold, prospect.patterns)):
                self._solicit(uuid)

    def replicate(self, tombstone: bytes, topic: bytes, count: int) -> None:
        """Solicit up to `count` subscribers to hold a tombstone, preferring those that are about to connect anyway."""
        replicas = [
            uuid
            for uuid, prospect in self._prospects.items()
            if prospect.patterns and prospect.may_receive(topic) and self._host.is_responsive(uuid)
        ]
        for uuid in sorted(replicas, key=self._is_solicited, reverse=True)[:count]:
            self._solicit(uuid)
            self._sessions[uuid].queue_tombstone(tombstone)

    def apply_permissions(self) -> None:
        """Solicit the subscribers of topics that have become permitted."""
        for uuid, former in list(self._prospects.items()):
            prospect = replace(former, permitted=self._permitted_to(uuid))
            self._prospects[uuid] = prospect
            if prospect.permitted != former.permitted and any(self._matching(prospect.patterns, prospect)):
                self._solicit(uuid, has_permission_changed=True)

    # -- solicitations

    def _solicit(self, uuid: UUID, *, has_permission_changed: bool = False) -> None:
        """Solicit a node although it has sent no new interest, unless it is solicited already."""
        if not self._is_solicited(uuid):
            self._start_solicitation(uuid, has_permission_changed=has_permission_changed)
            self._host.send_datagram(uuid, self._solicitation_for(uuid).encode())

    def _start_solicitation(self, uuid: UUID, *, has_permission_changed: bool = False) -> None:
        """Start collecting a node's messages, and repeating its solicitation. The caller sends the first one."""
        prospect = self._prospects[uuid]
        session = self._session_of(uuid)
        if session.permit(prospect.permitted):
            self._log.apply_permissions(session)
        session.solicit(prospect.patterns, has_permission_changed=has_permission_changed)
        self._invalidate_topics_of(session)
        self._retries.start(uuid)

    def _solicitation_for(self, uuid: UUID) -> InterestAnswer:
        if uuid not in self._prospects:
            # Version 0 asks for the patterns, which this node has discarded.
            return InterestAnswer(0, self._log.now(), is_solicitation=True)
        owed = self._sessions[uuid].patterns_with_messages() if uuid in self._sessions else []
        digests = tuple(digest_of(text, is_exact=is_exact) for text, is_exact in owed)
        return InterestAnswer(
            self._versions.get(uuid, 0), self._log.now(), is_solicitation=True, owed=digests
        )

    def _retry(self, uuid: UUID, attempt: int) -> None:
        """Repeat a solicitation, or the request for the patterns of a node that was discarded."""
        has_sent_patterns = not self._is_solicited(uuid) and self._is_connected(uuid)
        if has_sent_patterns or not self._host.knows(uuid):
            self._discard(uuid)
            return
        frame = self._solicitation_for(uuid).encode()
        self._host.send_datagram(uuid, frame)
        may_connect = self._host.is_responsive(uuid) and attempt > _RETRIES_WITHOUT_MAILBOX
        self._host.whisper(uuid, frame, may_connect=may_connect)

    def _withdraw(self, uuid: UUID) -> None:
        self._retries.stop(uuid)
        if (session := self._sessions.get(uuid)) is not None:
            session.end_solicitation()
            self._release(session)

    def _discard(self, uuid: UUID) -> None:
        self._withdraw(uuid)
        self._remove_patterns(uuid)

    # -- connections and peers

    def handle_subscribed(self, session: Session) -> None:
        """End the solicitation of a node that has connected and opened all its subscriptions."""
        recent = self._content.tombstones.for_late_replica(session.uuid, session.may_receive)
        for tombstone in session.tombstones + recent:
            session.write(tombstone)
        self._discard(session.uuid)

    def discard_early_interest(self, uuid: UUID) -> None:
        """Forget the unanswered interest of a connection that has ended or has opened another subscription."""
        self._early_interests.pop(uuid, None)

    def handle_entered(self, uuid: UUID) -> None:
        """Answer an interest that came before its node entered, or ask a returning node for its patterns.

        Raises:
            ProtocolError: a pattern of that interest is invalid.
        """
        if uuid in self._versions and uuid not in self._prospects:
            self._retries.start(uuid)
        if (interest := self._early_interests.pop(uuid, None)) is not None and self._is_connected(uuid):
            self.dismiss_if_needless(self._sessions[uuid], interest)

    def handle_exited(self, uuid: UUID, *, has_died: bool) -> None:
        """Release the patterns and cursors of a node that has exited. If it returns, it gets what the log still has."""
        self._discard(uuid)
        # Keep the version of a node that was declared dead. If it is alive, it still waits to be solicited, and the
        # version makes `handle_entered` ask for its patterns.
        if not has_died:
            self._versions.pop(uuid, None)

    def close(self) -> None:
        """Release everything, and stop soliciting."""
        for uuid in list(self._prospects):
            self._discard(uuid)
        self._versions.clear()
        self._retries.close()


def _matches_any(patterns: Iterable[TopicPattern], topics: list[bytes], prospect: _Prospect) -> bool:
    return any(
        pattern.matches(topic) and prospect.may_receive(topic) for pattern in patterns for topic in topics
    )


@lru_cache(1024)  # Most interests repeat the patterns of earlier ones.
def _pattern(text: str, use: int) -> TopicPattern:
    try:
        return TopicPattern.from_wire(text, exact=bool(use & Use.EXACT))
    except OptionError as cause:
        raise ProtocolError(f"an invalid interest: {cause}") from cause
