"""The progress of one subscription at one publisher."""

from __future__ import annotations

from typing import Any, NamedTuple

from ..message import TopicMessage
from ..wire import MAX_WILLS
from .state import State

_MAX_TOPICS = 300_000
"""A cursor with more topics stops counting until its next catch-up. A publisher evicts topics long before, unless they
have kept values."""


class Step(NamedTuple):
    """The verdict on some consecutive messages.

    Attributes:
        gap: how many messages before them the subscription has not heard of.
        new: how many of them are new, counted from the last. The others are duplicates.
    """

    gap: int
    new: int


class Cursor:
    """What one subscription has received from one publisher, or has been told that it will not receive.

    Attributes:
        position: it has the publisher's messages up to this timestamp; 0 for none. While the subscription is live,
            only frames that name it update this field: use `TopicSession.position`.
        catch_up_from: its position when the current catch-up was requested.
        requested_at: the monotonic time of that request.
        has_replayed: whether any of its catch-ups has had a message.
        needs_kept: whether its next catch-up repeats the kept values, which last words may have replaced. Unlike
            REJOINING, this also holds if the peer exited during the first catch-up.
        needs_refetch: whether to ask for stored values again once it is complete.
        is_complete: whether it also has the values that the publisher's keepers store.
        is_detached: whether it ignores the frames that do not name it (`publishing/feed_bypass.py`).
        is_overtaken: whether the publisher has said that the frames of other subscriptions overtake its own.
        numbers: by the hash of each topic, the number of the last message that it has accounted for.
        is_counting: whether `numbers` is valid.
        takes_earlier: whether it still gets messages from before its first numbers, such as old kept values. Only
            their timestamps show whether it has them.
        last_words: by the hash of each topic, that of the last words which no value of the publisher has followed.
        listed: the hashes in the parts of a list of all topics that have arrived so far.
    """

    __slots__ = (
        "catch_up_from",
        "has_replayed",
        "is_complete",
        "is_counting",
        "is_detached",
        "is_overtaken",
        "last_words",
        "listed",
        "needs_kept",
        "needs_refetch",
        "numbers",
        "position",
        "requested_at",
        "state",
        "takes_earlier",
    )

    def __init__(self) -> None:
        self.state = State.STARTING
        self.position = 0
        self.catch_up_from = 0
        self.requested_at = 0.0
        self.has_replayed = False
        self.needs_kept = False
        self.needs_refetch = False
        self.is_complete = False
        self.is_detached = False
        self.is_overtaken = False
        self.numbers: dict[int, int] = {}
        self.is_counting = False
        self.takes_earlier = False
        self.last_words: dict[int, int] = {}
        self.listed: list[int] = []

    def repeats_kept(self, *, is_latest: bool) -> bool:
        """Return whether its catch-up includes the kept values from before its position."""
        # A conflated kept value may have been held back while newer messages of other topics were sent.
        return self.needs_kept or (is_latest and self.state is State.INTERRUPTED)

    def note_will(self, will: TopicMessage[Any]) -> bool:
        """Record last words, and return whether they are new. They can come both as a copy and as a message."""
        key = hash(will.topic)
        content = hash((will.encoding, bytes(will.data), *will.properties.items()))
        is_new = self.last_words.pop(key, None) != content
        if len(self.last_words) < MAX_WILLS:
            self.last_words[key] = content
        return is_new

    def note_value(self, topic: str) -> None:
        """Record an ordinary message, after which the last words of its topic are due again."""
        self.last_words.pop(hash(topic), None)

    def advance(self, topic: bytes, number: int, count: int = 0) -> Step:
        """Account for a topic's messages up to a number, of which the last `count` have just arrived."""
        if not self.is_counting:
            return Step(gap=0, new=count)
        unknown = number - self.number(topic)
        if unknown <= 0:
            return Step(gap=0, new=0)
        self.set_number(topic, number)
        new = min(count, unknown)
        return Step(gap=unknown - new, new=new)

    def add(self, topic: bytes, count: int) -> None:
        """Account for the next messages of a topic. On a connection, their numbers follow from their order."""
        if self.is_counting:
            self.set_number(topic, self.number(topic) + count)

    def number(self, topic: bytes) -> int:
        """Return the number of the last message of a topic that it has accounted for."""
        return self.numbers.get(hash(topic), 0)

    def set_number(self, topic: bytes, number: int) -> None:
        """Continue a topic after this number."""
        self.numbers[hash(topic)] = number
        if len(self.numbers) > _MAX_TOPICS:
            self.stop_counting()

    def forget(self, topic: bytes) -> None:
        """Forget a topic that the publisher has evicted. If it returns, its numbers start again."""
        self.numbers.pop(hash(topic), None)

    def keep_listed(self, topics: list[bytes], *, is_last: bool) -> None:
        """Take one part of a list of all topics. After the last, forget the others, which were evicted."""
        self.listed += map(hash, topics)
        if is_last or len(self.listed) > _MAX_TOPICS:
            self.numbers = {key: self.numbers[key] for key in self.listed if key in self.numbers}
            self.listed = []

    def stop_counting(self) -> None:
        """Discard the numbers. What is lost before the next catch-up has stated new ones goes uncounted."""
        self.is_counting = False
        self.numbers = {}
