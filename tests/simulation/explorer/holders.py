"""What a keeper or broker takes for current over time, for the invariant that replaced values stay replaced.

It is read from the holder itself, because readers would hide a relapse whenever another node has the newer value.
"""

from collections import defaultdict
from typing import NamedTuple

from covey.mesh.topics.state.marks import is_state
from covey.mesh.topics.state.stored_frames import as_message

_UNWRITTEN_TIME = 0.5
"""Seconds for which a broker's change may be only in memory, where a crash loses it."""


def values_of_keeper(keeper):
    """Return the current value of each topic in a keeper's file. That of a deletion is empty."""
    messages = [as_message(row) for page in keeper._store.newest(b"", lambda *_: True) for row in page]
    return {message.topic: message.data for message in messages if is_state(message)}


def values_of_broker(broker):
    """Return a broker's retained messages, and its deletions as empty ones."""
    messages = broker.exchange.retention.messages
    retained = {message.batch.topic: message.batch.payloads[0] for message in messages.all()}
    return dict.fromkeys(messages.deleted, b"") | retained


class _Held(NamedTuple):
    value: bytes
    since: float
    is_presumed: bool
    """Whether these are the last words of an author that was still alive, and may therefore return."""


class HolderHistory:
    """The values that one holder has had, in all its runs."""

    def __init__(self):
        self._held = defaultdict(list)

    def last_values(self):
        return {topic: held[-1].value for topic, held in self._held.items() if held}

    def changes(self, values):
        """Return those topics and values that differ from the last ones."""
        last = self.last_values()
        return [(topic, value) for topic, value in sorted(values.items()) if last.get(topic) != value]

    def add(self, topic, value, now, *, is_presumed):
        """Record a change. If it is a return to a replaced value, return the value before it; otherwise None."""
        # Deletions are indistinguishable, but all other values are unique.
        has_returned = value and self.has_seen_replaced(topic, value)
        self._held[topic].append(_Held(value, now, is_presumed))
        return self._held[topic][-2].value if has_returned else None

    def has_seen_replaced(self, topic, value):
        """Return whether something final has replaced a value here, which then cannot become current again."""
        final = [held.value for held in self._held[topic] if not held.is_presumed]
        return value in final and final[-1] != value

    def lose_unwritten(self, now):
        """Forget the changes that a broker's crash may have lost."""
        for held in self._held.values():
            held[:] = [one for one in held if one.since < now - _UNWRITTEN_TIME]
