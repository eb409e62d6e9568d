"""The one place that decides whether a subscription already has a message, or something that supersedes it.

Live messages need no check, because one connection delivers them in order. Everything else arrives by a second route
and passes through the subscription's `Ledger`: a publisher's catch-up, a keeper's stored values, and last words.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple
from uuid import UUID

import msgspec

from covey.bounded import BoundedTable

from .current import CurrentValues
from .message import TopicMessage

SAME_TIME = 0.1
"""Seconds by which two receivers may disagree about the time of one message."""
_MAX_TOPICS = 100_000
"""Maximum number of topics in a ledger. It stores hashes, so an entry takes about 300 bytes whatever the topic's
length."""
_MAX_PREDECESSORS = 4


class _State(msgspec.Struct, gc=False):
    """The value that a subscription currently has for a topic.

    Attributes:
        sent: its time by our clock, in seconds.
        is_kept: whether it came from a publisher that keeps it, as opposed to a keeper or last words.
        predecessors: publishers whose values on this topic it has replaced, such as earlier runs of the same program.
        is_gap_known: for a value from a keeper, whether the publisher has reported how many later messages were lost.
    """

    publisher: UUID
    published: int
    sent: float
    is_kept: bool
    predecessors: tuple[UUID, ...] = ()
    is_gap_known: bool = False


class Replay(NamedTuple):
    """The result of filtering a publisher's catch-up.

    Attributes:
        fresh: the messages to deliver.
        superseded: the number of messages that were never delivered, and are now obsolete because a newer one was.
        was_overtaken: whether one of the messages, or a newer one, arrived by another route, with no losses after it.
    """

    fresh: list[TopicMessage[Any]]
    superseded: int
    was_overtaken: bool


class Ledger:
    """Records what one subscription has received, beyond what its positions in publishers' streams imply.

    Attributes:
        current: the newest value of each topic; None if the reader compares the values of publishers itself.
    """

    __slots__ = ("_out_of_order", "_present", "_states", "current")

    def __init__(self, current: CurrentValues | None = None) -> None:
        self.current = current
        self._states: BoundedTable[int, _State] = BoundedTable(_MAX_TOPICS)
        """The current value of each topic that has a kept or stored one."""
        self._out_of_order: BoundedTable[int, int] = BoundedTable(_MAX_TOPICS)
        """By topic and publisher, the timestamp of the last message that arrived outside the publisher's order."""
        self._present: set[UUID] = set()
        """Publishers of kept values that are still in the mesh."""

    # -- decisions

    def admit_replayed(
        self, messages: list[TopicMessage[Any]], position: int, *, ignore_position: bool = False
    ) -> Replay:
        """Filter the messages of one topic from a publisher's catch-up.

        Args:
            messages: one or more messages, in order.
            position: the subscription had the publisher's messages up to this timestamp when the catch-up began.
            ignore_position: deliver a kept value even if it is older than `position`. It may have been conflated away,
                or hidden by last words.
        """
        received_until = self._out_of_order.get(_key(messages[0]), -1)
        after = max(received_until, -1 if ignore_position or not position else position)
        fresh = [message for message in messages if message.published > after]
        superseded = sum(
            position < message.published < received_until and not message.kept for message in messages
        )
        was_overtaken = position < received_until and messages[0].published <= received_until
        if was_overtaken and (state := self._states.get(hash(messages[0].topic))) is not None:
            was_overtaken = not state.is_gap_known
        if fresh and fresh[-1].keep:
            self.note_kept(fresh[-1])
        return Replay(fresh, superseded, was_overtaken)

    def admit_stored(self, message: TopicMessage[Any], position: float = -1) -> bool:
        """Return whether to deliver the newest value that a keeper has for a topic, and record it if so.

        Args:
            message: from the keeper.
            position: the timestamp up to which its publisher has sent, or will send, its messages itself.
        """
        if message.published <= position or message.published == self._out_of_order.get(_key(message)):
            return False
        state = self._states.get(hash(message.topic))
        if state is not None:
            if message.published == state.published or message.sent <= state.sent + SAME_TIME * (
                not state.is_kept
            ):
                return False
            # A keeper dates last words by when it noticed the death, but their timestamp shows when they were set.
            if (
                self._is_taken_over(state, message)
                and not message.keep
                and message.published < state.published
            ):
                return False
        self._note_substitute(message, state)
        if self.current is not None:
            self._note_stored(self.current, message)
        return True

    @staticmethod
    def _note_stored(current: CurrentValues, message: TopicMessage[Any]) -> None:
        # Last words follow their author's values, although their timestamp is earlier.
        if not message.keep and current.publisher_of(message.topic) == message.publisher.uuid:
            current.remove(message.topic)
        current.add([message])

    def admit_history(self, message: TopicMessage[Any]) -> bool:
        """Return whether to deliver a message from a keeper's history, which another keeper may have sent already."""
        key = hash((_key(message), message.published))
        is_new, self._out_of_order[key] = key not in self._out_of_order, message.published
        return is_new

    def admit_will(self, message: TopicMessage[Any]) -> bool:
        """Return whether to deliver the last words of a peer that died, and record them if so."""
        if self.supersedes_will(message):
            return False
        self._note_substitute(message, self._states.get(hash(message.topic)))
        self.note_will(message)
        return True

    def supersedes_will(self, message: TopicMessage[Any]) -> bool:
        """Return whether another live node keeps a value that is newer than last words, or replaced their author's."""
        state = self._states.get(hash(message.topic))
        if state is None or not self._is_taken_over(state, message):
            return False
        return message.publisher.uuid in state.predecessors or message.sent < state.sent

    def substitute_times(self, publisher: UUID, position: int) -> list[int]:
        """Return the timestamps of a publisher's current values that came from keepers and are after a position."""
        return [
            state.published
            for state in self._states.values()
            if not state.is_kept and state.published > position and state.publisher == publisher
        ]

    def _is_taken_over(self, state: _State, message: TopicMessage[Any]) -> bool:
        """Return whether the topic's value is kept by a live node other than the message's publisher."""
        return (
            state.is_kept and state.publisher != message.publisher.uuid and state.publisher in self._present
        )

    # -- records

    def note_kept(self, message: TopicMessage[Any]) -> None:
        """Record a message that its publisher keeps."""
        self.note_all_kept([message])

    def note_all_kept(self, messages: Sequence[TopicMessage[Any]]) -> None:
        """Record one or more messages that one publisher keeps."""
        publisher = messages[0].sender.uuid
        states = self._states
        self._present.add(publisher)
        if self.current is not None:
            self.current.add(messages)
        for message in messages:
            state = states.get(key := hash(message.topic))
            if state is not None and state.publisher is publisher and state.is_kept:
                state.published, state.sent = message.published, (message.published + message.shift) / 1e9
            elif state is not None and self._is_taken_over(state, message) and message.sent < state.sent:
                state.predecessors = _with(state.predecessors, publisher)
            else:
                states[key] = _replacing(state, message, is_kept=True)

    def note_will(self, message: TopicMessage[Any]) -> None:
        """Record last words, so that the value which they replace is not repeated."""
        if self.current is None:
            return
        holder = self.current.publisher_of(message.topic)
        if holder == message.publisher.uuid or holder not in self._present:
            self.current.remove(message.topic)

    def note_gap_known(self, topic: str, publisher: UUID) -> None:
        """Record that a publisher has counted the losses that follow the message delivered by a keeper."""
        state = self._states.get(hash(topic))
        if state is not None and state.publisher == publisher:
            state.is_gap_known = True

    def note_conflated(self, message: TopicMessage[Any]) -> None:
        """Record a message of a `latest` subscription, for which publishers may reorder topics."""
        self._out_of_order[_key(message)] = message.published

    def _note_substitute(self, message: TopicMessage[Any], state: _State | None) -> None:
        self._states[hash(message.topic)] = _replacing(state, message, is_kept=False)
        self._out_of_order[_key(message)] = message.published

    def forget(self, topic: str, publisher: UUID) -> None:
        """Record that a publisher no longer keeps a value for a topic."""
        state = self._states.get(hash(topic))
        if state is not None and state.publisher == publisher:
            state.is_kept = False
        if self.current is not None and self.current.publisher_of(topic) == publisher:
            self.current.remove(topic)

    def publisher_exited(self, publisher: UUID) -> None:
        """Record that a publisher's kept values are gone."""
        self._present.discard(publisher)

    def publisher_expelled(self, publisher: UUID) -> None:
        """Record that a publisher is no longer trusted, so that none of its values is repeated."""
        if self.current is not None:
            self.current.remove_sender(publisher)


def _key(message: TopicMessage[Any]) -> int:
    return hash((message.topic, message.publisher.uuid))


def _replacing(previous: _State | None, message: TopicMessage[Any], *, is_kept: bool) -> _State:
    predecessors = () if previous is None else _with(previous.predecessors, previous.publisher)
    return _State(message.publisher.uuid, message.published, message.sent, is_kept, predecessors)


def _with(predecessors: tuple[UUID, ...], publisher: UUID) -> tuple[UUID, ...]:
    return predecessors if publisher in predecessors else (*predecessors, publisher)[-_MAX_PREDECESSORS:]
