"""The one place that decides whether a subscription already has a message, or something that supersedes it.

Live messages need no check, because one connection delivers them in order. Everything else arrives by a second route
and passes through the subscription's `Ledger`: a publisher's catch-up, a keeper's stored values, and last words.

The ledger also knows the current value of each topic (`current.py`). A catch-up, a keeper or a stalled connection can
bring one publisher's old value after another's new one. A subscription with `latest` skips the old value. Any other
delivers it, because a program may want the value of each sender, and then repeats the current one.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple
from uuid import UUID

import msgspec

from covey.bounded import BoundedTable

from .current import is_outdated
from .message import TopicMessage

_log = logging.getLogger(__name__)
SAME_TIME = 0.1
"""Seconds by which two receivers may disagree about the time of one message."""
_MAX_TOPICS = 100_000
"""Maximum number of topics in a ledger. It stores hashes, so an entry takes about 300 bytes whatever the topic's
length."""
_MAX_BYTES = 64 << 20
"""Maximum total size of the current values and their topics. Beyond either limit, those that were updated longest ago
are forgotten."""
_LEFT_AFTER_EVICTION = 0.9
"""Evicting a tenth at once avoids scanning the table for each new topic."""
_MAX_PREDECESSORS = 4
_REPEAT_DELAY = 0.1
"""Seconds before a value is repeated. One repetition then covers several catch-ups, and a busy topic needs none."""


class _State(msgspec.Struct, gc=False):
    """What a subscription has received on a topic.

    Attributes:
        publisher: who holds the topic: the live node with the newest kept value, or else the author of the last one.
        published, shift: the time of that node's value, as in `TopicMessage`.
        is_kept: whether that came from a publisher that keeps it, as opposed to a keeper or last words.
        predecessors: publishers whose values on this topic it has replaced, such as earlier runs of the same program.
        is_gap_known: for a value from a keeper, whether the publisher has reported how many later messages were lost.
        current: the current value, whose publisher may have left; None if it was deleted or is not held.
    """

    publisher: UUID
    published: int = 0
    shift: int = 0
    is_kept: bool = False
    predecessors: tuple[UUID, ...] = ()
    is_gap_known: bool = False
    current: TopicMessage[Any] | None = None

    @property
    def sent(self) -> float:
        """The time of the holder's value by our clock, in seconds."""
        return (self.published + self.shift) / 1e9

    def hand_over(self, message: TopicMessage[Any], *, is_kept: bool) -> None:
        """Make a message's publisher the holder."""
        self.publisher = message.publisher.uuid
        self.published = message.published
        self.shift = message.shift
        self.is_kept = is_kept
        self.is_gap_known = False

    def add_predecessor(self, publisher: UUID) -> None:
        """Record that a publisher's value was replaced."""
        if publisher not in self.predecessors:
            self.predecessors = (*self.predecessors, publisher)[-_MAX_PREDECESSORS:]

    def has_current_of(self, publisher: UUID) -> bool:
        """Return whether the current value is a publisher's."""
        return self.current is not None and self.current.publisher.uuid == publisher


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

    Args:
        repeat: delivers a current value again after an older one; None if older ones are not delivered.

    Attributes:
        holds_values: whether it holds the current values, without which it finds none outdated.
    """

    def __init__(self, repeat: Callable[[TopicMessage[Any]], None] | None = None) -> None:
        self.holds_values = True
        self._states: dict[int, _State] = {}
        """By the hash of each topic that has a kept or stored value, in the order of their updates."""
        self._bytes = 0
        self._has_overflowed = False
        self._repeat = repeat
        self._overwritten: dict[str, TopicMessage[Any]] = {}
        """The current values of the topics on which an older value was delivered last."""
        self._timer: asyncio.TimerHandle | None = None
        self._out_of_order: BoundedTable[int, int] = BoundedTable(_MAX_TOPICS)
        """By topic and publisher, the timestamp of the last message that arrived outside the publisher's order."""
        self._wills: BoundedTable[int, int] = BoundedTable(_MAX_TOPICS)
        """By topic and publisher, the timestamp of a dead peer's last words, of which keepers have a copy too."""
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
        after = received_until
        if position and not ignore_position:
            after = max(received_until, position)
        fresh = [message for message in messages if message.published > after]

        # The subscription lacks the messages after its position, but a newer one has reached it by another route.
        superseded = 0
        for message in messages:
            if position < message.published < received_until and not message.kept:
                superseded += 1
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
        key = _key(message)
        is_duplicate = message.published in (self._out_of_order.get(key), self._wills.get(key))
        if is_duplicate:
            return False
        if message.published <= position:
            return False  # Its publisher is responsible for it.
        state = self._states.get(hash(message.topic))
        if state is not None and not self._is_newer_than_held(message, state):
            return False
        state = self._note_substitute(message)
        self._out_of_order[key] = message.published
        # Last words follow their author's values, although their timestamp is earlier.
        if not message.keep and state.has_current_of(message.publisher.uuid):
            self._drop_current(state)
        if self.holds_values:
            self._offer_current(state, message)
            self._apply_limits()
        return True

    def _is_newer_than_held(self, stored: TopicMessage[Any], state: _State) -> bool:
        if stored.published == state.published:
            return False  # It is the same message.
        # Two keepers date a message independently, so a small difference between them means nothing.
        tolerance = 0.0 if state.is_kept else SAME_TIME
        if stored.sent <= state.sent + tolerance:
            return False
        # A keeper dates last words by when it noticed the death, but their timestamp shows when they were set.
        may_be_older_last_words = not stored.keep and stored.published < state.published
        return not (may_be_older_last_words and self._is_taken_over(state, stored))

    def is_outdated(self, message: TopicMessage[Any]) -> bool:
        """Return whether a kept or stored value is older than the current one of its topic."""
        state = self._states.get(hash(message.topic))
        if state is None or state.current is None:
            return False
        return is_outdated(message, state.current)

    def admit_history(self, message: TopicMessage[Any]) -> bool:
        """Return whether to deliver a message from a keeper's history, which another keeper may have sent already."""
        key = hash((_key(message), message.published))
        is_new = key not in self._out_of_order
        self._out_of_order[key] = message.published
        return is_new

    def admit_will(self, message: TopicMessage[Any]) -> bool:
        """Return whether to deliver the last words of a peer that died, and record them."""
        key = _key(message)
        self._wills[key] = message.published
        if self.supersedes_will(message):
            return False
        # If the peer returns, it repeats the kept values that they hide, and replays the messages that they overtook.
        if self._out_of_order.get(key, 0) > message.published:
            self._out_of_order[key] = message.published
        self._note_substitute(message)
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
        times = []
        for state in self._states.values():
            if state.is_kept:
                continue  # It came from the publisher itself.
            if state.published > position and state.publisher == publisher:
                times.append(state.published)
        return times

    def _is_taken_over(self, state: _State, message: TopicMessage[Any]) -> bool:
        """Return whether the topic's value is kept by a live node other than the message's publisher."""
        if not state.is_kept:
            return False
        return state.publisher != message.publisher.uuid and state.publisher in self._present

    # -- records

    def note_kept(self, message: TopicMessage[Any]) -> None:
        """Record a message that its publisher keeps."""
        self.note_all_kept([message])

    def note_all_kept(self, messages: Sequence[TopicMessage[Any]]) -> None:
        """Record one or more messages that one publisher keeps."""
        publisher = messages[0].sender.uuid
        states = self._states
        self._present.add(publisher)
        for message in messages:
            key = hash(message.topic)
            state = states.pop(key, None)
            if state is None:
                state = _State(publisher, message.published, message.shift, is_kept=True)
            elif state.publisher is publisher and state.is_kept:
                state.published = message.published
                state.shift = message.shift
            elif self._is_taken_over(state, message) and message.sent < state.sent:
                # This value has arrived late, so the topic stays with the node that has replaced it.
                state.add_predecessor(publisher)
            else:
                state.add_predecessor(state.publisher)
                state.hand_over(message, is_kept=True)
            states[key] = state
            if self.holds_values:
                self._offer_current(state, message)
        self._apply_limits()

    def note_will(self, message: TopicMessage[Any]) -> None:
        """Record last words, so that the value which they replace is not repeated."""
        state = self._states.get(hash(message.topic))
        if state is None or state.current is None:
            return
        # Last words replace the value of their own author or of a node that has gone, but not that of a live one.
        author = state.current.publisher.uuid
        if author == message.publisher.uuid or author not in self._present:
            self._drop_current(state)

    def note_successors(self, topic: str, publisher: UUID, successors: Sequence[UUID]) -> None:
        """Record that a publisher was replaced if a successor holds the topic, even if its own value never arrived."""
        state = self._states.get(hash(topic))
        if state is not None and state.publisher in successors:
            state.add_predecessor(publisher)

    def note_gap_known(self, topic: str, publisher: UUID) -> None:
        """Record that a publisher has counted the losses that follow the message delivered by a keeper."""
        state = self._states.get(hash(topic))
        if state is not None and state.publisher == publisher:
            state.is_gap_known = True

    def note_conflated(self, message: TopicMessage[Any]) -> None:
        """Record a message of a `latest` subscription, for which publishers may reorder topics."""
        self._out_of_order[_key(message)] = message.published

    def _note_substitute(self, message: TopicMessage[Any]) -> _State:
        """Record a value that a keeper has delivered, or last words."""
        key = hash(message.topic)
        state = self._states.pop(key, None)
        if state is None:
            state = _State(message.publisher.uuid, message.published, message.shift)
        else:
            state.add_predecessor(state.publisher)
            state.hand_over(message, is_kept=False)
        self._states[key] = state
        self._apply_limits()
        return state

    def forget(self, topic: str, publisher: UUID) -> None:
        """Record that a publisher no longer keeps a value for a topic."""
        state = self._states.get(hash(topic))
        if state is None:
            return
        if state.publisher == publisher:
            state.is_kept = False
        if state.has_current_of(publisher):
            self._drop_current(state)

    def publisher_exited(self, publisher: UUID) -> None:
        """Record that a publisher's kept values are gone."""
        self._present.discard(publisher)

    def publisher_expelled(self, publisher: UUID) -> None:
        """Record that a publisher is no longer trusted, so that none of its values is repeated."""
        for state in self._states.values():
            if state.current is not None and state.current.sender.uuid == publisher:
                self._drop_current(state)

    def close(self) -> None:
        """Make the repetitions that are due, and release all values, because the subscription is ending."""
        self._repeat_overwritten()
        if self._bytes:
            for state in self._states.values():
                self._drop_current(state)

    # -- current values

    def _offer_current(self, state: _State, message: TopicMessage[Any]) -> None:
        """Make a value that is being delivered the current one, or else repeat the current one after it."""
        current = state.current
        if current is None:
            self._bytes += len(message.topic) + len(message.data)
            state.current = message
            return
        # The usual case needs no comparison, because one connection delivers live messages in order.
        is_live_update = current.sender is message.sender and not (message.kept or current.stored)
        if not is_live_update and is_outdated(message, current):
            self._schedule_repeat(current)
            return
        self._bytes += len(message.data) - len(current.data)
        state.current = message
        if self._overwritten:
            self._overwritten.pop(message.topic, None)

    def _drop_current(self, state: _State) -> None:
        if state.current is not None:
            self._bytes -= len(state.current.topic) + len(state.current.data)
            self._overwritten.pop(state.current.topic, None)
            state.current = None

    def _apply_limits(self) -> None:
        if len(self._states) <= _MAX_TOPICS and self._bytes <= _MAX_BYTES:
            return
        for key in [*self._states][:-1]:  # The newest value stays, however large it is.
            has_too_many = len(self._states) > _LEFT_AFTER_EVICTION * _MAX_TOPICS
            is_too_large = self._bytes > _LEFT_AFTER_EVICTION * _MAX_BYTES
            if not has_too_many and not is_too_large:
                break
            self._drop_current(self._states[key])
            if has_too_many:
                del self._states[key]
        if self.holds_values and not self._has_overflowed:
            self._has_overflowed = True
            _log.warning(
                "a subscription has more than %d kept topics or %d MiB of values, so it may end with an older value"
                " of a topic that several nodes keep; divide its topics among several subscriptions",
                _MAX_TOPICS,
                _MAX_BYTES >> 20,
            )

    def _schedule_repeat(self, current: TopicMessage[Any]) -> None:
        if self._repeat is None:
            return
        self._overwritten[current.topic] = current
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_REPEAT_DELAY, self._repeat_overwritten)

    def _repeat_overwritten(self) -> None:
        """Deliver the current values again where older ones have followed them."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while self._overwritten and self._repeat is not None:
            _, current = self._overwritten.popitem()
            self._repeat(msgspec.structs.replace(current, kept=True, missed=0))


def _key(message: TopicMessage[Any]) -> int:
    return hash((message.topic, message.publisher.uuid))
