"""Remembers when the latest messages on stored topics were published, for longer than their data is held.

A keeper may give a subscription a message while the publisher is away. When the publisher returns, its next message
must report only the losses that follow the keeper's message, and only the publisher knows that message's number.
"""

from __future__ import annotations

from array import array
from collections.abc import Collection, Iterable
from itertools import repeat

from covey.bounded import BoundedTable

from ..pattern import TopicPattern
from .topic import Topic

_MIN_MESSAGES = 100_000
"""The timeline holds between this many messages and twice as many, at 16 bytes each."""
_MAX_PATTERNS = 100


class Timeline:
    """The timestamps of recent messages on the topics to which keepers have subscribed."""

    def __init__(self) -> None:
        self._patterns: BoundedTable[str, TopicPattern] = BoundedTable(_MAX_PATTERNS)
        self._times = array("q")
        self._topics = array("q")
        """For each message, its timestamp and the hash of its topic."""

    def watch(self, pattern: TopicPattern, topics: Iterable[Topic]) -> None:
        """Record the messages that match a keeper's pattern from now on. `topics` are those that exist already."""
        self._patterns[repr(pattern)] = pattern
        for topic in topics:
            # The keeper's catch-up may bring it the newest message, although that precedes its subscription.
            if topic.messages and not topic.is_stored:
                newest_at, *_ = topic.last
                self.add(topic, (newest_at,))
            topic.is_stored = True

    def covers(self, topic: bytes) -> bool:
        """Return whether a keeper has subscribed to a topic."""
        return any(pattern.matches(topic) for pattern in self._patterns.values())

    def add(self, topic: Topic, times: Collection[int]) -> None:
        """Record messages of a topic."""
        self._times.extend(times)
        self._topics.extend(repeat(hash(topic.name), len(times)))
        if len(self._times) > 2 * _MIN_MESSAGES:
            del self._times[:-_MIN_MESSAGES], self._topics[:-_MIN_MESSAGES]

    def numbers_of(self, times: Collection[int], topics: Iterable[Topic]) -> dict[bytes, int]:
        """Return, for each of these topics, the number of its last message that has one of these timestamps."""
        # The timeline holds no numbers, so each is derived from how many messages of its topic have followed.
        followers: dict[int, int] = {}
        for at, key in zip(self._times, self._topics, strict=True):
            if at in times:
                followers[key] = 0
            elif key in followers:
                followers[key] += 1
        numbers = {}
        for topic in topics:
            count = followers.get(hash(topic.name))
            # With too many followers, the message belonged to an evicted topic of the same name.
            if count is not None and count < topic.messages:
                numbers[topic.encoded] = topic.messages - count
        return numbers
